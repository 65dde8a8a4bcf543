//! The fields of a `SyncFrame` that a simulated agent reads. Decoding whole maps would take the controllers' CPU time.

use cvlan_proto::v1;
use serde::{Deserialize, Serialize};
use std::hash::{DefaultHasher, Hasher};
use uuid::Uuid;

/// What a change is about: a hash of the id of a node or a DNS record, or of the name of a rule.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subject(u64);

impl Subject {
    pub(super) fn of(text: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(text.as_bytes());
        Self(hasher.finish())
    }
}

#[derive(prost::Message)]
pub(super) struct Envelope {
    #[prost(message, optional, tag = "1")]
    pub(super) map: Option<MapHead>,
    #[prost(message, optional, tag = "2")]
    pub(super) delta: Option<DeltaHead>,
    #[prost(message, optional, tag = "3")]
    pub(super) heartbeat: Option<v1::Heartbeat>,
    #[prost(message, optional, tag = "5")]
    pub(super) bye: Option<v1::Bye>,
}

#[derive(prost::Message)]
pub(super) struct MapHead {
    #[prost(string, tag = "1")]
    pub(super) checkpoint: String,
    #[prost(message, optional, tag = "2")]
    pub(super) own: Option<v1::Self_>,
    #[prost(bool, tag = "4")]
    pub(super) more: bool,
}

#[derive(prost::Message)]
pub(super) struct DeltaHead {
    #[prost(string, tag = "1")]
    pub(super) checkpoint: String,
    #[prost(message, optional, tag = "2")]
    pub(super) own: Option<v1::Self_>,
    #[prost(message, repeated, tag = "3")]
    upserts: Vec<PeerId>,
    #[prost(string, repeated, tag = "4")]
    removed: Vec<String>,
    #[prost(bool, tag = "5")]
    pub(super) more: bool,
    #[prost(message, optional, tag = "6")]
    relabelled: Option<v1::RelabelledPeers>,
    #[prost(message, optional, tag = "9")]
    names: Option<v1::Names>,
    #[prost(message, optional, tag = "10")]
    pub(super) own_delta: Option<v1::SelfDelta>,
}

impl DeltaHead {
    pub(super) fn subjects(&self) -> impl Iterator<Item = Subject> {
        let own = self.own.iter().chain(self.own_delta.iter().flat_map(|delta| &delta.self_));
        let rules = own.flat_map(|own| &own.access).flat_map(|access| &access.rules);
        let records = self.names.iter().flat_map(|names| &names.upserts);
        let texts = rules
            .map(|rule| &rule.name)
            .chain(records.map(|record| &record.id))
            .chain(self.upserts.iter().map(|peer| &peer.node_id))
            .chain(&self.removed);

        let relabelled = self.relabelled.iter().flat_map(|it| &it.peers);
        let relabelled = relabelled.filter_map(|peer| Uuid::from_slice(&peer.node_id).ok());
        texts.map(|text| Subject::of(text)).chain(relabelled.map(|id| Subject::of(&id.to_string())))
    }
}

#[derive(prost::Message)]
struct PeerId {
    #[prost(string, tag = "1")]
    node_id: String,
}
