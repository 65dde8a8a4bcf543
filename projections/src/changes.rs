//! Finds the events that may change settings in the `audit` table, and counts them over time.

use crate::error::Error;
use crate::sql::{Sql, SqlReader};
use crate::table::{Value, int};
use cvlan_core::id::{Seq, TenantId};
use std::ops::RangeInclusive;
use uuid::Uuid;

/// Excludes the frequent events that never change a setting. A machine reports its own endpoints, whereas a user sets
/// those of a plain device.
const NOT_ROUTINE: &str = " AND kind NOT IN ('used', 'checkpoint_opened', 'checkpointed') \
    AND (kind <> 'endpoints_changed' OR actor IS NULL OR actor <> id)";

/// Selects events, except routine ones. An absent field matches all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeFilter {
    pub tenant: Option<TenantId>,
    pub noun: Option<&'static str>,
    pub verb: Option<&'static str>,
    /// The first resource that the event touches.
    pub id: Option<Uuid>,
}

impl ChangeFilter {
    fn append_to(&self, sql: &mut Sql, seqs: &RangeInclusive<Seq>) {
        sql.push(" FROM audit WHERE seq >= ");
        sql.arg(Value::Int(int(seqs.start().0)));
        sql.push(" AND seq <= ");
        sql.arg(Value::Int(int(seqs.end().0)));
        // The unary plus keeps SQLite from choosing the tenant's index over the resource's.
        let tenant_column = if self.id.is_some() { "+tenant" } else { "tenant" };
        for (column, id) in [(tenant_column, self.tenant.map(|it| it.0)), ("id", self.id)] {
            if let Some(id) = id {
                sql.push(&format!(" AND {column} = "));
                sql.arg(Value::Bytes(id.as_bytes().to_vec()));
            }
        }
        for (column, text) in [("noun", self.noun), ("kind", self.verb)] {
            if let Some(text) = text {
                sql.push(&format!(" AND {column} = "));
                sql.arg(Value::Text(text.to_owned()));
            }
        }
        sql.push(NOT_ROUTINE);
    }
}

pub(crate) fn newest(
    db: &(impl SqlReader + ?Sized),
    filter: &ChangeFilter,
    seqs: &RangeInclusive<Seq>,
    limit: usize,
) -> Result<Vec<Seq>, Error> {
    let mut sql = Sql { text: "SELECT seq".to_owned(), args: Vec::new() };
    filter.append_to(&mut sql, seqs);
    sql.push(" ORDER BY seq DESC LIMIT ");
    sql.arg(Value::Int(int(limit as u64)));
    let mut found = Vec::new();
    db.for_each_row(&sql, &mut |row| {
        found.push(Seq(row.number()?));
        Ok(true)
    })?;
    Ok(found)
}

pub(crate) fn histogram(
    db: &(impl SqlReader + ?Sized),
    filter: &ChangeFilter,
    seqs: &RangeInclusive<Seq>,
    times_ms: &RangeInclusive<u64>,
    buckets: usize,
) -> Result<Vec<u32>, Error> {
    let mut sql = Sql { text: "SELECT time_ms".to_owned(), args: Vec::new() };
    filter.append_to(&mut sql, seqs);
    sql.push(
        " AND kind <> 'session_ended' AND (kind <> 'updated' OR actor IS NULL OR actor <> id)",
    );
    sql.push(" AND (noun <> 'user' OR kind <> 'logged_in')");
    let span_ms = times_ms.end().saturating_sub(*times_ms.start()) + 1;
    let mut counts = vec![0_u32; buckets];
    db.for_each_row(&sql, &mut |row| {
        let time_ms = row.number()?.clamp(*times_ms.start(), times_ms.start() + span_ms - 1);
        let bucket = (time_ms - times_ms.start()) * buckets as u64 / span_ms;
        if let Some(count) = counts.get_mut(bucket as usize) {
            *count = count.saturating_add(1);
        }
        Ok(true)
    })?;
    Ok(counts)
}
