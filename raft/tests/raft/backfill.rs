//! History that a snapshot replaced is backfilled from the other members.

use crate::common::{Cluster, Counting, EPOCH};
use cvlan_base::id::Seq;
use cvlan_base::log::proof::verify_inclusion;
use cvlan_raft::Item;
use cvlan_raft::counter::{Command, Counter};
use cvlan_testkit::until_true;
use std::path::{Path, PathBuf};

/// Chunks are small, so that there are many.
async fn cluster() -> Cluster {
    Cluster::with(1, |options| {
        options.limits.purge_behind = 10;
        options.limits.backfill_ms = 50;
        options.limits.backfill_bytes = 96 << 10;
    })
    .await
}

async fn backfill(cluster: &Cluster, writes: u64) {
    let first = cluster.member(1);
    for n in 0..writes {
        let command =
            Command::Add { by: n, times: 1 + n as u32 % 5, note: vec![9; 2000].into(), once: None };
        first.write(command).await.unwrap();
    }
    for _ in 0..3 {
        first.snapshot().await.unwrap();
        cluster.write(1, 1).await;
    }
}

async fn wait_for_purge(first: &Counting, above: u64) {
    until_true("the log is purged", || first.status().purged_index > above).await;
}

async fn wait_for_full_history(cluster: &Cluster, id: u64) {
    until_true("history is whole", || cluster.member(id).status().history_from == 1).await;
}

fn dir(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.path(id).join("past")
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    all.sort();
    all
}

async fn frames(member: &Counting) -> Vec<(u64, Vec<u8>)> {
    let mut all = Vec::new();
    let mut from = Seq(1);
    while from <= member.head().seq {
        let page = member.history(from, 10_000).await.unwrap();
        from = Seq(page.last().unwrap().0.0 + 1);
        all.extend(page.into_iter().map(|(seq, bytes)| (seq.0, bytes.to_vec())));
    }
    all
}

/// Everything of a backup that two members must agree on.
async fn items(member: &Counting) -> Vec<String> {
    let mut all = Vec::new();
    let mut from = Seq(1);
    while from <= member.head().seq {
        let page = member.backup_from(from, usize::MAX).await.unwrap();
        assert!(!page.is_empty());
        for item in page {
            if let Item::Frame(frame) = &item {
                let entry = cvlan_base::log::entry_decode(&frame.frame).unwrap();
                from = Seq(frame.first_seq.0 + entry.events.len() as u64);
            }
            all.push(format!("{item:?}"));
        }
    }
    all
}

/// Asserts that both members have the same history, and that both can prove it.
async fn assert_same_history(first: &Counting, second: &Counting) {
    assert_eq!(frames(second).await, frames(first).await);
    assert_eq!(items(second).await, items(first).await);
    let size = second.head().seq;
    for event in [1, 2, size.0 / 2, size.0] {
        let proof = second.prove(size, Some(Seq(event)), Some(Seq(1 + event / 2))).await.unwrap();
        assert_eq!(
            proof,
            first.prove(size, Some(Seq(event)), Some(Seq(1 + event / 2))).await.unwrap()
        );
        let inclusion = proof.inclusion.unwrap();
        assert!(verify_inclusion(
            inclusion.leaf,
            event - 1,
            size.0,
            &second.head().root,
            &inclusion.path
        ));
    }
    let (ours, theirs) =
        (second.log_verify(None).await.unwrap(), first.log_verify(None).await.unwrap());
    assert_eq!((ours.seq, ours.root, ours.digest), (theirs.seq, theirs.root, theirs.digest));
}

#[tokio::test(start_paused = true)]
async fn member_that_joined_by_snapshot_backfills_and_keeps_history() {
    let cluster = cluster().await;
    let first = cluster.member(1);
    backfill(&cluster, 400).await;
    wait_for_purge(&first, 200).await;
    cluster.open(2, |_| {}).await;
    first.learner_add(2, Cluster::address(2)).await.unwrap();
    until_true("it has caught up", || cluster.member(2).head().seq == first.head().seq).await;
    wait_for_full_history(&cluster, 2).await;
    assert_same_history(&first, &cluster.member(2)).await;
    let there = files(&dir(&cluster, 2));
    // 2.4 MB, in chunks of 96 KiB plus the earlier entries of their first block.
    assert!((5..=25).contains(&there.len()), "{there:?}");
    cluster.write(2, 5).await;

    cluster.stop(2).await;
    cluster.open(2, |options| options.limits.backfill_ms = 0).await;
    assert_eq!(cluster.member(2).status().history_from, 1, "also after a restart, without asking");
    cluster.wait_for_same_state().await;
    assert_same_history(&first, &cluster.member(2)).await;

    // A corrupt file truncates history at that point. It is reported, and fetched again with
    // everything before it.
    cluster.stop(2).await;
    let (middle, len) =
        (&there[there.len() / 2], |path: &Path| std::fs::metadata(path).unwrap().len());
    let mut bytes = std::fs::read(middle).unwrap();
    let at = bytes.len() / 2;
    bytes[at] ^= 4;
    std::fs::write(middle, &bytes).unwrap();
    cluster.open(2, |options| options.limits.backfill_ms = 0).await;
    let from = cluster.member(2).status().history_from;
    assert!(from > 1, "{from}");
    assert_eq!(
        cluster.member(2).history(Seq(from - 1), 1).await.unwrap_err().code(),
        "history_gone"
    );
    cluster.stop(2).await;
    cluster.start(2).await;
    wait_for_full_history(&cluster, 2).await;
    assert_same_history(&first, &cluster.member(2)).await;
    // Truncated or missing.
    cluster.stop(2).await;
    let there = files(&dir(&cluster, 2));
    let newest = there.last().unwrap();
    std::fs::OpenOptions::new().write(true).open(newest).unwrap().set_len(len(newest) - 8).unwrap();
    std::fs::remove_file(&there[1]).unwrap();
    cluster.start(2).await;
    wait_for_full_history(&cluster, 2).await;
    assert_same_history(&first, &cluster.member(2)).await;
    drop(first);

    // The first member is lost, but its history survives.
    cluster.member(1).promote(2).await.unwrap();
    cluster.member(1).transfer(Some(2)).await.unwrap();
    cluster.member(2).member_remove(1).await.unwrap();
    cluster.kill(1).await;
    cluster.open(3, |_| {}).await;
    cluster.member(2).learner_add(3, Cluster::address(3)).await.unwrap();
    until_true("the third has caught up", || {
        cluster.member(3).head().seq == cluster.member(2).head().seq
    })
    .await;
    wait_for_full_history(&cluster, 3).await;
    assert_same_history(&cluster.member(2), &cluster.member(3)).await;
}

#[tokio::test(start_paused = true)]
async fn second_snapshot_restarts_backfill() {
    let cluster = cluster().await;
    let first = cluster.member(1);
    backfill(&cluster, 60).await;
    wait_for_purge(&first, 30).await;
    cluster.open(2, |_| {}).await;
    first.learner_add(2, Cluster::address(2)).await.unwrap();
    until_true("it has caught up", || cluster.member(2).head().seq == first.head().seq).await;
    wait_for_full_history(&cluster, 2).await;
    assert_eq!(cluster.member(2).head().epoch, EPOCH);
    let old = cluster.member(2).head().seq;
    cluster.cut(2);
    backfill(&cluster, 120).await;
    wait_for_purge(&first, 100).await;
    cluster.heal();
    until_true("a snapshot came", || cluster.member(2).head().seq > old).await;
    until_true("it has caught up", || cluster.member(2).head().seq == first.head().seq).await;
    wait_for_full_history(&cluster, 2).await;
    assert_same_history(&first, &cluster.member(2)).await;
    let digest = first.head().digest::<Counter>();
    cluster.stop(2).await;
    cluster.open(2, |options| options.limits.backfill_ms = 0).await;
    assert_eq!(cluster.member(2).status().history_from, 1);
    assert_eq!(cluster.member(2).head().digest::<Counter>(), digest);
    assert_same_history(&first, &cluster.member(2)).await;
}
