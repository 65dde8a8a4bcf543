//! Reads Linux interfaces: addresses from getifaddrs(3), everything else from sysfs and procfs.

use super::upstream;
use crate::interfaces::{InterfaceAddress, InterfaceKind, Interfaces};
use getifaddrs::{Address, InterfaceFlags};
use ipnet::IpNet;
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, SocketType, socket};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

/// Maximum number of addresses that are read.
const ADDRESSES_MAX: usize = 1_024;
/// Maximum number of bridge ports that are read.
const PORTS_MAX: usize = 1_024;
/// Flags of IPv6 addresses that are not advertised: temporary, DAD-failed and deprecated (`IFA_F_*`
/// in linux/if_addr.h).
const IPV6_TRANSIENT_FLAGS: u8 = 0x01 | 0x08 | 0x20;
/// Interface types (`ARPHRD_*` in linux/if_arp.h) of tunnels: IPv4, IPv6, SIT and GRE in IP, and
/// those without a link layer, such as WireGuard and TUN devices.
const TUNNEL_TYPES: [u32; 6] = [768, 769, 776, 778, 823, 65_534];
/// `IFF_BROADCAST` and `IFF_NOARP`: a broadcast network without address resolution.
const BROADCAST_NOARP: u32 = 0x02 | 0x80;

/// Reads a snapshot of the interfaces.
pub fn interfaces_read() -> io::Result<Interfaces> {
    let (routers, own) = (upstream::routers(), host_addresses()?);
    let transient =
        parse_transient_addresses(&fs::read_to_string("/proc/net/if_inet6").unwrap_or_default());
    let (mut addresses, mut macs) = (Vec::new(), Vec::new());
    let mut kinds = BTreeMap::new();
    for iface in getifaddrs::getifaddrs()?.take(ADDRESSES_MAX) {
        if iface.flags.contains(InterfaceFlags::LOOPBACK) {
            continue;
        }
        // An alias such as `eth0:1` belongs to its device.
        let interface = iface.name.split(':').next().unwrap_or_default().to_owned();
        let kind = *kinds.entry(interface.clone()).or_insert_with(|| {
            // Cilium names the host's own address as the next hop to the pods, whose network may run through the tunnel.
            let uplink = routers
                .iter()
                .any(|(through, router)| *through == interface && !own.contains(router));
            kind_read(&Path::new("/sys/class/net").join(&interface), uplink)
        });
        let (address, mask) = match iface.address {
            Address::Mac(mac) => {
                macs.push((kind != InterfaceKind::Network, mac));
                continue;
            }
            Address::V4(v4) => (IpAddr::V4(v4.address), v4.netmask.map(IpAddr::V4)),
            Address::V6(v6) => (IpAddr::V6(v6.address), v6.netmask.map(IpAddr::V6)),
        };
        let net = mask.and_then(|mask| IpNet::with_netmask(address, mask).ok());
        if let Some(net) = net.filter(|_| iface.flags.contains(InterfaceFlags::UP)) {
            let transient = transient.contains(&address);
            addresses.push(InterfaceAddress { interface, kind, net, transient });
        }
    }
    macs.sort_by_key(|(other, _)| *other);
    let mac = macs.first().map(|(_, mac)| *mac).unwrap_or_default();
    Ok(Interfaces { addresses, mac, routers, on_link: upstream::on_link_routes() })
}

/// The addresses of all interfaces, including loopback and those that are down. The kernel delivers to all of them.
pub fn host_addresses() -> io::Result<BTreeSet<IpAddr>> {
    let all = getifaddrs::getifaddrs()?.take(ADDRESSES_MAX);
    let addresses = all.filter_map(|iface| match iface.address {
        Address::V4(v4) => Some(IpAddr::V4(v4.address)),
        Address::V6(v6) => Some(IpAddr::V6(v6.address)),
        Address::Mac(_) => None,
    });
    Ok(addresses.collect())
}

/// Returns true if a device with this name exists in this process's network namespace.
pub fn interface_exists(name: &str) -> bool {
    interface_index(name).is_some()
}

pub(super) fn interface_index(name: &str) -> Option<u32> {
    let socket = socket(AddressFamily::INET, SocketType::DGRAM, None);
    socket.and_then(|socket| name_to_index(&socket, name)).ok()
}

/// Returns true if IPv6 is disabled on this interface or in the whole kernel.
pub fn is_ipv6_off(interface: &str) -> bool {
    match fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6")) {
        Ok(value) => value.trim() != "0",
        Err(_) => fs::exists(format!("/proc/sys/net/ipv4/conf/{interface}")).unwrap_or_default(),
    }
}

/// Returns false if the kernel reports no carrier on the interface.
pub fn has_carrier(interface: &str) -> bool {
    let carrier = fs::read_to_string(format!("/sys/class/net/{interface}/carrier"));
    carrier.map_or(true, |carrier| carrier.trim() != "0")
}

pub fn carrier_changes(interface: &str) -> u64 {
    let text = fs::read_to_string(format!("/sys/class/net/{interface}/carrier_changes"));
    text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or_default()
}

/// Total number of packets that an interface has sent and received.
pub fn packets_of(interface: &str) -> u64 {
    let counted = ["rx_packets", "tx_packets"].map(|name| {
        let text = fs::read_to_string(format!("/sys/class/net/{interface}/statistics/{name}"));
        text.ok().and_then(|text| text.trim().parse::<u64>().ok()).unwrap_or_default()
    });
    counted.iter().sum()
}

/// Parses the transient IPv6 addresses from lines of address, index, prefix length, scope, flags
/// and name.
fn parse_transient_addresses(text: &str) -> BTreeSet<IpAddr> {
    let lines = text.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let flags = u8::from_str_radix(fields.get(4)?, 16).ok()?;
        let address = u128::from_str_radix(fields.first()?, 16).ok()?;
        (flags & IPV6_TRANSIENT_FLAGS != 0).then(|| Ipv6Addr::from(address).into())
    });
    lines.collect()
}

pub(super) fn is_tunnel(interface: &str) -> bool {
    kind_read(&Path::new("/sys/class/net").join(interface), false) == InterfaceKind::Tunnel
}

/// Returns true for a bridge that leads only to containers and virtual machines, even if one of them is a next hop.
pub fn is_guest_bridge(interface: &str) -> bool {
    kind_read(&Path::new("/sys/class/net").join(interface), false) == InterfaceKind::Host
}

/// Classifies an interface by its sysfs directory. `uplink` is true if a router is reached through
/// it.
fn kind_read(dir: &Path, uplink: bool) -> InterfaceKind {
    let number = |file: &str| {
        let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
        let digits = text.trim();
        match digits.strip_prefix("0x") {
            Some(hex) => u32::from_str_radix(hex, 16).unwrap_or_default(),
            None => digits.parse().unwrap_or_default(),
        }
    };
    // A modem has no link layer either.
    if dir.join("device").exists() {
        return InterfaceKind::Network;
    }
    let event = fs::read_to_string(dir.join("uevent")).unwrap_or_default();
    let is_overlay = |line: &str| matches!(line, "DEVTYPE=vxlan" | "DEVTYPE=geneve");
    if dir.join("tun_flags").exists()
        || TUNNEL_TYPES.contains(&number("type"))
        || event.lines().any(is_overlay)
    {
        return InterfaceKind::Tunnel;
    }
    if uplink {
        InterfaceKind::Network
    } else if dir.join("bridge").exists() {
        bridge_kind(dir)
    } else if number("flags") & BROADCAST_NOARP == BROADCAST_NOARP {
        InterfaceKind::Host
    } else {
        InterfaceKind::Network
    }
}

/// A bridge leads to a physical network if a port is a network card or is stacked on another interface. A port that is
/// stacked on a tunnel, such as VXLAN over the CVLAN, leads only into that tunnel.
fn bridge_kind(bridge: &Path) -> InterfaceKind {
    let names = |dir: &Path| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten().take(PORTS_MAX);
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect::<Vec<_>>()
    };
    let mut kind = InterfaceKind::Host;
    for port in names(&bridge.join("brif")) {
        let port = bridge.with_file_name(port);
        if port.join("device").exists() {
            return InterfaceKind::Network;
        }
        for lower in names(&port).iter().filter_map(|name| name.strip_prefix("lower_")) {
            // As an uplink, a lower bridge is not searched.
            kind = kind_read(&bridge.with_file_name(lower), true);
            if kind == InterfaceKind::Network {
                return kind;
            }
        }
    }
    kind
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interfaces as sysfs shows them: files with their content. A path that ends with `/` is a
    /// directory.
    #[test]
    fn interfaces_are_classified() {
        let sysfs = tempfile::tempdir().unwrap();
        for (name, files) in [
            ("eth0", "type=1 flags=0x1003 device/"),
            ("veth0", "type=1 flags=0x1003"),
            ("wwan0", "type=65534 flags=0x91 device/"),
            ("ppp0", "type=512 flags=0x10d1"),
            ("tun0", "type=65534 flags=0x1091 tun_flags=0x1001"),
            ("tap0", "type=1 flags=0x1003 tun_flags=0x1002"),
            ("wg0", "type=65534 flags=0x91 uevent=DEVTYPE=wireguard"),
            ("gre1", "type=778 flags=0x91"),
            ("flannel.1", "type=1 flags=0x1003 uevent=DEVTYPE=vxlan"),
            ("docker0", "type=1 flags=0x1003 bridge/ brif/veth0/"),
            ("br-lan", "type=1 flags=0x1003 bridge/ brif/veth0/ brif/eth0/"),
            ("bond0", "type=1 flags=0x1003 lower_eth0/"),
            ("vmbr0", "type=1 flags=0x1003 bridge/ brif/bond0/"),
            ("vx0", "type=1 flags=0x1003 uevent=DEVTYPE=vxlan lower_tun0/"),
            ("vmbr1", "type=1 flags=0x1003 bridge/ brif/veth0/ brif/vx0/"),
            ("vmbr2", "type=1 flags=0x1003 bridge/ brif/bond0/ brif/vx0/"),
            ("kube-ipvs0", "type=1 flags=0x82"),
        ] {
            for file in files.split(' ') {
                let (path, text) = file.split_once('=').unwrap_or((file, ""));
                let path = sysfs.path().join(name).join(path);
                fs::create_dir_all(if file.ends_with('/') {
                    &path
                } else {
                    path.parent().unwrap()
                })
                .unwrap();
                if !file.ends_with('/') {
                    fs::write(&path, format!("{text}\n")).unwrap();
                }
            }
        }
        for (kind, names) in [
            (InterfaceKind::Network, "eth0 veth0 wwan0 ppp0 br-lan bond0 vmbr0 vmbr2 unknown"),
            (InterfaceKind::Tunnel, "tun0 tap0 wg0 gre1 flannel.1 vmbr1"),
            (InterfaceKind::Host, "docker0 kube-ipvs0"),
        ] {
            for name in names.split(' ') {
                assert_eq!(kind_read(&sysfs.path().join(name), false), kind, "{name}");
            }
        }
        let behind = kind_read(&sysfs.path().join("docker0"), true);
        assert_eq!(behind, InterfaceKind::Network, "a router is behind it");
    }

    #[test]
    fn transient_addresses_are_recognised_by_their_flags() {
        let line = |last: u8, flags: &str| format!("fd01{last:028x} 02 40 00 {flags}     eth0\n");
        let text = [line(1, "80"), line(2, "01"), line(3, "20"), line(4, "40"), line(5, "88")];
        let transient = parse_transient_addresses(&(text.concat() + "nonsense\n"));
        let expected = ["fd01::2", "fd01::3", "fd01::5"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(transient, BTreeSet::from(expected));
    }

    #[test]
    fn this_machine_can_be_read() {
        let read = interfaces_read().unwrap();
        assert!(read.addresses.iter().all(|found| !found.interface.is_empty()));
    }
}
