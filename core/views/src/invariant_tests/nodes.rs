//! Revocations of devices. The model follows WireGuard keys, because a thief has the key, whatever its node is called.

use super::history::{History, OWNER};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::change::ChangeCommand;
use cvlan_core::group::GroupCommand;
use cvlan_core::id::{NodeId, WgKey};
use cvlan_core::node::{Device, IssueConfig, NodeCommand};
use cvlan_core::state::{Node, Status};
use cvlan_core::testing::fleet::{GROUP, group_of};
use cvlan_core::testing::own::set_user;
use cvlan_core::testing::{device, node_create, tenant};
use cvlan_core::{Actor, Command};
use cvlan_proto::v1;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Model {
    /// Each with its event.
    disabled: BTreeMap<WgKey, u64>,
    replaced: BTreeSet<WgKey>,
    lost: BTreeSet<WgKey>,
    owned: BTreeSet<WgKey>,
    deleted: Vec<Node>,
    is_owner_disabled: bool,
    /// Timers that undid the acknowledged removal of a group member.
    undone_removals: usize,
}

fn change(id: NodeId, request: Value) -> Command {
    Command::Node(NodeCommand::Change {
        tenant: tenant(1),
        id,
        request: serde_json::from_value(request).unwrap(),
    })
}

fn with_timer(command: Command) -> Command {
    Command::Change(ChangeCommand::Pending { within_s: 10, command: command.into() })
}

impl Model {
    pub fn new(history: &mut History) -> Self {
        for n in 1..=3 {
            history.world.ok(node_create(1, 1, n, &format!("d{n}")));
        }
        history.world.ok(group_of(&[1, 2, 3]));
        Self::default()
    }

    pub fn step(&mut self, history: &mut History) {
        let nodes = history.world.first_tenant().nodes.values().filter(|it| it.enrolment.is_none());
        let devices: Vec<Node> = nodes.map(|it| Node::clone(it)).collect();
        match (history.rng.pick(devices.iter()), history.rng.below(8)) {
            (_, 0) => self.switch_owner(history),
            (None, _) | (_, 1 | 2) => self.create_again(history),
            (Some(device), _) => self.edit(history, device),
        }
    }

    fn switch_owner(&mut self, history: &mut History) {
        let enables = self.is_owner_disabled;
        if history.run(set_user(OWNER, enables)) && (!enables || history.may_manage_users()) {
            self.is_owner_disabled = !enables;
        }
    }

    /// A revoked key comes back disabled, so `node enable` is what names it.
    fn create_again(&mut self, history: &mut History) {
        let Some(former) = history.rng.pick(self.deleted.iter().rev().take(2)) else { return };
        let wg_key = former.wg_key;
        let again = Device { id: NodeId(history.rng.uuid()), wg_key, ..device(1, 1, &former.name) };
        if history
            .run(Command::Node(NodeCommand::Create { tenant: tenant(1), devices: vec![again] }))
        {
            if self.replaced.remove(&wg_key) || self.disabled.contains_key(&wg_key) {
                self.disabled.insert(wg_key, history.world.seq);
            }
            self.owned.remove(&wg_key);
        }
    }

    fn edit(&mut self, history: &mut History, device: &Node) {
        let Node { id, wg_key, .. } = *device;
        match history.rng.below(16) {
            0..3 if device.status != Status::Disabled => {
                if history.run(change(id, json!({"status": "disabled"}))) {
                    self.disabled.insert(wg_key, history.world.seq);
                }
            }
            0..3 => {
                if history.run(change(id, json!({"status": "active"}))) {
                    self.disabled.remove(&wg_key);
                }
            }
            3 | 4 => {
                let mut new_key: WgKey = history.rng.bytes();
                new_key[31] &= 0x3f;
                let issue = IssueConfig {
                    tenant: tenant(1),
                    id,
                    config: Default::default(),
                    wg_key: Some(new_key),
                };
                if history.run(Command::Node(NodeCommand::IssueConfig(issue.into()))) {
                    self.replaced.insert(wg_key);
                }
            }
            5..8 if device.owner.is_none() => {
                if history.run(change(id, json!({"owner": "u1"}))) {
                    self.owned.insert(wg_key);
                }
            }
            5..8 => {
                if history.run(change(id, json!({"owner": ""})))
                    && (!self.is_owner_disabled || history.may_manage_users())
                {
                    self.owned.remove(&wg_key);
                }
            }
            8 => self.remove_twice(history, id),
            choice => {
                let is_lost = choice == 9;
                let request = v1::NodeBulkChangeRequest {
                    delete: true,
                    lost: Some(is_lost),
                    ..Default::default()
                };
                let delete = Command::Node(NodeCommand::BulkChange {
                    tenant: tenant(1),
                    ids: vec![id],
                    request,
                });
                if history.run(if choice > 12 { with_timer(delete) } else { delete }) {
                    self.deleted.push(device.clone());
                    self.lost.extend(is_lost.then_some(wg_key));
                }
            }
        }
    }

    /// One caller removes a group member with a timer, and another without.
    fn remove_twice(&mut self, history: &mut History, id: NodeId) {
        let is_member =
            |history: &History| history.world.first_tenant().groups[&GROUP].nodes.contains(&id);
        let request =
            v1::GroupUpdateRequest { remove_nodes: vec![id.text()], ..Default::default() };
        let remove = Command::Group(GroupCommand::Update { tenant: tenant(1), id: GROUP, request });
        let timer = history.world.seq + 1;
        if is_member(history) && history.run(with_timer(remove.clone())) && history.run(remove) {
            history.run_as(
                Actor::System,
                Command::Change(ChangeCommand::Rollback { tenant: tenant(1), id: timer }),
            );
            self.undone_removals += usize::from(is_member(history));
        }
    }

    /// An older file that happens to agree with a revocation was applied with it. So was one that creates the device disabled.
    pub fn follow_file(&mut self, history: &History, settings: &v1::Settings, exported_at: u64) {
        self.disabled.retain(|key, seq| {
            let Some((_, device)) = history.world.state.node_by_key(key) else { return true };
            let entry = settings
                .nodes
                .get(&format!("net/{}", device.name))
                .filter(|it| it.status() == "disabled");
            !entry.is_some_and(|it| {
                exported_at < *seq || it.key() == BASE64.encode(key) && device.revision.0 > *seq
            })
        });
    }

    pub fn check(&self, history: &History) -> Result<(), String> {
        for device in
            history.world.first_tenant().nodes.values().filter(|it| it.status == Status::Active)
        {
            let key = &device.wg_key;
            let causes = [
                ("was disabled", self.disabled.contains_key(key)),
                ("has a replaced key", self.replaced.contains(key)),
                ("was lost", self.lost.contains(key)),
                ("has a disabled owner", self.is_owner_disabled && self.owned.contains(key)),
            ];
            if let Some((cause, _)) = causes.iter().find(|(_, applies)| *applies) {
                return Err(format!("{} {cause}, and is active", device.name));
            }
        }
        if self.undone_removals > 0 {
            return Err("a timer undid another caller's removal".to_owned());
        }
        Ok(())
    }
}
