//! The output of `vrouterctl show` and `diff`: lists that render as a table or as JSON.

use comfy_table::{Table, presets};
use cvlan_tunnel::PublicKey;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// A list with named columns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// Column names, as used in JSON.
    pub columns: Vec<String>,
    /// A value for each column.
    pub rows: Vec<Vec<Value>>,
    /// A human-readable note about the list.
    pub note: String,
}

/// A gateway as seen by its data plane.
#[derive(Clone, Debug, Default)]
pub struct GatewayView {
    /// UDP port.
    pub port: u16,
    /// Its interface name in VPP; empty on the software data plane.
    pub interface: String,
    /// Whether packets pass.
    pub is_up: bool,
    /// The gateway's own addresses, with prefix lengths.
    pub addresses: Vec<String>,
    /// Machines and devices.
    pub peers: Vec<PeerView>,
    /// By destination.
    pub routes: Vec<RouteView>,
    /// Bytes from all peers.
    pub rx_bytes: u64,
    /// Bytes to all peers.
    pub tx_bytes: u64,
}

/// A machine or device.
#[derive(Clone, Debug)]
pub struct PeerView {
    pub public_key: PublicKey,
    /// The prefixes that it may send from.
    pub addresses: Vec<String>,
    /// Its current or last known endpoint.
    pub endpoint: Option<SocketAddr>,
    /// Age of its session.
    pub session: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct RouteView {
    /// Destination prefix in the CVLAN.
    pub prefix: String,
    /// The next-hop peer; `None` if it is unknown.
    pub public_key: Option<PublicKey>,
}

impl List {
    pub fn new(columns: &[&str]) -> Self {
        let columns = columns.iter().map(|name| (*name).to_owned()).collect();
        Self { columns, ..Self::default() }
    }

    pub fn push<const N: usize>(&mut self, row: [Value; N]) {
        self.rows.push(row.into());
    }

    /// Converts each row to a JSON object.
    pub fn objects(&self) -> Vec<Map<String, Value>> {
        let object = |row: &Vec<Value>| self.columns.iter().cloned().zip(row.clone()).collect();
        self.rows.iter().map(object).collect()
    }
}

impl fmt::Display for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.rows.is_empty() {
            let mut table = Table::new();
            table.load_style(presets::NOTHING);
            table.set_header(self.columns.iter().map(|name| title(name)));
            for row in &self.rows {
                table.add_row(row.iter().map(text));
            }
            writeln!(f, "{}", table.trim_fmt())?;
        }
        if self.note.is_empty() { Ok(()) } else { writeln!(f, "{}", self.note) }
    }
}

/// Converts `rxBytes` to `RX BYTES`.
fn title(name: &str) -> String {
    let mut title = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() {
            title.push(' ');
        }
        title.push(letter.to_ascii_uppercase());
    }
    title
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(text).collect::<Vec<_>>().join(" "),
        Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn table_and_json_show_the_same_list() {
        let mut list = List::new(&["cvlan", "rxBytes", "addresses", "up", "endpoint"]);
        list.push([json!("acme/office"), json!(7), json!(["a", "b"]), json!(true), Value::Null]);
        let text = list.to_string();
        let lines: Vec<Vec<&str>> = text.lines().map(|l| l.split_whitespace().collect()).collect();
        assert_eq!(lines[0], ["CVLAN", "RX", "BYTES", "ADDRESSES", "UP", "ENDPOINT"]);
        assert_eq!(lines[1], ["acme/office", "7", "a", "b", "yes", "-"]);
        assert_eq!(list.objects()[0]["rxBytes"], 7);
        list.rows.clear();
        list.note = "nothing differs".to_owned();
        assert_eq!(list.to_string(), "nothing differs\n");
    }
}
