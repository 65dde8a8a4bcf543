//! Keeps a second `cvland` away from the routing rules and nftables tables of the first.
//!
//! Both are named after the UDP port. A daemon removes them when it starts or stops, and traffic for an exit node would
//! then leave unencrypted.

use cvlan_system::routing::has_tunnel_routes;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Fails if another `cvland` runs a tunnel on this port. Any program can bind the port, but cannot add the routes.
pub fn check_no_other_daemon(port: u16) -> anyhow::Result<()> {
    let is_bound = || {
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
            .is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
    };
    anyhow::ensure!(
        !(has_tunnel_routes(port) && is_bound()),
        "UDP port {port} is in use by another cvland; stop it, or give this one its own --listen-port and --ifname"
    );
    Ok(())
}

/// Returns once no other `cvland` runs a tunnel on this port.
pub async fn wait_for_other_daemon(port: u16) {
    let Err(error) = check_no_other_daemon(port) else { return };
    tracing::error!("{error}; waiting");
    while check_no_other_daemon(port).is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
