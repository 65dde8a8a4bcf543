//! Sends STUN requests to controllers. A controller also serves STUN on its port over UDP, unless a
//! firewall drops it.

use cvlan_base::net::stun::{TransactionId, parse_response, request};
use cvlan_link::controller::{ControllerClient, ControllerUrl};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// Timeout for a STUN response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(600);
/// Number of attempts per controller, since UDP is lossy.
pub(crate) const ATTEMPTS: usize = 3;

/// Returns true if the controller responds at one of its addresses.
pub(crate) async fn is_reachable(controller: &ControllerClient, url: &ControllerUrl) -> bool {
    let Ok(socket) = socket().await else { return false };
    let addresses = controller.addresses(url).await;
    for _ in 0..ATTEMPTS {
        for address in addresses.iter().take(2) {
            if binding_request(&socket, *address).await.is_some() {
                return true;
            }
        }
    }
    false
}

/// Binds a socket that can reach all controllers.
pub(crate) async fn socket() -> std::io::Result<UdpSocket> {
    match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await {
        Ok(socket) => Ok(socket),
        // A machine without IPv6.
        Err(_) => UdpSocket::bind("0.0.0.0:0").await,
    }
}

/// Sends a binding request, and returns this socket's reflexive address.
pub(crate) async fn binding_request(
    socket: &UdpSocket,
    controller: SocketAddr,
) -> Option<SocketAddr> {
    let mut transaction = TransactionId::default();
    getrandom::fill(&mut transaction).ok()?;
    let is_ipv6 = socket.local_addr().ok()?.is_ipv6();
    let to = match controller.ip() {
        IpAddr::V4(ip) if is_ipv6 => SocketAddr::new(ip.to_ipv6_mapped().into(), controller.port()),
        _ => controller,
    };
    socket.send_to(&request(transaction), to).await.ok()?;
    let response = async {
        let mut packet = [0; 256];
        loop {
            let (length, _) = socket.recv_from(&mut packet).await.ok()?;
            match parse_response(packet.get(..length)?) {
                Some((response_id, reflexive)) if response_id == transaction => {
                    return Some(reflexive);
                }
                _ => {}
            }
        }
    };
    timeout(RESPONSE_TIMEOUT, response).await.ok().flatten()
}
