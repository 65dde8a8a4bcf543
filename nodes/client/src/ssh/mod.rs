//! SSH by identity: what the daemons of a server share with its root acceptor (`tool/ssh`).
//!
//! ```text
//!  SYN to port 22 ─► cvland's rules ─► cvlan-ssh.socket ─► acceptor ─► sshd -i ─► PAM ─► hook ─┐
//!                      └ no grant: the ordinary sshd       │ │  ▲──────────────────────────────┘
//!                             cvland: grants, vouching ◄───┘ └──► cvlan-ctrl: checks, login records
//! ```
//! An acceptor outlives upgrades of the daemons, so later versions must still understand these messages.

pub mod consent;
mod listener;
pub mod spool;

pub use listener::serve_acceptors;

use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;
use uuid::Uuid;

/// The loopback port of `cvlan-ssh.socket`.
pub const LISTENER_PORT: u16 = 622;
/// `cvland` requests a [`HostCheck`] from one of these privileged ports. It sends its addresses as a line of JSON.
pub const CHECK_PORTS: RangeInclusive<u16> = 665..=728;
/// Maximum time for which a check delays a connection.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The socket on which `cvland` serves [`GrantRequest`].
pub fn grant_socket(cvland_socket: &Path) -> PathBuf {
    cvland_socket.with_extension("ssh")
}

/// The socket on which `cvlan-ctrl` serves [`ControlRequest`].
pub fn control_socket(cvland_socket: &Path) -> PathBuf {
    cvland_socket.with_extension("sshc")
}

#[derive(Serialize, Deserialize)]
pub enum GrantRequest {
    /// Returns the [`SourceAccess`] of the peer with this address, or `None`.
    Lookup(IpAddr),
    /// Returns whether the node, or its gateway, vouches for this connection to port 22; `None` without a response.
    Vouch { node: Uuid, client: SocketAddr, server: IpAddr },
    /// Checks the consent and the host again, updates the redirect, and returns its [`RedirectState`].
    Refresh,
    /// An acceptor has found this problem. It ends the redirect until the next check.
    Suspend(String),
}

#[derive(Serialize, Deserialize)]
pub enum ControlRequest {
    /// Returns the `SshCheck` for this source, or `None` without a controller.
    Check(Uuid),
    /// The spool has a new attempt.
    Deliver,
}

/// The two ends of a connection. A session ends if any field changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePair {
    pub server: Uuid,
    pub source: Uuid,
    pub source_key: [u8; 32],
}

/// What the SSH rules give one peer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SourceAccess {
    pub nodes: NodePair,
    pub grants: Vec<Grant>,
    /// The grants apply only to the connections that [`GrantRequest::Vouch`] confirms.
    #[serde(default)]
    pub must_vouch: bool,
    /// The last [`HostCheck`] has passed.
    #[serde(default)]
    pub is_host_checked: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Grant {
    pub rule: String,
    pub accounts: Vec<String>,
    /// The account that `own-name` stands for. In `accounts`, an acceptor of 0.4 would allow it even as a system account.
    pub own_name: Option<String>,
    pub needs_check: bool,
    /// In Unix milliseconds; 0 = never.
    pub until_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RedirectState {
    /// This machine's addresses in the CVLAN.
    pub addresses: Vec<IpAddr>,
    pub has_consent: bool,
    /// A [`HostCheck`] has a result.
    pub is_checked: bool,
    /// As in [`HostCheck`].
    pub doubt: Option<String>,
    /// The names of the SSH rules whose destination this machine is.
    pub rules: Vec<String>,
    /// The number of peers whose connections are redirected.
    pub sources: usize,
    /// The names of those that log in without vouching.
    pub sharing: Vec<String>,
    pub error: Option<String>,
}

/// Whether the host's OpenSSH can serve logins by identity.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostCheck {
    pub problem: Option<String>,
    /// Why logins are not known to work, although there is no problem.
    pub doubt: Option<String>,
    /// This machine's addresses on which sshd is configured not to listen.
    pub excluded: Vec<IpAddr>,
}

impl HostCheck {
    pub fn failed(problem: String) -> Self {
        Self { problem: Some(problem), ..Self::default() }
    }
}
