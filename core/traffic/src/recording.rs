//! The input of every analysis: a tenant's conversations, and the nodes that could not report theirs.

use cvlan_base::flows::{ICMP, TCP, UDP};
use cvlan_core::id::{CvlanId, NodeId, Seq, TenantId};
use cvlan_core::policy::port::Port;
use cvlan_core::state::{Node, Reached, Status, TenantState};
use cvlan_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

/// Maximum number of items that a sentence names.
const NAMED_MAX: usize = 3;

/// The initiator or the responder of a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Node(NodeId),
    /// An external address, in the routing table of this CVLAN.
    Address(CvlanId, IpAddr),
    /// An unknown address behind an exit node.
    Internet(CvlanId),
}

/// The protocol and port of a conversation, as rules distinguish them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Port(Port),
    /// It passes if any port is open.
    Ping,
    /// The sum of a pair's conversations beyond the reporter's limit. Their ports are unknown.
    Folded,
}

impl Target {
    pub fn of(protocol: u8, port: u16) -> Self {
        match protocol {
            ICMP => Self::Ping,
            TCP => Self::Port(Port::Tcp(port)),
            UDP => Self::Port(Port::Udp(port)),
            _ => Self::Port(Port::Other),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(Port::Other) => f.write_str("another IP protocol"),
            Self::Port(port) => write!(f, "{port}"),
            Self::Ping => f.write_str("icmp"),
            Self::Folded => f.write_str("many ports"),
        }
    }
}

/// One recorded conversation.
#[derive(Clone, Copy, Debug)]
pub struct Exchange {
    pub from: Host,
    pub to: Host,
    pub target: Target,
    pub is_denied: bool,
    pub connections: u64,
    pub packets_sent: u64,
    pub packets_received: u64,
    pub last_ms: u64,
}

#[derive(Debug, Default)]
pub struct Recording {
    pub exchanges: Vec<Exchange>,
    /// The ends that no longer exist: see [`departed_node`].
    pub departed: BTreeMap<NodeId, Node>,
    /// The CVLANs without flow logs.
    pub unlogged: BTreeSet<CvlanId>,
    /// The nodes that report nothing, including those of `unlogged`.
    pub unobserved: BTreeSet<NodeId>,
    /// The reporters that have lost records.
    pub incomplete: BTreeSet<NodeId>,
}

impl Recording {
    pub(crate) fn node<'s>(&'s self, tenant: &'s TenantState, id: NodeId) -> Option<&'s Node> {
        tenant.nodes.get(&id).map(|node| &**node).or_else(|| self.departed.get(&id))
    }

    pub(crate) fn host_name(&self, tenant: &TenantState, host: Host) -> String {
        match host {
            Host::Node(id) => {
                self.node(tenant, id).map_or_else(|| id.text(), |node| node.name.to_string())
            }
            Host::Address(_, address) => address.to_string(),
            Host::Internet(_) => "internet".to_owned(),
        }
    }

    /// `web to db on tcp/5432`.
    pub(crate) fn describe(&self, tenant: &TenantState, exchange: &Exchange) -> String {
        let [from, to] = [exchange.from, exchange.to].map(|host| self.host_name(tenant, host));
        format!("{from} to {to} on {}", exchange.target)
    }
}

/// Rebuilds as much of a deleted node as selectors read, from its last description.
pub fn departed_node(tenant: TenantId, id: NodeId, last: &v1::FlowSubject) -> Node {
    Node {
        id,
        tenant,
        cvlan: CvlanId::of(&last.cvlan_id),
        name: last.name.as_str().into(),
        wg_key: Default::default(),
        ipv4: last.ipv4.parse().unwrap_or(Ipv4Addr::UNSPECIFIED),
        ipv6: last.ipv6.parse().ok(),
        endpoints: Default::default(),
        tags: last.tags.as_slice().into(),
        owner: last.owner_id.parse().ok(),
        status: Status::Active,
        enrolment: None,
        reached: Reached::Directly,
        details: Default::default(),
        created_ms: 0,
        updated_ms: 0,
        revision: Seq(0),
        peer_revision: Seq(0),
        described_revision: Seq(0),
        full_map_before: Seq(0),
        certs_valid_from_ms: 0,
    }
}

/// `a, b, c and 4 more`.
pub(crate) fn name_some(items: impl ExactSizeIterator<Item: ToString>) -> String {
    let more = items.len().saturating_sub(NAMED_MAX);
    let named = Vec::from_iter(items.take(NAMED_MAX).map(|item| item.to_string())).join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}
