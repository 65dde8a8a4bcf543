//! Random change sets and rollback timers, for generated histories.

use super::decide::decide;
use super::pending::scratch_context;
use crate::id::Seq;
use crate::meta::Meta;
use crate::noun::Noun;
use crate::nouns::Command;
use crate::nouns::change::{ChangeCommand, Origin};
use crate::nouns::group::GroupCommand;
use crate::nouns::node::NodeCommand;
use crate::nouns::policy::PolicyCommand;
use crate::rng::Rng;
use crate::settings::{Scratch, diff};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{self};

pub(crate) fn random_change(
    rng: &mut Rng,
    state: &State,
    current: &TenantState,
) -> Option<ChangeCommand> {
    let tenant = current.record.id;
    let id = rng.pick(current.pending_changes.iter()).map(|change| change.id);
    Some(match (rng.below(8), id) {
        (0 | 1, Some(id)) => ChangeCommand::Confirm { tenant, id },
        (2, Some(id)) => ChangeCommand::Rollback { tenant, id },
        (3 | 4, Some(_)) => ChangeCommand::Expire { tenant },
        (5, _) => {
            let command = match rng.one_in(3) {
                true => Command::Change(random_change_set(rng, state, current)?),
                false => random_edit(rng, state, current)?,
            };
            ChangeCommand::Pending { within_s: 1 + rng.below(600), command: Box::new(command) }
        }
        (6, _) => random_change_set(rng, state, current)?,
        _ => return None,
    })
}

fn random_edit(rng: &mut Rng, state: &State, current: &TenantState) -> Option<Command> {
    let nodes: Vec<_> = current.nodes.keys().copied().collect();
    let (tenant, id) = (current.record.id, rng.pick(nodes.iter()).copied());
    Some(match rng.below(6) {
        0 => Command::Policy(PolicyCommand::random(rng, state, current)?),
        1 => Command::Node(NodeCommand::Delete { tenant, id: id? }),
        2 | 3 => {
            let tags = vec![format!("tag{}", rng.below(3))];
            Command::Node(NodeCommand::Tags { tenant, id: id?, tags })
        }
        _ => Command::Group(GroupCommand::random(rng, state, current)?),
    })
}

/// The difference that a few random edits make.
fn random_change_set(rng: &mut Rng, state: &State, current: &TenantState) -> Option<ChangeCommand> {
    let tenant = current.record.id;
    let mut scratch = Scratch::new(state, &scratch_context(0), &Meta::default());
    for _ in 0..3 {
        if let Some(edit) = random_edit(rng, &scratch.state, scratch.state.tenants.get(&tenant)?) {
            // A rejected edit changes nothing.
            let facts = decide(&scratch.state, &scratch.context, &scratch.meta, &edit);
            scratch.record(facts.unwrap_or_default());
        }
    }
    let origin = if rng.one_in(2) { Origin::Apply } else { Origin::RevertTo(Seq(1)) };
    let set = v1::ChangeSet { items: diff(state, &scratch.state, tenant), basis: None };
    Some(ChangeCommand::Apply { tenant, origin, set })
}
