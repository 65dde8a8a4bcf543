//! The host's upstream resolvers.

use crate::packet::PORT;
use parking_lot::Mutex;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The host's resolver configuration (resolv.conf(5)).
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The file is re-read before a query if the cached copy is older than this.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum number of resolvers tried per query, as in the system's resolver.
const RESOLVERS_MAX: usize = 3;

/// The source of the upstream resolvers.
#[derive(Clone, Debug)]
pub enum Source {
    /// A file in resolv.conf(5) format.
    File(PathBuf),
    /// A single fixed address.
    At(SocketAddr),
    /// Fixed addresses, in order of preference.
    List(Vec<SocketAddr>),
}

/// The resolvers for names that no other server is responsible for. Clones share them.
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

    pub(crate) fn list(&self) -> Vec<SocketAddr> {
        let file = match &self.source {
            Source::At(resolver) => return vec![*resolver],
            Source::List(list) => return list.iter().copied().take(RESOLVERS_MAX).collect(),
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
