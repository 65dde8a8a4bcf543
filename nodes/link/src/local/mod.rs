//! The local protocol, used between a control daemon and its data daemon, and by tools that query a
//! running daemon.
//!
//! ```text
//! frame = u32 LE length of the rest ‖ u8 format ‖ protobuf (messages.rs)
//! ```
//! Each request gets one reply, in order. Readers skip unknown fields. The format number increases
//! only for incompatible changes; both sides then report that a restart is needed.

mod messages;
mod socket;

use prost::Message;

pub use messages::*;
pub use socket::{Client, is_authorized, listen, respond, serve};

/// First byte of every frame.
pub const FORMAT: u8 = 2;
/// Maximum frame size: enough for a configuration of [`crate::PEERS_MAX`] typical peers.
pub const FRAME_MAX: usize = 64 << 20;

/// An error on a local socket.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// An I/O error on the socket.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// The socket cannot be created.
    #[error("cannot listen at {path}: {what}")]
    Listen {
        /// The socket's path.
        path: String,
        /// The cause and its remedy.
        what: String,
    },
    /// No daemon is listening on the socket.
    #[error("cannot reach {path}: {source}; is the daemon running?")]
    Unreachable {
        /// The socket's path.
        path: String,
        source: std::io::Error,
    },
    /// Another daemon is already listening on the socket.
    #[error("{0} is in use by another daemon")]
    InUse(String),
    /// A frame over [`FRAME_MAX`].
    #[error("a frame of {0} bytes is too long")]
    TooLong(usize),
    /// The other side uses a different [`FORMAT`].
    #[error(
        "version mismatch (local protocol format {0}, but this program uses {FORMAT}); restart \
         all CVLAN programs on this machine; traffic keeps flowing in the meantime"
    )]
    Format(u8),
    /// Versions before format 2 close the connection when they see another format.
    #[error(
        "the connection was closed without a reply; if the versions differ, restart all CVLAN \
         programs on this machine; traffic keeps flowing in the meantime"
    )]
    Closed,
    /// The bytes are not a valid message.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// No reply arrived in time.
    #[error("timed out waiting for a reply")]
    Timeout,
    /// The daemon rejected the request.
    #[error("{detail}")]
    Rejected {
        /// Stable, snake_case.
        code: String,
        /// What happened and what to do.
        detail: String,
    },
}

impl LocalError {
    /// Stable error code.
    pub fn code(&self) -> &str {
        match self {
            LocalError::Io(_) => "ipc_io",
            LocalError::Listen { .. } => "ipc_listen",
            LocalError::Unreachable { .. } => "ipc_unreachable",
            LocalError::InUse(_) => "ipc_taken",
            LocalError::TooLong(_) => "ipc_too_long",
            LocalError::Format(_) => "ipc_format",
            LocalError::Closed => "ipc_closed",
            LocalError::Malformed(_) => "ipc_malformed",
            LocalError::Timeout => "ipc_timeout",
            LocalError::Rejected { code, .. } => code,
        }
    }
}

/// Encodes a message as a complete frame.
fn encode(message: &impl Message) -> Result<Vec<u8>, LocalError> {
    let length = message.encoded_len() + 1;
    let prefix = u32::try_from(length)
        .ok()
        .filter(|_| length <= FRAME_MAX)
        .ok_or(LocalError::TooLong(length))?;
    let mut frame = Vec::with_capacity(length + 4);
    frame.extend_from_slice(&prefix.to_le_bytes());
    frame.push(FORMAT);
    message.encode_raw(&mut frame);
    Ok(frame)
}

/// Decodes a message from the bytes after a frame's length prefix.
fn decode<T: Message + Default>(body: &[u8]) -> Result<T, LocalError> {
    let (format, payload) =
        body.split_first().ok_or_else(|| LocalError::Malformed("empty frame".to_owned()))?;
    if *format != FORMAT {
        return Err(LocalError::Format(*format));
    }
    T::decode(payload).map_err(|error| LocalError::Malformed(error.to_string()))
}
