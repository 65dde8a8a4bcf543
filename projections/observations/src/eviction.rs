//! Enforces the size limit with max-min fairness: the largest reporters of the largest tenants lose their oldest hours.
//!
//! No tenant or reporter loses a record while another one keeps more.

use crate::retention::{Usage, hours, shrink_day, usage};
use crate::store::{Result, Store, execute, for_each_row, number, number_or_zero, signed, uuid};
use crate::time::Window;
use crate::write::{CONTROLLER_RUN, ROW_BYTES, loss_report, report_key};
use cvlan_base::id::TenantId;
use cvlan_proto::v1::{self, observation::Kind};
use std::collections::BTreeMap;
use uuid::Uuid;

pub const GAP_SIZE_LIMIT: &str = "size_limit";
/// An eviction reads the size of every row, so it frees this fraction of the limit in advance.
const RESERVE_DIVISOR: u64 = 20;

/// Bytes, by reporter.
type Sizes = BTreeMap<Uuid, u64>;

/// The largest size to which all can be cut, so that they fit into `capacity`.
fn fair_share(mut sizes: Vec<u64>, mut capacity: u64) -> u64 {
    sizes.sort_unstable();
    for (size, remaining) in sizes.iter().zip((1..=sizes.len() as u64).rev()) {
        if *size > capacity / remaining {
            return capacity / remaining;
        }
        capacity -= size;
    }
    u64::MAX
}

impl Store {
    pub(crate) fn evict(&self, bytes_max: u64) -> Result<()> {
        let tenants = self.read(usage)?;
        let sizes = Vec::from_iter(tenants.iter().map(|it| it.bytes));
        if sizes.iter().sum::<u64>() <= bytes_max {
            return Ok(());
        }
        let share = fair_share(sizes, bytes_max - bytes_max / RESERVE_DIVISOR);
        tenants.iter().filter(|it| it.bytes > share).try_for_each(|it| self.shrink(it, share))
    }

    fn shrink(&self, usage: &Usage, bytes_max: u64) -> Result<()> {
        let tenant = usage.tenant;
        let hours = self.read(|db| hours(db, tenant))?;
        let mut totals = Sizes::new();
        for hour in &hours {
            for (reporter, bytes) in self.sizes(tenant, *hour)? {
                *totals.entry(reporter).or_default() += bytes;
            }
        }
        // The summaries shrink with their hours.
        let kept = u128::from(totals.values().sum::<u64>()) * u128::from(bytes_max)
            / u128::from(usage.bytes);
        let share = fair_share(totals.values().copied().collect(), kept as u64);

        let mut last_hours = BTreeMap::new();
        for hour in &hours {
            for (reporter, bytes) in self.sizes(tenant, *hour)? {
                if let Some(total) = totals.get_mut(&reporter).filter(|total| **total > share) {
                    *total = total.saturating_sub(bytes);
                    last_hours.insert(reporter, *hour);
                }
            }
        }

        // Each gap replaces the reporter's earlier ones.
        let sql = "SELECT min(coalesce(min(since_ms), ?2), ?2) FROM losses WHERE tenant = ?1";
        let params = (tenant.0.as_bytes(), signed(usage.oldest_hour.since_ms));
        let since_ms = self.read(|db| number_or_zero(db, sql, params))?;
        // The gaps come first, so that a crash leaves no silent loss.
        let gaps = last_hours.iter().map(|(reporter, hour)| {
            let report = Some(loss_report(GAP_SIZE_LIMIT, Window { since_ms, ..*hour }, 0));
            let flows = v1::ObservedFlows { reporter: (*reporter).into(), report };
            v1::Observation { tenant_id: tenant.0.into(), kind: Some(Kind::Flows(flows)) }
        });
        self.write(&Vec::from_iter(gaps))?;
        hours.iter().try_for_each(|hour| self.remove_reports(tenant, *hour, &last_hours))
    }

    fn sizes(&self, tenant: TenantId, hour: Window) -> Result<Sizes> {
        let sql = "SELECT key, length(data) + ? FROM observations WHERE kind = 1 AND tenant = ? AND time_ms = ?";
        let mut sizes = Sizes::new();
        self.read(|db| {
            for_each_row(db, sql, (ROW_BYTES, tenant.0.as_bytes(), signed(hour.since_ms)), |row| {
                *sizes.entry(uuid(row, 0)?).or_default() += number(row, 1)?;
                Ok(())
            })
        })?;
        Ok(sizes)
    }

    /// Removes one hour of the reporters that lose it. The last such hour keeps the row with the gap.
    fn remove_reports(
        &self,
        tenant: TenantId,
        hour: Window,
        last_hours: &BTreeMap<Uuid, Window>,
    ) -> Result<()> {
        let mut db = self.writer.lock();
        let db = db.transaction()?;
        let rows = "tenant = ? AND time_ms = ? AND key BETWEEN ? AND ?";
        let reports =
            format!("DELETE FROM observations WHERE kind = 1 AND {rows} RETURNING length(data)");
        let losses = format!("DELETE FROM losses WHERE {rows}");
        let mut bytes = 0;
        for (reporter, last) in last_hours.iter().filter(|(_, last)| hour <= **last) {
            let runs = [CONTROLLER_RUN + u64::from(hour == *last), u64::MAX];
            let [first, last] = runs.map(|run| report_key(*reporter, run));
            let params = (tenant.0.as_bytes(), signed(hour.since_ms), &first, &last);
            execute(&db, &losses, params)?;
            for_each_row(&db, &reports, params, |row| {
                bytes += number(row, 0)? + u64::from(ROW_BYTES);
                Ok(())
            })?;
        }
        if bytes > 0 {
            shrink_day(&db, tenant, hour, signed(bytes))?;
        }
        Ok(db.commit()?)
    }
}
