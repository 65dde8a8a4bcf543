//! The API form of a tenant's webhooks.

use crate::base::problem::Problem;
use crate::service::render::{Rendered, Source};
use cvlan_core::id::{TenantId, WebhookId};
use cvlan_core::webhook::webhook_unknown;
use cvlan_proto::v1;

pub fn render(
    source: Source<'_>,
    tenant: TenantId,
    id: WebhookId,
) -> Result<Rendered<v1::Webhook>, Problem> {
    let webhook = source.state.webhooks.get(&(tenant, id)).ok_or_else(webhook_unknown)?;
    Ok(Rendered { body: webhook.to_proto(), revision: webhook.revision.0 })
}
