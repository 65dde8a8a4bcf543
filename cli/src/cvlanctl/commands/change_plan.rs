//! Prints the plan of `plan`, `apply` and `revert`.

use crate::Global;
use crate::commands::policy::output::{strings, warn};
use crate::commands::policy::query::print_preview;
use crate::commands::policy::replay::print_replay;
use crate::failure::Failure;
use crate::output::diff::diff_lines;
use crate::output::print::{Format, document, lines, print_message, sanitize};
use clap::Args;
use cvlan_core::name::plural;
use cvlan_core::settings::Action;
use cvlan_proto::{StringList, v1};
use serde_json::json;

const REVOCATION_KEPT: &str = "revocation_kept";
const REVOCATION_UNDONE: &str = "revocation_undone";

/// The notes that are listed apart, each code with its heading.
const HEADINGS: [(&str, &str); 2] = [
    (REVOCATION_KEPT, "Revocations that stay:"),
    (REVOCATION_UNDONE, "Revocations that this undoes:"),
];

/// What a change may give back.
#[derive(Args, Clone, Copy)]
pub struct Safeguards {
    /// Also undo revocations, which otherwise stay: enable disabled nodes, restore lost nodes and replaced keys,
    /// and give demoted users their former roles
    #[arg(long)]
    undo_revocations: bool,
    /// Fail if more than N pairs of nodes gain access
    #[arg(long, value_name = "N")]
    pub max_gained: Option<u64>,
}

// An older controller refuses these fields, so they are absent unless they are set.
impl Safeguards {
    pub fn undo_revocations(self) -> Option<StringList> {
        self.undo_revocations.then(|| vec!["all".to_owned()].into())
    }
}

/// Returns true if the tenant would still differ from what was asked.
pub fn keeps_anything(plan: &v1::ChangePlan) -> bool {
    plan.notes.iter().any(|note| {
        [REVOCATION_KEPT, "name_unaccepted", "owner_differs", "route_withdrawn", "rule_disabled"]
            .contains(&note.code.as_str())
    })
}

fn lines_without_heading(notes: &[v1::ChangeNote]) -> Vec<String> {
    let notes = notes.iter().filter(|note| HEADINGS.iter().all(|(code, _)| *code != note.code));
    let mut texts: Vec<_> = notes.map(note_line).collect();
    texts.dedup();
    texts
}

fn print_notes(notes: &[v1::ChangeNote]) -> Result<(), Failure> {
    lines(lines_without_heading(notes))?;
    for (code, heading) in HEADINGS {
        let listed: Vec<_> = notes.iter().filter(|note| note.code == code).map(note_line).collect();
        if !listed.is_empty() {
            lines([String::new(), heading.to_owned()].into_iter().chain(listed))?;
        }
    }
    Ok(())
}

/// Prints the plan, and then warnings on stderr, which a script's log shows in every format.
pub fn print_plan(global: &Global, plan: &v1::ChangePlan) -> Result<(), Failure> {
    print_changes(global, plan)?;
    let count = |code| plan.notes.iter().filter(|note| note.code == code).count();
    if let count @ 1.. = count(REVOCATION_UNDONE) {
        print_message(&format!(
            "warning: this undoes {}, so revoked nodes, keys or users may get their access \
             back; check them in the plan",
            plural(count, "revocation")
        ));
    }
    if let count @ 1.. = count(REVOCATION_KEPT) {
        print_message(&format!(
            "warning: {} kept, so the revoked nodes, keys or users do not get their access \
             back; undo one revocation with `cvlanctl revert EVENT`, or all with \
             --undo-revocations",
            plural(count, "revocation")
        ));
    }
    Ok(())
}

/// Prints the changes, the notes, and who gains and loses access. A summary follows on stderr.
fn print_changes(global: &Global, plan: &v1::ChangePlan) -> Result<(), Failure> {
    match global.output {
        Format::Json | Format::Yaml => return document(global.output, &json!(plan)),
        Format::Name => return lines(plan.changes.iter().map(qualified_name)),
        Format::Table | Format::Wide => {}
    }
    lines(plan.changes.iter().flat_map(diff_lines))?;
    print_notes(&plan.notes)?;
    if let Some(access) = plan.access.as_ref().filter(|_| !plan.changes.is_empty()) {
        if !access.gains.is_empty() || !access.losses.is_empty() || access.ssh.is_some() {
            lines([String::new()])?;
        }
        print_access(global, access)?;
    }
    print_message(&summary(plan));
    Ok(())
}

/// Prints gains and losses like `policy preview`, or only the warnings if they are unknown.
pub fn print_access(global: &Global, access: &v1::PolicyPreview) -> Result<(), Failure> {
    if access.enforced {
        return print_preview(global, access);
    }
    if let Some(replay) = &access.replay {
        print_replay(global, replay)?;
    }
    warn(strings(&access.warnings));
    Ok(())
}

/// `node/office/db`, `group/dba`.
fn qualified_name(change: &v1::ResourceChange) -> String {
    let parts = [&change.kind, &change.cvlan, &change.name].map(String::as_str);
    sanitize(&parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/"))
}

pub fn note_line(note: &v1::ChangeNote) -> String {
    let v1::ChangeNote { kind, name, field, code, detail, .. } = note;
    let is_in_detail = detail.split(' ').next() == Some(field.as_str())
        || detail.starts_with(&format!("the field `{field}`"));
    let field = if field.is_empty() || is_in_detail { String::new() } else { format!(", {field}") };
    // A pending change blocks the whole policy, although each part has a note.
    let is_whole_policy = code == "policy_on_trial" || (kind == "policy" && name == kind);
    let subject = if is_whole_policy { "policy".to_owned() } else { format!("{kind} {name}") };
    if field.is_empty() && detail.starts_with(&format!("{subject} ")) {
        return sanitize(&format!("! {detail} ({code})"));
    }
    sanitize(&format!("! {}{field}: {detail} ({code})", subject.trim_end()))
}

/// `3 changes: 1 to create, 2 to update`, or with past participles once the plan is applied.
fn summary(plan: &v1::ChangePlan) -> String {
    if plan.changes.is_empty() {
        return "no changes".to_owned();
    }
    let counts = Action::ALL.iter().map(|action| action.as_str()).filter_map(|action| {
        match plan.changes.iter().filter(|change| change.action == action).count() {
            0 => None,
            count if plan.first_seq == 0 => Some(format!("{count} to {action}")),
            count => Some(format!("{count} {action}d")),
        }
    });
    format!("{}: {}", plural(plan.changes.len(), "change"), counts.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_counts_each_action() {
        let change =
            |action: &str| v1::ResourceChange { action: action.into(), ..Default::default() };
        let changes = ["update", "create", "update"].map(change).to_vec();
        let plan = v1::ChangePlan { changes, ..Default::default() };
        assert_eq!(summary(&plan), "3 changes: 1 to create, 2 to update");
        assert_eq!(
            summary(&v1::ChangePlan { first_seq: 7, ..plan }),
            "3 changes: 1 created, 2 updated"
        );
    }

    #[test]
    fn a_note_is_one_line_without_control_characters() {
        let note = v1::ChangeNote { name: "db\u{1b}[2J\n".into(), ..Default::default() };
        assert!(!note_line(&note).contains(char::is_control));
    }

    #[test]
    fn notes_repeat_neither_their_subject_nor_each_other() {
        let notes = json!([
            {"kind": "policy", "name": "policy", "code": "policy_on_trial", "detail": "wait"},
            {"kind": "rule", "name": "a", "code": "policy_on_trial", "detail": "wait"},
            {"kind": "group", "name": "dba", "code": "x", "detail": "group dba is used"},
            {"kind": "rule", "name": "a", "field": "to", "code": "x", "detail": "the field `to` stays"},
        ]);
        let notes: Vec<v1::ChangeNote> = serde_json::from_value(notes).unwrap();
        assert_eq!(
            lines_without_heading(&notes),
            [
                "! policy: wait (policy_on_trial)",
                "! group dba is used (x)",
                "! rule a: the field `to` stays (x)"
            ]
        );
    }
}
