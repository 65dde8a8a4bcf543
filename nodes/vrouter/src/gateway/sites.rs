//! Tracks which of a gateway's sites are connected, and reports that to a controller.

use super::Gateway;
use cvlan_link::controller::{ControllerError, ControllerUrl};
use cvlan_proto::v1::{SitesConnected, VRouterSite};
use serde::Deserialize;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Minimum interval between reports. A controller accepts one change per tunnel in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The tunnel state of one gateway, by site id.
#[derive(Default)]
pub(super) struct Tunnels {
    connected: RefCell<BTreeSet<String>>,
    /// The state last confirmed by a controller; `None` until the first report.
    reported: RefCell<Option<BTreeSet<String>>>,
    changed: Notify,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SitesResponse {
    #[serde(default)]
    site_ids: BTreeSet<String>,
}

impl Gateway {
    /// Returns the sites that the controller lists for this gateway.
    pub fn desired_sites(&self) -> Vec<VRouterSite> {
        self.listed.borrow().sites.clone()
    }

    /// Returns each site and whether it is connected.
    pub fn sites(&self) -> Vec<(VRouterSite, bool)> {
        let connected = self.tunnels.connected.borrow();
        let sites = self.desired_sites().into_iter();
        sites.map(|site| (site.clone(), connected.contains(&site.site_id))).collect()
    }

    /// Records the connected sites from a poll. The set may include sites of other gateways.
    pub fn update_sites(&self, connected: BTreeSet<String>) {
        let listed = self.listed.borrow();
        let own = listed.sites.iter().map(|site| &site.site_id);
        let connected: BTreeSet<String> =
            own.filter(|id| connected.contains(*id)).cloned().collect();
        let is_reported = self.tunnels.reported.borrow().as_ref() == Some(&connected);
        self.tunnels.connected.replace(connected);
        if !is_reported && !listed.sites.is_empty() {
            self.tunnels.changed.notify_one();
        }
    }

    /// Reports the connected sites to a controller whenever they change.
    pub async fn report_sites(&self) -> Infallible {
        loop {
            self.tunnels.changed.notified().await;
            // The other vrouter reports its own tunnels.
            if !self.should_forward() {
                continue;
            }
            let connected = self.tunnels.connected.borrow().clone();
            match self.send_sites(&connected).await {
                Ok(confirmed) => drop(self.tunnels.reported.replace(Some(confirmed))),
                Err(error) => {
                    tracing::warn!(
                        cvlan = %self.name(),
                        "cannot report site status to a controller, so `cvlanctl site list` may \
                         be outdated: {error}; retrying"
                    )
                }
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    async fn send_sites(&self, connected: &BTreeSet<String>) -> Result<BTreeSet<String>, String> {
        let request = SitesConnected { site_ids: connected.iter().cloned().collect() };
        let body = serde_json::to_vec(&request).map_err(|error| error.to_string())?;
        let mut last_error = "no controller URL".to_owned();
        for url in self.common.urls().map_err(|error| error.to_string())? {
            match self.send_sites_to(&url, body.clone()).await {
                Ok(response) => return Ok(response.site_ids),
                Err(error) => last_error = error.to_string(),
            }
        }
        Err(last_error)
    }

    async fn send_sites_to(
        &self,
        url: &ControllerUrl,
        body: Vec<u8>,
    ) -> Result<SitesResponse, ControllerError> {
        let path = format!("/vrouter/gateways/{}/sites", self.cvlan);
        self.common.controller.post(url, &path, body).await
    }
}
