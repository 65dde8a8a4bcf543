//! Rate limits for unauthenticated endpoints and polls: a token bucket per client address (IPv6:
//! per /64), with a burst of 5×. Self-service has a bucket per user.

use crate::base::counters::Metrics;
use crate::base::problem::Problem;
use cvlan_core::id::{TenantId, UserId};
use governor::clock::{Clock, DefaultClock};
use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};
use http::StatusCode;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::atomic::Ordering::Relaxed;

/// Number of addresses tracked per limit. Beyond it, buckets that have refilled are evicted.
pub const ADDRESSES_MAX: usize = 65_536;

/// A rate limit; `None` means unlimited.
pub struct Limit<Key: Clone + Eq + Hash = IpAddr> {
    buckets: Option<DefaultKeyedRateLimiter<Key>>,
}

/// All rate limits.
pub struct Limits {
    /// GET /client/discover: 100/s.
    pub discover: Limit,
    /// POST /client/register: 10/s.
    pub register: Limit,
    /// POST /client/poll: 50/s.
    pub poll: Limit,
    /// POST /auth/login and every other request that checks a password: 10/s.
    pub login: Limit,
    /// Unauthenticated requests on the admin listener, and requests that a cluster member without
    /// keys must authenticate through a voter: 50/s.
    pub unauthenticated: Limit,
    /// Changes of a user's own nodes: 12/min. Each is logged and sent to peers, and a deletion quarantines an address.
    pub self_service: Limit<UserId>,
    /// Test messages of a tenant's webhooks: 12/min.
    pub webhook_test: Limit<TenantId>,
}

impl Default for Limits {
    fn default() -> Self {
        const fn n(n: u32) -> NonZeroU32 {
            match NonZeroU32::new(n) {
                Some(n) => n,
                None => NonZeroU32::MIN,
            }
        }
        Self {
            discover: Limit::new(n(100), n(500)),
            register: Limit::new(n(10), n(50)),
            poll: Limit::new(n(50), n(250)),
            login: Limit::new(n(10), n(50)),
            unauthenticated: Limit::new(n(50), n(250)),
            self_service: Limit {
                buckets: Some(RateLimiter::keyed(Quota::per_minute(n(12)).allow_burst(n(60)))),
            },
            webhook_test: Limit { buckets: Some(RateLimiter::keyed(Quota::per_minute(n(12)))) },
        }
    }
}

impl Limits {
    /// Disables all limits, for benchmarks from a single address.
    pub fn unlimited() -> Self {
        let limit = || Limit { buckets: None };
        Self {
            discover: limit(),
            register: limit(),
            poll: limit(),
            login: limit(),
            unauthenticated: limit(),
            self_service: Limit { buckets: None },
            webhook_test: Limit { buckets: None },
        }
    }
}

/// Returns the rate limit key of an address. An IPv6 client can choose from a whole /64.
pub fn address_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => IpAddr::V4(v4),
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from(u128::from(v6) & !u128::from(u64::MAX))),
    }
}

impl Limit {
    fn new(per_second: NonZeroU32, burst: NonZeroU32) -> Self {
        Self { buckets: Some(RateLimiter::keyed(Quota::per_second(per_second).allow_burst(burst))) }
    }

    /// Returns 429 if the address exceeds the limit.
    pub fn check(&self, address: IpAddr, metrics: &Metrics) -> Result<(), Problem> {
        let detail = "too many requests from this address; wait and try again";
        self.check_key(&address_key(address), metrics, detail)
    }
}

impl Limit<TenantId> {
    /// Returns 429 if the tenant exceeds the limit.
    pub fn check_tenant(&self, tenant: TenantId, metrics: &Metrics) -> Result<(), Problem> {
        self.check_key(&tenant, metrics, "too many test messages; wait and try again")
    }
}

impl Limit<UserId> {
    /// Returns 429 if the user exceeds the limit.
    pub fn check_user(&self, user: UserId, metrics: &Metrics) -> Result<(), Problem> {
        self.check_key(&user, metrics, "too many changes of your nodes; wait and try again")
    }
}

impl<Key: Clone + Eq + Hash> Limit<Key> {
    fn check_key(&self, key: &Key, metrics: &Metrics, detail: &'static str) -> Result<(), Problem> {
        let Some(buckets) = &self.buckets else { return Ok(()) };
        if buckets.len() > ADDRESSES_MAX {
            buckets.retain_recent();
        }
        buckets.check_key(key).map_err(|until| {
            metrics.rate_limited.fetch_add(1, Relaxed);
            let wait = until.wait_time_from(DefaultClock::default().now());
            Problem::retry_later(
                StatusCode::TOO_MANY_REQUESTS,
                "rate_limited",
                detail,
                wait.as_secs().max(1),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::base::rate_limits::*;

    #[test]
    fn requests_beyond_the_burst_get_429() {
        let (limits, metrics) = (Limits::default(), Metrics::default());
        let from = |s: &str| s.parse::<IpAddr>().unwrap();
        let started = std::time::Instant::now();
        let attempts = (0..100_000).map(|_| limits.login.check(from("10.0.0.1"), &metrics));
        let mut refusals = (0..).zip(attempts).filter_map(|(n, result)| Some((n, result.err()?)));
        let (passed, refused) = refusals.next().unwrap();
        // The bucket gains ten tokens a second while the test runs.
        let refilled = started.elapsed().as_millis().div_ceil(100);
        assert!((50..=50 + refilled).contains(&passed), "{passed} passed");
        assert_eq!((refused.status.as_u16(), refused.code), (429, "rate_limited"));
        assert!(refused.retry_after >= Some(1));
        limits.login.check(from("10.0.0.2"), &metrics).unwrap();
        assert_eq!(metrics.rate_limited.load(Relaxed), 1);
    }

    #[test]
    fn ipv6_clients_are_keyed_by_their_64_prefix() {
        let key = |s: &str| address_key(s.parse().unwrap());
        assert_eq!(key("2001:db8::1"), key("2001:db8::ffff:1"));
        assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
        assert_eq!(key("::ffff:10.0.0.1"), key("10.0.0.1"));
    }
}
