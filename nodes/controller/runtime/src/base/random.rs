//! Randomness, taken only from the operating system.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use uuid::Uuid;

/// Returns random bytes. Deliberately panics if the system's generator fails, because no secret can
/// be generated without it.
#[allow(clippy::expect_used)] // getrandom(2) cannot fail on a booted Linux, and continuing would produce guessable secrets.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system's random number generator failed");
    bytes
}

/// Number of ids whose random bytes are fetched at once, to avoid a system call per request.
const ID_BATCH: usize = 64;

thread_local! {
    static IDS: RefCell<Vec<[u8; 16]>> = const { RefCell::new(Vec::new()) };
}

/// Returns random bytes for an id. Not for secrets, because the unused rest of the batch stays in
/// memory.
fn id_bytes() -> [u8; 16] {
    IDS.with_borrow_mut(|ids| {
        if ids.is_empty() {
            ids.extend(bytes::<{ ID_BATCH * 16 }>().as_chunks().0);
        }
        ids.pop().unwrap_or_default()
    })
}

/// A random id (RFC 9562 version 4).
pub fn uuid() -> Uuid {
    uuid::Builder::from_random_bytes(id_bytes()).into_uuid()
}

/// A time-ordered id (RFC 9562 version 7), so that resources created together are adjacent in maps
/// and tables.
pub fn uuid_sorted(now_ms: u64) -> Uuid {
    let random = id_bytes();
    uuid::Builder::from_unix_timestamp_millis(now_ms, random.first_chunk().unwrap_or(&[0; 10]))
        .into_uuid()
}

/// Generates request ids from a random per-process prefix and a counter.
pub struct RequestIds(u64, AtomicU64);

impl Default for RequestIds {
    fn default() -> Self {
        Self(u64::from_be_bytes(bytes()), AtomicU64::new(1))
    }
}

impl RequestIds {
    pub fn next(&self) -> String {
        format!("{:016x}-{:x}", self.0, self.1.fetch_add(1, Relaxed))
    }
}
