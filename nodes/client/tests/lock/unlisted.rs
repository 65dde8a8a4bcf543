//! Two locked daemons get the same seeded maps, one of them without all that the lock omits. Their hosts must stay equal.
//!
//! The oracle is the division into the constants below. It shares no prefix matching with the product.

use super::any_map::{own, peer, pick};
use super::mock_peers::public_key;
use super::{daemon_status, enrol, hosts, lock, write_lock};
use crate::namespaces::{Netns, ip};
use crate::user_control::wait_for_text;
use crate::{Controller, Machine, net};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_base::rng::Rng;
use cvlan_link::local::{Config, Reply, Request};
use cvlan_proto::{StringList, v1};
use cvlan_testkit::until_blocking;
use std::fs;
use uuid::Uuid;

/// The lock has the first two peers, and these subnets for the second.
const LISTED_PEERS: usize = 2;
const REMOTE: [&str; 3] = ["192.168.1.0/24", "192.168.1.64/26", "fd01::/64"];
const LOCAL: &str = "192.168.7.0/24";
/// The first is the hosts' LAN.
const UNLISTED: [&str; 5] =
    ["192.0.2.0/24", "172.16.0.0/12", "192.168.8.0/24", "203.0.113.9/32", "fd02::/48"];
const ROUNDS: usize = 4;

fn push(list: &mut Option<StringList>, prefix: &str) {
    let mut all = Vec::<String>::from(list.take().unwrap_or_default());
    all.push(prefix.to_owned());
    *list = Some(all.into());
}

/// Each round has a route of its own, which shows that a host has applied the map.
fn marker(round: usize) -> String {
    format!("10.88.{round}.0/24")
}

fn random_map(rng: &mut Rng, round: usize) -> Config {
    let mut own = own([100, 100]);
    let mut peers = Vec::from_iter((0..5).map(|n| peer(n, n, n)));
    let any = Some(v1::AccessEnd { any_of: vec![vec![]], except: vec![] });
    let rule = Some(v1::AccessRule { from: any.clone(), to: any, ..Default::default() });
    let grants = vec![v1::SshGrant { rule, ..Default::default() }];
    own.ssh = Some(v1::SshAccess { grants, targets: vec![] });
    own.node_id = Uuid::max().to_string();
    push(&mut peers[1].routes, &marker(round));
    for prefix in REMOTE.into_iter().chain(UNLISTED).chain([LOCAL]) {
        let role = pick(rng, &["absent", "hidden", "peer", "peer", "active", "standby"]);
        match role {
            "absent" => continue,
            "peer" => push(&mut peers[pick(rng, &[0, 1, 1, 2, 3])].routes, prefix),
            "active" => push(&mut own.networks, prefix),
            "standby" => push(&mut own.networks_standby, prefix),
            _ => {}
        }
        push(&mut own.prefixes, prefix);
    }
    push(&mut peers[4].routes, "0.0.0.0/0");
    let exit = rng.one_in(4).then(|| peers[4].node_id.clone());
    let domain = v1::Name {
        id: Uuid::max().to_string(),
        name: pick(rng, &["corp.example", "."]).into(),
        servers: vec![pick(rng, &["192.168.1.53", "172.16.0.53"]).into()],
        ..Default::default()
    };
    let names = Some(v1::Names { upserts: vec![domain], removed: vec![] });
    Config {
        checkpoint: format!("x.{round}"),
        own: Some(own),
        peers,
        exit,
        names,
        ..Config::default()
    }
}

fn without_unlisted(mut map: Config) -> Config {
    map.names = None;
    map.peers.truncate(LISTED_PEERS);
    let own = map.own.as_mut().unwrap();
    let routes = map.peers.iter_mut().map(|it| &mut it.routes);
    for list in routes.chain([&mut own.prefixes, &mut own.networks, &mut own.networks_standby]) {
        let mut all = Vec::<String>::from(list.take().unwrap_or_default());
        all.retain(|it| !UNLISTED.contains(&it.as_str()));
        *list = Some(all.into());
    }
    map
}

/// The routes, routing rules, firewall and resolver of a host. Link-local addresses differ between hosts.
fn host_state(machine: &Machine) -> Vec<String> {
    let script = "ip route show table all; ip -4 rule; ip -6 rule; nft -s list ruleset
        cat /etc/resolv.conf";
    let output = machine.netns.command("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines().filter(|it| !it.starts_with("local fe80:"));
    let mut lines = Vec::from_iter(lines.map(str::to_owned));
    lines.push(daemon_status(machine).dns.unwrap().method);
    lines.sort();
    lines
}

/// With `overlaps`, the LAN contains the CVLAN's range, so that each peer needs a host route.
fn start(host: &Netns, overlaps: bool) -> Machine<'_> {
    if overlaps {
        ip(&format!("-n {} addr add 10.77.9.9/16 dev wan", host.0));
    }
    let [web, nas] = [0, 1].map(|key| BASE64.encode(public_key(key)));
    let text = format!(
        "self 10.77.0.100 fd77::100 {LOCAL}
        web {web} 10.77.0.10 fd77::10 10.77.0.50
        nas {nas} 10.77.0.11 fd77::11 192.168.1.0/24 fd01::/64 10.88.0.0/16"
    );
    write_lock(host, &text, 0o644);
    let consent = host.lock_dir().with_file_name("var-lib/cvlan-ssh");
    fs::create_dir_all(&consent).unwrap();
    fs::write(consent.join("consent"), Uuid::max().to_string()).unwrap();
    Machine::data_plane(host)
}

#[test]
fn unlisted_peers_and_routes_change_nothing_on_the_host_in_soak() {
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 12 } else { 2 };
    for seed in 0..seeds {
        let [Some(one), Some(other)] = [net(), net()] else { return };
        let hosts = [&one, &other].map(hosts::<1>);
        let overlaps = seed % 2 == 1;
        let [mut tested, reference] = hosts.each_ref().map(|[host]| start(host, overlaps));
        let mut rng = Rng(seed);
        for round in 0..ROUNDS {
            let mut map = random_map(&mut rng, round);
            // The lock has this address for another key. In an overlapping LAN, any listed address gets a host route.
            if !overlaps {
                map.peers[3].ipv4 = "10.77.0.50".into();
            }
            for (machine, map) in
                [(&tested, map.clone()), (&reference, without_unlisted(map.clone()))]
            {
                assert_eq!(machine.request(Request::Configure(Box::new(map))), Reply::Done(()));
            }
            if round % 4 == 3 {
                tested.daemons.clear();
                tested.start_cvland(&[]);
            }
            until_blocking(&format!("seed {seed}, round {round} with {map:?}"), || {
                let [found, expected] = [&tested, &reference].map(host_state);
                let marker = marker(round);
                let is_in_firewall =
                    found.iter().any(|it| it.contains("daddr") && it.contains(&marker));
                let serves_ssh = found.iter().any(|it| it.contains("10.77.0.11 } tproxy"));
                if is_in_firewall && serves_ssh && found == expected {
                    return Ok(());
                }
                let differs = |it: &&String| found.contains(it) != expected.contains(it);
                let [added, missing] =
                    [&found, &expected].map(|it| Vec::from_iter(it.iter().filter(differs)));
                Err(format!("SSH: {serves_ssh}, added: {added:#?}, missing: {missing:#?}"))
            });

            // Whatever its router is, a listed subnet never takes the ordinary network.
            let prefixes = Vec::<String>::from(map.own.unwrap().prefixes.unwrap_or_default());
            for prefix in prefixes.iter().filter(|it| REMOTE.contains(&it.as_str())) {
                let route = format!("{prefix} dev cvlan0");
                wait_for_text(&route, || host_state(&tested).join("\n"));
            }
        }
    }
}

/// `cvlan-ctrl` writes the hosts file, so these maps come from a controller.
#[test]
fn unlisted_nodes_and_records_change_nothing_in_the_hosts_file_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<2>(&net);
    let file = hosts[1].etc("hosts", "");
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let [_web, db] = enrol(&controller, &token, &hosts, ["web", "db"]);
    lock(&db, "on web");
    let mut rng = Rng(0);
    // The second node takes the name of a listed peer.
    for (round, name) in ["ci", "marker", "nas"].into_iter().enumerate() {
        let target = pick(&mut rng, &["web", "db", "203.0.113.9"]);
        controller.ctl(&format!("-t acme name add {name}.example.org --to {target}"));
        let [key, listed_key] = [(); 2].map(|()| cvlan_testkit::wg_key());
        controller.ctl(&format!(
            "-t acme node create {name} --cvlan office --wg-public-key {key} --endpoint 192.0.2.99:1"
        ));
        wait_for_text(&controller.address(name), || db.cli(&["peers"]));

        // The new address shows that the file is newer than the map.
        lock(&db, &format!("add marker {listed_key} 10.20.0.7{round}"));
        let expected = format!(
            "10.20.0.3 db.office.internal 10.20.0.7{round} marker.office.internal 10.20.0.2 web.office.internal"
        );
        until_blocking(&expected, || {
            let text = fs::read_to_string(&file).unwrap();
            let entries = text.lines().filter_map(|it| it.split('#').next());
            let words = Vec::from_iter(entries.flat_map(str::split_whitespace));
            if words.join(" ") == expected { Ok(()) } else { Err(text) }
        });
    }
}
