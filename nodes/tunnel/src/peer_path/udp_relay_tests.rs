//! Two machines without a direct path, and real UDP relays, in virtual time.

use super::*;
use crate::ProbeResult;
use crate::lab::{Lab, MS, ONE_WAY, Router, S, key};
use cvlan_base::net::udp_relay::{Refusal, RelayKey};
use cvlan_base::rng::Rng;
use cvlan_relay::RateLimit;

/// The relays are stand-alone ones, with these latencies in milliseconds.
fn relayed_pair(one_ways_ms: &[u32]) -> Lab {
    let mut lab = Lab::new([Router::Symmetric; 2]);
    one_ways_ms.iter().for_each(|ms| lab.add_udp_relay(*ms * MS, true));
    lab
}

/// The relay that each machine uses, with no copies over TCP.
fn relays_after(lab: &mut Lab, time: Duration) -> [Option<u64>; 2] {
    let vias = lab.run(time);
    [0, 1].map(|n| {
        let relay = lab.machines[n].paths.udp_relay_of(&key(1 - n));
        relay.map(|it| it.offer.id).filter(|_| matches!(vias[n], SendVia::UdpRelay(_)))
    })
}

#[test]
fn pair_moves_to_the_nearest_relay_within_three_seconds_and_loses_nothing() {
    for (one_ways_ms, nearest) in [(&[30][..], 0), (&[80, 10, 40], 1), (&[100, 60], 1)] {
        let mut lab = relayed_pair(one_ways_ms);
        assert_eq!(relays_after(&mut lab, 3 * S), [Some(nearest); 2], "{one_ways_ms:?}");
        lab.interval = Some(5 * S);
        assert_eq!(relays_after(&mut lab, 400 * S), [Some(nearest); 2]);
        assert_eq!(lab.lost(), 0);
    }
}

#[test]
fn standalone_relay_wins_against_a_controller_unless_that_is_clearly_nearer() {
    for (standalone_ms, expected) in [(30, 1), (60, 0)] {
        let mut lab = relayed_pair(&[]);
        lab.add_udp_relay(ONE_WAY, false);
        assert_eq!(relays_after(&mut lab, 3 * S), [Some(0); 2]);
        lab.add_udp_relay(standalone_ms * MS, true);
        assert_eq!(relays_after(&mut lab, 3 * S), [Some(expected); 2]);
        assert_eq!(lab.lost(), 0);
    }
}

#[test]
fn direct_path_wins_and_an_early_one_never_binds() {
    let mut lab = Lab::new([Router::PortRestricted; 2]);
    lab.interval = Some(S / 2);
    lab.add_udp_relay(ONE_WAY, false);
    lab.run(10 * S);
    assert!(lab.is_direct());
    assert_eq!(lab.udp_relays[0].received, 0);

    lab.drops_direct = true;
    assert_eq!(relays_after(&mut lab, 5 * S), [Some(0); 2]);
    lab.drops_direct = false;
    assert!(matches!(lab.run(200 * S), [SendVia::Direct(_), SendVia::Direct(_)]));
    let received = lab.udp_relays[0].received;
    lab.run(100 * S);
    assert_eq!(lab.udp_relays[0].received, received, "the channel was released");
}

/// A fault, and the relay that the pair uses after it.
type Fault = (&'static str, fn(&mut Lab), Option<u64>);

#[test]
fn any_fault_of_the_udp_path_pauses_traffic_for_less_than_two_seconds() {
    let faults: [Fault; 7] = [
        ("killed", |lab| lab.udp_relays[0].pairs = None, Some(1)),
        ("restarted", |lab| lab.udp_relays[0].start(RateLimit::NONE, lab.now), Some(0)),
        ("removed", |lab| lab.offer_udp_relays(&RelayKey([7; 32]), |id| id != 0), Some(1)),
        ("new NAT port", |lab| lab.restart_router(1), Some(0)),
        ("roamed", |lab| lab.move_to(0, [198, 51, 100, 1]), Some(0)),
        ("UDP blocked", |lab| lab.machines[1].router = Router::NoUdp, None),
        ("TCP chosen", |lab| lab.machines[1].paths.allow_udp_relays(false, lab.now), None),
    ];
    for (name, fault, expected) in faults {
        let mut lab = relayed_pair(&[10, 40]);
        assert_eq!(relays_after(&mut lab, 5 * S), [Some(0); 2]);
        fault(&mut lab);
        assert_eq!(relays_after(&mut lab, 20 * S), [expected; 2], "{name}");
        assert!(lab.longest_pause() < 2 * S, "{name}: {:?}", lab.longest_pause());
    }
}

#[test]
fn pair_returns_to_a_nearer_relay_and_to_udp() {
    let mut lab = relayed_pair(&[10, 40]);
    lab.interval = Some(5 * S);
    lab.udp_relays[0].pairs = None;
    lab.machines[0].router = Router::NoUdp;
    assert_eq!(relays_after(&mut lab, 600 * S), [None; 2]);
    lab.machines[0].router = Router::Symmetric;
    assert_eq!(relays_after(&mut lab, 320 * S), [Some(1); 2]);
    lab.udp_relays[0].start(RateLimit::NONE, lab.now);
    assert_eq!(relays_after(&mut lab, 320 * S), [Some(0); 2]);
    assert_eq!(lab.lost(), 0);
}

#[test]
fn network_that_drops_only_wireguard_falls_back_to_tcp() {
    for works_for in [Duration::ZERO, 5 * S] {
        let mut lab = relayed_pair(&[30]);
        lab.run(works_for);
        lab.udp_relays[0].drops = |datagram| datagram[0] == 4;
        assert_eq!(lab.run(15 * S), [SendVia::Relay; 2], "after {works_for:?}");
        let lost = lab.lost();
        lab.interval = Some(2 * S);
        let received = lab.udp_relays[0].received;
        lab.run(1_000 * S);
        let datagrams = lab.udp_relays[0].received - received;
        assert!(datagrams < 300, "{datagrams} datagrams in 1,000 s");
        assert_eq!(lab.lost(), lost);
        assert!(lost == 0 || !works_for.is_zero());
    }
}

#[test]
fn mtu_black_hole_in_front_of_a_relay_is_detected() {
    let mut lab = relayed_pair(&[30]);
    lab.run(10 * S);
    assert!(!lab.machines[0].paths.is_black_hole(&key(1)));
    lab.udp_relays[0].drops = |datagram| datagram.len() > 1_400;
    assert_eq!(relays_after(&mut lab, 65 * S), [Some(0); 2]);
    assert!([0, 1].iter().all(|n| lab.machines[*n].paths.is_black_hole(&key(1 - n))));
}

#[test]
fn relay_that_cannot_carry_the_minimum_mtu_gives_way_to_another_or_to_tcp() {
    for (one_ways_ms, expected) in [(&[10][..], None), (&[10, 40], Some(1))] {
        let mut lab = relayed_pair(one_ways_ms);
        lab.udp_relays[0].drops = |datagram| datagram.len() > 1_272;
        for _ in 0..30 {
            assert_ne!(relays_after(&mut lab, S / 5)[0], Some(0), "TCP gets copies meanwhile");
        }
        assert_eq!(relays_after(&mut lab, 5 * S), [expected; 2]);
    }
}

#[test]
fn pair_without_a_tcp_relay_never_gives_up_its_only_path() {
    let mut lab = relayed_pair(&[10]);
    lab.run(3 * S);
    lab.relay_set(false);
    lab.udp_relays[0].drops = |datagram| datagram[0] == 4;
    lab.run(10 * S);
    lab.udp_relays[0].drops = |_| false;
    assert_eq!(relays_after(&mut lab, 2 * S), [Some(0); 2]);
}

#[test]
fn pair_needs_no_controller_even_if_it_idles_or_its_relay_dies() {
    let mut lab = relayed_pair(&[10, 40]);
    lab.run(5 * S);
    // The machines do not notice at first.
    lab.relay = false;
    assert_eq!(relays_after(&mut lab, 20 * S), [Some(0); 2]);
    lab.interval = None;
    lab.advance(900 * S);
    lab.relay_set(false);
    lab.advance(S);
    lab.interval = Some(100 * MS);
    assert_eq!(relays_after(&mut lab, 5 * S), [Some(0); 2]);
    assert_eq!(lab.lost(), 0);

    lab.udp_relays[0].pairs = None;
    assert_eq!(relays_after(&mut lab, 35 * S), [Some(1); 2]);

    lab.interval = None;
    lab.udp_relays[1].pairs = None;
    lab.run(120 * S);
    lab.udp_relays[1].start(RateLimit::NONE, lab.now);
    lab.run(20 * S);
    assert!([0, 1].iter().all(|n| lab.machines[*n].paths.has_usable_path(&key(1 - n), lab.now)));
}

#[test]
fn pair_leaves_a_relay_that_has_become_slow() {
    let mut lab = relayed_pair(&[10, 30]);
    assert_eq!(relays_after(&mut lab, 3 * S), [Some(0); 2]);
    lab.udp_relays[0].one_way = 45 * MS;
    lab.interval = Some(2 * S);
    assert_eq!(relays_after(&mut lab, 500 * S), [Some(1); 2]);
}

#[test]
fn list_without_a_ticket_or_addresses_ends_no_channel() {
    let mut lab = relayed_pair(&[10]);
    lab.run(3 * S);
    let paths = &mut lab.machines[0].paths;
    let mut incomplete = paths.udp_relay_statuses(lab.now).remove(0).relay;
    incomplete.offer.ticket = None;
    incomplete.addresses.clear();
    paths.set_udp_relays(vec![incomplete], lab.now);
    lab.relay = false;
    lab.interval = Some(2 * S);
    assert_eq!(relays_after(&mut lab, 90 * S), [Some(0); 2]);
    assert_eq!(lab.lost(), 0);
}

#[test]
fn tickets_are_kept_for_more_than_a_day() {
    let mut lab = relayed_pair(&[10]);
    let paths = &mut lab.machines[0].paths;
    for (hours, count) in [(25, 1), (26, 0)] {
        paths.poll(lab.now + hours * 3_600 * S);
        assert_eq!(paths.udp_relay_statuses(lab.now).len(), count);
    }
}

#[test]
fn idle_pair_releases_its_channel_at_a_controller() {
    let mut lab = relayed_pair(&[]);
    lab.add_udp_relay(ONE_WAY, false);
    lab.add_udp_relay(2 * ONE_WAY, false);
    lab.run(5 * S);
    lab.interval = None;
    lab.run(120 * S);
    let received = lab.udp_relays[0].received;
    lab.run(3_600 * S);
    assert_eq!(lab.udp_relays[0].received, received);
    lab.interval = Some(100 * MS);
    assert_eq!(relays_after(&mut lab, 3 * S), [Some(0); 2]);
}

#[test]
fn idle_pair_leaves_a_standalone_relay_and_returns_when_both_have_lost_the_controllers() {
    let mut lab = relayed_pair(&[10]);
    lab.run(5 * S);
    let probes = 2 * 60;
    assert_eq!(lab.count_idle_messages(), probes);

    lab.relay = false;
    for n in [0, 1] {
        lab.machines[n].paths.relay_set(false, lab.now);
        lab.advance(75 * S);
    }
    lab.advance(3_600 * S);
    lab.interval = Some(100 * MS);
    assert_eq!((relays_after(&mut lab, 3 * S), lab.lost()), ([Some(0); 2], 0));
}

#[test]
fn pair_meets_again_if_only_one_side_has_a_controller() {
    let mut lab = relayed_pair(&[10]);
    lab.run(5 * S);
    lab.relay = false;
    lab.machines[1].paths.relay_set(false, lab.now);
    lab.machines[0].paths.mark_absent(&key(1), lab.now);
    lab.udp_relays[0].pairs = None;
    lab.run(100 * S);
    lab.udp_relays[0].start(RateLimit::NONE, lab.now);
    assert_eq!(relays_after(&mut lab, 15 * S), [Some(0); 2]);
}

#[test]
fn filter_in_one_direction_pauses_traffic_for_less_than_three_seconds() {
    for deaf in [0, 1] {
        let mut lab = relayed_pair(&[10]);
        lab.run(10 * S);
        lab.deaf = Some(deaf);
        lab.run(30 * S);
        assert!(lab.longest_pause() < 3 * S, "{deaf}: {:?}", lab.longest_pause());
    }
}

#[test]
fn packets_beyond_a_frame_of_the_tcp_relay_lower_the_mtu() {
    for (mtu, is_black_hole) in [(4_000, false), (crate::MTU_MAX, true)] {
        let mut lab = relayed_pair(&[]);
        lab.set_mtu(mtu);
        lab.run(5 * S);
        assert_eq!(lab.machines[0].paths.is_black_hole(&key(1)), is_black_hole);
    }
}

#[test]
fn probes_and_the_rate_limit_are_reported() {
    let status = |lab: &Lab| lab.machines[0].paths.udp_relay_statuses(lab.now).remove(0);
    let mut lab = relayed_pair(&[10]);
    assert_eq!(status(&lab).probe, None);
    lab.udp_relays[0].start(RateLimit(1), lab.now);
    lab.run(3 * S);
    let reached = ProbeResult::Reached { at: lab.udp_relays[0].at, round_trip: 20 * MS };
    assert_eq!((status(&lab).probe, status(&lab).is_throttled), (Some(reached), false));

    lab.interval = Some(MS / 4);
    lab.run(S / 2);
    assert!(status(&lab).is_throttled);
    lab.interval = None;
    lab.offer_udp_relays(&RelayKey([8; 32]), |_| true);
    lab.run(65 * S);
    let refused = ProbeResult::Refused(Refusal::WrongKey);
    assert_eq!((status(&lab).probe, status(&lab).is_throttled), (Some(refused), false));
    lab.udp_relays[0].pairs = None;
    lab.run(65 * S);
    assert_eq!(status(&lab).probe, Some(ProbeResult::Silent));
}

#[test]
fn after_any_history_of_faults_both_sides_meet_at_a_running_relay() {
    for seed in 0..8 {
        let mut rng = Rng(seed);
        let mut lab = relayed_pair(&[10, 12, 40]);
        for _ in 0..12 {
            let relay = rng.below(3) as usize;
            let machine = rng.below(2) as usize;
            match rng.below(6) {
                0 => lab.udp_relays[relay].pairs = None,
                1 => lab.udp_relays[relay].start(RateLimit::NONE, lab.now),
                2 => lab.restart_router(machine),
                3 => lab.move_to(machine, [198, 51, machine as u8, rng.below(200) as u8]),
                4 => lab.machines[machine].paths.allow_udp_relays(rng.below(2) == 0, lab.now),
                _ => {}
            }
            lab.run(rng.below(8_000) as u32 * MS);
        }
        assert!(lab.longest_pause() < 3 * S, "seed {seed}: {:?}", lab.longest_pause());

        lab.udp_relays[2].start(RateLimit::NONE, lab.now);
        lab.machines.iter_mut().for_each(|it| it.paths.allow_udp_relays(true, lab.now));
        lab.interval = Some(2 * S);
        let [first, second] = relays_after(&mut lab, 150 * S);
        let is_running = |id: u64| lab.udp_relays[id as usize].pairs.is_some();
        assert!(
            first == second && first.is_some_and(is_running),
            "seed {seed}: {first:?} {second:?}"
        );
    }
}
