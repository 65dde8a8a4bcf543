//! Errors between a program and VPP.

use std::fmt::{self, Debug, Display};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::code::Code;

/// Why a request failed.
#[derive(thiserror::Error)]
pub enum Error {
    /// VPP is not listening on this socket, or does not respond.
    #[error("cannot reach VPP at {}: {cause}; {}", path.display(), hint(cause))]
    Unreachable {
        /// The API socket.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },

    /// This VPP lacks messages, or defines them with different fields. Nothing was sent.
    #[error(
        "this VPP is incompatible with this client, which was built for 24.10: {}",
        list(missing)
    )]
    Incompatible {
        /// All messages that differ.
        missing: Vec<Missing>,
    },

    /// VPP understood the request and rejected it.
    #[error("VPP rejected {message}: {code}")]
    Refused {
        /// The request.
        message: &'static str,
        /// The `retval` of the reply.
        code: Code,
    },

    /// The connection was lost, and the request may or may not have been executed. VPP loses its
    /// configuration on a restart, so reconnect and configure it again.
    #[error("the connection to VPP was lost ({cause}); check that VPP is running")]
    Disconnected {
        /// Why the connection closed.
        cause: Arc<str>,
    },

    /// VPP's reply does not match its definition.
    #[error("VPP's reply to {message} is malformed: {cause}")]
    Malformed {
        /// The request.
        message: &'static str,
        /// The reason, as text.
        cause: String,
    },

    /// The request has a value that its field cannot hold. Nothing was sent.
    #[error("{message} cannot be sent: {cause}")]
    Invalid {
        /// The request.
        message: &'static str,
        /// The reason, as text.
        cause: String,
    },

    /// Events arrived faster than the program consumed them. Query VPP for the current state.
    #[error("{count} events were dropped because the program did not read them in time")]
    Missed {
        /// Number of dropped events.
        count: u64,
    },
}

/// Same as `Display`, because a `main` that returns an error prints its `Debug` form.
impl Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

/// A message that this VPP lacks or defines differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// Name and CRC of the client's message.
    pub wanted: &'static str,
    /// Name and CRC of VPP's message of this name, if it has one.
    pub found: Option<String>,
}

impl Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.found {
            None => write!(f, "no {}", self.wanted),
            Some(found) => write!(f, "{found} instead of {}", self.wanted),
        }
    }
}

fn list(missing: &[Missing]) -> String {
    let names: Vec<_> = missing.iter().map(ToString::to_string).collect();
    let mut text = names.join(", ");
    if missing.iter().any(|message| message.found.is_none()) {
        text.push_str("; check that the plugin is loaded with `vppctl show plugins`");
    }
    text
}

fn hint(cause: &io::Error) -> &'static str {
    match cause.kind() {
        io::ErrorKind::NotFound => {
            "is VPP running, and does its startup.conf have `socksvr { default }`?"
        }
        io::ErrorKind::PermissionDenied => "run the program as root or in the group `vpp`",
        io::ErrorKind::ConnectionRefused => "the socket exists, but VPP is no longer running",
        _ => "is this VPP's API socket?",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_include_a_remedy() {
        let missing = vec![
            Missing { wanted: "acl_del_ef34fea4", found: None },
            Missing { wanted: "show_version_51077d14", found: Some("show_version_1".to_owned()) },
        ];
        assert_eq!(
            Error::Incompatible { missing }.to_string(),
            "this VPP is incompatible with this client, which was built for 24.10: \
             no acl_del_ef34fea4, show_version_1 instead of show_version_51077d14; check that \
             the plugin is loaded with `vppctl show plugins`"
        );
        let refused = Error::Refused { message: "acl_del", code: Code::NO_SUCH_ENTRY };
        assert_eq!(refused.to_string(), "VPP rejected acl_del: NO_SUCH_ENTRY (-6)");
    }
}
