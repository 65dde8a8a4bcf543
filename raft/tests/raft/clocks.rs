//! Members whose clocks differ.

use crate::common::Cluster;
use crate::runtime::TokioClock;
use cvlan_base::machine::CLOCK_SKEW_MAX_MS;
use cvlan_raft::Clock;
use cvlan_testkit::until_true;

const HOUR_MS: u64 = 3_600_000;

#[tokio::test(start_paused = true)]
async fn leader_with_fast_clock_uses_majority_time_and_steps_down() {
    let cluster = Cluster::with(3, |options| {
        if options.member == 2 {
            options.clock = TokioClock::ahead(HOUR_MS);
        }
    })
    .await;
    let offset = || cluster.member(2).status().clock_offset_ms;
    until_true("it knows that its clock is wrong", || offset().unsigned_abs() > CLOCK_SKEW_MAX_MS)
        .await;
    let before = cluster.leader().await;
    if before != 2 {
        cluster.member(before).transfer(Some(2)).await.unwrap();
    }
    // Write through the current leader: the one that is ahead, or its successor.
    for by in 1..=20 {
        cluster.write(2, by).await;
    }
    until_true("another one leads", || {
        [1, 3].into_iter().any(|id| cluster.member(id).status().writable)
    })
    .await;
    cluster.write(2, 1).await;
    let (time_ms, now_ms) = (cluster.member(2).head().time_ms, TokioClock::exact().wall_ms());
    assert!(time_ms < now_ms + CLOCK_SKEW_MAX_MS, "{} ms ahead", time_ms.saturating_sub(now_ms));
    assert_eq!(cluster.member(1).status().clock_offset_ms, 0);
}

#[tokio::test(start_paused = true)]
async fn restarted_cluster_compares_clocks_first() {
    let cluster = Cluster::with(3, |options| {
        if options.member == 2 {
            options.clock = TokioClock::ahead(HOUR_MS);
        }
    })
    .await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in [2, 1, 3] {
        cluster.start(id).await;
    }
    cluster.leader().await;
    cluster.write(2, 1).await;
    let (time_ms, now_ms) = (cluster.member(2).head().time_ms, TokioClock::exact().wall_ms());
    assert!(time_ms < now_ms + CLOCK_SKEW_MAX_MS, "{} ms ahead", time_ms.saturating_sub(now_ms));
}
