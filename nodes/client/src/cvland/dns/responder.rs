//! Hands captured packets from the transmit thread to the DNS server, which has a thread of its own.
//! The queue between them is bounded.

use super::flood::FloodDetector;
use super::plan::CapturePlan;
use super::probe;
use cvlan_dns::{Handled, Server};
use cvlan_system::heartbeat::monitored_runtime;
use cvlan_tunnel::{DevicePort, DnsFlow, DnsHook};
use parking_lot::RwLock;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Maximum number of packets that wait for the server. Clients repeat dropped queries.
const PACKETS_MAX: usize = 1_024;

/// The tunnel's [`DnsHook`]. Its thread ends when it is dropped.
pub(super) struct Responder {
    pub plan: RwLock<CapturePlan>,
    pub received: AtomicU64,
    pub dropped: AtomicU64,
    /// Number of self-test datagrams answered.
    pub echoes: AtomicU64,
    pub flood: Arc<FloodDetector>,
    port: Arc<RwLock<DevicePort>>,
    packets: Sender<Vec<u8>>,
}

impl Responder {
    /// Also returns the runtime of its thread.
    pub fn start(server: Server) -> io::Result<(Self, Handle)> {
        let runtime = monitored_runtime("DNS")?;
        let handle = runtime.handle().clone();
        let (packets, queue) = channel(PACKETS_MAX);
        let (plan, received, dropped, echoes, flood, port) = <_>::default();
        let responder = Self { plan, received, dropped, echoes, flood, port, packets };
        let answering = answer_packets(server, queue, responder.port.clone());
        std::thread::Builder::new()
            .name("dns".to_owned())
            .spawn(move || runtime.block_on(answering))?;
        Ok((responder, handle))
    }

    /// Handles a packet from the flood's device as the transmit thread would have.
    pub fn dispatch(&self, packet: &[u8]) {
        match DnsFlow::of(packet) {
            Some(flow) if self.claims(flow) => self.receive(packet.to_vec()),
            Some(_) => self.port.read().transmit(packet),
            None => {}
        }
    }
}

async fn answer_packets(
    server: Server,
    mut queue: Receiver<Vec<u8>>,
    port: Arc<RwLock<DevicePort>>,
) {
    let sink = port.clone();
    server.connect(move |packet| sink.read().deliver(packet.to_vec()));
    while let Some(packet) = queue.recv().await {
        match server.handle_packet(&packet) {
            Handled::Reply(reply) => port.read().deliver(reply),
            // The server's own query to a name server inside the CVLAN.
            Handled::Pass => port.read().transmit(&packet),
            Handled::Taken => {}
        }
    }
}

impl DnsHook for Responder {
    fn claims(&self, flow: DnsFlow) -> bool {
        if !flow.is_tcp {
            self.flood.record();
        }
        self.plan.read().claims(flow)
    }

    fn receive(&self, packet: Vec<u8>) {
        // Before the queue, where a flood would displace it.
        if let Some(echo) = probe::echo(&packet) {
            self.echoes.fetch_add(1, Relaxed);
            return self.port.read().deliver(echo);
        }
        self.received.fetch_add(1, Relaxed);
        if self.packets.try_send(packet).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
    }

    fn connect(&self, port: DevicePort) {
        *self.port.write() = port;
    }
}
