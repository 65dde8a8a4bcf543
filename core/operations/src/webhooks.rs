//! A tenant's webhooks.

use crate::declaration::*;

operations! {
    "webhooks"

    /// Lists a tenant's webhooks, each with its last delivery.
    WebhookList { t }: GET(Past) "/tenants/{t}/webhooks" Requires(AuditRead, Tenant), () => OK WebhookList [query: query::LIST_UNPAGED];
    /// Creates a webhook; a key with scopes needs both network and users.
    WebhookCreate { t }: POST "/tenants/{t}/webhooks" Requires(UsersWrite, Tenant), WebhookRequest => CREATED Webhook [event: "webhook.created"];
    /// Returns a webhook with its last delivery.
    WebhookGet { t, webhook }: GET(Past) "/tenants/{t}/webhooks/{webhook}" Requires(AuditRead, Tenant), () => OK Webhook;
    /// Changes a webhook, or replaces its signing secret.
    WebhookUpdate { t, webhook }: PATCH "/tenants/{t}/webhooks/{webhook}" Requires(UsersWrite, Tenant), WebhookRequest => OK Webhook
        [event: "webhook.updated"];
    /// Sends a test message from the leader, and returns the result of that attempt.
    WebhookTest { t, webhook }: POST "/tenants/{t}/webhooks/{webhook}/test" Requires(UsersWrite, Tenant), () => OK WebhookDelivery
        [runs_on: RunsOn::Leader];
    /// Deletes a webhook, and discards its unsent messages.
    WebhookDelete { t, webhook }: DELETE "/tenants/{t}/webhooks/{webhook}" Requires(UsersWrite, Tenant), () => NO_CONTENT ()
        [event: "webhook.deleted"];
}
