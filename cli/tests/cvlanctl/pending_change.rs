//! Tests `--confirm-within` and `cvlanctl change`.

use crate::common::{Controller, Shell, wg_key};

#[test]
fn a_change_with_a_timer_is_listed_and_then_confirmed_or_rolled_back() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    shell.args(&["node", "create", "db", "--wg-public-key", &wg_key(1)]).ok();
    shell.run("change confirm").fails(1, "(pending_change_not_found)");

    let disabled = shell.run("node update db --status disabled --confirm-within 5m").ok();
    let id = shell.run("change list -o name").ok().out.trim().to_owned();
    assert!(disabled.err.contains(&format!("cvlanctl change confirm {id}")), "{}", disabled.err);
    assert!(disabled.err.contains("a new connection"), "{}", disabled.err);
    assert!(shell.run("change show").ok().out.contains("disabled"));
    assert!(shell.run("status").ok().out.contains("cvlanctl change list"));

    // The policy commands have a flag of the same name, which the global one has to reach.
    shell.run("--confirm-within 5m policy deny any any tcp/22 --name ssh").ok();
    shell.run("change rollback").fails(2, &id);
    shell.run(&format!("change rollback {id}")).ok();
    assert_eq!(shell.run("node get db -o json").json()["status"], "active");
    shell.run("change confirm").ok();
    shell.run("policy confirm").fails(1, "(policy_not_on_trial)");
    assert!(shell.run("policy show -o name").ok().out.contains("ssh"));

    shell
        .run("cvlan delete office --with-nodes --yes --confirm-within 5m")
        .fails(2, "can roll back only one change");
    shell.run("tenant create other --confirm-within 5m").fails(1, "(rollback_impossible)");
    assert_eq!(shell.run("node list -o name").ok().out, "db\n");
}
