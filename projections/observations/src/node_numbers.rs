//! Short numbers for node ids, which would otherwise double the size of a record. Each store has its own, and never reuses one.

use crate::record::StoredEnd;
use cvlan_base::flows::End;
use cvlan_base::id::NodeId;
use foldhash::HashMap;

#[derive(Default)]
pub(crate) struct NodeNumbers {
    numbers: HashMap<NodeId, u32>,
    ids: HashMap<u32, NodeId>,
}

impl NodeNumbers {
    pub fn insert(&mut self, id: NodeId, number: u32) {
        self.numbers.insert(id, number);
        self.ids.insert(number, id);
    }

    pub fn remove(&mut self, id: NodeId) {
        if let Some(number) = self.numbers.remove(&id) {
            self.ids.remove(&number);
        }
    }

    pub fn contains(&self, id: NodeId) -> bool {
        self.numbers.contains_key(&id)
    }

    pub fn stored_end(&self, bytes: &[u8]) -> Option<StoredEnd> {
        Some(match End::parse(bytes)? {
            End::Node(id) => StoredEnd::Node(*self.numbers.get(&id)?),
            End::Address(address) => StoredEnd::Address(address),
            End::Internet => StoredEnd::Internet,
        })
    }

    /// A node that was deleted before the retained time has the nil id.
    pub fn id(&self, number: u32) -> NodeId {
        self.ids.get(&number).copied().unwrap_or_default()
    }

    pub fn end(&self, end: StoredEnd) -> End {
        match end {
            StoredEnd::Node(number) => End::Node(self.id(number)),
            StoredEnd::Address(address) => End::Address(address),
            StoredEnd::Internet => End::Internet,
        }
    }
}
