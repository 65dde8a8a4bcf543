//! Answers the proxy's connections to the CVLAN's DNS address (RFC 7766).

use super::connection::Connection;
use cvlan_dns::Server;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

const PORT: u16 = 53;
/// The size of the buffer in each direction.
const BUFFER_BYTES: usize = 4_096;
/// The server closes a connection that sends no complete query for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

impl Connection for DuplexStream {
    /// Dropping the stream ends the server's task.
    fn reset(&self) {}
}

/// Returns `None` unless `to` is the DNS address. In an older CVLAN, a node may have that address.
pub(super) fn connect(server: &Server, to: SocketAddr) -> Option<DuplexStream> {
    let map = server.network_map().read();
    let is_server = to.port() == PORT
        && map.dns_addresses().contains(&to.ip())
        && map.resolve_address(to.ip()).is_none();
    is_server.then(|| {
        let (client, stream) = duplex(BUFFER_BYTES);
        tokio::spawn(serve(server.clone(), stream));
        client
    })
}

/// Answers one query at a time, until the client closes the stream or sends something else.
async fn serve(server: Server, mut stream: DuplexStream) -> io::Result<()> {
    loop {
        let query = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await??;
        let response = server.answer(IpAddr::V4(Ipv4Addr::LOCALHOST), &query).await;
        let response = response.ok_or(io::ErrorKind::InvalidData)?;
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes()[..], &response].concat()).await?;
    }
}

async fn read_message(stream: &mut DuplexStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::userspace::resolver::tests::{join, server};
    use cvlan_proto::v1;

    #[tokio::test]
    async fn dns_address_answers_unless_a_node_has_it() {
        let server = server();
        join(&server);
        let open = |to: &str| connect(&server, to.parse().unwrap());
        assert!(open("10.0.0.254:80").is_none() && open("10.0.0.3:53").is_none());
        let mut stream = open("10.0.0.254:53").unwrap();
        // Two pipelined queries for the IPv4 address of `db`, and a message that is too short.
        let query = b"\0\x14\0\x07\x01\0\0\x01\0\0\0\0\0\0\x02db\0\0\x01\0\x01";
        stream.write_all(&[&query[..], query, b"\0\x01x"].concat()).await.unwrap();
        for _ in 0..2 {
            assert!(read_message(&mut stream).await.unwrap().ends_with(&[10, 0, 0, 3]));
        }
        assert!(read_message(&mut stream).await.is_err());
        let holder = v1::Peer { ipv4: "10.0.0.254".into(), ..v1::Peer::default() };
        server.network_map().apply_delta(None, &[holder], &[]);
        assert!(open("10.0.0.254:53").is_none());
    }
}
