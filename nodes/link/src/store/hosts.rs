//! Records the hosts file blocks that this machine has written, so that they can be removed when
//! the settings change.

use super::{Store, StoreError};
use rusqlite::Connection;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS hosts (
  path   BLOB NOT NULL,
  device TEXT NOT NULL,
  PRIMARY KEY (path, device)
) STRICT, WITHOUT ROWID;
";

/// A block of names in a hosts file, between two markers that name a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostsBlock {
    pub path: PathBuf,
    /// The data daemon's TUN device.
    pub device: String,
}

/// Creates the table, which databases of older versions lack.
pub(super) fn prepare(sql: &Connection) -> Result<(), StoreError> {
    Ok(sql.execute_batch(SCHEMA)?)
}

impl Store {
    /// Returns all blocks that may still exist.
    pub fn hosts_blocks(&self) -> Result<Vec<HostsBlock>, StoreError> {
        let mut query = self.sql.prepare_cached("SELECT path, device FROM hosts")?;
        let rows = query.query_map([], |row| Ok((row.get::<_, Vec<u8>>(0)?, row.get(1)?)))?;
        let blocks = rows.map(|row| {
            let (path, device) = row?;
            Ok(HostsBlock { path: OsStr::from_bytes(&path).into(), device })
        });
        blocks.collect()
    }

    /// Records a block. Call this before writing to it.
    pub fn add_hosts_block(&mut self, block: &HostsBlock) -> Result<(), StoreError> {
        if self.hosts_blocks()?.contains(block) {
            return Ok(());
        }
        self.change_hosts_block("INSERT INTO hosts (path, device) VALUES (?, ?)", block)
    }

    /// Deletes the record of a removed block.
    pub fn remove_hosts_block(&mut self, block: &HostsBlock) -> Result<(), StoreError> {
        self.change_hosts_block("DELETE FROM hosts WHERE path = ? AND device = ?", block)
    }

    fn change_hosts_block(&mut self, change: &str, block: &HostsBlock) -> Result<(), StoreError> {
        let path = block.path.as_os_str().as_bytes();
        self.change(|tx| tx.execute(change, (path, &block.device)).map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_recorded_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = OsStr::from_bytes(b"/etc/h\xf6sts");
        let [old, new] = ["cvlan0", "cvlan1"]
            .map(|device| HostsBlock { path: path.into(), device: device.into() });
        let mut store = Store::open(dir.path()).unwrap();
        for block in [&old, &new, &old] {
            store.add_hosts_block(block).unwrap();
        }
        // A machine removes its names only after it has left.
        store.leave().unwrap();
        drop(store);
        let mut store = Store::open(dir.path()).unwrap();
        assert_eq!(store.hosts_blocks().unwrap(), [old.clone(), new.clone()]);
        store.remove_hosts_block(&old).unwrap();
        assert_eq!(store.hosts_blocks().unwrap(), [new]);
    }
}
