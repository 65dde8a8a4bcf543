//! Benchmarks the initial network map. After a controller restart, all machines reconnect at once
//! and each receives all its peers.

use super::replay::fill;
use super::write::{Fleet, open};
use super::{Bench, Sample, on_tokio};
use anyhow::{bail, ensure};
use cvlan_core::Rules;
use cvlan_core::id::NodeId;
use cvlan_core::sync::{Session, SharedOutput, SharedPeers, View};
use cvlan_proto::v1::{Hello, SyncFrame, sync_frame::Frame};
use cvlan_raft::Head;
use std::hint::black_box;
use std::time::{Duration, Instant};

/// Sizes of the two networks that are compared.
const MACHINES: [u64; 2] = [2_000, 10_000];
/// Number of machines that receive their map concurrently.
const STREAMS: usize = 200;

/// `first_map`: time per peer to build one machine's map, and the slope, the marginal cost of a
/// peer. Excludes TLS and the network.
pub(super) fn first_map(bench: &Bench) -> anyhow::Result<Sample> {
    on_tokio(async {
        let dir = bench.dir()?;
        let member = open::<Rules>(dir.path(), false).await?;
        member.writable(Duration::from_secs(10)).await;
        let fleet = Fleet::bootstrap(&member).await?;
        let mut took = Vec::new();
        for machines in MACHINES {
            fill(&member, &fleet, machines).await?;
            took.push(map_time(&member.head())?);
        }
        member.shutdown().await;
        let [(few, short), (many, long)] = took.as_slice() else { bail!("expected two networks") };
        ensure!(few < many, "{few} machines, then {many}");
        let nanos = |took: &Duration| took.as_nanos() as f64;
        let slope = (nanos(long) - nanos(short)) / (many - few) as f64;
        let keys = vec![
            ("machines", format!("{few},{many}")),
            ("map_us", format!("{},{}", short.as_micros(), long.as_micros())),
            ("slope_ns", format!("{slope:.1}")),
        ];
        Ok(Sample::new(nanos(long) / *many as f64, keys))
    })
}

/// Returns the number of machines, and the time to build one map while others are being built.
fn map_time(head: &Head<cvlan_core::State>) -> anyhow::Result<(usize, Duration)> {
    let nodes: Vec<NodeId> = head.state.nodes().map(|node| node.id).collect();
    let view = View { epoch: head.epoch, seq: head.seq, state: &head.state };
    let peers = SharedPeers::default();
    let started = Instant::now();
    let mut sessions = Vec::new();
    for node in nodes.iter().take(STREAMS) {
        let mut session = Session::new(*node, 0);
        session.handle(0, SyncFrame { frame: Some(Frame::Hello(Hello::default())) })?;
        sessions.push(session);
    }
    let maps = sessions.len() as u32;
    // Round-robin, one part per session.
    while !sessions.is_empty() {
        sessions.retain_mut(|session| match session.poll_shared(0, view, &peers) {
            Some(SharedOutput::Map(part)) => !black_box(part).is_empty(),
            Some(SharedOutput::Delta(_) | SharedOutput::Other(_)) | None => false,
        });
    }
    Ok((nodes.len(), started.elapsed() / maps))
}
