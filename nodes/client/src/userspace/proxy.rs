//! The proxy for local programs: SOCKS5 and HTTP on one port.

use super::connection::join;
use super::dial::{Client, Dialer};
use super::socket_table::CONNECTIONS_MAX;
use super::{http, socks};
use anyhow::{Context, Result};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Maximum number of concurrent clients. Further clients wait for a free slot.
const CLIENTS_MAX: usize = CONNECTIONS_MAX;
/// Time allowed for a client to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Proxy {
    listener: TcpListener,
    dialer: Arc<Dialer>,
}

impl Proxy {
    pub async fn listen(address: SocketAddr, dialer: Dialer) -> Result<Self> {
        let listener = TcpListener::bind(address).await.with_context(|| {
            format!("the proxy cannot listen on {address}; choose another port with --proxy-listen")
        })?;
        if !address.ip().is_loopback() {
            tracing::warn!(
                "any client that can connect to {address} can access the CVLAN and every service \
                 that this machine can reach; restrict access with a firewall"
            );
        }
        Ok(Self { listener, dialer: Arc::new(dialer) })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves clients forever.
    pub async fn run(self) -> Infallible {
        let permits = Arc::new(Semaphore::new(CLIENTS_MAX));
        loop {
            self.dialer.stack.set_proxy_full(permits.available_permits() == 0);
            let Ok(permit) = permits.clone().acquire_owned().await else {
                return std::future::pending().await;
            };
            self.dialer.stack.set_proxy_full(false);
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let dialer = self.dialer.clone();
                    tokio::spawn(serve(stream, Client { dialer, _permit: Arc::new(permit) }));
                }
                Err(error) => {
                    // Probably out of file descriptors, which is transient.
                    tracing::warn!("the proxy cannot accept a connection: {error}; retrying");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }
}

async fn serve(mut stream: TcpStream, client: Client) {
    let _ = stream.set_nodelay(true);
    let mut first = [0];
    let peeked = timeout(REQUEST_TIMEOUT, stream.peek(&mut first)).await;
    match (peeked, first) {
        (Ok(Ok(1)), [socks::VERSION]) => {
            if let Err(error) = serve_socks(&mut stream, client).await {
                tracing::debug!("SOCKS proxy client error: {error}");
            }
        }
        (Ok(Ok(1)), _) => {
            if let Err(error) = http::serve(stream, client).await {
                tracing::debug!("HTTP proxy client error: {error}");
            }
        }
        // The client disconnected or sent nothing.
        _ => {}
    }
}

async fn serve_socks(stream: &mut TcpStream, client: Client) -> io::Result<()> {
    let request = timeout(REQUEST_TIMEOUT, socks::read_request(stream));
    let (host, port) = request.await.map_err(io::Error::from)??;
    let target = client.dialer.dial(&host, port).await;
    socks::write_connect_reply(stream, target.as_ref().err().map(io::Error::kind)).await?;
    let target =
        target.map_err(|error| io::Error::new(error.kind(), format!("{host}: {error}")))?;
    join(stream, target).await
}
