//! Decides where each packet of a CVLAN goes: to the peer that owns the address, a subnet router,
//! the sender's exit node, the gateway itself, or nowhere. No I/O.
//!
//! Access rules apply to packets between peers. The gateway itself responds to all machines.
//!
//! A CVLAN appears as a single network, so the hop limit is not decremented. Loops are impossible,
//! because a peer receives only packets for its own addresses.

use crate::dns::{Dns, Resolvers};
use crate::exits::exit_for;
use crate::icmp::{Unreachable, echo_reply, is_icmp_error, unreachable};
use crate::ident::vouch;
use cvlan_base::net::address::dns_ipv4;
use cvlan_link::network_map::SharedMap;
use cvlan_link::networks::is_internet;
use cvlan_tunnel::{
    Config, DropCounters, DropReason, Filter, FilterReport, Outlet, Patch, Peer, PrefixTable,
    PublicKey, ReadMostly, Switch, Verdict, Volume, uptime_ms,
};
use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of ICMP errors per [`ERROR_WINDOW`], across all peers of a CVLAN.
const ERRORS_MAX: u32 = 100;
const ERROR_WINDOW: Duration = Duration::from_secs(1);

/// The switch of one CVLAN. Clones share its table.
#[derive(Clone, Default)]
pub struct CvlanSwitch {
    table: Arc<ReadMostly<Table>>,
    errors: Arc<Mutex<ErrorRateLimiter>>,
    drops: Arc<DropCounters>,
    dns: Dns,
}

/// The forwarding table.
#[derive(Default)]
struct Table {
    /// The gateway's own addresses, with their prefix lengths.
    own: Vec<IpNet>,
    owners: HashMap<IpAddr, PublicKey>,
    addresses: HashMap<PublicKey, Vec<IpAddr>>,
    /// Subnets routed through peers. Only subnet routers have an entry.
    networks: HashMap<PublicKey, Vec<IpNet>>,
    /// All prefixes of the CVLAN, including those without a router.
    prefixes: PrefixTable,
    filter: Option<Arc<Filter>>,
}

/// Rate limiter for ICMP errors.
#[derive(Debug, Default)]
struct ErrorRateLimiter {
    since: Option<Instant>,
    sent: u32,
}

impl CvlanSwitch {
    /// Creates a switch that forwards DNS queries for names outside the CVLAN to these resolvers.
    pub fn new(resolvers: Resolvers) -> Self {
        Self { dns: Dns::new(resolvers), ..Self::default() }
    }

    /// The source of its DNS answers and of the devices' exit nodes.
    pub fn network_map(&self) -> &SharedMap {
        self.dns.network_map()
    }

    /// As [`cvlan_dns::Server::check_servers`].
    pub fn check_dns_servers(&self) -> Vec<String> {
        self.dns.check_servers()
    }

    /// Sends split DNS queries from this address. A switch that is a peer of the real gateway needs that.
    pub fn set_dns_source(&self, address: Option<IpAddr>) {
        self.dns.set_source(address);
    }

    /// Replaces the addresses and peers.
    pub fn configure(&self, config: &Config) {
        let mut table = Table { own: self.own(&config.addresses), ..Table::default() };
        config.peers.iter().for_each(|peer| table.upsert(peer));
        let mut current = self.table.write();
        table.filter = current.filter.take();
        table.prefixes = std::mem::take(&mut current.prefixes);
        *current = table;
    }

    /// Sets all prefixes of the CVLAN. Packets for a prefix without a router never fall back to a
    /// wider route or an exit node.
    pub fn set_prefixes(&self, prefixes: PrefixTable) {
        self.table.write().prefixes = prefixes;
    }

    /// Sets the filter for packets between peers, effective from the next packet. `None` allows
    /// everything.
    pub fn set_filter(&self, filter: Option<Arc<Filter>>) {
        self.dns.set_filter(filter.clone());
        self.table.write().filter = filter;
    }

    /// Returns the filter's statistics.
    pub fn filter_report(&self) -> FilterReport {
        let filter = self.table.read().filter.clone();
        filter.map(|filter| filter.report(uptime_ms())).unwrap_or_default()
    }

    /// Returns the number of dropped packets by reason.
    pub fn drops(&self) -> Vec<(DropReason, u64)> {
        self.drops.read()
    }

    /// Applies a delta.
    pub fn patch(&self, patch: &Patch) {
        let own = patch.addresses.as_ref().map(|addresses| self.own(addresses));
        let mut table = self.table.write();
        if let Some(own) = own {
            table.own = own;
        }
        patch.removed.iter().for_each(|key| table.remove(key));
        patch.upserts.iter().for_each(|peer| table.upsert(peer));
    }

    fn errors(&self) -> MutexGuard<'_, ErrorRateLimiter> {
        self.errors.lock()
    }

    /// Drops the packet, and sends an ICMP unreachable error if the rate limit allows.
    fn reject(&self, table: &Table, packet: &[u8], reason: Unreachable) -> Verdict {
        let is_denied = matches!(reason, Unreachable::Prohibited);
        self.drops.add(if is_denied { DropReason::Filtered } else { DropReason::NoRoute }, 1);
        let is_ipv4 = destination(packet).is_some_and(|to| to.is_ipv4());
        let own = table.own.iter().find(|own| own.addr().is_ipv4() == is_ipv4);
        match own.and_then(|own| unreachable(packet, own.addr(), reason)) {
            Some(error) if self.errors().allow_error(Instant::now()) => Verdict::Reply(error),
            Some(_) | None => Verdict::Drop,
        }
    }

    /// Returns the gateway's addresses, including those on which it serves DNS.
    fn own(&self, addresses: &[IpNet]) -> Vec<IpNet> {
        let mut own = addresses.to_vec();
        for net in addresses {
            let IpNet::V4(net) = net else { continue };
            let former = self.network_map().read().former_dns_addresses();
            let servers = [dns_ipv4(*net).into()].into_iter().chain(former);
            own.extend(servers.filter_map(|address| IpNet::new(address, net.prefix_len()).ok()));
        }
        own
    }

    /// Returns the verdict for a packet, or why to reject it. The flow logs count `volume`.
    fn decide(&self, table: &Table, packet: &[u8], volume: Volume) -> Result<Verdict, Unreachable> {
        let Some(to) = destination(packet) else { return Ok(Verdict::Drop) };
        if !table.may_send(packet, to) {
            return Err(Unreachable::Prohibited);
        }

        let filtered =
            |verdict: Verdict| match table.allows_series(self.network_map(), packet, volume) {
                true => Ok(verdict),
                false => Err(Unreachable::Prohibited),
            };
        if table.owners.contains_key(&to) {
            return match filtered(Verdict::Forward) {
                Ok(Verdict::Forward) if self.dns.receive_response(packet) => Ok(Verdict::Drop),
                verdict => verdict,
            };
        }
        let is_own = table.own.iter().any(|own| own.addr() == to);
        if is_own
            && let Some(reply) = echo_reply(packet).or_else(|| vouch(self.network_map(), packet))
        {
            return Ok(Verdict::Reply(reply));
        }
        if is_own && let Some(verdict) = self.dns.handle_packet(packet) {
            return Ok(verdict);
        }
        if table.is_broadcast_or_multicast(to) {
            return Ok(Verdict::Drop);
        }
        if table.is_rejected(to) {
            return Err(Unreachable::Network);
        }
        if table.is_behind_peer(to) {
            return filtered(Verdict::Forward);
        }
        let is_in_cvlan = table.own.iter().any(|own| own.contains(&to));
        let exit = source(packet)
            .filter(|_| !is_in_cvlan)
            .and_then(|from| exit_for(&self.network_map().read(), from, to));
        if let Some(exit) = exit {
            return filtered(Verdict::ForwardTo(exit));
        }
        let reason = match (is_own, is_in_cvlan) {
            (true, _) => Unreachable::Service,
            (false, true) => Unreachable::Host,
            (false, false) => Unreachable::Network,
        };
        Err(reason)
    }
}

impl Switch for CvlanSwitch {
    fn pass(&self, packet: &[u8]) -> Verdict {
        let table = self.table.read();
        let decided = self.decide(&table, packet, Volume::of(packet));
        decided.unwrap_or_else(|reason| self.reject(&table, packet, reason))
    }

    fn pass_again(&self, packet: &[u8]) -> Verdict {
        self.decide(&self.table.read(), packet, Volume::ZERO).unwrap_or(Verdict::Drop)
    }

    fn count(&self, packet: &[u8], further: Volume) {
        let table = self.table.read();
        if table.filter.as_ref().is_some_and(|filter| filter.records_flows()) {
            table.allows_series(self.network_map(), packet, further);
        }
    }

    fn connect(&self, outlet: Outlet) {
        let (table, map) = (self.table.clone(), self.network_map().clone());
        self.dns.connect(outlet, move |packet| {
            let table = table.read();
            destination(packet).is_some_and(|to| table.has_peer_for(to))
                && table.allows(&map, packet)
        });
    }
}

impl Table {
    /// While an address moves between two peers, it belongs to the one upserted last.
    fn upsert(&mut self, peer: &Peer) {
        self.remove(&peer.public_key);
        self.owners.extend(peer.addresses.iter().map(|address| (*address, peer.public_key)));
        self.addresses.insert(peer.public_key, peer.addresses.clone());
        // An exit node receives packets only from devices that selected it.
        let networks = peer.networks.iter().filter(|network| !is_internet(network));
        let networks: Vec<IpNet> = networks.copied().collect();
        if !networks.is_empty() {
            self.networks.insert(peer.public_key, networks);
        }
    }

    fn remove(&mut self, key: &PublicKey) {
        self.networks.remove(key);
        for address in self.addresses.remove(key).unwrap_or_default() {
            if self.owners.get(&address) == Some(key) {
                self.owners.remove(&address);
            }
        }
    }

    /// An address of the CVLAN without a peer is a DNS-only device, or one whose session is about to end.
    /// It reaches only the gateway itself.
    fn may_send(&self, packet: &[u8], to: IpAddr) -> bool {
        let is_inactive = |from| {
            !self.owners.contains_key(&from) && self.own.iter().any(|own| own.contains(&from))
        };
        !source(packet).is_some_and(is_inactive) || self.own.iter().any(|own| own.addr() == to)
    }

    /// Returns true if the filter allows forwarding the packet to a peer.
    fn allows(&self, map: &SharedMap, packet: &[u8]) -> bool {
        self.allows_series(map, packet, Volume::of(packet))
    }

    fn allows_series(&self, map: &SharedMap, packet: &[u8], volume: Volume) -> bool {
        let Some(filter) = &self.filter else { return true };
        let addresses = source(packet).into_iter().chain(destination(packet));
        // An internet host is attributed to the exit node of the device that it communicates with.
        let exit = |ip| addresses.clone().find_map(|device| exit_for(&map.read(), device, ip));
        // A router beyond an exit node may report an error from a private address.
        let hop = || {
            let device = destination(packet).filter(|_| is_icmp_error(packet))?;
            map.read().exit_node_of(device).map(|exit| exit.public_key)
        };
        let peer = |ip: IpAddr| {
            let owner = self.owners.get(&ip).copied();
            owner.or_else(|| self.router_of(ip)).or_else(|| exit(ip)).or_else(hop)
        };
        filter.allows_forward_series(packet, volume, peer, uptime_ms())
    }

    /// Returns true if a peer has this address or routes it.
    fn has_peer_for(&self, to: IpAddr) -> bool {
        self.owners.contains_key(&to) || (!self.is_rejected(to) && self.is_behind_peer(to))
    }

    /// The CVLAN's own ranges are never routed through a peer, even if a subnet covers them.
    fn is_behind_peer(&self, to: IpAddr) -> bool {
        !self.own.iter().any(|own| own.contains(&to))
            && self.networks.values().flatten().any(|network| network.contains(&to))
    }

    /// Returns true if no peer is the router of the longest prefix that contains the address.
    fn is_rejected(&self, to: IpAddr) -> bool {
        self.prefixes.longest_match(to).is_some_and(|(length, _)| {
            let mut routes = self.networks.values().flatten();
            !routes.any(|route| route.prefix_len() >= length && route.contains(&to))
        })
    }

    /// Returns the subnet router with the longest prefix match for this address.
    fn router_of(&self, ip: IpAddr) -> Option<PublicKey> {
        let candidates = self.networks.iter().filter_map(|(key, networks)| {
            let covering = networks.iter().filter(|network| network.contains(&ip));
            Some((covering.map(IpNet::prefix_len).max()?, *key))
        });
        candidates.max().map(|(_, key)| key)
    }

    /// Returns true for broadcast and multicast addresses. Such packets are dropped without an ICMP
    /// error.
    fn is_broadcast_or_multicast(&self, to: IpAddr) -> bool {
        let is_broadcast = |own: &IpNet| own.addr().is_ipv4() && own.broadcast() == to;
        to.is_multicast()
            || to == IpAddr::V4(Ipv4Addr::BROADCAST)
            || to.is_unspecified()
            || self.own.iter().any(is_broadcast)
    }
}

impl ErrorRateLimiter {
    /// Returns true if the rate limit allows another error.
    fn allow_error(&mut self, now: Instant) -> bool {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= ERROR_WINDOW) {
            *self = Self { since: Some(now), sent: 0 };
        }
        self.sent += 1;
        self.sent <= ERRORS_MAX
    }
}

/// The source address of an IP packet (RFC 791, section 3.1; RFC 8200, section 3).
fn source(packet: &[u8]) -> Option<IpAddr> {
    address(packet, 12, 8)
}

/// The destination address of an IP packet.
pub(crate) fn destination(packet: &[u8]) -> Option<IpAddr> {
    address(packet, 16, 24)
}

/// Reads the address at offset `ipv4_at` of an IPv4 header, or `ipv6_at` of an IPv6 header.
fn address(packet: &[u8], ipv4_at: usize, ipv6_at: usize) -> Option<IpAddr> {
    match packet.first()? >> 4 {
        4 => packet.get(ipv4_at..)?.first_chunk().map(|ip: &[u8; 4]| Ipv4Addr::from(*ip).into()),
        6 => packet.get(ipv6_at..)?.first_chunk().map(|ip: &[u8; 16]| Ipv6Addr::from(*ip).into()),
        _ => None,
    }
}
