//! The controller's warnings about access that offboarding missed or would miss.

use crate::api::client::Client;
use crate::commands::rollout::decode;
use crate::failure::Failure;
use crate::global::Global;
use cvlan_proto::v1::{AccessWarning, AccessWarningList};
use serde_json::Value;

/// Maximum number of warnings with one code that `status` shows.
const SHOWN_MAX: usize = 10;

/// Empty for a role that may not list users, and for an older controller. The error is a warning to print.
pub async fn fetch(client: &mut Client, tenant_path: &str) -> Result<Vec<AccessWarning>, String> {
    read_response(client.get(&format!("{tenant_path}/access-warnings")).await)
}

fn read_response(response: Result<Value, Failure>) -> Result<Vec<AccessWarning>, String> {
    match response.and_then(|it| decode::<AccessWarningList>(&it)) {
        Ok(list) => Ok(list.items),
        Err(failure) if ["forbidden", "route_not_found"].contains(&failure.code.as_str()) => {
            Ok(Vec::new())
        }
        Err(failure) => Err(format!("cannot read the access warnings: {}", failure.detail)),
    }
}

pub async fn status_fields(client: &mut Client, global: &Global) -> Vec<(&'static str, String)> {
    let Ok(tenant_path) = client.tenant_path(global).await else { return Vec::new() };
    let mut warnings = match fetch(client, &tenant_path).await {
        Ok(warnings) => warnings,
        Err(warning) => return vec![("WARNING", warning)],
    };
    warnings.sort_by(|a, b| a.code.cmp(&b.code));

    let mut texts = Vec::new();
    for alike in warnings.chunk_by(|a, b| a.code == b.code) {
        texts.extend(alike.iter().take(SHOWN_MAX).map(|it| it.detail.clone()));
        if alike.len() > SHOWN_MAX {
            texts.push(format!(
                "and {} more of these; GET /api/v1{tenant_path}/access-warnings lists all",
                alike.len() - SHOWN_MAX
            ));
        }
    }
    texts.into_iter().map(|text| ("WARNING", text)).collect()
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
            assert_eq!(read_response(response).ok().map(|it| it.len()), count);
        }
    }
}
