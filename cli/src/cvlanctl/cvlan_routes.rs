//! The routes of a CVLAN, as other commands need them.

use crate::client::{Client, LIST_MAX, encoded};
use crate::failure::Failure;
use serde_json::Value;

/// The routes of a CVLAN. A controller of the released version has none.
pub async fn fetch(client: &mut Client, home: &str, cvlan: &str) -> Result<Vec<Value>, Failure> {
    let path = format!("{home}/routes?cvlan={}", encoded(cvlan));
    match client.list(&path, LIST_MAX).await {
        Err(failure) if failure.code == "route_not_found" => Ok(Vec::new()),
        routes => routes,
    }
}
