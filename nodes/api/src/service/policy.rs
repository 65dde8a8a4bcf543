//! Access rules between the machines of a tenant. Questions about all machines are answered beside the
//! requests that are in a hurry.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::destination::Destination;
use crate::service::list::Params;
use crate::service::policy_test::RUNS_MAX;
use crate::service::{App, Caller, Output, node};
use cvlan_core::access::{Permission, permit, tenant_unknown};
use cvlan_core::id::{NodeId, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::node::Node;
use cvlan_core::policy::check::{Moment, check, check_change};
use cvlan_core::policy::draft::Draft;
use cvlan_core::policy::explain::{Subject, Verdict, explain as explained};
use cvlan_core::policy::names::Names;
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::preview::{Difference, Machines, preview as previewed};
use cvlan_core::policy::reach::{Direction, reach};
use cvlan_core::policy::replace::Replacement;
use cvlan_core::policy::selector::{End, Selector};
use cvlan_core::policy::{EDITED, Policy, PolicyCommand};
use cvlan_core::rules::{HEALTH_LEVEL, timestamp};
use cvlan_core::state::{Reached, Status, TenantState};
use cvlan_core::{Actor, Command, Meta, Rejection, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;

/// How often the leader looks for rules whose time is over.
const ENDS_EVERY: Duration = Duration::from_secs(1);
/// For so long a change may wait for its confirmation.
const TRIAL_MAX_S: u64 = 24 * 60 * 60;

/// A tenant at one moment, and what its reader may see.
struct View {
    head: Arc<Head<State>>,
    home: Arc<TenantState>,
    policy: Arc<Policy>,
    now_ms: u64,
    shows_users: bool,
}

impl View {
    fn new(caller: &Caller, head: Arc<Head<State>>, tenant: TenantId) -> Result<Self, Problem> {
        let home = head.machine.tenants.get(&tenant).ok_or_else(tenant_unknown)?.clone();
        let (policy, now_ms) = (home.policy(), present_ms(head.time_ms, now_ms()));
        let shows_users = shows_users(&head.machine, tenant, &caller.actor());
        Ok(Self { head, home, policy, now_ms, shows_users })
    }

    fn names(&self) -> Names<'_> {
        Names {
            state: &self.head.machine,
            home: &self.home,
            policy: &self.policy,
            shows_users: self.shows_users,
        }
    }

    /// The effect of a request for the whole policy, which leads to `after`.
    fn replacement<'r>(
        &'r self,
        request: &'r v1::PolicySetRequest,
        after: &'r Policy,
    ) -> Replacement<'r> {
        let (tenant, now_ms) = (self.home.record.id, self.now_ms);
        Replacement { tenant, request, before: &self.policy, after, now_ms }
    }

    /// Answers with what takes a while to find out.
    async fn answer<T: Send + 'static>(
        self,
        find: impl FnOnce(&Self) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<Output<T>, Problem> {
        let head = self.head.clone();
        let found = spawn_blocking(move || find(&self)).await.map_err(Problem::internal)??;
        Ok(Output::read(&head, found))
    }
}

fn shows_users(state: &State, tenant: TenantId, actor: &Actor) -> bool {
    permit(state, actor, Permission::PeopleRead, tenant).is_ok()
}

/// A policy, with the names that things have in `state`.
pub fn shown(state: &State, home: &TenantState, policy: &Policy, actor: &Actor) -> v1::Policy {
    let shows_users = shows_users(state, home.record.id, actor);
    Names { state, home, policy, shows_users }.policy_proto()
}

/// The rules of a tenant.
pub fn get(
    caller: &Caller,
    head: &Head<State>,
    home: &TenantState,
) -> Result<Output<v1::Policy>, Problem> {
    let body = shown(&head.machine, home, &home.policy(), &caller.actor());
    let revision = body.revision;
    Ok(Output::read(head, body).revision(revision))
}

/// What a person asks for.
#[derive(Clone, Debug)]
pub enum PolicyRequest {
    /// The whole policy.
    Whole(v1::PolicySetRequest),
    /// Some of its rules.
    Part(v1::PolicyUpdateRequest),
}

impl PolicyRequest {
    fn draft(&self, view: &View) -> Result<Draft, Rejection> {
        match self {
            Self::Whole(request) => Draft::of(&view.names(), request, view.now_ms),
            Self::Part(request) => Draft::updated(&view.names(), request, view.now_ms),
        }
    }

    /// When the change is taken back, milliseconds since 1970; `None` if it is to stay.
    fn confirm_by_ms(&self, now_ms: u64) -> Result<Option<u64>, Rejection> {
        let (Self::Whole(v1::PolicySetRequest { confirm_within_seconds: seconds, .. })
        | Self::Part(v1::PolicyUpdateRequest { confirm_within_seconds: seconds, .. })) = self;
        if *seconds > TRIAL_MAX_S {
            let detail = format!("confirmWithinSeconds is {seconds}; at most {TRIAL_MAX_S}, a day");
            return Err(Rejection::invalid("policy_invalid", detail));
        }
        Ok((*seconds > 0).then(|| now_ms + seconds * 1000))
    }
}

/// The last change of the rules stays, or the earlier rules come back.
pub async fn confirm(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    request: v1::PolicyConfirmRequest,
) -> Result<Output<v1::Policy>, Problem> {
    app.level_needed(HEALTH_LEVEL)?;
    let command = PolicyCommand::Confirm { tenant, take_back: request.take_back };
    written(app, caller, tenant, command).await
}

/// Other rules, services or tests. All tests have to hold after it.
pub async fn change(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    request: PolicyRequest,
) -> Result<Output<v1::Policy>, Problem> {
    app.level_needed(HEALTH_LEVEL)?;
    let (request, mut runs) = (Arc::new(request), 1);
    loop {
        match changed(app, caller, tenant, request.clone()).await {
            Err(problem) if problem.code == EDITED && runs < RUNS_MAX => runs += 1,
            done => return done,
        }
    }
}

async fn changed(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    request: Arc<PolicyRequest>,
) -> Result<Output<v1::Policy>, Problem> {
    let view = View::new(caller, app.newest_head().await?, tenant)?;
    let tested = view.head.seq;
    let drafted = view.answer(move |view| {
        let mut change = request.draft(view)?.change(&view.policy);
        let mut warnings = Vec::new();
        if let PolicyRequest::Whole(request) = &*request {
            let after = change.as_ref().map(|change| view.policy.with(change));
            let replacement = view.replacement(request, after.as_ref().unwrap_or(&view.policy));
            replacement.check_base()?;
            warnings = replacement.warnings();
        }
        if let Some(change) = &mut change {
            change.confirm_by = request.confirm_by_ms(view.now_ms)?.map(timestamp);
            let before = Moment { home: &view.home, policy: &view.policy };
            let after = Moment { policy: &view.policy.with(change), ..before };
            check_change(before, after, view.now_ms)?;
        }
        Ok((change.unwrap_or_default(), warnings))
    });
    // What changes nothing is answered like any other change, and makes no event.
    let (change, warnings) = drafted.await?.body;
    let mut output =
        written(app, caller, tenant, PolicyCommand::Change { tenant, tested, change }).await?;
    output.body.warnings.extend(warnings);
    Ok(output)
}

/// Writes a command, and answers with the rules after it.
async fn written(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    command: PolicyCommand,
) -> Result<Output<v1::Policy>, Problem> {
    let answer = app.write(caller, Command::Policy(command)).await?;
    let head = app.log.head();
    let home = head.machine.tenants.get(&tenant).ok_or_else(tenant_unknown)?;
    let body = shown(&head.machine, home, &home.policy(), &caller.actor());
    let revision = body.revision;
    Ok(app.written(&answer, body).revision(revision))
}

fn node_proto(home: &TenantState, node: &Node) -> v1::PolicyNode {
    let cvlan = home.cvlans.get(&node.cvlan).map(|cvlan| cvlan.record.name.to_string());
    let (id, name) = (node.id.text(), node.name.to_string());
    v1::PolicyNode { id, name, cvlan: cvlan.unwrap_or_default(), ..Default::default() }
}

/// The ports that a question is about: all, if it names none.
fn asked_ports(policy: &Policy, params: &Params) -> Result<Ports, Problem> {
    let Some(text) = params.get("port").filter(|text| !text.is_empty()) else {
        return Ok(Ports::all());
    };
    if !policy.services.contains_key(text) {
        Ports::parse(text).map_err(|fault| Problem::invalid("port_invalid", fault))?;
    }
    Ok(policy.ports(&[text.to_owned()]))
}

/// Whether one machine may reach another, and why.
pub fn explain(
    caller: &Caller,
    head: &Arc<Head<State>>,
    home: &TenantState,
    params: &Params,
) -> Result<Output<v1::PolicyExplanation>, Problem> {
    let from = node::find(home, params.get("from").unwrap_or_default())?;
    let reached = Destination::find(home, from, params.get("to").unwrap_or_default())?;
    let to = reached.node;
    if from.id == to.id {
        let detail = match reached.behind {
            Some((address, _)) => format!("{} reaches {address} without the tunnel", from.name),
            None => format!("{} reaches itself without the tunnel; name two nodes", to.name),
        };
        return Err(Problem::invalid("node_same", detail));
    }
    let view = View::new(caller, head.clone(), home.record.id)?;
    let asked = asked_ports(&view.policy, params)?;
    let [one, other] = [from, to].map(|node| Subject::new(home, node));
    let mut found = explained(&view.policy, &one, &other, view.now_ms);
    // The gateway keeps to the rules for the devices behind it.
    let has_device = [from, to].iter().any(|node| node.reached == Reached::ThroughGateway);
    let is_between = |id: NodeId| {
        let gateway = home.nodes.get(&id).filter(|node| node.reached == Reached::AsGateway);
        has_device && gateway.is_some_and(|gateway| gateway.cvlan == to.cvlan)
    };
    let mut warnings = home.rules_ignored(|id| [from.id, to.id].contains(&id) || is_between(id));
    if from.cvlan != to.cvlan {
        (found.rules, found.open) = Default::default();
        warnings.push(format!(
            "{} and {} are in different CVLANs, and rules do not connect CVLANs",
            from.name, to.name
        ));
    }
    if let Some((address, _)) = reached.behind {
        warnings.push(format!("{address} is behind {}, and rules for that machine count", to.name));
    }
    for node in [from, to].into_iter().filter(|node| node.status != Status::Active) {
        (found.rules, found.open) = Default::default();
        warnings.push(format!("{} is disabled, and has no connections", node.name));
    }
    let names = view.names();
    let rules = found.deciding(&asked).into_iter().map(|found| v1::PolicyMatch {
        name: found.rule.name.to_string(),
        effect: found.rule.effect.as_str().to_owned(),
        ports: found.ports.to_string(),
        from: end_text(&names, found.from, &found.rule.pairs.from),
        to: end_text(&names, found.to, &found.rule.pairs.to),
    });
    let body = v1::PolicyExplanation {
        from: Some(node_proto(home, from)),
        to: Some(node_proto(home, to)),
        asked: asked.to_string(),
        verdict: Verdict::of(&asked, &found.open).as_str().to_owned(),
        open: found.open.to_string(),
        rules: rules.collect(),
        enforced: true,
        warnings,
    };
    Ok(Output::read(head, body))
}

/// The selector that a machine matches, with the exceptions of the rule.
fn end_text(names: &Names<'_>, has: &Selector, end: &End) -> String {
    let text = |selector: &Selector| selector.text(|term| names.text(term));
    let except: Vec<String> = end.except.iter().map(text).collect();
    match &except[..] {
        [] => text(has),
        except => format!("{} except {}", text(has), except.join(",")),
    }
}

/// Where a page begins: behind a machine, by its name and id.
fn cursor_read(params: &Params) -> Result<Option<(String, NodeId)>, Problem> {
    let Some(text) = params.get("cursor").filter(|text| !text.is_empty()) else { return Ok(None) };
    let parts = text.split_once('.');
    let place = parts.and_then(|(name, id)| Some((name.to_owned(), id.parse().ok()?)));
    let detail = "this cursor is none of this list; begin without one";
    place.map(Some).ok_or_else(|| Problem::invalid("cursor_invalid", detail))
}

/// A page of the machines that reach the one that `to` names, or that the one that `from` names reaches.
pub async fn who(
    caller: &Caller,
    head: &Arc<Head<State>>,
    home: &TenantState,
    params: &Params,
) -> Result<Output<v1::PolicyReachList>, Problem> {
    let (direction, name) = match (params.get("from"), params.get("to")) {
        (Some(_), Some(_)) => {
            let detail = "name one machine: from, whom it reaches, or to, who reaches it";
            return Err(Problem::invalid("query_invalid", detail));
        }
        (Some(name), None) => (Direction::From, name),
        (None, name) => (Direction::To, name.unwrap_or_default()),
    };
    let node = node::find(home, name)?.clone();
    let (limit, cursor) = (params.limit()?, cursor_read(params)?);
    let view = View::new(caller, head.clone(), home.record.id)?;
    let asked = asked_ports(&view.policy, params)?;
    let found = view.answer(move |view| {
        let mut all = reach(&view.home, &view.policy, &node, direction, view.now_ms);
        // Rules do not connect CVLANs, nor disabled nodes.
        let is_there = |other: &Node| other.cvlan == node.cvlan && other.status == Status::Active;
        all.retain(|(other, open)| is_there(&node) && is_there(other) && open.overlaps(&asked));
        let total = all.len() as u64;
        if let Some((name, id)) = cursor {
            all.retain(|(other, _)| (&*other.name, other.id) > (&*name, id));
        }
        let is_last = all.len() <= limit;
        let page = all.into_iter().take(limit).map(|(other, open)| v1::PolicyReach {
            node: Some(node_proto(&view.home, other)),
            open: open.to_string(),
        });
        let items: Vec<_> = page.collect();
        let last = items.last().and_then(|item| item.node.as_ref()).filter(|_| !is_last);
        let next_cursor = last.map(|node| format!("{}.{}", node.name, node.id)).unwrap_or_default();
        Ok((total, v1::PolicyReachList { items, next_cursor, ..Default::default() }))
    });
    let found = found.await?;
    let total = Some(found.body.0);
    Ok(Output { total, ..found.map(|(_, list)| list) })
}

/// What the tests of a policy come to.
fn test_results(names: &Names<'_>, now_ms: u64) -> (Vec<v1::PolicyTestResult>, Vec<String>) {
    let (policy, report) = (names.policy, check(names.home, names.policy, now_ms));
    let tests = policy.tests.iter().enumerate().map(|(at, test)| v1::PolicyTestResult {
        test: Some(test.to_proto(|term| names.text(term))),
        holds: !report.broken.contains_key(&at),
        detail: report.broken.get(&at).cloned().unwrap_or_default(),
    });
    let rules = report.idle_rules.iter().map(|rule| format!("rule {}", rule.name));
    let idle = rules.chain(report.idle_tests.iter().map(|at| format!("test {}", at + 1)));
    let warnings = idle
        .map(|what| format!("{what} has no effect yet: no machine matches its `from` or its `to`"));
    (tests.collect(), warnings.collect())
}

/// Whether the tests hold at this moment.
pub async fn report(
    caller: &Caller,
    head: &Arc<Head<State>>,
    tenant: TenantId,
) -> Result<Output<v1::PolicyCheck>, Problem> {
    let view = View::new(caller, head.clone(), tenant)?;
    let checked = view.answer(|view| {
        let (tests, mut warnings) = test_results(&view.names(), view.now_ms);
        warnings.extend(view.home.rules_ignored(|_| true));
        Ok(v1::PolicyCheck { tests, warnings, enforced: true })
    });
    checked.await
}

/// Who would gain and who would lose by another policy. Nothing is changed.
pub async fn preview(
    caller: &Caller,
    head: &Arc<Head<State>>,
    tenant: TenantId,
    request: v1::PolicySetRequest,
) -> Result<Output<v1::PolicyPreview>, Problem> {
    let view = View::new(caller, head.clone(), tenant)?;
    let found = view.answer(move |view| {
        let draft = Draft::of(&view.names(), &request, view.now_ms)?;
        let change = draft.change(&view.policy).unwrap_or_default();
        let after = view.policy.with(&change);
        let names = Names { policy: &after, ..view.names() };
        let warnings = view.replacement(&request, &after).preview_warnings();
        let found = previewed(&view.home, &view.policy, &after, view.now_ms);
        let machines = |set: &Machines| v1::PolicyMachines {
            count: set.count as u32,
            selectors: set.terms.iter().map(|term| names.text(term)).collect(),
            names: set.names.iter().map(|name| name.to_string()).collect(),
            external: None,
        };
        let difference = |found: &Difference| v1::PolicyDifference {
            from: Some(machines(&found.from)),
            to: Some(machines(&found.to)),
            ports: found.ports.to_string(),
        };
        Ok(v1::PolicyPreview {
            gains: found.gains.iter().map(difference).collect(),
            losses: found.losses.iter().map(difference).collect(),
            pairs_gaining: found.pairs_gaining,
            pairs_losing: found.pairs_losing,
            tests: test_results(&names, view.now_ms).0,
            enforced: true,
            warnings: (!warnings.is_empty()).then(|| warnings.into()),
        })
    });
    found.await
}

/// Until it is dropped: where this member leads, it ends rules whose time is over, and takes back changes that nobody has
/// confirmed in time.
pub async fn keep(app: Arc<App>) {
    loop {
        tokio::time::sleep(ENDS_EVERY).await;
        if !app.log.leads() {
            continue;
        }
        for tenant in with_ended_rules(&app.log.head()) {
            let meta = Meta { reason: "the time was over".to_owned(), ..Meta::default() };
            let expire = Command::Policy(PolicyCommand::Expire { tenant });
            if let Err(problem) = app.command(meta, expire).await {
                let (code, detail) = (problem.code, problem.detail);
                tracing::info!(%tenant, code, %detail, "a rule did not end yet");
            }
        }
    }
}

fn with_ended_rules(head: &Head<State>) -> Vec<TenantId> {
    let now_ms = present_ms(head.time_ms, now_ms());
    let ends = |home: &&Arc<TenantState>| {
        let next = home.policy.as_ref().and_then(|policy| policy.next_due_ms());
        next.is_some_and(|end_ms| end_ms <= now_ms)
    };
    head.machine.tenants.values().filter(ends).map(|home| home.record.id).collect()
}
