//! Backfills the history that a snapshot replaced from the other cluster members, in chunks, from
//! newest to oldest.
//!
//! ```text
//! oldest here: entry i, event s, root before it ──► which peer has older entries? ─► from entry j; `size` events before it, their roots
//!      ▲                                                                                   │
//!      │                                              entries j … i-1, each continues the one before; they must yield that root
//!      └──────────── the oldest here, now j ◄── kept, durably ◄────────────────────────────┘ or all of it is discarded
//! ```
//! The root commits to all earlier events (RFC 9162 §2.1), so the sender need not be trusted for
//! its events or for the roots of older ones. Terms and membership are not covered by a root, and
//! are trusted as in Raft. Each chunk costs the sender disk reads, so requests are paced.

use crate::disk::{Files, Lane, on_disk};
use crate::error::HistoryError;
use crate::member_state::MemberState;
use crate::peer::codec::{self, Request, Response};
use crate::peer::limits::LOST_MS;
use crate::peer::link::Link;
use crate::reading::{first_event, history};
use crate::running_member::TaskContext;
use crate::sync::lock;
use crate::types::{Cfg, Entry, entry_bytes, index};
use crate::{base_snapshot, proofs, tree};
use bytes::Bytes;
use cvlan_base::id::Seq;
use cvlan_base::log::entry_decode;
use cvlan_base::log::merkle::{CompactRange, Hash, leaf_hash};
use cvlan_base::machine::StateMachine;
use openraft::async_runtime::{Mutex as _, Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, EntryPayload};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Timeout for a response. The sender may first have to build the Merkle tree of the whole history.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause after a chunk, as a multiple of the time that it took, and its upper limit.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Number of rounds without a base snapshot request after an invalid one.
const BASE_BACKOFF_ROUNDS: u32 = 60;

/// Maximum size of a chunk, as a multiple of the requested size.
const CHUNK_SIZE_FACTOR_MAX: u64 = 4;

/// The start of the local history.
#[derive(Clone, Copy, Debug)]
struct HistoryStart {
    /// Its first entry.
    index: u64,
    /// Its first event.
    seq: Seq,
    /// Root of the events before it.
    root: Hash,
}

/// Why a chunk was rejected.
type BackfillError = String;

/// Fetches missing history until the member stops.
pub(crate) async fn run<M: StateMachine, RT: AsyncRuntime>(context: TaskContext<M, RT>) {
    let interval = Duration::from_millis(context.shared.limits.backfill_ms);
    let mut halt = context.shared.halt();
    let (mut last_error, mut backoff_rounds) = (String::new(), 0);
    while !interval.is_zero() && !*halt.borrow_watched() {
        let round = async {
            Cfg::<RT>::sleep(interval).await;
            backfill(&context).await?;
            // A snapshot is large, so an invalid one is not fetched again immediately.
            if backoff_rounds > 0 {
                backoff_rounds -= 1;
                return Ok(());
            }
            base_snapshot::fetch(&context)
                .await
                .inspect_err(|_| backoff_rounds = BASE_BACKOFF_ROUNDS)
        };
        match Cfg::<RT>::select2(halt.changed(), round).await {
            Select2::First(_) => return,
            Select2::Second(Ok(())) => last_error.clear(),
            Select2::Second(Err(why)) => {
                if last_error != why {
                    tracing::warn!(why, "cannot backfill older history; retrying");
                }
                last_error = why;
            }
        }
    }
}

/// Fetches all older history that the other members have. Fails if one of them sends invalid data.
async fn backfill<M: StateMachine, RT: AsyncRuntime>(
    context: &TaskContext<M, RT>,
) -> Result<(), BackfillError> {
    let TaskContext { shared, peers, .. } = context;
    if is_complete(shared) || shared.head().seq.0 == 0 || shared.removed() || shared.wal.full() {
        return Ok(());
    }
    let Some(mut start) = history_start(shared).await.map_err(|error| error.to_string())? else {
        return Ok(());
    };
    let (members, clock) = (shared.head().members.clone(), &shared.clock);
    let (mut failure, mut may_have_older) = (None, false);
    for id in members.addresses.keys().filter(|id| **id != shared.member) {
        let is_responsive = |link: &Arc<Link<RT>>| {
            link.activity.response_age_ms(&**clock).is_some_and(|ms| ms <= LOST_MS)
        };
        let Some(link) = peers.existing_link(*id).filter(is_responsive) else {
            // It may have older history.
            may_have_older = true;
            continue;
        };
        loop {
            let started_us = clock.monotonic_us();
            match chunk(shared, &link, start).await {
                Ok(FetchOutcome::Chunk(next)) => start = next,
                Ok(FetchOutcome::Nothing) => break,
                Ok(FetchOutcome::Unavailable) => {
                    may_have_older = true;
                    break;
                }
                Err(why) => {
                    may_have_older = true;
                    failure = Some(format!("member {id}: {why}"));
                    break;
                }
            }
            if is_complete(shared) {
                tracing::info!(from = start.seq.0, "history backfill complete");
                return Ok(());
            }
            let took = Duration::from_micros(clock.monotonic_us().saturating_sub(started_us));
            Cfg::<RT>::sleep((took * PAUSE_FACTOR).min(PAUSE_MAX)).await;
        }
    }
    shared.no_older_history.store(!may_have_older, Relaxed);
    failure.map_or(Ok(()), Err)
}

/// Returns true if all history is present, or all that must be retained.
fn is_complete<M: StateMachine, RT: AsyncRuntime>(shared: &MemberState<M, RT>) -> bool {
    let retained_from =
        M::history_from(&shared.head().state).min(Seq(shared.history_held.load(Relaxed)));
    shared.wal.oldest() == 0 || (retained_from > Seq(1) && shared.history_from() <= retained_from)
}

/// The result of a request to one member.
enum FetchOutcome {
    /// A chunk was accepted, and history now starts at this point.
    Chunk(HistoryStart),
    /// The member has nothing older.
    Nothing,
    /// The member is unavailable, or the local log has changed.
    Unavailable,
}

/// The start of the local history; `None` while it is changing.
async fn history_start<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
) -> Result<Option<HistoryStart>, HistoryError> {
    let (index, seq) = (shared.wal.oldest(), shared.history_from());
    let found = first_event(shared, index).await?;
    let head = shared.head();
    Ok(match found {
        Some((first, root)) => (first == seq).then_some(HistoryStart { index, seq, root }),
        None => (head.seq.0 + 1 == seq.0).then_some(HistoryStart { index, seq, root: head.root }),
    })
}

/// Fetches one chunk from one member.
async fn chunk<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    link: &Arc<Link<RT>>,
    start: HistoryStart,
) -> Result<FetchOutcome, BackfillError> {
    let bytes = shared.limits.backfill_bytes;
    let result = link.call(Request::Before { end: start.index, bytes }, &[], REQUEST_TIMEOUT).await;
    let (from, events_before, roots) = match result {
        Ok((Response::Before { from, size, roots }, _)) => (from, size, roots),
        Ok((Response::Nothing, _)) => return Ok(FetchOutcome::Nothing),
        Ok(_) | Err(_) => return Ok(FetchOutcome::Unavailable),
    };
    let mut chunk = Chunk::begin(start, (from, events_before, roots), bytes)?;
    while chunk.next_index < start.index {
        let result = link
            .call(Request::Past { from: chunk.next_index, end: start.index }, &[], REQUEST_TIMEOUT)
            .await;
        let Ok((Response::Past, body)) = result else { return Ok(FetchOutcome::Unavailable) };
        chunk.add_page(body)?;
    }
    let (chunk_start, base, entries) = chunk.verify()?;
    let _guard = shared.history_lock.lock().await;
    if is_complete(shared) {
        return Ok(FetchOutcome::Unavailable);
    }
    let wal = shared.wal.clone();
    let job = move |files: &dyn Files| {
        let accepted = wal.prepend(files, &entries)?;
        // The entries are stored even if this write fails: proofs then start from later roots.
        if accepted && let Err(error) = tree::write_base(files, &base) {
            tracing::warn!(
                %error,
                "cannot store the Merkle tree hashes for older events, so audit proofs on this \
                 controller start at a later event; check the disk"
            );
        }
        Ok(accepted)
    };
    let accepted = on_disk::<RT, io::Result<bool>>(&shared.disk, Lane::Work, job).await;
    if !accepted.and_then(|accepted| accepted).map_err(|error| error.to_string())? {
        return Ok(FetchOutcome::Unavailable);
    }
    shared.move_history_start(start.seq, chunk_start.seq);
    Ok(FetchOutcome::Chunk(chunk_start))
}

/// A chunk that is being received.
struct Chunk {
    local_start: HistoryStart,
    chunk_start: HistoryStart,
    /// The Merkle tree before its first entry.
    base: CompactRange,
    range: CompactRange,
    entries: Vec<Entry>,
    next_index: u64,
    bytes_left: u64,
}

impl Chunk {
    /// Starts a chunk at entry `from`, which follows `before` events.
    fn begin(
        local_start: HistoryStart,
        (from, events_before, roots): (u64, u64, Vec<Hash>),
        bytes: u64,
    ) -> Result<Self, BackfillError> {
        let range = CompactRange::new(events_before, roots)
            .filter(|_| from < local_start.index && events_before < local_start.seq.0);
        let range = range.ok_or("it announced an invalid range")?;
        let chunk_start =
            HistoryStart { index: from, seq: Seq(events_before + 1), root: range.root() };
        let bytes_left = bytes.saturating_mul(CHUNK_SIZE_FACTOR_MAX).max(codec::FRAME_MAX as u64);
        Ok(Self {
            local_start,
            chunk_start,
            base: range.clone(),
            range,
            entries: Vec::new(),
            next_index: from,
            bytes_left,
        })
    }

    /// Adds the next page of entries.
    fn add_page(&mut self, body: Bytes) -> Result<(), BackfillError> {
        self.bytes_left = self
            .bytes_left
            .checked_sub(body.len() as u64)
            .ok_or("it sent more data than requested")?;
        let page = codec::get_entries(body).map_err(|error| error.to_string())?;
        if page.is_empty() {
            return Err(format!("it did not send entry {}", self.next_index));
        }
        for entry in page {
            if entry.log_id.index != self.next_index || self.next_index >= self.local_start.index {
                return Err(format!(
                    "it sent entry {} instead of entry {}",
                    entry.log_id.index, self.next_index
                ));
            }
            self.next_index += 1;
            self.append_events(&entry)?;
            self.entries.push(entry);
        }
        Ok(())
    }

    /// Adds an entry's events, which must continue the tree.
    fn append_events(&mut self, entry: &Entry) -> Result<(), BackfillError> {
        let EntryPayload::Normal(frame) = &entry.payload else { return Ok(()) };
        let read =
            entry_decode(&frame.0).map_err(|error| format!("entry {}: {error}", entry.log_id))?;
        if read.first_seq != self.range.size() + 1 || read.prev_root != self.range.root() {
            return Err(format!("entry {} does not continue the previous entries", entry.log_id));
        }
        read.events.iter().for_each(|event| self.range.push_hash(leaf_hash(event)));
        Ok(())
    }

    /// Verifies that the entries lead to the root at the start of the local history. Returns their
    /// start, the tree at that point, and the entries.
    fn verify(self) -> Result<(HistoryStart, CompactRange, Vec<Entry>), BackfillError> {
        match (self.range.size() + 1, self.range.root())
            == (self.local_start.seq.0, self.local_start.root)
        {
            true => Ok((self.chunk_start, self.base, self.entries)),
            false => Err(format!(
                "its entries do not hash to the root before event {}",
                self.local_start.seq
            )),
        }
    }
}

/// Handles a [`Request::Before`].
pub(crate) async fn handle_before<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    end: u64,
    bytes: u64,
) -> Response {
    let response = async {
        let applied = index(&lock(&shared.position).last).map_or(0, |last| last + 1);
        if end > applied {
            return Ok(Response::Unable(
                "the entry has not been applied on this member yet".into(),
            ));
        }
        let Some(mut from) = shared.wal.index_before(end, bytes) else {
            return Ok(Response::Nothing);
        };
        let first = first_event(shared, from).await?;
        let first = first.map_or_else(|| Seq(shared.head().seq.0 + 1), |(first, _)| first);
        if first < shared.history_from() {
            return Ok(Response::Unable("this member's history is being changed".into()));
        }
        // Entries before the first event belong to it.
        if first <= Seq(1) {
            from = shared.wal.oldest();
        }
        let size = first.0 - 1;
        let roots = match size {
            0 => Vec::new(),
            size => proofs::subtree_roots(shared, Seq(size), Vec::new())
                .await?
                .into_iter()
                .map(|(_, root)| root)
                .collect(),
        };
        Ok::<_, HistoryError>(Response::Before { from, size, roots })
    };
    response.await.unwrap_or_else(|error| Response::Unable(error.to_string()))
}

/// Handles a [`Request::Past`]. Returns at least one entry, and exceeds
/// [`crate::reading::PAGE_BYTES`] by at most one entry.
pub(crate) async fn handle_past<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: u64,
    end: u64,
) -> (Response, Bytes) {
    if from < shared.wal.oldest() {
        return (Response::Nothing, Bytes::new());
    }
    let page = history(shared, from, end).await.map(|(mut entries, _)| {
        let mut bytes_left = codec::FRAME_MAX / 2;
        let fit = entries.iter().take_while(|entry| {
            let has_space = bytes_left > 0;
            bytes_left = bytes_left.saturating_sub(entry_bytes(entry));
            has_space
        });
        let fit = fit.count();
        entries.truncate(fit);
        codec::put_entries(&entries)
    });
    match page {
        Ok(body) => (Response::Past, body),
        Err(error) => (Response::Unable(error.to_string()), Bytes::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Frame, LeaderId, LogId};
    use cvlan_base::id::Epoch;
    use cvlan_base::log::EntryWriter;

    fn entry(index: u64, first: u64, root: Hash, events: &[&[u8]]) -> Entry {
        let mut writer = EntryWriter::new(Epoch([7; 16]), Seq(first), root, events.len(), 64);
        for event in events {
            writer.push(|out| out.extend_from_slice(event));
        }
        let leader_id = LeaderId { term: 1, node_id: 1 };
        let log_id = LogId { leader_id, index };
        Entry { log_id, payload: EntryPayload::Normal(Frame(writer.finish().0)) }
    }

    /// Ten entries of two events from index 1 on, a blank one before them, and the tree after each.
    fn log() -> (Vec<Entry>, Vec<CompactRange>) {
        let mut trees = vec![CompactRange::default()];
        let mut entries = vec![Entry { payload: EntryPayload::Blank, ..entry(0, 1, [0; 32], &[]) }];
        for index in 1..=10u64 {
            let mut tree = trees[index as usize - 1].clone();
            let events = [[index as u8, 1], [index as u8, 2]];
            entries.push(entry(index, 2 * index - 1, tree.root(), &[&events[0], &events[1]]));
            events.iter().for_each(|event| tree.push_hash(leaf_hash(event)));
            trees.push(tree);
        }
        (entries, trees)
    }

    fn accepted(
        history_start: HistoryStart,
        begin: (u64, u64, Vec<Hash>),
        pages: &[&[Entry]],
    ) -> Result<(HistoryStart, Vec<Entry>), BackfillError> {
        let mut chunk = Chunk::begin(history_start, begin, 1)?;
        for page in pages {
            chunk.add_page(codec::put_entries(page))?;
        }
        assert_eq!(chunk.next_index, history_start.index, "as the loop has it");
        chunk.verify().map(|(chunk_start, _, entries)| (chunk_start, entries))
    }

    #[test]
    fn chunk_that_does_not_match_root_is_rejected() {
        let (log, trees) = log();
        let history_start = HistoryStart { index: 9, seq: Seq(17), root: trees[8].root() };
        let begin = || (4, 6, trees[3].roots().to_vec());
        let (chunk_start, entries) =
            accepted(history_start, begin(), &[&log[4..6], &log[6..9]]).unwrap();
        assert_eq!(
            (chunk_start.index, chunk_start.seq, chunk_start.root),
            (4, Seq(7), trees[3].root())
        );
        assert_eq!(entries, log[4..9]);
        let (chunk_start, entries) = accepted(history_start, (0, 0, vec![]), &[&log[..9]]).unwrap();
        assert_eq!((chunk_start.index, chunk_start.seq, entries.len()), (0, Seq(1), 9));

        let other = |index: usize, events: &[&[u8]]| {
            entry(index as u64, 2 * index as u64 - 1, trees[index - 1].root(), events)
        };
        let mut lies: Vec<(&str, Vec<Entry>)> = Vec::new();
        for (what, at, events) in [
            ("an altered event", 6, &[&[6u8, 1][..], &[6, 3]][..]),
            ("in another order", 5, &[&[5, 2], &[5, 1]]),
            ("one too few", 8, &[&[8, 1]]),
            ("one too many", 8, &[&[8, 1], &[8, 2], &[8, 3]]),
            ("the first altered", 4, &[&[9, 9], &[4, 2]]),
        ] {
            let mut page = log[4..9].to_vec();
            page[at - 4] = other(at, events);
            lies.push((what, page));
        }
        let blank = Entry { payload: EntryPayload::Blank, ..log[7].clone() };
        lies.push(("one made blank", [&log[4..7], &[blank], &log[8..9]].concat()));
        let gap = Entry { log_id: log[7].log_id, ..log[8].clone() };
        lies.push(("one left out", [&log[4..7], &[gap], &log[8..9]].concat()));
        for (what, page) in lies {
            assert!(accepted(history_start, begin(), &[&page]).is_err(), "{what}");
        }
        for (what, begin) in [
            ("roots of another tree", (4, 6, trees[7].roots()[..2].to_vec())),
            ("too many roots", (4, 6, trees[7].roots().to_vec())),
            ("fewer events", (4, 4, trees[2].roots().to_vec())),
            ("more events than there are", (4, 17, trees[8].roots().to_vec())),
            ("beyond the edge", (9, 6, trees[3].roots().to_vec())),
        ] {
            assert!(accepted(history_start, begin, &[&log[4..9]]).is_err(), "{what}");
        }
        let mut chunk = Chunk::begin(history_start, begin(), 1).unwrap();
        for (what, page) in
            [("nothing", &log[..0]), ("an earlier one", &log[3..9]), ("too many", &log[4..11])]
        {
            assert!(chunk.add_page(codec::put_entries(page)).is_err(), "{what}");
            chunk = Chunk::begin(history_start, begin(), 1).unwrap();
        }
        let large = vec![0; codec::FRAME_MAX + 1];
        assert_eq!(chunk.add_page(large.into()).unwrap_err(), "it sent more data than requested");
    }
}
