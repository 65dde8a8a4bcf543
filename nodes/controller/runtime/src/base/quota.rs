//! Concurrency limits per cluster member, node, address or tenant, so that none can starve the
//! others.

use cvlan_core::id::TenantId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Counts the slots in use per key.
pub struct PerKeyLimit<K: Ord + Copy>(Arc<Mutex<BTreeMap<K, usize>>>);

impl<K: Ord + Copy> Default for PerKeyLimit<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Copy> PerKeyLimit<K> {
    /// Acquires a slot for this key until it is dropped. Returns `None` if the key is at its limit.
    pub fn try_acquire(&self, key: K, limit: usize) -> Option<Slot<K>> {
        self.try_acquire_many(key, 1, limit)
    }

    fn try_acquire_many(&self, key: K, slots: usize, limit: usize) -> Option<Slot<K>> {
        let mut counts = self.0.lock();
        let count = counts.get(&key).copied().unwrap_or_default() + slots;
        (count <= limit).then(|| {
            counts.insert(key, count);
            Slot { counts: self.0.clone(), key, slots }
        })
    }
}

/// Releases its slots when dropped.
pub struct Slot<K: Ord + Copy> {
    counts: Arc<Mutex<BTreeMap<K, usize>>>,
    key: K,
    slots: usize,
}

impl<K: Ord + Copy> Drop for Slot<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        if let Some(count) = counts.get_mut(&self.key) {
            *count -= self.slots;
            if *count == 0 {
                counts.remove(&self.key);
            }
        }
    }
}

/// A global pool of permits, of which each tenant may use only its share.
pub struct Slots {
    all: Arc<Semaphore>,
    tenants: PerKeyLimit<TenantId>,
    share: usize,
}

/// Releases the permit when dropped.
pub struct Permit {
    _all: OwnedSemaphorePermit,
    _tenant: Slot<TenantId>,
}

impl Slots {
    /// Creates a pool with a total limit and a per-tenant limit.
    pub fn new(limit: usize, share: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(limit)), tenants: PerKeyLimit::default(), share }
    }

    /// Acquires a permit for this tenant (nil for global callers). Returns `None` if none is
    /// available to it.
    pub fn try_acquire(&self, tenant: TenantId) -> Option<Permit> {
        self.try_acquire_many(tenant, 1)
    }

    /// Acquires several permits as one, capped at the tenant's share.
    pub fn try_acquire_many(&self, tenant: TenantId, permits: usize) -> Option<Permit> {
        let permits = permits.clamp(1, self.share);
        let _tenant = self.tenants.try_acquire_many(tenant, permits, self.share)?;
        let all = self.all.clone().try_acquire_many_owned(u32::try_from(permits).ok()?);
        Some(Permit { _all: all.ok()?, _tenant })
    }
}

/// One queue per tenant. A tenant's requests wait only for each other, never for another tenant's.
pub struct FairQueue {
    tenants: Mutex<BTreeMap<TenantId, Weak<Semaphore>>>,
    share: usize,
}

impl FairQueue {
    /// `share` is the number of concurrent requests per tenant.
    pub fn new(share: usize) -> Self {
        Self { tenants: Mutex::default(), share }
    }

    /// Waits for a permit of this tenant, which is released when dropped.
    pub async fn acquire(&self, tenant: TenantId) -> Option<OwnedSemaphorePermit> {
        let queue = {
            let mut tenants = self.tenants.lock();
            tenants.retain(|_, queue| queue.strong_count() > 0);
            let queue = tenants.get(&tenant).and_then(Weak::upgrade);
            let queue = queue.unwrap_or_else(|| Arc::new(Semaphore::new(self.share)));
            tenants.insert(tenant, Arc::downgrade(&queue));
            queue
        };
        queue.acquire_owned().await.ok()
    }
}

/// Maximum number of waiting long polls.
pub const POLLS_MAX: usize = 16_384;
/// Maximum number of full network maps and deltas built for polls concurrently.
pub const POLL_RESPONSES_MAX: usize = 8;

/// Concurrency limits for polling machines.
pub struct Polls {
    /// A poll holds one of these while it waits.
    pub waiting: Semaphore,
    /// A poll holds one of these while its response is built.
    pub responses: Semaphore,
}

impl Default for Polls {
    fn default() -> Self {
        Self { waiting: Semaphore::new(POLLS_MAX), responses: Semaphore::new(POLL_RESPONSES_MAX) }
    }
}

impl Polls {
    /// Returns the number of waiting polls.
    pub fn waiting(&self) -> usize {
        POLLS_MAX - self.waiting.available_permits()
    }
}

/// Maximum number of apps that wait for the confirmation of their login.
pub const APP_LOGINS_MAX: usize = 1_000;
/// The same for one source address.
pub const APP_LOGINS_SHARE: usize = 100;

#[derive(Default)]
pub struct AppLogins {
    all: PerKeyLimit<()>,
    sources: PerKeyLimit<IpAddr>,
}

impl AppLogins {
    pub fn try_acquire(&self, source: IpAddr) -> Option<(Slot<IpAddr>, Slot<()>)> {
        self.sources
            .try_acquire(source, APP_LOGINS_SHARE)
            .zip(self.all.try_acquire((), APP_LOGINS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use crate::base::quota::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[test]
    fn one_tenant_cannot_take_all_permits() {
        let permits = Slots::new(3, 2);
        let (a, b) = (TenantId::default(), TenantId::of("00000000-0000-4000-8000-000000000001"));
        let mut held = Vec::new();
        for (tenant, has) in [(a, true), (a, true), (a, false), (b, true), (b, false)] {
            let acquired_permit = permits.try_acquire(tenant);
            assert_eq!(acquired_permit.is_some(), has, "{tenant}, {} held", held.len());
            held.extend(acquired_permit);
        }
        held.clear();
        assert!(permits.try_acquire(a).is_some() && permits.try_acquire(b).is_some());
        // A request for more than the tenant's share succeeds only when the tenant holds nothing
        // else.
        let one = permits.try_acquire(a);
        assert!(permits.try_acquire_many(a, 9).is_none());
        drop(one);
        let all = permits.try_acquire_many(a, 9);
        assert!(
            all.is_some() && permits.try_acquire(a).is_none() && permits.try_acquire(b).is_some()
        );
        drop(all);
        assert!(permits.try_acquire_many(a, 2).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn tenant_waits_only_for_its_own_requests() {
        let lines = FairQueue::new(2);
        let (a, b) = (TenantId::default(), TenantId::of("00000000-0000-4000-8000-000000000001"));
        let soon = Duration::from_millis(20);
        let (first, _second) = (lines.acquire(a).await, lines.acquire(a).await);
        assert!(timeout(soon, lines.acquire(a)).await.is_err());
        assert!(timeout(soon, lines.acquire(b)).await.is_ok());
        drop(first);
        assert!(timeout(soon, lines.acquire(a)).await.is_ok());
        assert_eq!(lines.tenants.lock().len(), 1);
    }

    #[test]
    fn limits_are_independent_per_key() {
        let counts = PerKeyLimit::default();
        let try_acquire = |key| counts.try_acquire(key, 3);
        let mut held: Vec<_> = (0..3).map(|_| try_acquire(7).unwrap()).collect();
        assert!(try_acquire(7).is_none() && try_acquire(8).is_some());
        held.pop();
        assert!(try_acquire(7).is_some());
        drop(held);
        assert!(counts.0.lock().is_empty());
    }
}
