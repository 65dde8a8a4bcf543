//! `cvlanctl log …`: inspects and verifies the event log.

pub mod file;
pub mod proof;

use crate::Global;
use crate::api::client::Client;
use crate::failure::Failure;
use crate::output::print::{
    Column, Format, Names, Noun, document, number, print_details, print_message, text,
};
use crate::output::prompt::confirm;

use crate::commands::status::duration;
use clap::Subcommand;
use cvlan_core::log::stats;
use cvlan_proto::v1::LogStats;
use indicatif::ProgressBar;
use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[derive(Subcommand)]
pub enum Verb {
    /// Create a checkpoint: a digest of the state at one event, computed by every replica
    Checkpoint,
    /// List the latest checkpoints, newest first
    Checkpoints,
    /// Show the log statistics of the responding cluster member: events, bytes, snapshots, last
    /// backup, sinks
    Stats,
    /// Verify the events, checkpoints and signatures of the log or an export; exit status 1 on a
    /// mismatch
    Verify(proof::Verify),
    /// Reset the log's time to the system clock, after events were written while the clock was
    /// ahead
    #[command(after_help = "\
Event timestamps never decrease. If events were written while a clock was ahead, the log stays \
ahead until the clock catches up, and `cvlanctl status` reports it. Check that the clock is now \
correct, then repair the log:
  timedatectl
  cvlanctl log repair-time
Existing events keep their timestamps, and tokens keep their expiry times. Use `cvlanctl token \
list` to find tokens from that period that expire too late.")]
    RepairTime {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Export the log to a self-verifying file
    Export(proof::Export),
    /// List the keys that cluster members sign tree heads with; -o name prints only the voters'
    /// keys, in the format of --keys
    Keys,
    /// Print a signed tree head; save it to detect a truncated or rewritten log later
    Note {
        /// Tree size, in events [default: all]
        size: Option<u64>,
    },
    /// Fetch and verify an inclusion proof for an event
    Proof(proof::Prove),
}

const CHECKPOINT: Noun = Noun {
    name: "checkpoint",
    path: "checkpoints",
    key: "seq",
    columns: &[
        Column { name: "seq", wide: false, value: |i, _| text(i, "seq") },
        Column { name: "digest", wide: false, value: |i, _| text(i, "digest") },
        Column { name: "root", wide: true, value: |i, _| text(i, "root") },
    ],
};

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            Self::Verify(args) => match args.run(global)? {
                Some(trust) => {
                    verify(Client::open(global)?.without_timeout(), global, &trust).await
                }
                None => Ok(()),
            },
            Self::Stats => stats(global).await,
            Self::RepairTime { yes } => repair_time(Client::open(global)?, yes).await,
            Self::Export(args) => args.run(global).await,
            Self::Keys => proof::keys(global).await,
            Self::Note { size } => proof::note(global, size).await,
            Self::Proof(args) => args.run(global).await,
            Self::Checkpoint => {
                let mut client = Client::open(global)?;
                let checkpoint = client.post("/log/checkpoint", None).await?;
                CHECKPOINT.row(global, &checkpoint, &Names::default())
            }
            Self::Checkpoints => {
                let mut client = Client::open(global)?;
                let items =
                    match client.get("/log/checkpoints").await?.get_mut("items").map(Value::take) {
                        Some(Value::Array(items)) => items,
                        Some(_) | None => Vec::new(),
                    };
                CHECKPOINT.list(global, items, &Names::default())
            }
        }
    }
}

async fn repair_time(mut client: Client, yes: bool) -> Result<(), Failure> {
    let ahead = number(&client.get("/cluster").await?, "logAheadSeconds");
    if ahead == 0 {
        print_message("the log's time is not ahead of the clock; nothing to repair");
        return Ok(());
    }
    print_message(&format!(
        "The log's time is {} ahead of the controller's clock. Existing events keep their \
         timestamps. New events will use the clock,\nwhich must be correct: check it with \
         `timedatectl` on the controller.",
        duration(ahead)
    ));
    confirm("reset the log's time to the clock", yes)?;
    client.post("/log/repair-time", None).await?;
    print_message(
        "the log's time has been reset to the clock; check `cvlanctl token list` for tokens that \
         expire too late",
    );
    Ok(())
}

async fn stats(global: &Global) -> Result<(), Failure> {
    let response = Client::open(global)?.get("/log/stats").await?;
    if matches!(global.output, Format::Json | Format::Yaml) {
        return document(global.output, &response);
    }
    let stats: LogStats = serde_json::from_value(response).map_err(|e| {
        Failure::new("answer_unknown", format!("cannot parse the controller's response: {e}"))
    })?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64);
    let mut facts = vec![("member", stats.member_id.to_string())];
    facts.extend(stats::stat_rows(&stats, now));
    print_details(&facts)
}

async fn verify(mut client: Client, global: &Global, trust: &proof::Trust) -> Result<(), Failure> {
    // Drawn only if stderr is a terminal.
    let spinner = ProgressBar::new_spinner().with_message("replaying the log");
    spinner.enable_steady_tick(Duration::from_millis(100));
    let response = client.post("/log/verify", None).await;
    spinner.finish_and_clear();
    let report = response?;
    let (ok, problem) =
        (report.get("ok").and_then(Value::as_bool).unwrap_or_default(), text(&report, "problem"));
    // Proofs are meaningless if the replay failed.
    let proven = match ok {
        true => {
            proof::verify_live_log(
                &mut client,
                trust,
                number(&report, "events"),
                &text(&report, "root"),
            )
            .await?
        }
        false => Vec::new(),
    };
    let result = if ok { "ok: replaying all events reproduces the live state" } else { "DIFFERS" };
    // Number of events replayed.
    let events = (number(&report, "events") + 1).saturating_sub(number(&report, "fromSeq").max(1));
    let mut facts = vec![
        ("result", result.to_owned()),
        ("events", format!("{events} in {} entries", number(&report, "entries"))),
        ("replayed", replayed(&report)),
        ("digest", text(&report, "digest")),
        ("root", text(&report, "root")),
        ("checkpoint", checkpoint(&report)),
        ("took", format!("{} ms", number(&report, "millis"))),
    ];
    facts.extend(proven);
    let printed = match global.output {
        Format::Json | Format::Yaml => document(global.output, &report),
        Format::Table | Format::Wide | Format::Name => print_details(&facts),
    };
    match ok {
        true => printed,
        false => Err(Failure::new("log_differs", problem).hint(
            "do not modify this cluster member's data directory; another member or a backup has \
             the correct log",
        )),
    }
}

fn replayed(report: &Value) -> String {
    match number(report, "fromSeq") {
        0 | 1 => "from the first event".to_owned(),
        from => format!("from event {from}; earlier events are kept only as a snapshot"),
    }
}

fn checkpoint(report: &Value) -> String {
    match number(report, "checkpointSeq") {
        0 => "none yet; `cvlanctl log checkpoint` creates one".to_owned(),
        seq => format!("{} at event {seq}, matches the replay", text(report, "checkpointDigest")),
    }
}
