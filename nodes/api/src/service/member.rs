//! Cluster members. The log decides which controllers may be members; Raft decides which are
//! learners, voters and the leader.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::cluster::membership_reconciler;
use crate::service::list::Params;
use crate::service::{App, Caller, Output, maker, warnings};
use cvlan_core::access::{Permission, permit};
use cvlan_core::id::{MemberId, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::member::{Member, MemberCommand, join_token_make, member_unknown, secret_hash};
use cvlan_core::{Command, State};
use cvlan_proto::v1;
use cvlan_raft::liveness;
use cvlan_raft::{Head, Role, Status};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Default lifetime of a join token, in seconds.
const LIFE_S: u64 = 3600;
/// Timeout for a Raft membership or leader change.
const CHANGE_TIME: Duration = Duration::from_secs(10);

/// Returns all cluster members in id order, as this controller sees them.
pub fn all(app: &App, head: &Head<State>) -> Vec<v1::Member> {
    let status = app.log.status();
    head.machine.members.values().map(|m| seen(app, head, &status, m)).collect()
}

/// Lists the cluster members on a single page. `q` matches part of a name or address, or an id
/// prefix.
pub async fn list(
    app: &App,
    head: &Head<State>,
    params: &Params,
) -> Result<Output<v1::MemberList>, Problem> {
    let q = params.get("q").unwrap_or_default();
    let mut items = all(app, head);
    items
        .retain(|m| m.name.contains(q) || m.address.contains(q) || m.id.to_string().starts_with(q));
    let total = items.len() as u64;
    items.truncate(params.limit()?);
    let waiting = items.iter().filter(|member| member.joined_at.is_none());
    let ids = waiting.map(|member| MemberId(member.id).uuid());
    let mut warnings = warnings::warnings(app);
    // Operators need this list most when the views are down, so their error is only a warning here.
    let makers = maker::of(app, TenantId::default(), ids).await.unwrap_or_else(|problem| {
        warnings
            .push(format!("cannot show the creators of unused join tokens: {}", problem.detail));
        Default::default()
    });
    for member in &mut items {
        member.created_by = makers.get(&MemberId(member.id).uuid()).cloned();
    }
    let list = v1::MemberList { items, warnings };
    Ok(Output { total: Some(total), ..Output::read(head, list) })
}

/// Gets a cluster member by id or name.
pub async fn get(app: &App, head: &Head<State>, name: &str) -> Result<Output<v1::Member>, Problem> {
    let member = head.machine.member_find(name).ok_or_else(member_unknown)?;
    let waiting = (!member.is_in()).then(|| member.id.uuid());
    let created_by = maker::of_one(app, TenantId::default(), waiting).await;
    let body = v1::Member { created_by, ..seen(app, head, &app.log.status(), member) };
    Ok(Output::read(head, body).revision(member.revision.0))
}

/// Describes a cluster member, including its Raft status as seen from this controller.
pub fn seen(app: &App, head: &Head<State>, status: &Status, member: &Member) -> v1::Member {
    let id = member.id.0;
    let leads = status.leader == Some(id) && liveness::not_led(status, &head.members).is_none();
    let votes = head.members.is_settled_voter(id);
    let role = match head.members.addresses.contains_key(&id) {
        _ if leads => Role::Leader.name(),
        _ if votes => Role::Follower.name(),
        true => Role::Learner.name(),
        false => "",
    };
    let peer = status.peers.iter().find(|p| p.id == id);
    let own = member.id == app.member;
    let regressed = if own { status.regressed } else { peer.is_some_and(|p| p.regressed) };
    let lost = if own { status.lost_events } else { peer.and_then(|p| p.lost_events) };
    let mut shown = member.to_proto();
    let present_ms = present_ms(head.time_ms, now_ms());
    if !member.is_in() && member.admission.as_ref().is_some_and(|a| a.expires_ms <= present_ms) {
        "expired".clone_into(&mut shown.state);
    }
    v1::Member {
        role: role.to_owned(),
        voter: votes,
        heard_ms: if own { Some(0) } else { peer.and_then(|p| p.answered_ms) },
        skew_ms: if own { Some(0) } else { peer.and_then(|p| p.skew_ms) },
        waits: match lost {
            Some(lost) => lost.explain(),
            None if regressed => liveness::REGRESSED.to_owned(),
            None => app.peers.waiting.why(id),
        },
        behind: if own && leads { Some(0) } else { peer.and_then(|p| p.behind) },
        ..shown
    }
}

fn one(app: &App, id: MemberId) -> Result<v1::Member, Problem> {
    let head = app.log.head();
    let member = head.machine.members.get(&id).ok_or_else(member_unknown)?;
    Ok(seen(app, &head, &app.log.status(), member))
}

/// Admits a new controller. Its join token is returned only here.
pub async fn add(
    app: &App,
    caller: &Caller,
    body: v1::MemberAddRequest,
) -> Result<Output<v1::MemberAddResponse>, Problem> {
    let secret = bytes::<32>();
    let life_s = if body.expires_in_seconds == 0 { LIFE_S } else { body.expires_in_seconds };
    let command = MemberCommand::Admit {
        name: body.name,
        secret_hash: secret_hash(&secret),
        life_ms: life_s.saturating_mul(1000),
    };
    let answer = app.write(caller, Command::Member(command)).await?;
    let id = MemberId(answer.first_seq.0);
    let claims = v1::JoinTokenClaims {
        member_id: id.0,
        secret: secret.to_vec(),
        ca_spki_sha256: app.security.ca.now().spki_sha256().to_vec(),
        addresses: addresses(&app.log.head()),
    };
    let (member, join_token) = (one(app, id)?, join_token_make(&claims));
    let member = v1::Member { created_by: maker::by(&caller.actor()), ..member };
    let revision = member.revision;
    let body = v1::MemberAddResponse { member: Some(member), join_token, shown_once: false };
    Ok(app.written(&answer, body).revision(revision))
}

/// The addresses that the cluster members advertise.
fn addresses(head: &Head<State>) -> Vec<String> {
    head.machine
        .members
        .values()
        .map(|m| m.address().to_owned())
        .filter(|a| !a.is_empty())
        .collect()
}

/// Removes a cluster member, first from Raft, which rejects a change that would lose the quorum,
/// then from the log.
pub async fn remove(app: &App, caller: &Caller, name: &str) -> Result<Output<()>, Problem> {
    let id = found(app, caller, name).await?.id;
    // Do not change Raft for a command that the log would reject.
    app.dry_run(&app.log.head(), caller, Command::Member(MemberCommand::Remove { id }))?;
    if app.log.head().members.addresses.contains_key(&id.0) {
        changed(app.log.member_remove(id.0)).await?;
    }
    let answer = app.write(caller, Command::Member(MemberCommand::Remove { id })).await?;
    Ok(app.written(&answer, ()))
}

/// Promotes a learner that has caught up. The membership reconciler does this automatically if the
/// number of voters stays odd.
pub async fn promote(
    app: &App,
    caller: &Caller,
    name: &str,
) -> Result<Output<v1::Member>, Problem> {
    let id = found(app, caller, name).await?.id;
    let slow = |_| unsure();
    timeout(
        CHANGE_TIME,
        membership_reconciler::promote(
            &app.log,
            &app.peers.transport,
            &app.security.cluster_keys,
            id.0,
        ),
    )
    .await
    .map_err(slow)??;
    app.linearize().await?;
    Ok(Output::read(&app.log.head(), one(app, id)?))
}

/// Transfers leadership to the named cluster member, or to the most up-to-date one.
pub async fn transfer(
    app: &App,
    caller: &Caller,
    body: v1::LeaderTransferRequest,
) -> Result<Output<v1::Member>, Problem> {
    let to = if body.to.is_empty() { None } else { Some(found(app, caller, &body.to).await?.id.0) };
    if to.is_none() {
        still_may(app, caller).await?;
    }
    let leader = MemberId(changed(app.log.transfer(to)).await?);
    let head = app.log.head();
    let member = head.machine.members.get(&leader).ok_or_else(member_unknown)?;
    let mut member = seen(app, &head, &app.log.status(), member);
    // This controller learns of the new leader a moment later.
    member.role = Role::Leader.name().to_owned();
    Ok(Output::read(&head, member))
}

/// Finds the cluster member in the newest state and authorises the caller, because Raft changes
/// bypass `decide`.
async fn found(app: &App, caller: &Caller, name: &str) -> Result<Arc<Member>, Problem> {
    still_may(app, caller).await?;
    Ok(app.log.head().machine.member_find(name).cloned().ok_or_else(member_unknown)?)
}

async fn still_may(app: &App, caller: &Caller) -> Result<(), Problem> {
    app.linearize().await?;
    Ok(permit(
        &app.log.head().machine,
        &caller.actor(),
        Permission::ClusterWrite,
        TenantId::default(),
    )?)
}

async fn changed<T>(
    change: impl Future<Output = Result<T, cvlan_raft::MemberError>>,
) -> Result<T, Problem> {
    Ok(timeout(CHANGE_TIME, change).await.map_err(|_| unsure())??)
}

fn unsure() -> Problem {
    let detail = "the cluster change did not complete within 10 s; check `cvlanctl cluster status` before \
         you try again";
    Problem::later(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown", detail, 1)
}
