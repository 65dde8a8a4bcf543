//! Keeps the result of `who` between its pages. Each page would otherwise evaluate every machine of the tenant again.

use crate::base::task::spawn;
use crate::service::policy::findings::has_same_inputs;
use cvlan_core::id::{NodeId, TenantId};
use cvlan_core::node::Node;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::reach::{
    Coverage, Direction, Endpoint, External, OpenPorts, reach,
};
use cvlan_core::policy::selector::Selector;
use cvlan_core::state::TenantState;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of results whose last page has not been read, and that of one tenant.
const RESULTS_MAX: usize = 16;
const TENANT_RESULTS_MAX: usize = 2;
/// A result holds a state of its tenant in memory, so it waits only this long for its next page.
const RESULT_TTL: Duration = Duration::from_secs(10);

#[derive(PartialEq)]
struct Question {
    machine: Option<NodeId>,
    external: Option<Selector>,
    direction: Direction,
    /// Under one policy, it identifies the rules that have expired.
    live_rules: usize,
}

/// The endpoints with open ports to or from a subject.
pub struct Reachable {
    /// Sorted by name and id.
    pub machines: Vec<(Arc<Node>, OpenPorts)>,
    pub external: Vec<External>,
    pub coverage: Coverage,
    question: Question,
    tenant: Arc<TenantState>,
}

#[derive(Default)]
pub struct ReachCache(Arc<Results<Reachable>>);

impl ReachCache {
    /// Removes the result from the cache, or computes it and so blocks.
    pub fn take_or_compute(
        &self,
        tenant: &Arc<TenantState>,
        policy: &Policy,
        now_ms: u64,
        subject: Endpoint<'_>,
        direction: Direction,
    ) -> Reachable {
        let question = Question {
            machine: subject.node().map(|node| node.id),
            external: match subject {
                Endpoint::External(selector) => Some(selector.clone()),
                Endpoint::Machine(_) => None,
            },
            direction,
            live_rules: policy.live(now_ms).count(),
        };
        let is_reusable = |it: &Reachable| {
            it.question == question
                && has_same_inputs(&it.tenant, tenant)
                && it.tenant.route_machines.ptr_eq(&tenant.route_machines)
        };
        if let Some(cached) = self.0.remove_result(tenant.record.id, is_reusable) {
            return cached;
        }

        let found = reach(tenant, policy, subject, direction, now_ms);
        Reachable {
            machines: found.machines.into_iter().map(|(node, open)| (node.clone(), open)).collect(),
            external: found.external,
            coverage: found.coverage,
            question,
            tenant: tenant.clone(),
        }
    }

    /// Keeps a result for its next page.
    pub fn store(&self, result: Reachable) {
        self.0.store(result.tenant.record.id, result);
    }
}

struct Entry<T> {
    tenant: TenantId,
    expires: Instant,
    result: T,
}

/// Oldest first. Results are freed outside the lock, because a large one takes milliseconds.
struct Results<T>(Mutex<VecDeque<Entry<T>>>);

impl<T> Default for Results<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Send + 'static> Results<T> {
    fn remove_result(&self, tenant: TenantId, is_wanted: impl Fn(&T) -> bool) -> Option<T> {
        let mut entries = self.0.lock();
        let index = entries.iter().position(|it| it.tenant == tenant && is_wanted(&it.result))?;
        Some(entries.remove(index)?.result)
    }

    fn store(self: &Arc<Self>, tenant: TenantId, result: T) {
        let mut entries = self.0.lock();
        let is_own = |entry: &Entry<T>| entry.tenant == tenant;
        let oldest = match entries.iter().filter(|it| is_own(it)).count() {
            TENANT_RESULTS_MAX.. => entries.iter().position(is_own),
            _ => (entries.len() == RESULTS_MAX).then_some(0),
        };
        let evicted = oldest.and_then(|index| entries.remove(index));
        let expires = Instant::now() + RESULT_TTL;
        entries.push_back(Entry { tenant, expires, result });
        drop(entries);
        drop(evicted);

        // The timer must not keep a cache alive that serves only one request.
        let results = Arc::downgrade(self);
        spawn(async move {
            tokio::time::sleep_until(expires).await;
            let Some(results) = results.upgrade() else { return };
            while results.pop_expired().is_some() {}
        });
    }

    fn pop_expired(&self) -> Option<Entry<T>> {
        self.0.lock().pop_front_if(|oldest| oldest.expires <= Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    #[tokio::test(start_paused = true)]
    async fn a_tenant_evicts_only_its_own_results_and_abandoned_ones_expire() {
        let [quiet, busy] = [1, 2].map(|n| TenantId(Uuid::from_u128(n)));
        let results = Arc::new(Results::default());
        results.store(quiet, 0);
        (1..=2 * RESULTS_MAX).for_each(|n| results.store(busy, n));
        assert_eq!(results.remove_result(busy, |n| *n == 0), None);
        assert_eq!(results.remove_result(quiet, |_| true), Some(0));
        assert_eq!(results.0.lock().len(), TENANT_RESULTS_MAX);

        tokio::time::sleep(2 * RESULT_TTL).await;
        assert!(results.0.lock().is_empty());
    }

    #[tokio::test]
    async fn a_result_ends_with_its_cache() {
        let result = Arc::new(());
        Arc::new(Results::default()).store(TenantId::default(), result.clone());
        assert_eq!(Arc::strong_count(&result), 1);
    }
}
