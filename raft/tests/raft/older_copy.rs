//! A member that starts on an older copy of its directory, as after restoring a VM snapshot. It has
//! lost entries that it had acknowledged.

use crate::common::Cluster;
use cvlan_raft::counter::Command;
use cvlan_raft::{NoTransport, Role, WriteError};
use cvlan_testkit::until_true;
use std::fs;
use std::path::Path;
use std::time::Duration;

pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => drop(fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_on_an_older_copy_does_not_count_and_does_not_vote() {
    // Only the leader that the entries were acknowledged to notices their loss.
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let (old, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop(old).await;
    let (dir, kept) = (cluster.path(old), tempfile::tempdir().unwrap());
    copy(&dir, kept.path());
    cluster.start(old).await;
    for _ in 0..20 {
        cluster.write(leader, 1).await;
    }
    cluster.wait_for_same_state().await;
    until_true("all is acknowledged", || {
        cluster.member(leader).status().peers.iter().all(|peer| peer.behind == Some(0))
    })
    .await;
    cluster.stop(old).await;
    for name in ["log", "snapshots"] {
        let _ = fs::remove_dir_all(dir.join(name));
    }
    copy(kept.path(), &dir);
    cluster.start(old).await;

    until_true("the member detects its regression", || cluster.member(old).status().regressed)
        .await;
    until_true("the leader detects the regression", || {
        let peers = cluster.member(leader).status().peers;
        peers.iter().all(|peer| peer.regressed == (peer.id == old))
    })
    .await;
    cluster.write(leader, 1).await;
    assert!(cluster.member(old).head().state.sum < cluster.sum(), "it takes no entries");
    // The leader alone has no quorum, and the others never form one without it.
    cluster.kill(leader).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    for id in [old, other] {
        assert_ne!(cluster.member(id).status().role, Role::Leader);
    }
    assert_eq!(
        cluster.member(other).write(Command::add(1)).await.err(),
        Some(WriteError::NoLeader)
    );
    cluster.stop(old).await;
    let again = cvlan_raft::Member::open(cluster.options(old).await, NoTransport).await;
    let again: Result<crate::common::Counting, _> = again;
    assert_eq!(again.err().unwrap().code(), "data_folder_older_copy");
    cluster.start(leader).await;
    cluster.write(other, 1).await;
}

#[tokio::test(start_paused = true)]
async fn new_member_reports_its_lag() {
    let cluster = Cluster::of(1).await;
    for _ in 0..300 {
        cluster.write(1, 1).await;
    }
    cluster.slow(20_000);
    cluster.start(2).await;
    cluster.member(1).learner_add(2, Cluster::address(2)).await.unwrap();
    until_true("it reports its lag", || cluster.member(2).status().behind > 200).await;
    cluster.slow(u64::MAX / 1_000_000_000);
    until_true("it has caught up", || cluster.member(2).status().behind == 0).await;
}
