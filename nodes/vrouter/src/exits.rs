//! Tracks the exit nodes of devices. A device sends all packets to the gateway, which forwards
//! internet traffic to that device's exit node.
//!
//! ```text
//!  phone 10.9.0.3 ─► gateway: 10.9.0.3 uses the exit node gw ─► gw ─► internet
//! ```

use cvlan_base::net::internet::non_internet_ranges;
use cvlan_link::network_map::NetworkMap;
use cvlan_tunnel::PublicKey;
use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::LazyLock;

/// Networks to which no exit node forwards packets.
static NON_INTERNET: LazyLock<Vec<IpNet>> = LazyLock::new(non_internet_ranges);

/// Returns the exit node for a packet from this device to this address, if any.
pub(crate) fn exit_for(map: &NetworkMap, from: IpAddr, to: IpAddr) -> Option<PublicKey> {
    let exit = map.exit_node_of(from)?;
    let has = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&to));
    (has(&exit.default_routes) && !has(&NON_INTERNET)).then_some(exit.public_key)
}
