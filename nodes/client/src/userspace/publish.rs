//! Published ports: forwards connections from the CVLAN to local services.

use super::connection::{DIAL_TIMEOUT, join};
use super::socket_table::InboundConnection;
use super::stack::Stack;
use super::stream;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// A port on this machine's CVLAN address, and the service that it forwards to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    pub(super) port: u16,
    host: String,
    service_port: u16,
}

impl FromStr for Publish {
    type Err = String;

    /// `8080`, `8080:3000` or `8080:HOST:3000`.
    fn from_str(text: &str) -> Result<Self, String> {
        let port = |text: &str| text.parse().ok().filter(|port| *port > 0);
        let (own, service) = text.split_once(':').unwrap_or((text, text));
        let (host, service) = service.rsplit_once(':').unwrap_or(("127.0.0.1", service));
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        match (port(own), port(service)) {
            (Some(port), Some(service_port)) if !host.is_empty() => {
                Ok(Self { port, host: bare.unwrap_or(host).to_owned(), service_port })
            }
            _ => Err("expected PORT, PORT:SERVICE_PORT or PORT:HOST:SERVICE_PORT, as in \
                 8080:127.0.0.1:3000"
                .to_owned()),
        }
    }
}

impl fmt::Display for Publish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { port, host, service_port } = self;
        write!(f, "port {port} to the service at {host}, port {service_port}")
    }
}

impl Publish {
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let connect = TcpStream::connect((self.host.as_str(), self.service_port));
        let connection = timeout(DIAL_TIMEOUT, connect).await.map_err(io::Error::from)??;
        connection.set_nodelay(true)?;
        Ok(connection)
    }
}

/// Forwards connections from peers to local services.
pub struct Publisher {
    stack: Arc<Stack>,
    published: Vec<Publish>,
    arrivals: mpsc::Receiver<InboundConnection>,
}

impl Stack {
    /// Creates a stack that accepts connections on these ports. If a port is listed twice, the
    /// first service wins.
    pub fn with_published_ports(published: Vec<Publish>) -> (Arc<Self>, Publisher) {
        let ports: BTreeSet<u16> = published.iter().map(|own| own.port).collect();
        let (stack, arrivals) = Self::new(ports);
        (stack.clone(), Publisher { stack, published, arrivals })
    }
}

impl Publisher {
    /// Forwards connections forever.
    pub async fn run(mut self) -> Infallible {
        while let Some(InboundConnection { port, from, socket }) = self.arrivals.recv().await {
            let connection = stream::TcpStream::new(&self.stack, socket);
            let Some(publish) = self.published.iter().find(|own| own.port == port).cloned() else {
                continue;
            };
            tokio::spawn(async move {
                match publish.connect().await {
                    Ok(mut service) if connection.accept().await.is_ok() => {
                        let joined = join(&mut service, Box::new(connection)).await;
                        tracing::debug!(%from, port, "connection closed: {joined:?}");
                    }
                    Ok(_) => tracing::debug!(%from, port, "the peer aborted the handshake"),
                    // The peer sees its connection refused.
                    Err(error) => {
                        connection.reset();
                        tracing::warn!(%from, "cannot connect {publish}: {error}; \
                             the peer's connection is refused, so check that the service is listening");
                    }
                }
            });
        }
        // Not reached in practice: the stack holds the sending end.
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_option_is_parsed() {
        for (text, expected) in [
            ("8080", Some((8080, "127.0.0.1", 8080))),
            ("80:3000", Some((80, "127.0.0.1", 3000))),
            ("80:10.0.0.9:3000", Some((80, "10.0.0.9", 3000))),
            ("80:web:3000", Some((80, "web", 3000))),
            ("80:[::1]:3000", Some((80, "::1", 3000))),
            ("", None),
            ("0", None),
            ("web", None),
            ("80:", None),
            ("80::3000", None),
            ("80:web", None),
            ("70000:80", None),
        ] {
            let found = text.parse::<Publish>().ok();
            let found = found.as_ref().map(|p| (p.port, p.host.as_str(), p.service_port));
            assert_eq!(found, expected, "{text:?}");
        }
    }
}
