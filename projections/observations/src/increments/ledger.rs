//! A sink's SQLite file. One transaction counts a page of changes and stores its lines, so a crash neither loses nor alters a line.

use super::growth::{Increment, count_report};
use crate::feed::Kinds;
use crate::store::{Result, Store, collect_rows, execute, number_or_zero, signed, uuid};
use crate::time::Window;
use cvlan_base::flows::HOUR_MS;
use cvlan_base::id::TenantId;
use cvlan_proto::v1::observation::Kind;
use rusqlite::Connection;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use uuid::Uuid;

const FORMAT: u32 = 1;

/// Only the outbox has names and addresses. A write-ahead log would keep them after their deletion.
const SETTINGS: &str =
    "PRAGMA journal_mode = TRUNCATE; PRAGMA synchronous = FULL; PRAGMA secure_delete = ON";

const SCHEMA: &str = "
    PRAGMA auto_vacuum = FULL;
    BEGIN;
    -- A row for each report.
    CREATE TABLE seen (tenant, hour_ms, key, data, PRIMARY KEY (tenant, hour_ms, key));
    -- A row for each conversation, with the hour of its latest report.
    CREATE TABLE balances (tenant, key, hour_ms, data, PRIMARY KEY (tenant, key)) WITHOUT ROWID;
    -- A tenant's earlier reports were pruned. They are ignored, because they would count again.
    CREATE TABLE floors (tenant PRIMARY KEY, time_ms) WITHOUT ROWID;
    -- Unacknowledged lines, with the store's position after their page.
    CREATE TABLE outbox (number INTEGER PRIMARY KEY, position, line);
    CREATE INDEX pages ON outbox (position);
    PRAGMA user_version = 1;
    COMMIT;";

#[derive(Debug, PartialEq, Eq)]
pub struct LinePage {
    pub lines: Vec<String>,
    /// The store's position after the lines.
    pub position: u64,
}

/// Call order: [`Self::pending`], and [`Self::count_page`] only if that has nothing; deliver; [`Self::acknowledge`].
pub struct Ledger {
    db: Connection,
    /// The oldest retained hour at the last pruning.
    pruned_ms: Option<u64>,
}

impl Ledger {
    /// Creates the file if it is missing.
    pub fn open(path: &Path) -> Result<Self> {
        File::options().create(true).append(true).mode(0o600).open(path)?;
        let db = Connection::open(path)?;
        match db.pragma_query_value(None, "user_version", |row| row.get::<_, u32>(0))? {
            0 => db.execute_batch(SCHEMA)?,
            FORMAT => {}
            other => {
                let text = format!("it has format {other}, but this version reads format {FORMAT}");
                return Err(io::Error::other(text).into());
            }
        }
        db.execute_batch(SETTINGS)?;
        Ok(Self { db, pruned_ms: None })
    }

    /// The first unacknowledged page after a position.
    pub fn pending(&self, after: u64) -> Result<Option<LinePage>> {
        let sql = "SELECT min(position) FROM outbox WHERE position > ?";
        let position = number_or_zero(&self.db, sql, [signed(after)])?;
        let sql = "SELECT line FROM outbox WHERE position = ? ORDER BY number";
        let lines: Vec<String> =
            collect_rows(&self.db, sql, [signed(position)], |row| Ok(row.get(0)?))?;
        Ok((!lines.is_empty()).then_some(LinePage { lines, position }))
    }

    /// Counts the store's changes after a position. Once an hour, it prunes the reports that the store no longer retains.
    pub fn count_page(
        &mut self,
        store: &Store,
        after: u64,
        retained_since_ms: u64,
        mut encode: impl FnMut(&Increment) -> String,
    ) -> Result<LinePage> {
        let page = store.changes(after, Kinds { flows: true, ..Kinds::default() })?;
        let position = page.position;
        let db = self.db.transaction()?;
        let mut lines = Vec::new();
        for item in page.items {
            let Some(Kind::Flows(flows)) = item.kind else { continue };
            let tenant = TenantId(Uuid::from_slice(&item.tenant_id).unwrap_or_default());
            count_report(&db, store, tenant, flows, |increment| {
                let line = encode(increment);
                execute(&db, "INSERT INTO outbox VALUES (NULL, ?, ?)", (signed(position), &line))?;
                lines.push(line);
                Ok(())
            })?;
        }

        let since_ms = Window::period(retained_since_ms, HOUR_MS).since_ms;
        if self.pruned_ms != Some(since_ms) {
            for tenant in
                collect_rows(&db, "SELECT DISTINCT tenant FROM seen", (), |row| uuid(row, 0))?
            {
                let evicted_ms = page.evicted_before_ms.get(&tenant.to_string());
                prune(&db, tenant, since_ms.max(evicted_ms.copied().unwrap_or_default()))?;
            }
        }
        db.commit()?;
        self.pruned_ms = Some(since_ms);
        Ok(LinePage { lines, position })
    }

    /// Deletes the lines up to a position.
    pub fn acknowledge(&self, position: u64) -> Result<()> {
        execute(&self.db, "DELETE FROM outbox WHERE position <= ?", [signed(position)])
    }
}

/// The floor passes only hours that had reports, so a clock that was ahead does not silence the sink afterwards.
fn prune(db: &Connection, tenant: Uuid, before_ms: u64) -> Result<()> {
    let rows = "WHERE tenant = ? AND hour_ms < ?";
    for sql in [
        format!(
            "REPLACE INTO floors SELECT tenant, max(hour_ms) + {HOUR_MS} FROM seen {rows} GROUP BY tenant"
        ),
        format!("DELETE FROM seen {rows}"),
        format!("DELETE FROM balances {rows}"),
    ] {
        execute(db, &sql, (tenant.as_bytes(), signed(before_ms)))?;
    }
    Ok(())
}
