//! One side of a tunnel for tests. It drives [`Handshakes`] and a [`Channel`] as the data plane's threads do.

use super::crypto::public_key_of;
use super::*;
use crate::DropReason;
use crate::datagram::DatagramSource;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The id of the only peer.
pub const PEER: PeerId = 1;

pub fn key(n: u8) -> crate::PublicKey {
    public_key_of(&[n; 32])
}

pub fn address(port: u16) -> DatagramSource {
    DatagramSource::Address(([192, 0, 2, 1], port).into())
}

pub fn sealed(session: &Session, plaintext: &[u8]) -> Vec<u8> {
    let mut message = [&[0; HEADER_BYTES], plaintext, &[0; TAG_BYTES]].concat();
    session.seal(session.reserve_counters(1).unwrap(), &mut message).unwrap();
    message
}

pub struct Side {
    pub handshakes: Handshakes,
    pub channel: Arc<Channel>,
    pub demand: Demand,
    /// Datagrams for the source of the last message, or for the peer.
    pub outbox: Vec<Vec<u8>>,
    pub indices: BTreeSet<u32>,
    pub timed_out_ms: Option<u64>,
    pub failures: Vec<DropReason>,
    staged: Vec<Vec<u8>>,
    clock: Tai64nClock,
}

impl Side {
    /// Its private key is `[own; 32]`.
    pub fn new(own: u8, peer: crate::PublicKey) -> Self {
        let (mut handshakes, channel) = (Handshakes::new([own; 32]), Arc::<Channel>::default());
        handshakes.add(PEER, peer, channel.clone());
        let (demand, outbox, indices, timed_out_ms, failures, staged, clock) = Default::default();
        Self { handshakes, channel, demand, outbox, indices, timed_out_ms, failures, staged, clock }
    }

    fn now(&mut self, ms: u64) -> Now {
        Now { ms, timestamp: self.clock.read(Duration::from_millis(1_000_000 + ms), ms) }
    }

    pub fn initiate(&mut self, now_ms: u64) {
        let now = self.now(now_ms);
        self.handshakes.initiate(PEER, now);
        self.handle_events(now_ms);
    }

    pub fn tick(&mut self, now_ms: u64) {
        let demand = Demand { has_staged_packets: !self.staged.is_empty(), ..self.demand };
        let now = self.now(now_ms);
        self.handshakes.tick(PEER, demand, now);
        self.handle_events(now_ms);
    }

    /// An empty packet is a keepalive.
    pub fn send(&mut self, packet: &[u8], now_ms: u64) {
        match self.channel.current(now_ms) {
            Some(session) => {
                self.outbox.push(sealed(&session, packet));
                self.channel.record_sent(!packet.is_empty(), now_ms);
            }
            None => {
                self.staged.push(packet.to_vec());
                self.tick(now_ms);
            }
        }
    }

    /// Returns the plaintext, which is empty for a keepalive and a handshake message.
    pub fn receive(&mut self, incoming: Incoming, now_ms: u64) -> Result<Vec<u8>, DropReason> {
        let Some(index) = transport_receiver(incoming.datagram) else {
            let result = self.handshakes.receive(incoming, now_ms);
            self.handle_events(now_ms);
            return result.map(|()| Vec::new());
        };
        self.indices.get(&index).ok_or(DropReason::UnknownSession)?;
        let (session, mut message) =
            (self.channel.find(index, now_ms)?, incoming.datagram.to_vec());
        let length = session.open(&mut message)?;
        if self.channel.record_received(&session, length > 0, now_ms) {
            self.send_staged(now_ms);
        }
        Ok(message[HEADER_BYTES..][..length].to_vec())
    }

    fn send_staged(&mut self, now_ms: u64) {
        std::mem::take(&mut self.staged).iter().for_each(|packet| self.send(packet, now_ms));
    }

    fn handle_events(&mut self, now_ms: u64) {
        for event in self.handshakes.take_events() {
            match event {
                Event::IndexAdded(index, _) => assert!(self.indices.insert(index)),
                Event::IndexRemoved(index) => assert!(self.indices.remove(&index)),
                Event::Dropped(reason) => self.failures.push(reason),
                Event::CookieReply(message)
                | Event::Peer(_, PeerEvent::Initiation(message) | PeerEvent::Response(message)) => {
                    self.outbox.push(message);
                }
                Event::Peer(_, PeerEvent::Authenticated | PeerEvent::Superseded) => {}
                Event::Peer(_, PeerEvent::Established) if !self.staged.is_empty() => {
                    self.send_staged(now_ms);
                }
                Event::Peer(_, PeerEvent::Established | PeerEvent::Keepalive) => {
                    self.send(&[], now_ms)
                }
                Event::Peer(_, PeerEvent::TimedOut) => {
                    self.staged.clear();
                    self.timed_out_ms = Some(now_ms);
                }
            }
        }
    }
}
