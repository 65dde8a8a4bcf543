//! Pings peers through VPP, from the gateway's DNS address.
//!
//! VPP has no request for a handshake. It initiates one when it has a packet for a peer without a
//! session, and when a peer is added. A reply shows that the peer's session needs no replacement.

use crate::icmp::HOP_LIMIT;
use crate::switch::CvlanSwitch;
use cvlan_tunnel::{Outlet, Switch, Verdict};
use etherparse::{Icmpv4Type, NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const ATTEMPTS: u16 = 2;
const REPLY_TIMEOUT: Duration = Duration::from_millis(400);

/// The name server's switch, which also receives the replies. Clones share their state.
#[derive(Clone)]
pub(super) struct Prober {
    switch: CvlanSwitch,
    state: Arc<Mutex<ProbeState>>,
}

#[derive(Default)]
struct ProbeState {
    outlet: Option<Outlet>,
    source: Option<Ipv4Addr>,
    awaited: BTreeSet<Ipv4Addr>,
}

impl Prober {
    pub fn new(switch: CvlanSwitch) -> Self {
        Self { switch, state: Arc::default() }
    }

    pub fn set_source(&self, source: Option<Ipv4Addr>) {
        self.state.lock().source = source;
    }

    /// Sends one echo request to each host.
    pub fn ping(&self, hosts: &BTreeSet<Ipv4Addr>) {
        let state = self.state.lock();
        let Some((outlet, source)) = state.outlet.clone().zip(state.source) else { return };
        drop(state);

        for host in hosts {
            let mut packet = Vec::new();
            let request = PacketBuilder::ipv4(source.octets(), host.octets(), HOP_LIMIT);
            if request.icmpv4_echo_request(0, 0).write(&mut packet, &[]).is_ok() {
                outlet.send(&packet);
            }
        }
    }

    /// Returns the hosts that do not reply.
    pub async fn find_silent(&self, mut hosts: BTreeSet<Ipv4Addr>) -> BTreeSet<Ipv4Addr> {
        self.state.lock().awaited.extend(&hosts);
        for _ in 0..ATTEMPTS {
            self.ping(&hosts);
            sleep(REPLY_TIMEOUT).await;
            hosts = &hosts & &self.state.lock().awaited;
        }
        hosts
    }
}

impl Switch for Prober {
    fn pass(&self, packet: &[u8]) -> Verdict {
        let Some(host) = echo_reply_source(packet) else { return self.switch.pass(packet) };
        self.state.lock().awaited.remove(&host);
        Verdict::Drop
    }

    fn connect(&self, outlet: Outlet) {
        self.state.lock().outlet = Some(outlet.clone());
        self.switch.connect(outlet);
    }
}

fn echo_reply_source(packet: &[u8]) -> Option<Ipv4Addr> {
    let sliced = SlicedPacket::from_ip(packet).ok()?;
    let (NetSlice::Ipv4(ip), TransportSlice::Icmpv4(icmp)) = (sliced.net?, sliced.transport?)
    else {
        return None;
    };
    matches!(icmp.icmp_type(), Icmpv4Type::EchoReply(_)).then(|| ip.header().source_addr())
}
