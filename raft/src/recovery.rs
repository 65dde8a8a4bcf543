//! Recovery: rebuilds the state from a valid snapshot and the history after it, before openraft
//! starts.
//!
//! ```text
//! log/ scanned, torn tail cut ─► newest usable snapshot ─► entries after it up to what is known to be committed ─► openraft
//! ```
//! Later entries are applied once Raft reports that they are committed.

use crate::clock::Clock;
use crate::disk::{Disk, Files};
use crate::error::OpenError;
use crate::fault_injection::FaultInjection;
use crate::options::Limits;
use crate::replay::{self, Replay, ReplayError, Replayed, Step, decode_entry, probe};
use crate::status::Stats;
use crate::store::log::await_durable;
use crate::store::snapshot::{LatestSnapshot, Snapshot};
use crate::store::state::WalSetup;
use crate::store::wal::Wal;
use crate::store::{fork_marker, open, regressed, snapshot};
use crate::types::{Entry, LogId, Vote, entry_bytes, index};
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::log::entry_decode;
use cvlan_base::machine::StateMachine;
use openraft::{AsyncRuntime, EntryPayload};
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

/// The result of a recovery.
pub(crate) struct Recovered<M: StateMachine> {
    pub(crate) wal: Arc<Wal>,
    pub(crate) replay: Replay<M>,
    pub(crate) latest_snapshot: Option<LatestSnapshot<M::State>>,
    /// Bytes and events after the snapshot.
    pub(crate) log_growth: [u64; 2],
    /// The first event that can be read.
    pub(crate) history_from: Seq,
}

impl<M: StateMachine> Recovered<M> {
    /// Completes what a crash has interrupted, so that the log, its snapshot and its vote agree.
    pub(crate) async fn repair<RT: AsyncRuntime>(&self) -> Result<(), OpenError> {
        self.finish_install::<RT>().await?;
        self.finish_vote::<RT>().await
    }

    /// Stores the vote of the last entry's leader. A new epoch writes its entries before its vote, and the next
    /// election must not repeat their term.
    async fn finish_vote<RT: AsyncRuntime>(&self) -> Result<(), OpenError> {
        let marks = self.wal.marks();
        let term = marks.vote.map_or(0, |vote| vote.leader_id.term);
        let Some(last) = marks.last.filter(|last| last.leader_id.term > term) else {
            return Ok(());
        };
        let vote = Vote { leader_id: last.leader_id, committed: true };
        let stored = await_durable::<RT>(|done| self.wal.vote(&vote, done)).await;
        stored.map_err(OpenError::io("storing the vote"))
    }

    /// Purges a log that ends before its snapshot. A crash during the snapshot's installation leaves such a log.
    ///
    /// openraft 0.10.2 does this only if the log's last entry is not from a later term. Otherwise the next entry would
    /// leave a gap in the log, and stop the member at every start.
    async fn finish_install<RT: AsyncRuntime>(&self) -> Result<(), OpenError> {
        let last = index(&self.wal.marks().last);
        let ahead = self.replay.position.last.filter(|snapshot| Some(snapshot.index) > last);
        let Some(upto) = ahead else { return Ok(()) };
        let purged = await_durable::<RT>(|done| self.wal.purge(upto, done)).await;
        purged.map_err(OpenError::io("purging the log"))
    }
}

/// The parameters of a recovery.
pub(crate) struct RecoveryParams {
    pub(crate) member: u64,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) limits: Limits,
    pub(crate) faults: FaultInjection,
    /// Replay the whole log, including uncommitted entries.
    pub(crate) include_uncommitted: bool,
}

/// Opens a data directory. Runs on the disk's lane.
pub(crate) fn recover<M: StateMachine>(
    files: &dyn Files,
    params: RecoveryParams,
) -> Result<Recovered<M>, OpenError> {
    let setup = WalSetup {
        member: Some(params.member),
        segment_bytes: params.limits.segment_bytes,
        tail_bytes: params.limits.tail_bytes,
        faults: params.faults,
        probe: Arc::new(probe::<M>),
    };
    // A new epoch may start from an older copy, because it has made no promises yet.
    if !params.include_uncommitted {
        let names = files.list("log").map_err(OpenError::io("reading log/"))?;
        if let Some(lost) = fork_marker::find(&names) {
            return Err(OpenError::Forked(lost));
        }
        if regressed::is_marked(&names) {
            return Err(OpenError::Regressed);
        }
    }
    let state = open::open(files, &setup)?;
    let wal = Wal::new(params.disk, params.clock, params.stats, setup, state);
    let oldest = wal.oldest();
    let usable = |next: u64| next >= oldest;
    let found = snapshot::newest::<M>(files, oldest)?;
    let known_level = params.limits.known_level::<M>();
    if let Some(snapshot) = &found {
        check_snapshot::<M>(&wal, snapshot, known_level)?;
    }
    let mut replay = Replay::<M>::default();
    let latest_snapshot = found.map(|snapshot| {
        replay.position.last = snapshot.meta.last_log_id;
        replay.position.membership = snapshot.meta.last_membership.clone();
        replay.position.skipped = snapshot.skipped;
        replay.head = snapshot.head.clone();
        LatestSnapshot {
            meta: snapshot.meta,
            head: Arc::new(snapshot.head),
            created_us: None,
            written: true,
        }
    });
    let start = next_index(&replay.position.last);
    if !usable(start) {
        return Err(OpenError::Incomplete(format!(
            "the log starts at entry {oldest}, but no snapshot covers the entries before it"
        )));
    }
    let marks = wal.marks();
    if marks.committed < replay.position.last {
        wal.committed(replay.position.last);
    }
    // Purged entries were applied, and so were committed.
    let end = if params.include_uncommitted {
        u64::MAX
    } else {
        next_index(&marks.committed.max(marks.purged))
    };
    let (replay, log_growth) = fold(replay, &wal, start..end, known_level)?;
    let history_from = history_from(&wal, &replay)?;
    wal.prepare();
    Ok(Recovered { wal, replay, latest_snapshot, log_growth, history_from })
}

/// Checks that a snapshot belongs to this log, and that this version knows its feature level.
fn check_snapshot<M: StateMachine>(
    wal: &Wal,
    snapshot: &Snapshot<M::State>,
    known_level: u32,
) -> Result<(), OpenError> {
    let (seq, found, level) = (snapshot.head.seq, snapshot.head.epoch, snapshot.head.feature_level);
    let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
    if let Some(expected) = epoch::<M>(wal, last)?
        && found != expected
        && seq.0 > 0
    {
        return Err(OpenError::WrongEpoch { snapshot: seq, found, expected });
    }
    if level > known_level {
        let what = "the feature level of the log".into();
        return Err(OpenError::Newer { what, found: level, known: known_level });
    }
    Ok(())
}

/// The first event of the oldest entry that can be read, up to what is applied.
fn history_from<M: StateMachine>(wal: &Wal, replay: &Replay<M>) -> Result<Seq, OpenError> {
    let mut found = Seq(replay.head.seq.0 + 1);
    let end = next_index(&replay.position.last);
    // The log ends before the snapshot, so its entries do not count as history.
    if index(&wal.marks().last) < index(&replay.position.last) {
        return Ok(found);
    }
    wal.visit(wal.oldest()..end, &mut |entry| {
        if let EntryPayload::Normal(frame) = &entry.payload
            && replay.position.skipped.binary_search(&entry.log_id.index).is_err()
            && let Ok(entry) = entry_decode(&frame.0)
        {
            found = Seq(entry.first_seq);
            return false;
        }
        true
    })
    .map_err(OpenError::io("reading history"))?;
    Ok(found)
}

/// The log's epoch after its entry `last`, by that entry or the first one after it that has events.
fn epoch<M: StateMachine>(wal: &Wal, last: u64) -> Result<Option<Epoch>, OpenError> {
    let mut found = None;
    wal.visit(last.max(wal.oldest())..u64::MAX, &mut |entry| {
        if let EntryPayload::Normal(frame) = &entry.payload {
            // The replay reports entries that cannot be read.
            let read = replay::decode_frame::<M>(frame).ok();
            found = read
                .map(|read| if entry.log_id.index == last { read.epoch } else { read.continues });
        }
        found.is_none()
    })
    .map_err(OpenError::io("reading history"))?;
    Ok(found)
}

/// Maximum number of entries that are read ahead of the fold.
const READ_AHEAD: usize = 64;

type LogGrowth = [u64; 2];

/// Folds entries in a separate thread, which is the bottleneck. This thread reads and checks the
/// following entries, and frees those that were folded.
fn fold<M: StateMachine>(
    mut replay: Replay<M>,
    wal: &Wal,
    entries: Range<u64>,
    known_level: u32,
) -> Result<(Replay<M>, LogGrowth), OpenError> {
    let (tx, rx) = sync_channel(READ_AHEAD);
    let (spent, free) = sync_channel(READ_AHEAD);
    std::thread::scope(|scope| {
        let folded = scope.spawn(move || {
            let mut log_growth = [0; 2];
            for (bytes, step) in rx {
                if let Replayed::Folded { events, .. } = replay.step(&step) {
                    let [all_bytes, all_events] = &mut log_growth;
                    *all_bytes += bytes as u64;
                    *all_events += events as u64;
                }
                // If the channel is full, the step is freed here.
                let _ = spent.try_send(step);
            }
            (replay, log_growth)
        });
        let mut failed = None;
        let read = wal.visit(entries, &mut |entry| {
            free.try_iter().for_each(drop);
            match decode_entry::<M>(&entry).and_then(|step| check_level::<M>(step, known_level)) {
                Ok(step) => tx.send((entry_bytes(&entry), step)).is_ok(),
                Err(fault) => {
                    failed = Some(unreadable(&entry, fault));
                    false
                }
            }
        });
        drop(tx);
        let folded = folded.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        read.map_err(OpenError::io("reading history"))?;
        failed.map_or(Ok(folded), Err)
    })
}

type Unpacked<M> = (LogId, Step<<M as StateMachine>::Event>);

fn check_level<M: StateMachine>(
    step: Unpacked<M>,
    known_level: u32,
) -> Result<Unpacked<M>, ReplayError> {
    if let (_, Step::DecodedEntry(read)) = &step {
        read.check_level(known_level)?;
    }
    Ok(step)
}

fn unreadable(entry: &Entry, fault: ReplayError) -> OpenError {
    let record = format!("entry {}", entry.log_id);
    match fault {
        ReplayError::Event { source, .. } => OpenError::Unreadable { record, source },
        ReplayError::Level { level, known: known_level } => {
            OpenError::Newer { what: record, found: level, known: known_level }
        }
        ReplayError::Frame(_) | ReplayError::Epoch | ReplayError::Number { .. } => {
            OpenError::Damaged { record, detail: fault.to_string() }
        }
    }
}

fn next_index(id: &Option<crate::types::LogId>) -> u64 {
    index(id).map_or(0, |index| index + 1)
}
