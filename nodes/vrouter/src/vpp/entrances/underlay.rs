//! The parts of the operator's configuration that the filters depend on.

use super::{Exposure, network};
use cvlan_vpp_plan::Indexes;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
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
    /// Those in other tables. They lead into no CVLAN, but IKE listens there too.
    pub(super) other_tables: BTreeMap<u32, Vec<IpAddr>>,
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
            underlay.read_interfaces(vpp, indexes).await?;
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

    /// Ports of a bridge are omitted: their packets enter by its routed interface.
    async fn read_interfaces(&mut self, vpp: &Client, indexes: &Indexes) -> Result<(), Error> {
        let tunnels = indexes.tunnels.values().map(|(_, index)| index);
        let own: BTreeSet<&u32> =
            indexes.interfaces.values().chain(indexes.loopbacks.values()).chain(tunnels).collect();
        let unnumbered = vpp.dump(IpUnnumberedDump::default()).await?;

        let all = vpp.dump(SwInterfaceDump::default()).await?.into_iter().map(|it| it.sw_if_index);
        for sw_if_index in all.filter(|index| !own.contains(index)) {
            let is_unnumbered = unnumbered.iter().any(|found| found.sw_if_index == sw_if_index);
            for is_ipv6 in [false, true] {
                let addresses = read_addresses(vpp, sw_if_index, is_ipv6).await?;
                if is_unnumbered || !addresses.is_empty() {
                    let table = vpp.call(SwInterfaceGetTable { sw_if_index, is_ipv6 }).await?;
                    self.add_interface(sw_if_index, table.vrf_id, &addresses);
                }
            }
        }
        Ok(())
    }

    /// An interface that is down has no routes. Its networks must not enter by the default route meanwhile.
    pub(super) fn add_interface(&mut self, index: u32, table: u32, addresses: &[IpNet]) {
        let interfaces = if table == 0 { &mut self.interfaces } else { &mut self.other_tables };
        interfaces.entry(index).or_default().extend(addresses.iter().map(IpNet::addr));
        for network in addresses.iter().filter(|_| table == 0) {
            self.routes.insert(network.trunc(), vec![FibPath::via(index, network.addr())]);
        }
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

async fn read_addresses(
    vpp: &Client,
    sw_if_index: u32,
    is_ipv6: bool,
) -> Result<Vec<IpNet>, Error> {
    let found = vpp.dump(IpAddressDump { sw_if_index, is_ipv6 }).await?;
    let mut addresses: Vec<IpNet> = found.iter().map(|found| network(found.prefix)).collect();
    if is_ipv6 {
        match vpp.call(SwInterfaceIp6GetLinkLocalAddress { sw_if_index }).await {
            Ok(link_local) => addresses.push(IpAddr::from(link_local.ip).into()),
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
