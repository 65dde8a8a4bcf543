//! The SQLite file of the views: one write connection, a pool of read connections, and recovery
//! from corruption.

use crate::audit::{self, AuditPage, AuditQuery, Creation, Grant};
use crate::changes::{self, ChangeFilter};
use crate::error::Error;
use crate::list::{self, Page, Query};
use crate::nouns::{self, for_each_noun, tenant};
use crate::target::Target;
use crate::{meta, sqlite};
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, Seq, TenantId};
use cvlan_proto::v1::{self, Event};
use parking_lot::{Condvar, Mutex, RwLock};
use rusqlite::{Connection, OpenFlags, OptionalExtension};
use std::ffi::CStr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use uuid::Uuid;

/// Number of read connections.
const READERS: usize = 4;
/// How long a read waits for a free connection.
const READER_WAIT: Duration = Duration::from_secs(5);
/// Prepared statement cache size per connection. It exceeds the number of list query shapes in use.
const STATEMENT_CACHE_SIZE: usize = 128;

/// Views of the state in a SQLite file. Every call blocks, so async code must use a blocking
/// thread.
pub struct Views {
    path: PathBuf,
    file: RwLock<Arc<File>>,
    damaged: AtomicBool,
}

/// One incarnation of the file.
struct File {
    writer: Mutex<Connection>,
    readers: Mutex<Vec<Connection>>,
    returned: Condvar,
}

impl Views {
    /// Opens or creates the file. A corrupt file, or one with a different schema, is replaced by an
    /// empty one at checkpoint 0. Its [`Writer`](crate::Writer) then rebuilds it.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, Error> {
        let path = path.into();
        let file = match File::open(&path) {
            Ok(Some(file)) => file,
            Ok(None) => File::replace(&path, "different schema")?,
            Err(error) if error.is_corruption() => File::replace(&path, &error.to_string())?,
            Err(error) => return Err(error),
        };
        Ok(Self { path, file: RwLock::new(Arc::new(file)), damaged: AtomicBool::new(false) })
    }

    /// Returns the checkpoint and the first event in the audit table.
    pub(crate) fn meta(&self) -> Result<(Checkpoint, Seq), Error> {
        self.read(meta::read)
    }

    /// Returns the checkpoint up to which the view is complete.
    pub fn checkpoint(&self) -> Result<Checkpoint, Error> {
        self.read(|db| Ok(meta::read(db)?.0))
    }

    /// Returns the first event in the audit table. 1 means that the table is complete.
    pub fn audit_from(&self) -> Result<Seq, Error> {
        self.read(|db| Ok(meta::read(db)?.1))
    }

    /// Folds the events that follow the view's checkpoint; `state` is at or after the last of them.
    pub fn fold(&self, state: &State, events: &[&Event]) -> Result<Checkpoint, Error> {
        self.write(|db| {
            let previous = meta::read(db)?.0;
            sqlite::fold(db, previous, state, events)
        })
    }

    /// Rewrites all tables from `state` at `checkpoint`. The audit table starts after it.
    pub fn rebuild(&self, state: &State, checkpoint: Checkpoint) -> Result<(), Error> {
        let damaged = self.is_damaged();
        if damaged {
            let file = File::replace(&self.path, "corruption detected")?;
            *self.file.write() = Arc::new(file);
        }
        self.write(|db| {
            let previous = meta::read(db)?.0;
            sqlite::rebuild(db, previous, state, checkpoint)
        })?;
        if damaged {
            self.damaged.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Adds the events that directly precede the audit table's first event. Returns the new first
    /// event.
    pub fn audit_backfill(&self, events: &[Event]) -> Result<Seq, Error> {
        self.write(|db| {
            let previous = meta::read(db)?.0;
            sqlite::backfill(db, previous, events)
        })
    }

    /// Returns a page of tenants. `only` restricts it to the tenant that the caller may see.
    pub fn tenants(
        &self,
        only: Option<TenantId>,
        query: &Query,
    ) -> Result<Page<v1::Tenant>, Error> {
        self.read(|db| list::page(db, &tenant::TABLE, only, query, tenant::read))
    }

    /// Returns a page of the audit log.
    pub fn audit(&self, query: &AuditQuery) -> Result<AuditPage, Error> {
        self.read(|db| audit::page(db, query))
    }

    /// Returns the creation event of each resource, if the audit table reaches back that far.
    pub fn creations(&self, ids: &[Uuid]) -> Result<Vec<Creation>, Error> {
        self.read(|db| audit::creations(db, ids))
    }

    /// The newest `limit` events by which an actor granted access.
    pub fn grants(&self, actor: Uuid, limit: usize) -> Result<Vec<Grant>, Error> {
        self.read(|db| audit::grants(db, actor, limit))
    }

    /// The newest `limit` passwords that an actor has set for other users.
    pub fn known_passwords(
        &self,
        actor: Uuid,
        limit: usize,
    ) -> Result<Vec<audit::KnownPassword>, Error> {
        self.read(|db| audit::known_passwords(db, actor, limit))
    }

    /// The events that may hold the last name of a resource before an event, newest first.
    pub fn name_events(&self, id: Uuid, before: Seq) -> Result<Vec<Seq>, Error> {
        self.read(|db| audit::name_events(db, id, before))
    }

    /// The newest `limit` events that the filter selects, newest first.
    pub fn changes(
        &self,
        filter: &ChangeFilter,
        seqs: &RangeInclusive<Seq>,
        limit: usize,
    ) -> Result<Vec<Seq>, Error> {
        self.read(|db| changes::newest(db, filter, seqs, limit))
    }

    /// Counts the selected events in equal intervals of `times_ms`. Users' logins and logouts and machines' reports do not count.
    pub fn change_histogram(
        &self,
        filter: &ChangeFilter,
        seqs: &RangeInclusive<Seq>,
        times_ms: &RangeInclusive<u64>,
        buckets: usize,
    ) -> Result<Vec<u32>, Error> {
        self.read(|db| changes::histogram(db, filter, seqs, times_ms, buckets))
    }

    /// Returns true once a read or write has detected corruption. Reads return [`Error::Busy`]
    /// until [`Views::rebuild`] has replaced the file.
    pub fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Acquire)
    }

    pub(crate) fn read<T>(
        &self,
        f: impl FnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.is_damaged() {
            return Err(Error::Busy);
        }
        let file = self.current();
        let db = file.reader()?;
        // Use one transaction, so that all reads see the same snapshot.
        let result = db.unchecked_transaction().map_err(Error::from).and_then(|tx| f(&tx));
        file.release_reader(db);
        self.check_corruption(result)
    }

    fn write<T>(&self, f: impl FnOnce(&mut Connection) -> Result<T, Error>) -> Result<T, Error> {
        let file = self.current();
        let result = f(&mut file.writer.lock());
        self.check_corruption(result)
    }

    fn check_corruption<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        match result {
            Err(error) if error.is_corruption() => {
                tracing::warn!(
                    %error,
                    path = %self.path.display(),
                    "the view is corrupt; the controller rebuilds it from the log"
                );
                self.damaged.store(true, Ordering::Release);
                Err(Error::Busy)
            }
            result => result,
        }
    }

    fn current(&self) -> Arc<File> {
        self.file.read().clone()
    }
}

macro_rules! lists {
    ($($(#[$doc:meta])* $list:ident: $noun:ident::$Noun:ident,)*) => {
        impl Views {$(
            $(#[$doc])*
            pub fn $list(&self, tenant: TenantId, query: &Query) -> Result<Page<v1::$Noun>, Error> {
                let (table, read) = (&nouns::$noun::TABLE, nouns::$noun::read);
                self.read(|db| list::page(db, table, Some(tenant), query, read))
            }
        )*}
    };
}

for_each_noun!(lists);

impl Target for Arc<Views> {
    fn meta(&mut self) -> Result<(Checkpoint, Seq), Error> {
        Views::meta(self)
    }

    fn fold(&mut self, state: &State, events: &[&Event]) -> Result<Checkpoint, Error> {
        Views::fold(self, state, events)
    }

    fn rebuild(&mut self, state: &State, to: Checkpoint) -> Result<(), Error> {
        Views::rebuild(self, state, to)
    }

    fn backfill(&mut self, events: &[Event]) -> Result<(), Error> {
        self.audit_backfill(events).map(drop)
    }

    fn record_failure(&mut self, _: &Error) {}

    fn is_damaged(&self) -> bool {
        Views::is_damaged(self)
    }

    fn has_diverged(&mut self) -> bool {
        Views::is_damaged(self)
    }

    fn is_local(&self) -> bool {
        true
    }
}

impl File {
    /// Returns `None` if the tables have a different schema.
    fn open(path: &Path) -> Result<Option<Self>, Error> {
        let mut writer = writer(path)?;
        let tables: i64 =
            writer.query_row("SELECT COUNT(*) FROM sqlite_schema", [], |row| row.get(0))?;
        if tables == 0 {
            sqlite::create(&mut writer)?;
        }
        let has_meta = "SELECT COUNT(*) FROM sqlite_schema WHERE name = 'meta'";
        let schema: Option<i64> = match writer.query_row(has_meta, [], |row| row.get(0))? {
            0i64 => None,
            _ => writer.query_row(meta::SCHEMA, [], |row| row.get(0)).optional()?,
        };
        if schema != Some(sqlite::schema_version()) {
            return Ok(None);
        }
        let readers = (0..READERS).map(|_| reader(path)).collect::<Result<_, _>>()?;
        Ok(Some(Self {
            writer: Mutex::new(writer),
            readers: Mutex::new(readers),
            returned: Condvar::new(),
        }))
    }

    /// Replaces the file with an empty one. Reads in progress finish on the old file.
    fn replace(path: &Path, why: &str) -> Result<Self, Error> {
        tracing::warn!(path = %path.display(), why, "discarding and rebuilding the view");
        for tail in ["", "-wal", "-shm"] {
            let mut name = path.as_os_str().to_owned();
            name.push(tail);
            match std::fs::remove_file(PathBuf::from(name)) {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(e.into()),
                Ok(()) | Err(_) => {}
            }
        }
        Self::open(path)?.ok_or(Error::Fenced)
    }

    fn reader(&self) -> Result<Connection, Error> {
        let mut free = self.readers.lock();
        self.returned.wait_while_for(&mut free, |free| free.is_empty(), READER_WAIT);
        free.pop().ok_or(Error::Busy)
    }

    fn release_reader(&self, db: Connection) {
        self.readers.lock().push(db);
        self.returned.notify_one();
    }
}

/// SQLite memory-maps its WAL index from a file, and the kernel kills a process that dirties a
/// mapped page on a full disk. This VFS keeps the index in memory instead. No other process can
/// open the file in the meantime.
const EXCLUSIVE_VFS: &CStr = c"unix-excl";

fn connect(path: &Path) -> Result<Connection, Error> {
    let db = Connection::open_with_flags_and_vfs(path, OpenFlags::default(), EXCLUSIVE_VFS)?;
    db.busy_timeout(Duration::from_millis(5000))?;
    // With NORMAL, a power loss may lose the newest folds but never tears one. The log still has
    // them.
    db.execute_batch(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA temp_store = MEMORY",
    )?;
    db.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
    Ok(db)
}

fn writer(path: &Path) -> Result<Connection, Error> {
    let db = connect(path)?;
    // Folds touch pages all over the indexes, so cache 16 MiB. Checkpoint the WAL at 1 MiB: syncing
    // 16 MiB at once stalls the Raft log on the same disk for 40 ms.
    db.execute_batch(
        "PRAGMA cache_size = -16384; PRAGMA wal_autocheckpoint = 256; PRAGMA journal_size_limit = 67108864",
    )?;
    Ok(db)
}

fn reader(path: &Path) -> Result<Connection, Error> {
    let db = connect(path)?;
    db.execute_batch("PRAGMA query_only = ON")?;
    Ok(db)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_index_is_not_memory_mapped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let views = Views::open(&path).unwrap();
        assert_eq!(views.checkpoint().unwrap().seq, Seq(0));
        let beside = |tail: &str| dir.path().join(format!("views.db{tail}")).exists();
        assert_eq!([beside("-wal"), beside("-shm")], [true, false]);
    }
}
