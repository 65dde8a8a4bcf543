//! Records the SSH attempts at one server. The server reports ids, and the controller adds the names.
//!
//! These records bypass the backlog, because the server repeats a report until it is stored. They get no line in the process
//! log, so a server cannot make fail2ban ban an address.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::App;
use crate::service::observations::logins::attempt::{LoginMethod, LoginResult};
use crate::service::observations::logins::ssh_tally::ReportedAttempt;
use crate::service::observations::shared_store::unavailable;
use crate::service::observations::window::CLOCK_TOLERANCE_MS;
use cvlan_core::State;
use cvlan_core::id::{NodeId, Seq, TenantId, UserId};
use cvlan_core::name::sanitize_text;
use cvlan_core::rules::timestamp_ms;
use cvlan_core::state::ledger::EntryKind;
use cvlan_core::state::{Node, TenantState};
use cvlan_core::sync::network_map::Refusal;
use cvlan_describe::sentence::name_in;
use cvlan_proto::v1::{self, LoginRecord, observation::Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use uuid::Uuid;

/// Maximum number of attempts in one report.
const ATTEMPTS_MAX: usize = 100;
/// Maximum number of characters that are kept of a reported text.
const TEXT_MAX: usize = 64;
/// An older attempt comes from a wrong clock, and gets the time of its report.
const AGE_MAX_MS: u64 = 30 * 24 * 3_600_000;
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the local store's position after the attempts.
pub async fn store(
    app: &App,
    server: &Node,
    attempts: Vec<v1::SshAttempt>,
) -> Result<u64, Problem> {
    if attempts.len() > ATTEMPTS_MAX {
        return Err(invalid(format!("a report has at most {ATTEMPTS_MAX} attempts")));
    }
    let sources = BTreeSet::from_iter(attempts.iter().map(|it| NodeId::of(&it.source_id)));
    let named = name_sources(app, server, sources).await?;
    let parse = |attempt: &v1::SshAttempt| {
        parse_attempt(
            attempt,
            named.get(&NodeId::of(&attempt.source_id)).cloned().unwrap_or_default(),
        )
    };
    let reported = attempts.iter().map(parse).collect::<Result<Vec<_>, _>>()?;

    let observation = |attempt| v1::Observation {
        tenant_id: server.tenant.0.into(),
        kind: Some(Kind::Login(app.logins.lock().ssh.count(server.id, attempt, now_ms()))),
    };
    let items = reported.into_iter().map(observation).collect();
    let written = tokio::time::timeout(WRITE_TIMEOUT, app.observations.write(items)).await;
    written.map_err(|_| unavailable(super::WRITE_TIMED_OUT.to_owned()))?
}

fn invalid(detail: String) -> Problem {
    Problem::invalid("ssh_attempts_invalid", detail)
}

fn parse_attempt(attempt: &v1::SshAttempt, names: LoginRecord) -> Result<ReportedAttempt, Problem> {
    let text = |text: &str| String::from_iter(sanitize_text(text).chars().take(TEXT_MAX));
    let id = attempt
        .id
        .parse()
        .map_err(|_| invalid(format!("the id {:?} is not a UUID", text(&attempt.id))))?;
    let address: IpAddr = attempt.address.parse().map_err(|_| {
        invalid(format!("the address {:?} is not an IP address", text(&attempt.address)))
    })?;

    let now_ms = now_ms();
    let plausible = now_ms.saturating_sub(AGE_MAX_MS)..=now_ms + CLOCK_TOLERANCE_MS;
    let at_ms = attempt.at.as_ref().map(timestamp_ms).filter(|ms| plausible.contains(ms));
    let result =
        if attempt.refusal.is_empty() { LoginResult::Success } else { LoginResult::Refused };
    let details = LoginRecord {
        address: address.to_canonical().to_string(),
        method: LoginMethod::Ssh.as_str().to_owned(),
        result: result.as_str().to_owned(),
        reason: text(&attempt.refusal),
        account: Some(text(&attempt.account)),
        rule: Some(text(&attempt.rule)),
        ..names
    };
    Ok(ReportedAttempt { id, at_ms: at_ms.unwrap_or(now_ms), result, details })
}

/// For each source, a record with only the names. A node of another tenant or CVLAN has none.
async fn name_sources(
    app: &App,
    server: &Node,
    sources: BTreeSet<NodeId>,
) -> Result<BTreeMap<NodeId, LoginRecord>, Problem> {
    let mut head = app.log.head();
    // The server may know a node before this controller does.
    if sources.iter().any(|id| head.state.node_tenant(*id) != Some(server.tenant)) {
        head = app.newest_head().await?;
    }
    let tenant = head.state.tenants.get(&server.tenant).ok_or(Refusal::Deleted)?;

    let mut named = BTreeMap::new();
    for id in sources {
        let (via, owner) = match tenant.nodes.get(&id) {
            Some(node) if node.cvlan == server.cvlan => (node.name.to_string(), node.owner),
            Some(_) => (String::new(), None),
            None => (last_name(app, server.tenant, id.0).await?, last_owner(tenant, id)),
        };
        let names = LoginRecord {
            tenant_id: server.tenant.text(),
            tenant: tenant.record.slug.to_string(),
            user: user_name(app, &head.state, server.tenant, owner).await?,
            user_id: owner.map(|it| it.text()).unwrap_or_default(),
            via,
            server: Some(server.name.to_string()),
            ..LoginRecord::default()
        };
        named.insert(id, names);
    }
    Ok(named)
}

fn last_owner(tenant: &TenantState, deleted: NodeId) -> Option<UserId> {
    let entry = tenant.ledger.of_subject(deleted.text()).find(|it| it.key.kind == EntryKind::Owned);
    entry?.key.detail.parse().ok()
}

async fn user_name(
    app: &App,
    state: &State,
    tenant: TenantId,
    user: Option<UserId>,
) -> Result<String, Problem> {
    let Some(id) = user else { return Ok(String::new()) };
    match state.users.get(&id) {
        Some(user) => Ok(user.name.to_string()),
        None => last_name(app, tenant, id.0).await,
    }
}

/// The name of a tenant's deleted resource; empty if the retained history lacks it.
async fn last_name(app: &App, tenant: TenantId, id: Uuid) -> Result<String, Problem> {
    let end = Seq(app.log.head().seq.0 + 1);
    for seq in app.read_view(tenant, move |views| views.name_events(id, end)).await? {
        let event = app.retained_event(seq).await?.filter(|it| it.tenant_id == tenant.text());
        if let Some((_, name)) = event.as_ref().and_then(name_in) {
            return Ok(name.to_owned());
        }
    }
    Ok(String::new())
}
