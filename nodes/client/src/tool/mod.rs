//! The `cvlancli` commands, one per file. Data goes to stdout, everything else to stderr.

pub mod acme_hook;
pub mod debug;
pub mod down;
pub mod exit;
pub mod join;
pub mod lock;
pub mod nc;
pub mod netcheck;
pub mod peers;
pub mod ping;
mod release_key;
pub mod service;
pub mod set;
pub mod settings;
pub mod ssh;
pub mod status;
pub mod update;
pub mod whois;

pub use cvlan_link::output::{Format, print, print_json};

use anyhow::{Result, bail};
use std::io::{IsTerminal, Write};

/// Asks a question on the terminal. The default answer is no.
pub fn confirm(question: &str) -> Result<bool> {
    if !std::io::stdin().is_terminal() {
        bail!("cannot ask for confirmation without a terminal; add --yes");
    }
    write!(std::io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Aligns columns to their widest cells, two spaces apart, without trailing spaces.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
    };
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            line.push_str(&format!("{cell:<width$}  ", width = width(column)));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Formats a duration in its largest unit.
pub(crate) fn format_duration(ms: u64) -> String {
    match ms / 1_000 {
        s @ ..120 => format!("{s} s"),
        s @ 120..7_200 => format!("{} min", s / 60),
        s @ 7_200..172_800 => format!("{} h", s / 3_600),
        s => format!("{} days", s / 86_400),
    }
}

/// Formats a byte count in its largest unit.
pub(crate) fn format_bytes(count: u64) -> String {
    match count {
        ..10_000 => format!("{count} B"),
        10_000..10_000_000 => format!("{} kB", count / 1_000),
        10_000_000..10_000_000_000 => format!("{} MB", count / 1_000_000),
        _ => format!("{} GB", count / 1_000_000_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect();
        let rows = [row(&["NAME", "WHY"]), row(&["b\u{fc}ro", ""]), row(&["a", "it is off"])];
        assert_eq!(table(&rows), "NAME  WHY\nb\u{fc}ro\na     it is off\n");
    }

    #[test]
    fn times_and_bytes_have_one_unit() {
        let spans = [0, 119_999, 120_000, 7_200_000, 172_800_000].map(format_duration);
        assert_eq!(spans, ["0 s", "119 s", "2 min", "2 h", "2 days"]);
        let counts = [9_999, 10_000, 12_345_678, 10_000_000_000].map(format_bytes);
        assert_eq!(counts, ["9999 B", "10 kB", "12 MB", "10 GB"]);
    }
}
