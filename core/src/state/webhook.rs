//! The record of a tenant's webhook.

use crate::id::{Seq, TenantId, WebhookId};
use cvlan_proto::v1::{Sealed, WebhookSettings};
use uuid::Uuid;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Webhook {
    pub id: WebhookId,
    pub tenant: TenantId,
    pub settings: WebhookSettings,
    /// Chat services put their credential into the URL.
    pub url: Sealed,
    /// The signing secrets, one per line.
    pub secret: Sealed,
    /// The receiver gets only later events.
    pub created_seq: Seq,
    /// The last event that set the URL.
    pub url_seq: Seq,
    /// The last event that set the secret.
    pub secret_seq: Seq,
    pub created_ms: u64,
    pub updated_ms: u64,
    pub revision: Seq,
}

/// A cluster key rotation lists a URL under its webhook's id, and the secret under the complement of that id.
pub(crate) fn complement(id: Uuid) -> Uuid {
    Uuid::from_u128(!id.as_u128())
}
