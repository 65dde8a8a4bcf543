//! `cvlanctl events`: lists or follows the event log.

pub mod row;
pub mod selection;

use crate::Global;
use crate::api::client::{Client, LIST_MAX, PAGE_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::{Query, WithParameter};
use crate::clock::{moment, now_s, parse_seconds, rfc_3339, time_text};
use crate::commands::event::row::{Row, Rows};
use crate::commands::event::selection::Selection;
use crate::commands::tenant::limit_range;
use crate::failure::Failure;
use crate::output::noun::{Column, Names, Noun, columns, fit_columns};
use crate::output::print::{Format, document, lines, print_message, sanitize};
use clap::Args;
use cvlan_core::moment::Moment;
use cvlan_core::rules::timestamp;
use cvlan_operations::success::EVENT_STREAM;
use cvlan_operations::{AccountGet, EventList, Operation, TenantGet};
use cvlan_proto::Timestamp;
use cvlan_proto::v1::Event;
use reqwest::Response;
use serde_json::json;
use std::time::Duration;

/// Number of events shown by default.
const DEFAULT_LIMIT: usize = 100;
/// Maximum number of log entries searched backwards for the latest events.
const SPAN_MAX: u64 = 100_000;
/// The controller sends a keepalive every 15 s. A connection that is idle for this long is dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum length of a line in the event stream.
const LINE_MAX: usize = 4 << 20;
/// Delay before reconnecting.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);

/// `cvlanctl events`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl events                                 the last 100
  cvlanctl -t acme events --from 1                all events of acme
  cvlanctl events --since 2h                      the last two hours
  cvlanctl events --since \"2026-01-31 09:15:00Z\"  since a given time
  cvlanctl events --since 2d --until 1d           a period of one day
  cvlanctl events --follow                        new events, until Ctrl-C
  cvlanctl events --follow --from 500 -o json     one JSON object per line
Only -t filters by tenant; the context's default tenant does not.

Gaps in SEQ are normal. All tenants share one sequence. The list omits presence events \
(connections, disconnections and faults of nodes), and events outside the tenant that you view. \
`cvlanctl log verify` checks the log for tampering.")]
pub struct Events {
    /// Stream new events as they occur; with --limit, exit after that many
    #[arg(short, long, conflicts_with = "at")]
    follow: bool,
    /// Start at this sequence number
    #[arg(long, value_name = "SEQ", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Start this long ago (30m, 2h, 1d), or at this date and time (UTC unless it includes a time
    /// zone)
    #[arg(long, value_name = "TIME", value_parser = parse_since, conflicts_with = "from")]
    since: Option<String>,
    /// End at this moment: an event number, an age (2h, 3d) or a time in UTC
    #[arg(long, value_name = "MOMENT", value_parser = moment, conflicts_with = "follow")]
    until: Option<String>,
    /// Maximum number of events [default: the last 100; all with --from and --since]
    #[arg(long, value_name = "N", value_parser = limit_range())]
    limit: Option<usize>,
}

/// An event as a table row, built by [`Rows::row`].
pub const NOUN: Noun<Row> = Noun {
    plural: "events",
    key: |row| row.seq.to_string(),
    columns: columns! { |row|
        "seq": row.seq,
        "time": row.time,
        "tenant": row.tenant,
        "actor": row.actor,
        "what": row.what,
        "reason": row.reason,
        "source" wide: row.source,
        "request" wide: row.request,
    },
};

impl Events {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = &mut Client::open(global)?;
        // The response's checkpoint also gives the head of the log.
        client.fetch(AccountGet).await?;
        let head = client
            .context
            .checkpoint
            .rsplit_once('.')
            .and_then(|(_, s)| s.parse().ok())
            .unwrap_or(0u64);
        let head = client.resolve_moment().await?.map_or(head, |moment| moment.seq);
        // Only -t filters by tenant; the default tenant does not.
        let tenant = match &global.tenant {
            Some(t) => Some(client.fetch(TenantGet { t }).await?.message.id),
            None => None,
        };
        let matches_tenant =
            |event: &Event| tenant.as_ref().is_none_or(|id| event.tenant_id == *id);
        if self.follow {
            let start = match self.since {
                Some(since) => first_event_since(client, since).await?,
                None => self.from,
            };
            let (from, limit) = (start.unwrap_or(head + 1), self.limit.unwrap_or(usize::MAX));
            return Follow::new(global, from, limit)?.run(client, matches_tenant).await;
        }
        let has_start = self.since.is_some() || self.from.is_some();
        let limit = self.limit.unwrap_or(if has_start { LIST_MAX } else { DEFAULT_LIMIT });
        let last = match &self.until {
            Some(until) => last_event_at(client, until).await?,
            None => None,
        };
        let events = if has_start {
            let selection =
                Selection { from: self.from, since: self.since, to: last, ..Default::default() };
            fetch_pages(client, selection, limit, is_table(global), matches_tenant).await?.0
        } else {
            let last = last.unwrap_or(head).min(head);
            fetch_latest(client, last, limit, is_table(global), matches_tenant).await?
        };
        show(client, global, events).await
    }
}

/// 2h, 2026-01-31, 2026-01-31 09:15:00Z → RFC 3339.
fn parse_since(text: &str) -> Result<String, String> {
    if let Ok(ago_s) = parse_seconds(text) {
        return Ok(time_text(ago_s));
    }
    let text = text.trim();
    let forms = [text.to_owned(), format!("{text}Z"), format!("{text}T00:00:00Z")];
    let times = forms.into_iter().filter_map(|form| serde_json::from_value(form.into()).ok());
    let time = times.map(|time: Timestamp| rfc_3339(time)).next();
    time.ok_or_else(|| {
        format!(
            "{text:?} is not a valid time; use 2h, 1d12h, 2026-01-31 or \"2026-01-31 09:15:00Z\""
        )
    })
}

/// The number of the last event at a moment; `None` if the caller can see no later event. Older controllers support this too.
pub async fn last_event_at(client: &mut Client, moment: &str) -> Result<Option<u64>, Failure> {
    let time_ms = match moment.parse() {
        Ok(Moment::Event(seq)) => return Ok(Some(seq.0)),
        Ok(Moment::Checkpoint(checkpoint)) => return Ok(Some(checkpoint.seq.0)),
        Ok(Moment::Now) => return Ok(None),
        Ok(Moment::Time(time_ms)) => time_ms,
        Ok(Moment::Age(age_ms)) => (now_s() * 1000).saturating_sub(age_ms),
        Err(error) => return Err(Failure::usage(format!("{moment:?} is not a moment; {error}"))),
    };
    let later = first_event_since(client, rfc_3339(timestamp(time_ms + 1))).await?;
    Ok(later.map(|seq| seq.saturating_sub(1)))
}

async fn first_event_since(client: &mut Client, time: String) -> Result<Option<u64>, Failure> {
    let selection = Selection { since: Some(time), ..Default::default() };
    let (events, _) = fetch_pages(client, selection, 1, false, |_| true).await?;
    Ok(events.first().map(|event| event.seq))
}

/// Fetches the latest events visible to the caller, searching a growing window back from the head.
async fn fetch_latest(
    client: &mut Client,
    head: u64,
    limit: usize,
    display: bool,
    matches_tenant: impl Fn(&Event) -> bool,
) -> Result<Vec<Parsed<Event>>, Failure> {
    let mut span = limit as u64;
    loop {
        let from = head.saturating_sub(span) + 1;
        let selection = Selection { from: Some(from), to: Some(head), ..Default::default() };
        let mut found =
            fetch_pages(client, selection, span as usize, display, &matches_tenant).await?.0;
        if found.len() >= limit || from == 1 || span >= SPAN_MAX {
            return Ok(found.split_off(found.len().saturating_sub(limit)));
        }
        span = (span * 8).min(SPAN_MAX);
    }
}

/// Returns true if the output shows sentences.
pub fn is_table(global: &Global) -> bool {
    matches!(global.output, Format::Table | Format::Wide)
}

/// Events, page by page, and the first that they may be complete from. `display` requests their sentences.
pub async fn fetch_pages(
    client: &mut Client,
    mut selection: Selection,
    limit: usize,
    display: bool,
    matches_tenant: impl Fn(&Event) -> bool,
) -> Result<(Vec<Parsed<Event>>, u64), Failure> {
    let mut events = Vec::new();
    let mut complete_from = 1;
    loop {
        let list = || selection.operation().query("limit", &*PAGE_MAX.to_string());
        let (page, first) = match client.fetch_events(with_display(list(), display)).await {
            Err(failure) if display && lacks_display(&failure) => {
                client.fetch_events(list()).await?
            }
            page => page?,
        };
        complete_from = complete_from.max(first);
        events.extend(page.each(&page.items, "items").into_iter().filter(|e| matches_tenant(e)));

        let next = page.next_seq;
        if next == 0 || events.len() >= limit {
            let more = next > 0 || events.len() > limit;
            events.truncate(limit);
            if more && limit == LIST_MAX {
                let last_seq = events.last().map_or(0, |event| event.seq);
                print_message(&format!(
                    "warning: showing only the first {LIST_MAX} events; continue with `events \
                     --from {}`",
                    last_seq + 1
                ));
            }
            return Ok((events, complete_from));
        }
        selection = selection.starting_at(next);
    }
}

fn with_display<O: Operation>(operation: O, display: bool) -> WithParameter<O> {
    operation.query("display", display.then_some("true"))
}

/// An older controller refuses the parameter `display`.
fn lacks_display(failure: &Failure) -> bool {
    failure.code == "query_invalid"
}

/// Prints events, either raw or as a table.
pub async fn show(
    client: &mut Client,
    global: &Global,
    events: Vec<Parsed<Event>>,
) -> Result<(), Failure> {
    match global.output {
        Format::Json | Format::Yaml => {
            let items: Vec<_> = events.into_iter().map(|event| event.json).collect();
            document(global.output, &json!({ "items": items }))
        }
        Format::Name => lines(events.iter().map(|event| event.seq.to_string())),
        Format::Table | Format::Wide => {
            let (mut maker, mut rows) = (Rows::default(), Vec::with_capacity(events.len()));
            for event in &events {
                rows.push(maker.row(client, event).await?);
            }
            NOUN.list(global, rows)
        }
    }
}

/// State of `events --follow`.
struct Follow<'a> {
    global: &'a Global,
    columns: Vec<&'static Column<Row>>,
    rows: Rows,
    next: u64,
    remaining: usize,
}

impl<'a> Follow<'a> {
    fn new(global: &'a Global, next: u64, remaining: usize) -> Result<Self, Failure> {
        let columns =
            fit_columns(global, NOUN.selected_columns(global)?, |column| width(column.name));
        Ok(Self { global, columns, rows: Rows::default(), next, remaining })
    }

    async fn run(
        mut self,
        client: &mut Client,
        matches_tenant: impl Fn(&Event) -> bool,
    ) -> Result<(), Failure> {
        if is_table(self.global) && !self.global.no_headers {
            let headers: Vec<_> =
                self.columns.iter().map(|c| (c.name, c.name.to_uppercase())).collect();
            lines([padded(&headers)])?;
        }
        let mut stream = Some(self.connect(client).await?);
        while self.remaining > 0 {
            match stream.take() {
                Some(live) => self.read(client, live, &matches_tenant).await?,
                None => tokio::time::sleep(RECONNECT_DELAY).await,
            }
            if self.remaining == 0 {
                break;
            }
            // The stream ended: the session expired, the controller stopped, or the network failed.
            // Resume at the next event, so that none is missed.
            stream = match self.connect(client).await {
                Ok(live) => Some(live),
                Err(failure)
                    if matches!(failure.code.as_str(), "unreachable" | "timeout")
                        || failure.retry_after.is_some() =>
                {
                    print_message(&format!("cvlanctl: {failure}; retrying"));
                    None
                }
                Err(failure) => return Err(failure),
            };
        }
        Ok(())
    }

    async fn connect(&self, client: &mut Client) -> Result<Response, Failure> {
        let events = || EventList.query("follow", "true").query("from", &*self.next.to_string());
        let display = is_table(self.global);
        match client.stream(with_display(events(), display), EVENT_STREAM).await {
            Err(failure) if display && lacks_display(&failure) => {
                client.stream(events(), EVENT_STREAM).await
            }
            stream => stream,
        }
    }

    /// Prints events until the stream ends.
    async fn read(
        &mut self,
        client: &mut Client,
        mut live: Response,
        matches_tenant: impl Fn(&Event) -> bool,
    ) -> Result<(), Failure> {
        let mut lines = SseParser::default();
        while let Ok(Ok(Some(chunk))) = tokio::time::timeout(IDLE_TIMEOUT, live.chunk()).await {
            for data in lines.events(&chunk)? {
                let Ok(json) = serde_json::from_str(&data) else { continue };
                let event = Parsed::<Event>::new(json)?;
                self.next = event.seq + 1;
                if matches_tenant(&event) {
                    self.show(client, &event).await?;
                    self.remaining -= 1;
                }
                if self.remaining == 0 {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn show(&mut self, client: &mut Client, event: &Parsed<Event>) -> Result<(), Failure> {
        match self.global.output {
            Format::Json => lines([event.json.to_string()]),
            Format::Yaml => {
                lines(["---".to_owned()])?;
                document(Format::Yaml, &event.json)
            }
            Format::Name => lines([event.seq.to_string()]),
            Format::Table | Format::Wide => {
                let line = self.rows.row(client, event).await?;
                let cells =
                    self.columns.iter().map(|c| (c.name, (c.value)(&line, &Names::default())));
                lines([padded(&cells.collect::<Vec<_>>())])
            }
        }
    }
}

/// The width of a column whose cells are not known yet.
fn width(column: &str) -> usize {
    match column {
        "seq" => 7,
        "time" => 20,
        "tenant" | "actor" => 14,
        "what" => 64,
        _ => 24,
    }
}

fn padded(cells: &[(&str, String)]) -> String {
    let mut line = String::new();
    for (name, cell) in cells {
        let width = width(name);
        line.push_str(&format!("{:<width$}  ", sanitize(cell)));
    }
    line.trim_end().to_owned()
}

/// Parses the subset of server-sent events (WHATWG HTML §9.2) that the controller sends:
/// `event: event` with one data line.
#[derive(Default)]
struct SseParser {
    rest: Vec<u8>,
    kind: String,
    data: String,
}

impl SseParser {
    /// Returns the data of the log events that this chunk completes.
    fn events(&mut self, chunk: &[u8]) -> Result<Vec<String>, Failure> {
        let mut complete = Vec::new();
        self.rest.extend_from_slice(chunk);
        while let Some(end) = self.rest.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = self.rest.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            let line = line.trim_end_matches(['\r', '\n']);
            match line
                .split_once(':')
                .map(|(name, value)| (name, value.strip_prefix(' ').unwrap_or(value)))
            {
                Some(("event", kind)) => kind.clone_into(&mut self.kind),
                Some(("data", data)) => data.clone_into(&mut self.data),
                // Comments are keepalives. The id is ignored, because the data includes the
                // sequence number.
                Some(_) => {}
                None => {
                    let (kind, data) =
                        (std::mem::take(&mut self.kind), std::mem::take(&mut self.data));
                    if line.is_empty() && kind == "event" {
                        complete.push(data);
                    }
                }
            }
        }
        match self.rest.len() > LINE_MAX {
            true => Err(Failure::new(
                "answer_too_large",
                format!("a line of the event stream exceeds {LINE_MAX} bytes"),
            )),
            false => Ok(complete),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_timestamp_is_accepted() {
        for (text, wanted) in [
            ("2026-01-31 09:15:00Z", Some("2026-01-31T09:15:00Z")),
            ("2026-01-31T09:15:00.5Z", Some("2026-01-31T09:15:00.500Z")),
            ("2026-01-31 09:15:00+01:00", Some("2026-01-31T08:15:00Z")),
            (" 2026-01-31 09:15 ", Some("2026-01-31T09:15:00Z")),
            ("2026-01-31", Some("2026-01-31T00:00:00Z")),
            ("31.01.2026", None),
            ("yesterday", None),
            ("", None),
        ] {
            assert_eq!(parse_since(text).ok().as_deref(), wanted, "{text}");
        }
        assert!(parse_since("2h").unwrap().ends_with('Z'));
    }

    #[test]
    fn stream_is_parsed_across_any_chunk_boundary() {
        let stream = ":\n\nid: 7\nevent: event\ndata: {\"seq\":\"7\"}\n\nevent: presence\ndata: {\"nodeId\":\"n\"}\n\n:\n\n\
                      id: 8\nevent: event\ndata: {\"reason\":\"ü: x\"}\n\n";
        for size in 1..stream.len() {
            let mut lines = SseParser::default();
            let read: Vec<_> =
                stream.as_bytes().chunks(size).flat_map(|p| lines.events(p).unwrap()).collect();
            assert_eq!(read, ["{\"seq\":\"7\"}", "{\"reason\":\"ü: x\"}"], "pieces of {size}");
        }
        assert_eq!(
            SseParser::default().events(&vec![b'x'; LINE_MAX + 1]).unwrap_err().code,
            "answer_too_large"
        );
    }

    #[test]
    fn later_page_replaces_the_start_parameter() {
        let later = |first: Selection| {
            crate::api::path::path_of(&first.starting_at(7).operation()).unwrap()
        };
        let range = Selection { from: Some(1), to: Some(9), ..Default::default() };
        assert_eq!(later(range.clone()), "/log/events?from=7&to=9");
        let since = Some("2026-01-31T09:15:00Z".into());
        assert_eq!(later(Selection { from: None, since, ..range }), "/log/events?from=7&to=9");
        let node =
            Selection { noun: Some("node".into()), id: Some("x".into()), ..Default::default() };
        assert_eq!(later(node), "/log/events?from=7&noun=node&id=x");
    }
}
