//! The conversations that a query asks for.

use crate::describe::Party;
use crate::parties::Parties;
use crate::record::{RecordKey, Service, StoredEnd};
use cvlan_base::id::CvlanId;
use foldhash::HashMap;

/// What a party may be in a selected conversation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Roles {
    pub is_source: bool,
    pub is_destination: bool,
    /// At least one end needs this.
    pub is_involved: bool,
}

impl Roles {
    const ALL: Self = Self { is_source: true, is_destination: true, is_involved: true };

    pub(crate) fn select(from: Self, to: Self) -> bool {
        from.is_source && to.is_destination && (from.is_involved || to.is_involved)
    }

    fn union(self, other: Self) -> Self {
        Self {
            is_source: self.is_source || other.is_source,
            is_destination: self.is_destination || other.is_destination,
            is_involved: self.is_involved || other.is_involved,
        }
    }
}

/// Selects conversations.
pub trait Selection {
    fn roles(&self, _party: &Party) -> Roles {
        Roles::ALL
    }

    /// `rule` looks up the name of the deciding rule.
    fn accepts(&self, _service: Service, _is_denied: bool, _rule: &dyn Fn() -> String) -> bool {
        true
    }

    /// The result also sums each hour or day, if this is its length.
    fn period_ms(&self) -> Option<u64> {
        None
    }

    /// Called for each report, so that a long query can be paused.
    fn yield_point(&self) {}
}

pub struct Everything;

impl Selection for Everything {}

/// Rejects a record by its key alone, if the selection matches its ends at no time.
pub(crate) struct Prefilter<'s> {
    selection: &'s dyn Selection,
    /// By node number. External addresses have no bound, so they are not cached.
    nodes: HashMap<u32, Roles>,
}

impl<'s> Prefilter<'s> {
    pub fn new(selection: &'s dyn Selection) -> Self {
        Self { selection, nodes: HashMap::default() }
    }

    #[inline]
    pub fn may_select(&mut self, key: &RecordKey, cvlan: CvlanId, parties: &Parties) -> bool {
        let to = self.roles(key.to, cvlan, parties);
        to.is_destination && Roles::select(self.roles(key.from, cvlan, parties), to)
    }

    #[inline(always)]
    fn roles(&mut self, end: StoredEnd, cvlan: CvlanId, parties: &Parties) -> Roles {
        if let StoredEnd::Node(number) = end
            && let Some(roles) = self.nodes.get(&number)
        {
            return *roles;
        }
        self.look_up(end, cvlan, parties)
    }

    #[cold]
    fn look_up(&mut self, end: StoredEnd, cvlan: CvlanId, parties: &Parties) -> Roles {
        match end {
            StoredEnd::Node(number) => {
                let roles = parties.history(number).map(|party| self.selection.roles(&party));
                *self.nodes.entry(number).or_insert(roles.fold(Roles::default(), Roles::union))
            }
            // Thousands of ephemeral nodes may have had it.
            StoredEnd::Address(it) if parties.timeline.was_assigned(it) => Roles::ALL,
            _ => self.selection.roles(&Parties::external(end, cvlan)),
        }
    }
}
