//! `cvlanctl rollout …`

pub mod progress;

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::api::resource::{Resource, resource};
use crate::commands::rollout::progress::{Progress, explain, name_of};
use crate::failure::{Failure, INTERRUPTED};
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, lines, print_message, table};
use clap::{Args, Subcommand};
use cvlan_core::rollout::{RolloutState, STEP_TIMEOUT_MS};
use cvlan_operations::{RolloutCancel, RolloutGet, RolloutList};
use cvlan_proto::v1::Rollout;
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
    /// Stop a rollout, so that no further machine is upgraded; an installation that has begun continues
    Cancel(RolloutArg),
}

#[derive(Args)]
pub struct RolloutArg {
    /// The rollout's id [default: the newest rollout]
    rollout: Option<String>,
}

pub const NOUN: Noun<Rollout> = Noun {
    plural: "rollouts",
    key: |rollout| rollout.id.clone(),
    columns: columns! { |rollout|
        "id": rollout.id,
        "version": rollout.version,
        "state": rollout.state,
        "pending": rollout.counts.unwrap_or_default().pending,
        "updating": rollout.counts.unwrap_or_default().updating,
        "updated": rollout.counts.unwrap_or_default().updated,
        "failed": rollout.counts.unwrap_or_default().failed,
        "skipped": rollout.counts.unwrap_or_default().skipped,
        "created": rollout.created_at,
        "finished" wide: rollout.finished_at,
        "author" wide: rollout.created_by.as_ref().map(|author| &author.name),
        "step-size" wide: rollout.step_size,
        "max-failures" wide: rollout.max_failures,
        "revision" wide: rollout.revision,
    },
};

resource!(Rollout, "rollout", RolloutList, RolloutGet);

impl RolloutArg {
    async fn id(self, client: &mut Client, t: &str) -> Result<String, Failure> {
        if let Some(id) = self.rollout {
            return Ok(id);
        }
        let list = client.fetch(RolloutList { t }).await?;
        list.items.first().map(Rollout::id).ok_or_else(|| {
            Failure::new("rollout_not_found", "this tenant has no rollout")
                .hint("`cvlanctl node upgrade` starts one")
        })
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        NOUN.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;
        match self {
            Self::List => Rollout::print_all(client, global, t).await,
            Self::Show(rollout) => {
                let rollout = &rollout.id(client, t).await?;
                show(global, &client.fetch(RolloutGet { t, rollout }).await?)
            }
            Self::Watch(rollout) => {
                let rollout = &rollout.id(client, t).await?;
                watch(client, t, rollout, Progress::default()).await
            }
            Self::Cancel(rollout) => {
                let rollout = &rollout.id(client, t).await?;
                let response = client.fetch(RolloutCancel { t, rollout }).await?;
                print_message("the rollout is cancelled; an installation that has begun continues");
                NOUN.row(global, &response)
            }
        }
    }
}

fn show(global: &Global, rollout: &Parsed<Rollout>) -> Result<(), Failure> {
    NOUN.print_details(global, rollout)?;
    if !matches!(global.output, Format::Table | Format::Wide) || !global.columns.is_empty() {
        return Ok(());
    }
    let heads = ["NODE", "STATE", "REASON"].map(str::to_owned).to_vec();
    let rows = rollout
        .nodes
        .iter()
        .map(|node| vec![name_of(node).to_owned(), node.state.clone(), explain(node).into_owned()]);
    lines([String::new()])?;
    table((!global.no_headers).then_some(heads), rows)
}

/// Prints the progress of a rollout until it ends or the user presses Ctrl-C.
pub async fn watch(
    client: &mut Client,
    t: &str,
    id: &str,
    progress: Progress,
) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let hint =
        "`cvlanctl rollout watch` shows its progress, and `cvlanctl rollout cancel` stops it";
    tokio::select! {
        result = poll(client, t, id, progress) => result.map_err(|failure| {
            if failure.is_uncertain() { failure.hint(format!("the rollout continues; {hint}")) } else { failure }
        }),
        _ = interrupt.recv() => {
            let failure = Failure::new("interrupted", "the rollout continues on the controller");
            Err(Failure { exit: INTERRUPTED, ..failure.hint(hint) })
        }
    }
}

async fn poll(
    client: &mut Client,
    t: &str,
    id: &str,
    mut progress: Progress,
) -> Result<(), Failure> {
    let mut last_response = Instant::now();
    loop {
        match client.fetch(RolloutGet { t, rollout: id }).await {
            Ok(rollout) => {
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
