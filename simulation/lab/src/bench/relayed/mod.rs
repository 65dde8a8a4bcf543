//! `relayed_…`: a relayed pair of machines, compared with a direct path on the same links.
//!
//! ```text
//!  machine ── NAT ── 10 ms, loss ── cvlan-api ── 10 ms ── NAT ── machine
//! ```
//! The controller's host also routes between the NATs, so both paths have a round trip of 40 ms.

mod flood;
mod link;
mod memory;
mod pair;
mod standalone;
mod transfer;

pub(super) use flood::write_latency;
pub(super) use memory::idle_pairs;
pub(super) use pair::{STANDALONE_NAME, add_standalone_relay};

use super::{Bench, Sample};
use anyhow::anyhow;
use pair::{Pair, Path, Setup};
use std::thread::sleep;
use std::time::Duration;
use transfer::Transfer;

const PATHS: [Path; 3] = [Path::Direct, Path::UdpRelay, Path::TcpRelay];
/// Time for a connection to leave slow start.
const WARM_UP: Duration = Duration::from_secs(2);
/// Under loss, one connection's throughput varies by more than the paths differ.
const LOSSY_STREAMS: usize = 8;
/// Number of new pairs that switch to UDP.
const SWITCHES: usize = 3;
/// Time that a transfer continues after a fault. A longer pause is reported as this.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The result of one transfer without loss.
struct Throughput {
    mbit: f64,
    relay_s_per_gb: f64,
    receiver_s_per_gb: f64,
}

/// `relayed_throughput`: one TCP connection, and the CPU time for a gigabyte of it.
pub(super) fn throughput(bench: &Bench) -> anyhow::Result<Sample> {
    compare_throughput(bench, Setup::default())
}

/// `relayed_singly`: the same on links that carry single packets, so the relay gets no batches.
pub(super) fn without_offload(bench: &Bench) -> anyhow::Result<Sample> {
    compare_throughput(bench, Setup { links: link::Kind::Singly, ..Setup::default() })
}

fn compare_throughput(bench: &Bench, setup: Setup) -> anyhow::Result<Sample> {
    let direct = measure_throughput(bench, Path::Direct, setup)?;
    let udp = measure_throughput(bench, Path::UdpRelay, setup)?;
    let tcp = measure_throughput(bench, Path::TcpRelay, setup)?;
    let keys = vec![
        ("tcp_mbit", format!("{:.0}", tcp.mbit)),
        ("tcp_ratio", format!("{:.3}", tcp.mbit / direct.mbit)),
        ("relay_cpu_s_per_gb", format!("{:.2}", udp.relay_s_per_gb)),
        ("receiver_cpu_s_per_gb", format!("{:.2}", udp.receiver_s_per_gb)),
        ("cpu_ratio", format!("{:.3}", udp.relay_s_per_gb / udp.receiver_s_per_gb)),
        ("direct_receiver_cpu_s_per_gb", format!("{:.2}", direct.receiver_s_per_gb)),
        ("tcp_relay_cpu_s_per_gb", format!("{:.2}", tcp.relay_s_per_gb)),
        ("tcp_receiver_cpu_s_per_gb", format!("{:.2}", tcp.receiver_s_per_gb)),
    ];
    Ok(Sample::new(udp.mbit, keys).with_peer("direct", direct.mbit))
}

/// `relayed_limit`: one TCP connection through a controller with the default rate limit.
pub(super) fn default_limit(bench: &Bench) -> anyhow::Result<Sample> {
    let setup = Setup { has_rate_limit: true, ..Setup::default() };
    let udp = measure_throughput(bench, Path::UdpRelay, setup)?;
    let tcp = measure_throughput(bench, Path::TcpRelay, setup)?;
    Ok(Sample::new(udp.mbit, vec![("tcp_mbit", format!("{:.1}", tcp.mbit))]))
}

fn measure_throughput(bench: &Bench, path: Path, setup: Setup) -> anyhow::Result<Throughput> {
    let pair = Pair::connect(bench, path, setup)?;
    let transfer = Transfer::start(&pair, 1)?;
    sleep(WARM_UP);

    let before = pair.cpu()?;
    let received = transfer.measure(|| pass(2 * bench.length()))?;
    let after = pair.cpu()?;
    pair.check_path()?;
    let per_gigabyte = |cpu: Duration| cpu.as_secs_f64() * 1e9 / received.bytes as f64;
    Ok(Throughput {
        mbit: received.mbit(),
        relay_s_per_gb: per_gigabyte(after.relay - before.relay),
        receiver_s_per_gb: per_gigabyte(after.receiver - before.receiver),
    })
}

/// `relayed_loss`: the sum of several TCP connections at 1 % loss.
pub(super) fn throughput_with_loss(bench: &Bench) -> anyhow::Result<Sample> {
    let [(direct, _), (udp, udp_percent), (tcp, _)] = on_lossy_paths(bench, |pair| {
        let transfer = Transfer::start(pair, LOSSY_STREAMS)?;
        sleep(WARM_UP);
        Ok((transfer.measure(|| pass(8 * bench.length()))?.mbit(), pair.udp_percent()?))
    })?;
    let keys = vec![
        ("tcp_mbit", format!("{tcp:.1}")),
        ("tcp_ratio", format!("{:.3}", tcp / direct)),
        ("streams", LOSSY_STREAMS.to_string()),
        ("udp_percent", format!("{udp_percent:.1}")),
    ];
    Ok(Sample::new(udp, keys).with_peer("direct", direct))
}

/// The 99th percentiles of the round trip, and the throughput of the connection beside the busy one.
struct Latency {
    idle_ms: f64,
    busy_ms: f64,
    mbit: f64,
}

/// `relayed_latency`: the 99th percentile of the round trip at 1 % loss, idle and beside one TCP connection.
pub(super) fn latency_with_loss(bench: &Bench) -> anyhow::Result<Sample> {
    let [direct, udp, tcp] = on_lossy_paths(bench, |pair| {
        let p99_ms = || anyhow::Ok(pair.ping(4 * bench.length())?.quantile(0.99) as f64 / 1e3);
        let idle_ms = p99_ms()?;
        let transfer = Transfer::start(pair, 1)?;
        sleep(WARM_UP);
        let mut busy_ms = 0.0;
        let received = transfer.measure(|| p99_ms().map(|ms| busy_ms = ms))?;
        Ok(Latency { idle_ms, busy_ms, mbit: received.mbit() })
    })?;
    let keys = vec![
        ("busy_ms", format!("{:.1}", udp.busy_ms)),
        ("direct_busy_ms", format!("{:.1}", direct.busy_ms)),
        ("busy_ratio", format!("{:.3}", udp.busy_ms / direct.busy_ms)),
        ("tcp_ms", format!("{:.1}", tcp.idle_ms)),
        ("tcp_busy_ms", format!("{:.1}", tcp.busy_ms)),
        ("mbit", format!("{:.1}", udp.mbit)),
        ("direct_mbit", format!("{:.1}", direct.mbit)),
        ("tcp_mbit", format!("{:.1}", tcp.mbit)),
    ];
    Ok(Sample::new(udp.idle_ms, keys).with_peer("direct", direct.idle_ms))
}

/// Measures all [`PATHS`] at once, each on links of its own. Loss keeps them far below the CPU's limit.
fn on_lossy_paths<T: Send>(
    bench: &Bench,
    measure: impl Fn(&Pair) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<[T; 3]> {
    let setup = Setup { links: link::Kind::Lossy, ..Setup::default() };
    let [direct, udp, tcp] = PATHS.map(|path| Pair::connect(bench, path, setup));
    let pairs = [direct?, udp?, tcp?];
    let [direct, udp, tcp] = std::thread::scope(|scope| {
        let threads = pairs.each_ref().map(|pair| scope.spawn(|| measure(pair)));
        threads.map(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?)
    });
    pairs.iter().try_for_each(Pair::check_path)?;
    Ok([direct?, udp?, tcp?])
}

/// `relayed_switch`: the worst time from a pair's first packet until both machines report UDP.
pub(super) fn switch_to_udp(bench: &Bench) -> anyhow::Result<Sample> {
    let measure = |path| {
        let pair = Pair::start(bench, path, Setup::default())?;
        anyhow::Ok(pair.wait_for_path()?.as_secs_f64())
    };
    let mut worst = 0.0;
    for _ in 0..SWITCHES {
        worst = measure(Path::UdpRelay)?.max(worst);
    }
    Ok(Sample::new(worst, Vec::new()).with_peer("direct", measure(Path::Direct)?))
}

/// `relayed_pause`: the longest pause of a transfer when a NAT starts to drop UDP. `killed_s` is
/// the same when the pair's stand-alone relay is killed.
pub(super) fn pause(bench: &Bench) -> anyhow::Result<Sample> {
    let setup = Setup { has_standalone_relay: true, ..Setup::default() };
    let mut relayed = Pair::connect(bench, Path::UdpRelay, setup)?;
    let killed = measure_pause(&mut relayed, Pair::kill_standalone_relay)?;
    relayed.wait_for_path()?;
    let blocked = measure_pause(&mut relayed, |pair| pair.block_udp())?;
    drop(relayed);

    let mut direct = Pair::connect(bench, Path::Direct, Setup::default())?;
    let direct = measure_pause(&mut direct, |pair| pair.block_udp())?;
    Ok(Sample::new(blocked, vec![("killed_s", format!("{killed:.2}"))]).with_peer("direct", direct))
}

fn measure_pause(
    pair: &mut Pair,
    fault: impl FnOnce(&mut Pair) -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let transfer = Transfer::start(pair, 1)?;
    sleep(WARM_UP);
    pair.check_path()?;
    let received = transfer.measure(|| fault(pair).and_then(|()| pass(PAUSE_MAX)))?;
    Ok(received.longest_pause.as_secs_f64())
}

/// Lets time pass during a measurement.
fn pass(time: Duration) -> anyhow::Result<()> {
    sleep(time);
    Ok(())
}
