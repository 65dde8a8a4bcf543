//! The switch of a CVLAN's flow logs.

use crate::api_key::ApiKeyCommand;
use crate::change::{ChangeCommand, Origin};
use crate::event::LEVEL_9;
use crate::flows::FlowLogs;
use crate::id::{ApiKeyId, Seq};
use crate::settings::{Intent, RevertScope, diff, plan_revert};
use crate::testing::own::set_cvlan;
use crate::testing::{World, cvlan, given, given_at, tenant};
use crate::{Actor, Command, State};
use serde_json::json;
use uuid::Uuid;

const KEY: ApiKeyId = ApiKeyId(Uuid::from_u128(1));

fn switch(value: &str) -> Command {
    set_cvlan(json!({"flowLogs": value}))
}

fn stored(w: &World) -> FlowLogs {
    w.state.tenants[&tenant(1)].cvlans[&cvlan(1)].record.flow_logs
}

fn key_create(role: &str, scopes: &str) -> Command {
    let create = ApiKeyCommand::Create {
        tenant: tenant(1),
        id: KEY,
        name: "ci".into(),
        role: role.into(),
        secret_hash: [1; 32],
        life_ms: 60_000,
    };
    if scopes.is_empty() {
        return Command::ApiKey(create);
    }
    let scopes = scopes.split(' ').map(str::to_owned).collect();
    Command::ApiKey(ApiKeyCommand::Scoped { scopes, create: create.into() })
}

fn revert_to(w: &World, earlier: &State) -> Command {
    let wanted = diff(&w.state, earlier, tenant(1));
    let scope = RevertScope::Command { force: false };
    let plan = plan_revert(&w.state, &w.context(), tenant(1), wanted, scope, &Intent::naming_all());
    let origin = Origin::RevertCommand(Seq(1));
    Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set: plan.unwrap().to_set() })
}

#[test]
fn the_switch_survives_a_restart_and_refuses_unknown_values() {
    let mut w = given();
    for value in [FlowLogs::On, FlowLogs::Internet, FlowLogs::Off] {
        assert_eq!(w.ok(switch(value.as_str())).len(), 1);
        w.restart();
        assert_eq!(stored(&w), value);
        assert_eq!(w.ok(switch(value.as_str())).len(), 0);
    }
    for value in ["", "true", "On"] {
        assert_eq!(w.code(switch(value)), "flow_logs_invalid");
    }
}

#[test]
fn the_switch_and_the_scope_wait_for_their_level() {
    let mut w = given_at(LEVEL_9);
    assert_eq!(w.code(switch("on")), "feature_level");
    assert_eq!(w.code(key_create("auditor", "flows")), "feature_level");
    w.ok(key_create("auditor", "network"));
}

#[test]
fn only_a_reader_of_flows_changes_the_switch() {
    for (role, scopes, may) in [
        ("tenantadmin", "", true),
        ("tenantadmin", "flows network", true),
        ("tenantadmin", "network users", false),
        ("tenantadmin", "flows", false),
        ("member", "", false),
        ("member", "flows network", false),
        ("auditor", "", false),
    ] {
        for [wanted, current] in [["on", "off"], ["off", "on"], ["internet", "on"]] {
            for is_revert in [false, true] {
                let mut w = given();
                w.ok(key_create(role, scopes));
                w.ok(switch(wanted));
                let earlier = w.state.clone();
                w.ok(switch(current));

                let command = if is_revert { revert_to(&w, &earlier) } else { switch(wanted) };
                let result = w.when(Actor::ApiKey(KEY, "ci".into()), command);
                assert_eq!(
                    (result.err().map(|it| it.code), stored(&w).as_str()),
                    if may { (None, wanted) } else { (Some("forbidden"), current) },
                    "{role} [{scopes}], revert: {is_revert}"
                );
            }
        }
    }
}

#[test]
fn a_member_may_repeat_the_current_value() {
    let mut w = given();
    w.ok(key_create("member", ""));
    w.ok(switch("on"));
    let rename = set_cvlan(json!({"name": "other", "flowLogs": "on"}));
    assert_eq!(w.when(Actor::ApiKey(KEY, "ci".into()), rename).unwrap().len(), 1);
}
