//! `cvlanctl export`: formats a tenant's settings as YAML, with one line for each resource.

use super::extension::{ALL_OFF, SEEN, entry_text, prepare_switches};
use crate::Global;
use crate::api::client::Client;
use crate::commands::policy::yaml::{self, flow, scalar};
use crate::failure::Failure;
use crate::file::{io, write_atomically};
use crate::output::print::{Format, document, lines, print_message, sanitize};
use clap::Args;
use cvlan_describe::document::carrier::unpack_approvers;
use cvlan_describe::document::{Section, seen_section};
use cvlan_operations::SettingsGet;
use cvlan_proto::v1;
use serde::Deserialize as _;
use serde_json::Value;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
Examples:
  cvlanctl export > acme.yaml
  cvlanctl export --out acme/               one file for each section
  cvlanctl export --at 2d --out old.yaml    the settings of two days ago

The export has no secrets. `cvlanctl plan` and `cvlanctl apply` read it.";

/// The fields of the policy that are omitted if they are empty. Elsewhere an absent field is unmanaged, so a plan would miss
/// its first value.
const OMITTED_IF_EMPTY: [&str; 6] = ["services", "tests", "allow", "deny", "except", "toExcept"];

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct Export {
    /// Write to this file, or a file for each section to this directory [default: stdout]
    #[arg(long, value_name = "FILE|DIRECTORY/")]
    out: Option<PathBuf>,
}

impl Export {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let out = self.out.filter(|path| path != Path::new("-"));
        if out.is_some() && global.output == Format::Json {
            return Err(Failure::usage("--out writes YAML, so it cannot be combined with -o json")
                .hint("redirect stdout to save JSON"));
        }
        let mut client = Client::open(global)?;
        let t = client.select_tenant(global).await?;
        let response = client.fetch(SettingsGet { t }).await?.json;
        let seen: Vec<String> =
            response.get("seen").and_then(|it| Vec::deserialize(it).ok()).unwrap_or_default();
        let sections = sections(response, global.output)?;
        let filled = sections.iter().filter(is_written);
        let text = || filled.clone().map(|it| file_text(it, &seen)).collect::<Vec<_>>().join("\n");
        match out {
            None if global.output == Format::Json => {
                let seen = (!seen.is_empty()).then(|| ("seen", Value::from(seen.clone())));
                document(Format::Json, &filled.cloned().chain(seen).collect())
            }
            None => lines(text().lines().map(str::to_owned)),
            Some(path) if path.is_dir() || path.to_string_lossy().ends_with('/') => {
                write_directory(&path, &sections, &seen)
            }
            Some(path) => write_file(&path, &text()),
        }
    }
}

/// Formats some entries of a document, without the sections and lists that have none.
pub fn partial_text(settings: &v1::Settings) -> Result<String, Failure> {
    let mut sections = sections(serde_json::json!(settings), Format::Yaml)?;
    for (_, policy) in sections.iter_mut().filter(|(name, _)| *name == "policy") {
        policy.as_object_mut().into_iter().for_each(|it| it.retain(|_, list| !is_empty(list)));
    }
    Ok(sections.iter().filter(|(_, value)| !is_empty(value)).map(format_section).collect())
}

fn write_file(path: &Path, text: &str) -> Result<(), Failure> {
    write_atomically(path, text)?;
    print_message(&sanitize(&format!("wrote {}", path.display())));
    Ok(())
}

fn write_directory(
    directory: &Path,
    sections: &[(&str, Value)],
    seen: &[String],
) -> Result<(), Failure> {
    std::fs::create_dir_all(directory).map_err(io(directory))?;
    // An earlier export's file would otherwise keep the decisions that were reset since.
    let servers = directory.join("servers.yaml");
    if servers.exists() && sections.contains(&("servers", Value::Null)) {
        let reset = ("servers", serde_json::json!({"ignore": [], "watch": []}));
        write_file(&servers, &file_text(&reset, seen))?;
    }
    for section @ (name, _) in sections.iter().filter(is_written) {
        write_file(&directory.join(format!("{name}.yaml")), &file_text(section, seen))?;
    }
    Ok(())
}

/// The sections in order, without the fields that only add noise.
fn sections(response: Value, format: Format) -> Result<Vec<(&'static str, Value)>, Failure> {
    let json = |error: serde_json::Error| {
        Failure::new("json", format!("cannot read the controller's settings: {error}"))
            .hint("use a cvlanctl of the controller's version")
    };
    // An unknown field is an error, because `plan` could not read it either.
    let mut settings: v1::Settings = serde_json::from_value(response).map_err(json)?;
    // Scripts expect the API's form in JSON.
    if format == Format::Json
        && let Some(policy) = &mut settings.policy
    {
        unpack_approvers(policy).map_err(|it| Failure::new("json", it.detail))?;
    }
    let mut settings = serde_json::to_value(settings).map_err(json)?;
    let section = |name| {
        let mut section = settings.get_mut(name).map(Value::take).unwrap_or_default();
        if name == "policy" {
            omit_empty_fields(&mut section);
            section.as_object_mut().and_then(|policy| policy.remove("confirmWithinSeconds"));
            entries(section.get_mut("rules")).into_iter().for_each(omit_empty_fields);
        } else {
            entries(Some(&mut section)).into_iter().for_each(unquote_seen);
        }
        (name, section)
    };
    Ok(Section::ALL.iter().map(|it| it.as_str()).chain(["policy"]).map(section).collect())
}

fn entries(section: Option<&mut Value>) -> Vec<&mut Value> {
    match section {
        Some(Value::Array(items)) => items.iter_mut().collect(),
        Some(Value::Object(items)) => items.values_mut().collect(),
        _ => Vec::new(),
    }
}

/// The API sends 64-bit numbers as strings.
fn unquote_seen(entry: &mut Value) {
    let unquote = |event: &mut Value| {
        if let Some(number) = event.as_str().and_then(|it| it.parse::<u64>().ok()) {
            *event = number.into();
        }
    };
    entry.get_mut("seen").into_iter().for_each(unquote);
    entry.get_mut("alsoSeen").and_then(Value::as_array_mut).into_iter().flatten().for_each(unquote);
}

/// An empty section stays, so that `plan --prune` detects its first resource. Users may only be hidden from the caller.
/// An older cvlanctl refuses `servers`.
fn is_written((name, value): &&(&str, Value)) -> bool {
    !["users", "servers"].contains(name) || !is_empty(value)
}

fn omit_empty_fields(entry: &mut Value) {
    if let Some(fields) = entry.as_object_mut() {
        fields.retain(|key, value| !(OMITTED_IF_EMPTY.contains(&key.as_str()) && is_empty(value)));
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// A section, followed by the edits that it has seen.
fn file_text(section @ (name, _): &(&str, Value), seen: &[String]) -> String {
    let own = seen.iter().filter(|it| seen_section(it) == *name);
    own.fold(section_text(section), |text, it| format!("{text}{SEEN}{it}\n"))
}

fn section_text((name, value): &(&str, Value)) -> String {
    let mut value = value.clone();
    let are_all_off = *name == "cvlans" && prepare_switches(&mut value);
    let text = format_section(&(name, value));
    if are_all_off { format!("{text}  {ALL_OFF}\n") } else { text }
}

fn format_section((name, value): &(&str, Value)) -> String {
    let lines: Vec<String> = match value {
        _ if is_empty(value) => return format!("{name}: {}\n", flow(value)),
        _ if *name == "policy" => yaml::lines(value),
        Value::Object(entries) => entries
            .iter()
            .map(|(key, entry)| format!("{}: {}", scalar(key), entry_text(entry)))
            .collect(),
        _ => value.as_array().into_iter().flatten().map(|it| format!("- {}", flow(it))).collect(),
    };
    let text = format!("{name}:\n  {}\n", lines.join("\n  "));
    // They occur only in quoted strings. The reader would take U+FFFD for a wrong encoding, and YAML forbids the others.
    ['\u{fffd}', '\u{fffe}', '\u{ffff}']
        .into_iter()
        .fold(text, |text, c| text.replace(c, &format!("\\u{:04x}", u32::from(c))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::settings::files::{Source, parse};
    use serde_json::json;

    fn parsed(text: String) -> Value {
        serde_json::to_value(parse(&[Source { name: "f".into(), text }]).unwrap().0).unwrap()
    }

    /// The names of the fields that `partial` lacks.
    fn lost_fields(whole: &Value, partial: &Value) -> Vec<String> {
        let fields = whole.as_object().into_iter().flatten();
        let lost = fields.flat_map(|(key, value)| match partial.get(key) {
            Some(kept) => lost_fields(value, kept),
            None => vec![key.clone()],
        });
        lost.collect()
    }

    #[test]
    fn an_export_reads_back_and_without_its_comments_gives_a_copy_no_more_access() {
        let off =
            json!({"ipv4": "10.0.0.0/24", "approval": "off", "selfService": false, "apps": false});
        let on = json!({"approval": "all", "selfService": true, "apps": true, "anyRange": true, "taildrop": true, "flowLogs": "on"});
        let logged =
            json!({"approval": "off", "selfService": false, "apps": false, "flowLogs": "on"});
        let hostile = "it's \"a\" \\ # cvlanctl: {seen: 9}";
        let policy = json!({
            "rules": [],
            "autoApprovers": {"items": [{"name": "10.0.0.0/8", "approvers": ["tag:a"]}]},
            "ssh": {"items": [{"name": "a", "from": ["any"], "to": ["any"], "as": ["x"]}]},
            "tests": [{"from": ["any"], "to": ["any"], "ssh": "root", "expect": "deny"}],
        });
        for (name, section, commented) in [
            ("cvlans", json!({"a": off}), "approval apps selfService"),
            ("cvlans", json!({"a": logged}), "approval apps flowLogs selfService"),
            ("cvlans", json!({"a": off, "b": on}), "flowLogs taildrop"),
            ("nodes", json!({"a/b": {"description": hostile, "seen": "7"}}), "seen"),
            ("nodes", json!({"a/b": {"description": hostile}}), ""),
            (
                "users",
                json!({"ann": {"role": "basic", "seen": "7", "alsoSeen": ["3", "5"]}}),
                "alsoSeen seen",
            ),
            ("policy", policy, ""),
        ] {
            let whole = parsed(json!({name: section}).to_string());
            let text = section_text(&(name, section));
            let mut lost = lost_fields(&whole, &parsed(text.replace("# cvlanctl", "#")));
            lost.sort();
            assert_eq!(lost.join(" "), commented, "{text}");
            assert_eq!(parsed(text), whole);
        }
    }

    #[test]
    fn the_switches_in_the_comments_of_0_4_are_read() {
        let fields = "{anyRange: true, approval: all, apps: true, selfService: true}";
        let commented = parsed(format!("cvlans:\n  a: {{}} # cvlanctl: {fields}"));
        assert_eq!(commented, parsed(format!("cvlans:\n  a: {fields}")));
    }
}
