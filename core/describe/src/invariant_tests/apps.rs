//! Revocations of apps. The model follows installations, because a thief can log out and get a new node key.

use super::history::{ADMIN, History, OWNER};
use cvlan_core::change::ChangeCommand;
use cvlan_core::id::{NodeId, WgKey};
use cvlan_core::node::NodeCommand;
use cvlan_core::node::own::{OwnAction, OwnCommand};
use cvlan_core::state::app::MachineKey;
use cvlan_core::state::{Node, Status};
use cvlan_core::testing::apps::{actor_of, app_login, app_logout, by_token, by_user, set_apps};
use cvlan_core::testing::fleet::token_with;
use cvlan_core::testing::policy::request;
use cvlan_core::testing::{tenant, user};
use cvlan_core::{Actor, Command};
use cvlan_proto::v1;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

const TOKEN: u128 = 6;
/// Both keys of the app by which a repeated takeover recognises its tenant.
const ANCHOR: [u8; 32] = [60; 32];

#[derive(Default)]
pub struct Model {
    installations: BTreeMap<NodeId, MachineKey>,
    disabled: BTreeSet<NodeId>,
    lost: BTreeSet<NodeId>,
    /// The node keys that a login or a logout has ended.
    discarded: BTreeSet<WgKey>,
    /// The keys of an installation's deleted nodes and later logins, each with the node whose revocation covers it.
    covered: BTreeSet<(WgKey, NodeId)>,
    deleted: Vec<Node>,
    /// Number of logins that a revocation had to refuse.
    pub revoked_logins: usize,
    /// Number of apps that takeovers created.
    pub imported: usize,
}

impl Model {
    /// A takeover needs a tenant without nodes.
    pub fn new(history: &mut History) -> Self {
        history.world.ok(set_apps(true));
        history.world.ok(token_with(TOKEN, json!({"maxUses": 1000})));
        history.world.ok(takeover(vec![imported(1, ANCHOR, ANCHOR)]));
        let (_, anchor) = history.world.state.node_by_key(&ANCHOR).unwrap();
        Self { installations: [(anchor.id, ANCHOR)].into(), ..Self::default() }
    }

    pub fn step(&mut self, history: &mut History) {
        let apps = history.world.first_tenant().nodes.values().filter(|it| it.is_app());
        let apps: Vec<Node> = apps.map(|it| Node::clone(it)).collect();
        match (history.rng.pick(apps.iter()), history.rng.below(12)) {
            (_, 0) => {
                let is_on = !history.rng.one_in(4);
                history.run(set_apps(is_on));
            }
            (_, 1) => self.take_over(history),
            (None, _) | (_, 2..6) => self.log_in(history),
            (Some(app), 6) => {
                assert!(history.run_as(Actor::Node(app.id, String::new()), app_logout(app)));
                self.discarded.insert(app.wg_key);
            }
            (Some(app), 7) => renew(history, app),
            (Some(app), 8 | 9) => self.switch(history, app),
            (Some(app), _) => self.delete(history, app),
        }
    }

    fn is_revoked(&self, id: &NodeId) -> bool {
        self.disabled.contains(id) || self.lost.contains(id)
    }

    /// Some take the name `app`, which `names.rs` watches.
    fn log_in(&mut self, history: &mut History) {
        let credential = match history.rng.below(3) {
            0 => by_token(TOKEN),
            1 => by_user(&history.world, user(OWNER)),
            _ => by_user(&history.world, user(ADMIN)),
        };
        let mut login = app_login(2 + history.rng.below(3) as u8, 0, credential);
        login.id = NodeId(history.rng.uuid());
        login.node_key = history.rng.bytes();
        login.machine.hostname =
            if history.rng.one_in(4) { "app".into() } else { format!("a{}", history.world.seq) };

        self.cover_new_key(&login.machine_key, login.node_key);

        let before = history.world.state.clone();
        if history
            .run_as(actor_of(&login), Command::Node(NodeCommand::AppLogin(login.clone().into())))
        {
            let id = history.world.state.node_by_key(&login.node_key).unwrap().1.id;
            self.installations.insert(id, login.machine_key);
            self.discarded.extend(before.node_find(id).map(|(_, node)| node.wg_key));
        }
    }

    fn cover_new_key(&mut self, machine_key: &MachineKey, node_key: WgKey) {
        let revoked = self
            .installations
            .iter()
            .filter(|(id, key)| *key == machine_key && self.is_revoked(id));
        let covered: Vec<_> = revoked.map(|(id, _)| (node_key, *id)).collect();
        self.revoked_logins += usize::from(!covered.is_empty());
        self.covered.extend(covered);
    }

    /// The installation has registered at the former control server again.
    fn take_over(&mut self, history: &mut History) {
        let machine_key = [2 + history.rng.below(4) as u8; 32];
        let mut node_key: WgKey = history.rng.bytes();
        node_key[31] &= 0x3f;
        self.cover_new_key(&machine_key, node_key);

        let again = imported(history.world.seq, machine_key, node_key);
        history.run_as(Actor::System, takeover(vec![imported(1, ANCHOR, ANCHOR), again]));
        if let Some((_, app)) = history.world.state.node_by_key(&node_key) {
            self.installations.insert(app.id, machine_key);
            self.imported += 1;
        }
    }

    fn switch(&mut self, history: &mut History, app: &Node) {
        let enables = app.status == Status::Disabled;
        let status = Some(if enables { "active" } else { "disabled" }.to_owned());
        if !history.run(Command::Node(NodeCommand::Update {
            tenant: tenant(1),
            id: app.id,
            name: None,
            status,
        })) {
            return;
        }
        if enables {
            self.disabled.remove(&app.id);
        } else {
            self.cover_deleted(history, app);
            self.disabled.insert(app.id);
        }
    }

    fn delete(&mut self, history: &mut History, app: &Node) {
        let is_lost = history.rng.one_in(4);
        let request =
            v1::NodeBulkChangeRequest { delete: true, lost: Some(is_lost), ..Default::default() };
        if !history.run(Command::Node(NodeCommand::BulkChange {
            tenant: tenant(1),
            ids: vec![app.id],
            request,
        })) {
            return;
        }
        if is_lost {
            self.cover_deleted(history, app);
            self.lost.insert(app.id);
        }
        self.deleted.push(app.clone());
    }

    /// Starts a revocation. A revert must not bring the installation back under one of its earlier nodes.
    fn cover_deleted(&mut self, history: &History, app: &Node) {
        self.covered.retain(|(_, id)| *id != app.id);
        let absent =
            self.deleted.iter().filter(|it| history.world.state.node_find(it.id).is_none());
        let earlier = absent.filter(|it| self.installations[&it.id] == self.installations[&app.id]);
        self.covered.extend(earlier.map(|it| (it.wg_key, app.id)));
    }

    pub fn check(&self, history: &History) -> Result<(), String> {
        let tenant = history.world.first_tenant();
        for app in tenant.nodes.values().filter(|it| it.is_app() && it.status == Status::Active) {
            let causes = [
                ("was disabled or lost", self.is_revoked(&app.id)),
                ("has a discarded key", self.discarded.contains(&app.wg_key)),
                (
                    "is a revoked installation",
                    self.covered.iter().any(|(key, id)| *key == app.wg_key && self.is_revoked(id)),
                ),
                (
                    "has a disabled owner",
                    app.owner.is_some_and(|it| history.world.state.users[&it].disabled),
                ),
                ("is in a CVLAN without apps", !tenant.cvlans[&app.cvlan].record.apps),
            ];
            if let Some((cause, _)) = causes.iter().find(|(_, applies)| *applies) {
                return Err(format!("app {} {cause}, and is active", app.name));
            }
        }
        Ok(())
    }
}

fn imported(number: u64, machine_key: MachineKey, node_key: WgKey) -> v1::TakeoverNode {
    v1::TakeoverNode {
        number,
        name: format!("t{number}"),
        machine_key: machine_key.to_vec(),
        node_key: node_key.to_vec(),
        ipv4: Ipv4Addr::from(0x6440_0001 + number as u32).to_string(),
        tags: vec!["imported".to_owned()],
        ..Default::default()
    }
}

fn takeover(nodes: Vec<v1::TakeoverNode>) -> Command {
    let network = v1::TakeoverNetwork {
        cvlan: "tailnet".into(),
        ipv4_cidr: "100.64.0.0/10".into(),
        ipv6_cidr: "fd7a:115c:a1e0::/48".into(),
        nodes,
        policy: Some(request(&["web allow tcp/443 from any to any"])),
        ..Default::default()
    };
    Command::Change(ChangeCommand::Takeover {
        tenant: tenant(1),
        network: network.into(),
        password_hash: "hash".into(),
    })
}

fn renew(history: &mut History, app: &Node) {
    let Some(user) = app.owner else { return };
    let action =
        OwnAction::Renew { id: app.id, key_expires_ms: history.world.now_ms + 7 * 86_400_000 };
    let command = NodeCommand::Own(OwnCommand { tenant: tenant(1), user, action }.into());
    history.run_as(Actor::User(user, String::new()), Command::Node(command));
}
