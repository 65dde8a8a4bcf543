//! ACME challenges (DNS-01, RFC 8555 §8.4). [`decide`] has the only check of a node's request, and [`served_values`] applies the
//! same rule to the current state. So a challenge ends as soon as its node is no longer an active target.

use super::zone::{check_no_controller, zone_unknown};
use crate::event::Stamp;
use crate::id::{NameId, NodeId, TenantId, WgKey};
use crate::meta::Actor;
use crate::nouns::node::subject_of;
use crate::rejection::Rejection;
use crate::state::zone::{Challenge, LastChallenge, Zone};
use crate::state::{Node, State, Status, TenantState};
use cvlan_proto::v1::{self, Event, event::Body, name_event, node_event};
use std::cmp::Reverse;
use std::sync::Arc;

/// The first label of a challenge's TXT record.
pub const CHALLENGE_PREFIX: &str = "_acme-challenge.";
/// How long a challenge is served.
pub const CHALLENGE_LIFETIME_MS: u64 = 10 * 60_000;
/// Maximum number of values that are served for one name.
pub const VALUES_MAX: usize = 16;
/// Maximum number of challenges from one node in an hour.
pub const HOURLY_MAX: usize = 60;
const HOUR_MS: u64 = 3_600_000;
/// The length of a SHA-256 digest in base64url.
const VALUE_LEN: usize = 43;
/// Maximum length of a domain name without its trailing dot.
const TXT_NAME_MAX: usize = 253;

fn invalid(detail: &str) -> Rejection {
    Rejection::invalid("challenge_invalid", detail)
}

/// Returns the certificate's name.
fn parse(request: &v1::AcmeChallengeRequest) -> Result<String, Rejection> {
    let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if request.value.len() != VALUE_LEN || !request.value.bytes().all(is_base64url) {
        return Err(invalid("the value of a DNS-01 challenge must be 43 characters of base64url"));
    }

    let text = request.name.strip_suffix('.').unwrap_or(&request.name);
    if text.len() > TXT_NAME_MAX || !text.bytes().all(|byte| is_base64url(byte) || byte == b'.') {
        return Err(invalid(
            "the name of an ACME challenge must be a DNS name of at most 253 characters, \
             without *",
        ));
    }
    let name = text.to_ascii_lowercase().strip_prefix(CHALLENGE_PREFIX).map(str::to_owned);
    name.ok_or_else(|| invalid("the name of an ACME challenge must begin with _acme-challenge."))
}

/// Returns `None` for a repeated request. No refusal depends on another tenant, or shows that another node has the name.
pub(super) fn decide(
    state: &State,
    actor: &Actor,
    node_key: &WgKey,
    now_ms: u64,
    request: &v1::AcmeChallengeRequest,
) -> Result<Option<(TenantId, v1::NameChallenged)>, Rejection> {
    let refused = |detail: String| Rejection::forbidden("challenge_refused", detail);
    let caller = if let Actor::Node(id, _) = actor { state.node_find(*id) } else { None };
    let (tenant, node) = caller.filter(|(_, node)| node.wg_key == *node_key).ok_or_else(|| {
        refused("only an enrolled machine or app can publish an ACME challenge".into())
    })?;
    if let Some((cause, _)) = node.status.explain(&node.name) {
        return Err(refused(format!("{} {cause}, so it obtains no certificates", node.name)));
    }

    let name = parse(request)?;
    let zone = tenant.zone.as_ref().ok_or_else(zone_unknown)?;
    if !zone.contains(&name) {
        return Err(refused(format!(
            "{name} is outside this tenant's zone, {}; order a certificate for a name in \
             that zone",
            zone.name
        )));
    }
    let record = tenant.entitling_records(node, &name).next();
    let record = record.ok_or_else(|| refused(explain_missing_record(tenant, node, &name)))?;
    // A controller may have joined under such a name since the zone was set.
    check_no_controller(state, &zone.name)?;

    let earlier = zone.challenges.get(&node.id).map(Vec::as_slice).unwrap_or_default();
    let is_repeated = earlier.iter().any(|it| {
        it.record == record.id
            && it.value.as_deref() == Some(request.value.as_str())
            && it.is_recent(now_ms, CHALLENGE_LIFETIME_MS / 2)
    });
    if is_repeated {
        return Ok(None);
    }
    check_rate(earlier, now_ms, &node.name)?;

    let challenged = v1::NameChallenged {
        name_id: record.id.text(),
        node_id: node.id.text(),
        name,
        value: request.value.clone(),
    };
    Ok(Some((tenant.record.id, challenged)))
}

/// A name below the node's wildcard resolves to the node, but has a challenge of its own.
fn explain_missing_record(tenant: &TenantState, node: &Node, name: &str) -> String {
    let parent = name.split_once('.').map_or("", |(_, parent)| parent);
    let wildcard = format!("*.{parent}");
    let remedy = if tenant.entitling_records(node, parent).any(|it| it.name.labels() == wildcard) {
        format!("order {wildcard} instead, or add that record")
    } else {
        "order the certificate on a node that the record points to, or see `cvlanctl \
         tenant zone get`"
            .to_owned()
    };
    format!("no record {name} has {} as its target; {remedy}", node.name)
}

fn check_rate(earlier: &[Challenge], now_ms: u64, node: &str) -> Result<(), Rejection> {
    let mut recent = earlier.iter().rev().filter(|it| it.is_recent(now_ms, HOUR_MS));
    let Some(oldest) = recent.nth(HOURLY_MAX - 1) else { return Ok(()) };
    let minutes = (oldest.time_ms + HOUR_MS - now_ms).div_ceil(60_000);
    let detail = format!(
        "{node} has published {HOURLY_MAX} ACME challenges in the last hour, which is \
         the limit; try again in {minutes} min"
    );
    Err(Rejection::conflict("challenge_limit", detail))
}

pub(super) fn apply(tenant: &mut TenantState, stamp: Stamp, event: &v1::NameChallenged) {
    let Some(node) = tenant.nodes.get(&NodeId::of(&event.node_id)) else { return };
    let records = Vec::from_iter(tenant.entitling_records(node, &event.name).map(|it| it.id));
    let last = LastChallenge { node: node.id, time_ms: stamp.time_ms };
    let Some(zone) = tenant.zone.as_mut().map(Arc::make_mut) else { return };

    zone.last_challenges.extend(records.into_iter().map(|record| (record, last)));
    let challenges = zone.challenges.entry(last.node).or_default();
    challenges.retain(|it| it.is_recent(stamp.time_ms, HOUR_MS));
    challenges.push(Challenge {
        record: NameId::of(&event.name_id),
        value: Some(event.value.as_str().into()),
        time_ms: stamp.time_ms,
    });
}

/// Withdraws the challenges whose entitlement has ended, so that none returns with it. A node's new machine or key does not
/// inherit the former one's challenges.
pub(super) fn follow(tenant: &mut TenantState, event: &Event) {
    use node_event::Kind;
    let Some(zone) = &mut tenant.zone else { return };
    match &event.body {
        Some(Body::Node(v1::NodeEvent { kind: Some(kind) })) => {
            let node = NodeId::of(subject_of(kind));
            match kind {
                Kind::Deleted(_) => drop(Arc::make_mut(zone).challenges.remove(&node)),
                Kind::Replaced(_) | Kind::LoggedIn(_) => withdraw_except(zone, node, &[]),
                _ => withdraw_unentitled(tenant, node),
            }
        }
        Some(Body::Name(v1::NameEvent { kind: Some(name_event::Kind::Challenged(_)) })) => {}
        Some(Body::Name(_) | Body::Cvlan(_) | Body::User(_)) => {
            let records = zone.last_challenges.keys().copied();
            for deleted in Vec::from_iter(records.filter(|id| tenant.names.get(*id).is_none())) {
                Arc::make_mut(zone).last_challenges.remove(&deleted);
            }
            for node in Vec::from_iter(zone.challenges.keys().copied()) {
                withdraw_unentitled(tenant, node);
            }
        }
        _ => {}
    }
}

fn withdraw_unentitled(tenant: &mut TenantState, node: NodeId) {
    let Some(zone) = &mut tenant.zone else { return };
    let is_active = tenant.nodes.get(&node).is_some_and(|it| it.status == Status::Active);
    let records = tenant.names.targeting(node).filter(|_| is_active).map(|it| it.id);
    withdraw_except(zone, node, &Vec::from_iter(records));
}

fn withdraw_except(zone: &mut Arc<Zone>, node: NodeId, records: &[NameId]) {
    let ends = |it: &Challenge| it.value.is_some() && !records.contains(&it.record);
    if zone.challenges.get(&node).is_some_and(|challenges| challenges.iter().any(ends)) {
        let challenges = Arc::make_mut(zone).challenges.get_mut(&node).into_iter().flatten();
        challenges.filter(|it| ends(it)).for_each(|it| it.value = None);
    }
}

/// The values of the TXT record `txt_name`, which is in lower case. `now_ms` is not before the log's time.
///
/// Above the limit, the nodes take turns with their newest challenges. So one target cannot displace another's.
pub fn served_values<'t>(tenant: &'t TenantState, txt_name: &str, now_ms: u64) -> Vec<&'t str> {
    let Some((zone, name)) = tenant.zone.as_ref().zip(txt_name.strip_prefix(CHALLENGE_PREFIX))
    else {
        return Vec::new();
    };
    let mut ranked = Vec::new();
    for record in tenant.records_of_name(name) {
        for node in tenant.entitled_nodes(record).filter(|node| node.status == Status::Active) {
            let newest = zone.challenges.get(&node.id).into_iter().flatten().rev();
            let live = newest
                .filter(|it| it.record == record.id && it.is_recent(now_ms, CHALLENGE_LIFETIME_MS));
            let values = live.filter_map(|it| Some((Reverse(it.time_ms), it.value.as_deref()?)));
            ranked.extend(values.take(VALUES_MAX).enumerate());
        }
    }
    ranked.sort_unstable();

    let mut values =
        Vec::from_iter(ranked.into_iter().take(VALUES_MAX).map(|(_, (_, value))| value));
    values.sort_unstable();
    values.dedup();
    values
}
