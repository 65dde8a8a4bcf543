//! Removes old observations. `eviction.rs` chooses the flows that exceed the size limit.

use crate::store::{
    Result, Store, collect_rows, execute, for_each_row, number, number_or_zero, raise_floor,
    signed, uuid,
};
use crate::time::{DAY_MS, Window};
use crate::timeline::{SubjectKey, Timeline};
use crate::write::ROW_BYTES;
use cvlan_base::flows::HOUR_MS;
use cvlan_base::id::TenantId;
use rusqlite::Connection;

/// What a store keeps.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    pub flows_since_ms: u64,
    pub flow_bytes_max: u64,
    pub logins_since_ms: u64,
}

/// A tenant's stored flows.
pub(crate) struct Usage {
    pub tenant: TenantId,
    pub bytes: u64,
    pub oldest_hour: Window,
}

impl Store {
    pub fn prune(&self, retention: Retention) -> Result<()> {
        let since_ms = Window::period(retention.flows_since_ms, HOUR_MS).since_ms;
        loop {
            let mut tenants = self.read(usage)?;
            tenants.retain(|it| it.oldest_hour.since_ms < since_ms);
            if tenants.is_empty() {
                break;
            }
            tenants.iter().try_for_each(|it| self.remove_hour(it.tenant, it.oldest_hour))?;
        }
        self.evict(retention.flow_bytes_max)?;
        for tenant in self.tenants() {
            self.prune_timeline(tenant, since_ms)?;
        }

        let db = self.writer.lock();
        let sql = "DELETE FROM observations INDEXED BY logins WHERE kind = 2 AND time_ms < ?";
        execute(&db, sql, [signed(retention.logins_since_ms)])?;
        execute(&db, "DELETE FROM days WHERE bytes = 0 AND time_ms < ?", [signed(since_ms)])?;
        // Returns up to 64 MiB to the file system, which bounds the transaction.
        for_each_row(&db, "PRAGMA incremental_vacuum(16384)", (), |_| Ok(()))
    }

    pub(crate) fn remove_hour(&self, tenant: TenantId, hour: Window) -> Result<()> {
        let mut db = self.writer.lock();
        let db = db.transaction()?;
        let id = tenant.0.as_bytes();
        let hour_ms = signed(hour.since_ms);

        let rows = "FROM observations WHERE kind = 1 AND tenant = ? AND time_ms = ?";
        let sql = format!("SELECT sum(length(data) + {ROW_BYTES}) {rows}");
        let bytes = number_or_zero(&db, &sql, (id, hour_ms))?;
        execute(&db, &format!("DELETE {rows}"), (id, hour_ms))?;
        execute(&db, "DELETE FROM losses WHERE tenant = ? AND time_ms = ?", (id, hour_ms))?;
        shrink_day(&db, tenant, hour, signed(bytes))?;
        raise_floor(&db, tenant, hour.until_ms + 1)?;
        Ok(db.commit()?)
    }

    fn prune_timeline(&self, tenant: TenantId, since_ms: u64) -> Result<()> {
        let mut db = self.writer.lock();
        let timeline = self.timeline(tenant);
        if timeline.keys().all(|key| timeline.expired_count(key, since_ms) == 0) {
            return Ok(());
        }

        let transaction = db.transaction()?;
        let mut kept = Timeline::default();
        let mut forgotten = Vec::new();
        for key in timeline.keys() {
            let (expired, rest) =
                timeline.entries(key).split_at(timeline.expired_count(key, since_ms));
            rest.iter().for_each(|entry| kept.insert(entry.clone()));
            for entry in expired {
                let sql = "DELETE FROM observations WHERE kind = 3 AND tenant = ? AND time_ms = ? AND key = ?";
                execute(
                    &transaction,
                    sql,
                    (tenant.0.as_bytes(), signed(entry.since_ms), &entry.key),
                )?;
            }
            if let (SubjectKey::Node(id), []) = (key, rest) {
                execute(&transaction, "DELETE FROM nodes WHERE id = ?", [id.0.as_bytes()])?;
                forgotten.push(id);
            }
        }
        transaction.commit()?;

        forgotten.into_iter().for_each(|id| self.nodes.write().remove(id));
        let is_empty = kept.keys().next().is_none();
        match is_empty {
            true => self.timelines.write().remove(&tenant),
            false => self.timelines.write().insert(tenant, kept),
        };
        Ok(())
    }
}

/// Counts bytes that an hour has lost, and drops the summaries of its day.
pub(crate) fn shrink_day(
    db: &Connection,
    tenant: TenantId,
    hour: Window,
    bytes: i64,
) -> Result<()> {
    let id = tenant.0.as_bytes();
    let day_ms = signed(Window::period(hour.since_ms, DAY_MS).since_ms);
    execute(db, "DELETE FROM summaries WHERE tenant = ? AND time_ms = ?", (id, day_ms))?;
    let sql = "UPDATE days SET bytes = bytes - ?, summary_bytes = 0, changed = changed + 1
               WHERE tenant = ? AND time_ms = ?";
    execute(db, sql, (bytes, id, day_ms))
}

/// The hours in which a tenant has reports, oldest first.
pub(crate) fn hours(db: &Connection, tenant: TenantId) -> Result<Vec<Window>> {
    let sql = "SELECT DISTINCT time_ms FROM observations WHERE kind = 1 AND tenant = ? ORDER BY 1";
    collect_rows(db, sql, [tenant.0.as_bytes()], |row| Ok(Window::period(number(row, 0)?, HOUR_MS)))
}

pub(crate) fn usage(db: &Connection) -> Result<Vec<Usage>> {
    let sql = "SELECT tenant, sum(bytes + summary_bytes),
                      (SELECT min(time_ms) FROM observations WHERE kind = 1 AND tenant = days.tenant) AS oldest
               FROM days GROUP BY tenant HAVING oldest IS NOT NULL";
    collect_rows(db, sql, (), |row| {
        let oldest_hour = Window::period(number(row, 2)?, HOUR_MS);
        Ok(Usage { tenant: TenantId(uuid(row, 0)?), bytes: number(row, 1)?, oldest_hour })
    })
}
