//! The changes after a position, for other voters and for sinks.
//!
//! A reader that has reached the head has every earlier record, and next gets only those that have changed. A reader that
//! stopped short may have missed a row that moved past it. It has an odd position, and gets whole rows until it catches up.

use crate::codec::{self, Frame};
use crate::store::{
    Error, FLOWS, LOGIN, POSITION_STEP, Result, SUBJECT, Store, blob, collect_rows, head, message,
    number, signed, uuid,
};
use crate::time::Window;
use cvlan_base::flows::HOUR_MS;
use cvlan_proto::v1::{self, observation::Kind};
use rusqlite::Row;

/// A page ends after this many rows or stored bytes.
const PAGE_ROWS: usize = 2048;
const PAGE_BYTES: usize = 512 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kinds {
    pub flows: bool,
    pub logins: bool,
    pub subjects: bool,
}

impl Kinds {
    pub const ALL: Self = Self { flows: true, logins: true, subjects: true };
}

/// Returns true if a reader at this position has everything that was written up to it.
pub fn is_caught_up(position: u64) -> bool {
    position.is_multiple_of(POSITION_STEP)
}

impl Store {
    /// `after` is 0, or the position of the previous page. One beyond the head is from a replaced store, and starts over.
    pub fn changes(&self, after: u64, kinds: Kinds) -> Result<v1::ObservationPage> {
        self.read(|db| {
            let mut page = v1::ObservationPage { position: head(db)?, ..Default::default() };
            let floor = |row: &Row| Ok((uuid(row, 0)?.to_string(), number(row, 1)?));
            page.evicted_before_ms.extend(collect_rows(db, "SELECT * FROM floors", (), floor)?);
            let after = if after > page.position + 1 { 0 } else { after };
            let known = if is_caught_up(after) { after } else { 0 };

            let sql = "SELECT position, kind, tenant, time_ms, key, data FROM observations
                       WHERE position > ? ORDER BY position";
            let mut statement = db.prepare_cached(sql)?;
            let mut rows = statement.query([signed(after)])?;
            let mut count = 0;
            let mut bytes = 0;
            while let Some(row) = rows.next()? {
                if count == PAGE_ROWS || bytes >= PAGE_BYTES {
                    page.position = number(row, 0)? - 1;
                    page.more = true;
                    break;
                }
                count += 1;
                let kind = match row.get(1)? {
                    FLOWS if kinds.flows => Kind::Flows(self.changed_flows(row, known)?),
                    LOGIN if kinds.logins => Kind::Login(message(blob(row, 5)?)?),
                    SUBJECT if kinds.subjects => Kind::Subject(message(blob(row, 5)?)?),
                    _ => continue,
                };
                bytes += blob(row, 5)?.len();
                page.items.push(v1::Observation { tenant_id: row.get(2)?, kind: Some(kind) });
            }
            Ok(page)
        })
    }

    fn changed_flows(&self, row: &Row, known: u64) -> Result<v1::ObservedFlows> {
        let period = Window::period(number(row, 3)?, HOUR_MS);
        let frame = Frame { period, position: number(row, 0)? };
        let mut report = codec::decode(blob(row, 5)?, frame).ok_or(Error::Damaged)?;
        report.records.retain(|record| record.changed > known);

        let (reporter, run) = blob(row, 4)?.split_last_chunk().ok_or(Error::Damaged)?;
        let report = report.into_proto(u64::from_be_bytes(*run), period, &self.nodes.read());
        Ok(v1::ObservedFlows { reporter: reporter.to_vec(), report: Some(report) })
    }
}
