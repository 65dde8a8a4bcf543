//! Tokens for ephemeral nodes and replacements, and chosen addresses.

use crate::common::{Controller, Shell, cells, wg_key};
use cvlan_testkit::Machine;

#[tokio::test(flavor = "multi_thread")]
async fn a_token_names_the_node_that_it_replaces_and_the_node_that_it_admitted() {
    let controller = Controller::start();
    let admin = Shell::admin(&controller);
    admin.run("tenant create acme").ok();
    admin.run("cvlan create office --ipv4 10.64.0.0/24").ok();
    let create = |options: &str| admin.run(&format!("token create --expires 1h {options}"));
    let created = create("--node web --address 10.64.0.9 --ephemeral -o json").json();
    let [id, secret] = [&created["token"]["id"], &created["secret"]].map(|it| it.as_str().unwrap());
    let node = Machine::new("ip-10-1-2-3").register(&controller.member, secret).await.node_id;
    admin.run(&format!("node create tv --address 10.64.0.7 --wg-public-key {}", wg_key(1))).ok();

    let shown = cells(&admin.run(&format!("token show {id}")).ok().out);
    for field in [["admitted", "web"], ["ephemeral", "true"], ["address", "10.64.0.9"]] {
        assert!(shown.iter().any(|row| *row == field), "{field:?} in {shown:?}");
    }
    let list = |filter: &str| {
        admin.run(&format!("node list --no-headers --columns name,ipv4,ephemeral {filter}"))
    };
    for token in [id, &id[..8]] {
        let listed = list(&format!("--token {token}")).ok().out;
        assert_eq!(cells(&listed), [["web", "10.64.0.9", "true"]]);
    }
    list(&format!("--token {secret}")).fails(2, "not its secret");

    let warning = create("--node web -o name").ok().err;
    assert!(warning.contains(&format!("replaces the node web ({node})")), "{warning}");
    let notice = create("--node wbe -o name").ok().err;
    assert!(notice.contains("has no node wbe"), "{notice}");
    create("--node web --max-uses 2").fails(1, "(max_uses_invalid)");
    create("--address 10.64.0.7").fails(1, "(address_unavailable)");
    assert_eq!(create("--address 10.64.0").exit, 2);

    let moved = admin.run("node update tv --address 10.64.0.8").ok();
    assert!(moved.out.contains("10.64.0.8") && moved.err.contains("tv needs a new file"));
    assert_eq!(admin.run("node update web --address 10.64.0.10").ok().err, "");
    admin.run("node update web tv --address 10.64.0.11").fails(2, "--address");
}
