//! Fetches and prints the list of changes.

use crate::Global;
use crate::api::client::{Client, PAGE_MAX, encoded};
use crate::commands::event::{self, is_table};
use crate::failure::Failure;
use crate::output::diff::diff_lines;
use crate::output::print::{Format, Names, Noun, document, lines, print_message, sanitize};
use cvlan_core::name::plural;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{Change, ChangeList};
use cvlan_views::sentence::{plain_text, render_actor};
use serde::Deserialize;
use serde_json::{Value, json};

/// Number of changes shown by default.
const DEFAULT_LIMIT: usize = 100;

/// A change has the columns of an event.
const NOUN: Noun = Noun { name: "change", path: "changes", ..event::NOUN };

/// Prints the newest changes, oldest first. Each parameter of `query` starts with `&`.
pub async fn list(
    client: &mut Client,
    global: &Global,
    query: &str,
    limit: Option<usize>,
    with_diff: bool,
) -> Result<(), Failure> {
    NOUN.selected_columns(global)?;
    let wanted = limit.unwrap_or(DEFAULT_LIMIT);
    // One more reveals whether the default limit hides a change.
    let mut changes = fetch(client, query, wanted + usize::from(limit.is_none())).await?;
    if changes.len() > wanted {
        changes.truncate(wanted);
        print_message(&format!(
            "showing the last {wanted} changes; use --limit or --until for more"
        ));
    }
    changes.reverse();
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &json!({ "items": changes })),
        _ if with_diff && is_table(global) && !changes.is_empty() => {
            let blocks: Vec<_> = changes.iter().map(diff_block).collect();
            lines(blocks.join(&String::new()))
        }
        _ => NOUN.list(global, changes.iter().map(row).collect(), &Names::default()),
    }
}

/// Newest first. A search may need many requests, because each covers a bounded part of the log.
async fn fetch(client: &mut Client, query: &str, limit: usize) -> Result<Vec<Change>, Failure> {
    let (mut changes, mut cursor) = (Vec::new(), String::new());
    while changes.len() < limit {
        let page_size = (limit - changes.len()).min(PAGE_MAX);
        let response =
            client.read(&format!("/log/changes?limit={page_size}{query}{cursor}")).await?;
        let page = ChangeList::deserialize(&response.body).map_err(|error| {
            Failure::new("answer_broken", format!("cannot read the list of changes: {error}"))
        })?;
        changes.extend(page.items);
        if page.next_cursor.is_empty() {
            if response.complete_from > 1 {
                let first = response.complete_from;
                print_message(&format!("changes before event {first} are not available"));
            }
            break;
        }
        cursor = format!("&cursor={}", encoded(&page.next_cursor));
    }
    Ok(changes)
}

fn summary(change: &Change) -> String {
    let sentence = change.sentence.as_ref().map(plain_text).unwrap_or_default();
    match change.confirm_by {
        Some(deadline) => format!("{sentence} (confirm by {})", deadline.to_utc_text()),
        None => sentence,
    }
}

fn row(change: &Change) -> Value {
    json!({
        "seq": change.first_seq.to_string(),
        "time": change.time.map(Timestamp::to_utc_text),
        "tenant": change.sentence.as_ref().map(|sentence| &sentence.tenant),
        "actor": render_actor(change.actor.as_ref()).text,
        "what": summary(change),
        "reason": change.reason,
        "source": change.source,
    })
}

/// The change's number, time, actor and sentence, then its reason and its diff.
fn diff_block(change: &Change) -> Vec<String> {
    let time = change.time.map(Timestamp::to_utc_text).unwrap_or_default();
    let actor = render_actor(change.actor.as_ref()).text;
    let mut block = vec![format!("{}  {time}  {actor}  {}", change.first_seq, summary(change))];
    if !change.reason.is_empty() {
        block.push(format!("  reason: {}", change.reason));
    }
    block.extend(change.resources.iter().flat_map(diff_lines).map(|line| format!("  {line}")));
    if change.omitted > 0 {
        block.push(format!(
            "  and {}: cvlanctl diff --from {} --to {}",
            plural(change.omitted as usize, "other resource"),
            change.first_seq.saturating_sub(1),
            change.last_seq
        ));
    }
    block.iter().map(|line| sanitize(line)).collect()
}
