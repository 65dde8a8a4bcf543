//! Random histories of revocations, deletions, restarts and reverts, checked against a model.

use super::tests::{delete, plan};
use super::{RevertScope, Revocations, diff};
use crate::change::{ChangeCommand, Origin};
use crate::device::issue::IssueConfig;
use crate::id::{Seq, WgKey};
use crate::node::{NodeCommand, Status};
use crate::rng::Rng;
use crate::testing::fleet::update;
use crate::testing::own::set_user;
use crate::testing::{World, given, machine, node, node_create, tenant, user_create};
use crate::{Actor, Command, State};
use cvlan_proto::v1::{self, Event};
use serde_json::json;

/// Node 0 is a machine, and the others are devices.
const NODES: usize = 4;

/// What the commands that name a node have made of it. A deletion or a tenant's revert lifts none of it.
#[derive(Clone, Copy, Default)]
struct Model {
    is_disabled: bool,
    key: Option<WgKey>,
    has_owner: bool,
}

struct History {
    world: World,
    events: Vec<Event>,
    /// Each state, with the number of events before it.
    moments: Vec<(State, usize)>,
    models: [Model; NODES],
    is_owner_disabled: bool,
}

fn number(index: usize) -> u128 {
    index as u128 + 1
}

impl History {
    fn new() -> Self {
        let mut world = given();
        world.register(machine(number(0))).unwrap();
        for index in 1..NODES {
            world.ok(node_create(1, 1, number(index), &format!("d{index}")));
        }
        world.ok(user_create(Some(1), 1, "ann", "basic"));
        let moments = vec![(world.state.clone(), 0)];
        Self {
            world,
            events: Vec::new(),
            moments,
            models: Default::default(),
            is_owner_disabled: false,
        }
    }

    /// Returns true if the command was accepted.
    fn run(&mut self, command: Command) -> bool {
        let Ok(events) = self.world.when(Actor::System, command) else { return false };
        self.events.extend(events);
        self.moments.push((self.world.state.clone(), self.events.len()));
        true
    }

    fn edit_node(&mut self, rng: &mut Rng) {
        let index = rng.below(NODES as u64) as usize;
        let n = number(index);
        let mut model = self.models[index];
        let command = match rng.below(8) {
            0..3 => {
                model.is_disabled = rng.one_in(2);
                update(n, json!({"status": if model.is_disabled { "disabled" } else { "active" }}))
            }
            3 | 4 => {
                model.key =
                    Some(x25519_dalek::x25519(rng.bytes(), x25519_dalek::X25519_BASEPOINT_BYTES));
                let issue = IssueConfig {
                    tenant: tenant(1),
                    id: node(n),
                    config: Default::default(),
                    wg_key: model.key,
                };
                Command::Node(NodeCommand::IssueConfig(issue.into()))
            }
            5 => {
                model.has_owner = true;
                update(n, json!({"owner": "ann"}))
            }
            _ => delete(n),
        };
        if self.run(command) {
            self.models[index] = model;
        }
    }

    /// Returns the number of revocations that stayed.
    fn revert_tenant(&mut self, rng: &mut Rng) -> usize {
        let (then, first) = rng.pick(self.moments.iter()).unwrap().clone();
        let mut wanted = diff(&self.world.state, &then, tenant(1));
        let mut revocations = Revocations::new(tenant(1), &wanted);
        self.events[first..].iter().for_each(|event| revocations.observe(event));
        let notes = revocations.keep_revoked(&mut wanted, |_| false);

        let items = plan(&self.world, wanted, RevertScope::Tenant { prune: rng.one_in(2) }).items;
        let origin = Origin::RevertTo(Seq(1));
        assert!(self.run(Command::Change(ChangeCommand::Apply {
            tenant: tenant(1),
            origin,
            set: v1::ChangeSet { items }
        })));

        let nodes = &self.world.state.tenants[&tenant(1)].nodes;
        assert!(
            then.tenants[&tenant(1)].nodes.keys().all(|id| nodes.contains_key(id)),
            "not restored"
        );
        notes.len()
    }

    fn check(&self, seed: u64) {
        let nodes = &self.world.state.tenants[&tenant(1)].nodes;
        for (index, model) in self.models.iter().enumerate() {
            let Some(node) = nodes.get(&node(number(index))) else { continue };
            let is_cut_off = model.has_owner && self.is_owner_disabled;
            assert!(!model.is_disabled || node.status == Status::Disabled, "seed {seed}: enabled");
            assert!(model.key.is_none_or(|key| key == node.wg_key), "seed {seed}: old key");
            assert!(!is_cut_off || node.status != Status::Active, "seed {seed}: owner lost");
        }
    }
}

#[test]
fn a_tenants_revert_undoes_no_revocation() {
    let mut kept = 0;
    for seed in 0..40 {
        let mut rng = Rng(seed);
        let mut history = History::new();
        for _ in 0..40 {
            match rng.below(10) {
                0 => history.world.restart(),
                1 => {
                    history.is_owner_disabled ^= true;
                    assert!(history.run(set_user(1, !history.is_owner_disabled)));
                }
                2 | 3 => kept += history.revert_tenant(&mut rng),
                _ => history.edit_node(&mut rng),
            }
            history.check(seed);
        }
    }
    assert!(kept > 40, "only {kept} revocations were at stake");
}
