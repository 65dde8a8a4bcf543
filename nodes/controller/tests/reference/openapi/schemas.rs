//! JSON Schemas of protobuf messages, in their proto3 JSON mapping.

use cvlan_proto::{DESCRIPTORS, Message};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Field numbers of `descriptor.proto`, which locate a comment.
const MESSAGE_TYPE: i32 = 4;
const FIELD: i32 = 2;

struct Definition {
    message: DescriptorProto,
    comment: String,
    field_comments: Vec<String>,
}

/// Where a message occurs, directly or inside another message.
#[derive(Clone, Copy)]
struct Usage {
    in_request: bool,
    in_response: bool,
}

pub fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Returns the schemas of these messages, and of those that they contain.
pub fn schemas(requests: Vec<&str>, responses: Vec<&str>) -> Map<String, Value> {
    let definitions = definitions();
    let requests = reachable(&definitions, requests);
    let responses = reachable(&definitions, responses);
    let schema = |name: &String| {
        let usage =
            Usage { in_request: requests.contains(name), in_response: responses.contains(name) };
        (name.clone(), message_schema(&definitions[name], usage))
    };
    requests.union(&responses).map(schema).collect()
}

fn definitions() -> BTreeMap<String, Definition> {
    let set = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let mut definitions = BTreeMap::new();
    for file in set.file.iter().filter(|file| file.package() == "cvlan.v1") {
        for (message, at) in file.message_type.iter().zip(0..) {
            let fields = message.field.iter().zip(0..);
            let definition = Definition {
                message: message.clone(),
                comment: comment(file, &[MESSAGE_TYPE, at]),
                field_comments: fields
                    .map(|(_, field)| comment(file, &[MESSAGE_TYPE, at, FIELD, field]))
                    .collect(),
            };
            definitions.insert(message.name().to_owned(), definition);
        }
    }
    definitions
}

fn comment(file: &FileDescriptorProto, path: &[i32]) -> String {
    let locations = &file.source_code_info.as_ref().unwrap().location;
    let location = locations.iter().find(|location| location.path == path).unwrap();
    let words: Vec<_> = location.leading_comments().split_whitespace().collect();
    // As in the document's paths.
    words.join(" ").replace("{t}", "{tenant}")
}

fn reachable<'a>(
    definitions: &'a BTreeMap<String, Definition>,
    mut pending: Vec<&'a str>,
) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let Some(Definition { message, .. }) = definitions.get(name) else {
            panic!("no .proto file defines the message {name}");
        };
        if found.insert(name.to_owned()) {
            let values = message.field.iter().map(|it| map_value(message, it).unwrap_or(it));
            pending.extend(values.filter_map(|it| it.type_name().strip_prefix(".cvlan.v1.")));
        }
    }
    found
}

/// Returns the field that describes the values, if `field` is a map.
fn map_value<'a>(
    message: &'a DescriptorProto,
    field: &FieldDescriptorProto,
) -> Option<&'a FieldDescriptorProto> {
    let name = field.type_name().rsplit('.').next()?;
    Some(&message.nested_type.iter().find(|entry| entry.name() == name)?.field[1])
}

fn message_schema(definition: &Definition, usage: Usage) -> Value {
    let message = &definition.message;
    let mut schema = described(json!({"type": "object", "properties": {}}), &definition.comment);
    for (field, comment) in message.field.iter().zip(&definition.field_comments) {
        let mut property = match (map_value(message, field), field.label()) {
            (Some(value), _) => {
                json!({"type": "object", "additionalProperties": value_schema(value, usage)})
            }
            (None, Label::Repeated) => {
                json!({"type": "array", "items": value_schema(field, usage)})
            }
            (None, _) => value_schema(field, usage),
        };
        if usage.in_request {
            property = nullable(property);
        }
        schema["properties"][field.json_name()] = described(property, comment);
    }
    // A response stays open, because a later controller may add fields.
    if !usage.in_response {
        schema["additionalProperties"] = false.into();
    }
    let always_sent = message.field.iter().filter(|field| !has_presence(field));
    let required: Vec<_> = always_sent.map(FieldDescriptorProto::json_name).collect();
    if !usage.in_request && !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

/// Returns true if the field is omitted while it is unset. An `optional` field is part of a oneof.
fn has_presence(field: &FieldDescriptorProto) -> bool {
    field.label() != Label::Repeated
        && (field.oneof_index.is_some() || field.r#type() == Type::Message)
}

fn value_schema(field: &FieldDescriptorProto, usage: Usage) -> Value {
    let (unsigned, signed) = ("^[0-9]+$", "^-?[0-9]+$");
    // A request may have any integer as a number or as a string.
    let integer = |min: i64, max: Option<i64>| {
        let pattern = if min == 0 { unsigned } else { signed };
        let mut schema = match (usage.in_request, max) {
            (true, _) => json!({"type": ["integer", "string"], "pattern": pattern, "minimum": min}),
            (false, Some(_)) => json!({"type": "integer", "minimum": min}),
            (false, None) => json!({"type": "string", "pattern": pattern}),
        };
        if let Some(max) = max {
            schema["maximum"] = max.into();
        }
        schema
    };
    match (field.r#type(), field.type_name()) {
        (Type::String, _) => json!({"type": "string"}),
        (Type::Bool, _) => json!({"type": "boolean"}),
        (Type::Bytes, _) => json!({"type": "string", "contentEncoding": "base64"}),
        (Type::Uint32, _) => integer(0, Some(u32::MAX.into())),
        (Type::Int32, _) => integer(i32::MIN.into(), Some(i32::MAX.into())),
        (Type::Uint64 | Type::Fixed64, _) => integer(0, None),
        (Type::Int64 | Type::Sint64, _) => integer(i64::MIN, None),
        (_, ".google.protobuf.Timestamp") => json!({"type": "string", "format": "date-time"}),
        (_, ".google.protobuf.ListValue") => json!({"type": "array", "items": {"type": "string"}}),
        (Type::Message, name) => reference(name.strip_prefix(".cvlan.v1.").unwrap()),
        (other, _) => panic!("{}: add a schema for {other:?} here", field.name()),
    }
}

/// In a request, null means the field's default value.
fn nullable(mut schema: Value) -> Value {
    schema["type"] = match schema.get("type").cloned() {
        None => return json!({"anyOf": [schema, {"type": "null"}]}),
        Some(Value::Array(types)) => types.into_iter().chain(["null".into()]).collect(),
        Some(single) => json!([single, "null"]),
    };
    schema
}

fn described(mut schema: Value, comment: &str) -> Value {
    if !comment.is_empty() {
        schema["description"] = comment.into();
    }
    schema
}
