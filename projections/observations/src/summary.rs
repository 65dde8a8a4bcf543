//! Sums each reporter's hours of a past day. A query has the same result without these summaries, only later.

use crate::codec::{self, Frame};
use crate::parties::Parties;
use crate::record::Record;
use crate::report::Report;
use crate::store::{
    Error, Result, Store, blob, collect_rows, execute, for_each_row, number, signed, uuid,
};
use crate::time::{DAY_MS, Window};
use crate::write::{is_ipv6_key, report_key};
use cvlan_base::flows::{Family, HOUR_MS};
use cvlan_base::id::TenantId;
use foldhash::HashMap;
use rusqlite::{Connection, Row};

struct Day {
    tenant: TenantId,
    period: Window,
    /// Its column `changed`, from before its rows were read.
    changed: u64,
}

impl Store {
    /// Renews the outdated summaries of the days that have ended by `now_ms`.
    pub fn summarise(&self, now_ms: u64) -> Result<()> {
        while self.summarise_next(now_ms)? {}
        Ok(())
    }

    /// Renews those of one day. Returns false if none is outdated.
    pub fn summarise_next(&self, now_ms: u64) -> Result<bool> {
        let sql =
            "SELECT tenant, time_ms, changed FROM days WHERE summarised != changed AND time_ms <= ?
                   ORDER BY summarised LIMIT 1";
        let mut outdated = self.read(|db| {
            collect_rows(db, sql, [signed(now_ms.saturating_sub(DAY_MS))], |row| {
                let period = Window::period(number(row, 1)?, DAY_MS);
                Ok(Day { tenant: TenantId(uuid(row, 0)?), period, changed: number(row, 2)? })
            })
        })?;
        let Some(day) = outdated.pop() else { return Ok(false) };
        // A write updates the timeline after its commit.
        drop(self.writer.lock());
        let summaries = self.read(|db| self.sum_day(db, &day))?;

        let mut db = self.writer.lock();
        let transaction = db.transaction()?;
        let tenant = day.tenant.0.as_bytes();
        let time_ms = signed(day.period.since_ms);
        execute(
            &transaction,
            "DELETE FROM summaries WHERE tenant = ? AND time_ms = ?",
            (tenant, time_ms),
        )?;
        for (key, data) in &summaries {
            let params = (tenant, time_ms, key, data);
            execute(&transaction, "REPLACE INTO summaries VALUES (?, ?, ?, ?)", params)?;
        }
        let bytes: i64 = summaries.iter().map(|(_, data)| data.len() as i64).sum();
        let sql =
            "UPDATE days SET summarised = ?, summary_bytes = ? WHERE tenant = ? AND time_ms = ?";
        execute(&transaction, sql, (signed(day.changed), bytes, tenant, time_ms))?;
        transaction.commit()?;
        Ok(true)
    }

    /// Returns the key and the data of each summary.
    fn sum_day(&self, db: &Connection, day: &Day) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let sql = "SELECT key, position FROM observations WHERE kind = 1 AND tenant = ? AND time_ms BETWEEN ? AND ?";
        let Window { since_ms, until_ms } = day.period;
        let params = (day.tenant.0.as_bytes(), signed(since_ms), signed(until_ms));
        let mut rows =
            collect_rows(db, sql, params, |row| Ok((summary_key(row)?, number(row, 1)?)))?;
        rows.sort_unstable();

        let mut parties = Parties::new(self, day.tenant);
        let mut summaries = Vec::new();
        for reports in rows.chunk_by(|(a, _), (b, _)| a == b) {
            let sum = sum_reports(db, &mut parties, reports.iter().map(|(_, position)| *position))?;
            let data = codec::encode(&sum, Frame { period: day.period, position: 0 });
            summaries.extend(reports.first().map(|(key, _)| (key.clone(), data)));
        }
        Ok(summaries)
    }
}

/// A reporter has a second summary for IPv6.
fn summary_key(row: &Row) -> Result<Vec<u8>> {
    let reporter = uuid(row, 0)?;
    Ok(match is_ipv6_key(blob(row, 0)?) {
        true => report_key(reporter, Family::Ipv6.mark_run(0)),
        false => reporter.into(),
    })
}

/// Records stay apart if an end has changed its name or its owner between them.
fn sum_reports(
    db: &Connection,
    parties: &mut Parties,
    positions: impl Iterator<Item = u64>,
) -> Result<Report> {
    let mut sums = HashMap::<_, Record>::default();
    let mut add = |record: &Record| {
        let ends =
            [record.key.from, record.key.to].map(|it| parties.node(it, record.named_at_ms()));
        let add = |sum: &mut Record| *sum = sum.sum(*record);
        let first = Record { changed: 0, ..*record };
        sums.entry((record.key, record.vantage, ends)).and_modify(add).or_insert(first);
    };
    for position in positions {
        let sql = "SELECT time_ms, data FROM observations WHERE position = ?";
        for_each_row(db, sql, [signed(position)], |row| {
            let frame = Frame { period: Window::period(number(row, 0)?, HOUR_MS), position };
            // A row with a wrong clock may belong to another day.
            if codec::offset_ms(blob(row, 1)?, frame.period).ok_or(Error::Damaged)? != 0 {
                return Ok(());
            }
            codec::visit(blob(row, 1)?, frame, &mut add).map(drop).ok_or(Error::Damaged)
        })?;
    }

    let mut records: Vec<_> = sums.into_values().collect();
    records.sort_unstable_by_key(|record| record.key);
    Ok(Report { records, losses: Vec::new() })
}
