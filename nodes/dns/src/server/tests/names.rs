//! The names that the server answers itself.

use super::*;
use crate::ResolveError;
use crate::names::{Lookup, View};

const ROWS: [&str; 16] = [
    "wiki.office.internal to 2",
    "db.office.internal to 3",
    "me.office.internal to 1",
    "printer.office.internal to 192.168.1.40",
    "*.apps.office.internal to 3 4-",
    "old.apps.office.internal to 3- 4-",
    "a.b.apps.office.internal to 2",
    "*.db.office.internal to 4",
    "lost.office.internal to 9",
    "spare.office.internal to 9 4-",
    "wiki.corp.example to 2",
    "lost.example to 9",
    "a.lost.example to 2",
    "*.dev.corp.example to 3",
    "corp.example at 192.0.2.53",
    "lab.corp.example at 192.0.2.54",
];

#[tokio::test(start_paused = true)]
async fn names_resolve_in_order() {
    let mut fixture = Fixture::new(Role::Machine, &ROWS);
    for (name, wanted) in [
        // A node wins over a record.
        ("db.office.internal", "10.9.0.2"),
        ("WIKI.Office.acme.internal", "10.9.0.2"),
        ("me.office.internal", OWN),
        ("printer.office.internal", "192.168.1.40"),
        // Online targets, or else all that are in the map.
        ("x.apps.office.internal", "10.9.0.3"),
        ("old.apps.office.internal", "10.9.0.3 10.9.0.4"),
        ("spare.office.internal", "10.9.0.4"),
        ("lost.office.internal", "NXDOMAIN"),
        // A wildcard covers any depth, but not its parent, nor a name that exists, nor those below it.
        ("y.x.apps.office.acme.internal", "10.9.0.3"),
        ("x.db.office.internal", "10.9.0.4"),
        ("apps.office.internal", "NODATA"),
        ("b.apps.office.internal", "NODATA"),
        ("c.b.apps.office.internal", "NXDOMAIN"),
        ("x.old.apps.office.internal", "NXDOMAIN"),
        ("none.office.internal", "NXDOMAIN"),
        // Short names: nodes and exact records only.
        ("db", "10.9.0.2"),
        ("Wiki", "10.9.0.2"),
        ("lost", ASKED),
        ("apps", ASKED),
        // Outside the zones, a record hides only itself.
        ("wiki.corp.example", "10.9.0.2"),
        ("x.dev.corp.example", "10.9.0.3"),
        ("dev.corp.example", "192.0.2.53"),
        ("corp.example", "192.0.2.53"),
        ("x.lab.corp.example", "192.0.2.54"),
        ("lost.example", "NODATA"),
        ("xcorp.example", ASKED),
        ("example", ASKED),
        ("db\\.office.internal", ASKED),
        ("use-application-dns.net", "NXDOMAIN"),
    ] {
        assert_eq!(fixture.ask(ASKED, name).await, wanted, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_name_does_not_hide_a_top_level_domain() {
    let mut fixture = Fixture::new(Role::Machine, &[]);
    let mut iterative = query("db", Rtype::A);
    iterative[2] = 0;
    for (message, wanted) in [
        (query("db", Rtype::AAAA), "fd09::2"),
        (query("db", Rtype::MX), "NODATA"),
        (query("db", Rtype::DS), ASKED),
        (query("db", Rtype::NS), ASKED),
        (iterative, ASKED),
    ] {
        assert_eq!(fixture.exchange(OWN, ASKED, &message).await, wanted);
    }
}

#[tokio::test]
async fn a_hidden_node_is_like_a_deleted_one() {
    let rows = ["*.office.internal to 3", "wiki.office.internal to 2", "both.example to 2 4-"];
    let fixture = Fixture::new(Role::Gateway, &rows);
    let (map, is_hidden) = (fixture.server.network_map().read(), |it| it == ip("10.9.0.2"));
    let view = View::new(&map, &is_hidden);
    assert_eq!(view.find("db.office.internal", Rtype::A), Lookup::Addresses(vec![ip("10.9.0.3")]));
    assert_eq!(view.find("wiki.office.internal", Rtype::A), Lookup::NxDomain);
    assert_eq!(view.find("both.example", Rtype::A), Lookup::Addresses(vec![ip("10.9.0.4")]));
    assert_eq!((view.find_short("db"), view.find_short("wiki")), (None, None));
}

#[tokio::test(start_paused = true)]
async fn a_large_answer_respects_the_advertised_size() {
    let addresses: Vec<String> = (1..=32).map(|n| format!("2001:db8::{n}")).collect();
    let row = format!("many.office.internal to {}", addresses.join(" "));
    let mut fixture = Fixture::new(Role::Machine, &[&row]);
    let plain = query("many.office.internal", Rtype::AAAA);
    assert_eq!(fixture.exchange(OWN, DNS, &plain).await, "TC");
    for (size, wanted) in [(0_u16, "TC".into()), (900, "TC".into()), (1_232, addresses.join(" "))] {
        let mut message = [&plain[..], &[0, 0, 41], &size.to_be_bytes(), &[0; 6]].concat();
        message[11] = 1;
        assert_eq!(fixture.exchange(OWN, DNS, &message).await, wanted, "{size}");
    }
}

#[tokio::test]
async fn own_names_resolve_over_tcp_at_any_address() {
    let fixture = Fixture::new(Role::Machine, &[]);
    for (from, to) in [(OWN, DNS), ("172.17.0.2", ASKED), ("2001:db8::9", "2001:db8::53")] {
        let response = fixture.ask_over_tcp(from, to, "db.office.internal").await.unwrap();
        assert_eq!(describe(&response), "10.9.0.2", "{to}");
    }
}

#[tokio::test(start_paused = true)]
async fn hosts_resolve_for_the_proxy() {
    let rows = [&ROWS[..], &["down.example at 192.0.2.100"]].concat();
    let Fixture { server, .. } = Fixture::new(Role::Machine, &rows);
    let found = |texts: &[&str]| Ok(Some(texts.iter().map(|text| ip(text)).collect()));
    for (name, wanted) in [
        ("Wiki.office.internal.", found(&["10.9.0.2", "fd09::2"])),
        ("k3", found(&["10.9.0.3"])),
        // The simulated server answers both queries with an A record.
        ("x.corp.example", found(&["192.0.2.53"; 2])),
        ("none.office.internal", Err(ResolveError::NotFound)),
        ("x.down.example", Err(ResolveError::Failed)),
        ("www.example.com", Ok(None)),
        ("localhost", Ok(None)),
    ] {
        assert_eq!(server.resolve_host(name).await, wanted, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_cannot_take_a_name_that_hosts_trust() {
    let mut fixture = Fixture::new(Role::Machine, &[]);
    for name in ["wpad", "isatap", "localhost"] {
        let ipv4 = "10.9.0.3".into();
        let peer = v1::Peer { node_id: id(3), name: name.into(), ipv4, ..v1::Peer::default() };
        fixture.server.network_map().apply_delta(None, &[peer], &[]);
        assert_eq!(fixture.ask(ASKED, name).await, ASKED);
        assert_eq!(fixture.ask(ASKED, &format!("{name}.office.internal")).await, "NXDOMAIN");
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_forwards_no_short_name_and_hides_nodes_from_other_hosts() {
    let mut fixture = Fixture::new(Role::Gateway, &[". at 192.0.2.53"]);
    let (unknown, db) = (query("nas", Rtype::A), query("db.office.internal", Rtype::A));
    assert_eq!(fixture.exchange("10.9.0.3", DNS, &unknown).await, "NXDOMAIN");
    assert_eq!(fixture.exchange("192.168.9.9", DNS, &db).await, "10.9.0.2");
    let filter = Filter::new(Default::default(), None, [], Arc::default());
    fixture.server.set_filter(Some(Arc::new(filter)));
    assert_eq!(fixture.exchange("192.168.9.9", DNS, &db).await, "NXDOMAIN");
}

#[tokio::test(start_paused = true)]
async fn an_unusual_query_takes_no_private_name_to_the_local_network() {
    let mut fixture = Fixture::new(Role::Machine, &ROWS);
    for (name, servers) in [
        ("db.office.internal", &[][..]),
        ("x.corp.example", &["192.0.2.53"]),
        ("example.com", &[ASKED]),
    ] {
        let plain = query(name, Rtype::A);
        let with_class = |class| [&plain[..plain.len() - 1], &[class]].concat();
        let mut edns_1 = [&plain[..], &[0, 0, 41, 4, 0, 0, 1, 0, 0, 0, 0]].concat();
        edns_1[11] = 1;
        for message in [with_class(255), with_class(3), edns_1] {
            assert_ne!(fixture.exchange(OWN, ASKED, &message).await, "silence");
            assert_eq!(fixture.queried(), servers, "{message:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_ancestor_of_the_zones_exists() {
    let mut fixture = Fixture::new(Role::Machine, &[]);
    for (server, name, wanted) in [
        (DENYING, "acme.internal", "NODATA"),
        (DENYING, "me.internal", "NXDOMAIN"),
        (ASKED, "acme.internal", ASKED),
    ] {
        assert_eq!(fixture.ask(server, name).await, wanted, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_network_with_its_own_service_names_gets_no_short_names() {
    let mut fixture = Fixture::new(Role::Machine, &[]);
    fixture.server.set_full_name_clients(vec!["172.18.0.0/16".parse().unwrap()]);
    for (client, name, wanted) in [
        ("172.18.0.2", "db", ASKED),
        ("172.18.0.2", "db.office.internal", "10.9.0.2"),
        ("172.17.0.2", "db", "10.9.0.2"),
    ] {
        assert_eq!(fixture.exchange(client, ASKED, &query(name, Rtype::A)).await, wanted);
    }
}
