//! Finds the access that offboarding missed, or would miss.

use cvlan_core::api_key::ApiKey;
use cvlan_core::policy::selector::Term;
use cvlan_core::state::ledger::EntryKind;
use cvlan_core::state::{Group, Role, State, TenantState, User};
use cvlan_core::trust::check_customer_claim;
use cvlan_core::webhook::Webhook;
use cvlan_proto::v1;

/// The limits on keys, users and groups bound the result.
pub fn access_warnings(state: &State, tenant: &TenantState, now_ms: u64) -> Vec<v1::AccessWarning> {
    let keys = state.api_keys.of(tenant.record.id).filter(|key| !key.has_expired(now_ms));
    let mut warnings: Vec<_> = keys.filter_map(|key| of_key(state, key)).collect();
    warnings.extend(tenant.groups.values().filter_map(|group| of_group(tenant, group)));
    warnings.extend(state.webhooks_of(tenant.record.id).filter_map(|it| of_webhook(state, it)));

    let is_known = |user: &User| {
        user.identity.as_ref().is_some_and(|it| it.is_provisioned() || !it.external_id.is_empty())
    };
    for provider in state
        .providers_of(tenant.record.id)
        .filter(|it| state.provider_users(it).any(|user| is_known(user)))
    {
        for user in state.provider_users(provider).filter(|it| !it.disabled && !is_known(it)) {
            let detail = format!(
                "the directory of {} does not know user {}, and cannot offboard that user; provision, link or disable the user",
                provider.name, user.name
            );
            warnings.push(warning("not_in_directory", "user", user.id.text(), &user.name, detail));
        }
    }
    warnings
}

fn warning(code: &str, kind: &str, id: String, name: &str, detail: String) -> v1::AccessWarning {
    v1::AccessWarning {
        code: code.to_owned(),
        kind: kind.to_owned(),
        id,
        name: name.to_owned(),
        detail,
    }
}

fn of_key(state: &State, key: &ApiKey) -> Option<v1::AccessWarning> {
    let (code, finding) = if key
        .trust
        .as_ref()
        .is_some_and(|it| check_customer_claim(&it.issuer, &it.claims).is_err())
    {
        ("trust_too_wide", "names no repository or project, so it admits no job; create it again with such a claim".to_owned())
    } else if key.is_creator_offboarded(state) {
        (
            "creator_offboarded",
            format!(
                "outlives the access of its creator {}; it cannot manage users, but keeps its other rights, so replace it",
                key.creator_name
            ),
        )
    } else if key.role == Role::Tenantadmin && key.scopes.texts().is_empty() {
        (
            "scopes_missing",
            "has no scopes, so it can create administrators; replace it with one that has --scope"
                .to_owned(),
        )
    } else {
        return None;
    };
    let noun = if key.trust.is_some() { "trust" } else { "API key" };
    Some(warning(
        code,
        "api_key",
        key.id.text(),
        &key.name,
        format!("{noun} {} {finding}", key.name),
    ))
}

fn of_webhook(state: &State, webhook: &Webhook) -> Option<v1::AccessWarning> {
    let v1::WebhookSettings { name, origin, url_set_by, .. } = &webhook.settings;
    let detail = format!(
        "webhook {name} to {origin} is paused, because {url_set_by} set its URL and has lost access; set the URL again, or delete it"
    );
    webhook
        .is_author_offboarded(state)
        .then(|| warning("creator_offboarded", "webhook", webhook.id.text(), name, detail))
}

fn of_group(tenant: &TenantState, group: &Group) -> Option<v1::AccessWarning> {
    tenant
        .ledger
        .get(&EntryKind::SourceLost.key(group.id, ""))
        .filter(|_| group.users.is_empty())?;
    let policy = tenant.policy();
    let rule = policy
        .rules
        .values()
        .find(|rule| rule.pairs.terms().any(|it| *it == Term::Group(group.id)))?;
    let detail = format!(
        "rule {} names group {1}, which has lost its source and its users; run `cvlanctl group update {1} --from PROVIDER:GROUP`",
        rule.name, group.name
    );
    Some(warning("source_lost", "group", group.id.text(), &group.name, detail))
}
