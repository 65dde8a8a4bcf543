//! Builds the responses of the admin API.

use axum::body::Body;
use axum::response::Response;
use cvlan_core::id::TenantId;
use cvlan_core::version;
use cvlan_operations::success::JSON;
use cvlan_operations::{BASE, Route};
use cvlan_runtime::base::clock::rfc3339;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::headers::{CHECKPOINT, TIME, TOTAL, VERSION};
use cvlan_runtime::service::Output;
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;

/// Initial size of a JSON body, which fits a typical resource.
const JSON_CAPACITY: usize = 1024;

/// A JSON response with the checkpoint headers and the resource's ETag.
pub fn json<T: Serialize>(status: StatusCode, output: Output<T>) -> Result<Response, Problem> {
    with_content(status, JSON, encode(output)?)
}

/// Only this function is compiled for each type of response.
fn encode<T: Serialize>(output: Output<T>) -> Result<Output<Vec<u8>>, Problem> {
    let mut body = Vec::with_capacity(JSON_CAPACITY);
    let Output { body: message, at, time_ms, revision, total, id } = output;
    serde_json::to_writer(&mut body, &message).map_err(Problem::internal)?;
    Ok(Output { body, at, time_ms, revision, total, id })
}

/// 200, with a body that is not JSON.
pub fn bytes(kind: &'static str, output: Output<Vec<u8>>) -> Result<Response, Problem> {
    with_content(StatusCode::OK, kind, output)
}

fn with_content(
    status: StatusCode,
    kind: &'static str,
    output: Output<Vec<u8>>,
) -> Result<Response, Problem> {
    let mut response = bare(status, &output, Body::empty())?;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    *response.body_mut() = Body::from(output.body);
    Ok(response)
}

/// 200.
pub fn ok<T: Serialize>(output: Output<T>) -> Result<Response, Problem> {
    json(StatusCode::OK, output)
}

/// The successful response that the route declares. A new resource's `Location` is below the route's path.
pub fn of_route<T: Serialize>(
    route: &Route,
    tenant: TenantId,
    output: Output<T>,
) -> Result<Response, Problem> {
    of_route_encoded(route, tenant, encode(output)?)
}

fn of_route_encoded(
    route: &Route,
    tenant: TenantId,
    output: Output<Vec<u8>>,
) -> Result<Response, Problem> {
    if route.response.is_empty() {
        return no_content(output.map(drop));
    }
    if !route.creates() {
        return bytes(JSON, output);
    }

    let id = output.id.as_deref().ok_or_else(|| Problem::internal("a new resource has no id"))?;
    let location = match route.path.split_once("{t}") {
        Some((tenants, collection)) => format!("{BASE}{tenants}{tenant}{collection}/{id}"),
        None => format!("{BASE}{}/{id}", route.path),
    };
    let mut response = with_content(StatusCode::CREATED, JSON, output)?;
    response.headers_mut().insert(header::LOCATION, value(location)?);
    Ok(response)
}

/// 204.
pub fn no_content(output: Output<()>) -> Result<Response, Problem> {
    bare(StatusCode::NO_CONTENT, &output, Body::empty())
}

/// A response with any body and the checkpoint headers.
pub fn bare<T>(status: StatusCode, output: &Output<T>, body: Body) -> Result<Response, Problem> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.reserve(8);
    headers.insert(CHECKPOINT, value(output.at.to_string())?);
    headers.insert(TIME, value(rfc3339(output.time_ms))?);
    headers.insert(VERSION, HeaderValue::from_static(version::get()));
    if let Some(revision) = output.revision {
        headers.insert(header::ETAG, value(format!("\"{revision}\""))?);
    }
    if let Some(total) = output.total {
        headers.insert(TOTAL, total.into());
    }
    Ok(response)
}

fn value(text: String) -> Result<HeaderValue, Problem> {
    HeaderValue::from_maybe_shared(bytes::Bytes::from(text)).map_err(Problem::internal)
}
