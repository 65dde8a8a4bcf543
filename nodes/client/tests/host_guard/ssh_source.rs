//! A machine does not lend its identity to the packets that it forwards.
//!
//! ```text
//!  192.168.7.9, fd07::9 ── lan ── a: masquerades like Docker ── tunnel ── b: ports 22 and 80
//! ```

use super::{has_nft, output};
use crate::namespaces::{Netns, wait_for};
use crate::{Lan, change, connected, routed, web_page};
use cvlan_base::policy::access::label;
use cvlan_client::preferences::HostRequest;
use cvlan_link::local::Request;
use cvlan_proto::v1;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

const SERVER: [&str; 2] = ["10.77.0.2", "fd77::2"];
const NAT: &str = "nft 'table inet nat { chain out { type nat hook postrouting priority 100; \
                   iifname lan oifname cvlan0 masquerade; }; }'";

fn connect(from: &Netns, address: &str, port: u16) -> Result<(), ErrorKind> {
    let server = SocketAddr::new(address.parse().unwrap(), port);
    let connect = move || TcpStream::connect_timeout(&server, Duration::from_millis(500));
    web_page::run(from, connect).join().unwrap().map(drop).map_err(|error| error.kind())
}

fn wait_for_result(what: &str, from: &Netns, port: u16, expected: Result<(), ErrorKind>) {
    for address in SERVER {
        wait_for(&format!("{what}: {address}"), || connect(from, address, port) == expected);
    }
}

fn serve(netns: &Netns, port: u16) {
    let bind = web_page::run(netns, move || TcpListener::bind(("::", port)).unwrap());
    let listener = bind.join().unwrap();
    std::thread::spawn(move || listener.incoming().for_each(drop));
}

fn masqueraded_lan(machine: &Netns) -> Lan<'_> {
    let lan = Lan::new(machine);
    lan.join("192.168.7.1/24");
    lan.join("fd07::1/64");
    lan.others(&["192.168.7.9/24", "fd07::9/64"]);
    output(
        &lan.there,
        "ip route add 10.77.0.0/24 via 192.168.7.1; ip route add fd77::/64 via fd07::1",
    );
    output(machine, "sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
    output(machine, NAT);
    lan
}

fn source_for(labels: Vec<u8>) -> Option<v1::SshAccess> {
    let to = Some(v1::AccessEnd { any_of: vec![labels], except: Vec::new() });
    let targets = vec![v1::AccessRule { to, ..Default::default() }];
    Some(v1::SshAccess { targets, ..Default::default() })
}

#[test]
fn masqueraded_packets_lose_only_the_ssh_port_of_the_machines_targets() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = masqueraded_lan(&a.netns);
    serve(&b.netns, 22);
    serve(&b.netns, 80);
    let refused = Err(ErrorKind::ConnectionRefused);
    wait_for_result("without a rule", &lan.there, 22, Ok(()));

    let tag = label("tag:server").to_be_bytes().to_vec();
    let untagged = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let tagged = v1::Peer { labels: Some(tag.clone()), ..untagged.clone() };
    let mut config = a.config("x.2", vec![tagged.clone()]);
    config.own =
        config.own.map(|own| v1::Self_ { ssh: source_for(tag), cvlan: "net".into(), ..own });
    daemon_a.apply_config(config.clone());
    wait_for_result("a target", &lan.there, 22, refused);
    wait_for_result("another port", &lan.there, 80, Ok(()));
    wait_for_result("the machine itself", &a.netns, 22, Ok(()));

    daemon_a.apply_config(change("x.2", "x.3", vec![untagged]));
    wait_for_result("another peer", &lan.there, 22, Ok(()));
    daemon_a.apply_config(change("x.3", "x.4", vec![tagged.clone()]));
    wait_for_result("a new target", &lan.there, 22, refused);

    // The block has to precede the first packet after `cvlancli up`.
    let request = |it| daemon_a.request(Request::Query(serde_json::to_string(&it).unwrap()));
    let rules = || output(&a.netns, "nft list ruleset");
    request(HostRequest::Down { seconds: None });
    wait_for("the other guards end", || !rules().contains("jump from_outside"));
    assert!(rules().contains("tcp dport 22"));
    request(HostRequest::Up);

    // As after a reboot without a controller, on a machine whose other guards are off.
    let trust_all = serde_json::from_str(r#"{"trusted_interfaces": ["*"]}"#).unwrap();
    request(HostRequest::Set(trust_all));
    daemon_a.kill();
    output(&a.netns, "nft delete table inet cvlan-host-51820");
    let daemon_a = a.start();
    wait_for_result("another port after a restart", &lan.there, 80, Ok(()));
    assert!(SERVER.iter().all(|address| connect(&lan.there, address, 22).is_err()));
    assert!(!rules().contains("from_outside"));

    daemon_a.apply_config(a.config("x.5", vec![tagged]));
    wait_for_result("after the rule's removal", &lan.there, 22, Ok(()));

    daemon_a.apply_config(config);
    wait_for_result("with the rule again", &lan.there, 22, refused);
    daemon_a.request(Request::Down(()));
    wait_for("no table after leaving", || !rules().contains("cvlan-host"));
}

#[test]
fn hosts_of_an_inbound_subnet_reach_the_ssh_port_only_with_their_own_address() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = masqueraded_lan(&a.netns);
    serve(&b.netns, 22);
    serve(&b.netns, 80);
    let router = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    daemon_b.apply_config(routed(&b, &router, (&["192.168.7.0/24", "fd07::/64"], &[]), false));
    let server = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let inbound = ["192.168.7.0/24 inbound", "fd07::/64 inbound", "0.0.0.0/0"];
    let mut config = routed(&a, &server, (&[], &inbound), false);
    config.own = config.own.map(|own| v1::Self_ { ssh: source_for(Vec::new()), ..own });
    daemon_a.apply_config(config);

    wait_for_result("another port", &lan.there, 80, Ok(()));
    wait_for_result("masqueraded", &lan.there, 22, Err(ErrorKind::TimedOut));
    output(&a.netns, "nft delete table inet nat");
    wait_for_result("with its own address", &lan.there, 22, Ok(()));
}
