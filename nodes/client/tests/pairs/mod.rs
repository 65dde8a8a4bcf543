//! Pairs of machines behind different kinds of NATs, and large packets. The benchmark `pairs`
//! measures all pairs.

use crate::namespaces::{Netns, Pings, ip};
use crate::{Controller, Machine, filter, net, router, wire};
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;

/// Bytes that a connection carries in each direction.
const TRANSFER_BYTES: usize = 2_000_000;

fn reaches(machine: &Machine, peer: &str) {
    until_blocking(&format!("{peer} is reached"), || match machine.status(peer) {
        Some((peer, _)) if ["direct", "relayed"].contains(&peer.path.as_str()) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// No packet waits for the direct path, and none is lost when it takes over.
#[test]
fn machines_connect_through_different_nat_types_in_soak() {
    let Some(net) = net() else { return };
    let (_port_router, port) = router(&net, 1, "").unwrap();
    let (_symmetric_router, symmetric) = router(&net, 2, "fully-random").unwrap();
    let (full_cone_router, full_cone) = router(&net, 3, "").unwrap();
    filter(
        &full_cone_router,
        "table ip forwarded {
           chain before {
             type nat hook prerouting priority dstnat; iifname wan udp dport 51820 dnat to 10.0.3.2;
           }
         }\n",
    );
    let (no_udp_router, no_udp) = router(&net, 4, "").unwrap();
    filter(
        &no_udp_router,
        "table inet strict {
           chain forward { type filter hook forward priority 1; meta l4proto udp drop; }
         }\n",
    );
    let firewall = Netns::new("fw").unwrap();
    wire(&net, &firewall, "192.0.2.50/24");
    filter(
        &firewall,
        "table inet guard {
           chain input {
             type filter hook input priority 0; policy drop;
             ct state established,related accept; iifname != wan accept;
           }
         }\n",
    );

    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let start = |netns, name| (netns, name, Machine::start(netns, name, &token));
    let port = start(&port, "port");
    let symmetric = start(&symmetric, "symmetric");
    let full_cone = start(&full_cone, "full-cone");
    let no_udp = start(&no_udp, "no-udp");
    let firewall = start(&firewall, "firewall");
    controller.wait_for_nodes(5);
    let check = |from: &(&Netns, &str, Machine), to: &(&Netns, &str, Machine), path: &str| {
        reaches(&from.2, to.1);
        let pings = Pings::start(from.0, &controller.address(to.1));
        // For as long as both run path discovery.
        pings.assert_no_loss(150);
        from.2.wait_for_path(to.1, path);
        to.2.wait_for_path(from.1, path);
        pings.assert_no_loss(5);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check(&symmetric, &full_cone, "direct"));
        scope.spawn(|| check(&port, &firewall, "direct"));
        scope.spawn(|| check(&symmetric, &port, "relayed"));
        scope.spawn(|| check(&no_udp, &firewall, "relayed"));
    });
}

/// ```text
///   a 10.0.9.2 ── 10.0.9.1 router 10.0.1.2 ── 10.0.1.1 router 192.0.2.10 ── net ── b
///                                   MTU 1400
/// ```
/// No router reports that a packet exceeds its MTU.
#[test]
fn large_packets_pass_a_low_mtu_link_in_soak() {
    let Some(net) = net() else { return };
    let (outer, inner) = router(&net, 1, "").unwrap();
    let (a, b) = (Netns::new("a").unwrap(), Netns::new("b").unwrap());
    wire(&net, &b, "192.0.2.20/24");
    ip(&format!("-n {} link set lan mtu 1400", outer.0));
    ip(&format!("-n {} link set eth0 mtu 1400", inner.0));
    ip(&format!("-n {} link add lan type veth peer name eth0 netns {}", inner.0, a.0));
    for (netns, device, address) in [(&inner, "lan", "10.0.9.1/24"), (&a, "eth0", "10.0.9.2/24")] {
        ip(&format!("-n {} addr add {address} dev {device}", netns.0));
        ip(&format!("-n {} link set {device} up", netns.0));
    }
    ip(&format!("-n {} route add default via 10.0.9.1", a.0));
    ip(&format!("-n {} route add 10.0.9.0/24 via 10.0.1.2", outer.0));
    let forwards = ["-qw", "net.ipv4.ip_forward=1"];
    assert!(inner.command("sysctl").args(forwards).status().unwrap().success());
    for router in [&inner, &outer] {
        filter(
            router,
            "table ip silent {
               chain output {
                 type filter hook output priority 0; icmp type destination-unreachable drop;
               }
             }\n",
        );
    }

    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    // A filter here would mistake a GSO batch for a single large datagram.
    let singly = [("CVLAN_OFFLOADS_OFF", "udp-send")];
    let machine = Machine::start_with(&a, "a", &token, &singly);
    let _b = Machine::start_with(&b, "b", &token, &singly);
    controller.wait_for_nodes(2);
    let address = controller.address("b");
    reaches(&machine, "b");
    let pings = Pings::start(&a, &address);
    machine.wait_for_path("b", "direct");
    pings.assert_no_loss(5);
    drop(pings);
    transfer_bulk(&a, &b, &address);
    // A packet of the tunnel's MTU passes. For a larger one, the sender gets an error.
    let timeout_s = TEST_TIMEOUT.as_secs().to_string();
    for (size, passes) in [("1392", true), ("1393", false)] {
        // After a local error, ping still waits for a reply.
        let wait = if passes { timeout_s.as_str() } else { "0.1" };
        let ping = ["-n", "-c", "1", "-W", wait, "-M", "do", "-s", size, &address];
        let output = a.command("ping").args(ping).output().unwrap();
        let has_mtu_error =
            String::from_utf8_lossy(&output.stderr).contains("message too long, mtu=1420");
        assert_eq!(
            (output.status.success(), has_mtu_error),
            (passes, !passes),
            "{size}: {output:?}"
        );
    }

    // Some networks do not even fragment large datagrams.
    filter(
        &outer,
        "table inet narrow {
           chain forward { type filter hook forward priority 1; udp length > 1380 drop; }
         }\n",
    );
    transfer_bulk(&a, &b, &address);
    machine.wait_for_path("b", "direct");

    filter(
        &outer,
        "table inet strict {
           chain forward { type filter hook forward priority 1; meta l4proto udp drop; }
         }\n",
    );
    a.wait_until_reachable(&address);
    machine.wait_for_path("b", "relayed");
    transfer_bulk(&a, &b, &address);
}

/// Transfers bulk data over a TCP connection in both directions.
fn transfer_bulk(from: &Netns, to: &Netns, address: &str) {
    let enter = |netns: &Netns| {
        let netns = File::open(Path::new("/run/netns").join(&netns.0)).unwrap();
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    };
    let carry = |mut stream: TcpStream, first: bool| {
        for timeout in [TcpStream::set_read_timeout, TcpStream::set_write_timeout] {
            timeout(&stream, Some(TEST_TIMEOUT)).unwrap();
        }
        let mut buffer = vec![7; TRANSFER_BYTES];
        for writes in [first, !first] {
            let done =
                if writes { stream.write_all(&buffer) } else { stream.read_exact(&mut buffer) };
            done.unwrap();
        }
    };
    let address = SocketAddr::new(address.parse::<IpAddr>().unwrap(), 99);
    std::thread::scope(|scope| {
        let (ready, started) = std::sync::mpsc::channel();
        scope.spawn(move || {
            enter(to);
            let listener = TcpListener::bind(address).unwrap();
            ready.send(()).unwrap();
            carry(listener.accept().unwrap().0, false);
        });
        started.recv().unwrap();
        scope.spawn(move || {
            enter(from);
            carry(TcpStream::connect_timeout(&address, TEST_TIMEOUT).unwrap(), true);
        });
    });
}
