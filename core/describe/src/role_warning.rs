//! Finds rights that reach more people than an administrator may expect: a provider's default role, and the rights of a user
//! whose password the help desk has set.

use cvlan_core::auth::role_description::describe_role;
use cvlan_core::change::helpdesk::Limits;
use cvlan_core::id::{TenantId, UserId};
use cvlan_core::provider::Provider;
use cvlan_core::state::ledger::{Entry, EntryKind};
use cvlan_core::state::{Role, State};
use cvlan_proto::v1::AccessWarning;

/// A nil tenant selects the global providers.
pub(crate) fn role_warnings(state: &State, tenant: TenantId, now_ms: u64) -> Vec<AccessWarning> {
    let mut warnings =
        Vec::from_iter(state.providers_of(tenant).filter_map(|it| of_default_role(it)));
    if let Some(tenant) = state.tenants.get(&tenant) {
        let limits = Limits { state, tenant, now_ms };
        let resets = tenant.ledger.of_kind(Role::Helpdesk.as_str(), EntryKind::PasswordKnown);
        warnings.extend(resets.iter().filter_map(|it| of_known_password(limits, it)));
    }
    warnings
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
            "set its default role to none, and link each user"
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

fn of_known_password(limits: Limits<'_>, reset: &Entry) -> Option<AccessWarning> {
    let user = limits
        .state
        .users
        .get(&UserId::of(&reset.key.detail))
        .filter(|it| !it.disabled && limits.may_have_acted_as(it))?;
    let right = match user.role {
        Role::Basic => format!("whom SSH rule {} matches", limits.ssh_rule_of(user)?),
        role => format!("who has the role {}", role.as_str()),
    };
    let remedy = match user.identity {
        None => "set a new password and check the user's machines",
        Some(_) => "delete the machines that were added with that password",
    };
    let detail = format!(
        "the help desk ({}) has set the password of user {}, {right}; as a tenantadmin, {remedy}",
        reset.author, user.name
    );
    Some(AccessWarning {
        code: "password_known".to_owned(),
        kind: "user".to_owned(),
        id: user.id.text(),
        name: user.name.to_string(),
        detail,
    })
}
