//! The choice of the upstream server, and its failures.

use super::*;
use crate::plan::Path;

const EXIT: &str = "192.0.2.8";

fn set_exit(fixture: &Fixture, server: &str) {
    let transport = fixture.network.clone();
    fixture.server.set_exit(Some(Remote { server: port_53(server), transport }));
}

/// The result of a query, and its duration on the simulated clock.
async fn timed(fixture: &mut Fixture, name: &str) -> (String, u128) {
    let started = Instant::now();
    (fixture.ask(ASKED, name).await, started.elapsed().as_millis())
}

#[tokio::test(start_paused = true)]
async fn a_query_fares_as_it_would_at_the_server_that_was_asked() {
    let mut fixture = Fixture::new(Role::Machine, &[]);
    for (server, wanted) in
        [(ASKED, ASKED), (SILENT, "silence"), (REFUSING, "REFUSED"), (CLOSED, "ICMP"), (BIG, "TC")]
    {
        assert_eq!(fixture.ask(server, "www.example.com").await, wanted, "{server}");
        assert_eq!(fixture.queried(), [server]);
    }
    let message = query("www.example.com", Rtype::A);
    assert_eq!(fixture.exchange("2001:db8::9", "2001:db8::53", &message).await, "6.6.6.6");
    // A dynamic update is for the real server.
    let mut update = query("db.office.internal", Rtype::SOA);
    update[2] = 5 << 3;
    assert_eq!(fixture.exchange(OWN, ASKED, &update).await, ASKED);
    assert_eq!(fixture.exchange(OWN, DNS, &update).await, "NOTIMP");
}

#[tokio::test]
async fn tcp_carries_a_large_response_and_a_refusal() {
    let fixture = Fixture::new(Role::Machine, &[]);
    let response = fixture.ask_over_tcp(OWN, BIG, "big.example").await.unwrap();
    assert_eq!(addresses_in(&response).unwrap().len(), BIG_COUNT);
    let refused = fixture.ask_over_tcp(OWN, CLOSED, "big.example").await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test(start_paused = true)]
async fn the_dns_address_forwards_to_resolvers_other_than_itself() {
    let mut fixture = Fixture::new(Role::Machine, &[]);
    assert_eq!(fixture.ask(DNS, "www.example.com").await, RESOLVER);
    fixture.server.set_resolvers(Resolvers::new(Source::At(port_53(DNS))));
    assert_eq!(fixture.ask(DNS, "www.example.com").await, "SERVFAIL");
    assert_eq!(fixture.queried(), [RESOLVER]);
}

#[tokio::test(start_paused = true)]
async fn split_servers_fail_over_and_only_their_domain_fails() {
    let rows = [
        format!("slow.example at {SILENT} 192.0.2.53"),
        format!("stale.example at {FAILING} 192.0.2.53"),
        format!("picky.example at {REFUSING} {CONFUSED} 192.0.2.53"),
        format!("down.example at 192.0.2.101 {CLOSED}"),
        format!("loop.example at {DNS}"),
    ];
    let mut fixture = Fixture::new(Role::Machine, &rows.each_ref().map(String::as_str));
    for (name, wanted, duration_ms) in [
        ("a.slow.example", "192.0.2.53", 2_000),
        ("b.slow.example", "192.0.2.53", 250),
        ("a.stale.example", "192.0.2.53", 0),
        ("a.picky.example", "192.0.2.53", 0),
        ("a.down.example", "SERVFAIL", 2_000),
        ("a.loop.example", "SERVFAIL", 0),
    ] {
        assert_eq!(timed(&mut fixture, name).await, (wanted.into(), duration_ms), "{name}");
    }
    assert!(!fixture.queried().iter().any(|server| [ASKED, RESOLVER, DNS].contains(&&**server)));
    assert_eq!(timed(&mut fixture, "www.example.com").await, (ASKED.into(), 0));
    tokio::time::advance(Duration::from_secs(10)).await;
    assert_eq!(timed(&mut fixture, "c.slow.example").await.1, 2_000);
}

#[tokio::test(start_paused = true)]
async fn the_root_domain_falls_back_to_the_default_server() {
    let mut fixture = Fixture::new(Role::Machine, &[". at 192.0.2.53"]);
    assert_eq!(fixture.ask(ASKED, "www.example.com").await, "192.0.2.53");
    assert_eq!(fixture.ask(ASKED, "db").await, "10.9.0.2");
    assert_eq!(fixture.ask(ASKED, "nas").await, ASKED);
    // The server's own queries, and those of a recursive resolver, go where they were sent.
    let mut message = query("www.example.com", Rtype::A);
    assert_eq!(fixture.exchange("192.0.2.53", ASKED, &message).await, ASKED);
    message[2] = 0;
    assert_eq!(fixture.exchange(OWN, ASKED, &message).await, ASKED);

    let mut fixture = Fixture::new(Role::Machine, &[&format!(". at {SILENT}")]);
    assert_eq!(timed(&mut fixture, "www.example.com").await, (ASKED.into(), 2_000));
    set_exit(&fixture, EXIT);
    assert_eq!(timed(&mut fixture, "www.example.com").await, (EXIT.into(), 250));

    let mut fixture = Fixture::new(Role::Machine, &[&format!(". at {OWN} 192.0.2.53")]);
    assert_eq!(timed(&mut fixture, "www.example.com").await, (ASKED.into(), 0));
}

#[tokio::test(start_paused = true)]
async fn with_an_exit_node_the_local_network_sees_only_local_names() {
    let rows = ["*.corp.example to 2", "lab.example at 192.0.2.53"];
    let mut fixture = Fixture::new(Role::Machine, &rows);
    fixture.server.set_local_names(["Ctl.corp.example.".into(), "relay.lab.example".into()]);
    set_exit(&fixture, EXIT);
    for (to, name, wanted) in [
        (ASKED, "www.example.com", EXIT),
        (DNS, "www.example.com", EXIT),
        (ASKED, "a.lab.example", "192.0.2.53"),
        (ASKED, "a.corp.example", "10.9.0.2"),
        (ASKED, "ctl.corp.example", ASKED),
        (DNS, "relay.lab.example", RESOLVER),
    ] {
        assert_eq!(fixture.ask(to, name).await, wanted, "{name}");
    }
    set_exit(&fixture, SILENT);
    fixture.queried();
    assert_eq!(fixture.ask(ASKED, "www.example.com").await, "SERVFAIL");
    assert_eq!(fixture.queried(), [SILENT]);
}

#[tokio::test(start_paused = true)]
async fn a_peer_learns_nothing_of_this_machines_map() {
    let rows = ["wiki.corp.example to 2", "lab.example at 192.0.2.53", ". at 192.0.2.54"];
    let (mut exit, mut router) =
        (Fixture::new(Role::Exit, &rows), Fixture::new(Role::Machine, &rows));
    for (name, wanted) in [
        ("db.office.internal", "NXDOMAIN"),
        ("db", "NXDOMAIN"),
        ("2.0.9.10.in-addr.arpa", "NXDOMAIN"),
        ("wiki.corp.example", "NXDOMAIN"),
        ("a.lab.example", "NXDOMAIN"),
        ("www.example.com", RESOLVER),
    ] {
        let message = query(name, Rtype::ANY);
        assert_eq!(exit.exchange("10.9.0.3", ASKED, &message).await, wanted, "{name}");
        assert_eq!(router.exchange("10.9.0.3", ASKED, &message).await, ASKED, "{name}");
    }
}

#[tokio::test]
async fn a_gateway_asks_no_split_server_in_the_network_of_its_host() {
    for (server, is_asked) in [
        ("10.9.0.2", true),
        ("192.0.2.53", true),
        ("127.0.0.1", false),
        ("::ffff:127.0.0.1", false),
        ("0.0.0.0", false),
        ("192.168.1.1", false),
        (OWN, false),
    ] {
        let fixture = Fixture::new(Role::Gateway, &[&format!("corp.example at {server}")]);
        fixture.server.set_tunnel_routes(|server| server == ip("10.9.0.2"));
        // Only the plan is built: no query is sent.
        let (flow, message) = (udp_flow("10.9.0.3", port_53(DNS)), query("corp.example", Rtype::A));
        let Decision::Forward(plan) = fixture.decide(flow, &message) else { panic!() };
        assert_eq!(plan.0.len(), usize::from(is_asked), "{server}");
    }
}

#[tokio::test]
async fn an_exit_node_replaces_a_local_root_server_but_not_an_authoritative_one() {
    let fixture = Fixture::new(Role::Machine, &[". at 192.168.1.1"]);
    fixture.server.set_tunnel_routes(|_| false);
    set_exit(&fixture, EXIT);
    for (asked, flags, wanted) in [(ASKED, 1, EXIT), (ASKED, 0, ASKED), ("192.168.1.1", 0, EXIT)] {
        let mut message = query("www.example.com", Rtype::A);
        message[2] = flags;
        let decision = fixture.decide(udp_flow(OWN, port_53(asked)), &message);
        let Decision::Forward(Plan(attempts)) = decision else { panic!() };
        let [attempt] = attempts.as_slice() else { panic!("{asked} {flags}") };
        assert!(attempt.server == port_53(wanted) && matches!(attempt.path, Path::Transport(..)));
    }
}

fn with_public_zone(role: Role) -> Fixture {
    let rows = ["vpn.example to 2", "*.apps.vpn.example to 2", "myvpn.example to 2"];
    let fixture = Fixture::new(role, &rows);
    let map = fixture.server.network_map();
    let mut own = map.read().own().unwrap().clone();
    own.public_zone = Some("vpn.example".into());
    map.apply_delta(Some(&own), &[], &[]);
    fixture
}

#[tokio::test(start_paused = true)]
async fn records_in_the_public_zone_answer_only_for_addresses() {
    let mut fixture = with_public_zone(Role::Machine);
    for (server, name, qtype, wanted) in [
        (ASKED, "vpn.example", Rtype::A, "10.9.0.2"),
        (ASKED, "a.apps.vpn.example", Rtype::AAAA, "fd09::2"),
        (ASKED, "VPN.example", Rtype::SOA, ASKED),
        (ASKED, "vpn.example", Rtype::NS, ASKED),
        (ASKED, "_acme-challenge.apps.vpn.example", Rtype::TXT, ASKED),
        (DNS, "_acme-challenge.apps.vpn.example", Rtype::TXT, RESOLVER),
        (ASKED, "myvpn.example", Rtype::TXT, "NODATA"),
        (ASKED, "db.office.internal", Rtype::TXT, "NODATA"),
        (DENYING, "a.apps.vpn.example", Rtype::HTTPS, "NODATA"),
        (DENYING, "other.vpn.example", Rtype::HTTPS, "NXDOMAIN"),
    ] {
        let found = fixture.exchange(OWN, server, &query(name, qtype)).await;
        assert_eq!(found, wanted, "{name} {qtype} at {server}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_exit_node_withholds_only_the_addresses_in_the_public_zone() {
    let mut fixture = with_public_zone(Role::Exit);
    for (qtype, wanted) in [(Rtype::A, "NXDOMAIN"), (Rtype::TXT, RESOLVER)] {
        let message = query("_acme-challenge.apps.vpn.example", qtype);
        assert_eq!(fixture.exchange("10.9.0.3", DNS, &message).await, wanted);
    }
}
