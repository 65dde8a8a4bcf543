//! The line of an attempt in the process log. Its format is an interface: `deploy/fail2ban/cvlan.conf` matches it.

use super::attempt::{LoginAttempt, LoginResult, Series};
use crate::base::rate_limits::address_key;
use cvlan_core::id::TenantId;
use std::collections::HashMap;
use std::net::IpAddr;

/// It does not follow this module's path.
const TARGET: &str = "cvlan_api::login";
/// With a longer period, a client could use up its lines, wait out its ban, and then guess unnoticed.
pub(super) const PERIOD_MS: u64 = 60_000;
/// Maximum number of lines in a period, for each tenant and reason.
pub(super) const LINES_MAX: usize = 100;
/// Maximum number of those lines for one address, or one IPv6 /64.
pub(super) const ADDRESS_LINES_MAX: usize = 10;

#[derive(Default)]
pub(super) struct LineBudget {
    period: u64,
    /// The address of each line in this period, by tenant and reason.
    written: HashMap<(TenantId, &'static str), Vec<Option<IpAddr>>>,
}

impl LineBudget {
    /// Returns true if the attempt gets a line.
    pub fn admit(&mut self, series: &Series, now_ms: u64) -> bool {
        let period = now_ms / PERIOD_MS;
        if period != self.period {
            *self = Self { period, ..Self::default() };
        }

        let address = series.address.map(address_key);
        let written = self.written.entry((series.account.tenant, series.reason)).or_default();
        let is_admitted = written.len() < LINES_MAX
            && written.iter().filter(|it| **it == address).count() < ADDRESS_LINES_MAX;
        if is_admitted {
            written.push(address);
        }
        is_admitted
    }
}

/// The fields that a filter needs precede all text that a client or a user can choose.
pub(super) fn write(attempt: &LoginAttempt, series: &Series) {
    let line = format!(
        "result={} method={} address={} reason={} tenant={:?} user={:?} via={:?} detail={:?}",
        series.result.as_str(),
        series.method.as_str(),
        attempt.address,
        if series.reason.is_empty() { "-" } else { series.reason },
        series.account.tenant_name,
        series.account.name,
        series.via,
        attempt.detail,
    );
    match series.result {
        LoginResult::Success => tracing::info!(target: TARGET, parent: None, "{line}"),
        LoginResult::Refused | LoginResult::Locked => {
            tracing::warn!(target: TARGET, parent: None, "{line}")
        }
    }
}
