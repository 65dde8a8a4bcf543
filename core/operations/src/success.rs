//! The successful responses that routes declare.

use http::StatusCode;

/// A status, and the forms that the body can have.
#[derive(Clone, Copy, Debug)]
pub struct Success {
    pub status: StatusCode,
    /// Empty if there is no body.
    pub media_types: &'static [&'static str],
}

/// The route's response message as one document.
pub const JSON: &str = "application/json";
/// One JSON document on each line.
pub const NDJSON: &str = "application/x-ndjson";
pub const EVENT_STREAM: &str = "text/event-stream";
pub const BINARY_EXPORT: &str = "application/vnd.cvlan.export";
pub const BINARY_BACKUP: &str = "application/vnd.cvlan.backup";

const fn ok(media_types: &'static [&'static str]) -> Success {
    Success { status: StatusCode::OK, media_types }
}

const CREATED_JSON: Success = Success { status: StatusCode::CREATED, media_types: &[JSON] };
const SEE_OTHER: Success = Success { status: StatusCode::SEE_OTHER, media_types: &[] };

pub(crate) const OK: &[Success] = &[ok(&[JSON])];
pub(crate) const CREATED: &[Success] = &[CREATED_JSON];
/// 200 for a dry run.
pub(crate) const CREATED_OR_OK: &[Success] = &[CREATED_JSON, ok(&[JSON])];
pub(crate) const NO_CONTENT: &[Success] =
    &[Success { status: StatusCode::NO_CONTENT, media_types: &[] }];
pub(crate) const REDIRECT: &[Success] = &[SEE_OTHER];
pub(crate) const REDIRECT_OR_PAGE: &[Success] = &[SEE_OTHER, ok(&["text/html"])];
pub(crate) const TEXT: &[Success] = &[ok(&["text/plain"])];
pub(crate) const BYTES: &[Success] = &[ok(&["application/octet-stream"])];
pub(crate) const EVENTS: &[Success] = &[ok(&[JSON, NDJSON, EVENT_STREAM])];
pub(crate) const EXPORT: &[Success] = &[ok(&[NDJSON, BINARY_EXPORT])];
pub(crate) const BACKUP: &[Success] = &[ok(&[BINARY_BACKUP])];
