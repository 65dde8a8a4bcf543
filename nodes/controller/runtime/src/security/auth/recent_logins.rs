//! The last login of each tenant's user at this controller. A login needs no leader, so the log learns of it later.

use cvlan_core::State;
use cvlan_core::id::UserId;
use cvlan_core::user::User;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// It has at most one entry for each user.
#[derive(Default)]
pub struct RecentLogins(Mutex<BTreeMap<UserId, u64>>);

impl RecentLogins {
    pub fn record(&self, user: &User, now_ms: u64) {
        if !user.tenant.is_nil() {
            self.0.lock().insert(user.id, now_ms);
        }
    }

    /// Returns 0 if the user has not logged in here since this process started.
    pub fn last_ms(&self, id: UserId) -> u64 {
        self.0.lock().get(&id).copied().unwrap_or_default()
    }

    /// Returns the logins that the log lacks, and drops those of deleted users.
    pub fn unrecorded(&self, state: &State) -> Vec<(UserId, u64)> {
        let mut logins = self.0.lock();
        logins.retain(|id, _| state.users.contains_key(id));

        let all = logins.iter().map(|(id, at_ms)| (*id, *at_ms));
        all.filter(|(id, at_ms)| {
            state.users.get(id).is_some_and(|it| it.is_login_unrecorded(*at_ms))
        })
        .collect()
    }
}
