//! `gateway_cores…`: what a second core adds for a gateway through which eight devices send to eight servers.

use super::device::{Device, OVERHEAD_BYTES};
use super::subject::Forwarder;
use super::with_gateway;
use super::workload::{DEVICES, Flow, flows};
use crate::bench::backlog::{Counter, LARGE_BYTES, PEERS, SMALL_BYTES, Scaling, drain};
use crate::bench::{Bench, Sample};
use anyhow::Context;

/// A backlog has this many packets.
const PACKETS: usize = 64_000;

/// `gateway_cores`: Mbit/s.
pub(in crate::bench) fn large(bench: &Bench) -> anyhow::Result<Sample> {
    compare(bench, LARGE_BYTES, LARGE_BYTES as f64 * 8e-6)
}

/// `gateway_cores_small`: packets a second.
pub(in crate::bench) fn small(bench: &Bench) -> anyhow::Result<Sample> {
    compare(bench, SMALL_BYTES, 1.0)
}

/// Flows whose senders are spread evenly over the workers, which the receiver index selects. Among arbitrary devices,
/// chance would decide the result.
fn spread_flows(devices: &[Device]) -> anyhow::Result<Vec<Flow>> {
    let flows = flows();
    let residue_of = |flow: &Flow| Some(devices.get(flow.from.0)?.remote_index()? as usize % PEERS);
    let find = |residue| flows.iter().copied().find(|flow| residue_of(flow) == Some(residue));
    (0..PEERS).map(find).collect::<Option<_>>().context("a worker has no device")
}

/// `unit` is the value of one packet a second.
fn compare(bench: &Bench, packet_bytes: usize, unit: f64) -> anyhow::Result<Sample> {
    let measure = |forwarder| {
        with_gateway(bench, forwarder, |subject, generator, uplink| {
            generator.connect(DEVICES)?;
            let flows = spread_flows(&generator.devices)?;
            flows.iter().try_for_each(|flow| generator.verify(*flow, packet_bytes))?;
            let process = subject.prepare_for_backlog(uplink)?;
            let output = Counter::Sent(&uplink.host, &uplink.name);
            let bytes = PACKETS * (OVERHEAD_BYTES + packet_bytes.next_multiple_of(16));
            Scaling::measure(|cores| {
                let frames = generator.prepare(&flows, packet_bytes, PACKETS)?;
                let fill = || frames.iter().try_for_each(|frame| generator.socket.send(frame));
                Ok(drain(process, cores, output, bytes, fill)? * PACKETS as f64 * unit)
            })
        })
    };
    Ok(measure(Forwarder::Software)?.beside(measure(Forwarder::WireGuardGoOnAllCores)?))
}
