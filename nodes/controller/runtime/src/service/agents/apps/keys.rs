//! The Noise keys with which controllers answer apps. Only voters can open them.

use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::security::cluster_keys::purpose;
use crate::service::{App, Caller};
use cvlan_core::Command;
use cvlan_core::crypto::seal::ClusterKey;
use cvlan_core::rules::LEVEL_9;
use cvlan_core::system::SystemCommand;
use cvlan_proto::v1;
use x25519_dalek::{PublicKey, StaticSecret};

/// The cluster's own key follows its cluster key. So every voter has it, also after a restore, and one rotation replaces both.
fn own_key(cluster: &ClusterKey) -> [u8; 32] {
    cluster.mac(purpose::NOISE_KEY, &[])
}

/// The private keys: first the published one, then those that running apps may still use.
pub fn noise_keys(app: &App) -> Result<Vec<[u8; 32]>, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let head = app.log.head();
    // Another voter may already publish the next key.
    let mut keys: Vec<_> =
        std::iter::once(&secrets.cluster).chain(&secrets.cluster.others).map(own_key).collect();

    for sealed in head.state.system.noise_keys.iter().filter_map(|it| it.private_key.as_ref()) {
        let key = secrets.cluster.open(purpose::NOISE_KEY, sealed).map_err(Problem::internal)?;
        keys.push(key.try_into().map_err(|_| Problem::internal("a Noise key is not 32 bytes"))?);
    }
    Ok(keys)
}

/// Accepts the private key of another control server. A repetition changes nothing.
pub async fn import_noise_key(app: &App, caller: &Caller, key: [u8; 32]) -> Result<(), Problem> {
    app.require_level(LEVEL_9)?;
    let sealed =
        app.security.cluster_keys.require()?.cluster.seal(purpose::NOISE_KEY, bytes(), &key);
    let imported = v1::NoiseKeyImported {
        public_key: PublicKey::from(&StaticSecret::from(key)).as_bytes().to_vec(),
        private_key: Some(sealed.map_err(Problem::internal)?),
    };
    app.write(caller, Command::System(SystemCommand::NoiseKeyImport(imported))).await.map(drop)
}

/// Puts the published key into the log before a rotation, because later voters get no former cluster key.
pub async fn retain_noise_key(app: &App, caller: &Caller) -> Result<(), Problem> {
    if !app.log.head().state.has_apps() {
        return Ok(());
    }
    let key = own_key(&app.security.cluster_keys.require()?.cluster);
    // The idempotency key belongs to the rotation.
    import_noise_key(app, &Caller { idempotency: None, ..caller.clone() }, key).await
}
