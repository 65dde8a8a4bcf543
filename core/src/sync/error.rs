//! Protocol violations that close an agent's sync stream.

/// A protocol violation by the agent, which closes the stream.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SyncError {
    /// Not `32 hex . decimal`.
    #[error("hello or ack with a malformed checkpoint")]
    Checkpoint,
    /// An empty frame, or one that only a server sends.
    #[error("unexpected frame type from an agent")]
    Direction,
    /// Anything before hello.
    #[error("the first frame must be hello")]
    HelloFirst,
    /// A second hello.
    #[error("duplicate hello")]
    DuplicateHello,
}

impl SyncError {
    /// Stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Checkpoint => "sync_checkpoint",
            Self::Direction => "sync_direction",
            Self::HelloFirst => "sync_hello_first",
            Self::DuplicateHello => "sync_hello_twice",
        }
    }
}
