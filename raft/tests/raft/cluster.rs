//! Several members in one process: in-memory connections that can be cut, real files.

use crate::common::{Cluster, EPOCH};
use cvlan_base::id::Seq;
use cvlan_raft::counter::{Command, Counter, Refused};
use cvlan_raft::{Limits, MemberError, Role, Timing, WriteError};
use cvlan_testkit::until_true;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn three_members_elect_and_write_from_anywhere_a_learner_too() {
    let cluster = Cluster::of(3).await;
    cluster.join(4).await;
    let mut sum = cluster.sum();
    for id in [1, 2, 3, 4] {
        for by in 1..=20 {
            let response = cluster.member(id).write(Command::add(by)).await.unwrap();
            assert_eq!((response.events.len(), response.repeated), (1, false));
            assert_eq!(response.checkpoint.seq, response.first_seq);
            assert_eq!(response.checkpoint.epoch, EPOCH);
            sum += by;
        }
        // Read-your-writes holds on every member, on request.
        for reader in [1, 2, 3, 4] {
            cluster.member(reader).linearize().await.unwrap();
            assert_eq!(
                cluster.member(reader).head().state.sum,
                sum,
                "written by {id}, read by {reader}"
            );
        }
    }
    let roles: Vec<_> = [1, 2, 3, 4].map(|id| cluster.member(id).status().role).into();
    assert_eq!(roles.iter().filter(|role| **role == Role::Leader).count(), 1);
    assert_eq!(roles[3], Role::Learner);
    let leader = cluster.leader().await;
    let other = if leader == 1 { 2 } else { 1 };
    assert_eq!(
        cluster.member(other).write(Command::Refuse).await.err(),
        Some(WriteError::Rejected(Refused))
    );
    let nothing = Command::Add { by: 1, times: 0, note: Default::default(), once: None };
    let response = cluster.member(other).write(nothing).await.unwrap();
    assert_eq!((response.events.len(), response.first_seq), (0, Seq(0)));
    // A follower may not forward every kind of command.
    let not_allowed =
        |command: &str| Some(WriteError::NotAllowed { member: 4, command: command.into() });
    assert_eq!(cluster.member(4).write(Command::Refuse).await.err(), not_allowed("refuse"));
    let fact = Command::System(cvlan_base::machine::SystemFact::CheckpointOpened);
    assert_eq!(cluster.member(4).write(fact.clone()).await.err(), not_allowed("system"));
    let seq = cluster.member(leader).head().seq;
    assert!(
        matches!(cluster.member(other).write(fact).await, Err(WriteError::NotAllowed { .. })),
        "nor from a voter"
    );
    assert!(matches!(
        cluster.member(4).checkpoint().await,
        Err(WriteError::NotAllowed { member: 4, .. })
    ));
    assert_eq!(cluster.member(leader).head().seq, seq);
    let attested = cluster.member(other).checkpoint().await.unwrap();
    assert_eq!(attested.checkpoint.seq.0, seq.0 + 1);
    assert!(cluster.member(leader).status().not_allowed >= 4);
    cluster.wait_for_same_state().await;
    // Clocks are compared, and all members are in contact.
    until_true("every member is in contact with every other", || {
        let all = cluster.ids().into_iter().flat_map(|id| cluster.member(id).status().peers);
        all.into_iter().all(|peer| {
            peer.last_seen_ms.is_some() && peer.skew_ms.is_some_and(|ms| ms.abs() < 5_000)
        })
    })
    .await;
    let status = cluster.member(leader).status();
    assert!(
        status.peers.iter().all(|peer| peer.matched.is_some() && peer.behind.is_some()),
        "{status:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn leader_loss_loses_no_acknowledged_write() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    // Commands are numbered, so that a caller can retry after an unknown outcome.
    let writers: Vec<_> = others
        .iter()
        .flat_map(|id| [(*id, 0), (*id, 1)])
        .map(|(id, nth)| {
            let member = cluster.member(id);
            tokio::spawn(async move {
                let mut written = 0;
                for n in 1..=200 {
                    let command = Command::add_once(1, 100 * id + nth, n);
                    loop {
                        match member.write(command.clone()).await {
                            Ok(_) => break written += 1,
                            Err(
                                WriteError::NoLeader
                                | WriteError::OutcomeUnknown
                                | WriteError::Busy,
                            ) => {}
                            Err(error) => panic!("{error}"),
                        }
                    }
                }
                written
            })
        })
        .collect();
    let before = cluster.sum();
    until_true("some are written", || cluster.member(others[0]).head().state.sum > before + 100)
        .await;
    cluster.kill(leader).await;
    let mut written = 0;
    for writer in writers {
        written += writer.await.unwrap();
    }
    for id in &others {
        cluster.member(*id).linearize().await.unwrap();
        // Each is applied once, however often it was sent.
        assert_eq!(cluster.member(*id).head().state.sum, 1 + written);
    }
    cluster.start(leader).await;
    cluster.wait_for_same_state().await;
    assert_eq!(cluster.member(leader).head().state.sum, 1 + written);
}

#[tokio::test(start_paused = true)]
async fn a_follower_sends_an_unnumbered_command_once_although_its_leader_is_lost() {
    let cluster = Cluster::of(3).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let follower = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
        let before = cluster.sum();
        let writer = cluster.member(follower);
        let writing: Vec<_> = (0..40)
            .map(|_| {
                let writer = writer.clone();
                tokio::spawn(async move {
                    writer.write(Command::add(1)).await.map(|response| response.first_seq)
                })
            })
            .collect();
        cluster.cut(leader);
        let (mut seqs, mut doubtful) = (Vec::new(), 0);
        for task in writing {
            match task.await.unwrap() {
                Ok(seq) => seqs.push(seq),
                Err(WriteError::OutcomeUnknown) => doubtful += 1,
                Err(WriteError::NoLeader) => {}
                Err(error) => panic!("{error}"),
            }
        }
        cluster.heal();
        let acknowledged = seqs.len() as u64;
        seqs.sort();
        seqs.dedup();
        assert_eq!(seqs.len() as u64, acknowledged, "no two have one number");
        cluster.wait_for_same_state().await;
        let sum = cluster.sum() - before;
        assert!(
            sum >= acknowledged && sum <= acknowledged + doubtful,
            "round {round}: {sum}, {acknowledged}, {doubtful}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_answers_nothing_from_its_old_head() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let other = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let old = cluster.member(leader);
    cluster.cut(leader);
    // It does not know yet that it was deposed.
    let nothing = || Command::Add { by: 1, times: 0, note: Default::default(), once: None };
    let quiet = tokio::spawn({
        let old = old.clone();
        async move {
            (
                old.write(nothing()).await.map(|response| response.checkpoint.seq),
                old.write(Command::Refuse).await,
            )
        }
    });
    let (response, refused) = quiet.await.unwrap();
    assert_eq!(response, Err(WriteError::NoLeader));
    assert_eq!(refused.err(), Some(WriteError::NoLeader));
    assert_eq!(old.linearize().await, Err(MemberError::NoLeader));
    // Nor does it report a membership change as done: it does not know of a member that joined
    // since.
    let changes = tokio::join!(
        old.member_remove(99),
        old.transfer(Some(leader)),
        old.learner_add(other, Cluster::address(other))
    );
    assert_eq!(
        changes,
        (Err(MemberError::NoLeader), Err(MemberError::NoLeader), Err(MemberError::NoLeader))
    );
    // The others make progress.
    cluster.write(other, 5).await;
    // A write on the partitioned member fails or has an unknown outcome. After the partition heals,
    // a retry returns the true result.
    cluster.heal();
    cluster.wait_for_same_state().await;
    old.linearize().await.unwrap();
    assert_eq!(old.write(nothing()).await.unwrap().checkpoint, old.head().checkpoint());
}

#[tokio::test(start_paused = true)]
async fn a_learner_catches_up_by_the_log_and_is_promoted() {
    let cluster = Cluster::of(1).await;
    for _ in 0..300 {
        cluster.write(1, 1).await;
    }
    cluster.open(2, |_| {}).await;
    let first = cluster.member(1);
    assert_eq!(first.promote(2).await, Err(MemberError::Unknown(2)));
    assert_eq!(first.promotable(2).await, Err(MemberError::Unknown(2)));
    first.learner_add(2, Cluster::address(2)).await.unwrap();
    first.learner_add(2, Cluster::address(2)).await.unwrap();
    until_true("it has caught up", || cluster.member(2).head().state.sum == first.head().state.sum)
        .await;
    assert_eq!(
        cluster.member(2).history(Seq(1), 10).await.unwrap(),
        first.history(Seq(1), 10).await.unwrap()
    );
    assert_eq!(cluster.member(2).status().history_from, 1);
    // A learner cannot change the set of voters, not even for itself. Promoting a voter again is
    // allowed.
    for refused in [cluster.member(2).promote(2).await, cluster.member(2).member_remove(1).await] {
        assert_eq!(refused, Err(MemberError::NotAllowed(2)));
    }
    assert_eq!(cluster.member(2).transfer(Some(2)).await, Err(MemberError::NotAllowed(2)));
    assert_eq!(cluster.voters(1), [1]);
    first.promotable(2).await.unwrap();
    assert_eq!(cluster.voters(1), [1], "it was only asked");
    first.promote(2).await.unwrap();
    first.promote(2).await.unwrap();
    until_true("both vote", || cluster.voters(1) == [1, 2] && cluster.voters(2) == [1, 2]).await;
    cluster.write(2, 7).await;

    // The leader decides, whichever member gets the request.
    cluster.join(3).await;
    let at_both = async || [first.promotable(3).await, cluster.member(2).promotable(3).await];
    assert_eq!(at_both().await, [Ok(()), Ok(())]);
    cluster.cut(3);
    until_true("it is lost", || {
        let leads = [1, 2].into_iter().find(|id| cluster.member(*id).status().writable);
        let peers = leads.map(|id| cluster.member(id).status().peers).unwrap_or_default();
        peers.iter().any(|peer| peer.id == 3 && peer.last_response_ms.is_none_or(|ms| ms > 2_500))
    })
    .await;
    for refused in at_both().await {
        assert!(matches!(refused, Err(MemberError::Behind { id: 3, .. })), "{refused:?}");
    }
    assert_eq!(cluster.voters(1), [1, 2]);
    cluster.heal();
    cluster.wait_for_same_state().await;
}

#[tokio::test(start_paused = true)]
async fn learner_catches_up_by_snapshot_and_reports_history_start() {
    let cluster = Cluster::with(1, |options| {
        options.limits.purge_behind = 10;
        options.limits.backfill_ms = 0;
    })
    .await;
    let first = cluster.member(1);
    let note = vec![9; 2000];
    for n in 0..400u64 {
        let command = Command::Add { by: n, times: 1, note: note.clone().into(), once: None };
        first.write(command).await.unwrap();
    }
    for _ in 0..3 {
        first.snapshot().await.unwrap();
        cluster.write(1, 1).await;
    }
    until_true("the log is purged", || first.status().purged_index > 200).await;
    cluster.open(2, |_| {}).await;
    first.learner_add(2, Cluster::address(2)).await.unwrap();
    let second = cluster.member(2);
    until_true("it has caught up", || second.head().state.sum == first.head().state.sum).await;
    let from = second.status().history_from;
    assert!(from > 200, "{from}");
    assert_eq!(
        second.history(Seq(1), 10).await.unwrap_err().to_string(),
        format!("history starts at event {from}")
    );
    // A replay starts from the snapshot that it caught up with.
    let replayed = second.log_verify(None).await.unwrap();
    assert_eq!((replayed.from.0, replayed.root), (from, second.head().root));
    assert_eq!(second.log_verify(Some(Seq(from - 2))).await.unwrap_err().code(), "history_gone");
    for _ in 0..20 {
        cluster.write(2, 1).await;
    }
    second.linearize().await.unwrap();
    assert_eq!(
        second.history(Seq(from), 100).await.unwrap(),
        first.history(Seq(from), 100).await.unwrap()
    );
    // It cannot prove individual events before the snapshot. From there on, its proofs match the
    // first member's.
    let old = second.head().seq;
    assert_eq!(second.prove(old, None, None).await.unwrap().root, second.head().root);
    for _ in 0..20 {
        cluster.write(2, 1).await;
    }
    second.linearize().await.unwrap();
    let (size, event) = (Seq(old.0 + 17), Some(Seq(old.0 + 5)));
    let proof = second.prove(size, event, Some(old)).await.unwrap();
    assert_eq!(proof, first.prove(size, event, Some(old)).await.unwrap());
    assert_eq!(second.prove(size, Some(Seq(3)), None).await.unwrap_err().code(), "history_gone");
    assert_eq!(
        second.subtree_roots(old, vec![]).await.unwrap(),
        first.subtree_roots(old, vec![]).await.unwrap()
    );
    let digest = first.head().digest::<Counter>();
    drop(second);
    cluster.stop(2).await;
    cluster.start(2).await;
    let second = cluster.member(2);
    assert_eq!(second.head().digest::<Counter>(), digest);
    assert_eq!(second.status().history_from, from, "also after a restart");
    cluster.write(2, 3).await;
    cluster.wait_for_same_state().await;
}

#[tokio::test(start_paused = true)]
async fn removed_members_and_leader_notice_their_removal() {
    let cluster = Cluster::of(3).await;
    cluster.join(4).await;
    let leader = cluster.leader().await;
    let via = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.member(via).member_remove(4).await.unwrap();
    cluster.member(via).member_remove(4).await.unwrap();
    until_true("the learner notices", || cluster.member(4).status().removed).await;
    assert_eq!(cluster.member(4).write(Command::add(1)).await.err(), Some(WriteError::Removed));
    // The leader itself.
    cluster.member(via).member_remove(leader).await.unwrap();
    until_true("the old leader notices", || cluster.member(leader).status().removed).await;
    assert_eq!(
        cluster.member(leader).write(Command::add(1)).await.err(),
        Some(WriteError::Removed)
    );
    cluster.write(via, 1).await;
    let third =
        cluster.ids().into_iter().find(|id| *id != leader && *id != via && *id != 4).unwrap();
    assert_eq!(cluster.voters(via), cluster.voters(third));
    // One of two members is down, so the other alone has no quorum. The last member cannot be
    // removed.
    cluster.kill(third).await;
    until_true("it is missed", || {
        cluster
            .member(via)
            .status()
            .peers
            .iter()
            .all(|peer| peer.last_seen_ms.is_none_or(|ms| ms > 2_500))
    })
    .await;
    let lost = cluster.member(via).member_remove(via).await;
    assert!(matches!(lost, Err(MemberError::Quorum(_) | MemberError::NoLeader)), "{lost:?}");
    cluster.start(third).await;
    cluster.write(via, 1).await;
}

#[tokio::test(start_paused = true)]
async fn member_removed_while_offline_learns_of_it() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let away = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.stop(away).await;
    cluster.member(leader).member_remove(away).await.unwrap();
    cluster.write(leader, 1).await;
    let term = cluster.member(leader).status().term;
    cluster.start(away).await;
    until_true("it is notified", || cluster.member(away).status().removed).await;
    assert_eq!(cluster.member(leader).status().term, term, "it disturbs no other member");
    // Its address is known again, because it was added back.
    cluster.member(leader).learner_add(away, Cluster::address(away)).await.unwrap();
    until_true("it is a member again", || !cluster.member(away).status().removed).await;
}

#[tokio::test(start_paused = true)]
async fn uncommitted_removal_stops_no_member() {
    let cluster = Cluster::of(3).await;
    cluster.join(4).await;
    let leader = cluster.leader().await;
    // The other voters answer heartbeats, but accept no entries.
    let hold = |held| {
        for id in (1..=3).filter(|id| *id != leader) {
            cluster.faults(id).log_held.store(held, SeqCst);
        }
    };
    hold(true);
    let last = cluster.member(leader).status().last_index;
    let member = cluster.member(leader);
    let removal = tokio::spawn(async move { member.member_remove(4).await });
    until_true("its entry is in the log", || cluster.member(leader).status().last_index > last)
        .await;
    // Wait for some pings: each asks whether the sender is still a member.
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(!cluster.member(4).status().removed);
    }
    assert!(
        cluster.member(leader).head().members.addresses.contains_key(&4),
        "nothing was decided"
    );
    hold(false);
    let _ = removal.await.unwrap();
    cluster.member(leader).member_remove(4).await.unwrap();
    until_true("it is removed", || cluster.member(4).status().removed).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_on_request_and_at_shutdown() {
    let cluster = Cluster::of(3).await;
    cluster.join(4).await;
    let leader = cluster.leader().await;
    let to = cluster.ids().into_iter().find(|id| *id != leader && *id != 4).unwrap();
    assert_eq!(cluster.member(leader).transfer(Some(4)).await, Err(MemberError::NotVoter(4)));
    assert_eq!(cluster.member(to).transfer(Some(to)).await, Ok(to));
    assert_eq!(cluster.member(to).transfer(Some(to)).await, Ok(to));
    for id in cluster.ids() {
        cluster.write(id, 1).await;
    }
    let next = cluster.member(leader).transfer(None).await.unwrap();
    assert_ne!(next, to);
    cluster.write(4, 1).await;
    // Writes continue across a clean shutdown.
    let member = cluster.member(4);
    let writer = tokio::spawn(async move {
        for _ in 0..100 {
            member.write(Command::add(1)).await.unwrap();
        }
    });
    let terms = cluster.member(4).status().term;
    cluster.stop(next).await;
    writer.await.unwrap();
    assert!(cluster.member(4).status().term > terms);
    cluster.start(next).await;
    cluster.wait_for_same_state().await;
}

#[tokio::test(start_paused = true)]
async fn member_with_only_outbound_connectivity_is_not_counted_as_alive() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let (deaf, other) = (others[0], others[1]);
    cluster.block(leader, deaf);
    let lead = cluster.member(leader);
    until_true("it sends requests but does not respond", || {
        let peers = lead.status().peers;
        let peer = peers.iter().find(|peer| peer.id == deaf).unwrap();
        peer.last_response_ms.is_none_or(|ms| ms > 2_500)
            && peer.last_seen_ms.is_some_and(|ms| ms <= 2_500)
    })
    .await;
    // It also knows that it receives nothing, although the leader responds.
    let status = cluster.member(deaf).status();
    assert!(status.leader_seen_ms.is_none_or(|ms| ms > 2_000), "{status:?}");
    assert!(
        status
            .peers
            .iter()
            .any(|peer| peer.id == leader && peer.last_response_ms.is_some_and(|ms| ms <= 2_500))
    );
    assert!(cluster.member(other).status().leader_seen_ms.is_some_and(|ms| ms < 1_000));
    assert_eq!(cluster.leader().await, leader);
    assert!(
        matches!(lead.transfer(Some(deaf)).await, Err(MemberError::Behind { id, .. }) if id == deaf)
    );
    assert_eq!(lead.member_remove(other).await, Err(MemberError::Quorum(other)));
    // The leader stays the leader.
    cluster.write(leader, 1).await;
    assert_eq!(lead.transfer(None).await, Ok(other));
    cluster.heal();
    cluster.wait_for_same_state().await;
}

#[tokio::test(start_paused = true)]
async fn leader_is_elected_again_if_transfer_target_dies() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let to = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.write(leader, 1).await;
    // A transfer to a member that is already down is not attempted, and nothing changes.
    cluster.cut(to);
    let term = cluster.member(leader).status().term;
    assert!(matches!(
        cluster.member(leader).transfer(Some(to)).await,
        Err(MemberError::Behind { .. })
    ));
    assert_eq!(cluster.member(leader).status().term, term);
    cluster.write(leader, 1).await;
    cluster.heal();
    until_true("it responds again", || {
        let peers = cluster.member(leader).status().peers;
        peers.iter().any(|peer| peer.id == to && peer.last_response_ms.is_some_and(|ms| ms < 1_000))
    })
    .await;
    assert_eq!(cluster.leader().await, leader);
    cluster.fail_on_transfer(to);
    assert_eq!(cluster.member(leader).transfer(Some(to)).await, Err(MemberError::TimedOut));
    let status = cluster.member(leader).status();
    assert!(status.writable && status.term > term, "it is elected again before the transfer ends");
    cluster.write(leader, 1).await;
    assert!(cluster.is_partitioned(to), "it was asked");
    cluster.heal();
    cluster.wait_for_same_state().await;
}

#[tokio::test(start_paused = true)]
async fn moved_member_is_reached_after_address_update() {
    let cluster = Cluster::with(1, |options| options.address = String::new()).await;
    let first = cluster.member(1);
    assert_eq!(first.learner_add(1, String::new()).await, Err(MemberError::Address));
    first.learner_add(1, Cluster::address(1)).await.unwrap();
    until_true("it has its address", || first.head().members.addresses[&1] == Cluster::address(1))
        .await;
    cluster.open(2, |_| {}).await;
    first.learner_add(2, "elsewhere".into()).await.unwrap();
    first.learner_add(2, Cluster::address(2)).await.unwrap();
    until_true("it is found", || cluster.member(2).head().seq == first.head().seq).await;
    // The reverse direction works through the first member's corrected address.
    cluster.write(2, 4).await;
    cluster.wait_for_same_state().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_sole_voter_is_leader_immediately_after_restart() {
    let cluster = Cluster::of(1).await;
    cluster.join(2).await;
    cluster.kill(1).await;
    let timing = |options: &mut cvlan_raft::Options<Counter>| {
        options.timing = cvlan_raft::Timing {
            heartbeat_ms: 5_000,
            election_min_ms: 30_000,
            election_max_ms: 60_000,
        };
    };
    cluster.open(1, timing).await;
    assert!(
        cluster.member(1).writable(Duration::from_secs(10)).await,
        "without an election timeout of 30 s"
    );
    let three = Cluster::of(3).await;
    let leader = three.leader().await;
    let other = three.ids().into_iter().find(|id| *id != leader).unwrap();
    let term = three.member(leader).status().term;
    three.kill(other).await;
    three.start(other).await;
    three.write(other, 1).await;
    assert_eq!(three.member(leader).status().term, term, "it waits for the leader");
}

/// An entry of several MiB takes seconds on a slow link. It arrives, and no member starts an
/// election in the meantime.
#[tokio::test(start_paused = true)]
async fn large_entry_crosses_slow_link_without_blocking_heartbeats() {
    let cluster = Cluster::with(3, |options| {
        options.timing = Timing::default();
        options.limits.part_bytes = Limits::default().part_bytes;
    })
    .await;
    let leader = cluster.leader().await;
    let term = cluster.member(leader).status().term;
    let long =
        |bytes: usize| Command::Add { by: 1, times: 1, note: vec![7; bytes].into(), once: None };
    cluster.slow(1_500_000);
    let started = Instant::now();
    cluster.member(leader).write(long((4 << 20) - 1024)).await.unwrap();
    assert!(
        started.elapsed() > Duration::from_secs(2),
        "the link is slow: {:?}",
        started.elapsed()
    );
    // Twice as far.
    let follower = cluster.voters(leader).into_iter().find(|id| *id != leader).unwrap();
    cluster.member(follower).write(long(3 << 20)).await.unwrap();
    assert_eq!(cluster.member(leader).status().term, term, "no member started an election");

    // Likewise for a member that was offline, during concurrent writes.
    let away = follower;
    cluster.cut(away);
    for _ in 0..3 {
        cluster.member(leader).write(long(1 << 20)).await.unwrap();
    }
    cluster.heal();
    until_true("the one that was away has caught up", || {
        cluster.member(away).head().seq == cluster.member(leader).head().seq
    })
    .await;
    cluster.wait_for_same_state().await;
    assert_eq!(cluster.member(leader).status().term, term, "no member started an election");
}
