//! The page of roles. `ui/scripts/roles.mjs` reads its tables for the web UI.

use crate::{check_page, code, table};
use cvlan_core::auth::access::{Permission, Role};
use cvlan_core::auth::role_description::describe_role;

const INTRODUCTION: &str = "\
# Roles

What may each role do? Each user and API key has one role. A global role applies to all tenants. Every user of a tenant can add machines of their own.

The table lists a tenant's roles from lowest to highest. If an identity provider maps a user to several roles, the highest applies.
Giving a user a lower role is a [revocation](revocations.md). `member` and `helpdesk` each have a permission that the other lacks.
If you move a user from either of these roles to the other, that is therefore a revocation too.
";

const PERMISSIONS: &str = "\
## Permissions

The role `helpdesk` acts only on [basic users and their machines](../helpdesk.md#limits). The role `member` cannot
[widen SSH access](ssh.md#who-may-widen-ssh-access).
";

#[test]
fn the_page_matches_the_permissions() {
    let mut roles = Vec::from_iter(Role::ALL.into_iter().flat_map(|it| [(it, false), (it, true)]));
    roles.retain(|(role, is_global)| role.exists(*is_global));
    roles.sort_by_key(|(role, is_global)| (*is_global, role.rank()));
    let title = |&(role, is_global): &(Role, bool)| {
        code(role.as_str()) + if is_global { " (global)" } else { "" }
    };

    let descriptions = roles.iter().map(|it| [title(it), describe_role(it.0, it.1)]);
    let permissions = Permission::ALL.into_iter().map(|permission| {
        let holders = roles.iter().filter(|(role, is_global)| role.grants(permission, *is_global));
        let holders = Vec::from_iter(holders.map(title)).join(", ");
        [format!("{permission:?}"), permission.ability().to_owned(), holders]
    });
    let page = format!(
        "{INTRODUCTION}\n{}\n{PERMISSIONS}\n{}",
        table(["role", "description"], descriptions),
        table(["permission", "the role can", "roles"], permissions)
    );
    check_page("roles.md", "core/src/auth", &page);
}
