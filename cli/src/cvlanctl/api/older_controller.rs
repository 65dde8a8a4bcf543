//! Explains errors from cluster members that run an older version and reject requests they do not
//! know.

use crate::api::context_store::Context;
use crate::failure::Failure;
use cvlan_core::rejection::Unknown;
use cvlan_proto::v1::ClusterStatus;

/// Returns true if the controller lacks the HTTP route or method. cvlanctl only uses those of its
/// own version.
pub fn is_unknown_route(failure: &Failure) -> bool {
    failure.cause == Some(Unknown::Path) || failure.code == "method_not_allowed"
}

/// Returns true if the controller does not recognise part of a request, which suggests an older
/// version.
pub fn is_unknown_request(failure: &Failure) -> bool {
    failure.cause.is_some() || is_unknown_route(failure)
}

/// Adds to the error which cluster member is too old for the request. `status` is that member's
/// cluster status, or empty if the user may not read it.
pub fn explain_failure(failure: Failure, context: &Context, status: &ClusterStatus) -> Failure {
    let version = &status.version;
    // An unknown field may also come from the user's own file.
    if !is_unknown_route(&failure) && !is_older(version) {
        return failure;
    }
    let (own, others): (Vec<_>, Vec<_>) =
        status.members.iter().partition(|member| member.id == status.member_id);
    let url = &context.url;
    let member = match own.first() {
        Some(member) => {
            format!("member {} at {url} runs version {version}", member.name)
        }
        None => format!("the member at {url} runs an older version"),
    };
    let newer = others.iter().filter(|member| !is_older(&member.version));
    let newer = newer.filter_map(|member| member.api_urls.first()).next();
    let hint = match newer {
        Some(newer) => format!(
            "upgrade that member; until then: cvlanctl login {newer} --ca-pin {}",
            context.ca_pin
        ),
        None => "upgrade that member".to_owned(),
    };
    let detail = format!("{member}, which is too old for this command: {}", failure.detail);
    Failure { detail, hint, ..failure }
}

/// Returns true if the version is lower than this program's. Build metadata is ignored.
fn is_older(version: &str) -> bool {
    let number = |version: &str| -> Vec<u64> {
        version.split(['.', '+']).take(3).map_while(|part| part.parse().ok()).collect()
    };
    !version.is_empty() && number(version) < number(env!("CARGO_PKG_VERSION"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::parsed::parse;

    #[test]
    fn error_names_the_outdated_member() {
        let context =
            Context { url: "https://b".into(), ca_pin: "PIN".into(), ..Context::default() };
        let own = env!("CARGO_PKG_VERSION");
        let cluster = |version: &str| {
            parse::<ClusterStatus>(&serde_json::json!({"version": version, "memberId": "2", "members": [
                {"id": "1", "name": "a", "version": format!("{own}+c0ffee12"), "apiUrls": ["https://a"]},
                {"id": "2", "name": "b", "version": version, "apiUrls": ["https://b"]},
            ]})).unwrap()
        };
        let (old, new) = (cluster("0.1.0"), cluster(own));
        let unreadable = ClusterStatus::default();
        for (code, detail, status, names) in [
            ("route_not_found", "there is nothing at /api/v1/x", &old, "member b at https://b"),
            ("route_not_found", "there is nothing at /api/v1/x", &unreadable, "at https://b"),
            ("route_not_found", "there is no such route", &old, ""),
            ("method_not_allowed", "it takes GET", &old, "member b at https://b"),
            ("body_invalid", "unknown field `x`", &old, "member b at https://b"),
            ("body_invalid", "unknown field `x`", &new, ""),
            ("body_invalid", "it is cut off", &old, ""),
        ] {
            let failure = Failure::from_released(code, detail);
            let is_named = is_unknown_request(&failure)
                && explain_failure(failure.clone(), &context, status) != failure;
            assert_eq!(is_named, !names.is_empty(), "{failure}");
            if is_named {
                let result = explain_failure(failure, &context, status);
                assert!(result.code == code && result.detail.contains(names), "{result}");
                assert_eq!(
                    result.hint.contains("login https://a --ca-pin PIN"),
                    *status != unreadable
                );
            }
        }
    }
}
