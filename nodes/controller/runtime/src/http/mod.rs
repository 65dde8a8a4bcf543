//! The HTTP listeners. They authenticate callers, bound the input and speak HTTP; the operations
//! themselves are in `service`. `cvlan-admin` has the routes of `admin` and `metrics`.
//!
//! ```text
//!  8443  admin    TLS, HTTP/1.1 + 2     users and scripts: the API, live events, the web UI
//!  8444  agent    TLS, HTTP/1.1         machines: discover, register, renew, sync (client certificate)
//!  8445  peer     TLS                   other controllers: Raft, joins, requests that need the cluster's keys
//!  9443  metrics  plain, loopback       Prometheus, probes
//!  80    challenge  plain             ACME HTTP-01, if the web UI's certificate comes from ACME
//!           server: one loop for all but the third: limits, handshake and header timeouts, draining
//! ```

pub mod agent;
pub mod apps;
pub mod body;
pub mod challenge;
pub mod forward;
pub mod headers;
pub mod install;
pub mod peer;
pub mod proxied;
pub mod relay;
pub mod server;
pub mod streamed;

/// Returns once the controller stops.
pub async fn drained(draining: &mut tokio::sync::watch::Receiver<bool>) {
    // An error means that the sender is gone: the controller has stopped.
    let _ = draining.wait_for(|d| *d).await;
}
