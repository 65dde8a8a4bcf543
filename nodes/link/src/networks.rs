//! Interprets the subnet routes in a controller's network map.

use cvlan_proto::{StringList, v1};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum number of subnets considered per machine.
const NETWORKS_MAX: usize = 1_024;

/// Parses the networks in a list, skipping entries that are not in CIDR notation.
pub fn parse(list: Option<&StringList>) -> Vec<IpNet> {
    let texts: Vec<String> = list.cloned().map(Vec::from).unwrap_or_default();
    let networks = texts.iter().take(NETWORKS_MAX).filter_map(|text| text.parse().ok());
    networks.map(|network: IpNet| network.trunc()).collect()
}

/// Returns true if the peer is the CVLAN's gateway, which routes the range that contains its own
/// address.
pub fn is_gateway(peer: &v1::Peer) -> bool {
    let own = addresses(peer);
    let networks = parse(peer.routes.as_ref());
    networks.iter().any(|network| !is_internet(network) && has_any(network, &own))
}

/// Returns the subnets routed through a peer, excluding the CVLAN's own ranges and default routes.
pub fn routed_subnets(peer: &v1::Peer) -> Vec<IpNet> {
    let (own, mut networks) = (addresses(peer), parse(peer.routes.as_ref()));
    networks.retain(|network| !is_internet(network) && !has_any(network, &own));
    networks
}

/// Returns the default routes for which a peer is an exit node: 0.0.0.0/0, ::/0, both or neither.
pub fn default_routes(peer: &v1::Peer) -> Vec<IpNet> {
    let mut networks = parse(peer.routes.as_ref());
    networks.retain(is_internet);
    networks
}

/// The prefixes of the CVLAN that this machine rejects. `routed` are those of its visible routers.
///
/// A router rejects nothing inside its own routes, and a standby router reaches its prefix over its
/// own network.
pub fn rejected(own: &v1::Self_, routed: &BTreeSet<IpNet>) -> Vec<IpNet> {
    let mut active = [&own.networks, &own.networks_plain].map(|list| parse(list.as_ref())).concat();
    active.retain(|network| !is_internet(network));
    let standby = parse(own.networks_standby.as_ref());
    let is_own =
        |prefix: &IpNet| standby.contains(prefix) || active.iter().any(|own| own.contains(prefix));
    let mut prefixes = parse(own.prefixes.as_ref());
    prefixes.retain(|prefix| !routed.contains(prefix) && !is_own(prefix));
    prefixes
}

/// Returns true for a default route. A machine uses one only if its user selects the exit node.
pub fn is_internet(network: &IpNet) -> bool {
    network.prefix_len() == 0
}

fn addresses(peer: &v1::Peer) -> Vec<IpAddr> {
    [&peer.ipv4, &peer.ipv6].iter().filter_map(|text| text.parse().ok()).collect()
}

fn has_any(network: &IpNet, addresses: &[IpAddr]) -> bool {
    addresses.iter().any(|address| network.contains(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_is_distinguished_from_a_subnet_router() {
        for (routes, gateway, networks) in [
            (None, false, ""),
            (Some("0.0.0.0/0 ::/0 192.168.1.0/24"), false, "192.168.1.0/24"),
            (Some("10.0.0.0/24 fd00::/64"), true, ""),
            (Some("192.168.1.0/24"), false, "192.168.1.0/24"),
            (Some("10.0.0.0/24 192.168.1.7/24 nonsense"), true, "192.168.1.0/24"),
            (Some(""), false, ""),
        ] {
            let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            let peer = v1::Peer {
                ipv4: "10.0.0.1".into(),
                ipv6: "fd00::1".into(),
                routes: routes.map(|text| list(text).into()),
                ..v1::Peer::default()
            };
            let found: Vec<String> =
                routed_subnets(&peer).iter().map(ToString::to_string).collect();
            assert_eq!((is_gateway(&peer), found), (gateway, list(networks)), "{routes:?}");
            let internet = routes.is_some_and(|text| text.contains("/0 "));
            assert_eq!(default_routes(&peer).len(), if internet { 2 } else { 0 }, "{routes:?}");
        }
    }
}
