//! Why a command was refused: a stable code for programs, a sentence for people, a kind for the
//! door's status.

use crate::id::Seq;
use crate::released_text::{
    UNKNOWN_FIELD, UNKNOWN_PARAMETER, UNKNOWN_PATH, item_at, item_detail, parse_location,
};
use cvlan_proto::v1;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, PoisonError};

/// What sort of refusal; REST maps it to a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// 400: the request itself is wrong.
    Invalid,
    /// 401: not proven who asks.
    Unproven,
    /// 403: known, but may not.
    Forbidden,
    /// 404: not there, or another tenant's, which is the same.
    NotFound,
    /// 409: against what is there now.
    Conflict,
    /// 412: the thing changed since it was read.
    Stale,
    /// 422: sound in itself, but its `Idempotency-Key` was used for something else.
    Unprocessable,
    /// 429: too much of it is kept.
    Full,
    /// It was carried out before, as this event: the door gives that answer again.
    Repeated(Seq),
}

/// A refusal. Nothing was appended to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Rejection {
    /// What sort.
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

/// Codes that have come from other members.
static CODES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// So many are told apart, of so many bytes at most: more than there are, and a bound.
const CODES_MAX: (usize, usize) = (1024, 64);

impl<'de> Deserialize<'de> for Rejection {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (kind, text, detail) = <(Kind, String, String)>::deserialize(from)?;
        let location = parse_location(&detail).map(Box::new);
        Ok(Self { kind, code: code(text), detail, location })
    }
}

/// A code is static text, also one that another member sent.
fn code(code: String) -> &'static str {
    let mut codes = CODES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = codes.get(code.as_str()) {
        return known;
    }
    if codes.len() >= CODES_MAX.0 || code.len() > CODES_MAX.1 {
        return "rejected";
    }
    let kept: &'static str = Box::leak(code.into_boxed_str());
    codes.insert(kept);
    kept
}

macro_rules! kinds {
    ($($name:ident $kind:ident),*) => {
        impl Rejection {$(
            #[doc = concat!("A refusal of kind [`Kind::", stringify!($kind), "`].")]
            pub fn $name(code: &'static str, detail: impl Into<String>) -> Self {
                Self::new(Kind::$kind, code, detail)
            }
        )*}
    };
}
kinds!(invalid Invalid, unproven Unproven, forbidden Forbidden, not_found NotFound, conflict Conflict, stale Stale);

/// An error on one line, with what caused it: many say their cause themselves.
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

/// Refuses what would be more than the `most` that a tenant or a CVLAN may have: every controller
/// holds all of it in memory.
pub(crate) fn check_limit(
    things: &str,
    of: &str,
    wanted: usize,
    most: usize,
) -> Result<(), Rejection> {
    let detail = || format!("a {of} has {most} {things} at most; delete some that are not needed");
    if wanted <= most { Ok(()) } else { Err(Rejection::conflict("limit_reached", detail())) }
}

/// Refuses what would be an event that a member does not know yet.
pub fn level_needed(level: u32, needed: u32) -> Result<(), Rejection> {
    let detail = "a member runs a version that does not know of this yet; once all are upgraded it can be done";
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
    fn a_cause_is_said_once() {
        let file = || File { path: "x", source: std::io::Error::other("no\nroom") };
        assert_eq!(with_causes(&file()), "x: no room");
        assert_eq!(with_causes(&Start(file())), "it does not start: x: no room");
    }
}
