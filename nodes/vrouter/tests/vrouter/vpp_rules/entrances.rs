//! Tries each entrance of a gateway without a key, and with each foreign source. Nothing arrives.

use super::office::{Lab, Office, Plane, SITE_HOST};
use crate::namespaces::{Netns, ip, wait_for};
use crate::phones::host;
use crate::probe::inside;
use crate::real_vpp;
use etherparse::PacketBuilder;
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};

const PORT: u16 = 5000;
/// An address that the gateway routes to VPP's second interface.
const LAN_HOST: &str = "172.30.1.10";
/// The protocol numbers of IPv4 and IPv6 as a payload, and the one for a packet with its header.
const IP_IN_IP: i32 = 4;
const IPV6_IN_IP: i32 = 41;
const RAW: i32 = 255;

/// One way into the CVLAN. `gateway` is the outer destination of an unencrypted IP-in-IP packet.
struct Entrance<'a> {
    name: &'a str,
    sender: &'a Netns,
    gateway: Option<&'a str>,
    /// The source addresses that may enter here.
    own: Vec<&'a str>,
}

impl Entrance<'_> {
    /// Sends a datagram that names the entrance and the source.
    fn send(&self, source: &str, targets: [IpAddr; 2]) {
        let [ipv4, ipv6] = targets;
        let (builder, target) = match (source.parse().unwrap(), ipv4, ipv6) {
            (IpAddr::V4(from), IpAddr::V4(to), _) => {
                (PacketBuilder::ipv4(from.octets(), to.octets(), 9), ipv4)
            }
            (IpAddr::V6(from), _, IpAddr::V6(to)) => {
                (PacketBuilder::ipv6(from.octets(), to.octets(), 9), ipv6)
            }
            _ => panic!("{targets:?}"),
        };
        let mut packet = Vec::new();
        builder.udp(PORT, PORT).write(&mut packet, self.label(source).as_bytes()).unwrap();

        let (to, protocol) = match self.gateway {
            Some(outer) => {
                (outer.parse().unwrap(), if target.is_ipv4() { IP_IN_IP } else { IPV6_IN_IP })
            }
            None => (target, RAW),
        };
        let to = SocketAddr::new(to, 0);
        let open =
            || Socket::new(Domain::for_address(to), Type::RAW, Some(Protocol::from(protocol)));
        // The site has no IPv6 route.
        let _ = inside(self.sender, || open().unwrap()).send_to(&packet, &to.into());
    }

    fn label(&self, source: &str) -> String {
        format!("{source} by {}", self.name)
    }
}

/// Sends from every source through every entrance, until the allowed packets have arrived thrice.
fn check(entrances: &[Entrance<'_>], sources: &[&str], receiver: &UdpSocket, targets: [IpAddr; 2]) {
    let own = entrances.iter().flat_map(|it| it.own.iter().map(|source| it.label(source)));
    let expected: BTreeSet<String> = own.collect();
    let mut buffer = [0; 200];
    for _ in 0..3 {
        let mut arrived = BTreeSet::new();
        wait_for("the allowed packets have arrived", || {
            for entrance in entrances {
                sources.iter().for_each(|source| entrance.send(source, targets));
            }
            while let Ok(length) = receiver.recv(&mut buffer) {
                arrived.insert(String::from_utf8_lossy(&buffer[..length]).into_owned());
            }
            arrived.is_superset(&expected)
        });
        assert_eq!(arrived, expected);
    }
}

#[test]
fn only_own_sources_enter_a_gateway_on_vpp() {
    run_scenario(Plane::Vpp);
}

#[test]
fn only_own_sources_enter_a_software_gateway() {
    run_scenario(Plane::Software);
}

fn run_scenario(plane: Plane) {
    let Some(lab) = Lab::new(&format!("the entrances of {plane:?}")) else { return };
    let office = Office::start(&lab, &[]);
    let [edge] = office.start_gateway([plane]);
    let [berlin, stranger] = [70, 66].map(|number| host(&lab.net, number));
    ip(&format!("-n {} route add 10.20.0.0/24 via {}", stranger.0, edge.address));
    let on_vpp = (plane == Plane::Vpp).then(|| {
        let lan = real_vpp::attach_lan(&edge.netns, &edge.dir);
        office.ctl("route add 172.30.1.0/24 --via gateway");
        (lan, office.add_site(&berlin))
    });
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);
    let printer = office.add_device("printer", 40);

    let (own, own_ipv6) = (ann.phone.address.as_str(), ann.phone.ipv6.as_str());
    let mut entrances = vec![
        Entrance { name: "WireGuard", sender: &ann.netns, gateway: None, own: vec![own, own_ipv6] },
        Entrance { name: "the uplink", sender: &stranger, gateway: None, own: vec![] },
        Entrance {
            name: "a stranger's IP-in-IP",
            sender: &stranger,
            gateway: Some(&edge.address),
            own: vec![],
        },
        Entrance {
            name: "the site's IP-in-IP",
            sender: &berlin,
            gateway: Some(&edge.address),
            own: vec![],
        },
    ];
    if let Some((lan, _)) = &on_vpp {
        entrances.push(Entrance {
            name: "the LAN",
            sender: lan,
            gateway: None,
            own: vec![LAN_HOST],
        });
        entrances.push(Entrance {
            name: "IPsec",
            sender: &berlin,
            gateway: None,
            own: vec![SITE_HOST],
        });
    }
    let embedded = ["fd20::", "fd12::", "::"].map(|prefix| format!("{prefix}{own}"));
    let mut sources = vec![own, own_ipv6, &bob.phone.address, &bob.phone.ipv6, LAN_HOST, SITE_HOST];
    sources.extend(["10.20.0.99", "10.20.0.254", "198.51.100.7"]);
    sources.extend(embedded.iter().map(String::as_str));

    // The printer accepts every source, so that only the gateway filters.
    let peers = printer.netns.command("wg").args(["show", &printer.phone.device, "peers"]).output();
    let peers = String::from_utf8(peers.unwrap().stdout).unwrap();
    let mut accept = printer.netns.command("wg");
    accept.args([
        "set",
        &printer.phone.device,
        "peer",
        peers.trim(),
        "allowed-ips",
        "0.0.0.0/0,::/0",
    ]);
    assert!(accept.status().unwrap().success());
    let receiver = inside(&printer.netns, || UdpSocket::bind(("::", PORT)).unwrap());
    receiver.set_nonblocking(true).unwrap();
    let targets = printer.ends().map(|end| end.address);
    check(&entrances, &sources, &receiver, targets);

    office.apply_rules(&["allow: udp/5000, from: any, to: any", "deny: tcp, from: any, to: any"]);
    office.check_flows(&ann.ends(), &bob.ends(), &[super::flow::Service::Tcp(80)]);
    check(&entrances, &sources, &receiver, targets);
}
