//! Serves events to users: only those that the caller may audit, with secrets redacted.

use cvlan_core::Rules;
use cvlan_core::auth::access::Permission;
use cvlan_core::id::{Checkpoint, MemberId, Seq, TenantId};
use cvlan_core::machine::{StateMachine, present_ms};
use cvlan_core::presence::transitions;
use cvlan_core::redact::prepare_for_output;
use cvlan_core::rules::{NOUNS, tenant_of};
use cvlan_projections::AuditQuery;
use cvlan_proto::v1::Event;
use cvlan_raft::HistoryError;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::cluster::views::WAIT_TIMEOUT;
use cvlan_runtime::security::auth::Session;
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::{App, Caller, Output};
use tokio::time::timeout;
use uuid::Uuid;

/// Maximum number of events scanned per page, so that a caller who may see few cannot force a scan
/// of the whole log.
pub const SCAN_MAX: usize = 10_000;
/// Selects all events, including presence.
pub const ALL: &str = "all";
const PRESENCE: &str = "presence";
/// Number of events per read.
const BATCH: usize = 512;
/// A page ends once its events exceed this many bytes.
const PAGE_BYTES: usize = 4 << 20;

/// Selects events from the log.
#[derive(Clone, Debug)]
pub struct EventQuery {
    /// First event.
    pub from: Seq,
    /// Last event.
    pub to: Seq,
    /// Maximum number of events on the page.
    pub limit: usize,
    /// Only events about this noun. Empty selects all but presence, which would drown out the rest;
    /// [`ALL`] selects all.
    pub noun: String,
    /// Only events about this resource.
    pub id: Option<Uuid>,
}

/// A page of events, oldest first.
#[derive(Debug, Default)]
pub struct EventPage {
    /// Redacted.
    pub items: Vec<Event>,
    /// Sequence number of the next page; 0 = no more.
    pub next: u64,
    /// The oldest event that a filtered query covers; 1 = the whole log.
    pub complete_from: u64,
}

impl EventQuery {
    /// Parses a request's query parameters.
    pub fn read(params: &Params) -> Result<Self, Problem> {
        let noun = params.get("noun").unwrap_or_default().to_owned();
        if !noun.is_empty() && noun != ALL && !NOUNS.contains(&noun.as_str()) {
            return Err(Problem::invalid(
                "query_invalid",
                format!("noun must be one of {}, {ALL}", NOUNS.join(", ")),
            ));
        }
        let id = params.get("id").map(|id| {
            let number = || id.parse().map(MemberId::uuid);
            let invalid = |_| {
                Problem::invalid(
                    "query_invalid",
                    format!("id = {id:?} is neither a UUID nor a cluster member id"),
                )
            };
            Uuid::parse_str(id).or_else(|_| number()).map_err(invalid)
        });
        Ok(Self {
            from: Seq(params.number("from", 1)?.max(1)),
            to: Seq(params.number("to", u64::MAX)?),
            limit: params.limit()?,
            noun,
            id: id.transpose()?,
        })
    }

    /// Returns true if the audit view serves this query. Presence is not in the view and is scanned
    /// from the log.
    fn filtered(&self) -> bool {
        self.id.is_some() || !["", PRESENCE, ALL].contains(&self.noun.as_str())
    }

    fn wants(&self, event: &Event) -> bool {
        let presence = transitions(event).is_some();
        match self.noun.as_str() {
            PRESENCE => presence,
            ALL => true,
            _ => !presence,
        }
    }
}

/// Returns true if a caller of this tenant (nil = global) may see the event. The audit permission
/// was already checked.
pub fn is_visible(tenant: TenantId, event: &Event) -> bool {
    tenant.is_nil() || tenant_of(event) == tenant
}

/// Returns true if the session may still read the audit log.
pub fn may_audit(app: &App, session: &Session) -> bool {
    has_permission(app, session, Permission::AuditRead)
}

/// Returns true if the session still has the permission in its own tenant. A role change ends a
/// session.
pub fn has_permission(app: &App, session: &Session, permission: Permission) -> bool {
    let (head, tenant) = (app.log.head(), session.tenant());
    let present_ms = present_ms(head.time_ms, now_ms());
    app.security.auth.is_still_valid(&head.state, session, present_ms)
        && session.principal.has_permission(permission, tenant)
}

/// Returns a page of the events that the caller may audit. Requests of one tenant are serialised,
/// because each reads the log from disk.
pub async fn page(
    app: &App,
    caller: &Caller,
    query: &EventQuery,
) -> Result<Output<EventPage>, Problem> {
    if query.filtered() {
        app.views.wait_for(app.log.head().checkpoint()).await?;
    }
    let permit = timeout(WAIT_TIMEOUT, app.quotas.audits.acquire(caller.session.tenant())).await;
    let _permit = permit.map_err(|_| cvlan_projections::Error::Busy)?;
    let head = app.log.head();
    let (mut page, at) = match query.filtered() {
        true => filtered(app, caller, query).await?,
        false => {
            (scan_log(app, caller.session.tenant(), query, head.seq).await?, head.checkpoint())
        }
    };
    for event in &mut page.items {
        prepare_for_output(event);
    }
    Ok(Output { at, ..Output::read(&head, page) })
}

/// Scans the log from `query.from`.
pub async fn scan_log(
    app: &App,
    tenant: TenantId,
    query: &EventQuery,
    head: Seq,
) -> Result<EventPage, Problem> {
    let end = query.to.min(head);
    let mut page = EventPage { complete_from: 1, ..EventPage::default() };
    let (mut at, mut scanned_count, mut bytes_left) = (query.from.0, 0, PAGE_BYTES);
    let is_full = |page: &EventPage, left| page.items.len() == query.limit || left == 0;
    while at <= end.0 && !is_full(&page, bytes_left) && scanned_count < SCAN_MAX {
        let read = app.log.history(Seq(at), BATCH.min((end.0 - at + 1) as usize)).await?;
        if read.is_empty() {
            break;
        }
        for (seq, bytes) in read {
            if seq > end || is_full(&page, bytes_left) {
                break;
            }
            at = seq.0 + 1;
            scanned_count += 1;
            let event = Rules::decode(&bytes).map_err(Problem::internal)?;
            if is_visible(tenant, &event) && query.wants(&event) {
                page.items.push(event);
                bytes_left = bytes_left.saturating_sub(bytes.len());
            }
        }
    }
    page.next = if at <= end.0 { at } else { 0 };
    Ok(page)
}

/// Finds matching events in the audit view and reads them from the log. Also returns the view's
/// checkpoint.
async fn filtered(
    app: &App,
    caller: &Caller,
    query: &EventQuery,
) -> Result<(EventPage, Checkpoint), Problem> {
    let tenant = caller.session.tenant();
    let retained_from = Seq(app.log.status().history_from);
    let audit_query = AuditQuery {
        tenant: (!tenant.is_nil()).then_some(tenant),
        noun: query.noun.clone(),
        id: query.id,
        actor: None,
        from: query.from.max(retained_from),
        oldest_first: true,
        limit: query.limit,
    };
    let found = app.views.read(tenant, move |v| v.audit(&audit_query)).await?;
    let mut page = EventPage {
        complete_from: found.complete_from.max(retained_from).0,
        ..EventPage::default()
    };
    // Reading a batch from disk costs about the same as reading one event.
    let (mut read, mut bytes_left) = (Vec::new(), PAGE_BYTES);
    for seq in found.seqs {
        if seq > query.to {
            return Ok((page, found.checkpoint));
        }
        if read.last().is_none_or(|(last, _)| *last < seq) {
            read = match app.log.history(seq, BATCH).await {
                // Trimmed meanwhile.
                Err(HistoryError::Trimmed { first }) => {
                    page.complete_from = page.complete_from.max(first.0);
                    continue;
                }
                read => read?,
            };
        }
        let Some((_, bytes)) = read.iter().find(|(at, _)| *at == seq) else { continue };
        let event = Rules::decode(bytes).map_err(Problem::internal)?;
        // The view selected the event, but this access check is authoritative.
        if is_visible(tenant, &event) {
            page.items.push(event);
            bytes_left = bytes_left.saturating_sub(bytes.len());
        }
        if bytes_left == 0 {
            page.next = if seq < query.to { seq.0 + 1 } else { 0 };
            return Ok((page, found.checkpoint));
        }
    }
    page.next = found.next.filter(|n| *n <= query.to).map_or(0, |n| n.0);
    Ok((page, found.checkpoint))
}
