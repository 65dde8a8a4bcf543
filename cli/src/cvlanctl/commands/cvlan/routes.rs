//! Fetches the routes of a CVLAN for other commands.

use crate::api::client::{Client, LIST_MAX, encoded};
use crate::failure::Failure;
use serde_json::Value;

/// Fetches the routes of a CVLAN. Returns none if the controller predates routes.
pub async fn fetch(
    client: &mut Client,
    tenant_path: &str,
    cvlan: &str,
) -> Result<Vec<Value>, Failure> {
    let path = format!("{tenant_path}/routes?cvlan={}", encoded(cvlan));
    match client.list(&path, LIST_MAX).await {
        Err(failure) if failure.code == "route_not_found" => Ok(Vec::new()),
        routes => routes,
    }
}
