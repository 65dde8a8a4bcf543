//! A tenant's public DNS zone, and the ACME challenges that its nodes have published in it.

use crate::id::{NameId, NodeId};
use imbl::OrdMap;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Zone {
    /// In lower case, without a trailing dot. The zones of two tenants never overlap.
    pub name: Arc<str>,
    /// Sorted, and outside every zone.
    pub name_servers: Vec<String>,
    /// Event time.
    pub updated_ms: u64,
    /// Each node's challenges of the hour before its latest one, oldest first. They count for its limit.
    pub(crate) challenges: OrdMap<NodeId, Vec<Challenge>>,
    pub(crate) last_challenges: OrdMap<NameId, LastChallenge>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Challenge {
    pub(crate) record: NameId,
    /// `None` once it is withdrawn.
    pub(crate) value: Option<Arc<str>>,
    /// Event time.
    pub(crate) time_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct LastChallenge {
    pub(crate) node: NodeId,
    /// Event time.
    pub(crate) time_ms: u64,
}

impl Challenge {
    /// A challenge from the future is not recent: a repair has set the log's time back since.
    pub(crate) fn is_recent(&self, now_ms: u64, age_max_ms: u64) -> bool {
        now_ms.checked_sub(self.time_ms).is_some_and(|age_ms| age_ms < age_max_ms)
    }
}

/// Returns true if `name` is `domain` or a name below it.
pub fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
}

impl Zone {
    pub fn contains(&self, name: &str) -> bool {
        is_within(name, &self.name)
    }
}
