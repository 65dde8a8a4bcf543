//! What a controller keeps in memory about logins.

use super::attempt::{LoginMethod, LoginResult, Series};
use super::backlog::{Backlog, Unstored};
use super::log_line::LineBudget;
use super::ssh_tally::SshTally;
use super::tally::Tally;
use cvlan_core::id::TenantId;
use cvlan_proto::v1::LoginRecord;
use std::collections::HashMap;

#[derive(Default)]
pub struct LoginRecorder {
    tally: Tally,
    totals: HashMap<(LoginMethod, LoginResult), u64>,
    pub(super) backlog: Backlog,
    pub(super) lines: LineBudget,
    pub(super) ssh: SshTally,
}

impl LoginRecorder {
    /// The records that have not reached the store.
    pub fn unstored(&self, tenant: Option<TenantId>) -> Vec<LoginRecord> {
        self.backlog.records(tenant).map(|it| it.record).collect()
    }

    pub fn warnings(&self, tenant: Option<TenantId>) -> Vec<String> {
        self.backlog.warnings(tenant)
    }

    /// Counts an attempt, and queues its record for the store.
    pub(super) fn count(&mut self, series: Series, now_ms: u64) -> Unstored {
        *self.totals.entry((series.method, series.result)).or_default() += 1;
        let unstored = Unstored { share: series.share(), record: self.tally.count(series, now_ms) };
        self.backlog.insert(unstored.clone());
        unstored
    }

    /// The attempts since this process started.
    pub fn total(&self, method: LoginMethod, result: LoginResult) -> u64 {
        let total = match method {
            LoginMethod::Ssh => self.ssh.totals.get(&result),
            _ => self.totals.get(&(method, result)),
        };
        total.copied().unwrap_or_default()
    }

    pub fn unstored_count(&self) -> usize {
        self.backlog.count(None)
    }
}
