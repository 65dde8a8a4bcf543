//! Takes over the socket of an upgraded HTTP connection.

use bytes::BytesMut;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rustix::net::sockopt::set_tcp_user_timeout;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// Returns the TLS stream and the bytes after the request. The stream fails if the client does not
/// acknowledge data within `user_timeout` (`TCP_USER_TIMEOUT`).
pub async fn take_stream(
    upgrading: OnUpgrade,
    user_timeout: Duration,
) -> io::Result<(TlsStream<TcpStream>, BytesMut)> {
    let upgraded = upgrading.await.map_err(io::Error::other)?;
    let parts = upgraded.downcast::<TokioIo<TlsStream<TcpStream>>>();
    let parts = parts.map_err(|_| io::Error::other("the upgrade needs HTTP/1.1 over TLS"))?;

    let stream = parts.io.into_inner();
    set_tcp_user_timeout(stream.get_ref().0, user_timeout.as_millis() as u32)?;
    Ok((stream, BytesMut::from(parts.read_buf)))
}
