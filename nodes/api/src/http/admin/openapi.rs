//! Serves the OpenAPI document. `make docs` generates it in `tests/reference/openapi`, which never
//! reads this copy, so an outdated one does not affect the result.

use crate::base::problem::Problem;
use crate::http::admin::call::Call;
use crate::http::admin::reply;
use crate::http::admin::success::JSON;
use crate::service::Output;
use axum::body::Body;
use axum::response::Response;
use http::{HeaderValue, StatusCode, header};

const DOCUMENT: &[u8] = include_bytes!("../../../../../docs/openapi.json");

/// GET /openapi.json.
pub(super) fn serve(c: &Call) -> Result<Response, Problem> {
    let mut response =
        reply::bare(StatusCode::OK, &Output::read(&c.head, ()), Body::from(DOCUMENT))?;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}
