//! Why a command was rejected: a stable code for programs, a human-readable message, and a kind
//! that maps to the HTTP status.

use crate::id::Seq;
use crate::released_text::{
    UNKNOWN_FIELD, UNKNOWN_PARAMETER, UNKNOWN_PATH, item_at, item_detail, parse_location,
};
use cvlan_proto::v1;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The kind of rejection. REST maps it to a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// 400: the request is invalid.
    Invalid,
    /// 401: the caller is not authenticated.
    Unproven,
    /// 403: the caller lacks permission.
    Forbidden,
    /// 404: the resource does not exist, or belongs to another tenant.
    NotFound,
    /// 409: the request conflicts with the current state.
    Conflict,
    /// 412: the resource changed since it was read.
    Stale,
    /// 422: the request is valid, but its `Idempotency-Key` was used for a different one.
    Unprocessable,
    /// 429: a storage limit is reached.
    Full,
    /// The request was already executed as this event. The listener replays its response.
    Repeated(Seq),
}

/// A rejected command. Nothing was appended to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Rejection {
    pub kind: Kind,
    /// Stable, snake_case.
    pub code: &'static str,
    /// What happened and what to do.
    pub detail: String,
    /// The item of the request that is at fault. Members exchange rejections in a released format that lacks it.
    #[serde(skip)]
    pub location: Option<Box<v1::ProblemLocation>>,
}

impl Rejection {
    pub fn new(kind: Kind, code: &'static str, detail: impl Into<String>) -> Self {
        Self { kind, code, detail: detail.into(), location: None }
    }

    /// Names the field of the request that is at fault.
    pub fn at_field(self, field: &str) -> Self {
        let (field, message) = (field.to_owned(), self.detail.clone());
        let location = v1::ProblemLocation { field, message, ..Default::default() };
        Self { location: Some(Box::new(location)), ..self }
    }
}

/// Returns the detail and the location of an error about one of several devices.
pub fn locate_device(
    position: usize,
    count: usize,
    message: &str,
) -> (String, Option<Box<v1::ProblemLocation>>) {
    let location = v1::ProblemLocation {
        kind: "device".to_owned(),
        position: position as u32,
        message: message.to_owned(),
        ..Default::default()
    };
    (item_detail(&item_at("device", position, count), message), Some(Box::new(location)))
}

/// The part of a request that a controller does not know. Its error code is shared with other causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unknown {
    Path,
    Field,
    Parameter,
}

impl Unknown {
    /// The value of `cause` in an error response.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Path => "unknown_path",
            Self::Field => "unknown_field",
            Self::Parameter => "unknown_parameter",
        }
    }

    pub fn parse(cause: &str) -> Option<Self> {
        [Self::Path, Self::Field, Self::Parameter].into_iter().find(|it| it.as_str() == cause)
    }

    /// Recovers the cause from the error of a released controller, which sends none.
    pub fn from_released(code: &str, detail: &str) -> Option<Self> {
        match code {
            "route_not_found" if detail.starts_with(UNKNOWN_PATH) => Some(Self::Path),
            "body_invalid" if detail.contains(UNKNOWN_FIELD) => Some(Self::Field),
            "query_invalid" if detail.contains(UNKNOWN_PARAMETER) => Some(Self::Parameter),
            _ => None,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Rejection {}

/// Interned codes received from other members.
static CODES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// Maximum number of interned codes, and maximum length of each in bytes. Both exceed what real
/// codes need.
const CODES_MAX: (usize, usize) = (1024, 64);

impl<'de> Deserialize<'de> for Rejection {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (kind, text, detail) = <(Kind, String, String)>::deserialize(from)?;
        let location = parse_location(&detail).map(Box::new);
        Ok(Self { kind, code: code(text), detail, location })
    }
}

/// Interns a code from another member, because codes are `&'static str`.
fn code(code: String) -> &'static str {
    let mut codes = CODES.lock();
    if let Some(existing) = codes.get(code.as_str()) {
        return existing;
    }
    if codes.len() >= CODES_MAX.0 || code.len() > CODES_MAX.1 {
        return "rejected";
    }
    let interned: &'static str = Box::leak(code.into_boxed_str());
    codes.insert(interned);
    interned
}

macro_rules! kinds {
    ($($name:ident $kind:ident),*) => {
        impl Rejection {$(
            #[doc = concat!("A rejection of kind [`Kind::", stringify!($kind), "`].")]
            pub fn $name(code: &'static str, detail: impl Into<String>) -> Self {
                Self::new(Kind::$kind, code, detail)
            }
        )*}
    };
}
kinds!(invalid Invalid, unproven Unproven, forbidden Forbidden, not_found NotFound, conflict Conflict, stale Stale);

/// Formats an error and its causes on one line, skipping causes that the message already includes.
pub fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in
        std::iter::successors(error.source(), |cause| cause.source()).map(ToString::to_string)
    {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Rejects a count above its limit. Limits exist because every controller holds all resources in
/// memory.
pub fn check_limit(
    resources: &str,
    owner: &str,
    count: usize,
    max: usize,
) -> Result<(), Rejection> {
    let detail = || {
        format!(
            "a {owner} can have at most {max} {resources}; delete some that are no longer needed"
        )
    };
    if count <= max { Ok(()) } else { Err(Rejection::conflict("limit_reached", detail())) }
}

/// Rejects an operation that needs a higher feature level than the cluster has.
pub fn level_needed(level: u32, needed: u32) -> Result<(), Rejection> {
    let detail =
        "a cluster member runs a version that does not support this yet; upgrade all members first";
    if level >= needed { Ok(()) } else { Err(Rejection::conflict("feature_level", detail)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{path}: {source}")]
    struct File {
        path: &'static str,
        source: std::io::Error,
    }

    #[derive(Debug, thiserror::Error)]
    #[error("it does not start")]
    struct Start(#[source] File);

    #[test]
    fn a_location_survives_the_released_format_between_members() {
        let (detail, location) = locate_device(2, 3, "a: b");
        let sent = Rejection { location, ..Rejection::conflict("node_exists", detail) };
        let config = bincode::config::standard();
        let bytes = bincode::serde::encode_to_vec(&sent, config).unwrap();
        let released = (sent.kind, sent.code, &sent.detail);
        assert_eq!(bytes, bincode::serde::encode_to_vec(released, config).unwrap());
        let (received, _): (Rejection, _) =
            bincode::serde::decode_from_slice(&bytes, config).unwrap();
        assert_eq!(received, sent);
    }

    #[test]
    fn each_cause_appears_once() {
        let file = || File { path: "x", source: std::io::Error::other("no\nroom") };
        assert_eq!(with_causes(&file()), "x: no room");
        assert_eq!(with_causes(&Start(file())), "it does not start: x: no room");
    }
}
