//! Reports the machines, gateways and IPsec sites that do not enforce access rules, or not exactly.
//!
//! A gateway is assessed by what its vrouters have registered. The warning therefore appears for a
//! preview and for the first rule, before the vrouter has received any rules and reported a fault.

use crate::fault::{RULES_UNENFORCED, list_names};
use crate::id::NodeId;
use crate::nouns::gateway::offline_vpp::offline_vpp_warnings;
use crate::policy::analysis::app_limits;
use crate::policy::analysis::warnings::{general_warning, node_warning, sentences};
use crate::policy::rule::Policy;
use crate::state::{Gateway, State, TenantState, VRouter};
use cvlan_proto::v1;
use std::collections::BTreeSet;

/// The versions of vrouterd that do not support access rules.
const VERSION_WITHOUT_RULES: &str = "0.1.";
/// The versions of vrouterd that enforce them only in the software data plane.
const VERSION_WITHOUT_ACLS: &str = "0.2.";
/// How VPP's ACLs differ from the filter of the software data plane.
const VPP_DIFFERENCES: &str = "VPP passes some packets that the rules do not allow, such as \
    unsolicited replies, and drops some that they allow, such as TCP fragments. A rule change can \
    interrupt an allowed connection, or leave a revoked one open. Check \"Access rules on VPP\" \
    in docs/reference/gateways.md for the cases that affect your traffic";
/// Maximum number of gateways with a warning each, and of sites in one warning.
const LISTED_MAX: usize = 10;

/// Why a vrouter does not filter, with the remedy.
fn unenforced_reason(vrouter: &VRouter) -> Option<String> {
    let (name, joined) = (&vrouter.name, vrouter.joined.as_ref()?);
    if joined.connects_sites && joined.version.starts_with(VERSION_WITHOUT_ACLS) {
        return Some(format!(
            "vrouter {name} is too old to filter with VPP; upgrade CVLAN on its host"
        ));
    }
    let is_old = joined.version.starts_with(VERSION_WITHOUT_RULES);
    is_old.then(|| format!("vrouter {name} is too old; upgrade CVLAN on its host"))
}

/// The warning about a gateway whose active or standby vrouter does not filter.
fn gateway_warning(state: &State, tenant: &TenantState, gateway: &Gateway) -> Option<String> {
    let mut vrouters = gateway.vrouters.iter().enumerate();
    let (index, why) = vrouters
        .find_map(|(index, id)| Some((index, unenforced_reason(state.vrouters.get(id)?)?)))?;
    let cvlan = &tenant.cvlans.get(&gateway.cvlan)?.record.name;
    let sites = tenant.sites.values().filter(|site| site.cvlan == gateway.cvlan);
    let mut sites: Vec<&str> = sites.map(|site| &*site.name).collect();
    sites.sort_unstable();
    let more = if sites.len() > LISTED_MAX { " and more" } else { "" };
    sites.truncate(LISTED_MAX);
    let sites = match sites.is_empty() {
        true => String::new(),
        false => format!(" and its IPsec sites ({}{more})", sites.join(", ")),
    };
    let when = if index == 0 { "" } else { " after a failover" };
    Some(format!("access rules are not enforced on the gateway of {cvlan}{sites}{when}: {why}"))
}

/// One warning for all gateways whose active or standby vrouter filters with VPP.
fn vpp_warning(
    state: &State,
    tenant: &TenantState,
    counts: impl Fn(NodeId) -> bool,
) -> Option<String> {
    let uses_vpp = |gateway: &Gateway| {
        let mut vrouters = gateway.vrouters.iter().filter_map(|id| state.vrouters.get(id));
        gateway.node.is_some_and(&counts) && vrouters.any(|vrouter| vrouter.uses_vpp())
    };
    let cvlans = tenant
        .gateways
        .values()
        .filter(|gateway| uses_vpp(gateway))
        .filter_map(|gateway| tenant.cvlans.get(&gateway.cvlan));
    let names: Vec<&str> = cvlans.map(|cvlan| &*cvlan.record.name).collect();
    (!names.is_empty()).then(|| {
        format!(
            "VPP enforces the rules on the gateway of {}, with these differences from other \
             nodes: {VPP_DIFFERENCES}",
            list_names(names)
        )
    })
}

/// The sentences of [`findings`].
pub fn warnings(
    state: &State,
    tenant: &TenantState,
    policy: &Policy,
    counts: impl Fn(NodeId) -> bool,
) -> Vec<String> {
    sentences(&findings(state, tenant, policy, counts))
}

/// Warns about the nodes that `counts` accepts, and that would not enforce `policy`. The default policy needs no enforcement.
pub fn findings(
    state: &State,
    tenant: &TenantState,
    policy: &Policy,
    counts: impl Fn(NodeId) -> bool,
) -> Vec<v1::PolicyWarning> {
    let gateways = tenant.gateways.values().filter(|_| !policy.is_default());
    let gateways = gateways.filter_map(|gateway| {
        let node = gateway.node.filter(|node| counts(*node))?;
        Some((node, node_warning(node, gateway_warning(state, tenant, gateway)?)))
    });
    let (named, mut all): (BTreeSet<NodeId>, Vec<_>) = gateways.unzip();

    let mut general = Vec::new();
    if let Some(more @ 1..) = all.len().checked_sub(LISTED_MAX) {
        all.truncate(LISTED_MAX);
        general
            .push(format!("access rules are not enforced on the gateways of {more} more CVLANs"));
    }
    general.extend(tenant.rules_ignored(|id| counts(id) && !named.contains(&id)));
    if !policy.is_default() {
        general.extend(vpp_warning(state, tenant, |id| counts(id) && !named.contains(&id)));
    }
    let counted = tenant.gateways.values().filter(|gateway| gateway.node.is_some_and(&counts));
    general.extend(offline_vpp_warnings(state, counted.map(|gateway| &**gateway)));

    all.extend(general.into_iter().map(general_warning));
    all.extend(app_limits::warnings(tenant, policy, counts));
    all
}

/// Returns true if this machine's agent, or this gateway's active vrouter, is known not to filter.
pub fn ignores_rules(state: &State, tenant: &TenantState, node: NodeId) -> bool {
    let gateway = tenant.nodes.get(&node).and_then(|node| tenant.gateways.get(&node.cvlan));
    let gateway = gateway.filter(|gateway| gateway.node == Some(node));
    let active = gateway.and_then(|gateway| state.vrouters.get(gateway.vrouters.first()?));
    active.is_some_and(|vrouter| unenforced_reason(vrouter).is_some())
        || tenant.faults(node).iter().any(|fault| *fault.code == *RULES_UNENFORCED)
}
