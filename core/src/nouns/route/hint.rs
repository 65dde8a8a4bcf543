//! Likely mistakes with overlapping subnets: two sites under one prefix, and a rule that names another prefix of a subnet.
//!
//! The controller cannot see a LAN. It assumes that routers with a common public IPv4 address are at one site.

use crate::id::NodeId;
use crate::net::address::overlap;
use crate::net::internet::is_on_internet;
use crate::net::translation::PrefixMap;
use crate::policy::rule::{Effect, Policy};
use crate::policy::selector::Selector;
use crate::rejection::Rejection;
use crate::state::{Route, TenantState};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

impl Route {
    pub(super) fn hint(&self, tenant: &TenantState) -> Option<String> {
        let bypass = self
            .is_network()
            .then(|| tenant.find_bypass(None, self.via, self.subnet(), self.prefix));
        bypass
            .flatten()
            .or_else(|| self.deletion_hint(tenant))
            .or_else(|| self.other_site_hint(tenant))
    }

    /// Describes an allow rule that stops matching this route's hosts if it moves to `prefix`.
    pub fn stranded_rule_hint(&self, tenant: &TenantState, prefix: IpNet) -> Option<String> {
        let policy = tenant.rules().filter(|_| self.is_network())?;
        let map = PrefixMap::new(self.prefix, prefix)?;

        policy.rules.values().filter(|rule| rule.effect == Effect::Allow).find_map(|rule| {
            let ends = [&rule.pairs.from, &rule.pairs.to];
            let (named, mapped) =
                ends.into_iter().find_map(|end| find_gap(policy, map, &end.any_of))?;
            Some(format!(
                "rule {} allows {named}, but this route's hosts are now {mapped}, which the rule \
                 does not cover; to keep their access, add subnet:{mapped} to that rule",
                rule.name
            ))
        })
    }

    fn other_site_hint(&self, tenant: &TenantState) -> Option<String> {
        let prefix = self.prefix;
        let first = tenant.routes_to(self.cvlan, prefix).find(|it| it.is_network())?;
        let is_same_site =
            tenant.is_same_site(first.via, self.via).unwrap_or(!self.awaits_approval);
        if is_same_site {
            return None;
        }

        let other = &tenant.nodes.get(&first.via)?.name;
        let name = &tenant.nodes.get(&self.via)?.name;
        let verb = if self.awaits_approval { "approve" } else { "update" };
        Some(format!(
            "{other} already routes {prefix}, so {name} is only its standby. If {name} is at another site, \
             give its subnet another prefix: `cvlanctl route {verb} {prefix} --via {name} --as PREFIX`"
        ))
    }
}

/// Finds a prefix that the selectors name without its translation, and returns both.
fn find_gap(policy: &Policy, map: PrefixMap, selectors: &[Selector]) -> Option<(IpNet, IpNet)> {
    let named = || selectors.iter().flat_map(|it| &it.0).flat_map(|term| policy.prefixes(term));
    named().find_map(|prefix| {
        let mapped = if prefix.contains(&map.from) { map.to } else { map.map_prefix(prefix)? };
        named().all(|it| !it.contains(&mapped)).then_some((*prefix, mapped))
    })
}

fn refuse(bypass: Option<String>) -> Result<(), Rejection> {
    bypass.map_or(Ok(()), |detail| Err(Rejection::conflict("translation_bypasses_rule", detail)))
}

impl TenantState {
    /// Refuses to publish a subnet under a prefix that escapes a rule about another of its prefixes.
    pub fn check_no_bypass(
        &self,
        router: NodeId,
        subnet: IpNet,
        prefix: IpNet,
    ) -> Result<(), Rejection> {
        refuse(self.find_bypass(None, router, subnet, prefix))
    }

    /// The same check for each route that a change set added, approved or moved.
    pub(crate) fn check_no_bypass_since(&self, before: &Self) -> Result<(), Rejection> {
        let key = |it: &Route| (it.via, it.subnet(), it.prefix, it.is_network());
        let mut changed = self.routes.values().filter(|it| {
            it.is_network() && before.routes.get(&it.id).is_none_or(|old| key(old) != key(it))
        });
        refuse(
            changed.find_map(|it| self.find_bypass(Some(before), it.via, it.subnet(), it.prefix)),
        )
    }

    /// The routes of `before` count as other prefixes of the subnet.
    fn find_bypass(
        &self,
        before: Option<&Self>,
        router: NodeId,
        subnet: IpNet,
        prefix: IpNet,
    ) -> Option<String> {
        self.rules().filter(|_| prefix.prefix_len() > 0 && prefix.netmask() == subnet.netmask())?;
        let cvlan = self.nodes.get(&router)?.cvlan;
        let routes = || self.routes.values().filter(|it| it.cvlan == cvlan && it.is_network());
        let former = before.into_iter().flat_map(|tenant| tenant.routes.values());
        let former = former.filter(|it| it.cvlan == cvlan && it.is_network());
        let here = routes().chain(former).filter(|it| {
            overlap(&it.subnet(), &subnet) && self.is_same_site(it.via, router) == Some(true)
        });

        // A rule about routed addresses is about that route, which may lead to another site.
        let unrouted = routes().all(|it| !it.prefix.contains(&subnet)).then_some(subnet);
        let unrouted = unrouted.and_then(|own| PrefixMap::new(own, prefix));
        let aliases = here.filter_map(|other| {
            let common = if subnet.contains(&other.subnet()) { other.subnet() } else { subnet };
            let there = PrefixMap { from: other.subnet(), to: other.prefix }.map_prefix(&common)?;
            PrefixMap::new(there, PrefixMap { from: subnet, to: prefix }.map_prefix(&common)?)
        });
        aliases.chain(unrouted).find_map(|map| self.bypassed_rule(map))
    }

    /// Describes a deny, or an exception of an allow, that names addresses of `map.from` but not their translations.
    fn bypassed_rule(&self, map: PrefixMap) -> Option<String> {
        let policy = self.rules()?;
        policy.rules.values().find_map(|rule| {
            let ends = [&rule.pairs.from, &rule.pairs.to];
            let (named, mapped) = ends.into_iter().find_map(|end| {
                find_gap(
                    policy,
                    map,
                    if rule.effect == Effect::Deny { &end.any_of } else { &end.except },
                )
            })?;
            Some(format!(
                "rule {} restricts {named}, but the same hosts are also reachable as {mapped}, \
                 which the rule does not restrict; add subnet:{mapped} to that rule",
                rule.name
            ))
        })
    }

    /// Returns `None` if a node has no known public address.
    fn is_same_site(&self, one: NodeId, other: NodeId) -> Option<bool> {
        Some(
            one == other
                || !self.public_addresses(one)?.is_disjoint(&self.public_addresses(other)?),
        )
    }

    fn public_addresses(&self, node: NodeId) -> Option<BTreeSet<IpAddr>> {
        let endpoints =
            self.nodes.get(&node)?.endpoints.iter().filter_map(|it| it.parse::<SocketAddr>().ok());
        let public = endpoints.map(|it| it.ip()).filter(|it| it.is_ipv4() && is_on_internet(*it));
        Some(BTreeSet::from_iter(public)).filter(|all| !all.is_empty())
    }
}
