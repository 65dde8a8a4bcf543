//! Interoperability tests against gotatun, on a simulated link and clock. A seed determines the
//! link and the traffic.

use super::cookie::LOAD_QUEUE_LENGTH;
use super::kit::{Side, address, key};
use super::{Incoming, transport_receiver};
use gotatun_mock::noise::index_table::IndexTable;
use gotatun_mock::noise::rate_limiter::RateLimiter;
use gotatun_mock::noise::{TimerParams, Tunn, TunnResult};
use gotatun_mock::packet::{Packet, WgKind};
use gotatun_mock::tun::MtuWatcher;
use mock_instant::thread_local::MockClock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const ROUND_TRIPS_MS: [u64; 7] = [0, 60, 700, 1_100, 1_400, 2_200, 3_000];
/// Long enough for two rekeys.
const TRAFFIC_MS: u64 = 310_000;
/// The interval of the timers, and of the packets of each side.
const TICK_MS: u64 = 250;
const PEER_PORT: u16 = 7;
const FLOOD_PORT: u16 = 9;

struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % limit
    }
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    seed: u64,
    round_trip_ms: u64,
    loss_percent: u64,
    /// Each datagram is delayed by up to this much more, which reorders them.
    jitter_ms: u64,
    /// An unauthenticated sender keeps this side under load.
    is_flooded: [bool; 2],
    /// When the second side starts to send. Within half a round trip the handshakes cross.
    second_starts_ms: u64,
    /// The CVLAN sides retry quickly and probe their paths, as machines do.
    is_machine: bool,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut pick = |values: &[u64]| values[random.below(values.len() as u64) as usize];
        Self {
            seed,
            round_trip_ms: ROUND_TRIPS_MS[seed as usize % ROUND_TRIPS_MS.len()],
            loss_percent: pick(&[0, 0, 5, 25]),
            jitter_ms: pick(&[0, 0, 40, 600]),
            is_flooded: [(); 2].map(|()| pick(&[0, 0, 1]) == 1),
            second_starts_ms: pick(&[0, 0, 1_000, 20_000]),
            is_machine: pick(&[0, 1, 1]) == 1,
        }
    }
}

trait Endpoint {
    fn send(&mut self, packet: &[u8], now_ms: u64);
    /// Returns the inner packet, if there is one.
    fn receive(&mut self, datagram: &[u8], port: u16, now_ms: u64) -> Option<Vec<u8>>;
    fn tick(&mut self, now_ms: u64);
    fn take_datagrams(&mut self) -> Vec<Vec<u8>>;
}

impl Endpoint for Side {
    fn send(&mut self, packet: &[u8], now_ms: u64) {
        Side::send(self, packet, now_ms);
    }

    fn receive(&mut self, datagram: &[u8], port: u16, now_ms: u64) -> Option<Vec<u8>> {
        // One flood message represents a full queue.
        let queue_length = if port == FLOOD_PORT { LOAD_QUEUE_LENGTH } else { 0 };
        Side::receive(self, Incoming { datagram, source: address(port), queue_length }, now_ms).ok()
    }

    fn tick(&mut self, now_ms: u64) {
        let is_machine = self.demand.persistent_keepalive_ms != 0;
        self.demand.is_searching = is_machine && self.channel.current(now_ms).is_none();
        Side::tick(self, now_ms);
    }

    fn take_datagrams(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.outbox)
    }
}

struct Gotatun {
    tunn: Tunn,
    limiter: Arc<RateLimiter>,
    outbox: Vec<WgKind>,
}

impl Gotatun {
    fn new(own: u8, peer: u8, is_flooded: bool) -> Self {
        // gotatun measures load as a rate, so a limit of zero simulates a permanent flood.
        let limit = if is_flooded { 0 } else { u64::MAX };
        let limiter = Arc::new(RateLimiter::new(&key(own).into(), limit));
        let indices = IndexTable::from_os_rng();
        let mut tunn =
            Tunn::new([own; 32].into(), key(peer).into(), None, None, indices, limiter.clone());
        // A fixed jitter for each side keeps the run reproducible.
        let fixed = |ms| {
            let time = Duration::from_millis(ms + u64::from(own) * 150);
            time..=time
        };
        tunn.dangerously_set_timer_params(TimerParams {
            rekey_timeout: fixed(5_000),
            new_handshake_timeout: fixed(15_000),
            ..TimerParams::default()
        });
        Self { tunn, limiter, outbox: Vec::new() }
    }
}

impl Endpoint for Gotatun {
    fn send(&mut self, packet: &[u8], _: u64) {
        self.outbox
            .extend(self.tunn.handle_outgoing_packet(Packet::from_bytes(packet.into()), None));
    }

    fn receive(&mut self, datagram: &[u8], port: u16, _: u64) -> Option<Vec<u8>> {
        let (source, datagram) =
            (([192, 0, 2, 1], port).into(), Packet::from_bytes(datagram.into()));
        let result = match self.limiter.verify_packet(source, datagram) {
            Ok(message) => self.tunn.handle_incoming_packet(message),
            Err(result) => result,
        };
        let packet = match result {
            TunnResult::WriteToTunnel(packet) => Some(packet.to_vec()),
            TunnResult::WriteToNetwork(message) => {
                let is_established = matches!(message, WgKind::Data(_));
                self.outbox.push(message);
                is_established.then(Vec::new)
            }
            TunnResult::Done | TunnResult::Err(_) => None,
        }?;
        self.outbox.extend(self.tunn.get_queued_packets(&mut MtuWatcher::new(1_420)));
        Some(packet)
    }

    fn tick(&mut self, _: u64) {
        self.outbox.extend(self.tunn.update_timers().ok().flatten());
    }

    fn take_datagrams(&mut self) -> Vec<Vec<u8>> {
        self.outbox.drain(..).map(|message| Packet::from(message).to_vec()).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Ours,
    Theirs,
}

/// The observations of one side.
#[derive(Debug, Default)]
struct Outcome {
    first_packet_ms: Option<u64>,
    sent: usize,
    received: usize,
    /// When the link delivered a transport message with data, and this side dropped it.
    refused_ms: Vec<u64>,
    /// Those that gotatun sent before both sides were connected. It sends before its response has arrived.
    premature: usize,
    /// When each receiver index first carried data.
    sessions: BTreeMap<u32, u64>,
}

enum Step {
    Tick,
    /// The flag is set if both sides had received data when the datagram left.
    Deliver(Vec<u8>, bool),
}

fn endpoint(kind: Kind, n: usize, scenario: Scenario) -> Box<dyn Endpoint> {
    let (own, peer) = (n as u8 + 1, 2 - n as u8);
    if kind == Kind::Theirs {
        return Box::new(Gotatun::new(own, peer, scenario.is_flooded[n]));
    }
    let mut side = Side::new(own, key(peer));
    side.demand.persistent_keepalive_ms = if scenario.is_machine { 25_000 } else { 0 };
    Box::new(side)
}

fn run(scenario: Scenario, kinds: [Kind; 2]) -> [Outcome; 2] {
    MockClock::set_time(Duration::ZERO);
    let mut sides = [0, 1].map(|n| endpoint(kinds[n], n, scenario));
    let floods = [1, 2].map(|target| {
        let mut stranger = Side::new(3, key(target));
        stranger.initiate(1);
        stranger.outbox.remove(0)
    });
    let (mut outcomes, mut random) = (<[Outcome; 2]>::default(), Random(scenario.seed));
    // By time, then in the order of scheduling.
    let mut steps = BTreeMap::from([0, 1].map(|n| ((1, n), (n, Step::Tick))));
    let mut scheduled = 2..;
    while let Some(((now_ms, _), (n, step))) = steps.pop_first() {
        MockClock::set_time(Duration::from_millis(now_ms));
        let (side, outcome) = (&mut sides[n], &mut outcomes[n]);
        match step {
            Step::Tick if now_ms > TRAFFIC_MS => {}
            Step::Tick => {
                if scenario.is_flooded[n] && now_ms % 1_000 % 750 == 1 {
                    side.receive(&floods[n], FLOOD_PORT, now_ms);
                    // The cookie reply goes to the flooding sender.
                    assert_eq!(side.take_datagrams().len(), 1);
                }
                side.tick(now_ms);
                if n == 0 || now_ms > scenario.second_starts_ms {
                    side.send(&[0x45; 32], now_ms);
                    outcome.sent += 1;
                }
                steps.insert((now_ms + TICK_MS, scheduled.next().unwrap()), (n, Step::Tick));
            }
            Step::Deliver(datagram, was_connected) => {
                let packet = side.receive(&datagram, PEER_PORT, now_ms);
                if let Some(index) = transport_receiver(&datagram).filter(|_| datagram.len() > 32) {
                    let age_ms = now_ms - *outcome.sessions.entry(index).or_insert(now_ms);
                    if packet == Some(vec![0x45; 32]) {
                        outcome.first_packet_ms.get_or_insert(now_ms);
                        outcome.received += 1;
                    } else if scenario.loss_percent > 0 && age_ms > 170_000 {
                        // The link lost every handshake, and the session expired with packets in flight.
                    } else if was_connected || kinds[1 - n] == Kind::Ours {
                        outcome.refused_ms.push(now_ms);
                    } else {
                        outcome.premature += 1;
                    }
                }
            }
        }
        let is_connected = outcomes.iter().all(|outcome| outcome.first_packet_ms.is_some());
        for datagram in side.take_datagrams() {
            let arrives_ms =
                now_ms + scenario.round_trip_ms / 2 + random.below(scenario.jitter_ms + 1);
            if random.below(100) >= scenario.loss_percent {
                steps.insert(
                    (arrives_ms, scheduled.next().unwrap()),
                    (1 - n, Step::Deliver(datagram, is_connected)),
                );
            }
        }
    }
    outcomes
}

/// Returns true if gotatun connected to itself.
fn check(scenario: Scenario) -> bool {
    let connected_ms = |[a, b]: &[Outcome; 2]| Some(a.first_packet_ms?.max(b.first_packet_ms?));
    let Some(reference_ms) = connected_ms(&run(scenario, [Kind::Theirs; 2])) else { return false };
    for kinds in [[Kind::Ours, Kind::Theirs], [Kind::Theirs, Kind::Ours], [Kind::Ours; 2]] {
        let outcomes = run(scenario, kinds);
        let context = format!("{kinds:?} in {scenario:?}: {outcomes:?}");
        let ours_ms = connected_ms(&outcomes).unwrap_or_else(|| panic!("no connection: {context}"));
        assert!(
            outcomes.iter().all(|outcome| outcome.refused_ms.is_empty()),
            "a rekey lost packets: {context}"
        );
        if scenario.loss_percent == 0 {
            let [a, b] = &outcomes;
            assert_eq!(
                (a.received + a.premature, b.received + b.premature),
                (b.sent, a.sent),
                "{context}"
            );
            assert!(a.sessions.len() >= 3 && b.sessions.len() >= 3, "too few rekeys: {context}");
            // gotatun saves up to a round trip by sending before the confirmation. The jitter differs between runs.
            let limit_ms = reference_ms + scenario.round_trip_ms + 4 * scenario.jitter_ms + TICK_MS;
            assert!(ours_ms <= limit_ms, "gotatun needs {reference_ms} ms: {context}");
        }
    }
    true
}

#[test]
fn connects_wherever_gotatun_does_and_rekeys_without_loss_in_soak() {
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 280 } else { 21 };
    let compared = (0..seeds).filter(|seed| check(Scenario::new(*seed))).count() as u64;
    assert!(compared * 10 >= seeds * 9, "gotatun connected in {compared} of {seeds} runs");
}
