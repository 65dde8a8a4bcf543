//! The control protocol of the stock Tailscale apps, on the agent listener and beside the web UI.
//!
//! ```text
//!  GET  [/TENANT[/CVLAN]]/key?v=N    anyone, 100/s per address: the cluster's Noise key
//!  POST /ts2021                      anyone, 10/s per address ─► 101 ─► Noise proves a machine key ─► HTTP/2:
//!         POST …/machine/register    10/s per address
//!         POST …/machine/map         50/s per address, for a node of that machine key
//!         GET  /machine/ssh/check    the same
//!         POST …/machine/set-dns, …/machine/feature/query    the same
//! ```
//! While no CVLAN accepts apps, a listener treats these paths like any other that it does not know.

mod certificates;
#[cfg(feature = "test-support")]
pub mod client;
mod connection;
mod map;
mod noise_stream;
mod register;
mod request;
mod ssh;

use crate::base::counters::NonApiRoute;
use crate::base::problem::Problem;
use crate::http::agent::json;
use crate::http::server::Client;
use crate::security::cluster_keys::keys_missing;
use crate::service::App;
use crate::service::agents::apps;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use cvlan_apps::CAPABILITY_MIN;
use cvlan_apps::noise::{NoiseError, public_key};
use cvlan_apps::response::KeyResponse;
use http::{HeaderValue, Method, Uri, header};
use std::sync::Arc;
use std::time::Instant;

const UPGRADE_PATH: &str = "/ts2021";

/// Adds the paths to a listener. They are no routes, because the login server's URL may have a path.
pub fn serve_beside(app: &Arc<App>, router: Router) -> Router {
    router.layer(from_fn_with_state(app.clone(), intercept))
}

async fn intercept(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
    next: Next,
) -> Response {
    let capability = key_request(request.uri()).filter(|_| request.method() == Method::GET);
    let is_for_apps = capability.is_some() || request.uri().path() == UPGRADE_PATH;
    if !is_for_apps || !app.log.head().state.has_apps() {
        return next.run(request).await;
    }

    let started = Instant::now();
    let (route, result) = match capability {
        Some(capability) => (NonApiRoute::AppKey, server_key(&app, &client, capability)),
        None => (NonApiRoute::AppUpgrade, connection::upgrade(&app, &client, request)),
    };

    let mut response = result.into_response();
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    app.metrics.other(route, response.status().as_u16(), started.elapsed().as_micros() as u64);
    response
}

/// Returns the capability version in a request for the key. No other path has that parameter.
fn key_request(uri: &Uri) -> Option<u16> {
    uri.path().strip_suffix("/key")?;
    uri.query()?.split('&').find_map(|pair| pair.strip_prefix("v="))?.parse().ok()
}

fn server_key(app: &App, client: &Client, capability: u16) -> Result<Response, Problem> {
    app.quotas.rate.discover.check(client.address, &app.metrics)?;
    if capability < CAPABILITY_MIN {
        return Err(Problem::invalid("app_too_old", NoiseError::Version(capability).to_string()));
    }

    let keys = apps::noise_keys(app)?;
    json(&KeyResponse { public_key: public_key(keys.first().ok_or_else(keys_missing)?) })
}
