//! One round of redirects by a cluster member whose log has stalled: which machines it has sent away, and where it sends them.
//!
//! A stalled member cannot tell whether the members that it does not reach have a quorum, so its machines find out. Each
//! machine has its own ring of all members, and every member sends it onwards in that ring, once in a round. The machine
//! therefore stops at the first working member. If there is none, it ends at the member where it began, and stays there.

use cvlan_core::id::{MemberId, NodeId, VRouterId};
use cvlan_core::member::URLS_MAX;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// A node, and its vrouter if it is a gateway. The active and the standby vrouter both have a stream.
pub type Agent = (NodeId, Option<VRouterId>);

#[derive(Debug, Default)]
pub struct RedirectRound {
    /// The other members that are known to be stalled too.
    stalled: Mutex<BTreeSet<MemberId>>,
    /// Only authenticated agents are added, so the number of nodes bounds it.
    redirected: Mutex<BTreeSet<Agent>>,
}

impl RedirectRound {
    pub fn set_stalled(&self, members: BTreeSet<MemberId>) {
        *self.stalled.lock() = members;
    }

    /// Returns false if the agent was redirected in this round already.
    pub fn claim(&self, agent: Agent) -> bool {
        self.redirected.lock().insert(agent)
    }

    /// The URLs that the node tries in turn: those of the members that may be working, and then those of `own`.
    pub fn urls<'a>(
        &self,
        node: NodeId,
        (own, own_urls): (MemberId, &[String]),
        members: impl Iterator<Item = (MemberId, &'a [String])>,
    ) -> Vec<String> {
        let stalled = self.stalled.lock().clone();
        let mut others = Vec::from_iter(members.filter(|(id, _)| !stalled.contains(id)));
        let start = ring_position(node, own);
        others.sort_by_cached_key(|(id, _)| ring_position(node, *id).wrapping_sub(start));

        let mut urls = Vec::new();
        for url in others.into_iter().flat_map(|(_, urls)| urls) {
            if !own_urls.contains(url) && !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        // An agent keeps only the first URLs, and must be able to return.
        urls.truncate(URLS_MAX - 1);
        urls.extend_from_slice(own_urls);
        urls
    }
}

/// It differs between nodes, so that a member's machines spread over all others.
fn ring_position(node: NodeId, member: MemberId) -> u64 {
    let hash = Sha256::new_with_prefix(node.0).chain_update(member.0.to_be_bytes()).finalize();
    hash.iter().take(size_of::<u64>()).fold(0, |high, byte| (high << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    /// The URL of a member is its id.
    fn urls(round: &RedirectRound, node: NodeId, own: u64, members: u64) -> Vec<u64> {
        let all = Vec::from_iter((1..=members).map(|id| (MemberId(id), [id.to_string()])));
        let members = all.iter().map(|(id, urls)| (*id, &urls[..]));
        let urls = round.urls(node, (MemberId(own), &[own.to_string()]), members);
        urls.iter().map(|url| url.parse().unwrap()).collect()
    }

    /// Follows the redirects from member 1 of five. The members of an island reach only each other, and are stalled.
    fn visited(node: NodeId, islands: &[&[u64]], down: &[u64]) -> Vec<u64> {
        let rounds: [RedirectRound; 6] = Default::default();
        let mut visited = vec![1];
        while let Some(&at) = visited.last()
            && let Some(island) = islands.iter().find(|island| island.contains(&at))
            && rounds[at as usize].claim((node, None))
        {
            let round = &rounds[at as usize];
            round
                .set_stalled(island.iter().copied().filter(|id| *id != at).map(MemberId).collect());
            visited
                .push(urls(round, node, at, 5).into_iter().find(|id| !down.contains(id)).unwrap());
        }
        visited
    }

    #[test]
    fn machines_spread_over_the_working_members_or_end_where_they_began() {
        let check = |islands: &[&[u64]], down: &[u64], moves_max: usize, ends: &[u64]| {
            let nodes = (0..200).map(|n| NodeId(Uuid::from_u128(n)));
            let paths = Vec::from_iter(nodes.map(|node| visited(node, islands, down)));
            let found = BTreeSet::from_iter(paths.iter().map(|path| path[path.len() - 1]));
            assert_eq!(Vec::from_iter(found), ends, "{islands:?}");
            assert_eq!(
                paths.iter().map(|path| path.len() - 1).max(),
                Some(moves_max),
                "{islands:?}"
            );
        };
        check(&[&[1]], &[], 1, &[2, 3, 4, 5]);
        check(&[&[1, 2]], &[], 1, &[3, 4, 5]);
        check(&[&[1], &[2]], &[], 2, &[3, 4, 5]);
        check(&[&[1, 2]], &[3, 4, 5], 1, &[1]);
        check(&[&[1], &[2], &[3], &[4], &[5]], &[], 5, &[1]);
    }

    #[test]
    fn an_agent_of_a_large_cluster_keeps_the_url_of_its_controller() {
        let urls = urls(&RedirectRound::default(), NodeId(Uuid::nil()), 7, 40);
        assert_eq!((urls.len(), urls.last()), (URLS_MAX, Some(&7)));
    }
}
