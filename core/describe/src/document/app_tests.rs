//! Apps through their life: ranges, logins, imports, files and reverts.

use crate::document::tests::{Documents as _, request};
use cvlan_core::Command;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::crypto::cluster_key::KeyReplacement;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::gateway::GatewayCommand;
use cvlan_core::generator::check_invariants;
use cvlan_core::id::Seq;
use cvlan_core::node::NodeCommand;
use cvlan_core::node::app_import::ImportedApp;
use cvlan_core::node::app_login::Credential;
use cvlan_core::node::own::OwnAction;
use cvlan_core::redact::redact;
use cvlan_core::settings::{Intent, RevertScope, diff, plan_revert};
use cvlan_core::state::{State, Status};
use cvlan_core::system::SystemCommand;
use cvlan_core::testing::apps::{actor_of, app_login, app_logout, by_token, by_user, set_apps};
use cvlan_core::testing::fleet::{delete, token_with, update};
use cvlan_core::testing::own::{
    ANN, BOB, DAY_MS, office, request_token, run_as, set_cvlan, set_user,
};
use cvlan_core::testing::{World, cvlan, given, node, node_create, tenant, user, vrouter_joined};
use cvlan_proto::v1;
use serde_json::{Value, from_value, json};

const MAC: u8 = 7;

fn with_apps(approval: &str) -> World {
    let mut w = office(approval);
    w.ok(set_apps(true));
    w
}

/// Returns the number of events, or the rejection's code.
fn log_in(w: &mut World, n: u8, credential: Credential) -> Result<usize, &'static str> {
    let login = app_login(MAC, n, credential);
    let result = w.when(actor_of(&login), Command::Node(NodeCommand::AppLogin(login.into())));
    w.restart();
    check_invariants(&w.state).unwrap();
    result.map(|events| events.len()).map_err(|rejection| rejection.code)
}

fn log_in_as(w: &mut World, n: u8, owner: u128) -> Result<usize, &'static str> {
    let credential = by_user(w, user(owner));
    log_in(w, n, credential)
}

fn create(n: u128, request: Value) -> Command {
    Command::Cvlan(CvlanCommand::CreateForApps {
        tenant: tenant(1),
        id: cvlan(n),
        request: from_value(request).unwrap(),
    })
}

pub(super) fn revert_to(w: &mut World, then: &State, intent: &Intent) {
    let changes = diff(&w.state, then, tenant(1));
    let scope = RevertScope::Tenant { prune: false };
    let set =
        plan_revert(&w.state, &w.context(), tenant(1), changes, scope, intent).unwrap().to_set();
    w.ok(Command::Change(ChangeCommand::Apply {
        tenant: tenant(1),
        origin: Origin::RevertTo(Seq(1)),
        set,
    }));
}

#[test]
fn a_cvlan_gets_the_clients_ranges_without_their_own_addresses() {
    let mut w = given();
    assert_eq!(w.code(set_cvlan(json!({"apps": true}))), "app_range_invalid");
    assert_eq!(
        w.code(create(3, json!({"name": "a", "ipv4Cidr": "100.115.93.0/24"}))),
        "app_range_invalid"
    );
    assert_eq!(
        w.code(create(3, json!({"name": "a", "ipv6Cidr": "fd01::/64"}))),
        "app_range_invalid"
    );
    let level = std::mem::replace(&mut w.level, 8);
    assert!(w.when(cvlan_core::Actor::System, set_apps(true)).is_err() && !w.state.has_apps());
    w.level = level;

    let file = json!({"cvlans": {"a": {"apps": true}, "b": {"apps": true, "ipv6": "auto"}}});
    w.apply_document(&request(file, &[]));
    let exported = w.exported();
    assert_eq!(exported.cvlans["b"].ipv4(), "100.64.1.0/24");
    assert_eq!(exported.cvlans["b"].ipv6(), "fd7a:115c:a1e0:1::/64");
    assert_eq!([exported.cvlans["b"].apps, exported.cvlans["net"].apps], [Some(true), None]);

    w.ok(create(3, json!({"name": "c", "ipv4Cidr": "100.100.100.96/29"})));
    for n in 2..5 {
        w.ok(node_create(1, 3, n, &format!("d{n}")));
    }
    assert_eq!(w.stored_node(4).ipv4.to_string(), "100.100.100.101");
    assert_eq!(w.code(update(4, json!({"address": "100.100.100.100"}))), "address_invalid");
}

#[test]
fn a_token_resumes_only_a_node_that_it_could_create() {
    let mut w = with_apps("off");
    w.ok(token_with(10, json!({"tags": ["prod"], "maxUses": 2})));
    assert_eq!(log_in(&mut w, 1, by_token(10)), Err("wg_key_in_use"));
    assert_eq!(log_in(&mut w, 20, by_token(10)), Ok(1));
    assert_eq!(log_in(&mut w, 20, by_token(10)), Ok(0));
    assert_eq!(log_in(&mut w, 21, by_token(10)), Ok(1));
    assert_eq!(w.stored_node(20).wg_key, [21; 32]);
    assert_eq!(log_in(&mut w, 22, by_token(10)), Err("token_used_up"));
    assert_eq!(w.code(update(20, json!({"upgradeTo": "9"}))), "node_without_agent");

    w.ok(token_with(11, json!({"tags": ["guest"], "ephemeral": true})));
    assert_eq!(log_in(&mut w, 22, by_token(11)), Ok(1));
    assert!(w.stored_node(22).name.starts_with("mac-"));
    w.ok(app_logout(w.stored_node(22)));
    assert!(w.state.node_find(node(22)).is_none());

    request_token(&mut w, ANN, 23, json!({})).unwrap();
    assert_eq!(log_in(&mut w, 23, by_token(23)), Err("token_invalid"));
}

#[test]
fn a_users_app_keeps_its_node_through_approval_expiry_and_logout() {
    let mut w = with_apps("users");
    assert_eq!(log_in_as(&mut w, 20, ANN), Ok(1));
    assert_eq!(log_in_as(&mut w, 20, BOB), Err("wg_key_in_use"));
    assert_eq!(log_in_as(&mut w, 21, ANN), Ok(1));
    assert_eq!(w.stored_node(20).status, Status::PendingApproval);
    w.ok(Command::Node(NodeCommand::Approve { tenant: tenant(1), id: node(20) }));

    w.now_ms += DAY_MS;
    assert_eq!(
        w.ok(Command::Node(NodeCommand::Expire { tenant: tenant(1), ids: vec![node(20)] })).len(),
        1
    );
    w.ok(set_cvlan(json!({"selfService": false})));
    assert_eq!(log_in_as(&mut w, 22, BOB), Err("self_service_off"));
    assert_eq!(log_in_as(&mut w, 22, ANN), Ok(1));
    assert_eq!(w.stored_node(20).status, Status::Active);

    w.ok(app_logout(w.stored_node(20)));
    let renewal = OwnAction::Renew { id: node(20), key_expires_ms: w.now_ms + 2 * DAY_MS };
    assert_eq!(run_as(&mut w, ANN, renewal), Err("app_logged_out"));
    assert_eq!(log_in_as(&mut w, 22, ANN), Err("wg_key_in_use"));
    w.ok(set_user(ANN, false));
    assert!(log_in_as(&mut w, 23, ANN).is_err());
    w.ok(update(20, json!({"owner": ""})));
    assert_eq!(w.stored_node(20).status, Status::Expired);
}

#[test]
fn a_revert_that_names_the_cause_reconnects_an_app_with_its_key() {
    let lost = v1::NodeBulkChangeRequest { delete: true, lost: Some(true), ..Default::default() };
    let lost = Command::Node(NodeCommand::BulkChange {
        tenant: tenant(1),
        ids: vec![node(20)],
        request: lost,
    });
    for (cause, code) in [
        (set_apps(false), "apps_off"),
        (update(20, json!({"status": "disabled"})), "node_disabled"),
        (lost, "machine_revoked"),
    ] {
        let mut w = with_apps("off");
        log_in_as(&mut w, 20, ANN).unwrap();
        let before = w.state.clone();

        w.ok(cause);
        assert_eq!(log_in_as(&mut w, 21, ANN), Err(code));
        assert_eq!(log_in(&mut w, 21, by_token(1)), Err(code));

        revert_to(&mut w, &before, &Intent::naming_all());
        assert_eq!(
            w.state.app_by_keys(&[MAC; 32], &[20; 32]).map(|it| it.status),
            Some(Status::Active)
        );
        assert_eq!(log_in_as(&mut w, 21, ANN), Ok(1));
    }
}

#[test]
fn an_import_may_take_the_address_of_an_absent_gateway() {
    let mut w = with_apps("all");
    let app = |n: u8, ipv4: &str| ImportedApp {
        id: node(n.into()),
        number: n.into(),
        name: format!("a{n}"),
        machine_key: [n; 32],
        node_key: [n; 32],
        ipv4: ipv4.parse().ok(),
        ..ImportedApp::default()
    };
    let import =
        |apps| Command::Node(NodeCommand::ImportApps { tenant: tenant(1), cvlan: cvlan(1), apps });
    assert_eq!(
        w.code(import(vec![app(20, "10.0.0.3"), app(21, "10.0.0.3")])),
        "address_unavailable"
    );

    let all = import(vec![app(20, ""), app(21, "10.0.0.3"), app(22, "10.0.0.1")]);
    assert_eq!(w.ok(all.clone()).len(), 3);
    assert_eq!(w.ok(all).len(), 0);
    assert_eq!(w.stored_node(22).number(), 22);
    assert_eq!(w.code(import(vec![app(23, "10.0.0.1")])), "address_invalid");

    vrouter_joined(&mut w, 1, "edge");
    let request = v1::GatewaySetRequest { vrouters: vec!["edge".into()] };
    let set = Command::Gateway(GatewayCommand::Set { tenant: tenant(1), cvlan: cvlan(1), request });
    assert_eq!(w.code(set.clone()), "address_unavailable");
    w.ok(delete(22));
    w.ok(set);
    w.now_ms += DAY_MS;
    w.ok(node_create(1, 1, 30, "later"));
    assert_eq!(w.stored_node(30).ipv4.to_string(), "10.0.0.5");
}

#[test]
fn an_imported_noise_key_is_redacted_saved_and_resealed() {
    let mut w = given();
    let sealed = |id: &str| {
        Some(v1::Sealed { key_id: id.into(), nonce: vec![1; 24], ciphertext: vec![9; 48] })
    };
    let key = v1::NoiseKeyImported { public_key: vec![3; 32], private_key: sealed("k1") };
    let import = Command::System(SystemCommand::NoiseKeyImport(key));
    let mut event = w.ok(import.clone()).remove(0);
    assert!(redact(&mut event) && w.ok(import).is_empty());
    assert_eq!(json!(event)["system"]["noiseKeyImported"]["privateKey"]["ciphertext"], "");

    let secrets = w.state.tenant_secrets().map(|it| v1::TenantSecret {
        tenant_id: it.tenant.text(),
        id: it.id.to_string(),
        secret: sealed("k2"),
    });
    let event = v1::ClusterKeyReplaced {
        former_key_id: "k1".into(),
        challenge_key: sealed("k2"),
        jwt_key: Some(v1::JwtKey { kid: "j".into(), secret: sealed("k2") }),
        secrets: secrets.collect(),
        ..Default::default()
    };
    w.ok(Command::System(SystemCommand::KeyReplace(KeyReplacement { event }.into())));
    w.restart();
    assert_eq!(w.state.system.noise_keys[0].private_key, sealed("k2"));
}
