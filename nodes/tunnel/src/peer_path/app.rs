//! Path discovery with a Tailscale app: translates between disco and the messages of agents.
//!
//! The network map does not mark apps. An app sends CallMeMaybe through the relay whenever it has
//! packets for this machine and no direct path. The relay has authenticated that sender, so the
//! message also delivers its current disco key.

use super::{PeerPath, StepContext};
use crate::datagram::MessageTarget;
use crate::direct_path::within;
use crate::disco::{DiscoKey, DiscoKeys, DiscoMessage, TxId, disco_sender};
use crate::message::{HolePunch, Message, OwnKey};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

/// Minimum interval between key derivations for one peer. Each costs three scalar multiplications.
const DERIVATION_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The source that disco reports for a relayed ping. The port is the DERP region.
const RELAY_SOURCE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 3, 3, 40)), 1);

impl PeerPath {
    pub(super) fn is_app(&self) -> bool {
        self.disco.is_some()
    }

    /// Returns true if data for an app has no direct path.
    pub fn is_relaying_to_app(&self, now: Instant) -> bool {
        self.is_app() && self.is_used(now) && self.direct.is_none()
    }

    pub fn disco_key(&self) -> Option<DiscoKey> {
        self.disco.as_ref().map(|keys| keys.remote)
    }

    pub fn open_disco(&self, packet: &[u8]) -> Option<DiscoMessage> {
        self.disco.as_ref()?.open(packet, &self.key)
    }

    /// Handles a disco message that arrived through the relay, and returns the reply to send there.
    pub fn receive_relayed_disco(
        &mut self,
        own: &OwnKey,
        packet: &[u8],
        now: Instant,
    ) -> Option<Vec<u8>> {
        match self.open_disco(packet).or_else(|| self.learn_disco_key(own, packet, now))? {
            DiscoMessage::CallMeMaybe(public_addresses) => {
                // An app replies to no invitation, so none can have crossed its own.
                self.invited = None;
                let remote = HolePunch { public_addresses, ..HolePunch::default() };
                self.receive_relayed_message(Message::Invite(remote), now);
                None
            }
            // `tailscale ping` sends these.
            DiscoMessage::Ping { tx_id, .. } => self.seal_pong(tx_id, RELAY_SOURCE),
            DiscoMessage::Pong { .. } => None,
        }
    }

    /// Adopts the sender's disco key, if the message proves that this peer holds it.
    fn learn_disco_key(
        &mut self,
        own: &OwnKey,
        packet: &[u8],
        now: Instant,
    ) -> Option<DiscoMessage> {
        if self.disco_derived.is_some_and(|at| within(now, at, DERIVATION_INTERVAL_MIN)) {
            return None;
        }
        self.disco_derived = Some(now);

        let keys = DiscoKeys::new(own, disco_sender(packet)?)?;
        let message = keys.open(packet, &self.key)?;
        // A pong names no sender, so this peer may have copied it from another app's UDP traffic.
        if matches!(message, DiscoMessage::Pong { .. }) {
            return None;
        }

        // The app has restarted, and has forgotten the path.
        self.disco = Some(Box::new(keys));
        self.direct = None;
        Some(message)
    }

    /// Handles a disco message that arrived over UDP.
    pub fn receive_disco(
        &mut self,
        message: DiscoMessage,
        from: SocketAddr,
        context: &mut StepContext,
    ) {
        match message {
            DiscoMessage::Ping { tx_id, .. } => {
                let pong = self.seal_pong(tx_id, from);
                context.out.extend(pong.map(|pong| (MessageTarget::Address(from), pong)));
                self.record_ping(from, context);
            }
            DiscoMessage::Pong { tx_id: [0, 0, 0, 0, id @ ..], .. } => {
                let pong =
                    Message::Pong { id: u64::from_be_bytes(id), packets: 0, probe_mtu_max: None };
                self.receive_message(pong, from, 0, context);
            }
            DiscoMessage::Pong { .. } | DiscoMessage::CallMeMaybe(_) => {}
        }
    }

    fn seal_pong(&self, tx_id: TxId, source: SocketAddr) -> Option<Vec<u8>> {
        self.disco.as_ref()?.seal(&DiscoMessage::Pong { tx_id, source })
    }
}

/// Encrypts the disco form of an agent's message.
pub(super) fn seal_for_app(keys: &DiscoKeys, message: Message) -> Option<Vec<u8>> {
    keys.seal(&match message {
        Message::Ping(id) => {
            let [_, _, _, _, tx_id @ ..] = u128::from(id).to_be_bytes();
            DiscoMessage::Ping { tx_id, node_key: keys.own_node_key }
        }
        Message::Invite(own) | Message::InviteReply(own) => {
            DiscoMessage::CallMeMaybe(own.public_addresses)
        }
        Message::MtuProbe(..) | Message::Pong { .. } | Message::RelayInvite => return None,
    })
}
