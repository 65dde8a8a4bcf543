//! Notifications of changes to this machine's network.

use crate::interfaces::Interfaces;
use std::time::Duration;
use tokio::time::sleep;

pub use crate::platform::Watch;

/// Signals that this machine's network may have changed. The caller must reread the state.
pub trait NetworkWatch: Sized {
    /// Watches interfaces and their addresses.
    fn new() -> Self;

    /// Also watches routes and rules.
    fn with_routes() -> Self;

    /// Returns after a change has settled, or after the poll interval. Cancel-safe.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
}

/// How long a container may be without a network, for example while it is moved to another.
const NETWORK_LOSS_TIMEOUT: Duration = Duration::from_secs(5);

/// The exit reason after [`container_network_gone`].
pub const NETWORK_GONE: &str = "this container shares the network of another container that was restarted, and must restart \
     to attach to the new network";

/// Returns when this process is PID 1 of a container that has permanently lost its network. That
/// happens if it shares the network of another container that was restarted. Only a restart
/// attaches it to the new network.
pub async fn container_network_gone() {
    if std::process::id() != 1 {
        return std::future::pending().await;
    }
    // If the interfaces cannot be read, assume that the network exists.
    let has_interface = || Interfaces::read().map_or(true, |interfaces| interfaces.mac != [0; 6]);
    let (mut watch, mut had_interface) = (Watch::new(), has_interface());
    loop {
        watch.changed().await;
        if has_interface() {
            had_interface = true;
        } else if had_interface {
            sleep(NETWORK_LOSS_TIMEOUT).await;
            if !has_interface() {
                return;
            }
        }
    }
}
