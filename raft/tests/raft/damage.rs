//! Data directories that are locked, newer, another member's, truncated, corrupt or full. The
//! result is a clear error or the same state as before, never anything in between.

use crate::common::{Cluster, Counting, single};
use crate::disk::{Gate, TestDisk};
use crate::runtime::Rt;
use crate::runtime::TokioClock;
use bytes::Bytes;
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::machine::{StateMachine, SystemFact};
use cvlan_raft::counter::{Command, Counter};
use cvlan_raft::{
    Disk, FileDisk, Member, NoTransport, OpenError, Options, VerifyError, WriteError, verify_dir,
};
use cvlan_testkit::{TEST_TIMEOUT, until, until_true};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

async fn open_with(
    disk: Arc<dyn Disk>,
    edit: impl FnOnce(&mut Options<Counter>),
) -> Result<Counting, OpenError> {
    let mut options = single(disk);
    (options.limits.segment_bytes, options.limits.tail_bytes) = (16 << 10, 4 << 10);
    edit(&mut options);
    let member = Counting::open(options, NoTransport).await?;
    assert!(member.writable(TEST_TIMEOUT).await);
    Ok(member)
}

async fn open(dir: &Path) -> Result<Counting, OpenError> {
    open_with(TestDisk::open(dir).await, |_| {}).await
}

/// A directory with `n` commands in it, and the digest of its head.
async fn filled(n: u64) -> (tempfile::TempDir, [u8; 32]) {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path()).await.unwrap();
    member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
    for by in 0..n {
        let note = Bytes::from(vec![by as u8; 200]);
        member.write(Command::Add { by, times: 1, note, once: None }).await.unwrap();
    }
    let digest = member.head().digest::<Counter>();
    member.shutdown().await;
    (dir, digest)
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut names: Vec<PathBuf> =
        std::fs::read_dir(dir.join("log")).unwrap().map(|e| e.unwrap().path()).collect();
    names.retain(|name| name.extension().is_some_and(|e| e == "seg"));
    names.sort();
    names
}

/// The offset after the last non-zero byte.
fn end(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

/// Opens the directory, and expects the error `code` with `words` in its message.
async fn assert_open_fails(dir: &Path, code: &str, words: &str) {
    let error = open(dir).await.err().expect("an error");
    assert_eq!(error.code(), code, "{error}");
    assert!(error.to_string().contains(words), "{error}");
}

#[tokio::test(start_paused = true)]
async fn locked_directory_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let held = FileDisk::open(dir.path()).unwrap();
    let error = FileDisk::open(dir.path()).err().expect("an error");
    assert_eq!(error.code(), "data_folder_locked", "{error}");
    assert!(error.to_string().contains("is locked by another process"), "{error}");
    drop(held);
    assert!(open(dir.path()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn foreign_or_newer_directory_is_rejected() {
    let (dir, _) = filled(3).await;
    let other = open_with(TestDisk::open(dir.path()).await, |options| options.member = 2).await;
    assert_eq!(other.err().unwrap().code(), "data_folder_other_member");
    let segment = &segments(dir.path())[0];
    let whole = std::fs::read(segment).unwrap();
    let mut bytes = whole.clone();
    bytes[8] = 9;
    let crc = crc32c::crc32c(&bytes[..28]);
    bytes[28..32].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(segment, &bytes).unwrap();
    assert_open_fails(dir.path(), "data_folder_newer", "log/0000000001.seg has format 9").await;
    std::fs::write(segment, &whole).unwrap();

    std::fs::create_dir_all(dir.path().join("snapshots")).unwrap();
    let snapshot = dir.path().join("snapshots/00000000000000000004.snap");
    let mut bytes = b"CVLANSNP\x02\0\0\0\0\0\0\0".to_vec();
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    std::fs::write(&snapshot, bytes).unwrap();
    assert_open_fails(dir.path(), "data_folder_newer", "has format 2").await;
}

/// An empty state gets no snapshot: next to a log without a vote or an entry, it would imply that
/// the log was lost.
#[tokio::test(start_paused = true)]
async fn new_member_reopens_after_snapshot_request() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut options = single(TestDisk::open(dir.path()).await);
        options.initialize = false;
        let member = Counting::open(options, NoTransport).await.unwrap();
        member.snapshot().await.unwrap();
        member.shutdown().await;
    }
    let member = open(dir.path()).await.unwrap();
    member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
    member.snapshot().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_another_epoch_is_rejected() {
    let (dir, _) = filled(30).await;
    let other = tempfile::tempdir().unwrap();
    let member = open(other.path()).await.unwrap();
    member.bootstrap(Epoch([8; 16]), Command::add(1)).await.unwrap();
    member.snapshot().await.unwrap();
    member.shutdown().await;
    drop(member);
    let name = "snapshots/00000000000000000001.snap";
    std::fs::create_dir_all(dir.path().join("snapshots")).unwrap();
    std::fs::copy(other.path().join(name), dir.path().join(name)).unwrap();
    assert_open_fails(dir.path(), "data_folder_other_epoch", &Epoch([8; 16]).to_string()).await;
    std::fs::remove_file(dir.path().join(name)).unwrap();
    assert!(open(dir.path()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn torn_tail_is_truncated_and_writes_continue() {
    let (dir, digest) = filled(100).await;
    let last = segments(dir.path()).pop().unwrap();
    let whole = std::fs::read(&last).unwrap();
    let whole_end = end(&whole);
    // Half of a block that was never completed: any part of an older one, or noise.
    for (torn, what) in [
        (whole[100..400].to_vec(), "a fragment"),
        (vec![0xff; 5], "noise"),
        (b"CVB1".to_vec(), "a header"),
    ] {
        let mut bytes = whole.clone();
        let at = (whole_end + 8).next_multiple_of(8);
        bytes[at..at + torn.len()].copy_from_slice(&torn);
        std::fs::write(&last, &bytes).unwrap();
        let member = open(dir.path()).await.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(member.head().digest::<Counter>(), digest, "{what}");
        member.shutdown().await;
        drop(member);
        std::fs::write(&last, &whole).unwrap();
    }
    // The end itself is torn: the clean shutdown marker is lost, with everything in its block.
    let mut bytes = whole.clone();
    bytes[whole_end - 1] ^= 1;
    std::fs::write(&last, &bytes).unwrap();
    let member = open(dir.path()).await.unwrap();
    assert_eq!(member.head().digest::<Counter>(), digest);
    member.write(Command::add(1)).await.unwrap();
    let digest = member.head().digest::<Counter>();
    member.shutdown().await;
    drop(member);
    assert_eq!(open(dir.path()).await.unwrap().head().digest::<Counter>(), digest);
}

#[tokio::test(start_paused = true)]
async fn a_flipped_bit_before_the_end_is_an_error_that_names_the_record() {
    let (dir, _) = filled(150).await;
    let segments = segments(dir.path());
    assert!(segments.len() >= 3, "{segments:?}");
    for (nth, segment) in segments.iter().enumerate() {
        let content = end(&std::fs::read(segment).unwrap());
        let name = format!("log/{}", segment.file_name().unwrap().to_str().unwrap());
        // Header, first block, middle; in the last segment not the very last block.
        for at in [3, 70, 100, content / 2, content - 600] {
            flip(segment, at);
            let error = open(dir.path())
                .await
                .err()
                .unwrap_or_else(|| panic!("{name} byte {at} was not noticed"));
            assert_eq!(error.code(), "data_folder_damaged", "{error}");
            assert!(error.to_string().contains(&name), "byte {at} of {name} ({nth}): {error}");
            let closed = verify_dir::<Counter, Rt>(TestDisk::open(dir.path()).await).await;
            assert!(closed.is_err(), "{name} byte {at}");
            flip(segment, at);
        }
    }
    open(dir.path()).await.expect("each was put right again").shutdown().await;
    std::fs::remove_file(&segments[1]).unwrap();
    assert_open_fails(dir.path(), "data_folder_incomplete", "log/0000000002.seg is missing").await;
    std::fs::remove_file(&segments[0]).unwrap();
    assert_open_fails(dir.path(), "data_folder_incomplete", "no snapshot covers").await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_without_log_are_rejected_and_no_new_log_starts() {
    let (dir, _) = filled(5).await;
    let member = open(dir.path()).await.unwrap();
    member.snapshot().await.unwrap();
    member.shutdown().await;
    drop(member);
    std::fs::remove_dir_all(dir.path().join("log")).unwrap();
    for _ in 0..2 {
        assert_open_fails(dir.path(), "data_folder_log_gone", "this controller's log is missing")
            .await;
        assert!(!dir.path().join("log").exists(), "nothing was begun");
    }
    // A log was created, but nothing was written to it.
    let other = tempfile::tempdir().unwrap();
    let options = Options { initialize: false, ..single(TestDisk::open(other.path()).await) };
    Counting::open(options, NoTransport).await.unwrap().shutdown().await;
    std::fs::rename(other.path().join("log"), dir.path().join("log")).unwrap();
    assert_open_fails(dir.path(), "data_folder_log_gone", "this controller's log is missing").await;
    std::fs::remove_dir_all(dir.path().join("snapshots")).unwrap();
    assert!(open(dir.path()).await.is_ok(), "without any it is a new one");
}

#[tokio::test(start_paused = true)]
async fn incomplete_files_are_removed() {
    let (dir, digest) = filled(20).await;
    std::fs::write(dir.path().join("log/next.tmp"), [1; 100]).unwrap();
    std::fs::create_dir_all(dir.path().join("snapshots")).unwrap();
    std::fs::write(dir.path().join("snapshots/making.tmp"), [1; 100]).unwrap();
    std::fs::write(dir.path().join("snapshots/00000000000000000005.snap"), [1; 10]).unwrap();
    let member = open(dir.path()).await.unwrap();
    assert_eq!(member.head().digest::<Counter>(), digest);
}

#[tokio::test(start_paused = true)]
async fn full_disk_rejects_writes_stays_readable_and_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let disk = TestDisk::open(dir.path()).await;
    let faults = disk.faults.clone();
    let member = open_with(disk.clone(), |_| {}).await.unwrap();
    member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
    faults.full.store(true, SeqCst);
    let mut written = 1;
    let error = loop {
        match member.write(Command::add(1)).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 10_000);
    };
    assert_eq!((&error, error.code()), (&WriteError::DiskFull, "disk_full"));
    assert_eq!((member.head().state.sum, member.status().disk_full), (written, true));
    assert_eq!(member.snapshot().await.unwrap_err().code(), "snapshot_not_written");
    assert!(
        member.status().snapshot_error.is_some(),
        "a snapshot without free space is no reason to stop"
    );
    assert_eq!(member.history(Seq(1), 5).await.unwrap().len(), 5);
    faults.full.store(false, SeqCst);
    until("a write succeeds", async || {
        let written = member.write(Command::add(1)).await;
        written
            .inspect_err(|error| assert_eq!(*error, WriteError::DiskFull))
            .map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(member.head().state.sum, written + 1);
    member.shutdown().await;
    drop((member, disk));
    assert_eq!(open(dir.path()).await.unwrap().head().state.sum, written + 1);
}

#[tokio::test(start_paused = true)]
async fn block_that_waited_for_free_space_is_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let disk = TestDisk::open(dir.path()).await;
    disk.faults.copy_on_write.store(true, SeqCst);
    let member = Arc::new(open_with(disk.clone(), |_| {}).await.unwrap());
    member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
    // Blocks of every length modulo their padding.
    for n in 0..8 {
        disk.faults.full.store(true, SeqCst);
        let (writer, note) = (member.clone(), Bytes::from(vec![1; n]));
        let write = tokio::spawn(async move {
            writer.write(Command::Add { by: 1, times: 1, note, once: None }).await
        });
        until_true("it waits for free space", || member.status().disk_full).await;
        disk.faults.full.store(false, SeqCst);
        write.await.unwrap().unwrap();
        until_true("there is free space", || !member.status().disk_full).await;
    }
    member.shutdown().await;
    drop((member, disk));
    assert_eq!(open(dir.path()).await.unwrap().head().state.sum, 9);
}

#[tokio::test(start_paused = true)]
async fn leader_with_full_disk_steps_down_and_writes_continue() {
    let cluster = Cluster::of(3).await;
    let before = cluster.leader().await;
    let other = before % 3 + 1;
    let faults = cluster.faults(before);
    faults.full.store(true, SeqCst);
    let (mut due, mut unknown) = (cluster.sum(), 0);
    while !cluster.member(before).status().disk_full {
        let note = Bytes::from(vec![1; 500]);
        match cluster.member(other).write(Command::Add { by: 1, times: 1, note, once: None }).await
        {
            Ok(_) => due += 1,
            Err(WriteError::DiskFull | WriteError::NoLeader) => {}
            // It was in flight during the leadership transfer.
            Err(WriteError::OutcomeUnknown) => unknown += 1,
            Err(error) => panic!("{error}"),
        }
        assert!(due < 1_000, "it is never full");
    }
    until_true("another one leads", || {
        [1, 2, 3].into_iter().any(|id| id != before && cluster.member(id).status().writable)
    })
    .await;
    // More than fits into its segment: it stops replicating, and the others do not wait for it.
    for _ in 0..200 {
        let note = Bytes::from(vec![1; 500]);
        cluster
            .member(other)
            .write(Command::Add { by: 1, times: 1, note, once: None })
            .await
            .unwrap();
        due += 1;
    }
    assert_eq!(
        cluster.member(before).write(Command::add(1)).await.err(),
        Some(WriteError::DiskFull)
    );
    assert!((due..=due + unknown).contains(&cluster.sum()));
    faults.full.store(false, SeqCst);
    until_true("it goes on", || !cluster.member(before).status().disk_full).await;
    cluster.wait_for_same_state().await;
    assert!((due..=due + unknown).contains(&cluster.sum()));
}

#[tokio::test(start_paused = true)]
async fn member_with_full_disk_can_be_stopped() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let (full, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.faults(full).full.store(true, SeqCst);
    let last = |id| cluster.member(id).status().last_index;
    // At first some of its segment is free, and then none.
    let mut written = 0;
    while !cluster.member(full).status().disk_full || written < 300 {
        let note = Bytes::from(vec![1; 500]);
        cluster
            .member(leader)
            .write(Command::Add { by: 1, times: 1, note, once: None })
            .await
            .unwrap();
        written += 1;
        assert!(written < 1_000, "it is never full");
    }
    // Its Raft core sees a new term, which it must persist before it sends anything.
    cluster.member(leader).transfer(Some(other)).await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(last(full) < last(other), "there was free space");
    let stopped =
        tokio::time::timeout(Duration::from_secs(4), cluster.member(full).shutdown()).await;
    assert!(stopped.is_ok(), "it waits for its disk");
}

#[tokio::test(start_paused = true)]
async fn leader_with_stalled_disk_steps_down_and_later_follows_in_soak() {
    let cluster = Cluster::of(3).await;
    let before = cluster.leader().await;
    let other = before % 3 + 1;
    let faults = cluster.faults(before);
    faults.stalled.store(true, SeqCst);
    let (mut written, mut unknown) = (cluster.sum(), 0);
    let since = tokio::time::Instant::now();
    while cluster.member(other).status().leader.is_none_or(|leader| leader == before) {
        match cluster.member(other).write(Command::add(1)).await {
            Ok(_) => written += 1,
            Err(WriteError::NoLeader) => {}
            Err(WriteError::OutcomeUnknown) => unknown += 1,
            Err(error) => panic!("{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(since.elapsed() < Duration::from_secs(20), "no other member leads");
    }
    assert!(cluster.member(before).status().disk_stalled);
    assert_eq!(
        cluster.member(before).write(Command::add(1)).await.err(),
        Some(WriteError::NoLeader)
    );
    for _ in 0..10 {
        cluster.member(other).write(Command::add(1)).await.unwrap();
        written += 1;
    }
    faults.stalled.store(false, SeqCst);
    until_true("it follows", || {
        let status = cluster.member(before).status();
        !status.disk_stalled && status.leader.is_some_and(|leader| leader != before)
    })
    .await;
    cluster.member(before).write(Command::add(1)).await.unwrap();
    cluster.wait_for_same_state().await;
    assert!((written + 1..=written + 1 + unknown).contains(&cluster.sum()), "{written} {unknown}");
}

#[tokio::test(start_paused = true)]
async fn failed_sync_stops_member_and_restart_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let disk = TestDisk::open(dir.path()).await;
    let faults = disk.faults.clone();
    let member = open_with(disk.clone(), |_| {}).await.unwrap();
    member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
    faults.broken.store(true, SeqCst);
    assert_eq!(member.write(Command::add(1)).await.err(), Some(WriteError::Stopped));
    faults.broken.store(false, SeqCst);
    assert_eq!(
        member.write(Command::add(1)).await.err(),
        Some(WriteError::Stopped),
        "it never tries again"
    );
    let status = member.status();
    assert!(
        status.fatal.as_ref().is_some_and(|why| why.contains("input/output error")),
        "{status:?}"
    );
    assert_eq!(member.head().state.sum, 1, "still readable");
    member.shutdown().await;
    drop((member, disk));
    let sum = open(dir.path()).await.unwrap().head().state.sum;
    assert!((1..=2).contains(&sum), "{sum}");
}

#[tokio::test(start_paused = true)]
async fn diverged_replica_stops_serving() {
    let (dir, _) = filled(5).await;
    let member = open(dir.path()).await.unwrap();
    let opened = member.write(Command::System(SystemFact::CheckpointOpened)).await.unwrap();
    let (seq, root) = (opened.checkpoint.seq, member.head().root);
    let digest = member.head().digest::<Counter>();
    member.write(Command::System(SystemFact::Checkpointed { seq, root, digest })).await.unwrap();
    assert_eq!(member.status().diverged, None);
    let opened = member.write(Command::System(SystemFact::CheckpointOpened)).await.unwrap();
    let (seq, root) = (opened.checkpoint.seq, member.head().root);
    member.write(Command::System(SystemFact::Checkpointed { seq, root, digest })).await.unwrap();
    until_true("it has diverged", || member.status().diverged.is_some()).await;
    assert_eq!(member.status().diverged, Some(seq.0));
    assert_eq!(member.write(Command::add(1)).await.err(), Some(WriteError::Diverged));
    let VerifyError::Entry { seq: at, detail, .. } = member.log_verify(None).await.unwrap_err()
    else {
        panic!()
    };
    assert_eq!(at, seq);
    assert!(detail.contains("attested"), "{detail}");
}

/// The counter of an older version, which does not know the events of a note of 13 bytes.
struct Older;

impl StateMachine for Older {
    type State = <Counter as StateMachine>::State;
    type Command = Command;
    type Event = <Counter as StateMachine>::Event;
    type Rejection = <Counter as StateMachine>::Rejection;
    type Key = ();
    fn decide(
        state: &Self::State,
        context: &cvlan_base::machine::Context,
        command: &Command,
    ) -> Result<Vec<Self::Event>, Self::Rejection> {
        Counter::decide(state, context, command)
    }
    fn apply(state: &mut Self::State, event: &Self::Event) {
        Counter::apply(state, event);
    }
    fn encode(event: &Self::Event, into: &mut Vec<u8>) {
        Counter::encode(event, into);
    }
    fn encoded_len(event: &Self::Event) -> usize {
        Counter::encoded_len(event)
    }
    fn decode(bytes: &[u8]) -> Result<Self::Event, cvlan_base::machine::Unreadable> {
        if bytes.len() == 40 + 9 + 13 {
            return Err(cvlan_base::machine::Unreadable {
                what: "event",
                detail: "kind 13 is not known".into(),
            });
        }
        Counter::decode(bytes)
    }
    fn seq(event: &Self::Event) -> cvlan_base::id::Seq {
        Counter::seq(event)
    }
    fn time_ms(event: &Self::Event) -> u64 {
        Counter::time_ms(event)
    }
    fn dedup_id(command: &Command) -> Option<cvlan_base::machine::DedupId> {
        Counter::dedup_id(command)
    }
    fn set_dedup_id(command: &mut Command, once: cvlan_base::machine::DedupId) {
        Counter::set_dedup_id(command, once);
    }

    fn event_dedup_id(event: &Self::Event) -> Option<cvlan_base::machine::DedupId> {
        Counter::event_dedup_id(event)
    }
    fn system(fact: SystemFact, id: [u8; 16]) -> Command {
        Counter::system(fact, id)
    }
    fn event_fact(event: &Self::Event) -> Option<SystemFact> {
        Counter::event_fact(event)
    }
    fn touched(event: &Self::Event) -> Vec<()> {
        Counter::touched(event)
    }
    fn save(state: &Self::State, put: &mut dyn FnMut(&[u8])) {
        Counter::save(state, put);
    }
    fn load(bytes: &[u8]) -> Result<Self::State, cvlan_base::machine::Unreadable> {
        Counter::load(bytes)
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_of_an_unknown_kind_stops_the_member() {
    let (dir, _) = filled(5).await;
    let member = open(dir.path()).await.unwrap();
    let note = Bytes::from(vec![0; 13]);
    member.write(Command::Add { by: 1, times: 1, note, once: None }).await.unwrap();
    member.write(Command::add(1)).await.unwrap();
    member.shutdown().await;
    drop(member);
    let options = Options {
        clock: TokioClock::exact(),
        ..Options::<Older>::single(TestDisk::open(dir.path()).await)
    };
    let error = Member::<Older, Rt>::open(options, NoTransport).await.err().unwrap();
    assert_eq!(error.code(), "data_folder_unreadable");
    assert!(error.to_string().contains("kind 13 is not known"), "{error}");
    assert!(open(dir.path()).await.is_ok(), "the newer version goes on");
}

/// A member on this disk that retains history for half a second, with nothing trimmed yet.
async fn trimming(disk: Arc<dyn Disk>) -> Counting {
    let member = open_with(disk, |options| {
        let limits = &mut options.limits;
        (limits.purge_behind, limits.history_ms, limits.history_check_ms, limits.history_held) =
            (5, 500, 20, 1);
    });
    member.await.unwrap()
}

/// Writes until whole files of history are old enough to be trimmed.
async fn age_history(member: &Counting) {
    for by in 0..80 {
        let note = Bytes::from(vec![by as u8; 1000]);
        member.write(Command::Add { by, times: 1, note, once: None }).await.unwrap();
        if by % 20 == 19 {
            member.snapshot().await.unwrap();
        }
    }
    write_until(member, "the log allows a trim", || {
        member.head().state.history_from > member.status().history_from
    })
    .await;
}

/// Writes and takes snapshots until `holds`. Only both together move the limit of a trim.
async fn write_until(member: &Counting, what: &str, holds: impl Fn() -> bool) {
    until(what, async || {
        if holds() {
            return Ok(());
        }
        member.write(Command::add(1)).await.unwrap();
        member.snapshot().await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        Err(format!("{:?}", member.status()))
    })
    .await;
}

/// Asserts that all remaining history is readable and matches the log's root.
async fn assert_history_intact(member: &Counting) -> Seq {
    // Prevents a trim between two reads.
    let _reading = member.pin_history(Seq(1));
    let (from, head) = (Seq(member.status().history_from), member.head());
    let report = member.log_verify(Some(head.seq)).await.unwrap();
    assert!(report.from >= from && report.seq == head.seq, "{report:?}");
    let mut next = from;
    while next <= head.seq {
        let page = member.history(next, 1000).await.unwrap();
        assert_eq!(page[0].0, next);
        next = Seq(page.last().unwrap().0.0 + 1);
    }
    from
}

#[tokio::test(start_paused = true)]
async fn history_is_kept_until_base_snapshot_can_be_written() {
    for free_bytes in ["snapshots/", "tiles/", ""] {
        let dir = tempfile::tempdir().unwrap();
        let disk = TestDisk::open(dir.path()).await;
        *disk.faults.full_prefix.lock().unwrap() = free_bytes;
        let member = trimming(disk.clone()).await;
        member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
        age_history(&member).await;
        disk.faults.full.store(true, SeqCst);
        member.history_hold(Seq(u64::MAX));
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(
            assert_history_intact(&member).await,
            Seq(1),
            "not enough space in {free_bytes}"
        );
        disk.faults.full.store(false, SeqCst);
        until_true("history is trimmed", || member.status().history_from > 1).await;
        // The pending trim completes afterwards.
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(assert_history_intact(&member).await > Seq(1));
        member.shutdown().await;
    }
}

/// Allows a trim, and holds this job at the gate. Returns false if the trim finished before that
/// job.
async fn hold_trim_at(member: &Counting, gate: &Gate, job: i64) -> bool {
    let from = member.status().history_from;
    gate.close_at(job);
    member.history_hold(Seq(u64::MAX));
    until("the job is held or the trim is done", async || {
        if gate.is_reached() || member.status().history_from != from {
            return Ok(());
        }
        member.write(Command::add(1)).await.unwrap();
        Err(format!("job {job} has not come"))
    })
    .await;
    member.status().history_from == from
}

/// Stops the member at each job of a trim in turn: reading, folding, writing the snapshot and
/// removing files.
#[tokio::test(start_paused = true)]
async fn a_stop_in_the_middle_of_a_trim_loses_nothing_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let mut stopped = Vec::new();
    for job in 1.. {
        let disk = TestDisk::open(dir.path()).await;
        let faults = disk.faults.clone();
        let member = trimming(disk.clone()).await;
        if job == 1 {
            member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
        }
        age_history(&member).await;
        let from = assert_history_intact(&member).await;
        let before = hold_trim_at(&member, &faults.gate, job).await;
        let sum = member.head().state.sum;
        let stop = tokio::spawn(async move { member.shutdown().await });
        tokio::time::sleep(Duration::from_millis(30)).await;
        faults.gate.open();
        tokio::time::timeout(Duration::from_secs(10), stop).await.expect("it stops").unwrap();
        drop(disk);

        let member = trimming(TestDisk::open(dir.path()).await).await;
        assert!(assert_history_intact(&member).await >= from, "job {job}");
        assert_eq!(member.head().state.sum, sum);
        member.shutdown().await;
        if !before {
            break;
        }
        stopped.push(job);
    }
    assert!(stopped.len() >= 6, "{stopped:?}");
}

#[tokio::test(start_paused = true)]
async fn history_is_kept_while_it_is_being_read() {
    let dir = tempfile::tempdir().unwrap();
    let member = trimming(TestDisk::open(dir.path()).await).await;
    member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
    age_history(&member).await;
    let (reading, other) = (member.pin_history(Seq(1)), member.pin_history(Seq(60)));
    member.history_hold(Seq(u64::MAX));
    let settled = || tokio::time::sleep(Duration::from_millis(300));
    let still = async |from: u64| {
        settled().await;
        assert!(assert_history_intact(&member).await <= Seq(from));
    };
    let gone = async |from: u64| {
        write_until(&member, "history is trimmed", || member.status().history_from > from).await;
        settled().await;
        assert_history_intact(&member).await
    };
    still(1).await;
    drop(other);
    still(1).await;
    reading.advance(Seq(40));
    let from = gone(1).await;
    assert!(from < Seq(40), "what lies before it is read, too");
    still(39).await;
    drop(reading);
    assert!(gone(39).await > from);
    member.shutdown().await;
}

/// A read starts at each job of a trim in turn. It either fails because the history is gone, or all
/// of it stays readable.
#[tokio::test(start_paused = true)]
async fn read_during_trim_fails_cleanly_or_gets_all_history() {
    let dir = tempfile::tempdir().unwrap();
    let disk = TestDisk::open(dir.path()).await;
    let faults = disk.faults.clone();
    let member = trimming(disk).await;
    member.bootstrap(Epoch([7; 16]), Command::add(1)).await.unwrap();
    let (mut succeeded, mut failed) = (0, 0);
    for job in 1..=12 {
        age_history(&member).await;
        let from = Seq(member.status().history_from);
        hold_trim_at(&member, &faults.gate, job).await;
        let reading = member.pin_history(from);
        faults.gate.open();
        match member.history(from, 1).await {
            Ok(_) => {
                succeeded += 1;
                tokio::time::sleep(Duration::from_millis(100)).await;
                assert_eq!(assert_history_intact(&member).await, from, "job {job}");
            }
            Err(error) => {
                failed += 1;
                assert_eq!(error.code(), "history_gone");
            }
        }
        member.history_hold(Seq(1));
        drop(reading);
    }
    assert!(succeeded >= 4, "{succeeded} {failed}");
    member.shutdown().await;
}
