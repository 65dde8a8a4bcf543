//! Fixtures for the lifecycle of machines.

use crate::generator::check_invariants;
use crate::group::GroupCommand;
use crate::id::{GroupId, MemberId, RouteId, Seq};
use crate::machine::StateMachine as _;
use crate::node::{Node, NodeCommand, OfflineNode, Register};
use crate::presence::{PresenceCommand, Transition};
use crate::route::RouteCommand;
use crate::state::TenantState;
use crate::state::ledger::{EDITS_MAX, Entry, EntryKind};
use crate::testing::saved;
use crate::testing::{World, cvlan, given, key, machine, node, tenant, token};
use crate::token::TokenCommand;
use crate::{Command, Rules};
use cvlan_proto::v1::{self};
use serde_json::{Value, json};
use std::sync::Arc;
use uuid::Uuid;

pub const GROUP: GroupId = GroupId(Uuid::from_u128(0x8100));
pub const ROUTE: RouteId = RouteId(Uuid::from_u128(0x9100));

/// Creates token `n`, for one machine of CVLAN `net` unless the fields differ.
pub fn token_with(n: u128, fields: Value) -> Command {
    let mut request = json!({"cvlan": "net", "maxUses": 1, "expiresInSeconds": 3600});
    request.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let request = serde_json::from_value(request).unwrap();
    Command::Token(TokenCommand::Add { tenant: tenant(1), id: token(n), key: key(1), request })
}

/// Machine `n` with token `n`.
pub fn machine_with_token(n: u128) -> Register {
    Register { token: token(n), ..machine(n) }
}

pub fn update(n: u128, fields: Value) -> Command {
    let request = serde_json::from_value(fields).unwrap();
    Command::Node(NodeCommand::Change { tenant: tenant(1), id: node(n), request })
}

pub fn delete(n: u128) -> Command {
    Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(n) })
}

/// Machine `n` leaves node `id`.
pub fn leave(id: u128, n: u8) -> Command {
    Command::Node(NodeCommand::Leave { tenant: tenant(1), id: node(id), csr_key_hash: [n; 32] })
}

pub fn group_of(nodes: &[u128]) -> Command {
    let nodes = nodes.iter().map(|n| node(*n).text()).collect();
    let request = v1::GroupCreateRequest { name: "jobs".into(), nodes, ..Default::default() };
    Command::Group(GroupCommand::Create { tenant: tenant(1), id: GROUP, request })
}

pub fn route_via(n: u128, prefix: &str) -> Command {
    let (prefix, via) = (prefix.to_owned(), node(n).text());
    let request = v1::RouteCreateRequest { prefix, via, ..Default::default() };
    Command::Route(RouteCommand::Create { tenant: tenant(1), id: ROUTE, request })
}

pub fn presence(n: u128, online: bool) -> Command {
    let transitions = vec![Transition { node: node(n), session: 7, online }];
    let (tenant, member) = (tenant(1), MemberId::FOUNDER);
    Command::Presence(PresenceCommand::Report { tenant, member, transitions })
}

pub fn remove(nodes: Vec<OfflineNode>) -> Command {
    Command::Node(NodeCommand::RemoveEphemeral { tenant: tenant(1), nodes })
}

impl World {
    /// Registers machine `n` with a new token `n`.
    pub fn admit(&mut self, n: u128, fields: Value) {
        self.ok(token_with(n, fields));
        self.register(machine_with_token(n)).unwrap();
    }

    /// Fills the first tenant's record of drift with the creations of devices that do not exist.
    pub fn fill_drift(&mut self) {
        let ledger = Arc::make_mut(&mut self.state.tenant_mut(tenant(1)).unwrap().ledger);
        for n in ledger.drifted_count()..EDITS_MAX {
            let key = EntryKind::Drifted.key(format!("drift:node/{}/{n}#", cvlan(2)), self.seq);
            ledger.insert(Entry::new(key, Seq(self.seq + 1)));
        }
    }

    pub fn first_tenant(&self) -> &TenantState {
        &self.state.tenants[&tenant(1)]
    }

    pub fn stored_node(&self, n: u128) -> &Node {
        &self.first_tenant().nodes[&node(n)]
    }

    pub fn offline(&self) -> Vec<OfflineNode> {
        self.first_tenant().offline_ephemeral_nodes().collect()
    }

    pub fn shown_token(&self, n: u128) -> v1::Token {
        self.first_tenant().token_proto(&self.first_tenant().tokens[&token(n)], self.now_ms)
    }

    /// Continues from a snapshot of the state.
    pub fn restart(&mut self) {
        check_invariants(&self.state).unwrap();
        self.state = Rules::load(&saved(&self.state)).unwrap();
    }
}

/// CVLAN `net` has the permanent machine `web` (node 1, 10.0.0.2, tags a and b) and the ephemeral `job` (node 3).
pub fn fleet() -> World {
    let mut w = given();
    w.register(machine(1)).unwrap();
    w.admit(3, json!({"ephemeral": true, "node": "job"}));
    w
}
