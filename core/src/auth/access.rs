//! Authorization, checked by `decide` for writes and by the listeners for reads.
//!
//! Another tenant's resource is "not found", never "forbidden", so that its existence is not
//! revealed.

use crate::id::{ApiKeyId, TenantId, UserId, VRouterId};
use crate::meta::{Actor, Meta};
use crate::rejection::Rejection;
use crate::state::State;
use crate::state::api_key::ApiKey;

pub use crate::auth::permission::Permission;
pub use crate::auth::role::Role;

/// Returns true if a user or API key with this role and own tenant (nil = global) has the
/// permission in the target tenant (nil = the cluster).
pub fn allowed(role: Role, own_tenant: TenantId, permission: Permission, tenant: TenantId) -> bool {
    use Permission as P;
    let is_in_scope = own_tenant.is_nil() || own_tenant == tenant;
    let role_allows = match permission {
        _ if role == Role::Superadmin => own_tenant.is_nil(),
        P::ClusterWrite => false,
        P::ClusterRead => role == Role::Auditor && own_tenant.is_nil(),
        P::UsersWrite | P::DnsRedirect | P::Provision => role == Role::Tenantadmin,
        P::UsersRead | P::AuditRead | P::FlowsRead => {
            matches!(role, Role::Tenantadmin | Role::Auditor)
        }
        P::NetworkWrite | P::PolicyWrite => matches!(role, Role::Tenantadmin | Role::Member),
        P::NetworkRead => role != Role::Basic,
        P::OwnNodes => !own_tenant.is_nil(),
    };
    // Only a superadmin and a global auditor have access to more than one tenant.
    let global = matches!(role, Role::Superadmin | Role::Auditor);
    role_allows && is_in_scope && (global || !own_tenant.is_nil())
}

/// Checks that the actor has the permission in the target tenant (nil = the cluster). Machines and
/// tokens use their own listeners, and their commands do their own checks.
pub fn permit(
    state: &State,
    actor: &Actor,
    permission: Permission,
    tenant: TenantId,
) -> Result<(), Rejection> {
    let (role, own_tenant) = match actor {
        Actor::System => return Ok(()),
        Actor::User(id, _) => {
            let user = state.users.get(id).ok_or_else(user_deleted)?;
            if user.disabled {
                return Err(user_disabled());
            }
            (user.role, user.tenant)
        }
        Actor::ApiKey(id, _) => {
            let key = state.api_keys.get(*id).ok_or_else(api_key_invalid)?;
            if allowed(key.role, key.tenant, permission, tenant) {
                key.scopes.check(permission)?;
            }
            (key.role, key.tenant)
        }
        Actor::Node(..) | Actor::Token(_) | Actor::VRouter(..) => {
            return Err(forbidden(permission));
        }
    };
    if allowed(role, own_tenant, permission, tenant) {
        return Ok(());
    }
    if !tenant.is_nil() && !own_tenant.is_nil() && own_tenant != tenant {
        return Err(tenant_unknown());
    }
    Err(forbidden(permission))
}

/// Returns true if the actor manages both the tenant's users and its rules. The fold of tokens depends on this, so a change
/// of its result needs a feature level.
pub(crate) fn is_administrator(state: &State, actor: &Actor, tenant: TenantId) -> bool {
    let key = if let Actor::ApiKey(id, _) = actor { state.api_keys.get(*id) } else { None };
    // Such a trust has no session. It only issues the tokens that its creator has specified.
    let is_join_trust =
        key.and_then(|it| it.trust.as_ref()).is_some_and(|it| !it.cvlan_id.is_empty());
    let has = |permission| permit(state, actor, permission, tenant).is_ok();
    key.is_none_or(|it| !it.is_creator_offboarded(state))
        && (is_join_trust || has(Permission::UsersWrite))
        && has(Permission::PolicyWrite)
}

/// If the actor of an event is an administrator, returns that user or the creator of that key. Nil is the cluster itself.
pub(crate) fn administrator_behind(
    state: &State,
    author: Option<&cvlan_proto::v1::Actor>,
    tenant: TenantId,
) -> Option<UserId> {
    let (actor, user) = match author.map(|it| (it.kind.as_str(), it.id.as_str()))? {
        ("system", _) => (Actor::System, UserId::default()),
        ("user", id) => (Actor::User(UserId::of(id), String::new()), UserId::of(id)),
        ("api_key", id) => {
            let id = ApiKeyId::of(id);
            (Actor::ApiKey(id, String::new()), state.api_keys.get(id)?.creator)
        }
        _ => return None,
    };
    is_administrator(state, &actor, tenant).then_some(user)
}

/// A vrouter may act only on its own behalf.
pub(crate) fn require_same_vrouter(meta: &Meta, id: VRouterId) -> Result<(), Rejection> {
    match &meta.actor {
        Actor::System => Ok(()),
        Actor::VRouter(actor, _) if *actor == id => Ok(()),
        Actor::User(..)
        | Actor::Node(..)
        | Actor::Token(_)
        | Actor::VRouter(..)
        | Actor::ApiKey(..) => {
            Err(Rejection::forbidden("forbidden", "only the vrouter itself may send this request"))
        }
    }
}

/// Events that an API key never causes, and what each would do. `auth/events.rs` decides; with this list the listener can
/// refuse before it hashes a password.
const USER_ONLY_EVENTS: &[(&str, &str)] = &[
    ("provider.created", "create an identity provider"),
    ("provider.updated", "change an identity provider"),
    ("provider.deleted", "delete an identity provider"),
    ("user.linked", "link a user to an identity provider"),
    ("api_key.created", "create API keys or trusts"),
    ("totp.enabled", "enrol a second factor"),
    ("totp.disabled", "remove a second factor"),
    ("totp.used", "use a second factor"),
    ("totp.requirement_changed", "change which roles need a second factor"),
    ("user.password_changed", "change a password"),
    ("user.session_ended", "end a user's session"),
];

/// Rejects a user-only event if the actor is an API key. `event` is `noun.verb`, as in the audit
/// record. The check is on events so that it covers every command and route that leads to one.
pub fn permit_event(actor: &Actor, event: &str) -> Result<(), Rejection> {
    match (actor, USER_ONLY_EVENTS.iter().find(|(name, _)| *name == event)) {
        (Actor::ApiKey(..), Some((_, action))) => Err(Rejection::forbidden(
            "forbidden",
            format!("an API key cannot {action}; log in as a user"),
        )),
        _ => Ok(()),
    }
}

impl ApiKey {
    /// Returns true if the user who created the key could not do so today. That user may still hold its secret.
    pub fn is_creator_offboarded(&self, state: &State) -> bool {
        let creator = Actor::User(self.creator, String::new());
        !self.creator.is_nil()
            && permit(state, &creator, Permission::UsersWrite, self.tenant).is_err()
    }
}

pub fn user_disabled() -> Rejection {
    Rejection::unproven("user_disabled", "this user is disabled; ask an administrator to enable it")
}

fn user_deleted() -> Rejection {
    Rejection::unproven("user_gone", "this user was deleted; log in as another user")
}

/// The rejection for a well-formed API key that this cluster does not know.
pub fn api_key_invalid() -> Rejection {
    let detail = "this API key was deleted or belongs to another cluster; create one with `cvlanctl \
         api-key create`";
    Rejection::unproven("api_key_invalid", detail)
}

/// The tenant does not exist, or the caller may not see it.
pub fn tenant_unknown() -> Rejection {
    Rejection::not_found(
        "tenant_not_found",
        "tenant not found; `cvlanctl tenant list` shows the tenants that you can access",
    )
}

fn forbidden(permission: Permission) -> Rejection {
    let who = match permission {
        Permission::ClusterWrite => "a superadmin",
        Permission::ClusterRead => "a superadmin or a global auditor",
        Permission::UsersWrite | Permission::DnsRedirect | Permission::Provision => {
            "a superadmin or tenantadmin"
        }
        Permission::UsersRead | Permission::AuditRead | Permission::FlowsRead => {
            "a superadmin, tenantadmin or auditor"
        }
        Permission::NetworkWrite | Permission::PolicyWrite => "a superadmin, tenantadmin or member",
        Permission::NetworkRead => "the role readonly or a higher one in this tenant",
        Permission::OwnNodes => "a user of this tenant",
    };
    Rejection::forbidden("forbidden", format!("your role does not allow this; it requires {who}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    #[test]
    fn role_permission_matrix() {
        use Permission as P;
        let (own, other, nil) =
            (TenantId(Uuid::from_u128(1)), TenantId(Uuid::from_u128(2)), TenantId::default());
        // role, own tenant, permissions in: its own tenant, another tenant, the cluster
        type Row<'a> = (Role, TenantId, &'a [P], &'a [P], &'a [P]);
        let table: [Row<'_>; 7] = [
            (Role::Basic, own, &[P::OwnNodes], &[], &[]),
            (Role::Superadmin, nil, &P::ALL, &P::ALL, &P::ALL),
            (
                Role::Tenantadmin,
                own,
                &[
                    P::UsersWrite,
                    P::DnsRedirect,
                    P::Provision,
                    P::UsersRead,
                    P::AuditRead,
                    P::FlowsRead,
                    P::NetworkWrite,
                    P::NetworkRead,
                    P::PolicyWrite,
                    P::OwnNodes,
                ],
                &[],
                &[],
            ),
            (
                Role::Member,
                own,
                &[P::NetworkWrite, P::NetworkRead, P::PolicyWrite, P::OwnNodes],
                &[],
                &[],
            ),
            (Role::Readonly, own, &[P::NetworkRead, P::OwnNodes], &[], &[]),
            (
                Role::Auditor,
                own,
                &[P::UsersRead, P::AuditRead, P::FlowsRead, P::NetworkRead, P::OwnNodes],
                &[],
                &[],
            ),
            (
                Role::Auditor,
                nil,
                &[P::ClusterRead, P::UsersRead, P::AuditRead, P::FlowsRead, P::NetworkRead],
                &[P::ClusterRead, P::UsersRead, P::AuditRead, P::FlowsRead, P::NetworkRead],
                &[P::ClusterRead, P::UsersRead, P::AuditRead, P::FlowsRead, P::NetworkRead],
            ),
        ];
        for (role, own_tenant, in_own, in_other, in_cluster) in table {
            for permission in P::ALL {
                for (tenant, role_allows) in [(own, in_own), (other, in_other), (nil, in_cluster)] {
                    assert_eq!(
                        allowed(role, own_tenant, permission, tenant),
                        role_allows.contains(&permission),
                        "{role:?} {permission:?} {tenant}"
                    );
                }
            }
        }
        assert!(!allowed(Role::Superadmin, own, P::NetworkRead, own), "a superadmin is global");
        assert!(!allowed(Role::Member, nil, P::NetworkRead, own), "a member has a tenant");
    }
}
