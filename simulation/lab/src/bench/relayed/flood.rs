//! `relayed_flood`: the latency of writes while a controller's UDP port gets a flood on loopback.
//! The baseline is the same flood to an unread socket, because its sender competes for the CPUs.

use crate::bench::agents::Namespace;
use crate::bench::https::{NODES, node_body};
use crate::bench::load::{Layout, Workload, run_closed_loop};
use crate::bench::process::{Controller, headers};
use crate::bench::{Bench, Sample, on_one_thread};
use anyhow::anyhow;
use cvlan_core::generator::Rng;
use cvlan_core::id::NodeId;
use cvlan_core::net::stun;
use cvlan_core::net::udp_relay::{Channel, Control, RelayKey};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// The flood has at most this many datagrams in each interval: 50,000 a second.
const BURST_DATAGRAMS: u32 = 50;
const BURST_INTERVAL: Duration = Duration::from_millis(1);
/// The flood outlasts the measurement by this, which covers the load's warm-up.
const MARGIN: Duration = Duration::from_secs(1);

/// The value is the 99th percentile of one caller's writes.
pub(in crate::bench) fn write_latency(bench: &Bench) -> anyhow::Result<Sample> {
    let host = Namespace::new()?;
    host.ip("link set lo up")?;
    host.run_inside(|| {
        let dir = bench.dir()?;
        let controller = Controller::start(dir.path(), "127.0.0.1")?;
        let target = controller.target()?;
        let bearer = on_one_thread(controller.bootstrap(&target))?;
        let workload = Workload {
            target: &target,
            path: NODES,
            headers: &headers(&bearer),
            body: &node_body,
            next: &AtomicU64::new(1),
        };
        let write = || on_one_thread(run_closed_loop(&workload, Layout::serial(1), bench.length()));
        let write_beside_flood = |to| {
            std::thread::scope(|scope| {
                let flood = scope.spawn(move || send_flood(to, bench.length() + MARGIN));
                let latencies = write()?;
                anyhow::Ok((latencies, flood.join().map_err(|_| anyhow!("the flood panicked"))??))
            })
        };

        let quiet = write()?;
        let unread = UdpSocket::bind("127.0.0.1:0")?;
        let (baseline, _) = write_beside_flood(unread.local_addr()?)?;
        let (flooded, rate) = write_beside_flood(controller.node_address())?;
        let keys = vec![
            ("p50_us", flooded.quantile(0.5).to_string()),
            ("peer_p50_us", baseline.quantile(0.5).to_string()),
            ("quiet_p50_us", quiet.quantile(0.5).to_string()),
            ("quiet_p99_us", quiet.quantile(0.99).to_string()),
            ("datagrams_per_s", format!("{rate:.0}")),
        ];
        let sample = Sample::new(flooded.quantile(0.99) as f64, keys);
        Ok(sample.with_peer("unread_socket", baseline.quantile(0.99) as f64))
    })
}

/// Returns the number of datagrams per second. The replies are never read.
fn send_flood(to: SocketAddr, length: Duration) -> anyhow::Result<f64> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.connect(to)?;
    let datagrams = flood_datagrams();
    let started = Instant::now();
    let mut bursts = 0;
    while started.elapsed() < length {
        for datagram in datagrams.iter().cycle().take(BURST_DATAGRAMS as usize) {
            socket.send(datagram)?;
        }
        bursts += 1;
        std::thread::sleep((BURST_INTERVAL * bursts).saturating_sub(started.elapsed()));
    }
    Ok(f64::from(bursts * BURST_DATAGRAMS) / length.as_secs_f64())
}

/// Garbage, data on an unknown channel, a `Bind` with another relay's ticket, and a STUN request.
fn flood_datagrams() -> [Vec<u8>; 4] {
    let mut rng = Rng(1);
    let garbage = (0..1_200).map(|_| rng.below(256) as u8).collect();
    let mut data = vec![4; 1_200];
    Channel::new([1, 2, 3]).insert_into(&mut data);
    let token = [1; 16];
    let ticket = RelayKey([7; 32]).issue_ticket(NodeId(Uuid::nil()), u64::MAX);
    let bind = Control { token, reference: [0; 8], body: ticket.bind(&token, [0; 16]) };
    [garbage, data, bind.encode(), stun::request([1; 12]).to_vec()]
}
