//! The operations that erase flows and logins: those of a deleted user, and those of a tenant with its deletion.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection;
use crate::service::resources::lineage;
use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::id::{ApiKeyId, Key, UserId};
use cvlan_core::rules::LEVEL_11;
use cvlan_core::user::{UserCommand, user_not_deleted};
use cvlan_core::{Command, Rejection};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::write::LEVEL_RAISE_TIMEOUT;
use cvlan_runtime::service::observations::erasure::erase_before_response;
use cvlan_runtime::service::observations::logins;

/// Maximum number of deleted users of one name that a refusal lists.
const NAMESAKES_MAX: usize = 20;

pub async fn delete_tenant(call: Call<op::TenantDelete>) -> Reply {
    let app = call.cx.app.clone();
    let has_users = call.cx.head.state.users_of(call.cx.tenant_id()).next().is_some();
    let is_empty = !has_users && call.cx.tenant()?.cvlans.is_empty();
    // A deletion is never refused for the feature level, so the listener would not raise the level for it.
    if is_empty && call.cx.head.feature_level < LEVEL_11 && app.log.level_is_held() {
        Box::pin(app.log.level_raise(LEVEL_RAISE_TIMEOUT)).await;
    }

    let output = collection::delete::<v1::Tenant>(call).await?;
    erase_before_response(&app).await;
    Ok(output)
}

pub async fn erase_user(Call { cx, path, .. }: Call<op::UserErase>) -> Reply {
    let tenant = cx.tenant_id();
    // The lookup already shows who has records.
    permit(&cx.head.state, &cx.caller()?.actor(), Permission::FlowsRead, tenant)?;
    let id = find_deleted_user(&cx, &path.user).await?;
    cx.app.require_level(LEVEL_11)?;

    let output = cx.write(Command::User(UserCommand::Erase { tenant, id })).await?;
    erase_before_response(&cx.app).await;
    Ok(output)
}

/// An erasure is final, so a name has to mean exactly one user, among existing and deleted ones.
async fn find_deleted_user(cx: &CallContext, text: &str) -> Result<UserId, Problem> {
    let (tenant, id) = (cx.tenant_id(), UserId::of(text));
    // This controller may have no record of the user while another one has.
    if !cx.head.state.users.contains_key(&id)
        && lineage::recorded(&cx.app, Key::User(tenant, id)).await?.is_some()
    {
        return Ok(id);
    }

    let deleted = deleted_users_named(cx, text).await?;
    let existing = cx.head.state.user_named(tenant, text).ok().flatten();
    let rejection = match (existing, deleted.as_slice()) {
        (None, [id]) => return Ok(*id),
        (Some(user), []) => user_not_deleted(user),
        (None, []) => Rejection::not_found(
            "user_not_found",
            format!(
                "no flow or login names a deleted user {text:?}, so there may be nothing to \
                 erase; check the name, or specify the user's id"
            ),
        ),
        (_, ids) => Rejection::conflict(
            "user_ambiguous",
            format!(
                "several users have had the name {text:?}; specify a deleted user by its id: {}",
                Vec::from_iter(ids.iter().map(UserId::text)).join(", ")
            ),
        ),
    };
    Err(rejection.into())
}

async fn deleted_users_named(cx: &CallContext, text: &str) -> Result<Vec<UserId>, Problem> {
    let (state, tenant, text) = (&cx.head.state, cx.tenant_id(), text.to_owned());
    logins::flush(&cx.app).await;
    let turn = cx.app.quotas.audits.acquire(cx.caller()?.session.tenant()).await;
    let search = cx.app.observations.with_store(move |store| {
        let _turn = turn;
        store.users_named(tenant, &text)
    });
    let mut named = search.await?;
    named.retain(|id| !id.is_nil() && !state.users.contains_key(id));

    let mut deleted = Vec::new();
    for id in named.into_iter().take(NAMESAKES_MAX) {
        // The login of a CI job has its trust in place of a user.
        let trust = Key::ApiKey(tenant, ApiKeyId(id.0));
        if state.revision(&trust).is_none() && lineage::recorded(&cx.app, trust).await?.is_none() {
            deleted.push(id);
        }
    }
    Ok(deleted)
}
