//! The rules of records and domains: syntax, roles, conflicts, limits, and the lifecycle of their targets.

use super::*;
use crate::cvlan::CvlanCommand;
use crate::generator::check_invariants;
use crate::testing::dns::{
    delete, delete_node, domain, edit, name_id, record, rename_cvlan, world,
};
use crate::testing::fleet::{route_via, token_with, update};
use crate::testing::{World, cvlan, machine, node, node_create, tenant, user, user_create};
use crate::{Actor, Command};
use serde_json::json;

fn set(n: u128, stored: &str, nodes: &[NodeId]) -> Command {
    let data = NameData::Record { nodes: nodes.to_vec(), addresses: Vec::new() };
    let (id, name, description) = (name_id(n), DnsName::from_stored(stored), String::new());
    Command::Name(NameCommand::Set {
        tenant: tenant(1),
        id,
        cvlan: cvlan(1),
        name,
        data,
        description,
    })
}

fn shown(w: &World, n: u128) -> v1::DnsName {
    let tenant = &w.state.tenants[&tenant(1)];
    tenant.names.get(name_id(n)).unwrap().to_record_proto(tenant)
}

/// The absolute name of the new entry 1, or the error code.
fn outcome(command: Command) -> String {
    let mut w = world();
    w.when(Actor::System, command).map_or_else(|error| error.code.to_owned(), |_| shown(&w, 1).name)
}

#[test]
fn names_are_parsed_or_rejected() {
    let long = |labels: usize| vec!["a".repeat(60); labels].join(".");
    let (invalid, reserved) = ("dns_name_invalid", "dns_name_reserved");
    for (text, as_record, as_domain) in [
        ("Wiki", "wiki.net.internal", "wiki"),
        ("*.apps", "*.apps.net.internal", invalid),
        ("a.b.net.internal.", "a.b.net.internal", reserved),
        ("wiki.net.tenant1.internal", "wiki.net.internal", reserved),
        ("Wiki.Corp.Example.", "wiki.corp.example", "wiki.corp.example"),
        ("*.corp.example", "*.corp.example", invalid),
        ("x.subnet.internal", "x.subnet.internal", "x.subnet.internal"),
        ("_msdcs.corp.example", invalid, "_msdcs.corp.example"),
        ("10.in-addr.arpa", "10.in-addr.arpa", "10.in-addr.arpa"),
        (".", invalid, "."),
        ("", invalid, invalid),
        ("a..example", invalid, invalid),
        ("-a.example", invalid, invalid),
        ("a*.corp.example", invalid, invalid),
        ("a.*.example", invalid, invalid),
        ("b\u{fc}ro.example", invalid, invalid),
        ("192.168.1.1", invalid, invalid),
        (&format!("{}.example", "a".repeat(64)), invalid, invalid),
        (&long(5), invalid, invalid),
        (&format!("{}.net.internal", long(2)), invalid, reserved),
        ("consul.", reserved, "consul"),
        ("*.com.", reserved, invalid),
        ("*.", reserved, invalid),
        ("*", reserved, invalid),
        ("*.net.internal", reserved, invalid),
        ("net.internal", reserved, reserved),
        ("a.localhost", reserved, reserved),
        ("agents.eu.vpn.example", reserved, reserved),
        ("*.vpn.example", reserved, invalid),
        ("vpn.example", "vpn.example", "vpn.example"),
        ("ctl", reserved, "ctl"),
        ("web", "dns_name_taken", "web"),
        ("*.web", "*.web.net.internal", invalid),
    ] {
        let found = [record(1, text, "web"), domain(1, text, "192.0.2.53")].map(outcome);
        assert_eq!(found, [as_record, as_domain], "{text}");
    }
}

#[test]
fn targets_and_servers_are_checked() {
    let (target, server) = ("dns_target_invalid", "dns_server_invalid");
    let nine = (1..=9).map(|n| format!("192.0.2.{n} ")).collect::<String>();
    for (list, as_targets, as_servers) in [
        ("192.0.2.1 2001:db8::1", "a.example", "a.example"),
        ("web db.net.internal db.net.tenant1.internal", "a.example", server),
        ("db.net.tenant2.internal", "node_not_found", server),
        ("scope", "node_not_found", server),
        (&node(3).text(), "node_not_found", server),
        ("192.0.2.1:53", "node_not_found", server),
        ("", target, server),
        (&nine, target, server),
        ("192.0.2.1 192.0.2.2 192.0.2.3 192.0.2.4", "a.example", server),
        ("0.0.0.0", target, server),
        ("ff02::1", target, server),
        ("fe80::1", target, server),
        ("255.255.255.255", target, server),
        ("::ffff:127.0.0.53", "a.example", server),
        ("10.0.0.254", "a.example", server),
        ("10.0.0.253", "a.example", server),
    ] {
        let found = [record(1, "a.example", list), domain(1, "a.example", list)].map(outcome);
        assert_eq!(found, [as_targets, as_servers], "{list}");
    }
}

#[test]
fn only_a_tenantadmin_changes_names_outside_the_zone() {
    let roles = ["tenantadmin", "member", "readonly", "basic"];
    for (command, allowed_roles) in [
        (record(9, "*.apps", "web"), 2),
        (edit(1, "db", None), 2),
        (delete(1), 2),
        (record(9, "a.example", "web"), 1),
        (record(9, "wpad", "web"), 1),
        (set(9, "isatap", &[]), 1),
        // The response is the same whether or not another zone exists.
        (record(9, "scope.lab.internal", "web"), 1),
        (record(9, "scope.none.internal", "web"), 1),
        (domain(9, ".", "192.0.2.53"), 1),
        (set(9, "a.example.", &[]), 1),
        (edit(2, "", Some("text")), 1),
        (delete(2), 1),
        (delete(3), 1),
    ] {
        for (rank, role) in roles.into_iter().enumerate() {
            let mut w = world();
            w.ok(record(1, "wiki", "web"));
            w.ok(record(2, "wiki.corp.example", "web"));
            w.ok(domain(3, "corp.example", "192.0.2.53"));
            w.ok(user_create(Some(1), 1, "ada", role));
            let found = w.when(Actor::User(user(1), "ada".into()), command.clone());
            let expected = if rank < allowed_roles { Ok(1) } else { Err("forbidden") };
            assert_eq!(
                found.map(|it| it.len()).map_err(|it| it.code),
                expected,
                "{role}: {command:?}"
            );
        }
    }
}

#[test]
fn set_has_the_rules_of_the_other_commands() {
    for (command, expected) in [
        (set(1, "wiki", &[node(99)]), "wiki.net.internal"),
        (set(1, "a.b", &[]), "a.b.net.internal"),
        (set(1, "wiki", &[node(3)]), "node_not_found"),
        (set(1, "web", &[]), "dns_name_taken"),
        (set(1, "a b", &[]), "dns_name_invalid"),
        (set(1, "com.", &[]), "dns_name_reserved"),
        (set(1, "wiki.net.internal.", &[]), "dns_name_reserved"),
    ] {
        assert_eq!(outcome(command), expected);
    }
}

#[test]
fn a_rename_moves_no_record_onto_a_controller() {
    let mut w = world();
    w.ok(rename_cvlan("office"));
    w.ok(record(1, "ctl", "web"));
    assert_eq!(w.code(rename_cvlan("net")), "dns_name_reserved");
}

#[test]
fn no_node_takes_the_name_of_a_record() {
    let mut w = world();
    w.ok(record(1, "wiki", "web"));
    w.ok(record(2, "db.office.internal", "db"));
    for command in [
        record(3, "wiki.net.internal", "db"),
        record(1, "other", "db"),
        node_create(1, 1, 4, "wiki"),
        update(2, json!({"name": "wiki"})),
        token_with(7, json!({"node": "wiki"})),
        rename_cvlan("office"),
    ] {
        assert_eq!(w.code(command), "dns_name_taken");
    }
    let state = &w.state.tenants[&tenant(1)];
    assert!(state.is_name_taken(&state.cvlans[&cvlan(1)], "wiki"));
    w.ok(node_create(1, 3, 4, "wiki"));
    let mut newcomer = machine(5);
    newcomer.machine.hostname = "wiki".into();
    w.register(newcomer).unwrap();
    assert!(w.state.node_find(node(5)).unwrap().1.name.starts_with("wiki-"));
    check_invariants(&w.state).unwrap();
}

#[test]
fn a_token_with_a_node_name_keeps_records_and_takes_none() {
    let mut w = world();
    w.ok(record(1, "wiki", "web"));
    let refused = w.when(Actor::System, token_with(7, json!({"node": "wiki"}))).unwrap_err();
    assert_eq!(refused.code, "dns_name_taken");
    w.admit(8, json!({"node": "web"}));
    assert_eq!(shown(&w, 1).node_ids, [node(1).text()]);
    check_invariants(&w.state).unwrap();
}

#[test]
fn a_record_follows_its_cvlan_and_outlives_its_nodes() {
    let mut w = world();
    w.ok(record(1, "wiki", "web db web"));
    assert!(w.ok(edit(1, "db web", None)).is_empty());
    for (command, expected) in [
        (update(2, json!({"name": "pg"})), "wiki.net.internal pg,web active"),
        (rename_cvlan("office"), "wiki.office.internal pg,web active"),
        (delete_node(1), "wiki.office.internal pg active"),
        (delete_node(2), "wiki.office.internal  no_targets"),
        (edit(1, "", Some("text")), "wiki.office.internal  no_targets"),
        // A revert restores a node with its id.
        (node_create(1, 1, 2, "db"), "wiki.office.internal db active"),
        (delete_node(2), "wiki.office.internal  no_targets"),
    ] {
        w.ok(command);
        let v1::DnsName { name, nodes, state, .. } = shown(&w, 1);
        assert_eq!(format!("{name} {} {state}", nodes.join(",")), expected);
        check_invariants(&w.state).unwrap();
    }
    w.ok(Command::Cvlan(CvlanCommand::Delete { tenant: tenant(1), id: cvlan(1) }));
    assert!(w.state.tenants[&tenant(1)].names.is_empty());
}

#[test]
fn a_record_leaves_a_tokens_name_to_its_machine() {
    let mut w = world();
    w.ok(token_with(4, json!({"node": "mail"})));
    let refused = w.when(Actor::System, record(1, "mail", "web")).unwrap_err();
    assert_eq!(refused.code, "dns_name_taken");
    w.now_ms += 3_600_001;
    w.ok(record(1, "mail", "web"));
}

#[test]
fn a_domain_warns_of_private_servers_without_a_route() {
    let mut w = world();
    w.ok(domain(1, "corp.example", "192.168.1.53 10.0.0.99 9.9.9.9"));
    let warnings = |w: &World| {
        let tenant = &w.state.tenants[&tenant(1)];
        tenant.domain_find(&name_id(1).text()).unwrap().to_domain_proto(tenant).warnings
    };
    let before = warnings(&w);
    assert!(before.len() == 2 && before[0].contains("leads to 192.168.1.53"), "{before:?}");
    w.ok(route_via(1, "192.168.1.0/24"));
    assert_eq!(
        warnings(&w),
        [
            "no node of CVLAN net has the address 10.0.0.99, so DNS queries to it fail; correct the domain's servers"
        ]
    );
}

#[test]
fn records_and_domains_have_separate_limits() {
    let mut w = world();
    let records = |n| record(n, &format!("r{n}"), "web");
    let domains = |n| domain(5000 + n, &format!("d{n}.example"), "192.0.2.53");
    let check = |w: &mut World, max: usize, create: &dyn Fn(u128) -> Command| {
        (0..max as u128).for_each(|n| drop(w.ok(create(n))));
        assert_eq!(w.code(create(max as u128)), "limit_reached");
    };
    check(&mut w, DOMAINS_MAX, &domains);
    check(&mut w, RECORDS_MAX, &records);
    w.ok(edit(1, "db", None));
}
