//! Benchmarks against a real server: `CVLAN_FIGURES=1 cargo test -p cvlan-projections figures --
//! --nocapture` prints one line each.

use super::testing::Database;
use crate::testing::World;
use crate::writer::{History, HistoryReadError, Writer};
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::id::{Checkpoint, CvlanId, NodeId, Seq};
use cvlan_core::machine::StateMachine;
use cvlan_core::node::{Device, NodeCommand};
use cvlan_core::{Command, Rules, State};
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use std::time::{Duration, Instant};
use uuid::Uuid;

/// One CVLAN with this many nodes.
fn world(nodes: usize) -> World {
    let mut world = World::new(1, 0);
    let tenant = *world.state.tenants.keys().next().unwrap();
    let cvlan = CvlanId(Uuid::from_u128(1));
    let (ipv4, ipv6, name) = ("10.0.0.0/9".to_owned(), "auto".to_owned(), "office".to_owned());
    assert!(world.run(Command::Cvlan(CvlanCommand::Create {
        tenant,
        id: cvlan,
        name,
        ipv4,
        ipv6,
        global_id: [1; 5]
    })));
    for from in (0..nodes).step_by(500) {
        let device = |n: usize| {
            let mut wg_key = [7; 32];
            wg_key[..8].copy_from_slice(&n.to_le_bytes());
            let id = NodeId(Uuid::from_u128(
                (n as u128 + 2).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835),
            ));
            Device {
                cvlan,
                id,
                name: format!("node-{n}"),
                wg_key,
                tags: vec!["lab".to_owned()],
                endpoints: Vec::new(),
            }
        };
        let devices = (from..nodes.min(from + 500)).map(device).collect();
        assert!(world.run(Command::Node(NodeCommand::Create { tenant, devices })));
    }
    world
}

/// Returns true for a full benchmark run. Otherwise the benchmarks run only as smoke tests.
fn is_full_run() -> bool {
    std::env::var_os("CVLAN_FIGURES").is_some()
}

fn log(world: &World) -> History {
    let events = world.events.clone();
    Box::new(move |from, limit| match from.0 {
        0 => Err(HistoryReadError::Trimmed(Seq(1))),
        _ => Ok(events.iter().skip(from.0 as usize - 1).take(limit).cloned().collect()),
    })
}

#[test]
fn lag() {
    const RATE: usize = 5_000;
    let Some(database) = Database::new() else { return };
    let world = world(RATE * if is_full_run() { 10 } else { 1 });
    let (writer, status) =
        Writer::postgres(database.url(), log(&world), Box::new(|| true)).unwrap();
    let (mut state, epoch) = (State::default(), world.epoch);
    writer.push(state.clone(), Checkpoint { epoch, seq: Seq(0) }, Vec::new());
    assert!(writer.wait(Checkpoint { epoch, seq: Seq(0) }, TEST_TIMEOUT));
    let started = Instant::now();
    let due = |seq: usize| started + Duration::from_secs_f64(seq as f64 / RATE as f64);
    let lags = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let (mut lags, mut seen) = (Vec::new(), 0);
            while seen < world.events.len() {
                assert!(
                    Instant::now() < due(world.events.len()) + TEST_TIMEOUT,
                    "{}",
                    status.error()
                );
                // Real time: the benchmark's sampling interval. A pause only worsens the figure.
                std::thread::sleep(Duration::from_millis(2));
                let (now, applied) = (Instant::now(), status.checkpoint().seq.0 as usize);
                // Measure each event from when it was due, not from when it was pushed, so that a
                // blocked push counts.
                lags.extend(
                    (seen + 1..=applied).map(|seq| now.saturating_duration_since(due(seq))),
                );
                seen = applied;
            }
            lags
        });
        for (i, events) in world.events.chunks(10).enumerate() {
            // Real time: the benchmark's rate of events. A pause only worsens the figure.
            std::thread::sleep(due(i * 10).saturating_duration_since(Instant::now()));
            events.iter().for_each(|event| Rules::apply(&mut state, event));
            let seq = Seq((i * 10 + events.len()) as u64);
            writer.push(state.clone(), Checkpoint { epoch, seq }, events.to_vec());
        }
        reader.join().unwrap()
    });
    let mut lags: Vec<f64> = lags.into_iter().map(|lag| lag.as_secs_f64() * 1e3).collect();
    lags.sort_by(f64::total_cmp);
    let percentile = |part: f64| lags[((lags.len() - 1) as f64 * part) as usize];
    println!(
        "CVLAN_BENCH name=postgres_lag value={:.1} unit=ms what=max rate={RATE} events={} p50={:.1} p99={:.1}",
        percentile(1.0),
        lags.len(),
        percentile(0.5),
        percentile(0.99)
    );
    assert!(percentile(1.0) > 0.0);
}

#[test]
fn rebuild() {
    let Some(database) = Database::new() else { return };
    let world = world(if is_full_run() { 100_000 } else { 3_000 });
    let rows =
        world.state.tenants.values().map(|t| 1 + t.nodes.len() + t.cvlans.len()).sum::<usize>();
    for case in ["empty", "unchanged"] {
        // For the second run, give the view an unknown epoch and leave its rows unchanged.
        if case == "unchanged" {
            let client = database.client();
            client.execute("UPDATE cvlan.meta SET epoch = decode(repeat('01', 16), 'hex')");
            let locks = "SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database \
                         WHERE l.locktype = 'advisory' AND d.datname = current_database()";
            until_blocking("the first writer's lock is free", || match client.number(locks) {
                0 => Ok(()),
                held => Err(format!("{held} locks")),
            });
        }
        let (writer, status) =
            Writer::postgres(database.url(), log(&world), Box::new(|| true)).unwrap();
        let started = Instant::now();
        writer.push(world.state.clone(), world.checkpoint(), Vec::new());
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT), "{}", status.error());
        let seconds = started.elapsed().as_secs_f64();
        println!(
            "CVLAN_BENCH name=postgres_rebuild value={:.0} unit=rows/s what={case} rows={rows} seconds={seconds:.2}",
            rows as f64 / seconds
        );
    }
}
