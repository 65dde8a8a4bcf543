//! A tenant's webhooks.

use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::Tenant;
use crate::http::admin::route::{Area, area, tenant_resource_path};
use crate::http::admin::{query, reply};
use crate::service::webhook;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "webhooks"

    /// Lists a tenant's webhooks, each with its last delivery.
    webhookList: GET(Past) "/tenants/{t}/webhooks" Requires(P::AuditRead, Tenant), query::LIST_UNPAGED, "" => OK "WebhookList" ""
        c reply::ok(webhook::list(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, &c.query).await?);
    /// Creates a webhook; a key with scopes needs both network and users.
    webhookCreate: POST "/tenants/{t}/webhooks" Requires(P::UsersWrite, Tenant), &[], "WebhookRequest" => CREATED "Webhook" "webhook.created"
        c {
            let made = webhook::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "webhooks", &made.body.id), made)
        };
    /// Returns a webhook with its last delivery.
    webhookGet: GET(Past) "/tenants/{t}/webhooks/{webhook}" Requires(P::AuditRead, Tenant), &[], "" => OK "Webhook" ""
        c reply::ok(webhook::get(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, c.param("webhook")).await?);
    /// Changes a webhook, or replaces its signing secret.
    webhookUpdate: PATCH "/tenants/{t}/webhooks/{webhook}" Requires(P::UsersWrite, Tenant), &[], "WebhookRequest" => OK "Webhook" "webhook.updated"
        c reply::ok(webhook::update(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("webhook"), c.json()?).await?);
    /// Sends a test message from the leader, and returns the result of that attempt.
    webhookTest: POST "/tenants/{t}/webhooks/{webhook}/test" Requires(P::UsersWrite, Tenant), &[], "" => OK "WebhookDelivery" ""
        c reply::ok(webhook::test(&c.app, &c.head, c.tenant()?.record.id, c.param("webhook")).await?);
    /// Deletes a webhook, and discards its unsent messages.
    webhookDelete: DELETE "/tenants/{t}/webhooks/{webhook}" Requires(P::UsersWrite, Tenant), &[], "" => NO_CONTENT "" "webhook.deleted"
        c reply::no_content(webhook::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("webhook")).await?);
};
