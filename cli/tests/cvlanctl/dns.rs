//! Tests the `name` and `domain` commands.

use crate::common::{Controller, Shell, cells};

#[test]
fn records_and_domains_are_managed() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    shell.run("node create web").ok();

    let table = cells(&shell.run("name add wiki --to web,192.168.1.40").ok().out);
    assert_eq!(table[0], ["NAME", "CVLAN", "TO", "STATE", "DESCRIPTION"]);
    assert_eq!(table[1][..4], ["wiki.office.internal", "office", "web,192.168.1.40", "active"]);
    assert_eq!(shell.run("name add *.apps --to web").ok().err, "");
    let note = shell.run("name add api.staging --to web").ok().err;
    assert!(note.starts_with("note: api.staging is outside office.internal"), "{note}");
    shell.run("name delete api.staging --yes").ok();
    shell.run("name add mail --to wbe").fails(1, "wbe");
    shell.run("name update wiki --description docs").ok();
    shell.run("node delete web --yes").ok();
    let listed = shell.run("name list --columns name,state --no-headers").ok().out;
    let wanted = [["*.apps.office.internal", "no_targets"], ["wiki.office.internal", "active"]];
    assert_eq!(cells(&listed), wanted);

    let added = shell.run("domain add . --servers 10.1.1.53").ok();
    assert!(added.err.starts_with("warning: ") && added.err.contains("10.1.1.53"), "{}", added.err);
    shell.run("domain update . --servers 10.20.0.9").ok();
    assert!(shell.run("domain get .").ok().out.contains("10.20.0.9"));
    assert_eq!(shell.run("domain delete . --yes").ok().err, "deleted domain . in office\n");

    // A relative name is ambiguous once a second CVLAN has it.
    shell.run("cvlan create lab --ipv4 10.30.0.0/24").ok();
    shell.run("name add wiki --to 10.30.0.7").fails(2, "--cvlan");
    shell.run("name add wiki --to 10.30.0.7 --cvlan lab").ok();
    shell.run("name delete wiki --yes").fails(1, "--cvlan");
    shell.run("name delete wiki --cvlan lab --yes").ok();
    shell.run("name get wiki.ofice.internal").fails(1, "did you mean wiki.office.internal?");
    let history = shell.run("history name wiki --columns what --no-headers").ok().out;
    assert_eq!(history.lines().count(), 2, "{history}");
    shell.run("name add docs --to 10.30.0.7 --cvlan lab").ok();
    shell.run("name delete docs --yes").ok();
    shell.run("history name docs.lab.internal").ok();
}
