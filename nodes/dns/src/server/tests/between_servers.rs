//! The messages that a name server addresses to another one.

use super::*;
use crate::transport::is_response;

const SPLIT: &str = "192.168.1.53";
/// A server of the local network that no split DNS domain lists.
const HIDDEN: &str = "192.168.1.99";
const EXIT: &str = "192.0.2.8";
const ROWS: [&str; 3] =
    ["corp.example at 192.168.1.53", "corp.example to 2", "lab.example at 192.168.1.53"];

/// The third byte of a header: the opcode and RD.
const ITERATIVE: u8 = 0;
const RECURSIVE: u8 = 1;
const NOTIFY: u8 = 4 << 3;
const UPDATE: u8 = 5 << 3;

fn message(flags: u8, name: &str, qtype: Rtype) -> Vec<u8> {
    let mut message = query(name, qtype);
    message[2] = flags;
    message
}

/// The messages that keep a zone current.
fn maintenance(zone: &str) -> [Vec<u8>; 6] {
    // The root as the key's name, TSIG, ANY, a TTL of 0 and no data.
    let signature = vec![0, 0, 250, 0, 255, 0, 0, 0, 0, 0, 0];
    let mut signed = [message(RECURSIVE, zone, Rtype::A), signature].concat();
    signed[11] = 1;
    [
        message(ITERATIVE, zone, Rtype::SOA),
        message(RECURSIVE, zone, Rtype::AXFR),
        message(ITERATIVE, zone, Rtype::IXFR),
        message(NOTIFY, zone, Rtype::SOA),
        message(UPDATE, zone, Rtype::SOA),
        signed,
    ]
}

/// The servers of the plan, or this server's own answer.
fn outcome(fixture: &Fixture, asked: &str, message: &[u8]) -> String {
    match fixture.decide(udp_flow(OWN, port_53(asked)), message) {
        Decision::Answer(response) => describe(&response),
        Decision::Forward(Plan(attempts)) => {
            Vec::from_iter(attempts.iter().map(|it| it.server.ip().to_string())).join(" ")
        }
        Decision::Ignore => "silence".into(),
    }
}

#[tokio::test]
async fn zone_maintenance_reaches_the_server_that_was_asked() {
    let fixture = Fixture::new(Role::Machine, &ROWS);
    for zone in ["corp.example", "lab.example", "office.internal", "0.9.10.in-addr.arpa"] {
        for message in maintenance(zone) {
            for asked in [HIDDEN, "2001:db8::53"] {
                assert_eq!(outcome(&fixture, asked, &message), asked, "{zone}: {message:?}");
            }
        }
    }
}

#[tokio::test]
async fn an_iterative_query_reaches_every_server_that_may_know_the_name() {
    let fixture = Fixture::new(Role::Machine, &ROWS);
    for (asked, flags, name, wanted) in [
        (HIDDEN, ITERATIVE, "corp.example", HIDDEN),
        (HIDDEN, ITERATIVE, "a.lab.example", HIDDEN),
        (HIDDEN, ITERATIVE, "db.office.internal", "10.9.0.2"),
        (HIDDEN, ITERATIVE, "9.0.9.10.in-addr.arpa", "NXDOMAIN"),
        (HIDDEN, ITERATIVE, "use-application-dns.net", "NXDOMAIN"),
        (ASKED, ITERATIVE, "other.example", ASKED),
        (ASKED, ITERATIVE, "corp.example", "10.9.0.2"),
        (ASKED, ITERATIVE, "a.lab.example", SPLIT),
        (HIDDEN, RECURSIVE, "corp.example", "10.9.0.2"),
        (HIDDEN, RECURSIVE, "a.lab.example", SPLIT),
        (DNS, ITERATIVE, "corp.example", "10.9.0.2"),
        (DNS, ITERATIVE, "a.lab.example", SPLIT),
    ] {
        let found = outcome(&fixture, asked, &message(flags, name, Rtype::A));
        assert_eq!(found, wanted, "{name} at {asked}, flags {flags}");
    }
}

#[tokio::test]
async fn with_an_exit_node_a_local_server_gets_only_its_own_domains() {
    let fixture = Fixture::new(Role::Machine, &ROWS);
    fixture.server.set_tunnel_routes(|_| false);
    let transport = fixture.network.clone();
    fixture.server.set_exit(Some(Remote { server: port_53(EXIT), transport }));
    for (asked, zone, for_maintenance, for_iterative) in [
        (SPLIT, "corp.example", SPLIT, SPLIT),
        (ASKED, "other.example", ASKED, ASKED),
        (HIDDEN, "lab.example", "REFUSED", SPLIT),
        (SPLIT, "other.example", "REFUSED", EXIT),
    ] {
        for message in maintenance(zone) {
            assert_eq!(outcome(&fixture, asked, &message), for_maintenance, "{message:?}");
        }
        let iterative = message(ITERATIVE, zone, Rtype::A);
        assert_eq!(outcome(&fixture, asked, &iterative), for_iterative, "{zone} at {asked}");
    }
}

#[test]
fn only_the_response_to_an_update_may_be_a_bare_header() {
    for (flags, wanted) in [(UPDATE, true), (RECURSIVE, false)] {
        let header = [0, 0, 0x80 | flags, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(is_response(&header, &message(flags, "corp.example", Rtype::SOA)), wanted);
    }
}
