//! The snapshot rows of a gateway's keys.

use crate::id::VRouterId;
use crate::machine::Unreadable;
use crate::nouns::gateway::key::GatewayKey;
use crate::state::saved_row::{array, id, raw};
use cvlan_proto::v1;

pub(super) fn key_row((vrouter, key): (&VRouterId, &GatewayKey)) -> v1::SavedGatewayKey {
    let (sealed_key, sender_box_key) = match key {
        GatewayKey::Generated => Default::default(),
        GatewayKey::Sealed { ciphertext: text, sender } => (text.to_vec(), sender.to_vec()),
    };
    v1::SavedGatewayKey { vrouter_id: raw(vrouter.0), sealed_key, sender_box_key }
}

pub(super) fn key_of(row: &v1::SavedGatewayKey) -> Result<(VRouterId, GatewayKey), Unreadable> {
    let key = match row.sealed_key.as_slice() {
        [] => GatewayKey::Generated,
        text => GatewayKey::Sealed { ciphertext: text.into(), sender: array(&row.sender_box_key)? },
    };
    Ok((VRouterId(id(&row.vrouter_id)?), key))
}
