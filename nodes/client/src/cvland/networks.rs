//! Tracks which subnets are routed through which machine.

use super::config::{Exit, Forwarded, RemoteSubnet, Routes};
use super::translation::add_translations;
use cvlan_link::network_map::NetworkMap;
use cvlan_link::networks::{is_internet, parse, rejected};
use cvlan_proto::v1;
use ipnet::IpNet;
use std::collections::BTreeSet;
use uuid::Uuid;

/// Computes the routes, given the selected exit node `chosen`. A subnet that this machine routes
/// itself is never routed through a peer.
pub(super) fn routes(map: &NetworkMap, chosen: Option<Uuid>) -> Routes {
    routes_of(map, map.own().unwrap_or(&v1::Self_::default()), chosen)
}

/// The same, as if these routes through this machine did not exist.
pub(super) fn routes_without(map: &NetworkMap, chosen: Option<Uuid>, refused: &[IpNet]) -> Routes {
    let is_kept =
        |text: &String| !text.parse().is_ok_and(|it: IpNet| refused.contains(&it.trunc()));
    let mut own = map.own().cloned().unwrap_or_default();
    for list in [&mut own.networks, &mut own.networks_plain, &mut own.prefixes] {
        let all = list.take().map(Vec::<String>::from).unwrap_or_default();
        *list = Some(Vec::from_iter(all.into_iter().filter(is_kept)).into());
    }
    own.translations.iter_mut().for_each(|it| it.routes.retain(|route| is_kept(&route.prefix)));
    routes_of(map, &own, chosen)
}

fn routes_of(map: &NetworkMap, own: &v1::Self_, chosen: Option<Uuid>) -> Routes {
    let forwarded = forwarded(own);
    let own_subnets = || forwarded.iter().map(|own| own.network).filter(|own| !is_internet(own));
    let is_own = |network: &IpNet| own_subnets().any(|own| own.contains(network));
    let (mut routers, mut routed) = (BTreeSet::new(), BTreeSet::new());
    for router in map.subnet_routers() {
        routed.extend(router.subnets.iter().copied());
        for network in router.subnets.iter().filter(|network| !is_own(network)) {
            routers.insert((*network, router.id));
        }
    }
    let behind = routers.into_iter().map(|(network, router)| RemoteSubnet { network, router });
    let mut routes = Routes {
        behind: behind.collect(),
        exit: chosen.map(|router| exit_of(map, router)),
        rejected: rejected(own, &routed),
        standby: parse(own.networks_standby.as_ref()),
        excluded: excluded(own, &forwarded, routed),
        forwarded,
        ..Routes::default()
    };
    add_translations(&mut routes, own);
    routes
}

/// The selection persists if the machine stops being an exit node, so that traffic is never rerouted without the user's
/// decision.
pub(super) fn exit_of(map: &NetworkMap, router: Uuid) -> Exit {
    let peer = map.peer(&router);
    let internet = peer.map(|peer| peer.default_routes.clone()).unwrap_or_default();
    Exit { router, internet, answers_dns: peer.is_some_and(|peer| peer.answers_dns) }
}

/// Keeps DNS with a selected machine that is deleted, hidden or not an exit node any more. Lookups then fail as its traffic does.
pub(super) fn keep_exit_dns(routes: &mut Routes, previous: &Routes) {
    if let Some(exit) = routes.exit.as_mut().filter(|exit| exit.internet.is_empty()) {
        let previous = previous.exit.as_ref().filter(|previous| previous.router == exit.router);
        exit.answers_dns |= previous.is_none_or(|previous| previous.answers_dns);
    }
}

fn forwarded(own: &v1::Self_) -> Vec<Forwarded> {
    let inbound_networks = parse(own.networks_inbound.as_ref());
    let mut all = Vec::new();
    for (list, masquerade) in [(&own.networks, true), (&own.networks_plain, false)] {
        for network in parse(list.as_ref()) {
            all.push(Forwarded {
                network,
                masquerade,
                inbound: inbound_networks.contains(&network),
            });
        }
    }
    all
}

/// Older controllers send no prefixes. In that case only `routed`, the routes of visible peers, is
/// used.
fn excluded(own: &v1::Self_, forwarded: &[Forwarded], mut routed: BTreeSet<IpNet>) -> Vec<IpNet> {
    routed.extend(parse(own.prefixes.as_ref()));
    forwarded.iter().for_each(|own| _ = routed.remove(&own.network));
    let is_inside = |prefix: &IpNet| forwarded.iter().any(|own| own.network.contains(prefix));
    routed.into_iter().filter(is_inside).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_link::network_map::SharedMap;

    fn list(text: &str) -> Option<cvlan_proto::StringList> {
        Some(text.split_whitespace().map(str::to_owned).collect::<Vec<_>>().into())
    }

    fn peer(n: u8, routes: &str) -> v1::Peer {
        let node_id = Uuid::from_bytes([n; 16]).to_string();
        v1::Peer { node_id, routes: list(routes), ..v1::Peer::default() }
    }

    /// Lists the subnets with the last byte of their routers. This machine's subnets come last,
    /// without a router.
    fn summarize(networks: &SharedMap) -> String {
        let routes = routes(&networks.read(), None);
        let behind =
            routes.behind.iter().map(|b| format!("{}={}", b.network, b.router.as_bytes()[0]));
        let own = routes.forwarded.iter().map(|own| {
            let plain = if own.masquerade { "" } else { " plain" };
            format!("{}{plain}{}", own.network, if own.inbound { " inbound" } else { "" })
        });
        behind.chain(own).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn subnets_move_between_routers() {
        let (networks, id) = (SharedMap::default(), |n| Uuid::from_bytes([n; 16]));
        networks.apply_full(None, &[peer(1, "10.1.0.0/24 10.2.0.0/24"), peer(2, "")]);
        assert_eq!(summarize(&networks), "10.1.0.0/24=1, 10.2.0.0/24=1");
        networks.apply_delta(None, &[peer(1, "10.2.0.0/24"), peer(2, "10.1.0.0/24")], &[]);
        assert_eq!(summarize(&networks), "10.1.0.0/24=2, 10.2.0.0/24=1");
        networks.apply_delta(None, &[], &[id(1)]);
        assert_eq!(summarize(&networks), "10.1.0.0/24=2");
        let own = v1::Self_ {
            networks: list("10.1.0.0/24"),
            networks_plain: list("10.3.0.0/24"),
            networks_inbound: list("10.3.0.0/24"),
            ..v1::Self_::default()
        };
        networks.apply_delta(Some(&own), &[], &[]);
        assert_eq!(summarize(&networks), "10.1.0.0/24, 10.3.0.0/24 plain inbound");
        networks.apply_delta(Some(&v1::Self_::default()), &[], &[]);
        assert_eq!(summarize(&networks), "10.1.0.0/24=2");
    }

    #[test]
    fn a_prefix_of_a_hidden_router_is_rejected_and_not_forwarded() {
        let own = v1::Self_ {
            networks: list("10.1.0.0/16"),
            networks_standby: list("10.3.0.0/24"),
            prefixes: list("10.1.0.0/16 10.1.5.0/24 10.2.0.0/16 10.2.5.0/24 10.3.0.0/24"),
            ..v1::Self_::default()
        };
        let networks = SharedMap::default();
        let check = |networks: &SharedMap, rejected: &str| {
            let routes = routes(&networks.read(), None);
            let expected = [rejected, "10.1.5.0/24"].map(|text| parse(list(text).as_ref()));
            assert_eq!([routes.rejected, routes.excluded], expected);
        };
        networks.apply_full(Some(&own), &[peer(1, "10.2.0.0/16")]);
        check(&networks, "10.2.5.0/24");
        networks.apply_delta(None, &[peer(2, "10.2.5.0/24")], &[Uuid::from_bytes([1; 16])]);
        check(&networks, "10.2.0.0/16");
    }

    #[test]
    fn dns_stays_with_an_exit_node_that_disappears() {
        let (map, id) = (SharedMap::default(), Uuid::from_bytes([1; 16]));
        let answering = v1::Peer { answers_dns: Some(true), ..peer(1, "0.0.0.0/0") };
        let mut previous = Routes::default();
        for (peers, expected) in [
            (vec![answering], true),
            (vec![peer(1, "")], true),
            (vec![], true),
            // Its agent was rolled back.
            (vec![peer(1, "0.0.0.0/0")], false),
            (vec![], false),
        ] {
            map.apply_full(None, &peers);
            let mut routes = routes(&map.read(), Some(id));
            keep_exit_dns(&mut routes, &previous);
            assert_eq!(routes.exit.as_ref().unwrap().answers_dns, expected, "{peers:?}");
            previous = routes;
        }
    }

    #[test]
    fn exit_node_is_used_only_if_selected() {
        let (networks, id) = (SharedMap::default(), |n| Uuid::from_bytes([n; 16]));
        // This machine is an exit node, but still reaches subnets through other routers.
        let own = v1::Self_ { networks: list("0.0.0.0/0"), ..v1::Self_::default() };
        networks
            .apply_full(Some(&own), &[peer(1, "0.0.0.0/0 10.1.0.0/24"), peer(2, "0.0.0.0/0 ::/0")]);
        assert_eq!(summarize(&networks), "10.1.0.0/24=1, 0.0.0.0/0");
        assert_eq!(routes(&networks.read(), None).exit, None);
        let internet = |networks: &SharedMap, n| {
            let exit = routes(&networks.read(), Some(id(n))).exit.unwrap();
            assert_eq!(exit.router, id(n));
            exit.internet.len()
        };
        assert_eq!([1, 2, 3].map(|n| internet(&networks, n)), [1, 2, 0]);
        networks.apply_delta(None, &[peer(2, "10.2.0.0/24")], &[id(1)]);
        assert_eq!([1, 2].map(|n| internet(&networks, n)), [0, 0]);
    }
}
