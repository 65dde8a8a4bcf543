//! Events as people may see them: only what they may audit, and never a secret.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::cluster::views::WAIT;
use crate::security::auth::Session;
use crate::service::list::Params;
use crate::service::{App, Caller, Output};
use cvlan_core::Rules;
use cvlan_core::access::{Permission, allowed};
use cvlan_core::id::{Checkpoint, MemberId, Seq, TenantId};
use cvlan_core::machine::{Machine, present_ms};
use cvlan_core::presence::transitions;
use cvlan_core::redact::show;
use cvlan_core::rules::{NOUNS, tenant_of};
use cvlan_projections::AuditQuery;
use cvlan_proto::v1::Event;
use cvlan_raft::HistoryError;
use tokio::time::timeout;
use uuid::Uuid;

/// Events looked at for one page: one who may see few of them does not make the controller read the
/// whole log.
pub const SCAN_MAX: usize = 10_000;
/// Asks for everything, presence included.
pub const ALL: &str = "all";
const PRESENCE: &str = "presence";
/// Events read at once.
const BATCH: usize = 512;
/// A page takes no further event beyond this many bytes of them.
const PAGE_BYTES: usize = 4 << 20;

/// What of the log is asked for.
#[derive(Clone, Debug)]
pub struct EventQuery {
    /// First event.
    pub from: Seq,
    /// Last event.
    pub to: Seq,
    /// Events on the page.
    pub limit: usize,
    /// Only events about this noun; empty = all but presence, which would drown them; [`ALL`] =
    /// all.
    pub noun: String,
    /// Only events about this thing.
    pub id: Option<Uuid>,
}

/// A page, oldest first.
#[derive(Debug, Default)]
pub struct EventPage {
    /// Redacted.
    pub items: Vec<Event>,
    /// Where to go on; 0 = at the end.
    pub next: u64,
    /// The first event that a filtered page knows of; 1 = all.
    pub complete_from: u64,
}

impl EventQuery {
    /// From a request's parameters.
    pub fn read(params: &Params) -> Result<Self, Problem> {
        let noun = params.get("noun").unwrap_or_default().to_owned();
        if !noun.is_empty() && noun != ALL && !NOUNS.contains(&noun.as_str()) {
            return Err(Problem::invalid(
                "query_invalid",
                format!("noun is one of {}, {ALL}", NOUNS.join(", ")),
            ));
        }
        let id = params.get("id").map(|id| {
            let number = || id.parse().map(MemberId::uuid);
            let wrong = |_| {
                Problem::invalid(
                    "query_invalid",
                    format!("id = {id:?} is no UUID and no member's number"),
                )
            };
            Uuid::parse_str(id).or_else(|_| number()).map_err(wrong)
        });
        Ok(Self {
            from: Seq(params.number("from", 1)?.max(1)),
            to: Seq(params.number("to", u64::MAX)?),
            limit: params.limit()?,
            noun,
            id: id.transpose()?,
        })
    }

    /// By the audit view; it has no presence, which is looked for in the log itself.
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

/// May a caller of this home (nil = global) audit this event? It has the permission there; one of a
/// tenant sees that tenant alone.
pub fn visible(home: TenantId, event: &Event) -> bool {
    home.is_nil() || tenant_of(event) == home
}

/// May this session's caller audit still?
pub fn audits(app: &App, session: &Session) -> bool {
    may(app, session, Permission::AuditRead)
}

/// May this session's caller do that still, in its own home? Another role ends a session.
pub fn may(app: &App, session: &Session, permission: Permission) -> bool {
    let (head, home) = (app.log.head(), session.home());
    let present_ms = present_ms(head.time_ms, now_ms());
    app.security.auth.still_good(&head.machine, session, present_ms)
        && allowed(session.principal.role(), home, permission, home)
}

/// A page of what the caller may audit. Those of one home wait for each other: the log's disk is
/// read for each.
pub async fn page(
    app: &App,
    caller: &Caller,
    query: &EventQuery,
) -> Result<Output<EventPage>, Problem> {
    if query.filtered() {
        app.views.reach(app.log.head().checkpoint()).await?;
    }
    let turn = timeout(WAIT, app.quotas.audits.turn(caller.session.home())).await;
    let _turn = turn.map_err(|_| cvlan_projections::Error::Busy)?;
    let head = app.log.head();
    let (mut page, at) = match query.filtered() {
        true => filtered(app, caller, query).await?,
        false => (scanned(app, caller.session.home(), query, head.seq).await?, head.checkpoint()),
    };
    for event in &mut page.items {
        show(event);
    }
    Ok(Output { at, ..Output::read(&head, page) })
}

/// Reads the log from `query.from` on.
pub async fn scanned(
    app: &App,
    home: TenantId,
    query: &EventQuery,
    head: Seq,
) -> Result<EventPage, Problem> {
    let end = query.to.min(head);
    let mut page = EventPage { complete_from: 1, ..EventPage::default() };
    let (mut at, mut looked, mut bytes_left) = (query.from.0, 0, PAGE_BYTES);
    let is_full = |page: &EventPage, left| page.items.len() == query.limit || left == 0;
    while at <= end.0 && !is_full(&page, bytes_left) && looked < SCAN_MAX {
        let read = app.log.history(Seq(at), BATCH.min((end.0 - at + 1) as usize)).await?;
        if read.is_empty() {
            break;
        }
        for (seq, bytes) in read {
            if seq > end || is_full(&page, bytes_left) {
                break;
            }
            at = seq.0 + 1;
            looked += 1;
            let event = Rules::decode(&bytes).map_err(Problem::internal)?;
            if visible(home, &event) && query.wants(&event) {
                page.items.push(event);
                bytes_left = bytes_left.saturating_sub(bytes.len());
            }
        }
    }
    page.next = if at <= end.0 { at } else { 0 };
    Ok(page)
}

/// Asks the audit view which events they are, and reads those. Also says how far the view knows the
/// log.
async fn filtered(
    app: &App,
    caller: &Caller,
    query: &EventQuery,
) -> Result<(EventPage, Checkpoint), Problem> {
    let home = caller.session.home();
    let kept = Seq(app.log.status().history_from);
    let asked = AuditQuery {
        tenant: (!home.is_nil()).then_some(home),
        noun: query.noun.clone(),
        id: query.id,
        actor: None,
        from: query.from.max(kept),
        oldest_first: true,
        limit: query.limit,
    };
    let found = app.views.read(home, move |v| v.audit(&asked)).await?;
    let mut page =
        EventPage { complete_from: found.complete_from.max(kept).0, ..EventPage::default() };
    // To read one from the disk takes as long as to read what follows it.
    let (mut read, mut bytes_left) = (Vec::new(), PAGE_BYTES);
    for seq in found.seqs {
        if seq > query.to {
            return Ok((page, found.checkpoint));
        }
        if read.last().is_none_or(|(last, _)| *last < seq) {
            read = match app.log.history(seq, BATCH).await {
                // Trimmed meanwhile.
                Err(HistoryError::Gone { first }) => {
                    page.complete_from = page.complete_from.max(first.0);
                    continue;
                }
                read => read?,
            };
        }
        let Some((_, bytes)) = read.iter().find(|(at, _)| *at == seq) else { continue };
        let event = Rules::decode(bytes).map_err(Problem::internal)?;
        // The view chose it; the door's own rule has the last word.
        if visible(home, &event) {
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
