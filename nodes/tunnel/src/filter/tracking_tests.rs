//! Connection tracking: initiators, timeouts, eviction, fragments, ICMP errors, drop reports and the saved table.

use super::tests::{ACK, CI, DB, ME, SYN, filter, icmp, ipv4, member, passes, rule, tcp, udp};
use super::*;

const FIN: u8 = 0x01;
const RST: u8 = 0x04;
const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
/// A host behind the routers `CI` and `DB`.
const PRINTER: [u8; 4] = [192, 168, 1, 77];

type End = ([u8; 4], u16);

/// Each step is a name, a packet, and whether it passes.
#[track_caller]
fn check(filter: &Filter, now_ms: u64, steps: &[(&str, Vec<u8>, bool)]) {
    for (what, packet, expected) in steps {
        assert_eq!(passes(filter, packet, now_ms), *expected, "{what}, at {now_ms} ms");
    }
}

#[track_caller]
fn connect(filter: &Filter, from: End, to: End, now_ms: u64) {
    for packet in [tcp(from, to, SYN), tcp(to, from, SYN | ACK), tcp(from, to, ACK)] {
        assert!(passes(filter, &packet, now_ms), "{from:?} to {to:?}");
    }
}

/// Whether data passes from `a` to `b`, and from `b` to `a`.
fn passes_data(filter: &Filter, a: End, b: End, now_ms: u64) -> [bool; 2] {
    [tcp(a, b, ACK), tcp(b, a, ACK)].map(|packet| passes(filter, &packet, now_ms))
}

/// Everything is allowed between `ME` and `CI`, except for a deny from `CI`. Only an entry lets TCP
/// data pass then.
fn deny_inbound(memory: &Arc<FilterMemory>) -> Filter {
    let rules =
        [rule(1, "allow all", ME, CI), rule(2, "allow all", CI, ME), rule(3, "deny all", CI, ME)];
    filter(&rules, memory)
}

fn unrestricted() -> (Filter, Arc<FilterMemory>) {
    let memory = Arc::<FilterMemory>::default();
    (Filter::without_rules(memory.clone()), memory)
}

fn echo(from: [u8; 4], to: [u8; 4], kind: u8, id: u8) -> Vec<u8> {
    ipv4(from, to, 1, &[kind, 0, 0, 0, 0, id, 0, 1])
}

/// `offset` is in units of 8 bytes.
fn fragment(mut packet: Vec<u8>, id: u8, offset: u8) -> Vec<u8> {
    (packet[5], packet[6], packet[7]) = (id, 0x20, offset);
    packet
}

#[test]
fn the_first_deny_ends_connections_by_their_initiator_whatever_the_ports() {
    for (source, target) in [(900, 2_049), (40_000, 50_000), (22, 40_000), (40_000, 22)] {
        let (before, memory) = unrestricted();
        let (inbound, outbound) = (((CI, source), (ME, target)), ((ME, source), (CI, target)));
        connect(&before, inbound.0, inbound.1, 1);
        connect(&before, outbound.0, outbound.1, 1);
        let after = deny_inbound(&memory);
        for now_ms in [2, 7 * DAY_MS] {
            assert_eq!(passes_data(&after, inbound.0, inbound.1, now_ms), [false; 2], "{source}");
            assert_eq!(passes_data(&after, outbound.0, outbound.1, now_ms), [true; 2], "{source}");
        }
        let dropped = after.report(7 * DAY_MS).dropped;
        assert!(dropped.iter().all(|dropped| dropped.port == Port::Tcp(target)), "{dropped:?}");
    }
}

#[test]
fn a_denied_initiator_cannot_become_the_responder() {
    let (before, memory) = unrestricted();
    let (client, server) = ((CI, 900), (ME, 2_049));
    connect(&before, client, server, 1);
    let after = deny_inbound(&memory);
    check(
        &after,
        2,
        &[
            ("a new SYN", tcp(client, server, SYN), false),
            ("a SYN+ACK", tcp(client, server, SYN | ACK), false),
            ("a reset", tcp(client, server, RST), false),
            ("data", tcp(client, server, ACK), false),
            ("a SYN+ACK without an entry", tcp((CI, 901), server, SYN | ACK), false),
            ("the server opens the same 5-tuple", tcp(server, client, SYN), true),
            ("old data after that SYN", tcp(client, server, ACK), false),
            ("the handshake swaps the roles", tcp(client, server, SYN | ACK), true),
        ],
    );
    assert_eq!(passes_data(&after, client, server, DAY_MS), [true; 2]);
    assert_eq!(after.report(DAY_MS).tracked, 1);
}

#[test]
fn a_simultaneous_open_needs_a_rule_for_each_syn() {
    let (a, b) = ((ME, 5_000), (CI, 6_000));
    let both = [rule(1, "allow tcp/6000", ME, CI), rule(2, "allow tcp/5000", CI, ME)];
    for (rules, is_allowed) in [(&both[..], true), (&both[..1], false)] {
        let filter = filter(rules, &Arc::default());
        check(
            &filter,
            1,
            &[
                ("the first SYN", tcp(a, b, SYN), true),
                ("the crossing SYN", tcp(b, a, SYN), is_allowed),
                ("a SYN+ACK", tcp(a, b, SYN | ACK), true),
                ("the other SYN+ACK", tcp(b, a, SYN | ACK), true),
            ],
        );
        assert_eq!(filter.report(DAY_MS).tracked, 1, "established");
    }
}

#[test]
fn a_picked_up_connection_has_no_initiator() {
    let memory = Arc::default();
    let (client, server) = ((ME, 40_000), (CI, 22));
    let allowed = filter(&[rule(1, "allow all", ME, CI)], &memory);
    assert!(passes(&allowed, &tcp(server, client, RST), 1));
    assert_eq!(allowed.report(1).tracked, 0, "a reset starts no entry");
    assert_eq!(passes_data(&allowed, server, client, 1), [true; 2]);
    assert_eq!(passes_data(&allowed, client, (DB, 22), 1), [false; 2]);
    let denied = deny_inbound(&memory);
    assert_eq!(passes_data(&denied, client, server, 2), [false; 2]);
    connect(&denied, client, server, 3);
}

#[test]
fn entries_expire_by_their_tcp_state() {
    let (a, b) = ((ME, 40_000), (CI, 22));
    let handshake = [tcp(a, b, SYN), tcp(b, a, SYN | ACK), tcp(a, b, ACK)];
    let then = |more: &[Vec<u8>]| [&handshake[..], more].concat();
    let reset = tcp(b, a, RST);
    for (what, packets, timeout_ms) in [
        ("a SYN", handshake[..1].to_vec(), 2 * MINUTE_MS),
        ("half-open", handshake[..2].to_vec(), 2 * MINUTE_MS),
        ("established", then(&[]), 30 * DAY_MS),
        ("a duplicate SYN", then(&handshake[..1]), 30 * DAY_MS),
        ("half-closed", then(&[tcp(a, b, FIN | ACK)]), 60 * MINUTE_MS),
        ("closed", then(&[tcp(a, b, FIN | ACK), tcp(b, a, FIN | ACK)]), MINUTE_MS),
        ("reset", then(std::slice::from_ref(&reset)), MINUTE_MS),
        (
            "reopened in one second",
            then(&[std::slice::from_ref(&reset), &handshake[..]].concat()),
            30 * DAY_MS,
        ),
    ] {
        for (now_ms, is_tracked) in [(timeout_ms - 1, true), (timeout_ms, false)] {
            let filter = deny_inbound(&Arc::default());
            assert!(packets.iter().all(|packet| passes(&filter, packet, 0)), "{what}");
            assert_eq!(passes(&filter, &tcp(b, a, ACK), now_ms), is_tracked, "{what}");
            assert_eq!(filter.report(now_ms).tracked, u64::from(is_tracked), "{what}");
        }
    }
}

#[test]
fn a_connection_survives_a_reset_that_its_receiver_ignores() {
    let filter = deny_inbound(&Arc::default());
    let (client, server) = ((ME, 40_000), (CI, 22));
    connect(&filter, client, server, 1);
    assert!(passes(&filter, &tcp(server, client, RST), 2));
    for now_ms in [2_000, DAY_MS] {
        assert_eq!(passes_data(&filter, client, server, now_ms), [true; 2], "at {now_ms} ms");
    }
}

#[test]
fn a_deny_ends_a_stream_whose_reply_came_first_after_a_lost_table() {
    let (before, memory) = unrestricted();
    memory.expect_midstream(0);
    let stream = |port| [udp((ME, port), (CI, 40_000)), udp((CI, 40_000), (ME, port))];
    let tunnel = [ipv4(ME, CI, 47, &[0; 8]), ipv4(CI, ME, 47, &[0; 8])];
    let flows = [(stream(443), 1, false), (tunnel, 1, false), (stream(444), MINUTE_MS, true)];
    for (packets, now_ms, _) in &flows {
        assert!(packets.iter().all(|packet| passes(&before, packet, *now_ms)));
    }
    let after = deny_inbound(&memory);
    for (packets, _, survives) in flows {
        assert_eq!(packets.map(|packet| passes(&after, &packet, MINUTE_MS)), [survives; 2]);
    }
}

#[test]
fn fragments_do_not_evict_flows() {
    let filter =
        filter(&[rule(1, "allow udp", ME, CI)], &Arc::new(FilterMemory::with_capacity(64)));
    assert!(passes(&filter, &udp((ME, 9), (CI, 53)), 0));
    for id in 1..=200 {
        let datagram = fragment(udp((ME, 9), (CI, 4_789)), id, 0);
        assert!(passes(&filter, &datagram, u64::from(id) * 10));
    }
    assert!(passes(&filter, &udp((CI, 53), (ME, 9)), 2_000));
}

#[test]
fn a_one_way_rule_is_one_way_for_every_protocol() {
    let filter = filter(&[rule(1, "allow all", ME, CI)], &Arc::default());
    for protocol in [4, 33, 47, 50, 132] {
        let (out, back) = (ipv4(ME, CI, protocol, &[0; 8]), ipv4(CI, ME, protocol, &[0; 8]));
        check(
            &filter,
            1,
            &[
                ("the wrong end starts", back.clone(), false),
                ("the right end starts", out, true),
                ("a reply", back.clone(), true),
            ],
        );
        assert!(!passes(&filter, &back, 1 + 3 * MINUTE_MS), "protocol {protocol} has expired");
    }
    check(
        &filter,
        1,
        &[
            ("a reply without a request", echo(CI, ME, 0, 5), false),
            ("a request", echo(ME, CI, 8, 5), true),
            ("its reply", echo(CI, ME, 0, 5), true),
            ("another identifier", echo(CI, ME, 0, 6), false),
            ("a request with that identifier", echo(CI, ME, 8, 5), false),
            ("a reply by the requester", echo(ME, CI, 0, 5), false),
            ("a redirect", icmp(CI, ME, 5, &[]), false),
        ],
    );
}

#[test]
fn later_fragments_need_their_first_fragment() {
    let filter = filter(&[rule(1, "allow udp/53", ME, CI)], &Arc::default());
    let (query, reply) = (udp((ME, 9), (CI, 53)), udp((CI, 53), (ME, 9)));
    let denied = udp((CI, 40_000), (ME, 69));
    check(
        &filter,
        1,
        &[
            ("an orphan", fragment(reply.clone(), 1, 2), false),
            ("a first fragment", fragment(query.clone(), 1, 0), true),
            ("its second", fragment(query, 1, 2), true),
            ("the same identification backwards", fragment(reply.clone(), 1, 2), false),
            ("the reply's first fragment", fragment(reply.clone(), 2, 0), true),
            ("the reply's second", fragment(reply.clone(), 2, 2), true),
            ("another protocol", fragment(ipv4(CI, ME, 47, &[0; 8]), 2, 2), false),
            ("a denied first fragment", fragment(denied.clone(), 3, 0), false),
            ("and its second", fragment(denied, 3, 2), false),
        ],
    );
    assert!(!passes(&filter, &fragment(reply, 2, 3), 6_000));
    let dropped = filter.report(6_000).dropped;
    let dropped: Vec<_> = dropped.iter().map(|dropped| (dropped.port, dropped.packets)).collect();
    assert_eq!(dropped, [(Port::Udp(69), 2)]);
}

#[test]
fn ipv6_is_tracked_behind_extension_headers() {
    let address = |host: [u8; 4]| std::net::Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host[3].into());
    let [me, ci] = [ME, CI].map(|host| {
        let mut member = member(host);
        member.addresses.push(address(host).into());
        member
    });
    let access = Access::read(&[rule(1, "allow all", ME, CI)], 0);
    let filter = Filter::new(access, Some(&me), [&ci], Arc::default());
    let packet = |from, to, next: u8, parts: &[&[u8]]| {
        let header = [0x60, 0, 0, 0, 0, 0, next, 64];
        [&header[..], &address(from).octets(), &address(to).octets(), &parts.concat()].concat()
    };
    let (query, reply) = ([0, 9, 0, 53, 0, 8, 0, 0], [0, 53, 0, 9, 0, 8, 0, 0]);
    let (options, too_big) = ([17, 0, 0, 0, 0, 0, 0, 0], [2, 0, 0, 0, 0, 0, 5, 0]);
    let (first, second) = ([60, 0, 0, 1, 0, 0, 0, 7], [60, 0, 0, 16, 0, 0, 0, 7]);
    let sent = packet(ME, CI, 0, &[&options, &query]);
    for (what, packet, expected) in [
        ("an early reply", packet(CI, ME, 17, &[&reply]), false),
        ("an early error", packet(CI, ME, 58, &[&too_big, &sent]), false),
        ("a query", sent.clone(), true),
        ("its reply", packet(CI, ME, 17, &[&reply]), true),
        ("packet too big", packet(CI, ME, 58, &[&too_big, &sent]), true),
        ("an orphan", packet(CI, ME, 44, &[&second, &reply]), false),
        ("a first fragment", packet(CI, ME, 44, &[&first, &options, &reply]), true),
        ("its second", packet(CI, ME, 44, &[&second, &reply]), true),
        ("an early echo reply", packet(CI, ME, 58, &[&[129, 0, 0, 0, 0, 5, 0, 1]]), false),
        ("an echo request", packet(ME, CI, 58, &[&[128, 0, 0, 0, 0, 5, 0, 1]]), true),
        ("its echo reply", packet(CI, ME, 58, &[&[129, 0, 0, 0, 0, 5, 0, 1]]), true),
    ] {
        let passes = match packet[23] == ME[3] {
            true => filter.allows_outbound(&packet, &ci.public_key, 1),
            false => filter.allows_inbound(&packet, Some(&ci.public_key), 1),
        };
        assert_eq!(passes, expected, "{what}");
    }
}

#[test]
fn errors_come_from_the_peer_of_a_flow_also_after_a_failover() {
    let memory = Arc::default();
    let rules = [rule(1, "allow tcp/631", ME, CI), rule(2, "allow tcp/631", ME, DB)];
    let printing = filter(&rules, &memory);
    let (client, server) = ((ME, 40_000), (PRINTER, 631));
    let [active, standby] = [CI, DB].map(|router| member(router).public_key);
    let data = tcp(client, server, ACK);
    let error = |from, to| icmp(from, to, 3, &data[..28]);
    assert!(!printing.allows_inbound(&error(CI, ME), Some(&active), 1), "no flow");
    assert!(printing.allows_outbound(&tcp(client, server, SYN), &active, 1));
    for (router, key, other) in [(CI, &active, &standby), (DB, &standby, &active)] {
        assert!(printing.allows_outbound(&data, key, 1));
        for from in [router, PRINTER, [192, 168, 1, 1]] {
            assert!(printing.allows_inbound(&error(from, ME), Some(key), 1), "from {from:?}");
            assert!(!printing.allows_inbound(&error(from, ME), Some(other), 1), "another peer");
        }
        assert!(
            !printing.allows_inbound(&error(router, [10, 0, 0, 9]), Some(key), 1),
            "another receiver"
        );
        let own = icmp(ME, PRINTER, 3, &tcp(server, client, ACK));
        assert!(printing.allows_outbound(&own, key, 1), "an error of this machine");
        assert!(!printing.allows_inbound(&own, Some(key), 1), "the same from the peer");
    }
    assert!(
        !filter(&[], &memory).allows_inbound(&error(DB, ME), Some(&standby), 1),
        "a closed flow"
    );
}

#[test]
fn a_gateway_drops_errors_of_a_third_device() {
    let members = [ME, CI, DB].map(member);
    let access =
        Access::read(&[rule(1, "allow udp/5000", ME, CI), rule(2, "allow all", DB, ME)], 0);
    let filter = Filter::new(access, None, &members, Arc::default());
    let peer = |ip: IpAddr| {
        let ip = if ip == IpAddr::from(PRINTER) { IpAddr::from(CI) } else { ip };
        members.iter().find(|member| member.addresses == [ip]).map(|member| member.public_key)
    };
    for to in [CI, PRINTER] {
        let video = udp((ME, 4_000), (to, 5_000));
        assert!(filter.allows_forward(&video, peer, 1));
        for (from, expected) in [(DB, false), (CI, true), (to, true)] {
            let error = icmp(from, ME, 3, &video);
            assert_eq!(filter.allows_forward(&error, peer, 1), expected, "{from:?} about {to:?}");
        }
    }
}

#[test]
fn a_scan_evicts_only_its_own_entries_and_nothing_is_dropped_without_rules() {
    let memory = Arc::new(FilterMemory::with_capacity(64));
    let open = Filter::without_rules(memory.clone());
    let query = udp((ME, 9), (DB, 53));
    assert!(passes(&open, &query, 1));
    connect(&open, (ME, 40_000), (CI, 22), 1);
    for port in 1..1_000 {
        assert!(passes(&open, &tcp((CI, 50_000), (ME, port), SYN), 2));
    }
    check(
        &open,
        2,
        &[
            ("a malformed packet", query[..22].to_vec(), true),
            ("an orphan", fragment(query.clone(), 1, 2), true),
            ("a stray error", icmp(CI, ME, 3, &query), true),
            ("a stray echo reply", echo(CI, ME, 0, 1), true),
        ],
    );
    let report = open.report(2);
    assert!(report.tracked <= 64 && report.dropped.is_empty(), "{report:?}");
    assert_eq!(report.tracked + report.evicted, 1_001);
    assert_eq!(passes_data(&deny_inbound(&memory), (ME, 40_000), (CI, 22), 3), [true; 2]);
    assert!(passes(&filter(&[rule(1, "allow udp", ME, DB)], &memory), &udp((DB, 53), (ME, 9)), 3));
}

#[test]
fn abandoned_connections_leave_space_for_new_flows() {
    let filter = deny_inbound(&Arc::new(FilterMemory::with_capacity(64)));
    for port in 1..=64 {
        connect(&filter, (ME, port), (CI, 22), 1);
    }
    assert!((1..20).all(|port| passes(&filter, &udp((ME, port), (CI, 53)), 2)));
    assert!((1..20).all(|port| passes(&filter, &udp((CI, 53), (ME, port)), 2)));
}

#[test]
fn drops_name_the_protocol_and_the_port_of_the_responder() {
    let hidden = [10, 0, 0, 9];
    for (what, packet, port) in [
        ("a hidden machine", tcp((ME, 40_000), (hidden, 5_432), SYN), Port::Tcp(5_432)),
        ("a high port there", tcp((ME, 900), (hidden, 50_000), SYN), Port::Tcp(50_000)),
        ("UDP there", udp((ME, 40_000), (hidden, 53)), Port::Udp(53)),
        ("a reply to it", tcp((ME, 22), (hidden, 40_000), ACK), Port::Tcp(22)),
        ("a SYN+ACK", tcp((DB, 50_000), (ME, 900), SYN | ACK), Port::Tcp(50_000)),
        ("an untracked reply", tcp((CI, 22), (ME, 40_000), ACK), Port::Tcp(22)),
        ("a late reply", udp((CI, 53), (ME, 40_000)), Port::Udp(53)),
        ("a new query", udp((CI, 40_000), (ME, 53)), Port::Udp(53)),
        ("a ping", echo(ME, hidden, 8, 1), Port::Other),
    ] {
        let filter = deny_inbound(&Arc::default());
        assert!(!passes(&filter, &packet, 1), "{what}");
        let report = filter.report(1);
        assert_eq!((report.dropped[0].port, report.tracked), (port, 0), "{what}");
    }
}

#[test]
fn a_saved_table_keeps_initiators_and_ages() {
    const SAVED_MS: u64 = 1_700_000_000_000;
    let (before, memory) = unrestricted();
    assert_eq!(memory.save_table(1, SAVED_MS), None);
    let (outbound, inbound) = (((ME, 900), (CI, 2_049)), ((CI, 900), (ME, 2_049)));
    connect(&before, outbound.0, outbound.1, 1);
    connect(&before, inbound.0, inbound.1, 1);
    let query = udp((ME, 9), (CI, 53));
    for packet in [&query, &ipv4(ME, CI, 47, &[]), &echo(ME, CI, 8, 5)] {
        assert!(passes(&before, packet, DAY_MS));
    }
    let ipv6 = |text: &str| text.parse().unwrap();
    memory.add_connection(ipv6("[fd00::2]:900"), ipv6("[fd00::1]:22"), DAY_MS);
    let bytes = memory.save_table(DAY_MS, SAVED_MS).unwrap();
    let load = |bytes: &[u8], unix_ms| {
        let memory = Arc::<FilterMemory>::default();
        memory.load_table(bytes, 1, unix_ms).map(|()| memory)
    };
    assert_eq!(load(&bytes, SAVED_MS).unwrap().save_table(1, SAVED_MS).unwrap(), bytes);
    for (down_ms, is_recent) in [(1_000, true), (10 * MINUTE_MS, false)] {
        let after = deny_inbound(&load(&bytes, SAVED_MS + down_ms).unwrap());
        assert_eq!(passes_data(&after, outbound.0, outbound.1, 1), [true; 2]);
        assert_eq!(passes_data(&after, inbound.0, inbound.1, 1), [false; 2]);
        check(
            &after,
            1,
            &[
                ("an error", icmp(CI, ME, 3, &query), is_recent),
                ("UDP", udp((CI, 53), (ME, 9)), is_recent),
                ("GRE", ipv4(CI, ME, 47, &[]), is_recent),
                ("an echo reply", echo(CI, ME, 0, 5), is_recent),
            ],
        );
    }
    for unix_ms in [SAVED_MS + DAY_MS, SAVED_MS - DAY_MS] {
        assert_eq!(load(&bytes, unix_ms).err(), Some(SavedTableError::Stale));
    }
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 2;
        let expected = if at == 7 { SavedTableError::Version(3) } else { SavedTableError::Damaged };
        assert_eq!(load(&damaged, SAVED_MS).err(), Some(expected), "byte {at}");
        assert!(load(&bytes[..at], SAVED_MS).is_err(), "{at} bytes");
    }
}
