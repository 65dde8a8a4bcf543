//! Numbers the parties that a scan of many records meets.

use crate::describe::Party;
use crate::record::StoredEnd;
use crate::store::Store;
use crate::time::Window;
use crate::timeline::{SubjectKey, Timeline};
use cvlan_base::flows::End;
use cvlan_base::id::{CvlanId, NodeId, TenantId};
use foldhash::HashMap;

pub(crate) struct Parties<'s> {
    store: &'s Store,
    pub timeline: Timeline,
    pub all: Vec<Party>,
    /// By end, CVLAN and the time of the description.
    indexes: HashMap<(End, CvlanId, u64), u32>,
    /// Each node's last party, and the time for which it holds.
    recent: HashMap<u32, (Window, u32)>,
}

impl<'s> Parties<'s> {
    pub fn new(store: &'s Store, tenant: TenantId) -> Self {
        Self {
            store,
            timeline: store.timeline(tenant),
            all: Vec::new(),
            indexes: HashMap::default(),
            recent: HashMap::default(),
        }
    }

    pub fn cvlan_of(&self, reporter: NodeId) -> CvlanId {
        let node = self.timeline.nearest(SubjectKey::Node(reporter), u64::MAX);
        node.map(|node| CvlanId::of(&node.cvlan_id)).unwrap_or_default()
    }

    /// The index of a node. External addresses have no bound, so the caller adds only those that it keeps.
    #[inline(always)]
    pub fn node(&mut self, end: StoredEnd, time_ms: u64) -> Option<u32> {
        if let StoredEnd::Node(number) = end
            && let Some((valid, index)) = self.recent.get(&number)
            && (valid.since_ms..=valid.until_ms).contains(&time_ms)
        {
            return Some(*index);
        }
        self.look_up_node(end, time_ms)
    }

    fn look_up_node(&mut self, stored: StoredEnd, time_ms: u64) -> Option<u32> {
        let end = self.store.nodes.read().end(stored);
        let party = Party::at(&self.timeline, end, CvlanId::default(), time_ms);
        let End::Node(id) = party.end else { return None };
        let index = self.add(party);

        if let StoredEnd::Node(number) = stored {
            let entries = self.timeline.entries(SubjectKey::Node(id));
            let mut changes = entries.iter().map(|entry| entry.since_ms);
            let valid = Window {
                since_ms: changes.clone().rfind(|ms| *ms <= time_ms).unwrap_or(0),
                until_ms: changes.find(|ms| *ms > time_ms).map_or(u64::MAX, |ms| ms - 1),
            };
            self.recent.insert(number, (valid, index));
        }
        Some(index)
    }

    /// The parties that a node has been at any time.
    pub fn history(&self, number: u32) -> impl Iterator<Item = Party> {
        let id = self.store.nodes.read().id(number);
        let changes = self.timeline.entries(SubjectKey::Node(id)).iter().map(|it| it.since_ms);
        let party = move |ms| Party::at(&self.timeline, End::Node(id), CvlanId::default(), ms);
        changes.chain([0]).map(party)
    }

    pub fn external(end: StoredEnd, cvlan: CvlanId) -> Party {
        let end = match end {
            StoredEnd::Address(address) => End::Address(address),
            StoredEnd::Node(_) | StoredEnd::Internet => End::Internet,
        };
        Party { end, cvlan, then: None }
    }

    pub fn find(&self, party: &Party) -> Option<u32> {
        self.indexes.get(&key_of(party)).copied()
    }

    pub fn add(&mut self, party: Party) -> u32 {
        *self.indexes.entry(key_of(&party)).or_insert_with(|| {
            self.all.push(party);
            self.all.len() as u32 - 1
        })
    }
}

fn key_of(party: &Party) -> (End, CvlanId, u64) {
    (party.end, party.cvlan, party.then.as_ref().map_or(0, |then| then.since_ms))
}
