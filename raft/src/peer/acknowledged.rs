//! Tracks what each follower has acknowledged to the leader, to detect data loss.
//!
//! ```text
//! leader: Appended ─► the last entry is noted ─► each Pong names it ─► follower: is it here? ─ no ─► it stops voting
//!         Conflict at or before it ─► the follower has lost it: it does not count any longer
//! ```
//! A voter rolled back to an older copy of its data directory (a VM snapshot) has forgotten votes
//! and entries that others rely on. It must not vote again under the same id.
//!
//! Known limit: the leader keeps this in memory, for its own term only. A rollback while there is
//! no leader is detected only if it loses a committed entry; see `fork`.

use crate::sync::lock;
use crate::types::{LeaderId, LogId};
use std::sync::Mutex;

/// The acknowledgements of one follower.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// This member's leader id when the follower responded.
    leader: Option<LeaderId>,
    last: Option<LogId>,
    regressed: bool,
}

impl Acknowledged {
    /// Records that the follower durably has every entry up to `last`.
    pub(crate) fn record(&self, leader: LeaderId, last: Option<LogId>) {
        let mut inner = lock(&self.0);
        if inner.leader != Some(leader) {
            *inner = Inner { leader: Some(leader), ..Inner::default() };
        }
        if last >= inner.last {
            (inner.last, inner.regressed) = (last, false);
        }
    }

    /// Records that follower `member` lacks entry `id`. Returns true if it had acknowledged that
    /// entry to the same leader.
    pub(crate) fn is_lost(&self, member: u64, leader: LeaderId, id: LogId) -> bool {
        let mut inner = lock(&self.0);
        let lost = inner.leader == Some(leader) && inner.last >= Some(id);
        if lost && !std::mem::replace(&mut inner.regressed, true) {
            tracing::error!(
                member,
                entry = %id,
                "a follower lost entries that it had acknowledged; it does not count towards the \
                 quorum until it is rebuilt with `cvlan-api rebuild`"
            );
        }
        lost
    }

    /// The last entry that the follower acknowledged to this leader.
    pub(crate) fn last(&self, leader: LeaderId) -> Option<LogId> {
        let inner = lock(&self.0);
        inner.last.filter(|_| inner.leader == Some(leader))
    }

    /// Returns true if the follower has lost acknowledged entries.
    pub(crate) fn regressed(&self) -> bool {
        lock(&self.0).regressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: leader(term), index }
    }

    /// The follower acknowledges entry 9 to the leader of term 3, and then lacks `lacks`.
    fn check(term: u64, lacks: LogId, lost: bool) {
        let acknowledged = Acknowledged::default();
        acknowledged.record(leader(3), Some(id(3, 9)));
        assert_eq!(acknowledged.is_lost(2, leader(term), lacks), lost, "{lacks} in term {term}");
        assert_eq!(acknowledged.regressed(), lost);
        acknowledged.record(leader(3), Some(id(2, 4)));
        assert_eq!(acknowledged.regressed(), lost, "an older entry proves nothing");
        acknowledged.record(leader(3), Some(id(3, 9)));
        assert!(!acknowledged.regressed(), "it has all of it again");
    }

    #[test]
    fn only_what_was_acknowledged_to_the_same_leader_can_be_lost() {
        check(3, id(3, 9), true);
        check(3, id(2, 4), true);
        check(3, id(3, 10), false);
        check(4, id(3, 9), false);
    }

    #[test]
    fn new_term_resets_the_acknowledgements() {
        let acknowledged = Acknowledged::default();
        acknowledged.record(leader(3), Some(id(3, 9)));
        assert_eq!(acknowledged.last(leader(3)), Some(id(3, 9)));
        assert_eq!(acknowledged.last(leader(4)), None);
        acknowledged.record(leader(4), Some(id(2, 5)));
        assert_eq!(acknowledged.last(leader(4)), Some(id(2, 5)));
    }
}
