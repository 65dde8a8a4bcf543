//! Derives from the network map which addresses are private, and which of them this node routes.

use cvlan_base::flows::FlowLogs;
use cvlan_base::id::NodeId;
use cvlan_link::flows::switch_of;
use cvlan_link::network_map::NetworkMap;
use cvlan_link::networks::{is_internet, parse};
use cvlan_tunnel::{FlowScope, PrefixAction, PrefixTable};
use ipnet::IpNet;

pub(super) fn scope_of(map: &NetworkMap) -> FlowScope {
    let Some(own) = map.own() else { return FlowScope::default() };
    let lists = [&own.networks, &own.networks_plain, &own.networks_standby];
    let mut routed = lists.map(|list| parse(list.as_ref())).concat();
    let translated = own.translations.iter().flat_map(|it| &it.routes);
    routed.extend(translated.filter_map(|route| route.prefix.parse::<IpNet>().ok()));

    let mut private = [map.own_addresses(), parse(own.prefixes.as_ref()), routed.clone()].concat();
    private.extend(map.subnet_routers().flat_map(|router| &router.subnets));
    private.retain(|prefix| !is_internet(prefix));
    FlowScope {
        node: NodeId::of(&own.node_id),
        addresses: map.own_addresses(),
        routed: table_of(routed),
        private: table_of(private),
        has_internet_addresses: switch_of(Some(own)) == FlowLogs::Internet,
    }
}

fn table_of(prefixes: Vec<IpNet>) -> PrefixTable {
    prefixes.into_iter().map(|prefix| (prefix, PrefixAction::Route)).collect()
}
