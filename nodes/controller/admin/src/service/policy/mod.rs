//! Reading and changing a tenant's access rules. Work that covers all machines runs in the analysis pool.

pub mod chain;
pub mod convert;
pub mod deleted_names;
mod disabled_rules;
pub mod graph;
mod named_endpoint;
mod people;
pub(crate) mod query;
pub mod separate;
mod ssh_own_name;
mod ssh_query;
pub mod traffic;

use crate::service::call::{Call, CallContext, Reply};
use crate::service::history::change::pending::NOT_CONFIRMED;
use crate::service::planning::{author, plan_problem, planning_context};
use cvlan_core::auth::access::{Permission, permit, tenant_unknown};
use cvlan_core::change::{CONFIRM_WITHIN_MAX_S, ChangeCommand, Origin};
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::policy::analysis::app_limits::{closing_rules, unreached_warning};
use cvlan_core::policy::analysis::budget::check_budget;
use cvlan_core::policy::analysis::check::{PolicySnapshot, check_change};
use cvlan_core::policy::draft::Draft;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::replace::{Replacement, check_later_denies};
use cvlan_core::policy::rollback::depends_on_pending;
use cvlan_core::policy::rule::needs_level_11;
use cvlan_core::policy::{EDITED, Policy, PolicyCommand};
use cvlan_core::rules::{LEVEL_7, LEVEL_11, LEVEL_14, timestamp};
use cvlan_core::state::TenantState;
use cvlan_core::{Actor, Command, Meta, Rejection, State};
use cvlan_describe::document::check_policy;
use cvlan_operations as op;
use cvlan_operations::Routed;
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_runtime::base::analysis_pool::{Edit, Lane};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::agents::probe::unreached_apps;
use cvlan_runtime::service::app::write::RUNS_MAX;
use cvlan_runtime::service::policy::findings::{Findings, changed_policy};
use cvlan_runtime::service::policy::write_checks::{begin_edit, check_against_rollbacks};
use cvlan_runtime::service::{App, Caller, Output};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the leader checks for expired rules.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A snapshot of a tenant, and what the caller may see of it.
pub(crate) struct View {
    head: Arc<Head<State>>,
    pub(super) tenant: Arc<TenantState>,
    pub(super) policy: Arc<Policy>,
    pub(super) now_ms: u64,
    shows_users: bool,
}

impl View {
    pub(super) fn new(
        caller: &Caller,
        head: Arc<Head<State>>,
        tenant: TenantId,
    ) -> Result<Self, Problem> {
        let tenant_state = head.state.tenants.get(&tenant).ok_or_else(tenant_unknown)?.clone();
        let (policy, now_ms) = (tenant_state.policy(), caller.read_time.present_ms(head.time_ms));
        let shows_users = caller.has_permission(Permission::UsersRead, tenant);
        Ok(Self { head, tenant: tenant_state, policy, now_ms, shows_users })
    }

    pub(super) fn of(cx: &CallContext) -> Result<Self, Problem> {
        Self::new(cx.caller()?, cx.head.clone(), cx.tenant_id())
    }

    pub(super) fn names(&self) -> Names<'_> {
        Names {
            state: &self.head.state,
            tenant: &self.tenant,
            policy: &self.policy,
            shows_users: self.shows_users,
        }
    }

    /// The effect of a request for the whole policy, which leads to `after`.
    pub(super) fn replacement<'r>(
        &'r self,
        request: &'r v1::PolicySetRequest,
        after: &'r Policy,
    ) -> Replacement<'r> {
        let (tenant, now_ms) = (self.tenant.record.id, self.now_ms);
        Replacement { tenant, request, before: &self.policy, after, now_ms }
    }

    /// Computes an expensive response in the analysis pool.
    pub(super) async fn compute<T: Send + 'static>(
        self,
        app: &App,
        lane: Lane,
        find: impl FnOnce(&Self) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<Output<T>, Problem> {
        let head = self.head.clone();
        let found = app.analyses.run(self.tenant.record.id, lane, move || find(&self)).await??;
        Ok(Output::read(&head, found))
    }
}

/// Runs a query about two endpoints in the analysis pool, because a subnet may have many address ranges.
pub async fn query_off_thread<O: Routed<Response: 'static>>(
    Call { cx, .. }: Call<O>,
    query: fn(&CallContext) -> Reply<O::Response>,
) -> Reply<O::Response> {
    cx.app.analyses.clone().run(cx.tenant_id(), Lane::Query, move || query(&cx)).await?
}

fn shows_users(state: &State, tenant: TenantId, actor: &Actor) -> bool {
    permit(state, actor, Permission::UsersRead, tenant).is_ok()
}

/// Builds the policy response to a change, resolving names from `state`. Runs the policy tests.
pub fn policy_response(
    state: &State,
    tenant: &TenantState,
    policy: &Policy,
    before: Option<&Policy>,
    actor: &Actor,
) -> v1::Policy {
    let shows_users = shows_users(state, tenant.record.id, actor);
    changed_policy(&Names { state, tenant, policy, shows_users }, before, now_ms())
}

/// [`policy_response`] for the policy that `state` has, in the analysis pool.
pub(super) async fn policy_response_off_thread(
    app: &App,
    lane: Lane,
    state: State,
    before: &State,
    tenant: TenantId,
    caller: &Caller,
) -> Result<v1::Policy, Problem> {
    let tenant = state.tenants.get(&tenant).ok_or_else(tenant_unknown)?.clone();
    let actor = caller.actor();
    let id = tenant.record.id;
    let before = before.tenants.get(&id).map(|tenant| tenant.policy());
    let respond =
        move || policy_response(&state, &tenant, &tenant.policy(), before.as_deref(), &actor);
    app.analyses.run_admitted(id, lane, respond).await
}

/// Returns a tenant's access rules.
pub async fn get(Call { cx, .. }: Call<op::PolicyGet>) -> Reply<v1::Policy> {
    let (view, cache) = (View::of(&cx)?, cx.app.policy_findings.clone());
    let (revision, is_present) = (view.policy.revision.0, cx.caller()?.read_time.is_present());
    let lane = if is_present { Lane::Findings } else { Lane::Query };
    let found = view.compute(&cx.app, lane, move |view| {
        let mut body = view.names().policy_proto();
        // The metrics and the cluster's status read the cache, so the past must not enter it.
        match is_present {
            true => cache.get(&view.tenant, view.now_ms).add_to(&mut body),
            false => Findings::compute(&view.tenant, view.now_ms).add_to(&mut body),
        }
        Ok(body)
    });
    Ok(found.await?.revision(revision))
}

/// A requested policy change.
#[derive(Clone, Debug)]
enum PolicyRequest {
    /// Replaces the whole policy.
    Whole(v1::PolicySetRequest),
    /// Updates some of its rules.
    Part(v1::PolicyUpdateRequest),
}

impl PolicyRequest {
    fn edit(&self) -> Edit {
        let Self::Part(request) = self else { return Edit::Rules };
        let mut rules = request.set_rules.iter().chain(&request.add_rules).peekable();
        let sets_denies =
            rules.peek().is_some() && rules.all(|rule| !rule.deny.is_empty() && !rule.disabled());
        let does_more = !request.remove_rules.is_empty()
            || request.set_ssh.is_some()
            || !request.edit_rules.is_empty()
            || !request.edit_ssh.is_empty();
        if sets_denies && !does_more { Edit::Deny } else { Edit::Rules }
    }

    fn draft(&self, view: &View) -> Result<Draft, Rejection> {
        let names = view.names();
        let (draft, rules): (_, [&[v1::PolicyRule]; 2]) = match self {
            Self::Whole(request) => {
                (Draft::of(&names, request, view.now_ms)?, [&request.rules, &[]])
            }
            Self::Part(request) => {
                let rules = [&request.set_rules[..], &request.add_rules];
                let draft = Draft::updated(&names, request, view.now_ms)?;
                names.check_owned_edits(request)?;
                (draft, rules)
            }
        };
        names.check_owned_names(rules.into_iter().flatten())?;
        let (Self::Whole(v1::PolicySetRequest { ssh, .. })
        | Self::Part(v1::PolicyUpdateRequest { set_ssh: ssh, .. })) = self;
        ssh.iter().try_for_each(|section| names.check_owned_ssh_names(section))?;
        Ok(draft)
    }

    /// Rejects an edit that changes nothing only because the pending change has made it already. The timer would undo it.
    fn check_outlasts_rollback(&self, view: &View) -> Result<(), Rejection> {
        let (Self::Part(request), Some(pending)) = (self, &view.policy.pending) else {
            return Ok(());
        };
        let names = Names { policy: &pending.before, ..view.names() };
        let draft = Draft::updated(&names, request, view.now_ms);
        let is_confirmed = draft.is_ok_and(|it| it.change(&pending.before).is_none());
        match is_confirmed || request.confirm_within_seconds > 0 {
            true => Ok(()),
            false => Err(depends_on_pending("an equal edit")),
        }
    }

    /// The rollback deadline, milliseconds since 1970; `None` if the change needs no confirmation.
    fn confirm_by_ms(&self, now_ms: u64) -> Result<Option<u64>, Rejection> {
        let (Self::Whole(v1::PolicySetRequest { confirm_within_seconds: seconds, .. })
        | Self::Part(v1::PolicyUpdateRequest { confirm_within_seconds: seconds, .. })) = self;
        confirm_by_ms(*seconds, now_ms)
    }
}

/// The deadline for confirming a change, milliseconds since 1970; `None` for 0 seconds.
pub(super) fn confirm_by_ms(seconds: u64, now_ms: u64) -> Result<Option<u64>, Rejection> {
    if seconds > CONFIRM_WITHIN_MAX_S {
        let detail = format!(
            "confirmWithinSeconds is {seconds}; the maximum is {CONFIRM_WITHIN_MAX_S} (one day)"
        );
        return Err(Rejection::invalid("policy_invalid", detail));
    }
    Ok((seconds > 0).then(|| now_ms + seconds * 1000))
}

/// Confirms the last policy change, or rolls it back.
pub async fn confirm(Call { cx, body: request, .. }: Call<op::PolicyConfirm>) -> Reply<v1::Policy> {
    let tenant = cx.tenant_id();
    cx.app.require_level(LEVEL_7)?;
    let command = PolicyCommand::Confirm { tenant, take_back: request.take_back };
    write_command(&cx.app, cx.caller()?, (tenant, Lane::Write), command).await
}

pub async fn set(Call { cx, body, .. }: Call<op::PolicySet>) -> Reply<v1::Policy> {
    change(&cx, PolicyRequest::Whole(body)).await
}

pub async fn update(Call { cx, body, .. }: Call<op::PolicyUpdate>) -> Reply<v1::Policy> {
    change(&cx, PolicyRequest::Part(body)).await
}

/// Changes rules, services or tests. All tests must pass afterwards.
async fn change(cx: &CallContext, request: PolicyRequest) -> Reply<v1::Policy> {
    cx.app.require_level(LEVEL_7)?;
    let (request, mut runs) = (Arc::new(request), 1);
    let (output, agreement) = loop {
        let _turn = begin_edit(&cx.app, cx.tenant_id(), request.edit(), runs - 1).await?;
        match try_change(cx, request.clone()).await {
            Err(problem) if problem.code == EDITED && runs < RUNS_MAX => runs += 1,
            done => break done?,
        }
    };
    // This write waits for a turn of its own.
    if agreement.is_some() {
        record_agreement(&cx.app, cx.caller()?, cx.tenant_id(), agreement).await?;
    }
    Ok(output)
}

/// Also returns the agreement that remains to be recorded, if a policy file has changed nothing.
async fn try_change(
    cx: &CallContext,
    request: Arc<PolicyRequest>,
) -> Result<(Output<v1::Policy>, Option<v1::LedgerReferences>), Problem> {
    let (app, caller, tenant) = (&cx.app, cx.caller()?, cx.tenant_id());
    // The log refuses an overtaken request that names a revision.
    let can_undo_deny = request.edit() != Edit::Deny && caller.if_revision.is_none();
    let on_arrival = cx.tenant()?.policy();
    let view = View::new(caller, app.newest_head().await?, tenant)?;
    let head = view.head.clone();
    let lane = request.edit().lane();
    // A request with a revision has seen every edit, and is one itself. Only level 14 can record what a file has changed.
    let may_be_file = caller.if_revision.is_none() && head.state.system.feature_level >= LEVEL_14;
    let (context, author) = (planning_context(app, &head), author(app, caller, tenant));
    let drafted = app.analyses.run(tenant, lane, move || {
        let view = &view;
        let mut acknowledged = None;
        let draft = request.draft(view)?;
        let mut change = draft.change(&view.policy);
        let mut warnings = draft.warnings();
        if let PolicyRequest::Whole(request) = &*request {
            let after = change.as_ref().map(|change| view.policy.with(change));
            let replacement = view.replacement(request, after.as_ref().unwrap_or(&view.policy));
            replacement.check_base()?;
            warnings.extend(replacement.warnings());
            if may_be_file && replacement.base().is_none() {
                let (state, file) = (&view.head.state, (request, &draft));
                acknowledged =
                    check_policy(state, &context, tenant, file, author).map_err(plan_problem)?;
            }
        }
        if change.is_none() {
            request.check_outlasts_rollback(view)?;
        }
        if let Some(change) = &mut change {
            change.confirm_by = request.confirm_by_ms(view.now_ms)?.map(timestamp);
            let before = PolicySnapshot { tenant: &view.tenant, policy: &view.policy };
            let after = PolicySnapshot { policy: &view.policy.with(change), ..before };
            if can_undo_deny {
                check_later_denies(&on_arrival, before.policy, after.policy)?;
            }
            check_budget(before, after, view.now_ms)?;
            check_change(before, after, view.now_ms)?;
            change.acknowledged = acknowledged.take().map(Box::new);
        }
        Ok::<_, Problem>((change.unwrap_or_default(), acknowledged, warnings))
    });
    // A no-op gets the same response as any other change, but leaves the policy's revision as it is.
    let (change, acknowledged, warnings) = drafted.await??;
    // An older leader would drop `disabled` from the forwarded command, and store an enabled rule.
    if needs_level_11(&change) {
        app.require_level(LEVEL_11)?;
    }
    let command = PolicyCommand::Change { tenant, tested: head.seq, change };
    check_against_rollbacks(app, head, caller, (tenant, lane), &command).await?;
    let mut output = write_command(app, caller, (tenant, lane), command).await?;
    output.body.warnings.extend(warnings);
    Ok((output, acknowledged))
}

/// Records the edits that an unchanged policy file agrees with.
async fn record_agreement(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    acknowledged: Option<v1::LedgerReferences>,
) -> Result<(), Problem> {
    let basis = Some(v1::ChangeBasis { acknowledged, ..Default::default() });
    let set = v1::ChangeSet { items: Vec::new(), basis };
    let command = Command::Change(ChangeCommand::Apply { tenant, origin: Origin::Apply, set });
    // A retry must get the policy as its response, and an agreement has nothing to roll back.
    let caller = Caller { idempotency: None, timer: Default::default(), ..caller.clone() };
    app.write(&caller, command).await.map(drop)
}

/// Writes a command and responds with the resulting policy.
async fn write_command(
    app: &App,
    caller: &Caller,
    (tenant, lane): (TenantId, Lane),
    command: PolicyCommand,
) -> Result<Output<v1::Policy>, Problem> {
    let before = app.log.head();
    let response = app.write(caller, Command::Policy(command)).await?;
    let mut body = policy_response_off_thread(
        app,
        lane,
        app.log.head().state.clone(),
        &before.state,
        tenant,
        caller,
    )
    .await?;
    body.warnings.extend(unreached_by_change(app, &before.state, tenant).await);
    let notes = cvlan_core::change::rollback_notes(&response.events).iter();
    body.warnings.extend(notes.map(|it| format!("{} {}: {}", it.kind, it.name, it.detail)));
    let revision = body.revision;
    Ok(app.written(&response, body).revision(revision))
}

/// Names the apps that lack a change which has taken access away since `before`.
pub(super) async fn unreached_by_change(
    app: &App,
    before: &State,
    tenant: TenantId,
) -> Option<String> {
    let earlier = before.tenants.get(&tenant)?.policy();
    let tenant = app.log.head().state.tenants.get(&tenant)?.clone();
    let policy = tenant.policy();
    let ends_ssh_rule = earlier.ssh.iter().any(|rule| !policy.ssh.contains(rule));
    if !ends_ssh_rule && closing_rules(&earlier, &policy).next().is_none() {
        return None;
    }
    unreached_warning(unreached_apps(app, &tenant).await.iter().map(|it| &*it.name).collect())
}

/// On the leader, removes expired rules and ends the rollback timers from below feature level 8.
/// Runs until dropped.
pub async fn run_expiry(app: Arc<App>) {
    loop {
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
        if !app.log.is_leader() {
            continue;
        }
        for (tenant, reason) in tenants_with_expired_rules(&app.log.head()) {
            let meta = Meta { reason: reason.to_owned(), ..Meta::default() };
            let expire = Command::Policy(PolicyCommand::Expire { tenant });
            if let Err(problem) = app.command(meta, expire).await {
                let (code, detail) = (problem.code, problem.detail);
                tracing::info!(%tenant, code, %detail, "failed to expire a rule; will retry");
            }
        }
    }
}

/// Returns each tenant with the reason for its event. A due rollback precedes the expiry of rules.
fn tenants_with_expired_rules(head: &Head<State>) -> Vec<(TenantId, &'static str)> {
    let now_ms = present_ms(head.time_ms, now_ms());
    let is_due = |tenant: &&Arc<TenantState>| {
        let next = tenant.policy.as_ref().and_then(|policy| policy.next_due_ms());
        next.is_some_and(|end_ms| end_ms <= now_ms)
    };
    let with_reason = |tenant: &Arc<TenantState>| {
        let pending = tenant.policy.as_ref().and_then(|policy| policy.pending.as_ref());
        let is_rollback = pending.is_some_and(|pending| pending.until_ms <= now_ms)
            && tenant.pending_rules_change().is_none();
        (tenant.record.id, if is_rollback { NOT_CONFIRMED } else { "it expired" })
    };
    head.state.tenants.values().filter(is_due).map(with_reason).collect()
}
