//! Whether a cluster member can make progress: it needs a leader, a quorum and a working disk.

use crate::{Members, Status};
use std::collections::BTreeSet;

/// A member that is silent for so long is away, milliseconds: some election timeouts.
const SILENT_MS: u64 = 3_000;

/// What is to be done about a member whose folder was put back to an older copy.
pub const REGRESSED: &str = "this member's log is an older copy: stop it, then `cvlan-api rebuild` takes it anew from the others";

/// Why a member with committed entries that the leader lacks makes no progress.
pub const FORKED: &str = "the cluster lost events that this controller has committed";

/// Why nothing new comes here. Raft names the last leader until there is another one, be it away or
/// not.
pub fn why(raft: &Status, members: &Members) -> Option<&'static str> {
    if raft.forked {
        return Some(FORKED);
    }
    if raft.regressed {
        return Some(REGRESSED);
    }
    let others = members.addresses.len() > 1;
    if raft.disk_full && others {
        return Some("the disk is full: the log takes nothing");
    }
    if raft.disk_stalled && others {
        return Some("the disk does not answer: the log takes nothing");
    }
    not_led(raft, members)
}

/// True if this member decides what gets into the log. A leader that is cut off does not hear that the
/// others have elected another one, so a majority has to answer it.
pub fn decides(raft: &Status, members: &Members) -> bool {
    raft.writable && why(raft, members).is_none()
}

fn silent_for(ms: Option<u64>) -> bool {
    ms.is_none_or(|ms| ms > SILENT_MS)
}

/// True if another member does not answer, has an older copy of the log, or has lost events.
fn silent(raft: &Status, id: u64) -> bool {
    let peer = raft.peers.iter().find(|peer| peer.id == id && !peer.regressed);
    let peer = peer.filter(|peer| peer.lost_events.is_none());
    silent_for(peer.and_then(|peer| peer.answered_ms))
}

/// How many voters do not answer this member.
pub fn silent_voters(raft: &Status, members: &Members) -> usize {
    let voters: BTreeSet<&u64> = members.voters.iter().flatten().collect();
    voters.into_iter().filter(|id| **id != raft.member && silent(raft, **id)).count()
}

/// Why nobody leads, as far as this member knows.
pub fn not_led(raft: &Status, members: &Members) -> Option<&'static str> {
    match raft.leader {
        None => Some("no leader"),
        Some(leader) if leader != raft.member => {
            // That it answers is not enough: it may not reach this member.
            silent_for(raft.led_ms).then_some("no leader: the last one is silent")
        }
        Some(own) => {
            let there = |id: &&u64| **id == own || !silent(raft, **id);
            let majority =
                |voters: &BTreeSet<u64>| 2 * voters.iter().filter(there).count() > voters.len();
            (!members.voters.iter().all(majority))
                .then_some("no majority: too few of those that vote answer")
        }
    }
}
