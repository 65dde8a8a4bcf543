//! The list of changes: one item for each command, newest first, with the settings before and after.
//!
//! ```text
//!  audit view ─► a stretch of commands, read backwards ─► the state before it ─► replay ─► diff, sentence, search
//! ```
//! A stretch needs one past state, however sparse its commands are in the log. The replay skips other tenants' events and
//! routine events, because neither changes the tenant's settings.

use super::audit_permit;
use super::reader::{CommandReader, command_end, select};
use super::selection::{ResourceFilter, Words};
use crate::service::history::past::{head_at, resolve_moment};
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::StateMachine;
use cvlan_core::rules::{kind_of, tenant_of, timestamp};
use cvlan_core::settings::{SettingNames, diff_events, is_read_only, is_revertible};
use cvlan_core::{Rules, State};
use cvlan_describe::sentence::{Names, describe_command, name_of, plain_text};
use cvlan_projections::{ChangeFilter, Views};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, Event, ResourceChange};
use cvlan_raft::Head;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::{App, Caller, Output};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of resources that an item lists.
const RESOURCES_MAX: usize = 20;
/// A stretch ends with the command that exceeds this number of events.
const STRETCH_EVENTS_MAX: usize = 10_000;
/// A stretch ends with the command that exceeds this number of reads from the log.
const STRETCH_READS_MAX: usize = 128;
/// A stretch ends with the command that exceeds this size.
const STRETCH_BYTES_MAX: usize = 16 << 20;
/// Maximum number of events in a stretch of one resource's history. Beyond it, another past state is cheaper.
const RESOURCE_STRETCH_EVENTS_MAX: usize = 4096;
/// A request begins no further stretch after this time, and returns a cursor.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// A page ends once its items exceed this size.
const PAGE_BYTES: usize = 4 << 20;

/// A page of changes.
pub struct ChangePage {
    pub list: v1::ChangeList,
    /// The oldest event that the list can reach; 1 = the whole log.
    pub complete_from: u64,
}

struct ChangeQuery {
    /// The caller's own tenant; nil = global.
    reader: TenantId,
    /// Absent for the whole log.
    tenant: Option<TenantId>,
    resource: Option<ResourceFilter>,
    words: Words,
    /// Only commands that end after this event.
    since: Seq,
    /// Names the resources that a replay has not seen.
    head: Arc<Head<State>>,
}

/// Consecutive commands of the selected tenant, except routine ones.
struct Stretch {
    /// Oldest first. No command is empty.
    commands: Vec<Vec<Event>>,
    /// The last event of the next older command.
    next: Option<Seq>,
}

/// GET /log/changes.
pub async fn list(
    app: &App,
    caller: &Caller,
    head: &Arc<Head<State>>,
    params: &Params,
) -> Result<Output<ChangePage>, Problem> {
    let limit = params.limit()?;
    let query = Arc::new(ChangeQuery::parse(app, caller, head, params).await?);
    let mut next = Some(newest_event(app, caller, &query, params).await?);
    let permit = Arc::new(audit_permit(app, query.reader).await?);
    let (started, mut items, mut bytes) = (Instant::now(), Vec::new(), 0);
    while let Some(last) = next {
        let wanted = limit - items.len();
        let stretch = read_stretch(app, &query, last, wanted).await?;
        next = stretch.next;
        let before = state_before(app, query.reader, &stretch).await?;
        let (query, permit) = (query.clone(), permit.clone());
        let replay = move || {
            let _permit = permit;
            // One more than wanted reveals whether the page ends inside the stretch.
            query.replay(
                before.as_ref().map(|head| head.state.clone()),
                &stretch.commands,
                wanted + 1,
            )
        };
        for change in spawn_blocking(replay).await.map_err(Problem::internal)?.into_iter().rev() {
            if items.len() == limit || bytes >= PAGE_BYTES {
                next = Some(Seq(change.last_seq));
                break;
            }
            bytes += change.encoded_len();
            items.push(change);
        }
        if items.len() == limit || bytes >= PAGE_BYTES || started.elapsed() >= SEARCH_TIMEOUT {
            break;
        }
    }
    let audit_from = app.read_view(query.reader, Views::audit_from).await?;
    let complete_from = audit_from.0.max(app.log.status().history_from);
    let next_cursor = next.map(|seq| seq.to_string()).unwrap_or_default();
    let list = v1::ChangeList { items, next_cursor };
    Ok(Output::read(head, ChangePage { list, complete_from }))
}

/// The event at which the page starts. It ends a command.
async fn newest_event(
    app: &App,
    caller: &Caller,
    query: &ChangeQuery,
    params: &Params,
) -> Result<Seq, Problem> {
    let cursor = params.get("cursor").filter(|cursor| !cursor.is_empty());
    let last = match (cursor, params.get("until")) {
        (Some(cursor), _) => Seq(cursor.parse().map_err(|_| {
            Problem::invalid("cursor_invalid", "cursor must be the nextCursor of an earlier page")
        })?),
        (None, Some(until)) => resolve_moment(app, query.reader, "until", until).await?,
        (None, None) => query.head.seq,
    };
    let end = if caller.read_time.is_present() { app.log.head().seq } else { query.head.seq };
    command_end(app, last.min(end)).await
}

/// Reads backwards from `last`, until the commands may fill the page or a limit is reached.
async fn read_stretch(
    app: &App,
    query: &ChangeQuery,
    last: Seq,
    wanted: usize,
) -> Result<Stretch, Problem> {
    let mut stretch = Stretch { commands: Vec::new(), next: None };
    let (oldest, last) = match &query.resource {
        None => (Seq(0), last),
        Some(resource) => match resource_range(app, query, resource, last).await? {
            Some(range) => range,
            None => return Ok(stretch),
        },
    };
    let mut reader = CommandReader::new(app, query.reader, query.tenant, last);
    let is_filtered_later =
        !query.words.is_empty() || query.resource.as_ref().is_some_and(|it| it.needs_changes());
    let (mut events, mut candidates) = (0, 0);
    loop {
        let next = reader.peek().await?.map(|event| Seq(event.seq));
        stretch.next = next.filter(|seq| *seq > query.since);
        let is_full = (candidates >= wanted && !is_filtered_later)
            || events >= STRETCH_EVENTS_MAX
            || reader.reads >= STRETCH_READS_MAX
            || reader.bytes >= STRETCH_BYTES_MAX;
        if stretch.next.is_none_or(|seq| seq < oldest) || (is_full && events > 0) {
            break;
        }
        let command = reader.next_command().await?;
        events += command.len();
        candidates += usize::from(query.is_candidate(&command));
        stretch.commands.push(command);
    }
    // The replay starts at the oldest candidate.
    while stretch.commands.last().is_some_and(|command| !query.is_candidate(command)) {
        stretch.commands.pop();
    }
    stretch.commands.reverse();
    Ok(stretch)
}

/// The first and the last event of a stretch that ends with the resource's newest command up to `last`.
async fn resource_range(
    app: &App,
    query: &ChangeQuery,
    resource: &ResourceFilter,
    last: Seq,
) -> Result<Option<(Seq, Seq)>, Problem> {
    let newest_of = |filter, last| {
        let seqs = Seq(query.since.0 + 1)..=last;
        select(app, query.reader, filter, seqs, RESOURCE_STRETCH_EVENTS_MAX)
    };
    let own = newest_of(resource.events, last).await?;
    let Some(&newest) = own.first() else { return Ok(None) };
    let all = newest_of(ChangeFilter { tenant: query.tenant, ..ChangeFilter::default() }, newest);
    let reach = all.await?.last().copied().unwrap_or(newest);
    let oldest = own.into_iter().rfind(|seq| *seq >= reach).unwrap_or(newest);
    Ok(Some((oldest, command_end(app, newest).await?)))
}

/// Returns `None` for an empty stretch, or if this member's history does not reach back to that state.
async fn state_before(
    app: &App,
    reader: TenantId,
    stretch: &Stretch,
) -> Result<Option<Arc<Head<State>>>, Problem> {
    let Some(first) = stretch.commands.iter().flatten().next() else { return Ok(None) };
    match head_at(app, reader, Seq(first.seq - 1)).await {
        Ok(head) => Ok(Some(head)),
        Err(problem) if matches!(problem.code, "history_gone" | "history_fetching") => Ok(None),
        Err(problem) => Err(problem),
    }
}

/// Returns true for the events that only the history of their own resource lists.
pub(super) fn is_routine(event: &Event) -> bool {
    let is_by_machine =
        event.actor.as_ref().is_some_and(|it| matches!(&*it.kind, "node" | "vrouter"));
    match kind_of(event) {
        ("node", "updated" | "endpoints_changed") => is_by_machine,
        ("user", "logged_in") | ("webhook", "key_recorded") | ("name", "challenged") => true,
        (_, verb) => matches!(verb, "session_ended" | "ca_learned"),
    }
}

impl ChangeQuery {
    async fn parse(
        app: &App,
        caller: &Caller,
        head: &Arc<Head<State>>,
        params: &Params,
    ) -> Result<Self, Problem> {
        let reader = caller.session.tenant();
        let tenant = params.visible_tenant(&head.state, reader)?;
        let (resource, words) = (ResourceFilter::parse(params, tenant)?, Words::parse(params)?);
        let since = match params.get("since") {
            None => Seq(0),
            Some(since) => match resolve_moment(app, reader, "since", since).await {
                Err(problem) if matches!(problem.code, "history_gone" | "history_fetching") => {
                    Seq(0)
                }
                since => since?,
            },
        };
        Ok(Self { reader, tenant, resource, words, since, head: head.clone() })
    }

    /// Returns true if the command is listed, unless its changes or the search exclude it.
    fn is_candidate(&self, command: &[Event]) -> bool {
        match &self.resource {
            Some(resource) => command.iter().any(|event| resource.matches_event(event)),
            None => !command.iter().all(is_routine),
        }
    }

    /// Returns the newest `limit` matching commands, oldest first.
    fn replay(
        &self,
        mut state: Option<State>,
        commands: &[Vec<Event>],
        limit: usize,
    ) -> VecDeque<v1::Change> {
        let mut found = VecDeque::new();
        for command in commands {
            let is_candidate = self.is_candidate(command);
            let before = state.as_ref().filter(|_| is_candidate).cloned();
            if let Some(state) = &mut state {
                command.iter().for_each(|event| Rules::apply(state, event));
            }
            if is_candidate {
                found.extend(self.describe(command, before.as_ref().zip(state.as_ref())));
            }
            if found.len() > limit {
                found.pop_front();
            }
        }
        found
    }

    /// The item for a command, if it matches. `states` are those before and after it.
    fn describe(&self, command: &[Event], states: Option<(&State, &State)>) -> Option<v1::Change> {
        let (first, last, current) = (command.first()?, command.last()?, &self.head.state);
        let (mut resources, mut revertible) = (Vec::new(), false);
        let mut name_sources = vec![current];
        if let Some((before, after)) = states {
            name_sources = vec![before, after, current];
            for tenant in command.iter().map(tenant_of).collect::<BTreeSet<_>>() {
                let mut changes = diff_events(before, after, tenant, command);
                // The command's sentence describes these.
                changes.retain(|change| !is_read_only(change));
                // A tenant's creation or deletion also changes its rules, but a revert cannot undo it.
                let exists = |state: &State| state.tenants.contains_key(&tenant);
                revertible |= !tenant.is_nil()
                    && exists(before)
                    && exists(after)
                    && changes.iter().any(is_revertible);
                let states = [after, before, current];
                let names = SettingNames { states: &states, tenant, shows_users: true };
                resources.extend(changes.iter().map(|change| names.display(change)));
            }
        }
        let focus = self.resource.as_ref().and_then(ResourceFilter::subject_id);
        let events = Vec::from_iter(command);
        let sentence = describe_command(&events, &resources, &name_sources, focus.as_deref());
        if !self.matches_words(command, &sentence, &resources, &name_sources) {
            return None;
        }
        let total = resources.len();
        if let Some(filter) = &self.resource {
            resources.retain(|change| filter.matches_change(change));
            if filter.needs_changes() && states.is_some() && resources.is_empty() {
                return None;
            }
        }
        resources.truncate(RESOURCES_MAX);
        let tenant = current.tenants.get(&tenant_of(first));
        let pending = tenant.and_then(|tenant| tenant.pending_change(first.seq));
        Some(v1::Change {
            first_seq: first.seq,
            last_seq: last.seq,
            time: first.time,
            actor: first.actor.clone(),
            reason: first.reason.clone(),
            sentence: Some(sentence),
            omitted: (total - resources.len()) as u32,
            resources,
            revertible,
            confirm_by: pending.map(|change| timestamp(change.confirm_by_ms)),
            tenant_id: first.tenant_id.clone(),
            source: first.source.clone(),
        })
    }

    fn matches_words(
        &self,
        command: &[Event],
        sentence: &v1::Sentence,
        resources: &[ResourceChange],
        name_sources: &[&State],
    ) -> bool {
        let mut words = self.words.clone();
        let Some(first) = command.first().filter(|_| !words.is_empty()) else { return true };
        let actor = sentence.actor.as_ref().map_or("", |actor| &actor.text);
        for text in [&plain_text(sentence), actor, &first.reason] {
            words.remove_found(text);
        }
        for change in resources {
            words.remove_found_in_change(change);
        }
        // An event's own sentence also has the unchanged values of a rule, and the resources that are not settings.
        for event in command {
            if words.is_empty() {
                break;
            }
            let sentence = Names::describe_in(name_sources, event);
            words.remove_found(&plain_text(&sentence));
            for part in sentence.parts.iter().filter(|part| !part.id.is_empty()) {
                let current_name = name_of(&self.head.state, tenant_of(event), &part.id);
                words.remove_found(current_name.as_deref().unwrap_or_default());
            }
        }
        words.is_empty()
    }
}
