//! Connects the tunnel's DNS packets and probes to this machine's two roles: user of an exit node, and exit node.

use crate::cvland::forward::NETWORK_SILENT;
use cvlan_dns::{
    Exchange, ExitReport, Handled, PacketClient, Remote, Request, Resolvers, Server, Transport,
    answer_probe, build_probe, parse_probe_reply,
};
use cvlan_link::local::Warning;
use cvlan_tunnel::{EXIT_RESOLVER, ExitDns, ExitDnsPort, PublicKey};
use ipnet::IpNet;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::{Notify, watch};

/// The route about which a probe asks.
pub(super) const IPV4_INTERNET: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The probed exit nodes, each with its last reply.
type Reports = BTreeMap<PublicKey, Option<ExitReport>>;

#[derive(Default)]
struct Path {
    port: ExitDnsPort,
    /// This machine's IPv4 address in the CVLAN.
    source: Option<IpAddr>,
    /// `None` if no exit node is selected, or if it is not a peer.
    exit: Option<PublicKey>,
}

pub(in crate::cvland) struct Endpoint {
    path: Arc<RwLock<Path>>,
    client: PacketClient,
    /// Answers the users of this machine.
    server: Server,
    /// This machine has an approved default route.
    is_exit_node: AtomicBool,
    /// The forwarder's warnings, while this machine has the route [`IPV4_INTERNET`] and its uplink has a carrier.
    faults: Mutex<Option<watch::Receiver<Vec<Warning>>>>,
    reports: Mutex<Reports>,
    /// This machine has sent a packet or a query to its exit node since [`Self::take_traffic`].
    has_traffic: AtomicBool,
    traffic: Notify,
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
        Self {
            path,
            client,
            server,
            is_exit_node: AtomicBool::new(false),
            faults: Mutex::default(),
            reports: Mutex::default(),
            has_traffic: AtomicBool::new(false),
            traffic: Notify::new(),
        }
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

    pub fn set_faults(&self, faults: Option<watch::Receiver<Vec<Warning>>>) {
        *self.faults.lock() = faults;
    }

    /// This machine's reply to a probe.
    fn report(&self) -> ExitReport {
        let Some(faults) = self.faults.lock().as_ref().map(|it| it.borrow().clone()) else {
            return ExitReport::Fault;
        };
        let route = IPV4_INTERNET.to_string();
        let mut faults = faults.iter();
        match faults.find(|it| it.networks.is_empty() || it.networks.contains(&route)) {
            None => ExitReport::Forwards,
            Some(fault) if fault.code == NETWORK_SILENT => ExitReport::Unanswered,
            Some(_) => ExitReport::Fault,
        }
    }

    /// The reply appears in [`Self::take_reports`]. A probe that cannot be sent gets none.
    pub fn send_probe(&self, exit: PublicKey) {
        self.reports.lock().insert(exit, None);
        let (port, _) = self.path.read().parts();
        let source = self.path.read().source;
        if let Some(probe) = source.and_then(|it| build_probe(it, EXIT_RESOLVER)) {
            let _ = port.send_query(&exit, &probe);
        }
    }

    pub fn take_reports(&self) -> Reports {
        std::mem::take(&mut self.reports.lock())
    }

    pub fn take_traffic(&self) -> bool {
        self.has_traffic.swap(false, Relaxed)
    }

    /// Resolves at the first traffic after [`Self::take_traffic`].
    pub async fn wait_for_traffic(&self) {
        self.traffic.notified().await;
    }

    /// The DNS server of the selected exit node.
    pub fn remote(self: &Arc<Self>) -> Remote {
        Remote { server: EXIT_RESOLVER, transport: self.clone() }
    }
}

impl Transport for Endpoint {
    /// The request's source comes from the network map, which is empty until `cvlan-ctrl` connects.
    fn exchange<'a>(&'a self, request: Request<'a>) -> Exchange<'a> {
        self.record_traffic();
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
        if let Some(reply) = answer_probe(packet, || self.report()) {
            return Some(reply);
        }
        match self.is_exit_node.load(Relaxed).then(|| self.server.handle_packet(packet))? {
            Handled::Reply(reply) => Some(reply),
            Handled::Pass | Handled::Taken => None,
        }
    }

    fn receive_response(&self, peer: &PublicKey, packet: &[u8]) {
        if let Some(report) = parse_probe_reply(packet) {
            self.reports.lock().entry(*peer).and_modify(|last| *last = Some(report));
        } else if self.path.read().exit.as_ref() == Some(peer) {
            self.client.receive(packet);
        }
    }

    fn record_traffic(&self) {
        // The load keeps the transmit threads from writing to a shared cache line for each packet.
        if !self.has_traffic.load(Relaxed) && !self.has_traffic.swap(true, Relaxed) {
            self.traffic.notify_one();
        }
    }
}
