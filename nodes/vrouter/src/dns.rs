//! A gateway's DNS server. Devices send all their queries to it.
//!
//! It queries split DNS servers inside the CVLAN from the address of the device that asked. The
//! gateway, the subnet router and the server thus apply that device's access rules.

pub use cvlan_dns::{Resolvers, Source};

use cvlan_dns::{Exchange, Handled, PacketClient, Request, Role, Server, Settings, Transport};
use cvlan_link::network_map::SharedMap;
use cvlan_tunnel::{Filter, Outlet, Verdict};
use parking_lot::RwLock;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;

type SendPacket = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The DNS server of one gateway. Clones share it.
#[derive(Clone)]
pub(crate) struct Dns {
    server: Server,
    split_client: Arc<SplitClient>,
    /// Sends a packet of `split_client` if the switch would forward it; `None` until the hub is up.
    send_to_peer: Arc<RwLock<Option<SendPacket>>>,
}

/// Queries the split DNS servers inside the CVLAN.
struct SplitClient {
    packets: PacketClient,
    map: SharedMap,
    /// Set if the server is a peer of the real gateway, and so may send only from this address.
    fixed_source: RwLock<Option<IpAddr>>,
}

impl Transport for SplitClient {
    fn exchange<'a>(&'a self, request: Request<'a>) -> Exchange<'a> {
        let source = match *self.fixed_source.read() {
            None => request.source,
            // The server could not apply the device's access rules to another address.
            Some(_) if self.map.read().own().is_some_and(|own| own.access.is_some()) => None,
            fixed => fixed,
        };
        self.packets.exchange(Request { source, ..request })
    }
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
        let packets = PacketClient::new(move |packet| {
            let send = current.read().clone();
            let is_sent = send.is_some_and(|send| send(packet));
            is_sent.then_some(()).ok_or(ErrorKind::HostUnreachable.into())
        });
        let settings = Settings { role: Role::Gateway, resolvers, mark: None };
        let server = Server::new(SharedMap::default(), settings);
        let (map, fixed_source) = (server.network_map().clone(), RwLock::default());
        let split_client = Arc::new(SplitClient { packets, map, fixed_source });
        server.set_tunnel_transport(split_client.clone());
        Self { server, split_client, send_to_peer }
    }

    /// The source of its answers about the CVLAN.
    pub fn network_map(&self) -> &SharedMap {
        self.server.network_map()
    }

    /// As [`cvlan_dns::Server::check_servers`].
    pub fn check_servers(&self) -> Vec<String> {
        self.server.check_servers()
    }

    /// Sets the access rules, which decide the names that a device resolves.
    pub fn set_filter(&self, filter: Option<Arc<Filter>>) {
        self.server.set_filter(filter);
    }

    /// Sends split DNS queries from this address instead of the device's.
    pub fn set_source(&self, address: Option<IpAddr>) {
        *self.split_client.fixed_source.write() = address;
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
        let client = Arc::downgrade(&self.split_client);
        let send = move |packet: &[u8]| {
            let is_behind_gateway =
                client.upgrade().is_some_and(|it| it.fixed_source.read().is_some());
            (is_behind_gateway || may_forward(packet)).then(|| outlet.send(packet)).is_some()
        };
        *self.send_to_peer.write() = Some(Arc::new(send));
    }

    /// Returns the verdict for a packet addressed to the gateway, or `None` if it is not DNS.
    pub fn handle_packet(&self, packet: &[u8]) -> Option<Verdict> {
        match self.server.handle_packet(packet) {
            Handled::Pass => self.receive_response(packet).then_some(Verdict::Drop),
            Handled::Reply(reply) => Some(Verdict::Reply(reply)),
            Handled::Taken => Some(Verdict::Drop),
        }
    }

    /// Returns true if the packet was the response to a split DNS query, and is consumed.
    pub fn receive_response(&self, packet: &[u8]) -> bool {
        self.split_client.packets.receive(packet)
    }
}
