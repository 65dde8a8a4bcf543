//! The state of one peer that the data path shares with the control thread: its sessions (whitepaper, 6.3) and its activity.

use super::constants::REKEY_TIMEOUT;
use super::session::{Role, Session};
use super::timers::Activity;
use crate::DropReason;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Incoming messages may use any of these sessions. Only `current` sends.
#[derive(Default)]
struct Sessions {
    previous: Option<Arc<Session>>,
    current: Option<Arc<Session>>,
    /// A session in which this side is the responder, until the initiator confirms it with a
    /// transport message.
    next: Option<Arc<Session>>,
    /// Deviation: the other session, if both sides initiated at once. The peer may send with either.
    /// The kernel discards one session here, and the packets in flight with it. This one expires like any other.
    crossed: Option<Arc<Session>>,
    /// Number of sessions that have moved from `next` to `current`.
    confirmations: u64,
}

impl Sessions {
    fn all(&self) -> impl Iterator<Item = &Arc<Session>> {
        [&self.current, &self.previous, &self.next, &self.crossed].into_iter().flatten()
    }

    fn keep_crossed(&mut self, session: Arc<Session>) {
        // If the last handshakes crossed too, the peer may have sent with that session instead of the previous one.
        let last_crossed = self.crossed.replace(session);
        let last_used = |slot: &Option<Arc<Session>>| read(&slot.as_ref()?.received_ms);
        if last_used(&last_crossed) > last_used(&self.previous) {
            self.previous = last_crossed;
        }
    }

    fn is_next(&self, session: &Arc<Session>) -> bool {
        self.next.as_ref().is_some_and(|next| Arc::ptr_eq(next, session))
    }
}

/// The times have the meanings of [`Activity`].
#[derive(Default)]
pub(crate) struct Channel {
    sessions: RwLock<Sessions>,
    sent_ms: AtomicU64,
    received_ms: AtomicU64,
    unanswered_ms: AtomicU64,
    unacknowledged_ms: AtomicU64,
    has_timed_out: AtomicBool,
}

impl Channel {
    fn sessions(&self) -> RwLockReadGuard<'_, Sessions> {
        self.sessions.read()
    }

    fn sessions_mut(&self) -> RwLockWriteGuard<'_, Sessions> {
        self.sessions.write()
    }

    /// The session for outgoing packets, unless it has expired.
    pub fn current(&self, now_ms: u64) -> Option<Arc<Session>> {
        self.sessions().current.as_ref().filter(|session| !session.is_expired(now_ms)).cloned()
    }

    /// The session for an incoming message with this receiver index.
    pub fn find(&self, index: u32, now_ms: u64) -> Result<Arc<Session>, DropReason> {
        let sessions = self.sessions();
        let found = sessions.all().find(|session| session.local_index == index);
        found
            .filter(|session| !session.is_expired(now_ms))
            .cloned()
            .ok_or(DropReason::UnknownSession)
    }

    pub fn record_sent(&self, is_data: bool, now_ms: u64) {
        self.sent_ms.store(now_ms, Relaxed);
        clear(&self.unacknowledged_ms);
        if is_data {
            start(&self.unanswered_ms, now_ms);
        }
    }

    /// Records transport messages that `session` has authenticated. Returns true if they made it the current one.
    pub fn record_received(&self, session: &Arc<Session>, is_data: bool, now_ms: u64) -> bool {
        self.received_ms.store(now_ms, Relaxed);
        self.record_authenticated();
        if is_data {
            start(&self.unacknowledged_ms, now_ms);
        }
        let is_first = session.received_ms.swap(now_ms, Relaxed) == 0;
        is_first && self.confirm(session)
    }

    fn confirm(&self, session: &Arc<Session>) -> bool {
        let sessions = &mut *self.sessions_mut();
        if !sessions.is_next(session) {
            return false;
        }
        sessions.confirmations += 1;
        let has_crossed = |own: &Session| {
            own.role == Role::Initiator && session.created_ms < own.created_ms + REKEY_TIMEOUT
        };
        match std::mem::replace(&mut sessions.current, sessions.next.take()) {
            Some(own) if has_crossed(&own) => sessions.keep_crossed(own),
            replaced => sessions.previous = replaced,
        }
        true
    }

    /// Any authenticated message proves that the peer is alive.
    pub(super) fn record_authenticated(&self) {
        clear(&self.unanswered_ms);
        if self.has_timed_out() {
            self.has_timed_out.store(false, Relaxed);
        }
    }

    /// The sessions stay: a peer that returns may still use them.
    pub(super) fn record_timeout(&self, attempt_started_ms: u64) {
        clear(&self.unanswered_ms);
        self.has_timed_out.store(self.received_ms.load(Relaxed) < attempt_started_ms, Relaxed);
    }

    /// Returns true if the peer was silent during a whole handshake attempt, and still is.
    pub fn has_timed_out(&self) -> bool {
        self.has_timed_out.load(Relaxed)
    }

    /// When the oldest unanswered data was sent.
    pub fn unanswered_ms(&self) -> Option<u64> {
        read(&self.unanswered_ms)
    }

    pub(super) fn activity(&self) -> Activity {
        Activity {
            sent_ms: self.sent_ms.load(Relaxed),
            received_ms: self.received_ms.load(Relaxed),
            unanswered_ms: self.unanswered_ms(),
            unacknowledged_ms: read(&self.unacknowledged_ms),
            has_timed_out: self.has_timed_out(),
        }
    }

    /// Adds the session of a handshake. The initiator sends with it at once, the responder after its confirmation.
    pub(super) fn install(&self, session: Session) {
        let (sessions, role) = (&mut *self.sessions_mut(), session.role);
        let session = Arc::new(session);
        if role == Role::Responder {
            sessions.next = Some(session);
            return;
        }
        sessions.previous = sessions.current.replace(session);
        if let Some(next) = sessions.next.take() {
            sessions.keep_crossed(next);
        }
    }

    /// Deviation: keys are erased when they expire, not after three times `REJECT_AFTER_TIME`. Nothing can use them later.
    pub(super) fn erase_expired(&self, now_ms: u64) {
        if self.sessions().all().any(|session| session.is_expired(now_ms)) {
            let Sessions { previous, current, next, crossed, .. } = &mut *self.sessions_mut();
            for slot in [previous, current, next, crossed] {
                slot.take_if(|session| session.is_expired(now_ms));
            }
        }
    }

    pub(super) fn has_index(&self, index: u32) -> bool {
        self.sessions().all().any(|session| session.local_index == index)
    }

    /// Returns true if the peer's handshake only lacks its confirmation, which may still arrive.
    pub(super) fn awaits_confirmation(&self, now_ms: u64) -> bool {
        self.sessions().next.as_ref().is_some_and(|next| now_ms < next.created_ms + REKEY_TIMEOUT)
    }

    pub(super) fn confirmations(&self) -> u64 {
        self.sessions().confirmations
    }
}

fn read(time_ms: &AtomicU64) -> Option<u64> {
    Some(time_ms.load(Relaxed)).filter(|at_ms| *at_ms != 0)
}

// These two write only on a change, so that the threads of both directions rarely contend for a cache line.
fn start(time_ms: &AtomicU64, now_ms: u64) {
    if time_ms.load(Relaxed) == 0 {
        time_ms.store(now_ms, Relaxed);
    }
}

fn clear(time_ms: &AtomicU64) {
    if time_ms.load(Relaxed) != 0 {
        time_ms.store(0, Relaxed);
    }
}
