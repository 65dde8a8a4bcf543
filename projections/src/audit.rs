//! The `audit` table records which event touched which resource. Event bodies are read from the
//! log. Presence events are left out, because they would swamp the rest.
//!
//! This is the only table that is folded from events. It covers a log range that ends at the view's
//! checkpoint and is backfilled after a rebuild. Responses report where it starts. Rows remain when
//! their events are trimmed from the log, because a cleanup would conflict with the backfill.

use crate::error::Error;
use crate::list::{LIMIT_DEFAULT, LIMIT_MAX};
use crate::sql::{Sql, SqlReader};
use crate::table::{Cell, ColumnType, Table, Tables, Value, int, no_status};
use cvlan_core::Rules;
use cvlan_core::id::{Checkpoint, Seq, TenantId};
use cvlan_core::kind::KeyKind;
use cvlan_core::machine::StateMachine;
use cvlan_core::rules::{Key, effects, kind_of, tenant_of};
use cvlan_proto::v1::{Event, event::Body};
use std::sync::OnceLock;
use uuid::Uuid;

pub(crate) static TABLE: Table = Table {
    name: "audit",
    columns: &[
        ("seq", ColumnType::Int),
        ("tenant", ColumnType::Id),
        ("actor", ColumnType::IdOrNull),
        ("noun", ColumnType::Text),
        // A cluster member's id is its number, encoded in 16 bytes.
        ("id", ColumnType::IdOrNull),
        ("kind", ColumnType::Text),
        ("time_ms", ColumnType::Int),
    ],
    indexes: &[
        ("audit_by_tenant", "(tenant, seq)"),
        ("audit_by_id", "(id, seq) WHERE id IS NOT NULL"),
        ("audit_by_actor", "(actor, seq) WHERE actor IS NOT NULL"),
    ],
    insert_only: true,
    tenant_column: "tenant",
    sorts: &[("seq", "seq")],
    by_cvlan: false,
    status: no_status,
    statements: OnceLock::new(),
};

/// An audit query. The default returns the newest events, unfiltered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// Filters by tenant. Nil selects the cluster's own events.
    pub tenant: Option<TenantId>,
    /// Filters by noun: system, tenant, cvlan, node, token, user, member or api_key. Empty matches
    /// all.
    pub noun: String,
    /// Filters by resource id.
    pub id: Option<Uuid>,
    /// Filters by the acting user, API key, node or token.
    pub actor: Option<Uuid>,
    /// The event to start at. 0 starts at the beginning of the sort order.
    pub from: Seq,
    /// Sorts oldest first instead of newest first.
    pub oldest_first: bool,
    /// Page size, at most [`LIMIT_MAX`]. 0 means [`LIMIT_DEFAULT`].
    pub limit: usize,
}

/// One page of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditPage {
    /// Event sequence numbers, in the requested order.
    pub seqs: Vec<Seq>,
    /// The [`AuditQuery::from`] of the next page, or `None` on the last page.
    pub next: Option<Seq>,
    /// The first event in the audit table. 1 means that the table is complete.
    pub complete_from: Seq,
    /// The checkpoint of the view that the page was read from.
    pub checkpoint: Checkpoint,
}

/// Inserts one event. `about` is the first resource that it touches.
pub(crate) fn insert(
    tables: &mut impl Tables,
    event: &Event,
    about: Option<&Key>,
) -> Result<(), Error> {
    if matches!(event.body, Some(Body::Presence(_))) {
        return Ok(());
    }
    let (noun, kind) = kind_of(event);
    // A new key grants access, and a new file alone does not. The row outlives the event's body.
    let kind = if effects(event).replaces_key { "key_replaced" } else { kind };
    let actor = event.actor.as_ref().and_then(|a| Uuid::parse_str(&a.id).ok());
    let row: [Cell<'_>; 7] = [
        event.seq.into(),
        tenant_of(event).0.into(),
        actor.into(),
        noun.into(),
        about.map(Key::uuid).into(),
        kind.into(),
        Rules::time_ms(event).into(),
    ];
    tables.put(&TABLE, &row)
}

pub(crate) fn page(db: &(impl SqlReader + ?Sized), query: &AuditQuery) -> Result<AuditPage, Error> {
    let limit = if query.limit == 0 { LIMIT_DEFAULT } else { query.limit.min(LIMIT_MAX) };
    let mut seqs = Vec::new();
    db.for_each_row(&statement(query, limit), &mut |row| {
        seqs.push(Seq(row.number()?));
        Ok(true)
    })?;
    let next = if seqs.len() > limit { seqs.pop() } else { None };
    let (checkpoint, complete_from) = crate::meta::read(db)?;
    Ok(AuditPage { seqs, next, complete_from, checkpoint })
}

/// The event that created a resource, and its actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Creation {
    pub id: Uuid,
    pub seq: Seq,
    pub actor: Uuid,
}

const CREATION_SQL: &str = "SELECT seq, actor FROM audit WHERE actor IS NOT NULL AND kind IN ('created', 'admitted') AND id = ";

/// Returns the creation event of each resource, if the audit table reaches back that far.
pub(crate) fn creations(
    db: &(impl SqlReader + ?Sized),
    ids: &[Uuid],
) -> Result<Vec<Creation>, Error> {
    let mut found = Vec::new();
    for id in ids {
        let mut sql = Sql { text: CREATION_SQL.to_owned(), args: Vec::new() };
        sql.arg(Value::Bytes(id.as_bytes().to_vec()));
        sql.push(" ORDER BY seq LIMIT 1");
        db.for_each_row(&sql, &mut |row| {
            let (seq, actor) = (Seq(row.number()?), Uuid::from_bytes(row.epoch()?));
            found.push(Creation { id: *id, seq, actor });
            Ok(false)
        })?;
    }
    Ok(found)
}

/// An event by which an actor created a resource that grants access, or by which it was the last to
/// set a user's password or role, or a device's key. A user's own password change does not
/// supersede a reset: the actor of that reset can log in and make the change. No later event
/// supersedes a link or an edit of an identity provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The resource, the event and the actor.
    pub creation: Creation,
    pub key: Key,
    /// The event's verb.
    pub verb: String,
}

const GRANTS_SQL: &str = "SELECT seq, id, tenant, noun, kind FROM audit WHERE id IS NOT NULL \
    AND (kind IN ('created', 'admitted', 'linked') OR (noun = 'provider' AND kind = 'updated') \
    OR (kind IN ('password_changed', 'role_changed', 'key_replaced') \
    AND NOT EXISTS (SELECT 1 FROM audit later \
    WHERE later.id = audit.id AND later.kind = audit.kind AND later.seq > audit.seq \
    AND (later.kind <> 'password_changed' OR later.actor IS NULL OR later.actor <> later.id)))) AND actor = ";

/// Returns the newest `limit` grants of an actor.
pub(crate) fn grants(
    db: &(impl SqlReader + ?Sized),
    actor: Uuid,
    limit: usize,
) -> Result<Vec<Grant>, Error> {
    let mut sql = Sql { text: GRANTS_SQL.to_owned(), args: Vec::new() };
    sql.arg(Value::Bytes(actor.as_bytes().to_vec()));
    let kinds = KeyKind::ALL.iter().filter(|kind| kind.grants_access());
    let nouns: Vec<_> = kinds.map(|kind| format!("'{}'", kind.code())).collect();
    sql.push(&format!(" AND noun IN ({}) ORDER BY seq DESC LIMIT ", nouns.join(", ")));
    sql.arg(Value::Int(int(limit as u64)));
    let mut found = Vec::new();
    db.for_each_row(&sql, &mut |row| {
        let (seq, id) = (Seq(row.number()?), Uuid::from_bytes(row.epoch()?));
        let tenant = TenantId(Uuid::from_bytes(row.epoch()?));
        let creation = Creation { id, seq, actor };
        let key = KeyKind::parse(&row.text()?).and_then(|kind| kind.key(tenant, id));
        let verb = row.text()?;
        found.extend(key.map(|key| Grant { creation, key, verb }));
        Ok(true)
    })?;
    Ok(found)
}

/// The time in which a user logged in with a password that another user had set. As for a [`Grant`], the user's own
/// change does not end it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPassword {
    pub user: Uuid,
    /// From the reset to the next reset or link.
    pub seqs: std::ops::Range<Seq>,
}

const KNOWN_PASSWORDS_SQL: &str = "SELECT id, seq, COALESCE((SELECT MIN(later.seq) FROM audit later \
    WHERE later.id = audit.id AND later.seq > audit.seq AND later.kind IN ('password_changed', 'linked') \
    AND (later.kind = 'linked' OR later.actor IS NULL OR later.actor <> later.id)), 0) FROM audit \
    WHERE noun = 'user' AND kind = 'password_changed' AND id <> actor AND actor = ";

/// Returns the newest `limit` passwords that an actor has set for other users.
pub(crate) fn known_passwords(
    db: &(impl SqlReader + ?Sized),
    actor: Uuid,
    limit: usize,
) -> Result<Vec<KnownPassword>, Error> {
    let mut sql = Sql { text: KNOWN_PASSWORDS_SQL.to_owned(), args: Vec::new() };
    sql.arg(Value::Bytes(actor.as_bytes().to_vec()));
    sql.push(" ORDER BY seq DESC LIMIT ");
    sql.arg(Value::Int(int(limit as u64)));
    let mut found = Vec::new();
    db.for_each_row(&sql, &mut |row| {
        let user = Uuid::from_bytes(row.epoch()?);
        let start = Seq(row.number()?);
        let end = Seq(Some(row.number()?).filter(|it| *it > 0).unwrap_or(u64::MAX));
        found.push(KnownPassword { user, seqs: start..end });
        Ok(true)
    })?;
    Ok(found)
}

/// Maximum number of a resource's updates that are searched for its name.
const NAME_EVENTS_MAX: usize = 64;

/// The events that may hold the last name of a resource before an event: its newest updates, then its creation.
/// The creation is omitted if the updates reach the limit, because an older one may have changed the name.
pub(crate) fn name_events(
    db: &(impl SqlReader + ?Sized),
    id: Uuid,
    before: Seq,
) -> Result<Vec<Seq>, Error> {
    let mut found = Vec::new();
    for kind in ["updated", "created", "admitted"] {
        let mut sql =
            Sql { text: "SELECT seq FROM audit WHERE id = ".to_owned(), args: Vec::new() };
        sql.arg(Value::Bytes(id.as_bytes().to_vec()));
        sql.push(" AND seq < ");
        sql.arg(Value::Int(int(before.0)));
        sql.push(&format!(" AND kind = '{kind}' ORDER BY seq DESC LIMIT {NAME_EVENTS_MAX}"));
        db.for_each_row(&sql, &mut |row| {
            found.push(Seq(row.number()?));
            Ok(true)
        })?;
        if found.len() >= NAME_EVENTS_MAX {
            break;
        }
    }
    Ok(found)
}

pub(crate) fn statement(query: &AuditQuery, limit: usize) -> Sql {
    let mut sql = Sql { text: "SELECT seq FROM audit WHERE seq ".to_owned(), args: Vec::new() };
    sql.push(if query.oldest_first { ">= " } else { "<= " });
    let from = if query.from.0 == 0 && !query.oldest_first { u64::MAX } else { query.from.0 };
    sql.arg(Value::Int(int(from)));
    if let Some(tenant) = query.tenant {
        sql.push(" AND tenant = ");
        sql.arg(Value::Bytes(tenant.0.as_bytes().to_vec()));
    }
    if !query.noun.is_empty() {
        sql.push(" AND noun = ");
        sql.arg(Value::Text(query.noun.clone()));
    }
    for (column, id) in [("id", query.id), ("actor", query.actor)] {
        if let Some(id) = id {
            sql.push(&format!(" AND {column} = "));
            sql.arg(Value::Bytes(id.as_bytes().to_vec()));
        }
    }
    sql.push(if query.oldest_first { " ORDER BY seq LIMIT " } else { " ORDER BY seq DESC LIMIT " });
    sql.arg(Value::Int(int(limit as u64 + 1)));
    sql
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::postgres::testing::all_backends;
    use crate::testing::{Lists, World};

    #[test]
    fn every_query_shape_prepares() {
        let mut db = rusqlite::Connection::open_in_memory().unwrap();
        crate::sqlite::create(&mut db).unwrap();
        shapes().iter().for_each(|sql| crate::list::tests::prepares(&db, sql));
    }

    #[test]
    fn the_creation_is_no_source_of_a_name_if_updates_were_left_out() {
        let db = rusqlite::Connection::open_in_memory().unwrap();
        db.execute("CREATE TABLE audit (seq INTEGER, id BLOB, kind TEXT)", []).unwrap();
        for seq in 1..=100_i64 {
            let kind = if seq == 1 { "created" } else { "updated" };
            db.execute("INSERT INTO audit VALUES (?1, zeroblob(16), ?2)", (seq, kind)).unwrap();
        }
        let found = |before| name_events(&db, Uuid::nil(), Seq(before)).unwrap();
        assert_eq!(found(4), [Seq(3), Seq(2), Seq(1)]);
        assert_eq!(found(101).len(), NAME_EVENTS_MAX);
        assert!(!found(101).contains(&Seq(1)));
    }

    /// Returns every possible audit query shape.
    pub(crate) fn shapes() -> Vec<String> {
        let shape = |bits: u32| {
            let some = |bit: u32| (bits & bit != 0).then_some(Uuid::nil());
            let query = AuditQuery {
                tenant: some(1).map(TenantId),
                noun: if bits & 2 != 0 { "node".into() } else { String::new() },
                id: some(4),
                actor: some(8),
                oldest_first: bits & 16 != 0,
                ..AuditQuery::default()
            };
            statement(&query, 9).text
        };
        (0..32).map(shape).collect()
    }

    fn audited(event: &Event) -> bool {
        !matches!(event.body, Some(Body::Presence(_)))
    }

    #[test]
    fn pages_match_the_log_in_soak() {
        let world = World::new(22, 600);
        assert!(!world.events.iter().all(audited));
        let dir = tempfile::tempdir().unwrap();
        for views in all_backends(&world, dir.path()) {
            pages(&world, &*views);
        }
    }

    fn pages(world: &World, views: &dyn Lists) {
        let tenant = *world.state.tenants.keys().next().unwrap();
        let node = *world.state.tenants.values().find_map(|t| t.nodes.keys().next()).unwrap();
        let by = |e: &Event| e.actor.as_ref().and_then(|a| Uuid::parse_str(&a.id).ok());
        let token = world.events.iter().find_map(by).unwrap();

        type Fits = Box<dyn Fn(&Event) -> bool>;
        let cases: [(AuditQuery, Fits); 6] = [
            (AuditQuery::default(), Box::new(audited)),
            (
                AuditQuery { tenant: Some(tenant), ..AuditQuery::default() },
                Box::new(move |e| audited(e) && tenant_of(e) == tenant),
            ),
            (
                AuditQuery { tenant: Some(TenantId::default()), ..AuditQuery::default() },
                Box::new(|e| e.tenant_id.is_empty()),
            ),
            (
                AuditQuery { noun: "node".into(), ..AuditQuery::default() },
                Box::new(|e| matches!(e.body, Some(Body::Node(_)))),
            ),
            (
                AuditQuery { id: Some(node.0), ..AuditQuery::default() },
                Box::new(move |e| Rules::touched(e).first().map(Key::uuid) == Some(node.0)),
            ),
            (
                AuditQuery { actor: Some(token), ..AuditQuery::default() },
                Box::new(move |e| by(e) == Some(token)),
            ),
        ];
        let made = |e: &&Event| ["created", "admitted"].contains(&kind_of(e).1) && by(e).is_some();
        let made = world.events.iter().filter(made).filter_map(|e| {
            let id = Rules::touched(e).first()?.uuid();
            Some(Creation { id, seq: Seq(e.seq), actor: by(e)? })
        });
        let made: Vec<_> = made.collect();
        let ids: Vec<_> = made.iter().map(|creation| creation.id).chain([Uuid::max()]).collect();
        assert!(!made.is_empty());
        assert_eq!(views.read(|db| creations(db, &ids)).unwrap(), made);
        for (query, fits) in cases {
            for oldest_first in [true, false] {
                for limit in [1, 7, 1000] {
                    let mut wanted: Vec<_> =
                        world.events.iter().filter(|e| fits(e)).map(|e| Seq(e.seq)).collect();
                    if !oldest_first {
                        wanted.reverse();
                    }
                    let (mut found, mut query) =
                        (Vec::new(), AuditQuery { oldest_first, limit, ..query.clone() });
                    loop {
                        let page = views.audit(&query).unwrap();
                        assert!(page.seqs.len() <= limit);
                        assert_eq!(page.complete_from, Seq(1));
                        found.extend(page.seqs);
                        let Some(next) = page.next else { break };
                        query.from = next;
                    }
                    assert_eq!(found, wanted, "{query:?}");
                }
            }
        }
    }

    #[test]
    fn every_kind_of_event_has_a_noun_and_a_verb() {
        let world = World::new(31, 800);
        let kinds: std::collections::BTreeSet<_> = world.events.iter().map(kind_of).collect();
        assert!(kinds.len() >= 17, "{kinds:?}");
        assert!(kinds.contains(&("member", "joined")), "{kinds:?}");
        assert!(kinds.iter().all(|(noun, verb)| !noun.is_empty() && !verb.is_empty()), "{kinds:?}");
        let subjectless = world.events.iter().filter(|e| Rules::touched(e).is_empty());
        assert!(
            subjectless
                .into_iter()
                .all(|e| matches!(e.body, Some(Body::System(_) | Body::Presence(_))))
        );
    }
}
