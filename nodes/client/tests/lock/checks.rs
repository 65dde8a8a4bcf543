//! Breaks a connection of a locked machine in several ways. Neither `lock check` nor `why` may then report health.

use super::{enrol, hosts, lan, lock, wait_for_status, write_lock};
use crate::namespaces::{ip, wait_for};
use crate::rules::connect;
use crate::user_control::wait_for_text;
use crate::{Controller, Machine, net};
use std::fs;

const DB: &str = "10.20.0.3";
const DB_IPV6: &str = "fd20::3";
const BACKUP: &str = "192.168.7.9";

fn passes_check(machine: &Machine) -> bool {
    let mut command = machine.netns.command(env!("CARGO_BIN_EXE_cvlancli"));
    command.args(["lock", "check", "--state-dir"]).arg(machine.dir.path().join("ctrl"));
    command.output().unwrap().status.success()
}

fn wait_for_why(controller: &Controller, ends: &str, parts: &[&str]) {
    for part in parts {
        wait_for_text(part, || controller.ctl(&format!("-t acme why {ends}")));
    }
}

#[test]
fn no_check_passes_while_the_file_lacks_a_key_or_an_address_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<2>(&net);
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    controller.ctl("-t acme cvlan update office --ipv6 fd20::/64 --yes");
    let [web, db] = enrol(&controller, &token, &hosts, ["web", "db"]);
    lock(&db, "on web");
    // A line may have any name.
    let sound =
        fs::read_to_string(db.netns.lock_dir().join("lock")).unwrap().replace("web ", "www ");
    let line = web.cli(&["lock", "line"]);
    let key = line.split(' ').nth(1).unwrap();

    for (listed, replacement, broken) in [
        ("fd20::2", "", DB_IPV6),
        (DB_IPV6, "", DB_IPV6),
        ("10.20.0.2", "10.20.0.9", DB),
        (DB, "10.20.0.9", DB),
        (key, &cvlan_testkit::wg_key(), DB),
    ] {
        write_lock(db.netns, &sound, 0o644);
        assert!(passes_check(&db));
        web.netns.wait_until_reachable(broken);
        wait_for_why(&controller, "web db", &["web can reach db"]);

        write_lock(db.netns, &sound.replace(listed, replacement), 0o644);
        assert!(!passes_check(&db), "{listed}");
        assert!(!web.netns.pings(broken), "{listed}");
        wait_for_why(&controller, &format!("web {broken}"), &["cannot reach", "db is locked"]);
        wait_for_why(&controller, "web db", &["not reach db"]);
        wait_for_text("db", || controller.ctl("-t acme node list trouble -o name"));
        if listed != key {
            assert!(connect(web.netns, broken).unwrap_err().contains("refused"), "{listed}");
        }
        if broken == DB_IPV6 {
            web.netns.wait_until_reachable(DB);
            wait_for_why(&controller, &format!("web {DB}"), &["web can reach db"]);
        }
    }
}

#[test]
fn an_omitted_route_is_ignored_and_a_listed_one_never_leaves_the_tunnel_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<3>(&net);
    let _lan = lan(&hosts[0], 7);
    // db also reaches a host with that address through its ordinary router.
    ip(&format!("-n {} addr add {BACKUP} dev br0", net.0));
    ip(&format!("-n {} route add default via 192.0.2.1", hosts[1].0));
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let [nas, db, _spare] = enrol(&controller, &token, &hosts, ["nas", "db", "spare"]);
    lock(&db, "on nas spare");
    let is_tunneled = |address| {
        let route = db.netns.command("ip").args(["route", "get", address]).output().unwrap();
        String::from_utf8(route.stdout).unwrap().contains("cvlan0")
    };

    controller.ctl("-t acme route add 192.168.7.0/24 --via nas");
    wait_for_status(&db, "the route to 192.168.7.0/24");
    assert!(!is_tunneled(BACKUP) && passes_check(&db));
    db.netns.wait_until_reachable(BACKUP);
    wait_for_why(&controller, &format!("db {BACKUP}"), &["cannot reach", "omits the addresses"]);

    lock(&db, &format!("add {} {BACKUP}", nas.cli(&["lock", "line"])));
    wait_for("the listed host is behind nas", || is_tunneled(BACKUP));
    db.netns.wait_until_reachable(BACKUP);
    assert!(!is_tunneled("192.168.7.10") && passes_check(&db));

    controller.ctl("-t acme route update 192.168.7.0/24 --new-via spare");
    wait_for_status(&db, "spare (its line lacks the route 192.168.7.9/32)");
    assert!(is_tunneled(BACKUP) && !db.netns.pings(BACKUP) && !passes_check(&db));

    controller.ctl("-t acme route update 192.168.7.0/24 --new-via db");
    wait_for_status(&db, "own settings do not let it forward");
    assert!(is_tunneled(BACKUP) && !passes_check(&db));

    write_lock(db.netns, "oops", 0o644);
    wait_for_status(&db, "damaged");
    assert!(is_tunneled(BACKUP) && !is_tunneled("192.168.7.10") && !passes_check(&db));
}
