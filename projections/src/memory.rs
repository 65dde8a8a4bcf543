//! Evaluates a list query over rows in memory, for states that no view holds.
//!
//! Pages, cursors and errors equal those of the SQL in `list.rs`. Only one page of rows is kept.

use crate::error::Error;
use crate::list::{Page, Query, decode_cursor, encode_cursor, id_range, sort_of, statements};
use crate::table::{Cell, Reader, Table, Value, int};
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, CvlanId, TenantId};
use std::collections::BTreeMap;

/// Returns one page of `rows`, which are the rows of `table` in `state`.
pub(crate) fn page<'a, T, const N: usize>(
    (state, checkpoint): (&State, Checkpoint),
    (table, rows): (&Table, impl Iterator<Item = [Cell<'a>; N]>),
    tenant: Option<TenantId>,
    query: &Query,
    read: fn(&mut Reader<'_>, u64) -> Result<T, Error>,
) -> Result<Page<T>, Error> {
    // Building the statements validates the query.
    let built = statements(table, tenant, query)?;
    let (_, sort_column, descending) = sort_of(table, &query.sort)?;
    let cursor = (!query.cursor.is_empty()).then(|| decode_cursor(&query.cursor, &built.sort));
    let cursor = cursor.transpose()?.map(|(value, id)| (value, Value::Bytes(id)));
    let search = query.q.to_lowercase();
    let filter = Filter { state, tenant, query, ids: id_range(&search), search };

    let (mut total, mut remaining, mut kept) = (0, 0, BTreeMap::new());
    for cells in rows {
        let row = Row { table, cells: &cells };
        if !filter.matches(&row) {
            continue;
        }
        total += 1;
        let key = (value(row.get(sort_column)), value(row.get(table.key())));
        if cursor.as_ref().is_some_and(|last| if descending { key >= *last } else { key <= *last })
        {
            continue;
        }
        remaining += 1;
        kept.insert(key, cells);
        if kept.len() > built.limit {
            let _ = if descending { kept.pop_first() } else { kept.pop_last() };
        }
    }

    let mut kept: Vec<_> = kept.into_iter().collect();
    if descending {
        kept.reverse();
    }
    let mut next_cursor = String::new();
    if let Some(((sort_value, id), _)) = kept.last().filter(|_| remaining > built.limit) {
        let mut key = [sort_value.clone(), id.clone()].into_iter().map(Ok);
        next_cursor = encode_cursor(&built.sort, &mut Reader::new(&mut key))?;
    }
    let items = kept.iter().map(|(_, cells)| {
        read(&mut Reader::new(&mut cells.iter().map(|cell| Ok(value(cell)))), query.now_ms)
    });
    Ok(Page { items: items.collect::<Result<_, _>>()?, total, next_cursor, checkpoint })
}

struct Row<'r> {
    table: &'r Table,
    cells: &'r [Cell<'r>],
}

impl Row<'_> {
    /// Returns NULL if the table has no such column.
    fn get(&self, column: &str) -> &Cell<'_> {
        let index = self.table.columns.iter().position(|(name, _)| *name == column);
        index.and_then(|index| self.cells.get(index)).unwrap_or(&Cell::Null)
    }
}

struct Filter<'f> {
    state: &'f State,
    tenant: Option<TenantId>,
    query: &'f Query,
    /// In lower case, like the `search` column.
    search: String,
    /// The first and the last id that start with the search text.
    ids: Option<([u8; 16], [u8; 16])>,
}

impl Filter<'_> {
    fn matches(&self, row: &Row<'_>) -> bool {
        let Query { cvlan, owner, token, status, .. } = self.query;
        self.tenant.is_none_or(|tenant| *row.get(row.table.tenant_column) == Cell::Id(tenant.0))
            && cvlan.is_none_or(|cvlan| *row.get("cvlan") == Cell::Id(cvlan.0))
            && owner.is_none_or(|owner| *row.get("owner") == Cell::Id(owner.0))
            && token.is_none_or(|token| *row.get("token") == Cell::Id(token.0))
            && (status.is_empty() || status == self.status(row))
            && (self.search.is_empty() || self.is_found(row))
    }

    /// The status whose condition in [`Table::status`] the row meets.
    fn status<'r>(&self, row: &'r Row<'_>) -> &'r str {
        let has_cvlan = |tenant, cvlan| {
            let tenant = self.state.tenants.get(&TenantId(tenant));
            tenant.is_some_and(|tenant| tenant.cvlans.contains_key(&CvlanId(cvlan)))
        };
        let columns = ["status", "expires_ms", "uses", "max_uses", "tenant", "cvlan"];
        match columns.map(|column| row.get(column)) {
            [Cell::Text(status), ..] => status,
            [_, Cell::Int(expires_ms), ..] if *expires_ms <= int(self.query.now_ms) => "expired",
            [_, _, Cell::Int(uses), Cell::Int(max_uses), ..] if uses >= max_uses => "used_up",
            [.., Cell::Id(tenant), Cell::Id(cvlan)] if !has_cvlan(*tenant, *cvlan) => {
                "cvlan_deleted"
            }
            _ => "active",
        }
    }

    fn is_found(&self, row: &Row<'_>) -> bool {
        matches!(row.get("search"), Cell::Text(text) if text.contains(&self.search))
            || matches!((row.get(row.table.key()), self.ids), (Cell::Id(id), Some((low, high))) if (low..=high).contains(id.as_bytes()))
    }
}

/// The value that a database would return for a stored cell.
fn value(cell: &Cell<'_>) -> Value {
    match cell {
        Cell::Null => Value::Null,
        Cell::Id(id) => Value::Bytes(id.as_bytes().to_vec()),
        Cell::Bytes(bytes) => Value::Bytes(bytes.to_vec()),
        Cell::Text(text) => Value::Text(text.to_string()),
        Cell::Int(n) => Value::Int(*n),
    }
}
