//! Evaluates the SSH rules that a machine has received, as a server and as a source.
//!
//! A map omits the IPv6 address of a peer that has disabled IPv6. Both evaluations then assume the worse case for IPv6 selectors.

use crate::id::NodeId;
use crate::policy::access::{Access, Label, label};
use cvlan_proto::v1;
use ipnet::Ipv6Net;
use std::net::IpAddr;

/// The TCP port on which servers accept logins by identity.
pub const SSH_PORT: u16 = 22;

/// Every SSH grant excepts the peers with this label.
pub fn shared_identity_label() -> Label {
    label("ssh:identity-shared")
}

/// The last labels of a source that would share its identity unless it is asked to vouch. A server that asks ignores both,
/// and a server of 0.4 refuses the source.
pub fn vouched_only_labels() -> Vec<u8> {
    [shared_identity_label(), label("ssh:vouched-only")].map(Label::to_be_bytes).concat()
}

/// The unexpired grants that have this peer as a source. `addresses` and `labels` are all those of its map entry.
pub fn matching_grants<'a>(
    access: &'a v1::SshAccess,
    node: NodeId,
    addresses: &[IpAddr],
    labels: &[u8],
    now_ms: u64,
) -> Vec<&'a v1::SshGrant> {
    let has_ipv6 = addresses.iter().any(IpAddr::is_ipv6);
    let matches = |grant: &&v1::SshGrant| {
        let rule = Access::read(grant.rule.as_slice(), now_ms);
        let is_source = |addresses: &[IpAddr]| {
            rule.sides(&rule.class(node, addresses, labels)).from.contains(0)
        };
        let possible = selected_ipv6(grant.rule.as_slice()).chain(addresses.iter().copied());
        is_source(addresses) && (has_ipv6 || is_source(&Vec::from_iter(possible)))
    };
    access.grants.iter().filter(matches).collect()
}

/// One address of each IPv6 network that the rules name.
fn selected_ipv6(rules: &[v1::AccessRule]) -> impl Iterator<Item = IpAddr> {
    let networks = rules.iter().flat_map(|rule| &rule.networks);
    networks.filter_map(|text| Some(text.parse::<Ipv6Net>().ok()?.network().into()))
}

/// The peers on which a machine may log in by its identity.
pub struct SshTargets {
    rules: Access,
    selects_ipv6: bool,
}

impl SshTargets {
    /// `None` if the machine is no source. Expired rules count, because a server's clock may be behind.
    pub fn of(access: &v1::SshAccess) -> Option<Self> {
        (!access.targets.is_empty()).then(|| Self {
            rules: Access::read(&access.targets, 0),
            selects_ipv6: selected_ipv6(&access.targets).next().is_some(),
        })
    }

    /// The arguments are as for [`matching_grants`].
    pub fn contains(&self, node: NodeId, addresses: &[IpAddr], labels: &[u8]) -> bool {
        let sides = self.rules.sides(&self.rules.class(node, addresses, labels));
        sides.to.iter().next().is_some()
            || self.selects_ipv6 && !addresses.iter().any(IpAddr::is_ipv6)
    }
}
