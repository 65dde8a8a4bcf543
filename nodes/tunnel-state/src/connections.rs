//! `connections.bin`: saves the connection tracking table from a clean shutdown to the next start.
//! Also used by gateways.
//!
//! The file is emptied at startup, so a crash never restores a stale table.

use crate::files::replace;
use cvlan_system::tcp_sockets::tcp_connections;
use cvlan_tunnel::{FilterMemory, SAVED_TABLE_BYTES_MAX, uptime_ms};
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// The name of the file in the state directory.
pub const CONNECTIONS: &str = "connections.bin";
/// The first ephemeral port of most systems.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// A connection table and its file. File errors are only logged: the filter then picks connections
/// up mid-stream.
pub struct ConnectionFile {
    path: PathBuf,
    memory: Arc<FilterMemory>,
    /// The previous process's table was loaded.
    is_restored: bool,
}

impl ConnectionFile {
    /// Loads the table that was saved in `directory` into `memory`, and empties the file.
    pub fn load(directory: &Path, memory: Arc<FilterMemory>) -> Self {
        let path = directory.join(CONNECTIONS);
        let saved = read(&path);
        let is_first_start = saved.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let has_table = saved.as_ref().is_ok_and(|bytes| !bytes.is_empty());
        let emptied =
            OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&path);
        let problem = match (saved, emptied) {
            _ if is_first_start => None,
            (Ok(bytes), _) if bytes.is_empty() => None,
            (Ok(bytes), Ok(_)) => memory
                .load_table(&bytes, uptime_ms(), unix_ms())
                .err()
                .map(|error| error.to_string()),
            (Err(error), _) | (_, Err(error)) => Some(error.to_string()),
        };
        let is_restored = has_table && problem.is_none();
        if let Some(problem) = problem {
            let path = path.display();
            tracing::warn!(
                "ignoring {path}: {problem}; without this saved connection table, some open \
                 connections may have to reconnect"
            );
        }
        Self { path, memory, is_restored }
    }

    /// Imports the untracked connections of `addresses` from the kernel, as after a crash or an
    /// upgrade from an older version. Mid-stream pickup alone would break an allowed connection
    /// whose reverse direction is denied.
    pub fn adopt_sockets(&self, addresses: &[IpAddr]) {
        if addresses.is_empty() {
            return;
        }
        if !self.is_restored {
            self.memory.expect_midstream(uptime_ms());
        }
        let connections = tcp_connections().unwrap_or_else(|error| {
            tracing::warn!(
                "cannot list the TCP sockets: {error}; some open connections through the tunnel \
                 may have to reconnect"
            );
            Vec::new()
        });
        for open in connections.iter().filter(|open| addresses.contains(&open.local.ip())) {
            let (initiator, responder) = match open.is_inbound {
                true => (open.remote, open.local),
                // The listener may have closed after it accepted this connection.
                false if open.remote.port() >= EPHEMERAL_PORT_MIN => continue,
                false => (open.local, open.remote),
            };
            self.memory.add_connection(initiator, responder, uptime_ms());
        }
    }

    /// Call it after the data plane has stopped, so that the table is final.
    pub fn save(&self) {
        if let Some(bytes) = self.memory.save_table(uptime_ms(), unix_ms())
            && let Err(error) = replace(&self.path, &bytes)
        {
            tracing::warn!(
                "cannot save the connection table: {error}; some open connections may have to \
                 reconnect after the next start"
            );
        }
    }

    /// Forgets all connections, as when the machine leaves its CVLAN.
    pub fn clear(&self) {
        self.memory.clear_table();
    }
}

/// A file over the size limit is truncated, and then fails its checksum.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(SAVED_TABLE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn unix_ms() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
