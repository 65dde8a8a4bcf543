//! A fault, as the state has it.

use cvlan_proto::v1;
use ipnet::IpNet;

/// The agent is too old to be told of routes.
pub const AGENT_OLD: &str = "agent_old";
/// The machine does not keep to access rules.
pub const RULES_UNENFORCED: &str = "rules_unenforced";
/// The agent treats the addresses behind a router as that router, and so gets less access than the rules allow.
pub const SUBNETS_UNSUPPORTED: &str = "subnets_unsupported";
/// The machine does not reach the gateway of its CVLAN.
pub const GATEWAY_UNREACHED: &str = "gateway_unreached";
/// The machine was to install another version, and runs the old one.
pub const UPGRADE_FAILED: &str = "upgrade_failed";
/// A clone of the machine is being refused. Packets still pass through the machine that is connected.
pub const DUPLICATE_IDENTITY: &str = "duplicate_identity";
/// A machine in userspace mode has no room for another connection.
pub const CONNECTIONS_EXHAUSTED: &str = "connections_exhausted";
/// IPv6 is switched off on the machine, so its name has no IPv6 address.
pub const IPV6_OFF: &str = "ipv6_off";

/// Something that keeps packets from passing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Stable name.
    pub code: Box<str>,
    /// A sentence that names the remedy.
    pub detail: Box<str>,
    /// The networks that packets do not reach through the node; empty: no packet passes at all.
    pub networks: Box<[IpNet]>,
}

impl Fault {
    /// From an event or a saved row, which have only what [`faults_read`](crate::fault::faults_read) has let through.
    pub(crate) fn of(said: &v1::Fault) -> Self {
        Self {
            code: said.code.as_str().into(),
            detail: said.detail.as_str().into(),
            networks: said.networks.iter().filter_map(|net| net.parse().ok()).collect(),
        }
    }

    /// As messages have it.
    pub fn to_proto(&self) -> v1::Fault {
        v1::Fault {
            code: self.code.to_string(),
            detail: self.detail.to_string(),
            networks: self.networks.iter().map(IpNet::to_string).collect(),
        }
    }

    /// True if no packet gets into this network through the node.
    pub(crate) fn covers(&self, prefix: &IpNet) -> bool {
        self.networks.is_empty() || self.networks.iter().any(|net| net.contains(prefix))
    }

    /// True if no packet gets into any network through the node.
    pub(crate) fn is_total(&self) -> bool {
        self.networks.is_empty() || *self.code == *AGENT_OLD
    }
}
