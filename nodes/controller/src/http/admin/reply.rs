//! Builds the responses of the admin API.

use crate::base::clock::rfc3339;
use crate::base::problem::Problem;
use crate::http::headers::{CHECKPOINT, TIME, TOTAL, VERSION};
use crate::service::Output;
use axum::body::Body;
use axum::response::Response;
use cvlan_core::id::TenantId;
use cvlan_core::version;
use cvlan_operations::{BASE, Route};
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;

/// Initial size of a JSON body, which fits a typical resource.
const JSON_CAPACITY: usize = 1024;

/// A JSON response with the checkpoint headers and the resource's ETag.
pub fn json<T: Serialize>(status: StatusCode, output: Output<T>) -> Result<Response, Problem> {
    let mut body = Vec::with_capacity(JSON_CAPACITY);
    serde_json::to_writer(&mut body, &output.body).map_err(Problem::internal)?;

    let mut response = bare(status, &output, Body::from(body))?;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// 200, with a body that is not JSON.
pub fn bytes(kind: &'static str, output: Output<Vec<u8>>) -> Result<Response, Problem> {
    let mut response = bare(StatusCode::OK, &output, Body::empty())?;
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
    if route.response.is_empty() {
        return no_content(output.map(drop));
    }
    if !route.creates() {
        return ok(output);
    }

    let id = output.id.as_deref().ok_or_else(|| Problem::internal("a new resource has no id"))?;
    let location = match route.path.split_once("{t}") {
        Some((tenants, collection)) => format!("{BASE}{tenants}{tenant}{collection}/{id}"),
        None => format!("{BASE}{}/{id}", route.path),
    };
    let mut response = json(StatusCode::CREATED, output)?;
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
