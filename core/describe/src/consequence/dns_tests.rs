//! What a deletion means for DNS records and domains.

use super::Consequences;
use cvlan_core::testing::dns::{delete_node, domain, record, world};
use cvlan_core::testing::fleet::{machine_with_token, token_with, update};
use cvlan_core::testing::{cvlan, node, node_create, tenant};
use serde_json::json;

#[test]
fn a_deletion_lists_the_names_that_it_affects() {
    let mut w = world();
    w.ok(record(1, "wiki", "web"));
    w.ok(domain(2, "corp.example", "192.0.2.53"));
    let tenant = &w.state.tenants[&tenant(1)];
    let check = |deletion: &dyn Fn(&mut Consequences<'_>), expected: &[&str]| {
        let mut list = Consequences::new(&w.state, w.now_ms);
        deletion(&mut list);
        let items = list.finish().items.into_iter().filter(|item| item.kind != "token");
        let found: Vec<_> =
            items.map(|it| format!("{} {} {}", it.effect, it.kind, it.name)).collect();
        assert_eq!(found, expected);
    };
    check(
        &|list| list.delete_nodes(tenant, &[node(1)].into()),
        &["loses_target name wiki.net.internal"],
    );
    check(&|list| list.delete_nodes(tenant, &[node(2)].into()), &[]);
    check(
        &|list| list.delete_cvlan(tenant, &tenant.cvlans[&cvlan(1)].record),
        &["deleted domain corp.example", "deleted name wiki.net.internal"],
    );
}

#[test]
fn no_new_node_gets_the_address_of_a_deleted_server_unasked() {
    let mut w = world();
    let address = w.stored_node(2).ipv4;
    let next = std::net::Ipv4Addr::from_bits(address.to_bits() + 1);
    w.ok(domain(1, ".", &address.to_string()));
    w.ok(record(2, "printer", &next.to_string()));
    let mut list = Consequences::new(&w.state, w.now_ms);
    list.delete_nodes(&w.state.tenants[&tenant(1)], &[node(2)].into());
    assert!(list.finish().items.iter().any(|it| it.effect == "loses_server" && it.name == "."));
    w.ok(delete_node(2));
    // Beyond the quarantine.
    w.now_ms += 1_800_000;
    w.ok(node_create(1, 1, 4, "laptop"));
    w.ok(token_with(5, json!({})));
    w.register(machine_with_token(5)).unwrap();
    assert!([4, 5].iter().all(|n| w.stored_node(*n).ipv4 > next));
    w.ok(update(4, json!({"address": address})));
}
