//! Reads logins.

use crate::store::{Result, Store, blob, message, signed};
use crate::time::{Window, millis};
use cvlan_base::flows::HOUR_MS;
use cvlan_base::id::TenantId;
use cvlan_proto::v1;
use std::ops::ControlFlow;

impl Store {
    /// Visits the records that overlap the window, by first attempt and id, descending. A record spans at most an hour.
    /// `None` selects the cluster and all tenants.
    pub fn logins(
        &self,
        tenant: Option<TenantId>,
        window: Window,
        mut visit: impl FnMut(v1::LoginRecord) -> ControlFlow<()>,
    ) -> Result<()> {
        let scope = match tenant {
            Some(_) => "identities WHERE tenant = ?",
            None => "logins WHERE ? IS NULL",
        };
        let sql = format!(
            "SELECT data FROM observations INDEXED BY {scope} AND kind = 2 AND time_ms BETWEEN ? AND ?
             ORDER BY time_ms DESC, key DESC"
        );
        let params = (
            tenant.map(|tenant| tenant.0.into_bytes()),
            signed(window.since_ms.saturating_sub(HOUR_MS)),
            signed(window.until_ms),
        );
        self.read(|db| {
            let mut statement = db.prepare_cached(&sql)?;
            let mut rows = statement.query(params)?;
            while let Some(row) = rows.next()? {
                let login: v1::LoginRecord = message(blob(row, 0)?)?;
                if millis(login.last_at) >= window.since_ms && visit(login).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }
}
