//! The record of a stand-alone relay.

use crate::id::RelayId;
use cvlan_proto::v1::Sealed;

/// A UDP relay that is not a controller. Only a rotation of the cluster key changes the record.
#[derive(Clone, Debug, PartialEq)]
pub struct StandaloneRelay {
    pub id: RelayId,
    pub name: String,
    /// HOST:PORT, where HOST is an IP address or a DNS name.
    pub endpoints: Vec<String>,
    /// The 32 bytes with which the relay verifies tickets.
    pub key: Sealed,
    pub created_ms: u64,
}
