//! Timeouts and limits of the protocol between members, and the capabilities of a version.

use crate::options::Limits;
use crate::peer::codec::EXTENSION_LEVEL;
use cvlan_base::machine::StateMachine;
use std::time::Duration;

/// The kind of log, in a hello.
pub(crate) const CLUSTER: &str = "cvlan";

/// Timeout for connecting and exchanging hellos.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Reconnect backoff, which doubles after each failed attempt.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(50);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Timeout for appending sent entries. openraft sets none on a stream of them.
pub(crate) const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number and size of append requests in flight to one member. Kept small, because
/// heartbeats queue behind them.
pub(crate) const APPEND_WINDOW: usize = 16;
pub(crate) const APPEND_BYTES: usize = 512 << 10;

/// Window for the parts of a long request. It shrinks when responses lag the fastest one by more
/// than the target delay, because heartbeats then lag too (as in LEDBAT, RFC 6817).
pub(crate) const PARTS_MIN: usize = 2;
pub(crate) const PARTS_MAX: usize = 16;
pub(crate) const PART_TARGET_DELAY_US: u64 = 75_000;

/// Size of a snapshot chunk, and the number of chunks in flight. Kept small, so that heartbeats fit
/// between them.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
pub(crate) const CHUNK_WINDOW: usize = 4;

/// Timeouts for accepting a snapshot chunk, and for installing a whole snapshot.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum compressed and uncompressed size of an accepted snapshot, in bytes.
pub(crate) const SNAPSHOT_COMPRESSED_MAX: u64 = 1 << 30;
pub(crate) const SNAPSHOT_UNCOMPRESSED_MAX: u64 = 8 << 30;

/// Maximum number and size of one peer's outstanding requests. Beyond that, reading pauses.
pub(crate) const OPEN_REQUESTS: usize = 1024;
pub(crate) const OPEN_BYTES: usize = 64 << 20;

/// The ping interval, which is also the ping timeout.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Extra time to allow for this many bytes in flight. The slowest supported link carries 1 MB per
/// second.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}

/// The client closes a connection after this long without any response, plus the [`transfer_time`] allowance
/// of its requests.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// The server closes a connection after this long without a request. Pings arrive every second.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A member that has not responded for longer counts as lost.
pub(crate) const LOST_MS: u64 = 2_500;

/// Pause between retries of a request to the leader.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// An emulated version below this feature level supports no protocol extensions.
const EXTENSIONS_SINCE_LEVEL: u32 = 2;

/// The features and protocol extensions that a version supports.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capabilities {
    /// The highest supported feature level.
    pub(crate) level: u32,
    /// The highest supported protocol extension: [`codec::EXTENSION_LEVEL`].
    pub(crate) extensions: u8,
}

impl Capabilities {
    /// The capabilities of this version, or of the version that it emulates.
    pub(crate) fn of<M: StateMachine>(limits: &Limits) -> Self {
        let extensions = if limits.level.is_some_and(|emulated| emulated < EXTENSIONS_SINCE_LEVEL) {
            0
        } else {
            EXTENSION_LEVEL
        };
        Self { level: limits.known_level::<M>(), extensions }
    }
}
