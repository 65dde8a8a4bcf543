//! Falls back to an in-memory database while the disk is full, read-only or failing, so that peer deletions
//! still take effect.
//!
//! ```text
//!  start, change ─► the disk is not writable ─► copy in memory, which takes this change and the next ones
//!                                                └─ every 10 s, with a change ─► whole copy back to the disk
//! ```
//! After a restart in that state, the agent starts from the disk's copy, and a controller sends the
//! changes since then.

use super::{FILE, Store, StoreError, connect, connect_with, connect_writer, write_unsaved};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, Transaction, ffi};
use rustix::fs::{Access, AtFlags, CWD, accessat, statvfs};
use std::path::Path;
use std::time::{Duration, Instant};

/// Interval between attempts to write back to disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The stale on-disk database, while the current state is in memory.
pub(super) struct StaleDisk {
    /// `None` if it could not be opened for writing.
    disk: Option<Connection>,
    cause: String,
    last_attempt: Instant,
}

impl Store {
    /// Applies the unsaved updates and a change in one transaction.
    pub(super) fn change(
        &mut self,
        change: impl Fn(&Transaction<'_>) -> rusqlite::Result<()>,
    ) -> Result<(), StoreError> {
        let unsaved = self.unsaved.take();
        let result = self.commit(|tx| {
            unsaved.iter().try_for_each(|unsaved| write_unsaved(tx, unsaved))?;
            change(tx)
        });
        self.unsaved = unsaved.filter(|_| result.is_err());
        result
    }

    pub(super) fn save_unsaved(&mut self) -> Result<(), StoreError> {
        if self.unsaved.is_some() { self.change(|_| Ok(())) } else { Ok(()) }
    }

    fn commit(
        &mut self,
        change: impl Fn(&Transaction<'_>) -> rusqlite::Result<()>,
    ) -> Result<(), StoreError> {
        match transact(&mut self.sql, &change) {
            Err(error) if self.behind.is_none() && is_unwritable(&error) => {
                let memory = copy_to_memory(&self.sql)?;
                let disk = std::mem::replace(&mut self.sql, memory);
                self.fall_behind(Some(disk), &error);
                Ok(transact(&mut self.sql, &change)?)
            }
            Err(error) => Err(error.into()),
            Ok(()) => {
                self.write_back_if_due();
                Ok(())
            }
        }
    }

    pub(super) fn fall_behind(&mut self, disk: Option<Connection>, error: &rusqlite::Error) {
        // SQLite's errors do not name the cause.
        let cause = match accessat(CWD, &self.dir, Access::WRITE_OK, AtFlags::EACCESS) {
            Err(errno) => errno.to_string(),
            Ok(()) if statvfs(&self.dir).is_ok_and(|it| it.f_bavail == 0) => {
                "the disk is full".to_owned()
            }
            Ok(()) => error.to_string(),
        };
        let cause = format!("{}: {cause}", self.dir.display());
        tracing::error!("{cause}; keeping changes in memory until the disk is writable");
        self.behind = Some(StaleDisk { disk, cause, last_attempt: Instant::now() });
    }

    /// Returns why the latest state is only in memory; `None` if it is on disk.
    pub fn unwritable_cause(&self) -> Option<&str> {
        self.behind.as_ref().map(|behind| behind.cause.as_str())
    }

    /// Tries to return to the disk, unless the last attempt was recent.
    pub fn write_back_if_due(&mut self) {
        if self.behind.as_ref().is_some_and(|it| it.last_attempt.elapsed() >= RETRY_INTERVAL) {
            self.write_back();
        }
    }

    /// Returns the on-disk database, for a change that must be durable.
    pub(super) fn on_disk(&mut self) -> Result<&mut Connection, StoreError> {
        self.save_unsaved()?;
        self.write_back();
        match &self.behind {
            Some(behind) => Err(StoreError::Unwritable(behind.cause.clone())),
            None => Ok(&mut self.sql),
        }
    }

    /// Copies the state back to disk, if that is writable.
    fn write_back(&mut self) {
        let Some(mut behind) = self.behind.take() else { return };
        let disk = behind.disk.take().map_or_else(|| connect_writer(&self.dir), Ok);
        let copied = disk.and_then(|disk| copy(&self.sql, behind.disk.insert(disk)));
        match copied.map(|()| behind.disk.take()) {
            Ok(Some(disk)) => {
                tracing::info!("state.db: the disk is writable again");
                self.sql = disk;
            }
            failed => {
                tracing::debug!(error = ?failed.err(), "state.db: the disk is still not writable");
                self.behind = Some(StaleDisk { last_attempt: Instant::now(), ..behind });
            }
        }
    }
}

fn transact(
    sql: &mut Connection,
    change: impl Fn(&Transaction<'_>) -> rusqlite::Result<()>,
) -> rusqlite::Result<()> {
    let tx = sql.transaction()?;
    change(&tx)?;
    tx.commit()
}

pub(super) fn is_unwritable(error: &rusqlite::Error) -> bool {
    // An exceeded quota is reported as a failed write.
    let codes = [
        ErrorCode::DiskFull,
        ErrorCode::SystemIoFailure,
        ErrorCode::ReadOnly,
        ErrorCode::CannotOpen,
    ];
    // A database whose journal awaits a rollback is inconsistent, so it must not be copied.
    error.sqlite_error().is_some_and(|error| {
        codes.contains(&error.code) && error.extended_code != ffi::SQLITE_READONLY_ROLLBACK
    })
}

/// Copies the database into memory without writing to its directory.
pub(super) fn load_unwritable(dir: &Path) -> rusqlite::Result<Connection> {
    match connect(dir).and_then(|disk| copy_to_memory(&disk)) {
        Err(error) if is_unwritable(&error) => {}
        loaded => return loaded,
    }
    // SQLite cannot create the WAL or its index. `immutable` needs neither, but would miss the changes in an existing
    // WAL. An exclusive connection keeps the index in memory, and `unix-none` skips the lock that needs write access.
    let has_wal = dir.join(format!("{FILE}-wal")).exists();
    let parameters = if has_wal { "vfs=unix-none" } else { "immutable=1" };
    let disk = connect_with(dir, OpenFlags::SQLITE_OPEN_READ_ONLY, parameters)?;
    disk.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    disk.pragma_update(None, "locking_mode", "exclusive")?;
    copy_to_memory(&disk)
}

fn copy_to_memory(from: &Connection) -> rusqlite::Result<Connection> {
    let mut memory = Connection::open_in_memory()?;
    copy(from, &mut memory)?;
    Ok(memory)
}

/// Copies all pages at once. A concurrent reader makes this fail, and the next attempt starts over.
fn copy(from: &Connection, to: &mut Connection) -> rusqlite::Result<()> {
    match Backup::new(from, to)?.step(-1)? {
        StepResult::Done => Ok(()),
        _ => Err(rusqlite::Error::SqliteFailure(
            rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_BUSY),
            None,
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{cp, names, own, peer};
    use super::*;
    use crate::sync::Effect;
    use uuid::Uuid;

    #[test]
    fn full_disk_does_not_block_a_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let peers = (1..=9).map(|n| peer(n, "p")).collect();
        store
            .apply_effect(&Effect::Replace {
                checkpoint: cp(5),
                own: own("me"),
                peers,
                names: Default::default(),
            })
            .unwrap();
        let pages = |sql: &Connection| -> i64 {
            sql.pragma_query_value(None, "page_count", |row| row.get(0)).unwrap()
        };
        let page_limit = pages(&store.sql);
        store.sql.pragma_update(None, "max_page_count", page_limit).unwrap();
        let change = |seq, name: &str| Effect::Patch {
            checkpoint: cp(seq),
            own: None,
            upserts: vec![peer(1, name)],
            removed: vec![Uuid::from_bytes([seq as u8; 16])],
            names: Default::default(),
            revoked_through: None,
        };
        let long = "n".repeat(50_000);
        store.apply_effect(&change(6, &long)).unwrap();
        store.apply_effect(&change(7, &long)).unwrap();
        assert_eq!((names(&store).len(), store.position().unwrap().checkpoint), (7, Some(cp(7))));
        // A change that must be durable is rejected.
        assert_eq!(store.delete_identity().err().unwrap().code(), "state_no_room");
        let reader = Store::open_read_only(dir.path()).unwrap().unwrap();
        assert_eq!((names(&reader).len(), reader.position().unwrap().checkpoint), (9, Some(cp(5))));

        let disk = store.behind.as_ref().unwrap().disk.as_ref().unwrap();
        disk.pragma_update(None, "max_page_count", 1_000_000).unwrap();
        store.set_urls(&[]).unwrap();
        assert_eq!(reader.position().unwrap().checkpoint, Some(cp(5)), "it is not tried each time");
        store.on_disk().unwrap();
        assert_eq!((names(&reader).len(), reader.position().unwrap().checkpoint), (7, Some(cp(7))));
        store.apply_effect(&change(8, "short")).unwrap();
        drop(store);
        assert_eq!(names(&Store::open(dir.path()).unwrap()).len(), 6);
    }
}
