//! Verifies the log by replaying it from its first event or its base snapshot. Checks every
//! checksum, sequence number and root, and the digest at every attested checkpoint.

use crate::base_snapshot;
use crate::disk::{Disk, Lane, on_disk};
use crate::error::{HistoryError, OpenError, VerifyError};
use crate::fault_injection::FaultInjection;
use crate::head::{Head, LogFact};
use crate::member_state::MemberState;
use crate::replay::{Replay, Replayed, probe};
use crate::status::Stats;
use crate::store::open;
use crate::store::snapshot::{self, Snapshot};
use crate::store::state::WalSetup;
use crate::store::wal::Wal;
use crate::sync::lock;
use crate::types::{Entry, index};
use bytes::Bytes;
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::log::{CompactRange, entry_decode};
use cvlan_base::machine::StateMachine;
use openraft::{AsyncRuntime, EntryPayload};
use std::sync::Arc;

/// A `Checkpointed` event that the replay confirmed at its seq.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointChecked {
    /// The `CheckpointOpened` event.
    pub seq: Seq,
    /// Merkle root after it.
    pub root: [u8; 32],
    /// SHA-256 of the canonical state after it.
    pub digest: [u8; 32],
}

/// The result of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyReport {
    /// The log's incarnation.
    pub epoch: Epoch,
    /// The first replayed event: 1, or the event after the base snapshot.
    pub from: Seq,
    /// Entries with events that were applied.
    pub entries: u64,
    /// All Raft entries up to the last event, including membership changes and blank entries.
    pub all_entries: u64,
    /// Entries skipped because they continue a different history, as apply would skip them.
    pub skipped: u64,
    /// Number of events up to the last one.
    pub events: u64,
    /// The last event.
    pub seq: Seq,
    /// Merkle root after it.
    pub root: [u8; 32],
    /// SHA-256 of the canonical state after it.
    pub digest: [u8; 32],
    /// Every attested checkpoint up to the last event.
    pub checkpoints: Vec<CheckpointChecked>,
}

/// Replays a running member's applied entries page by page, concurrently with its writes.
pub(crate) async fn verify_live<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    to: Option<Seq>,
) -> Result<VerifyReport, VerifyError> {
    let end = index(&lock(&shared.position).last).map_or(0, |last| last + 1);
    let oldest = shared.wal.oldest();
    let base = base_snapshot::find(shared, oldest).await?;
    let mut check = Verifier::<M>::begin(base.map(|base| base.snapshot));
    if to.is_some_and(|to| to < check.base) {
        return Err(HistoryError::Trimmed { first: Seq(check.base.0 + 1) }.into());
    }
    check.replay.to = to;
    check.known_skipped = lock(&shared.position).skipped.clone();
    let mut from = check.next(oldest);
    while from < end && !check.reached() {
        let entries = crate::reading::page(shared, from, end).await?;
        let Some(last) = entries.last() else { break };
        from = last.log_id.index + 1;
        check = on_disk::<RT, _>(&shared.disk, Lane::Work, move |_| check.page(&entries))
            .await
            .map_err(|_| HistoryError::Stopped)??;
    }
    let report = on_disk::<RT, _>(&shared.disk, Lane::Work, move |_| check.report()).await;
    report.map_err(|_| HistoryError::Stopped)?
}

/// Replays the log in a directory that no member has open, without modifying it.
pub async fn verify_dir<M: StateMachine, RT: AsyncRuntime>(
    disk: Arc<dyn Disk>,
) -> Result<VerifyReport, VerifyError> {
    read_dir::<M, RT>(disk, |_| {}, |_, _| {}).await
}

/// Like `verify_dir`, but also passes the base tree to a callback, and then each following event
/// with its bytes, in order.
pub async fn read_dir<M: StateMachine, RT: AsyncRuntime>(
    disk: Arc<dyn Disk>,
    on_base: impl FnOnce(&CompactRange) + Send + 'static,
    mut on_event: impl FnMut(Seq, &Bytes) + Send + 'static,
) -> Result<VerifyReport, VerifyError> {
    let jobs = disk.clone();
    let report = on_disk::<RT, _>(&disk, Lane::Log, move |files| {
        let setup = WalSetup {
            member: None,
            segment_bytes: crate::options::Limits::default().segment_bytes,
            tail_bytes: 0,
            faults: FaultInjection::default(),
            probe: Arc::new(probe::<M>),
        };
        let state = open::open(files, &setup)?;
        let wal = Wal::new(
            jobs,
            Arc::new(crate::clock::SystemClock::default()),
            Arc::new(Stats::default()),
            setup,
            state,
        );
        let oldest = wal.oldest();
        let base = if oldest == 0 { None } else { snapshot::base::<M>(files, oldest, false)? };
        let mut check = Verifier::<M>::begin(base.map(|base| base.snapshot));
        on_base(&check.replay.head.tree);
        let mut failed = None;
        wal.visit(check.next(oldest)..u64::MAX, &mut |entry| {
            let before = check.replay.head.seq;
            failed = check.entry(&entry).err();
            if let EntryPayload::Normal(frame) = &entry.payload
                && check.replay.head.seq > before
                && let Ok(entry) = entry_decode(&frame.0)
            {
                entry
                    .events
                    .iter()
                    .zip(entry.first_seq..)
                    .for_each(|(bytes, seq)| on_event(Seq(seq), bytes));
            }
            failed.is_none()
        })
        .map_err(OpenError::io("reading history"))?;
        failed.map_or_else(|| check.report(), Err)
    });
    report.await.map_err(|_| HistoryError::Stopped)?
}

struct Verifier<M: StateMachine> {
    replay: Replay<M>,
    /// The last event of the base snapshot.
    base: Seq,
    /// Entries that the member is known to have skipped.
    known_skipped: Vec<u64>,
    /// The first skipped entry that the member did not skip.
    first_unexpected_skip: Option<u64>,
    entries: u64,
    opened: Vec<CheckpointChecked>,
    checkpoints: Vec<CheckpointChecked>,
}

impl<M: StateMachine> Verifier<M> {
    /// Starts from the first event, or from a base snapshot.
    fn begin(base: Option<Snapshot<M::State>>) -> Self {
        let mut replay = Replay::default();
        if let Some(Snapshot { meta, skipped: _, head }) = base {
            (replay.position.last, replay.position.membership) =
                (meta.last_log_id, meta.last_membership);
            replay.head = head;
        }
        Self {
            base: replay.head.seq,
            known_skipped: Vec::new(),
            first_unexpected_skip: None,
            replay,
            entries: 0,
            opened: Vec::new(),
            checkpoints: Vec::new(),
        }
    }

    /// Returns the first entry to replay, at or after `oldest`.
    fn next(&self, oldest: u64) -> u64 {
        index(&self.replay.position.last).map_or(oldest, |last| last + 1)
    }

    fn reached(&self) -> bool {
        self.replay.to.is_some_and(|to| self.replay.head.seq >= to)
    }

    fn page(mut self, entries: &[Entry]) -> Result<Self, VerifyError> {
        for entry in entries {
            if self.reached() {
                break;
            }
            self.entry(entry)?;
        }
        Ok(self)
    }

    fn entry(&mut self, entry: &Entry) -> Result<(), VerifyError> {
        let entry_error = |seq: Seq, detail: String| VerifyError::Entry {
            index: entry.log_id.index,
            seq,
            detail,
        };
        let expected_seq = Seq(self.replay.head.seq.0 + 1);
        match self
            .replay
            .entry(entry)
            .map_err(|fault| entry_error(expected_seq, fault.to_string()))?
        {
            Replayed::Nothing => {}
            // Nothing can be skipped before the first event.
            Replayed::Skipped if expected_seq == Seq(1) => {
                return Err(HistoryError::Trimmed { first: first_seq(entry) }.into());
            }
            Replayed::Skipped if self.known_skipped.binary_search(&entry.log_id.index).is_ok() => {}
            Replayed::Skipped => {
                self.first_unexpected_skip = self.first_unexpected_skip.or(Some(entry.log_id.index))
            }
            Replayed::Folded { noted, .. } => {
                self.entries += 1;
                for note in noted {
                    self.note(note).map_err(|(seq, detail)| entry_error(seq, detail))?;
                }
            }
        }
        Ok(())
    }

    fn note(&mut self, note: LogFact<M::State>) -> Result<(), (Seq, String)> {
        match note {
            LogFact::Opened(head) => {
                let Head { seq, root, .. } = head;
                self.opened.push(CheckpointChecked { seq, root, digest: head.digest::<M>() });
            }
            LogFact::Checkpointed { seq, root, digest } => {
                let attested = CheckpointChecked { seq, root, digest };
                // The checkpoint was opened before the replayed range.
                if seq <= self.base && self.base.0 > 0 {
                    return Ok(());
                }
                let Some(at) = self.opened.iter().position(|opened| opened.seq == seq) else {
                    return Err((seq, "an attested checkpoint was never opened".into()));
                };
                let found = self.opened.swap_remove(at);
                if found != attested {
                    let hex = |c: &CheckpointChecked| {
                        format!("root {} digest {}", hex::encode(c.root), hex::encode(c.digest))
                    };
                    return Err((
                        seq,
                        format!("attested {}, found {}", hex(&attested), hex(&found)),
                    ));
                }
                self.checkpoints.push(found);
            }
        }
        Ok(())
    }

    fn report(self) -> Result<VerifyReport, VerifyError> {
        // If no entry fits the base snapshot, the snapshot belongs to a different log.
        if let (Some(index), 1.., 0) = (self.first_unexpected_skip, self.base.0, self.entries) {
            let detail = "it does not continue from the base snapshot".to_owned();
            return Err(VerifyError::Entry { index, seq: Seq(self.base.0 + 1), detail });
        }
        let Head { epoch, seq, root, .. } = self.replay.head;
        Ok(VerifyReport {
            epoch,
            from: Seq(self.base.0 + 1),
            entries: self.entries,
            all_entries: index(&self.replay.position.last).map_or(0, |last| last + 1),
            skipped: self.replay.position.skipped.len() as u64,
            events: seq.0,
            seq,
            root,
            digest: self.replay.head.digest::<M>(),
            checkpoints: self.checkpoints,
        })
    }
}

fn first_seq(entry: &Entry) -> Seq {
    match &entry.payload {
        EntryPayload::Normal(frame) => {
            entry_decode(&frame.0).map_or(Seq(0), |entry| Seq(entry.first_seq))
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => Seq(0),
    }
}
