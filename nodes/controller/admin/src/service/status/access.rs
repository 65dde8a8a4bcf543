//! The problems of policy tests, API keys, and access that offboarding missed.

use crate::service::call::CallContext;
use crate::service::resources::access_warning;
use crate::service::status::report::Severity::{Unknown, Warning};
use crate::service::status::report::{item, name_some, of_tenant};
use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::name::plural;
use cvlan_core::state::TenantState;
use cvlan_describe::provisioning_warning::provisioning_warnings;
use cvlan_proto::v1::{self, StatusItem};
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::clock::now_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The web UI's list of API keys warns for the same time.
const API_KEY_NOTICE_DAYS: u64 = 7;
const DAY_MS: u64 = 24 * 3_600_000;
const TESTS_TIMEOUT: Duration = Duration::from_secs(10);

const POLICY_CHECK: &str = "cvlanctl policy check";

pub(super) async fn failing_tests(
    cx: &CallContext,
    tenant: &Arc<TenantState>,
) -> Option<StatusItem> {
    tenant.policy.as_ref().filter(|policy| !policy.tests.is_empty())?;
    let count = {
        let cache = cx.app.policy_findings.clone();
        let tenant = tenant.clone();
        let now_ms = present_ms(cx.head.time_ms, now_ms());
        move || {
            let mut policy = v1::Policy::default();
            cache.get(&tenant, now_ms).add_to(&mut policy);
            policy.failing_tests() as usize
        }
    };
    let run = cx.app.analyses.run(tenant.record.id, Lane::Findings, count);
    match timeout(TESTS_TIMEOUT, run).await {
        Ok(Ok(count)) => of_failing_tests(count),
        Ok(Err(_)) | Err(_) => {
            let detail = "the policy tests have not finished";
            Some(item(Unknown, "policy_unchecked", detail, POLICY_CHECK))
        }
    }
}

/// The last known results of the tenants that are not selected. The cluster's status has always named those.
pub(super) fn failing_tests_elsewhere(
    cx: &CallContext,
    selected: &[Arc<TenantState>],
) -> Vec<StatusItem> {
    let counts = cx.app.policy_findings.failing_tests(&cx.head).into_iter();
    let items = counts.filter_map(|(slug, count)| {
        let item = of_failing_tests(count)?;
        selected.iter().all(|it| it.record.slug != slug).then(|| of_tenant(item, &slug, true))
    });
    items.collect()
}

fn of_failing_tests(count: usize) -> Option<StatusItem> {
    let detail = format!("the access rules have {}", plural(count, "failing policy test"));
    (count > 0).then(|| item(Warning, "policy_test_failing", detail, POLICY_CHECK))
}

/// The nil tenant stands for the global keys. A key for provisioning has a warning of its own.
pub(super) fn expiring_keys(state: &State, tenant: TenantId) -> Option<StatusItem> {
    let now_ms = now_ms();
    let warned = provisioning_warnings(state, tenant, now_ms);
    let expiring = state.api_keys.of(tenant).filter(|key| {
        !key.has_expired(now_ms)
            && key.has_expired(now_ms + API_KEY_NOTICE_DAYS * DAY_MS)
            && warned.iter().all(|warning| warning.id != key.id.text())
    });
    let expiring = Vec::from_iter(expiring);
    let noun = if expiring.first()?.trust.is_some() { "trust" } else { "api-key" };
    let names = Vec::from_iter(expiring.iter().map(|key| &*key.name));
    let detail = format!(
        "API keys expire within {API_KEY_NOTICE_DAYS} days; replace or delete them: {}",
        name_some(&names)
    );
    let scope = if tenant.is_nil() { " --global" } else { "" };
    Some(item(Warning, "api_key_expiring", detail, format!("cvlanctl {noun} list{scope}")))
}

/// Each sentence has its remedy.
pub(super) async fn warnings(cx: &CallContext, tenant: &TenantState) -> Vec<StatusItem> {
    match access_warning::of_tenant(cx, tenant).await {
        Ok(warnings) => {
            warnings.into_iter().map(|it| item(Warning, &it.code, it.detail, "")).collect()
        }
        Err(problem) => {
            let detail = format!("cannot read the access warnings: {}", problem.detail);
            vec![item(Unknown, "access_unchecked", detail, "")]
        }
    }
}
