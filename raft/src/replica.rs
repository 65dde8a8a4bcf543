//! The replica, which is openraft's state machine. It applies committed entries, notifies
//! observers, responds to writers and manages snapshots.
//!
//! ```text
//! entry ─► in flight from here? ─ yes ─► its head, made when it was decided, is swapped in
//!              │ no                                   │
//!              └► read, fits? ─► folded ──────────────┼─► head published ─► observers ─► responses
//!                     └ no ─► skipped                 └─► checkpoint opened: digest, off the path
//! ```

use crate::digests::CheckpointDigest;
use crate::disk::{Files, Lane, is_out_of_space, on_disk};
use crate::fault_injection::is_injected;
use crate::head::{Head, LogFact, Members};
use crate::member_state::MemberState;
use crate::options::{Applied, Events};
use crate::pipeline::PreparedEntry;
use crate::replay::{self, LogPosition};
use crate::store::snapshot::{self, LatestSnapshot, Snapshot};
use crate::sync::lock;
use crate::tree;
use crate::types::{Cfg, Entry, Frame, LogId, Membership, Snap, SnapshotMeta, index};
use bytes::Bytes;
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::machine::StateMachine;
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, EntryPayload, OptionalSend, StoredMembership};
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// Raft with this replica as its state machine.
pub(crate) type Raft<M, RT> = openraft::Raft<Cfg<RT>, Replica<M, RT>>;

/// The interval between snapshots is at least this multiple of the last snapshot's duration.
/// Otherwise a large state under heavy writes would be saved continuously.
const SNAPSHOT_INTERVAL_FACTOR: u64 = 20;

/// Delay before a write to a full disk is retried.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_millis(500);

impl<M: StateMachine, RT: AsyncRuntime> MemberState<M, RT> {
    fn publish(&self, head: Head<M::State>) -> Arc<Head<M::State>> {
        let head = Arc::new(head);
        let old = std::mem::replace(
            &mut *self.head.write().unwrap_or_else(PoisonError::into_inner),
            head.clone(),
        );
        drop(old);
        head
    }

    fn apply(self: &Arc<Self>, entry: Entry) -> io::Result<()> {
        self.pipeline.term_superseded(entry.log_id.leader_id);
        let id = entry.log_id;
        match entry.payload {
            EntryPayload::Blank => {
                lock(&self.position).last = Some(id);
                self.begin_term(&id);
            }
            EntryPayload::Membership(membership) => {
                self.membership(id, StoredMembership::new(Some(id), membership))
            }
            EntryPayload::Normal(frame) => self.frame(id, &frame).map_err(|why| {
                let why = format!("entry {id}: {why}");
                self.fail(why.clone());
                io::Error::new(io::ErrorKind::InvalidData, why)
            })?,
        }
        Ok(())
    }

    /// A leader's first entry is blank. Once it is applied, all earlier entries are applied too.
    fn begin_term(&self, id: &LogId) {
        let is_leader = |vote: crate::types::Vote| vote.committed && vote.leader_id == id.leader_id;
        if id.leader_id.node_id == self.member && self.wal.marks().vote.is_some_and(is_leader) {
            self.pipeline.open_term(id.leader_id, Head::clone(&self.head()));
        }
    }

    fn membership(&self, id: LogId, membership: Membership) {
        let mut head = Head::clone(&self.head());
        head.members = Arc::new(Members::from(&membership));
        let mut position = lock(&self.position);
        position.last = Some(id);
        self.on_membership_change(&position.membership, &membership);
        position.membership = membership;
        self.publish(head);
    }

    fn on_membership_change(&self, before: &Membership, now: &Membership) {
        let of = |membership: &Membership| membership.membership().get_node(&self.member).is_some();
        let [applied, _] = &self.removed;
        match (of(before), of(now)) {
            (_, true) => applied.store(false, Relaxed),
            (true, false) => {
                tracing::warn!(
                    "this member was removed from the cluster; stop it, or rejoin with `cvlanctl \
                     cluster add` and an empty --data-dir"
                );
                applied.store(true, Relaxed);
            }
            (false, false) => {}
        }
    }

    fn fits(&self, now: &Head<M::State>, epoch: Epoch, first_seq: Seq, prev_root: &[u8]) -> bool {
        let number = is_injected(self.faults.wrong_root)
            && epoch == now.epoch
            && first_seq.0 == now.seq.0 + 1;
        number || now.is_continued_by(epoch, first_seq, prev_root)
    }

    fn frame(self: &Arc<Self>, id: LogId, frame: &Frame) -> Result<(), replay::ReplayError> {
        let now = self.head();
        match self.pipeline.match_applied(frame) {
            Some((in_flight, written))
                if is_injected(self.faults.lost_head)
                    || self.fits(
                        &now,
                        written.head.epoch,
                        written.first_seq,
                        &written.prev_root,
                    ) =>
            {
                let PreparedEntry { mut head, noted, events, raw, first_seq, .. } = written;
                let epoch = head.epoch;
                self.stats
                    .commit_us
                    .add(self.clock.monotonic_us().saturating_sub(in_flight.proposed_us));
                // Membership changes are separate entries, which may have been applied since this
                // one was decided.
                head.members = now.members.clone();
                let all = Events::new(events.clone(), 0..events.len());
                self.applied(id, frame.0.len(), head, all, raw, noted);
                self.pipeline.respond(in_flight.decided, &events, first_seq, epoch);
                // Free the old state only after the callers have their responses.
                drop(now);
            }
            Some((in_flight, _)) => {
                self.skip(id);
                self.pipeline.entry_skipped(in_flight, now.seq);
            }
            None => {
                let read = replay::decode_frame::<M>(frame)?;
                read.check_level(self.limits.known_level::<M>())?;
                if !self.fits(&now, read.continues, read.first_seq, &read.prev_root) {
                    self.skip(id);
                    return Ok(());
                }
                let mut head = Head::clone(&now);
                drop(now);
                let noted = head.fold_entry::<M>(read.epoch, read.events.iter().zip(read.leaves));
                self.applied(id, frame.0.len(), head, Events::of(read.events), read.raw, noted);
            }
        }
        Ok(())
    }

    fn skip(&self, id: LogId) {
        tracing::warn!(
            entry = %id,
            "skipped a log entry that was prepared for a different history; it changes nothing, \
             so no action is needed"
        );
        self.stats.skipped.fetch_add(1, Relaxed);
        let mut position = lock(&self.position);
        position.last = Some(id);
        position.skipped.push(id.index);
    }

    fn applied(
        self: &Arc<Self>,
        id: LogId,
        bytes: usize,
        head: Head<M::State>,
        events: Events<M::Event>,
        raw: Vec<Bytes>,
        noted: Vec<LogFact<M::State>>,
    ) {
        let members = head.members.clone();
        let [grown_bytes, grown_events] = &self.growth;
        grown_bytes.fetch_add(bytes as u64, Relaxed);
        grown_events.fetch_add(events.len() as u64, Relaxed);
        let head = {
            // Update both under the lock, because a snapshot reads both.
            let mut position = lock(&self.position);
            position.last = Some(id);
            self.publish(head)
        };
        if !self.observers.is_empty() {
            let applied = Applied { head, events, raw: raw.into(), index: id.index };
            for observer in &self.observers {
                observer(&applied);
            }
        }
        for note in noted {
            self.noted(note, members.clone());
        }
    }

    fn noted(self: &Arc<Self>, note: LogFact<M::State>, members: Arc<Members>) {
        match note {
            LogFact::Opened(mut head) => {
                head.members = members;
                let shared = self.clone();
                self.disk.run(
                    Lane::Work,
                    Box::new(move |files| {
                        let digest = head.digest_yielding::<M>(&mut || files.yield_cpu());
                        let found = CheckpointDigest { root: head.root, digest };
                        shared.digests.record_own(head.seq, found);
                    }),
                );
            }
            LogFact::Checkpointed { seq, root, digest } => {
                self.digests.record_attested(seq, CheckpointDigest { root, digest })
            }
        }
    }

    /// Returns true if enough was applied since the last snapshot, and [`SNAPSHOT_INTERVAL_FACTOR`] times its
    /// duration has elapsed.
    pub(crate) fn snapshot_due(&self) -> bool {
        let [bytes, events] = &self.growth;
        let enough = bytes.load(Relaxed) >= self.limits.snapshot_bytes
            || events.load(Relaxed) >= self.limits.snapshot_events;
        let min_interval_us =
            self.stats.snapshot_us.load(Relaxed).saturating_mul(SNAPSHOT_INTERVAL_FACTOR);
        let interval_elapsed =
            |made_us: u64| self.clock.monotonic_us().saturating_sub(made_us) >= min_interval_us;
        enough
            && lock(&self.latest_snapshot)
                .as_ref()
                .and_then(|kept| kept.created_us)
                .is_none_or(interval_elapsed)
    }

    /// Returns a consistent view of the head and its log position.
    fn head_and_position(&self) -> (Arc<Head<M::State>>, LogPosition) {
        let position = lock(&self.position);
        (self.head(), position.clone())
    }

    /// Records a snapshot as the latest, unless a newer one exists.
    fn set_latest_snapshot(&self, kept: LatestSnapshot<M::State>) {
        let mut now = lock(&self.latest_snapshot);
        if now.as_ref().is_none_or(|now| now.meta.last_log_id <= kept.meta.last_log_id) {
            *now = Some(kept);
        }
    }

    /// Writes a snapshot of `head` as a background disk job.
    async fn write(
        self: &Arc<Self>,
        head: &Arc<Head<M::State>>,
        meta: &SnapshotMeta,
        skipped: Vec<u64>,
    ) -> io::Result<()> {
        let snapshot = Snapshot { meta: meta.clone(), skipped, head: Head::clone(head) };
        let (limits, wal) = (self.limits.clone(), self.wal.clone());
        let job = move |files: &dyn Files| {
            snapshot::write::<M>(files, &snapshot)?;
            // Read the oldest entry now: a trim that ran before this job has written a new base
            // snapshot.
            snapshot::prune(files, &limits, wal.oldest())
        };
        on_disk::<RT, _>(&self.disk, Lane::Work, job).await?
    }

    /// Writes a snapshot received from the leader. The member cannot continue without it, so this
    /// retries while the disk is full.
    async fn write_received(
        self: &Arc<Self>,
        head: &Arc<Head<M::State>>,
        meta: &SnapshotMeta,
        skipped: Vec<u64>,
    ) -> io::Result<()> {
        let mut halt = self.halt();
        let mut logged = false;
        loop {
            let error = match self.write(head, meta, skipped.clone()).await {
                Err(error) if is_out_of_space(&error) => error,
                done => {
                    if logged {
                        self.stats.snapshot_failed(None);
                    }
                    return done;
                }
            };
            if !std::mem::replace(&mut logged, true) {
                tracing::warn!(%error, "waiting for free disk space to write the leader's snapshot");
                self.stats.snapshot_failed(Some(error.to_string()));
            }
            let halted = *halt.borrow_watched();
            if halted
                || matches!(
                    Cfg::<RT>::select2(halt.changed(), Cfg::<RT>::sleep(DISK_FULL_RETRY_DELAY))
                        .await,
                    Select2::First(_)
                )
            {
                return Err(error);
            }
        }
    }
}

/// The state machine that openraft drives.
pub(crate) struct Replica<M: StateMachine, RT: AsyncRuntime> {
    pub(crate) shared: Arc<MemberState<M, RT>>,
}

impl<M: StateMachine, RT: AsyncRuntime> Drop for Replica<M, RT> {
    fn drop(&mut self) {
        self.shared.task_exited("the replica");
    }
}

/// Builds a snapshot of the applied state on request.
pub(crate) struct SnapshotCreator<M: StateMachine, RT: AsyncRuntime>(Arc<MemberState<M, RT>>);

impl<M: StateMachine, RT: AsyncRuntime> RaftSnapshotBuilder<Cfg<RT>> for SnapshotCreator<M, RT> {
    type SnapshotData = Arc<Head<M::State>>;

    /// A snapshot that cannot be written (full disk) is still kept in memory. Recovery never
    /// depends on the newest snapshot, so the log continues.
    async fn build_snapshot(&mut self) -> Result<Snap<Self::SnapshotData>, io::Error> {
        let shared = &self.0;
        let started = shared.clock.monotonic_us();
        for grown in &shared.growth {
            grown.store(0, Relaxed);
        }
        let (head, position) = shared.head_and_position();
        let meta =
            SnapshotMeta { last_log_id: position.last, last_membership: position.membership };
        let written = shared.write(&head, &meta, position.skipped).await;
        if let Err(error) = &written {
            tracing::warn!(
                %error,
                "failed to write a snapshot; no data is lost, but the next start replays more of \
                 the log; check the disk"
            );
        }
        let on_disk = written.is_ok();
        shared.stats.snapshot_failed(written.err().map(|error| error.to_string()));
        let now = shared.clock.monotonic_us();
        shared.stats.snapshot_us.store(now.saturating_sub(started), Relaxed);
        shared.set_latest_snapshot(LatestSnapshot {
            meta: meta.clone(),
            head: head.clone(),
            created_us: Some(now),
            written: on_disk,
        });
        Ok(Snap { meta, snapshot: head })
    }
}

impl<M: StateMachine, RT: AsyncRuntime> RaftStateMachine<Cfg<RT>> for Replica<M, RT> {
    type SnapshotData = Arc<Head<M::State>>;
    type SnapshotBuilder = SnapshotCreator<M, RT>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        let position = lock(&self.shared.position);
        Ok((position.last, position.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Cfg<RT>>, io::Error>> + Unpin + OptionalSend,
    {
        let mut held = None;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let late = is_injected(self.shared.faults.out_of_order)
                && entry.log_id.index.is_multiple_of(5);
            if late && held.is_none() {
                held = Some(entry);
            } else {
                self.shared.apply(entry)?;
                if let Some(held) = held.take() {
                    self.shared.apply(held)?;
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        held.map_or(Ok(()), |held| self.shared.apply(held))
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        SnapshotCreator(self.shared.clone())
    }

    /// Applied entries remain as history if the local log reaches the snapshot. Otherwise history
    /// starts after the snapshot. Unapplied entries are removed, because they may belong to a
    /// different history.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        head: Self::SnapshotData,
    ) -> Result<(), io::Error> {
        let shared = &self.shared;
        let (before, own) = shared.head_and_position();
        if before.epoch != Epoch::default() && before.epoch != head.epoch {
            let why = format!(
                "received a snapshot of epoch {}, but the local epoch is {}",
                head.epoch, before.epoch
            );
            shared.fail(why.clone());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let known = shared.limits.known_level::<M>();
        if head.feature_level > known {
            let why = replay::ReplayError::Level { level: head.feature_level, known }.to_string();
            shared.fail(why.clone());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let skipped = own.skipped;
        shared.write_received(&head, meta, skipped).await?;
        shared.wal.mark_superseded(own.last);
        shared.pipeline.snapshot_installed();
        lock(&shared.past_cache).clear_recent_heads();
        if index(&shared.wal.marks().last) < index(&meta.last_log_id)
            && !is_injected(shared.faults.kept_tail)
        {
            // Proofs start from here, or from a later snapshot if this write fails.
            let tree = head.tree.clone();
            let kept = on_disk::<RT, _>(&shared.disk, Lane::Work, move |files| {
                tree::write_base(files, &tree)
            })
            .await;
            if let Err(error) = kept.and_then(|kept| kept) {
                tracing::warn!(
                    %error,
                    "cannot store the Merkle tree hashes of the leader's snapshot, so audit \
                     proofs on this controller start at a later snapshot; check the disk"
                );
            }
            shared.history_from.store(head.seq.0 + 1, Relaxed);
            shared.no_older_history.store(false, Relaxed);
        }
        let head = {
            let mut position = lock(&shared.position);
            position.last = meta.last_log_id;
            shared.on_membership_change(&position.membership, &meta.last_membership);
            position.membership = meta.last_membership.clone();
            shared.publish(Head::clone(&head))
        };
        for grown in &shared.growth {
            grown.store(0, Relaxed);
        }
        // An empty event list tells observers that everything may have changed.
        let at = index(&meta.last_log_id).unwrap_or_default();
        let applied = Applied {
            head: head.clone(),
            events: Events::of(Vec::new()),
            raw: Arc::default(),
            index: at,
        };
        for observer in &shared.observers {
            observer(&applied);
        }
        let made_us = Some(shared.clock.monotonic_us());
        shared.set_latest_snapshot(LatestSnapshot {
            meta: meta.clone(),
            head,
            created_us: made_us,
            written: true,
        });
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snap<Self::SnapshotData>>, io::Error> {
        let kept = lock(&self.shared.latest_snapshot).clone();
        Ok(kept.map(|kept| Snap { meta: kept.meta, snapshot: kept.head }))
    }
}
