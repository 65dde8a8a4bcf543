//! Applies a request to the settings of a webhook, and validates the result. The listener knows the types of messages.

use crate::id::WebhookId;
use crate::name::{name_check, tags_check, text_check};
use crate::rejection::Rejection;
use cvlan_proto::v1::{WebhookRequest, WebhookSettings};
use std::ops::RangeInclusive;

pub const OFFLINE_AFTER_DEFAULT_S: u32 = 120;
pub const OFFLINE_AFTER_RANGE_S: RangeInclusive<u32> = 1..=7 * 24 * 3600;
const TYPES_MAX: usize = 64;
const CA_CERTIFICATE_BYTES_MAX: usize = 16 * 1024;

pub fn invalid(field: &str, detail: impl Into<String>) -> Rejection {
    Rejection::invalid("webhook_invalid", detail).at_field(field)
}

/// The settings of a new webhook before its request is applied.
pub(super) fn defaults(id: WebhookId) -> WebhookSettings {
    WebhookSettings {
        webhook_id: id.text(),
        offline_after_seconds: OFFLINE_AFTER_DEFAULT_S,
        ..WebhookSettings::default()
    }
}

pub(super) fn merge(old: WebhookSettings, request: WebhookRequest) -> WebhookSettings {
    WebhookSettings {
        name: request.name.unwrap_or(old.name),
        types: request.types.map_or(old.types, Vec::from),
        tags: request.tags.map_or(old.tags, Vec::from),
        offline_after_seconds: request.offline_after_seconds.unwrap_or(old.offline_after_seconds),
        ca_certificate: request.ca_certificate.unwrap_or(old.ca_certificate),
        allows_private_addresses: request
            .allows_private_addresses
            .unwrap_or(old.allows_private_addresses),
        ..old
    }
}

pub(super) fn check(settings: &WebhookSettings) -> Result<(), Rejection> {
    name_check("webhook", &settings.name)?;
    check_filter(&settings.types, &settings.tags)?;

    text_check("the URL's host", &settings.origin)?;
    if !settings.origin.starts_with("https://") && !settings.allows_private_addresses {
        let detail =
            "the URL must use https; only a webhook that allows private addresses may use http";
        return Err(invalid("url", detail));
    }

    if !OFFLINE_AFTER_RANGE_S.contains(&settings.offline_after_seconds) {
        let detail = "the delay of node.offline must be between 1 second and 7 days";
        return Err(invalid("offlineAfterSeconds", detail));
    }

    let pem = &settings.ca_certificate;
    let is_certificate = pem.contains("-----BEGIN CERTIFICATE-----") && !pem.contains("PRIVATE");
    if pem.len() > CA_CERTIFICATE_BYTES_MAX || !(pem.is_empty() || is_certificate) {
        let detail = format!(
            "the CA certificate must be PEM of at most {CA_CERTIFICATE_BYTES_MAX} bytes, without \
             a private key"
        );
        return Err(invalid("caCertificate", detail));
    }
    Ok(())
}

fn check_filter(types: &[String], tags: &[String]) -> Result<(), Rejection> {
    if types.len() > TYPES_MAX {
        let detail =
            format!("a webhook can have at most {TYPES_MAX} types; use NOUN.* for several");
        return Err(invalid("types", detail));
    }
    types.iter().try_for_each(|text| text_check("each type", text))?;

    let has_node_type = types.is_empty() || types.iter().any(|it| it.starts_with("node."));
    if !tags.is_empty() && !has_node_type {
        let detail = "a tag filter lets only node.* messages through, but the webhook's types include none; \
         add such a type, or remove the tags";
        return Err(invalid("tags", detail));
    }
    tags_check(tags)
}
