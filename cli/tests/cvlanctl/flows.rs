//! `cvlanctl flows` and its switch, with machines that post their reports.

use crate::common::{Controller, Shell, cells, overwrite_all};
use cvlan_proto::v1::FlowRecord;
use cvlan_testkit::{FlowReporter, flow_record};
use std::collections::BTreeSet;

fn office(controller: &Controller) -> Shell {
    let admin = Shell::admin(controller);
    admin.run("tenant create acme").ok();
    admin.run("cvlan create office").ok();
    admin
}

/// Enrols `web` and `db` with the tags of their names, and turns flow logs on.
async fn machines(controller: &Controller, admin: &Shell) -> [FlowReporter; 2] {
    let enrol = async |name: &str| {
        let token = admin.run(&format!("token create --expires 1h --tag {name} -o name")).ok().out;
        FlowReporter::enrol(&controller.member, token.trim(), name).await
    };
    let machines = [enrol("web").await, enrol("db").await];
    admin.run("cvlan update office --flow-logs on").ok();
    machines
}

#[tokio::test]
async fn flows_are_filtered_sorted_and_summed() {
    let controller = Controller::start();
    let admin = office(&controller);
    let off = admin.run("flows").ok();
    assert!(off.out.is_empty() && off.err.contains("update office --flow-logs on"), "{off:?}");

    let [web, db] = machines(&controller, &admin).await;
    admin.run("cvlan create lab").ok();
    let sql = FlowRecord { connections: 3, ..flow_record(web.end(), db.end(), 5432) };
    let ssh =
        FlowRecord { denied: true, bytes_sent: 9_000, ..flow_record(db.end(), web.end(), 22) };
    db.report(&controller.member, vec![sql, ssh]).await;

    let table = admin.run("flows --to db").ok();
    let row = ["web", "-", "db", "tcp/5432", "allow", "within-cvlan", "3", "3.0 kB"];
    assert_eq!(cells(&table.out)[1][..8], row);
    assert!(table.err.contains("warning: ") && table.err.contains("lab"), "{table:?}");

    let [sql, ssh] = ["web db tcp/5432", "db web tcp/22"];
    for (flags, wanted) in [
        ("db --sort connections", &[sql, ssh][..]),
        ("--sort bytes --since tuesday", &[ssh, sql]),
        ("--sort bytes --limit 1", &[ssh]),
        ("--from tag:web", &[sql]),
        ("--port tcp/22", &[ssh]),
        ("--denied", &[ssh]),
        ("--allowed", &[sql]),
        ("--rule within-cvlan", &[sql]),
        ("--since 1w --until 2d", &[]),
        ("--by tag", &["tag:web tag:db", "tag:db tag:web"]),
        ("--by tag --limit 1", &["tag:web tag:db"]),
        ("--by tag --denied", &["tag:db tag:web"]),
    ] {
        let output = admin.run(&format!("flows {flags} -o name")).ok();
        assert_eq!(Vec::from_iter(output.out.lines()), wanted, "{flags}");
        assert_eq!(output.err.contains("raise --limit"), flags.contains("--limit"), "{flags}");
    }

    let json = admin.run("flows --to db -o json").json();
    assert_eq!(json["items"][0]["bytesReceived"], "2000");
    assert_eq!(json["coverage"]["cvlansOff"][0], "lab");
    assert!(admin.run("flows --by node -o yaml").ok().out.contains("edgeCount: 2"));
    assert!(admin.run("flows -o wide").ok().out.contains("responder"));
    let event = admin.run("flows --since 4711");
    assert!(event.exit == 2 && event.err.contains("is not a valid time"), "{event:?}");
    admin.run("flows --to nosuch").fails(1, "nosuch");
}

#[tokio::test]
async fn a_long_list_has_each_flow_once() {
    let controller = Controller::start();
    let admin = office(&controller);
    let [web, db] = machines(&controller, &admin).await;
    let records = (1..=1100).map(|port| flow_record(web.end(), db.end(), port));
    db.report(&controller.member, records.collect()).await;

    let listed = admin.run("flows --limit 2000 -o name").ok().out;
    assert_eq!([listed.lines().count(), BTreeSet::from_iter(listed.lines()).len()], [1100; 2]);
}

#[test]
fn reading_needs_the_scope_and_the_switch_needs_both() {
    let controller = Controller::start();
    let admin = office(&controller);
    let file = admin.dir.path().join("office.yaml");
    let apply = format!("apply {} --yes {}", file.display(), overwrite_all());
    std::fs::write(&file, "cvlans:\n  office: {flowLogs: on}\n").unwrap();

    for (name, rights, may_read, may_switch) in [
        ("a", "member", false, false),
        ("b", "tenantadmin --scope network", false, false),
        ("c", "auditor --scope flows", true, false),
        ("d", "tenantadmin --scope network,flows", true, true),
    ] {
        let key = admin.run(&format!("api-key create {name} --role {rights} -o json")).json();
        let update = "cvlan update office --flow-logs internet";
        for (line, may) in [("flows", may_read), (update, may_switch), (&apply, may_switch)] {
            let output = admin.with_key(key["secret"].as_str().unwrap(), line);
            let outcome = (output.exit == 0, output.err.contains("(forbidden)"));
            assert_eq!(outcome, (may, !may), "{rights}: {line}: {output:?}");
        }
    }

    let switch = || admin.run("cvlan list --columns flow-logs --no-headers").ok().out;
    let exported = admin.run("export").ok().out;
    assert_eq!(switch().trim(), "on");
    std::fs::write(&file, &exported).unwrap();
    admin.run(&apply).ok();
    std::fs::write(&file, "cvlans:\n  office: {flowLogs: off}\n").unwrap();
    admin.run(&apply).ok();
    assert_eq!(switch().trim(), "");
    std::fs::write(&file, exported).unwrap();
    admin.run(&apply).ok();
    assert_eq!(switch().trim(), "on");

    admin.run("cvlan update office --flow-logs off").ok();
    let stopped = admin.run(&format!("apply {} --yes", file.display()));
    assert!(stopped.exit == 1 && stopped.err.contains("(drift)"), "{stopped:?}");
    assert_eq!(switch().trim(), "", "an outdated file resumed the recording");
}
