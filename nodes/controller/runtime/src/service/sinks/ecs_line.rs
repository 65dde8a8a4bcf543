//! The JSON line of an increment, in the Elastic Common Schema (ECS). Fields that ECS lacks are under `cvlan`.

use super::syslog_message::{self, MessageHeader};
use crate::base::clock::rfc3339;
use cvlan_core::State;
use cvlan_core::flows::{End, Family, ICMP, TCP, UDP};
use cvlan_core::id::MemberId;
use cvlan_core::rules::timestamp_ms;
use cvlan_observations::increments::{Increment, IncrementBody};
use cvlan_observations::{Part, Party, Window, timestamp};
use cvlan_proto::v1;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ECS_VERSION: &str = "8.11.0";
const ICMPV6: u8 = 58;

/// Encodes it as NDJSON, or as a syslog message from `syslog_host`.
pub(super) fn encode(
    increment: &Increment,
    state: &State,
    member: MemberId,
    syslog_host: Option<&str>,
) -> String {
    let (kind, time, mut line) = match increment.body {
        IncrementBody::Flow(part) => ("flow", part.time, flow_fields(part)),
        IncrementBody::Gap(gap) => {
            let [since_ms, until_ms] =
                [gap.since, gap.until].map(|it| it.as_ref().map_or(0, timestamp_ms));
            ("gap", Window { since_ms, until_ms }, gap_fields(gap))
        }
    };
    // Controllers divide the traffic differently, so a line must never replace that of another controller.
    let id = format!("{}-{}", member.0, hex::encode(increment.id));
    let tenant_id = increment.tenant.text();
    let tenant = state.tenants.get(&increment.tenant).map(|it| it.record.slug.to_string());
    let controller = state.members.get(&member).map(|it| it.name.to_string());
    let common = json!({
        "@timestamp": rfc3339(time.until_ms),
        "ecs": {"version": ECS_VERSION},
        "event": {
            "id": id,
            "kind": "event",
            "category": ["network"],
            "dataset": format!("cvlan.{kind}"),
            "start": rfc3339(time.since_ms),
            "end": rfc3339(time.until_ms),
        },
        "organization": {"id": tenant_id, "name": tenant},
        "observer": {"product": "CVLAN", "name": controller},
        "cvlan": {"reporter": {"id": increment.reporter.node_id, "name": increment.reporter.name}},
    });
    merge(&mut line, common);
    retain_content(&mut line);

    let Some(host) = syslog_host else { return format!("{line}\n") };
    let (time, identity) = (Some(timestamp(time.until_ms)), format!("id=\"{id}\""));
    let header = MessageHeader { time, host, kind, identity, tenant_id: &tenant_id };
    syslog_message::frames_with(&header, &line.to_string())
}

fn gap_fields(gap: &v1::FlowGap) -> Value {
    json!({"event": {"type": ["info"], "reason": gap.cause}})
}

fn flow_fields(part: &Part) -> Value {
    let Part { from, to, counters, service, family, .. } = part;
    let (action, verdict) = if part.is_denied { ("deny", "denied") } else { ("allow", "allowed") };
    let port = matches!(service.protocol, TCP | UDP).then_some(service.port);
    let families = family.map_or_else(|| vec![Family::Ipv4, Family::Ipv6], |it| vec![it]);
    let addresses: Vec<_> =
        families.into_iter().flat_map(|it| [from.address(it), to.address(it)]).flatten().collect();
    let users: BTreeSet<_> = from.then.iter().chain(&to.then).map(|node| &node.owner).collect();
    json!({
        "event": {"type": ["connection", verdict], "action": action},
        "source": end_fields(from, *family, None, counters.packets_sent, counters.bytes_sent),
        "destination": end_fields(to, *family, port, counters.packets_received, counters.bytes_received),
        "network": network_fields(part),
        "rule": {"name": part.rule},
        "related": {"ip": addresses, "user": users},
        "cvlan": {
            "connections": counters.connections,
            "service": service.to_string(),
            "source": node_fields(from),
            "destination": node_fields(to),
        },
    })
}

fn end_fields(
    party: &Party,
    family: Option<Family>,
    port: Option<u16>,
    packets: u64,
    bytes: u64,
) -> Value {
    let node = party.then.as_deref();
    let ip = family.and_then(|it| party.address(it)).map(|it| it.to_string());
    let address = if party.end == End::Internet { Some("internet") } else { ip.as_deref() };
    json!({
        "address": address,
        "ip": ip,
        "port": port,
        "domain": node.map(|it| &it.name),
        "user": {"id": node.map(|it| &it.owner_id), "name": node.map(|it| &it.owner)},
        "packets": packets,
        "bytes": bytes,
    })
}

fn node_fields(party: &Party) -> Value {
    let End::Node(id) = party.end else { return Value::Null };
    let node = party.then.as_deref();
    json!({"id": id.text(), "cvlan": node.map(|it| &it.cvlan), "tags": node.map(|it| &it.tags)})
}

fn network_fields(part: &Part) -> Value {
    let (number, transport) = match (part.service.protocol, part.family) {
        (TCP, _) => (TCP, Some("tcp")),
        (UDP, _) => (UDP, Some("udp")),
        (ICMP, Some(Family::Ipv6)) => (ICMPV6, Some("ipv6-icmp")),
        (ICMP, _) => (ICMP, Some("icmp")),
        (other, _) => (other, None),
    };
    let family = part.family.map(|family| match family {
        Family::Ipv4 => "ipv4",
        Family::Ipv6 => "ipv6",
    });
    json!({
        "type": family,
        "transport": transport,
        // ECS defines it as a keyword.
        "iana_number": (!part.service.is_folded).then(|| number.to_string()),
        "packets": part.counters.packets_sent.saturating_add(part.counters.packets_received),
        "bytes": part.counters.bytes(),
    })
}

fn merge(target: &mut Value, addition: Value) {
    match (target, addition) {
        (Value::Object(fields), Value::Object(added)) => {
            for (name, value) in added {
                merge(fields.entry(name).or_insert(Value::Null), value);
            }
        }
        (target, addition) => *target = addition,
    }
}

/// Removes empty fields and items. Returns true if anything is left.
fn retain_content(value: &mut Value) -> bool {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| retain_content(field));
            !fields.is_empty()
        }
        Value::Array(items) => {
            items.retain_mut(retain_content);
            !items.is_empty()
        }
        Value::String(text) => !text.is_empty(),
        Value::Null => false,
        Value::Bool(_) | Value::Number(_) => true,
    }
}
