//! A tenant's public DNS zone, and the ACME challenges that its nodes have published in it.

use crate::id::{NameId, NodeId};
use crate::machine::Unreadable;
use crate::state::saved_row::{id, raw};
use crate::state::{State, TenantState};
use cvlan_proto::v1;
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

    pub(crate) fn to_row(&self) -> v1::SavedZone {
        let challenges = self.challenges.iter().flat_map(|(node, challenges)| {
            challenges.iter().map(|challenge| v1::SavedChallenge {
                name_id: raw(challenge.record.0),
                node_id: raw(node.0),
                value: challenge.value.as_deref().unwrap_or_default().to_owned(),
                time_ms: challenge.time_ms,
            })
        });
        let last_challenges =
            self.last_challenges.iter().map(|(record, last)| v1::SavedChallenge {
                name_id: raw(record.0),
                node_id: raw(last.node.0),
                value: String::new(),
                time_ms: last.time_ms,
            });
        v1::SavedZone {
            name: self.name.to_string(),
            name_servers: self.name_servers.clone(),
            updated_ms: self.updated_ms,
            challenges: challenges.collect(),
            last_challenges: last_challenges.collect(),
        }
    }

    pub(crate) fn from_row(row: v1::SavedZone) -> Result<Self, Unreadable> {
        let mut zone = Self {
            name: row.name.into(),
            name_servers: row.name_servers,
            updated_ms: row.updated_ms,
            ..Self::default()
        };
        for saved in row.challenges {
            let challenge = Challenge {
                record: NameId(id(&saved.name_id)?),
                value: (!saved.value.is_empty()).then(|| saved.value.into()),
                time_ms: saved.time_ms,
            };
            zone.challenges.entry(NodeId(id(&saved.node_id)?)).or_default().push(challenge);
        }
        for saved in row.last_challenges {
            let last = LastChallenge { node: NodeId(id(&saved.node_id)?), time_ms: saved.time_ms };
            zone.last_challenges.insert(NameId(id(&saved.name_id)?), last);
        }
        Ok(zone)
    }
}

impl State {
    /// Finds the zone that contains a name in lower case, and its tenant.
    pub fn zone_containing(&self, name: &str) -> Option<(&TenantState, &Zone)> {
        let mut domains = std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1));
        let tenant = self.tenants.get(domains.find_map(|domain| self.zones.get(domain))?)?;
        Some((tenant, tenant.zone.as_deref()?))
    }
}
