//! Fetches the routes of a CVLAN for other commands.

use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::failure::Failure;
use cvlan_operations::RouteList;
use cvlan_proto::v1::Route;

/// Fetches the routes of a CVLAN. Returns none if the controller predates routes.
pub async fn fetch(
    client: &mut Client,
    t: &str,
    cvlan: &str,
) -> Result<Vec<Parsed<Route>>, Failure> {
    match client.list(RouteList { t }.query("cvlan", cvlan), LIST_MAX).await {
        Err(failure) if failure.code == "route_not_found" => Ok(Vec::new()),
        routes => routes,
    }
}
