//! Maintains the tunnel's addresses, routes and rules in the kernel, and restores them if another
//! program removes them.
//!
//! ```text
//!  rule 5170  DNS queries               ─► see `dns_rules.rs`
//!  rule 5178  replies to a local network ─► see `reply_rules.rs`
//!  rule 5179  packets out of the device ─► TABLE_INSIDE: own addresses that also exist elsewhere
//!             replies to the tunnel     ─► main, for the reverse-path check of peers inside a routed subnet
//!  rule 5180  all packets               ─► TABLE: the plan's routes
//!  rule 5181  from the device's address ─► specific routes of main, then TABLE_SOURCE: all but the machine's own networks
//!  rule 5181  replies to the tunnel     ─► main ┐ only with an exit node, which serves others over its own network
//!             packets out of the device ─► main ┘
//!  rule 5182  all packets               ─► main without its default route, while the machine's networks are unknown
//!             private and VPN routes    ─► see `deferred_rules.rs`
//!  rule 5183  all packets               ─► TABLE_INTERNET: the exit node, or else the plan's blocked routes
//!  rule 32766 all packets               ─► main: the range, if no other network overlaps it
//! ```
//! A table consulted before the main one keeps peer traffic from leaking into an overlapping
//! network that appears later. The tunnel's own UDP packets carry a mark and skip that table, so
//! they never enter a tunnel.
//!
//! Rules 5181 to 5183 outlive the device. Their packets are rejected until the device is back, or until
//! [`release_rules`]. Older versions empty both tables when they start, so a rollback leaves no stale route.

use super::deferred_rules;
use super::dns_rules::{CaptureRouting, response_rule};
use super::foreign_rules;
use super::forwarding_rules;
use super::netlink::{KernelRoute, LOCAL, MAIN, Netlink, RouteKind, Rule, RuleSelector};
use super::reply_rules;
use super::source_rules;
use super::sysctls::{Sysctls, source_mark_sysctls, sysctl_path};
use crate::routing::{AddressRefused, RouteTarget, Routing, RoutingPlan, ShadowedRoute};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

/// Mark of the tunnel's UDP socket (SO_MARK). It has no bit that Docker, Kubernetes or other tunnels
/// use.
pub const MARK: u32 = 0x1076;
/// Rule priorities, ahead of those of other tunnels.
const PRIORITY_INSIDE: u32 = 5179;
const PRIORITY: u32 = 5180;
/// Priorities for the tunnel's reverse path and packets received on it, the machine's local
/// networks, and the internet.
const PRIORITIES_INTERNET: [u32; 3] = [5181, 5182, 5183];
/// Base table ids. The UDP port is added, so that two tunnels on one machine have separate tables.
const TABLE_INTERNET: u32 = 3_000_000;
const TABLE_INSIDE: u32 = 2_000_000;
const TABLE_SOURCE: u32 = 4_000_000;
const TABLE: u32 = 1_000_000;

/// Returns true for a table of any tunnel.
pub(super) fn is_tunnel_table(table: u32) -> bool {
    let bases = [TABLE, TABLE_INSIDE, TABLE_INTERNET, TABLE_SOURCE];
    bases.iter().any(|base| u16::try_from(table.wrapping_sub(*base)).is_ok())
}

/// The kernel routing state of one device.
pub struct DeviceRouting {
    netlink: Netlink,
    ifname: String,
    device: u32,
    port: u16,
    plan: RoutingPlan,
    /// False if IPv6 is disabled on the system.
    ipv6: bool,
    sysctls: Sysctls,
    /// Errors that have already been logged.
    logged: BTreeSet<&'static str>,
}

impl Routing for DeviceRouting {
    fn open(ifname: &str, device: u32, port: u16) -> io::Result<Self> {
        let (netlink, ifname) = (Netlink::open()?, ifname.to_owned());
        let (plan, sysctls, logged) = Default::default();
        Ok(Self { netlink, ifname, device, port, plan, ipv6: true, sysctls, logged })
    }

    fn inherit(&mut self) -> io::Result<()> {
        self.plan = super::inherited_plan::read(&self.netlink, self.device)?;
        Ok(())
    }

    fn set(&mut self, plan: RoutingPlan) -> Result<(), AddressRefused> {
        let before = std::mem::replace(&mut self.plan, plan);
        let result = self.netlink.set_link_up(self.device);
        self.log_once("cannot bring the device up, so the tunnel may carry no traffic", result);
        self.addresses_set(&before)?;
        let result = self.sources_set();
        self.log_once(
            "cannot set the rules for source addresses, so connections that lost their route may \
             bypass the tunnel",
            result,
        );
        let result = reply_rules::set(&self.netlink, &before.overridden, &self.plan.overridden);
        self.log_once(
            "cannot set the routing rules for replies, so local hosts inside a routed subnet may \
             get no replies",
            result,
        );
        // Update the highest-priority table first, so that peer traffic never leaks in between.
        let result = self.routes_set(false).and_then(|()| self.routes_set(true));
        self.log_once("cannot update the routes, so CVLAN traffic may be misrouted", result);
        let result = self.endpoint_rule_set();
        self.log_once(
            "cannot set the routing rule for peers' endpoints, so packets from peers inside a \
             routed subnet may fail the reverse-path check",
            result,
        );
        // This fails without IPv6. The capture's self-test reports any other failure that matters.
        let _ = self.netlink.rule_add(&response_rule(self.port), true);
        let result = self.internet_set();
        self.log_once(
            "cannot update the routing of internet traffic, which may bypass the exit node",
            result,
        );
        let result = self.ranges_set(&before);
        self.log_once(
            "cannot update the route of the CVLAN's range, so peers may be unreachable",
            result,
        );
        let result = self.set_reservations(&before);
        self.log_once(
            "cannot reserve the routed subnets, so Docker may choose one for its own network",
            result,
        );
        let result = self.yielded_set(&before);
        self.log_once(
            "cannot update the local routes, so a router, name server or controller with this \
             machine's CVLAN address may be unreachable",
            result,
        );
        let result = self.set_sysctls();
        self.log_once(
            "cannot set the sysctls of other interfaces, so a local host with this machine's \
             CVLAN address may be unreachable",
            result,
        );
        let result = for_families(|ipv6| {
            foreign_rules::exempt_transports(&self.netlink, ipv6)?;
            foreign_rules::move_behind(&self.netlink, &self.plan, ipv6)
        });
        self.log_once(
            "cannot reorder the routing rules, so another VPN may take the CVLAN's traffic",
            result,
        );
        Ok(())
    }

    fn find_shadowed(&self) -> Vec<ShadowedRoute> {
        let find =
            |ipv6| foreign_rules::find_shadowed(&self.netlink, self.device, &self.plan, ipv6);
        [false, true].into_iter().filter_map(find).collect()
    }
}

/// If the IPv4 address changes within its subnet, returns the old address, and the new one as a /32.
fn renumbered_ipv4(before: &[IpNet], after: &[IpNet]) -> Option<(IpNet, IpNet)> {
    let ipv4 = |all: &[IpNet]| all.iter().copied().find(|address| address.addr().is_ipv4());
    let (old, new) = (ipv4(before)?, ipv4(after)?);
    (old != new && old.trunc() == new.trunc()).then(|| (old, IpNet::from(new.addr())))
}

impl DeviceRouting {
    fn addresses_set(&mut self, before: &RoutingPlan) -> Result<(), AddressRefused> {
        let mut ipv6 = true;
        let refused = |address: &IpNet, source| AddressRefused {
            ifname: self.ifname.clone(),
            address: *address,
            source,
        };
        // The kernel has an IPv6 address only once, so it would refuse another prefix length, and then remove the address.
        let has_other_length = |old: &IpNet| {
            let is_same = |new: &IpNet| new.addr() == old.addr() && new != old;
            old.addr().is_ipv6() && self.plan.addresses.iter().any(is_same)
        };
        // Such an address, or one that is no longer yielded, is removed and added again.
        let needs_readd = |address: &IpNet| {
            has_other_length(address)
                || before.yielded.contains(&address.addr())
                    && !self.plan.yielded.contains(&address.addr())
        };
        let remove = |address: &IpNet| {
            let removed = self.netlink.address_remove(self.device, address);
            removed.map_err(|error| refused(address, error))
        };
        for address in before.addresses.iter().filter(|address| needs_readd(address)) {
            remove(address)?;
        }
        // A second IPv4 address in a subnet is a secondary one, which the kernel deletes with the primary one. So the old
        // address goes first. Meanwhile a host address keeps the routes, which the kernel deletes with the last address.
        let renumbered = renumbered_ipv4(&before.addresses, &self.plan.addresses);
        if let Some((old, host)) = &renumbered {
            self.netlink.address_add(self.device, host).map_err(|error| refused(host, error))?;
            remove(old)?;
        }
        for address in &self.plan.addresses {
            match (self.netlink.address_add(self.device, address), address) {
                (Ok(()), _) => {}
                // Disabled IPv6 is not fatal.
                (Err(error), IpNet::V6(_)) => {
                    ipv6 = false;
                    if self.ipv6 {
                        tracing::warn!(
                            %address, %error,
                            "cannot add an IPv6 address to {}, so the tunnel carries only IPv4; \
                             check the sysctl disable_ipv6", self.ifname
                        );
                    }
                }
                (Err(error), IpNet::V4(_)) => return Err(refused(address, error)),
            }
        }
        // Remove old addresses last, so that connections survive a change of prefix length.
        let stale =
            before.addresses.iter().filter(|address| !self.plan.addresses.contains(address));
        stale.filter(|address| !needs_readd(address)).try_for_each(remove)?;
        renumbered.iter().try_for_each(|(_, host)| remove(host))?;
        self.ipv6 = ipv6;
        Ok(())
    }

    /// Updates the table that is consulted before the main one.
    fn routes_set(&self, ipv6: bool) -> io::Result<()> {
        if ipv6 && !self.ipv6 {
            return Ok(());
        }
        let is_used = self.table_set(TABLE + u32::from(self.port), &self.plan.routes, ipv6)?;
        if is_used { self.netlink.rule_add(&self.rule(), ipv6) } else { Ok(()) }
    }

    /// Keeps the packets of existing connections in the tunnel. This must run before their routes
    /// are removed.
    fn sources_set(&self) -> io::Result<()> {
        let table = TABLE_SOURCE + u32::from(self.port);
        for_families(|ipv6| {
            let mut sources = self.plan.sources.clone();
            sources.retain(|source| source.is_ipv6() == ipv6 && (self.ipv6 || !ipv6));
            let mut routes = BTreeMap::new();
            if !sources.is_empty() {
                routes.extend(&self.plan.source_routes);
                // The kernel removes the halves with the device, and keeps the default route.
                let all =
                    if ipv6 { Ipv6Net::default().into() } else { IpNet::V4(Ipv4Net::default()) };
                routes.insert(all, RouteTarget::Unreachable);
                routes.extend(
                    all.subnets(1).into_iter().flatten().map(|half| (half, RouteTarget::Tunnel)),
                );
            }
            self.table_set(table, &routes, ipv6)?;
            source_rules::set(&self.netlink, table, &sources, self.plan.sources_follow_main, ipv6)
        })
    }

    /// The kernel checks the source of an incoming packet without the tunnel's mark, and only for IPv4.
    fn endpoint_rule_set(&self) -> io::Result<()> {
        match !self.plan.fallback.is_empty() && has_port_rules() {
            true => self.netlink.rule_add(&endpoint_rule(self.port), false),
            false => self.netlink.rule_remove(&endpoint_rule(self.port), false),
        }
    }

    /// Rules are added after the routes, so packets use either the old path or the exit node.
    fn internet_set(&self) -> io::Result<()> {
        let (table, has_exit) =
            (TABLE_INTERNET + u32::from(self.port), !self.plan.internet.is_empty());
        let desired = if has_exit { &self.plan.internet } else { &self.plan.blocked_routes() };
        // At boot the local networks are still unknown. They must work even if this process dies before they appear.
        let awaits_network = self.plan.local.is_empty() && !desired.is_empty();
        for_families(|ipv6| {
            // With an exit node, the main table would give the internet to any route that DHCP announces.
            let prefers_main = !has_exit || self.plan.deferred.len() > deferred_rules::RULES_MAX;
            let routes = self.table_set(table, desired, ipv6);
            if has_exit || awaits_network {
                let [reverse_path, from_device, main] = exit_rules(&self.ifname, self.port);
                self.netlink.rule_add(&reverse_path, ipv6)?;
                self.netlink.rule_add(&from_device, ipv6)?;
                if has_exit {
                    deferred_rules::set(&self.netlink, &self.plan.deferred, ipv6)?;
                }
                match prefers_main {
                    true => self.netlink.rule_add(&main, ipv6)?,
                    false => self.netlink.rule_remove(&main, ipv6)?,
                }
            } else {
                exit_rules_remove(&self.netlink, &self.ifname, self.port, ipv6)?;
            }
            // Even if the device accepts no route, so that packets are rejected.
            match desired.is_empty() {
                true => self.netlink.rule_remove(&internet_rule(self.port), ipv6)?,
                false => self.netlink.rule_add(&internet_rule(self.port), ipv6)?,
            }
            routes.map(drop)
        })
    }

    fn table_set(
        &self,
        table: u32,
        desired: &BTreeMap<IpNet, RouteTarget>,
        ipv6: bool,
    ) -> io::Result<bool> {
        table_set(&self.netlink, self.device, table, desired, ipv6)
    }

    /// Updates the main table, which users and other programs inspect.
    fn ranges_set(&self, before: &RoutingPlan) -> io::Result<()> {
        let route = |range: &IpNet| {
            let kind = RouteKind::To(RouteTarget::Tunnel);
            KernelRoute { table: MAIN, range: *range, kind }
        };
        for range in self.plan.ranges.iter().filter(|range| self.ipv6 || range.addr().is_ipv4()) {
            let source = self.plan.addresses.iter().find(|own| range.contains(&own.addr()));
            let source = source.map(IpNet::addr).filter(|source| source.is_ipv4());
            self.netlink.route_add(self.device, &route(range), source)?;
        }
        let stale = before.ranges.iter().filter(|range| !self.plan.ranges.contains(range));
        stale.map(route).try_for_each(|route| self.netlink.route_remove(self.device, &route))
    }

    /// An ordinary route would also take the tunnel's own packets, and those for a controller in the subnet.
    fn set_reservations(&self, before: &RoutingPlan) -> io::Result<()> {
        let route = |range: &IpNet| KernelRoute {
            table: MAIN,
            range: *range,
            kind: RouteKind::Reservation,
        };
        for stale in before.reserved.difference(&self.plan.reserved) {
            self.netlink.route_remove(self.device, &route(stale))?;
        }
        let mut desired = self.plan.reserved.iter().map(route);
        desired.try_for_each(|route| self.netlink.route_add(self.device, &route, None))
    }

    fn yielded_set(&self, before: &RoutingPlan) -> io::Result<()> {
        let inside = TABLE_INSIDE + u32::from(self.port);
        let local_route = |table, address: IpAddr| {
            let (range, kind) = (IpNet::from(address), RouteKind::Local);
            KernelRoute { table, range, kind }
        };
        for address in &self.plan.yielded {
            self.netlink.route_add(self.device, &local_route(inside, *address), None)?;
            self.netlink.rule_add(&self.rule_inside(), address.is_ipv6())?;
            self.netlink.route_remove(self.device, &local_route(LOCAL, *address))?;
        }
        for address in before.yielded.iter().filter(|ip| !self.plan.yielded.contains(ip)) {
            self.netlink.rule_remove(&self.rule_inside(), address.is_ipv6())?;
            self.netlink.route_remove(self.device, &local_route(inside, *address))?;
        }
        Ok(())
    }

    fn rule(&self) -> Rule {
        let table = TABLE + u32::from(self.port);
        let selector = RuleSelector::Unmarked(MARK);
        Rule { table, priority: PRIORITY, selector, suppress_length: None }
    }

    fn rule_inside(&self) -> Rule {
        let table = TABLE_INSIDE + u32::from(self.port);
        let selector = RuleSelector::InputInterface(self.ifname.clone());
        Rule { table, priority: PRIORITY_INSIDE, selector, suppress_length: None }
    }

    /// If the CVLAN's range overlaps a local network, a host there may have this machine's address.
    fn set_sysctls(&mut self) -> io::Result<()> {
        let mut desired = BTreeSet::new();
        let is_overlapping =
            |own: &&IpNet| !self.plan.ranges.iter().any(|range| range.contains(&own.addr()));
        for own in self.plan.addresses.iter().filter(is_overlapping).map(IpNet::addr) {
            // The kernel does not answer ARP for a yielded IPv4 address.
            if own.is_ipv6() == self.plan.yielded.contains(&own) {
                let interfaces = self.netlink.interfaces_containing(own, self.device)?;
                desired.extend(interfaces.iter().map(|interface| sysctl_path(interface, own)));
            }
        }
        // A strict reverse-path filter expects a routed subnet's packets on the device, unless it sees their mark.
        let has_clients = !self.plan.fallback.is_empty() || !self.plan.internet.is_empty();
        if has_clients && !foreign_rules::routes_by_mark(&self.netlink)? {
            desired.extend(source_mark_sysctls(&self.ifname));
        }
        self.sysctls.set(desired);
        Ok(())
    }

    /// Logs an error once until it clears, because the next attempt follows within seconds.
    fn log_once(&mut self, what: &'static str, result: io::Result<()>) {
        match result {
            Ok(()) => _ = self.logged.remove(what),
            Err(error) if self.logged.insert(what) => {
                tracing::error!("device {}: {what}: {error}", self.ifname)
            }
            Err(_) => {}
        }
    }
}

/// Reconciles a table with the desired routes. Returns true if it had or has any routes.
pub(super) fn table_set(
    netlink: &Netlink,
    device: u32,
    table: u32,
    desired: &BTreeMap<IpNet, RouteTarget>,
    ipv6: bool,
) -> io::Result<bool> {
    let desired = desired.iter().filter(|(range, _)| range.addr().is_ipv6() == ipv6);
    let desired: BTreeMap<&IpNet, RouteTarget> =
        desired.map(|(to, target)| (to, *target)).collect();
    let existing = netlink.routes(table, ipv6)?;
    let route = |range: &IpNet, target| {
        let kind = RouteKind::To(target);
        KernelRoute { table, range: *range, kind }
    };
    // A prefix sorts before those that it contains. Set these first: otherwise a peer's packets would briefly
    // follow the wider route, onto an overlapping local network.
    for (range, target) in desired.iter().rev() {
        match existing.get(range) {
            Some(current) if current == target => continue,
            Some(current) => netlink.route_remove(device, &route(range, *current))?,
            None => {}
        }
        netlink.route_add(device, &route(range, *target), None)?;
    }
    for (range, target) in existing.iter().filter(|(range, _)| !desired.contains_key(range)) {
        netlink.route_remove(device, &route(range, *target))?;
    }
    Ok(!desired.is_empty() || !existing.is_empty())
}

/// The rules that lead past the internet's table: for the reverse path, for forwarded packets, and for all local networks.
fn exit_rules(ifname: &str, port: u16) -> [Rule; 3] {
    let [reverse_path, local_networks, _] = PRIORITIES_INTERNET;
    let rule = |priority, selector| Rule { table: MAIN, priority, selector, suppress_length: None };
    [
        rule(reverse_path, RuleSelector::ReversePath(port)),
        rule(reverse_path, RuleSelector::InputInterface(ifname.to_owned())),
        Rule { suppress_length: Some(0), ..rule(local_networks, RuleSelector::Unmarked(MARK)) },
    ]
}

fn exit_rules_remove(netlink: &Netlink, ifname: &str, port: u16, ipv6: bool) -> io::Result<()> {
    let [reverse_path, from_device, local_networks] = exit_rules(ifname, port);
    // All tunnels of a host share the last rule. A tunnel that used no exit node leaves it alone.
    if netlink.rule_delete(&reverse_path, ipv6)? {
        netlink.rule_remove(&local_networks, ipv6)?;
        deferred_rules::set(netlink, &BTreeSet::new(), ipv6)?;
    }
    netlink.rule_remove(&from_device, ipv6)
}

fn endpoint_rule(port: u16) -> Rule {
    let selector = RuleSelector::LocalReversePath(port);
    Rule { table: MAIN, priority: PRIORITY_INSIDE, selector, suppress_length: None }
}

/// Kernels before 4.17 ignore the port of a rule, which then matches all packets.
pub(super) fn has_port_rules() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version >= (4, 17))
}

fn internet_rule(port: u16) -> Rule {
    let [.., priority] = PRIORITIES_INTERNET;
    let (table, selector) = (TABLE_INTERNET + u32::from(port), RuleSelector::Unmarked(MARK));
    Rule { table, priority, selector, suppress_length: None }
}

/// Installs [`RoutingPlan::blocked_routes`] without a device, unless an earlier process has left its own.
/// The local networks stay reachable, whichever they turn out to be, unless that process knew them.
pub fn block_routes(
    ifname: &str,
    port: u16,
    routes: &BTreeMap<IpNet, RouteTarget>,
    knows_networks: bool,
) -> io::Result<()> {
    let netlink = Netlink::open()?;
    let table = TABLE_INTERNET + u32::from(port);
    for_families(|ipv6| {
        deferred_rules::release_private(&netlink, ipv6)?;
        if netlink.routes(table, ipv6)?.is_empty() {
            table_set(&netlink, 0, table, routes, ipv6)?;
        } else if knows_networks {
            return Ok(());
        }
        let mut rules = exit_rules(ifname, port).into_iter().chain([internet_rule(port)]);
        rules.try_for_each(|rule| netlink.rule_add(&rule, ipv6))
    })
}

/// Restores normal routing once the device is gone. This also removes the rules of a killed
/// process.
pub fn release_rules(ifname: &str, port: u16) -> io::Result<()> {
    let netlink = Netlink::open()?;
    netlink.rule_remove(&endpoint_rule(port), false)?;
    let [internet, source] = [TABLE_INTERNET, TABLE_SOURCE].map(|table| table + u32::from(port));
    for_families(|ipv6| {
        netlink.rule_remove(&internet_rule(port), ipv6)?;
        exit_rules_remove(&netlink, ifname, port, ipv6)?;
        foreign_rules::exempt_transports(&netlink, ipv6)?;
        source_rules::set(&netlink, source, &BTreeSet::new(), false, ipv6)?;
        flush_table(&netlink, internet, ipv6)?;
        flush_table(&netlink, source, ipv6)?;
        reply_rules::release(&netlink, ipv6)
    })?;
    CaptureRouting::new(ifname, port).release()
}

/// Returns true if the table of this port has routes into a device. They outlive a daemon while its device is kept.
pub fn has_tunnel_routes(port: u16) -> bool {
    let device = Netlink::open().and_then(|it| it.table_device(TABLE + u32::from(port), false));
    device.is_ok_and(|device| device.is_some())
}

/// Removes everything that a killed process has left, including the rules that a successor would reuse.
pub fn purge_rules(ifname: &str, port: u16) -> io::Result<()> {
    release_rules(ifname, port)?;
    // Dropping it removes the device's own rules.
    let routing = DeviceRouting::open(ifname, 0, port)?;
    forwarding_rules::release(&routing.netlink)?;
    for_families(|ipv6| flush_table(&routing.netlink, TABLE + u32::from(port), ipv6))
}

fn flush_table(netlink: &Netlink, table: u32, ipv6: bool) -> io::Result<()> {
    table_set(netlink, 0, table, &BTreeMap::new(), ipv6).map(drop)
}

/// Runs the action for IPv4, and for IPv6 if the kernel supports it.
pub(super) fn for_families(mut act: impl FnMut(bool) -> io::Result<()>) -> io::Result<()> {
    act(false)?;
    act(true).or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::AFNOSUPPORT) => Ok(()),
        _ => Err(error),
    })
}

impl Drop for DeviceRouting {
    /// The kernel removes addresses and routes with the device, but not rules.
    fn drop(&mut self) {
        for ipv6 in [false, true] {
            if !self.plan.deferred.is_empty() {
                let _ = deferred_rules::release_private(&self.netlink, ipv6);
            }
            for rule in [self.rule(), self.rule_inside(), response_rule(self.port)] {
                let _ = self.netlink.rule_remove(&rule, ipv6);
            }
            let routes = self.plan.routes.iter();
            let deviceless = routes.filter(|(_, target)| **target != RouteTarget::Tunnel);
            let table = TABLE + u32::from(self.port);
            for (range, target) in deviceless.filter(|(range, _)| range.addr().is_ipv6() == ipv6) {
                let route = KernelRoute { table, range: *range, kind: RouteKind::To(*target) };
                let _ = self.netlink.route_remove(self.device, &route);
            }
        }
    }
}
