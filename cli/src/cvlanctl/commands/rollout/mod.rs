//! `cvlanctl rollout …`

pub mod progress;

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::commands::rollout::progress::{Progress, explain, name_of};
use crate::failure::{Failure, INTERRUPTED};
use crate::output::print::{
    Column, Format, Names, Noun, lines, number, print_message, table, text, time,
};
use clap::{Args, Subcommand};
use cvlan_core::rollout::{RolloutState, STEP_TIMEOUT_MS};
use cvlan_proto::v1;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

pub const POLL_INTERVAL: Duration = Duration::from_secs(2);
pub const STEP_TIMEOUT: Duration = Duration::from_millis(STEP_TIMEOUT_MS);

#[derive(Subcommand)]
#[command(after_help = "\
`cvlanctl node upgrade` starts a rollout. The controller runs it, so it continues without cvlanctl:
  cvlanctl node upgrade --where 'network office' --no-wait
  cvlanctl rollout watch
  cvlanctl rollout cancel

A tenant runs one rollout at a time, and retains the last 20.")]
pub enum Verb {
    /// List the rollouts of a tenant, newest first
    List,
    /// Show a rollout and the state of each of its nodes
    Show(RolloutArg),
    /// Print the progress of a rollout until it ends; exit status 1 if it is cancelled or a machine fails
    Watch(RolloutArg),
    /// Stop a rollout and withdraw its requests; an installation that has begun continues
    Cancel(RolloutArg),
}

#[derive(Args)]
pub struct RolloutArg {
    /// The rollout's id [default: the newest rollout]
    rollout: Option<String>,
}

fn count(item: &Value, state: &str) -> String {
    item.get("counts").map_or(0, |counts| number(counts, state)).to_string()
}

fn author(item: &Value) -> String {
    item.get("createdBy").map(|author| text(author, "name")).unwrap_or_default()
}

pub const NOUN: Noun = Noun {
    name: "rollout",
    path: "rollouts",
    key: "id",
    columns: &[
        Column { name: "id", wide: false, value: |i, _| text(i, "id") },
        Column { name: "version", wide: false, value: |i, _| text(i, "version") },
        Column { name: "state", wide: false, value: |i, _| text(i, "state") },
        Column { name: "pending", wide: false, value: |i, _| count(i, "pending") },
        Column { name: "updating", wide: false, value: |i, _| count(i, "updating") },
        Column { name: "updated", wide: false, value: |i, _| count(i, "updated") },
        Column { name: "failed", wide: false, value: |i, _| count(i, "failed") },
        Column { name: "skipped", wide: false, value: |i, _| count(i, "skipped") },
        Column { name: "created", wide: false, value: |i, _| time(i, "createdAt") },
        Column { name: "finished", wide: true, value: |i, _| time(i, "finishedAt") },
        Column { name: "author", wide: true, value: |i, _| author(i) },
        Column { name: "step-size", wide: true, value: |i, _| text(i, "stepSize") },
        Column { name: "max-failures", wide: true, value: |i, _| text(i, "maxFailures") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
    ],
};

pub fn decode<T: DeserializeOwned>(response: &Value) -> Result<T, Failure> {
    T::deserialize(response).map_err(|error| {
        Failure::new("answer_broken", format!("cannot read the controller's response: {error}"))
    })
}

impl RolloutArg {
    async fn path(self, client: &mut Client, tenant_path: &str) -> Result<String, Failure> {
        let rollouts = format!("{tenant_path}/rollouts");
        let id = match self.rollout {
            Some(id) => id,
            None => {
                let list: v1::RolloutList = decode(&client.get(&rollouts).await?)?;
                list.items.into_iter().next().map(|newest| newest.id).ok_or_else(|| {
                    Failure::new("rollout_not_found", "this tenant has no rollout")
                        .hint("`cvlanctl node upgrade` starts one")
                })?
            }
        };
        Ok(format!("{rollouts}/{}", segment(&id)?))
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        NOUN.selected_columns(global)?;
        let mut client = Client::open(global)?;
        let tenant_path = client.tenant_path(global).await?;
        match self {
            Self::List => {
                let items = client.list(&format!("{tenant_path}/rollouts"), LIST_MAX).await?;
                NOUN.list(global, items, &Names::default())
            }
            Self::Show(rollout) => {
                let path = rollout.path(&mut client, &tenant_path).await?;
                show(global, &client.get(&path).await?)
            }
            Self::Watch(rollout) => {
                let path = rollout.path(&mut client, &tenant_path).await?;
                watch(&mut client, &path, Progress::default()).await
            }
            Self::Cancel(rollout) => {
                let path = rollout.path(&mut client, &tenant_path).await?;
                let response = client.post(&format!("{path}/cancel"), None).await?;
                print_message("the rollout is cancelled; an installation that has begun continues");
                NOUN.row(global, &response, &Names::default())
            }
        }
    }
}

fn show(global: &Global, response: &Value) -> Result<(), Failure> {
    NOUN.print_details(global, response, &Names::default())?;
    if !matches!(global.output, Format::Table | Format::Wide) || !global.columns.is_empty() {
        return Ok(());
    }
    let rollout: v1::Rollout = decode(response)?;
    let heads = ["NODE", "STATE", "REASON"].map(str::to_owned).to_vec();
    let rows = rollout
        .nodes
        .iter()
        .map(|node| vec![name_of(node).to_owned(), node.state.clone(), explain(node).into_owned()]);
    lines([String::new()])?;
    table((!global.no_headers).then_some(heads), rows)
}

/// Prints the progress of the rollout at `path` until it ends or the user presses Ctrl-C.
pub async fn watch(client: &mut Client, path: &str, progress: Progress) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let hint =
        "`cvlanctl rollout watch` shows its progress, and `cvlanctl rollout cancel` stops it";
    tokio::select! {
        result = poll(client, path, progress) => result.map_err(|failure| {
            if failure.is_uncertain() { failure.hint(format!("the rollout continues; {hint}")) } else { failure }
        }),
        _ = interrupt.recv() => {
            let failure = Failure::new("interrupted", "the rollout continues on the controller");
            Err(Failure { exit: INTERRUPTED, ..failure.hint(hint) })
        }
    }
}

async fn poll(client: &mut Client, path: &str, mut progress: Progress) -> Result<(), Failure> {
    let mut last_response = Instant::now();
    loop {
        match client.get(path).await {
            Ok(response) => {
                let rollout: v1::Rollout = decode(&response)?;
                progress.print(&rollout.version, &rollout.nodes);
                match RolloutState::parse(&rollout.state) {
                    Some(RolloutState::Running) | None => last_response = Instant::now(),
                    Some(RolloutState::Cancelled) => {
                        return Err(Failure::new("rollout_cancelled", "the rollout was cancelled")
                            .hint("`cvlanctl rollout show` lists the state of each machine"));
                    }
                    Some(RolloutState::Completed | RolloutState::Failed) => {
                        return Progress::outcome(&rollout.version, &rollout.nodes);
                    }
                }
            }
            Err(failure) if is_failover(&failure) && last_response.elapsed() < STEP_TIMEOUT => {}
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if the request may succeed once another controller has taken over.
pub fn is_failover(failure: &Failure) -> bool {
    failure.is_uncertain() || failure.retry_after.is_some()
}
