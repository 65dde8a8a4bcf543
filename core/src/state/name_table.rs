//! A tenant's custom DNS records and split DNS domains, with their delta index.
//!
//! The index has one row per entry and per tombstone. Tombstones are evicted by count, so that every replica agrees.

use crate::id::{CvlanId, NameId, NodeId, Seq, TenantId};
use crate::state::change_index::rows_from;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of tombstones per tenant.
pub(crate) const NAME_TOMBSTONES_MAX: usize = 1024;

/// A domain name in lower case, without a trailing dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DnsName {
    /// Relative to the CVLAN's zone, so it follows a rename of the CVLAN.
    Relative(String),
    /// Outside the CVLAN's zone. `.` is the root.
    Absolute(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameKind {
    Record,
    Domain,
}

/// How a name is resolved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameData {
    /// Both lists are sorted. A deleted node stays, so that restoring the node restores the record.
    Record { nodes: Vec<NodeId>, addresses: Vec<IpAddr> },
    /// The servers are in query order, and there is at least one.
    Domain { servers: Vec<IpAddr> },
}

impl NameData {
    pub fn kind(&self) -> NameKind {
        match self {
            Self::Record { .. } => NameKind::Record,
            Self::Domain { .. } => NameKind::Domain,
        }
    }

    pub fn nodes(&self) -> &[NodeId] {
        match self {
            Self::Record { nodes, .. } => nodes,
            Self::Domain { .. } => &[],
        }
    }

    pub fn addresses(&self) -> &[IpAddr] {
        match self {
            Self::Record { addresses, .. } => addresses,
            Self::Domain { .. } => &[],
        }
    }

    pub fn servers(&self) -> &[IpAddr] {
        match self {
            Self::Record { .. } => &[],
            Self::Domain { servers } => servers,
        }
    }
}

/// The target nodes of a record, as agents receive them. Snapshots omit it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveTargets {
    /// The targets that exist.
    pub(crate) nodes: Vec<NodeId>,
    /// A subset of `nodes`.
    pub(crate) offline: Vec<NodeId>,
}

/// A custom record or a split DNS domain.
#[derive(Clone, Debug, PartialEq)]
pub struct NameEntry {
    /// Chosen by the listener.
    pub id: NameId,
    pub tenant: TenantId,
    pub cvlan: CvlanId,
    /// Unique among the CVLAN's entries of the same kind.
    pub name: DnsName,
    pub data: NameData,
    pub description: Arc<str>,
    /// Event time.
    pub created_ms: u64,
    /// Event time.
    pub updated_ms: u64,
    /// Last change of the settings.
    pub revision: Seq,
    /// Last change visible to agents.
    pub(crate) row_revision: Seq,
    pub(crate) live: LiveTargets,
}

impl NameEntry {
    pub fn kind(&self) -> NameKind {
        self.data.kind()
    }

    fn row(&self) -> NameRow {
        (self.row_revision, self.cvlan, self.id)
    }

    fn key(&self) -> (NameKind, DnsName, CvlanId) {
        (self.kind(), self.name.clone(), self.cvlan)
    }
}

/// An entry and its last change, or its deletion.
pub(crate) type NameRow = (Seq, CvlanId, NameId);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct NameTable {
    entries: OrdMap<NameId, Arc<NameEntry>>,
    by_name: OrdMap<(NameKind, DnsName, CvlanId), NameId>,
    by_target: OrdSet<(NodeId, NameId)>,
    changes: OrdSet<NameRow>,
    /// A restored entry keeps its tombstone.
    tombstones: OrdSet<NameRow>,
}

impl NameTable {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn get(&self, id: NameId) -> Option<&Arc<NameEntry>> {
        self.entries.get(&id)
    }

    pub(crate) fn by_id(&self) -> &OrdMap<NameId, Arc<NameEntry>> {
        &self.entries
    }

    /// All entries, in id order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<NameEntry>> {
        self.entries.values()
    }

    pub fn records(&self) -> impl Iterator<Item = &Arc<NameEntry>> {
        self.iter().filter(|entry| entry.kind() == NameKind::Record)
    }

    pub fn domains(&self) -> impl Iterator<Item = &Arc<NameEntry>> {
        self.iter().filter(|entry| entry.kind() == NameKind::Domain)
    }

    pub fn in_cvlan(&self, cvlan: CvlanId) -> impl Iterator<Item = &Arc<NameEntry>> {
        self.iter().filter(move |entry| entry.cvlan == cvlan)
    }

    pub fn find(&self, cvlan: CvlanId, kind: NameKind, name: &DnsName) -> Option<&Arc<NameEntry>> {
        self.get(*self.by_name.get(&(kind, name.clone(), cvlan))?)
    }

    /// The records of this name in all CVLANs.
    pub(crate) fn records_named(&self, name: DnsName) -> impl Iterator<Item = &Arc<NameEntry>> {
        let rows = self.by_name.range((NameKind::Record, name.clone(), CvlanId::default())..);
        let rows = rows
            .take_while(move |((kind, found, _), _)| *kind == NameKind::Record && *found == name);
        rows.filter_map(|(_, id)| self.get(*id))
    }

    /// The records that have this node as a target.
    pub fn targeting(&self, node: NodeId) -> impl Iterator<Item = &Arc<NameEntry>> {
        let rows = self.by_target.range((node, NameId::default())..);
        rows.take_while(move |(target, _)| *target == node).filter_map(|(_, id)| self.get(*id))
    }

    /// Adds or replaces an entry.
    pub(crate) fn insert(&mut self, entry: NameEntry) {
        self.unlink(entry.id);
        self.by_name.insert(entry.key(), entry.id);
        self.by_target.extend(entry.data.nodes().iter().map(|node| (*node, entry.id)));
        self.changes.insert(entry.row());
        self.entries.insert(entry.id, Arc::new(entry));
    }

    pub(crate) fn remove(&mut self, id: NameId, now: Seq) {
        if let Some(entry) = self.unlink(id) {
            self.add_tombstone((now, entry.cvlan, id));
        }
    }

    fn unlink(&mut self, id: NameId) -> Option<Arc<NameEntry>> {
        let entry = self.entries.remove(&id)?;
        self.by_name.remove(&entry.key());
        self.changes.remove(&entry.row());
        for node in entry.data.nodes() {
            self.by_target.remove(&(*node, id));
        }
        Some(entry)
    }

    pub(crate) fn add_tombstone(&mut self, row: NameRow) {
        self.tombstones.insert(row);
        if self.tombstones.len() > NAME_TOMBSTONES_MAX {
            self.tombstones.remove_min();
        }
    }

    pub(crate) fn tombstones(&self) -> impl Iterator<Item = NameRow> + '_ {
        self.tombstones.iter().copied()
    }

    /// A checkpoint below this may have missed a tombstone.
    pub(crate) fn floor(&self) -> Seq {
        let is_full = self.tombstones.len() == NAME_TOMBSTONES_MAX;
        self.tombstones.get_min().filter(|_| is_full).map(|row| row.0).unwrap_or_default()
    }

    /// The CVLAN of each entry whose last change or deletion is this event.
    pub(crate) fn changed_at(&self, seq: Seq) -> impl Iterator<Item = CvlanId> + '_ {
        let first = (seq, CvlanId::default(), NameId::default());
        let all = [&self.changes, &self.tombstones].into_iter();
        all.flat_map(move |rows| rows.range(first..).take_while(move |row| row.0 == seq))
            .map(|row| row.1)
    }

    /// The entries that changed or were deleted after `seq`.
    pub(crate) fn changed_after(&self, seq: Seq) -> impl Iterator<Item = NameRow> + '_ {
        let first = (Seq(seq.0.saturating_add(1)), CvlanId::default(), NameId::default());
        rows_from(&self.changes, first).chain(rows_from(&self.tombstones, first))
    }
}
