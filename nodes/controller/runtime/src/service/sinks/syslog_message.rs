//! Encodes events and observations as syslog messages (RFC 5424) with octet-counting framing.
//!
//! Collectors truncate or split oversized messages, so a long event is sent as several. Each
//! contains a complete JSON event with a subset of its list items, and each item appears exactly
//! once. The messages share the same `log`, and `part="2/3"` distinguishes them.

use crate::base::clock::rfc3339;
use cvlan_core::id::Checkpoint;
use cvlan_core::rules::timestamp_ms;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::Event;
use serde_json::Value;

/// Maximum message size in bytes. Collectors should accept 8,192 (RFC 5425 §4.3.1); rsyslog accepts
/// 8,096 by default.
const MESSAGE_MAX: usize = 8_000;
/// Length of ` part="999/999"` in bytes.
const PART_MAX: usize = 15;
/// Facility 13 (log audit), severity 6 (informational): RFC 5424 §6.2.1.
const PRIORITY: u8 = 13 * 8 + 6;

pub(super) struct MessageHeader<'a> {
    pub time: Option<Timestamp>,
    pub host: &'a str,
    /// MSGID.
    pub kind: &'static str,
    /// The parameter of the structured data that identifies the record.
    pub identity: String,
    pub tenant_id: &'a str,
}

/// Encodes an event, also given as JSON, as one or more framed messages.
pub(super) fn frames(event: &Event, json: &str, at: Checkpoint, host: &str) -> String {
    let identity = format!("log=\"{at}\"");
    frames_with(
        &MessageHeader {
            time: event.time,
            host,
            kind: "event",
            identity,
            tenant_id: &event.tenant_id,
        },
        json,
    )
}

pub(super) fn frames_with(header: &MessageHeader<'_>, json: &str) -> String {
    let MessageHeader { time, host, kind, identity, tenant_id } = header;
    let time = rfc3339(time.as_ref().map_or(0, timestamp_ms));
    let pid = std::process::id();
    let tenant = match *tenant_id {
        "" => String::new(),
        id => format!(" tenant=\"{id}\""),
    };
    // 32473 is the enterprise number for examples (RFC 5612); CVLAN has none of its own.
    let head =
        format!("<{PRIORITY}>1 {time} {host} cvlan {pid} {kind} [cvlan@32473 {identity}{tenant}");
    let message = |part: &str, json: &str| {
        let message = format!("{head}{part}] {json}");
        format!("{} {message}", message.len())
    };
    let capacity = MESSAGE_MAX.saturating_sub(head.len() + PART_MAX + "] ".len());
    if json.len() <= capacity {
        return message("", json);
    }
    let parts = split(json, capacity);
    let count = parts.len();
    let numbered = (1..).zip(&parts);
    numbered.map(|(n, json)| message(&format!(" part=\"{n}/{count}\""), json)).collect()
}

/// Splits a JSON event into several that each fit the given size in bytes. Strings are bounded, so
/// an event without its list items always fits.
fn split(json: &str, capacity: usize) -> Vec<String> {
    let Ok(mut bare) = serde_json::from_str::<Value>(json) else { return vec![json.to_owned()] };
    let mut items = Vec::new();
    take_items(&mut bare, "", &mut items);
    let bare_bytes = bare.to_string().len();
    let (mut parts, mut part, mut bytes) = (Vec::new(), bare.clone(), bare_bytes);
    for (list, item) in items {
        // Including its comma.
        let item_bytes = item.to_string().len() + 1;
        if bytes + item_bytes > capacity && bytes > bare_bytes {
            parts.push(std::mem::replace(&mut part, bare.clone()).to_string());
            bytes = bare_bytes;
        }
        if let Some(Value::Array(list)) = part.pointer_mut(&list) {
            list.push(item);
        }
        bytes += item_bytes;
    }
    parts.push(part.to_string());
    parts
}

/// Empties every list in `value` and collects the items, each with the JSON pointer of its list.
fn take_items(value: &mut Value, path: &str, items: &mut Vec<(String, Value)>) {
    match value {
        Value::Array(list) => items.extend(list.drain(..).map(|item| (path.to_owned(), item))),
        Value::Object(fields) => {
            for (name, field) in fields {
                take_items(field, &format!("{path}/{name}"), items);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The host name used in messages.
pub(super) fn host() -> String {
    let host = rustix::system::uname().nodename().to_str().unwrap_or_default().to_owned();
    if host.is_empty() { "-".to_owned() } else { host }
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::syslog_message::*;
    use cvlan_core::id::Seq;
    use cvlan_proto::v1::{self, event::Body, group_event, presence_event};

    fn at(seq: u64) -> Checkpoint {
        Checkpoint { seq: Seq(seq), ..Checkpoint::default() }
    }

    #[test]
    fn message_follows_rfc_5424() {
        let event = Event { seq: 7, tenant_id: "t".into(), ..Event::default() };
        let (at, pid) = (at(7), std::process::id());
        let message = format!(
            "<110>1 1970-01-01T00:00:00.000Z host cvlan {pid} event [cvlan@32473 log=\"{at}\" tenant=\"t\"] {{}}"
        );
        assert_eq!(frames(&event, "{}", at, "host"), format!("{} {message}", message.len()));
    }

    /// Decodes the messages of one event, checking each message's size and part number.
    fn parts(event: &Event) -> Vec<Event> {
        let text = frames(event, &serde_json::to_string(event).unwrap(), at(event.seq), "host");
        let (mut rest, mut found) = (text.as_str(), Vec::new());
        while let Some((length, after)) = rest.split_once(' ') {
            let (message, next) = after.split_at(length.parse().unwrap());
            assert!(message.len() <= MESSAGE_MAX, "{} bytes", message.len());
            let (head, json) = message.split_once("] ").unwrap();
            found.push((head.to_owned(), serde_json::from_str::<Event>(json).unwrap()));
            rest = next;
        }
        let count = found.len();
        for (n, (head, _)) in (1..).zip(&found) {
            let part = format!("log=\"{}\" part=\"{n}/{count}\"", at(event.seq));
            assert_eq!(head.contains(&part), count > 1, "{head}");
        }
        found.into_iter().map(|(_, event)| event).collect()
    }

    #[test]
    fn long_event_is_split_into_messages_within_the_limit() {
        let transition = |n: usize| v1::PresenceTransition {
            node_id: format!("{n:036}"),
            session: u64::MAX,
            online: true,
        };
        for (machines, messages) in [(1, 1), (20, 1), (100, 2), (512, 7)] {
            let transitions: Vec<_> = (0..machines).map(transition).collect();
            let of = |transitions| {
                let changed = v1::PresenceChanged { member_id: 3, transitions };
                let kind = Some(presence_event::Kind::Changed(changed));
                let body = Some(Body::Presence(v1::PresenceEvent { kind }));
                Event { seq: 9, body, ..Event::default() }
            };
            let parts = parts(&of(transitions.clone()));
            assert_eq!(parts.len(), messages, "{machines} machines");
            let mut joined = Vec::new();
            for part in parts {
                let Some(Body::Presence(v1::PresenceEvent {
                    kind: Some(presence_event::Kind::Changed(changed)),
                })) = &part.body
                else {
                    panic!("{part:?}")
                };
                assert_eq!(part, of(changed.transitions.clone()), "all else is in every part");
                joined.extend(changed.transitions.clone());
            }
            assert_eq!(joined, transitions);
        }
    }

    #[test]
    fn every_list_is_split_and_the_longest_strings_fit() {
        let ids = |from: usize| (from..from + 1_000).map(|n| format!("{n:036}")).collect();
        let text = |length: usize| "\"".repeat(length);
        let updated = v1::GroupUpdated {
            group_id: "g".into(),
            description: Some(text(cvlan_core::name::DESCRIPTION_MAX)),
            added_node_ids: ids(0),
            removed_user_ids: ids(5_000),
            ..v1::GroupUpdated::default()
        };
        let kind = Some(group_event::Kind::Updated(updated.clone()));
        let event = Event {
            seq: 9,
            reason: text(cvlan_core::name::TEXT_MAX),
            idempotency_key: text(cvlan_core::idempotency::KEY_MAX),
            body: Some(Body::Group(v1::GroupEvent { kind })),
            ..Event::default()
        };
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for part in parts(&event) {
            let Some(Body::Group(v1::GroupEvent { kind: Some(group_event::Kind::Updated(one)) })) =
                part.body
            else {
                panic!("another event")
            };
            assert_eq!((&part.reason, &one.description), (&event.reason, &updated.description));
            added.extend(one.added_node_ids);
            removed.extend(one.removed_user_ids);
        }
        assert_eq!((added, removed), (updated.added_node_ids, updated.removed_user_ids));
    }
}
