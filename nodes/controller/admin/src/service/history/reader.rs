//! Reads the events that the audit view selects from the log.

use crate::service::history::event::is_visible;
use cvlan_core::Rules;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::StateMachine;
use cvlan_projections::{ChangeFilter, Views};
use cvlan_proto::v1::Event;
use cvlan_raft::HistoryError;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use std::ops::RangeInclusive;

/// Number of consecutive events per read of the log. A batch costs about the same as one event.
const BATCH: usize = 1024;

/// The newest `limit` retained events that the filter selects, newest first. `reader` is the caller's own tenant.
pub(super) async fn select(
    app: &App,
    reader: TenantId,
    filter: ChangeFilter,
    seqs: RangeInclusive<Seq>,
    limit: usize,
) -> Result<Vec<Seq>, Problem> {
    let retained = Seq(app.log.status().history_from).max(*seqs.start())..=*seqs.end();
    app.read_view(reader, move |views: &Views| views.changes(&filter, &retained, limit)).await
}

/// Events that were read together, oldest first.
#[derive(Default)]
pub(super) struct Batch {
    pub events: Vec<Event>,
    pub bytes: usize,
}

/// Removes the last, adjacent numbers from the ascending list `seqs`, and reads their events. Trimmed events are omitted.
pub(super) async fn read_last(
    app: &App,
    reader: TenantId,
    seqs: &mut Vec<Seq>,
) -> Result<Batch, Problem> {
    let Some(&last) = seqs.last() else { return Ok(Batch::default()) };
    let mut start = seqs.partition_point(|seq| seq.0 + BATCH as u64 <= last.0);
    while let Some(&first) = seqs.get(start) {
        let page = match app.log.history(first, (last.0 - first.0 + 1) as usize).await {
            Err(HistoryError::Trimmed { .. }) => Vec::new(),
            page => page?,
        };
        if first < last && page.last().is_none_or(|(seq, _)| *seq < last) {
            // The page reached its byte limit, or its start was trimmed.
            start += (seqs.len() - start).div_ceil(2).min(seqs.len() - start - 1);
            continue;
        }
        let (wanted, mut batch) = (seqs.split_off(start), Batch::default());
        for (_, bytes) in page.iter().filter(|(seq, _)| wanted.binary_search(seq).is_ok()) {
            let event = Rules::decode(bytes).map_err(Problem::internal)?;
            // The view selected the event, but this access check is authoritative.
            if is_visible(reader, &event) {
                batch.bytes += bytes.len();
                batch.events.push(event);
            }
        }
        return Ok(batch);
    }
    Ok(Batch::default())
}

/// The last event of the command that an event belongs to.
pub(super) async fn command_end(app: &App, seq: Seq) -> Result<Seq, Problem> {
    let (mut end, mut first) = (seq, None::<Event>);
    let mut from = seq;
    while seq.0 > 0 && from <= app.log.head().seq {
        let page = match app.log.history(from, BATCH).await {
            Err(HistoryError::Trimmed { .. }) => break,
            page => page?,
        };
        if page.is_empty() {
            break;
        }
        for (at, bytes) in page {
            let event = Rules::decode(&bytes).map_err(Problem::internal)?;
            if first.as_ref().is_some_and(|first| !Rules::same_command(first, &event)) {
                return Ok(end);
            }
            first.get_or_insert(event);
            (end, from) = (at, Seq(at.0 + 1));
        }
    }
    Ok(end)
}

/// Reads whole commands, newest first. It skips the events that never change a setting.
pub(super) struct CommandReader<'a> {
    app: &'a App,
    reader: TenantId,
    /// Absent for the whole log.
    tenant: Option<TenantId>,
    /// The newest event that the view has not been asked for; 0 at the end.
    unselected: Seq,
    /// Selected but not read, ascending.
    selected: Vec<Seq>,
    /// Read but not returned, ascending.
    events: Vec<Event>,
    pub reads: usize,
    pub bytes: usize,
}

impl<'a> CommandReader<'a> {
    /// `last` must end a command.
    pub fn new(app: &'a App, reader: TenantId, tenant: Option<TenantId>, last: Seq) -> Self {
        let (selected, events) = (Vec::new(), Vec::new());
        Self { app, reader, tenant, unselected: last, selected, events, reads: 0, bytes: 0 }
    }

    /// The last event of the command that [`Self::next_command`] returns.
    pub async fn peek(&mut self) -> Result<Option<&Event>, Problem> {
        while self.events.is_empty() && !(self.selected.is_empty() && self.unselected.0 == 0) {
            if self.selected.is_empty() {
                let filter = ChangeFilter { tenant: self.tenant, ..ChangeFilter::default() };
                let seqs = Seq(1)..=self.unselected;
                self.selected = select(self.app, self.reader, filter, seqs, BATCH).await?;
                self.selected.reverse();
                let oldest = self.selected.first().filter(|_| self.selected.len() == BATCH);
                self.unselected = Seq(oldest.map_or(0, |seq| seq.0 - 1));
            }
            let batch = read_last(self.app, self.reader, &mut self.selected).await?;
            (self.reads, self.bytes) = (self.reads + 1, self.bytes + batch.bytes);
            self.events = batch.events;
        }
        Ok(self.events.last())
    }

    /// The events of the next older command, in log order. Empty at the start of the retained log.
    pub async fn next_command(&mut self) -> Result<Vec<Event>, Problem> {
        let mut command: Vec<Event> = Vec::new();
        while let Some(event) = self.peek().await? {
            if command.last().is_some_and(|later| !Rules::same_command(event, later)) {
                break;
            }
            command.extend(self.events.pop());
        }
        command.reverse();
        Ok(command)
    }
}
