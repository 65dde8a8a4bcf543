//! Compiles a gateway's access rules to VPP's ACLs. No I/O.
//!
//! ```text
//!  network map ─► addresses: classes ─► grants: sources × destinations × service ─► entries: ACLs
//! ```
//! docs/reference/gateways.md lists how the result differs from the software filter.

pub(super) mod addresses;
pub(super) mod entries;
mod grants;
#[cfg(test)]
mod tests;

use crate::gateway_plane::ExternalNetworks;
use addresses::{AddressPlan, Router};
use cvlan_base::policy::access::Access;
use cvlan_link::network_map::{MapPeer, NetworkMap};
use cvlan_proto::v1;
use cvlan_vpp_plan::{Acls, Attachment, PublicKey};
use entries::Form;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Maximum number of ACL entries of one gateway. VPP aborts when it dumps a list of 16 MB.
const ENTRIES_MAX: usize = 200_000;
/// The same for all gateways together. VPP aborts if its heap is exhausted.
pub(super) const TOTAL_ENTRIES_MAX: usize = 500_000;
/// VPP accepts 255 allowed IPs for a peer, two of which are its own addresses.
const PEER_PREFIXES_MAX: usize = 253;

/// Why a gateway has no ACLs, and so must not forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RulesError {
    #[error(
        "the rules need more than {ENTRIES_MAX} ACL entries; simplify them, or use a vrouter \
         without --vpp"
    )]
    TooLarge,
    #[error(
        "the vrouter has no capacity for the rules' ACL entries; simplify the rules, or use \
         another vrouter"
    )]
    NoCapacity,
    #[error(
        "a subnet router needs more than {PEER_PREFIXES_MAX} prefixes; remove some of its routes, \
         or some of the more specific routes that overlap them"
    )]
    TooManyPrefixes,
    #[error("VPP lacks its ACL plugin; enable acl_plugin.so in its startup.conf")]
    NoPlugin,
    #[error("the rules could not be compiled; see the log of vrouterd")]
    Aborted,
}

/// The rules of one gateway. The default filters nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct CompiledRules {
    pub acls: BTreeMap<Attachment, Acls>,
    /// Each subnet router's prefixes, without the addresses of others. VPP accepts any source in a
    /// peer's allowed IPs, even if another peer has a longer match.
    pub subnets: BTreeMap<PublicKey, Vec<IpNet>>,
    /// The exact ACLs would be too large.
    pub is_compact: bool,
    /// The name server's addresses from the CVLAN's former ranges. The ACLs exempt them.
    pub former_dns: Vec<IpAddr>,
}

impl CompiledRules {
    pub fn entry_count(&self) -> usize {
        self.acls.values().map(Acls::entry_count).sum()
    }
}

/// A copy of everything that the ACLs depend on, so that another thread can compile them.
pub(super) struct RulesInput {
    own: v1::Self_,
    own_addresses: Vec<IpNet>,
    former_dns: Vec<IpAddr>,
    peers: Vec<MapPeer>,
    dns_only: Vec<IpAddr>,
    external: ExternalNetworks,
}

impl RulesInput {
    /// Returns `None` until the gateway has its own entry.
    pub fn new(map: &NetworkMap, external: &ExternalNetworks) -> Option<Self> {
        Some(Self {
            own: map.own()?.clone(),
            own_addresses: map.own_addresses(),
            former_dns: map.former_dns_addresses(),
            peers: map.peers().cloned().collect(),
            dns_only: map.dns_only_devices().keys().copied().collect(),
            external: external.clone(),
        })
    }

    /// Returns true if the gateway must not forward without VPP's ACL plugin.
    pub fn needs_acls(&self) -> bool {
        self.has_rules() || self.external != ExternalNetworks::default()
    }

    fn has_rules(&self) -> bool {
        self.own.access.is_some()
    }

    /// Compiles the source checks, and the rules that have not expired at `now_ms`, milliseconds
    /// since 1970.
    pub fn compile(&self, now_ms: u64) -> Result<CompiledRules, RulesError> {
        let read = |sent| Access::from_rules(sent, &BTreeSet::new(), now_ms);
        let access = self.own.access.as_ref().map(read).unwrap_or_default();
        let plan = AddressPlan::new(self, &access);

        let mut rules = CompiledRules { former_dns: self.former_dns.clone(), ..Default::default() };
        for (router, prefixes) in plan.routed.clone() {
            match router {
                Router::Peer(key) if prefixes.len() <= PEER_PREFIXES_MAX => {
                    rules.subnets.insert(key, prefixes);
                }
                Router::Peer(_) if self.has_rules() => return Err(RulesError::TooManyPrefixes),
                // Without rules, another source address gives no more access.
                Router::Peer(_) => {}
                Router::Gateway(site @ Attachment::Site(_)) => {
                    rules.acls.insert(site, entries::site_check(&plan, &prefixes));
                }
                Router::Gateway(attachment) => {
                    rules.acls.insert(attachment, entries::source_check(&prefixes));
                }
            }
        }
        if !self.has_rules() {
            if !self.dns_only.is_empty() {
                rules.acls.insert(Attachment::POLICY, entries::isolation(&plan, &self.dns_only)?);
            }
            return Ok(rules);
        }

        let capacity = ENTRIES_MAX.saturating_sub(rules.entry_count());
        let all = grants::evaluate(&access, &plan.classes)?;
        let policy = entries::policy(&plan, &all, Form::Exact, capacity).or_else(|_| {
            let needed = grants::without_direct(&all, &plan.direct);
            entries::policy(&plan, &needed, Form::Exact, capacity).or_else(|_| {
                rules.is_compact = true;
                entries::policy(&plan, &needed, Form::Compact, capacity)
            })
        })?;
        rules.acls.insert(Attachment::POLICY, policy);
        Ok(rules)
    }
}
