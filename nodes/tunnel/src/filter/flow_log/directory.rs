//! Resolves the addresses of a packet to the ends of its conversation.

use crate::PublicKey;
use crate::filter::FastMap;
use crate::filter::flow::PeerTag;
use crate::prefix_table::PrefixTable;
use cvlan_base::flows::End;
use cvlan_base::id::NodeId;
use ipnet::IpNet;
use std::collections::VecDeque;
use std::net::IpAddr;

/// Maximum number of released addresses whose holders are remembered.
const FORMER_HOLDERS_MAX: usize = 4_096;
/// How long a released address without a new holder stands for its former one. Later, a hidden peer may have it.
const RELEASE_GRACE_MS: u64 = 10_000;

/// The reporter, and the addresses that it may report.
#[derive(Clone, Debug, Default)]
pub struct FlowScope {
    pub node: NodeId,
    /// Its addresses, with the prefix lengths of the CVLAN.
    pub addresses: Vec<IpNet>,
    /// The published prefixes that it routes, including default routes.
    pub routed: PrefixTable,
    /// The ranges and subnets of the CVLAN. Every other address is on the internet.
    pub private: PrefixTable,
    pub has_internet_addresses: bool,
}

impl FlowScope {
    /// Removes an address that must not leave this machine.
    pub(super) fn mask(&self, end: End) -> End {
        let is_hidden =
            |ip| !self.has_internet_addresses && self.private.longest_match(ip).is_none();
        match end {
            End::Address(ip) if is_hidden(ip) => End::Internet,
            end => end,
        }
    }

    /// A CVLAN carries no broadcasts, whatever its rules are.
    pub(super) fn is_broadcast(&self, ip: IpAddr) -> bool {
        let IpAddr::V4(ipv4) = ip else { return false };
        let mut ranges = self.addresses.iter().filter(|range| range.prefix_len() < 31);
        ipv4.is_broadcast() || ranges.any(|range| range.broadcast() == ip)
    }

    /// An address on this side of the tunnel is the reporter, unless the reporter routes it.
    fn local(&self, ip: IpAddr) -> End {
        let is_routed = !self.addresses.iter().any(|range| range.contains(&ip))
            && self.routed.longest_match(ip).is_some();
        if is_routed { End::Address(ip) } else { End::Node(self.node) }
    }
}

/// An address of a packet, with the peer that the tunnel has for it.
#[derive(Clone, Copy)]
pub(super) struct Host {
    pub ip: IpAddr,
    pub peer: PeerTag,
}

#[derive(Clone, Copy)]
struct Holder {
    node: NodeId,
    peer: PeerTag,
}

struct FormerHolder {
    holder: Holder,
    last_generation: u32,
    released_ms: u64,
}

/// The present and former holders of the CVLAN's addresses.
#[derive(Default)]
pub(super) struct Directory {
    pub scope: FlowScope,
    holders: FastMap<IpAddr, Holder>,
    /// Each list has the oldest first.
    former: FastMap<IpAddr, VecDeque<FormerHolder>>,
    /// The address of each entry of `former`, oldest first.
    released: VecDeque<IpAddr>,
}

impl Directory {
    pub fn new(scope: FlowScope) -> Self {
        Self { scope, ..Self::default() }
    }

    pub fn assign(&mut self, ip: IpAddr, node: NodeId, key: &PublicKey) {
        self.holders.insert(ip, Holder { node, peer: PeerTag::of_key(key) });
    }

    pub fn release(&mut self, ip: IpAddr, last_generation: u32, released_ms: u64) {
        let Some(holder) = self.holders.remove(&ip) else { return };
        let former = FormerHolder { holder, last_generation, released_ms };
        self.former.entry(ip).or_default().push_back(former);
        self.released.push_back(ip);
        if self.released.len() > FORMER_HOLDERS_MAX
            && let Some(oldest) = self.released.pop_front()
            && let Some(list) = self.former.get_mut(&oldest)
        {
            list.pop_front();
            if list.is_empty() {
                self.former.remove(&oldest);
            }
        }
    }

    /// `generation` is that of the start of a TCP connection, which cannot move to the next holder of its address.
    pub fn resolve(&self, host: Host, generation: Option<u32>, now_ms: u64) -> End {
        let Host { ip, peer } = host;
        if peer == PeerTag::LOCAL || self.scope.addresses.iter().any(|own| own.addr() == ip) {
            return self.scope.local(ip);
        }

        let present = self.holders.get(&ip).copied();
        let former = || self.former.get(&ip).into_iter().flatten();
        let at_start = generation.and_then(|start| former().find(|it| start <= it.last_generation));
        // The tunnel learns of a change a moment after this directory.
        let by_key = || former().map(|it| it.holder).chain(present).rfind(|it| it.peer == peer);
        let recent =
            || former().next_back().filter(|it| now_ms < it.released_ms + RELEASE_GRACE_MS);
        let holder = at_start.map(|it| it.holder).or_else(by_key).or(present);
        let holder = holder.or_else(|| recent().map(|it| it.holder));
        holder.map_or(End::Address(ip), |holder| End::Node(holder.node))
    }
}
