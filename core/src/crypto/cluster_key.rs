//! Cluster key rotation. One event reseals every secret in the state under the new key.
//!
//! ```text
//!  voters store the new key ─► ClusterKeyReplaced: all secrets, sealed under it ─► secrets sealed under the old key are refused
//! ```
//! Invariant: the state has no secret that only a former key can open. Older events in the log
//! still contain such secrets.

use crate::id::{Seq, TenantId};
use crate::rejection::Rejection;
use crate::state::State;
use cvlan_proto::v1::{self, Sealed, TenantSecret, system_event::Kind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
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
    Relay,
}

/// A sealed secret in the state, as its noun declares it.
#[derive(Clone, Copy, Debug)]
pub struct Secret<'s> {
    pub of: SecretOf,
    pub tenant: TenantId,
    /// Unique among the tenant's secrets.
    pub id: Uuid,
    pub sealed: &'s Sealed,
    /// The last change of a secret that keeps its ID when it is replaced.
    pub(crate) changed_seq: Option<Seq>,
    /// Replaces the secret with this tenant and ID.
    pub(crate) store: fn(&mut State, TenantId, Uuid, Option<&Sealed>),
}

impl State {
    /// A rotation that was prepared before this event would restore a former secret.
    pub fn newest_secret_seq(&self) -> Option<u64> {
        self.tenant_secrets().filter_map(|it| it.changed_seq).max().map(|seq| seq.0)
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
    let has_all = state.tenant_secrets().all(|Secret { tenant, id, .. }| {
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

    let stores: BTreeMap<_, _> =
        state.tenant_secrets().map(|it| ((it.tenant, it.id), it.store)).collect();
    for TenantSecret { tenant_id, id, secret } in &event.secrets {
        let tenant = TenantId::of(tenant_id);
        if let Ok(id) = Uuid::parse_str(id)
            && let Some(store) = stores.get(&(tenant, id))
        {
            store(state, tenant, id, secret.as_ref());
        }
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
        let secret = |Secret { tenant, id, .. }: Secret<'_>| TenantSecret {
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
        assert!(w.state.tenant_secrets().all(|it| it.sealed.key_id == "k2"));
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
