//! What the probes of the mesh reveal: each relay's location, and the shortest path to it. No I/O,
//! no clock.
//!
//! A path is direct, or a detour through one other relay. Queues only add delay, so a link's round
//! trip is the minimum of its last samples, and load does not move a path.

use cvlan_base::net::relay::LinkState;
use std::collections::{BTreeMap, VecDeque};

pub(crate) const PROBE_INTERVAL_US: u64 = 1_000_000;
/// A link carries no detour after this time without a reply.
const REPLY_TIMEOUT_US: u64 = 3 * PROBE_INTERVAL_US;
/// A relay counts as stopped after this time without a probe.
const SILENCE_TIMEOUT_US: u64 = 10 * PROBE_INTERVAL_US;
/// A link that has returned counts as broken for this long, so an unsteady link moves a node once.
const HOLD_DOWN_US: u64 = 60 * PROBE_INTERVAL_US;
/// Apps keep their regions while a link is missing for less than this, as during a restart.
const SPLIT_DELAY_US: u64 = 30 * PROBE_INTERVAL_US;
/// A link's round trip is unknown with fewer samples.
const SAMPLES_MIN: usize = 8;
const SAMPLES_MAX: usize = 60;
/// A detour replaces the path in use only if it gains both of these.
const GAIN_MIN_US: u64 = 3_000;
const GAIN_MIN_PERCENT: u64 = 8;

/// The controller that runs a relay.
#[derive(Clone, Debug, Default)]
pub struct OwnMember {
    pub id: u64,
    /// Differs after a restart.
    pub process: u64,
    /// Its `--location`, or empty.
    pub location: String,
}

/// What a relay promises its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayStatus {
    /// It is linked to the leader's relay. Any two such relays have a path, if only through the leader's.
    Routing,
    /// Its controller has lost its cluster.
    Stalled,
    /// Only its direct links are certain: a controller before 0.6 runs, or the leader has no relay.
    Direct,
}

/// The relays that have the same `--location`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelayLocation {
    pub members: Vec<u64>,
    /// Changes when one of them restarts, falls silent or returns.
    pub generation: u64,
}

/// Locations by their names.
pub type RelayLocations = BTreeMap<String, RelayLocation>;

#[derive(Default)]
struct Neighbour {
    /// Its last report, which outlasts the connection; `None` until its first probe, and for a relay before 0.5.
    state: Option<LinkState>,
    reported_us: u64,
    samples_us: VecDeque<u64>,
    replied_us: u64,
    /// The last reply of its current process.
    confirmed_us: Option<u64>,
    held_until_us: u64,
    stalled_until_us: u64,
    /// The member through which packets to this one travel.
    detour: Option<u64>,
}

impl Neighbour {
    fn reaches(&self, member: u64) -> bool {
        self.state.iter().flat_map(|it| &it.round_trips_us).any(|(id, _)| *id == member)
    }

    fn responds(&self, now_us: u64) -> bool {
        !self.samples_us.is_empty() && now_us.saturating_sub(self.replied_us) < REPLY_TIMEOUT_US
    }

    fn round_trip_us(&self, now_us: u64) -> Option<u64> {
        let is_known = self.samples_us.len() >= SAMPLES_MIN && self.responds(now_us);
        self.samples_us.iter().min().copied().filter(|_| is_known)
    }
}

pub(crate) struct Topology {
    pub own: OwnMember,
    pub status: RelayStatus,
    /// The other cluster members.
    neighbours: BTreeMap<u64, Neighbour>,
    /// The last time at which no link was missing, or a relay restarted.
    complete_us: u64,
    /// Apps have a single region until this time, unless this relay is routing.
    split_until_us: u64,
}

impl Topology {
    pub fn new(own: OwnMember) -> Self {
        let status = RelayStatus::Direct;
        Self { own, status, neighbours: BTreeMap::new(), complete_us: 0, split_until_us: 0 }
    }

    pub fn record_state(&mut self, member: u64, state: LinkState, now_us: u64) {
        let neighbour = self.neighbours.entry(member).or_default();
        if neighbour.state.as_ref().is_some_and(|known| known.process != state.process) {
            neighbour.confirmed_us = None;
            neighbour.held_until_us = 0;
            self.complete_us = now_us;
        }
        neighbour.state = Some(state);
        neighbour.reported_us = now_us;
        self.select_paths(now_us);
    }

    /// Records that a member runs a release without probes.
    pub fn record_older(&mut self, member: u64) {
        self.neighbours.insert(member, Neighbour::default());
    }

    pub fn record_reply(&mut self, member: u64, sent_us: u64, now_us: u64) {
        let Some(neighbour) = self.neighbours.get_mut(&member) else { return };
        let Some(sample_us) = now_us.checked_sub(sent_us) else { return };
        neighbour.samples_us.push_front(sample_us);
        neighbour.samples_us.truncate(SAMPLES_MAX);
        neighbour.replied_us = now_us;
        let previous_us = neighbour.confirmed_us.replace(now_us);
        if previous_us.is_some_and(|at_us| now_us >= at_us + SILENCE_TIMEOUT_US) {
            neighbour.held_until_us = now_us + HOLD_DOWN_US;
        }
    }

    pub fn record_stall(&mut self, member: u64, now_us: u64) {
        self.neighbours.entry(member).or_default().stalled_until_us = now_us + REPLY_TIMEOUT_US;
    }

    pub fn responds(&self, member: u64, now_us: u64) -> bool {
        self.neighbours.get(&member).is_some_and(|it| it.responds(now_us))
    }

    /// The relays that apps should leave: stalled ones, and silent ones, which may be cut off.
    pub fn avoided_members(&self, now_us: u64) -> Vec<u64> {
        let avoided = self.neighbours.iter().filter(|(_, it)| {
            now_us < it.stalled_until_us || now_us >= it.reported_us + SILENCE_TIMEOUT_US
        });
        avoided.map(|(member, _)| *member).filter(|_| self.status == RelayStatus::Routing).collect()
    }

    /// A reply confirms both directions of a link. An older relay sends none, so machines
    /// keep the hashed order while it runs.
    pub fn is_confirmed(&self, member: u64, now_us: u64) -> bool {
        self.neighbours.get(&member).is_some_and(|it| {
            let replies = it.confirmed_us.is_some_and(|at_us| now_us < at_us + SILENCE_TIMEOUT_US);
            replies && now_us >= it.held_until_us
        })
    }

    /// Hides the locations once a link has been missing for long enough.
    pub fn check_split(&mut self, now_us: u64) {
        if !self.lacks_link(now_us) {
            self.complete_us = now_us;
        } else if now_us >= self.complete_us + SPLIT_DELAY_US || now_us < self.split_until_us {
            self.split_until_us = now_us + HOLD_DOWN_US;
        }
    }

    /// Returns true if this relay or a neighbour does not reach another relay.
    ///
    /// A silent relay counts for as long as it is a cluster member. It may be cut off and still have
    /// clients, and no timeout can tell that from a dead one.
    fn lacks_link(&self, now_us: u64) -> bool {
        self.neighbours.iter().filter(|(_, it)| it.state.is_some()).any(|(member, target)| {
            let mut others = self
                .neighbours
                .iter()
                .filter(|(id, it)| *id != member && it.round_trip_us(now_us).is_some());
            target.round_trip_us(now_us).is_none() || others.any(|(_, it)| !it.reaches(*member))
        })
    }

    /// Ends the detours through a member, until its link has been measured again.
    pub fn record_disconnection(&mut self, member: u64, now_us: u64) {
        if let Some(neighbour) = self.neighbours.get_mut(&member) {
            neighbour.samples_us.clear();
        }
        self.select_paths(now_us);
    }

    /// The members come from the log, so a restart does not forget a relay that is cut off.
    pub fn set_members(&mut self, members: &[u64]) {
        self.neighbours.retain(|member, _| members.contains(member));
        for member in members.iter().filter(|member| **member != self.own.id) {
            self.neighbours.entry(*member).or_default();
        }
    }

    pub fn own_state(&self, now_us: u64) -> LinkState {
        let neighbours = self.neighbours.iter();
        let measured = neighbours.filter_map(|(id, it)| Some((*id, it.round_trip_us(now_us)?)));
        LinkState {
            process: self.own.process,
            location: self.own.location.clone(),
            round_trips_us: measured.collect(),
        }
    }

    /// Returns the intermediate member on the path to a member.
    pub fn detour(&self, to: u64) -> Option<u64> {
        self.neighbours.get(&to)?.detour
    }

    /// Empty while a path may be missing or a member has not reported, so that apps meet at one relay. A relay
    /// before 0.5 never reports. There, an app's connections to two regions would keep displacing each other.
    pub fn locations(&self, now_us: u64) -> RelayLocations {
        if self.status != RelayStatus::Routing && now_us < self.split_until_us {
            return RelayLocations::new();
        }
        let avoided = self.avoided_members(now_us);
        let own = RelayLocation { members: vec![self.own.id], generation: self.own.process };
        let mut locations = RelayLocations::from([(self.own.location.clone(), own)]);
        for (member, neighbour) in self.neighbours.iter().filter(|(id, _)| !avoided.contains(id)) {
            let Some(state) = &neighbour.state else { return RelayLocations::new() };
            let location = locations.entry(state.location.clone()).or_default();
            location.members.push(*member);
            if now_us.saturating_sub(neighbour.reported_us) < SILENCE_TIMEOUT_US {
                location.generation ^= state.process;
            }
        }
        locations
    }

    fn select_paths(&mut self, now_us: u64) {
        let detours: Vec<_> =
            self.neighbours.keys().map(|to| self.select_detour(*to, now_us)).collect();
        for (neighbour, detour) in self.neighbours.values_mut().zip(detours) {
            neighbour.detour = detour;
        }
    }

    fn select_detour(&self, to: u64, now_us: u64) -> Option<u64> {
        let target = self.neighbours.get(&to)?;
        let direct_us =
            if target.responds(now_us) { target.round_trip_us(now_us)? } else { u64::MAX };
        let through = |via: u64| Some((self.detour_us(via, to, now_us)?, via));

        let kept = target.detour.and_then(through).filter(|(time_us, _)| *time_us < direct_us);
        let current_us = kept.map_or(direct_us, |(time_us, _)| time_us);
        let margin_us = GAIN_MIN_US.max(current_us / 100 * GAIN_MIN_PERCENT);
        let best = self.neighbours.keys().copied().filter_map(through).min();
        let better = best.filter(|(time_us, _)| *time_us < current_us.saturating_sub(margin_us));
        better.or(kept).map(|(_, via)| via)
    }

    fn detour_us(&self, via: u64, to: u64, now_us: u64) -> Option<u64> {
        let neighbour = self.neighbours.get(&via)?;
        let links = &neighbour.state.as_ref()?.round_trips_us;
        let (_, onward_us) = links.iter().find(|(member, _)| *member == to)?;
        neighbour.round_trip_us(now_us)?.checked_add(*onward_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::rng::Rng;

    const VIA: u64 = 1;
    const TO: u64 = 2;

    struct Triangle {
        topology: Topology,
        now_us: u64,
    }

    impl Triangle {
        fn new() -> Self {
            Self { topology: Topology::new(OwnMember::default()), now_us: 0 }
        }

        /// Takes round trips in milliseconds, or 0 for a silent link. Returns true for a detour.
        fn probe(&mut self, rounds: usize, [first, onward, direct]: [u64; 3]) -> bool {
            for _ in 0..rounds {
                self.now_us += PROBE_INTERVAL_US;
                self.respond(
                    VIA,
                    first,
                    Vec::from_iter((onward > 0).then_some((TO, onward * 1_000))),
                );
                self.respond(
                    TO,
                    direct,
                    Vec::from_iter((onward > 0).then_some((VIA, onward * 1_000))),
                );
                self.topology.check_split(self.now_us);
            }
            self.topology.detour(TO) == Some(VIA)
        }

        fn respond(&mut self, member: u64, time_ms: u64, round_trips_us: Vec<(u64, u64)>) {
            if time_ms > 0 {
                let state = LinkState { process: member, location: "far".into(), round_trips_us };
                self.topology.record_reply(member, self.now_us - time_ms * 1_000, self.now_us);
                self.topology.record_state(member, state, self.now_us);
            }
        }

        fn locations(&self) -> RelayLocations {
            self.topology.locations(self.now_us)
        }
    }

    #[test]
    fn a_detour_needs_a_clear_and_lasting_gain() {
        for (rounds, times, expected) in [
            (10, [10, 40, 80], true),
            (10, [10, 40, 55], true),
            (10, [10, 40, 53], false),
            (10, [1, 1, 4], false),
            (5, [10, 40, 80], false),
        ] {
            assert_eq!(Triangle::new().probe(rounds, times), expected, "{rounds} {times:?}");
        }
    }

    #[test]
    fn a_detour_lasts_while_it_works_and_is_shorter() {
        for (rounds, times, expected) in [
            (100, [10, 40, 51], true),
            (30, [500, 40, 80], true),
            (1, [10, 40, 50], false),
            (1, [10, 0, 80], false),
            (3, [0, 40, 80], false),
            (100, [10, 40, 0], true),
        ] {
            let mut triangle = Triangle::new();
            assert!(triangle.probe(10, [10, 40, 80]));
            assert_eq!(triangle.probe(rounds, times), expected, "{rounds} {times:?}");
        }
    }

    #[test]
    fn a_missing_link_hides_the_locations_until_it_returns() {
        for (case, rounds, times, is_hidden) in [
            ("a restart", 15, [10, 0, 0], false),
            ("its own link", 700, [10, 40, 0], true),
            ("the link between the others", 700, [10, 0, 80], true),
            ("cut off or dead", 40, [10, 0, 0], true),
            ("cut off or dead for an hour", 3_600, [10, 0, 0], true),
            ("this relay is cut off", 3_600, [0, 40, 0], true),
        ] {
            let mut triangle = Triangle::new();
            triangle.probe(10, [10, 40, 80]);
            triangle.probe(rounds, times);
            assert_eq!(triangle.locations().is_empty(), is_hidden, "{case}");
            triangle.probe(30, [10, 40, 80]);
            assert_eq!(triangle.locations().is_empty(), is_hidden, "{case}");
            triangle.probe(40, [10, 40, 80]);
            assert_eq!(triangle.locations().len(), 2, "{case}");
        }
    }

    #[test]
    fn a_silent_member_hides_the_locations_until_it_is_removed() {
        for (case, linked_rounds) in [("it falls silent", 10), ("this relay starts later", 0)] {
            let mut triangle = Triangle::new();
            let own = triangle.topology.own.id;
            triangle.topology.set_members(&[own, VIA, TO]);
            triangle.probe(linked_rounds, [10, 40, 80]);
            triangle.probe(3_600, [10, 0, 0]);
            assert!(triangle.locations().is_empty(), "{case}");

            triangle.topology.set_members(&[own, VIA]);
            triangle.probe(60, [10, 0, 0]);
            assert_eq!(triangle.locations().len(), 2, "{case}");
        }
    }

    #[test]
    fn a_returned_link_is_held_down_unless_its_relay_has_restarted() {
        let mut triangle = Triangle::new();
        for (rounds, direct, expected) in [
            (1, 0, false),
            (2, 80, true),
            (9, 0, true),
            (1, 0, false),
            (60, 80, false),
            (1, 80, true),
            (20, 0, false),
        ] {
            triangle.probe(rounds, [10, 40, direct]);
            assert_eq!(
                triangle.topology.is_confirmed(TO, triangle.now_us),
                expected,
                "{rounds} {direct}"
            );
        }
        triangle.topology.record_state(TO, LinkState::default(), triangle.now_us);
        triangle.probe(2, [10, 40, 80]);
        assert!(triangle.topology.is_confirmed(TO, triangle.now_us));
    }

    #[test]
    fn the_link_to_an_older_relay_is_never_confirmed() {
        let mut triangle = Triangle::new();
        triangle.probe(10, [10, 40, 80]);
        triangle.topology.record_older(TO);
        assert!(triangle.topology.is_confirmed(VIA, triangle.now_us));
        assert!(!triangle.topology.is_confirmed(TO, triangle.now_us));
    }

    #[test]
    fn a_routing_relay_withdraws_only_silent_and_stalled_relays_from_apps() {
        for (case, times, is_stalled, offered) in [
            ("the others have no link", [10, 0, 80], false, vec![VIA, TO]),
            ("stalled", [10, 0, 80], true, vec![VIA]),
            ("cut off or dead", [10, 0, 0], false, vec![VIA]),
        ] {
            let mut triangle = Triangle::new();
            triangle.topology.status = RelayStatus::Routing;
            triangle.probe(10, [10, 40, 80]);
            triangle.probe(100, times);
            if is_stalled {
                triangle.topology.record_stall(TO, triangle.now_us);
            }
            assert_eq!(triangle.locations()["far"].members, offered, "{case}");
            triangle.probe(3, [10, 40, 80]);
            assert_eq!(triangle.locations()["far"].members, [VIA, TO], "{case}");
        }
    }

    #[test]
    fn jitter_does_not_end_a_detour() {
        let mut rng = Rng(1);
        let mut triangle = Triangle::new();
        triangle.probe(10, [10, 40, 80]);
        for _ in 0..600 {
            let [first, direct] = [10, 80].map(|time: u64| time * (70 + rng.below(61)) / 100);
            assert!(triangle.probe(1, [first, 40, direct]));
        }
    }

    #[test]
    fn a_silent_relay_keeps_its_location_and_an_older_one_hides_all() {
        let mut triangle = Triangle::new();
        let far = |generation| RelayLocation { members: vec![VIA, TO], generation };
        triangle.probe(1, [10, 40, 80]);
        assert_eq!(triangle.locations()["far"], far(VIA ^ TO));
        triangle.probe(10, [0, 40, 80]);
        assert_eq!(triangle.locations()["far"], far(TO));

        triangle.topology.record_older(VIA);
        assert!(triangle.locations().is_empty());
        triangle.topology.set_members(&[TO]);
        assert_eq!(triangle.locations().len(), 2);
    }
}
