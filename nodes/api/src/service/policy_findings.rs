//! What needs attention in a tenant's policy: failing tests, allow rules that name routers, and selectors that match nothing.
//!
//! The web UI, `cvlanctl status` and Prometheus poll for the first two, so they are cached until their inputs change.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::App;
use crate::service::policy_query::optional_list;
use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::name::plural;
use cvlan_core::policy::check::check;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::separate::routers_named;
use cvlan_core::policy::unmatched::Unmatched;
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::spawn_blocking;

/// Maximum number of failing tests that a policy's warnings describe.
const FAILING_SHOWN_MAX: usize = 10;
/// Maximum number of unmatched selectors that a response names.
const UNMATCHED_SHOWN_MAX: usize = 1_000;
/// Maximum number of tenants that the cluster's warnings name.
const TENANTS_SHOWN_MAX: usize = 10;

/// The failing tests of a policy, and its allow rules that name routers.
#[derive(Default)]
pub struct Findings {
    /// By index, each with its reason.
    failing: BTreeMap<usize, String>,
    routers_named: Vec<Arc<str>>,
}

impl Findings {
    /// Adds them to a response.
    pub(super) fn add_to(&self, body: &mut v1::Policy) {
        let failing = self.failing.iter().take(FAILING_SHOWN_MAX);
        body.warnings.extend(failing.map(|(at, why)| format!("test {} fails: {why}", at + 1)));
        if self.failing.len() > FAILING_SHOWN_MAX {
            let count = self.failing.len();
            body.warnings.push(format!("{count} tests fail; `cvlanctl policy check` lists them"));
        }
        body.failing_tests = (!self.failing.is_empty()).then_some(self.failing.len() as u32);
        body.routers_named =
            optional_list(self.routers_named.iter().map(|n| n.to_string()).collect());
    }
}

/// A sentence for each selector that matches nothing.
pub(super) fn unmatched_warnings(names: &Names<'_>, unmatched: &[Unmatched]) -> Vec<String> {
    let shown = unmatched.iter().take(UNMATCHED_SHOWN_MAX);
    let mut warnings: Vec<String> = shown.map(|it| it.text(|term| names.text(term))).collect();
    if unmatched.len() > UNMATCHED_SHOWN_MAX {
        let more = unmatched.len() - UNMATCHED_SHOWN_MAX;
        warnings.push(format!("{more} more selectors match nothing"));
    }
    warnings
}

/// A policy as the response to a change has it: with its findings and its unmatched selectors.
pub(super) fn changed_policy(names: &Names<'_>, now_ms: u64) -> v1::Policy {
    let (mut body, report) = (names.policy_proto(), check(names.home, names.policy, now_ms));
    let routers_named = routers_named(names.home, names.policy, now_ms);
    Findings { failing: report.broken, routers_named }.add_to(&mut body);
    body.warnings.extend(unmatched_warnings(names, &report.unmatched));
    body
}

/// Each tenant's findings, with the state that they were computed from. It has at most one entry per tenant.
#[derive(Default)]
pub struct FindingsCache(Mutex<Entries>);

type Entries = BTreeMap<TenantId, (Arc<TenantState>, Arc<Findings>)>;

/// Returns true if two states share all that findings depend on. Presence and failovers are not among it.
fn has_same_inputs(one: &TenantState, other: &TenantState) -> bool {
    one.policy.as_ref().map(Arc::as_ptr) == other.policy.as_ref().map(Arc::as_ptr)
        && one.nodes.ptr_eq(&other.nodes)
        && one.groups.ptr_eq(&other.groups)
        && one.routes.ptr_eq(&other.routes)
}

fn has_tests(home: &TenantState) -> bool {
    home.policy.as_ref().is_some_and(|policy| !policy.tests.is_empty())
}

impl FindingsCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A tenant's findings. A cache miss runs the tests, and so blocks.
    pub(super) fn get(&self, home: &Arc<TenantState>, now_ms: u64) -> Arc<Findings> {
        if home.policy.is_none() || !has_tests(home) && home.routes.is_empty() {
            return Arc::default();
        }
        let cached = self.entries().get(&home.record.id).cloned();
        if let Some((_, findings)) = cached.filter(|(known, _)| has_same_inputs(known, home)) {
            return findings;
        }
        let policy = home.policy();
        let failing = has_tests(home).then(|| check(home, &policy, now_ms).broken);
        let routers_named = routers_named(home, &policy, now_ms);
        let findings = Arc::new(Findings { failing: failing.unwrap_or_default(), routers_named });
        self.entries().insert(home.record.id, (home.clone(), findings.clone()));
        findings
    }

    /// The slug and the number of failing tests of each tenant that has tests. A cache miss blocks.
    pub fn failing_tests(&self, head: &Head<State>) -> Vec<(Arc<str>, usize)> {
        let (tenants, now_ms) = (&head.machine.tenants, present_ms(head.time_ms, now_ms()));
        self.entries().retain(|id, _| tenants.contains_key(id));
        let tested = tenants.values().filter(|home| has_tests(home));
        tested
            .map(|home| (home.record.slug.clone(), self.get(home, now_ms).failing.len()))
            .collect()
    }
}

/// A sentence for each tenant with failing tests, for those who may read the cluster's status.
pub async fn cluster_warnings(app: &App, head: &Arc<Head<State>>) -> Result<Vec<String>, Problem> {
    let (cache, head) = (app.policy_findings.clone(), head.clone());
    let counts = spawn_blocking(move || cache.failing_tests(&head)).await;
    let mut counts = counts.map_err(Problem::internal)?;
    counts.retain(|(_, count)| *count > 0);
    let warning = |(tenant, count): &(Arc<str>, usize)| {
        let tests = plural(*count, "failing policy test");
        format!("tenant {tenant} has {tests}; run `cvlanctl -t {tenant} policy check`")
    };
    let mut warnings: Vec<String> = counts.iter().take(TENANTS_SHOWN_MAX).map(warning).collect();
    if counts.len() > TENANTS_SHOWN_MAX {
        warnings.push(format!("{} tenants have failing policy tests", counts.len()));
    }
    Ok(warnings)
}
