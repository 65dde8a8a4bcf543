//! Exports a tenant's settings as a document, and plans or applies such a document.

use super::ledger::with_complete_ledger;
use crate::service::call::{Call, CallContext, Reply};
use crate::service::history::change::commit::{Proposal, commit, planning_head};
use crate::service::planning::{author, plan_problem, planning_context, shows_users};
use crate::service::policy::traffic::ReplayRequest;
use cvlan_core::State;
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::change::Origin;
use cvlan_core::change::check_outlasts_timers;
use cvlan_core::id::Seq;
use cvlan_core::id::TenantId;
use cvlan_core::machine::Context;
use cvlan_core::released_text::SSH_NOT_EXPORTED;
use cvlan_core::settings::Plan;
use cvlan_describe::document::{self, Author, carrier};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::uuid_sorted;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::{App, Caller};
use uuid::Uuid;

/// Returns the settings as JSON. A blocking thread encodes them, because they list every node.
pub async fn export(cx: &CallContext, wants_carriers: bool, packs_rules: bool) -> Reply<Vec<u8>> {
    // cvlanctl 0.3 refuses the plain section, and scripts for 0.4 edit it. Each cluster keeps the form that its jobs read.
    let packs_approvers = wants_carriers && cx.app.log.head().state.system.skipped_level_10;
    let state = cx.head.state.clone();
    let shows_users = shows_users(&cx.app, cx.caller()?, cx.tenant_id());
    let tenant = state.tenants.get(&cx.tenant_id()).ok_or_else(tenant_unknown)?.clone();
    let user_agent = cx.headers.get(http::header::USER_AGENT).cloned();
    let json = spawn_blocking(move || {
        let mut settings = document::export(&state, &tenant, shows_users);
        settings.seen = document::seen_edits(&state, tenant.record.id, shows_users);
        if let Some(user_agent) = user_agent {
            omit_later_fields(&mut settings, user_agent.as_bytes());
        }
        if packs_rules && let Some(policy) = &mut settings.policy {
            carrier::pack_rules(&mut policy.rules, &mut policy.ssh);
        }
        if packs_approvers && let Some(policy) = &mut settings.policy {
            carrier::pack_approvers(policy);
        }
        serde_json::to_vec(&settings)
    });
    Ok(cx.read(json.await.map_err(Problem::internal)?.map_err(Problem::internal)?))
}

/// A released cvlanctl refuses an export with a field that it does not know. `localPrefix` stays, because the route would
/// change without it.
fn omit_later_fields(settings: &mut v1::Settings, user_agent: &[u8]) {
    let is_version = |minor| user_agent.starts_with(format!("cvlanctl/0.{minor}.").as_bytes());
    settings.seen.take_if(|_| (2..=7).any(is_version));
    if (2..=6).any(is_version) {
        settings.servers = None;
        settings.cvlans.values_mut().for_each(|cvlan| cvlan.device_ranges = None);
    }
    let is_0_2 = user_agent.starts_with(b"cvlanctl/0.2.");
    if is_0_2 || [b"cvlanctl/0.3.", b"cvlanctl/0.4."].iter().any(|it| user_agent.starts_with(*it)) {
        settings.nodes.values_mut().for_each(|node| node.also_seen = None);
        settings.users.values_mut().for_each(|user| user.also_seen = None);
    }
    if is_0_2 {
        settings.nodes.values_mut().for_each(|node| node.seen = None);
        settings.users.values_mut().for_each(|user| user.seen = None);
        for cvlan in settings.cvlans.values_mut() {
            cvlan.self_service = None;
            cvlan.apps = None;
            cvlan.any_range = None;
        }
        carrier::pack_approval(settings);
    }
    if is_0_2 || user_agent.starts_with(b"cvlanctl/0.3.") {
        for cvlan in settings.cvlans.values_mut() {
            cvlan.taildrop = None;
            cvlan.flow_logs = None;
        }
        if let Some(policy) = &mut settings.policy {
            policy.auto_approvers = None;
            if policy.ssh.take().is_some() || policy.tests.iter().any(|test| test.ssh.is_some()) {
                let mark =
                    v1::PolicyTagOwner { name: SSH_NOT_EXPORTED.to_owned(), owners: Vec::new() };
                policy.tag_owners.get_or_insert_default().items.push(mark);
            }
            policy.tests.retain(|test| test.ssh.is_none());
        }
    }
}

pub async fn plan(Call { cx, body, .. }: Call<op::SettingsPlan>) -> Reply<v1::ChangePlan> {
    plan_and_apply(&cx, body, true).await
}

pub async fn apply(Call { cx, body, .. }: Call<op::SettingsApply>) -> Reply<v1::ChangePlan> {
    plan_and_apply(&cx, body, false).await
}

async fn plan_and_apply(
    cx: &CallContext,
    mut request: v1::ApplyRequest,
    dry_run: bool,
) -> Reply<v1::ChangePlan> {
    let (app, caller, tenant) = (&cx.app, cx.caller()?, cx.tenant_id());
    let replay = if dry_run { ReplayRequest::of(cx)? } else { None };
    let base = planning_head(app, caller, &request.planned_at).await?;
    if let Some(settings) = &mut request.settings {
        carrier::unpack(settings, base.state.tenants.get(&tenant).ok_or_else(tenant_unknown)?)?;
    }
    let v1::ApplyRequest { max_lost, max_gained, .. } = request;
    // The time is that of the base state, so that the end of a quarantine cannot change a planned address.
    let context = Context { time_ms: base.time_ms, ..planning_context(app, &base) };
    let job = PlanJob {
        context,
        tenant,
        request,
        author: author(app, caller, tenant),
        first_id: uuid_sorted(now_ms()),
        is_permanent: !dry_run && caller.timer.within_s.is_none(),
    };

    let state = with_complete_ledger(app, caller.session.tenant(), &base, tenant, Seq(0)).await?;
    job.check_later_drift(app, caller, Lane::of_change(dry_run), &base).await?;
    let plan = job.run(app, Lane::of_change(dry_run), state).await?;

    commit(
        app,
        caller,
        Proposal {
            tenant,
            base,
            plan,
            origin: Origin::Apply,
            dry_run,
            max_lost,
            max_gained,
            replay,
        },
    )
    .await
}

#[derive(Clone)]
struct PlanJob {
    context: Context,
    tenant: TenantId,
    request: v1::ApplyRequest,
    author: Author,
    first_id: Uuid,
    /// The caller expects the result to stay.
    is_permanent: bool,
}

impl PlanJob {
    /// A saved plan is computed from an earlier state, which lacks the edits that were made since.
    async fn check_later_drift(
        &self,
        app: &App,
        caller: &Caller,
        lane: Lane,
        base: &Head<State>,
    ) -> Result<(), Problem> {
        if self.request.planned_at.is_empty() {
            return Ok(());
        }
        let newest = app.newest_head().await?;
        if newest.seq == base.seq {
            return Ok(());
        }
        let state =
            with_complete_ledger(app, caller.session.tenant(), &newest, self.tenant, Seq(0))
                .await?;
        let job =
            Self { context: planning_context(app, &newest), is_permanent: false, ..self.clone() };
        job.run(app, lane, state).await.map(drop)
    }

    async fn run(self, app: &App, lane: Lane, state: State) -> Result<Plan, Problem> {
        let planned = app.analyses.run(self.tenant, lane, move || {
            let plan = self.plan(&state, &self.context)?;
            if self.is_permanent {
                // The rollback's own events precede this context.
                let later = Context { next_seq: Seq(1 << 62), ..self.context };
                let repeat =
                    |state: &State| self.plan(state, &later).map(|it| it.items).unwrap_or_default();
                check_outlasts_timers(
                    &state,
                    &self.context,
                    self.tenant,
                    plan.items.is_empty(),
                    repeat,
                )?;
            }
            Ok(plan)
        });
        planned.await?
    }

    fn plan(&self, state: &State, context: &Context) -> Result<Plan, Problem> {
        document::plan(state, context, self.tenant, &self.request, self.author, self.first_id)
            .map_err(plan_problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_export_is_marked_only_if_it_loses_ssh_rules_or_their_tests() {
        let rules = json!({"ssh": {"items": [{"name": "a"}]}});
        for (agent, policy, is_marked) in [
            ("cvlanctl/0.2.0", &rules, true),
            ("cvlanctl/0.3.0", &rules, true),
            ("cvlanctl/0.3.0", &json!({"tests": [{"ssh": "root"}]}), true),
            ("cvlanctl/0.3.0", &json!({"tests": [{"ports": ["22"]}]}), false),
            ("cvlanctl/0.4.0", &rules, false),
        ] {
            let mut settings: v1::Settings =
                serde_json::from_value(json!({"policy": policy})).unwrap();
            omit_later_fields(&mut settings, agent.as_bytes());
            let text = json!(settings).to_string();
            assert_eq!(text.contains(SSH_NOT_EXPORTED), is_marked, "{agent}: {text}");
        }
    }
}
