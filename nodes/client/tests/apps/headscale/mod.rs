//! Takes over a real Headscale server while its clients run, and compares the responses of both servers.

mod responses;
mod server;

use crate::{Controller, net, wire};
use cvlan_testkit::namespaces::{ip, wait_for};
use cvlan_testkit::{Netns, Tailscale, TailscaleRelease};
use responses::{Differences, Responses};
use server::{Headscale, URL};
use std::net::IpAddr;
use std::path::Path;

const POLICY: &str = r#"{
    "groups": {"group:ops": ["ann@"]},
    "tagOwners": {"tag:server": ["group:ops"]},
    "autoApprovers": {"routes": {"10.9.0.0/16": ["tag:server"]}},
    "hosts": {"printer": "10.7.0.1"},
    "acls": [
        {"action": "accept", "src": ["group:ops"], "dst": ["tag:server:22", "printer:631", "autogroup:internet:443"]},
        {"action": "accept", "src": ["autogroup:member"], "dst": ["autogroup:self:*"]},
        {"action": "accept", "proto": "udp", "src": ["bob@"], "dst": ["autogroup:tagged:53"]},
    ],
    "grants": [{"src": ["10.7.0.0/24"], "dst": ["ann@"], "ip": ["tcp:443"]}],
}"#;
/// In the order of their ids and addresses, with the flags of their pre-auth keys. The last one's key expires.
const NODES: [(&str, &str); 5] = [
    ("laptop", "-u 1"),
    ("phone", "-u 1"),
    ("server", "--tags tag:server"),
    ("desk", "-u 2"),
    ("stolen", "-u 3"),
];
const ROUTER: usize = 2;

fn join_headscale<'n>(
    headscale: &Headscale<'_>,
    release: &TailscaleRelease,
    hosts: &'n [Netns],
    dir: &Path,
) -> Vec<Tailscale<'n>> {
    let trusted =
        ["headscale.pem", "data/ca.pem"].map(|file| std::fs::read(dir.join(file)).unwrap());
    std::fs::write(dir.join("trusted.pem"), trusted.concat()).unwrap();
    for user in ["ann", "bob", "eve"] {
        headscale.run(&format!("users create {user}"));
    }

    let join = |(host, (name, flags)): (&'n Netns, (&str, &str))| {
        let client = Tailscale::start(release, host, &dir.join("trusted.pem"));
        client.up(URL, &headscale.run(&format!("preauthkeys create {flags}")), name).unwrap();
        client
    };
    let clients: Vec<_> = hosts.iter().zip(NODES).map(join).collect();

    ip(&format!("-n {} addr add 10.7.0.1/32 dev lo", hosts[ROUTER].0));
    clients[0].run("set --accept-routes");
    clients[ROUTER].run("set --advertise-routes 10.7.0.0/24,10.8.0.0/24 --advertise-exit-node");
    headscale.run("nodes approve-routes -i 3 -r 10.7.0.0/24,0.0.0.0/0,::/0");
    headscale.run("nodes expire -i 2 --expiry 2099-01-01T00:00:00Z");
    headscale.run("nodes expire -i 5");
    clients[4].wait_for_state("NeedsLogin");
    hosts[0].wait_until_reachable("10.7.0.1");
    clients
}

/// The addresses of a node, and samples of those behind it.
fn addresses(index: usize) -> Vec<IpAddr> {
    let behind =
        if index == ROUTER { "10.7.0.1 10.7.0.2 10.8.0.1 203.0.113.9 2001:db8::9" } else { "" };
    let all = format!("100.64.0.{0} fd7a:115c:a1e0::{0} {behind}", index + 1);
    all.split_whitespace().map(|text| text.parse().unwrap()).collect()
}

/// The sample connections that the clients' packet filters accept.
fn accepted(responses: &[Responses]) -> Vec<String> {
    let services =
        [6, 17, 132].map(|protocol| [22, 23, 53, 443, 631].map(|port| (protocol, port))).concat();
    let mut all = Vec::new();
    for (index, own) in responses.iter().enumerate() {
        for from in (0..NODES.len()).filter(|other| *other != index).flat_map(addresses) {
            for to in addresses(index).into_iter().filter(|to| to.is_ipv4() == from.is_ipv4()) {
                let open = services
                    .iter()
                    .filter(|(protocol, port)| own.accepts(from, to, *protocol, *port));
                all.extend(
                    open.map(|(protocol, port)| format!("{from} to {to} {protocol}/{port}")),
                );
            }
        }
    }
    all
}

/// Clients forward packets without any server, so only a new name shows that they follow the controller.
fn wait_for_reconnection(controller: &Controller<'_>, clients: &[Tailscale<'_>]) {
    controller.ctl("-t acme node update server --name renamed");
    for client in clients {
        wait_for("the client has the new name", || {
            client.status().to_string().contains("renamed.tailnet")
        });
    }
    controller.ctl("-t acme node update renamed --name server");
}

#[test]
fn headscale_clients_reconnect_without_a_login_in_soak() {
    let Some((net, release)) = net().zip(TailscaleRelease::newest()) else { return };
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let Some(headscale) = Headscale::start(&net, dir, POLICY) else { return };
    let mut controller =
        Controller { net: &net, dir, host: "192.0.2.1", port: 8500, process: None };
    controller.start();
    controller.login();
    controller.ctl("tenant create acme");

    let hosts = NODES.map(|(name, _)| Netns::new(name).unwrap());
    (11..).zip(&hosts).for_each(|(n, host)| wire(&net, host, &format!("192.0.2.{n}/24")));
    let mut clients = join_headscale(&headscale, &release, &hosts, dir);
    let mut stolen = clients.pop().unwrap();
    let theirs: Vec<_> = clients.iter_mut().map(Responses::record).collect();

    let takeover = format!("-t acme takeover {}", dir.join("config.yaml").display());
    let planned = controller.ctl(&format!("{takeover} --dry-run"));
    drop(headscale);
    assert!(dir.join("db.sqlite-wal").metadata().unwrap().len() > 0);
    assert_eq!(controller.ctl(&format!("{takeover} --yes")), planned);
    controller.process = None;
    controller.port = 8444;
    controller.start();

    wait_for_reconnection(&controller, &clients);
    for target in ["100.64.0.2", "fd7a:115c:a1e0::3", "10.7.0.1"] {
        hosts[0].wait_until_reachable(target);
    }
    assert!(clients[0].peer("desk").is_none());
    stolen.restart();
    stolen.wait_for_state("NeedsLogin");
    let repeated = controller.ctl(&format!("{takeover} --yes"));
    assert!(!repeated.contains("added") && !repeated.contains("not updated"), "{repeated}");

    let ours: Vec<_> = clients.iter_mut().map(Responses::record).collect();
    hosts[0].wait_until_reachable("10.7.0.1");
    clients[ROUTER].run("set --advertise-routes 10.9.1.0/24");
    wait_for("autoApprovers is imported", || {
        controller
            .try_ctl("-t acme route get 10.9.1.0/24 -o json")
            .is_ok_and(|it| it.contains("\"active\""))
    });
    drop((clients, stolen));
    assert_eq!(accepted(&ours), accepted(&theirs));
    assert!(accepted(&ours).contains(&"100.64.0.1 to 203.0.113.9 6/443".to_owned()));
    let mut differences = Differences::default();
    theirs.iter().zip(&ours).for_each(|(theirs, ours)| differences.add(theirs, ours));
    differences.assert_explained();
}
