//! Golden bytes and JSON of every event kind, as first written. A change to a line needs an entry
//! in proto/FORMATS.md; a new kind gets a new line.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use cvlan_proto::v1::{Event, LogStats};
use cvlan_proto::{DESCRIPTORS, Message};
use prost_types::FileDescriptorSet;
use prost_types::field_descriptor_proto::{Label, Type};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

fn golden() -> Vec<Value> {
    include_str!("../golden/events.jsonl")
        .lines()
        .map(|l| serde_json::from_str(l).unwrap())
        .collect()
}

#[test]
fn bytes_and_json_are_unchanged() {
    for line in golden() {
        let bytes = hex::decode(line["bytes"].as_str().unwrap()).unwrap();
        let event = Event::decode(bytes.as_slice()).unwrap();
        assert_eq!(event.encode_to_vec(), bytes, "{}", line["kind"]);
        assert_eq!(serde_json::to_value(&event).unwrap(), line["json"], "{}", line["kind"]);
        assert_eq!(
            serde_json::from_value::<Event>(line["json"].clone()).unwrap(),
            event,
            "{}",
            line["kind"]
        );
    }
}

/// Every `oneof kind` of every `…Event` message has its line.
#[test]
fn no_kind_is_missing() {
    let set = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let mut kinds = BTreeSet::new();
    for message in set.file.iter().flat_map(|f| &f.message_type) {
        let name = message.name();
        let Some(noun) = name.strip_suffix("Event").filter(|n| !n.is_empty()) else { continue };
        for field in message.field.iter().filter(|f| f.oneof_index.is_some()) {
            let verb: String =
                field.name().split('_').map(|w| w[..1].to_uppercase() + &w[1..]).collect();
            kinds.insert(
                if noun == "System" { verb } else { format!("{noun}{verb}") }.to_lowercase(),
            );
        }
    }
    let have: BTreeSet<String> =
        golden().iter().map(|l| l["kind"].as_str().unwrap().to_lowercase()).collect();
    assert_eq!(have, kinds);
}

#[test]
fn unknown_json_fields_are_rejected() {
    let mut json = golden().remove(0)["json"].clone();
    json["surprise"] = Value::Bool(true);
    assert!(serde_json::from_value::<Event>(json).is_err());
}

/// Earlier versions reject JSON with unknown fields, in log exports and in polls. A field added
/// later must therefore be absent until it is used. `first_fields.txt` lists the messages that
/// earlier versions read, each with the fields of its first version.
#[test]
fn a_later_field_is_absent_until_it_is_used() {
    let first: BTreeMap<&str, BTreeSet<&str>> = include_str!("../golden/first_fields.txt")
        .lines()
        .map(|line| line.split_once(' ').unwrap_or((line, "")))
        .map(|(message, fields)| (message, fields.split(' ').collect()))
        .collect();
    let set = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let mut found = 0;
    for message in set.file.iter().flat_map(|file| &file.message_type) {
        let Some(known) = first.get(message.name()) else { continue };
        found += 1;
        for field in message.field.iter().filter(|field| !known.contains(field.name())) {
            let is_one = field.label() != Label::Repeated;
            let may_be_absent =
                field.oneof_index.is_some() || field.r#type() == Type::Message && is_one;
            assert!(may_be_absent, "{}.{} has to be `optional`", message.name(), field.name());
        }
    }
    assert_eq!(found, first.len());
}

#[test]
fn responses_may_have_fields_of_a_later_version() {
    let stats = serde_json::json!({"memberId": "7", "surprise": [1], "sinks": [{"number": 1, "surprise": {}}]});
    let stats: LogStats = serde_json::from_value(stats).unwrap();
    assert_eq!((stats.member_id, stats.sinks[0].number), (7, 1));
}
