//! Expired history is trimmed in whole files, without affecting anything else. The feature level
//! rises once all members support it.

use crate::common::{Cluster, Counting};
use cvlan_base::id::Seq;
use cvlan_base::log::proof::{check_continuation, verify_inclusion};
use cvlan_raft::VerifyReport;
use cvlan_raft::counter::{Command, Counter};
use cvlan_testkit::{TEST_TIMEOUT, until, until_true};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

fn files(cluster: &Cluster, id: u64, dir: &str) -> BTreeSet<String> {
    let Ok(all) = std::fs::read_dir(cluster.path(id).join(dir)) else { return BTreeSet::new() };
    all.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

async fn fill(cluster: &Cluster, writes: u64) {
    for n in 0..writes {
        let id = 1 + n % cluster.ids().len() as u64;
        let command = Command::Add { by: n, times: 1, note: vec![9; 3000].into(), once: None };
        cluster.submit(id, command).await;
    }
}

async fn snapshots(cluster: &Cluster) {
    for _ in 0..4 {
        for id in cluster.ids() {
            cluster.member(id).snapshot().await.unwrap();
        }
        cluster.write(1, 1).await;
    }
}

/// Replays the log once the replay starts where history does. Files are removed right after the
/// start of history moves, and the new base snapshot follows later.
async fn replayed(member: &Counting) -> VerifyReport {
    // Time passes, and nothing more is trimmed in the meantime.
    let _reading = member.pin_history(Seq(1));
    until("a replay begins where history does", async || {
        let report = member.log_verify(None).await.unwrap();
        match member.status().history_from {
            from if from == report.from.0 => Ok(report),
            from => Err(format!("a replay begins with event {}, history with {from}", report.from)),
        }
    })
    .await
}

/// Asserts that the remaining history is readable and provable, and that nothing before it is
/// readable.
async fn assert_retained(member: &Counting) {
    let _reading = member.pin_history(Seq(1));
    let (from, head) = (member.status().history_from, member.head());
    assert!(from > 1);
    assert_eq!(member.history(Seq(from - 1), 1).await.unwrap_err().code(), "history_gone");
    let mut next = from;
    while next <= head.seq.0 {
        let page = member.history(Seq(next), 10_000).await.unwrap();
        assert_eq!(page[0].0, Seq(next));
        next = page.last().unwrap().0.0 + 1;
    }
    // A replay starts from the base snapshot, which directly precedes it.
    let report = replayed(member).await;
    assert!(report.seq >= head.seq);
    // Proofs also cover trimmed events.
    for event in [1, from - 1, from, head.seq.0] {
        let old = Seq(1 + event / 2);
        let proof = member.prove(head.seq, Some(Seq(event)), Some(old)).await.unwrap();
        let (is, was) = (proof.inclusion.unwrap(), proof.consistency.unwrap());
        assert!(verify_inclusion(is.leaf, event - 1, head.seq.0, &head.root, &is.path));
        assert!(check_continuation(old.0, &was.root, head.seq.0, &head.root, &was.path));
    }
}

#[tokio::test(start_paused = true)]
async fn history_is_trimmed_as_logged_unless_it_is_held() {
    let cluster = Cluster::with(3, |options| {
        options.limits.purge_behind = 10;
        options.limits.history_ms = 1500;
        options.limits.history_check_ms = 100;
        options.limits.backfill_ms = 100;
    })
    .await;
    cluster.member(3).history_hold(Seq(40));
    let first = files(&cluster, 1, "log").pop_first().unwrap();
    fill(&cluster, 150).await;
    snapshots(&cluster).await;
    tokio::time::sleep(Duration::from_millis(1600)).await;
    cluster.write(1, 1).await;
    let let_go = || cluster.member(1).head().state.history_from;
    for id in [1, 2] {
        until_true("history is trimmed", || cluster.member(id).status().history_from > 60).await;
        assert_retained(&cluster.member(id)).await;
    }
    let after = files(&cluster, 1, "log");
    assert!(after.first() > Some(&first), "{first:?} {after:?}");
    assert!(files(&cluster, 1, "tiles").contains("partial"));
    let trimmed = let_go();
    assert!(cluster.member(1).status().history_from <= trimmed, "whole files alone go");
    until_true("it is held", || cluster.member(3).status().history_from > 1).await;
    assert!(cluster.member(3).status().history_from <= 40, "no more than is held");
    assert_retained(&cluster.member(3)).await;
    cluster.member(3).history_hold(Seq(u64::MAX));
    until_true("it is not held any more", || cluster.member(3).status().history_from > 60).await;
    cluster.wait_for_same_state().await;

    // Each member reopens with its history. A new member gets only the retained history.
    for id in [3, 2, 1] {
        let from = cluster.member(id).status().history_from;
        cluster.stop(id).await;
        cluster.start(id).await;
        let member = cluster.member(id);
        until_true("the member has rejoined", || cluster.member(id).status().leader.is_some())
            .await;
        assert!(member.status().history_from >= from, "{from}");
        assert_retained(&member).await;
    }
    cluster.wait_for_same_state().await;
    assert_eq!(let_go(), trimmed);
    cluster.join(4).await;
    assert!(cluster.member(4).status().history_from > 1);
    let least =
        cluster.ids().into_iter().map(|id| cluster.member(id).status().history_from).min().unwrap();
    let trimmed = || cluster.member(4).head().state.history_from;
    until_true("the fourth has what is kept", || {
        let from = cluster.member(4).status().history_from;
        from >= least && from <= trimmed().max(least)
    })
    .await;
    // It can prove events from the start of its history.
    let late = async |id: u64| {
        let (member, head) = (cluster.member(id), cluster.member(id).head());
        let from = Seq(member.status().history_from);
        let proof = member.prove(head.seq, Some(from), Some(Seq(from.0 + 3))).await.unwrap();
        assert_eq!((proof.root, proof.consistency.is_some()), (head.root, true));
        assert_eq!(
            member.subtree_roots(Seq(from.0 - 1), vec![]).await.unwrap().len() as u32,
            (from.0 - 1).count_ones()
        );
        from
    };
    fill(&cluster, 20).await;
    cluster.wait_for_same_state().await;
    let fourth = late(4).await;
    // It fetches the base snapshot, and can be backed up like the others.
    cluster.member(1).checkpoint().await.unwrap();
    cluster.wait_for_same_state().await;
    let report = replayed(&cluster.member(4)).await;
    assert!(!report.checkpoints.is_empty());
    cluster.stop(4).await;
    cluster.start(4).await;
    until_true("the member has rejoined", || cluster.member(4).status().leader.is_some()).await;
    assert!(late(4).await >= fourth, "also after a restart");
    fill(&cluster, 30).await;
    cluster.wait_for_same_state().await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_during_first_trim_keep_the_base_snapshot() {
    let cluster = Cluster::with(1, |options| {
        options.limits.purge_behind = 10;
        options.limits.history_ms = 500;
        options.limits.history_check_ms = 10;
    })
    .await;
    let member = cluster.member(1);
    cluster.faults(1).work_ms.store(20, SeqCst);
    fill(&cluster, 60).await;
    // Take snapshots back to back, so that one is always queued behind the trim's disk job.
    let end = tokio::time::Instant::now() + TEST_TIMEOUT;
    while member.status().history_from == 1 {
        assert!(tokio::time::Instant::now() < end, "history is not trimmed");
        fill(&cluster, 1).await;
        member.snapshot().await.unwrap();
    }
    for _ in 0..4 {
        fill(&cluster, 1).await;
        member.snapshot().await.unwrap();
    }
    // There is no other member to fetch it from.
    replayed(&member).await;
}

#[tokio::test(start_paused = true)]
async fn level_rises_once_all_support_it_and_older_version_stops() {
    let old: fn(&mut cvlan_raft::Options<Counter>) = |options| options.limits.level = Some(1);
    let new: fn(&mut cvlan_raft::Options<Counter>) = |options| options.limits.level = Some(2);
    let cluster = Cluster::with(3, old).await;
    let level = |id: u64| cluster.member(id).head().feature_level;
    // Upgrade the members one by one, including the leader, and roll one back. Nothing has changed
    // yet.
    for (id, edit) in [(2, new), (3, new), (2, old), (1, new)] {
        cluster.stop(id).await;
        cluster.open(id, edit).await;
        cluster.write(cluster.leader().await, 1).await;
        cluster.wait_for_same_state().await;
        // The older version does not support the request, whichever version is the leader or sends
        // it.
        for member in cluster.ids() {
            let result =
                tokio::time::timeout(Duration::from_secs(5), cluster.member(member).promotable(1))
                    .await;
            assert_eq!(result, Ok(Ok(())), "member {member}");
        }
        tokio::time::sleep(Duration::from_millis(2500)).await;
        assert_eq!(
            cluster.ids().into_iter().map(level).max(),
            Some(1),
            "member 2 does not support level 2"
        );
    }
    cluster.stop(2).await;
    cluster.write(cluster.leader().await, 1).await;
    tokio::time::sleep(Duration::from_millis(3500)).await;
    assert_eq!(level(1), 1, "an offline member may return with its old version");
    cluster.open(2, new).await;
    until_true("the level rises", || cluster.ids().into_iter().map(level).all(|level| level == 2))
        .await;
    cluster.wait_for_same_state().await;

    // A rollback is now impossible, and the error explains why.
    cluster.stop(3).await;
    let mut options = cluster.options(3).await;
    old(&mut options);
    let refused = Counting::open(options, cvlan_raft::NoTransport).await.err().unwrap();
    assert!(
        refused.to_string().contains('2') && refused.code() == "data_folder_newer",
        "{} {refused}",
        refused.code()
    );
    cluster.open(3, new).await;
    // A new member of the older version cannot join either.
    cluster.open(4, old).await;
    cluster.member(cluster.leader().await).learner_add(4, Cluster::address(4)).await.unwrap();
    until_true("it stops", || cluster.member(4).status().fatal.is_some()).await;
    let why = cluster.member(4).status().fatal.unwrap();
    assert!(why.contains("feature level"), "{why}");
    cluster.write(cluster.leader().await, 1).await;
}
