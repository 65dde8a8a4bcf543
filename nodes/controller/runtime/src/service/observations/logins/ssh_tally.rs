//! Bounds the records of SSH attempts. Each server has its own hourly limits, for logins and again for refusals, so a flood
//! displaces nothing else. Beyond a limit, attempts are summed.
//!
//! A record's id and time follow from its first attempt, so the store merges a report that two controllers have received.

use super::attempt::LoginResult;
use super::tally::HOUR_MS;
use cvlan_core::id::NodeId;
use cvlan_core::rules::timestamp;
use cvlan_proto::v1::LoginRecord;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use std::collections::{HashMap, VecDeque};
use uuid::Uuid;

/// Number of equal attempts that each get their own record.
pub(super) const EQUAL_RECORDS_MAX: usize = 100;
/// Number of records after which equal attempts are summed at once.
const SINGLE_RECORDS_MAX: usize = 1_000;
/// Number of different series after which new ones name only the server.
pub(super) const SERIES_MAX: usize = 1_000;
/// Number of attempts that are recognised when they are repeated. A server repeats only its last report.
const RECENT_MAX: usize = 128;

pub(super) struct ReportedAttempt {
    pub id: Uuid,
    pub at_ms: u64,
    pub result: LoginResult,
    /// Without id, count and times.
    pub details: LoginRecord,
}

/// The fields of a record that are no details.
#[derive(Clone, Copy)]
struct Totals {
    first_attempt: Uuid,
    first_ms: u64,
    last_ms: u64,
    count: u64,
    has_details: bool,
}

/// The equal attempts of one hour.
struct SshSeries {
    records: usize,
    last: Totals,
}

/// The logins or the refusals at one server.
#[derive(Default)]
struct ServerShare {
    records: usize,
    series: HashMap<Uuid, SshSeries>,
    /// The sum of the attempts without details.
    rest: Option<Totals>,
    recent: VecDeque<(Uuid, Totals)>,
}

#[derive(Default)]
pub(super) struct SshTally {
    hour: u64,
    shares: HashMap<(NodeId, LoginResult), ServerShare>,
    /// The attempts since this process started.
    pub totals: HashMap<LoginResult, u64>,
}

impl SshTally {
    /// Counts an attempt unless it is a repetition, and returns its record.
    pub fn count(&mut self, server: NodeId, attempt: ReportedAttempt, now_ms: u64) -> LoginRecord {
        self.start_hour(now_ms / HOUR_MS);
        let share = self.shares.entry((server, attempt.result)).or_default();
        let known = share.recent.iter().find(|(id, _)| *id == attempt.id).map(|(_, it)| *it);
        let totals = known.unwrap_or_else(|| {
            *self.totals.entry(attempt.result).or_default() += 1;
            let totals = share.add(&attempt, now_ms);
            share.recent.truncate(RECENT_MAX - 1);
            share.recent.push_front((attempt.id, totals));
            totals
        });

        LoginRecord {
            // With the server in it, no server can replace the record of another login.
            id: digest(server.0.as_bytes(), totals.first_attempt.as_bytes()).to_string(),
            count: totals.count,
            first_at: Some(timestamp(totals.first_ms)),
            last_at: Some(timestamp(totals.last_ms)),
            ..if totals.has_details { attempt.details } else { without_details(attempt.details) }
        }
    }

    fn start_hour(&mut self, hour: u64) {
        if std::mem::replace(&mut self.hour, hour) != hour {
            self.shares.retain(|_, share| {
                let ended = std::mem::take(share);
                share.recent = ended.recent;
                ended.records > 0
            });
        }
    }
}

impl ServerShare {
    fn add(&mut self, attempt: &ReportedAttempt, now_ms: u64) -> Totals {
        let ReportedAttempt { id, at_ms, .. } = *attempt;
        let empty =
            Totals { first_attempt: id, first_ms: at_ms, last_ms: 0, count: 0, has_details: true };
        let key = digest(&(at_ms / HOUR_MS).to_be_bytes(), &attempt.details.encode_to_vec());
        if self.series.len() >= SERIES_MAX && !self.series.contains_key(&key) {
            let rest = Totals { first_ms: now_ms, has_details: false, ..empty };
            return self.rest.get_or_insert(rest).add(now_ms);
        }

        let series = self.series.entry(key).or_insert(SshSeries { records: 0, last: empty });
        if series.records < EQUAL_RECORDS_MAX && self.records < SINGLE_RECORDS_MAX {
            *series = SshSeries { records: series.records + 1, last: empty };
            self.records += 1;
        }
        series.last.add(at_ms)
    }
}

impl Totals {
    fn add(&mut self, at_ms: u64) -> Self {
        self.count += 1;
        self.last_ms = self.last_ms.max(at_ms);
        *self
    }
}

fn without_details(record: LoginRecord) -> LoginRecord {
    let LoginRecord { tenant_id, tenant, method, result, server, .. } = record;
    LoginRecord { tenant_id, tenant, method, result, server, ..LoginRecord::default() }
}

fn digest(scope: &[u8], bytes: &[u8]) -> Uuid {
    let hash = Sha256::new().chain_update(scope).chain_update(bytes).finalize();
    Uuid::from_bytes(hash.first_chunk().copied().unwrap_or_default())
}
