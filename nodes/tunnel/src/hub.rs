//! A gateway's data plane: WireGuard without a TUN device. It needs no privilege.
//!
//! ```text
//!  peer ─► UDP ─► WireGuard: is the source this peer's address? ─► Switch ─┐
//!  peer ◄─ UDP ◄─ WireGuard: whose address is the destination?  ◄──────────┘
//! ```
//! WireGuard itself checks both addresses against its peers (whitepaper, section 2). The [`Switch`]
//! decides about everything else, and answers what is for the gateway.
//!
//! The endpoint of a gateway is reachable, so its peers call it. It searches no paths, and follows
//! each peer to where its packets come from.

use crate::called_address::{CalledAddresses, HubPlace};
use crate::clock::clock;
use crate::datagram::Destination;
use crate::plane::{Output, Plane, RunningPlane, Socket, Start, Verdict};
use crate::{
    Config, DropReason, MTU, Offloads, Patch, Peer, PeerStats, PrefixTable, PublicKey, TunnelError,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Decides about packets. The source address of each is one of the peer that sent it.
pub trait Switch: Clone + Send + Sync + 'static {
    /// Decides about an IP packet. It is called for every packet, and must not wait.
    fn pass(&self, packet: &[u8]) -> Verdict;

    /// The hub is up. Until it is down, answers that take longer than [`Switch::pass`] may go out
    /// here.
    fn connect(&self, outlet: Outlet) {
        drop(outlet);
    }
}

/// Takes packets of the gateway itself.
#[derive(Clone)]
pub struct Outlet(Weak<Plane>);

impl Outlet {
    /// Sends an IP packet to the peer that has its destination address.
    pub fn send(&self, packet: &[u8]) {
        if let Some(plane) = self.0.upgrade() {
            plane.inject(packet, None);
        }
    }
}

/// WireGuard between the peers of one network.
pub struct Hub<S: Switch> {
    private_key: [u8; 32],
    listen_port: u16,
    switch: S,
    place: HubPlace,
    prefixes: PrefixTable,
    running: Option<Running>,
}

struct Running {
    plane: RunningPlane,
    called: CalledAddresses,
    peers: BTreeMap<PublicKey, Peer>,
}

impl<S: Switch> Hub<S> {
    /// A hub that is down.
    pub fn new(private_key: [u8; 32], listen_port: u16, switch: S) -> Self {
        let (place, prefixes) = Default::default();
        Self { private_key, listen_port, switch, place, prefixes, running: None }
    }

    /// Sets all prefixes of the CVLAN. A peer may not send from a longer prefix inside its own route.
    pub fn prefixes_set(&mut self, prefixes: PrefixTable) {
        if let Some(running) = &self.running {
            running.plane.plane.prefixes_set(prefixes.clone());
        }
        self.prefixes = prefixes;
    }

    /// The hub is there. To be called every few seconds while that is doubtful.
    pub fn place_set(&mut self, place: HubPlace) {
        if let Some(running) = &self.running {
            running.called.place_set(&place);
        }
        self.place = place;
    }

    /// Brings the hub to the peers of `config`, touching only those that differ; opens its socket
    /// where it is down.
    pub async fn configure(&mut self, config: &Config) -> Result<(), TunnelError> {
        let running = self.up()?;
        let wanted: BTreeMap<&PublicKey, &Peer> =
            config.peers.iter().map(|peer| (&peer.public_key, peer)).collect();
        let gone = running.peers.keys().filter(|key| !wanted.contains_key(key));
        let removed = gone.copied().collect();
        let differs = |peer: &&&Peer| running.peers.get(&peer.public_key) != Some(**peer);
        let upserts = wanted.values().filter(differs).map(|peer| (*peer).clone()).collect();
        running.patch(&Patch { addresses: None, upserts, removed });
        Ok(())
    }

    /// Changes the peers of a running hub.
    pub async fn patch(&mut self, patch: &Patch) -> Result<(), TunnelError> {
        self.running.as_mut().ok_or(TunnelError::Down)?.patch(patch);
        Ok(())
    }

    /// Sends each of these peers a handshake, unless it has a session here: after a restart they hear at once
    /// that their sessions are over.
    pub async fn call(&self, peers: &[PublicKey]) {
        let Some(Running { plane, .. }) = &self.running else { return };
        let connected: Vec<PublicKey> = (plane.plane.views().into_iter())
            .filter(|view| view.session_at.is_some())
            .map(|view| view.key)
            .collect();
        let others = peers.iter().filter(|key| connected.binary_search(key).is_err());
        plane.plane.initiate(others.copied());
    }

    /// The same for peers that have a session here: they may have a newer one with another hub.
    pub async fn call_again(&self, peers: &[PublicKey]) {
        if let Some(Running { plane, .. }) = &self.running {
            plane.plane.initiate(peers.iter().copied());
        }
    }

    /// How the peers are doing, ordered by key.
    pub async fn stats(&self) -> Vec<PeerStats> {
        let now = clock();
        let views = self.running.as_ref().map(|running| running.plane.plane.views());
        views.unwrap_or_default().iter().map(|view| view.stats(now)).collect()
    }

    /// The packets discarded since the hub came up, by reason.
    pub fn drops(&self) -> Vec<(DropReason, u64)> {
        self.running.as_ref().map(|running| running.plane.plane.drops.read()).unwrap_or_default()
    }

    /// Returns once WireGuard has failed for good, after an error of its socket for example.
    pub async fn failed(&mut self) {
        match &self.running {
            Some(running) => running.plane.plane.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Closes the socket and forgets the peers.
    pub async fn down(&mut self) {
        if let Some(running) = self.running.take() {
            running.plane.stop().await;
        }
    }

    fn up(&mut self) -> Result<&mut Running, TunnelError> {
        if self.running.is_none() {
            let (port, called) = (self.listen_port, CalledAddresses::default());
            called.place_set(&self.place);
            let socket = Socket::bind(port, None, called.clone())
                .map_err(|source| TunnelError::Port { port, source })?;
            let switch = self.switch.clone();
            let plane = Plane::start(Start {
                private_key: self.private_key,
                mtu: MTU,
                socket,
                output: Output::Switch(Box::new(move |packet| switch.pass(packet))),
                transport: None,
                offloads: Offloads::default(),
                name: format!("gateway{port}"),
            })?;
            plane.plane.prefixes_set(self.prefixes.clone());
            self.switch.connect(Outlet(Arc::downgrade(&plane.plane)));
            self.running = Some(Running { plane, called, peers: BTreeMap::new() });
        }
        self.running.as_mut().ok_or(TunnelError::Down)
    }
}

impl Running {
    fn patch(&mut self, patch: &Patch) {
        let changed = patch.upserts.iter().filter(|peer| {
            self.peers.get(&peer.public_key).is_none_or(|known| !known.same_allowed(peer))
        });
        let changed = changed.map(|peer| (peer.public_key, peer.allowed()));
        // Where a known peer's packets come from counts for more than where it says it is. A new one is not
        // called, and has no keepalive: peers behind address translators keep their ways open.
        let new = self.plane.plane.patch(&patch.removed, changed);
        patch.removed.iter().for_each(|key| _ = self.peers.remove(key));
        self.peers.extend(patch.upserts.iter().map(|peer| (peer.public_key, peer.clone())));
        for state in new {
            let peer = self.peers.get(&state.key);
            if let Some(at) = peer.and_then(|peer| peer.endpoints.first()) {
                state.destination_set(Destination::Address(*at));
            }
        }
    }
}
