//! End-to-end tests of DNS with an exit node.
//!
//! ```text
//!   container ── laptop 192.0.2.50 ── cafe 192.0.2.1: DNS, cvlan-api ── gw 192.0.2.60 ── far 192.168.7.9: DNS
//! ```
//! The cafe's server resolves every name to its own address, and so finds the controller. The far server uses [`FAR`].

use crate::dns_kit::{
    NameServer, container, dig, has_clients, query, resolve, set_name_servers, wait_for_address,
};
use crate::namespaces::{Netns, ip, wait_for};
use crate::{Controller, Machine, filter, net, web_page, wire};
use cvlan_client::ctrl::status::Status;
use cvlan_dns::{Resolvers, Role, Server, Settings, Source};
use cvlan_link::local::{self, Reply, Request, StatusQuery};
use cvlan_link::network_map::SharedMap;
use cvlan_testkit::until_blocking;
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

const CONTROLLER: &str = "ctl.example";
const CAFE: &str = "192.0.2.1";
const FAR_SERVER: &str = "192.168.7.9";
const FAR: &str = "203.0.113.9";
const GUARD: &str = "inet cvlan-dns-51820";
/// Options of `dig` for a query that is expected to fail.
const ONCE: &str = "+tries=1 +time=1";

struct Lab {
    cafe: Netns,
    laptop: Netns,
    gw: Netns,
    far: Netns,
    cafe_dns: NameServer,
    far_dns: NameServer,
    dir: TempDir,
}

/// The laptop uses gw as its exit node.
struct Cvlan<'a> {
    controller: Controller<'a>,
    token: String,
    laptop: Machine<'a>,
    gw: Machine<'a>,
}

impl Lab {
    fn new() -> Option<Self> {
        let cafe = net().filter(|_| has_clients())?;
        let [laptop, gw, far] = ["laptop", "gw", "far"].map(|name| Netns::new(name).unwrap());
        wire(&cafe, &laptop, "192.0.2.50/24");
        wire(&cafe, &gw, "192.0.2.60/24");
        for (netns, command) in [
            (&gw, format!("link add lan type veth peer name lan netns {}", far.0)),
            (&gw, "addr add 192.168.7.1/24 dev lan".to_owned()),
            (&far, format!("addr add {FAR_SERVER}/24 dev lan")),
            (&gw, "link set lan up".to_owned()),
            (&far, "link set lan up".to_owned()),
            (&gw, format!("route add default via {FAR_SERVER}")),
            (&laptop, format!("route add default via {CAFE}")),
            (&laptop, "addr add fe80::50/64 dev wan nodad".to_owned()),
        ] {
            ip(&format!("-n {} {command}", netns.0));
        }
        set_name_servers(&laptop, &[CAFE]);
        laptop.etc("resolv.conf", &format!("nameserver {CAFE}\nsearch lan\n"));
        set_name_servers(&gw, &[FAR_SERVER]);
        gw.etc("nsswitch.conf", "hosts: files dns\n");
        gw.etc("hosts", &format!("{CAFE} {CONTROLLER}\n"));
        let cafe_dns = NameServer::start(&cafe, CAFE, CAFE);
        let far_dns = NameServer::start(&far, FAR_SERVER, FAR);
        Some(Self { cafe, laptop, gw, far, cafe_dns, far_dns, dir: tempfile::tempdir().unwrap() })
    }

    fn start(&self, gw_variables: &[(&str, &str)]) -> Cvlan<'_> {
        let (controller, token) = Controller::at(&self.cafe, self.dir.path(), CONTROLLER, 8444);
        let laptop = Machine::start(&self.laptop, "laptop", &token);
        let gw = Machine::start_with(&self.gw, "gw", &token, gw_variables);
        controller.wait_for_nodes(2);
        controller.ctl("-t acme route add 0.0.0.0/0 --via gw");
        wait_for("gw is selected", || laptop.cli(&["exit", "gw"]).is_empty());
        wait_for_address(&self.laptop, "probe.example", FAR);
        wait_for("the guard is on", || self.is_guarded());
        Cvlan { controller, token, laptop, gw }
    }

    fn nft(&self, command: &str) -> String {
        let output = self.laptop.command("nft").arg(command).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    fn is_guarded(&self) -> bool {
        self.nft(&format!("list set {GUARD} lease")).contains("expires")
    }

    /// Tests poll with `probe.example` before the exit node is in use.
    #[track_caller]
    fn assert_cafe_saw_only_the_controller(&self) {
        let mut names = BTreeSet::from_iter(self.cafe_dns.queried_names());
        names.retain(|name| !name.starts_with("probe.example") && name != "ctl.example.lan");
        assert_eq!(Vec::from_iter(names), [CONTROLLER]);
    }

    /// Sends a query from a socket that is bound to the laptop's uplink.
    fn send_bound(&self, server: &str, name: &str, mark: u32) -> Result<(), ErrorKind> {
        let (server, query) = (SocketAddr::new(server.parse().unwrap(), 53), query(name));
        let send = move || {
            let socket = Socket::new(Domain::for_address(server), Type::DGRAM, None).unwrap();
            socket.bind_device(Some(b"wan")).unwrap();
            socket.set_mark(mark).unwrap();
            socket.send_to(&query, &server.into()).map(drop).map_err(|error| error.kind())
        };
        web_page::run(&self.laptop, send).join().unwrap()
    }
}

fn wait_for_status(machine: &Machine, what: &str, holds: impl Fn(&Status) -> bool) {
    until_blocking(what, || {
        let text = machine.cli(&["status", "-o", "json"]);
        let status = serde_json::Deserializer::from_str(&text).into_iter().next();
        if status.and_then(Result::ok).as_ref().is_some_and(&holds) { Ok(()) } else { Err(text) }
    });
}

fn cvland_status(machine: &Machine) -> local::Status {
    match machine.request(Request::Status(StatusQuery::default())) {
        Reply::Status(status) => *status,
        other => panic!("{other:?}"),
    }
}

fn filtered_packets(machine: &Machine) -> u64 {
    let status = cvland_status(machine);
    let filtered = status.drop_counters.iter().filter(|counter| counter.reason == "filtered");
    filtered.map(|counter| counter.packets).sum()
}

#[test]
fn the_local_network_sees_only_the_name_of_the_controller_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let inside = container(&lab.laptop, CAFE);
    let firewall = "table inet host { chain input { type filter hook input priority 0; \
                    iifname \"cvlan0\" drop; }; }\n";
    filter(&lab.gw, firewall);
    let cvlan = lab.start(&[("CVLAN_NAMES", "none")]);
    for netns in [&lab.laptop, &inside] {
        assert_eq!(resolve(netns, "bank.example"), FAR);
        assert_eq!(dig(netns, "+tcp bank.example"), FAR);
        assert_eq!(dig(netns, "+tcp CTL.example"), CAFE);
        assert_eq!(resolve(netns, CONTROLLER), CAFE);
        assert_eq!(resolve(netns, "gw.office.internal"), cvlan.controller.address("gw"));
    }

    dig(&lab.laptop, "ctl.example.lan");
    assert!(lab.cafe_dns.queried_names().contains(&"ctl.example.lan".to_owned()));

    // Routing rules capture none of these.
    for server in [CAFE, "fe80::1"] {
        // The last mark is that of wg-quick, which shares bits with cvland's.
        for (name, mark) in
            [("bound.example", 0), ("ctl.example.bank.example", 0), ("marked.example", 0xca6c)]
        {
            assert_eq!(
                lab.send_bound(server, name, mark),
                Err(ErrorKind::PermissionDenied),
                "{name}"
            );
        }
        assert_eq!(lab.send_bound(server, "Ctl.Example", 0), Ok(()), "{server}");
    }
    ip(&format!("-n {} addr add 192.0.2.2/24 dev br0", lab.cafe.0));
    let other_dns = NameServer::start(&lab.cafe, "192.0.2.2", CAFE);
    for netns in [&lab.laptop, &inside] {
        for protocol in ["+notcp", "+tcp"] {
            assert_eq!(dig(netns, &format!("{ONCE} {protocol} @192.0.2.2 other.example")), "");
        }
    }
    assert_eq!(other_dns.queried_names(), [""; 0]);
    NameServer::start(&inside, "172.17.0.2", "172.17.0.2");
    assert_eq!(dig(&lab.laptop, "@172.17.0.2 box.example"), "172.17.0.2");

    // One split DNS server is on the local network, and one behind the exit node.
    ip(&format!("-n {} addr add 192.168.7.53/24 dev lan", lab.far.0));
    NameServer::start(&lab.far, "192.168.7.53", "192.168.7.77");
    cvlan.controller.ctl("-t acme route add 192.168.7.0/24 --via gw");
    for (domain, server, expected) in
        [("corp.example", "192.168.7.53", "192.168.7.77"), ("lab.example", "192.0.2.2", CAFE)]
    {
        cvlan.controller.ctl(&format!("-t acme domain add {domain} --servers {server}"));
        wait_for_address(&lab.laptop, &format!("wiki.{domain}"), expected);
    }
    lab.assert_cafe_saw_only_the_controller();

    assert_eq!(cvlan.laptop.cli(&["exit", "off"]), "");
    wait_for("the table is gone", || lab.nft(&format!("list table {GUARD}")).is_empty());
    wait_for_address(&lab.laptop, "bank.example", CAFE);
}

#[test]
fn a_local_server_with_a_public_address_gets_no_query_in_soak() {
    const PUBLIC: &str = "11.0.0.53";
    let Some(lab) = Lab::new() else { return };
    ip(&format!("-n {} addr add {PUBLIC}/24 dev br0", lab.cafe.0));
    ip(&format!("-n {} addr add 11.0.0.50/24 dev wan", lab.laptop.0));
    let server = NameServer::start(&lab.cafe, PUBLIC, CAFE);
    set_name_servers(&lab.laptop, &[PUBLIC]);
    let Cvlan { controller, .. } = &lab.start(&[]);
    assert_eq!(dig(&lab.laptop, "+norecurse secret.example"), FAR);
    controller.ctl(&format!("-t acme domain add . --servers {PUBLIC}"));
    // This record arrives after the domain.
    controller.ctl("-t acme name add marker --to 192.0.2.99");
    wait_for_address(&lab.laptop, "marker.office.internal", "192.0.2.99");
    assert_eq!(resolve(&lab.laptop, "secret.example"), FAR);
    assert!(!server.queried_names().contains(&"secret.example".to_owned()));
}

#[test]
fn a_gateway_on_the_host_reaches_its_server_and_gets_none_of_its_names() {
    let Some(lab) = Lab::new() else { return };
    let _cvlan = lab.start(&[]);
    // The DNS server of vrouterd, without its tunnel.
    let ask = |name: &'static str| {
        let settings = Settings {
            role: Role::Gateway,
            resolvers: Resolvers::new(Source::List(vec![
                (CAFE.parse::<IpAddr>().unwrap(), 53).into(),
            ])),
            mark: None,
        };
        let resolve = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let (server, phone) =
                (Server::new(SharedMap::default(), settings), [10, 9, 0, 2].into());
            runtime.unwrap().block_on(server.answer(phone, &query(name))).unwrap()
        };
        web_page::run(&lab.laptop, resolve).join().unwrap()
    };
    assert!(ask("phone.example").ends_with(&[192, 0, 2, 1]));
    let rcode = ask("gw.office.internal")[3] & 0xf;
    assert_eq!(rcode, 3, "NXDOMAIN");
}

#[test]
fn a_machine_restarts_while_its_exit_node_is_away_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let Cvlan { controller: _controller, token, mut laptop, mut gw } = lab.start(&[]);
    gw.daemons.clear();
    // A running cvland could read resolv.conf while it is empty, and die with a guard for no search domain.
    laptop.daemons.clear();
    // The search domain comes first.
    lab.laptop.etc("resolv.conf", &format!("nameserver {CAFE}\nsearch lan\noptions ndots:5\n"));
    assert_eq!(dig(&lab.laptop, &format!("{ONCE} killed.example")), "");
    assert_eq!(resolve(&lab.laptop, CONTROLLER), CAFE);

    // A reboot clears the kernel's state. Without its cached addresses, cvlan-ctrl depends on DNS.
    lab.nft(&format!("delete table {GUARD}"));
    std::fs::remove_file(laptop.dir.path().join("ctrl/addresses.json")).unwrap();
    laptop.start_cvland(&[]);
    wait_for("the guard is on", || lab.is_guarded());
    wait_for("cvland captures queries", || {
        cvland_status(&laptop).dns.is_some_and(|dns| dns.servers == [CAFE])
    });
    assert_eq!(dig(&lab.laptop, &format!("{ONCE} away.example")), "");
    assert_eq!(resolve(&lab.laptop, CONTROLLER), CAFE);
    laptop.start_ctrl("laptop", &token, &[]);
    wait_for_status(&laptop, "the laptop is connected", |status| status.connected);
    assert_eq!(dig(&lab.laptop, &format!("{ONCE} away.example")), "");
    gw.restart("gw", &token);
    wait_for_address(&lab.laptop, "back.example.", FAR);
    lab.assert_cafe_saw_only_the_controller();
    assert!(!lab.far_dns.queried_names().contains(&"ctl.example.lan".to_owned()));

    // cvland needs no cvlan-ctrl to use its exit node.
    laptop.daemons.clear();
    laptop.start_cvland(&[]);
    wait_for_address(&lab.laptop, "alone.example.", FAR);

    // The lease of a killed daemon ends.
    laptop.daemons.clear();
    assert!(lab.is_guarded());
    lab.nft(&format!("flush set {GUARD} lease"));
    assert_eq!(resolve(&lab.laptop, "bank.example"), CAFE);
}

#[test]
fn an_exit_node_answers_only_its_users_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let Cvlan { controller, gw, laptop: _laptop, .. } = lab.start(&[]);
    let policy = |args: &str| controller.ctl(&format!("-t acme policy {args}"));
    policy("separate-routers");
    policy("allow node:laptop node:gw udp/53,tcp/53 --name visible");
    policy("delete within-cvlan --yes");
    wait_for("gw drops the laptop's queries", || {
        dig(&lab.laptop, &format!("{ONCE} probe.example")).is_empty() && filtered_packets(&gw) > 0
    });
    let assert_unanswered = || {
        for protocol in ["+notcp", "+tcp"] {
            assert_eq!(dig(&lab.laptop, &format!("{ONCE} {protocol} denied.example")), "");
        }
        assert!(!lab.far_dns.queried_names().contains(&"denied.example".to_owned()));
    };
    assert_unanswered();

    policy("allow node:laptop internet tcp/443 --name https");
    wait_for_address(&lab.laptop, "allowed.example", FAR);
    policy("allow any any all --name everything");
    controller.ctl("-t acme route delete 0.0.0.0/0 --via gw --yes");
    wait_for("gw stops forwarding", || !crate::routes::has_rules(&lab.gw));
    assert_unanswered();
    lab.assert_cafe_saw_only_the_controller();
}

#[test]
fn status_warns_if_queries_can_reach_the_local_network_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let Cvlan { controller: _controller, token, mut laptop, gw: _gw } = lab.start(&[]);
    let nft = lab.dir.path().join("nft");
    std::fs::write(&nft, "#!/bin/sh\nexit 1\n").unwrap();
    std::fs::set_permissions(&nft, PermissionsExt::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", lab.dir.path().display(), std::env::var("PATH").unwrap());
    for (variable, code, answer) in [
        (("CVLAN_NAMES", "hosts"), "dns_exit_local", CAFE),
        (("PATH", path.as_str()), "dns_exit_unguarded", FAR),
    ] {
        laptop.daemons.clear();
        laptop.start_cvland(&[variable]);
        laptop.start_ctrl("laptop", &token, &[]);
        wait_for_status(&laptop, code, |status| status.warnings.iter().any(|it| it.code == code));
        wait_for("the guard is off", || lab.nft(&format!("list table {GUARD}")).is_empty());
        wait_for_address(&lab.laptop, "bank.example", answer);
    }
}
