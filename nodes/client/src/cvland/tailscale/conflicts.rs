//! Names the cases in which the CVLAN and Tailscale cannot both work. No I/O.

use super::state::{Networks, overlaps};
use cvlan_base::fault::TAILSCALE_CONFLICT;
use cvlan_link::local::Warning;
use cvlan_system::tailscale::IPV4_RANGE;
use cvlan_tunnel::Conflict;
use ipnet::IpNet;

/// A node reports only eight faults, and its routes need some of them.
const COLLISIONS_NAMED_MAX: usize = 3;
const MOVE_RANGE: &str = "move the CVLAN with `cvlanctl cvlan update NAME --ipv4 CIDR`";

/// What Tailscale's firewall does with the tunnel's packets.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Firewall {
    /// It has no anti-spoofing rule.
    Open,
    Exempted,
    /// The exemption is off. Only the host's own rules can accept the packets.
    NotExempted,
    /// It drops them. The text has the cause and the remedy.
    Closed(String),
}

pub(super) fn warnings(networks: &Networks, firewall: &Firewall) -> Vec<Warning> {
    let mut warnings = Vec::new();
    if networks.addresses.is_empty() {
        return warnings;
    }

    if let (Firewall::Closed(cause), Some(own)) = (firewall, networks.filtered_address()) {
        let detail = format!("Tailscale's firewall drops the CVLAN's IPv4 packets: {cause}");
        warnings.push(warning(detail, Some(own.trunc())));
    }
    let has_filtered_sources =
        networks.filtered_address().is_some() || !networks.remote_subnets.is_empty();
    if *firewall == Firewall::NotExempted && has_filtered_sources {
        let detail = format!(
            "Tailscale's firewall drops the CVLAN's packets from {IPV4_RANGE}, unless a rule of this \
             host accepts them first; to admit all that the access rules allow, run `sudo cvlancli \
             set --tailscale-exemption`"
        );
        warnings.push(warning(detail, None));
    }
    if networks.tailnet.uses_exit_node {
        let detail = "Tailscale's exit node takes this machine's packets to controllers and peers, which \
            may then be unreachable; run `tailscale set --exit-node=`, and use `cvlancli exit` instead";
        warnings.push(warning(detail.to_owned(), None));
    }
    warnings.extend(networks.addresses.iter().find_map(|own| own_collision(networks, own)));
    if *firewall == Firewall::Exempted {
        warnings.extend(route_conflict(networks));
    }

    for address in networks.collisions.iter().take(COLLISIONS_NAMED_MAX) {
        let named = warning(Conflict::Tailnet(*address).to_string(), Some(IpNet::from(*address)));
        warnings.push(Warning { unreached: Some(address.to_string()), ..named });
    }
    if networks.collisions.len() > COLLISIONS_NAMED_MAX {
        let detail = format!(
            "more than {COLLISIONS_NAMED_MAX} CVLAN nodes have the address of a Tailscale node, and \
             are unreachable from this machine; {MOVE_RANGE}"
        );
        warnings.push(warning(detail, None));
    }
    warnings
}

fn own_collision(networks: &Networks, own: &IpNet) -> Option<Warning> {
    let tailnet = &networks.tailnet;
    let address = own.addr();
    if address.is_ipv6() {
        // Tailscale has no routes for single IPv6 peers, so its own address stands for them.
        let other = tailnet.own.iter().find(|other| own.contains(*other))?;
        let detail = format!(
            "the CVLAN's range {} contains the Tailscale address {other}, so IPv6 addresses may \
             collide; move the CVLAN with `cvlanctl cvlan update NAME --ipv6 CIDR`",
            own.trunc()
        );
        return Some(warning(detail, None));
    }

    tailnet.addresses().find(|other| *other == address)?;
    let detail = format!(
        "this machine's CVLAN address {address} is also in use in Tailscale; change it with \
         `cvlanctl node update NODE --address ADDRESS`, or {MOVE_RANGE}"
    );
    // If a peer has the address, the CVLAN works and only that peer is unreachable.
    Some(warning(detail, tailnet.own.contains(&address).then(|| own.trunc())))
}

fn route_conflict(networks: &Networks) -> Option<Warning> {
    let tailnet = &networks.tailnet;
    let narrower = |one: IpNet, other: IpNet| if one.contains(&other) { other } else { one };
    let range = networks.filtered_address().map(|own| own.trunc());

    let mut inside = tailnet.subnets.iter().filter(|route| IPV4_RANGE.contains(*route));
    if let Some(range) = range
        && let Some(route) = inside.find(|route| overlaps(route, &range))
    {
        let detail = format!(
            "Tailscale routes {route}, which overlaps the CVLAN's range {range}; remove that route \
             from the tailnet, or {MOVE_RANGE}"
        );
        return Some(warning(detail, Some(narrower(*route, range))));
    }

    for subnet in &networks.remote_subnets {
        if let Some(prefix) = tailnet.prefixes().find(|prefix| overlaps(prefix, subnet)) {
            let detail = format!(
                "Tailscale uses {prefix}, which overlaps the routed subnet {subnet}; publish the \
                 subnet under another prefix with `cvlanctl route update --as`"
            );
            return Some(warning(detail, Some(narrower(prefix, *subnet))));
        }
    }

    // Tailscale forwards other ranges into the tailnet. Its exit node has its own warning.
    if range.is_none() || tailnet.uses_exit_node {
        return None;
    }
    let mut subnets =
        networks.local_subnets.iter().filter(|it| it.prefix_len() > 0 && it.addr().is_ipv4());
    subnets.find_map(|subnet| {
        let route = tailnet.subnets.iter().find(|route| overlaps(route, subnet))?;
        let detail = format!(
            "Tailscale routes {route}, and drops the packets that this machine forwards to {subnet}; \
             run `tailscale set --accept-routes=false`"
        );
        Some(warning(detail, Some(narrower(*route, *subnet))))
    })
}

/// `blocked` are the addresses with which this machine certainly exchanges no packets.
fn warning(detail: String, blocked: Option<IpNet>) -> Warning {
    let shadowed_prefix = blocked.map(|prefix| prefix.to_string());
    Warning { code: TAILSCALE_CONFLICT.to_owned(), detail, shadowed_prefix, ..Warning::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::fault::DETAIL_MAX;
    use cvlan_system::tailscale::Tailnet;
    use std::net::IpAddr;
    use std::sync::Arc;

    fn networks(own: &str, route: &str) -> Networks {
        let tailnet = Tailnet::new([own.parse().unwrap()].into(), route.parse::<IpNet>().ok());
        Networks {
            tailnet: Arc::new(tailnet),
            addresses: ["100.64.0.2/24", "fd7a:115c:a1e0:1::2/64"]
                .map(|it| it.parse().unwrap())
                .into(),
            remote_subnets: vec!["100.80.0.0/16".parse().unwrap()],
            local_subnets: ["0.0.0.0/0", "192.168.7.0/24"].map(|it| it.parse().unwrap()).into(),
            ..Networks::default()
        }
    }

    #[test]
    fn each_conflict_names_its_remedy_and_the_blocked_addresses() {
        for (own, route, remedy, blocked) in [
            ("100.64.0.8", "100.64.0.9/32", "", ""),
            ("100.99.0.1", "192.168.8.0/24", "", ""),
            ("fd7a:115c:a1e0::1", "fd7a:115c:a1e0::/48", "", ""),
            ("100.99.0.1", "0.0.0.0/0", "--exit-node=", ""),
            ("100.64.0.2", "", "--address", "100.64.0.0/24"),
            ("100.99.0.1", "100.64.0.2/32", "--address", ""),
            ("fd7a:115c:a1e0:1::9", "", "--ipv6", ""),
            ("100.99.0.1", "100.64.0.0/10", "--ipv4", "100.64.0.0/24"),
            ("100.99.0.1", "100.80.1.1/32", "--as", "100.80.1.1/32"),
            ("100.99.0.1", "192.168.0.0/16", "--accept-routes=false", "192.168.7.0/24"),
        ] {
            let found = warnings(&networks(own, route), &Firewall::Exempted);
            assert_eq!(found.len(), usize::from(!remedy.is_empty()), "{own} {route}: {found:?}");
            for Warning { detail, shadowed_prefix, .. } in found {
                assert!(detail.contains("Tailscale") && detail.contains(remedy), "{detail}");
                assert!(detail.len() <= DETAIL_MAX, "{detail}");
                assert_eq!(shadowed_prefix.unwrap_or_default(), blocked, "{detail}");
            }
        }
    }

    #[test]
    fn many_collisions_leave_room_for_other_faults() {
        let collisions = (10..200u8).map(|host| IpAddr::from([100, 64, 0, host])).collect();
        let found =
            warnings(&Networks { collisions, ..networks("100.99.0.1", "") }, &Firewall::Open);
        assert_eq!(found.len(), COLLISIONS_NAMED_MAX + 1);
        assert!(found.iter().all(|warning| warning.detail.len() <= DETAIL_MAX));
    }
}
