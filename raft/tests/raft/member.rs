//! One member on real files: acknowledged writes survive a stop, a kill and corrupt snapshots.
//!
//! The `multi_thread` tests cover the races between real threads, in real time. They start their
//! checkpoints themselves, and their commands have no short time limit.

use crate::common::{Counting, EPOCH, single};
use crate::disk::{TestDisk, file_disk};
use crate::runtime::Rt;
use bytes::Bytes;
use cvlan_base::id::Seq;
use cvlan_base::machine::DedupId;
use cvlan_raft::counter::{Body, Command, Count, Counter, Refused};
use cvlan_raft::{
    Applied, Limits, LogStore, NoTransport, OpenError, Options, WriteError, verify_dir,
};
use cvlan_testkit::{TEST_TIMEOUT, until_true};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};

fn small() -> Limits {
    Limits {
        segment_bytes: 64 << 10,
        tail_bytes: 16 << 10,
        snapshot_events: 500,
        checkpoint_ms: 0,
        leader_wait_ms: TEST_TIMEOUT.as_millis() as u64,
        ..Limits::default()
    }
}

async fn open_with(
    dir: &Path,
    edit: impl FnOnce(&mut Options<Counter>),
) -> Result<Counting, OpenError> {
    let disk = file_disk(dir).await;
    let mut options = match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => Options::single(disk),
        _ => single(TestDisk::over(disk)),
    };
    options.limits = small();
    edit(&mut options);
    let member = Counting::open(options, NoTransport).await?;
    assert!(member.writable(TEST_TIMEOUT).await, "{:?}", member.status());
    Ok(member)
}

async fn open(dir: &Path) -> Counting {
    open_with(dir, |_| {}).await.unwrap()
}

async fn open_new(dir: &Path) -> Counting {
    let member = open(dir).await;
    assert_eq!(member.write(Command::add(1)).await.err(), Some(WriteError::NotBootstrapped));
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    assert_eq!(
        member.bootstrap(EPOCH, Command::add(1)).await.err(),
        Some(WriteError::AlreadyBootstrapped)
    );
    member
}

/// Adds 1 `n` times from `callers` tasks.
async fn add(member: &Counting, callers: u64, n: u64) {
    let tasks: Vec<_> = (0..callers)
        .map(|_| {
            let member = member.clone();
            tokio::spawn(async move {
                let mut seqs = Vec::new();
                for _ in 0..n {
                    seqs.push(member.write(Command::add(1)).await.unwrap().checkpoint.seq);
                }
                seqs
            })
        })
        .collect();
    let mut seqs = Vec::new();
    for task in tasks {
        seqs.extend(task.await.unwrap());
    }
    let count = seqs.len();
    seqs.sort();
    seqs.dedup();
    assert_eq!(seqs.len(), count, "every command has its own number");
}

#[tokio::test(start_paused = true)]
async fn concurrent_writers_share_syncs_and_writes_survive_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let member = open_new(dir.path()).await;
    add(&member, 50, 40).await;
    let head = member.head();
    let status = member.status();
    assert_eq!(
        (head.state.clone(), head.seq),
        (Count { count: 2001, sum: 2001, history_from: 0 }, Seq(2001))
    );
    assert!(status.entries < 1500, "2001 commands in {} entries", status.entries);
    assert!(status.segments >= 2, "{status:?}");
    let digest = head.digest::<Counter>();
    member.shutdown().await;
    drop(member);

    let member = open(dir.path()).await;
    assert_eq!(member.head().digest::<Counter>(), digest);
    add(&member, 1, 10).await;
    assert_eq!(member.head().state.sum, 2011);
    let report = member.log_verify(None).await.unwrap();
    assert_eq!((report.events, report.digest), (2011, member.head().digest::<Counter>()));
    member.shutdown().await;
    drop(member);
    let closed = verify_dir::<Counter, Rt>(TestDisk::open(dir.path()).await).await.unwrap();
    assert_eq!(closed, report);
}

#[tokio::test(start_paused = true)]
async fn directory_is_unlocked_after_stop_despite_open_handles() {
    for store in [LogStore::Wal, LogStore::Sled] {
        let dir = tempfile::tempdir().unwrap();
        let disk = || LogStore::open(Some(store), dir.path());
        let open = async |disk| Counting::open(single(TestDisk::over(disk)), NoTransport).await;
        let first_disk = disk().unwrap();
        let member = open(first_disk.clone()).await.unwrap();
        assert!(member.writable(TEST_TIMEOUT).await);
        member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
        let handles = (member.clone(), disk().err().map(|error| error.code()));
        assert_eq!(handles.1, Some("data_folder_locked"), "{store}");
        member.shutdown().await;
        let again = open(disk().unwrap()).await.unwrap();
        assert!(again.writable(TEST_TIMEOUT).await);
        assert_eq!(member.write(Command::add(1)).await.err(), Some(WriteError::Stopped));
        assert_eq!((member.head().state.sum, again.head().state.sum), (1, 1));
        again.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_entries_match_the_replayed_state() {
    let dir = tempfile::tempdir().unwrap();
    let edit = |options: &mut Options<Counter>| {
        options.limits = Limits { entry_bytes: 2048, ..small() };
    };
    let member = open_with(dir.path(), edit).await.unwrap();
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    let callers: Vec<_> = (1..=16u64)
        .map(|session| {
            let member = member.clone();
            tokio::spawn(async move {
                for n in 1..=30u64 {
                    if n == session + 7 {
                        member.checkpoint().await.unwrap();
                    }
                    let (times, note) =
                        (((session + n) % 5) as u32, Bytes::from(vec![session as u8; 40]));
                    let once = Some(DedupId { session, n });
                    let add = Command::Add { by: 1, times, note: note.clone(), once };
                    let response = member.write(add.clone()).await.unwrap();
                    let numbers = (response.first_seq.0..).take(response.events.len());
                    assert!(
                        response.events.iter().map(|event| event.seq.0).eq(numbers),
                        "{:?}",
                        response.events
                    );
                    assert_eq!(response.events.len(), times as usize);
                    assert!(
                        response
                            .events
                            .iter()
                            .all(|event| event.body == Body::Added { by: 1, note: note.clone() })
                    );
                    let again = member.write(add).await.unwrap();
                    assert_eq!((again.first_seq, again.repeated), (response.first_seq, times > 0));
                    assert_eq!(
                        member.write(Command::Refuse).await.err(),
                        Some(WriteError::Rejected(Refused))
                    );
                }
            })
        })
        .collect();
    for caller in callers {
        caller.await.unwrap();
    }
    let head = member.head();
    assert_eq!(head.state.count, 1 + 16 * 30 * 2);
    let report = member.log_verify(Some(head.seq)).await.unwrap();
    assert_eq!(
        (report.seq, report.root, report.digest),
        (head.seq, head.root, head.digest::<Counter>())
    );
    assert_eq!(
        report.checkpoints.len(),
        16,
        "digests of heads inside of entries were attested, and are right"
    );
    member.shutdown().await;
}

#[test]
fn a_killed_member_has_lost_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut sum = 0;
    for life in 0..5 {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let member =
                if life == 0 { open_new(dir.path()).await } else { open(dir.path()).await };
            assert!(member.head().state.sum >= sum, "life {life}");
            add(&member, 8, 20).await;
            sum = member.head().state.sum;
        });
        // Every task is dropped at its current `await`.
        drop(runtime);
    }
    assert_eq!(sum, 1 + 5 * 160);
}

#[tokio::test(start_paused = true)]
async fn numbered_command_is_executed_once_across_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let member = open_new(dir.path()).await;
    let command = Command::Add {
        by: 5,
        times: 3,
        note: Bytes::new(),
        once: Some(DedupId { session: 9, n: 1 }),
    };
    // Sent again while the first is still in flight.
    let (first, second) =
        tokio::join!(member.write(command.clone()), member.write(command.clone()));
    let (first, second) = (first.unwrap(), second.unwrap());
    assert_eq!((first.repeated, second.repeated), (false, true));
    assert_eq!((first.checkpoint, &*first.events), (second.checkpoint, &*second.events));
    assert_eq!(first.events.len(), 3);
    member.shutdown().await;
    drop(member);
    let member = open(dir.path()).await;
    let third = member.write(command.clone()).await.unwrap();
    assert_eq!(
        (third.repeated, third.checkpoint, &*third.events),
        (true, first.checkpoint, &*first.events)
    );
    assert_eq!(member.head().state.sum, 1 + 15);
    for n in 2..=1026 {
        member.write(Command::add_once(0, 9, n)).await.unwrap();
    }
    assert_eq!(member.write(command).await.err(), Some(WriteError::OutcomeUnknown));
}

#[tokio::test(start_paused = true)]
async fn rejections_and_commands_without_effect_append_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let member = open_new(dir.path()).await;
    let before = member.status().last_index;
    assert_eq!(member.write(Command::Refuse).await.err(), Some(WriteError::Rejected(Refused)));
    let nothing = Command::Add { by: 1, times: 0, note: Bytes::new(), once: None };
    let response = member.write(nothing).await.unwrap();
    assert_eq!((response.checkpoint, response.events.len()), (member.head().checkpoint(), 0));
    let huge = Command::Add { by: 1, times: 5, note: vec![0; 1 << 20].into(), once: None };
    let error = member.write(huge).await.err().unwrap();
    assert!(matches!(error, WriteError::TooLarge { .. }), "{error}");
    assert_eq!(member.status().last_index, before);
    add(&member, 1, 1).await;
    assert_eq!(member.head().seq, Seq(2));
}

#[tokio::test(start_paused = true)]
async fn a_bad_newest_snapshot_means_an_older_one_and_a_longer_replay() {
    let dir = tempfile::tempdir().unwrap();
    let member = open_new(dir.path()).await;
    let mut digests = Vec::new();
    for _ in 0..3 {
        add(&member, 20, 40).await;
        member.snapshot().await.unwrap();
        digests.push(member.head().digest::<Counter>());
        assert_eq!(member.status().snapshot_seq, Some(member.head().seq.0));
    }
    member.shutdown().await;
    drop(member);
    let mut snapshots: Vec<_> = std::fs::read_dir(dir.path().join("snapshots"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    snapshots.sort();
    assert!(snapshots.len() >= 2 && snapshots.len() <= 3, "{snapshots:?}");
    while let Some(newest) = snapshots.pop() {
        let member = open(dir.path()).await;
        assert_eq!(&member.head().digest::<Counter>(), digests.last().unwrap());
        member.shutdown().await;
        drop(member);
        let mut bytes = std::fs::read(&newest).unwrap();
        let middle = bytes.len() - 3;
        bytes[middle] ^= 1;
        std::fs::write(&newest, bytes).unwrap();
    }
    // Without any snapshot: the whole log.
    let member = open(dir.path()).await;
    assert_eq!(&member.head().digest::<Counter>(), digests.last().unwrap());
}

#[tokio::test(start_paused = true)]
async fn observers_see_every_entry_once_in_order_and_history_serves_the_same_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let seen: Arc<Mutex<Vec<(Seq, Bytes)>>> = Arc::default();
    let noting = seen.clone();
    let member = open_with(dir.path(), |options| {
        options.observers.push(Arc::new(move |applied: &Applied<Counter>| {
            assert_eq!(applied.events.last().unwrap().seq, applied.head.seq);
            let pairs =
                applied.events.iter().map(|event| event.seq).zip(applied.raw.iter().cloned());
            noting.lock().unwrap().extend(pairs);
        }));
    })
    .await
    .unwrap();
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    let note = Bytes::from(vec![3; 100]);
    for by in 0..400 {
        let command = Command::Add { by, times: 3, note: note.clone(), once: None };
        let written = member.write(command).await;
        assert!(written.is_ok(), "{:?}", member.status());
    }
    let mut history = Vec::new();
    loop {
        let page = member.history(Seq(history.len() as u64 + 1), 100).await.unwrap();
        if page.is_empty() {
            break;
        }
        assert!(page.len() <= 100);
        history.extend(page);
    }
    let seen = seen.lock().unwrap().clone();
    assert_eq!(history.len(), 1201);
    assert_eq!(history, seen);
    for from in [1, 2, 600, 1200, 1201] {
        let page = member.history(Seq(from), 5).await.unwrap();
        assert_eq!(page, history[from as usize - 1..(from as usize + 4).min(1201)], "from {from}");
        let frames = member.entries_from(Seq(from), 1).await.unwrap();
        assert!(frames[0].first_seq.0 <= from && from < frames[0].first_seq.0 + 3);
    }
    assert!(member.history(Seq(1202), 5).await.unwrap().is_empty());

    let time_of = |seq: u64| {
        let bytes = &history[seq as usize - 1].1;
        u64::from_le_bytes(bytes[8..16].try_into().unwrap())
    };
    for seq in [1, 300, 900, 1201] {
        let at = member.seq_at_time(time_of(seq)).await.unwrap();
        assert!(at.0 >= seq && time_of(at.0) == time_of(seq), "{seq} {at}");
        assert!(at.0 == 1201 || time_of(at.0 + 1) > time_of(seq));
    }
    assert_eq!(member.seq_at_time(time_of(1) - 1).await.unwrap(), Seq(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_is_attested_and_the_log_replays_to_it() {
    let dir = tempfile::tempdir().unwrap();
    let member = open_new(dir.path()).await;
    let writer = member.clone();
    let writing = tokio::spawn(async move { add(&writer, 20, 100).await });
    let mut attested = Vec::new();
    for _ in 0..3 {
        attested.push(member.checkpoint().await.unwrap());
        // The digest up to that event matches the attested one, whatever follows in the same entry.
        let at = attested.last().unwrap();
        let report = member.log_verify(Some(at.checkpoint.seq)).await.unwrap();
        assert_eq!(
            (report.seq, report.root, report.digest),
            (at.checkpoint.seq, at.root, at.digest)
        );
    }
    writing.await.unwrap();
    let report = member.log_verify(None).await.unwrap();
    let found: Vec<_> = report.checkpoints.iter().map(|c| (c.seq, c.root, c.digest)).collect();
    let wanted: Vec<_> = attested.iter().map(|a| (a.checkpoint.seq, a.root, a.digest)).collect();
    assert_eq!(found, wanted);
    assert_eq!(
        (report.digest, report.root),
        (member.head().digest::<Counter>(), member.head().root)
    );
    assert_eq!(member.status().diverged, None);
    member.shutdown().await;
    drop(member);
    let member = open(dir.path()).await;
    assert_eq!(member.log_verify(None).await.unwrap().checkpoints.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_purge_moves_a_marker_and_history_stays() {
    let dir = tempfile::tempdir().unwrap();
    let edit = |options: &mut Options<Counter>| options.limits.purge_behind = 20;
    let member = open_with(dir.path(), edit).await.unwrap();
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    add(&member, 1, 300).await;
    member.snapshot().await.unwrap();
    add(&member, 1, 100).await;
    member.snapshot().await.unwrap();
    until_true("the log is purged", || member.status().purged_index >= 300).await;
    let head = member.head();
    let history = member.history(Seq(1), 1000).await.unwrap();
    assert_eq!(history.len(), 401);
    let report = member.log_verify(None).await.unwrap();
    assert_eq!((report.events, report.digest), (401, head.digest::<Counter>()));
    member.shutdown().await;
    drop(member);
    let member = open_with(dir.path(), edit).await.unwrap();
    assert_eq!(member.head().digest::<Counter>(), head.digest::<Counter>());
    assert_eq!(member.history(Seq(1), 1000).await.unwrap(), history);
    add(&member, 1, 5).await;
}

#[tokio::test(start_paused = true)]
async fn full_queue_reports_busy_and_stopped_member_reports_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let member = open_with(dir.path(), |options| options.limits.queue = 4).await.unwrap();
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    let many: Vec<_> = (0..2000).map(|_| member.write(Command::add(1))).collect();
    let results = futures_util::future::join_all(many).await;
    let busy = results.iter().filter(|result| matches!(result, Err(WriteError::Busy))).count();
    let good = results.iter().filter(|result| result.is_ok()).count();
    assert!(busy > 0 && good > 0 && busy + good == 2000, "{busy} busy, {good} good");
    assert_eq!(member.head().state.sum, 1 + good as u64);
    member.shutdown().await;
    assert_eq!(member.write(Command::add(1)).await.err(), Some(WriteError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn checkpoints_follow_changes_automatically() {
    let dir = tempfile::tempdir().unwrap();
    let member = open_with(dir.path(), |options| options.limits.checkpoint_ms = 20).await.unwrap();
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    let attested = async |seq: u64| {
        until_true("a checkpoint is attested", || member.head().seq.0 >= seq).await;
    };
    // One checkpoint is opened and attested. Without further changes, no other follows.
    attested(3).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(member.head().seq, Seq(3));
    member.write(Command::add(1)).await.unwrap();
    attested(6).await;
    let report = member.log_verify(Some(Seq(6))).await.unwrap();
    assert_eq!(report.checkpoints.iter().map(|c| c.seq).collect::<Vec<_>>(), [Seq(2), Seq(5)]);
    member.shutdown().await;
}
