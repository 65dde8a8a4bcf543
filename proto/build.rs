//! Generates the Rust types and their proto3 JSON mapping from `cvlan/v1/*.proto`. It parses with
//! protox, so protoc is not needed.

use heck::{ToSnakeCase, ToUpperCamelCase};
use protox::prost_reflect::prost_types::{DescriptorProto, FileDescriptorSet};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Messages with these endings reject unknown fields, as do all that they contain. Ignoring one could drop a restriction.
const STRICT_SUFFIXES: [&str; 11] = [
    "Request",
    "Requirement",
    "Question",
    "Claims",
    "Ticket",
    ".RouteOffers",
    ".SitesConnected",
    ".Event",
    ".ChangeSet",
    ".BackupRecord",
    ".ExportRecord",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir("cvlan/v1")? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == "proto") {
            println!("cargo::rerun-if-changed={}", path.display());
            files.push(path);
        }
    }
    files.sort();
    println!("cargo::rerun-if-changed=cvlan/v1");

    let set = protox::compile(&files, ["."])?;
    let bytes = prost::Message::encode_to_vec(&set);
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptor.bin"), &bytes)?;
    let messages = set.file.iter().flat_map(|file| &file.message_type);
    let events = messages.filter(|message| message.name().ends_with("Event"));
    std::fs::write(out.join("verbs.rs"), events.filter_map(verb_method).collect::<String>())?;

    let responses = tolerant_messages(&set);

    // Box large variants, because an event is moved several times between `decide` and the entry.
    let large = [
        "ApiKeyEvent.kind.created",
        "CvlanEvent.kind.created",
        "Delta.self_delta",
        "NameEvent.kind.set",
        "NodeEvent.kind.config_issued",
        "NodeEvent.kind.created",
        "NodeEvent.kind.replaced",
        "Problem.drift",
        "ProviderEvent.kind.created",
        "ProviderEvent.kind.updated",
        "PolicyChanged.acknowledged",
        "PolicyChanged.auto_approvers",
        "PolicyChanged.ssh",
        "PolicyChanged.ssh_edits",
        "PolicyChanged.tag_owners",
        "SystemEvent.kind.bootstrapped",
        "SystemEvent.kind.ca_replaced",
        "SystemEvent.kind.cluster_key_replaced",
        "TenantEvent.kind.created",
        "TenantEvent.kind.servers_changed",
        "TokenEvent.kind.created",
        "TotpEvent.kind.enabled",
        "UserEvent.kind.created",
        "WebhookEvent.kind.created",
        "WebhookEvent.kind.updated",
    ];
    let mut config = prost_build::Config::new();
    for kind in large {
        config.boxed(format!(".cvlan.v1.{kind}"));
    }
    config
        .btree_map(["."])
        .bytes([
            ".cvlan.v1.Entry.events",
            ".cvlan.v1.ExportEvent",
            ".cvlan.v1.ExportHidden",
            ".cvlan.v1.BackupEntry",
            ".cvlan.v1.BackupBase",
            ".cvlan.v1.BackupState",
        ])
        .compile_well_known_types()
        .extern_path(".google.protobuf.ListValue", "crate::StringList")
        .extern_path(".google.protobuf.Timestamp", "crate::Timestamp")
        .compile_fds(set)?;
    pbjson_build::Builder::new()
        .register_descriptors(&bytes)?
        .emit_fields()
        .btree_map(["."])
        .exclude(&responses)
        .build(&[".cvlan.v1"])?;
    let json = out.join("cvlan.v1.serde.rs");
    std::fs::write(&json, with_null(&std::fs::read_to_string(&json)?)?)?;
    let out = out.join("responses");
    std::fs::create_dir_all(&out)?;
    pbjson_build::Builder::new()
        .register_descriptors(&bytes)?
        .emit_fields()
        .btree_map(["."])
        .ignore_unknown_fields()
        .out_dir(&out)
        .build(&responses)?;
    let json = out.join("cvlan.v1.serde.rs");
    std::fs::write(&json, with_null(&std::fs::read_to_string(&json)?)?)?;
    Ok(())
}

/// The messages that ignore unknown fields: all that no request, event or stored format contains. Clients parse them as JSON,
/// possibly from a newer controller.
fn tolerant_messages(set: &FileDescriptorSet) -> Vec<String> {
    let files = set.file.iter().filter(|file| file.package() == "cvlan.v1");
    let messages = files.flat_map(|file| &file.message_type);
    let mut tolerant =
        BTreeMap::from_iter(messages.map(|it| (format!(".cvlan.v1.{}", it.name()), it)));

    let is_strict = |name: &&String| STRICT_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    let mut strict = Vec::from_iter(tolerant.keys().filter(is_strict).cloned());
    while let Some(name) = strict.pop() {
        let Some(message) = tolerant.remove(&name) else { continue };
        // The entries of a map are a nested message.
        let fields = message.nested_type.iter().chain([message]).flat_map(|it| &it.field);
        strict.extend(fields.map(|field| field.type_name().to_owned()));
    }
    tolerant.into_keys().collect()
}

/// In proto3 JSON, null means the default value of any field. pbjson accepts it only for optional
/// fields.
fn with_null(generated: &str) -> Result<String, String> {
    const READ: &str = "::pbjson::private::";
    let mut text = generated.to_owned();
    for (from, to) in [
        (
            "= Some(map_.next_value()?)",
            "= map_.next_value::<::std::option::Option<_>>()?".to_owned(),
        ),
        (
            "Some(map_.next_value::<::pbjson::private::NumberDeserialize<_>>()?.0)",
            format!(
                "map_.next_value::<::std::option::Option<{READ}NumberDeserialize<_>>>()?.map(|x| x.0)"
            ),
        ),
        (
            "Some(map_.next_value::<::pbjson::private::BytesDeserialize<_>>()?.0)",
            format!(
                "map_.next_value::<::std::option::Option<{READ}BytesDeserialize<_>>>()?.map(|x| x.0)"
            ),
        ),
        (
            "map_.next_value::<Vec<::pbjson::private::NumberDeserialize<_>>>()?",
            format!(
                "map_.next_value::<::std::option::Option<Vec<{READ}NumberDeserialize<_>>>>()?.unwrap_or_default()"
            ),
        ),
        (
            "map_.next_value::<Vec<::pbjson::private::BytesDeserialize<_>>>()?",
            format!(
                "map_.next_value::<::std::option::Option<Vec<{READ}BytesDeserialize<_>>>>()?.unwrap_or_default()"
            ),
        ),
    ] {
        if !text.contains(from) {
            return Err(format!("pbjson no longer generates {from}, so null would be rejected"));
        }
        text = text.replace(from, &to);
    }
    Ok(text)
}

/// Generates `verb()` for a noun's event: the name of the field that is set in its oneof `kind`. `VERBS` has all those names.
fn verb_method(event: &DescriptorProto) -> Option<String> {
    let kind = event.oneof_decl.iter().position(|oneof| oneof.name() == "kind")?;
    let (name, module) = (event.name(), event.name().to_snake_case());
    let mut arms = String::new();
    let mut verbs = Vec::new();
    for field in event.field.iter().filter(|field| field.oneof_index == Some(kind as i32)) {
        let (verb, variant) = (field.name(), field.name().to_upper_camel_case());
        verbs.push(verb);
        arms += &format!("Some({module}::Kind::{variant}(_)) => {verb:?},\n");
    }
    let body = format!("match &self.kind {{\n{arms}None => \"\",\n}}");
    let all = format!("pub const VERBS: &[&str] = &{verbs:?};");
    Some(format!("impl {name} {{ {all} pub fn verb(&self) -> &'static str {{ {body} }} }}\n"))
}
