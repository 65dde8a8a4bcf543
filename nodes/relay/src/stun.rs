//! A stateless STUN server that reports to machines their public address. It uses the same port
//! number as the agent listener, over UDP.

use cvlan_base::net::stun::{encode_response, parse_request};
use nix::cmsg_space;
use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;

/// Maximum request size.
const REQUEST_MAX: usize = 512;

/// Serves until this member stops. If the port is in use, machines behind NAT fall back to the
/// relay.
pub async fn serve(at: SocketAddr, mut draining: watch::Receiver<bool>) {
    let server = match Server::bind(at).await {
        Ok(server) => server,
        Err(error) => {
            let port = at.port();
            tracing::warn!(
                "cannot listen on UDP port {port}: {error}; machines behind NAT cannot find \
                 direct paths through this controller's STUN server. Make the port available, and \
                 restart the controller"
            );
            return;
        }
    };

    loop {
        tokio::select! {
            // An error only reports that an earlier response was not delivered.
            _ = server.serve_one() => {}
            _ = draining.wait_for(|is_draining| *is_draining) => return,
        }
    }
}

/// A socket that responds from the request's destination address, because firewalls drop responses
/// from any other.
struct Server(UdpSocket);

/// The request's destination address, as packet info for receiving and sending (ip(7), ipv6(7)).
enum PacketInfo {
    Ipv4(in_pktinfo),
    Ipv6(in6_pktinfo),
}

impl Server {
    async fn bind(at: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind(at).await?;
        if at.is_ipv4() {
            setsockopt(&socket, Ipv4PacketInfo, &true)?;
        } else {
            setsockopt(&socket, Ipv6RecvPacketInfo, &true)?;
        }
        Ok(Self(socket))
    }

    async fn serve_one(&self) -> io::Result<()> {
        let mut request = [0; REQUEST_MAX];
        let receive = || self.receive(&mut request);
        let (length, from, packet_info) = self.0.async_io(Interest::READABLE, receive).await?;
        let transaction = request.get(..length).and_then(parse_request);
        let at = from.as_sockaddr_in().map(|at| SocketAddr::V4((*at).into()));
        let at = at.or_else(|| Some(SocketAddr::V6((*from.as_sockaddr_in6()?).into())));
        if let Some((transaction, at)) = transaction.zip(at) {
            // If the socket buffer is full, the response is dropped and the machine retries.
            let response = encode_response(transaction, at);
            self.send(&response, &from, packet_info.as_ref())?;
        }
        Ok(())
    }

    fn receive(
        &self,
        request: &mut [u8],
    ) -> io::Result<(usize, SockaddrStorage, Option<PacketInfo>)> {
        let (mut slices, mut space) = ([IoSliceMut::new(request)], cmsg_space!(in6_pktinfo));
        let (fd, flags) = (self.0.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
        let found = recvmsg::<SockaddrStorage>(fd, &mut slices, Some(&mut space), flags)?;
        let packet_info = found.cmsgs()?.find_map(|cmsg| match cmsg {
            // Clear the interface index, so that the kernel routes the response.
            ControlMessageOwned::Ipv4PacketInfo(info) => {
                Some(PacketInfo::Ipv4(in_pktinfo { ipi_ifindex: 0, ..info }))
            }
            ControlMessageOwned::Ipv6PacketInfo(info) => {
                Some(PacketInfo::Ipv6(in6_pktinfo { ipi6_ifindex: 0, ..info }))
            }
            _ => None,
        });
        let from = found.address.ok_or(io::ErrorKind::InvalidData)?;
        Ok((found.bytes, from, packet_info))
    }

    fn send(
        &self,
        response: &[u8],
        to: &SockaddrStorage,
        packet_info: Option<&PacketInfo>,
    ) -> io::Result<()> {
        let packet_info = packet_info.map(|packet_info| match packet_info {
            PacketInfo::Ipv4(info) => ControlMessage::Ipv4PacketInfo(info),
            PacketInfo::Ipv6(info) => ControlMessage::Ipv6PacketInfo(info),
        });
        let (fd, flags) = (self.0.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
        sendmsg(fd, &[IoSlice::new(response)], packet_info.as_slice(), flags, Some(to))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::net::stun::{parse_response, request};
    use cvlan_testkit::TEST_TIMEOUT;

    #[tokio::test]
    async fn response_is_sent_from_the_requests_destination_address() {
        for any in ["0.0.0.0:0", "[::]:0"] {
            let server = Server::bind(any.parse().unwrap()).await.unwrap();
            let port = server.0.local_addr().unwrap().port();
            for called_address in ["127.0.0.1", "127.0.0.2", "::1"] {
                if called_address.contains(':') && any.starts_with('0') {
                    continue;
                }
                let from = if called_address.contains(':') { "[::1]:0" } else { "127.0.0.1:0" };
                let machine = std::net::UdpSocket::bind(from).unwrap();
                machine.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
                machine.connect((called_address, port)).unwrap();
                machine.send(&request([7; 12])).unwrap();
                server.serve_one().await.unwrap();
                let mut read = [0; REQUEST_MAX];
                let length = machine.recv(&mut read).unwrap();
                let seen = machine.local_addr().unwrap();
                assert_eq!(
                    parse_response(&read[..length]),
                    Some(([7; 12], seen)),
                    "{called_address}"
                );
            }
        }
    }
}
