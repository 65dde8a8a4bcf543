//! The final verification of a torture run, from the complete log on every member's disk.

use super::load::{Outcome, Write};
use crate::lock;
use anyhow::{Context, ensure};
use cvlan_core::Rules;
use cvlan_core::machine::StateMachine;
use cvlan_raft::{LogStore, VerifyReport, read_dir};
use openraft_rt_tokio::TokioRuntime;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex};

/// The sequence numbers of each write's events, keyed by caller and request number.
pub type WriteSeqs = HashMap<(u32, u32), Vec<u64>>;

/// A member's log.
#[derive(Default)]
pub struct Log {
    /// SHA-256 of every event, by seq - 1.
    pub leaves: Vec<[u8; 32]>,
    /// The writes of this run.
    pub found: WriteSeqs,
}

/// Parses a request ID of [`super::load`], such as `tw12-34`.
fn parse_request_id(id: &str) -> Option<(u32, u32)> {
    let (caller, n) = id.strip_prefix("tw")?.split_once('-')?;
    Some((caller.parse().ok()?, n.parse().ok()?))
}

/// Reads a data directory that no member has open, and replays it to verify its roots and digests.
pub async fn read(data: &Path) -> anyhow::Result<(Log, VerifyReport)> {
    let log = Arc::new(Mutex::new(Log::default()));
    let (to, disk) = (log.clone(), LogStore::open(None, data)?);
    let on_event = move |seq: cvlan_core::id::Seq, bytes: &bytes::Bytes| {
        let mut log = lock(&to);
        log.leaves.push(Sha256::digest(bytes).into());
        if let Some(ours) =
            Rules::decode(bytes).ok().and_then(|event| parse_request_id(&event.request_id))
        {
            log.found.entry(ours).or_default().push(seq.0);
        }
    };
    let report = read_dir::<Rules, TokioRuntime>(disk, |_| {}, on_event)
        .await
        .with_context(|| data.display().to_string())?;
    ensure!(report.from.0 == 1, "{}: history starts at event {}", data.display(), report.from);
    let log = std::mem::take(&mut *lock(&log));
    Ok((log, report))
}

/// Checks that two logs have the same history: the same bytes in their common prefix, and the same
/// attested checkpoints.
pub fn compare_logs(a: (&str, &Log, &VerifyReport), b: (&str, &Log, &VerifyReport)) -> Vec<String> {
    let mut violations = Vec::new();
    if a.2.epoch != b.2.epoch {
        violations
            .push(format!("{} has epoch {}, but {} has epoch {}", a.0, a.2.epoch, b.0, b.2.epoch));
    }
    if let Some(at) = a.1.leaves.iter().zip(&b.1.leaves).position(|(a, b)| a != b) {
        violations.push(format!("event {} differs between {} and {}", at + 1, a.0, b.0));
    }
    if let Some((a_at, b_at)) = a.2.checkpoints.iter().zip(&b.2.checkpoints).find(|(a, b)| a != b) {
        violations.push(format!("{} attests {a_at:?}, {} attests {b_at:?}", a.0, b.0));
    }
    if a.1.leaves.len() == b.1.leaves.len() && (a.2.root, a.2.digest) != (b.2.root, b.2.digest) {
        violations.push(format!(
            "{} and {} have the same events but a different root or digest",
            a.0, b.0
        ));
    }
    violations
}

/// Compares the responses that callers got with the log.
pub fn check_writes(writes: &[Write], found: &WriteSeqs) -> Vec<String> {
    let mut violations = Vec::new();
    let mut sent: HashMap<(u32, u32), &Write> = HashMap::with_capacity(writes.len());
    for write in writes {
        sent.insert((write.caller, write.n), write);
        let seqs = found.get(&(write.caller, write.n)).map(Vec::as_slice).unwrap_or_default();
        let is_consistent = match write.outcome {
            Outcome::Acked(Some(seq)) => seqs == [seq],
            Outcome::Acked(None) => seqs.len() == 1,
            Outcome::Unknown => seqs.len() <= 1,
            Outcome::Refused | Outcome::Taken => seqs.is_empty(),
        };
        if !is_consistent {
            violations.push(format!("{write:?} is in the log as {seqs:?}"));
        }
    }
    violations.extend(found.iter().filter(|(id, _)| !sent.contains_key(id)).map(|(id, seqs)| {
        format!("write {} of caller {} was never sent, but is in the log as {seqs:?}", id.1, id.0)
    }));
    violations.extend(check_order(&sent, found));
    violations.extend(check_one_winner(writes, found));
    violations
}

/// A write that was acknowledged before another one was sent has the smaller event number.
fn check_order(sent: &HashMap<(u32, u32), &Write>, found: &WriteSeqs) -> Option<String> {
    let by_seq: BTreeMap<u64, &Write> = found
        .iter()
        .flat_map(|(id, seqs)| seqs.iter().filter_map(|seq| Some((*seq, *sent.get(id)?))))
        .collect();
    let mut latest: Option<(u64, &Write)> = None;
    for (seq, write) in by_seq {
        if let Some((before, earlier)) = latest
            && matches!(write.outcome, Outcome::Acked(_))
            && write.done_us < earlier.sent_us
        {
            return Some(format!(
                "event {before} ({earlier:?}) was sent after event {seq} ({write:?}) was acknowledged"
            ));
        }
        if latest.is_none_or(|(_, latest)| latest.sent_us < write.sent_us) {
            latest = Some((seq, write));
        }
    }
    None
}

/// Only one of the competing writes gets a name, and a name is reported as taken only after the
/// winner was sent.
fn check_one_winner(writes: &[Write], found: &WriteSeqs) -> Vec<String> {
    let mut winners: BTreeMap<u64, Vec<&Write>> = BTreeMap::new();
    for write in writes.iter().filter(|write| found.contains_key(&(write.caller, write.n))) {
        if let Some(name) = write.rival {
            winners.entry(name).or_default().push(write);
        }
    }
    let many = winners.iter().filter(|(_, winners)| winners.len() > 1);
    let mut violations: Vec<String> = many
        .map(|(name, winners)| format!("rival-{name} has several winners: {winners:?}"))
        .collect();
    for write in writes.iter().filter(|write| write.outcome == Outcome::Taken) {
        let winner =
            write.rival.and_then(|name| winners.get(&name)).and_then(|winners| winners.first());
        if winner.is_none_or(|winner| winner.sent_us >= write.done_us) {
            violations.push(format!("{write:?}: but no other write had taken the name"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(n: u32, sent_us: u64, done_us: u64, outcome: Outcome) -> Write {
        Write { caller: 1, n, rival: None, sent_us, done_us, outcome }
    }

    fn found(seqs: &[(u32, &[u64])]) -> WriteSeqs {
        seqs.iter().map(|(n, seqs)| ((1, *n), seqs.to_vec())).collect()
    }

    #[test]
    fn acknowledged_writes_appear_once_and_rejected_ones_never() {
        let writes = [
            write(1, 0, 10, Outcome::Acked(Some(5))),
            write(2, 11, 20, Outcome::Refused),
            write(3, 21, 30, Outcome::Unknown),
            write(4, 31, 40, Outcome::Acked(None)),
        ];
        for (seqs, violations) in [
            (&[(1, &[5][..]), (4, &[7])][..], 0),
            (&[(1, &[5][..]), (3, &[6]), (4, &[7])][..], 0),
            // Lost, duplicated, at another position, rejected but applied, applied twice, and never
            // sent.
            (&[(4, &[7][..])][..], 1),
            (&[(1, &[5, 6][..]), (4, &[7])][..], 1),
            (&[(1, &[6][..]), (4, &[7])][..], 1),
            (&[(1, &[5][..]), (2, &[6]), (4, &[7])][..], 1),
            (&[(1, &[5][..]), (3, &[6, 7]), (4, &[8])][..], 1),
            (&[(1, &[5][..]), (4, &[7]), (9, &[8])][..], 1),
        ] {
            let messages = check_writes(&writes, &found(seqs));
            assert_eq!(messages.len(), violations, "{seqs:?}: {messages:?}");
        }
    }

    #[test]
    fn the_log_agrees_with_the_order_in_which_callers_saw_it() {
        let acked = |seq| Outcome::Acked(Some(seq));
        let order = |second: Write, seqs: [u64; 2]| {
            let writes = [write(1, 0, 10, acked(seqs[0])), second];
            check_writes(&writes, &found(&[(1, &[seqs[0]]), (2, &[seqs[1]])])).len()
        };
        assert_eq!(order(write(2, 11, 20, acked(2)), [1, 2]), 0);
        assert_eq!(order(write(2, 11, 20, acked(1)), [2, 1]), 1);
        assert_eq!(order(write(2, 11, 20, Outcome::Unknown), [2, 1]), 1);
        // Concurrent writes may be in either order.
        assert_eq!(order(write(2, 9, 20, acked(1)), [2, 1]), 0);
    }

    #[test]
    fn a_name_has_one_winner() {
        let rival = |n, sent_us, done_us, outcome| Write {
            rival: Some(7),
            ..write(n, sent_us, done_us, outcome)
        };
        let writes = [rival(1, 0, 10, Outcome::Acked(Some(5))), rival(2, 3, 12, Outcome::Taken)];
        assert_eq!(check_writes(&writes, &found(&[(1, &[5])])), Vec::<String>::new());
        assert_eq!(check_writes(&writes[1..], &found(&[])).len(), 1, "taken by nobody");
        let both = [writes[0], rival(2, 3, 12, Outcome::Acked(Some(6)))];
        assert_eq!(check_writes(&both, &found(&[(1, &[5]), (2, &[6])])).len(), 1, "two have it");
        let late = [rival(1, 20, 30, Outcome::Acked(Some(5))), writes[1]];
        assert_eq!(
            check_writes(&late, &found(&[(1, &[5])])).len(),
            1,
            "taken before anybody asked"
        );
    }
}
