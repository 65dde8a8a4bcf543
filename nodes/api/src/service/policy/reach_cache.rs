//! Keeps the result of `who` between its pages. Each page would otherwise evaluate every machine of the tenant again.

use crate::service::policy::View;
use crate::service::policy::findings::has_same_inputs;
use cvlan_core::id::NodeId;
use cvlan_core::node::Node;
use cvlan_core::policy::reach::{Coverage, Direction, Endpoint, External, OpenPorts, reach};
use cvlan_core::policy::selector::Selector;
use cvlan_core::state::TenantState;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of results whose last page has not been read.
const RESULTS_MAX: usize = 4;

#[derive(PartialEq)]
struct Question {
    machine: Option<NodeId>,
    external: Option<Selector>,
    direction: Direction,
    /// Under one policy, it identifies the rules that have expired.
    live_rules: usize,
}

/// The endpoints with open ports to or from a subject.
pub(super) struct Reachable {
    /// Sorted by name and id.
    pub(super) machines: Vec<(Arc<Node>, OpenPorts)>,
    pub(super) external: Vec<External>,
    pub(super) coverage: Coverage,
    question: Question,
    tenant: Arc<TenantState>,
}

#[derive(Default)]
pub struct ReachCache(Mutex<VecDeque<Reachable>>);

impl ReachCache {
    /// Removes the result from the cache, or computes it and so blocks.
    pub(super) fn take_or_compute(
        &self,
        view: &View,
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
            live_rules: view.policy.live(view.now_ms).count(),
        };
        if let Some(cached) = self.remove(&view.tenant, &question) {
            return cached;
        }

        let found = reach(&view.tenant, &view.policy, subject, direction, view.now_ms);
        Reachable {
            machines: found.machines.into_iter().map(|(node, open)| (node.clone(), open)).collect(),
            external: found.external,
            coverage: found.coverage,
            question,
            tenant: view.tenant.clone(),
        }
    }

    fn remove(&self, tenant: &TenantState, question: &Question) -> Option<Reachable> {
        let mut results = self.0.lock();
        let index = results.iter().position(|it| {
            it.question == *question
                && it.tenant.record.id == tenant.record.id
                && has_same_inputs(&it.tenant, tenant)
                && it.tenant.route_machines.ptr_eq(&tenant.route_machines)
        })?;
        results.remove(index)
    }

    /// Keeps a result for its next page.
    pub(super) fn store(&self, result: Reachable) {
        let mut results = self.0.lock();
        let evicted = (results.len() == RESULTS_MAX).then(|| results.pop_front());
        results.push_back(result);
        // Freeing a large result takes milliseconds.
        drop(results);
        drop(evicted);
    }
}
