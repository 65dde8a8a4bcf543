//! `--replay` of `policy preview`, `plan` and `apply`: the recorded conversations that a change affects.

use crate::Global;
use crate::clock::time_or_age;
use crate::commands::policy::output::{table_rows, warn};
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, lines, print_message};
use clap::Args;
use cvlan_core::name::plural;
use cvlan_proto::v1::{Flow, FlowEnd, FlowReplay};

#[derive(Args)]
pub struct ReplayOption {
    /// Replay the flow logs since this time against the change: 30d, tuesday, or off [default: 7d, if you may read them]
    #[arg(long, value_name = "TIME", value_parser = time_or_off)]
    replay: Option<String>,
}

impl ReplayOption {
    /// The controller has the default, so a request without the option suits older controllers.
    pub fn parameter(&self) -> Option<&str> {
        self.replay.as_deref()
    }
}

fn time_or_off(text: &str) -> Result<String, String> {
    if text == "off" { Ok(text.to_owned()) } else { time_or_age(text) }
}

struct ReplayRow {
    /// `blocked` or `allowed`.
    effect: &'static str,
    flow: Flow,
}

const REPLAYED: Noun<ReplayRow> = Noun {
    plural: "conversations",
    key: |row| row.effect.to_owned(),
    columns: columns! { |row|
        "replay": row.effect,
        "from": row.flow.from.as_ref().map(end_name),
        "owner": row.flow.from.as_ref().map(|end| &end.owner),
        "to": row.flow.to.as_ref().map(end_name),
        "port": row.flow.port,
        "connections": row.flow.connections,
        "last": row.flow.last_at,
        "rule" wide: row.flow.rule,
    },
};

fn end_name(end: &FlowEnd) -> String {
    if end.deleted { format!("{} (deleted)", end.name) } else { end.name.clone() }
}

/// Prints a second table after a preview. Totals and coverage go to stderr.
pub fn print_replay(global: &Global, replay: &FlowReplay) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (flows, effect) in [(&replay.blocked, "blocked"), (&replay.unblocked, "allowed")] {
        rows.extend(flows.iter().cloned().map(|flow| ReplayRow { effect, flow }));
    }
    let FlowReplay { blocked_count, unblocked_count, .. } = *replay;
    let omitted = (blocked_count as usize + unblocked_count as usize).saturating_sub(rows.len());

    // With these options a script expects the rows of one table.
    let is_script =
        global.output == Format::Name || global.no_headers || !global.columns.is_empty();
    if !rows.is_empty() && !is_script {
        lines([String::new()])?;
        REPLAYED.list(global, table_rows(rows))?;
        if omitted > 0 {
            print_message(&format!("and {}", plural(omitted, "older conversation")));
        }
    }

    let coverage = replay.coverage.clone().unwrap_or_default();
    print_message(&format!(
        "replayed {} since {}: {blocked_count} would be blocked, {unblocked_count} newly allowed",
        plural(replay.conversations as usize, "conversation"),
        coverage.since.cell()
    ));
    warn(coverage.warnings);
    Ok(())
}
