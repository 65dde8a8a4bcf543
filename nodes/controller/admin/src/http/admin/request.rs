//! Parses the headers and the query of admin API requests.

use cvlan_core::api_key::PREFIX;
use cvlan_core::id::Checkpoint;
use cvlan_core::rejection::Unknown;
use cvlan_core::released_text::UNKNOWN_PARAMETER;
use cvlan_operations::query::{AT, CONFIRM_WITHIN, CONSISTENCY, Parameter};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::headers::{API_KEY, CHECKPOINT, REASON};
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::app::read_consistency::Freshness;
use http::{HeaderMap, header};
use percent_encoding::percent_decode_str;

/// A credential presented by a caller, not yet verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential<'h> {
    /// An access token.
    Token(&'h str),
    /// An API key.
    ApiKey(&'h str),
}

/// Reads `X-API-Key`, or else `Authorization: Bearer`, which may also carry an API key. `X-API-Key`
/// takes precedence, because a proxy may use `Authorization` itself.
pub(super) fn credential(headers: &HeaderMap) -> Option<Credential<'_>> {
    let key = headers.get(API_KEY).map(|key| key.to_str().unwrap_or("?").trim());
    if let Some(key) = key.filter(|key| !key.is_empty()) {
        return Some(Credential::ApiKey(key));
    }
    let token = bearer(headers)?;
    let is_key = token.starts_with(PREFIX);
    Some(if is_key { Credential::ApiKey(token) } else { Credential::Token(token) })
}

/// The token of `Authorization: Bearer`. The scheme's case does not matter (RFC 9110, section 11.1).
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = given.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

pub(super) fn read_reason(headers: &HeaderMap) -> Result<String, Problem> {
    let Some(value) = headers.get(REASON) else { return Ok(String::new()) };
    let invalid = || {
        Problem::invalid(
            "reason_invalid",
            "Cvlan-Reason must be UTF-8 text, with non-ASCII characters percent-encoded",
        )
    };
    let text = value.to_str().map_err(|_| invalid())?;
    Ok(percent_decode_str(text).decode_utf8().map_err(|_| invalid())?.into_owned())
}

pub(super) fn requests_freshness(headers: &HeaderMap, query: &str) -> bool {
    headers.contains_key(CHECKPOINT) || query.contains(CONSISTENCY.name)
}

/// Reads the consistency that a read requires, from `Cvlan-Checkpoint` and
/// `?consistency=linearizable`.
pub(super) fn read_freshness(headers: &HeaderMap, query: &str) -> Result<Freshness, Problem> {
    let mut required = Freshness::default();
    if let Some(value) = headers.get(CHECKPOINT) {
        let invalid = || {
            Problem::invalid(
                "checkpoint_invalid",
                "Cvlan-Checkpoint must be 32 hex digits, a dot and a number",
            )
        };
        let at_least: Checkpoint =
            value.to_str().map_err(|_| invalid())?.trim().parse().map_err(|_| invalid())?;
        required.at_least = Some(at_least);
    }
    for (_, value) in
        form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == CONSISTENCY.name)
    {
        required.linearizable = match value.as_ref() {
            "linearizable" => true,
            "local" => false,
            _ => {
                return Err(Problem::invalid(
                    "query_invalid",
                    "consistency must be local or linearizable",
                ));
            }
        };
    }
    Ok(required)
}

/// Parses the query parameters. A parameter that the route does not declare is rejected.
pub(super) fn parse_query(
    query: &str,
    reads: bool,
    allowed: &[Parameter],
) -> Result<Params, Problem> {
    let mut params = Vec::new();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        if reads && (name == CONSISTENCY.name || name == AT.name) {
            continue;
        }
        if !reads && name == CONFIRM_WITHIN.name {
            continue;
        }
        if !allowed.iter().any(|parameter| parameter.name == name) {
            let allowed: Vec<_> = allowed.iter().map(|parameter| parameter.name).collect();
            let detail = match allowed.as_slice() {
                [] => format!("this route {UNKNOWN_PARAMETER} {name:?}"),
                _ => {
                    format!(
                        "this route {UNKNOWN_PARAMETER} {name:?}; it takes {}",
                        allowed.join(", ")
                    )
                }
            };
            return Err(Problem::invalid("query_invalid", detail).with_cause(Unknown::Parameter));
        }
        params.push((name.into_owned(), value.into_owned()));
    }
    Ok(Params(params))
}

#[cfg(test)]
mod tests {
    use crate::http::admin::request::*;

    #[test]
    fn bearer_scheme_is_case_insensitive() {
        for (value, token) in [
            ("Bearer abc", Some("abc")),
            ("bearer abc", Some("abc")),
            ("BEARER   abc ", Some("abc")),
            ("Basic abc", None),
            ("Bearerabc", None),
            ("abc", None),
        ] {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value.parse().unwrap())]);
            assert_eq!(bearer(&headers), token, "{value}");
        }
    }

    #[test]
    fn api_key_is_read_from_both_headers_and_x_api_key_wins() {
        let (token, key) = (Credential::Token("abc"), Credential::ApiKey("cvk_abc"));
        for (own, authorization, required) in [
            ("", "Bearer abc", Some(token)),
            ("", "Bearer cvk_abc", Some(key)),
            ("cvk_abc", "Bearer abc", Some(key)),
            (" cvk_abc ", "Basic abc", Some(key)),
            ("", "Basic abc", None),
        ] {
            let headers = HeaderMap::from_iter([
                (API_KEY, own.parse().unwrap()),
                (header::AUTHORIZATION, authorization.parse().unwrap()),
            ]);
            assert_eq!(credential(&headers), required, "{own:?} {authorization:?}");
        }
    }
}
