//! Checks a relay that reports no status, as all do while a controller before 0.6 runs.
//!
//! Such a relay is split if it has no link to another relay that this machine reaches. Agents of 0.5 leave
//! a split relay for the hashed order, so this machine has to meet them there.

use super::probe::{Prober, Report, UNLINKED_HEADER};
use super::ranking::ROUND_INTERVAL;
use cvlan_link::controller::ControllerUrl;

impl Prober {
    /// Returns true if one of these relays is older than 0.5, and thus reports no broken link.
    pub async fn any_is_older(&self, urls: &[ControllerUrl]) -> bool {
        for url in urls {
            if self.options(url).await.is_some_and(|it| !it.contains_key(UNLINKED_HEADER)) {
                return true;
            }
        }
        false
    }

    pub async fn is_split(&self, report: &Report) -> bool {
        let Report::Unlinked(urls) = report else { return false };
        for url in urls {
            if self.options(url).await.is_some() {
                return true;
            }
        }
        false
    }

    /// Returns those of `hashed` that are not stalled, or `None` unless the relay in use stays split.
    pub async fn find_shared(
        &self,
        in_use: &ControllerUrl,
        all: &[ControllerUrl],
        hashed: Vec<ControllerUrl>,
    ) -> Option<Vec<ControllerUrl>> {
        // A restarted controller responds shortly before its links are up.
        tokio::time::sleep(ROUND_INTERVAL).await;
        if !self.is_split(&self.report(in_use, all).await?).await {
            return None;
        }
        tracing::info!(%in_use, "relay: it has no confirmed link to another running controller");
        let mut shared = Vec::new();
        for url in hashed {
            if self.report(&url, all).await.is_some_and(|it| it != Report::Stalled) {
                shared.push(url);
            }
        }
        Some(shared)
    }
}
