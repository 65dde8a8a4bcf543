//! The parts of the operator's configuration that the filters depend on.

use super::{Exposure, network};
use cvlan_vpp_plan::Indexes;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use vpp_api_client::ikev2::Ikev2ProfileDump;
use vpp_api_client::interface::{SwInterfaceDump, SwInterfaceGetTable};
use vpp_api_client::ip::{
    FibPath, FibPathType, IpAddressDump, IpRouteDump, IpTable, IpUnnumberedDump,
    SwInterfaceIp6GetLinkLocalAddress,
};
use vpp_api_client::ipsec::{IpsecSaV5Dump, IpsecSadFlags};
use vpp_api_client::{Client, Code, Error};

/// Maximum number of routes through which a next hop is resolved.
const RECURSION_MAX: usize = 4;
/// The lowest id of the SAs that IKEv2 installs.
const FIRST_IKE_SA_ID: u32 = 1 << 31;

#[derive(Default)]
pub(in crate::vpp) struct Underlay {
    /// The operator's layer 3 interfaces in the main table, with their addresses.
    pub(super) interfaces: BTreeMap<u32, Vec<IpAddr>>,
    /// The main table, if it leads into a CVLAN.
    pub(super) routes: BTreeMap<IpNet, Vec<FibPath>>,
    /// The operator's own IPsec needs the IKE ports, for peers that we do not know.
    pub(super) uses_ike_ports: bool,
}

impl Underlay {
    /// Reads only what this exposure needs.
    pub(super) async fn read(
        vpp: &Client,
        indexes: &Indexes,
        exposure: &Exposure,
    ) -> Result<Self, Error> {
        let mut underlay = Self::default();
        if exposure.listens_for_ike || !exposure.ranges.is_empty() {
            underlay.interfaces = read_interfaces(vpp, indexes).await?;
        }
        underlay.uses_ike_ports = exposure.listens_for_ike && uses_ike_ports(vpp).await?;

        let families = exposure.ranges.keys().map(|range| range.addr().is_ipv6());
        for is_ip6 in families.collect::<BTreeSet<_>>() {
            let table = IpTable { is_ip6, ..IpTable::default() };
            let routes = vpp.dump(IpRouteDump { table }).await?.into_iter().map(|it| it.route);
            underlay
                .routes
                .extend(routes.map(|route| (network(route.prefix).trunc(), route.paths)));
        }
        Ok(underlay)
    }

    /// The interface that has this address.
    pub fn interface_of(&self, address: IpAddr) -> Option<u32> {
        let found = self.interfaces.iter().find(|(_, addresses)| addresses.contains(&address));
        found.map(|(interface, _)| *interface)
    }

    /// Returns true if the longest match for the whole prefix has a path through this interface.
    pub(super) fn leads_to(&self, interface: u32, prefix: IpNet) -> bool {
        self.resolves_via(interface, prefix, RECURSION_MAX)
    }

    fn resolves_via(&self, interface: u32, prefix: IpNet, depth: usize) -> bool {
        let mut covering = std::iter::successors(Some(prefix), IpNet::supernet);
        let paths = covering.find_map(|prefix| self.routes.get(&prefix)).into_iter().flatten();
        let mut paths = paths.filter(|path| path.r#type == FibPathType::Normal);
        paths.any(|path| match (path.sw_if_index, path.next_hop()) {
            (Some(index), _) => index == interface,
            (None, Some(next_hop)) if path.table_id == 0 && depth > 0 => {
                self.resolves_via(interface, next_hop.into(), depth - 1)
            }
            (None, _) => false,
        })
    }
}

/// Ports of a bridge are omitted: their packets enter by its routed interface.
async fn read_interfaces(
    vpp: &Client,
    indexes: &Indexes,
) -> Result<BTreeMap<u32, Vec<IpAddr>>, Error> {
    let tunnels = indexes.tunnels.values().map(|(_, index)| index);
    let own: BTreeSet<&u32> =
        indexes.interfaces.values().chain(indexes.loopbacks.values()).chain(tunnels).collect();
    let unnumbered = vpp.dump(IpUnnumberedDump::default()).await?;

    let mut interfaces = BTreeMap::new();
    let all = vpp.dump(SwInterfaceDump::default()).await?.into_iter().map(|it| it.sw_if_index);
    for sw_if_index in all.filter(|index| !own.contains(index)) {
        let is_unnumbered = unnumbered.iter().any(|found| found.sw_if_index == sw_if_index);
        for is_ipv6 in [false, true] {
            let addresses = read_addresses(vpp, sw_if_index, is_ipv6).await?;
            if (is_unnumbered || !addresses.is_empty())
                && vpp.call(SwInterfaceGetTable { sw_if_index, is_ipv6 }).await?.vrf_id == 0
            {
                interfaces.entry(sw_if_index).or_insert_with(Vec::new).extend(addresses);
            }
        }
    }
    Ok(interfaces)
}

async fn read_addresses(
    vpp: &Client,
    sw_if_index: u32,
    is_ipv6: bool,
) -> Result<Vec<IpAddr>, Error> {
    let found = vpp.dump(IpAddressDump { sw_if_index, is_ipv6 }).await?;
    let mut addresses: Vec<IpAddr> = found.iter().map(|found| found.prefix.address).collect();
    if is_ipv6 {
        match vpp.call(SwInterfaceIp6GetLinkLocalAddress { sw_if_index }).await {
            Ok(link_local) => addresses.push(Ipv6Addr::from(link_local.ip).into()),
            Err(Error::Refused { code: Code::IP6_NOT_ENABLED, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(addresses)
}

async fn uses_ike_ports(vpp: &Client) -> Result<bool, Error> {
    let profiles = vpp.dump(Ikev2ProfileDump {}).await?;
    let mut sas = vpp.dump(IpsecSaV5Dump::default()).await?.into_iter().map(|it| it.entry);
    Ok(profiles.iter().any(|found| !found.profile.name.starts_with("cvlan:"))
        || sas.any(|sa| sa.sad_id < FIRST_IKE_SA_ID && sa.flags.contains(IpsecSadFlags::UDP_ENCAP)))
}
