//! Reports the progress of a long run on stderr: a bar on a terminal, otherwise a line every few
//! seconds.

use crate::lock;
use std::io::{IsTerminal, Write};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Interval between progress lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Width of the bar in characters.
const BAR_WIDTH: usize = 30;

/// The progress of one run.
pub struct Progress {
    total: u64,
    since: Instant,
    terminal: bool,
    last_report: Mutex<Instant>,
}

impl Progress {
    /// Starts tracking a run of `total` seeds.
    pub fn new(total: u64) -> Self {
        let now = Instant::now();
        Self {
            total,
            since: now,
            terminal: std::io::stderr().is_terminal(),
            last_report: Mutex::new(now),
        }
    }

    /// Shows how many seeds are done and how many failed.
    pub fn report(&self, done: u64, failed: u64) {
        let mut last_report = lock(&self.last_report);
        if !self.terminal && last_report.elapsed() < REPORT_INTERVAL {
            return;
        }
        *last_report = Instant::now();
        let line = line(done, failed, self.total, self.since.elapsed());
        // Ignore a closed pipe.
        let _ = match self.terminal {
            true => write!(std::io::stderr(), "\r\x1b[K{} {line}", bar(done, self.total)),
            false => writeln!(std::io::stderr(), "{line}"),
        };
    }

    /// Clears the bar so that another line can be printed.
    pub fn clear(&self) {
        if self.terminal {
            // Ignore a closed pipe.
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

fn bar(done: u64, total: u64) -> String {
    let full =
        (done.min(total) as usize * BAR_WIDTH).checked_div(total as usize).unwrap_or(BAR_WIDTH);
    format!("[{}{}]", "=".repeat(full), " ".repeat(BAR_WIDTH - full))
}

fn line(done: u64, failed: u64, total: u64, elapsed: Duration) -> String {
    let rate = done as f64 / elapsed.as_secs_f64().max(0.001);
    let left_s = (total.saturating_sub(done) as f64 / rate.max(1e-9)).round() as u64;
    let left = match left_s {
        0..120 => format!("{left_s} s"),
        120..7_200 => format!("{} min", left_s / 60),
        _ => format!("{} h", left_s / 3600),
    };
    format!("{done} of {total} seeds, {failed} failed, {:.0} seeds/h, {left} left", rate * 3600.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_shows_progress_rate_and_remaining_time() {
        let second = Duration::from_secs(1);
        assert_eq!(
            line(50, 1, 200, 100 * second),
            "50 of 200 seeds, 1 failed, 1800 seeds/h, 5 min left"
        );
        assert_eq!(
            line(10, 0, 100_000, 10 * second),
            "10 of 100000 seeds, 0 failed, 3600 seeds/h, 27 h left"
        );
        assert_eq!(line(4, 0, 4, second), "4 of 4 seeds, 0 failed, 14400 seeds/h, 0 s left");
        assert_eq!(
            (bar(0, 9).len(), bar(9, 9), bar(0, 0)),
            (32, format!("[{}]", "=".repeat(30)), bar(9, 9))
        );
    }
}
