//! Fixtures for apps in tenant 1. Installation `n` has the machine key `[n; 32]`.

use crate::id::UserId;
use crate::meta::Actor;
use crate::nouns::Command;
use crate::nouns::node::app_login::{AppLogin, Credential};
use crate::nouns::node::{MachineInfo, Node, NodeCommand};
use crate::testing::own::{DAY_MS, set_cvlan};
use crate::testing::{World, key, node, tenant, token};
use serde_json::json;

pub fn set_apps(is_on: bool) -> Command {
    set_cvlan(json!({"apps": is_on, "anyRange": true}))
}

pub fn by_token(n: u128) -> Credential {
    Credential::Token { id: token(n), key: key(1) }
}

/// The key lasts a day.
pub fn by_user(world: &World, id: UserId) -> Credential {
    Credential::User { id, request: Default::default(), key_expires_ms: world.now_ms + DAY_MS }
}

/// A login with the node key `[n; 32]`. A new node would be node `n`.
pub fn app_login(installation: u8, n: u8, credential: Credential) -> AppLogin {
    AppLogin {
        id: node(n.into()),
        tenant: tenant(1),
        machine_key: [installation; 32],
        node_key: [n; 32],
        machine: MachineInfo {
            hostname: "mac".into(),
            agent_version: "1.80.0".into(),
            ..MachineInfo::default()
        },
        credential,
    }
}

pub fn actor_of(login: &AppLogin) -> Actor {
    match login.credential {
        Credential::Token { id, .. } => Actor::Token(id),
        Credential::User { id, .. } => Actor::User(id, String::new()),
    }
}

pub fn app_logout(app: &Node) -> Command {
    Command::Node(NodeCommand::AppLogout { tenant: app.tenant, id: app.id, node_key: app.wg_key })
}
