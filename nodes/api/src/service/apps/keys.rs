//! The Noise keys with which controllers answer apps. Only voters can open them.

use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::security::cluster_keys::purpose;
use crate::service::register::challenge;
use crate::service::{App, Caller};
use cvlan_core::Command;
use cvlan_core::rules::LEVEL_9;
use cvlan_core::system::SystemCommand;
use cvlan_proto::v1;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use x25519_dalek::{PublicKey, StaticSecret};

/// The private keys: first the cluster's own, which it publishes, then the imported ones.
///
/// The own key is derived from the challenge key. So it is the same on every voter, after a restore, and after a rotation
/// of the cluster key.
pub fn noise_keys(app: &App) -> Result<Vec<[u8; 32]>, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let head = app.log.head();
    let seed = challenge(&head.state, &secrets)?;
    let mac = Hmac::<Sha256>::new_from_slice(seed.as_bytes()).map_err(Problem::internal)?;
    let mut keys: Vec<[u8; 32]> =
        vec![mac.chain_update(purpose::NOISE_KEY).finalize().into_bytes().into()];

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
