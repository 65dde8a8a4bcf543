//! Forwards queries to upstream resolvers: those of this host, or the one given with `--dns`.

use super::tcp::framed;
use domain::base::Message;
use parking_lot::Mutex;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The host's resolver configuration (resolv.conf(5)).
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The file is re-read before a query if the cached copy is older than this.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum number of resolvers tried per query, as in the system's resolver.
const RESOLVERS_MAX: usize = 3;
/// Timeout before the next resolver is tried.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const PORT: u16 = 53;
/// Maximum size of a UDP answer.
const ANSWER_MAX: usize = 65_535;

/// The source of the upstream resolvers.
#[derive(Clone, Debug)]
pub enum Source {
    /// A file in resolv.conf(5) format.
    File(PathBuf),
    /// A single fixed address.
    At(SocketAddr),
}

/// The resolvers of a vrouter. Clones share them.
#[derive(Clone, Debug)]
pub struct Resolvers {
    source: Source,
    cache: Arc<Mutex<Option<CachedResolvers>>>,
}

/// The cached contents of the file.
#[derive(Clone, Debug)]
struct CachedResolvers {
    at: Instant,
    resolvers: Vec<SocketAddr>,
}

impl Default for Resolvers {
    fn default() -> Self {
        Self::new(Source::File(RESOLV_CONF.into()))
    }
}

impl Resolvers {
    pub fn new(source: Source) -> Self {
        Self { source, cache: Arc::default() }
    }

    /// Returns the first answer from a resolver. If `tcp_fallback` is set, a truncated answer is
    /// retried over TCP.
    pub async fn resolve(&self, query: &[u8], tcp_fallback: bool) -> Option<Vec<u8>> {
        for resolver in self.list() {
            match timeout(QUERY_TIMEOUT, resolve(resolver, query, tcp_fallback)).await {
                Ok(Ok(answer)) => return Some(answer),
                Ok(Err(error)) => tracing::debug!(%resolver, "upstream DNS query failed: {error}"),
                Err(_) => {
                    tracing::debug!(%resolver, "upstream DNS query timed out after {QUERY_TIMEOUT:?}")
                }
            }
        }
        None
    }

    fn list(&self) -> Vec<SocketAddr> {
        let file = match &self.source {
            Source::At(resolver) => return vec![*resolver],
            Source::File(file) => file,
        };
        let mut cache = self.cache.lock();
        if let Some(cache) = cache.as_ref().filter(|cache| cache.at.elapsed() < CACHE_LIFETIME) {
            return cache.resolvers.clone();
        }
        let resolvers = parse_resolv_conf(&std::fs::read_to_string(file).unwrap_or_default());
        *cache = Some(CachedResolvers { at: Instant::now(), resolvers: resolvers.clone() });
        resolvers
    }
}

/// Parses the resolvers in a resolv.conf(5). If it lists none, localhost is used.
fn parse_resolv_conf(text: &str) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        let is_resolver = words.next() == Some("nameserver");
        words.next().filter(|_| is_resolver)?.parse::<IpAddr>().ok()
    };
    let found: Vec<IpAddr> = text.lines().filter_map(address).take(RESOLVERS_MAX).collect();
    let found = if found.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { found };
    found.into_iter().map(|ip| SocketAddr::new(ip, PORT)).collect()
}

async fn resolve(resolver: SocketAddr, query: &[u8], tcp_fallback: bool) -> io::Result<Vec<u8>> {
    let answer = query_udp(resolver, query).await?;
    let is_truncated = Message::from_slice(&answer).is_ok_and(|answer| answer.header().tc());
    if tcp_fallback && is_truncated { query_tcp(resolver, query).await } else { Ok(answer) }
}

/// Each query uses its own socket with a random port, connected to this resolver.
async fn query_udp(resolver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = match resolver {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(resolver).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; ANSWER_MAX];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let answer = buffer.get(..length).unwrap_or_default();
        if is_answer(answer, query) {
            return Ok(answer.to_vec());
        }
    }
}

async fn query_tcp(resolver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(resolver).await?;
    stream.write_all(&framed(query).unwrap_or_default()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    if is_answer(&answer, query) {
        return Ok(answer);
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "the answer does not match the query"))
}

fn is_answer(answer: &[u8], query: &[u8]) -> bool {
    let (answer, query) = (Message::from_slice(answer), Message::from_slice(query));
    matches!((answer, query), (Ok(answer), Ok(query)) if answer.is_answer(query))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolvers_follow_changes_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("resolv.conf");
        let resolvers = Resolvers::new(Source::File(file.clone()));
        let check = |text: &str, wanted: &[&str]| {
            std::fs::write(&file, text).unwrap();
            // Simulate an expired cache.
            resolvers.cache.lock().take();
            let found: Vec<String> = resolvers.list().iter().map(SocketAddr::to_string).collect();
            assert_eq!(found, wanted, "{text}");
        };
        check("", &["127.0.0.1:53"]);
        check(
            "# nameserver 10.0.0.9\nsearch a.example\nnameserver 192.0.2.1\nnameserver\t2001:db8::1\n",
            &["192.0.2.1:53", "[2001:db8::1]:53"],
        );
        check("nameserver nowhere\nnameserver 192.0.2.2", &["192.0.2.2:53"]);
        check(&"nameserver 192.0.2.3\n".repeat(9), &["192.0.2.3:53"; 3]);
    }
}
