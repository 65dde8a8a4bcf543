//! Prints the edits that have stopped a plan, and the lines that make the files agree with the tenant.

use super::export::partial_text;
use crate::Global;
use crate::failure::Failure;
use crate::output::diff::diff_lines;
use crate::output::print::{Format, document, lines, sanitize};
use clap::Args;
use cvlan_core::name::plural;
use cvlan_core::settings::Action;
use cvlan_proto::{StringList, v1};
use serde_json::json;

#[derive(Args, Default)]
pub struct Overwrite {
    /// Discard the edits of these events, which a failed run has listed. Put this option after the other arguments
    #[arg(long, value_name = "EVENT", num_args = 1.., value_delimiter = ',')]
    overwrite: Vec<u64>,
}

impl Overwrite {
    pub fn events(&self) -> Option<StringList> {
        let events = Vec::from_iter(self.overwrite.iter().map(u64::to_string));
        (!events.is_empty()).then(|| events.into())
    }
}

/// Prints the drift of a failure, if it has any, and returns the failure with a hint.
pub fn report(global: &Global, overwrite: &Option<StringList>, mut failure: Failure) -> Failure {
    let Some(drift) = failure.drift.take() else { return failure };
    let printed = match global.output {
        Format::Json | Format::Yaml => document(global.output, &json!({"drift": drift})),
        Format::Table | Format::Wide | Format::Name => report_lines(&drift).and_then(lines),
    };
    // A closed pipe must not turn the failure into exit status 0.
    if let Err(error) = printed
        && !error.is_broken_pipe()
    {
        return error;
    }
    let (owners, others): (Vec<_>, Vec<_>) = drift.edits.iter().partition(|it| changes_owner(it));
    let named = overwrite.clone().into_iter().flat_map(Vec::<String>::from);
    let events =
        Vec::from_iter(named.chain(others.iter().map(|it| it.event.to_string()))).join(" ");
    if is_revert(&drift) {
        let hint = format!("add `--overwrite {events}` to undo them too, or revert single changes");
        return failure.hint(hint);
    }
    let mut hint = "change the files as shown".to_owned();
    if !others.is_empty() {
        hint += &format!(", or add `--overwrite {events}` to discard the edits");
    }
    if !owners.is_empty() {
        hint += "; no file changes an owner, but `cvlanctl node update NODE --owner USER` does";
    }
    failure.hint(hint)
}

/// A revert has no files to correct.
fn is_revert(drift: &v1::Drift) -> bool {
    drift.put.is_none()
}

fn changes_owner(edit: &v1::DriftEdit) -> bool {
    let updates = edit.changes.iter().filter(|it| it.action == Action::Update.as_str());
    updates.flat_map(|it| &it.fields).any(|it| it.field == "owner" && !it.before.is_empty())
}

fn report_lines(drift: &v1::Drift) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    for edit in &drift.edits {
        let effect = if changes_owner(edit) { "differ from" } else { "would undo" };
        let subject = if is_revert(drift) { "the revert" } else { "the files" };
        lines.push(sanitize(&format!("{}; {subject} {effect} it like this:", origin(edit))));
        lines.extend(edit.changes.iter().flat_map(diff_lines));
        lines.extend(
            (edit.omitted > 0)
                .then(|| format!("and {}", plural(edit.omitted as usize, "more resource"))),
        );
        lines.push(String::new());
    }
    if drift.omitted > 0 {
        lines.extend([
            format!("and {}", plural(drift.omitted as usize, "more edit")),
            String::new(),
        ]);
    }
    for (heading, settings) in [
        ("# To keep the edits, remove these entries from the files:", &drift.remove),
        (
            "# To keep the edits, put these entries into the files, in place of any with the same name:",
            &drift.put,
        ),
    ] {
        let text = settings.as_ref().map(partial_text).transpose()?.unwrap_or_default();
        if !text.is_empty() {
            lines.push(heading.to_owned());
            lines.extend(text.lines().map(str::to_owned));
            lines.push(String::new());
        }
    }
    Ok(lines)
}

/// `Event 12 by ann at 2027-01-03 11:53:28Z, reason: stolen`.
fn origin(edit: &v1::DriftEdit) -> String {
    let part = |prefix: &str, text: &str| {
        if text.is_empty() { String::new() } else { format!("{prefix}{text}") }
    };
    let time = edit.time.as_ref().map(|it| it.to_utc_text()).unwrap_or_default();
    format!(
        "Event {}{}{}{}",
        edit.event,
        part(" by ", &edit.author),
        part(" at ", &time),
        part(", reason: ", &edit.reason)
    )
}
