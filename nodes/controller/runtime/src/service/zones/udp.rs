//! A UDP socket that responds from the address that was queried (RFC 2181 §4.1). With a wildcard, the kernel would choose the
//! host's primary address, and the resolver would drop the response.

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Maximum size of the datagrams that the kernel coalesces.
pub(super) const RECEIVE_BYTES: usize = 64 << 10;

pub(super) struct Socket {
    socket: UdpSocket,
    state: UdpSocketState,
}

/// The two ends of a query.
#[derive(Clone, Copy)]
pub(super) struct Ends {
    client: SocketAddr,
    local: Option<IpAddr>,
}

impl Socket {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind(address).await?;
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { socket, state })
    }

    /// Returns one or more datagrams of one client.
    pub async fn receive<'b>(
        &self,
        buffer: &'b mut [u8],
    ) -> io::Result<(Ends, std::slice::Chunks<'b, u8>)> {
        let mut metas = [RecvMeta::default()];
        let receive =
            || self.state.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut metas);
        self.socket.async_io(Interest::READABLE, receive).await?;
        let [meta] = metas;
        let datagrams = buffer.get(..meta.len).unwrap_or_default().chunks(meta.stride.max(1));
        Ok((Ends { client: meta.addr, local: meta.dst_ip }, datagrams))
    }

    /// A response that cannot be sent at once is dropped, and the resolver repeats its query.
    pub fn respond(&self, ends: Ends, contents: &[u8]) {
        let transmit = Transmit {
            destination: ends.client,
            ecn: None,
            contents,
            segment_size: None,
            src_ip: ends.local,
        };
        let _ = self.state.try_send((&self.socket).into(), &transmit);
    }
}
