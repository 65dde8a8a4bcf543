//! Reads VPP's actual state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use vpp_api_client::acl::{AclDetails, AclDump, AclInterfaceListDetails, AclInterfaceListDump};
use vpp_api_client::fib::FibSourceDump;
use vpp_api_client::ikev2::{Ikev2Profile, Ikev2ProfileDump};
use vpp_api_client::interface::{
    IfStatusFlags, SwInterfaceDetails, SwInterfaceDump, SwInterfaceGetTable,
};
use vpp_api_client::ip::{
    FibPath, FibPathType, IpAddressDump, IpRoute, IpRouteV2Dump, IpTable, IpTableDump,
};
use vpp_api_client::ipip::{IpipTunnel, IpipTunnelDump};
use vpp_api_client::mss_clamp::{MssClampDetails, MssClampGet};
use vpp_api_client::wireguard::{
    WireguardInterface, WireguardInterfaceDump, WireguardPeer, WireguardPeersDump,
};
use vpp_api_client::{Client, Code, Error, Prefix, Secret};

use crate::{
    Attachment, FIRST_NUMBER, Identity, Interface, Loopback, NextHop, Number, Peer, PublicKey,
    State, Table, acl, allowed_ips, loopback, site,
};

/// The name of our FIB source in VPP's main table.
pub(crate) const SOURCE: &str = "cvlan";

/// VPP's state, as returned by its dump requests.
#[derive(Clone, Debug, Default)]
pub struct Dumps {
    /// The tables of both address families.
    pub tables: Vec<IpTable>,
    /// The routes in our tables that were added through the API.
    pub routes: Vec<IpRoute>,
    pub interfaces: Vec<SwInterfaceDetails>,
    /// The WireGuard interfaces.
    pub wireguard: Vec<WireguardInterface>,
    /// The IPv4 and IPv6 tables of the WireGuard interfaces, in the same order.
    pub interface_tables: Vec<[u32; 2]>,
    /// The addresses of the WireGuard interfaces and of our loopbacks, by interface index.
    pub addresses: Vec<(u32, Prefix)>,
    /// The peers of all interfaces.
    pub peers: Vec<WireguardPeer>,
    /// TCP MSS clamps.
    pub clamps: Vec<MssClampDetails>,
    /// IP-in-IP tunnels.
    pub tunnels: Vec<IpipTunnel>,
    /// The IKE profiles of the tunnels' remote ends.
    pub profiles: Vec<Ikev2Profile>,
    /// Our FIB source in the main table.
    pub source: Option<u8>,
    /// The main table's routes from that source.
    pub main_routes: Vec<IpRoute>,
    /// `None` if VPP lacks the ACL plugin.
    pub acls: Option<Vec<AclDetails>>,
    pub bound_acls: Vec<AclInterfaceListDetails>,
}

/// The indexes that VPP assigned to its objects.
#[derive(Clone, Debug, Default)]
pub struct Indexes {
    /// The index of each CVLAN's interface.
    pub interfaces: BTreeMap<Number, u32>,
    /// The index of each peer.
    pub peers: BTreeMap<PublicKey, u32>,
    /// The index of each route's counter in `/net/route/to`.
    pub routes: BTreeMap<(Number, Prefix), u32>,
    /// The instance number and interface index of each site tunnel.
    pub tunnels: BTreeMap<(Number, Ipv4Addr), (u32, u32)>,
    /// The interface index of each loopback.
    pub loopbacks: BTreeMap<(Number, Loopback), u32>,
    /// The indexes of each interface's ACLs, the output list last.
    pub acls: BTreeMap<(Number, Attachment), Vec<u32>>,
    /// The id of our FIB source in the main table.
    pub source: Option<u8>,
    /// Sites that have an IKE profile.
    pub profiles: BTreeSet<(Number, Ipv4Addr)>,
    /// Why VPP rejected some site tunnels. These failures block nothing else.
    pub refused: BTreeMap<(Number, Ipv4Addr), Code>,
}

impl Dumps {
    pub async fn read(vpp: &Client) -> Result<Self, Error> {
        let mut dumps = Self::default();
        let tables = vpp.dump(IpTableDump {}).await?;
        dumps.tables = tables.into_iter().map(|found| found.table).collect();
        let sources = vpp.dump(FibSourceDump {}).await?;
        let api = sources.iter().find(|found| found.src.name == "API");
        let src = api
            .map(|found| found.src.id)
            .ok_or(Error::Refused { message: "fib_source_dump", code: Code::NO_SUCH_ENTRY })?;
        for table in dumps.tables.iter().filter(|table| parse_table_name(&table.name).is_some()) {
            let routes = vpp.dump(IpRouteV2Dump { src, table: table.clone() }).await?;
            dumps.routes.extend(routes.into_iter().map(|found| found.route.route));
        }
        let own = sources.iter().find(|found| found.src.name == SOURCE);
        dumps.source = own.map(|found| found.src.id);
        for is_ip6 in [false, true] {
            let Some(src) = dumps.source else { break };
            let table = IpTable { is_ip6, ..IpTable::default() };
            let routes = vpp.dump(IpRouteV2Dump { src, table }).await?;
            dumps.main_routes.extend(routes.into_iter().map(|found| found.route.route));
        }
        dumps.interfaces = vpp.dump(SwInterfaceDump::default()).await?;
        let wireguard = vpp.dump(WireguardInterfaceDump::default()).await?;
        dumps.wireguard = wireguard.into_iter().map(|found| found.interface).collect();
        for sw_if_index in dumps.wireguard.iter().filter_map(|found| found.sw_if_index) {
            let mut tables = [0; 2];
            for (is_ipv6, table) in [false, true].into_iter().zip(&mut tables) {
                *table = vpp.call(SwInterfaceGetTable { sw_if_index, is_ipv6 }).await?.vrf_id;
                let addresses = vpp.dump(IpAddressDump { sw_if_index, is_ipv6 }).await?;
                dumps.addresses.extend(addresses.iter().map(|found| (sw_if_index, found.prefix)));
            }
            dumps.interface_tables.push(tables);
        }
        let peers = vpp.dump(WireguardPeersDump::default()).await?;
        dumps.peers = peers.into_iter().map(|found| found.peer).collect();
        dumps.clamps = vpp.dump(MssClampGet::default()).await?;
        let tunnels = vpp.dump(IpipTunnelDump::default()).await?;
        dumps.tunnels = tunnels.into_iter().map(|found| found.tunnel).collect();
        let profiles = vpp.dump(Ikev2ProfileDump {}).await?;
        dumps.profiles = profiles.into_iter().map(|found| found.profile).collect();
        dumps.read_filters(vpp).await?;
        Ok(dumps)
    }

    async fn read_filters(&mut self, vpp: &Client) -> Result<(), Error> {
        for found in &self.interfaces {
            if Loopback::identify(found).is_none() {
                continue;
            }
            let sw_if_index = found.sw_if_index;
            for is_ipv6 in [false, true] {
                let addresses = vpp.dump(IpAddressDump { sw_if_index, is_ipv6 }).await?;
                self.addresses.extend(addresses.iter().map(|found| (sw_if_index, found.prefix)));
            }
        }

        self.acls = match vpp.dump(AclDump::default()).await {
            Err(Error::Incompatible { .. }) => return Ok(()),
            acls => Some(acls?),
        };
        self.bound_acls = vpp.dump(AclInterfaceListDump::default()).await?;
        Ok(())
    }
}

impl Indexes {
    /// Returns the site that this interface leads to.
    fn site(&self, number: Number, sw_if_index: u32) -> Option<NextHop> {
        let mut tunnels = self.tunnels.iter();
        let found = tunnels.find(|((of, _), (_, index))| (*of, *index) == (number, sw_if_index));
        found.map(|((_, remote), _)| NextHop::Site(*remote))
    }
}

/// Returns the VPP objects that we own, and their indexes.
pub fn actual(dumps: &Dumps) -> (State, Indexes) {
    let (mut state, mut indexes) = (State::new(), Indexes::default());
    for table in &dumps.tables {
        if let Some((number, kind)) = parse_table_name(&table.name) {
            let parts = state.entry(number).or_default();
            let [ip4, ip6] =
                if kind == Table::Egress { &mut parts.egress_tables } else { &mut parts.tables };
            *(if table.is_ip6 { ip6 } else { ip4 }) = true;
        }
    }
    for (found, tables) in dumps.wireguard.iter().zip(&dumps.interface_tables) {
        let number = found.user_instance.and_then(|instance| instance.checked_sub(FIRST_NUMBER));
        let (Some(number), Some(sw_if_index)) = (number, found.sw_if_index) else { continue };
        let parts = state.entry(number).or_default();
        parts.interface =
            Some(interface(dumps, found, sw_if_index, *tables == [number + FIRST_NUMBER; 2]));
        parts.peers = peers(dumps, sw_if_index, &mut indexes);
        indexes.interfaces.insert(number, sw_if_index);
    }
    site::actual(dumps, &mut state, &mut indexes);
    loopback::actual(dumps, &mut state, &mut indexes);
    acl::actual(dumps, &mut state, &mut indexes);
    indexes.source = dumps.source;
    read_ranges(dumps, &mut state, &indexes);
    read_routes(dumps, &mut state, &mut indexes);
    (state, indexes)
}

fn read_ranges(dumps: &Dumps, state: &mut State, indexes: &Indexes) {
    for route in &dumps.main_routes {
        let path = route.paths.first();
        let interface = path.and_then(|path| path.sw_if_index);
        let loopback = indexes.loopbacks.iter().find(|(_, index)| Some(**index) == interface);
        let number = match loopback {
            Some(((number, _), _)) => *number,
            None => {
                path.and_then(|path| path.table_id.checked_sub(FIRST_NUMBER)).unwrap_or(Number::MAX)
            }
        };
        state.entry(number).or_default().ranges.insert(route.prefix, loopback.is_some());
    }
}

fn read_routes(dumps: &Dumps, state: &mut State, indexes: &mut Indexes) {
    for route in &dumps.routes {
        let Some((number, table)) = Table::identify(route.table_id) else { continue };
        let policy = indexes.loopbacks.get(&(number, Loopback::Policy)).copied();
        let ours = indexes.interfaces.get(&number).copied();
        let next_hop = match route.paths.as_slice() {
            [path] if policy.is_some() && path.sw_if_index == policy => Some(NextHop::Policy),
            [path] if ours.is_some() && path.sw_if_index == ours => {
                path.next_hop().map(NextHop::Peer)
            }
            [FibPath { sw_if_index: None, table_id: 0, r#type: FibPathType::Normal, .. }] => {
                Some(NextHop::Main)
            }
            [path] => path.sw_if_index.and_then(|index| indexes.site(number, index)),
            _ => None,
        };

        let parts = state.entry(number).or_default();
        let routes =
            if table == Table::Egress { &mut parts.egress_routes } else { &mut parts.routes };
        routes.insert(route.prefix, next_hop);
        if next_hop != Some(NextHop::Policy) {
            indexes.routes.insert((number, route.prefix), route.stats_index);
        }
    }
}

fn interface(
    dumps: &Dumps,
    found: &WireguardInterface,
    sw_if_index: u32,
    is_in_tables: bool,
) -> Interface {
    let details = dumps.interfaces.iter().find(|each| each.sw_if_index == sw_if_index);
    let [mtu, ..] = details.map(|details| details.mtu).unwrap_or_default();
    let clamp = dumps.clamps.iter().find(|each| each.sw_if_index == sw_if_index);
    let addresses = dumps.addresses.iter().filter(|(index, _)| *index == sw_if_index);
    Interface {
        identity: Identity {
            public_key: found.public_key,
            port: found.port,
            source: found.src_ip,
            is_in_tables,
        },
        private_key: Secret::default(),
        mtu,
        mss: clamp.map_or(0, |clamp| clamp.ipv4_mss),
        addresses: addresses.map(|(_, prefix)| *prefix).collect::<BTreeSet<_>>(),
        is_up: details.is_some_and(|details| details.flags.contains(IfStatusFlags::ADMIN_UP)),
    }
}

fn peers(dumps: &Dumps, sw_if_index: u32, indexes: &mut Indexes) -> BTreeMap<PublicKey, Peer> {
    let mut peers = BTreeMap::new();
    for found in dumps.peers.iter().filter(|peer| peer.sw_if_index == sw_if_index) {
        indexes.peers.extend(found.peer_index.map(|index| (found.public_key, index)));
        let peer = Peer {
            allowed_ips: found.allowed_ips.iter().copied().map(allowed_ips::from_vpp).collect(),
            admits_other_family: found.allowed_ips.iter().any(|prefix| prefix.address.is_ipv4()),
            keepalive: found.persistent_keepalive,
            endpoint: found.endpoint.map(|address| (address, found.port).into()),
        };
        peers.insert(found.public_key, peer);
    }
    peers
}

/// Returns the name of a CVLAN's table.
pub(crate) fn table_name(table_id: u32) -> String {
    format!("cvlan:{}", table_id - FIRST_NUMBER)
}

fn parse_table_name(name: &str) -> Option<(Number, Table)> {
    Table::identify(FIRST_NUMBER.checked_add(name.strip_prefix("cvlan:")?.parse().ok()?)?)
}
