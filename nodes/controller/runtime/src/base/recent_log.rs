//! Buffers this process's most recent warnings and errors, for support bundles.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::{self, Write};

/// Maximum number of buffered lines.
const LINES_MAX: usize = 300;
/// Longer lines are truncated to this many bytes.
const LINE_MAX: usize = 2_000;

/// Process-wide, like the log itself.
static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// A log writer that buffers the most recent lines.
#[derive(Clone, Copy, Debug)]
pub struct RecentLog;

impl RecentLog {
    /// The lines, oldest first.
    pub fn text() -> String {
        let lines = LINES.lock();
        lines.iter().map(String::as_str).collect()
    }
}

impl Write for RecentLog {
    /// The logger writes one whole line per call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut text = String::from_utf8_lossy(line).into_owned();
        if text.len() > LINE_MAX {
            text.truncate(text.floor_char_boundary(LINE_MAX));
            text.push_str("…\n");
        }
        let mut lines = LINES.lock();
        if lines.len() >= LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(text);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::base::recent_log::*;

    #[test]
    fn newest_lines_are_kept_and_long_ones_truncated() {
        for n in 0..LINES_MAX + 5 {
            RecentLog.write_all(format!("{n} \n").as_bytes()).unwrap();
        }
        RecentLog.write_all("ü".repeat(LINE_MAX).as_bytes()).unwrap();
        let text = RecentLog::text();
        assert!(!text.contains("\n5 \n") && text.contains("\n304 \n"), "{text}");
        assert_eq!(text.lines().count(), LINES_MAX);
        assert_eq!(text.lines().last().map(str::len), Some(LINE_MAX + "…".len()));
    }
}
