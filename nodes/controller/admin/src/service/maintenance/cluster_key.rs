//! Rotates the cluster key, which seals the secrets in the log.
//!
//! ```text
//!  a new key ─► keys/ of all voters ─► one event with all secrets, sealed under it ─► every voter seals with it
//! ```
//! The new key is durable at every voter before a secret is sealed under it.

use crate::service::call::{Call, Reply};
use cvlan_core::crypto::ca::KEY_PURPOSE;
use cvlan_core::crypto::cluster_key::{KeyReplacement, Secret, SecretOf};
use cvlan_core::crypto::seal::{ClusterKey, SealError};
use cvlan_core::id::MemberId;
use cvlan_core::rules::LEVEL_7;
use cvlan_core::system::SystemCommand;
use cvlan_core::{Command, State};
use cvlan_operations as op;
use cvlan_proto::v1::{ClusterKeyReplaced, JwtKey, Sealed, TenantSecret};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::bytes;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::security::cluster_keys::purpose;
use cvlan_runtime::service::App;
use cvlan_runtime::service::agents::apps::retain_noise_key;
use http::StatusCode;

/// Generates a new cluster key and reseals all of the log's secrets under it.
pub async fn replace(Call { cx, .. }: Call<op::ClusterKeyRotate>) -> Reply {
    let app = &cx.app;
    app.require_level(LEVEL_7)?;
    app.linearize().await?;
    let new = app.security.cluster_keys.next();
    let (cluster_keys, keys) = (app.security.cluster_keys.clone(), app.security.keys.clone());
    let own = new.clone();
    let stored = spawn_blocking(move || cluster_keys.store_additional_key(&keys, own));
    stored.await.map_err(Problem::internal)??;
    distribute_key(app, &new).await?;
    retain_noise_key(app, cx.caller()?).await?;

    let former = app.security.cluster_keys.require_voter(&app.log)?;
    let event = reseal_secrets(&app.log.head().state, &former.cluster, &new);
    let event = event.map_err(Problem::internal)?;
    let command = SystemCommand::KeyReplace(Box::new(KeyReplacement { event }));
    let response = app.write(cx.caller()?, Command::System(command)).await?;
    // Another cluster member may have become a voter meanwhile.
    if let Err(problem) = distribute_key(app, &new).await {
        tracing::warn!(
            detail = %problem.detail,
            "the cluster key was replaced, but a controller that became a voter meanwhile may not \
             have received the new key; check the voters with `cvlanctl cluster status`"
        );
    }
    Ok(app.written(&response, ()))
}

/// Sends the key to all other voters.
async fn distribute_key(app: &App, new: &ClusterKey) -> Result<(), Problem> {
    app.peers.voters.next_key(new).await.map_err(|(id, why)| {
        let head = app.log.head();
        let name = head.state.members.get(&MemberId(id)).map(|member| member.name.to_string());
        let detail = format!(
            "controller {} is a voter and has not accepted the new cluster key: {why}; start it \
             or remove it from the cluster, then try again",
            name.unwrap_or_else(|| id.to_string())
        );
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "voter_needed", detail, 2)
    })
}

/// Reseals all secrets in the state under the new key. User sessions get a new JWT key.
fn reseal_secrets(
    state: &State,
    former: &ClusterKey,
    new: &ClusterKey,
) -> Result<ClusterKeyReplaced, SealError> {
    let reseal =
        |purpose: &str, sealed: &Sealed| new.seal(purpose, bytes(), &former.open(purpose, sealed)?);
    let secret = |Secret { of, tenant, id, sealed, .. }: Secret<'_>| {
        let purpose = match of {
            SecretOf::SigningKey => purpose::SIGNING_SEED,
            SecretOf::Site => purpose::SITE_SECRET,
            SecretOf::Provider => purpose::PROVIDER_SECRET,
            SecretOf::Totp => purpose::TOTP_SECRET,
            SecretOf::NoiseKey => purpose::NOISE_KEY,
            SecretOf::Webhook => purpose::WEBHOOK_SECRET,
            SecretOf::Relay => purpose::RELAY_KEY,
        };
        let secret = Some(reseal(purpose, sealed)?);
        Ok(TenantSecret { tenant_id: tenant.text(), id: id.to_string(), secret })
    };
    let system = &state.system;
    let has_ca_key = !system.ca.fingerprint.is_empty();
    Ok(ClusterKeyReplaced {
        former_key_id: system.challenge_key.key_id.clone(),
        challenge_key: Some(reseal(purpose::CHALLENGE, &system.challenge_key)?),
        jwt_key: Some(JwtKey {
            kid: hex::encode(bytes::<4>()),
            secret: Some(new.seal(purpose::JWT, bytes(), &bytes::<32>())?),
        }),
        ca_key: has_ca_key.then(|| reseal(KEY_PURPOSE, &system.ca.key)).transpose()?,
        newest_secret_seq: state.newest_secret_seq(),
        secrets: state.tenant_secrets().map(secret).collect::<Result<_, SealError>>()?,
    })
}
