//! The key of a stand-alone relay, which the log has sealed under the cluster key.

use crate::security::cluster_keys::{ClusterKeyStore, purpose};
use cvlan_core::relay::StandaloneRelay;

/// `keys` is `app.security.cluster_keys`. Returns `None` on a learner, which has no cluster key.
pub fn open_relay_key(keys: &ClusterKeyStore, relay: &StandaloneRelay) -> Option<[u8; 32]> {
    keys.get()?.cluster.open(purpose::RELAY_KEY, &relay.key).ok()?.try_into().ok()
}
