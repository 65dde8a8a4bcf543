//! `cvlanctl log …`: inspects and verifies the event log.

pub mod file;
pub mod proof;

use crate::Global;
use crate::api::client::Client;
use crate::clock::duration;
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, print_details, print_message};
use crate::output::prompt::confirm;
use clap::Subcommand;
use cvlan_core::log::stats;
use cvlan_operations::{
    CheckpointCreate, CheckpointList, ClusterGet, LogStatsGet, LogTimeRepair, LogVerify,
};
use cvlan_proto::v1::{CheckpointRecord, LogVerification};
use indicatif::ProgressBar;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[derive(Subcommand)]
pub enum Verb {
    /// Create a checkpoint: a digest of the state at one event, computed by every controller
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
    /// List the public keys with which controllers sign the log; -o name prints the voters' keys as a file for
    /// --keys
    Keys,
    /// Print a note: the log's length and root hash, signed by the voters. Save it, so that `log verify --held` can
    /// detect a truncated or rewritten log later
    Note {
        /// Cover only this many events, counted from the start of the log [default: all]
        size: Option<u64>,
    },
    /// Prove that an event is in the signed log: fetch its inclusion proof, and verify it
    Proof(proof::Prove),
}

const CHECKPOINT: Noun<CheckpointRecord> = Noun {
    plural: "checkpoints",
    key: |it| it.seq.to_string(),
    columns: columns! { |it|
        "seq": it.seq,
        "digest": it.digest,
        "root" wide: it.root,
    },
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
                CHECKPOINT.row(global, &Client::open(global)?.fetch(CheckpointCreate).await?)
            }
            Self::Checkpoints => {
                let list = Client::open(global)?.fetch(CheckpointList).await?;
                CHECKPOINT.list(global, list.each(&list.items, "items"))
            }
        }
    }
}

async fn repair_time(mut client: Client, yes: bool) -> Result<(), Failure> {
    let ahead = client.fetch(ClusterGet).await?.log_ahead_seconds;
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
    client.fetch(LogTimeRepair).await?;
    print_message(
        "the log's time has been reset to the clock; tokens created while it was ahead stay \
         valid longer than intended, so check `cvlanctl token list`",
    );
    Ok(())
}

async fn stats(global: &Global) -> Result<(), Failure> {
    let stats = Client::open(global)?.fetch(LogStatsGet).await?;
    if matches!(global.output, Format::Json | Format::Yaml) {
        return document(global.output, &stats.json);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64);
    let mut facts = vec![("member", stats.member_id.to_string())];
    facts.extend(stats::stat_rows(&stats, now));
    print_details(&facts)
}

async fn verify(mut client: Client, global: &Global, trust: &proof::Trust) -> Result<(), Failure> {
    // Drawn only if stderr is a terminal.
    let spinner = ProgressBar::new_spinner().with_message("replaying the log");
    spinner.enable_steady_tick(Duration::from_millis(100));
    let response = client.fetch(LogVerify).await;
    spinner.finish_and_clear();
    let report = response?;
    let ok = report.ok;
    // Proofs are meaningless if the replay failed.
    let proven = match ok {
        true => proof::verify_live_log(&mut client, trust, report.events, &report.root).await?,
        false => Vec::new(),
    };
    let result = if ok { "ok: replaying all events reproduces the live state" } else { "DIFFERS" };
    // Number of events replayed.
    let events = (report.events + 1).saturating_sub(report.from_seq.max(1));
    let mut facts = vec![
        ("result", result.to_owned()),
        ("events", format!("{events} in {} entries", report.entries)),
        ("replayed", replayed(&report)),
        ("digest", report.digest.clone()),
        ("root", report.root.clone()),
        ("checkpoint", checkpoint(&report)),
        ("took", format!("{} ms", report.millis)),
    ];
    facts.extend(proven);
    let printed = match global.output {
        Format::Json | Format::Yaml => document(global.output, &report.json),
        Format::Table | Format::Wide | Format::Name => print_details(&facts),
    };
    match ok {
        true => printed,
        false => Err(Failure::new("log_differs", &report.problem).hint(
            "do not modify this cluster member's data directory; another member or a backup has \
             the correct log",
        )),
    }
}

fn replayed(report: &LogVerification) -> String {
    match report.from_seq {
        0 | 1 => "from the first event".to_owned(),
        from => format!("from event {from}; earlier events are kept only as a snapshot"),
    }
}

fn checkpoint(report: &LogVerification) -> String {
    match report.checkpoint_seq {
        0 => "none yet; `cvlanctl log checkpoint` creates one".to_owned(),
        seq => format!("{} at event {seq}, matches the replay", report.checkpoint_digest),
    }
}
