//! A gateway's DNS server. Devices send all their queries to it.
//!
//! It queries split DNS servers inside the CVLAN from the address of the device that asked. The
//! gateway, the subnet router and the server thus apply that device's access rules.

pub use cvlan_dns::{Resolvers, Source};

use cvlan_dns::{Handled, PacketClient, Role, Server, Settings};
use cvlan_link::network_map::SharedMap;
use cvlan_tunnel::{Filter, Outlet, Verdict};
use parking_lot::RwLock;
use std::io::ErrorKind;
use std::sync::Arc;

type SendPacket = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The DNS server of one gateway. Clones share it.
#[derive(Clone)]
pub(crate) struct Dns {
    server: Server,
    split_client: PacketClient,
    /// Sends a packet of `split_client` if the switch would forward it; `None` until the hub is up.
    send_to_peer: Arc<RwLock<Option<SendPacket>>>,
}

impl Default for Dns {
    fn default() -> Self {
        Self::new(Resolvers::default())
    }
}

impl Dns {
    /// Creates a server with no names.
    pub fn new(resolvers: Resolvers) -> Self {
        let send_to_peer: Arc<RwLock<Option<SendPacket>>> = Arc::default();
        let current = send_to_peer.clone();
        let split_client = PacketClient::new(move |packet| {
            let send = current.read().clone();
            let is_sent = send.is_some_and(|send| send(packet));
            is_sent.then_some(()).ok_or(ErrorKind::HostUnreachable.into())
        });
        let settings = Settings { role: Role::Gateway, resolvers, mark: None };
        let server = Server::new(SharedMap::default(), settings);
        server.set_tunnel_transport(Arc::new(split_client.clone()));
        Self { server, split_client, send_to_peer }
    }

    /// The source of its answers about the CVLAN.
    pub fn network_map(&self) -> &SharedMap {
        self.server.network_map()
    }

    /// Sets the access rules, which decide the names that a device resolves.
    pub fn set_filter(&self, filter: Option<Arc<Filter>>) {
        self.server.set_filter(filter);
    }

    /// Connects the server to the hub. `may_forward` returns true if the switch would forward a
    /// device's packet to a peer. Requires a Tokio runtime.
    pub fn connect(
        &self,
        outlet: Outlet,
        may_forward: impl Fn(&[u8]) -> bool + Send + Sync + 'static,
    ) {
        let replies = outlet.clone();
        self.server.connect(move |packet| replies.send(packet));
        let send = move |packet: &[u8]| may_forward(packet).then(|| outlet.send(packet)).is_some();
        *self.send_to_peer.write() = Some(Arc::new(send));
    }

    /// Returns the verdict for a packet addressed to the gateway, or `None` if it is not a query.
    pub fn handle_packet(&self, packet: &[u8]) -> Option<Verdict> {
        match self.server.handle_packet(packet) {
            Handled::Pass => None,
            Handled::Reply(reply) => Some(Verdict::Reply(reply)),
            Handled::Taken => Some(Verdict::Drop),
        }
    }

    /// Returns true if a packet for a device was the response to a split DNS query, and is consumed.
    pub fn receive_response(&self, packet: &[u8]) -> bool {
        self.split_client.receive(packet)
    }
}
