//! Tests the relay: admission, packet forwarding and eviction.

use crate::common::{Controller, Machine, Sync, options, random, tls_connect};
use bytes::{Bytes, BytesMut};
use cvlan_core::id::NodeId;
use cvlan_core::net::relay::{Frame, IDLE_TIMEOUT_MS, PACKET_MAX, PATH, PROTOCOL, compute_proof};
use cvlan_core::net::{disco, stun};
use cvlan_testkit::{TEST_TIMEOUT, until, until_true};
use serde_json::json;
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use x25519_dalek::{PublicKey, StaticSecret};

pub struct RelayClient {
    io: TlsStream<TcpStream>,
    buffer: BytesMut,
}

impl RelayClient {
    pub async fn connect(controller: &Controller) -> Result<Self, String> {
        let io = tls_connect(controller, None).await?;
        let (io, buffer) = Sync::upgrade_to(io, PATH, PROTOCOL).await?;
        Ok(Self { io, buffer })
    }

    /// Proves possession of `key` for `node`. Returns true if the relay admits it.
    pub async fn prove(&mut self, node: &str, key: &StaticSecret) -> bool {
        let Some(Frame::Challenge(challenge)) = self.next().await else { panic!("no challenge") };
        let (node, shared) = (NodeId::of(node), key.diffie_hellman(&PublicKey::from(challenge)));
        let mac = compute_proof(shared.as_bytes(), node, &challenge);
        self.send(Frame::Proof { node, mac }).await;
        self.next().await == Some(Frame::Welcome)
    }

    pub async fn connect_as(controller: &Controller, node: &str, machine: &Machine) -> Self {
        let mut client = Self::connect(controller).await.unwrap();
        assert!(client.prove(node, &machine.wg).await);
        client
    }

    async fn send(&mut self, frame: Frame) {
        let mut out = BytesMut::new();
        frame.encode(&mut out);
        self.io.write_all(&out).await.unwrap();
        self.io.flush().await.unwrap();
    }

    /// Returns `None` if the relay has closed the connection.
    pub async fn next(&mut self) -> Option<Frame> {
        let next = async {
            loop {
                if let Some(frame) = Frame::decode(&mut self.buffer).unwrap() {
                    return Some(frame);
                }
                if self.io.read_buf(&mut self.buffer).await.unwrap_or_default() == 0 {
                    return None;
                }
            }
        };
        timeout(TEST_TIMEOUT, next)
            .await
            .expect("timed out waiting for a frame or the end of the stream")
    }
}

fn key(machine: &Machine) -> [u8; 32] {
    PublicKey::from(&machine.wg).to_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn packets_are_relayed_only_within_one_network() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(10).await;
    let (a, b) = (Machine::new("a"), Machine::new("b"));
    let (node_a, node_b) = (
        a.register(&controller, &token).await.node_id,
        b.register(&controller, &token).await.node_id,
    );
    let refused = RelayClient::connect(&controller).await.unwrap().prove(&node_a, &b.wg).await;
    assert!(!refused, "another machine's key");
    let stranger = StaticSecret::from(random::<32>());
    let unknown = RelayClient::connect(&controller).await.unwrap().prove("", &stranger).await;
    assert!(!unknown, "no node");

    let mut at_a = RelayClient::connect_as(&controller, &node_a, &a).await;
    let packet = Bytes::from(random::<PACKET_MAX>().to_vec());
    at_a.send(Frame::Send { to: key(&b), packet: packet.clone() }).await;
    assert_eq!(at_a.next().await, Some(Frame::PeerGone(key(&b))));
    let connected = admin.get("/tenants/acme/nodes/a").await.expect(200).json();
    assert_eq!(connected["relay"], controller.running.app().log.head().state.node_urls()[0]);
    assert!(admin.get("/tenants/acme/nodes/b").await.expect(200).json()["relay"].is_null());

    let mut at_b = RelayClient::connect_as(&controller, &node_b, &b).await;
    let here = Frame::Recv { from: key(&b), packet: Bytes::new() };
    assert_eq!(at_a.next().await, Some(here), "it had a packet for b");
    at_a.send(Frame::KeepAlive).await;
    at_a.send(Frame::Send { to: key(&b), packet: packet.clone() }).await;
    assert_eq!(at_b.next().await, Some(Frame::Recv { from: key(&a), packet: packet.clone() }));

    // An agent that has not asked for disco messages gets none.
    at_a.send(Frame::Send { to: key(&b), packet: disco::MAGIC.into() }).await;
    at_a.send(Frame::Send { to: key(&b), packet: Bytes::new() }).await;
    assert_eq!(at_b.next().await, Some(Frame::Recv { from: key(&a), packet: Bytes::new() }));

    // A newer connection replaces the previous one.
    let mut newer = RelayClient::connect_as(&controller, &node_b, &b).await;
    assert_eq!(at_b.next().await, None);
    at_a.send(Frame::Send { to: key(&b), packet: packet.clone() }).await;
    assert_eq!(newer.next().await, Some(Frame::Recv { from: key(&a), packet: packet.clone() }));

    let metrics = controller.running.app().metrics.clone();
    // The relay closes the replaced connection before it stops counting it.
    until_true("two clients are counted", || metrics.relay.clients.load(Relaxed) == 2).await;
    let bytes = || metrics.relay.bytes.load(Relaxed);
    until_true("the packets are counted", || {
        bytes() == (2 * PACKET_MAX + disco::MAGIC.len()) as u64
    })
    .await;

    // A client that does not read loses packets and does not block the others.
    for _ in 0..4_000 {
        at_a.send(Frame::Send { to: key(&b), packet: packet.clone() }).await;
        if metrics.relay.dropped.load(Relaxed) > 0 {
            break;
        }
    }
    until_true("a packet is dropped", || metrics.relay.dropped.load(Relaxed) > 0).await;

    // A deleted or disabled node is disconnected immediately and cannot reconnect.
    admin.delete("/tenants/acme/nodes/a").await.expect(204);
    let ended = async { while at_a.next().await.is_some() {} };
    const {
        assert!(IDLE_TIMEOUT_MS > 2 * TEST_TIMEOUT.as_millis() as u64, "no idle timeout can end it")
    };
    timeout(TEST_TIMEOUT, ended).await.expect("a deleted node stays");
    assert!(!RelayClient::connect(&controller).await.unwrap().prove(&node_a, &a.wg).await);
    // So is the node of a disabled user.
    let (c, ann) = (
        Machine::new("c"),
        json!({"name": "ann", "role": "basic", "password": crate::common::PASSWORD}),
    );
    let node_c = c.register(&controller, &token).await.node_id;
    admin.post("/tenants/acme/users", ann).await.expect(201);
    admin.patch("/tenants/acme/nodes/c", json!({"owner": "ann"})).await.expect(200);
    let mut at_c = RelayClient::connect_as(&controller, &node_c, &c).await;
    admin.patch("/tenants/acme/users/ann", json!({"disabled": true})).await.expect(200);
    assert_eq!(at_c.next().await, None);
    assert!(!RelayClient::connect(&controller).await.unwrap().prove(&node_c, &c.wg).await);
    admin.patch("/tenants/acme/nodes/b", json!({"status": "disabled"})).await.expect(200);
    until_true("both are out", || metrics.relay.clients.load(Relaxed) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn derp_is_served_only_while_a_cvlan_accepts_apps() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let upgrade = async || {
        Sync::upgrade_to(tls_connect(&controller, None).await?, "/derp", "DERP").await.map(drop)
    };
    assert!(upgrade().await.unwrap_err().starts_with("HTTP/1.1 404"));

    admin.post("/tenants/acme/cvlans", json!({"name": "phones", "apps": true})).await.expect(201);
    upgrade().await.unwrap();

    admin.patch("/tenants/acme/cvlans/phones", json!({"apps": false})).await.expect(200);
    assert!(upgrade().await.unwrap_err().starts_with("HTTP/1.1 404"));
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_can_be_disabled() {
    let controller = Controller::with(|dir| cvlan_controller::process::config::Options {
        relay: false,
        ..options(dir)
    })
    .await;
    let refused = RelayClient::connect(&controller).await.err().unwrap();
    assert!(refused.starts_with("HTTP/1.1 404"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stun_returns_the_address_and_ignores_other_packets() {
    let controller = Controller::new().await;
    let machine = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    machine.connect(controller.running.node_address()).await.unwrap();
    let request = stun::request([7; 12]);
    // A valid request that is shorter than its response.
    let mut short = stun::request([8; 12]);
    short.truncate(20);
    short[2..4].fill(0);
    let mut response = [0; 1500];
    // The port may open a moment after the controller is ready.
    let length = until("a STUN response arrives", async || {
        for packet in [&[][..], &short, &[0xff; 44], &[0; 1400], &request] {
            let _ = machine.send(packet).await;
        }
        machine.try_recv(&mut response).map_err(|error| error.to_string())
    })
    .await;
    let seen = machine.local_addr().unwrap();
    assert_eq!(
        stun::parse_response(&response[..length]),
        Some(([7; 12], seen)),
        "the first response"
    );
}
