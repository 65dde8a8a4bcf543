//! `cvlanctl diff`: compares a tenant's settings between two moments.

use crate::Global;
use crate::api::client::{Client, PAGE_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::clock::moment;
use crate::commands::history::subject::{Subject, resolve_id};
use crate::commands::policy::output::{DIFFERENCE, subnets};
use crate::commands::policy::query::print_preview;
use crate::failure::{DIFFERS, Failure};
use crate::nouns::owner;
use crate::output::cell::Cell;
use crate::output::diff::diff_lines;
use crate::output::print::{Format, document, lines, print_message, sanitize};
use clap::Args;
use cvlan_core::name::plural;
use cvlan_describe::sentence::render_actor;
use cvlan_operations::{DiffGet, PolicyGet};
use cvlan_proto::v1;

/// `cvlanctl diff`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl diff --from 2d                       everything since two days ago
  cvlanctl diff --from tuesday --to wednesday   what changed on Tuesday
  cvlanctl diff --from 1w policy --access       and who gained or lost access
  cvlanctl diff --from 4711 node web-1          one node, since event 4711
  cvlanctl diff --from 1d --exit-code           status 3 if anything changed

Lines start with + for a new resource, - for a deleted one and ~ for a changed one. A change that was undone in between is \
not shown; `cvlanctl history` lists every change.

A change can have several events, and its number is that of the first. To include the whole change, give --to its last \
event: `lastSeq` in `cvlanctl history -o json`. `cvlanctl history --diff` shows each change as a whole.")]
pub struct Diff {
    /// Only resources of this type
    #[arg(value_parser = Subject::settings_parser())]
    noun: Option<Subject>,
    /// Only the resource with this name or id; deleted resources also match
    #[arg(add = crate::complete::targets())]
    target: Option<String>,
    /// The earlier moment: an event number, an age (2h, 3d) or a time in UTC ("2026-01-31 09:15")
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    from: String,
    /// The later moment [default: now]
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    to: Option<String>,
    /// Also show which nodes of the whole tenant gained or lost access
    #[arg(long)]
    access: bool,
    /// Exit with status 3 if the settings differ
    #[arg(long)]
    exit_code: bool,
}

impl Diff {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        DIFFERENCE.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;
        let target = self.target.as_deref();
        let mut diff = self.fetch(client, t, target).await?;
        // A misspelt name must not pass for an unchanged resource. The name may also be a prefix, or an address.
        if let (true, Some(Subject::Resource(noun)), Some(target)) =
            (diff.items.is_empty(), self.noun, target)
        {
            let owner = owner(client, global, noun, false).await?;
            let id = resolve_id(client, noun, owner.as_deref(), target).await?;
            diff = self.fetch(client, t, Some(&id)).await?;
        }
        if let (true, Some(subject @ Subject::Policy(_)), Some(name)) =
            (diff.items.is_empty(), self.noun, target)
        {
            check_policy_part(client, t, &subject.kind(target), name).await?;
        }
        print_diff(global, &diff)?;
        match diff.items.len() + diff.omitted as usize {
            changed @ 1.. if self.exit_code => {
                let detail = format!("the settings differ in {}", plural(changed, "resource"));
                Err(Failure { exit: DIFFERS, ..Failure::new("differs", detail) })
            }
            _ => Ok(()),
        }
    }

    async fn fetch(
        &self,
        client: &mut Client,
        t: &str,
        target: Option<&str>,
    ) -> Result<Parsed<v1::Diff>, Failure> {
        let kind = self.noun.map(|noun| noun.kind(target));
        let diff = DiffGet { t }
            .query("limit", &*PAGE_MAX.to_string())
            .query("access", &*self.access.to_string())
            .query("from", &*self.from)
            .query("to", self.to.as_deref())
            .query("kind", kind.as_deref())
            .query("id", target);
        client.fetch(diff).await
    }
}

/// Fails unless the present policy has a rule, service or subnet of this name.
async fn check_policy_part(
    client: &mut Client,
    t: &str,
    kind: &str,
    name: &str,
) -> Result<(), Failure> {
    let policy = client.fetch(PolicyGet { t }).await?;
    let exists = match kind {
        "subnet" => subnets(&policy).iter().any(|it| it.name == name),
        "ssh_rule" => policy.ssh.iter().flat_map(|it| &it.items).any(|it| it.name == name),
        "service" => policy.services.iter().any(|it| it.name == name),
        _ => policy.rules.iter().any(|it| it.name == name),
    };
    if exists {
        return Ok(());
    }
    let detail = format!("no {kind} named {name:?} exists, or changed in this period");
    Err(Failure::new(&format!("{kind}_not_found"), detail)
        .hint("list them with `cvlanctl policy show`"))
}

fn print_diff(global: &Global, diff: &Parsed<v1::Diff>) -> Result<(), Failure> {
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &diff.json)?,
        Format::Name => {
            let changes = diff.items.iter().filter_map(|item| item.change.as_ref());
            lines(changes.map(|change| sanitize(&change.name)))?;
        }
        Format::Table | Format::Wide => {
            let [from, to] = [&diff.from, &diff.to].map(|it| moment_text(it.as_ref()));
            let outcome = if diff.items.is_empty() { "no differences " } else { "" };
            print_message(&format!("{outcome}from {from} to {to}"));
            lines(diff.items.iter().flat_map(item_lines))?;
            if let Some(access) = &diff.access {
                lines((!diff.items.is_empty()).then(String::new))?;
                print_preview(global, access)?;
            }
        }
    }
    if diff.omitted > 0 {
        let omitted = plural(diff.omitted as usize, "more resource");
        print_message(&format!(
            "warning: {omitted} not shown; select a resource type or a shorter period"
        ));
    }
    Ok(())
}

fn moment_text(moment: Option<&v1::Moment>) -> String {
    match moment {
        Some(v1::Moment { seq, time: Some(time) }) => {
            format!("event {seq} ({})", time.to_utc_text())
        }
        _ => "the start of the log".to_owned(),
    }
}

fn item_lines(item: &v1::DiffItem) -> Vec<String> {
    let origins = item.origins.iter().rev().map(origin_line);
    item.change.iter().flat_map(diff_lines).chain(origins).collect()
}

/// `# event 17, 2026-01-31 09:15:00Z, by ada: ticket 4711`.
fn origin_line(origin: &v1::ChangeOrigin) -> String {
    let time = origin.time.cell();
    let actor = render_actor(origin.actor.as_ref()).text;
    let separator = if origin.reason.is_empty() { "" } else { ": " };
    sanitize(&format!("    # event {}, {time}, by {actor}{separator}{}", origin.seq, origin.reason))
}
