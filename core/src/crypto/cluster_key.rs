//! Cluster key rotation. One event reseals every secret in the state under the new key.
//!
//! ```text
//!  voters store the new key ─► ClusterKeyReplaced: all secrets, sealed under it ─► secrets sealed under the old key are refused
//! ```
//! Invariant: the state has no secret that only a former key can open. Older events in the log
//! still contain such secrets.

use crate::crypto::noise_key::secret_id;
use crate::id::{TenantId, WebhookId};
use crate::rejection::Rejection;
use crate::state::State;
use crate::state::webhook::complement;
use cvlan_proto::v1::{self, Sealed, TenantSecret, system_event::Kind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// The command payload of a cluster key rotation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyReplacement {
    /// The resulting event.
    #[serde(with = "crate::proto_serde")]
    pub event: v1::ClusterKeyReplaced,
}

/// The owner of a tenant's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretOf {
    SigningKey,
    Site,
    Provider,
    Totp,
    NoiseKey,
    Webhook,
}

impl State {
    /// The sealed secrets of all tenants.
    pub fn tenant_secrets(&self) -> impl Iterator<Item = (SecretOf, TenantId, Uuid, &Sealed)> {
        let providers = self.providers.values();
        let providers =
            providers.map(|it| (SecretOf::Provider, it.tenant, it.id.0, &it.client_secret));
        let of_tenants = self.tenants.iter().flat_map(|(tenant, tenant_state)| {
            let keys = tenant_state.record.signing_keys.iter();
            let seeds = keys.filter_map(|key| Some((key.id.0, key.seed.as_ref()?)));
            let seeds = seeds.map(|(id, seed)| (SecretOf::SigningKey, *tenant, id, seed));
            let sites = tenant_state.sites.values();
            seeds.chain(sites.map(|site| (SecretOf::Site, *tenant, site.id.0, &site.secret)))
        });
        let factors = self.users.values().filter_map(|user| {
            Some((SecretOf::Totp, user.tenant, user.id.0, &user.totp.as_ref()?.secret))
        });
        let noise_keys = self.system.noise_keys.iter().filter_map(|key| {
            Some((
                SecretOf::NoiseKey,
                TenantId::default(),
                secret_id(key),
                key.private_key.as_ref()?,
            ))
        });
        let webhooks = self.webhooks.values().flat_map(|it| {
            [
                (SecretOf::Webhook, it.tenant, it.id.0, &it.url),
                (SecretOf::Webhook, it.tenant, complement(it.id.0), &it.secret),
            ]
        });
        of_tenants.chain(providers).chain(factors).chain(noise_keys).chain(webhooks)
    }

    /// The last change of a secret that keeps its ID when it is replaced. A rotation that was
    /// prepared before that change would restore the former secret.
    pub fn newest_secret_seq(&self) -> Option<u64> {
        let factors = self.users.values().filter_map(|user| Some(user.totp.as_ref()?.enabled_seq));
        let providers = self.providers.values().map(|it| it.revision);
        let webhooks = self.webhooks.values().map(|it| it.revision);
        factors.chain(providers).chain(webhooks).max().map(|seq| seq.0)
    }
}

/// Rejects a secret that was sealed just before a cluster key rotation.
pub(crate) fn seal_check(state: &State, sealed: Option<&Sealed>) -> Result<(), Rejection> {
    let (now, given) = (&state.system.challenge_key.key_id, sealed.map(|sealed| &sealed.key_id));
    match given.is_some_and(|given| !given.is_empty() && !now.is_empty() && given != now) {
        true => Err(changed()),
        false => Ok(()),
    }
}

fn changed() -> Rejection {
    Rejection::conflict(
        "cluster_key_changed",
        "the cluster key or a secret in the log changed concurrently; try again",
    )
}

pub(crate) fn replace(state: &State, event: &v1::ClusterKeyReplaced) -> Result<Kind, Rejection> {
    let system = &state.system;
    let new = |sealed: Option<&Sealed>| sealed.is_some_and(|s| s.key_id != event.former_key_id);
    let given: BTreeSet<(&str, &str)> =
        event.secrets.iter().map(|each| (&*each.tenant_id, &*each.id)).collect();
    let mut count = 0;
    let has_all = state.tenant_secrets().all(|(_, tenant, id, _)| {
        count += 1;
        given.contains(&(&*tenant.text(), &*id.to_string()))
    });
    let is_complete = event.former_key_id == system.challenge_key.key_id
        && new(event.challenge_key.as_ref())
        && new(event.jwt_key.as_ref().and_then(|key| key.secret.as_ref()))
        && event.ca_key.is_none() == system.ca.fingerprint.is_empty()
        && has_all
        && state.newest_secret_seq() <= event.newest_secret_seq
        && count == event.secrets.len();
    match is_complete {
        true => Ok(Kind::ClusterKeyReplaced(Box::new(event.clone()))),
        false => Err(changed()),
    }
}

pub(crate) fn apply_replaced(state: &mut State, event: &v1::ClusterKeyReplaced) {
    let system = Arc::make_mut(&mut state.system);
    system.challenge_key = event.challenge_key.clone().unwrap_or_default();
    system.jwt_keys = event.jwt_key.iter().cloned().collect();
    if let Some(key) = &event.ca_key {
        system.ca.key = key.clone();
    }
    for key in &mut system.noise_keys {
        let id = secret_id(key).to_string();
        key.private_key =
            event.secrets.iter().find(|it| it.id == id).and_then(|it| it.secret.clone());
    }
    for TenantSecret { tenant_id, id, secret } in &event.secrets {
        if let Some(user) = state.users.get_mut(&crate::id::UserId::of(id))
            && let Some(factor) = &mut Arc::make_mut(user).totp
        {
            Arc::make_mut(factor).secret = secret.clone().unwrap_or_default();
        }
        if let Some(provider) = state.providers.get_mut(&crate::id::ProviderId::of(id)) {
            Arc::make_mut(provider).client_secret = secret.clone().unwrap_or_default();
        }
        reseal_webhook(state, TenantId::of(tenant_id), WebhookId::of(id), secret.as_ref());
        let (Some(tenant), Ok(id)) =
            (state.tenant_mut(TenantId::of(tenant_id)), Uuid::parse_str(id))
        else {
            continue;
        };
        if let Some(key) = tenant.record.signing_keys.iter_mut().find(|key| key.id.0 == id) {
            key.seed = secret.clone();
        } else if let Some(site) = tenant.sites.get_mut(&crate::id::SiteId(id)) {
            Arc::make_mut(site).secret = secret.clone().unwrap_or_default();
        }
    }
}

fn reseal_webhook(state: &mut State, tenant: TenantId, id: WebhookId, sealed: Option<&Sealed>) {
    if let Some(webhook) = state.webhooks.get_mut(&(tenant, id)) {
        Arc::make_mut(webhook).url = sealed.cloned().unwrap_or_default();
    }
    if let Some(webhook) = state.webhooks.get_mut(&(tenant, WebhookId(complement(id.0)))) {
        Arc::make_mut(webhook).secret = sealed.cloned().unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::system::SystemCommand;
    use crate::testing::provider::{create_in, edit};
    use crate::testing::{World, given, tenant};
    use serde_json::json;

    fn sealed(key: &str, n: u8) -> Sealed {
        Sealed { key_id: key.to_owned(), nonce: vec![n; 24], ciphertext: vec![n; 48] }
    }

    /// Reseals all secrets of this state under another key.
    fn replacement(w: &World, key: &str) -> v1::ClusterKeyReplaced {
        let secret = |(_, tenant, id, _): (SecretOf, TenantId, Uuid, &Sealed)| TenantSecret {
            tenant_id: tenant.text(),
            id: id.to_string(),
            secret: Some(sealed(key, 9)),
        };
        v1::ClusterKeyReplaced {
            former_key_id: w.state.system.challenge_key.key_id.clone(),
            challenge_key: Some(sealed(key, 7)),
            jwt_key: Some(v1::JwtKey { kid: key.to_owned(), secret: Some(sealed(key, 8)) }),
            ca_key: None,
            newest_secret_seq: w.state.newest_secret_seq(),
            secrets: w.state.tenant_secrets().map(secret).collect(),
        }
    }

    fn command(event: v1::ClusterKeyReplaced) -> Command {
        Command::System(SystemCommand::KeyReplace(Box::new(KeyReplacement { event })))
    }

    #[test]
    fn resealing_never_restores_a_replaced_client_secret() {
        let mut w = given();
        w.ok(create_in(tenant(1), 1, json!({})));
        let stale = replacement(&w, "k2");
        w.ok(edit(json!({"clientSecret": "new"})));
        assert_eq!(w.code(command(stale)), "cluster_key_changed");
        w.ok(command(replacement(&w, "k2")));
    }

    #[test]
    fn resealing_is_all_or_nothing() {
        let mut w = given();
        assert!(w.state.tenant_secrets().count() > 0, "the tenants of the tests have secrets");
        let good = replacement(&w, "k2");
        let without = v1::ClusterKeyReplaced { secrets: Vec::new(), ..good.clone() };
        let of_another = v1::ClusterKeyReplaced { former_key_id: "k9".into(), ..good.clone() };
        for bad in [without, of_another, v1::ClusterKeyReplaced { jwt_key: None, ..good.clone() }] {
            assert_eq!(w.code(command(bad)), "cluster_key_changed");
        }
        let events = w.ok(command(good.clone()));
        let mut shown = events[0].clone();
        assert!(crate::nouns::redact(&mut shown) && !format!("{shown:?}").contains("[9, 9"));
        assert!(w.state.tenant_secrets().all(|(.., sealed)| sealed.key_id == "k2"));
        assert_eq!(w.state.system.jwt_keys.len(), 1);
        assert_eq!(w.code(command(good)), "cluster_key_changed", "it was made for the former key");
        let third = replacement(&w, "k3");
        w.ok(command(third));
        // A secret that was sealed before the rotation but arrives after it.
        let late = seal_check(&w.state, Some(&sealed("k2", 1)));
        assert_eq!(late.unwrap_err().code, "cluster_key_changed");
        assert!(seal_check(&w.state, Some(&sealed("k3", 1))).is_ok());
    }
}
