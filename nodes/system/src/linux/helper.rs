//! Requests to the root helper, for the few operations that no capability grants the daemons' user.
//!
//! systemd starts one helper for each connection (`cvlan-helper.socket`). It reads one request and writes one reply, as JSON.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The daemons' units set this variable. Without it, a process performs the operations itself.
pub const SOCKET_VARIABLE: &str = "CVLAN_HELPER_SOCKET";
/// Maximum size of a request or a reply.
pub const MESSAGE_BYTES_MAX: u64 = 8 << 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// No request names a file or a program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelperRequest {
    /// Replaces a device's block in `/etc/hosts`, and removes the blocks of `old_devices`.
    SetHosts {
        device: String,
        lines: Vec<String>,
        old_devices: Vec<String>,
    },
    ConfigureLink {
        ifname: String,
        server: IpAddr,
        domains: BTreeSet<String>,
    },
    RevertLink {
        ifname: String,
    },
    FlushCaches,
    /// Returns the registration token of the service.
    ReadToken,
    /// Removes the token file if it still contains this token.
    DiscardToken {
        token: String,
    },
    /// Asks a controller that the updater already trusts for the cluster's current CAs.
    RefreshAuthorities {
        urls: Vec<String>,
        tenant: String,
    },
}

/// The text is empty unless the request returns one.
pub type HelperReply = Result<String, String>;

pub fn is_configured() -> bool {
    std::env::var_os(SOCKET_VARIABLE).is_some()
}

impl HelperRequest {
    pub async fn send(self) -> io::Result<String> {
        tokio::task::spawn_blocking(move || self.send_blocking()).await?
    }

    pub fn send_blocking(&self) -> io::Result<String> {
        let reply = self.exchange().unwrap_or_else(|error| {
            Err(format!(
                "no reply from the helper ({error}); see `systemctl status cvlan-helper.socket`"
            ))
        });
        reply.map_err(io::Error::other)
    }

    fn exchange(&self) -> io::Result<HelperReply> {
        let mut stream =
            UnixStream::connect(std::env::var_os(SOCKET_VARIABLE).unwrap_or_default())?;
        stream.set_read_timeout(Some(CALL_TIMEOUT))?;
        stream.set_write_timeout(Some(CALL_TIMEOUT))?;
        stream.write_all(&serde_json::to_vec(self)?)?;
        stream.shutdown(Shutdown::Write)?;

        // systemd may hold the connection open after the reply.
        let mut reply = serde_json::Deserializer::from_reader(stream.take(MESSAGE_BYTES_MAX));
        Ok(HelperReply::deserialize(&mut reply)?)
    }
}
