//! The names and addresses by which a cluster member can be matched with a name server.

use super::dns_client::Resolver;
use super::finding::resolve_addresses;
use cvlan_core::State;
use cvlan_core::id::MemberId;
use cvlan_runtime::base::urls::{host_of, is_local};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum number of names that are resolved at once.
pub(super) const LOOKUPS_MAX: usize = 32;

/// Host names and IP addresses.
pub(super) type Hosts = BTreeSet<String>;

/// The hosts of the selected members' listeners.
pub(super) fn advertised_hosts(state: &State, is_selected: impl Fn(MemberId) -> bool) -> Hosts {
    let mut urls = Vec::new();
    for member in state.members.values().filter(|member| is_selected(member.id)) {
        urls.push(format!("https://{}", member.address()));
        urls.extend_from_slice(&member.node_urls);
        urls.extend_from_slice(&member.api_urls);
    }
    urls.iter().filter(|url| !is_local(url)).filter_map(|url| host_of(url)).collect()
}

/// Adds the addresses of the names that resolve.
pub(super) async fn with_addresses(resolver: &Resolver, mut hosts: Hosts) -> Hosts {
    let names = hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()).take(LOOKUPS_MAX);
    let lookups = Vec::from_iter(names.map(|name| resolve_addresses(resolver, name)));
    let addresses = join_all(lookups).await.into_iter().flatten().flatten();
    hosts.extend(addresses.map(|address| address.to_string()));
    hosts
}
