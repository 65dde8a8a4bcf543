//! Sentences about rollouts.

use super::parts::{Parts, Rendered, count, join, named, parts, resource, sentence, short_id};
use cvlan_core::rollout::{RolloutState, UpdateState};
use cvlan_proto::v1::{RolloutTransition, rollout_event::Kind};

/// More nodes than this in one state are counted instead of named.
const NODES_NAMED_MAX: usize = 3;

pub(super) fn rollout(kind: &Kind) -> Rendered {
    let subject = |id: &str| parts!["rollout ", named("rollout", id, short_id(id))];
    match kind {
        Kind::Created(e) => {
            sentence!(Add, subject(&e.rollout_id), format!(" of version {} started", e.version))
        }
        Kind::Progressed(e) => {
            let clauses = UpdateState::ALL.iter().filter_map(|state| clause(&e.nodes, *state));
            sentence!(Change, subject(&e.rollout_id), ": ", join(clauses, "; "))
        }
        Kind::Finished(e) if e.state == RolloutState::Completed.as_str() => {
            sentence!(Change, subject(&e.rollout_id), " completed")
        }
        Kind::Finished(e) => sentence!(Remove, subject(&e.rollout_id), format!(" {}", e.state)),
    }
}

/// `web-1, web-2 updated` or `40 nodes updated`.
fn clause(transitions: &[RolloutTransition], state: UpdateState) -> Option<Parts> {
    let nodes: Vec<_> = transitions.iter().filter(|node| node.state == state.as_str()).collect();
    let subject = match nodes.len() {
        0 => return None,
        1..=NODES_NAMED_MAX => {
            join(nodes.iter().map(|node| parts![resource("node", &node.node_id)]), ", ")
        }
        number => parts![count(number, "node")],
    };
    Some(parts![subject, format!(" {}", state.as_str())])
}
