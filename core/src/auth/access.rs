//! Authorization, checked by `decide` for writes and by the listeners for reads.
//!
//! Another tenant's resource is "not found", never "forbidden", so that its existence is not
//! revealed.

use crate::id::TenantId;
use crate::meta::Actor;
use crate::rejection::Rejection;
use crate::state::State;

pub use crate::auth::role::Role;

/// A permission that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permission {
    /// Create, update and delete tenants and the cluster.
    ClusterWrite,
    /// Read all tenants and the cluster's status.
    ClusterRead,
    /// Create, update and delete a tenant's users and API keys.
    UsersWrite,
    /// Read a tenant's users.
    UsersRead,
    /// Read the audit log, history and exports.
    AuditRead,
    /// Create, update and delete CVLANs, nodes and tokens.
    NetworkWrite,
    /// Read CVLANs, nodes and tokens.
    NetworkRead,
    /// Change the access rules. Rules name groups and tags, which [`Self::NetworkWrite`] changes.
    PolicyWrite,
    /// Add, read and remove the caller's own nodes.
    OwnNodes,
}

impl Permission {
    pub const ALL: [Self; 9] = [
        Self::ClusterWrite,
        Self::ClusterRead,
        Self::UsersWrite,
        Self::UsersRead,
        Self::AuditRead,
        Self::NetworkWrite,
        Self::NetworkRead,
        Self::PolicyWrite,
        Self::OwnNodes,
    ];
}

/// Returns true if a user or API key with this role and own tenant (nil = global) has the
/// permission in the target tenant (nil = the cluster).
pub fn allowed(role: Role, own_tenant: TenantId, permission: Permission, tenant: TenantId) -> bool {
    use Permission as P;
    let is_in_scope = own_tenant.is_nil() || own_tenant == tenant;
    let role_allows = match role {
        Role::Superadmin => own_tenant.is_nil(),
        Role::Tenantadmin => match permission {
            P::UsersWrite
            | P::UsersRead
            | P::AuditRead
            | P::NetworkWrite
            | P::NetworkRead
            | P::PolicyWrite
            | P::OwnNodes => true,
            P::ClusterWrite | P::ClusterRead => false,
        },
        Role::Member => match permission {
            P::NetworkWrite | P::NetworkRead | P::PolicyWrite | P::OwnNodes => true,
            P::ClusterWrite | P::ClusterRead | P::UsersWrite | P::UsersRead | P::AuditRead => false,
        },
        Role::Readonly => match permission {
            P::NetworkRead => true,
            P::ClusterWrite
            | P::ClusterRead
            | P::UsersWrite
            | P::UsersRead
            | P::AuditRead
            | P::NetworkWrite
            | P::PolicyWrite
            | P::OwnNodes => false,
        },
        Role::Auditor => match permission {
            P::UsersRead | P::AuditRead | P::NetworkRead => true,
            P::ClusterRead => own_tenant.is_nil(),
            P::ClusterWrite | P::UsersWrite | P::NetworkWrite | P::PolicyWrite | P::OwnNodes => {
                false
            }
        },
        Role::Basic => permission == P::OwnNodes,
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

/// Events that an API key never causes, whatever its role, and what each would do. With a password
/// or a second key, the holder of a leaked key would keep access after its deletion.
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
        Permission::UsersWrite => "a superadmin or tenantadmin",
        Permission::UsersRead | Permission::AuditRead => "a superadmin, tenantadmin or auditor",
        Permission::NetworkWrite | Permission::PolicyWrite => "a superadmin, tenantadmin or member",
        Permission::NetworkRead => "the role readonly or a higher one in this tenant",
        Permission::OwnNodes => "a tenantadmin, member or basic user",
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
                    P::UsersRead,
                    P::AuditRead,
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
            (Role::Readonly, own, &[P::NetworkRead], &[], &[]),
            (Role::Auditor, own, &[P::UsersRead, P::AuditRead, P::NetworkRead], &[], &[]),
            (
                Role::Auditor,
                nil,
                &[P::ClusterRead, P::UsersRead, P::AuditRead, P::NetworkRead],
                &[P::ClusterRead, P::UsersRead, P::AuditRead, P::NetworkRead],
                &[P::ClusterRead, P::UsersRead, P::AuditRead, P::NetworkRead],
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
