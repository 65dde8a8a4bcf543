//! When a keepalive, a handshake or a retransmission is due (whitepaper, section 6).

use super::constants::{
    KEEPALIVE_TIMEOUT, REJECT_AFTER_TIME, REKEY_AFTER_MESSAGES, REKEY_AFTER_TIME,
    REKEY_ATTEMPT_TIME, REKEY_TIMEOUT,
};
use super::session::{Role, Session};

/// Leaves the initiator 30 seconds for its rekey, and the responder as many before the session expires.
const RESPONDER_REKEY_AFTER_TIME: u64 = 150_000;
/// The shortest time between two initiations to one peer.
pub(super) const FAST_RETRY_INTERVAL: u64 = 700;
/// A handshake checks the path to a peer with persistent keepalives if data has had no reply for this long.
const PATH_CHECK_TIMEOUT: u64 = 2_000;
/// A younger session is not checked, so a one-way flow costs at most one handshake in this time.
const PATH_CHECK_INTERVAL: u64 = 30_000;

/// The traffic with a peer, as the data path recorded it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    /// The last transport messages in each direction.
    pub sent_ms: u64,
    pub received_ms: u64,
    /// The oldest data sent since anything was received.
    pub unanswered_ms: Option<u64>,
    /// The oldest data received since anything was sent.
    pub unacknowledged_ms: Option<u64>,
    /// The peer was silent during a whole handshake attempt, and still is.
    pub has_timed_out: bool,
}

/// What the layers above need from a peer's timers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// Packets are waiting for a session.
    pub has_staged_packets: bool,
    /// Keeps NAT mappings open; 0 is off.
    pub persistent_keepalive_ms: u64,
    /// Path discovery is trying the peer's endpoints.
    pub is_searching: bool,
}

impl Activity {
    pub fn needs_keepalive(&self, demand: Demand, now_ms: u64) -> bool {
        // 6.5: acknowledge data, so that the peer can tell a one-way flow from a dead session.
        let is_passive = self.unacknowledged_ms.is_some_and(|at| now_ms >= at + KEEPALIVE_TIMEOUT);
        let interval_ms = demand.persistent_keepalive_ms;
        is_passive || interval_ms != 0 && now_ms >= self.sent_ms + interval_ms
    }

    pub fn needs_handshake(&self, current: Option<&Session>, demand: Demand, now_ms: u64) -> bool {
        let is_unanswered_for = |limit| self.unanswered_ms.is_some_and(|at| now_ms >= at + limit);

        // 6.5: not even a keepalive acknowledged our data, so the peer has lost the session.
        if is_unanswered_for(KEEPALIVE_TIMEOUT + REKEY_TIMEOUT) {
            return true;
        }

        // 6.4: the first packet starts a handshake. So does the first one after an attempt has timed out.
        let Some(session) = current else { return demand.has_staged_packets };
        if self.has_timed_out && self.unanswered_ms.is_some() {
            return true;
        }

        // 6.2: either side rekeys by message count. Only the initiator rekeys by age, so that the two do not collide.
        // It does so when it sends, or when it receives so late that its keepalive would miss the session's end.
        let last_chance = REJECT_AFTER_TIME - KEEPALIVE_TIMEOUT - REKEY_TIMEOUT;
        let is_old = self.sent_ms >= session.created_ms + REKEY_AFTER_TIME
            || self.received_ms >= session.created_ms + last_chance;
        if session.sent() >= REKEY_AFTER_MESSAGES || session.role == Role::Initiator && is_old {
            return true;
        }

        // Deviation: the responder rekeys if the initiator has sent past REKEY_AFTER_TIME without doing so.
        // After crossing handshakes, some implementations do not count themselves as the initiator.
        let is_overdue = self.received_ms >= session.created_ms + REKEY_AFTER_TIME;
        if is_overdue && self.sent_ms >= session.created_ms + RESPONDER_REKEY_AFTER_TIME {
            return true;
        }

        // Deviation: an early handshake detects a gateway's failover in 2 seconds instead of 15.
        // A needless one only rotates the keys, and the current session carries the traffic meanwhile.
        demand.persistent_keepalive_ms != 0
            && now_ms >= session.created_ms + PATH_CHECK_INTERVAL
            && is_unanswered_for(PATH_CHECK_TIMEOUT)
    }
}

/// The next step of a handshake attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Wait,
    /// Send the pending initiation again.
    Retransmit,
    /// Send a new initiation, which replaces the pending one.
    Initiate,
    GiveUp,
}

/// The timers of one handshake attempt (6.4).
///
/// Deviation: the whitepaper sends one initiation per `REKEY_TIMEOUT`, which is too slow to try several endpoints.
/// A *fast* attempt retries sooner, in two ways that keep slow links working:
/// - It retransmits the same initiation. A responder that already has it drops the copy, so the response stays valid.
/// - A new initiation voids the response to the last one, but only it recovers from a lost response. Its timeout starts
///   at twice the last round trip, and doubles up to `REKEY_TIMEOUT`. So it soon exceeds any round trip that WireGuard allows.
///
/// A request from the layers above also triggers a new initiation. It follows a rare event, such as
/// a failover or a clock step.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryTimer {
    pub started_ms: u64,
    /// When the pending initiation was created.
    initiated_ms: Option<u64>,
    /// When an initiation was last sent to this peer, including before this attempt.
    sent_ms: Option<u64>,
    response_timeout_ms: u64,
    jitter_ms: u64,
    /// The last round trip was shorter than the time between two retransmissions.
    is_short_path: bool,
    is_retransmitted: bool,
    has_cookie: bool,
    /// The layers above want a new initiation.
    pub is_requested: bool,
}

impl RetryTimer {
    pub fn start(
        sent_ms: Option<u64>,
        round_trip_ms: Option<u64>,
        has_session: bool,
        now_ms: u64,
    ) -> Self {
        // A voided response delays a first connection, but costs nothing while a session carries the traffic.
        let unmeasured_ms = if has_session { FAST_RETRY_INTERVAL } else { REKEY_TIMEOUT };
        let timeout_ms = round_trip_ms.map_or(unmeasured_ms, |ms| ms * 2);
        Self {
            started_ms: now_ms,
            initiated_ms: None,
            sent_ms,
            response_timeout_ms: timeout_ms.clamp(FAST_RETRY_INTERVAL, REKEY_TIMEOUT),
            jitter_ms: 0,
            is_short_path: round_trip_ms.is_some_and(|ms| ms < FAST_RETRY_INTERVAL),
            is_retransmitted: false,
            has_cookie: false,
            is_requested: false,
        }
    }

    pub fn is_over(&self, now_ms: u64) -> bool {
        now_ms >= self.started_ms + REKEY_ATTEMPT_TIME
    }

    /// The round trip of a response that arrives now. After a retransmission it is ambiguous (Karn's algorithm).
    pub fn round_trip_ms(&self, now_ms: u64) -> Option<u64> {
        self.initiated_ms.filter(|_| !self.is_retransmitted).map(|at| now_ms.saturating_sub(at))
    }

    pub fn poll(&self, has_session: bool, demand: Demand, now_ms: u64) -> Retry {
        if self.is_over(now_ms) {
            return Retry::GiveUp;
        }
        if self.sent_ms.is_some_and(|at| now_ms < at + FAST_RETRY_INTERVAL + self.jitter_ms) {
            return Retry::Wait;
        }
        let Some(initiated_ms) = self.initiated_ms.filter(|_| !self.is_requested) else {
            return Retry::Initiate;
        };
        // One lost datagram must not look like a lost path.
        let is_path_check = has_session
            && demand.persistent_keepalive_ms != 0
            && now_ms < self.started_ms + REKEY_TIMEOUT;
        let is_fast = demand.is_searching || is_path_check;
        let timeout_ms = if is_fast { self.response_timeout_ms } else { REKEY_TIMEOUT };
        match now_ms >= initiated_ms + timeout_ms + self.jitter_ms {
            true => Retry::Initiate,
            // Path discovery counts unanswered initiations, so a slow path that works gets no
            // needless copies.
            false if demand.is_searching || is_path_check && self.is_short_path => {
                Retry::Retransmit
            }
            false => Retry::Wait,
        }
    }

    pub fn record_initiation(&mut self, jitter_ms: u64, now_ms: u64) {
        if self.initiated_ms.replace(now_ms).is_some() {
            self.response_timeout_ms = (self.response_timeout_ms * 2).min(REKEY_TIMEOUT);
        }
        (self.sent_ms, self.jitter_ms) = (Some(now_ms), jitter_ms);
        (self.is_retransmitted, self.is_requested) = (false, false);
    }

    /// Deviation: the first cookie of an attempt brings the next initiation forward, where 6.6 waits for `REKEY_TIMEOUT`.
    /// That happens once, so it adds little to the peer's load. The peer did not process the pending initiation.
    pub fn record_cookie(&mut self, now_ms: u64) {
        if !std::mem::replace(&mut self.has_cookie, true)
            && let Some(initiated_ms) = self.initiated_ms.take()
        {
            let timeout_ms = now_ms.saturating_sub(initiated_ms) * 2;
            self.response_timeout_ms = timeout_ms.clamp(self.response_timeout_ms, REKEY_TIMEOUT);
        }
    }

    pub fn record_retransmission(&mut self, now_ms: u64) {
        (self.sent_ms, self.is_retransmitted) = (Some(now_ms), true);
    }
}
