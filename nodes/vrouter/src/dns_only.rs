//! Sessions for devices that are expired or await approval. They resolve public names, and reach nothing else.

use cvlan_link::network_map::NetworkMap;
use cvlan_tunnel::{Config, Peer};
use std::collections::BTreeMap;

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
