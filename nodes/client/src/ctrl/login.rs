//! The status of a machine that belongs to a user: key expiry, approval, and the link that renews the key.

use super::Shared;
use super::status::Status;
use crate::state_file;
use cvlan_link::local::Warning;
use cvlan_link::store::{Store, StoreError};
use cvlan_proto::Timestamp;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{sleep, timeout};

/// Values of `Self.status` for a machine that keeps its stream, but has no peers.
pub(crate) const EXPIRED: &str = "expired";
pub(crate) const PENDING_APPROVAL: &str = "pending_approval";
const OWNER_DISABLED: &str = "owner_disabled";

/// The status warns for this long before the key expires.
const EXPIRY_WARNING_S: i64 = 3 * 86_400;
/// The warning period begins without a change of the network map.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Minimum time between two checks while the network map keeps changing.
const CHECK_PAUSE: Duration = Duration::from_secs(5);
/// The file in the state directory with the URL that `cvlancli join` was given.
const WEB_URL_FILE: &str = "web_url";

pub(crate) fn stored_web_url(state_dir: &Path) -> Option<String> {
    state_file::read(&state_dir.join(WEB_URL_FILE)).ok().filter(|url| !url.is_empty())
}

pub(crate) fn store_web_url(state_dir: &Path, url: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(state_dir)?;
    state_file::write(&state_dir.join(WEB_URL_FILE), url)
}

/// The machine may next enrol with another cluster.
pub(super) fn remove_web_url(state_dir: &Path) {
    let _ = fs::remove_file(state_dir.join(WEB_URL_FILE));
}

/// Logs each warning about the key, the approval or the owner once, when it begins. Returns only if the store fails.
pub(super) async fn log_warnings(shared: &Shared, state_dir: &Path) -> StoreError {
    let mut map_changed = shared.map_changed.subscribe();
    let mut logged = None;
    loop {
        let warning = match stored_warning(&shared.store.borrow(), state_dir) {
            Ok(warning) => warning,
            Err(error) => return error,
        };
        if let Some(new) = warning.as_ref().filter(|it| logged.as_ref() != Some(&it.detail)) {
            tracing::warn!(code = new.code, "{}", new.detail);
        }
        logged = warning.map(|it| it.detail);

        sleep(CHECK_PAUSE).await;
        let _ = timeout(CHECK_INTERVAL, map_changed.changed()).await;
    }
}

/// A complete status would also read every peer.
fn stored_warning(store: &Store, state_dir: &Path) -> Result<Option<Warning>, StoreError> {
    let own = store.position()?.own.unwrap_or_default();
    let mut status = Status {
        node_id: store.identity()?.map(|it| it.node_id.to_string()).unwrap_or_default(),
        name: own.name,
        tenant: own.tenant,
        status: own.status,
        key_expires_at: own.key_expires_at,
        ..Status::default()
    };
    status.add_login(state_dir);
    Ok(status.warnings.pop())
}

impl Status {
    /// Returns true if the controller withholds all peers: the key has expired, approval is pending, or the owner is disabled.
    pub fn is_cut_off(&self) -> bool {
        [EXPIRED, PENDING_APPROVAL, OWNER_DISABLED].contains(&self.status.as_str())
    }

    /// Adds the renewal link, and a warning if the machine is cut off or soon will be.
    pub(super) fn add_login(&mut self, state_dir: &Path) {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let link = |url| format!("{url}/#/renew?node={}&tenant={}", self.node_id, self.tenant);
        self.renewal_url = self.key_expires_at.and_then(|_| stored_web_url(state_dir)).map(link);
        self.warnings.extend(self.login_warning(now_s as i64));
    }

    fn login_warning(&self, now_s: i64) -> Option<Warning> {
        let renew = match &self.renewal_url {
            Some(url) => format!("renew it at {url}"),
            None => "its owner can renew it in the web UI".to_owned(),
        };
        let is_soon = |at: &Timestamp| at.seconds.saturating_sub(now_s) <= EXPIRY_WARNING_S;
        let (code, detail) = match self.status.as_str() {
            EXPIRED => ("key_expired", format!("this machine's key has expired, so it has no peers; {renew}")),
            PENDING_APPROVAL => (
                PENDING_APPROVAL,
                format!(
                    "this machine has no peers until an administrator approves it: cvlanctl node approve {}",
                    self.name
                ),
            ),
            OWNER_DISABLED => (
                OWNER_DISABLED,
                "this machine has no peers, because its owner is disabled; contact an administrator".to_owned(),
            ),
            _ => {
                let at = self.key_expires_at.filter(is_soon)?.to_utc_text();
                ("key_expiring", format!("this machine's key expires at {at}; {renew}"))
            }
        };
        Some(Warning { code: code.to_owned(), detail, ..Warning::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_the_cause_and_links_to_the_renewal() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = directory.path().join("state");
        store_web_url(&state_dir, "https://vpn.example").unwrap();
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
        for (state, expires_in_h, code, has_link, is_cut_off) in [
            ("active", None, None, false, false),
            ("active", Some(73), None, false, false),
            ("active", Some(71), Some("key_expiring"), true, false),
            // The controller postpones the expiry while the provider is unreachable.
            ("active", Some(-1), Some("key_expiring"), true, false),
            ("expired", Some(-1), Some("key_expired"), true, true),
            ("pending_approval", Some(1), Some("pending_approval"), false, true),
            ("owner_disabled", Some(-1), Some("owner_disabled"), false, true),
        ] {
            let at = |hours: i64| Timestamp { seconds: now_s + hours * 3600, nanos: 0 };
            let mut status = Status {
                node_id: "7".into(),
                tenant: "acme".into(),
                status: state.into(),
                key_expires_at: expires_in_h.map(at),
                connected: true,
                data_plane: Some("1".into()),
                ..Status::default()
            };
            status.add_login(&state_dir);
            let warning = status.warnings.first();
            assert_eq!(warning.map(|it| it.code.as_str()), code, "{state} {expires_in_h:?}");
            let link = "https://vpn.example/#/renew?node=7&tenant=acme";
            assert_eq!(warning.is_some_and(|it| it.detail.ends_with(link)), has_link, "{state}");
            assert_eq!((status.is_cut_off(), status.is_healthy()), (is_cut_off, !is_cut_off));
        }
    }
}
