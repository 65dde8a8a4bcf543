//! The UDP relay's only state: which two addresses share each channel. No I/O, no clock.
//!
//! Invariants:
//! - An address is in a pair only if it has returned a cookie, with the proof of a ticket.
//! - A datagram passes only from one end of its channel to the other.
//! - Nothing is stored for a sender until it has proved its address.

use crate::rate_limit::{Pacer, RateLimit};
use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};
use cvlan_base::net::udp_relay::{
    BINDING_LIFETIME_S, Channel, Control, ControlBody, CookieKey, Credentials, Holder, Refusal,
    RelayKey, Token, is_path_message,
};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Maximum number of pairs. Machines beyond it stay on TCP.
const PAIRS_MAX: usize = 1 << 18;
/// Maximum number of pairs of one node.
pub(super) const HOLDER_PAIRS_MAX: usize = 4_096;
/// Pings still pass at the rate limit. The machines would otherwise take the limit for a dead path.
const PATH_MESSAGE_BURST: Duration = Duration::from_millis(100);
/// A cookie is valid in its period and the next.
const COOKIE_PERIOD_S: u64 = 120;

/// A machine's address, and the local address to which it sends. Its firewall accepts replies only from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub remote: SocketAddr,
    pub local: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub instant: Instant,
    /// Only tickets expire by the wall clock.
    pub unix_s: u64,
}

/// The outcome of a datagram that has a channel.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Forward(Route),
    /// The sender has exceeded the rate limit. It gets this notice, if one is due.
    Throttle(Option<Control>),
    Drop,
}

#[derive(Clone, Copy)]
struct End {
    route: Route,
    holder: Holder,
    reference: [u8; 8],
    expires: Instant,
}

struct Pair {
    token: Token,
    ends: [Option<End>; 2],
}

struct Usage {
    pairs: usize,
    pacer: Mutex<Pacer>,
}

/// All workers share it. Only a sender that has proved its address takes the write lock.
pub struct Pairs {
    key: RelayKey,
    cookie_key: CookieKey,
    limit: RateLimit,
    started: Instant,
    table: ShardedLock<Table>,
    /// The number of the last sweep interval since the start.
    sweep: AtomicU64,
}

#[derive(Default)]
struct Table {
    by_channel: HashMap<Channel, Pair>,
    channels: HashMap<Token, Channel>,
    holders: HashMap<Holder, Usage>,
    /// Their tickets count as expired. Only a controller's relay knows any.
    revoked: HashSet<Holder>,
    /// Channels are random, so a datagram from before a restart does not hit another pair.
    channel_hasher: RandomState,
}

impl Pairs {
    pub fn new(key: RelayKey, cookie_key: CookieKey, limit: RateLimit, started: Instant) -> Self {
        Self {
            key,
            cookie_key,
            limit,
            started,
            table: ShardedLock::default(),
            sweep: AtomicU64::new(0),
        }
    }

    fn read(&self) -> ShardedLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> ShardedLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_empty(&self) -> bool {
        self.read().by_channel.is_empty()
    }

    /// The number of pairs that have both ends.
    pub fn count_complete(&self) -> usize {
        self.read().by_channel.values().filter(|pair| pair.ends.iter().all(Option::is_some)).count()
    }

    pub(crate) fn forward(
        &self,
        channel: Channel,
        from: SocketAddr,
        datagram: &[u8],
        now: Instant,
    ) -> Verdict {
        let table = self.read();
        let Some(Pair { token, ends: [Some(first), Some(second)] }) =
            table.by_channel.get(&channel)
        else {
            return Verdict::Drop;
        };
        let (sender, receiver) =
            if first.route.remote == from { (first, second) } else { (second, first) };
        if sender.route.remote != from || sender.expires.min(receiver.expires) <= now {
            return Verdict::Drop;
        }

        if self.limit != RateLimit::NONE
            && let Some(Usage { pacer, .. }) = table.holders.get(&sender.holder)
        {
            let mut pacer = pacer.lock();
            let allowance =
                if is_path_message(datagram) { PATH_MESSAGE_BURST } else { Duration::ZERO };
            if pacer.delay(now).is_some_and(|delay| delay >= allowance) {
                let body = ControlBody::Throttled;
                let notice = Control { token: *token, reference: sender.reference, body };
                return Verdict::Throttle(pacer.take_report(now).then_some(notice));
            }
            pacer.charge(datagram.len(), now);
        }
        Verdict::Forward(receiver.route)
    }

    /// Handles a control message. Returns the reply, and a notice for the other end if the pair has become complete.
    pub fn receive(&self, request: Control, from: Route, now: Now) -> Vec<(Route, Control)> {
        let ControlBody::Bind(credentials) = request.body else { return Vec::new() };
        let reply = |body| (from, Control { body, ..request });
        if let Some(body) = self.check(&request.token, &credentials, from.remote, now) {
            return vec![reply(body)];
        }

        let end = End {
            route: from,
            holder: credentials.holder,
            reference: request.reference,
            expires: now.instant + Duration::from_secs(BINDING_LIFETIME_S),
        };
        let Some(Binding { channel, other, is_refresh }) =
            self.write().bind(request.token, end, self.limit, now.instant)
        else {
            return vec![reply(ControlBody::Refused(Refusal::Full))];
        };
        let body = ControlBody::Bound { channel, is_paired: other.is_some() };
        let notice = other
            .filter(|_| !is_refresh)
            .map(|End { route, reference, .. }| (route, Control { reference, body, ..request }));
        [Some(reply(body)), notice].into_iter().flatten().collect()
    }

    /// Returns the reply to a sender that may not bind yet.
    fn check(
        &self,
        token: &Token,
        credentials: &Credentials,
        from: SocketAddr,
        now: Now,
    ) -> Option<ControlBody> {
        if !self.key.verify(token, credentials) {
            return Some(ControlBody::Refused(Refusal::WrongKey));
        }
        if credentials.expires_s <= now.unix_s || self.read().revoked.contains(&credentials.holder)
        {
            return Some(ControlBody::Refused(Refusal::Expired));
        }
        // A probe has no cookie, and must not report a full relay as usable.
        if self.read().is_full_for(token) {
            return Some(ControlBody::Refused(Refusal::Full));
        }

        let age = now.instant.saturating_duration_since(self.started);
        let period = age.as_secs() / COOKIE_PERIOD_S;
        let is_valid_in = |period| self.cookie_key.verify(&credentials.cookie, from, period);
        let is_proved = is_valid_in(period) || period.checked_sub(1).is_some_and(is_valid_in);
        (!is_proved).then(|| ControlBody::Challenge(self.cookie_key.issue(from, period)))
    }

    /// Returns true for the first worker that asks in each interval.
    pub(super) fn take_sweep(&self, now: Instant, interval: Duration) -> bool {
        let due = now.saturating_duration_since(self.started).div_duration_f64(interval) as u64;
        self.sweep.load(Relaxed) < due && self.sweep.fetch_max(due, Relaxed) < due
    }

    /// Replaces the holders that may not bind, and frees their ends.
    pub fn set_revoked(&self, revoked: HashSet<Holder>, now: Instant) {
        if self.read().revoked != revoked {
            let mut table = self.write();
            table.revoked = revoked;
            table.remove_expired(now);
        }
    }

    /// Frees the ends that were not refreshed.
    pub fn remove_expired(&self, now: Instant) {
        self.write().remove_expired(now);
    }
}

impl Table {
    fn is_full_for(&self, token: &Token) -> bool {
        self.by_channel.len() >= PAIRS_MAX && !self.channels.contains_key(token)
    }

    /// Returns `None` if the holder has too many pairs, or if two other holders have this token.
    fn bind(&mut self, token: Token, end: End, limit: RateLimit, now: Instant) -> Option<Binding> {
        let is_full = self.holders.get(&end.holder).is_some_and(|it| it.pairs >= HOLDER_PAIRS_MAX);
        let channel = match self.channels.get(&token) {
            Some(channel) => *channel,
            None if is_full || self.is_full_for(&token) => return None,
            None => self.add_pair(token)?,
        };

        let [first, second] = &mut self.by_channel.get_mut(&channel)?.ends;
        let is_own = |slot: &Option<End>| slot.is_some_and(|it| it.holder == end.holder);
        let takes_second = is_own(second) || first.is_some() && !is_own(first);
        let (own, other) = if takes_second { (second, first) } else { (first, second) };
        if !is_own(own) {
            if own.is_some() || is_full {
                return None;
            }
            let unused = || Usage { pairs: 0, pacer: Pacer::new(limit, now).into() };
            self.holders.entry(end.holder).or_insert_with(unused).pairs += 1;
        }

        let is_live = |it: &End| now < it.expires;
        let is_refresh = own.replace(end).filter(is_live).is_some_and(|it| it.route == end.route);
        Some(Binding { channel, other: other.filter(is_live), is_refresh })
    }

    fn add_pair(&mut self, token: Token) -> Option<Channel> {
        let mut candidates = (0..u8::MAX).map(|attempt| {
            let [first, second, third, ..] =
                self.channel_hasher.hash_one((token, attempt)).to_le_bytes();
            Channel::new([first, second, third])
        });
        let channel = candidates.find(|channel| !self.by_channel.contains_key(channel))?;
        self.by_channel.insert(channel, Pair { token, ends: [None; 2] });
        self.channels.insert(token, channel);
        Some(channel)
    }

    fn remove_expired(&mut self, now: Instant) {
        self.by_channel.retain(|_, pair| {
            let is_over = |end: &mut End| end.expires <= now || self.revoked.contains(&end.holder);
            let expired = pair.ends.iter_mut().filter_map(|it| it.take_if(is_over));
            for end in expired {
                if let Some(usage) = self.holders.get_mut(&end.holder) {
                    usage.pairs -= 1;
                }
            }
            let is_used = pair.ends.iter().any(Option::is_some);
            if !is_used {
                self.channels.remove(&pair.token);
            }
            is_used
        });
        self.holders.retain(|_, usage| usage.pairs > 0);
    }
}

struct Binding {
    channel: Channel,
    other: Option<End>,
    /// The sender's end existed already, at the same address.
    is_refresh: bool,
}
