//! The backup DNS server: phones resolve names through the second vrouter while they cannot reach
//! the gateway.
//!
//! ```text
//!                                                     ┌─ edge1 192.0.2.10
//!  phones 192.0.2.20 … ─ net 192.0.2.1: cvlan-api, ───┤
//!                        the upstream resolver        └─ edge2 192.0.2.11
//! ```

use crate::dns::{answer_addresses, query};
use crate::dns_tcp;
use crate::namespaces::{Netns, wait_for};
use crate::phones::{Controller, Phone, Running, gateway_at, host, net};
use crate::probe::inside;
use crate::vpp::vrouterctl;
use cvlan_testkit::until_blocking;
use domain::base::Message;
use domain::base::iana::Rtype;
use serde_json::Value;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::time::Duration;

const PRIMARY: &str = "10.20.0.254";
const BACKUP: &str = "10.20.0.253";

/// A controller with the CVLAN `office`, and the hosts of its two vrouters.
struct Pair<'a> {
    controller: Controller<'a>,
    edges: [Netns; 2],
    dir: &'a Path,
}

impl<'a> Pair<'a> {
    fn new(net: &'a Netns, dir: &'a Path) -> Self {
        dns_tcp::resolver(net, Ipv4Addr::new(192, 0, 2, 1));
        let controller = Controller::start(net, dir);
        controller.ctl("tenant create acme");
        controller.ctl("-t acme cvlan create office --ipv4 10.20.0.0/24");
        Self { controller, edges: [10, 11].map(|n| host(net, n)), dir }
    }

    fn ctl(&self, args: &str) -> String {
        self.controller.ctl(&format!("-t acme {args}"))
    }

    /// Starts `edge1` or `edge2`.
    fn start(&self, n: usize, args: &[&str]) -> Running {
        let dir = self.dir.join(format!("edge{n}"));
        std::fs::create_dir_all(&dir).unwrap();
        let args = [args, &["--dns", "192.0.2.1"]].concat();
        gateway_at(&format!("192.0.2.{}:51820", 9 + n), &self.edges[n - 1], &dir, &args)
    }

    /// Joins both vrouters, the second with these flags, and assigns the gateway to them.
    fn join(&self, flags: &[&str]) -> [Running; 2] {
        let vrouters = [(1, &[][..]), (2, flags)].map(|(n, flags)| {
            let token = self.controller.ctl(&format!("vrouter add edge{n} -o name"));
            self.start(n, &[flags, &["--join-token", &token]].concat())
        });
        wait_for("both vrouters have joined", || {
            self.controller.ctl("vrouter list -o json").matches("\"joined\"").count() == 2
        });
        self.ctl("gateway set --cvlan office edge1 edge2");
        vrouters
    }

    #[track_caller]
    fn wait_for_gateway(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until_blocking(what, || {
            let text = self.ctl("gateway get --cvlan office -o json");
            let gateway: Value = serde_json::from_str(&text).unwrap();
            if holds(&gateway) { Ok(gateway) } else { Err(text) }
        })
    }

    /// Creates a device, and returns its file.
    fn create(&self, name: &str) -> String {
        self.ctl(&format!("node create {name} --cvlan office --tag {name}"))
    }
}

/// Waits until the server responds with this rcode and these addresses.
#[track_caller]
fn wait_for_answer(phone: &Netns, server: &str, name: &str, wanted: &str) {
    let socket = inside(phone, || UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    until_blocking(&format!("{server} answers {wanted} for {name}"), || {
        let mut buffer = [0; 1500];
        socket.send_to(&query(7, name, Rtype::A), (server, 53)).unwrap();
        let length = socket.recv(&mut buffer).map_err(|error| error.to_string())?;
        let message = Message::from_slice(&buffer[..length]).unwrap();
        let addresses = answer_addresses(message).into_iter().map(|ip| format!(" {ip}"));
        let found = format!("{}{}", message.header().rcode(), addresses.collect::<String>());
        if found.strip_prefix("NOERROR ").unwrap_or(&found) == wanted { Ok(()) } else { Err(found) }
    });
}

/// Changes a file so that the device sends all packets of the CVLAN to the backup server.
fn without_gateway(file: &str) -> String {
    let [interface, _, backup] = file.split("[Peer]").collect::<Vec<_>>()[..] else {
        panic!("expected two peers: {file}")
    };
    format!("{interface}[Peer]{}", backup.replace("10.20.0.253/32", "10.20.0.0/24"))
}

#[test]
fn phones_resolve_names_while_the_gateway_is_unreachable_in_soak() {
    let Some(net) = net() else { return };
    let dir = tempfile::tempdir().unwrap();
    let (dir, [one, two, three]) = (dir.path(), [20, 30, 40].map(|n| host(&net, n)));
    let pair = Pair::new(&net, dir);
    let [edge1, _edge2] = pair.join(&[]);
    let gateway = pair.wait_for_gateway("a backup DNS server", |it| it["backupDns"].is_object());
    assert_eq!(gateway["backupDns"]["endpoint"], "192.0.2.11:61820");
    assert_eq!(gateway["dns"], serde_json::json!([PRIMARY, "office.internal"]));

    // As behind NAT, the gateway cannot reach this phone from its second vrouter.
    let nat = "table inet nat { chain input { type filter hook input priority 0; \
               ip saddr 192.0.2.11 udp sport 51820 drop; }; }";
    assert!(one.command("nft").arg(nat).status().unwrap().success());
    let _a = Phone::start(&one, dir, "a", &pair.create("a"));
    let b = Phone::start(&two, dir, "b", &without_gateway(&pair.create("b")));
    let c = Phone::start(&three, dir, "c", &without_gateway(&pair.create("c")));
    for server in [PRIMARY, BACKUP] {
        wait_for_answer(&one, server, "c.office.internal", &c.address);
    }

    // Both have a session with the server, which forwards nothing between them.
    two.wait_until_reachable(BACKUP);
    three.wait_until_reachable(BACKUP);
    for to in [c.address.as_str(), "10.20.0.1", PRIMARY] {
        assert!(!two.pings(to), "{to}");
    }

    // The gateway is killed, and then the rules and the records change.
    drop(edge1);
    pair.wait_for_gateway("a failover", |it| it["active"] == "edge2");
    pair.ctl("policy deny tag:a tag:c all");
    pair.ctl("policy deny tag:c tag:a all");
    pair.ctl("name add wiki --to b --cvlan office");
    wait_for_answer(&one, BACKUP, "c.office.internal", "NXDOMAIN");
    wait_for_answer(&two, BACKUP, "c.office.internal", &c.address);
    wait_for_answer(&one, BACKUP, "wiki.office.internal", &b.address);
    assert!(!one.pings(PRIMARY));

    // The system's resolver tries both servers of the file. This answer also needs TCP.
    wait_for("the phone resolves an internet name", || {
        let mut getent = one.command("getent");
        getent.env("RES_OPTIONS", "timeout:1").args(["ahostsv4", "big.example"]);
        getent.output().unwrap().status.success()
    });

    // A split DNS server inside the CVLAN is unreachable, which affects only its domain.
    pair.ctl(&format!("domain add corp.example --servers {} --cvlan office", b.address));
    wait_for_answer(&one, BACKUP, "db.corp.example", "SERVFAIL");
    wait_for_answer(&one, BACKUP, "db.other.example", "NXDOMAIN");

    pair.ctl("node disable b");
    wait_for("the disabled phone is cut off", || !two.pings(BACKUP));
    wait_for_answer(&three, BACKUP, "b.office.internal", "NXDOMAIN");
    assert!(!two.pings(BACKUP));

    let _edge1 = pair.start(1, &[]);
    pair.controller.ctl("vrouter drain edge2");
    let after = pair.wait_for_gateway("a failback", |it| it["active"] == "edge1");
    assert_eq!(after["backupDns"], gateway["backupDns"]);
    for server in [PRIMARY, BACKUP] {
        wait_for_answer(&one, server, "gateway.office.internal", "10.20.0.1");
    }
    let node: Value = serde_json::from_str(&pair.ctl("node get a -o json")).unwrap();
    assert_eq!(node["configState"], "current");

    pair.ctl("node delete c --yes");
    wait_for("the deleted phone is cut off", || !three.pings(BACKUP));
}

#[test]
fn a_taken_port_is_a_warning_and_the_server_restarts_without_a_controller_in_soak() {
    let Some(net) = net() else { return };
    let dir = tempfile::tempdir().unwrap();
    let (dir, one) = (dir.path(), host(&net, 20));
    let pair = Pair::new(&net, dir);
    let held = inside(&pair.edges[1], || UdpSocket::bind("0.0.0.0:61820").unwrap());
    let [_edge1, edge2] = pair.join(&[]);
    let is_down = |gateway: &Value| gateway["backupDns"]["fault"]["code"] == "backup_dns_down";
    pair.wait_for_gateway("a fault", is_down);
    let sheet = pair.ctl("gateway get --cvlan office");
    assert!(sheet.contains("cannot listen on UDP port 61820"), "{sheet}");
    let wait_for_status = |text: &str| {
        wait_for(text, || vrouterctl(&dir.join("edge2"), "status").1.contains(text));
    };
    wait_for_status("10.20.0.253 at 192.0.2.11:61820, down: cannot listen");

    // The fault does not keep this vrouter from taking over.
    pair.controller.ctl("vrouter drain edge1");
    let gateway = pair.wait_for_gateway("a failover", |it| it["active"] == "edge2");
    assert!(is_down(&gateway), "{gateway}");
    drop(held);
    pair.wait_for_gateway("no fault", |it| it["backupDns"].is_object() && !is_down(it));

    let file = pair.create("a");
    let first = Phone::start(&one, dir, "a", &file);
    wait_for_answer(&one, BACKUP, "a.office.internal", &first.address);
    wait_for_status("1 device connected");
    drop((first, edge2));
    let Pair { controller, edges, .. } = pair;
    drop(controller);
    let _edge2 = gateway_at("192.0.2.11:51820", &edges[1], &dir.join("edge2"), &[]);
    wait_for_status("0 devices connected");
    let again = Phone::start(&one, dir, "a", &file);
    wait_for_answer(&one, BACKUP, "a.office.internal", &again.address);
}

/// The server does not use VPP, so it also answers while VPP is down, as here.
#[test]
fn a_vrouter_with_vpp_needs_an_endpoint_on_its_host_in_soak() {
    let Some(net) = net() else { return };
    let dir = tempfile::tempdir().unwrap();
    let (dir, one) = (dir.path(), host(&net, 20));
    let (pair, socket) = (Pair::new(&net, dir), dir.join("api.sock"));
    let vpp = ["--vpp", socket.to_str().unwrap()];
    let [_edge1, edge2] = pair.join(&vpp);
    pair.wait_for_gateway("the reason", |it| {
        it["noBackupDnsReason"] == "vrouter edge2 needs --backup-dns-endpoint HOST:PORT"
    });
    assert_eq!(pair.create("early").matches("[Peer]").count(), 1);

    drop(edge2);
    let _edge2 = pair.start(2, &[&vpp[..], &["--backup-dns-endpoint", "192.0.2.11:4000"]].concat());
    pair.wait_for_gateway("the server", |it| it["backupDns"]["endpoint"] == "192.0.2.11:4000");
    let a = Phone::start(&one, dir, "a", &pair.create("a"));
    wait_for_answer(&one, BACKUP, "a.office.internal", &a.address);
}
