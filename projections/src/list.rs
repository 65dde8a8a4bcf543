//! List queries: one filtered and sorted page of a tenant's table, with a cursor for the next page.
//!
//! Pagination is by key, never by offset. A cursor holds the last row's sort value and id, so
//! inserts and deletes between pages neither repeat nor hide other rows.

use crate::error::Error;
use crate::sql::{Sql, SqlReader};
use crate::table::{Reader, Table, Value, int};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
use cvlan_core::id::{Checkpoint, CvlanId, TenantId, TokenId, UserId};
use uuid::Uuid;

/// Default page size.
pub const LIMIT_DEFAULT: usize = 100;
/// Maximum page size.
pub const LIMIT_MAX: usize = 1000;
/// Maximum length of the search text in bytes.
pub const SEARCH_MAX: usize = 256;

/// A list query. The default returns the first page, unfiltered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Filters by CVLAN (nodes, tokens).
    pub cvlan: Option<CvlanId>,
    /// Filters by owner (nodes).
    pub owner: Option<UserId>,
    /// Filters by the token that admitted the current machine (nodes).
    pub token: Option<TokenId>,
    /// Filters by status (nodes: as `Node.status`; tokens: active, expired, used_up, cvlan_deleted;
    /// API keys: active, expired). Empty matches all.
    pub status: String,
    /// Matches a case-insensitive substring of the name, host name, address or note, or an id
    /// prefix. Empty matches all.
    pub q: String,
    /// One of the table's sort keys, prefixed with `-` for descending order. Empty selects the
    /// first key.
    pub sort: String,
    /// Page size, at most [`LIMIT_MAX`]. 0 means [`LIMIT_DEFAULT`].
    pub limit: usize,
    /// The previous page's [`Page::next_cursor`]. Empty starts from the beginning.
    pub cursor: String,
    /// Event time at which the expiry of tokens and API keys is evaluated, in Unix milliseconds.
    pub now_ms: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// Number of rows on all pages.
    pub total: u64,
    /// The [`Query::cursor`] of the next page. Empty on the last page.
    pub next_cursor: String,
    /// The checkpoint of the view that the page was read from.
    pub checkpoint: Checkpoint,
}

/// The SQL that [`statements`] built for a query.
pub(crate) struct Statements {
    pub(crate) count: Sql,
    pub(crate) page: Sql,
    pub(crate) sort: String,
    pub(crate) limit: usize,
}

/// Returns one page of `table` for a tenant. `None` selects all tenants, for callers that may list
/// them all.
pub(crate) fn page<T>(
    db: &(impl SqlReader + ?Sized),
    table: &Table,
    tenant: Option<TenantId>,
    query: &Query,
    read: fn(&mut Reader<'_>, u64) -> Result<T, Error>,
) -> Result<Page<T>, Error> {
    let built = statements(table, tenant, query)?;
    let (mut total, mut items, mut next_cursor) = (0, Vec::new(), String::new());
    db.for_each_row(&built.count, &mut |row| {
        total = row.number()?;
        Ok(false)
    })?;
    let mut last = None;
    db.for_each_row(&built.page, &mut |row| {
        if items.len() == built.limit {
            next_cursor = last.take().unwrap_or_default();
            return Ok(false);
        }
        items.push(read(row, query.now_ms)?);
        if items.len() == built.limit {
            last = Some(encode_cursor(&built.sort, row)?);
        }
        Ok(true)
    })?;
    let (checkpoint, _) = crate::meta::read(db)?;
    Ok(Page { items, total, next_cursor, checkpoint })
}

/// Builds the count and page statements.
pub(crate) fn statements(
    table: &Table,
    tenant: Option<TenantId>,
    query: &Query,
) -> Result<Statements, Error> {
    let (sort, column, descending) = sort_of(table, &query.sort)?;
    let limit = if query.limit == 0 { LIMIT_DEFAULT } else { query.limit.min(LIMIT_MAX) };
    let mut filter = Sql::default();
    filters(&mut filter, table, tenant, query)?;

    let mut count = Sql { text: format!("SELECT COUNT(*) FROM {}", table.name), args: Vec::new() };
    count.push(&filter.text);
    count.args.clone_from(&filter.args);

    // The sort value and the id come last, for the cursor.
    let text = format!("SELECT {}, {column}, {} FROM {}", table.listed(), table.key(), table.name);
    let mut page = Sql { text, args: filter.args };
    page.push(&filter.text);
    if !query.cursor.is_empty() {
        let (value, id) = decode_cursor(&query.cursor, &sort)?;
        page.push(&format!(" AND ({column}, id) {} (", if descending { "<" } else { ">" }));
        page.arg(value);
        page.push(", ");
        page.arg(Value::Bytes(id));
        page.push(")");
    }
    let direction = if descending { " DESC" } else { "" };
    page.push(&format!(" ORDER BY {column}{direction}, id{direction} LIMIT "));
    page.arg(Value::Int(int(limit as u64 + 1)));
    Ok(Statements { count, page, sort, limit })
}

/// Returns the sort key as cursors spell it, its column, and whether the order is descending.
pub(crate) fn sort_of(
    table: &Table,
    requested: &str,
) -> Result<(String, &'static str, bool), Error> {
    let name = requested.strip_prefix('-').unwrap_or(requested);
    let found = table.sorts.iter().find(|(known, _)| name.is_empty() || *known == name);
    let unknown = || {
        let known = table.sorts.iter().map(|(known, _)| *known).collect::<Vec<_>>().join(", ");
        Error::Sort { sort: requested.to_owned(), known }
    };
    let (known, column) = found.ok_or_else(unknown)?;
    let descending = requested.starts_with('-');
    Ok((format!("{}{known}", if descending { "-" } else { "" }), column, descending))
}

fn filters(
    sql: &mut Sql,
    table: &Table,
    tenant: Option<TenantId>,
    query: &Query,
) -> Result<(), Error> {
    sql.push(" WHERE 1 = 1");
    if let Some(tenant) = tenant {
        sql.push(&format!(" AND {} = ", table.tenant_column));
        sql.arg(Value::Bytes(tenant.0.as_bytes().to_vec()));
    }
    if let Some(cvlan) = query.cvlan {
        if !table.by_cvlan {
            return Err(Error::Filter { filter: "cvlan", value: cvlan.to_string() });
        }
        sql.push(" AND cvlan = ");
        sql.arg(Value::Bytes(cvlan.0.as_bytes().to_vec()));
    }
    let ids = [("owner", query.owner.map(|id| id.0)), ("token", query.token.map(|id| id.0))];
    for (column, id) in ids {
        let Some(id) = id else { continue };
        if table.columns.iter().all(|(name, _)| *name != column) {
            return Err(Error::Filter { filter: column, value: id.to_string() });
        }
        sql.push(&format!(" AND {column} = "));
        sql.arg(Value::Bytes(id.as_bytes().to_vec()));
    }
    if !query.status.is_empty() {
        let unknown = || Error::Filter { filter: "status", value: query.status.clone() };
        let condition = (table.status)(&query.status).ok_or_else(unknown)?;
        sql.push(" AND ");
        for (i, part) in condition.split("{now}").enumerate() {
            if i > 0 {
                sql.arg(Value::Int(int(query.now_ms)));
            }
            sql.push(part);
        }
    }
    if query.q.len() > SEARCH_MAX {
        return Err(Error::Search(SEARCH_MAX));
    }
    if !query.q.is_empty() {
        search(sql, &query.q);
    }
    Ok(())
}

fn search(sql: &mut Sql, q: &str) {
    let q = q.to_lowercase();
    let mut pattern = String::from("%");
    for c in q.chars() {
        if matches!(c, '%' | '_' | '\\') {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    pattern.push('%');
    sql.push(" AND (search LIKE ");
    sql.arg(Value::Text(pattern));
    sql.push(" ESCAPE '\\'");
    if let Some((low, high)) = id_range(&q) {
        sql.push(" OR id BETWEEN ");
        sql.arg(Value::Bytes(low.to_vec()));
        sql.push(" AND ");
        sql.arg(Value::Bytes(high.to_vec()));
    }
    sql.push(")");
}

/// Returns the first and last id with this prefix, or `None` if the text is not a valid id prefix.
pub(crate) fn id_range(text: &str) -> Option<([u8; 16], [u8; 16])> {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let id = digits.len() <= 32 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    let parse =
        |fill: &str| Uuid::parse_str(&format!("{digits}{}", fill.repeat(32 - digits.len()))).ok();
    match id && !digits.is_empty() {
        true => Some((parse("0")?.into_bytes(), parse("f")?.into_bytes())),
        false => None,
    }
}

/// Encodes base64url(sort \n id \n value type and value). The row must have been read up to its
/// sort value.
pub(crate) fn encode_cursor(sort: &str, row: &mut Reader<'_>) -> Result<String, Error> {
    let value = match row.value()? {
        Value::Int(n) => format!("i{n}"),
        Value::Text(text) => format!("t{text}"),
        Value::Null | Value::Bytes(_) => return Err(Error::Column("no sort value")),
    };
    let id = row.id()?;
    Ok(BASE64URL.encode(format!("{sort}\n{id}\n{value}")))
}

pub(crate) fn decode_cursor(cursor: &str, sort: &str) -> Result<(Value, Vec<u8>), Error> {
    let read = || {
        let text = String::from_utf8(BASE64URL.decode(cursor).ok()?).ok()?;
        let mut parts = text.splitn(3, '\n');
        let (of, id, value) = (parts.next()?, parts.next()?, parts.next()?);
        let value = match value.split_at_checked(1)? {
            ("i", n) => Value::Int(n.parse().ok()?),
            ("t", text) => Value::Text(text.to_owned()),
            _ => return None,
        };
        (of == sort).then_some((value, Uuid::parse_str(id).ok()?.as_bytes().to_vec()))
    };
    read().ok_or(Error::Cursor)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::nouns::{TABLES, api_key, cvlan, node, tenant, token, user};
    use crate::postgres::testing::all_backends;
    use crate::testing::{InMemory, Lists, World, all};
    use rusqlite::Connection;
    use std::collections::BTreeSet;

    /// Asserts that the statement prepares, and that its `$n` first appear in ascending order.
    pub(crate) fn prepares(db: &Connection, sql: &str) {
        let statement = db.prepare(sql).unwrap_or_else(|e| panic!("{sql}: {e}"));
        for i in 1..=statement.parameter_count() {
            assert_eq!(statement.parameter_name(i), Some(format!("${i}").as_str()), "{sql}");
        }
    }

    fn plan(db: &Connection, sql: &str) -> String {
        let mut statement = db.prepare(&format!("EXPLAIN QUERY PLAN {sql}")).unwrap();
        let steps: Vec<String> =
            statement.raw_query().mapped(|row| row.get(3)).map(Result::unwrap).collect();
        steps.join("; ")
    }

    #[test]
    fn every_shape_of_every_list_prepares() {
        let mut db = Connection::open_in_memory().unwrap();
        crate::sqlite::create(&mut db).unwrap();
        shapes().iter().for_each(|sql| prepares(&db, sql));
    }

    /// Returns every possible list query shape.
    pub(crate) fn shapes() -> BTreeSet<String> {
        let mut shapes = BTreeSet::new();
        for table in TABLES.iter().filter(|table| table.name != "audit") {
            let statuses = ["", "active", "disabled", "expired", "used_up", "cvlan_deleted"];
            let sorts =
                table.sorts.iter().flat_map(|(sort, _)| [(*sort).to_owned(), format!("-{sort}")]);
            for sort in sorts {
                for (tenant, cvlan, status, q, cursor) in shapes_of(table, &statuses) {
                    let id = Uuid::from_u128(7);
                    let cursor = if cursor {
                        BASE64URL.encode(format!("{sort}\n{id}\ntx"))
                    } else {
                        String::new()
                    };
                    let query =
                        Query { cvlan, status, q, sort: sort.clone(), cursor, ..Query::default() };
                    let built = statements(table, tenant, &query).unwrap();
                    shapes.extend([built.count.text, built.page.text]);
                }
            }
        }
        assert!(shapes.len() > 500, "{}", shapes.len());
        shapes
    }

    type Shape = (Option<TenantId>, Option<CvlanId>, String, String, bool);

    fn shapes_of(table: &Table, statuses: &[&str]) -> Vec<Shape> {
        let known = |s: &&&str| s.is_empty() || (table.status)(s).is_some();
        let mut shapes = Vec::new();
        for tenant in [None, Some(TenantId::default())] {
            for cvlan in [None, Some(CvlanId::default())]
                .into_iter()
                .filter(|c| c.is_none() || table.by_cvlan)
            {
                for status in statuses.iter().filter(known) {
                    for q in ["", "web", "ab12"] {
                        shapes.extend([false, true].map(|cursor| {
                            (tenant, cvlan, (*status).to_owned(), q.to_owned(), cursor)
                        }));
                    }
                }
            }
        }
        shapes
    }

    #[test]
    fn common_lists_use_an_index() {
        let mut db = Connection::open_in_memory().unwrap();
        crate::sqlite::create(&mut db).unwrap();
        let tenant = Some(TenantId::default());
        let in_cvlan = Some(CvlanId::default());
        for (table, tenant, cvlan) in [
            (&tenant::TABLE, None, None),
            (&cvlan::TABLE, tenant, None),
            (&node::TABLE, tenant, None),
            (&node::TABLE, tenant, in_cvlan),
            (&token::TABLE, tenant, None),
            (&user::TABLE, tenant, None),
            (&api_key::TABLE, tenant, None),
        ] {
            for cursor in ["", "x"] {
                let sort = table.sorts[0].0;
                let cursor = if cursor.is_empty() {
                    String::new()
                } else {
                    BASE64URL.encode(format!("{sort}\n{}\ntx", Uuid::nil()))
                };
                let built = statements(table, tenant, &Query { cvlan, cursor, ..Query::default() })
                    .unwrap();
                let plan = plan(&db, &built.page.text);
                assert!(
                    plan.contains("USING INDEX") && !plan.contains("B-TREE"),
                    "{}: {plan}",
                    built.page.text
                );
            }
        }
    }

    /// Runs the same check against each database backend, and against the lists in memory.
    fn for_each_backend(check: impl Fn(World, &dyn Lists)) {
        let dir = tempfile::tempdir().unwrap();
        let world = World::new(11, 1500);
        for views in all_backends(&world, dir.path()) {
            check(world.clone(), &*views);
        }
        let in_memory = InMemory(world.state.clone().into());
        check(world, &in_memory);
    }

    #[test]
    fn pages_cover_every_row_once_in_order_in_soak() {
        for_each_backend(check_pages_cover_every_row_once_in_order);
    }

    fn check_pages_cover_every_row_once_in_order(world: World, views: &dyn Lists) {
        let (tenant, state) =
            world.state.tenants.iter().max_by_key(|(_, t)| t.nodes.len()).unwrap();
        assert!(state.nodes.len() > 20, "{}", state.nodes.len());
        for (sort, _) in node::TABLE.sorts {
            for descending in [false, true] {
                let sort = format!("{}{sort}", if descending { "-" } else { "" });
                let query = Query { sort: sort.clone(), ..Query::default() };
                let whole = all(LIMIT_MAX, &query, |q| views.nodes(*tenant, q).unwrap());
                let ids: BTreeSet<_> = whole.iter().map(|n| n.id.clone()).collect();
                assert_eq!(ids, state.nodes.keys().map(ToString::to_string).collect());
                for limit in [1, 2, 3, 7, whole.len(), whole.len() + 1] {
                    assert_eq!(
                        all(limit, &query, |q| views.nodes(*tenant, q).unwrap()),
                        whole,
                        "{sort} {limit}"
                    );
                }
                let by_name = whole.is_sorted_by(|a, b| {
                    if descending { a.name >= b.name } else { a.name <= b.name }
                });
                assert!(by_name || !sort.ends_with("name"), "{sort}");
            }
        }
    }

    #[test]
    fn deleted_row_does_not_hide_others() {
        for_each_backend(check_deleted_row_does_not_hide_others);
    }

    fn check_deleted_row_does_not_hide_others(mut world: World, views: &dyn Lists) {
        let (tenant, _) = world.state.tenants.iter().max_by_key(|(_, t)| t.nodes.len()).unwrap();
        let tenant = *tenant;
        let whole = all(LIMIT_MAX, &Query::default(), |q| views.nodes(tenant, q).unwrap());
        let page = views.nodes(tenant, &Query { limit: 5, ..Query::default() }).unwrap();
        // Delete the row that the cursor points to.
        let gone = page.items[4].id.parse().unwrap();
        let before = world.events.len();
        let delete = cvlan_core::node::NodeCommand::Delete { tenant, id: gone };
        assert!(world.run(cvlan_core::Command::Node(delete)));
        views.fold(&world.state, &world.events[before..].iter().collect::<Vec<_>>()).unwrap();
        let query = Query { limit: LIMIT_MAX, cursor: page.next_cursor, ..Query::default() };
        assert_eq!(views.nodes(tenant, &query).unwrap().items, whole[5..]);
    }

    #[test]
    fn filters_and_searches_match_the_state_in_soak() {
        for_each_backend(check_filters_and_searches_match_the_state);
    }

    fn check_filters_and_searches_match_the_state(world: World, views: &dyn Lists) {
        for (tenant, state) in &world.state.tenants {
            for status in ["active", "disabled"] {
                let query = Query { status: status.into(), ..Query::default() };
                let found = all(50, &query, |q| views.nodes(*tenant, q).unwrap());
                assert_eq!(
                    found.len(),
                    state.nodes.values().filter(|n| n.status.as_str() == status).count()
                );
            }
            for now_ms in [world.now_ms, world.now_ms + 400_000, u64::MAX] {
                for status in ["active", "expired", "used_up", "cvlan_deleted"] {
                    let query = Query { status: status.into(), now_ms, ..Query::default() };
                    let found = all(50, &query, |q| views.tokens(*tenant, q).unwrap());
                    let found: BTreeSet<_> = found.into_iter().map(|t| t.id).collect();
                    let shown = state.tokens.values().map(|t| state.token_proto(t, now_ms));
                    assert_eq!(found, shown.filter(|t| t.status == status).map(|t| t.id).collect());
                }
            }
            for (id, cvlan) in &state.cvlans {
                let query = Query { cvlan: Some(*id), ..Query::default() };
                let found: BTreeSet<_> = all(3, &query, |q| views.nodes(*tenant, q).unwrap())
                    .into_iter()
                    .map(|n| n.id)
                    .collect();
                let here = state.nodes.values().filter(|node| node.cvlan == cvlan.record.id);
                assert_eq!(found, here.map(|node| node.id.to_string()).collect());
            }
            for id in state.tokens.keys() {
                let query = Query { token: Some(*id), ..Query::default() };
                let admitted =
                    |node: &&std::sync::Arc<cvlan_core::node::Node>| node.token() == Some(*id);
                let expected = state.nodes.values().filter(admitted).map(|node| node.id.text());
                let found = all(3, &query, |q| views.nodes(*tenant, q).unwrap());
                let found: BTreeSet<_> = found.into_iter().map(|node| node.id).collect();
                assert_eq!(found, expected.collect());
            }
            for node in state.nodes.values() {
                let id = node.id.to_string();
                for q in [
                    &*node.name,
                    &node.name.to_uppercase(),
                    &id[..8],
                    &id[..13],
                    &id,
                    &node.ipv4.to_string(),
                ] {
                    let query = Query { q: q.to_owned(), ..Query::default() };
                    let found = all(50, &query, |q| views.nodes(*tenant, q).unwrap());
                    assert!(found.iter().any(|n| n.id == id), "{q}");
                    let fits = |n: &cvlan_proto::v1::Node| {
                        let q = q.to_lowercase();
                        n.name.contains(&q)
                            || n.hostname.to_lowercase().contains(&q)
                            || n.id.starts_with(&q)
                            || n.ipv4.contains(&q)
                            || n.ipv6.contains(&q)
                            || n.description.to_lowercase().contains(&q)
                    };
                    assert!(found.iter().all(fits), "{q}");
                }
            }
            for q in ["%", "_", "\\", "'", "no such", "%%' OR 1 = 1 --"] {
                assert_eq!(
                    views.nodes(*tenant, &Query { q: q.into(), ..Query::default() }).unwrap().total,
                    0,
                    "{q}"
                );
            }
        }
    }

    #[test]
    fn tenants_never_see_each_others_rows() {
        for_each_backend(check_tenants_never_see_each_others_rows);
    }

    fn check_tenants_never_see_each_others_rows(world: World, views: &dyn Lists) {
        assert!(world.state.tenants.len() > 2);
        for tenant in world.state.tenants.keys() {
            let own = tenant.to_string();
            let one = |q: &Query| views.tenants(Some(*tenant), q).unwrap();
            assert_eq!(
                all(9, &Query::default(), one).iter().map(|t| &t.id).collect::<Vec<_>>(),
                [&own]
            );
            assert!(
                all(9, &Query::default(), |q| views.cvlans(*tenant, q).unwrap())
                    .iter()
                    .all(|c| c.tenant_id == own)
            );
            assert!(
                all(9, &Query::default(), |q| views.nodes(*tenant, q).unwrap())
                    .iter()
                    .all(|n| n.tenant_id == own)
            );
            assert!(
                all(9, &Query::default(), |q| views.tokens(*tenant, q).unwrap())
                    .iter()
                    .all(|t| t.tenant_id == own)
            );
            assert!(
                all(9, &Query::default(), |q| views.users(*tenant, q).unwrap())
                    .iter()
                    .all(|u| u.tenant_id == own)
            );
            assert!(
                all(9, &Query::default(), |q| views.api_keys(*tenant, q).unwrap())
                    .iter()
                    .all(|k| k.tenant_id == own)
            );
            // Not even by naming another tenant's CVLAN or node.
            for other in world.state.tenants.values().filter(|t| t.record.id != *tenant) {
                for cvlan in other.cvlans.keys() {
                    let query = Query { cvlan: Some(*cvlan), ..Query::default() };
                    assert_eq!(views.nodes(*tenant, &query).unwrap().total, 0);
                    assert_eq!(views.tokens(*tenant, &query).unwrap().total, 0);
                }
                for node in other.nodes.keys() {
                    assert_eq!(
                        views
                            .nodes(*tenant, &Query { q: node.to_string(), ..Query::default() })
                            .unwrap()
                            .total,
                        0
                    );
                }
            }
        }
    }

    #[test]
    fn bad_queries_are_the_callers_fault() {
        for_each_backend(check_bad_queries_are_the_callers_fault);
    }

    fn check_bad_queries_are_the_callers_fault(world: World, views: &dyn Lists) {
        let tenant = *world.state.tenants.keys().next().unwrap();
        let cursor = |text: &str| Query { cursor: text.into(), ..Query::default() };
        let encoded = |text: &str| cursor(&BASE64URL.encode(text));
        let nil = Uuid::nil();
        for (query, code) in [
            (cursor("***"), "cursor_invalid"),
            (cursor("AAAA"), "cursor_invalid"),
            (encoded("name"), "cursor_invalid"),
            (encoded(&format!("name\n{nil}")), "cursor_invalid"),
            (encoded(&format!("name\n{nil}\n")), "cursor_invalid"),
            (encoded(&format!("name\n{nil}\nxa")), "cursor_invalid"),
            (encoded(&format!("name\n{nil}\ni9x")), "cursor_invalid"),
            (encoded("name\nnot-an-id\nta"), "cursor_invalid"),
            (encoded(&format!("-name\n{nil}\nta")), "cursor_invalid"),
            (Query { sort: "password_hash".into(), ..Query::default() }, "sort_invalid"),
            (Query { sort: "name; DROP TABLE nodes".into(), ..Query::default() }, "sort_invalid"),
            (Query { status: "sleeping".into(), ..Query::default() }, "filter_invalid"),
            (Query { q: "x".repeat(SEARCH_MAX + 1), ..Query::default() }, "search_too_long"),
        ] {
            let error = views.nodes(tenant, &query).unwrap_err();
            assert!(error.is_caller_error());
            assert_eq!(error.code(), code, "{query:?}");
        }
        let by_cvlan = Query { cvlan: Some(CvlanId::default()), ..Query::default() };
        assert_eq!(views.users(tenant, &by_cvlan).unwrap_err().code(), "filter_invalid");
        assert_eq!(
            views
                .nodes(tenant, &Query { limit: usize::MAX, ..Query::default() })
                .unwrap()
                .next_cursor,
            ""
        );
    }
}
