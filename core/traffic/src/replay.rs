//! Finds the recorded conversations that a change would block or allow.

use crate::evaluator::{Evaluator, Path};
use crate::recording::{Exchange, Pair, Recording, Target, name_some};
use crate::scans::Scans;
use cvlan_core::id::NodeId;
use cvlan_core::name::plural;
use cvlan_core::policy::analysis::check::PolicySnapshot;
use cvlan_core::policy::port::Ports;
use cvlan_core::state::{Node, Status, TenantState};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

#[derive(Debug, Default, PartialEq)]
pub struct Replay {
    /// Indexes of allowed conversations: the answered ones first and probes last, each with the newest first.
    pub blocked: Vec<usize>,
    /// Indexes of denied conversations, in the same order.
    pub unblocked: Vec<usize>,
    /// Those of both lists that belong to port scans.
    pub probes: BTreeSet<usize>,
    /// They name the conversations whose records are too coarse for a verdict.
    pub warnings: Vec<String>,
}

/// Identifies a path in both states. It omits subnet routers, because a new router takes the traffic over.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PathKey {
    address: Option<IpAddr>,
    exit_node: Option<NodeId>,
}

/// The ports on which a conversation passes, for each path. A known target passes on all or on none.
struct Passage(BTreeMap<PathKey, Ports>);

impl Passage {
    /// `other` is the state on the other side of the change.
    fn of(evaluator: &Evaluator<'_>, other: &TenantState, pair: Pair, target: Target) -> Self {
        // A node that is inactive in both states counts, like a deleted one: an expired laptop comes back.
        let is_switched_off = |node: &Node| {
            node.status != Status::Active
                && other.nodes.get(&node.id).is_some_and(|it| it.status == Status::Active)
        };
        let entry = |path: Path<'_, '_>| {
            let open = match target {
                _ if is_switched_off(path.from.node) || is_switched_off(path.to.node) => None,
                Target::Folded => Some(path.open_ports()),
                target => path.passes(target).then(Ports::all),
            };
            let address = path.to.behind.map(|behind| behind.address);
            (PathKey { address, exit_node: path.to.exit_node() }, open.unwrap_or_default())
        };
        Self(evaluator.paths(pair).into_iter().filter(Path::is_active).map(entry).collect())
    }

    fn exceeds(&self, other: &Self) -> bool {
        self.0.iter().any(|(key, open)| match other.0.get(key) {
            Some(there) => there != open && !there.covers(open),
            None => !open.is_empty(),
        })
    }

    fn is_closed(&self) -> bool {
        self.0.values().all(Ports::is_empty)
    }

    fn is_open(&self) -> bool {
        self.0.values().all(|open| *open == Ports::all())
    }
}

/// The pairs that could repeat the conversation. An identity that a node has only added to is not one of them.
fn pairs(recording: &Recording, exchange: &Exchange) -> impl Iterator<Item = Pair> {
    let pairs = exchange.pairs().map(|pair| recording.update(pair, |former| !former.has_lost));
    pairs.flat_map(|pair| recording.with_continuation(pair))
}

/// A conversation with the same verdict in both states is not listed, whatever its recorded verdict.
pub fn replay(
    before: PolicySnapshot<'_>,
    after: PolicySnapshot<'_>,
    recording: &Recording,
    now_ms: u64,
) -> Replay {
    let [earlier, later] = Evaluator::comparable([before, after], recording, now_ms);
    let scans = Scans::of(recording);
    let mut found = Replay::default();
    let mut maybe_blocked = Vec::new();
    let mut maybe_unblocked = Vec::new();
    for (index, exchange) in recording.exchanges.iter().enumerate() {
        let certainties = pairs(recording, exchange).filter_map(|pair| {
            let old = Passage::of(&earlier, after.tenant, pair, exchange.target);
            let new = Passage::of(&later, before.tenant, pair, exchange.target);
            match exchange.is_denied {
                true => new.exceeds(&old).then(|| new.is_open()),
                false => old.exceeds(&new).then(|| new.is_closed()),
            }
        });
        let Some(is_certain) = certainties.max() else { continue };
        match exchange.is_denied {
            false if is_certain => found.blocked.push(index),
            false => maybe_blocked.push(exchange),
            true if is_certain => found.unblocked.push(index),
            true => maybe_unblocked.push(exchange),
        }
        found.probes.extend((is_certain && scans.is_probe(exchange)).then_some(index));
    }

    for list in [&mut found.blocked, &mut found.unblocked] {
        list.sort_by_cached_key(|index| {
            let rank = |it: &Exchange| (it.is_answered, it.last_ms);
            (found.probes.contains(index), Reverse(recording.exchanges.get(*index).map(rank)))
        });
    }
    for (verb, list) in [("block", maybe_blocked), ("allow", maybe_unblocked)] {
        if !list.is_empty() {
            found.warnings.push(format!(
                "the change may {verb} {}. The result is uncertain, because the flow logs lack \
                 the ports, internet address or exit node. Check this traffic yourself: {}",
                plural(list.len(), "conversation"),
                name_some(list.iter().map(|it| recording.describe(before.tenant, it)))
            ));
        }
    }
    found
}
