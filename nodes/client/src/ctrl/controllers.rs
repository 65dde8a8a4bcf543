//! Resolves the addresses of the controllers and of the proxy. The data daemon needs them, because
//! a CVLAN's range may overlap them.

use super::Shared;
use cvlan_link::address_book;
use cvlan_link::controller::ControllerUrl;
use cvlan_link::proxy;
use cvlan_link::store::StoreError;
use cvlan_system::tick;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

/// Timeout for resolving one name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between resolutions.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(300);
/// Delay before resolving again after the controller connection changes.
const RESOLVE_DELAY_AFTER_CHANGE: Duration = Duration::from_secs(3);

/// Resolves the addresses periodically. Returns only if the local state cannot be read.
pub(crate) async fn watch(shared: &Shared) -> StoreError {
    let mut live = shared.live.clone();
    loop {
        let urls = match shared.store.borrow().urls() {
            Ok(urls) => urls,
            Err(error) => return error,
        };
        let (mut addresses, connected) = (BTreeSet::new(), live.borrow().connected);
        for url in urls.iter().filter_map(|url| url.parse::<ControllerUrl>().ok()) {
            addresses.extend(resolve(url.host(), connected).await);
        }
        if let Some(proxy) = proxy::process_proxy() {
            addresses.extend(resolve(proxy.host(), connected).await);
        }
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        // If resolution fails, keep the previous addresses.
        if !addresses.is_empty() && *shared.controllers.borrow() != addresses {
            shared.controllers.replace(addresses);
            shared.settings_changed.notify_one();
        }
        tokio::select! {
            () = tick::sleep(RESOLVE_INTERVAL) => {}
            _ = live.changed() => sleep(RESOLVE_DELAY_AFTER_CHANGE).await,
        }
    }
}

/// The hosts of the controllers and of the proxy, as names or addresses.
pub(crate) fn hosts(shared: &Shared) -> Result<Vec<String>, StoreError> {
    let urls = shared.store.borrow().urls()?;
    let urls = urls.iter().filter_map(|url| url.parse::<ControllerUrl>().ok());
    let proxy = proxy::process_proxy().map(|proxy| proxy.host().0.to_owned());
    Ok(proxy.into_iter().chain(urls.map(|url| url.host().0.to_owned())).collect())
}

/// Resolves a host. Adds its cached addresses if resolution fails or the controller is
/// disconnected.
async fn resolve(host: (&str, u16), connected: bool) -> Vec<IpAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(host)).await;
    let found = found.ok().and_then(Result::ok).into_iter().flatten();
    let mut found: Vec<IpAddr> = found.map(|at| at.ip()).collect();
    if found.is_empty() || !connected {
        found.extend(address_book::global().addresses(host.0));
    }
    found
}
