//! API errors: RFC 9457 `application/problem+json` with a stable code and a remedy.

use cvlan_core::Rejection;
use cvlan_core::rejection::{Kind, Unknown};
use cvlan_core::sync::network_map::Refusal;
use cvlan_proto::v1;
use cvlan_raft::{HistoryError, MemberError, VerifyError, WriteError};
use http::{HeaderName, StatusCode, header};
use std::borrow::Cow;

/// An error response.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// HTTP status.
    pub status: StatusCode,
    /// Stable, snake_case.
    pub code: &'static str,
    /// What happened and what to do.
    pub detail: Cow<'static, str>,
    /// Seconds after which to retry.
    pub retry_after: Option<u64>,
    /// Headers that the status requires: `Allow` for 405, `Upgrade` for 426.
    pub headers: Vec<(HeaderName, String)>,
    pub cause: Option<Unknown>,
    pub location: Option<Box<v1::ProblemLocation>>,
    pub drift: Option<Box<v1::Drift>>,
}

impl Problem {
    pub fn new(
        status: StatusCode,
        code: &'static str,
        detail: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            status,
            code,
            detail: detail.into(),
            retry_after: None,
            headers: Vec::new(),
            cause: None,
            location: None,
            drift: None,
        }
    }

    /// 400.
    pub fn invalid(code: &'static str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, detail)
    }

    /// 401.
    pub fn unauthorized(code: &'static str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, code, detail)
    }

    /// 404.
    pub fn not_found(code: &'static str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::NOT_FOUND, code, detail)
    }

    /// 405, with the methods that the path allows.
    pub fn method_not_allowed(path: &str, allowed: String) -> Self {
        let detail = format!("{path} allows only {allowed}");
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", detail)
            .with_header(header::ALLOW, allowed)
    }

    pub fn with_header(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub fn with_cause(self, cause: Unknown) -> Self {
        Self { cause: Some(cause), ..self }
    }

    /// 429 or 503, with `Retry-After`.
    pub fn retry_later(
        status: StatusCode,
        code: &'static str,
        detail: impl Into<Cow<'static, str>>,
        seconds: u64,
    ) -> Self {
        Self { retry_after: Some(seconds), ..Self::new(status, code, detail) }
    }

    /// 500. The cause is logged, and not sent to the caller.
    pub fn internal(cause: impl std::fmt::Display) -> Self {
        tracing::error!("internal error: {cause}");
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "internal controller error; see the controller's process log",
        )
    }

    /// Builds the response body.
    pub fn to_proto(&self) -> v1::Problem {
        v1::Problem {
            r#type: "about:blank".to_owned(),
            title: self.status.canonical_reason().unwrap_or("Error").to_owned(),
            status: u32::from(self.status.as_u16()),
            detail: self.detail.to_string(),
            code: self.code.to_owned(),
            cause: self.cause.map(|cause| cause.as_str().to_owned()),
            location: self.location.as_deref().cloned(),
            drift: self.drift.clone(),
        }
    }
}

impl From<Rejection> for Problem {
    fn from(r: Rejection) -> Self {
        let status = match r.kind {
            Kind::Invalid => StatusCode::BAD_REQUEST,
            Kind::Unproven => StatusCode::UNAUTHORIZED,
            Kind::Forbidden => StatusCode::FORBIDDEN,
            Kind::NotFound => StatusCode::NOT_FOUND,
            // Repeated: the listener normally replays the first response. This status is used if it
            // cannot.
            Kind::Conflict | Kind::Repeated(_) => StatusCode::CONFLICT,
            Kind::Stale => StatusCode::PRECONDITION_FAILED,
            Kind::Unprocessable => StatusCode::UNPROCESSABLE_ENTITY,
            Kind::Full => StatusCode::TOO_MANY_REQUESTS,
        };
        Self { location: r.location, ..Self::new(status, r.code, r.detail) }
    }
}

impl From<Refusal> for Problem {
    fn from(r: Refusal) -> Self {
        let status = match r {
            Refusal::Deleted | Refusal::Replaced => StatusCode::UNAUTHORIZED,
            Refusal::Disabled => StatusCode::FORBIDDEN,
        };
        Self::new(status, r.code(), r.detail())
    }
}

impl From<WriteError<Rejection>> for Problem {
    fn from(e: WriteError<Rejection>) -> Self {
        let unavailable = |code, detail: &'static str| {
            Self::retry_later(StatusCode::SERVICE_UNAVAILABLE, code, detail, 1)
        };
        match e {
            WriteError::Rejected(r) => r.into(),
            WriteError::Busy => unavailable("busy", "too many writes are queued; try again"),
            WriteError::NoLeader => unavailable(
                "no_leader",
                "the cluster currently has no leader; nothing was written, try again",
            ),
            WriteError::OutcomeUnknown => unavailable(
                "outcome_unknown",
                "the outcome of this request is unknown; check the current state before you retry",
            ),
            WriteError::TooLarge { bytes, limit } => Self::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too_large",
                format!(
                    "this request produces {bytes} bytes of events, but the limit is {limit}; \
                     split it"
                ),
            ),
            WriteError::DiskFull => unavailable(
                "disk_full",
                "the controller's disk is full; nothing was written, free some space and try again",
            ),
            WriteError::Diverged => unavailable(
                "diverged",
                "this cluster member's state has diverged from the leader's; use another member, \
                 and rebuild this one (`cvlan-api rebuild`)",
            ),
            WriteError::Removed => unavailable(
                "member_removed",
                "this controller was removed from the cluster; use another cluster member",
            ),
            WriteError::NotBootstrapped | WriteError::AlreadyBootstrapped => Self::internal(e),
            WriteError::NotAllowed { .. } => unavailable(
                "member_not_allowed",
                "this cluster member is not allowed to make this request; send it to a voter",
            ),
            WriteError::Stopped => unavailable(
                "stopping",
                "this controller is shutting down; check whether the request took effect, then \
                 retry",
            ),
        }
    }
}

impl From<MemberError> for Problem {
    fn from(e: MemberError) -> Self {
        let unavailable = |code, detail: &'static str| {
            Self::retry_later(StatusCode::SERVICE_UNAVAILABLE, code, detail, 1)
        };
        let (code, detail) =
            (e.code(), format!("{e}; `cvlanctl cluster status` lists the cluster members"));
        match e {
            MemberError::NoLeader => unavailable(
                code,
                "the cluster currently has no leader; nothing was changed, try again",
            ),
            MemberError::Unknown(_) => Self::not_found("member_not_found", detail),
            MemberError::Behind { .. } | MemberError::NotVoter(_) | MemberError::Quorum(_) => {
                Self::new(StatusCode::CONFLICT, code, detail)
            }
            MemberError::InProgress => {
                unavailable(code, "another membership change is in progress; try again")
            }
            MemberError::Address => Self::internal(e),
            MemberError::OutcomeUnknown | MemberError::TimedOut => unavailable(
                "outcome_unknown",
                "the outcome of this change is unknown; check `cvlanctl cluster status`",
            ),
            MemberError::Removed => unavailable(
                code,
                "this controller was removed from the cluster; use another cluster member",
            ),
            MemberError::NotAllowed(_) => unavailable(
                code,
                "this cluster member is not allowed to make this request; send it to a voter",
            ),
            MemberError::Stopped => WriteError::<Rejection>::Stopped.into(),
        }
    }
}

impl From<HistoryError> for Problem {
    fn from(e: HistoryError) -> Self {
        match e {
            HistoryError::Trimmed { first } => Self::new(
                StatusCode::GONE,
                "history_gone",
                format!(
                    "this controller's history starts at event {first}; request events from that \
                     number on"
                ),
            ),
            HistoryError::Damaged(_) => Self::internal(e),
            HistoryError::Stopped => WriteError::<Rejection>::Stopped.into(),
        }
    }
}

impl From<VerifyError> for Problem {
    fn from(e: VerifyError) -> Self {
        match e {
            VerifyError::History(e) => e.into(),
            VerifyError::Open(_) | VerifyError::Entry { .. } => Self::internal(e),
        }
    }
}
