//! A zone in a snapshot, as a part of its tenant's row.

use crate::id::{NameId, NodeId};
use crate::machine::Unreadable;
use crate::state::saved_row::{id, raw};
use crate::state::zone::{Challenge, LastChallenge, Zone};
use cvlan_proto::v1;

impl Zone {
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
