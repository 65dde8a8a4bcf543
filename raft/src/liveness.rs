//! Whether a cluster member can make progress: it needs a leader, a quorum and a working disk.

use crate::{Members, Status};
use std::collections::BTreeSet;

/// Milliseconds of silence after which a cluster member counts as unreachable: several election
/// timeouts.
const SILENT_MS: u64 = 3_000;

/// The remedy for a cluster member whose data directory was rolled back to an older copy.
pub const REGRESSED: &str = "this controller's log is an older copy; stop it, then run `cvlan-api rebuild` to fetch the \
     log from the other cluster members";

/// Why a member with committed entries that the leader lacks makes no progress.
pub const FORKED: &str = "the cluster lost events that this controller has committed";

/// Why this member makes no progress. Raft keeps reporting the last leader, reachable or not, until
/// a new one is elected.
pub fn stall_reason(raft: &Status, members: &Members) -> Option<&'static str> {
    if raft.forked {
        return Some(FORKED);
    }
    if raft.regressed {
        return Some(REGRESSED);
    }
    let others = members.addresses.len() > 1;
    if raft.disk_full && others {
        return Some("the disk is full, so the log cannot accept writes");
    }
    if raft.disk_stalled && others {
        return Some("the disk is not responding, so the log cannot accept writes");
    }
    leaderless_reason(raft, members)
}

/// Returns true if this member is the effective leader. A partitioned leader does not learn of a
/// new election, so a quorum must be responding to it.
pub fn is_effective_leader(raft: &Status, members: &Members) -> bool {
    raft.writable && stall_reason(raft, members).is_none()
}

fn silent_for(ms: Option<u64>) -> bool {
    ms.is_none_or(|ms| ms > SILENT_MS)
}

/// Returns true if another member is not responding, has an older copy of the log, or has lost
/// events.
fn is_unresponsive(raft: &Status, id: u64) -> bool {
    let peer = raft.peers.iter().find(|peer| peer.id == id && !peer.regressed);
    let peer = peer.filter(|peer| peer.lost_events.is_none());
    silent_for(peer.and_then(|peer| peer.last_response_ms))
}

/// Number of voters that are not responding to this member.
pub fn unresponsive_voters(raft: &Status, members: &Members) -> usize {
    let voters: BTreeSet<&u64> = members.voters.iter().flatten().collect();
    voters.into_iter().filter(|id| **id != raft.member && is_unresponsive(raft, **id)).count()
}

/// Why the cluster has no working leader, as far as this member knows.
pub fn leaderless_reason(raft: &Status, members: &Members) -> Option<&'static str> {
    match raft.leader {
        None => Some("no leader"),
        Some(leader) if leader != raft.member => {
            // A responding leader is not enough: it may be unable to reach this member.
            silent_for(raft.leader_seen_ms).then_some("no leader: the last one is not responding")
        }
        Some(own) => {
            let is_reachable = |id: &&u64| **id == own || !is_unresponsive(raft, **id);
            let majority = |voters: &BTreeSet<u64>| {
                2 * voters.iter().filter(is_reachable).count() > voters.len()
            };
            (!members.voters.iter().all(majority))
                .then_some("no quorum: too few voters are responding")
        }
    }
}
