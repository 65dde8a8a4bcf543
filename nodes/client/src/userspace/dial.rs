//! Opens connections for the proxy: through the tunnel for the CVLAN, through the kernel for
//! everything else.

use super::connection::{Connection, DIAL_TIMEOUT};
use super::publish::Publish;
use super::resolver::{Libc, Resolver};
use super::stack::Stack;
use super::{dns_stream, stream};
use cvlan_dns::Server;
use cvlan_system::routing::RouteTarget;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

/// Resolves names and routes connections.
pub struct Dialer {
    pub(super) stack: Arc<Stack>,
    resolver: Resolver,
    published: Vec<Publish>,
}

/// A client of the proxy. It counts against the limit while any clone exists.
#[derive(Clone)]
pub(super) struct Client {
    pub dialer: Arc<Dialer>,
    pub _permit: Arc<OwnedSemaphorePermit>,
}

impl Dialer {
    /// `published` are this machine's services, which it can also reach at its own CVLAN address.
    pub fn new(stack: Arc<Stack>, dns: Server, published: Vec<Publish>) -> Self {
        Self { resolver: Resolver::new(dns, stack.clone()), stack, published }
    }

    /// Connects to the first address of `host` that responds. On failure, returns the last error.
    pub(super) async fn dial(&self, host: &str, port: u16) -> io::Result<Box<dyn Connection>> {
        let started = Instant::now();
        let timed_out = || {
            io::Error::new(ErrorKind::TimedOut, format!("connection to {host}:{port} timed out"))
        };
        let found =
            timeout(DIAL_TIMEOUT, self.addresses(host)).await.map_err(|_| timed_out())??;
        let mut last_error = io::Error::new(ErrorKind::HostUnreachable, "the name has no address");
        for (n, address) in found.iter().enumerate() {
            // Split the remaining time, so that an unresponsive address leaves some for the others.
            let left = (found.len() - n) as u32;
            let share = DIAL_TIMEOUT.saturating_sub(started.elapsed()) / left;
            let connected = timeout(share, self.connect(SocketAddr::new(*address, port))).await;
            match connected.unwrap_or_else(|_| Err(timed_out())) {
                Ok(connection) => return Ok(connection),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn addresses(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![address.to_canonical()]);
        }
        self.resolver.resolve(host, &Libc).await.map_err(|error| {
            io::Error::new(ErrorKind::HostUnreachable, format!("cannot resolve {host}: {error}"))
        })
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<Box<dyn Connection>> {
        let is_local = to.ip().is_loopback() || to.ip().is_unspecified();
        let target = match is_local {
            true => RouteTarget::Outside,
            false => self.stack.target(to.ip()).await?,
        };
        if target == RouteTarget::Tunnel
            && self.stack.lock_file().is_none()
            && let Some(stream) = dns_stream::connect(&self.resolver.server, to)
        {
            return Ok(Box::new(stream));
        }
        match target {
            RouteTarget::Tunnel if self.stack.has_address(to.ip()) => {
                let published = self.published.iter().find(|own| own.port == to.port());
                let published = published.ok_or(ErrorKind::ConnectionRefused)?;
                Ok(Box::new(published.connect().await?))
            }
            RouteTarget::Tunnel => Ok(Box::new(stream::TcpStream::connect(&self.stack, to).await?)),
            RouteTarget::Outside => {
                let connection = TcpStream::connect(to).await?;
                connection.set_nodelay(true)?;
                Ok(Box::new(connection))
            }
            RouteTarget::Unreachable => Err(io::Error::new(
                ErrorKind::NetworkUnreachable,
                "the selected exit node has no route to this address: see `cvlancli exit`",
            )),
        }
    }
}
