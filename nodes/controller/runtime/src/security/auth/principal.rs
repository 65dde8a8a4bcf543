//! The authenticated caller: a user or an API key. Roles apply to both alike.

use cvlan_core::Actor;
use cvlan_core::api_key::ApiKey;
use cvlan_core::auth::access::Role;
use cvlan_core::auth::access::{Permission, allowed};
use cvlan_core::id::TenantId;
use cvlan_core::user::User;
use std::sync::Arc;

/// The authenticated caller, as found in the current state.
#[derive(Clone, Debug)]
pub enum Principal {
    User(Arc<User>),
    ApiKey(Arc<ApiKey>),
}

impl Principal {
    pub fn role(&self) -> Role {
        match self {
            Self::User(user) => user.role,
            Self::ApiKey(key) => key.role,
        }
    }

    /// The principal's tenant; nil = global.
    pub fn tenant(&self) -> TenantId {
        match self {
            Self::User(user) => user.tenant,
            Self::ApiKey(key) => key.tenant,
        }
    }

    /// Checks the role and the scopes.
    pub fn has_permission(&self, permission: Permission, tenant: TenantId) -> bool {
        let is_in_scope = match self {
            Self::User(_) => true,
            Self::ApiKey(key) => key.scopes.allows(permission),
        };
        is_in_scope && allowed(self.role(), self.tenant(), permission, tenant)
    }

    /// The actor recorded in commands.
    pub fn actor(&self) -> Actor {
        match self {
            Self::User(user) => Actor::User(user.id, user.name.to_string()),
            Self::ApiKey(key) => Actor::ApiKey(key.id, key.name.to_string()),
        }
    }
}
