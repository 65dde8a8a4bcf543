//! Finds the increments of one report. A report that was counted before has none, so reading a store again is harmless.

use super::balance::Balance;
use super::stored::{Numbers, hash};
use crate::describe::Part;
use crate::record::{Counters, Service};
use crate::report::hour_of;
use crate::store::{Result, Store, execute, number_or_zero, signed};
use crate::time::millis;
use cvlan_base::id::TenantId;
use cvlan_proto::{Message as _, v1};
use rusqlite::Connection;
use std::collections::BTreeMap;

pub struct Increment<'r> {
    /// Unique within a ledger.
    pub id: [u8; 16],
    pub tenant: TenantId,
    pub reporter: &'r v1::FlowEnd,
    pub body: IncrementBody<'r>,
}

#[derive(Clone, Copy)]
pub enum IncrementBody<'r> {
    /// Traffic that no earlier increment contains.
    Flow(&'r Part),
    /// A gap that is new or has grown.
    Gap(&'r v1::FlowGap),
}

/// How much of a record or a gap has been counted.
#[derive(Clone, Copy, Default)]
struct Counted {
    totals: Counters,
    until_ms: u64,
}

impl Counted {
    /// Returns the growth of the totals.
    fn advance(&mut self, totals: Counters, until_ms: u64) -> Counters {
        let before = self.totals;
        self.totals = before.max(totals);
        self.until_ms = self.until_ms.max(until_ms);
        totals.without(before)
    }
}

pub(super) fn count_report(
    db: &Connection,
    store: &Store,
    tenant: TenantId,
    mut flows: v1::ObservedFlows,
    emit: impl FnMut(&Increment) -> Result<()>,
) -> Result<()> {
    let parts = store.parts(tenant, &flows);
    let Some(report) = &mut flows.report else { return Ok(()) };
    let hour_ms = hour_of(report).since_ms;
    let sql = "SELECT time_ms FROM floors WHERE tenant = ?";
    if hour_ms < number_or_zero(db, sql, [tenant.0.as_bytes()])? {
        return Ok(());
    }

    let key = hash(&[flows.reporter.as_slice()], &[report.run, hour_ms]).to_be_bytes();
    // Only the reporter and the gaps still need a description.
    let records = std::mem::take(&mut report.records);
    let described = store.describe(tenant, &flows);
    let sql = "SELECT data FROM seen WHERE tenant = ? AND hour_ms = ? AND key = ?";
    let seen = decode_seen(Numbers::load(db, sql, (tenant.0.as_bytes(), signed(hour_ms), key))?);

    let mut growth =
        ReportGrowth { db, tenant, hour_ms, key, reporter: &described.reporter, seen, emit };
    records.iter().zip(parts).try_for_each(|(record, parts)| growth.count_record(record, parts))?;
    described.gaps.iter().try_for_each(|gap| growth.count_gap(gap))?;

    let sql = "INSERT INTO seen VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET data = ?4";
    execute(db, sql, (tenant.0.as_bytes(), signed(hour_ms), key, encode_seen(growth.seen)))
}

struct ReportGrowth<'r, F> {
    db: &'r Connection,
    tenant: TenantId,
    hour_ms: u64,
    key: [u8; 16],
    reporter: &'r v1::FlowEnd,
    /// By the hash of a record's or a gap's key.
    seen: BTreeMap<u64, Counted>,
    emit: F,
}

impl<F: FnMut(&Increment) -> Result<()>> ReportGrowth<'_, F> {
    /// The division into parts can be revised, so only their cumulative sums are compared.
    fn count_record(&mut self, record: &v1::FlowRecord, parts: Vec<Part>) -> Result<()> {
        let ends = [record.initiator.as_slice(), record.responder.as_slice()];
        let numbers = [
            record.protocol,
            record.port,
            record.rule,
            u32::from(record.folded),
            u32::from(record.denied),
        ];
        let key = hash(&ends, &numbers.map(u64::from)) as u64;
        let mut counted = self.seen.get(&key).copied().unwrap_or_default();
        let mut totals = Counters::default();
        for mut part in parts {
            totals = totals.sum(part.counters);
            part.time.since_ms = part.time.since_ms.max(counted.until_ms.min(part.time.until_ms));
            part.counters = counted.advance(totals, part.time.until_ms);
            if part.counters == Counters::default() {
                continue;
            }

            part.counters = self.add_to_balance(&part)?;
            if part.counters != Counters::default() && !part.is_erased() {
                self.emit_increment(key, counted, IncrementBody::Flow(&part))?;
            }
        }
        self.seen.insert(key, counted);
        Ok(())
    }

    fn count_gap(&mut self, gap: &v1::FlowGap) -> Result<()> {
        let key = hash(&[gap.cause.as_bytes()], &[millis(gap.since)]) as u64;
        let mut counted = self.seen.get(&key).copied().unwrap_or_default();
        let is_longer = millis(gap.until) > counted.until_ms;
        let lost = Counters { connections: gap.connections, ..Counters::default() };
        if counted.advance(lost, millis(gap.until)).connections > 0 || is_longer {
            self.emit_increment(key, counted, IncrementBody::Gap(gap))?;
        }
        self.seen.insert(key, counted);
        Ok(())
    }

    /// Vantages can disagree on a packet's rule, hour, owners and tags, so the key has none of those.
    fn add_to_balance(&self, growth: &Part) -> Result<Counters> {
        let Service { protocol, port, is_folded } = growth.service;
        let [from, to] = [growth.from.end.to_bytes(), growth.to.end.to_bytes()];
        let numbers: [u64; 4] =
            [protocol.into(), port.into(), is_folded.into(), growth.is_denied.into()];
        let key = hash(&[from.as_slice(), to.as_slice()], &numbers).to_be_bytes();
        let tenant = self.tenant.0.as_bytes();

        let sql = "SELECT data FROM balances WHERE tenant = ? AND key = ?";
        let mut balance = Balance::from_numbers(Numbers::load(self.db, sql, (tenant, key))?);
        let new = balance.add(growth);
        let sql = "INSERT INTO balances VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT DO UPDATE SET hour_ms = max(hour_ms, ?3), data = ?4";
        execute(
            self.db,
            sql,
            (tenant, key, signed(self.hour_ms), balance.to_numbers().encode_to_vec()),
        )?;
        Ok(new)
    }

    /// `counted` grows with each increment of a key, which makes the id unique.
    fn emit_increment(&mut self, key: u64, counted: Counted, body: IncrementBody) -> Result<()> {
        let entry = encode_seen([(key, counted)]);
        let id = hash(&[self.key.as_slice(), entry.as_slice()], &[]).to_be_bytes();
        (self.emit)(&Increment { id, tenant: self.tenant, reporter: self.reporter, body })
    }
}

fn encode_seen(seen: impl IntoIterator<Item = (u64, Counted)>) -> Vec<u8> {
    let mut numbers = Numbers::default();
    for (key, counted) in seen {
        numbers.push(counted.until_ms);
        numbers.push_counters(counted.totals);
        numbers.push(key);
    }
    numbers.encode_to_vec()
}

fn decode_seen(mut numbers: Numbers) -> BTreeMap<u64, Counted> {
    let mut seen = BTreeMap::new();
    while let Some(key) = numbers.items.pop() {
        seen.insert(key, Counted { totals: numbers.pop_counters(), until_ms: numbers.pop() });
    }
    seen
}
