//! The API for people and scripts: one straight line from a request to its answer, the same for every
//! route.
//!
//! ```text
//!  path ─► ROUTES (404, 405) ─► authenticate (401) ─► route or forward ─► authorise (404, 403) ─► execute (412, 413, 415, 400)
//!       ─► service ─► answer with ETag, Cvlan-Checkpoint, Cvlan-Time, X-Request-Id        any error: problem+json
//! ```
//! A write with an `Idempotency-Key` that was carried out before gets its answer again ([`replay`]).
//! What a route needs is in its line of [`routes::ROUTES`], nowhere else. Everything outside /api/v1
//! is the web page. Methods and headers are those of RFC 9110, errors those of RFC 9457.

pub mod call;
mod columns;
pub mod events;
pub mod export;
mod handler;
pub mod refusals;
pub mod replay;
pub mod reply;
mod request;
pub mod routes;
pub mod support;
pub mod ui;

use crate::base::counters::Other;
use crate::base::problem::Problem;
use crate::http::challenge;
use crate::http::headers::{BASE, REQUEST_ID};
use crate::http::install;
use crate::http::server::Client;
use crate::service::App;
use axum::body::{Body, HttpBody as _};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use axum::{Extension, Router};
use call::PathParams;
use cvlan_core::rejection::Unknown;
use cvlan_core::released_text::UNKNOWN_PATH;
use handler::Asked;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use routes::{ROUTES, Route};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Long answers that wait for their readers, in units of [`ANSWER_BYTES`].
pub const ANSWERS_MAX: usize = 1024;
/// Of them, those of one home.
pub const ANSWERS_SHARE: usize = 128;
/// A longer answer takes several places.
const ANSWER_BYTES: u64 = 512 << 10;
/// Longest request id that is taken over.
const REQUEST_ID_MAX: usize = 64;

/// The router of [`ROUTES`]; an error names a method that axum does not know. `hsts`: for how long
/// the web page tells browsers to use HTTPS alone.
pub fn router(
    app: Arc<App>,
    hsts: Option<Duration>,
) -> Result<Router, <MethodFilter as TryFrom<Method>>::Error> {
    let mut router = Router::new();
    for (at, route) in ROUTES.iter().enumerate() {
        let line =
            move |app, client, params, request| answer(at, route, app, client, params, request);
        let mut filter = MethodFilter::try_from(route.method.clone())?;
        if route.reads() {
            filter = filter.or(MethodFilter::HEAD);
        }
        let mut methods = on(filter, line);
        // The first line of a path answers the methods that none of them has.
        if ROUTES.iter().position(|r| r.path == route.path) == Some(at) {
            methods = methods.fallback(move |app, request| other_method(route.path, app, request));
        }
        router = router.route(&route.full_path(), methods);
    }
    let no_route = move |app, client, request| no_route(hsts, app, client, request);
    Ok(router.fallback(no_route).with_state(app))
}

/// A request that a line of ROUTES takes.
async fn answer(
    at: usize,
    route: &'static Route,
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    params: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
) -> Response {
    let started = Instant::now();
    let request_id = request_id(&app, request.headers());
    let heads = request.method() == Method::HEAD;
    let answer = match params {
        Ok(params) => {
            let (head, body) = request.into_parts();
            let (app, client, request_id) = (&app, &*client, request_id.as_str());
            let params = PathParams::from(&params);
            Asked { app, route, params, client, request_id, head }.handle(body).await
        }
        Err(_) => Err(unknown(request.uri().path())),
    };
    let mut response = with_common_headers(answer, request_id);
    if heads {
        response = without_body(response);
    }
    app.metrics.route(at, response.status().as_u16(), started.elapsed().as_micros() as u64);
    response
}

/// The answer to HEAD: what GET would say, without its body.
fn without_body(mut response: Response) -> Response {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
    response.map(|_| Body::empty())
}

/// The methods of a path, as `Allow` names them.
fn allowed_methods(path: &str) -> String {
    let lines = ROUTES.iter().filter(|r| r.path == path);
    let mut methods: Vec<_> = lines.map(|r| r.method.as_str()).collect();
    if methods.contains(&Method::GET.as_str()) {
        methods.push(Method::HEAD.as_str());
    }
    methods.push(Method::OPTIONS.as_str());
    methods.join(", ")
}

/// 204: what can be asked there.
fn options(allow: &str) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    if let Ok(allow) = HeaderValue::try_from(allow) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}

/// A path of ROUTES, asked with a method that none of its lines has.
async fn other_method(
    path: &'static str,
    State(app): State<Arc<App>>,
    request: Request,
) -> Response {
    let started = Instant::now();
    let allow = allowed_methods(path);
    let answer = match *request.method() {
        Method::OPTIONS => Ok(options(&allow)),
        _ => Err(Problem::method_not_allowed(request.uri().path(), allow)),
    };
    let response = with_common_headers(answer, request_id(&app, request.headers()));
    counted(&app, Other::None, started, response)
}

/// No path of ROUTES: nothing, or the web page.
async fn no_route(
    hsts: Option<Duration>,
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Response {
    let started = Instant::now();
    let path = request.uri().path();
    // A proxy may send what comes to port 80 here.
    if path.starts_with(challenge::PATH) {
        let (head, _) = request.into_parts();
        let response = challenge::answer(&app, &client, &head.method, &head.uri).await;
        return counted(&app, Other::None, started, response);
    }
    if let Some(name) = path.strip_prefix(install::PATH) {
        let request_id = request_id(&app, request.headers());
        let answer = install::serve(&app.site.install, request.method(), name).await;
        return counted(&app, Other::None, started, with_common_headers(answer, request_id));
    }
    let (other, response) = match path.strip_prefix(BASE) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            let request_id = request_id(&app, request.headers());
            (Other::None, with_common_headers(Err(unknown(path)), request_id))
        }
        _ => (Other::Ui, ui::serve(request.method(), request.headers(), path, hsts)),
    };
    counted(&app, other, started, response)
}

fn counted(app: &App, other: Other, started: Instant, response: Response) -> Response {
    app.metrics.other(other, response.status().as_u16(), started.elapsed().as_micros() as u64);
    response
}

/// What every answer of the API has.
fn with_common_headers(answer: Result<Response, Problem>, request_id: String) -> Response {
    let mut response = answer.into_response();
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

fn unknown(path: &str) -> Problem {
    Problem::not_found("route_not_found", format!("{UNKNOWN_PATH}{path}")).with_cause(Unknown::Path)
}
