//! The API key record, and its lookup by id, by name and by secret hash.

use crate::auth::role::Role;
use crate::auth::scope::Scopes;
use crate::id::{ApiKeyId, Seq, TenantId, UserId};
use imbl::OrdMap;
use std::sync::Arc;

/// A credential for scripts.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiKey {
    /// Assigned by the listener.
    pub id: ApiKeyId,
    /// Nil = global.
    pub tenant: TenantId,
    /// Unique in its tenant.
    pub name: Arc<str>,
    pub role: Role,
    pub scopes: Scopes,
    /// Hash of the secret; zeros for a trust.
    pub secret_hash: [u8; 32],
    /// Set if the key is a trust, which has no secret.
    pub trust: Option<Arc<cvlan_proto::v1::TrustTerms>>,
    /// Event time.
    pub expires_ms: u64,
    /// Event time of the last recorded use; 0 = never used.
    pub used_ms: u64,
    /// The user who created it; nil = the cluster itself. The user may have been deleted.
    pub creator: UserId,
    /// The creator's name at the time of creation.
    pub creator_name: Arc<str>,
    /// Event time.
    pub created_ms: u64,
    /// Last change. A use does not count as a change.
    pub revision: Seq,
}

/// All API keys.
#[derive(Clone, Default)]
pub struct ApiKeys {
    by_id: OrdMap<ApiKeyId, Arc<ApiKey>>,
    by_name: OrdMap<(TenantId, Arc<str>), ApiKeyId>,
    by_secret: OrdMap<[u8; 32], ApiKeyId>,
}

impl ApiKeys {
    pub fn get(&self, id: ApiKeyId) -> Option<&Arc<ApiKey>> {
        self.by_id.get(&id)
    }

    /// Returns true if one is an unchanged copy of the other.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        self.by_id.ptr_eq(&other.by_id)
    }

    /// The key whose secret has this hash.
    pub fn by_secret(&self, secret_hash: &[u8; 32]) -> Option<&Arc<ApiKey>> {
        self.by_id.get(self.by_secret.get(secret_hash)?)
    }

    /// A tenant's key (nil = a global one), by id or exact name.
    pub fn find(&self, tenant: TenantId, text: &str) -> Option<&Arc<ApiKey>> {
        let by_id = text.parse().ok().and_then(|id: ApiKeyId| self.by_id.get(&id));
        let by_name = || self.by_id.get(self.by_name.get(&(tenant, Arc::from(text)))?);
        by_id.filter(|key| key.tenant == tenant).or_else(by_name)
    }

    /// One tenant's keys in name order; nil = the global keys.
    pub fn of(&self, tenant: TenantId) -> impl Iterator<Item = &Arc<ApiKey>> {
        let from: (TenantId, Arc<str>) = (tenant, Arc::from(""));
        let entries = self
            .by_name
            .range(from..)
            .take_while(move |((tenant_state, _), _)| *tenant_state == tenant);
        entries.filter_map(move |(_, id)| self.by_id.get(id))
    }

    /// All keys in id order.
    pub fn values(&self) -> impl Iterator<Item = &Arc<ApiKey>> {
        self.by_id.values()
    }

    pub(crate) fn insert(&mut self, key: ApiKey) {
        self.by_name.insert((key.tenant, key.name.clone()), key.id);
        if key.trust.is_none() {
            self.by_secret.insert(key.secret_hash, key.id);
        }
        self.by_id.insert(key.id, Arc::new(key));
    }

    /// Returns a key for modification. The caller must not change its id, tenant, name or secret.
    pub(crate) fn get_mut(&mut self, id: ApiKeyId) -> Option<&mut ApiKey> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }

    pub(crate) fn remove(&mut self, id: ApiKeyId) {
        if let Some(key) = self.by_id.remove(&id) {
            self.by_name.remove(&(key.tenant, key.name.clone()));
            self.by_secret.remove(&key.secret_hash);
        }
    }
}
