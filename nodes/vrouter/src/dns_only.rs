//! Sessions for devices that are expired or await approval. They resolve public names, and reach nothing else.

use cvlan_link::controller::ControllerUrl;
use cvlan_link::network_map::NetworkMap;
use cvlan_tunnel::{Config, Peer};
use std::collections::BTreeMap;

/// Lets these devices resolve the controllers' names, even to private addresses.
pub(crate) fn exempt_controllers(urls: &[String]) {
    let urls = urls.iter().filter_map(|url| url.parse::<ControllerUrl>().ok());
    cvlan_dns::set_controller_names(urls.map(|url| url.host().0.to_owned()));
}

/// Adds these devices to the configuration of a hub. Its switch must not list them as peers.
pub(crate) fn with_dns_only_devices(mut config: Config, map: &NetworkMap) -> Config {
    let mut devices = BTreeMap::<_, Vec<_>>::new();
    for (address, key) in map.dns_only_devices() {
        devices.entry(*key).or_default().push(*address);
    }

    config.peers.extend(devices.into_iter().map(|(public_key, addresses)| Peer {
        public_key,
        addresses,
        networks: Vec::new(),
        endpoints: Vec::new(),
    }));
    config
}
