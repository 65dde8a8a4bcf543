//! Serves the OpenAPI document. `make docs` generates it in `tests/reference/openapi`, which never
//! reads this copy, so an outdated one does not affect the result.

use crate::http::admin::reply;
use crate::service::call::Call;
use axum::body::Body;
use axum::response::Response;
use cvlan_operations as op;
use cvlan_operations::success::JSON;
use cvlan_runtime::base::problem::Problem;
use http::{HeaderValue, StatusCode, header};

const DOCUMENT: &[u8] = include_bytes!("../../../../../../docs/openapi.json");

/// GET /openapi.json.
pub(super) async fn serve(Call { cx, .. }: Call<op::OpenapiGet>) -> Result<Response, Problem> {
    let mut response = reply::bare(StatusCode::OK, &cx.read(()), Body::from(DOCUMENT))?;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}
