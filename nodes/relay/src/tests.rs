//! Relays with DERP clients, over in-memory connections and on a paused clock.

mod any_graph;

use crate::derp::{Derp, frame};
use crate::mesh::{run_incoming, run_outgoing};
use crate::{
    ClientMessage, Controller, Counters, Framing, Identity, Liveness, OwnMember, RateLimit, Relay,
    RelayMessage, serve,
};
use bytes::{Bytes, BytesMut};
use crypto_box::aead::Aead;
use crypto_box::{SalsaBox, SecretKey};
use cvlan_base::id::{CvlanId, NodeId};
use cvlan_base::net::relay::{Key, LinkState, MeshFrame, PACKET_MAX};
use cvlan_testkit::{TEST_TIMEOUT, until_true};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{advance, sleep, timeout};
use uuid::Uuid;

const BUFFER_BYTES: usize = 128 << 10;
/// The only node of a second CVLAN.
const STRANGER: u8 = 4;
const LIMIT: RateLimit = RateLimit::CONTROLLER_DEFAULT;

fn key(node: u8) -> Key {
    SecretKey::from([node; 32]).public_key().to_bytes()
}

fn identity(node: u8) -> Identity {
    let cvlan = CvlanId(Uuid::from_u128((node == STRANGER).into()));
    Identity { node: NodeId(Uuid::from_u128(node.into())), cvlan, key: key(node) }
}

/// The nodes that may use the relay.
struct Nodes(Mutex<Vec<Identity>>);

impl Controller for Nodes {
    fn authorize(&self, key: &Key) -> Option<Identity> {
        self.0.lock().iter().find(|node| node.key == *key).copied()
    }

    fn record_connection(&self, _: NodeId) {}

    fn record_connection_loss(&self, _: NodeId) {}
}

/// Three relays, each connected to the others.
struct Cluster {
    nodes: Arc<Nodes>,
    counters: [Arc<Counters>; 3],
    relays: [Arc<Relay>; 3],
    mesh: JoinSet<io::Result<()>>,
    draining: watch::Sender<bool>,
}

impl Cluster {
    fn new() -> Self {
        let nodes = Arc::new(Nodes(Mutex::new((1..=STRANGER).map(identity).collect())));
        let counters: [Arc<Counters>; 3] = Default::default();
        let own = |id: u64| OwnMember { id, process: id, location: format!("l{id}") };
        let relays = [0, 1, 2]
            .map(|id| Relay::new(own(id), nodes.clone(), counters[id as usize].clone(), LIMIT));

        let mut mesh = JoinSet::new();
        for (from, to) in [(0_usize, 1_usize), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let (near, far) = duplex(BUFFER_BYTES);
            let speaker = relays[from].clone();
            let listener = relays[to].clone();
            mesh.spawn(async move { run_outgoing(&speaker, to as u64, near).await });
            mesh.spawn(async move { run_incoming(&listener, from as u64, far).await });
        }
        Self { nodes, counters, relays, mesh, draining: watch::Sender::new(false) }
    }

    /// Connects a node to its home, and waits until all relays know of it.
    async fn connect(&self, member: usize, node: u8) -> Client {
        let mut client = self.open(member, node).await;
        client.send(frame::NOTE_PREFERRED, &[&[1]]).await;
        self.wait_for_member(node, Some(member as u64)).await;
        client
    }

    async fn wait_for_member(&self, node: u8, member: Option<u64>) {
        let Identity { cvlan, key, .. } = identity(node);
        let agree = || self.relays.iter().all(|relay| relay.member_of(cvlan, key) == member);
        until_true("all relays know where the client is", agree).await;
    }

    async fn open(&self, member: usize, node: u8) -> Client {
        let (io, mut server_io) = duplex(BUFFER_BYTES);
        let relay = self.relays[member].clone();
        let draining = self.draining.subscribe();
        let server = tokio::spawn(async move {
            let mut buffer = BytesMut::new();
            let derp = Derp::accept(&mut server_io, &mut buffer).await?;
            let identity = relay.controller.authorize(&derp.node_key).unwrap();
            serve(&relay, identity, Box::new(derp), server_io, buffer, draining).await
        });
        let mut client = Client { io, buffer: BytesMut::new(), server };

        let server_key = *client.receive(frame::SERVER_KEY).await.last_chunk().unwrap();
        client.send(frame::CLIENT_INFO, &[&client_info(key(node), node, server_key)]).await;
        client.receive(frame::SERVER_INFO).await;
        client
    }
}

fn client_info(claimed: Key, sealed_by: u8, server_key: Key) -> Vec<u8> {
    let shared = SalsaBox::new(&server_key.into(), &[sealed_by; 32].into());
    let sealed = shared.encrypt(&[7; 24].into(), &b"{}"[..]).unwrap();
    [&claimed[..], &[7; 24], &sealed].concat()
}

struct Client {
    io: DuplexStream,
    buffer: BytesMut,
    server: JoinHandle<io::Result<()>>,
}

impl Client {
    async fn send(&mut self, frame_type: u8, parts: &[&[u8]]) {
        let mut out = BytesMut::new();
        frame::encode(&mut out, frame_type, parts);
        self.io.write_all(&out).await.unwrap();
    }

    async fn send_packet(&mut self, to: u8, packet: &[u8]) {
        self.send(frame::SEND_PACKET, &[&key(to), packet]).await;
    }

    /// Returns the body of the next frame, which must have this type.
    async fn receive(&mut self, expected: u8) -> Bytes {
        loop {
            if let Some((frame_type, body)) = frame::decode(&mut self.buffer).unwrap() {
                assert_eq!(frame_type, expected, "{body:?}");
                return body;
            }
            let read = timeout(TEST_TIMEOUT, self.io.read_buf(&mut self.buffer)).await.unwrap();
            assert_ne!(read.unwrap(), 0, "the relay closed the connection");
        }
    }

    async fn expect_packet(&mut self, from: u8, packet: &[u8]) {
        assert_eq!(self.receive(frame::RECV_PACKET).await, [&key(from), packet].concat());
    }

    async fn expect_unreachable(&mut self, node: u8) {
        self.send_packet(node, b"lost").await;
        assert_eq!(self.receive(frame::PEER_GONE).await[..32], key(node));
    }

    async fn wait_for_close(self) -> io::Result<()> {
        timeout(TEST_TIMEOUT, self.server).await.expect("the connection stays").unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn packets_are_relayed_across_controllers() {
    let mut cluster = Cluster::new();
    let mut a = cluster.connect(0, 1).await;
    a.expect_unreachable(2).await;

    let mut b = cluster.connect(1, 2).await;
    a.send_packet(2, b"request").await;
    b.expect_packet(1, b"request").await;
    b.send_packet(1, b"reply").await;
    a.expect_packet(2, b"reply").await;

    // b moves to the other member, and its old connection is closed.
    let mut newer = cluster.connect(0, 2).await;
    b.wait_for_close().await.unwrap();
    a.send_packet(2, b"request").await;
    newer.expect_packet(1, b"request").await;

    // Without a connection between the members, a member knows only its own clients.
    let mut c = cluster.connect(1, 3).await;
    c.send_packet(1, b"request").await;
    a.expect_packet(3, b"request").await;
    cluster.mesh.shutdown().await;
    c.expect_unreachable(1).await;

    cluster.draining.send_replace(true);
    c.wait_for_close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_app_sends_on_any_connection_and_receives_at_its_home() {
    for member in [0, 1] {
        let cluster = Cluster::new();
        let mut peer = cluster.connect(2, 1).await;
        let mut home = cluster.connect(0, 2).await;
        let replaced = cluster.open(member, 2).await;
        let mut other = cluster.open(member, 2).await;
        replaced.wait_for_close().await.unwrap();

        other.send_packet(1, b"request").await;
        peer.expect_packet(2, b"request").await;
        peer.send_packet(2, b"reply").await;
        home.expect_packet(1, b"reply").await;

        drop(home);
        cluster.wait_for_member(2, None).await;
        other.send_packet(1, b"request").await;
        peer.expect_packet(2, b"request").await;
        peer.send_packet(2, b"reply").await;
        other.expect_packet(1, b"reply").await;

        let revoked = cluster.open(member, 2).await;
        cluster.nodes.0.lock().truncate(1);
        cluster.relays[member].evict_unauthorized();
        revoked.wait_for_close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_app_that_opens_two_regions_at_once_keeps_its_home() {
    let cluster = Cluster::new();
    sleep(Duration::from_millis(1)).await;
    let [home, other] = [0, 1].map(|member: usize| {
        let derp = Derp::verify(&[9; 32].into(), &client_info(key(1), 1, key(9)), [0; 24]);
        cluster.relays[member].register(identity(1), Box::new(derp.unwrap()))
    });
    home.declare_home();
    timeout(TEST_TIMEOUT, other.mailbox.disconnect.notified()).await.unwrap();
    timeout(TEST_TIMEOUT, home.mailbox.disconnect.notified()).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn probes_measure_every_link_and_spread_the_locations() {
    let cluster = Cluster::new();
    for relay in &cluster.relays {
        let state = || relay.links.topology.read().own_state(relay.links.now_us());
        until_true("both links are measured", || state().round_trips_us.len() == 2).await;
        assert_eq!(Vec::from_iter(relay.locations().into_keys()), ["l0", "l1", "l2"]);
    }
}

/// Replaces a relay's measurements, so that it reaches member 2 through `via`.
fn force_detour(relay: &Relay, via: u64) {
    let now_us = relay.links.now_us();
    let mut topology = relay.links.topology.write();
    for (member, round_trip_us) in [(via, 1_000), (2, 80_000)] {
        topology.record_disconnection(member, now_us);
        (0..10).for_each(|_| topology.record_reply(member, now_us - round_trip_us, now_us));
    }
    let state = LinkState { round_trips_us: vec![(2, 1_000)], ..LinkState::default() };
    topology.record_state(via, state, now_us);
    assert_eq!(topology.detour(2), Some(via));
}

#[tokio::test(start_paused = true)]
async fn a_detour_has_one_hop_and_ends_with_its_link() {
    let cluster = Cluster::new();
    advance(Duration::from_millis(100)).await;
    let mut a = cluster.connect(0, 1).await;
    let mut b = cluster.connect(2, 2).await;
    let relayed = || cluster.counters.each_ref().map(|it| it.bytes.load(Relaxed));

    // Each of the two takes the other for the shorter path.
    force_detour(&cluster.relays[0], 1);
    force_detour(&cluster.relays[1], 0);
    a.send_packet(2, b"1").await;
    b.expect_packet(1, b"1").await;
    assert_eq!(relayed(), [1, 1, 1]);

    cluster.relays[0].links.queues.write().remove(&1);
    a.send_packet(2, b"2").await;
    b.expect_packet(1, b"2").await;
    assert_eq!(relayed(), [2, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn an_older_relay_keeps_its_clients_across_overlapping_connections() {
    let cluster = Cluster::new();
    let relay = &cluster.relays[0];
    let cvlan = identity(1).cvlan;
    let mut connections = Vec::new();
    for last in [1, 2] {
        let mut frames = BytesMut::new();
        for node in 1..=last {
            MeshFrame::PeerPresent { cvlan, key: key(node), new: false }.encode(&mut frames);
        }
        let (mut near, far) = duplex(BUFFER_BYTES);
        near.write_all(&frames).await.unwrap();
        let listener = relay.clone();
        connections
            .push((near, tokio::spawn(async move { run_incoming(&listener, 9, far).await })));
        until_true("the list has arrived", || relay.member_of(cvlan, key(last)).is_some()).await;
    }

    let (first, task) = connections.remove(0);
    drop(first);
    task.await.unwrap().unwrap();
    assert_eq!(relay.member_of(cvlan, key(1)), Some(9));
    assert!(relay.locations().is_empty());
}

/// Opens a mesh connection to the relay, as that member.
fn mesh_connection(relay: &Arc<Relay>, member: u64) -> DuplexStream {
    let (near, far) = duplex(BUFFER_BYTES);
    let listener = relay.clone();
    tokio::spawn(async move { run_incoming(&listener, member, far).await });
    near
}

#[tokio::test(start_paused = true)]
async fn a_moved_client_stays_known_in_any_order_of_announcements() {
    let Identity { cvlan, key, .. } = identity(1);
    let present = |new| MeshFrame::PeerPresent { cvlan, key, new };
    let gone = || MeshFrame::PeerGone { cvlan, key };
    for (case, frames, expected) in [
        ("a late link", [(0_usize, present(true)), (1, present(false)), (0, gone())], Some(9)),
        ("a slow link", [(1, present(true)), (0, present(true)), (0, gone())], Some(9)),
        ("a second link", [(1, present(true)), (2, present(false)), (2, gone())], None),
    ] {
        let cluster = Cluster::new();
        let relay = &cluster.relays[0];
        let mut connections = [8, 9, 9].map(|member| mesh_connection(relay, member));
        for (index, frame) in frames {
            let mut bytes = BytesMut::new();
            frame.encode(&mut bytes);
            connections[index].write_all(&bytes).await.unwrap();
            // The paused clock advances only after the relay has read the frame.
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(relay.member_of(cvlan, key), expected, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_relay_without_clients_hides_the_locations() {
    let cluster = Cluster::new();
    let relay = &cluster.relays[0];
    until_true("all locations are known", || relay.locations().len() == 3).await;
    relay.set_members(&[0, 1, 2, 9]);
    let _silent = mesh_connection(relay, 9);
    until_true("the locations are hidden", || relay.locations().is_empty()).await;
}

/// Encodes only the keys of arriving peers, which DERP omits.
struct Arrivals;

impl Framing for Arrivals {
    fn decode(&self, _: &mut BytesMut) -> io::Result<Option<ClientMessage>> {
        Ok(None)
    }

    fn encode(&self, message: RelayMessage, out: &mut BytesMut) {
        if let RelayMessage::PeerPresent(key) = message {
            out.extend_from_slice(&key);
        }
    }

    fn liveness(&self) -> Liveness {
        Liveness::ClientSends { timeout: TEST_TIMEOUT }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_learns_when_its_receiver_connects_to_another_controller() {
    let cluster = Cluster::new();
    let sender = cluster.relays[0].register(identity(1), Box::new(Arrivals));
    for receiver in [STRANGER, 2] {
        crate::router::forward(&sender, key(receiver), &Bytes::from_static(b"lost"));
        cluster.connect(1, receiver).await;
    }
    assert_eq!(sender.mailbox.queue.take_bytes()[..], key(2));
}

#[tokio::test(start_paused = true)]
async fn no_packet_passes_between_cvlans() {
    for member in [0, 1] {
        let cluster = Cluster::new();
        let mut a = cluster.connect(0, 1).await;
        let mut stranger = cluster.connect(member, STRANGER).await;

        a.expect_unreachable(STRANGER).await;
        stranger.expect_unreachable(1).await;
        a.receive(frame::KEEP_ALIVE).await;
        stranger.receive(frame::KEEP_ALIVE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoked_node_is_disconnected_even_during_its_handshake() {
    let cluster = Cluster::new();
    let mut a = cluster.connect(0, 1).await;
    let b = cluster.connect(0, 2).await;

    cluster.nodes.0.lock().truncate(1);
    cluster.relays[0].evict_unauthorized();
    b.wait_for_close().await.unwrap();
    a.expect_unreachable(2).await;

    let late = cluster.relays[0].register(identity(3), Box::new(Arrivals));
    timeout(TEST_TIMEOUT, late.mailbox.disconnect.notified()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_silent_app_stays_connected() {
    let cluster = Cluster::new();
    let mut a = cluster.connect(0, 1).await;
    for _ in 0..20 {
        a.receive(frame::KEEP_ALIVE).await;
    }
    a.send(frame::PING, &[b"12345678"]).await;
    assert_eq!(a.receive(frame::PONG).await, "12345678");
}

#[tokio::test(start_paused = true)]
async fn useless_packets_and_unknown_frames_are_dropped() {
    let cluster = Cluster::new();
    let mut a = cluster.connect(0, 1).await;
    let mut b = cluster.connect(0, 2).await;

    a.send(0x7f, &[b"from a later version"]).await;
    for packet in [&b""[..], b"CVP1 from an agent", &[1; PACKET_MAX + 1], &[2; PACKET_MAX]] {
        a.send_packet(2, packet).await;
    }
    b.expect_packet(1, &[2; PACKET_MAX]).await;
}

#[tokio::test(start_paused = true)]
async fn an_invalid_frame_closes_the_connection() {
    for (frame_type, length, expected) in [
        (frame::SEND_PACKET, 65_537, "the limit is 65536"),
        (frame::SEND_PACKET, 31, "too short"),
        (frame::PING, 7, "too short"),
        (frame::FORWARD_PACKET, 80, "only for a mesh"),
        (frame::WATCH_CONNS, 0, "only for a mesh"),
        (frame::CLOSE_PEER, 32, "only for a mesh"),
    ] {
        let cluster = Cluster::new();
        let mut a = cluster.connect(0, 1).await;
        a.send(frame_type, &[&vec![0; length]]).await;

        let error = a.wait_for_close().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn client_info_proves_its_key_to_one_connection() {
    let low_order = [0; 32];
    for (client_info, expected) in [
        (client_info(key(1), 1, key(9)), Some(key(1))),
        (client_info(key(2), 1, key(9)), None),
        (client_info(key(1), 1, key(8)), None),
        (client_info(low_order, 1, low_order), None),
    ] {
        let verified = Derp::verify(&[9; 32].into(), &client_info, [0; 24]);
        assert_eq!(verified.map(|derp| derp.node_key), expected);
    }
}
