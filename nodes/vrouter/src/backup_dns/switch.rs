//! The switch of a backup DNS server. It answers DNS queries and pings to its own address, and
//! drops every other packet.

use crate::dns::Resolvers;
use crate::icmp::echo_reply;
use crate::switch::destination;
use cvlan_dns::{Handled, PacketClient, Role, Server, Settings};
use cvlan_link::network_map::SharedMap;
use cvlan_tunnel::{Outlet, Switch, Verdict};
use parking_lot::RwLock;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// Clones share their state.
#[derive(Clone)]
pub(super) struct DnsSwitch {
    pub server: Server,
    address: Arc<RwLock<Option<IpAddr>>>,
}

impl DnsSwitch {
    pub fn new(resolvers: Resolvers) -> Self {
        let settings = Settings { role: Role::Gateway, resolvers, mark: None };
        let server = Server::new(SharedMap::default(), settings);
        // It has no tunnel to machines, so a split DNS server inside the CVLAN fails at once.
        let no_route = PacketClient::new(|_| Err(ErrorKind::NetworkUnreachable.into()));
        server.set_tunnel_transport(Arc::new(no_route));
        Self { server, address: Arc::default() }
    }

    pub fn set_address(&self, address: Option<Ipv4Addr>) {
        *self.address.write() = address.map(IpAddr::V4);
    }
}

impl Switch for DnsSwitch {
    fn pass(&self, packet: &[u8]) -> Verdict {
        if destination(packet).is_none_or(|to| Some(to) != *self.address.read()) {
            return Verdict::Drop;
        }
        match self.server.handle_packet(packet) {
            Handled::Reply(reply) => Verdict::Reply(reply),
            Handled::Taken => Verdict::Drop,
            Handled::Pass => echo_reply(packet).map_or(Verdict::Drop, Verdict::Reply),
        }
    }

    fn connect(&self, outlet: Outlet) {
        self.server.connect(move |packet| outlet.send(packet));
    }
}
