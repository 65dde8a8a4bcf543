//! A second device that takes a tunnel's UDP queries, so that they do not fill the tunnel's queue.
//!
//! ```text
//!  routes, firewall ─► cvlan0 ─► tc filter: UDP to port 53? ─yes─► queue of cvlan-dns51820
//!                                                           ─no──► queue of cvlan0
//! ```
//! The filter runs after routing and the firewall, and responses return through the tunnel's device. So neither
//! sees the second device. It has no address and no route.
//!
//! It is a TAP device, although the redirected packets have no Ethernet header. A program that binds a socket to it
//! therefore fails at address resolution, and cannot bypass the firewall's rules for the tunnel's device.

use super::netlink::{Netlink, ignore_error};
use crate::heartbeat::Heartbeat;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, LinkAttribute, LinkMessage,
};
use netlink_packet_route::tc::{
    TcAction, TcActionAttribute, TcActionGeneric, TcActionMirror, TcActionMirrorOption,
    TcActionOption, TcActionType, TcAttribute, TcFilterU32, TcFilterU32Option, TcHandle, TcMessage,
    TcMirror, TcMirrorActionType, TcOption, TcU32Key, TcU32Selector, TcU32SelectorFlags,
};
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, SocketType, socket};
use std::io::{self, ErrorKind};
use std::thread::{Builder, JoinHandle};
use tun_rs::{DeviceBuilder, Layer};

/// The filters' priority. An operator's filters with an automatic one (49,152 and below) come first.
const PRIORITY: u32 = 53_053;
const ETH_P_ALL: u16 = 3;
const CLSACT: TcHandle = TcHandle::new(0xffff, 0);
const PACKET_BYTES_MAX: usize = 1 << 16;

/// The offset, mask and value of a 32-bit word of a packet.
type Key = (i32, u32, u32);
/// IPv4 without options, not a fragment, UDP, destination port 53.
const IPV4_QUERY: &[Key] =
    &[(0, 0xff00_0000, 0x4500_0000), (4, 0x3fff, 0), (8, 0xff_0000, 17 << 16), (20, 0xffff, 53)];
/// IPv6, UDP as the next header, destination port 53.
const IPV6_QUERY: &[Key] = &[(0, 0xf000_0000, 0x6000_0000), (4, 0xff00, 17 << 8), (40, 0xffff, 53)];

/// The device, its filters and the thread that reads it. Dropping it removes them.
pub struct QueryDevice {
    name: String,
    index: u32,
    tunnel: String,
    /// With these two, the removal needs no new file descriptor.
    tunnel_index: i32,
    netlink: Netlink,
    reader: JoinHandle<()>,
}

impl QueryDevice {
    /// For the tunnel with this device and UDP port. `receive` gets single IP packets with complete checksums, and
    /// the Ethernet broadcasts of the kernel.
    pub fn open(
        tunnel: &str,
        port: u16,
        receive: impl Fn(&[u8]) + Send + 'static,
    ) -> io::Result<Self> {
        let tunnel_index = index_of(tunnel)?;
        let name = format!("cvlan-dns{port}");
        let device =
            DeviceBuilder::new().name(&name).layer(Layer::L2).enable(false).build_sync()?;
        let (index, netlink) = (device.if_index()?, Netlink::open()?);
        // Fails without IPv6, which then assigns no link-local address either.
        let _ = netlink.change(Message::SetLink(no_link_local_message(index)), 0);
        // The removal of the device ends the blocking read.
        let reader = Builder::new().name("dns-device".to_owned()).spawn(move || {
            let (mut buffer, heartbeat) = (vec![0; PACKET_BYTES_MAX], Heartbeat::new("DNS device"));
            loop {
                match device.recv(&mut buffer) {
                    Ok(length) => {
                        heartbeat.busy();
                        receive(buffer.get(..length).unwrap_or_default());
                        heartbeat.idle();
                    }
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(_) => return,
                }
            }
        })?;
        remove_filters(&netlink, tunnel_index);
        let mut opened =
            Self { name, index, tunnel: tunnel.to_owned(), tunnel_index, netlink, reader };
        opened.repair()?;
        Ok(opened)
    }

    /// Removes the filters of a killed process. They remain as long as the tunnel's device does.
    pub fn clean_up(tunnel: &str) {
        if let (Ok(netlink), Ok(tunnel)) = (Netlink::open(), index_of(tunnel)) {
            remove_filters(&netlink, tunnel);
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Restores what another program, or a new tunnel device, has undone. After an error, drop the device.
    pub fn repair(&mut self) -> io::Result<()> {
        if self.reader.is_finished() {
            return Err(io::Error::new(ErrorKind::NotFound, "the device was removed"));
        }
        self.tunnel_index = index_of(&self.tunnel)?;
        let (netlink, tunnel) = (&self.netlink, self.tunnel_index);
        netlink.set_link_up(self.index)?;
        // Succeeds if it exists. Fails beside an `ingress` qdisc, which would apply the filters to received packets.
        let mut qdisc = TcMessage::with_index(tunnel);
        (qdisc.header.handle, qdisc.header.parent) = (CLSACT, TcHandle::CLSACT);
        qdisc.attributes.push(TcAttribute::Kind("clsact".to_owned()));
        netlink.change(Message::NewQdisc(qdisc), NLM_F_CREATE)?;
        for (node, keys) in [(1, IPV4_QUERY), (2, IPV6_QUERY)] {
            let mut filter = filter_message(tunnel);
            filter.header.handle.minor = node;
            filter.attributes = redirect_attributes(keys, self.index);
            let added = netlink.change(Message::NewFilter(filter), NLM_F_CREATE | NLM_F_EXCL);
            // The u32 classifier reports an existing node as ENOSPC.
            ignore_error(added, ErrorKind::StorageFull)?;
        }
        Ok(())
    }
}

impl Drop for QueryDevice {
    fn drop(&mut self) {
        remove_filters(&self.netlink, self.tunnel_index);
        let _ = self.netlink.change(Message::DelLink(link_message(self.index)), 0);
    }
}

/// Returns a tunnel's queries to its own queue. The qdisc stays, because an operator may have added filters to it.
fn remove_filters(netlink: &Netlink, tunnel: i32) {
    let _ = netlink.change(Message::DelFilter(filter_message(tunnel)), 0);
}

fn index_of(ifname: &str) -> io::Result<i32> {
    let socket = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    Ok(name_to_index(socket, ifname)?.cast_signed())
}

fn link_message(device: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = device;
    message
}

fn no_link_local_message(device: u32) -> LinkMessage {
    let mut message = link_message(device);
    let inet6 = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
    message.attributes.push(LinkAttribute::AfSpecUnspec(vec![inet6]));
    message
}

/// Identifies all egress filters of [`PRIORITY`].
fn filter_message(device: i32) -> TcMessage {
    let mut message = TcMessage::with_index(device);
    message.header.parent = TcHandle::new(CLSACT.major, TcHandle::MIN_EGRESS);
    message.header.info = PRIORITY << 16 | u32::from(ETH_P_ALL.to_be());
    message
}

/// `u32 match KEYS action mirred egress redirect dev TARGET`, in the terms of tc(8).
fn redirect_attributes(keys: &[Key], target: u32) -> Vec<TcAttribute> {
    let mut selector = TcU32Selector::default();
    selector.flags = TcU32SelectorFlags::Terminal;
    for (offset, mask, value) in keys {
        let mut key = TcU32Key::default();
        (key.off, key.mask, key.val) = (*offset, *mask, *value);
        selector.keys.push(key);
    }
    let mut generic = TcActionGeneric::default();
    generic.action = TcActionType::Stolen;
    let mirror = TcMirror::new(generic, TcMirrorActionType::EgressRedir, target);
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind(TcActionMirror::KIND.to_owned()),
        TcActionAttribute::Options(vec![TcActionOption::Mirror(TcActionMirrorOption::Params(
            mirror,
        ))]),
    ];
    let options = [TcFilterU32Option::Selector(selector), TcFilterU32Option::Action(vec![action])];
    vec![
        TcAttribute::Kind(TcFilterU32::KIND.to_owned()),
        TcAttribute::Options(options.map(TcOption::U32).into()),
    ]
}
