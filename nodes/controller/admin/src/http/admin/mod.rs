//! The admin API, for users and scripts. Every route shares one pipeline from request to response.
//!
//! ```text
//!  path ─► route (404, 405) ─► authenticate (401) ─► route or forward ─► authorise (404, 403) ─► execute (412, 413, 415, 400)
//!       ─► service ─► response with ETag, Cvlan-Checkpoint, Cvlan-Time, X-Request-Id        any error: problem+json
//! ```
//! A write whose `Idempotency-Key` has been executed before gets the original response
//! ([`replay`]). Each route's requirements are declared only in [`cvlan_operations`]. Everything
//! outside /api/v1 is the web UI. Methods and headers follow RFC 9110, and errors follow RFC 9457.

mod at;
mod call;
mod changes;
mod columns;
mod confirm_within;
pub mod events;
pub mod export;
mod handler;
mod handlers;
mod login;
mod older_clients;
mod openapi;
pub mod other_voters;
pub mod refusals;
pub mod replay;
pub mod reply;
mod request;
mod scim;
mod status;
pub mod support;
mod tree;
pub mod ui;

use axum::body::{Body, HttpBody as _};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, any, on};
use axum::{Extension, Router};
use call::{Handler, PathParams};
use cvlan_core::rejection::Unknown;
use cvlan_core::released_text::UNKNOWN_PATH;
use cvlan_operations::{Route, routes};
use cvlan_runtime::base::counters::NonApiRoute;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::challenge;
use cvlan_runtime::http::headers::{BASE, REQUEST_ID};
use cvlan_runtime::http::install;
use cvlan_runtime::http::server::Client;
use cvlan_runtime::service::App;
use handler::RoutedRequest;
use handlers::handler_of;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Memory budget for large responses that wait for their readers, in units of [`RESPONSE_BYTES`].
pub const RESPONSES_MAX: usize = 1024;
/// Each tenant's share of that budget.
pub const RESPONSES_SHARE: usize = 128;
/// Size of one unit. A larger response takes several.
const RESPONSE_BYTES: u64 = 512 << 10;
/// Maximum length of a request id accepted from the client.
const REQUEST_ID_MAX: usize = 64;

/// Builds the router for every operation, without a fallback.
pub fn router(app: Arc<App>) -> Result<Router, Problem> {
    let mut router = Router::new();
    for (at, route) in routes().enumerate() {
        let endpoint = Endpoint { at, route, handler: handler_of(route)? };
        let handler =
            move |app, client, params, request| respond(endpoint, app, client, params, request);
        let mut filter = MethodFilter::try_from(route.method.clone()).map_err(Problem::internal)?;
        if route.reads() {
            filter = filter.or(MethodFilter::HEAD);
        }
        let mut methods = on(filter, handler);
        // The first route of a path also handles the methods that none of its routes supports.
        if routes().position(|r| r.path == route.path) == Some(at) {
            methods = methods.fallback(move |app, request| other_method(route.path, app, request));
        }
        router = router.route(&route.full_path(), methods);
    }
    for (path, _) in scim::PATHS {
        let handler =
            move |app, client, params, request| respond_scim(path, app, client, params, request);
        router = router.route(&format!("{BASE}{path}"), any(handler));
    }
    Ok(router.with_state(app))
}

/// Serves all other paths. `hsts` is the web UI's HSTS max-age.
pub fn fallback(app: Arc<App>, hsts: Option<Duration>) -> Router {
    let no_route = move |app, client, request| no_route(hsts, app, client, request);
    Router::new().fallback(no_route).with_state(app)
}

#[derive(Clone, Copy)]
struct Endpoint {
    /// The route's index in the metrics.
    at: usize,
    route: &'static Route,
    handler: &'static Handler,
}

/// Handles a request that matches a route.
async fn respond(
    Endpoint { at, route, handler }: Endpoint,
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    params: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
) -> Response {
    let started = Instant::now();
    let request_id = request_id(&app, request.headers());
    let is_head = request.method() == Method::HEAD;
    let response = match params {
        Ok(params) => {
            let (head, body) = request.into_parts();
            let (app, client, request_id) = (&app, &*client, request_id.as_str());
            let params = PathParams::from(&params);
            let request = RoutedRequest { app, route, handler, params, client, request_id, head };
            match route.login_page.is_some() {
                true => Box::pin(request.handle_login_page(body)).await,
                false => request.handle(body).await,
            }
        }
        Err(_) => Err(route_not_found(request.uri().path())),
    };
    let mut response = with_common_headers(response, request_id);
    if is_head {
        response = without_body(response);
    }
    app.metrics.route(at, response.status().as_u16(), started.elapsed().as_micros() as u64);
    response
}

async fn respond_scim(
    path: &'static str,
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    params: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
) -> Response {
    let (started, request_id) = (Instant::now(), request_id(&app, request.headers()));
    let params = params.map(|params| PathParams::from(&params)).unwrap_or_default();
    let response = scim::respond(&app, &client, &request_id, (path, params), request).await;
    record_metrics(&app, NonApiRoute::None, started, with_common_headers(Ok(response), request_id))
}

/// Builds the response to HEAD: that of GET, without the body.
fn without_body(mut response: Response) -> Response {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
    response.map(|_| Body::empty())
}

/// Lists the methods of a path for the `Allow` header.
fn allowed_methods(path: &str) -> String {
    let routes = routes().filter(|r| r.path == path);
    let mut methods: Vec<_> = routes.map(|r| r.method.as_str()).collect();
    if methods.contains(&Method::GET.as_str()) {
        methods.push(Method::HEAD.as_str());
    }
    methods.push(Method::OPTIONS.as_str());
    methods.join(", ")
}

/// Builds the 204 response to OPTIONS.
fn options(allow: &str) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    if let Ok(allow) = HeaderValue::try_from(allow) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}

/// Handles a path with a method that none of its routes supports.
async fn other_method(
    path: &'static str,
    State(app): State<Arc<App>>,
    request: Request,
) -> Response {
    let started = Instant::now();
    let allow = allowed_methods(path);
    let result = match *request.method() {
        Method::OPTIONS => Ok(options(&allow)),
        _ => Err(Problem::method_not_allowed(request.uri().path(), allow)),
    };
    let response = with_common_headers(result, request_id(&app, request.headers()));
    record_metrics(&app, NonApiRoute::None, started, response)
}

/// Handles a path without a route: 404, or the web UI.
async fn no_route(
    hsts: Option<Duration>,
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Response {
    let started = Instant::now();
    let path = request.uri().path();
    // A reverse proxy may forward requests for port 80 here.
    if path.starts_with(challenge::PATH) {
        let (head, _) = request.into_parts();
        let response = challenge::challenge_response(&app, &client, &head.method, &head.uri).await;
        return record_metrics(&app, NonApiRoute::None, started, response);
    }
    if let Some(name) = path.strip_prefix(install::PATH) {
        let request_id = request_id(&app, request.headers());
        let result = install::serve(&app.site.install, request.method(), name).await;
        return record_metrics(
            &app,
            NonApiRoute::None,
            started,
            with_common_headers(result, request_id),
        );
    }
    let (other, response) = match path.strip_prefix(BASE) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            let request_id = request_id(&app, request.headers());
            (NonApiRoute::None, with_common_headers(Err(route_not_found(path)), request_id))
        }
        _ => (NonApiRoute::Ui, ui::serve(request.method(), request.headers(), path, hsts)),
    };
    record_metrics(&app, other, started, response)
}

fn record_metrics(app: &App, other: NonApiRoute, started: Instant, response: Response) -> Response {
    app.metrics.other(other, response.status().as_u16(), started.elapsed().as_micros() as u64);
    response
}

/// Adds the headers that every API response has.
fn with_common_headers(result: Result<Response, Problem>, request_id: String) -> Response {
    let mut response = result.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if let Ok(id) = HeaderValue::try_from(request_id) {
        headers.insert(REQUEST_ID, id);
    }
    response
}

fn request_id(app: &App, headers: &HeaderMap) -> String {
    let given = headers.get(REQUEST_ID).and_then(|v| v.to_str().ok()).filter(|id| {
        (1..=REQUEST_ID_MAX).contains(&id.len())
            && id.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
    });
    given.map_or_else(|| app.request_ids.next(), str::to_owned)
}

fn route_not_found(path: &str) -> Problem {
    Problem::not_found("route_not_found", format!("{UNKNOWN_PATH}{path}")).with_cause(Unknown::Path)
}
