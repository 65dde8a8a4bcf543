//! Remembers an endpoint to which the kernel has rejected UDP GSO, for example because datagrams exceed the first link's MTU.
//!
//! Single datagrams halve the throughput, so a failure must not outlast its path or its route.

use parking_lot::Mutex;
use std::net::SocketAddr;

/// GSO is tried again after this time. A failed attempt loses no packet.
const RETRY_MS: u64 = 10_000;

/// The endpoint of a peer's last failure, and the time of the next attempt.
#[derive(Default)]
pub(crate) struct GsoSupport(Mutex<Option<(SocketAddr, u64)>>);

impl GsoSupport {
    pub fn is_usable(&self, endpoint: SocketAddr, now_ms: u64) -> bool {
        self.0.lock().is_none_or(|(failed, retry_ms)| failed != endpoint || now_ms >= retry_ms)
    }

    pub fn record_failure(&self, endpoint: SocketAddr, now_ms: u64) {
        *self.0.lock() = Some((endpoint, now_ms + RETRY_MS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_affects_one_endpoint_until_the_next_attempt() {
        let [narrow, wide] = ["192.0.2.1:1", "192.0.2.2:1"].map(|it| it.parse().unwrap());
        let gso = GsoSupport::default();
        assert!(gso.is_usable(narrow, 1));

        gso.record_failure(narrow, 1);
        assert!(!gso.is_usable(narrow, RETRY_MS));
        assert!(gso.is_usable(wide, RETRY_MS));
        assert!(gso.is_usable(narrow, RETRY_MS + 1));
    }
}
