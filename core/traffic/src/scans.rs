//! Recognises the probes of port scans. Answered or repeated traffic is no probe, whatever else its initiator did.

use crate::recording::{Exchange, Host, Pair, Recording, Target};
use cvlan_core::policy::port::Port;
use std::collections::BTreeMap;

/// An initiator with more unanswered conversations is scanning. Fewer may be clients of a service that is down.
const PROBES_MAX: usize = 20;
/// A scanner tries a silent port a second time, within this time.
const ATTEMPTS_MAX: u64 = 2;
const RETRY_MS: u64 = 60_000;
/// A probe may retransmit its SYN.
const SEGMENTS_MAX: u64 = 4;

/// The numbers of short, unanswered conversations.
#[derive(Default)]
pub(crate) struct Scans {
    by_initiator: BTreeMap<Host, usize>,
    /// Those with a second attempt.
    retried: BTreeMap<Host, usize>,
    /// Only TCP.
    by_pair: BTreeMap<Pair, usize>,
}

impl Scans {
    pub(crate) fn of(recording: &Recording) -> Self {
        let mut scans = Self::default();
        for exchange in &recording.exchanges {
            let Some(attempts) = short_attempts(exchange) else { continue };
            *scans.by_initiator.entry(exchange.from).or_default() += 1;
            *scans.retried.entry(exchange.from).or_default() += usize::from(attempts > 1);
            *scans.by_pair.entry([exchange.from, exchange.to]).or_default() +=
                usize::from(is_tcp(exchange));
        }
        scans
    }

    pub(crate) fn is_probe(&self, exchange: &Exchange) -> bool {
        let count = match short_attempts(exchange) {
            None => None,
            Some(1) => self.by_initiator.get(&exchange.from),
            // The scanner retries as a habit, or has first used this port to discover the host.
            Some(_) => {
                let on_host =
                    self.by_pair.get(&[exchange.from, exchange.to]).filter(|_| is_tcp(exchange));
                self.retried.get(&exchange.from).max(on_host)
            }
        };
        count > Some(&PROBES_MAX)
    }
}

fn is_tcp(exchange: &Exchange) -> bool {
    matches!(exchange.target, Target::Port(Port::Tcp(_)))
}

/// `None` unless the conversation is short and unanswered.
fn short_attempts(exchange: &Exchange) -> Option<u64> {
    let attempts = match exchange.target {
        Target::Port(Port::Tcp(_)) => {
            exchange.connections.max(exchange.packets_sent.div_ceil(SEGMENTS_MAX))
        }
        Target::Port(Port::Udp(_) | Port::Other) => exchange.connections.max(exchange.packets_sent),
        Target::Ping | Target::Folded => return None,
    };
    let is_short = attempts <= ATTEMPTS_MAX && exchange.last_ms <= exchange.first_ms + RETRY_MS;
    (is_short && exchange.connections > 0 && !exchange.is_answered).then_some(attempts)
}
