//! Tests the classes of SSH sources, and that peers receive each change.

use super::SshServerState::{Off, On, Unknown};
use super::SshSource::{Refused, Shared, Vouches};
use super::*;
use crate::Command;
use crate::event::LEVEL_10;
use crate::event_level::event_level_min;
use crate::fault::new_fault;
use crate::gateway::{GatewayCommand, GatewayMove, MoveReason};
use crate::machine::StateMachine as _;
use crate::node::NodeCommand;
use crate::policy::access::peer_labels;
use crate::presence::PresenceCommand;
use crate::sync::Capabilities;
use crate::sync::network_map::{node_view, scopes};
use crate::testing::apps::{actor_of, app_login, by_token, set_apps};
use crate::testing::fleet::{presence, token_with};
use crate::testing::{World, cvlan, given, machine, node, tenant, vrouter, vrouter_joined};
use crate::vrouter::VRouterCommand;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_base::policy::ssh_grant::vouched_only_labels;

const SERVER: u128 = 2;

fn world() -> World {
    let mut w = given();
    for n in [1, SERVER] {
        w.register(machine(n)).unwrap();
    }
    w
}

/// Executes the command. Checks the class of node `n`, and that each change of its flag reaches the server in a delta.
#[track_caller]
fn check(w: &mut World, command: Command, n: u128, expected: SshSource) -> Vec<v1::Event> {
    let flag = |w: &World, vouch| {
        let view = node_view(&w.state, node(SERVER)).unwrap();
        let fields = Capabilities { vouch, ..Capabilities::default() }.peer_fields();
        view.peer_for_features(&view.tenant.nodes[&node(n)], fields).must_vouch
    };
    let before = flag(w, true);
    let from = Seq(w.seq);
    let events = w.ok(command);

    let view = node_view(&w.state, node(SERVER)).unwrap();
    assert_eq!(w.state.ssh_source(&view.tenant, &view.tenant.nodes[&node(n)]), expected);
    assert_eq!([flag(w, true), flag(w, false)], [Some(expected != Shared), None]);
    let is_sent = view.changes(from, true).upserts.iter().any(|it| it.id == node(n))
        && events.iter().any(|event| scopes(&w.state, event).next().is_some());
    assert_eq!(is_sent, before != flag(w, true));
    events
}

fn runs(version: &str) -> Command {
    let about = v1::NodeAbout { agent_version: version.into(), ..Default::default() };
    Command::Node(NodeCommand::About { tenant: tenant(1), id: node(1), about })
}

fn report(member: MemberId, source: SshSource, server: SshServerState) -> Command {
    report_of(member, &SshRecord::new(source, server))
}

fn report_of(member: MemberId, record: &SshRecord) -> Command {
    let state = Some(record.to_proto());
    let nodes = vec![v1::NodeSsh { node_id: node(1).text(), state, peer_changed: false }];
    let nodes = v1::PresenceSshChanged { nodes };
    Command::Presence(PresenceCommand::Ssh { tenant: tenant(1), member, nodes })
}

#[test]
fn the_version_classifies_a_machine_without_a_new_feature_level() {
    let mut w = world();
    for (version, expected) in [
        ("0.3.0", Refused),
        ("0.4.0+c0ffee12", Shared),
        ("0.5.0", Vouches),
        ("0.40.0", Vouches),
        ("0.4.1", Shared),
        ("unknown", Refused),
    ] {
        let events = check(&mut w, runs(version), 1, expected);
        assert!(events.iter().all(|it| event_level_min(it.body.as_ref().unwrap()) <= LEVEL_10));
    }
}

#[test]
fn a_report_overrides_the_version_and_is_recorded_once() {
    let mut w = world();
    w.ok(runs("0.5.0"));
    for (source, server) in [(Vouches, Off), (Vouches, On), (Shared, Unknown), (Refused, Unknown)] {
        for expected in [1, 0] {
            w.ok(presence(1, true));
            assert_eq!(w.ok(report(MemberId(9), Shared, On)), [], "another member");
            let events = check(&mut w, report(MemberId::FOUNDER, source, server), 1, source);
            assert_eq!(events.len(), expected);
            w.ok(presence(1, false));
        }
        w.state = crate::Rules::load(&crate::testing::saved(&w.state)).unwrap();
        let tenant = w.first_tenant();
        assert_eq!(tenant.ssh_server(&tenant.nodes[&node(1)]).0, server);
    }
}

#[test]
fn a_gateway_follows_its_active_vrouter() {
    const GATEWAY: u128 = 9;
    let about = |n: u128, version: &str, answers_names| {
        let request = v1::VRouterAboutRequest {
            version: version.to_owned(),
            box_key: BASE64.encode([n as u8; 32]),
            answers_names,
            ..Default::default()
        };
        Command::Vrouter(VRouterCommand::About { id: vrouter(n), request })
    };
    let mut w = world();
    for (n, name) in [(1, "a"), (2, "b")] {
        vrouter_joined(&mut w, n, name);
        w.ok(about(n, "0.3.0", true));
    }
    let tenant = tenant(1);
    let cvlan = cvlan(1);
    let request = v1::GatewaySetRequest { vrouters: vec!["a".into(), "b".into()] };
    let sealed = v1::GatewaySealedKeyRequest {
        box_key: BASE64.encode([2; 32]),
        sealed_key: BASE64.encode([1; 80]),
    };
    for command in [
        GatewayCommand::Set { tenant, cvlan, request },
        GatewayCommand::Key {
            tenant,
            cvlan,
            vrouter: vrouter(1),
            node: node(GATEWAY),
            wg_key: [9; 32],
        },
        GatewayCommand::Seal { tenant, cvlan, vrouter: vrouter(1), request: sealed },
    ] {
        w.ok(Command::Gateway(command));
    }

    // The endpoint stays, as with a floating address.
    let endpoints = w.first_tenant().nodes[&node(GATEWAY)].endpoints.to_vec();
    let reason = MoveReason::Silent;
    let due = GatewayMove { tenant, cvlan, from: vrouter(1), to: vrouter(2), reason };
    for (command, expected) in [
        (about(2, "0.5.0", true), Shared),
        (Command::Gateway(GatewayCommand::Move { due, endpoints }), Vouches),
        (about(2, "0.5.0", false), Vouches),
        (about(2, "0.4.0", true), Shared),
    ] {
        check(&mut w, command, GATEWAY, expected);
    }
}

#[test]
fn a_server_that_trusts_addresses_refuses_a_source_until_that_has_a_rule() {
    let mut w = world();
    w.ok(runs("0.5.0"));
    w.ok(presence(1, true));
    for lacks_rule in [true, false] {
        let events = w.ok(report_of(
            MemberId::FOUNDER,
            &SshRecord { lacks_rule, ..SshRecord::new(Vouches, Off) },
        ));
        assert!(ssh_changes(&events[0])[0].peer_changed);
        let tenant = &w.state.tenants[&tenant(1)];
        let labels = peer_labels(tenant, &tenant.nodes[&node(1)]);
        assert_eq!(labels.ends_with(&vouched_only_labels()), lacks_rule);
    }
}

#[test]
fn only_an_app_that_may_serve_ssh_is_blocked_during_an_outage() {
    const APP: u8 = 3;
    let is_blocked = |w: &World, n| {
        let view = node_view(&w.state, node(SERVER)).unwrap();
        let fields = Capabilities { vouch: true, ..Capabilities::default() }.peer_fields();
        view.peer_for_features(&view.tenant.nodes[&node(n)], fields).trusts_address()
    };
    let mut w = world();
    w.ok(runs("0.4.0"));
    assert!(!is_blocked(&w, 1));

    w.ok(set_apps(true));
    w.ok(token_with(2, serde_json::json!({})));
    let login = app_login(APP, APP, by_token(2));
    w.when(actor_of(&login), Command::Node(NodeCommand::AppLogin(login.into()))).unwrap();
    w.ok(presence(APP.into(), true));
    for (server, expected) in [(Unknown, true), (Off, false), (On, true)] {
        let state = Some(SshRecord::new(Shared, server).to_proto());
        let app = v1::NodeSsh { node_id: node(APP.into()).text(), state, peer_changed: false };
        let nodes = v1::PresenceSshChanged { nodes: vec![app] };
        let member = MemberId::FOUNDER;
        w.ok(Command::Presence(PresenceCommand::Ssh { tenant: tenant(1), member, nodes }));
        assert_eq!(is_blocked(&w, APP.into()), expected, "{server:?}");
    }
}

#[test]
fn an_older_data_daemon_is_exempt_without_a_new_feature_level() {
    let mut w = world();
    w.ok(runs("0.5.0"));
    w.ok(presence(1, true));
    for (faults, expected) in [(vec![new_fault(SSH_UNVOUCHED, "old")], Shared), (vec![], Vouches)] {
        let nodes = vec![v1::NodeFaults { node_id: node(1).text(), faults, peer_changed: None }];
        let nodes = v1::PresenceFaultsChanged { nodes };
        let report =
            PresenceCommand::Faults { tenant: tenant(1), member: MemberId::FOUNDER, nodes };
        check(&mut w, Command::Presence(report), 1, expected);
    }
}
