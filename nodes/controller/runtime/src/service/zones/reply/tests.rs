//! The name server's responses, and seeded garbage.

use super::*;
use cvlan_core::Actor;
use cvlan_core::rng::Rng;
use cvlan_core::testing::dns::{challenge, digest, record, set_zone, world};
use cvlan_core::testing::{World, node};
use domain::base::iana::Rcode;

const CHALLENGE: &str = "_acme-challenge.wiki.tls.example.net";

fn with_challenges(count: u64) -> World {
    let mut w = world();
    w.ok(set_zone(1, "tls.example.net"));
    w.ok(record(1, "wiki.tls.example.net", "web"));
    for value in 0..count {
        let command = challenge([1; 32], "wiki.tls.example.net", value);
        w.when(Actor::Node(node(1), "web".into()), command).unwrap();
    }
    w
}

fn query(name: &str, qtype: Rtype, edns_version: Option<u8>) -> Vec<u8> {
    let mut query = MessageBuilder::from_target(Array::<512>::new()).unwrap().question();
    query.header_mut().set_rd(true);
    query.push((name.parse::<OwnedName>().unwrap(), qtype)).unwrap();
    let mut query = query.additional();
    if let Some(version) = edns_version {
        let added = query.opt(|opt| {
            opt.set_udp_payload_size(4096);
            opt.set_version(version);
            Ok(())
        });
        added.unwrap();
    }
    query.as_slice().to_vec()
}

fn ask(w: &World, query: &[u8], size_max: usize) -> Option<Message<Vec<u8>>> {
    let checks = &CheckChallenges::default();
    let confirmed = Confirmed { state: &w.state, checks, now_ms: w.now_ms };
    respond(query, Some(confirmed), size_max).map(|bytes| Message::from_octets(bytes).unwrap())
}

#[test]
fn each_query_gets_its_code_and_its_sections() {
    let w = with_challenges(2);
    for (name, qtype, rcode, answers, authorities) in [
        ("tls.example.net", Rtype::SOA, Rcode::NOERROR, 1, 0),
        ("TLS.Example.NET", Rtype::NS, Rcode::NOERROR, 1, 0),
        ("tls.example.net", Rtype::CAA, Rcode::NOERROR, 0, 1),
        (CHALLENGE, Rtype::TXT, Rcode::NOERROR, 2, 0),
        ("_ACME-challenge.Wiki.tls.example.net", Rtype::TXT, Rcode::NOERROR, 2, 0),
        (CHALLENGE, Rtype::A, Rcode::NOERROR, 0, 1),
        ("wiki.tls.example.net", Rtype::A, Rcode::NOERROR, 0, 1),
        ("wiki.tls.example.net", Rtype::ANY, Rcode::NOERROR, 0, 1),
        ("wiki.tls.example.net", Rtype::NS, Rcode::NOERROR, 0, 1),
        (r"_acme-challenge\.wiki.tls.example.net", Rtype::TXT, Rcode::NOERROR, 0, 1),
        ("tls.example.net", Rtype::AXFR, Rcode::REFUSED, 0, 0),
        ("example.net", Rtype::NS, Rcode::REFUSED, 0, 0),
        ("xtls.example.net", Rtype::A, Rcode::REFUSED, 0, 0),
        ("web.net.internal", Rtype::A, Rcode::REFUSED, 0, 0),
    ] {
        let query = query(name, qtype, None);
        let response = ask(&w, &query, UDP_RESPONSE_MAX).unwrap();
        let counts = response.header_counts();
        let found = (response.header().rcode(), counts.ancount(), counts.nscount());
        assert_eq!(found, (rcode, answers, authorities), "{name} {qtype}");
        assert_eq!(response.header().aa(), rcode == Rcode::NOERROR, "{name} {qtype}");
        assert!(!response.header().ra() && counts.arcount() == 0, "{name} {qtype}");
        assert_eq!(
            response.as_slice()[12..query.len()],
            query[12..],
            "the question keeps its case"
        );
    }
}

#[test]
fn a_name_with_a_record_looks_like_one_without() {
    let w = with_challenges(0);
    for qtype in [Rtype::A, Rtype::AAAA, Rtype::TXT, Rtype::ANY] {
        for prefix in ["", "_acme-challenge."] {
            let [existing, missing] = ["wiki", "wika"].map(|label| {
                let query = query(&format!("{prefix}{label}.tls.example.net"), qtype, None);
                let response = ask(&w, &query, UDP_RESPONSE_MAX).unwrap().into_octets();
                [&response[..12], &response[query.len()..]].concat()
            });
            assert_eq!(existing, missing, "{prefix} {qtype}");
        }
    }
}

#[test]
fn a_long_answer_needs_tcp() {
    let w = with_challenges(16);
    let query = query(CHALLENGE, Rtype::TXT, Some(0));
    let udp = ask(&w, &query, UDP_RESPONSE_MAX).unwrap();
    assert!(udp.header().tc() && udp.as_slice().len() == query.len());

    let tcp = ask(&w, &query, TCP_RESPONSE_MAX).unwrap();
    assert!(!tcp.header().tc() && tcp.header_counts().ancount() == 16);
    assert!(String::from_utf8_lossy(tcp.as_slice()).contains(&digest(15)));
}

#[test]
fn an_unconfirmed_state_and_a_later_edns_version_get_errors() {
    let response = respond(&query(CHALLENGE, Rtype::TXT, None), None, UDP_RESPONSE_MAX).unwrap();
    assert_eq!(Message::from_octets(response).unwrap().header().rcode(), Rcode::SERVFAIL);

    let response =
        ask(&with_challenges(1), &query(CHALLENGE, Rtype::TXT, Some(1)), UDP_RESPONSE_MAX);
    assert_eq!(response.unwrap().for_slice().opt_rcode(), OptRcode::BADVERS);
}

#[test]
fn the_text_of_another_protocol_gets_no_response() {
    let w = with_challenges(0);
    for text in ["Sat Jan  2 04:00:00 2027", "\0\x05\0\x04Illegal TFTP operation\0"] {
        assert!(ask(&w, text.as_bytes(), UDP_RESPONSE_MAX).is_none(), "{text:?}");
    }
    let without_question = ask(&w, &[0; 12], UDP_RESPONSE_MAX).unwrap();
    assert_eq!(without_question.header().rcode(), Rcode::FORMERR);
}

#[test]
fn garbage_gets_at_most_a_short_response_that_causes_no_other() {
    let w = with_challenges(8);
    let mut rng = Rng(1);
    let mut answered = 0;
    for round in 0..20_000 {
        let mut message = query(CHALLENGE, Rtype::TXT, rng.one_in(2).then_some(0));
        for _ in 0..=rng.below(4) {
            let at = rng.below(message.len() as u64) as usize;
            match rng.below(8) {
                0 => message.truncate(at + 1),
                1 => message.extend_from_within(at..),
                2 => message[at] = 0xc0,
                _ => message[at] = rng.below(256) as u8,
            }
        }
        let Some(response) = ask(&w, &message, UDP_RESPONSE_MAX) else { continue };
        answered += 1;
        assert!(response.as_slice().len() <= UDP_RESPONSE_MAX, "round {round}");
        assert!(response.header().rcode() != Rcode::NXDOMAIN, "round {round}");
        assert!(ask(&w, response.as_slice(), UDP_RESPONSE_MAX).is_none(), "round {round}");
    }
    assert!(answered > 5_000, "{answered}");
}
