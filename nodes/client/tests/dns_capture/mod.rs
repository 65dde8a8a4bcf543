//! End-to-end tests of DNS on machines, from a program's query to its answer.
//!
//! ```text
//!   container 172.17.0.2 ── web 192.0.2.50 ─┬── net 192.0.2.1: cvlan-api, the network's name server
//!   lan 192.168.7.9 ─────── db 192.0.2.60 ──┘
//! ```

mod flood;

use crate::dns_kit::*;
use crate::namespaces::{Netns, ip, tool, wait_for};
use crate::{Controller, Machine, Running, filter, net, wire};
use cvlan_client::ctrl::status::Status;
use cvlan_link::local::{DnsStatus, Reply, Request, StatusQuery};
use cvlan_testkit::{skip, until_blocking};
use std::process::Stdio;
use tempfile::TempDir;

/// The network's name server, and its answer for every name.
const SERVER: &str = "192.0.2.1";
const PUBLIC: &str = "203.0.113.9";
const DNS_ADDRESS: &str = "10.20.0.254";
/// The answer of any other name server.
const PRIVATE: &str = "203.0.113.10";

struct Site {
    net: Netns,
    web: Netns,
    db: Netns,
    server: NameServer,
    dir: TempDir,
}

/// A controller, and the machines `web` and `db`.
struct Office<'a> {
    controller: Controller<'a>,
    token: String,
    web: Machine<'a>,
    _db: Machine<'a>,
    db_address: String,
}

impl Site {
    fn new() -> Option<Self> {
        let net = net().filter(|_| has_clients())?;
        let [web, db] = [("web", 50), ("db", 60)].map(|(name, n)| {
            let netns = Netns::new(name).unwrap();
            wire(&net, &netns, &format!("192.0.2.{n}/24"));
            ip(&format!("-n {} route add default via {SERVER}", netns.0));
            set_name_servers(&netns, &[SERVER]);
            sysctl(&netns, "net.ipv4.conf.all.rp_filter=1");
            netns
        });
        let server = NameServer::start(&net, SERVER, PUBLIC);
        Some(Self { net, web, db, server, dir: tempfile::tempdir().unwrap() })
    }

    fn start(&self) -> Office<'_> {
        let (controller, token) = Controller::new(&self.net, self.dir.path(), 8444);
        let web = Machine::start(&self.web, "web", &token);
        let db = Machine::start(&self.db, "db", &token);
        controller.wait_for_nodes(2);
        let db_address = controller.address("db");
        Office { controller, token, web, _db: db, db_address }
    }

    /// Starts the machines, and waits until `web` resolves `db`.
    fn start_resolving(&self) -> Office<'_> {
        let office = self.start();
        wait_for_address(&self.web, "db", &office.db_address);
        office
    }

    /// The routing rules of `web` for DNS.
    fn rules(&self) -> Vec<String> {
        let show = |family| self.web.command("ip").args([family, "rule"]).output().unwrap().stdout;
        let text = String::from_utf8([show("-4"), show("-6")].concat()).unwrap();
        text.lines().filter(|rule| rule.contains("dport 53")).map(str::to_owned).collect()
    }

    /// The first lookup after the change must succeed.
    #[track_caller]
    fn assert_resolves_without_cvland(&self) {
        let before = self.server.queried_names().len();
        assert_eq!(resolve(&self.web, "bank.example"), PUBLIC);
        assert_eq!(resolve(&self.web, "db.office.internal"), "");
        let names = self.server.queried_names().split_off(before);
        assert!(names.contains(&"db.office.internal".to_owned()), "{names:?}");
    }
}

fn dns_status(machine: &Machine<'_>) -> Option<DnsStatus> {
    let Reply::Status(status) = machine.request(Request::Status(StatusQuery::default())) else {
        panic!("no status")
    };
    status.dns
}

#[track_caller]
fn wait_for_status_line(machine: &Machine<'_>, part: &str) {
    until_blocking(part, || {
        let status = machine.cli(&["status"]);
        if status.contains(part) { Ok(()) } else { Err(status) }
    });
}

#[test]
fn programs_and_containers_resolve_names_with_strict_rp_filter_in_soak() {
    let Some(site) = Site::new() else { return };
    let office = site.start_resolving();
    let (web, db) = (&site.web, office.db_address.as_str());
    // The bridge appears while cvland runs.
    let container = container(web, SERVER);
    wait_for_address(&container, "db", db);
    let before = site.server.queried_names().len();
    for netns in [web, &container] {
        for (name, expected) in [
            ("db", db),
            ("db.office.internal", db),
            ("db.office.acme.internal", db),
            ("gone.office.internal", ""),
            ("bank.example", PUBLIC),
        ] {
            assert_eq!(resolve(netns, name), expected, "{name} in {}", netns.0);
            for options in ["+tcp", &format!("@{DNS_ADDRESS}"), &format!("+tcp @{DNS_ADDRESS}")] {
                assert_eq!(dig(netns, &format!("{options} {name}")), expected, "{options} {name}");
            }
        }
    }
    let mut upstream = site.server.queried_names().split_off(before);
    upstream.retain(|name| name.ends_with(".internal") || name == "db");
    assert_eq!(upstream, [""; 0], "the network's server saw names of the CVLAN");
    assert_eq!(dig(web, &format!("-x {db}")), "db.office.internal.");
    wait_for_status_line(&office.web, &format!("answers DNS queries to {SERVER}, {DNS_ADDRESS}"));
    let status: Status = serde_json::from_str(&office.web.cli(&["status", "-o", "json"])).unwrap();
    assert!(status.dns.unwrap().is_complete);

    // The company's own `db` comes first.
    web.etc("resolv.conf", &format!("nameserver {SERVER}\nsearch corp.example\n"));
    assert_eq!(resolve(web, "db"), PUBLIC);
}

#[test]
fn capture_follows_resolv_conf_and_is_restored() {
    let Some(site) = Site::new() else { return };
    let office = site.start_resolving();
    let (web, db) = (&site.web, office.db_address.as_str());
    ip(&format!("-n {} addr add 2001:db8::1/64 dev br0 nodad", site.net.0));
    ip(&format!("-n {} addr add 2001:db8::50/64 dev wan nodad", web.0));
    NameServer::start(&site.net, "2001:db8::1", PRIVATE);
    // db's cvland does not capture queries that arrive from a peer.
    NameServer::start(&site.db, db, PRIVATE);
    web.wait_until_reachable(db);
    assert_eq!(dig(web, &format!("@{db} web.office.internal")), "");
    assert_eq!(dig(web, &format!("@{db} bank.example")), PRIVATE);

    for (servers, expected) in [
        (&["2001:db8::1"][..], PRIVATE),
        (&[db], PRIVATE),
        (&[DNS_ADDRESS, SERVER], PUBLIC),
        (&[SERVER], PUBLIC),
    ] {
        set_name_servers(web, servers);
        wait_for("the new servers are captured", || {
            dns_status(&office.web).unwrap().servers == servers
        });
        wait_for_address(web, "db", db);
        wait_for_address(web, "bank.example", expected);
        assert_eq!(dig(web, "+tcp bank.example"), expected, "{servers:?}");
    }

    let rules = site.rules().len();
    ip(&format!("-n {} rule del priority 5170", web.0));
    ip(&format!("-n {} route flush table 5051820", web.0));
    wait_for_address(web, "db", db);
    wait_for("the rule is back", || site.rules().len() == rules);

    set_name_servers(web, &["fe80::1%wan", SERVER]);
    wait_for_status_line(&office.web, "fe80::1, is link-local");
    assert!(!dns_status(&office.web).unwrap().is_complete);
}

#[test]
fn a_name_server_inside_the_range_keeps_working() {
    let Some(site) = Site::new() else { return };
    ip(&format!("-n {} addr add 10.20.0.201/24 dev wan", site.web.0));
    let servers = ["10.20.0.200", DNS_ADDRESS];
    for server in servers {
        ip(&format!("-n {} addr add {server}/24 dev br0", site.net.0));
        NameServer::start(&site.net, server, PRIVATE);
    }
    let office = site.start_resolving();
    for server in servers {
        set_name_servers(&site.web, &[server]);
        wait_for("it is captured", || dns_status(&office.web).unwrap().servers == [server]);
        assert_eq!(resolve(&site.web, "db"), office.db_address);
        assert_eq!(resolve(&site.web, "bank.example"), PRIVATE);
    }
}

#[test]
fn a_local_resolver_gets_the_names() {
    if !tool("dnsmasq", &["--version"]) {
        return skip("dnsmasq is missing (apt-get install dnsmasq-base)");
    }
    let Some(site) = Site::new() else { return };
    set_name_servers(&site.web, &["127.0.0.1"]);
    let mut dnsmasq = site.web.command("dnsmasq");
    dnsmasq.args("-k -C /dev/null --no-resolv --no-hosts --no-negcache --user=root".split(' '));
    dnsmasq.args(["--pid-file=", "--bind-interfaces", "--listen-address=127.0.0.1"]);
    let _dnsmasq = Running(dnsmasq.arg(format!("--server={SERVER}")).spawn().unwrap());
    let office = site.start_resolving();
    assert_eq!(resolve(&site.web, "bank.example"), PUBLIC);
    assert_eq!(dig(&site.web, "+tcp db.office.internal"), office.db_address);
    let own = dns_status(&office.web).unwrap().address;
    assert_eq!(dig(&site.web, &format!("@{own} bank.example")), PUBLIC);
    wait_for_status_line(&office.web, "the queries of the local resolver");
    assert!(!dns_status(&office.web).unwrap().is_complete);
}

#[test]
fn a_hidden_node_stays_hidden_after_a_restart_without_a_controller_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_resolving();
    let ctl = |args: &str| office.controller.ctl(&format!("-t acme {args}"));
    ctl("name add wiki --to db --cvlan office");
    ctl("name add *.apps --to 192.168.7.40 --cvlan office");
    wait_for_address(&site.web, "wiki", &office.db_address);
    ctl("policy deny node:web node:db all --name out");
    ctl("policy deny node:db node:web all --name in");
    wait_for_address(&site.web, "db", "");

    office.controller.process = None;
    office.web.restart("web", &office.token);
    wait_for_address(&site.web, "shop.apps.office.internal", "192.168.7.40");
    for name in ["db", "db.office.internal", "wiki.office.internal"] {
        assert_eq!(resolve(&site.web, name), "", "{name}");
    }
    assert_ne!(resolve(&site.web, "web.office.internal"), "");
}

#[test]
fn names_resolve_as_before_once_cvland_is_gone_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_resolving();
    let resume = |office: &mut Office<'_>| {
        office.web.restart("web", &office.token);
        wait_for_address(&site.web, "db", &office.db_address);
    };

    // kill -9 leaves the rules. They have no effect, even on a new device of that name, as after a rollback.
    office.web.daemons.clear();
    assert!(!site.rules().is_empty());
    site.assert_resolves_without_cvland();
    for command in
        ["tuntap add cvlan0 mode tun", "addr add 10.20.0.9/24 dev cvlan0", "link set cvlan0 up"]
    {
        ip(&format!("-n {} {command}", site.web.0));
    }
    site.assert_resolves_without_cvland();
    ip(&format!("-n {} link del cvlan0", site.web.0));
    let mut clean_up = site.web.command(env!("CARGO_BIN_EXE_cvland"));
    clean_up.args(["--clean-up", "--state-dir"]).arg(office.web.dir.path().join("cvland"));
    assert!(clean_up.status().unwrap().success());
    assert_eq!(site.rules(), [""; 0]);

    resume(&mut office);
    assert!(!clean_up.stderr(Stdio::null()).status().unwrap().success(), "cvland runs");
    let cvland = &mut office.web.daemons[0].0;
    assert!(tool("kill", &["-TERM", &cvland.id().to_string()]) && cvland.wait().unwrap().success());
    assert_eq!(site.rules(), [""; 0]);
    site.assert_resolves_without_cvland();

    resume(&mut office);
    office.web.daemons.clear();
    let hosts = [("CVLAN_NAMES", "hosts")];
    office.web.start_cvland(&hosts);
    office.web.start_ctrl("web", &office.token, &hosts);
    wait_for_status_line(&office.web, "hosts file only");
    wait_for("the old rules are gone", || site.rules().is_empty());
    site.assert_resolves_without_cvland();

    resume(&mut office);
    // Names resolve from cvland's stored state while cvlan-ctrl is still starting.
    wait_for_status_line(&office.web, "connected to ");
    let left = office.web.cli(&["leave", "--yes"]);
    assert!(left.contains("has left the CVLAN"), "{left}");
    wait_for("the rules are gone", || site.rules().is_empty());
    site.assert_resolves_without_cvland();
}

#[test]
fn a_firewall_that_drops_the_capture_leaves_dns_working_in_soak() {
    let Some(site) = Site::new() else { return };
    filter(
        &site.web,
        "table inet guard { chain input { type filter hook input priority 0; \
         iifname \"cvlan0\" udp sport 53 drop; }; }\n",
    );
    let office = site.start();
    wait_for_status_line(&office.web, "cannot route DNS queries to cvland");
    site.assert_resolves_without_cvland();
    let status = dns_status(&office.web).unwrap();
    assert_eq!((status.method.as_str(), status.queries), (DnsStatus::HOSTS, 0));
}

#[test]
fn split_dns_reaches_a_server_behind_a_subnet_router_whose_lan_gets_no_names_in_soak() {
    let Some(site) = Site::new() else { return };
    let lan = Netns::new("lan").unwrap();
    ip(&format!("-n {} link add lan type veth peer name eth0 netns {}", site.db.0, lan.0));
    for (netns, device, n) in [(&site.db, "lan", 1), (&lan, "eth0", 9)] {
        ip(&format!("-n {} addr add 192.168.7.{n}/24 dev {device}", netns.0));
        ip(&format!("-n {} link set {device} up", netns.0));
    }
    ip(&format!("-n {} route add default via 192.168.7.1", lan.0));
    ip(&format!("-n {} route add 192.168.7.0/24 via 192.0.2.60", site.net.0));
    sysctl(&site.db, "net.ipv4.ip_forward=1");
    let company = NameServer::start(&lan, "192.168.7.9", PRIVATE);
    let office = site.start_resolving();
    office.controller.ctl("-t acme route add 192.168.7.0/24 --via db");
    office.controller.ctl("-t acme domain add corp.example --servers 192.168.7.9 --cvlan office");
    for netns in [&site.web, &site.db] {
        wait_for_address(netns, "wiki.corp.example", PRIVATE);
        assert_eq!(dig(netns, "+tcp wiki.corp.example"), PRIVATE);
        assert_eq!(resolve(netns, "bank.example"), PUBLIC);
    }
    assert!(company.queried_names().iter().all(|name| name == "wiki.corp.example"));

    // The subnet of db's containers is routed too, without NAT for their packets.
    let container = container(&site.db, SERVER);
    filter(&site.db, "delete table ip docker\n");
    office.controller.ctl("-t acme route add 172.17.0.0/16 --via db");
    site.web.wait_until_reachable("172.17.0.2");
    wait_for_address(&container, "wiki.corp.example", PRIVATE);

    // db forwards these queries, and must not answer them.
    assert_eq!(dig(&lan, &format!("@{SERVER} wiki.corp.example")), PUBLIC);
    for server in [SERVER, DNS_ADDRESS] {
        assert_eq!(dig(&lan, &format!("+time=1 +tries=1 @{server} web.office.internal")), "");
    }
}

#[test]
fn two_cvlans_resolve_on_one_machine_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_resolving();
    office.controller.ctl("-t acme cvlan create lab --ipv4 10.30.0.0/24");
    let token = office.controller.ctl("-t acme token create --cvlan lab --expires 1h -o name");
    let variables = [("CVLAN_IFNAME", "cvlan1"), ("CVLAN_LISTEN_PORT", "51821")];
    let _second = Machine::start_with(&site.web, "bench", &token, &variables);
    office.controller.wait_for_nodes(3);
    let bench = office.controller.address("bench");
    wait_for_address(&site.web, "bench", &bench);
    for options in ["+notcp", "+tcp"] {
        for (name, expected) in [
            ("db", office.db_address.as_str()),
            ("bench.lab.internal", &bench),
            ("once.example", PUBLIC),
        ] {
            assert_eq!(dig(&site.web, &format!("{options} {name}")), expected, "{options} {name}");
        }
    }
    // dig sends three attempts at most, so more queries are a loop.
    assert!(site.server.queried_names().iter().filter(|name| *name == "once.example").count() <= 6);

    office.web.daemons.clear();
    assert_eq!(resolve(&site.web, "bench"), bench);
    assert_eq!(resolve(&site.web, "bank.example"), PUBLIC);
}

#[test]
fn names_resolve_from_the_saved_state_without_the_control_daemon() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_resolving();
    NameServer::start(&site.db, &office.db_address, PRIVATE);
    office
        .controller
        .ctl(&format!("-t acme domain add bank.example --servers {}", office.db_address));
    wait_for_address(&site.web, "bank.example", PRIVATE);
    // The daemon replies only after it has saved the change.
    dns_status(&office.web);

    office.web.daemons.clear();
    office.web.start_cvland(&[]);
    wait_for_address(&site.web, "db.office.acme.internal", &office.db_address);
    wait_for_address(&site.web, "bank.example", PRIVATE);
}

#[test]
fn an_ipv6_server_is_captured_behind_a_strict_reverse_path_filter() {
    let Some(site) = Site::new() else { return };
    ip(&format!("-n {} addr add 2001:db8::50/64 dev wan nodad", site.web.0));
    set_name_servers(&site.web, &["2001:db8::1"]);
    // The rule of firewalld.
    let rules = "table ip6 strict { chain prerouting { type filter hook prerouting priority 10; \
                 fib saddr . mark . iif oif missing drop; }; }";
    assert!(site.web.command("nft").arg(rules).status().unwrap().success());

    let office = site.start_resolving();
    assert_eq!(dig(&site.web, "+tcp db"), office.db_address);
}

#[test]
fn a_compose_containers_socket_keeps_resolving_when_the_capture_ends_in_soak() {
    let Some(site) = Site::new() else { return };
    let office = site.start_resolving();
    let container = container(&site.web, SERVER);
    for command in ["link set docker0 down", "link set docker0 name br-0123456789ab up"] {
        ip(&format!("-n {} {command}", site.web.0));
    }
    // nginx and HAProxy keep their source port.
    let ask = |name: &str| dig(&container, &format!("+tries=1 +time=1 -b 172.17.0.2#5555 {name}"));
    wait_for_address(&container, "db.office.internal", &office.db_address);
    wait_for_address(&container, "db", "");
    office.web.cli(&["set", "--docker-short-names"]);
    wait_for_address(&container, "db", &office.db_address);

    for [end, resume] in [["down", "up"], ["set --accept-dns=false", "set --accept-dns"]] {
        let is_kept = || {
            let table = site.web.command("nft").arg("list ruleset").output().unwrap().stdout;
            String::from_utf8(table).unwrap().contains(&format!("daddr {SERVER} "))
        };
        wait_for("the container keeps its source address", is_kept);
        wait_for("cvland answers", || ask("db") == office.db_address);
        office.web.cli(&Vec::from_iter(end.split(' ')));
        wait_for("the network's server answers", || {
            ask("db").is_empty() && ask("bank.example") == PUBLIC
        });
        office.web.cli(&Vec::from_iter(resume.split(' ')));
    }
}

#[test]
fn a_secondary_reaches_its_primary_from_its_own_address() {
    let Some(site) = Site::new() else { return };
    for (netns, address) in [
        (&site.net, "2001:db8::1/64 dev br0"),
        (&site.web, "2001:db8::50/64 dev wan"),
        // The kernel selects a deprecated address only for a socket that is bound to it.
        (&site.web, "2001:db8::53/64 dev wan preferred_lft 0"),
    ] {
        ip(&format!("-n {} addr add {address} nodad", netns.0));
    }
    let ipv6_server = NameServer::start(&site.net, "2001:db8::1", PUBLIC);
    set_name_servers(&site.web, &["127.0.0.1"]);
    let office = site.start();
    office.controller.ctl("-t acme name add corp.example --to db");
    for server in [SERVER, "2001:db8::1"] {
        wait_for("the record hides the zone's apex", || {
            dig(&site.web, &format!("@{server} corp.example")) == office.db_address
        });
    }

    for (server, options, source) in [
        (&site.server, "@192.0.2.1", "192.0.2.50"),
        (&ipv6_server, "@2001:db8::1", "2001:db8::50"),
        (&ipv6_server, "@2001:db8::1 -b 2001:db8::53", "2001:db8::53"),
    ] {
        for protocol in ["+notcp", "+tcp"] {
            let answer = dig(&site.web, &format!("+norecurse {protocol} {options} corp.example"));
            assert_eq!([answer, server.last_client()], [PUBLIC, source], "{protocol} {options}");
        }
    }
}
