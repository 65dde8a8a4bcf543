//! `--replay` of `policy preview`, `policy delete`, `plan` and `apply`: the recorded conversations that a change affects.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::clock::time_or_age;
use crate::commands::flows::{other_warnings, recorded_since};
use crate::commands::policy::output::{strings, table_rows, warn};
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, lines, print_message, sanitize};
use clap::Args;
use cvlan_core::name::plural;
use cvlan_operations::Operation;
use cvlan_proto::v1::{self, Flow, FlowEnd, FlowReplay, FlowScan};
use serde_json::Value;

const REPLAY_PAGE_MAX: usize = cvlan_operations::query::REPLAY_LIMIT_MAX as usize;
/// The paged fields of a replay. Each has a field with its total, such as `blockedCount`.
const LISTS: [&str; 2] = ["blocked", "unblocked"];

#[derive(Args, Default)]
pub struct ReplayOption {
    /// Show which recorded connections the change would block or allow. Reads the flow logs since this time, such
    /// as 30d or tuesday; `off` skips the check [default: 7d, if you may read flow logs]
    #[arg(long, value_name = "TIME", value_parser = time_or_off)]
    replay: Option<String>,
    /// List all recorded traffic that the change would block or allow, without summarising port scans
    #[arg(long)]
    replay_all: bool,
}

impl ReplayOption {
    /// Requests a preview or a plan, and joins the pages of the replay at the JSON `pointer`.
    /// The controller has the defaults, so a request without the options suits older controllers.
    pub async fn call<O: Operation>(
        &self,
        client: &mut Client,
        operation: impl Fn() -> O,
        body: &Value,
        pointer: &str,
    ) -> Result<Parsed<O::Response>, Failure> {
        let limit = self.replay_all.then(|| REPLAY_PAGE_MAX.to_string());
        let request = || {
            operation()
                .query("replay", self.replay.as_deref())
                .query("replayLimit", limit.as_deref())
        };
        let first = client.call_json(request(), body.clone()).await?;
        if !self.replay_all {
            return Ok(first);
        }

        let mut json = first.json;
        let totals = LISTS
            .iter()
            .filter_map(|list| json.pointer(&format!("{pointer}/{list}Count"))?.as_u64());
        let longest = totals.max().unwrap_or_default() as usize;
        for offset in (REPLAY_PAGE_MAX..longest).step_by(REPLAY_PAGE_MAX) {
            let offset = offset.to_string();
            let next = request().query("replayOffset", offset.as_str());
            append_page(&mut json, client.call_json(next, body.clone()).await?.json, pointer)?;
        }
        Parsed::new(json)
    }

    /// With `--replay-all`, removes the sums of scans, so that a table lists their probes.
    pub fn expand_scans(&self, preview: &mut v1::PolicyPreview) {
        if self.replay_all
            && let Some(replay) = &mut preview.replay
        {
            replay.scans.clear();
        }
    }
}

fn append_page(response: &mut Value, mut page: Value, pointer: &str) -> Result<(), Failure> {
    for list in LISTS {
        let path = format!("{pointer}/{list}");
        let (Some(Value::Array(flows)), Some(Value::Array(more))) =
            (response.pointer_mut(&path), page.pointer_mut(&path))
        else {
            return Err(Failure::new(
                "answer_broken",
                "the controller sent an incomplete list of \
                the recorded connections that this change affects",
            )
            .hint("repeat the command"));
        };
        flows.append(more);
    }
    Ok(())
}

impl ReplayOption {
    /// Prints the replay of a rule's deletion on stderr, because scripts read the new policy from stdout.
    /// Only a replay that the user asked for can fail the command.
    pub async fn print_deletion(
        &self,
        preview: impl Future<Output = Result<v1::PolicyPreview, Failure>>,
    ) -> Result<(), Failure> {
        if self.replay.as_deref() == Some("off") {
            return Ok(());
        }
        let mut preview = match preview.await {
            Err(_) if self.replay.is_none() && !self.replay_all => return Ok(()),
            result => result?,
        };
        self.expand_scans(&mut preview);
        if let Some(replay) = &preview.replay {
            let rows = replay_rows(replay);
            rows.iter().for_each(|row| print_message(&row.sentence()));
            print_omitted(replay, omitted_count(replay, &rows));
            print_summary(replay);
            warn(strings(&preview.warnings));
        }
        Ok(())
    }
}

fn time_or_off(text: &str) -> Result<String, String> {
    if text == "off" { Ok(text.to_owned()) } else { time_or_age(text) }
}

struct ReplayRow {
    /// `blocked` or `allowed`.
    effect: &'static str,
    flow: Flow,
    /// More than 1 for the sum of a scan.
    conversations: usize,
}

impl ReplayRow {
    fn of_scan(effect: &'static str, scan: &FlowScan) -> Self {
        let conversations = scan.conversations as usize;
        let hosts =
            FlowEnd { name: plural(scan.responders as usize, "host"), ..Default::default() };
        let flow = Flow {
            from: scan.from.clone(),
            to: Some(scan.to.clone().unwrap_or(hosts)),
            port: format!("scan ({})", plural(conversations, "probe")),
            connections: scan.connections,
            last_at: scan.last_at,
            ..Default::default()
        };
        Self { effect, flow, conversations }
    }

    fn sentence(&self) -> String {
        let Self { effect, flow, .. } = self;
        let [from, to] = [&flow.from, &flow.to].map(|end| end.as_ref().map(end_name).cell());
        let connections = plural(flow.connections as usize, "connection");
        let (port, last) = (&flow.port, flow.last_at.cell());
        sanitize(&format!(
            "would be {effect}: {from} to {to}, {port}; {connections}, last at {last}"
        ))
    }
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

/// The sum of each scan replaces its probes.
fn replay_rows(replay: &FlowReplay) -> Vec<ReplayRow> {
    let mut rows = Vec::new();
    for (flows, verdict, effect) in
        [(&replay.blocked, "allow", "blocked"), (&replay.unblocked, "deny", "allowed")]
    {
        let listed =
            flows.iter().filter(|flow| replay.scans.is_empty() || flow.probe != Some(true));
        rows.extend(listed.cloned().map(|flow| ReplayRow { effect, flow, conversations: 1 }));
        let scans = replay.scans.iter().filter(|scan| scan.verdict == verdict);
        rows.extend(scans.map(|scan| ReplayRow::of_scan(effect, scan)));
    }
    rows
}

fn omitted_count(replay: &FlowReplay, rows: &[ReplayRow]) -> usize {
    let shown: usize = rows.iter().map(|row| row.conversations).sum();
    (replay.blocked_count as usize + replay.unblocked_count as usize).saturating_sub(shown)
}

/// Prints a second table after a preview. Totals and coverage go to stderr.
pub fn print_replay(global: &Global, replay: &FlowReplay) -> Result<(), Failure> {
    let rows = replay_rows(replay);
    let omitted = omitted_count(replay, &rows);

    // With these options a script expects the rows of one table.
    let is_script =
        global.output == Format::Name || global.no_headers || !global.columns.is_empty();
    if !rows.is_empty() && !is_script {
        lines([String::new()])?;
        REPLAYED.list(global, table_rows(rows))?;
        print_omitted(replay, omitted);
    }
    print_summary(replay);
    Ok(())
}

fn print_omitted(replay: &FlowReplay, omitted: usize) {
    if omitted > 0 {
        print_message(&format!("and {}", plural(omitted, "more conversation")));
    }
    if omitted > 0 || !replay.scans.is_empty() {
        print_message(
            "  hint: --replay-all lists every conversation, in `policy preview`, `policy delete`, `plan` and `apply`",
        );
    }
}

fn print_summary(replay: &FlowReplay) {
    let coverage = replay.coverage.clone().unwrap_or_default();
    let start = recorded_since(&coverage).map(|text| format!("; {text}")).unwrap_or_default();
    print_message(&format!(
        "replayed {} since {}: {} would be blocked, {} newly allowed{start}",
        plural(replay.conversations as usize, "conversation"),
        coverage.since.cell(),
        replay.blocked_count,
        replay.unblocked_count
    ));
    warn(other_warnings(&coverage).to_vec());
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pages_are_joined_and_a_missing_page_is_an_error() {
        let mut all = json!({"replay": {"blocked": [1], "unblocked": [2]}});
        let page = json!({"replay": {"blocked": [3], "unblocked": []}});
        append_page(&mut all, page, "/replay").unwrap();
        assert_eq!(all, json!({"replay": {"blocked": [1, 3], "unblocked": [2]}}));
        assert!(append_page(&mut all, json!({}), "/replay").is_err());
    }
}
