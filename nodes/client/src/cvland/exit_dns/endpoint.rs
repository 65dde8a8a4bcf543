//! Connects the tunnel's DNS packets to this machine's two roles: user of an exit node, and exit node.

use cvlan_dns::{Exchange, Handled, PacketClient, Remote, Request, Resolvers, Server, Transport};
use cvlan_tunnel::{EXIT_RESOLVER, ExitDns, ExitDnsPort, PublicKey};
use parking_lot::RwLock;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

#[derive(Default)]
struct Path {
    port: ExitDnsPort,
    /// This machine's IPv4 address in the CVLAN.
    source: Option<IpAddr>,
    /// `None` if no exit node is selected, or if it is not a peer.
    exit: Option<PublicKey>,
}

pub(super) struct Endpoint {
    path: Arc<RwLock<Path>>,
    client: PacketClient,
    /// Answers the users of this machine.
    server: Server,
    /// This machine has an approved default route.
    is_exit_node: AtomicBool,
}

impl Endpoint {
    /// `server` forwards queries on the Tokio runtime from which this is called.
    pub fn new(server: Server) -> Self {
        let path = Arc::<RwLock<Path>>::default();
        let (queries, responses) = (path.clone(), path.clone());
        // The lock is not held while a packet is sent.
        let client = PacketClient::new(move |packet| {
            let (port, exit) = queries.read().parts();
            port.send_query(&exit.ok_or(ErrorKind::HostUnreachable)?, packet)
        });
        server.connect(move |packet| {
            let (port, _) = responses.read().parts();
            port.send_response(packet);
        });
        Self { path, client, server, is_exit_node: AtomicBool::new(false) }
    }

    pub fn set_path(&self, source: Option<IpAddr>, exit: Option<PublicKey>) {
        let mut path = self.path.write();
        (path.source, path.exit) = (source, exit);
    }

    /// Answers peers through these resolvers, or stops answering.
    pub fn serve_with(&self, resolvers: Option<Resolvers>) {
        let is_exit_node = resolvers.is_some();
        if let Some(resolvers) = resolvers {
            self.server.set_resolvers(resolvers);
        }
        self.is_exit_node.store(is_exit_node, Relaxed);
    }

    /// The DNS server of the selected exit node.
    pub fn remote(self: &Arc<Self>) -> Remote {
        Remote { server: EXIT_RESOLVER, transport: self.clone() }
    }
}

impl Transport for Endpoint {
    /// The request's source comes from the network map, which is empty until `cvlan-ctrl` connects.
    fn exchange<'a>(&'a self, request: Request<'a>) -> Exchange<'a> {
        self.client.exchange(Request { source: self.path.read().source, ..request })
    }
}

impl Path {
    fn parts(&self) -> (ExitDnsPort, Option<PublicKey>) {
        (self.port.clone(), self.exit)
    }
}

impl ExitDns for Endpoint {
    fn connect(&self, port: ExitDnsPort) {
        self.path.write().port = port;
    }

    fn answer_query(&self, packet: &[u8]) -> Option<Vec<u8>> {
        match self.is_exit_node.load(Relaxed).then(|| self.server.handle_packet(packet))? {
            Handled::Reply(reply) => Some(reply),
            Handled::Pass | Handled::Taken => None,
        }
    }

    fn receive_response(&self, peer: &PublicKey, packet: &[u8]) {
        if self.path.read().exit.as_ref() == Some(peer) {
            self.client.receive(packet);
        }
    }
}
