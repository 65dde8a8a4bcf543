//! Fetches and prints the list of changes.

use crate::Global;
use crate::api::client::{Client, PAGE_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::commands::event::row::Row;
use crate::commands::event::{self, is_table};
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::diff::diff_lines;
use crate::output::noun::Noun;
use crate::output::print::{lines, print_message, sanitize};
use cvlan_core::name::plural;
use cvlan_describe::sentence::{plain_text, render_actor};
use cvlan_operations::Operation;
use cvlan_proto::v1::{Change, ChangeList};

/// Number of changes shown by default.
const DEFAULT_LIMIT: usize = 100;

/// A change has the columns of an event.
const NOUN: Noun<Row> = Noun { plural: "changes", ..event::NOUN };

/// Prints the newest changes, oldest first. `filtered` returns the request for a page.
pub async fn list<O: Operation<Request = (), Response = ChangeList>>(
    client: &mut Client,
    global: &Global,
    filtered: impl Fn() -> O,
    limit: Option<usize>,
    with_diff: bool,
) -> Result<(), Failure> {
    NOUN.selected_columns(global)?;
    let wanted = limit.unwrap_or(DEFAULT_LIMIT);
    // One more reveals whether the default limit hides a change.
    let mut changes = fetch(client, filtered, wanted + usize::from(limit.is_none())).await?;
    if changes.len() > wanted {
        changes.truncate(wanted);
        print_message(&format!(
            "showing the last {wanted} changes; use --limit or --until for more"
        ));
    }
    changes.reverse();
    if with_diff && is_table(global) && !changes.is_empty() {
        let blocks: Vec<_> = changes.iter().map(|change| diff_block(change)).collect();
        return lines(blocks.join(&String::new()));
    }
    let rows = changes.into_iter().map(|it| Parsed { message: row(it.message), json: it.json });
    NOUN.list(global, rows.collect())
}

/// Newest first. A search may need many requests, because each covers a bounded part of the log.
async fn fetch<O: Operation<Request = (), Response = ChangeList>>(
    client: &mut Client,
    filtered: impl Fn() -> O,
    limit: usize,
) -> Result<Vec<Parsed<Change>>, Failure> {
    let mut changes = Vec::new();
    let mut cursor: Option<String> = None;
    while changes.len() < limit {
        let page_size = (limit - changes.len()).min(PAGE_MAX);
        let list =
            filtered().query("limit", &*page_size.to_string()).query("cursor", cursor.as_deref());
        let (page, first) = client.fetch_events(list).await?;
        changes.extend(page.each(&page.items, "items"));
        if page.next_cursor.is_empty() {
            if first > 1 {
                print_message(&format!("changes before event {first} are not available"));
            }
            break;
        }
        cursor = Some(page.message.next_cursor);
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

fn row(change: Change) -> Row {
    Row {
        seq: change.first_seq,
        time: change.time,
        what: summary(&change),
        tenant: change.sentence.unwrap_or_default().tenant,
        actor: render_actor(change.actor.as_ref()).text,
        reason: change.reason,
        source: change.source,
        request: String::new(),
    }
}

/// The change's number, time, actor and sentence, then its reason and its diff.
fn diff_block(change: &Change) -> Vec<String> {
    let time = change.time.cell();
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
