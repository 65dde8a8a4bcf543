//! How each kind of resource is confirmed to work. A new kind does not compile without an answer.

use super::{Snapshot, access, cluster, dns, network, nodes, probes};
use cvlan_core::id::TenantId;
use cvlan_core::kind::KeyKind;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::StatusItem;

type ClusterCheck = fn(&Snapshot<'_>) -> Vec<StatusItem>;
type TenantCheck = fn(&Snapshot<'_>, &TenantState) -> Vec<StatusItem>;

/// The check that reads a snapshot. Those that wait for something are in `mod.rs`.
#[derive(Clone, Copy)]
pub(super) enum Check {
    Cluster(ClusterCheck),
    Tenant(TenantCheck),
    /// Tenants and the cluster both have this kind. The function gets the nil ID for the cluster.
    Accounts(fn(&Snapshot<'_>, TenantId) -> Vec<StatusItem>),
    /// The kind has access warnings, or policy tests.
    Analysis,
    /// The kind has no health of its own.
    None,
}

pub struct Health {
    /// What confirms that a resource works, or why nothing has to.
    pub confirmation: &'static str,
    pub(super) check: Check,
}

pub fn health(kind: KeyKind) -> Health {
    let (check, confirmation) = match kind {
        KeyKind::Tenant => (
            Check::Tenant(network::tenant_items),
            "A machine is connected, no rollback timer runs, and the public zone passes its check.",
        ),
        KeyKind::Cvlan => (Check::Tenant(network::range_items), "Its range has free addresses."),
        KeyKind::Node => (
            Check::Tenant(nodes::items),
            "A server is connected, reports no fault, and has confirmed every change of access.",
        ),
        KeyKind::Gateway => (
            Check::Tenant(network::gateway_items),
            "Its vrouter is connected and reports no fault, and a machine reaches it.",
        ),
        KeyKind::Route => {
            (Check::Tenant(network::route_items), "One of its routers is connected and forwards.")
        }
        KeyKind::Site => {
            (Check::Tenant(network::site_items), "The gateway reports that its tunnel is up.")
        }
        KeyKind::Member => (
            Check::Cluster(cluster::member_items),
            "It responds to every voter, and reports on its own disk, certificates, sinks and backup.",
        ),
        KeyKind::Vrouter => (Check::Cluster(cluster::vrouter_items), "It sends heartbeats."),
        KeyKind::Relay => {
            (Check::Cluster(cluster::relay_items), "A machine reports that it reaches the relay.")
        }
        KeyKind::ApiKey => (Check::Accounts(access::key_items), "It is valid for another 7 days."),
        KeyKind::Provider => (
            Check::Accounts(probes::provider_items),
            "It serves its discovery document, and its recent logins have not failed.",
        ),
        KeyKind::Policy => (Check::Analysis, "Its tests pass."),
        KeyKind::Webhook => (Check::Analysis, "Its receiver has accepted the last message."),
        KeyKind::User | KeyKind::Group => (Check::Analysis, "It has no access warning."),
        KeyKind::Token => (
            Check::Tenant(access::token_items),
            "It has no access warning, and machines that use it are not refused.",
        ),
        KeyKind::Name => (
            Check::Tenant(dns::items),
            "The nodes that it leads to are servers. A domain's DNS servers respond to the machine that hosts or routes them.",
        ),
        KeyKind::Rollout => {
            (Check::None, "It has no health of its own. A machine whose update failed has a fault.")
        }
    };
    Health { confirmation, check }
}
