//! Loopbacks that carry ACLs. A packet that is routed to one passes its output ACL, then its input
//! ACL, and is routed again in the loopback's table.
//!
//! VPP's sessions need both directions of one interface, and a WireGuard interface has no output
//! ACLs. The last call brings a loopback up, so a crash leaves a detectably incomplete one.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use vpp_api_client::interface::{
    CreateLoopbackInstance, DeleteLoopback, IfStatusFlags, SwInterfaceAddDelAddress,
    SwInterfaceDetails, SwInterfaceSetFlags, SwInterfaceSetTable,
};
use vpp_api_client::ip::FibPath;
use vpp_api_client::ip_neighbor::{IpNeighbor, IpNeighborAddDel, IpNeighborFlags};
use vpp_api_client::{Client, Code, Error, Prefix};

use crate::{Dumps, Indexes, Number, State, Table};

/// The instance number of the first loopback. Each CVLAN has two, and VPP's end at 16,383.
const FIRST_LOOPBACK: u32 = 10_000;
/// The locally administered prefix of our MAC addresses. The instance number follows.
const MAC_PREFIX: [u8; 4] = *b"\x02cvl";

/// The purpose of a loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loopback {
    /// Checks the source addresses of packets from VPP's main table.
    Lan,
    /// Applies the access rules to every forwarded packet.
    Policy,
}

impl Loopback {
    /// VPP names the interface `loop` and this number.
    pub fn instance(self, number: Number) -> u32 {
        FIRST_LOOPBACK + 2 * number + self as u32
    }

    /// Returns the CVLAN and purpose of an interface that is one of our loopbacks.
    pub fn identify(interface: &SwInterfaceDetails) -> Option<(Number, Self)> {
        let instance = interface.l2_address.strip_prefix(&MAC_PREFIX)?.try_into().ok()?;
        let offset = u32::from(u16::from_be_bytes(instance)).checked_sub(FIRST_LOOPBACK)?;
        Some((offset / 2, if offset % 2 == 0 { Self::Lan } else { Self::Policy }))
    }

    /// VPP needs an address to accept a family, and sends ICMP errors from it.
    pub(crate) fn addresses(self, gateway: &[Prefix]) -> BTreeSet<Prefix> {
        let address = |own: &Prefix| match self {
            Self::Lan => reserved_address(*own, 1),
            Self::Policy => own.address,
        };
        gateway.iter().map(address).map(Prefix::host).collect()
    }

    fn table(self) -> Table {
        match self {
            Self::Lan => Table::Ingress,
            Self::Policy => Table::Egress,
        }
    }
}

/// An address of the prefix's family that no host has (RFC 3927, section 2.1; RFC 6666).
fn reserved_address(family: Prefix, host: u8) -> IpAddr {
    match family.address {
        IpAddr::V4(_) => Ipv4Addr::new(169, 254, 255, host).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, host.into()).into(),
    }
}

/// A static neighbour with the loopback's own MAC address.
fn next_hop(family: Prefix) -> IpAddr {
    reserved_address(family, 2)
}

/// The path of a route through a loopback.
pub(crate) fn path(sw_if_index: u32, prefix: Prefix) -> FibPath {
    FibPath::via(sw_if_index, next_hop(prefix))
}

/// Adds VPP's loopbacks to the state, including incomplete ones.
pub(crate) fn actual(dumps: &Dumps, state: &mut State, indexes: &mut Indexes) {
    for found in &dumps.interfaces {
        let Some((number, loopback)) = Loopback::identify(found) else { continue };
        let addresses = dumps.addresses.iter().filter(|(index, _)| *index == found.sw_if_index);
        let is_complete = found.flags.contains(IfStatusFlags::ADMIN_UP);
        let addresses = is_complete.then(|| addresses.map(|(_, prefix)| *prefix).collect());

        state.entry(number).or_default().loopbacks.insert(loopback, addresses);
        indexes.loopbacks.insert((number, loopback), found.sw_if_index);
    }
}

/// Creates a loopback, and returns its interface index.
pub(crate) async fn create(
    vpp: &Client,
    number: Number,
    loopback: Loopback,
    addresses: BTreeSet<Prefix>,
) -> Result<u32, Error> {
    let user_instance = loopback.instance(number);
    let [a, b, c, d] = MAC_PREFIX;
    let [.., high, low] = user_instance.to_be_bytes();
    let mac_address = [a, b, c, d, high, low];
    let request = CreateLoopbackInstance { mac_address, is_specified: true, user_instance };
    let sw_if_index = vpp.call(request).await?.sw_if_index;

    let vrf_id = loopback.table().id(number);
    for is_ipv6 in [false, true] {
        vpp.call(SwInterfaceSetTable { sw_if_index, is_ipv6, vrf_id }).await?;
    }
    for prefix in addresses {
        vpp.call(SwInterfaceAddDelAddress { sw_if_index, is_add: true, del_all: false, prefix })
            .await?;
        let flags = IpNeighborFlags::STATIC | IpNeighborFlags::NO_FIB_ENTRY;
        let neighbor = IpNeighbor { sw_if_index, flags, mac_address, ip_address: next_hop(prefix) };
        vpp.call(IpNeighborAddDel { is_add: true, neighbor }).await?;
    }

    vpp.call(SwInterfaceSetFlags { sw_if_index, flags: IfStatusFlags::ADMIN_UP }).await?;
    Ok(sw_if_index)
}

/// Deletes a loopback, even an incomplete one. VPP 24.10 crashes if it still has a neighbour.
pub(crate) async fn delete(vpp: &Client, sw_if_index: u32) -> Result<(), Error> {
    vpp.call(SwInterfaceSetFlags { sw_if_index, flags: IfStatusFlags::default() }).await?;
    for family in [Prefix::default(), Prefix::host(Ipv6Addr::UNSPECIFIED.into())] {
        let neighbor = IpNeighbor {
            sw_if_index,
            flags: IpNeighborFlags::STATIC,
            mac_address: [0; 6],
            ip_address: next_hop(family),
        };
        match vpp.call(IpNeighborAddDel { is_add: false, neighbor }).await {
            Ok(_) | Err(Error::Refused { code: Code::NO_SUCH_ENTRY, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    vpp.call(DeleteLoopback { sw_if_index }).await.map(drop)
}
