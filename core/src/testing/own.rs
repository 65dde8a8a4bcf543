//! Fixtures for self-service: users who add their own machines and devices.

use crate::cvlan::CvlanCommand;
use crate::gateway::GatewayCommand;
use crate::node::own::{OwnAction, OwnCommand};
use crate::node::{MachineInfo, NodeCommand, Register};
use crate::testing::{
    World, cvlan, given, key, machine, node, tenant, token, user, user_create, vrouter,
    vrouter_joined,
};
use crate::user::UserCommand;
use crate::{Actor, Command};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{self};
use serde_json::{Value, from_value, json};

pub const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 24 * HOUR_MS;
pub const ANN: u128 = 1;
pub const BOB: u128 = 2;
pub const LAPTOP: u128 = 10;

/// The machine `web` (1), the basic users ann and bob, and self-service with this approval.
pub fn office(approval: &str) -> World {
    let mut w = given();
    w.register(machine(1)).unwrap();
    w.ok(user_create(Some(1), ANN, "ann", "basic"));
    w.ok(user_create(Some(1), BOB, "bob", "basic"));
    w.ok(set_cvlan(json!({"selfService": true, "approval": approval})));
    w
}

pub fn set_cvlan(request: Value) -> Command {
    let request = from_value(request).unwrap();
    Command::Cvlan(CvlanCommand::Change { tenant: tenant(1), id: cvlan(1), request })
}

pub fn set_node(n: u128, request: Value) -> Command {
    let request = from_value(request).unwrap();
    Command::Node(NodeCommand::Change { tenant: tenant(1), id: node(n), request })
}

pub fn set_user(n: u128, is_enabled: bool) -> Command {
    let (tenant, id) = (tenant(1), user(n));
    Command::User(match is_enabled {
        true => UserCommand::Enable { tenant, id },
        false => UserCommand::Disable { tenant, id, tokens: Vec::new() },
    })
}

/// Returns the number of events, or the rejection's code.
pub fn run_as(w: &mut World, n: u128, action: OwnAction) -> Result<usize, &'static str> {
    let own = OwnCommand { tenant: tenant(1), user: user(n), action };
    let result =
        w.when(Actor::User(user(n), String::new()), Command::Node(NodeCommand::Own(Box::new(own))));
    result.map(|events| events.len()).map_err(|rejection| rejection.code)
}

/// Token `n`, for machine `n`, whose key lasts a day.
pub fn request_token(
    w: &mut World,
    owner: u128,
    n: u128,
    mut request: Value,
) -> Result<usize, &'static str> {
    request["wgPublicKey"] = BASE64.encode([n as u8; 32]).into();
    let (request, key_expires_ms) = (from_value(request).unwrap(), w.now_ms + DAY_MS);
    run_as(w, owner, OwnAction::Join { token: token(n), key: key(1), request, key_expires_ms })
}

pub fn laptop(n: u128) -> Register {
    let host = MachineInfo { hostname: "laptop".into(), ..MachineInfo::default() };
    Register { token: token(n), machine: host, ..machine(n) }
}

pub fn join(w: &mut World, owner: u128, n: u128) {
    request_token(w, owner, n, json!({})).unwrap();
    assert_eq!(w.register(laptop(n)), Ok(1));
}

pub fn add_gateway(w: &mut World) {
    vrouter_joined(w, 1, "edge");
    let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(1));
    let request = v1::GatewaySetRequest { vrouters: vec!["edge".into()] };
    w.ok(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
    w.ok(Command::Gateway(GatewayCommand::Key {
        tenant,
        cvlan,
        vrouter,
        node: node(90),
        wg_key: [90; 32],
    }));
}

pub fn add_phone(w: &mut World, n: u128, name: &str) -> Result<usize, &'static str> {
    let (name, wg_public_key) = (name.to_owned(), BASE64.encode([n as u8; 32]));
    let request = v1::OwnDeviceRequest { name, wg_public_key, ..Default::default() };
    let key_expires_ms = w.now_ms + DAY_MS;
    run_as(w, ANN, OwnAction::AddDevice { id: node(n), request, no_dns: false, key_expires_ms })
}
