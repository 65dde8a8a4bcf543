//! Reports the subnets that this machine advertises to a controller. An administrator approves them
//! as routes.

use super::Shared;
use cvlan_link::controller::{ControllerClient, ControllerError, ControllerUrl};
use cvlan_link::local::Warning;
use cvlan_link::store::StoreError;
use cvlan_proto::v1::RouteOffers;
use ipnet::IpNet;
use serde::de::IgnoredAny;
use std::time::Duration;
use tokio::time::sleep;

/// Retry delay after a rejection. A controller accepts one change of the offers every 10 s.
const RETRY_DELAY: Duration = Duration::from_secs(12);

/// Reports the offers after each start and each change; the controllers persist them. Returns only if the store fails.
pub(crate) async fn report_offers(shared: &Shared, controller: &ControllerClient) -> StoreError {
    let mut preferences = shared.preferences.subscribe();
    loop {
        let offers = preferences.borrow().offer_routes.clone();
        shared.offers_warning.replace(None);
        tokio::select! {
            Err(error) = run(shared, controller, &offers) => return error,
            _ = preferences.wait_for(|preferences| preferences.offer_routes != offers) => {}
        }
    }
}

/// Cancel-safe: the store always has every offer that a controller may have received.
async fn run(
    shared: &Shared,
    controller: &ControllerClient,
    offers: &[IpNet],
) -> Result<(), StoreError> {
    let before = shared.store.borrow().offers()?;
    let kept: Vec<IpNet> = before.iter().filter(|net| offers.contains(net)).copied().collect();
    // Withdraw in a separate request, so that it takes effect even if a new offer is rejected.
    if kept.len() < before.len() {
        report_with_retry(shared, controller, &kept).await;
        shared.store.borrow_mut().set_offers(&kept)?;
    }
    if !offers.is_empty() {
        // Save first: a controller may accept the offers even if its response is lost.
        shared.store.borrow_mut().set_offers(offers)?;
        report_with_retry(shared, controller, offers).await;
    }
    Ok(())
}

async fn report_with_retry(shared: &Shared, controller: &ControllerClient, offers: &[IpNet]) {
    let (mut live, prefixes) = (shared.live.clone(), offers.iter().map(ToString::to_string));
    let offers = RouteOffers { prefixes: prefixes.collect() };
    let body = serde_json::to_vec(&offers).unwrap_or_default();
    loop {
        let connected = live.wait_for(|live| live.connected).await;
        let url = connected.ok().and_then(|live| live.url.parse::<ControllerUrl>().ok());
        let reported = match url {
            Some(url) => controller.post::<IgnoredAny>(&url, "/client/offers", body.clone()).await,
            None => Err(ControllerError::Timeout),
        };
        match reported {
            Ok(_) => {
                shared.offers_warning.replace(None);
                tracing::info!(
                    offers = offers.prefixes.join(", "),
                    "reported advertised routes to the controller"
                );
                return;
            }
            Err(error) if error.code() == "offers_changed" => {}
            Err(error) => {
                let detail = format!(
                    "cannot report this machine's advertised routes: {error}; cvlan-ctrl retries"
                );
                tracing::warn!("{detail}");
                let code = "offers_refused".to_owned();
                shared.offers_warning.replace(Some(Warning { code, detail, ..Warning::default() }));
            }
        }
        sleep(RETRY_DELAY).await;
    }
}
