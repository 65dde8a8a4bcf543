//! Finds the providers whose default role reaches more people than an administrator may expect.

use cvlan_core::auth::role_description::describe_role;
use cvlan_core::id::TenantId;
use cvlan_core::provider::Provider;
use cvlan_core::state::{Role, State};
use cvlan_proto::v1::AccessWarning;

/// A nil tenant selects the global providers.
pub(crate) fn role_warnings(state: &State, tenant: TenantId) -> Vec<AccessWarning> {
    state.providers_of(tenant).filter_map(|it| of_default_role(it)).collect()
}

fn of_default_role(provider: &Provider) -> Option<AccessWarning> {
    let role = provider.default_role.filter(|it| *it != Role::Basic)?;
    let is_global = provider.tenant.is_nil();
    let detail = format!(
        "provider {} gives every account that it admits the role {} ({}); {}",
        provider.name,
        role.as_str(),
        describe_role(role, is_global).trim_end_matches('.'),
        if is_global {
            "set its default role to none, and admit each user with `cvlanctl user link`"
        } else {
            "set its default role to basic, and give other roles to groups"
        }
    );
    Some(AccessWarning {
        code: "default_role".to_owned(),
        kind: "provider".to_owned(),
        id: provider.id.text(),
        name: provider.name.to_string(),
        detail,
    })
}
