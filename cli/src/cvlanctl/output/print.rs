//! Output formatting: data goes to stdout, messages to stderr. Each noun has one column list for
//! `table` and `wide`. JSON and YAML are the controller's response (proto3 JSON); `name` prints
//! identifiers for scripts.

use crate::Global;
use crate::failure::Failure;
pub use crate::global::Format;
use comfy_table::{ContentArrangement, Table, presets};
use cvlan_core::kind::KeyKind;
use cvlan_core::name::{hidden_characters, sanitize_text};
use cvlan_core::released_text::COLUMNS_FOLLOW;
use rustix::termios::tcgetwinsize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::{IsTerminal, Write};

/// Columns that are omitted if the terminal is too narrow, least important first.
const DROP_ORDER: [&str; 19] = [
    "reason",
    "note",
    "created",
    "source",
    "masquerade",
    "ipv6",
    "version",
    "skew",
    "tags",
    "description",
    "maker",
    "since",
    "active",
    "gateways",
    "behind",
    "uses",
    "used",
    "tenant",
    "session",
];
/// Number of spaces between two columns.
const COLUMN_GAP: usize = 2;
/// Minimum number of characters of the last column that must fit. The terminal wraps the rest.
const LAST_COLUMN_WIDTH_MIN: usize = 24;

/// Maps resource ids to names.
#[derive(Debug, Default)]
pub struct Names(HashMap<String, String>);

impl Names {
    /// Collects the names of listed resources.
    pub fn from_items(items: &[Value]) -> Self {
        Self(items.iter().map(|i| (text(i, "id"), text(i, "name"))).collect())
    }

    /// A map with a single name.
    pub fn single(id: String, name: String) -> Self {
        Self(HashMap::from([(id, name)]))
    }

    /// Returns the name, if it is known and not empty.
    pub fn get(&self, id: &str) -> Option<&str> {
        self.0.get(id).map(String::as_str).filter(|name| !name.is_empty())
    }

    /// Returns the name, or the id if the name is unknown.
    pub fn name(&self, id: &str) -> String {
        self.get(id).unwrap_or(id).to_owned()
    }
}

/// One column of a noun.
pub struct Column {
    /// Lower case; selected with `--columns`.
    pub name: &'static str,
    /// Shown only with `-o wide`.
    pub wide: bool,
    /// Computes the cell.
    pub value: fn(&Value, &Names) -> String,
}

/// A resource type and its table layout.
pub struct Noun {
    /// Singular: node.
    pub name: &'static str,
    /// Plural, as in the API's paths: nodes.
    pub path: &'static str,
    /// The field that holds the name. Tokens have no name and use their id.
    pub key: &'static str,
    /// In display order.
    pub columns: &'static [Column],
}

impl Noun {
    /// The name used in messages: node, CVLAN, API key.
    pub fn title(&self) -> &'static str {
        KeyKind::parse(&self.code()).map_or(self.name, KeyKind::title)
    }

    /// The plural used in messages: nodes, API keys.
    pub fn plural(&self) -> &'static str {
        match self.path {
            "pending-changes" => "pending changes",
            _ if self.name == "api-key" => "API keys",
            path => path,
        }
    }

    /// The form used in error codes and log filters: node, api_key.
    pub fn code(&self) -> String {
        self.name.replace('-', "_")
    }

    pub fn name_of(&self, item: &Value) -> String {
        text(item, self.key)
    }

    /// Returns the columns that the command selects.
    pub fn selected_columns(&self, global: &Global) -> Result<Vec<&'static Column>, Failure> {
        if global.columns.is_empty() {
            let wide = global.output == Format::Wide;
            return Ok(self.columns.iter().filter(|c| wide || !c.wide).collect());
        }
        let find = |wanted: &String| {
            self.columns.iter().find(|c| c.name.eq_ignore_ascii_case(wanted.trim())).ok_or_else(
                || {
                    let available =
                        self.columns.iter().map(|c| c.name).collect::<Vec<_>>().join(", ");
                    Failure::usage(format!(
                        "unknown column {wanted:?}; {COLUMNS_FOLLOW} {available}"
                    ))
                },
            )
        };
        global.columns.iter().map(find).collect()
    }

    /// Prints a list of resources.
    pub fn list(&self, global: &Global, items: Vec<Value>, names: &Names) -> Result<(), Failure> {
        let columns = self.selected_columns(global)?;
        match global.output {
            Format::Table | Format::Wide => self.rows(global, &columns, &items, names),
            Format::Json | Format::Yaml => document(global.output, &json!({ "items": items })),
            Format::Name => lines(items.iter().map(|i| self.name_of(i))),
        }
    }

    /// Prints one resource as a table row.
    pub fn row(&self, global: &Global, item: &Value, names: &Names) -> Result<(), Failure> {
        let columns = self.selected_columns(global)?;
        match global.output {
            Format::Table | Format::Wide => {
                self.rows(global, &columns, std::slice::from_ref(item), names)
            }
            Format::Json | Format::Yaml => document(global.output, item),
            Format::Name => lines([self.name_of(item)]),
        }
    }

    /// Prints all fields of one resource, one per line.
    pub fn print_details(
        &self,
        global: &Global,
        item: &Value,
        names: &Names,
    ) -> Result<(), Failure> {
        if global.output != Format::Table || !global.columns.is_empty() {
            return self.row(global, item, names);
        }
        let fields: Vec<_> =
            self.columns.iter().map(|c| (c.name, (c.value)(item, names))).collect();
        print_details(&fields)
    }

    fn rows(
        &self,
        global: &Global,
        columns: &[&'static Column],
        items: &[Value],
        names: &Names,
    ) -> Result<(), Failure> {
        if items.is_empty() {
            print_message(&format!("no {}", self.plural()));
            return Ok(());
        }
        let width = |column: &Column| {
            let cells = items.iter().map(|item| (column.value)(item, names).chars().count());
            cells.max().unwrap_or_default().max(column.name.len())
        };
        let columns = fit_columns(global, columns.to_vec(), width);
        let headers = columns.iter().map(|c| c.name.to_uppercase()).collect();
        let rows = items.iter().map(|i| columns.iter().map(|c| (c.value)(i, names)).collect());
        table((!global.no_headers).then_some(headers), rows)
    }
}

/// Omits the least important columns if the terminal is too narrow, unless the command selects
/// columns.
pub fn fit_columns(
    global: &Global,
    mut columns: Vec<&'static Column>,
    width: impl Fn(&Column) -> usize,
) -> Vec<&'static Column> {
    let may_omit = global.output == Format::Table && global.columns.is_empty();
    let terminal = tcgetwinsize(std::io::stdout()).map_or(0, |size| usize::from(size.ws_col));
    if may_omit && terminal > 0 {
        let omitted =
            left_out(columns.iter().map(|column| (column.name, width(column))).collect(), terminal);
        columns.retain(|column| !omitted.contains(&column.name));
        if !omitted.is_empty() {
            print_message(&format!(
                "The terminal is too narrow for all columns. Omitted: {}. Use `-o wide` to show \
                 them.",
                omitted.join(", ")
            ));
        }
    }
    columns
}

/// Given column names and widths, returns the columns to omit so that the rest fit.
fn left_out(mut columns: Vec<(&'static str, usize)>, terminal: usize) -> Vec<&'static str> {
    let mut left_out = Vec::new();
    for candidate in DROP_ORDER {
        let (last, others) = columns.split_last().map_or((0, &[][..]), |((_, last), o)| (*last, o));
        let width = others.iter().map(|(_, width)| width + COLUMN_GAP).sum::<usize>()
            + last.min(LAST_COLUMN_WIDTH_MIN);
        if width <= terminal {
            break;
        }
        if columns.len() > 1 && columns.iter().any(|(name, _)| *name == candidate) {
            columns.retain(|(name, _)| *name != candidate);
            left_out.push(candidate);
        }
    }
    left_out
}

/// Returns a short label for a fault: tunnel down, offline. Empty if there is no fault.
pub fn fault_label(fault: &Value) -> String {
    let code = text(fault, "code");
    let short = ["node_", "vrouter_"].iter().find_map(|prefix| code.strip_prefix(prefix));
    short.unwrap_or(&code).replace('_', " ")
}

/// Appends the fault to a state: online, tunnel down.
pub fn with_fault(state: &str, fault: &Value) -> String {
    let words = fault_label(fault);
    if words.is_empty() || words == state { state.to_owned() } else { format!("{state}, {words}") }
}

/// Prints aligned columns, one line per row.
pub fn table(
    headers: Option<Vec<String>>,
    rows: impl Iterator<Item = Vec<String>>,
) -> Result<(), Failure> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    if let Some(headers) = headers {
        table.set_header(headers);
    }
    for row in rows {
        // An empty cell in the middle of a row is printed as "-", so that scripts can count
        // columns.
        let last = row.len().saturating_sub(1);
        let cells = row.iter().enumerate();
        table.add_row(cells.map(|(i, cell)| {
            if cell.is_empty() && i < last { "-".to_owned() } else { sanitize(cell) }
        }));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    lines(table.lines().map(|line| line.trim_end().to_owned()))
}

/// Prints `name   value` pairs, one per line. Empty values are omitted.
pub fn print_details(fields: &[(&str, String)]) -> Result<(), Failure> {
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let known = fields.iter().filter(|(_, value)| !value.is_empty());
    lines(known.map(|(name, value)| format!("{name:<width$}  {}", sanitize(value))))
}

/// Escapes invisible characters in JSON. The data is unchanged, and a terminal cannot reorder the
/// text.
fn escape_invisible_json(json: &str) -> String {
    let mut hidden = hidden_characters(json).filter(|(_, c)| *c != '\n').peekable();
    let mut shown = String::with_capacity(json.len());
    for (at, c) in json.char_indices() {
        if hidden.next_if(|(hidden, _)| *hidden == at).is_none() {
            shown.push(c);
            continue;
        }
        for unit in c.encode_utf16(&mut [0; 2]) {
            shown.push_str(&format!("\\u{unit:04x}"));
        }
    }
    shown
}

/// Prints a value as JSON or YAML.
pub fn document(format: Format, value: &Value) -> Result<(), Failure> {
    let text = match format {
        Format::Yaml => {
            serde_saphyr::to_string(value).map_err(|e| Failure::new("yaml", e.to_string()))?
        }
        Format::Table | Format::Wide | Format::Json | Format::Name => {
            let json = serde_json::to_string_pretty(value);
            escape_invisible_json(&json.map_err(|e| Failure::new("json", e.to_string()))?)
        }
    };
    lines([text.trim_end().to_owned()])
}

/// Prints lines of data to stdout.
pub fn lines(lines: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let is_terminal = out.is_terminal();
    for line in lines {
        writeln!(out, "{}", if is_terminal { sanitize_lines(&line) } else { line })?;
    }
    Ok(out.flush()?)
}

/// Returns true during shell completion, when nothing else may be printed.
fn is_completing() -> bool {
    std::env::var_os("COMPLETE").is_some_and(|shell| !shell.is_empty() && shell != "0")
}

/// Prints a status message, warning or hint to stderr.
pub fn print_message(text: &str) {
    // If stderr is closed, there is nowhere to report that.
    if !is_completing() {
        let _ = writeln!(std::io::stderr(), "{}", sanitize_lines(text));
    }
}

/// Prints character graphics to stderr, with fixed colours on a terminal.
pub fn print_graphic(text: &str) {
    let mut err = std::io::stderr().lock();
    let (begin, end) = if err.is_terminal() { ("\u{1b}[40;97m", "\u{1b}[0m") } else { ("", "") };
    for line in text.lines() {
        let _ = writeln!(err, "{begin}{line}{end}");
    }
}

/// Returns true if the user can be prompted.
pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Sanitises untrusted text for a terminal: one line, with no control, invisible or reordering
/// characters.
pub fn sanitize(text: &str) -> String {
    sanitize_text(text)
}

fn sanitize_lines(text: &str) -> String {
    let lines = text.split('\n').map(|line| sanitize(&line.replace('\t', "    ")));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns a field as text; empty if it is absent.
pub fn text(item: &Value, name: &str) -> String {
    match item.get(name) {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(s)) => s.clone(),
        Some(Value::Array(all)) => all
            .iter()
            .map(|v| v.as_str().map_or_else(|| v.to_string(), str::to_owned))
            .collect::<Vec<_>>()
            .join(","),
        Some(other @ (Value::Bool(_) | Value::Number(_) | Value::Object(_))) => other.to_string(),
    }
}

/// Returns a numeric field, or 0 if it is absent. proto3 JSON encodes 64-bit numbers as strings.
pub fn number(item: &Value, name: &str) -> u64 {
    match item.get(name) {
        Some(Value::String(s)) => s.parse().unwrap_or_default(),
        Some(v) => v.as_u64().unwrap_or_default(),
        None => 0,
    }
}

/// Formats an RFC 3339 UTC field to the second: 2026-01-31 09:15:00Z.
pub fn time(item: &Value, name: &str) -> String {
    let text = text(item, name);
    let utc = text.ends_with('Z') || text.ends_with("+00:00");
    match (text.get(..10), text.get(11..19)) {
        (Some(day), Some(clock)) if utc => format!("{day} {clock}Z"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_as_text() {
        let item = json!({"s": "x", "list": ["a", "b"], "n": "12", "m": 3, "t": "2026-01-31T09:15:00.123Z", "b": true, "u": "2026-01-31T09:15:00+00:00", "v": "2026-01-31T09:15:00+01:00"});
        for (name, wanted) in
            [("s", "x"), ("list", "a,b"), ("n", "12"), ("m", "3"), ("b", "true"), ("absent", "")]
        {
            assert_eq!(text(&item, name), wanted, "{name}");
        }
        assert_eq!((number(&item, "n"), number(&item, "m"), number(&item, "absent")), (12, 3, 0));
        for (name, wanted) in [
            ("t", "2026-01-31 09:15:00Z"),
            ("u", "2026-01-31 09:15:00Z"),
            ("v", "2026-01-31T09:15:00+01:00"),
            ("absent", ""),
        ] {
            assert_eq!(time(&item, name), wanted);
        }
    }

    #[test]
    fn a_narrow_terminal_shows_the_most_important_columns() {
        let nodes = [
            ("name", 12),
            ("cvlan", 8),
            ("ipv4", 12),
            ("ipv6", 26),
            ("status", 8),
            ("presence", 8),
            ("tags", 12),
        ];
        let events = [("seq", 5), ("time", 20), ("actor", 8), ("what", 200), ("reason", 9)];
        for (columns, terminal, wanted) in [
            (&nodes[..], 80, &["ipv6"][..]),
            (&nodes, 120, &[]),
            (&nodes, 60, &["ipv6", "tags"]),
            // A long last column may wrap.
            (&events, 80, &["reason"]),
        ] {
            assert_eq!(left_out(columns.to_vec(), terminal), wanted, "{terminal}");
        }
    }

    #[test]
    fn untrusted_control_characters_are_neutralised() {
        assert_eq!(sanitize("a\u{1b}[31mb\nc"), "a\u{fffd}[31mb\u{fffd}c");
        assert_eq!(sanitize("grün ✓"), "grün ✓");
        assert_eq!(sanitize("a\u{202e}b\u{200b}c"), "a\u{fffd}b\u{fffd}c");
        assert_eq!(sanitize_lines("a\tb\u{202e}\nc"), "a    b\u{fffd}\nc");
        let value = json!({"note": "a\u{202e}b\u{e0041}", "list": ["✓"]});
        let shown = escape_invisible_json(&serde_json::to_string_pretty(&value).unwrap());
        assert!(shown.contains(r"a\u202eb\udb40\udc41") && shown.contains('✓'), "{shown}");
        assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), value);
    }
}
