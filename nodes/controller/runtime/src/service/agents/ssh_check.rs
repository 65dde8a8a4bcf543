//! Check mode of SSH rules: has the source's owner confirmed it recently enough?
//!
//! Every decision reads the leader's state, so it sees a verification or a revocation from any controller. Without a
//! majority there is no login.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid;
use crate::service::App;
use crate::service::agents::apps::login_server;
use crate::service::observations::logins;
use cvlan_core::id::NodeId;
use cvlan_core::policy::ssh_account::Account;
use cvlan_core::policy::ssh_rule::SshRule;
use cvlan_core::policy::subject::Subject;
use cvlan_core::rules::timestamp;
use cvlan_core::state::{Node, Status, TenantState};
use cvlan_core::sync::network_map::{NodeView, node_view};
use cvlan_proto::v1;
use std::net::IpAddr;

pub const NOT_ALLOWED: &str = "CVLAN: no SSH rule allows this login.\n";
const UNAVAILABLE: &str =
    "CVLAN: this login needs a check, but the controllers are unavailable. Try again later.\n";

/// Responds to a machine. A source that is unknown, inactive or in another CVLAN passes no rule.
pub async fn check(app: &App, server: NodeId, source: NodeId) -> Result<v1::SshCheck, Problem> {
    let view = node_view(&app.newest_head().await?.state, server)?;
    let mut response = v1::SshCheck::default();
    let Some(source) = view.tenant.nodes.get(&source) else { return Ok(response) };
    for rule in rules_from(&view, source).iter().filter(|rule| rule.check_ms.is_some()) {
        match passes(source, rule) {
            true => response.passed_rules.push(rule.name.to_string()),
            false => response.banner = banner(app, &view.tenant, source),
        }
    }
    Ok(response)
}

/// A login that an app has delegated to the controller.
pub struct DelegatedLogin<'a> {
    pub server: NodeId,
    pub source_number: u64,
    pub address: IpAddr,
    pub account: Account<'a>,
}

/// Decides and records the login. An error is the banner of the refusal.
pub async fn decide_for_app(app: &App, login: DelegatedLogin<'_>) -> Result<(), String> {
    let is_current = app.newest_head().await.is_ok();
    let view = node_view(&app.log.head().state, login.server).map_err(|_| NOT_ALLOWED)?;
    let is_source = |node: &Node| {
        (login.address == node.ipv4 || node.ipv6.is_some_and(|it| login.address == it))
            && node.number() == login.source_number
    };
    let source = view.tenant.nodes.values().find(|it| is_source(it)).ok_or(NOT_ALLOWED)?;

    let mut rules = rules_from(&view, source);
    rules.retain(|rule| login.account.is_in(&rule.accounts));
    let passed = rules.iter().find(|rule| passes(source, rule));
    let (refusal, result) = match passed {
        _ if !is_current => ("check_unavailable", Err(UNAVAILABLE.to_owned())),
        Some(_) => ("", Ok(())),
        None if rules.is_empty() => ("account_not_allowed", Err(NOT_ALLOWED.to_owned())),
        None => ("check_required", Err(banner(app, &view.tenant, source))),
    };

    let attempt = v1::SshAttempt {
        id: uuid().to_string(),
        at: Some(timestamp(now_ms())),
        source_id: source.id.text(),
        address: login.address.to_string(),
        account: login.account.name.to_owned(),
        rule: passed.or(rules.first()).map(|rule| rule.name.to_string()).unwrap_or_default(),
        refusal: refusal.to_owned(),
    };
    if let Err(problem) = logins::ssh::store(app, &view.node, vec![attempt]).await {
        tracing::warn!(
            server = %login.server,
            detail = %problem.detail,
            "cannot store an SSH login, so the list of logins may lack it; access is not affected"
        );
    }
    result
}

fn rules_from(server: &NodeView, source: &Node) -> Vec<SshRule> {
    if source.status != Status::Active
        || server.node.status != Status::Active
        || !server.tenant.has_ssh_identity(source)
    {
        return Vec::new();
    }
    let policy = server.tenant.policy();
    let [from, to] = [source, &*server.node].map(|node| Subject::new(&server.tenant, node));
    policy.ssh_rules_between(&from, &to, now_ms()).cloned().collect()
}

fn passes(source: &Node, rule: &SshRule) -> bool {
    rule.check_ms.is_none_or(|age_ms| source.is_verified_within(age_ms, now_ms()))
}

fn banner(app: &App, tenant: &TenantState, source: &Node) -> String {
    let Node { id, name, .. } = source;
    if source.owner.is_none() {
        return format!(
            "CVLAN: an SSH rule needs a recent login of the owner of {name}, but it has no owner. Ask your administrator.\n"
        );
    }
    format!(
        "CVLAN: an SSH rule needs a recent login. Confirm {name} at this link, then connect again:\n{}/#/verify?node={id}&tenant={}\n",
        login_server(app),
        tenant.record.slug
    )
}
