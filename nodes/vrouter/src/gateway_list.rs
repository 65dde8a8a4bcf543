//! Long-polls a controller for the list of gateways that this vrouter hosts.
//!
//! ```text
//!  about ─► GET /vrouter/gateways?after=REVISION ─ waits up to 55 s for another list ─► Gateways
//!                 ▲────────────────────────────────────────────────────────────────────────┘
//! ```

use crate::common::Common;
use crate::data_plane::VRouterPlane;
use crate::gateways::Gateways;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::version;
use cvlan_link::backoff::Backoff;
use cvlan_link::controller::{ControllerError, ControllerUrl};
use cvlan_link::store::StoreError;
use cvlan_proto::v1::{VRouterAboutRequest, VRouterGateway, VRouterSite};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;
use x25519_dalek::PublicKey;

/// Long-poll duration in seconds, and the resulting request timeout.
const WAIT_S: u64 = 55;
const WITHIN: Duration = Duration::from_secs(WAIT_S + 20);
/// Minimum interval between the starts of two requests.
const APART: Duration = Duration::from_secs(1);
/// Maximum number of gateways per vrouter.
const GATEWAYS_MAX: usize = 10_000;

/// The error code with which a controller reports that this vrouter was removed.
const REMOVED: &str = "vrouter_removed";

/// Why polling ended.
pub(crate) enum Ended {
    /// This vrouter was removed.
    Removed(String),
    /// The local state failed.
    Store(StoreError),
}

// Parsed leniently: a newer controller may send more fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    revision: String,
    #[serde(default)]
    items: Vec<Item>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    cvlan_id: Uuid,
    #[serde(default)]
    cvlan: String,
    #[serde(default)]
    tenant: String,
    #[serde(default)]
    tenant_id: String,
    #[serde(default)]
    number: u32,
    #[serde(default)]
    node_id: String,
    #[serde(default)]
    active: bool,
    #[serde(default)]
    shared: bool,
    #[serde(default)]
    wg_public_key: String,
    #[serde(default)]
    seal_to: String,
    #[serde(default)]
    sealed_key: String,
    #[serde(default)]
    sealed_by: String,
    #[serde(default)]
    sites: Vec<Site>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Site {
    site_id: String,
    name: String,
    remote: String,
    network: String,
    gateway_network: String,
    identity: String,
    gateway_identity: String,
    secret: String,
}

#[derive(Deserialize)]
struct About {
    #[serde(default)]
    name: String,
}

impl From<Item> for (Uuid, VRouterGateway) {
    fn from(item: Item) -> Self {
        let gateway = VRouterGateway {
            cvlan_id: item.cvlan_id.to_string(),
            cvlan: item.cvlan,
            tenant: item.tenant,
            tenant_id: item.tenant_id,
            number: item.number,
            node_id: item.node_id,
            active: item.active,
            shared: item.shared,
            wg_public_key: item.wg_public_key,
            seal_to: item.seal_to,
            sealed_key: item.sealed_key,
            sealed_by: item.sealed_by,
            sites: item.sites.into_iter().map(VRouterSite::from).collect(),
        };
        (item.cvlan_id, gateway)
    }
}

impl From<Site> for VRouterSite {
    fn from(site: Site) -> Self {
        Self {
            site_id: site.site_id,
            name: site.name,
            remote: site.remote,
            network: site.network,
            gateway_network: site.gateway_network,
            identity: site.identity,
            gateway_identity: site.gateway_identity,
            secret: site.secret,
        }
    }
}

/// Applies each new list to `gateways`.
pub(crate) async fn follow<P: VRouterPlane>(common: &Common, gateways: &mut Gateways<P>) -> Ended {
    match run(common, gateways).await {
        Ok(detail) => Ended::Removed(detail),
        Err(error) => Ended::Store(error),
    }
}

async fn run<P: VRouterPlane>(
    common: &Common,
    gateways: &mut Gateways<P>,
) -> Result<String, StoreError> {
    // What was last reported to this controller: whether gateways serve DNS.
    let (mut known, mut at) = (None, 0);
    let mut backoff = Backoff::new(common.urls()?.len());
    // The first request does not wait, because the vrouter only activates gateways that a
    // controller has confirmed.
    let mut wait_s = 0;
    loop {
        let urls = common.urls()?;
        let Some(url) = urls.get(at % urls.len().max(1)) else {
            return Err(StoreError::Damaged("no controller URL"));
        };
        let (began, revision) = (Instant::now(), common.store.borrow().gateways_revision()?);
        let asked = async {
            let answers_names = common.answers_names.get();
            if known != Some(answers_names) {
                introduce(common, url).await?;
                known = Some(answers_names);
                backoff.reset(urls.len());
            }
            let path = format!("/vrouter/gateways?after={revision}&wait={wait_s}");
            common.controller.get_slow::<Answer>(url, &path, WITHIN).await
        };
        let asked = tokio::select! {
            asked = asked => asked,
            () = common.list_again.notified() => {
                // This controller may have died silently, or may be lagging.
                (wait_s, at) = (0, at.wrapping_add(1));
                continue;
            }
        };
        match asked {
            Ok(answer) => {
                let items = answer.items.into_iter().take(GATEWAYS_MAX);
                let list = items.map(<(Uuid, VRouterGateway)>::from).collect();
                let is_new = answer.revision != revision;
                let applied = if is_new { gateways.apply_list(list).await } else { Ok(()) };
                match applied {
                    // After a crash, unfinished changes are applied with the next response.
                    Ok(()) => {
                        if is_new {
                            common.store.borrow_mut().gateways_revision_set(&answer.revision)?;
                        }
                        gateways.confirm_list();
                    }
                    Err(error) => {
                        tracing::error!("cannot apply the controller's gateway configuration: {error}");
                        sleep(Backoff::wait_long()).await;
                    }
                }
                if std::mem::replace(&mut wait_s, WAIT_S) > 0 {
                    sleep_until(began + APART).await;
                }
            }
            Err(ControllerError::Problem { code, detail, .. }) if code == REMOVED => {
                return Ok(detail);
            }
            Err(error) => {
                tracing::warn!(%url, "cannot fetch the gateway list: {error}");
                common.status.borrow_mut().disconnected(url, error.to_string());
                (known, at, wait_s) = (None, at.wrapping_add(1), 0);
                sleep(backoff.wait()).await;
            }
        }
    }
}

/// Reports this vrouter's endpoint, version and capabilities.
async fn introduce(common: &Common, url: &ControllerUrl) -> Result<(), ControllerError> {
    let request = VRouterAboutRequest {
        endpoint: common.endpoint.to_string(),
        version: version::get().to_owned(),
        box_key: BASE64.encode(PublicKey::from(&common.box_key)),
        answers_names: common.answers_names.get(),
        connects_sites: common.connects_sites,
    };
    let body =
        serde_json::to_vec(&request).map_err(|error| ControllerError::Answer(error.to_string()))?;
    let about: About = common.controller.post(url, "/vrouter/about", body).await?;
    common.status.borrow_mut().connected(url, about.name);
    Ok(())
}
