//! Starts the gateway under test, and reads its CPU time.

use super::device::Device;
use super::generator::TrafficGenerator;
use super::socket::{PacketSocket, WINDOW};
use super::uplink::{GATEWAY_ADDRESS, GATEWAY_CORE, Uplink};
use super::workload::{DEVICES, node, policy};
use crate::bench::backlog::QUEUE_LENGTH;
use crate::bench::hub::{Network, WireGuard};
use anyhow::Context;
use cvlan_testkit::{Process, RealVpp};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::path::Path;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Forwarder {
    /// With kernel forwarding, and without rules.
    WireGuardGo,
    /// The same, with a thread for each core.
    WireGuardGoOnAllCores,
    Software,
    Vpp,
}

/// The processes of a gateway.
#[derive(Default)]
pub(super) struct Subject {
    network: Option<Network>,
    vpp: Option<RealVpp>,
    wireguard: Option<WireGuard>,
    napi_thread: Option<u32>,
}

impl Subject {
    /// The calling thread must be in the uplink's outside namespace.
    pub fn start(
        forwarder: Forwarder,
        uplink: &Uplink,
        dir: &Path,
    ) -> anyhow::Result<(Self, TrafficGenerator)> {
        let mut subject = Self::default();
        match forwarder {
            Forwarder::Vpp => subject.vpp = Some(uplink.attach_vpp(dir)?),
            _ => uplink.attach_kernel()?,
        }
        let mut devices = (0..DEVICES).map(Device::new).collect::<anyhow::Result<Vec<_>>>()?;
        let gateway_key = match forwarder {
            Forwarder::WireGuardGo => {
                // Go counts its cores at the start.
                pin_thread(GATEWAY_CORE)?;
                subject.start_wireguard(uplink, dir, &devices)?
            }
            Forwarder::WireGuardGoOnAllCores => subject.start_wireguard(uplink, dir, &devices)?,
            Forwarder::Software | Forwarder::Vpp => {
                subject.start_vrouter(uplink, dir, &mut devices)?
            }
        };
        Ok((
            subject,
            TrafficGenerator { socket: PacketSocket::bind(&uplink.name)?, devices, gateway_key },
        ))
    }

    fn start_wireguard(
        &mut self,
        uplink: &Uplink,
        dir: &Path,
        devices: &[Device],
    ) -> anyhow::Result<String> {
        let wireguard = self.wireguard.insert(WireGuard::start(uplink.host.clone(), dir, 1)?);
        uplink.host.ip(&format!("link set {} txqueuelen {WINDOW}", wireguard.name))?;
        wireguard.serve(devices.iter().map(|device| (device.public_key(), device.address)))
    }

    fn start_vrouter(
        &mut self,
        uplink: &Uplink,
        dir: &Path,
        devices: &mut [Device],
    ) -> anyhow::Result<String> {
        let socket = self.vpp.as_ref().map(|_| dir.join("api.sock"));
        // VPP has taken the host's only interface.
        let at = if self.vpp.is_some() { &uplink.outside } else { &*uplink.host };
        let network = Network::start(dir, at, &GATEWAY_ADDRESS.to_string(), socket.as_deref())?;
        let nodes: Vec<_> =
            devices.iter().enumerate().map(|(n, it)| node(n, &it.public_key())).collect();
        for (device, address) in devices.iter_mut().zip(network.add_nodes(&nodes)?) {
            device.address = address;
        }
        Ok(self.network.insert(network).gateway_key.clone())
    }

    /// Replaces the policy with one that opens this port for probes.
    pub fn open_port(&self, port: u16) -> anyhow::Result<()> {
        let network = self.network.as_ref().context("wireguard-go has no rules")?;
        network.request("PUT", "policy", &policy(port)).map(drop)
    }

    /// Moves all packet processing to the gateway's core. VPP and wireguard-go are there already.
    pub fn confine(&mut self, uplink: &Uplink) -> anyhow::Result<()> {
        self.napi_thread = Some(uplink.start_napi_thread()?);
        self.network.iter().try_for_each(|network| uplink.pin(network.vrouterd.0.id()))
    }

    /// Turns flow logs on, or lengthens wireguard-go's queue. Returns the process that forwards.
    pub fn prepare_for_backlog(&self, uplink: &Uplink) -> anyhow::Result<&Process> {
        if let Some(wireguard) = &self.wireguard {
            uplink.host.ip(&format!("link set {} txqueuelen {QUEUE_LENGTH}", wireguard.name))?;
            return Ok(&wireguard.process);
        }
        let network = self.network.as_ref().context("there is no gateway")?;
        network.request("PATCH", "cvlans/net", &serde_json::json!({"flowLogs": "on"}))?;
        Ok(&network.vrouterd)
    }

    /// The user and system time of all its threads so far, including polling.
    pub fn cpu(&self) -> anyhow::Result<Duration> {
        let processes = [
            self.network.as_ref().map(|network| network.vrouterd.0.id()),
            self.vpp.as_ref().map(RealVpp::process_id),
            self.wireguard.as_ref().map(|wireguard| wireguard.process.0.id()),
            self.napi_thread,
        ];
        processes.into_iter().flatten().map(process_cpu).sum()
    }
}

/// Fields 14 and 15 of proc(5), in hundredths of a second. Unlike `schedstat`, they include threads that have ended.
fn process_cpu(id: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
    let fields = stat.rsplit_once(')').context("no name")?.1.split_whitespace();
    fields.skip(11).take(2).map(|ticks| Ok(Duration::from_millis(10) * ticks.parse()?)).sum()
}

/// Confines the calling thread, and the processes that it starts, to one core.
pub(super) fn pin_thread(core: usize) -> anyhow::Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    sched_setaffinity(None, &cores).with_context(|| format!("core {core} is not available"))
}
