//! Measures the software gateway, the gateway on VPP and wireguard-go, with the same uplink and the same packets.
//!
//! ```text
//!  core 0: 1,000 devices on a packet socket ── veth ── core 1: the kernel's NAPI thread, and the gateway
//! ```
//! docs/benchmarks.md has the method.

pub(super) mod cores;
mod device;
mod generator;
mod socket;
mod subject;
mod uplink;
mod workload;

use super::backlog::{LARGE_BYTES, SMALL_BYTES};
use super::{Bench, Sample};
use device::OVERHEAD_BYTES;
use generator::TrafficGenerator;
use socket::Flood;
use std::time::{Duration, Instant};
use subject::{Forwarder, Subject, pin_thread};
use uplink::{GENERATOR_CORE, Uplink};
use workload::{DEVICES, flows};

/// Packets that are encrypted at a time, while the clocks are stopped.
const FLOOD_PACKETS: usize = 100_000;
/// The light load is one packet in each interval.
const LIGHT_INTERVAL: Duration = Duration::from_millis(1);
const RULE_TRIALS: u16 = 5;
/// Each version of the policy opens one UDP port for probes, starting with this one.
const FIRST_PORT: u16 = 20_000;

pub(super) fn wireguard_go(bench: &Bench) -> anyhow::Result<Sample> {
    forwarding(bench, Forwarder::WireGuardGo)
}

pub(super) fn software(bench: &Bench) -> anyhow::Result<Sample> {
    forwarding(bench, Forwarder::Software)
}

pub(super) fn vpp(bench: &Bench) -> anyhow::Result<Sample> {
    forwarding(bench, Forwarder::Vpp)
}

/// `vpp_rules`: milliseconds from before a policy is sent until a packet passes by its new rule; the worst of [`RULE_TRIALS`].
pub(super) fn rule_change(bench: &Bench) -> anyhow::Result<Sample> {
    let worst_ms = |forwarder| {
        with_gateway(bench, forwarder, |subject, generator, _| {
            let mut worst = Duration::ZERO;
            for port in FIRST_PORT + 1..=FIRST_PORT + RULE_TRIALS {
                let started = Instant::now();
                subject.open_port(port)?;
                generator.wait_for_port(port)?;
                worst = worst.max(started.elapsed());
            }
            Ok(worst.as_secs_f64() * 1000.0)
        })
    };
    Ok(Sample::new(worst_ms(Forwarder::Vpp)?, Vec::new())
        .with_peer("software", worst_ms(Forwarder::Software)?))
}

/// Measures a gateway once it enforces its rules. The two devices of the probes are connected.
fn with_gateway<T: Send>(
    bench: &Bench,
    forwarder: Forwarder,
    measure: impl FnOnce(&mut Subject, &mut TrafficGenerator, &Uplink) -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let dir = bench.dir()?;
    let uplink = Uplink::new()?;
    uplink.outside.run_inside(|| {
        let (mut subject, mut generator) =
            Subject::start(forwarder, &uplink, &dir.path().canonicalize()?)?;
        pin_thread(GENERATOR_CORE)?;
        if matches!(forwarder, Forwarder::Software | Forwarder::Vpp) {
            subject.open_port(FIRST_PORT)?;
            generator.connect(2)?;
            generator.wait_for_port(FIRST_PORT)?;
        }
        measure(&mut subject, &mut generator, &uplink)
    })
}

/// Small packets that arrive for each CPU second of the gateway. The keys `*_mbit` are for each CPU second too.
fn forwarding(bench: &Bench, forwarder: Forwarder) -> anyhow::Result<Sample> {
    let length = bench.length();
    with_gateway(bench, forwarder, |subject, generator, uplink| {
        generator.connect(DEVICES)?;
        flows().into_iter().try_for_each(|flow| generator.verify(flow, LARGE_BYTES))?;
        subject.confine(uplink)?;

        let mut total = saturate(subject, generator, SMALL_BYTES, length)?;
        let small = total.per_cpu_second();
        let second = saturate(subject, generator, LARGE_BYTES, length)?;
        let large = second.per_cpu_second();
        total.extend(&second);
        let mbit = |packets: f64, bytes: usize| format!("{:.0}", packets * bytes as f64 * 8e-6);
        let keys = vec![
            ("small_mbit", mbit(small, SMALL_BYTES)),
            ("large_packets", format!("{large:.0}")),
            ("large_mbit", mbit(large, LARGE_BYTES)),
            ("sent", total.sent.to_string()),
            ("delivered", total.delivered.to_string()),
            ("cores", format!("{:.2}", total.cpu.div_duration_f64(total.elapsed))),
            ("light_cores", format!("{:.3}", light_load(subject, generator, length)?)),
        ];
        Ok(Sample::new(small, keys))
    })
}

fn saturate(
    subject: &Subject,
    generator: &mut TrafficGenerator,
    bytes: usize,
    length: Duration,
) -> anyhow::Result<Flood> {
    // Padding is optional.
    let frame_lengths = OVERHEAD_BYTES + bytes..=OVERHEAD_BYTES + bytes.next_multiple_of(16);
    let mut total = Flood::default();
    while total.elapsed < length {
        let frames = generator.prepare(&flows(), bytes, FLOOD_PACKETS)?;
        total.extend(&generator.socket.flood(&frames, &frame_lengths, || subject.cpu())?);
    }
    Ok(total)
}

/// Returns the cores in use. Saturation hides the cost of polling and of wake-ups.
fn light_load(
    subject: &Subject,
    generator: &mut TrafficGenerator,
    length: Duration,
) -> anyhow::Result<f64> {
    let count = length.div_duration_f64(LIGHT_INTERVAL) as u32;
    let before = subject.cpu()?;
    let started = Instant::now();
    for (tick, flow) in (1..=count).zip(flows().into_iter().cycle()) {
        generator.verify(flow, SMALL_BYTES)?;
        std::thread::sleep((LIGHT_INTERVAL * tick).saturating_sub(started.elapsed()));
    }
    Ok(subject.cpu()?.saturating_sub(before).div_duration_f64(started.elapsed()))
}
