//! Tests `--at` with reading and writing commands.

use crate::common::{Controller, Shell, wg_key};

#[test]
fn reading_commands_show_the_past_and_the_others_refuse_it() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    for (n, name) in [(1, "laptop"), (2, "database")] {
        shell.args(&["node", "create", name, "--wg-public-key", &wg_key(n)]).ok();
    }
    shell.run("group create dba --node laptop").ok();
    let reads = [
        "node list -o wide",
        "node get data",
        "node config laptop",
        "cvlan get office",
        "group get dba",
        "-t acme events --limit 3",
        "history node database",
        "-t acme history",
        "policy show",
        "policy who database",
        "policy explain laptop database tcp/5432",
    ];
    let then = reads.map(|line| shell.run(line).ok().out);
    let checkpoint = shell.current("checkpoint");
    let seq = checkpoint.as_str().unwrap().rsplit('.').next().unwrap();

    shell.run("policy deny any any tcp/5432").ok();
    shell.run("node rename database db").ok();
    shell.run("node delete laptop --yes").ok();
    // The only tenant of that moment needs no -t.
    shell.run("tenant create globex").ok();
    for (line, then) in reads.iter().zip(then) {
        let past = shell.run(&format!("{line} --at {seq}")).ok();
        assert_eq!(past.out, then, "{line}");
        assert_eq!(past.err.matches(&format!("event {seq}, ")).count(), 1, "{}", past.err);
    }
    let why = shell.run(&format!("why laptop database tcp/5432 -o name --at {seq}")).ok();
    assert_eq!(why.out, "passes\n");
    assert_eq!(shell.run("-t acme node list -o name --at 0s").ok().out, "db\n");

    for line in ["node delete db --yes", "node config db --new-key", "status", "logout"] {
        shell.run(&format!("-t acme {line} --at {seq}")).fails(2, "cvlanctl revert");
    }
    shell.run("-t acme node list --at 999999").fails(1, "(moment_in_future)");
    assert_eq!(shell.run("-t acme node list --at tomorrow").exit, 2);
}
