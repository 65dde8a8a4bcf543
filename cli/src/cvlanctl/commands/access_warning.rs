//! The controller's warnings about access that offboarding missed or would miss.

use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::failure::Failure;
use cvlan_operations::AccessWarningList;
use cvlan_proto::v1;

/// Empty for a role that may not list users, and for an older controller. The error is a warning to print.
pub async fn fetch(client: &mut Client, t: &str) -> Result<Vec<v1::AccessWarning>, String> {
    read_response(client.fetch(AccessWarningList { t }).await)
}

fn read_response(
    response: Result<Parsed<v1::AccessWarningList>, Failure>,
) -> Result<Vec<v1::AccessWarning>, String> {
    match response {
        Ok(list) => Ok(list.message.items),
        Err(failure) if ["forbidden", "route_not_found"].contains(&failure.code.as_str()) => {
            Ok(Vec::new())
        }
        Err(failure) => Err(format!("cannot read the access warnings: {}", failure.detail)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_missing_right_or_route_hides_the_warnings() {
        for (response, count) in [
            (Ok(json!({"items": [{"code": "later", "severity": 1}], "total": 1})), Some(1)),
            (Err(Failure::new("forbidden", "")), Some(0)),
            (Err(Failure::new("route_not_found", "")), Some(0)),
            (Err(Failure::new("view_behind", "")), None),
            (Ok(json!({"items": 1})), None),
        ] {
            assert_eq!(
                read_response(response.and_then(Parsed::new)).ok().map(|it| it.len()),
                count
            );
        }
    }
}
