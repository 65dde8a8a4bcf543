//! Sums the attempts of the current hour into a bounded number of records. Beyond a limit they lose detail, but are still counted.

use super::attempt::{Account, Series, Share};
use crate::base::random::uuid;
use cvlan_core::rules::timestamp;
use cvlan_proto::v1::LoginRecord;
use std::collections::HashMap;

pub(super) const HOUR_MS: u64 = 3_600_000;
/// Number of an account's successes that each get their own record. Later ones are summed like failures.
pub(super) const SINGLE_SUCCESSES_MAX: usize = 20;
/// Maximum number of an account's records with an address, for successes and again for failures. Unknown names count as one account.
pub(super) const ACCOUNT_RECORDS_MAX: usize = 200;
/// Number of a tenant's records of failures after which new ones have no address.
const ADDRESSED_FAILURES_MAX: usize = 600;
/// Number of a tenant's records of failures after which new ones have no account either.
pub(super) const NAMED_FAILURES_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Tally {
    hour: u64,
    open: HashMap<Series, LoginRecord>,
    records_by_share: HashMap<Share, usize>,
    records_by_account: HashMap<(Share, String), usize>,
}

impl Tally {
    /// Counts an attempt, and returns the new totals of its record.
    pub fn count(&mut self, series: Series, now_ms: u64) -> LoginRecord {
        let hour = now_ms / HOUR_MS;
        if hour != self.hour {
            *self = Self { hour, ..Self::default() };
        }

        let series = self.fit_into_limits(series);
        if let Some(record) = self.open.get_mut(&series) {
            record.count += 1;
            record.last_at = Some(timestamp(now_ms));
            return record.clone();
        }

        let share = series.share();
        *self.records_by_share.entry(share).or_default() += 1;
        let of_account =
            self.records_by_account.entry((share, series.account.id.clone())).or_default();
        *of_account += 1;

        let record = new_record(series.clone(), now_ms);
        if !share.is_success || *of_account > SINGLE_SUCCESSES_MAX {
            self.open.insert(series, record.clone());
        }
        record
    }

    fn fit_into_limits(&self, mut series: Series) -> Series {
        let share = series.share();
        let failures =
            self.records_by_share.get(&share).filter(|_| !share.is_success).copied().unwrap_or(0);
        let of_account =
            self.records_by_account.get(&(share, series.account.id.clone())).copied().unwrap_or(0);

        if (of_account >= ACCOUNT_RECORDS_MAX || failures >= ADDRESSED_FAILURES_MAX)
            && !self.open.contains_key(&series)
        {
            series.address = None;
            series.via.clear();
        }
        if failures >= NAMED_FAILURES_MAX && !self.open.contains_key(&series) {
            series.account.id.clear();
            series.account.name.clear();
        }
        series
    }
}

fn new_record(series: Series, now_ms: u64) -> LoginRecord {
    let Account { tenant, tenant_name, id, name } = series.account;
    LoginRecord {
        id: uuid().to_string(),
        tenant_id: if tenant.is_nil() { String::new() } else { tenant.text() },
        tenant: tenant_name,
        user: name,
        user_id: id,
        address: series.address.map(|address| address.to_string()).unwrap_or_default(),
        method: series.method.as_str().to_owned(),
        result: series.result.as_str().to_owned(),
        reason: series.reason.to_owned(),
        via: series.via,
        count: 1,
        first_at: Some(timestamp(now_ms)),
        last_at: Some(timestamp(now_ms)),
        ..LoginRecord::default()
    }
}
