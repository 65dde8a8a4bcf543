//! `cvlanctl change …`, and the confirmation after a command with `--confirm-within`.

use crate::Global;
use crate::api::client::Client;
use crate::api::rollback_timer::{StartedTimer, started_timer};
use crate::clock::rfc_3339;
use crate::commands::rollout::decode;
use crate::failure::Failure;
use crate::output::diff::diff_lines;
use crate::output::print::{
    Column, Format, Names, Noun, document, is_interactive, lines, print_details, print_message,
    sanitize, text, time,
};
use crate::output::prompt::ask_yes_no;
use clap::{Args, Subcommand};
use cvlan_core::name::plural;
use cvlan_core::rejection::Unknown;
use cvlan_proto::v1;
use serde_json::{Value, json};

/// Maximum number of resources that a row of the list names.
const RESOURCES_SHOWN_MAX: usize = 3;

#[derive(Subcommand)]
#[command(after_help = "\
A command with --confirm-within is rolled back unless you confirm it in time:
  cvlanctl node disable vpn-1 --confirm-within 5m
  cvlanctl change show
  cvlanctl change confirm

The cluster runs the timer, so the rollback happens even if you lose access.")]
pub enum Verb {
    /// List the changes that await confirmation, oldest first
    List,
    /// Show what a pending change did, and when it is rolled back
    Show(ChangeArg),
    /// Make a pending change permanent
    Confirm(ChangeArg),
    /// Roll a pending change back, without waiting for its timer
    Rollback(ChangeArg),
}

#[derive(Args)]
pub struct ChangeArg {
    /// The change's id [default: the only pending change]
    id: Option<u64>,
}

const NOUN: Noun = Noun {
    name: "change",
    path: "pending-changes",
    key: "id",
    columns: &[
        Column { name: "id", wide: false, value: |i, _| text(i, "id") },
        Column { name: "confirm-by", wide: false, value: |i, _| time(i, "confirmBy") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "author", wide: false, value: |i, _| author(i) },
        Column { name: "reason", wide: false, value: |i, _| text(i, "reason") },
        Column { name: "changes", wide: false, value: |i, _| summary(i) },
    ],
};

fn author(item: &Value) -> String {
    item.get("actor").map(|actor| text(actor, "name")).unwrap_or_default()
}

fn summary(item: &Value) -> String {
    let changes = decode::<v1::PendingChange>(item).unwrap_or_default().changes;
    let shown = changes.iter().take(RESOURCES_SHOWN_MAX);
    let mut names: Vec<_> = shown.map(|it| format!("{} {}", it.kind, it.name)).collect();
    let more = changes.len() - names.len();
    names.extend((more > 0).then(|| format!("{more} more")));
    names.join(", ")
}

async fn fetch(client: &mut Client, tenant_path: &str) -> Result<Vec<v1::PendingChange>, Failure> {
    let list = client.get(&format!("{tenant_path}/pending-changes")).await?;
    Ok(decode::<v1::PendingChangeList>(&list)?.items)
}

impl ChangeArg {
    async fn find(
        self,
        client: &mut Client,
        tenant_path: &str,
    ) -> Result<v1::PendingChange, Failure> {
        let mut found = fetch(client, tenant_path).await?;
        found.retain(|change| self.id.is_none_or(|id| change.id == id));
        if found.len() > 1 {
            let ids: Vec<_> = found.iter().map(|change| change.id.to_string()).collect();
            let detail = format!("several changes are awaiting confirmation: {}", ids.join(", "));
            return Err(
                Failure::usage(detail).hint("add an id; `cvlanctl change list` has details")
            );
        }
        found.pop().ok_or_else(|| {
            let detail = match self.id {
                Some(id) => format!("change {id} is not awaiting confirmation"),
                None => "no change is awaiting confirmation".to_owned(),
            };
            Failure::new("pending_change_not_found", detail)
                .hint("`cvlanctl events` shows confirmations and rollbacks")
        })
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        NOUN.selected_columns(global)?;
        let mut client = Client::open(global)?;
        let tenant_path = client.tenant_path(global).await?;
        let (change, verb) = match self {
            Self::List => {
                let items = fetch(&mut client, &tenant_path).await?;
                return NOUN.list(
                    global,
                    items.iter().map(|it| json!(it)).collect(),
                    &Names::default(),
                );
            }
            Self::Show(change) => {
                return show(global, &change.find(&mut client, &tenant_path).await?);
            }
            Self::Confirm(change) => (change, "confirm"),
            Self::Rollback(change) => (change, "rollback"),
        };
        let id = change.find(&mut client, &tenant_path).await?.id;
        let ended = resolve(&mut client, &tenant_path, id, verb).await?;
        match global.output {
            Format::Table | Format::Wide => lines(change_lines(&ended)),
            Format::Json | Format::Yaml | Format::Name => show(global, &ended),
        }
    }
}

fn change_lines(change: &v1::PendingChange) -> impl Iterator<Item = String> {
    change.changes.iter().flat_map(diff_lines)
}

fn show(global: &Global, change: &v1::PendingChange) -> Result<(), Failure> {
    let item = json!(change);
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &item),
        Format::Name => lines([change.id.to_string()]),
        Format::Table | Format::Wide => {
            print_details(&[
                ("id", change.id.to_string()),
                ("created", time(&item, "createdAt")),
                ("confirm by", time(&item, "confirmBy")),
                ("author", author(&item)),
                ("reason", change.reason.clone()),
            ])?;
            lines([String::new()].into_iter().chain(change_lines(change)))
        }
    }
}

/// Confirms or rolls back a change, and reports the outcome on stderr.
async fn resolve(
    client: &mut Client,
    tenant_path: &str,
    id: u64,
    verb: &str,
) -> Result<v1::PendingChange, Failure> {
    let path = format!("{tenant_path}/pending-changes/{id}/{verb}");
    let change: v1::PendingChange = decode(&client.post(&path, None).await?)?;
    for v1::ChangeNote { kind, name, detail, .. } in &change.notes {
        print_message(&sanitize(&format!("warning: {kind} {name}: {detail}")));
    }
    print_message(&format!("{} change {id}", change.state.replace('_', " ")));
    Ok(change)
}

fn format_time(time_text: &str) -> String {
    time(&json!({ "time": time_text }), "time")
}

/// The lines of `cvlanctl status` for the selected tenant. There are none if the request fails, as
/// on an older controller.
pub async fn status_fields(client: &mut Client, global: &Global) -> Vec<(&'static str, String)> {
    let Ok(tenant_path) = client.tenant_path(global).await else { return Vec::new() };
    let changes = fetch(client, &tenant_path).await.unwrap_or_default();
    let deadlines = changes.iter().filter_map(|change| change.confirm_by);
    let Some(next) = deadlines.min_by_key(|time| time.seconds) else { return Vec::new() };
    let (count, next) = (plural(changes.len(), "change"), format_time(&rfc_3339(next)));
    vec![("pending", format!("{count}; next rollback at {next}; see `cvlanctl change list`"))]
}

/// Finishes a command that ran with `--confirm-within`. A failed command may have started the timer too.
pub async fn finish_timed_command(
    global: &Global,
    result: Result<(), Failure>,
) -> Result<(), Failure> {
    let Some(timer) = started_timer() else {
        return match result {
            Ok(()) => {
                print_message("nothing was changed, so there is no rollback timer");
                Ok(())
            }
            Err(failure) if failure.cause == Some(Unknown::Parameter) => Err(failure.hint(
                "nothing was changed; --confirm-within needs a newer controller, so upgrade the cluster",
            )),
            Err(failure) => Err(failure),
        };
    };
    let (id, deadline) = (timer.change_id, format_time(&timer.confirm_by));
    print_message(&format!("change {id} will be rolled back at {deadline} unless you confirm it"));
    let confirmed = if result.is_ok() { ask_to_confirm(global, timer).await } else { Ok(false) };
    if confirmed != Ok(true) {
        let context = global.context.iter().filter(|name| !name.is_empty());
        let mut flags: String = context.map(|name| format!(" --context {name}")).collect();
        flags.extend(global.tenant.iter().map(|name| format!(" -t {name}")));
        print_message(&format!("  to keep it:       cvlanctl change confirm {id}{flags}"));
        print_message(&format!("  to roll it back:  cvlanctl change rollback {id}{flags}"));
    }
    result.and(confirmed.map(drop))
}

/// Tests a new connection, because the change may block only new ones. Returns true if the user
/// confirmed the change.
async fn ask_to_confirm(global: &Global, timer: &StartedTimer) -> Result<bool, Failure> {
    let global = Global { confirm_within: None, if_revision: None, ..global.clone() };
    let mut client = Client::open(&global)?;
    if let Err(failure) = client.get(&timer.tenant_path).await {
        let detail = format!("the change was made, but a new connection fails: {}", failure.detail);
        return Err(Failure { detail, ..failure }.hint("wait for the rollback"));
    }
    print_message(&format!("a new connection to {} works", client.context.url));
    if !is_interactive() || !ask_yes_no(&format!("confirm change {}", timer.change_id))? {
        return Ok(false);
    }
    resolve(&mut client, &timer.tenant_path, timer.change_id, "confirm").await?;
    Ok(true)
}
