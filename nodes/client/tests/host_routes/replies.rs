//! A desk in the next VLAN connects to a server outside the tunnel, although the CVLAN routes the desk's address.

use super::{DESK, OFFICE, SERVER, change_settings, has_warning, join_office, run_service_block};
use crate::host_guard::{has_nft, output};
use crate::namespaces::{Netns, ip, wait_for};
use crate::{Lan, connected, device, routed, web_page};
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;
use tokio::net::TcpSocket;

const PORT: u16 = 7000;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

fn inside<O: Send + 'static>(netns: &Netns, task: impl FnOnce() -> O + Send + 'static) -> O {
    web_page::run(netns, task).join().unwrap()
}

fn serve_tcp(tcp: TcpListener) {
    std::thread::spawn(move || {
        for client in tcp.incoming().flatten() {
            std::thread::spawn(move || std::io::copy(&mut &client, &mut &client));
        }
    });
}

/// Echoes TCP and UDP until the test ends. The kernel chooses the source of each datagram.
fn serve_echo(netns: &Netns) {
    let (tcp, udp) = inside(netns, || {
        (TcpListener::bind(("::", PORT)).unwrap(), UdpSocket::bind(("::", PORT)).unwrap())
    });
    serve_tcp(tcp);
    std::thread::spawn(move || {
        let mut buffer = [0; 4_000];
        while let Ok((length, client)) = udp.recv_from(&mut buffer) {
            let _ = udp.send_to(&buffer[..length], client);
        }
    });
}

#[derive(Clone, Copy, Debug)]
struct Ends {
    from: IpAddr,
    to: SocketAddr,
}

impl Ends {
    fn new(from: &str, to: &str) -> Self {
        Self { from: from.parse().unwrap(), to: SocketAddr::new(to.parse().unwrap(), PORT) }
    }

    fn of_desk() -> [Self; 2] {
        [0, 1].map(|family| Self::new(DESK[family], SERVER[family]))
    }

    fn connect(self, netns: &Netns) -> Option<TcpStream> {
        inside(netns, move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let socket =
                if self.from.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
                    .unwrap();
            socket.bind((self.from, 0).into()).unwrap();
            let connected = runtime.block_on(async {
                tokio::time::timeout(ATTEMPT_TIMEOUT, socket.connect(self.to))
                    .await
                    .ok()?
                    .ok()?
                    .into_std()
                    .ok()
            })?;
            connected.set_nonblocking(false).unwrap();
            connected.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
            Some(connected)
        })
    }

    /// The datagram needs fragments. A connected socket accepts only a reply from the address that it has asked.
    fn echoes_datagram(self, netns: &Netns) -> bool {
        inside(netns, move || {
            let socket = UdpSocket::bind((self.from, 0)).unwrap();
            socket.set_read_timeout(Some(ATTEMPT_TIMEOUT)).unwrap();
            let sent = socket.connect(self.to).and_then(|()| socket.send(&[7; 2_000]));
            sent.and_then(|_| socket.recv(&mut [0; 4_000])).is_ok_and(|length| length == 2_000)
        })
    }

    fn wait_for_session(self, netns: &Netns) -> TcpStream {
        until_blocking(&format!("TCP {self:?}"), || self.connect(netns).ok_or("none".to_owned()))
    }

    fn wait_for_replies(self, netns: &Netns) {
        self.wait_for_session(netns);
        wait_for(&format!("UDP {self:?}"), || self.echoes_datagram(netns));
        let ping = ["-c1", "-W0.5", "-I", &self.from.to_string(), &self.to.ip().to_string()];
        wait_for(&format!("ping {self:?}"), || {
            netns.command("ping").args(ping).output().unwrap().status.success()
        });
    }
}

fn assert_echoes(mut session: &TcpStream) {
    session.write_all(b"x").unwrap();
    session.read_exact(&mut [0]).unwrap();
}

#[test]
fn only_replies_leave_outside_the_tunnel() {
    let Some((a, b, mut daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = join_office(&a);
    output(&a.netns, "sysctl -w net.ipv4.conf.all.rp_filter=1");
    serve_echo(&a.netns);
    serve_echo(&lan.there);
    let opened = Ends::of_desk().map(|ends| {
        ends.wait_for_replies(&lan.there);
        ends.wait_for_session(&lan.there)
    });
    let own =
        [0, 1].map(|family| Ends::new(SERVER[family], DESK[family]).wait_for_session(&a.netns));
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&OFFICE, &[]), false));
    let ephemeral = inside(&a.netns, || TcpListener::bind("[::]:0").unwrap());
    let port = ephemeral.local_addr().unwrap().port();
    serve_tcp(ephemeral);

    for family in [0, 1] {
        assert_eq!(device(&a.netns, DESK[family]), "cvlan0");
        Ends::of_desk()[family].wait_for_replies(&lan.there);
        assert_echoes(&opened[family]);
        let mut ends = Ends::of_desk()[family];
        ends.to.set_port(port);
        assert_echoes(&ends.wait_for_session(&lan.there));
        // The machine's own connection must not go on unencrypted.
        let mut older = &own[family];
        older.set_read_timeout(Some(ATTEMPT_TIMEOUT)).unwrap();
        assert!(older.write_all(b"x").and_then(|()| older.read_exact(&mut [0])).is_err());
        let bound = Ends::new(SERVER[family], DESK[family]);
        assert!(bound.connect(&a.netns).is_none() && !bound.echoes_datagram(&a.netns), "{bound:?}");
    }
    assert!(
        !output(&a.netns, "nft list ruleset").contains(" ct "),
        "the host now tracks connections"
    );

    // The guard's rules are off, and a restart intervenes.
    change_settings(&daemon_a, r#"{"trusted_interfaces": ["*"]}"#);
    daemon_a.signal("-USR1");
    daemon_a.child.wait().unwrap();
    let daemon_a = a.start();
    Ends::of_desk().iter().for_each(|ends| ends.wait_for_replies(&lan.there));
    opened.iter().for_each(assert_echoes);

    assert_eq!(daemon_a.terminate(), Some(0));
    assert_eq!(
        output(&a.netns, "nft list ruleset; sysctl -n net.ipv4.conf.lan.src_valid_mark"),
        "0\n"
    );
}

#[test]
fn a_neighbour_gets_replies_although_its_lan_has_the_subnets_prefix() {
    let Some((a, b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = join_office(&a);
    lan.others(&["10.5.1.9/24", "fd05:0:0:1::9/64"]);
    serve_echo(&a.netns);
    let absent = b.peer(vec![9; 32], &[]);
    daemon_a.apply_config(routed(&a, &absent, (&["10.5.1.0/24", "fd05:0:0:1::/64"], &[]), false));
    for (neighbour, own) in ["10.5.1.9", "fd05:0:0:1::9"].into_iter().zip(SERVER) {
        assert_eq!(device(&a.netns, neighbour), "cvlan0");
        Ends::new(neighbour, own).wait_for_replies(&lan.there);
    }
}

#[test]
fn a_transparent_proxy_keeps_its_reverse_path_check() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let _lan = join_office(&a);
    let run = |line: &str| output(&a.netns, line);
    run("sysctl -w net.ipv4.conf.lan.rp_filter=1; ip rule add priority 100 fwmark 1 table 100");
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&OFFICE, &[]), false));
    wait_for("the warning", || has_warning(&daemon_a, &["rp_filter=2"]));
    assert_eq!(run("sysctl -n net.ipv4.conf.lan.src_valid_mark"), "0\n");
    run("ip rule delete priority 100");
    wait_for("its end", || !has_warning(&daemon_a, &["rp_filter=2"]));
}

/// An administrator must still get in from the desk.
#[test]
fn tcp_replies_leave_while_the_daemon_cannot_start() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = join_office(&a);
    serve_echo(&a.netns);
    serve_echo(&lan.there);
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&OFFICE, &[]), false));
    daemon_a.kill();
    run_service_block(&a);

    for ends in Ends::of_desk() {
        wait_for(&format!("{ends:?}"), || ends.connect(&lan.there).is_some());
        let error = inside(&a.netns, move || TcpStream::connect((ends.from, PORT))).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::HostUnreachable, "{ends:?}");
        let bound = Ends { from: ends.to.ip(), to: (ends.from, PORT).into() };
        assert!(bound.connect(&a.netns).is_none(), "{bound:?}");
    }
    let _daemon_a = a.start();
    wait_for("the rules are gone", || !output(&a.netns, "ip rule; ip -6 rule").contains("5182:"));
}

/// The office has no usable router, so the tunnel refuses its packets with a reset.
#[test]
fn a_session_survives_a_firewall_reload_beside_a_reject_route() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = join_office(&a);
    serve_echo(&a.netns);
    let mut config = a.config("x.2", Vec::new());
    config.own.as_mut().unwrap().prefixes = crate::list(&OFFICE);
    daemon_a.apply_config(config);
    for ends in Ends::of_desk() {
        let mut session = ends.wait_for_session(&lan.there);
        let refused = || daemon_a.status().drop_counters.iter().map(|it| it.packets).sum::<u64>();
        let before = refused();
        daemon_a.signal("-STOP");
        output(&a.netns, "nft flush ruleset");
        session.write_all(b"x").unwrap();
        daemon_a.signal("-CONT");
        session.read_exact(&mut [0]).unwrap();
        assert!(refused() > before, "no reply has entered the tunnel");
        assert_echoes(&session);
    }
}

#[test]
fn a_containers_published_port_replies_to_the_desk() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = join_office(&a);
    let container = Netns::new("box").unwrap();
    ip(&format!("-n {} link add port type veth peer name eth0 netns {}", a.netns.0, container.0));
    output(
        &a.netns,
        "ip link add docker0 up type bridge; ip link set port master docker0 up
        ip addr add 172.17.0.1/16 dev docker0; ip addr add fd17::1/64 dev docker0 nodad
        sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        nft 'table inet docker { chain ports { type nat hook prerouting priority -100
          iifname lan meta l4proto { tcp, udp } th dport 7000 dnat ip to 172.17.0.2
          iifname lan meta l4proto { tcp, udp } th dport 7000 dnat ip6 to fd17::2; }
          chain out { type nat hook postrouting priority 100; iifname docker0 masquerade; }
          chain calico { type filter hook prerouting priority -300; iifname docker0 meta mark set 0x40000; }; }'",
    );
    output(
        &container,
        "ip link set eth0 up; ip addr add 172.17.0.2/16 dev eth0; ip addr add fd17::2/64 dev eth0 nodad
        ip route add default via 172.17.0.1; ip route add default via fd17::1",
    );
    serve_echo(&container);
    serve_echo(&lan.there);
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&OFFICE, &[]), false));

    for (family, own) in ["172.17.0.2", "fd17::2"].into_iter().enumerate() {
        Ends::of_desk()[family].wait_for_replies(&lan.there);
        let outbound = Ends::new(own, DESK[family]);
        assert!(outbound.connect(&container).is_none() && !outbound.echoes_datagram(&container));
    }
}

/// The host's own NAT gives connections in the tunnel its LAN address, and leads a service's address to the next node.
#[test]
fn translated_connections_keep_their_path() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = join_office(&a);
    output(&a.netns, "ip route add 10.5.2.0/24 via 10.5.1.1; sysctl -w net.ipv4.ip_forward=1");
    lan.others(&["10.5.4.9/32"]);
    let remote = Lan::new(&b.netns);
    remote.join("10.5.6.1/24");
    [&a.netns, &b.netns, &lan.there].into_iter().for_each(serve_echo);
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&OFFICE, &[]), false));
    let listener = inside(&a.netns, || TcpListener::bind(("10.5.1.7", PORT + 1)).unwrap());
    let mut ends = Ends::new("10.5.4.9", "10.5.1.7");
    ends.to.set_port(PORT + 1);
    let mut older = ends.wait_for_session(&lan.there);
    output(
        &a.netns,
        "nft 'table ip own { chain in { type nat hook prerouting priority -100; iifname cvlan0 tcp dport 7000 dnat to 10.5.1.7; }
          chain services { type nat hook output priority -100; ip daddr 10.5.43.1 dnat to 10.5.2.9; }
          chain out { type nat hook postrouting priority 100; oifname cvlan0 masquerade; }; }'",
    );
    wait_for("the rules", || output(&a.netns, "nft list ruleset").contains("ct status dnat"));

    // Tracking has begun in the middle of this session.
    listener.accept().unwrap().0.write_all(b"x").unwrap();
    older.read_exact(&mut [0]).unwrap();

    assert_echoes(&Ends::new("10.5.1.7", "10.5.6.1").wait_for_session(&a.netns));
    assert_echoes(&Ends::new("10.5.6.1", "10.77.0.1").wait_for_session(&b.netns));
    assert_echoes(&Ends::new("0.0.0.0", "10.5.43.1").wait_for_session(&a.netns));
}

/// `b` forwards the packets of another office, and the desk's VLAN is behind `b` too. Both reach the same address of `a`.
#[test]
fn a_routers_lan_address_replies_on_both_paths() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = join_office(&a);
    output(&a.netns, "sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv6.conf.all.forwarding=1");
    serve_echo(&a.netns);
    let remote = Lan::new(&b.netns);
    let routers = ["10.5.6.1", "fd05:0:0:6::1"];
    routers.iter().zip([24, 64]).for_each(|(own, length)| remote.join(&format!("{own}/{length}")));
    let served = ["10.5.1.0/24", "fd05:0:0:1::/64"];
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer_b, (&OFFICE, &served), false));
    daemon_b.apply_config(routed(&b, &peer_a, (&served, &[]), false));

    for family in [0, 1] {
        Ends::of_desk()[family].wait_for_replies(&lan.there);
        let tunneled = Ends::new(routers[family], SERVER[family]);
        wait_for(&format!("{tunneled:?}"), || tunneled.connect(&b.netns).is_some());
    }
}
