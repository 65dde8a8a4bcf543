//! Keeps the filters' ACLs in VPP, and binds them ahead of the operator's own.

use crate::vpp::rules::entries::{ANY, between, entry};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use vpp_api_client::acl::AclAction::{Deny, Permit};
use vpp_api_client::acl::{
    AclAddReplace, AclDel, AclDetails, AclInterfaceListDump, AclInterfaceSetAclList, AclRule,
    AclStatsIntfCountersEnable, BoundAcls, IpProto,
};
use vpp_api_client::{Client, Error, Stat, StatsSegment};

/// The start of our tags. An interface's own list has its index after it.
const TAG: &str = "cvlan:input:";
const COUNTERS_TAG: &str = "cvlan:input:sites";
/// Ends the lists of an interface if the operator has none, because VPP drops what no list permits.
const REST_TAG: &str = "cvlan:input:rest";

/// The input filter of one interface.
pub(super) struct Filter {
    pub denies: Vec<AclRule>,
    pub counts_sites: bool,
}

/// Our lists in VPP.
#[derive(Default)]
pub(in crate::vpp) struct Lists {
    by_tag: BTreeMap<String, AclDetails>,
    /// Includes a second list with the same tag.
    indexes: BTreeSet<u32>,
    /// The last values of the sites' counters.
    matches: Vec<u64>,
    are_counters_enabled: bool,
}

impl Lists {
    /// Replaces the known lists with those of a dump.
    pub fn update(&mut self, dumped: &[AclDetails]) {
        let own = dumped.iter().filter(|list| list.tag.starts_with(TAG));
        self.indexes = own.clone().map(|list| list.acl_index).collect();
        self.by_tag = own.map(|list| (list.tag.clone(), list.clone())).collect();
    }

    /// Returns the entries of the sites' counters that have matched since the last call.
    pub fn read_matches(&mut self, stats: &mut StatsSegment) -> Vec<AclRule> {
        let Some(list) = self.by_tag.get(COUNTERS_TAG) else { return Vec::new() };
        let name = format!("/acl/{}/matches", list.acl_index);
        let Ok(Some(Stat::Combined(counters))) = stats.read(&name) else { return Vec::new() };

        let matches: Vec<u64> = counters.iter().map(|counter| counter.packets).collect();
        let before = std::mem::replace(&mut self.matches, matches);
        let has_grown = |index: &usize| self.matches.get(*index) > before.get(*index).or(Some(&0));
        (0..list.r.len()).filter(has_grown).filter_map(|index| list.r.get(index)).copied().collect()
    }

    pub(super) async fn converge(
        &mut self,
        vpp: &Client,
        filters: &BTreeMap<u32, Filter>,
        counters: &[AclRule],
    ) -> Result<(), Error> {
        let mut leading = BTreeMap::new();
        for (&interface, filter) in filters {
            let mut lists =
                vec![self.write(vpp, &format!("{TAG}{interface}"), &filter.denies).await?];
            if filter.counts_sites {
                lists.push(self.write_counters(vpp, counters).await?);
            }
            leading.insert(interface, lists);
        }
        let rest = match filters.is_empty() {
            true => None,
            false => Some(self.write(vpp, REST_TAG, &permit_all()).await?),
        };

        // Read last, so that a concurrent change by the operator is not overwritten.
        for found in vpp.dump(AclInterfaceListDump::default()).await? {
            let own = leading.get(&found.sw_if_index).map_or(&[][..], Vec::as_slice);
            let input = self.input_lists(own, &found.acls.input, rest);
            if input != found.acls.input {
                let acls = BoundAcls { input, ..found.acls };
                vpp.call(AclInterfaceSetAclList { sw_if_index: found.sw_if_index, acls }).await?;
            }
        }

        let used: BTreeSet<u32> = leading.into_values().flatten().chain(rest).collect();
        for acl_index in &self.indexes - &used {
            vpp.call(AclDel { acl_index }).await?;
            self.indexes.remove(&acl_index);
            self.by_tag.retain(|_, list| list.acl_index != acl_index);
        }
        Ok(())
    }

    fn input_lists(&self, own: &[u32], bound: &[u32], rest: Option<u32>) -> Vec<u32> {
        let others = bound.iter().copied().filter(|index| !self.indexes.contains(index));
        let others: Vec<u32> = others.collect();
        let rest = rest.filter(|_| !own.is_empty() && others.is_empty());
        own.iter().copied().chain(others).chain(rest).collect()
    }

    async fn write_counters(&mut self, vpp: &Client, rules: &[AclRule]) -> Result<u32, Error> {
        if !self.are_counters_enabled {
            match vpp.call(AclStatsIntfCountersEnable { enable: true }).await {
                Ok(_) | Err(Error::Malformed { .. }) => self.are_counters_enabled = true,
                Err(error) => return Err(error),
            }
        }
        // VPP resets the counters of a list that is rewritten.
        if self.by_tag.get(COUNTERS_TAG).is_none_or(|list| list.r != or_placeholder(rules)) {
            self.matches.clear();
        }
        self.write(vpp, COUNTERS_TAG, rules).await
    }

    /// Creates or replaces the list with this tag unless it is up to date. Returns its index.
    async fn write(&mut self, vpp: &Client, tag: &str, rules: &[AclRule]) -> Result<u32, Error> {
        let rules = or_placeholder(rules);
        let known = self.by_tag.get(tag);
        if let Some(list) = known.filter(|list| list.r == rules) {
            return Ok(list.acl_index);
        }

        let acl_index = known.map(|list| list.acl_index);
        let request = AclAddReplace { acl_index, tag: tag.to_owned(), r: rules.clone() };
        let acl_index = vpp.call(request).await?.acl_index;
        self.indexes.insert(acl_index);
        let list = AclDetails { acl_index, tag: tag.to_owned(), r: rules };
        self.by_tag.insert(tag.to_owned(), list);
        Ok(acl_index)
    }
}

/// VPP logs a warning for an empty list, so it gets an entry that matches no valid packet.
fn or_placeholder(rules: &[AclRule]) -> Vec<AclRule> {
    let nobody = IpAddr::from(Ipv4Addr::UNSPECIFIED).into();
    let placeholder = between(entry(Deny, IpProto::ANY, ANY, ANY), nobody, nobody);
    if rules.is_empty() { vec![placeholder] } else { rules.to_vec() }
}

fn permit_all() -> [AclRule; 2] {
    let families: [IpNet; 2] = [Ipv4Net::default().into(), Ipv6Net::default().into()];
    families.map(|all| between(entry(Permit, IpProto::ANY, ANY, ANY), all, all))
}
