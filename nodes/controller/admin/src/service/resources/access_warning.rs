//! Lists a tenant's access warnings. Those of tokens need the audit view, and those of webhooks the last deliveries.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::resources::webhook;
use cvlan_core::state::TenantState;
use cvlan_describe::access_warning::{access_warnings, of_deleted_url_key, of_token, of_webhook};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::creator;

pub async fn list(Call { cx, .. }: Call<op::AccessWarningList>) -> Reply<v1::AccessWarningList> {
    Ok(cx.read(v1::AccessWarningList { items: of_tenant(&cx, cx.tenant()?).await? }))
}

pub async fn of_tenant(
    cx: &CallContext,
    tenant: &TenantState,
) -> Result<Vec<v1::AccessWarning>, Problem> {
    let state = &cx.head.state;
    let mut items = access_warnings(state, tenant, now_ms());

    let webhooks: Vec<_> = state.webhooks_of(tenant.record.id).map(|it| &**it).collect();
    for stored in &webhooks {
        items.extend(of_deleted_url_key(&webhook::shown_record(&cx.app, stored).await?));
    }
    let webhooks = webhook::with_deliveries(&cx.app, &cx.head, &webhooks).await?;
    items.extend(webhooks.iter().filter_map(of_webhook));

    // A user's own token is refused once its owner has lost access.
    let tokens = tenant.tokens.values().filter(|it| it.owner.is_none());
    let tokens: Vec<_> = tokens.filter(|it| tenant.is_token_active(it, now_ms())).collect();
    let ids: Vec<_> = tokens.iter().map(|it| it.id.0).collect();
    let creators = creator::of(&cx.app, state, tenant.record.id, ids.into_iter()).await?;
    items.extend(tokens.iter().filter_map(|it| of_token(state, it, creators.get(&it.id.0)?)));

    Ok(items)
}
