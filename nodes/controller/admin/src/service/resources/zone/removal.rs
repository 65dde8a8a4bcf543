//! Names the public DNS records that still lead to a removed controller. The next holder of its address could obtain certificates.

use super::dns_client::Resolver;
use super::hosts::{Hosts, LOOKUPS_MAX, advertised_hosts, with_addresses};
use cvlan_core::State;
use cvlan_core::id::MemberId;
use cvlan_core::state::zone::Zone;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// The controllers to which the name of a name server leads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Removed,
    Both,
    Remaining,
    /// No single member advertises the name or its addresses, as behind NAT or a load balancer.
    Unknown,
}

type Targets<'s> = BTreeMap<&'s str, Target>;

/// `state` still has the member. The warnings name every tenant's zone, so they are only for a superadmin.
pub async fn leftover_warnings(state: &State, member: MemberId) -> Vec<String> {
    let tenants = state.zones.values().filter_map(|id| state.tenants.get(id));
    let zones =
        Vec::from_iter(tenants.filter_map(|it| Some((&*it.record.slug, it.zone.as_deref()?))));
    let has_joined = state.members.get(&member).is_some_and(|it| it.joined.is_some());
    if zones.is_empty() || !has_joined {
        return Vec::new();
    }

    let names = zones.iter().flat_map(|(_, zone)| &zone.name_servers).map(String::as_str).collect();
    let targets = find_targets(state, member, names).await;
    let mut warnings = Vec::from_iter(
        zones.iter().flat_map(|(tenant, zone)| describe_edits(tenant, zone, &targets)),
    );
    if !warnings.is_empty() {
        let risk = "while an NS record leads to the removed controller's address, the next holder of \
                    that address can obtain every certificate in the zone";
        // The response may have no room for the edits of many zones.
        let check = "`cvlanctl tenant zone check` finds such a record for each tenant";
        warnings.insert(0, format!("{risk}; {check}"));
    }
    warnings.iter().map(|text| format!("warning: {text}")).collect()
}

async fn find_targets<'s>(
    state: &State,
    member: MemberId,
    names: BTreeSet<&'s str>,
) -> Targets<'s> {
    let resolver = &Resolver::of_host();
    let removed = advertised_hosts(state, |id| id == member);
    let remaining = advertised_hosts(state, |id| id != member);
    let lookups = names.iter().take(LOOKUPS_MAX).map(|name| Hosts::from([(*name).to_owned()]));
    let lookups = Vec::from_iter(lookups.map(|hosts| with_addresses(resolver, hosts)));
    // A name that both sides advertise identifies neither.
    let (removed, remaining, servers) = tokio::join!(
        with_addresses(resolver, &removed - &remaining),
        with_addresses(resolver, &remaining - &removed),
        join_all(lookups),
    );
    let targets = servers.iter().map(|hosts| {
        match (hosts.is_disjoint(&removed), hosts.is_disjoint(&remaining)) {
            (false, true) => Target::Removed,
            (false, false) => Target::Both,
            (true, false) => Target::Remaining,
            (true, true) => Target::Unknown,
        }
    });
    names.into_iter().zip(targets).collect()
}

fn describe_edits(tenant: &str, zone: &Zone, targets: &Targets<'_>) -> Vec<String> {
    let target_of = |name: &str| targets.get(name).copied().unwrap_or(Target::Unknown);
    let names = || zone.name_servers.iter().map(String::as_str);
    let deletion = |name: &str| {
        let kept =
            Vec::from_iter(names().filter(|it| *it != name && target_of(it) != Target::Removed));
        let kept = if kept.is_empty() { "ANOTHER-CONTROLLER".to_owned() } else { kept.join(",") };
        format!(
            "delete `{0}. NS {name}.` at your DNS provider, and run `cvlanctl tenant zone set {tenant} {0} --name-servers {kept}`",
            zone.name
        )
    };
    let edits = names().filter_map(|name| match target_of(name) {
        Target::Removed => Some(deletion(name)),
        Target::Both => Some(format!(
            "keep `{}. NS {name}.`, but delete the removed controller's address from {name} at your DNS provider",
            zone.name
        )),
        Target::Remaining => None,
        Target::Unknown => Some(format!("if {name} is the removed controller, {}", deletion(name))),
    });
    edits.collect()
}

#[cfg(test)]
mod tests {
    use super::Target::{Both, Remaining, Removed, Unknown};
    use super::*;

    #[test]
    fn each_name_server_that_may_be_the_removed_controller_gets_an_edit() {
        let mut zone = Zone::default();
        zone.name = "z".into();
        zone.name_servers = vec!["a".into(), "b".into()];
        for (a, b, count, start, end) in [
            (Remaining, Remaining, 0, "", ""),
            (Removed, Remaining, 1, "delete `z. NS a.`", "set acme z --name-servers b`"),
            (Removed, Removed, 2, "delete `z. NS a.`", "--name-servers ANOTHER-CONTROLLER`"),
            (Remaining, Unknown, 1, "if b is the removed", "--name-servers a`"),
            (Both, Remaining, 1, "keep `z. NS a.`", "address from a at your DNS provider"),
        ] {
            let edits = describe_edits("acme", &zone, &Targets::from([("a", a), ("b", b)]));
            let text = edits.concat();
            assert!(
                edits.len() == count && text.starts_with(start) && text.ends_with(end),
                "{text}"
            );
        }
    }
}
