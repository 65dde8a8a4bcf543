//! Cluster members. The log decides which controllers may be members; Raft decides which are
//! learners, voters and the leader.

use super::zone::removal::leftover_warnings;
use crate::service::call::{Call, Reply};
use crate::service::collection::{Rendered, Source};
use crate::service::maintenance::warnings;
use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::id::{MemberId, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::member::{
    Member, MemberCommand, join_token_encode, member_is_voter, member_unknown, secret_hash,
};
use cvlan_core::rules::LEVEL_12;
use cvlan_core::{Actor, Command, State};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_raft::liveness;
use cvlan_raft::{Head, Role, Status};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::bytes;
use cvlan_runtime::cluster::membership_reconciler;
use cvlan_runtime::service::app::creator;
use cvlan_runtime::service::{App, Caller, Output};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Default lifetime of a join token, in seconds.
const JOIN_TOKEN_LIFETIME_S: u64 = 3600;
/// Timeout for a Raft membership or leader change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns all cluster members in id order, as this controller sees them.
pub fn all(app: &App, head: &Head<State>) -> Vec<v1::Member> {
    let status = app.log.status();
    head.state.members.values().map(|m| describe(app, head, &status, m)).collect()
}

/// Lists the cluster members on a single page. `q` matches part of a name or address, or an id
/// prefix.
pub async fn list(Call { cx, .. }: Call<op::MemberList>) -> Reply<v1::MemberList> {
    let q = cx.search();
    let mut items = all(&cx.app, &cx.head);
    items
        .retain(|m| m.name.contains(q) || m.address.contains(q) || m.id.to_string().starts_with(q));
    let mut page = cx.unpaged(items)?;
    let waiting = page.body.iter().filter(|member| member.joined_at.is_none());
    let ids = waiting.map(|member| MemberId(member.id).uuid());
    let mut warnings = warnings::warnings(&cx.app);
    // Operators need this list most when the views are down, so their error is only a warning here.
    let creators = creator::of(&cx.app, &cx.head.state, TenantId::default(), ids)
        .await
        .unwrap_or_else(|problem| {
            warnings.push(format!(
                "cannot look up the creators of unused join tokens, so the response omits the \
                 creators: {}",
                problem.detail
            ));
            Default::default()
        });
    for member in &mut page.body {
        member.created_by = creators.get(&MemberId(member.id).uuid()).cloned();
    }
    let relays = super::relay::list_if_any(&cx.app, &cx.head.state);
    Ok(page.map(|items| v1::MemberList { items, warnings, relays }))
}

/// The response to a creation by `actor`, without the secret.
pub fn render_created(
    source: Source<'_>,
    actor: &Actor,
    id: MemberId,
) -> Result<Rendered<v1::MemberAddResponse>, Problem> {
    let app = source.app;
    let member = source.state.members.get(&id).ok_or_else(member_unknown)?;
    let mut member = describe(app, &app.log.head(), &app.log.status(), member);
    member.created_by = creator::from_actor(actor);
    let revision = member.revision;
    let body =
        v1::MemberAddResponse { member: Some(member), join_token: String::new(), shown_once: true };
    Ok(Rendered { body, revision })
}

/// Gets a cluster member by id or name.
pub async fn get(Call { cx, path, .. }: Call<op::MemberGet>) -> Reply<v1::Member> {
    let app = &cx.app;
    let head = &cx.head;
    let member = head.state.member_find(&path.member).ok_or_else(member_unknown)?;
    let waiting = (!member.has_joined()).then(|| member.id.uuid());
    let created_by = creator::of_one(app, &head.state, TenantId::default(), waiting).await;
    let body = v1::Member { created_by, ..describe(app, head, &app.log.status(), member) };
    Ok(Output::read(head, body).revision(member.revision.0))
}

/// Describes a cluster member, including its Raft status as seen from this controller.
pub fn describe(app: &App, head: &Head<State>, status: &Status, member: &Member) -> v1::Member {
    let id = member.id.0;
    let is_leader =
        status.leader == Some(id) && liveness::leaderless_reason(status, &head.members).is_none();
    let is_voter = head.members.is_settled_voter(id);
    let role = match head.members.addresses.contains_key(&id) {
        _ if is_leader => Role::Leader.name(),
        _ if is_voter => Role::Follower.name(),
        true => Role::Learner.name(),
        false => "",
    };
    let peer = status.peers.iter().find(|p| p.id == id);
    let is_self = member.id == app.member;
    let regressed = if is_self { status.regressed } else { peer.is_some_and(|p| p.regressed) };
    let lost = if is_self { status.lost_events } else { peer.and_then(|p| p.lost_events) };
    let mut item = member.to_proto();
    let present_ms = present_ms(head.time_ms, now_ms());
    if !member.has_joined() && member.admission.as_ref().is_some_and(|a| a.expires_ms <= present_ms)
    {
        "expired".clone_into(&mut item.state);
    }
    v1::Member {
        role: role.to_owned(),
        voter: is_voter,
        // A promotion that was already under way may have overtaken the setting.
        permanent_learner: item.permanent_learner.filter(|_| !is_voter),
        heard_ms: if is_self { Some(0) } else { peer.and_then(|p| p.last_response_ms) },
        skew_ms: if is_self { Some(0) } else { peer.and_then(|p| p.skew_ms) },
        waits: match lost {
            Some(lost) => lost.explain(),
            None if regressed => liveness::REGRESSED.to_owned(),
            None => app.peers.waiting.reason(id),
        },
        behind: if is_self && is_leader { Some(0) } else { peer.and_then(|p| p.behind) },
        ..item
    }
}

fn describe_by_id(app: &App, id: MemberId) -> Result<v1::Member, Problem> {
    let head = app.log.head();
    let member = head.state.members.get(&id).ok_or_else(member_unknown)?;
    Ok(describe(app, &head, &app.log.status(), member))
}

/// Admits a new controller. Its join token is returned only here.
pub async fn add(Call { cx, body, .. }: Call<op::MemberCreate>) -> Reply<v1::MemberAddResponse> {
    let app = &cx.app;
    let secret = bytes::<32>();
    let life_s =
        if body.expires_in_seconds == 0 { JOIN_TOKEN_LIFETIME_S } else { body.expires_in_seconds };
    let name = body.name;
    let secret_hash = secret_hash(&secret);
    let life_ms = life_s.saturating_mul(1000);
    let command = if body.permanent_learner == Some(true) {
        app.require_level(LEVEL_12)?;
        MemberCommand::AdmitLearner { name, secret_hash, life_ms }
    } else {
        MemberCommand::Admit { name, secret_hash, life_ms }
    };
    let response = app.write(cx.caller()?, Command::Member(command)).await?;
    let id = MemberId(response.first_seq.0);
    let claims = v1::JoinTokenClaims {
        member_id: id.0,
        secret: secret.to_vec(),
        ca_spki_sha256: app.security.ca.now().spki_sha256().to_vec(),
        addresses: addresses(&app.log.head()),
    };
    let created = render_created(cx.source(&app.log.head()), &cx.caller()?.actor(), id)?;
    Ok(created.written(app, &response, id).map(|body| v1::MemberAddResponse {
        join_token: join_token_encode(&claims),
        shown_once: false,
        ..body
    }))
}

/// Makes a learner permanent, or allows its promotion.
pub async fn update(Call { cx, path, body }: Call<op::MemberUpdate>) -> Reply<v1::Member> {
    let app = &cx.app;
    let member = find_authorized(app, cx.caller()?, &path.member).await?;
    app.require_level(LEVEL_12)?;
    let id = member.id;
    let is_permanent_learner = body.permanent_learner.unwrap_or(member.is_permanent_learner);
    if is_permanent_learner && app.log.head().members.voters.iter().any(|set| set.contains(&id.0)) {
        return Err(member_is_voter(&member.name).into());
    }
    let command = MemberCommand::Update { id, is_permanent_learner };
    let response = app.write(cx.caller()?, Command::Member(command)).await?;
    let body = describe_by_id(app, id)?;
    let revision = body.revision;
    Ok(app.written(&response, body).revision(revision))
}

/// The addresses that the cluster members advertise.
fn addresses(head: &Head<State>) -> Vec<String> {
    head.state.members.values().map(|m| m.address().to_owned()).filter(|a| !a.is_empty()).collect()
}

/// Removes a cluster member, first from Raft, which rejects a change that would lose the quorum,
/// then from the log.
pub async fn remove(Call { cx, path, .. }: Call<op::MemberDelete>) -> Reply {
    let app = &cx.app;
    let caller = cx.caller()?;
    let id = find_authorized(app, caller, &path.member).await?.id;
    // Do not change Raft for a command that the log would reject.
    app.dry_run(&app.log.head(), caller, Command::Member(MemberCommand::Remove { id }))?;
    let before = app.log.head();
    if app.log.head().members.addresses.contains_key(&id.0) {
        await_change(app.log.member_remove(id.0)).await?;
    }
    let response = app.write(caller, Command::Member(MemberCommand::Remove { id })).await?;
    caller.notices.extend(leftover_warnings(&before.state, id).await);
    Ok(app.written(&response, ()))
}

/// Promotes a learner that has caught up. The membership reconciler does this automatically if the
/// number of voters stays odd.
pub async fn promote(Call { cx, path, .. }: Call<op::MemberPromote>) -> Reply<v1::Member> {
    let app = &cx.app;
    let id = find_authorized(app, cx.caller()?, &path.member).await?.id;
    let timed_out = |_| outcome_unknown();
    timeout(
        CHANGE_TIMEOUT,
        membership_reconciler::promote(
            &app.log,
            &app.peers.transport,
            &app.security.cluster_keys,
            id.0,
        ),
    )
    .await
    .map_err(timed_out)??;
    app.linearize().await?;
    Ok(Output::read(&app.log.head(), describe_by_id(app, id)?))
}

/// Transfers leadership to the named cluster member, or to the most up-to-date one.
pub async fn transfer(Call { cx, body, .. }: Call<op::LeaderTransfer>) -> Reply<v1::Member> {
    let app = &cx.app;
    let to = if body.to.is_empty() {
        None
    } else {
        Some(find_authorized(app, cx.caller()?, &body.to).await?.id.0)
    };
    if to.is_none() {
        authorize(app, cx.caller()?).await?;
    }
    let leader = MemberId(await_change(app.log.transfer(to)).await?);
    let head = app.log.head();
    let member = head.state.members.get(&leader).ok_or_else(member_unknown)?;
    let mut member = describe(app, &head, &app.log.status(), member);
    // This controller learns of the new leader a moment later.
    member.role = Role::Leader.name().to_owned();
    Ok(Output::read(&head, member))
}

/// Finds the cluster member in the newest state and authorises the caller, because Raft changes
/// bypass `decide`.
async fn find_authorized(app: &App, caller: &Caller, name: &str) -> Result<Arc<Member>, Problem> {
    authorize(app, caller).await?;
    Ok(app.log.head().state.member_find(name).cloned().ok_or_else(member_unknown)?)
}

async fn authorize(app: &App, caller: &Caller) -> Result<(), Problem> {
    app.linearize().await?;
    Ok(permit(
        &app.log.head().state,
        &caller.actor(),
        Permission::ClusterWrite,
        TenantId::default(),
    )?)
}

async fn await_change<T>(
    change: impl Future<Output = Result<T, cvlan_raft::MemberError>>,
) -> Result<T, Problem> {
    Ok(timeout(CHANGE_TIMEOUT, change).await.map_err(|_| outcome_unknown())??)
}

fn outcome_unknown() -> Problem {
    let detail = "the cluster change did not complete within 10 s; check `cvlanctl cluster status` before \
         you try again";
    Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown", detail, 1)
}
