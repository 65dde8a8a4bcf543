//! A superadmin's commands against `db`, whose lock lists only `web`, and against its unlocked twin.

use super::{WEBSITE, assert_dropped, delivered, enrol, hosts, lan, lock, wait_for_status};
use crate::dns_kit::{resolve, sysctl, wait_for_address};
use crate::namespaces::Netns;
use crate::user_control::{set, wait_for_text};
use crate::{Controller, Machine, Running, net, program};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_link::local::{Config, Reply, Request};
use cvlan_proto::v1;
use cvlan_testkit::{skip, until_blocking};
use std::fs;
use std::path::Path;
use uuid::Uuid;

const WEB: &str = "10.20.0.2";
const DB: &str = "10.20.0.3";

struct Office<'a> {
    controller: Controller<'a>,
    token: String,
    web: Machine<'a>,
    db: Machine<'a>,
    twin: Machine<'a>,
    /// At 192.0.2.53 and .54.
    spare_hosts: &'a [Netns],
}

fn with_office(test: fn(&Office)) {
    with_prepared_office(|_| (), test);
}

/// Fails if any packet reaches the kernel of `db` during the test. `prepare` gets the controller's directory.
fn with_prepared_office(prepare: fn(&Path), test: fn(&Office)) {
    let Some(net) = net() else { return };
    let hosts = hosts::<5>(&net);
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path());
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let [web, db, twin] = enrol(&controller, &token, &hosts, ["web", "db", "twin"]);
    assert!(lock(&db, "on web").contains("These peers will be cut off: twin."));
    assert!(web.netns.first_ping_succeeds(DB));

    let before = delivered(&db);
    let office = Office { controller, token, web, db, twin, spare_hosts: &hosts[3..] };
    test(&office);
    assert_eq!(delivered(&office.db), before);
}

impl Office<'_> {
    fn ctl(&self, arguments: &str) -> String {
        self.controller.ctl(&format!("-t acme {arguments}"))
    }

    #[track_caller]
    fn assert_reaches_only_twin(&self, from: &Netns) {
        from.wait_until_reachable(&self.controller.address("twin"));
        assert_dropped(from, &self.controller.address("db"), &self.db, "locked");
    }
}

#[test]
fn a_replaced_node_reaches_only_the_twin_in_soak() {
    with_office(|office| {
        let token = office.ctl("token create --node web --expires 1h -o name");
        let new = Machine::start(&office.spare_hosts[0], "web", &token);
        wait_for_status(&office.db, "disagree on the key or address of web");
        assert_eq!(office.controller.address("web"), WEB);
        office.assert_reaches_only_twin(new.netns);
        wait_for_status(&office.db, "not in the lock");
        wait_for_text("lock_mismatch", || office.ctl("node get db -o json"));
    });
}

#[test]
fn a_moved_address_and_a_renumbering_reach_only_the_twin_in_soak() {
    with_office(|office| {
        let other = Machine::start(&office.spare_hosts[0], "other", &office.token);
        office.assert_reaches_only_twin(other.netns);

        office.ctl("node update web --address 10.20.0.99 --yes");
        office.ctl(&format!("node update other --address {WEB} --yes"));
        for (machine, address) in [(&office.web, "10.20.0.99"), (&other, WEB)] {
            wait_for_text(&format!("{address}/24"), || tunnel_addresses(machine));
            office.assert_reaches_only_twin(machine.netns);
        }

        office.ctl("cvlan update office --ipv4 10.30.0.0/24 --yes");
        wait_for_status(&office.db, "address of this machine");
        office.assert_reaches_only_twin(other.netns);
    });
}

fn tunnel_addresses(machine: &Machine) -> String {
    let output = machine.netns.command("ip").args(["addr", "show", "cvlan0"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_route_and_a_name_change_only_the_twin_in_soak() {
    with_office(|office| {
        let Office { web, db, twin, .. } = office;
        let _lans = [(db, "db", 7), (twin, "twin", 8)].map(|(machine, name, n)| {
            let lan = lan(machine.netns, n);
            sysctl(machine.netns, "net.ipv4.ip_forward=1");
            office.ctl(&format!("route add 192.168.{n}.0/24 --via {name}"));
            lan
        });
        web.netns.wait_until_reachable("192.168.8.9");
        wait_for_status(db, "own settings do not let it forward 192.168.7.0/24");
        for from in [web, twin] {
            assert_dropped(from.netns, "192.168.7.9", db, "locked");
        }

        set(twin, "--accept-dns=false");
        office.ctl(&format!("name add mirror.example.org --to {WEBSITE}"));
        office.ctl("node update web --address 10.20.0.99 --yes");
        wait_for_address(twin.netns, "mirror.example.org", WEBSITE);
        wait_for_status(db, "disagree on the key or address of web");
        // This name shows that db has written its hosts file since it received the record.
        lock(db, &format!("add later {} 10.20.0.77", cvlan_testkit::wg_key()));
        wait_for_address(db.netns, "later.office.internal", "10.20.0.77");
        assert_eq!(resolve(db.netns, "web.office.internal"), WEB);
        assert_eq!(resolve(db.netns, "mirror.example.org"), "");
    });
}

#[test]
fn a_gateways_device_at_a_listed_address_reaches_only_the_twin_in_soak() {
    const ENDPOINT: &str = "192.0.2.53:51820";
    if !program("vrouterd").exists() {
        return skip("it needs vrouterd (make build)");
    }
    with_office(|office| {
        let mut vrouter = office.spare_hosts[0].command(program("vrouterd").to_str().unwrap());
        vrouter.env("CVLAN_JOIN_TOKEN", office.controller.ctl("vrouter add edge -o name"));
        let state = office.controller.dir.join("edge");
        vrouter.args(["--endpoint", ENDPOINT, "--state-dir"]).arg(&state);
        let _vrouter =
            Running(vrouter.arg("--socket").arg(state.with_extension("sock")).spawn().unwrap());
        until_blocking("the gateway", || office.controller.try_ctl("-t acme gateway set edge"));

        let phone = Machine::data_plane(&office.spare_hosts[1]);
        let key = BASE64.encode(phone.public_key());
        office.ctl("node delete web --yes");
        wait_for_text("gateway", || office.twin.cli(&["peers"]));
        office.ctl(&format!("node create web --address {WEB} --wg-public-key {key}"));
        let file = office.ctl("node config web");
        let gateway_key = file.lines().find_map(|it| it.strip_prefix("PublicKey = ")).expect(&file);
        let gateway = v1::Peer {
            node_id: Uuid::max().to_string(),
            wg_public_key: BASE64.decode(gateway_key).unwrap(),
            routes: Some(vec!["10.20.0.0/24".to_owned()].into()),
            endpoints: vec![ENDPOINT.into()],
            ..Default::default()
        };
        let own = Some(v1::Self_ { addresses: vec![format!("{WEB}/32")], ..Default::default() });
        let config =
            Config { checkpoint: "x.1".into(), own, peers: vec![gateway], ..Config::default() };
        assert_eq!(phone.request(Request::Configure(Box::new(config))), Reply::Done(()));
        office.assert_reaches_only_twin(phone.netns);
    });
}

/// The package itself is missing, so no updater can install anything on the test's host.
fn offer_older_version(prefix: &Path) {
    let [bin, packages] = ["bin", "share/cvlan/install"].map(|it| prefix.join(it));
    [&bin, &packages].into_iter().for_each(|it| fs::create_dir_all(it).unwrap());
    fs::write(packages.join("version"), "0.4.0").unwrap();
    let [from, to] = [program("cvlan-api"), bin.join("cvlan-api")];
    fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop)).unwrap();
}

#[test]
fn only_the_twin_asks_for_the_package_of_a_rollout_in_soak() {
    with_prepared_office(offer_older_version, |office| {
        let rollout = "-t acme node upgrade twin --to 0.4.0 --yes --no-wait";
        until_blocking("the rollout starts", || office.controller.try_ctl(rollout));
        let request = |machine: &Machine| machine.dir.path().join("ctrl/upgrade");
        wait_for_text("0.4.0", || fs::read_to_string(request(&office.twin)).unwrap_or_default());
        // A stolen controller would not skip the locked machine.
        fs::copy(request(&office.twin), request(&office.db)).unwrap();

        for (machine, cause) in
            [(&office.twin, "has no file cvlan."), (&office.db, "this machine is locked")]
        {
            let script = r#"mount -t tmpfs tmpfs /var/lib
                "$0" update --asked --state-dir "$1" || cat /var/lib/cvlan-update/failed"#;
            let mut updater = machine.netns.command("sh");
            updater.args(["-ec", script, env!("CARGO_BIN_EXE_cvlancli")]);
            let output = updater.arg(machine.dir.path().join("ctrl")).output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains(cause), "{output:?}");
        }
    });
}
