//! The erasures of flows and logins. Those records are outside the log, so each controller applies this set to its own store.

use crate::event::LEVEL_11;
use crate::id::{TenantId, UserId};
use crate::machine::Unreadable;
use crate::state::State;
use crate::state::saved_row::{Rows, id, raw, raw_tenant, tenant_id};
use cvlan_proto::v1::{SavedErasure, saved_row::Row};
use uuid::Uuid;

const ALL_USERS: UserId = UserId(Uuid::nil());

impl State {
    /// Returns true if the records of this user, or of the whole tenant, are erased.
    pub fn is_erased(&self, tenant: TenantId, user: UserId) -> bool {
        self.erasures.contains(&(tenant, user)) || self.erasures.contains(&(tenant, ALL_USERS))
    }

    /// Does nothing below level 11, because the digests in an older log cover no erasure.
    pub(crate) fn erase_tenant(&mut self, tenant: TenantId) {
        if self.system.feature_level < LEVEL_11 {
            return;
        }
        let users = self.erasures.range((tenant, ALL_USERS)..).take_while(|it| it.0 == tenant);
        for entry in Vec::from_iter(users.copied()) {
            self.erasures.remove(&entry);
        }
        self.erasures.insert((tenant, ALL_USERS));
    }
}

pub(crate) fn save(state: &State, rows: &mut Rows<'_>) {
    for (tenant, user) in &state.erasures {
        let row = SavedErasure { tenant_id: raw_tenant(*tenant), user_id: raw(user.0) };
        rows.put(Row::Erasure(row));
    }
}

pub(crate) fn load(state: &mut State, row: &SavedErasure) -> Result<(), Unreadable> {
    state.erasures.insert((tenant_id(&row.tenant_id)?, UserId(id(&row.user_id)?)));
    Ok(())
}
