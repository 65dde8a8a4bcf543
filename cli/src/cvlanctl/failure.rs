//! What goes wrong, as one line with a stable code, and a hint what to do.

use cvlan_core::rejection::Unknown;
use cvlan_core::released_text::parse_location;
use cvlan_link::https::RequestError;
use cvlan_proto::v1;
use reqwest::StatusCode;
use serde::Deserialize;
use std::fmt;
use std::io;

/// Exit status of a command that could not do it.
pub const FAILED: u8 = 1;
/// Exit status of a command that was asked the wrong way.
pub const USAGE: u8 = 2;
/// Exit status after Ctrl-C at a question, as shells have it.
pub const INTERRUPTED: u8 = 130;

/// Why a command did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Stable, snake_case: the controller's, or one of ours.
    pub code: String,
    /// What happened.
    pub detail: String,
    /// What to do; empty = the detail says it.
    pub hint: String,
    /// [`FAILED`], [`USAGE`] or [`INTERRUPTED`].
    pub exit: u8,
    /// Seconds after which the controller wants to be asked again.
    pub retry_after: Option<u64>,
    /// The part of the request that the controller does not know.
    pub cause: Option<Unknown>,
    /// The item of the request that the controller refused.
    pub location: Option<Box<v1::ProblemLocation>>,
    /// The detail already repeats the unknown name.
    pub names_target: bool,
}

impl Failure {
    /// It failed.
    pub fn new(code: &str, detail: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            detail: detail.into(),
            hint: String::new(),
            exit: FAILED,
            retry_after: None,
            cause: None,
            location: None,
            names_target: false,
        }
    }

    /// The error of a released controller, which has its cause and its location only in the detail.
    pub fn from_released(code: &str, detail: &str) -> Self {
        let (cause, location) =
            (Unknown::from_released(code, detail), parse_location(detail).map(Box::new));
        Self { cause, location, ..Self::new(code, detail) }
    }

    /// It was asked the wrong way.
    pub fn usage(detail: impl Into<String>) -> Self {
        Self { exit: USAGE, ..Self::new("usage", detail) }
    }

    /// With what to do.
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    /// Whoever reads our output has gone: no failure worth a word.
    pub fn is_broken_pipe(&self) -> bool {
        self.code == "broken_pipe"
    }

    /// It may have been done all the same.
    pub fn is_uncertain(&self) -> bool {
        ["outcome_unknown", "unreachable", "timeout"].contains(&self.code.as_str())
    }

    /// A controller understood the request and refused it.
    pub fn is_refusal(&self) -> bool {
        let own = [
            "not_a_controller",
            "unreachable",
            "timeout",
            "ca_pin_mismatch",
            "name_mismatch",
            "tls",
        ];
        !own.contains(&self.code.as_str())
    }

    /// The controller knows no thing of this noun by the name alone: none, or several. `noun` is as in
    /// codes: node, api_key.
    pub fn is_unresolved(&self, noun: &str) -> bool {
        self.code == "name_ambiguous" || self.code == format!("{noun}_not_found")
    }

    /// The controller's `application/problem+json` (RFC 9457), or what else it answered.
    pub fn answered(url: &str, status: StatusCode, body: &[u8], retry_after: Option<u64>) -> Self {
        #[derive(Deserialize)]
        struct Problem {
            code: String,
            detail: String,
            cause: Option<String>,
            location: Option<v1::ProblemLocation>,
        }
        let failure = match serde_json::from_slice::<Problem>(body) {
            Ok(Problem { code, detail, cause: None, location: None }) => Self::from_released(&code, &detail),
            Ok(Problem { code, detail, cause, location }) => Self {
                cause: cause.as_deref().and_then(Unknown::parse),
                location: location.map(Box::new),
                ..Self::new(&code, detail)
            },
            Err(_) => Self::new("not_a_controller", format!("{url} answered {status}, not as a CVLAN controller does"))
                .hint("give the URL of the controller's UI and API, port 8443 where nothing else was chosen"),
        };
        let hint = match failure.code.as_str() {
            "session_invalid" | "session_missing" | "not_logged_in" => "cvlanctl login",
            "api_key_invalid" | "api_key_expired" | "api_key_malformed" => {
                "this is the key in CVLAN_API_KEY; without the variable, the session of the context counts"
            }
            "checkpoint_beyond" => {
                "this controller has lost what it told you; look why, then `cvlanctl login` forgets what you knew"
            }
            // The web UI shows the same details, so the flags are named here.
            "login_failed" => "a user of a tenant logs in with -t TENANT",
            "role_place" => "-t TENANT names a tenant, and --global the whole cluster",
            "policy_loses_access" => "--dry-run lists all losses, and --force accepts them",
            "policy_on_trial" => {
                "`cvlanctl policy confirm`, `cvlanctl policy confirm --rollback`, or add --confirm-within 5m"
            }
            "gateway_not_found" => "cvlanctl gateway set --cvlan CVLAN VROUTER",
            "gateway_exists" => "cvlanctl gateway set --cvlan CVLAN OLD NEW",
            "gateway_key_missing" => "`cvlanctl gateway list` shows when it is ready",
            "node_is_gateway" => "cvlanctl gateway unset --cvlan CVLAN",
            "node_no_exit" => "cvlanctl route add 0.0.0.0/0 --via NODE",
            "inbound_invalid" => "leave out --inbound",
            "masquerade_invalid" => "leave out --masquerade",
            "vrouter_draining" => "cvlanctl vrouter drain VROUTER --off",
            _ => failure.hint.as_str(),
        }
        .to_owned();
        Self { retry_after, hint, ..failure }
    }

    /// No answer came.
    pub fn unanswered(url: &str, error: &RequestError) -> Self {
        match error {
            RequestError::UnknownCa => {
                Self::new("ca_pin_mismatch", format!("{url} does not show a certificate of the pinned CA")).hint(
                    "someone else answers there, the controller began anew, or it has another certificate authority \
                     now; compare with the --ca-pin that cvlan-api prints, then `cvlanctl login URL --ca-pin sha256:…`",
                )
            }
            RequestError::OtherName(why) => Self::new(
                "name_mismatch",
                format!("the certificate of {url} is not for that name: {why}"),
            )
            .hint("use a URL that the controller was told about with --advertise-api"),
            RequestError::Tls(why) => Self::new("tls", format!("no TLS with {url}: {why}")),
            RequestError::Timeout { .. } => {
                Self::new("timeout", format!("{url} did not answer in time"))
                    .hint("is the controller under heavy load, or a firewall in between?")
            }
            RequestError::Unreachable(why) | RequestError::Broken(why) => {
                Self::new("unreachable", format!("cannot reach {url}: {why}")).hint(
                    "does cvlan-api run there? `cvlanctl context list` shows where you are pointed to",
                )
            }
            RequestError::TooLong(_) => {
                Self::new("answer_too_large", error.to_string()).hint("ask for less, with --limit")
            }
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::new("broken_pipe", error.to_string()),
            _ => Self::new("io", error.to_string()),
        }
    }
}

/// `DETAIL (CODE)`, on one line.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.detail.split_whitespace().collect::<Vec<_>>().join(" ");
        match self.exit {
            USAGE => write!(f, "{line}"),
            _ => write!(f, "{line} ({})", self.code),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_and_location_do_not_depend_on_the_wording() {
        let read = |body: &str| {
            Failure::answered("https://c", StatusCode::BAD_REQUEST, body.as_bytes(), None)
        };
        let unknown =
            read(r#"{"code": "route_not_found", "detail": "x", "cause": "unknown_path"}"#);
        assert_eq!(unknown.cause, Some(Unknown::Path));
        let later = r#"{"code": "x", "detail": "x", "cause": "later", "location": {"position": 2, "later": 1}}"#;
        let released = r#"{"code": "x", "detail": "device 2 of 3: x"}"#;
        for failure in [later, released].map(read) {
            assert_eq!((failure.cause, failure.location.unwrap().position), (None, 2));
        }
    }

    #[test]
    fn a_failure_is_one_line_with_its_code() {
        let check = |body: &str, line: &str, hint: &str| {
            let failure =
                Failure::answered("https://c", StatusCode::CONFLICT, body.as_bytes(), None);
            assert_eq!(failure.to_string(), line);
            assert!(failure.hint.starts_with(hint), "{}", failure.hint);
        };
        check(
            r#"{"code":"name_taken","detail":"taken;\n choose another","status":409}"#,
            "taken; choose another (name_taken)",
            "",
        );
        check(
            r#"{"code":"session_invalid","detail":"over"}"#,
            "over (session_invalid)",
            "cvlanctl login",
        );
        check(
            r#"{"code":"login_failed","detail":"wrong"}"#,
            "wrong (login_failed)",
            "a user of a tenant logs in with -t TENANT",
        );
        let not_ours =
            "https://c answered 409 Conflict, not as a CVLAN controller does (not_a_controller)";
        check("<html>", not_ours, "give the URL");
    }
}
