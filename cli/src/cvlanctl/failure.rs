//! The CLI's error type: a one-line message with a stable code and an optional hint.

use cvlan_core::rejection::Unknown;
use cvlan_core::released_text::parse_location;
use cvlan_link::https::RequestError;
use cvlan_proto::v1;
use reqwest::StatusCode;
use serde::Deserialize;
use std::fmt;
use std::io;

/// Exit status of a failed command.
pub const FAILED: u8 = 1;
/// Exit status of a usage error.
pub const USAGE: u8 = 2;
/// Exit status of `plan` if the tenant differs from the files.
pub const DIFFERS: u8 = 3;
/// Exit status after Ctrl-C at a prompt, following the shell convention.
pub const INTERRUPTED: u8 = 130;

/// The error of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// Stable snake_case code, from the controller or the CLI.
    pub code: String,
    /// What happened.
    pub detail: String,
    /// Suggested remedy; empty if the detail includes it.
    pub hint: String,
    /// [`FAILED`], [`USAGE`], [`DIFFERS`] or [`INTERRUPTED`].
    pub exit: u8,
    /// Seconds to wait before retrying, as requested by the controller.
    pub retry_after: Option<u64>,
    /// The part of the request that the controller does not know.
    pub cause: Option<Unknown>,
    /// The item of the request that the controller refused.
    pub location: Option<Box<v1::ProblemLocation>>,
    /// The edits that a plan would overwrite.
    pub drift: Option<Box<v1::Drift>>,
    /// The detail already repeats the unknown name.
    pub names_target: bool,
}

impl Failure {
    pub fn new(code: &str, detail: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            detail: detail.into(),
            hint: String::new(),
            exit: FAILED,
            retry_after: None,
            cause: None,
            location: None,
            drift: None,
            names_target: false,
        }
    }

    /// The error of a released controller, which has its cause and its location only in the detail.
    pub fn from_released(code: &str, detail: &str) -> Self {
        let (cause, location) =
            (Unknown::from_released(code, detail), parse_location(detail).map(Box::new));
        Self { cause, location, ..Self::new(code, detail) }
    }

    pub fn usage(detail: impl Into<String>) -> Self {
        Self { exit: USAGE, ..Self::new("usage", detail) }
    }

    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    /// Returns true if the reader of our output has exited, which is not reported as an error.
    pub fn is_broken_pipe(&self) -> bool {
        self.code == "broken_pipe"
    }

    /// Returns true if the request may have succeeded despite the error.
    pub fn is_uncertain(&self) -> bool {
        ["outcome_unknown", "unreachable", "timeout"].contains(&self.code.as_str())
    }

    /// Returns true if a controller received the request and rejected it.
    pub fn is_rejection(&self) -> bool {
        let local_codes = [
            "not_a_controller",
            "unreachable",
            "timeout",
            "ca_pin_mismatch",
            "name_mismatch",
            "tls",
        ];
        !local_codes.contains(&self.code.as_str())
    }

    /// Returns true if the name matched no resource or several. `noun` is spelled as in error
    /// codes: node, api_key.
    pub fn is_unresolved(&self, noun: &str) -> bool {
        self.code == "name_ambiguous" || self.code == format!("{noun}_not_found")
    }

    /// Builds a failure from an error response, normally the controller's
    /// `application/problem+json` (RFC 9457).
    pub fn from_response(
        url: &str,
        status: StatusCode,
        body: &[u8],
        retry_after: Option<u64>,
    ) -> Self {
        #[derive(Deserialize)]
        struct Problem {
            code: String,
            detail: String,
            cause: Option<String>,
            location: Option<v1::ProblemLocation>,
            drift: Option<Box<v1::Drift>>,
        }
        let failure = match serde_json::from_slice::<Problem>(body) {
            Ok(Problem { code, detail, cause: None, location: None, drift: None }) => {
                Self::from_released(&code, &detail)
            }
            Ok(Problem { code, detail, cause, location, drift }) => Self {
                drift,
                cause: cause.as_deref().and_then(Unknown::parse),
                location: location.map(Box::new),
                ..Self::new(&code, detail)
            },
            Err(_) => Self::new(
                "not_a_controller",
                format!("{url} returned {status} and does not appear to be a CVLAN controller"),
            )
            .hint("use the URL of the controller's web UI and API, by default on port 8443"),
        };
        let hint = match failure.code.as_str() {
            "session_invalid" | "session_missing" | "not_logged_in" => "cvlanctl login",
            "api_key_invalid" | "api_key_expired" | "api_key_malformed" => {
                "this key comes from CVLAN_API_KEY; unset the variable to use the context's session"
            }
            "checkpoint_beyond" => {
                "this controller lacks events that cvlanctl has already seen, so it may have lost \
                 data; find the cause, then run `cvlanctl login` to accept its current state"
            }
            // The web UI shows the same details, so the flags are named here.
            "login_failed" => "use -t TENANT, or --sso for an identity provider",
            "role_place" => "use -t TENANT for a tenant, or --global for the whole cluster",
            "policy_loses_access" => {
                "--dry-run lists the access that would be lost, and --force accepts that loss"
            }
            "policy_on_trial" => "`cvlanctl policy confirm` or `cvlanctl policy rollback`",
            "gateway_exists" => "cvlanctl gateway set --cvlan CVLAN OLD NEW",
            "gateway_key_missing" => "`cvlanctl gateway list` shows when it is ready",
            "node_no_exit" => "cvlanctl route add 0.0.0.0/0 --via NODE",
            "inbound_invalid" => "omit --inbound",
            "masquerade_invalid" => "omit --masquerade",
            "webhook_invalid" => "`cvlanctl webhook create --help` has examples and message types",
            _ => failure.hint.as_str(),
        }
        .to_owned();
        Self { retry_after, hint, ..failure }
    }

    /// Builds a failure from a request that got no response.
    pub fn from_request_error(url: &str, error: &RequestError) -> Self {
        match error {
            RequestError::UnknownCa => Self::new(
                "ca_pin_mismatch",
                format!("{url} did not present a certificate signed by the pinned CA"),
            )
            .hint(
                "another server may be at this address, or the controller was reinitialised \
                     or has a new certificate authority; check the --ca-pin that cvlan-api \
                     prints, then run `cvlanctl login URL --ca-pin sha256:…`",
            ),
            RequestError::NameMismatch(why) => Self::new(
                "name_mismatch",
                format!("the certificate of {url} is not valid for that name: {why}"),
            )
            .hint("use a URL that is configured on the controller with --advertise-api"),
            RequestError::Tls(why) => {
                Self::new("tls", format!("TLS connection to {url} failed: {why}"))
            }
            RequestError::Timeout { .. } => {
                Self::new("timeout", format!("{url} did not respond in time")).hint(
                    "check whether the controller is overloaded or a firewall blocks the \
                         connection",
                )
            }
            RequestError::Unreachable(why) | RequestError::Broken(why) => {
                Self::new("unreachable", format!("cannot reach {url}: {why}")).hint(
                    "check that cvlan-api is running there; `cvlanctl context list` shows the \
                     configured URL",
                )
            }
            RequestError::TooLong(_) => Self::new("answer_too_large", error.to_string())
                .hint("request fewer results with --limit"),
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
            USAGE | DIFFERS => write!(f, "{line}"),
            _ => write!(f, "{line} ({})", self.code),
        }
    }
}

/// The error for a lost response that carried a secret, which the controller returns only once.
pub fn secret_lost(delete: &str, id: &str) -> Failure {
    Failure::new(
        "secret_lost",
        "the resource was created, but the response with its secret was lost, and the secret is \
         shown only once",
    )
    .hint(format!("{delete} {id} --yes, then create a new one"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_and_location_do_not_depend_on_the_wording() {
        let read = |body: &str| {
            Failure::from_response("https://c", StatusCode::BAD_REQUEST, body.as_bytes(), None)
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
                Failure::from_response("https://c", StatusCode::CONFLICT, body.as_bytes(), None);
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
            "use -t TENANT",
        );
        let not_ours = "https://c returned 409 Conflict and does not appear to be a CVLAN controller (not_a_controller)";
        check("<html>", not_ours, "use the URL");
    }
}
