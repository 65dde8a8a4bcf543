//! The Noise keys that controllers accept without publishing them: former ones, and those of other control servers.
//!
//! A running app keeps the key that it fetched at its start. Accepting a leaked key gives no access, because the handshake
//! still needs the app's private machine key.

use crate::state::SystemState;
use cvlan_proto::v1::NoiseKeyImported;
use uuid::Uuid;

/// Maximum number of imported keys. A handshake tries each. The oldest is dropped first.
pub const NOISE_KEYS_MAX: usize = 16;

/// Identifies the key's secret in a rotation of the cluster key.
pub(crate) fn secret_id(key: &NoiseKeyImported) -> Uuid {
    Uuid::from_bytes(key.public_key.first_chunk().copied().unwrap_or_default())
}

pub(crate) fn apply_imported(system: &mut SystemState, key: &NoiseKeyImported) {
    if system.noise_keys.len() == NOISE_KEYS_MAX {
        system.noise_keys.remove(0);
    }
    system.noise_keys.push(key.clone());
}
