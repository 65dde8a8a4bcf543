//! SCIM 2.0 (RFC 7643, RFC 7644), below each provider's path.
//!
//! Its bodies and errors are not the admin API's, so it has its own routes. They run through the same
//! pipeline, which authenticates, authorises and forwards them.

mod discovery;
mod parse;
mod resources;

use crate::http::admin::call::{Handler, PathParams};
use crate::http::admin::handler::RoutedRequest;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use cvlan_core::auth::access::Permission;
use cvlan_operations::query::{CONSISTENCY, Parameter, text};
use cvlan_operations::{Access, PermissionScope, Route, Timeline};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::headers::IDEMPOTENCY_KEY;
use cvlan_runtime::http::server::Client;
use cvlan_runtime::service::App;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use resources::MEDIA_TYPE;
use serde_json::json;
use std::sync::{Arc, LazyLock};

/// The paths of tenants' providers and of global ones.
pub(super) const PATHS: [(&str, PermissionScope); 2] = [
    ("/tenants/{t}/providers/{provider}/scim/v2/{*resource}", PermissionScope::Tenant),
    ("/providers/{provider}/scim/v2/{*resource}", PermissionScope::Cluster),
];
/// The query parameters that have an effect. Clients add others, which are ignored.
const QUERY: &[Parameter] = &[
    text("filter", "Selects resources."),
    text("startIndex", "The position of the first result, from 1."),
    text("count", "Maximum number of results."),
    text("attributes", "The attributes to return."),
    text("excludedAttributes", "The attributes to omit."),
];

static SCIM_ROUTES: LazyLock<Vec<Route>> =
    LazyLock::new(|| PATHS.into_iter().flat_map(|(path, scope)| routes_at(path, scope)).collect());

static HANDLER: LazyLock<Handler> = LazyLock::new(|| Handler {
    operation: "",
    run: Box::new(|call| match call.route.reads() {
        true => Box::pin(async move { resources::get(&call) }),
        false => Box::pin(resources::write(call)),
    }),
});

/// RFC 7644 describes these routes, so the OpenAPI document omits them.
fn routes_at(path: &'static str, scope: PermissionScope) -> [Route; 5] {
    let route = |method, permission| Route {
        query: QUERY,
        ..Route::new(method, path, Access::Requires(permission, scope))
    };
    let write = |method, request| Route {
        request,
        event: "user.provisioned",
        ..route(method, Permission::Provision)
    };
    [
        Route { timeline: Some(Timeline::Live), ..route(&Method::GET, Permission::UsersRead) },
        write(&Method::POST, "scim"),
        write(&Method::PUT, "scim"),
        write(&Method::PATCH, "scim"),
        write(&Method::DELETE, ""),
    ]
}

/// Handles a request for one of [`PATHS`].
pub(super) async fn respond(
    app: &Arc<App>,
    client: &Client,
    request_id: &str,
    (path, params): (&str, PathParams),
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let result = async move {
        let route = SCIM_ROUTES.iter().find(|it| it.path == path && it.method == head.method);
        let route = route.ok_or_else(|| {
            Problem::method_not_allowed(head.uri.path(), "GET, POST, PUT, PATCH, DELETE".to_owned())
        })?;
        let head = normalise(head)?;
        RoutedRequest { app, route, handler: &HANDLER, params, client, request_id, head }
            .handle(body)
            .await
    };
    result.await.unwrap_or_else(error_response)
}

/// Removes what the pipeline would reject or misread. Reads are linearizable, because a client
/// behind a load balancer reads its own writes without a checkpoint.
fn normalise(mut head: Parts) -> Result<Parts, Problem> {
    for name in [IDEMPOTENCY_KEY, header::IF_MATCH, header::IF_NONE_MATCH] {
        head.headers.remove(name);
    }
    let kind = head.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if kind.is_none_or(|kind| kind.to_ascii_lowercase().starts_with(MEDIA_TYPE)) {
        head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()) {
        if let Some(known) = QUERY.iter().find(|known| known.name.eq_ignore_ascii_case(&name)) {
            query.append_pair(known.name, &value);
        }
    }
    if head.method == Method::GET {
        query.append_pair(CONSISTENCY.name, "linearizable");
    }
    let uri = format!("{}?{}", head.uri.path(), query.finish()).parse();
    head.uri = uri.map_err(|_| Problem::invalid("query_invalid", "the query is too long"))?;
    Ok(head)
}

/// RFC 7644, section 3.12. The detail ends with the admin API's error code.
fn error_response(problem: Problem) -> Response {
    let scim_type = match problem.code {
        "identity_exists" | "group_exists" => Some("uniqueness"),
        "body_invalid" => Some("invalidSyntax"),
        "filter_invalid" => Some("invalidFilter"),
        "patch_path_invalid" => Some("invalidPath"),
        "patch_path_missing" => Some("noTarget"),
        "attribute_required" => Some("mutability"),
        _ if problem.status == StatusCode::BAD_REQUEST => Some("invalidValue"),
        _ => None,
    };
    let mut body = json!({
        "schemas": ["urn:ietf:params:scim:api:messages:2.0:Error"],
        "status": problem.status.as_str(),
        "detail": format!("{} ({})", problem.detail, problem.code),
    });
    if let (Some(body), Some(scim_type)) = (body.as_object_mut(), scim_type) {
        body.insert("scimType".to_owned(), scim_type.into());
    }
    let mut response = problem.into_response().map(|_| Body::from(body.to_string()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}
