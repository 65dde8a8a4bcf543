//! Names on VPP, which has no answer to DNS queries: `vrouterd` answers them as one more peer of each
//! gateway, at the address that CVLANs keep for that.
//!
//! ```text
//!  device ─ WireGuard ─► VPP ─ WireGuard ─► NameServer ─► the same way back
//! ```
//! So it takes no privilege, and nothing of VPP's operator. VPP's uplink has to be reachable from here.

use super::Vpp;
use crate::dns::Resolvers;
use crate::switch::CvlanSwitch;
use cvlan_core::address::names_ipv4;
use cvlan_link::network_map::SharedMap;
use cvlan_tunnel::{Config, Hub, Patch, Peer, PublicKey, TunnelError};
use hkdf::Hkdf;
use ipnet::IpNet;
use sha2::Sha256;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::Instant;
use x25519_dalek::StaticSecret;

/// How long VPP may take to answer the first call.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// The peer of one gateway that answers queries.
pub(super) struct NameServer {
    hub: Hub<CvlanSwitch>,
    switch: CvlanSwitch,
    /// The gateway's key.
    gateway: PublicKey,
    port: u16,
    /// Where the gateway was last called, and when.
    called: Option<(SocketAddr, Instant)>,
}

/// The private key of a gateway's name server. It stays the same, so that VPP keeps the peer while
/// `vrouterd` is away.
pub(super) fn key(gateway: &[u8; 32]) -> StaticSecret {
    let mut key = [0; 32];
    // 32 bytes are always a valid length.
    let _ = Hkdf::<Sha256>::new(None, gateway).expand(b"cvlan-names-v1", &mut key);
    key.into()
}

/// The address at which a gateway with these addresses answers queries.
pub(super) fn address(own: &[IpNet]) -> Option<IpNet> {
    own.iter().find_map(|net| match net {
        IpNet::V4(net) => IpNet::new(names_ipv4(*net).into(), net.prefix_len()).ok(),
        IpNet::V6(_) => None,
    })
}

impl NameServer {
    /// It is down, and knows no names yet.
    pub fn new(private_key: &[u8; 32], port: u16, resolvers: Resolvers) -> Self {
        let switch = CvlanSwitch::new(resolvers);
        let own = key(private_key).to_bytes();
        let gateway = x25519_dalek::PublicKey::from(&StaticSecret::from(*private_key)).to_bytes();
        // Any free port will do: it calls.
        let hub = Hub::new(own, 0, switch.clone());
        Self { hub, switch, gateway, port, called: None }
    }

    /// The source of its answers.
    pub fn network_map(&self) -> &SharedMap {
        self.switch.network_map()
    }

    /// The gateway has these addresses.
    pub fn addresses_set(&self, own: &[IpNet]) {
        let addresses = address(own).into_iter().collect();
        self.switch.configure(&Config { addresses, peers: Vec::new() });
    }

    /// Calls the gateway where VPP has another address than before. Says whether devices can be told of
    /// this server: not if VPP has left it without an answer.
    pub async fn check_connection(&mut self, vpp: &Vpp) -> Result<bool, TunnelError> {
        let Some(at) = vpp.address().map(|ip| SocketAddr::new(ip, self.port)) else {
            return Ok(true);
        };
        if self.called.is_none_or(|(called, _)| called != at) {
            let any = IpNet::new(IpAddr::from([0; 4]), 0).into_iter().collect();
            let (addresses, endpoints) = (Vec::new(), vec![at]);
            let peer = Peer { public_key: self.gateway, addresses, networks: any, endpoints };
            self.hub.configure(&Config::default()).await?;
            self.hub.patch(&Patch { upserts: vec![peer], ..Patch::default() }).await?;
            self.hub.call(&[self.gateway]).await;
            self.called = Some((at, Instant::now()));
        }
        let is_connected = self.hub.stats().await.iter().any(|peer| peer.last_handshake.is_some());
        let is_new = self.called.is_none_or(|(_, since)| since.elapsed() < ANSWER_MAX);
        if !is_connected && !is_new {
            // WireGuard itself gives up after a while.
            self.hub.call(&[self.gateway]).await;
        }
        Ok(is_connected || is_new)
    }

    /// Ends it.
    pub async fn down(&mut self) {
        self.hub.down().await;
        self.called = None;
    }
}
