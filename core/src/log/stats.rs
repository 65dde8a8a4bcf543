//! Formats log statistics, identically for a running log and for a data directory.

use crate::event::timestamp_ms as ms_of;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::LogStats;

/// Returns the labels and values, one pair per line. `now_ms` is the reader's clock, for computing
/// ages.
pub fn stat_rows(stats: &LogStats, now_ms: u64) -> Vec<(&'static str, String)> {
    let at = |time: &Option<Timestamp>| time.as_ref().map(ms_of);
    let age_suffix = |time: &Option<Timestamp>| {
        at(time).map_or_else(String::new, |ms| format!(", {} old", age(now_ms, ms)))
    };
    let first = match at(&stats.first_time) {
        None => "none readable".to_owned(),
        Some(ms) => format!("{}, {} old", stats.first_seq, age(now_ms, ms)),
    };
    let mut stat_rows = vec![
        ("epoch", stats.epoch.clone()),
        ("events", stats.events.to_string()),
        ("entries", stats.entries.to_string()),
        ("first event", first),
        (
            "log",
            format!(
                "{} bytes in {} segments, stored by {}",
                stats.log_bytes, stats.segments, stats.store
            ),
        ),
        ("tree", format!("{} leaves, root {}", stats.tree_size, stats.tree_root)),
    ];
    for snapshot in &stats.snapshots {
        stat_rows.push((
            "snapshot",
            format!(
                "event {}, {} bytes{}",
                snapshot.seq,
                snapshot.bytes,
                age_suffix(&snapshot.time)
            ),
        ));
    }
    if let Some(backup) = &stats.last_backup {
        let to = if backup.seq > 0 {
            format!("event {}", backup.seq)
        } else {
            "made before startup".to_owned()
        };
        let file = if backup.file.is_empty() { "downloaded by a client" } else { &backup.file };
        stat_rows.push(("last backup", format!("{to}, {file}{}", age_suffix(&backup.time))));
    }
    for sink in &stats.sinks {
        let behind = match stats.events.saturating_sub(sink.seq) {
            0 => String::new(),
            behind => format!(", {behind} behind"),
        };
        let skipped = if sink.skipped > 0 {
            format!(", {} pruned before delivery", sink.skipped)
        } else {
            String::new()
        };
        let problem =
            if sink.problem.is_empty() { String::new() } else { format!(": {}", sink.problem) };
        let number = if sink.number > 0 { format!("{} ", sink.number) } else { String::new() };
        stat_rows.push((
            "sink",
            format!("{number}{} is at event {}{behind}{skipped}{problem}", sink.sink, sink.seq),
        ));
    }
    stat_rows
}

/// Formats an age in its two largest units.
fn age(now_ms: u64, at_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(at_ms) / 1000;
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, minutes) => format!("{minutes} min"),
        (0, hours, minutes) => format!("{hours} h {minutes} min"),
        (days, hours, _) => format!("{days} d {hours} h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1::{LogBackup, LogSink, LogSnapshot};

    #[test]
    fn every_statistic_has_a_row() {
        let time = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let stats = LogStats {
            events: 12,
            first_seq: 3,
            first_time: time(0),
            snapshots: vec![LogSnapshot { seq: 10, time: time(100_000), bytes: 5 }],
            last_backup: Some(LogBackup { seq: 9, time: time(199_970), file: String::new() }),
            sinks: vec![LogSink {
                number: 1,
                sink: "file:/a".into(),
                seq: 7,
                skipped: 2,
                problem: "it is full".into(),
            }],
            ..LogStats::default()
        };
        let lines: Vec<_> = stat_rows(&stats, 200_000_000)
            .into_iter()
            .map(|(name, value)| format!("{name}: {value}"))
            .collect();
        for line in [
            "events: 12",
            "first event: 3, 2 d 7 h old",
            "snapshot: event 10, 5 bytes, 1 d 3 h old",
            "last backup: event 9, downloaded by a client, 30 s old",
            "sink: 1 file:/a is at event 7, 5 behind, 2 pruned before delivery: it is full",
        ] {
            assert!(lines.iter().any(|s| s == line), "{line}: {lines:?}");
        }
        let none = stat_rows(&LogStats::default(), 0);
        assert!(none.contains(&("first event", "none readable".to_owned())));
    }
}
