//! Validates or picks the ranges of a CVLAN. They overlap no other CVLAN of the tenant, no routed subnet and no controller.

use crate::net::address::{ipv4_parse, ipv4_pick, ipv6_parse, ipv6_unique_local, overlap};
use crate::nouns::node::app_range;
use crate::rejection::Rejection;
use crate::state::{Cvlan, State, TenantState};
use cvlan_proto::v1;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::IpAddr;

/// Requests a range that the controller picks.
pub const AUTO: &str = "auto";
/// The prefix length of a new CVLAN's automatic IPv4 range.
const DEFAULT_PREFIX_LEN: u8 = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ranges {
    pub ipv4: Ipv4Net,
    pub ipv6: Option<Ipv6Net>,
}

impl Ranges {
    pub fn of(cvlan: &Cvlan) -> Self {
        Self { ipv4: cvlan.ipv4, ipv6: cvlan.ipv6 }
    }

    pub fn networks(self) -> impl Iterator<Item = IpNet> {
        [IpNet::V4(self.ipv4)].into_iter().chain(self.ipv6.map(IpNet::V6))
    }

    pub fn has_address(self, address: IpAddr) -> bool {
        self.networks().any(|range| range.contains(&address))
    }

    /// Returns true if a change from `earlier` keeps every address.
    pub fn contains(self, earlier: Self) -> bool {
        earlier.networks().all(|inner| self.networks().any(|outer| outer.contains(&inner)))
    }
}

pub(super) struct RangeChoice<'t> {
    tenant: &'t TenantState,
    controller_ips: Vec<IpAddr>,
    /// The ranges that the chosen ones replace.
    replaced: Vec<IpNet>,
}

impl<'t> RangeChoice<'t> {
    pub(super) fn new(state: &State, tenant: &'t TenantState) -> Self {
        Self { tenant, controller_ips: state.node_hosts(), replaced: Vec::new() }
    }

    pub(super) fn for_new(
        self,
        request: &v1::CvlanCreateRequest,
        global_id: [u8; 5],
    ) -> Result<Ranges, Rejection> {
        let ipv4 = match &*request.ipv4_cidr {
            "" if request.apps() => self.pick_app_ipv4(DEFAULT_PREFIX_LEN)?,
            "" => self.pick_private_ipv4()?,
            text => ipv4_parse(text)?,
        };
        let ipv6 = self.ipv6(&request.ipv6_cidr, request.apps(), global_id)?;

        let ranges = Ranges { ipv4, ipv6 };
        ranges.networks().try_for_each(|range| self.check_no_other_cvlan(range))?;
        if request.apps() {
            app_range::check_ranges(ipv4, ipv6, request.any_range())?;
        }
        ranges.networks().try_for_each(|range| self.check_reachability(range))?;
        Ok(ranges)
    }

    pub(super) fn for_update(
        mut self,
        cvlan: &Cvlan,
        request: &v1::CvlanUpdateRequest,
    ) -> Result<Ranges, Rejection> {
        self.replaced = Ranges::of(cvlan).networks().collect();
        let apps = request.apps.unwrap_or(cvlan.apps);
        let ipv4 = match request.ipv4_cidr.as_deref() {
            None => cvlan.ipv4,
            Some(AUTO) if !apps => {
                let detail = "the IPv4 range `auto` needs Tailscale apps to be turned on; add --apps \
                     on, or specify a CIDR";
                return Err(Rejection::invalid("cidr_invalid", detail));
            }
            Some(AUTO) if app_range::IPV4_RANGE.contains(&cvlan.ipv4) => cvlan.ipv4,
            Some(AUTO) => self.pick_app_ipv4(cvlan.ipv4.prefix_len())?,
            Some(text) => ipv4_parse(text)?,
        };

        let follows_ipv4 = request.ipv4_cidr() == AUTO && cvlan.ipv6.is_some();
        let is_suitable = cvlan.ipv6.is_some_and(|it| !apps || app_range::IPV6_RANGE.contains(&it));
        // The end of an id is random. Unlike new random bytes, it gives a change the prefix of its plan.
        let global_id = cvlan.id.0.as_bytes().last_chunk().copied().unwrap_or_default();
        let ipv6 = match request.ipv6_cidr.as_deref().or(follows_ipv4.then_some(AUTO)) {
            None => cvlan.ipv6,
            Some(AUTO) if is_suitable => cvlan.ipv6,
            Some(text) => self.ipv6(text, apps, global_id)?,
        };

        let ranges = Ranges { ipv4, ipv6 };
        for range in ranges.networks().filter(|it| !self.replaced.contains(it)) {
            self.check_no_other_cvlan(range)?;
            self.check_reachability(range)?;
        }
        Ok(ranges)
    }

    fn ipv6(
        &self,
        text: &str,
        apps: bool,
        global_id: [u8; 5],
    ) -> Result<Option<Ipv6Net>, Rejection> {
        let no_prefix = || {
            Rejection::invalid(
                "cidr_invalid",
                "cannot generate a unique local prefix; specify an IPv6 CIDR",
            )
        };
        let range = match text {
            "" => return Ok(None),
            AUTO if apps => self.first_free(app_range::ipv6_candidates())?,
            AUTO => ipv6_unique_local(global_id).ok_or_else(no_prefix)?,
            text => ipv6_parse(text)?,
        };
        Ok(Some(range))
    }

    fn pick_app_ipv4(&self, prefix_len: u8) -> Result<Ipv4Net, Rejection> {
        self.first_free(app_range::ipv4_candidates(prefix_len))
    }

    fn first_free<N: Copy + Into<IpNet>>(
        &self,
        mut candidates: impl Iterator<Item = N>,
    ) -> Result<N, Rejection> {
        let former = Vec::from_iter(self.former_ranges().map(IpNet::V4));
        let is_free = |range: IpNet| {
            self.other_cvlan_in(range).is_none()
                && !former.iter().any(|it| overlap(it, &range))
                && self.tenant.route_overlapping(range).is_none()
                && !self.controller_ips.iter().any(|ip| range.contains(ip))
        };
        candidates.find(|range| is_free((*range).into())).ok_or_else(|| {
            let detail = "no range is free for this CVLAN among the addresses that Tailscale apps \
                 support (for IPv4, 100.64.0.0/10); specify a smaller range";
            Rejection::conflict("ranges_exhausted", detail)
        })
    }

    fn pick_private_ipv4(&self) -> Result<Ipv4Net, Rejection> {
        let enclosing_subnet = |controller_ip: &IpAddr| match controller_ip {
            IpAddr::V4(ip) => Ipv4Net::new(*ip, 24).ok().map(|net| net.trunc()),
            IpAddr::V6(_) => None,
        };
        let networks = self.tenant.routes.values().filter(|route| route.is_network());
        let routed = networks.filter_map(|route| match route.prefix {
            IpNet::V4(net) => Some(net),
            IpNet::V6(_) => None,
        });
        let ranges = self.tenant.ranges4.values().copied().chain(self.former_ranges());
        let controllers = self.controller_ips.iter().filter_map(enclosing_subnet);
        let mut taken: Vec<Ipv4Net> = ranges.chain(controllers).chain(routed).collect();
        taken.sort();
        ipv4_pick(|| taken.iter()).ok_or_else(|| {
            let detail = "no private /24 is free in this tenant; specify a CIDR";
            Rejection::conflict("ranges_exhausted", detail)
        })
    }

    /// The ranges that other CVLANs have left. No pick takes one: rules may still name it, and a revert needs it.
    fn former_ranges(&self) -> impl Iterator<Item = Ipv4Net> + '_ {
        let others = self
            .tenant
            .cvlans
            .values()
            .filter(|it| !self.replaced.contains(&it.record.ipv4.into()));
        others.flat_map(|it| it.record.former_ipv4.iter().copied())
    }

    fn other_cvlan_in(&self, range: IpNet) -> Option<IpNet> {
        ranges_overlapping(self.tenant, range).find(|other| !self.replaced.contains(other))
    }

    fn check_no_other_cvlan(&self, range: IpNet) -> Result<(), Rejection> {
        let Some(other) = self.other_cvlan_in(range) else { return Ok(()) };
        let owner = self.tenant.cvlans.values().find(|it| it.record.has_range(other));
        let name = owner.map_or("", |it| &it.record.name);
        let detail =
            format!("{range} overlaps {other}, the range of CVLAN {name}; choose another range");
        Err(Rejection::conflict("cidr_overlap", detail))
    }

    /// Machines send the whole range into the tunnel, so it must contain nothing else that they reach.
    fn check_reachability(&self, range: IpNet) -> Result<(), Rejection> {
        check_no_route_overlap(self.tenant, range)?;
        let Some(ip) = self.controller_ips.iter().find(|ip| range.contains(*ip)) else {
            return Ok(());
        };
        let detail = format!(
            "this range contains {ip}, the address of a controller, which its machines could then not reach; choose another range"
        );
        Err(Rejection::conflict("cidr_controller", detail))
    }
}

/// Returns a range of the tenant's CVLANs that overlaps this network.
pub(crate) fn range_overlapping(tenant: &TenantState, net: IpNet) -> Option<IpNet> {
    ranges_overlapping(tenant, net).next()
}

fn ranges_overlapping(tenant: &TenantState, net: IpNet) -> impl Iterator<Item = IpNet> {
    let (ipv4, ipv6) = match net {
        IpNet::V4(net) => (Some(tenant.ranges4.range(..=net.broadcast())), None),
        IpNet::V6(net) => (None, Some(tenant.ranges6.range(..=net.broadcast()))),
    };
    // Ranges are sorted and disjoint, so those that overlap are the last that start at or before the end of `net`.
    let ipv4 = ipv4.into_iter().flat_map(Iterator::rev).map(|(_, range)| IpNet::V4(*range));
    let ipv6 = ipv6.into_iter().flat_map(Iterator::rev).map(|(_, range)| IpNet::V6(*range));
    ipv4.chain(ipv6).take_while(move |range| range.broadcast() >= net.network())
}

/// Rejects a range that overlaps a routed subnet, because machines could not tell the two apart.
fn check_no_route_overlap(tenant: &TenantState, net: IpNet) -> Result<(), Rejection> {
    let Some(route) = tenant.route_overlapping(net) else { return Ok(()) };
    let via = tenant.nodes.get(&route.via).map_or("", |node| &node.name);
    let detail = format!(
        "{net} overlaps {}, a subnet routed by machine {via}; choose another range or delete \
         that route",
        route.local_prefix.filter(|it| overlap(it, &net)).unwrap_or(route.prefix)
    );
    Err(Rejection::conflict("cidr_overlap", detail))
}
