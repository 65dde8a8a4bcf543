//! Finds the conversations of a node's new owner that are only the rest of the former owner's.

use crate::evaluator::Evaluator;
use crate::recording::{Exchange, Pair, Target};
use cvlan_base::flows::CLOCK_CORRECTION_MIN_S;
use cvlan_core::id::UserId;
use std::collections::BTreeMap;

pub(super) struct Handovers<'e, 's> {
    evaluator: &'e Evaluator<'s>,
    /// The allowed conversations of former identities, by today's nodes.
    former: BTreeMap<(Pair, Target), Vec<&'s Exchange>>,
}

impl<'e, 's> Handovers<'e, 's> {
    pub(super) fn of(evaluator: &'e Evaluator<'s>) -> Self {
        let mut handovers = Self { evaluator, former: BTreeMap::new() };
        for exchange in evaluator.recording.exchanges.iter().filter(|it| !it.is_denied) {
            let today = handovers.today(exchange);
            if today != [exchange.from, exchange.to] {
                handovers.former.entry((today, exchange.target)).or_default().push(exchange);
            }
        }
        handovers
    }

    /// A connection may outlast the handover, and another reporter's clock may date it later.
    pub(super) fn is_leftover(&self, later: &Exchange) -> bool {
        let mut candidates =
            self.former.get(&(self.today(later), later.target)).into_iter().flatten();
        candidates.any(|earlier| {
            let mut owners = self.owners(earlier).into_iter().zip(self.owners(later));
            let is_handed_over =
                owners.any(|(old, new)| old.is_some() && new.is_some() && old != new);
            let is_misdated = later.last_ms <= earlier.last_ms + CLOCK_CORRECTION_MIN_S * 1000
                && earlier.reporters & later.reporters == 0;
            is_handed_over
                && earlier.first_ms <= later.first_ms
                && (later.connections == 0 || is_misdated)
        })
    }

    fn today(&self, exchange: &Exchange) -> Pair {
        self.evaluator.recording.update([exchange.from, exchange.to], |_| true)
    }

    /// Only those of personal nodes.
    fn owners(&self, exchange: &Exchange) -> [Option<UserId>; 2] {
        let Evaluator { tenant, recording, .. } = self.evaluator;
        [exchange.from, exchange.to]
            .map(|host| recording.node_of(tenant, host).filter(|it| it.is_personal())?.owner)
    }
}
