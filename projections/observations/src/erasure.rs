//! Erases the records of a deleted user or tenant.
//!
//! The store first remembers the erasure, so that neither a late report nor another controller brings a record back. The removal then
//! takes many transactions, and starts again after a crash.

use crate::codec::{self, Frame};
use crate::report::Names;
use crate::retention::{hours, shrink_day};
use crate::store::{
    Error, Result, Store, blob, collect_rows, execute, for_each_row, message, number,
    number_or_zero, signed, uuid,
};
use crate::time::Window;
use crate::timeline::SubjectKey;
use cvlan_base::id::{TenantId, UserId};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, FlowSubject};
use rusqlite::Connection;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The first erasure creates it. Version 0.4 ignores it.
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS erasures (tenant, user, is_done, PRIMARY KEY (tenant, user)) WITHOUT ROWID";
/// No node can have this name.
const ERASED_NAME: &str = "(erased)";

/// Each with whether its records are gone. The nil user stands for the whole tenant.
#[derive(Clone, Default)]
pub(crate) struct Erasures(BTreeMap<(TenantId, UserId), bool>);

impl Erasures {
    pub fn load(db: &Connection) -> Result<Self> {
        if number_or_zero(db, "SELECT 1 FROM sqlite_schema WHERE name = 'erasures'", ())? == 0 {
            return Ok(Self::default());
        }
        let rows = collect_rows(db, "SELECT * FROM erasures", (), |row| {
            Ok(((TenantId(uuid(row, 0)?), UserId(uuid(row, 1)?)), row.get(2)?))
        })?;
        Ok(Self(rows.into_iter().collect()))
    }

    pub fn has_tenant(&self, tenant: TenantId) -> bool {
        self.0.contains_key(&(tenant, UserId::default()))
    }

    pub fn has_user(&self, tenant: TenantId, user_id: &str) -> bool {
        user_id.parse().is_ok_and(|user| self.0.contains_key(&(tenant, user)))
    }

    /// The description without its owner, if that was erased. A tagged node is a server, whose flows belong to its clients.
    pub fn anonymise(&self, tenant: TenantId, node: &FlowSubject) -> Option<FlowSubject> {
        let erased = node.tags.is_empty();
        self.has_user(tenant, &node.owner_id).then(|| FlowSubject {
            name: if erased { ERASED_NAME } else { &node.name }.to_owned(),
            owner: String::new(),
            owner_id: String::new(),
            erased,
            ..node.clone()
        })
    }
}

impl Store {
    /// Carries out those erasures that are not done. The nil user stands for the whole tenant.
    pub fn erase(&self, erasures: &[(TenantId, UserId)]) -> Result<()> {
        let is_open = |key: &_| self.erasures.read().0.get(key) != Some(&true);
        let open = Vec::from_iter(erasures.iter().copied().filter(is_open));
        if open.is_empty() {
            return Ok(());
        }
        self.remember(&open, false)?;
        let erasures = self.erasures.read().clone();
        for tenant in BTreeSet::from_iter(open.iter().map(|(tenant, _)| *tenant)) {
            match erasures.has_tenant(tenant) {
                true => self.erase_tenant(tenant)?,
                false => self.erase_users(tenant, &erasures)?,
            }
        }
        self.remember(&open, true)?;

        // Free pages and the write-ahead log still have the data.
        let db = self.writer.lock();
        for_each_row(&db, "PRAGMA incremental_vacuum(16384)", (), |_| Ok(()))?;
        for_each_row(&db, "PRAGMA wal_checkpoint(TRUNCATE)", (), |_| Ok(()))
    }

    /// The users with this name or id that have records.
    pub fn users_named(&self, tenant: TenantId, text: &str) -> Result<BTreeSet<UserId>> {
        let mut found = BTreeSet::new();
        let mut add = |name: &str, id: &str| {
            found.extend(id.parse::<UserId>().ok().filter(|_| name == text || id == text));
        };
        let timeline = self.timeline(tenant);
        let entries = timeline.keys().flat_map(|key| timeline.entries(key));
        entries.for_each(|node| add(&node.owner, &node.owner_id));
        self.read(|db| for_each_login(db, tenant, |_, login| add(&login.user, &login.user_id)))?;
        Ok(found)
    }

    fn remember(&self, keys: &[(TenantId, UserId)], is_done: bool) -> Result<()> {
        let mut db = self.writer.lock();
        let transaction = db.transaction()?;
        execute(&transaction, SCHEMA, ())?;
        for (tenant, user) in keys {
            let params = (tenant.0.as_bytes(), user.0.as_bytes(), is_done);
            execute(&transaction, "REPLACE INTO erasures VALUES (?, ?, ?)", params)?;
        }
        transaction.commit()?;
        self.erasures.write().0.extend(keys.iter().map(|key| (*key, is_done)));
        Ok(())
    }

    fn erase_tenant(&self, tenant: TenantId) -> Result<()> {
        let id = [tenant.0.as_bytes()];
        execute(&self.writer.lock(), "DELETE FROM observations WHERE kind = 2 AND tenant = ?", id)?;
        for hour in self.read(|db| hours(db, tenant))? {
            self.remove_hour(tenant, hour)?;
        }

        let mut db = self.writer.lock();
        let transaction = db.transaction()?;
        execute(&transaction, "DELETE FROM observations WHERE kind = 3 AND tenant = ?", id)?;
        for table in ["days", "summaries", "floors"] {
            execute(&transaction, &format!("DELETE FROM {table} WHERE tenant = ?"), id)?;
        }
        for key in self.timeline(tenant).keys() {
            let SubjectKey::Node(node) = key else { continue };
            execute(&transaction, "DELETE FROM nodes WHERE id = ?", [node.0.as_bytes()])?;
        }
        transaction.commit()?;
        self.timelines.write().remove(&tenant);
        Ok(())
    }

    fn erase_users(&self, tenant: TenantId, erasures: &Erasures) -> Result<()> {
        self.erase_names(tenant, erasures)?;
        if self.timeline(tenant).has_erased() {
            let hours = self.read(|db| hours(db, tenant))?;
            hours.into_iter().try_for_each(|hour| self.erase_flows(tenant, hour))?;
        }
        Ok(())
    }

    /// Removes the logins and the owners. From then on, no query shows their flows.
    fn erase_names(&self, tenant: TenantId, erasures: &Erasures) -> Result<()> {
        let mut db = self.writer.lock();
        let transaction = db.transaction()?;
        let mut logins = Vec::new();
        for_each_login(&transaction, tenant, |position, login| {
            logins.extend(erasures.has_user(tenant, &login.user_id).then_some(position));
        })?;
        for position in logins {
            execute(
                &transaction,
                "DELETE FROM observations WHERE position = ?",
                [signed(position)],
            )?;
        }

        let mut timeline = self.timeline(tenant);
        let entries = timeline.keys().flat_map(|key| timeline.entries(key));
        for node in Vec::from_iter(entries.filter_map(|node| erasures.anonymise(tenant, node))) {
            let sql = "UPDATE observations SET data = ? WHERE kind = 3 AND tenant = ? AND time_ms = ? AND key = ?";
            execute(
                &transaction,
                sql,
                (node.encode_to_vec(), tenant.0.as_bytes(), signed(node.since_ms), &node.key),
            )?;
            timeline.insert(Arc::new(node));
        }
        transaction.commit()?;
        self.timelines.write().entry(tenant).and_modify(|known| *known = timeline);
        Ok(())
    }

    fn erase_flows(&self, tenant: TenantId, hour: Window) -> Result<()> {
        let mut db = self.writer.lock();
        let transaction = db.transaction()?;
        let names = Names { nodes: &self.nodes.read(), timeline: &self.timeline(tenant) };
        let sql =
            "SELECT position, data FROM observations WHERE kind = 1 AND tenant = ? AND time_ms = ?";
        let mut changed = Vec::new();
        for_each_row(&transaction, sql, (tenant.0.as_bytes(), signed(hour.since_ms)), |row| {
            let frame = Frame { period: hour, position: number(row, 0)? };
            let mut report = codec::decode(blob(row, 1)?, frame).ok_or(Error::Damaged)?;
            let count = report.records.len();
            report.remove_erased(hour, names);
            if report.records.len() < count {
                changed.push((frame.position, blob(row, 1)?.len(), codec::encode(&report, frame)));
            }
            Ok(())
        })?;
        for (position, length, data) in changed {
            shrink_day(&transaction, tenant, hour, length as i64 - data.len() as i64)?;
            let sql = "UPDATE observations SET data = ? WHERE position = ?";
            execute(&transaction, sql, (data, signed(position)))?;
        }
        Ok(transaction.commit()?)
    }
}

/// Visits each login with its position.
fn for_each_login(
    db: &Connection,
    tenant: TenantId,
    mut visit: impl FnMut(u64, v1::LoginRecord),
) -> Result<()> {
    let sql = "SELECT position, data FROM observations INDEXED BY identities WHERE kind = 2 AND tenant = ?";
    for_each_row(db, sql, [tenant.0.as_bytes()], |row| {
        visit(number(row, 0)?, message(blob(row, 1)?)?);
        Ok(())
    })
}
