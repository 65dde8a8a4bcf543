//! Path selection against a scripted app. The tests of `nodes/client` use the real one.

use crate::PublicKey;
use crate::datagram::{DatagramKind, MessageTarget, SendVia};
use crate::disco::{DiscoKeys, DiscoMessage};
use crate::message::OwnKey;
use crate::peer_paths::PeerPaths;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

const APP: PublicKey = [5; 32];
const APP_ENDPOINT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 5)), 41641);

struct Pair {
    paths: PeerPaths,
    machine: PublicKey,
    app: DiscoKeys,
    now: Instant,
}

#[derive(Debug, Default, PartialEq)]
struct Received {
    pings: usize,
    calls: usize,
}

impl Pair {
    /// The app has sent its first CallMeMaybe.
    fn new() -> Self {
        let now = Instant::now();
        let machine = *OwnKey::new([1; 32]).public();
        let mut paths = PeerPaths::new([1; 32]);
        paths.upsert(APP, vec![], now);
        paths.relay_set(true, now);

        let mut pair = Self { paths, machine, app: DiscoKeys::of_app(APP, [2; 32], &machine), now };
        pair.relay(&APP, &DiscoMessage::CallMeMaybe(vec![APP_ENDPOINT]));
        pair
    }

    fn relay(&mut self, sender: &PublicKey, message: &DiscoMessage) -> Option<DiscoMessage> {
        let reply = self.paths.receive_relayed_disco(&self.app.seal(message)?, sender, self.now)?;
        self.app.open(&reply, &self.machine)
    }

    /// Lets time pass, while the app answers every ping.
    fn run(&mut self, seconds: u32) -> Received {
        let mut received = Received::default();
        for _ in 0..seconds * 10 {
            self.now += Duration::from_millis(100);
            for (to, packet) in self.paths.poll(self.now).0 {
                match (to, self.app.open(&packet, &self.machine)) {
                    (MessageTarget::Address(source), Some(DiscoMessage::Ping { tx_id, .. })) => {
                        let pong = self.app.seal(&DiscoMessage::Pong { tx_id, source }).unwrap();
                        self.paths.receive_message(&pong, source, self.now);
                        received.pings += 1;
                    }
                    (MessageTarget::Relay(APP), Some(DiscoMessage::CallMeMaybe(_))) => {
                        received.calls += 1
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        received
    }

    fn send_data(&mut self) -> SendVia {
        self.paths.send_via(&APP, DatagramKind::Data, self.now)
    }

    fn is_ping_answered(&mut self, packet: &[u8]) -> bool {
        !self.paths.receive_message(packet, APP_ENDPOINT, self.now).unwrap().is_empty()
    }
}

const PING: DiscoMessage = DiscoMessage::Ping { tx_id: [7; 12], node_key: APP };

#[test]
fn an_app_is_called_again_once_the_path_is_open_and_one_way_traffic_stays_direct() {
    let mut pair = Pair::new();
    assert_eq!(pair.run(1).calls, 2);
    assert!(pair.paths.is_black_hole(&APP), "an app's MTU is 1280");

    for _ in 0..60 {
        assert_eq!(pair.send_data(), SendVia::Direct(APP_ENDPOINT));
        pair.run(1);
    }
}

#[test]
fn an_idle_app_gets_no_messages_until_the_next_packet() {
    let mut pair = Pair::new();
    pair.run(1);
    pair.send_data();
    pair.run(50);
    assert_eq!(pair.run(600), Received::default());
    assert!(pair.paths.take_lost_apps().is_empty());

    assert_eq!(pair.send_data(), SendVia::Relay);
    pair.run(1);
    assert_eq!(pair.send_data(), SendVia::Direct(APP_ENDPOINT));
}

#[test]
fn a_disco_key_is_learned_only_through_the_relay_and_only_for_its_holder() {
    let mut pair = Pair::new();
    pair.run(1);
    let old_ping = pair.app.seal(&PING).unwrap();
    pair.app = DiscoKeys::of_app(APP, [3; 32], &pair.machine);
    let new_ping = pair.app.seal(&PING).unwrap();
    assert!(pair.is_ping_answered(&old_ping) && !pair.is_ping_answered(&new_ping));

    assert!(matches!(pair.relay(&APP, &PING), Some(DiscoMessage::Pong { tx_id: [7, ..], .. })));
    assert!(!pair.is_ping_answered(&old_ping) && pair.is_ping_answered(&new_ping));

    let other = [6; 32];
    pair.paths.upsert(other, vec![], pair.now);
    for copied in [PING, DiscoMessage::Pong { tx_id: [7; 12], source: APP_ENDPOINT }] {
        pair.run(1);
        assert_eq!(pair.relay(&other, &copied), None);
        assert!(pair.is_ping_answered(&new_ping));
    }

    pair.paths.remove(&APP);
    assert!(!pair.is_ping_answered(&new_ping));
}

#[test]
fn an_app_that_stops_answering_gets_one_handshake() {
    let mut pair = Pair::new();
    pair.run(5);

    let mut lost = Vec::new();
    for _ in 0..100 {
        pair.send_data();
        pair.now += Duration::from_millis(100);
        pair.paths.poll(pair.now);
        lost.extend(pair.paths.take_lost_apps());
    }
    assert_eq!(lost, [APP]);
}
