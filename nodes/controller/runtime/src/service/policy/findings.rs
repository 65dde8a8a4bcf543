//! What needs attention in a tenant's policy: failing tests, allow rules that name routers, and selectors that match nothing.
//!
//! The web UI, `cvlanctl status` and Prometheus poll for the first two, so they are cached until their inputs change.

use crate::Log;
use crate::base::analysis_pool::{AnalysisPool, Lane};
use crate::base::clock::now_ms;
use crate::base::task::spawn;
use crate::service::policy::ssh_warnings::{undelivered_revocations, unserved_rules};
use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::name::plural;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::app_limits::open_after_change;
use cvlan_core::policy::analysis::check::{PolicySnapshot, check};
use cvlan_core::policy::analysis::proof::proves_all_tests;
use cvlan_core::policy::analysis::separate::routers_named;
use cvlan_core::policy::analysis::warnings::{Baseline, report_warnings, sentences};
use cvlan_core::policy::names::Names;
use cvlan_core::route::auto_approval::approvals_warning;
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use cvlan_raft::Head;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of failing tests that a policy's warnings describe.
const FAILING_SHOWN_MAX: usize = 10;
/// Maximum number of tenants that the cluster's warnings name.
const TENANTS_SHOWN_MAX: usize = 10;
/// Maximum number of tenants whose findings are refreshed at once.
const REFRESHES_MAX: usize = 4;
/// How long the metrics and the cluster's status wait for current findings. After that they use the
/// cached ones.
const REFRESH_WAIT: Duration = Duration::from_secs(1);

/// The failing tests of a policy, and its allow rules that name routers.
#[derive(Default)]
pub struct Findings {
    /// By index, each with its reason.
    failing: BTreeMap<usize, String>,
    routers_named: Vec<Arc<str>>,
}

impl Findings {
    /// Runs the tenant's tests, and so blocks.
    pub fn compute(tenant: &TenantState, now_ms: u64) -> Self {
        let policy = tenant.policy();
        let may_fail = has_tests(tenant) && !proves_all_tests(&policy, now_ms);
        let failing = may_fail.then(|| check(tenant, &policy, now_ms).failing);
        let routers_named = routers_named(tenant, &policy, now_ms);
        Self { failing: failing.unwrap_or_default(), routers_named }
    }

    /// Adds them to a response.
    pub fn add_to(&self, body: &mut v1::Policy) {
        let failing = self.failing.iter().take(FAILING_SHOWN_MAX);
        body.warnings.extend(failing.map(|(at, why)| format!("test {} fails: {why}", at + 1)));
        if self.failing.len() > FAILING_SHOWN_MAX {
            let count = self.failing.len();
            body.warnings.push(format!("{count} tests fail; `cvlanctl policy check` lists them"));
        }
        body.failing_tests = (!self.failing.is_empty()).then_some(self.failing.len() as u32);
        let named: Vec<String> = self.routers_named.iter().map(|name| name.to_string()).collect();
        body.routers_named = (!named.is_empty()).then(|| named.into());
    }
}

/// Builds the policy response to a change, with its findings. It omits the warnings that `before` had too.
pub fn changed_policy(names: &Names<'_>, before: Option<&Policy>, now_ms: u64) -> v1::Policy {
    let mut body = names.policy_proto_without_rule_warnings();
    let report = check(names.tenant, names.policy, now_ms);
    let routers_named = routers_named(names.tenant, names.policy, now_ms);
    let snapshot = before.map(|policy| PolicySnapshot { tenant: names.tenant, policy });
    let warnings =
        report_warnings(names, &report, snapshot.map(|snapshot| Baseline { snapshot, now_ms }));

    Findings { failing: report.failing, routers_named }.add_to(&mut body);
    body.warnings.extend(sentences(&warnings));
    body.warnings.extend(sentences(&unserved_rules(names, before, now_ms)));
    body.warnings.extend(before.into_iter().flat_map(|it| undelivered_revocations(names, it)));
    body.warnings
        .extend(before.and_then(|it| open_after_change(names.tenant, it, names.policy, now_ms)));
    body.warnings.extend(approvals_warning(names.tenant, names.policy));
    body
}

/// Each tenant's findings. It has at most one entry per tenant.
#[derive(Default)]
pub struct FindingsCache {
    entries: Mutex<BTreeMap<TenantId, Arc<Entry<Arc<TenantState>>>>>,
    /// Held while all tenants are refreshed.
    refreshing: Arc<tokio::sync::Mutex<()>>,
}

struct Entry<S> {
    /// Held while the tests run, so that concurrent requests share one run.
    computing: Mutex<()>,
    /// The last findings, with the state that they were computed from.
    last: Mutex<Option<(S, Arc<Findings>)>>,
}

impl<S> Default for Entry<S> {
    fn default() -> Self {
        Self { computing: Mutex::default(), last: Mutex::default() }
    }
}

impl<S: Clone> Entry<S> {
    fn get(
        &self,
        state: &S,
        is_same: impl Fn(&S, &S) -> bool,
        compute: impl FnOnce() -> Findings,
    ) -> Arc<Findings> {
        let _computing = self.computing.lock();
        let last = self.last.lock().clone();
        if let Some((_, findings)) = last.filter(|(cached, _)| is_same(cached, state)) {
            return findings;
        }
        let findings = Arc::new(compute());
        *self.last.lock() = Some((state.clone(), findings.clone()));
        findings
    }

    /// Does not wait for a run of the tests.
    fn last_failing(&self) -> Option<usize> {
        self.last.lock().as_ref().map(|(_, findings)| findings.failing.len())
    }
}

/// Returns true if two states agree on everything that findings depend on, which excludes presence
/// and failovers.
pub fn has_same_inputs(one: &TenantState, other: &TenantState) -> bool {
    one.policy.as_ref().map(Arc::as_ptr) == other.policy.as_ref().map(Arc::as_ptr)
        && one.nodes.ptr_eq(&other.nodes)
        && one.groups.ptr_eq(&other.groups)
        && one.routes.ptr_eq(&other.routes)
}

fn has_tests(tenant: &TenantState) -> bool {
    tenant.policy.as_ref().is_some_and(|policy| !policy.tests.is_empty())
}

impl FindingsCache {
    /// A tenant's findings. A cache miss runs the tests, and so blocks.
    ///
    /// Call it only in the tenant's findings lane. A second caller would hold a core while it waits for a paused run.
    pub fn get(&self, tenant: &Arc<TenantState>, now_ms: u64) -> Arc<Findings> {
        if tenant.policy.is_none() || !has_tests(tenant) && tenant.routes.is_empty() {
            return Arc::default();
        }
        let entry = self.entries.lock().entry(tenant.record.id).or_default().clone();
        entry.get(
            tenant,
            |one, other| has_same_inputs(one, other),
            || Findings::compute(tenant, now_ms),
        )
    }

    fn is_current(&self, tenant: &TenantState) -> bool {
        let Some(entry) = self.entries.lock().get(&tenant.record.id).cloned() else { return false };
        entry.last.lock().as_ref().is_some_and(|(cached, _)| has_same_inputs(cached, tenant))
    }

    async fn refresh_outdated(self: &Arc<Self>, pool: &AnalysisPool, head: &Head<State>) {
        let tenants = &head.state.tenants;
        let now_ms = present_ms(head.time_ms, now_ms());
        self.entries.lock().retain(|id, _| tenants.contains_key(id));
        let outdated: Vec<_> =
            tenants.values().filter(|it| has_tests(it) && !self.is_current(it)).cloned().collect();

        let refresh = |tenant: Arc<TenantState>| {
            let cache = self.clone();
            async move {
                // A tenant with a full lane keeps its last findings.
                let _ = pool
                    .run(tenant.record.id, Lane::Findings, move || cache.get(&tenant, now_ms))
                    .await;
            }
        };
        futures_util::stream::iter(outdated).for_each_concurrent(REFRESHES_MAX, refresh).await;
    }

    /// The slug of each tenant whose tests have run, and the number that failed in the last run. It does not block.
    pub fn failing_tests(&self, head: &Head<State>) -> Vec<(Arc<str>, usize)> {
        let entries = self.entries.lock();
        let tested = head.state.tenants.values().filter(|tenant| has_tests(tenant));
        let count = |tenant: &Arc<TenantState>| {
            Some((tenant.record.slug.clone(), entries.get(&tenant.record.id)?.last_failing()?))
        };
        tested.filter_map(count).collect()
    }
}

/// Runs the tests of every tenant whose findings are outdated. After a short wait they continue in the background.
pub async fn refresh(cache: &Arc<FindingsCache>, pool: &Arc<AnalysisPool>, log: &Log) {
    let cache = cache.clone();
    let pool = pool.clone();
    let run = async move {
        let refreshing = cache.refreshing.clone().lock_owned().await;
        let head = log.head();
        let run = spawn(async move {
            cache.refresh_outdated(&pool, &head).await;
            drop(refreshing);
        });
        run.await
    };
    if let Ok(Err(error)) = tokio::time::timeout(REFRESH_WAIT, run).await {
        tracing::warn!(
            %error,
            "the policy tests did not finish, so warnings about failing tests may be outdated; \
             run `cvlanctl policy check`"
        );
    }
}

/// One warning for each tenant with failing tests, for callers that may read the cluster's status.
pub async fn cluster_warnings(
    cache: &Arc<FindingsCache>,
    pool: &Arc<AnalysisPool>,
    log: &Log,
    head: &Head<State>,
) -> Vec<String> {
    refresh(cache, pool, log).await;
    let mut counts = cache.failing_tests(head);
    counts.retain(|(_, count)| *count > 0);
    let warning = |(tenant, count): &(Arc<str>, usize)| {
        let tests = plural(*count, "failing policy test");
        format!("tenant {tenant} has {tests}; run `cvlanctl -t {tenant} policy check`")
    };
    let mut warnings: Vec<String> = counts.iter().take(TENANTS_SHOWN_MAX).map(warning).collect();
    if counts.len() > TENANTS_SHOWN_MAX {
        warnings.push(format!(
            "{} tenants have failing policy tests in total; run `cvlanctl -t TENANT policy check` \
             for those that are not named here",
            counts.len()
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn test_run_is_shared_and_does_not_block_cached_reads() {
        let (old, new, entry) = (1, 2, Entry::<u8>::default());
        entry.get(&old, u8::eq, Findings::default);
        let ((start, started), (finish, finished)) = (channel(), channel());
        std::thread::scope(|scope| {
            let slow = move || {
                start.send(()).unwrap();
                finished.recv().unwrap();
                Findings { failing: [(0, String::new())].into(), ..Findings::default() }
            };
            scope.spawn(|| entry.get(&new, u8::eq, slow));
            started.recv().unwrap();
            let second = scope.spawn(|| entry.get(&new, u8::eq, Findings::default));
            let meanwhile = entry.last_failing();
            finish.send(()).unwrap();
            assert_eq!((meanwhile, second.join().unwrap().failing.len()), (Some(0), 1));
        });
    }
}
