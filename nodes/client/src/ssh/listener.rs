//! Serves a daemon's socket for acceptors. A request may wait for a peer or a controller, and must not delay the others.

use cvlan_link::local::{self, Reply, Request};
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Maximum number of acceptors that are served at once. One source can have 128 for each of its addresses.
const CONNECTIONS_MAX: usize = 512;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_INTERVAL: Duration = Duration::from_millis(100);

pub async fn serve_acceptors<F: Future<Output = Reply> + Send + 'static>(
    listener: UnixListener,
    respond: impl Fn(Request) -> F + Clone + Send + 'static,
) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) if local::is_authorized(&stream) => {
                connections.spawn(local::serve(stream, IDLE_TIMEOUT, respond.clone()));
            }
            Ok(_) | Err(_) => sleep(ACCEPT_INTERVAL).await,
        }
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
    }
}
