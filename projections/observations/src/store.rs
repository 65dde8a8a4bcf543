//! The SQLite file, and the tables that are also kept in memory.

use crate::erasure::Erasures;
use crate::node_numbers::NodeNumbers;
use crate::timeline::Timeline;
use cvlan_base::id::{NodeId, TenantId};
use cvlan_proto::{Message, v1};
use parking_lot::{Mutex, RwLock};
use rusqlite::{Connection, OpenFlags, Row};
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use uuid::Uuid;

const FILE: &str = "observations.db";
const FORMAT: u32 = 2;
/// Maximum number of idle connections for reads.
const READERS_MAX: usize = 2;

/// Rows have even positions; the feed uses the odd ones.
pub(crate) const POSITION_STEP: u64 = 2;

/// Values of the column `kind`.
pub(crate) const FLOWS: u8 = 1;
pub(crate) const LOGIN: u8 = 2;
pub(crate) const SUBJECT: u8 = 3;

const SCHEMA: &str = "
    PRAGMA auto_vacuum = INCREMENTAL;
    PRAGMA journal_mode = WAL;
    BEGIN;
    -- A changed row moves to a new position. The key of a report is its reporter and its run.
    CREATE TABLE observations (position INTEGER PRIMARY KEY, kind, tenant, time_ms, key, data);
    CREATE UNIQUE INDEX identities ON observations (kind, tenant, time_ms, key);
    CREATE INDEX logins ON observations (time_ms, key) WHERE kind = 2;
    CREATE TABLE head (position);
    INSERT INTO head VALUES (0);
    CREATE TABLE nodes (number INTEGER PRIMARY KEY AUTOINCREMENT, id UNIQUE);
    -- A day's summaries are current while `summarised` equals `changed`.
    CREATE TABLE days (tenant, time_ms, bytes, changed, summarised DEFAULT 0, summary_bytes DEFAULT 0,
                       PRIMARY KEY (tenant, time_ms)) WITHOUT ROWID;
    CREATE TABLE summaries (tenant, time_ms, key, data, PRIMARY KEY (tenant, time_ms, key));
    -- A loss can begin long before the hour of its report.
    CREATE TABLE losses (tenant, time_ms, key, cause, since_ms, until_ms, connections,
                         PRIMARY KEY (tenant, time_ms, key, cause)) WITHOUT ROWID;
    -- A tenant's earlier flows were removed.
    CREATE TABLE floors (tenant PRIMARY KEY, time_ms) WITHOUT ROWID;
    CREATE TABLE sources (member INTEGER PRIMARY KEY, position);
    PRAGMA user_version = 2;
    COMMIT;";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Sql(#[from] rusqlite::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("a row is damaged")]
    Damaged,
    #[error("it has format {0}, but this version reads format {FORMAT}")]
    Format(u32),
}

pub type Result<T> = std::result::Result<T, Error>;

pub struct Store {
    path: PathBuf,
    /// Declared before the writer, which must close last to remove the write-ahead log.
    readers: Mutex<Vec<Connection>>,
    /// Its holder alone changes `nodes`, `timelines` and `erasures`, after a commit.
    pub(crate) writer: Mutex<Connection>,
    pub(crate) nodes: RwLock<NodeNumbers>,
    pub(crate) timelines: RwLock<BTreeMap<TenantId, Timeline>>,
    pub(crate) erasures: RwLock<Erasures>,
    /// New positions are above this time in microseconds, so a replaced file repeats none that a reader has passed.
    pub(crate) opened_us: u64,
    began_us: u64,
}

impl Store {
    /// Creates the directory and the file if they are missing.
    pub fn open(dir: &Path) -> Result<Self> {
        if !dir.is_dir() {
            DirBuilder::new().mode(0o700).create(dir)?;
            File::open(dir.join(".."))?.sync_all()?;
        }
        let path = dir.join(FILE);
        let db = Connection::open(&path)?;
        match db.pragma_query_value(None, "user_version", |row| row.get(0))? {
            0 => db.execute_batch(SCHEMA)?,
            FORMAT => {}
            other => return Err(Error::Format(other)),
        }
        db.execute_batch("PRAGMA synchronous = FULL; PRAGMA journal_size_limit = 16777216")?;
        // A row moves whenever it changes, and an erasure could not reach its earlier copies.
        db.execute_batch("PRAGMA secure_delete = FAST")?;

        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let opened_us = now.as_millis() as u64 * 1000;
        let sql = "SELECT coalesce((SELECT min(position) FROM observations), ?)";
        let began_us = number_or_zero(&db, sql, [signed(opened_us)])?;
        Ok(Self {
            path,
            readers: Mutex::default(),
            nodes: RwLock::new(load_nodes(&db)?),
            timelines: RwLock::new(load_timelines(&db)?),
            erasures: RwLock::new(Erasures::load(&db)?),
            writer: Mutex::new(db),
            opened_us,
            began_us,
        })
    }

    /// It does not block.
    pub fn timeline(&self, tenant: TenantId) -> Timeline {
        self.timelines.read().get(&tenant).cloned().unwrap_or_default()
    }

    /// The tenants that have a timeline. It does not block.
    pub fn tenants(&self) -> Vec<TenantId> {
        self.timelines.read().keys().copied().collect()
    }

    /// It has existed since this time at the latest.
    pub fn began_ms(&self) -> u64 {
        self.began_us / 1000
    }

    /// The position of the last change.
    pub fn position(&self) -> Result<u64> {
        self.read(head)
    }

    /// The size of the file.
    pub fn bytes(&self) -> Result<u64> {
        Ok(self.path.metadata()?.len())
    }

    /// Runs queries on one snapshot, beside the writer.
    pub(crate) fn read<T>(&self, queries: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        let idle = self.readers.lock().pop();
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut db = idle.map_or_else(|| Connection::open_with_flags(&self.path, flags), Ok)?;
        let result = queries(&*db.transaction()?)?;

        let mut readers = self.readers.lock();
        if readers.len() < READERS_MAX {
            readers.push(db);
        }
        Ok(result)
    }
}

fn load_nodes(db: &Connection) -> Result<NodeNumbers> {
    let mut nodes = NodeNumbers::default();
    for_each_row(db, "SELECT id, number FROM nodes", (), |row| {
        nodes.insert(NodeId(uuid(row, 0)?), row.get(1)?);
        Ok(())
    })?;
    Ok(nodes)
}

fn load_timelines(db: &Connection) -> Result<BTreeMap<TenantId, Timeline>> {
    let mut timelines = BTreeMap::<_, Timeline>::new();
    for_each_row(db, "SELECT tenant, data FROM observations WHERE kind = ?", [SUBJECT], |row| {
        let subject: v1::FlowSubject = message(blob(row, 1)?)?;
        timelines.entry(TenantId(uuid(row, 0)?)).or_default().insert(Arc::new(subject));
        Ok(())
    })?;
    Ok(timelines)
}

pub(crate) fn head(db: &Connection) -> Result<u64> {
    number_or_zero(db, "SELECT position FROM head", ())
}

pub(crate) fn floor_ms(db: &Connection, tenant: TenantId) -> Result<u64> {
    number_or_zero(db, "SELECT time_ms FROM floors WHERE tenant = ?", [tenant.0.as_bytes()])
}

pub(crate) fn raise_floor(db: &Connection, tenant: TenantId, time_ms: u64) -> Result<()> {
    let sql = "INSERT INTO floors VALUES (?1, ?2) ON CONFLICT DO UPDATE SET time_ms = ?2 WHERE time_ms < ?2";
    execute(db, sql, (tenant.0.as_bytes(), signed(time_ms)))
}

pub(crate) fn execute(db: &Connection, sql: &str, params: impl rusqlite::Params) -> Result<()> {
    db.prepare_cached(sql)?.execute(params)?;
    Ok(())
}

pub(crate) fn for_each_row(
    db: &Connection,
    sql: &str,
    params: impl rusqlite::Params,
    mut each: impl FnMut(&Row) -> Result<()>,
) -> Result<()> {
    let mut statement = db.prepare_cached(sql)?;
    let mut rows = statement.query(params)?;
    while let Some(row) = rows.next()? {
        each(row)?;
    }
    Ok(())
}

pub(crate) fn collect_rows<T>(
    db: &Connection,
    sql: &str,
    params: impl rusqlite::Params,
    item: impl FnMut(&Row) -> Result<T>,
) -> Result<Vec<T>> {
    db.prepare_cached(sql)?.query_and_then(params, item)?.collect()
}

pub(crate) fn number_or_zero(
    db: &Connection,
    sql: &str,
    params: impl rusqlite::Params,
) -> Result<u64> {
    Ok(collect_rows(db, sql, params, |row| number(row, 0))?.pop().unwrap_or_default())
}

/// SQLite's integers are signed.
pub(crate) fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// NULL is 0.
pub(crate) fn number(row: &Row, column: usize) -> Result<u64> {
    let number: Option<i64> = row.get(column)?;
    number.unwrap_or_default().try_into().map_err(|_| Error::Damaged)
}

pub(crate) fn blob<'r>(row: &'r Row, column: usize) -> Result<&'r [u8]> {
    row.get_ref(column)?.as_blob().map_err(|_| Error::Damaged)
}

/// The id with which the column starts.
pub(crate) fn uuid(row: &Row, column: usize) -> Result<Uuid> {
    Ok(Uuid::from_bytes(*blob(row, column)?.first_chunk().ok_or(Error::Damaged)?))
}

pub(crate) fn message<M: Message + Default>(data: &[u8]) -> Result<M> {
    M::decode(data).map_err(|_| Error::Damaged)
}
