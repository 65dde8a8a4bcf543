//! Reads and deletes entries of the kernel's connection tracking table.

use super::raw_netlink::{
    AF_INET, IPPROTO_TCP, RawRequest, address_family, field, octets, read_address,
};
use crate::tcp_sockets::TcpEnds;
use netlink_packet_core::NLM_F_DUMP;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

const NETLINK_NETFILTER: i32 = 12;
/// `IPCTNL_MSG_CT_GET` and `IPCTNL_MSG_CT_DELETE` of `NFNL_SUBSYS_CTNETLINK`.
const CT_GET: u16 = 0x101;
const CT_DELETE: u16 = 0x102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_MARK: u16 = 8;
const CTA_MARK_MASK: u16 = 21;
const CTA_STATUS_MASK: u16 = 26;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
/// The attribute of each destination follows that of its source.
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_PROTO_SRC_PORT: u16 = 2;
const NLA_F_NESTED: u16 = 0x8000;
const NLA_HDRLEN: usize = 4;
const NFGENMSG_BYTES: usize = 4;
const IPS_SEEN_REPLY: u32 = 2;
const IPS_SRC_NAT: u32 = 16;
/// Maximum number of entries that are read from a dump.
const DUMPED_MAX: usize = 16_384;

/// Returns true if the kernel already tracks the connections of this network namespace.
pub fn is_tracking_connections() -> bool {
    // An idle host has no entry, so it sends a datagram to itself. It may track only one family.
    for address in [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)] {
        let _ = UdpSocket::bind((address, 0)).and_then(|it| it.send_to(&[], it.local_addr()?));
    }
    let count = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count");
    count.is_ok_and(|count| count.trim() != "0")
}

/// Deletes the entries with exactly this connection mark, in all address families.
pub fn delete_connections(mark: u32) -> io::Result<()> {
    let mut payload = vec![0; NFGENMSG_BYTES];
    payload.extend(attribute(CTA_MARK, &mark.to_be_bytes()));
    payload.extend(attribute(CTA_MARK_MASK, &u32::MAX.to_be_bytes()));
    request(CT_DELETE, &payload).send().map(drop)
}

/// Deletes the entries that have neither a reply nor source NAT, and that are selected by their source and destination.
pub fn delete_unanswered_connections(
    mut is_selected: impl FnMut(IpAddr, IpAddr) -> bool,
) -> io::Result<()> {
    let kept = IPS_SEEN_REPLY | IPS_SRC_NAT;
    // An older kernel ignores this filter.
    let mut filter = vec![0; NFGENMSG_BYTES];
    filter.extend(attribute(CTA_STATUS, &0_u32.to_be_bytes()));
    filter.extend(attribute(CTA_STATUS_MASK, &kept.to_be_bytes()));
    let dump = RawRequest { flags: NLM_F_DUMP, ..request(CT_GET, &filter) };
    for entry in dump.exchange_up_to(DUMPED_MAX)? {
        let Some((family, tuple)) = original_tuple(&entry) else { continue };
        if status(&entry).is_some_and(|status| status & kept == 0)
            && let Some([source, destination]) = tuple_addresses(family, tuple)
            && is_selected(source, destination)
        {
            let mut payload = vec![family, 0, 0, 0];
            payload.extend(attribute(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple));
            request(CT_DELETE, &payload).send()?;
        }
    }
    Ok(())
}

/// A sample of the tracked TCP connections whose server has replied, with their ends before NAT.
pub fn answered_connections() -> Vec<TcpEnds> {
    let dump = RawRequest { flags: NLM_F_DUMP, ..request(CT_GET, &[0; NFGENMSG_BYTES]) };
    let answered = |entry: &Vec<u8>| {
        let status = status(entry)?;
        original_ends(entry).filter(|_| status & IPS_SEEN_REPLY != 0)
    };
    dump.exchange_up_to(DUMPED_MAX).unwrap_or_default().iter().filter_map(answered).collect()
}

/// Returns the ends that an outbound connection had before NAT, or `None` if the kernel does not track it.
pub(super) fn find_original(translated: TcpEnds) -> Option<TcpEnds> {
    let TcpEnds { client, server } = translated;
    let family = address_family(client.ip());
    let source_address = if client.is_ipv4() { CTA_IP_V4_SRC } else { CTA_IP_V6_SRC };
    let mut addresses = Vec::new();
    let mut ports = attribute(CTA_PROTO_NUM, &[IPPROTO_TCP]);
    for (side, end) in [(0, server), (1, client)] {
        addresses.extend(attribute(source_address + side, &octets(end.ip())));
        ports.extend(attribute(CTA_PROTO_SRC_PORT + side, &end.port().to_be_bytes()));
    }
    let mut tuple = attribute(CTA_TUPLE_IP | NLA_F_NESTED, &addresses);
    tuple.extend(attribute(CTA_TUPLE_PROTO | NLA_F_NESTED, &ports));
    let mut payload = vec![family, 0, 0, 0];
    payload.extend(attribute(CTA_TUPLE_REPLY | NLA_F_NESTED, &tuple));

    original_ends(&request(CT_GET, &payload).exchange().ok()?.pop()?)
}

/// Returns `None` unless the entry is a TCP connection.
fn original_ends(entry: &[u8]) -> Option<TcpEnds> {
    let (family, original) = original_tuple(entry)?;
    let protocol = find_attribute(original, CTA_TUPLE_PROTO)?;
    find_attribute(protocol, CTA_PROTO_NUM).filter(|number| *number == [IPPROTO_TCP])?;
    let [client, server] = tuple_addresses(family, original)?;
    let end = |address: IpAddr, side: u16| {
        let port = find_attribute(protocol, CTA_PROTO_SRC_PORT + side)?;
        Some(SocketAddr::new(address, u16::from_be_bytes(field(port, 0)?)))
    };
    Some(TcpEnds { client: end(client, 0)?, server: end(server, 1)? })
}

fn status(entry: &[u8]) -> Option<u32> {
    field(find_attribute(entry.get(NFGENMSG_BYTES..)?, CTA_STATUS)?, 0).map(u32::from_be_bytes)
}

/// An entry's address family, and its tuple before NAT.
fn original_tuple(entry: &[u8]) -> Option<(u8, &[u8])> {
    Some((*entry.first()?, find_attribute(entry.get(NFGENMSG_BYTES..)?, CTA_TUPLE_ORIG)?))
}

/// The source and the destination.
fn tuple_addresses(family: u8, tuple: &[u8]) -> Option<[IpAddr; 2]> {
    let source_address = if family == AF_INET { CTA_IP_V4_SRC } else { CTA_IP_V6_SRC };
    let addresses = find_attribute(tuple, CTA_TUPLE_IP)?;
    let read = |side: u16| read_address(family, find_attribute(addresses, source_address + side)?);
    Some([read(0)?, read(1)?])
}

fn request(message_type: u16, payload: &[u8]) -> RawRequest<'_> {
    RawRequest { protocol: NETLINK_NETFILTER, message_type, flags: 0, payload }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = NLA_HDRLEN + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

pub(super) fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let value = attributes.get(NLA_HDRLEN..length)?;
        if u16::from_ne_bytes(field(attributes, 2)?) & !NLA_F_NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_testkit::namespaces::{Netns, ip, tool};
    use rustix::thread::move_into_link_name_space;
    use std::os::fd::AsFd;

    #[test]
    fn only_selected_connections_without_a_reply_are_deleted() {
        let Some(host) = Netns::new("ct").filter(|_| tool("nft", &["--version"])) else {
            return cvlan_testkit::skip("this needs network namespaces and nft");
        };
        let netns = std::fs::File::open(format!("/run/netns/{}", host.0)).unwrap();
        move_into_link_name_space(netns.as_fd(), None).unwrap();
        ip(&format!("-n {} link set lo up", host.0));
        let rules = "table ip t { chain c { type filter hook output priority 0; ct state new; }; }";
        assert!(host.command("nft").arg(rules).status().unwrap().success());

        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        let [answering, _selected, other] = [2, 3, 4].map(|n| {
            let server = UdpSocket::bind((Ipv4Addr::new(127, 0, 0, n), 0)).unwrap();
            client.send_to(&[], server.local_addr().unwrap()).unwrap();
            server
        });
        answering.send_to(&[], client.local_addr().unwrap()).unwrap();
        let other = other.local_addr().unwrap().ip();
        for unanswered in [2, 1] {
            let mut seen = Vec::new();
            let select = |_: IpAddr, to: IpAddr| {
                seen.push(to);
                to != other
            };
            delete_unanswered_connections(select).unwrap();
            assert!(seen.len() == unanswered && seen.contains(&other), "{seen:?}");
        }
    }
}
