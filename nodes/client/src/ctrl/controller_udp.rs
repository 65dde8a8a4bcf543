//! Sends STUN requests to controllers. A controller also serves STUN on its port over UDP, unless a
//! firewall drops it.

use cvlan_core::stun::{Transaction, answer_read, request};
use cvlan_link::controller::{ControllerClient, ControllerUrl};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// Timeout for a STUN response.
const ANSWER_MAX: Duration = Duration::from_millis(600);
/// Number of attempts per controller, since UDP is lossy.
pub(crate) const TRIES: usize = 3;

/// Returns true if the controller responds at one of its addresses.
pub(super) async fn answers(controller: &ControllerClient, url: &ControllerUrl) -> bool {
    let Ok(socket) = socket().await else { return false };
    let addresses = controller.addresses(url).await;
    for _ in 0..TRIES {
        for address in addresses.iter().take(2) {
            if ask(&socket, *address).await.is_some() {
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
pub(crate) async fn ask(socket: &UdpSocket, controller: SocketAddr) -> Option<SocketAddr> {
    let mut transaction = Transaction::default();
    getrandom::fill(&mut transaction).ok()?;
    let is_ipv6 = socket.local_addr().ok()?.is_ipv6();
    let to = match controller.ip() {
        IpAddr::V4(ip) if is_ipv6 => SocketAddr::new(ip.to_ipv6_mapped().into(), controller.port()),
        _ => controller,
    };
    socket.send_to(&request(transaction), to).await.ok()?;
    let answer = async {
        let mut packet = [0; 256];
        loop {
            let (length, _) = socket.recv_from(&mut packet).await.ok()?;
            match answer_read(packet.get(..length)?) {
                Some((answered, seen)) if answered == transaction => return Some(seen),
                _ => {}
            }
        }
    };
    timeout(ANSWER_MAX, answer).await.ok().flatten()
}
