//! The HTTPS client that agents and `cvlanctl` use to reach controllers.
//!
//! The TLS configuration supplies the pinned CA (`tls.rs`); this module adds the proxy (`proxy.rs`)
//! and timeouts. DNS lookups have their own timeout. If the first name server is down, the resolver
//! tries the second after 5 s, which must not count as a controller timeout. If no name server
//! responds, the host's last known addresses are used (`address_book.rs`).

use crate::address_book::{self, AddressBook};
use crate::proxy::Proxy;
use cvlan_proto::Timestamp;
use hyper_util::client::legacy::connect::HttpInfo;
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{RequestBuilder, Response, Url};
use rustls::{CertificateError, ClientConfig};
use std::collections::HashMap;
use std::error::Error;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// DNS lookup timeout: four name servers at 5 s each, the system's usual limit.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);
/// DNS lookup timeout for a host with known addresses. A late result is still used for the next
/// connection.
const CACHED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Lifetime of cached addresses. A failed connection also invalidates them.
const DNS_CACHE_TTL: Duration = Duration::from_secs(60);
/// A connection is considered broken if sent data remains unacknowledged for this long.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle time before TCP sends a keepalive probe, and the time for its reply.
const KEEPALIVE: [Duration; 2] = [Duration::from_secs(15); 2];
/// A sync stream has a heartbeat every 30 s, so it needs no probe. Either reveals a dead controller within 40 s.
const AGENT_KEEPALIVE: [Duration; 2] = [Duration::from_secs(32), Duration::from_secs(8)];

/// Per-program client options.
#[derive(Clone, Copy, Debug)]
pub struct HttpsOptions {
    /// `User-Agent`.
    pub user_agent: &'static str,
    /// Timeout for connecting, including the TLS handshake.
    pub connect_timeout: Duration,
    /// Maximum number of idle connections kept for reuse.
    pub idle_connections_max: usize,
}

/// Connection settings common to all programs.
#[derive(Clone)]
struct DialOptions {
    lookup: Lookup,
    book: Arc<AddressBook>,
    proxy: Option<Proxy>,
    /// See [`KEEPALIVE`]. `None` disables the probes.
    keepalive: Option<[Duration; 2]>,
}

impl Default for DialOptions {
    fn default() -> Self {
        let book = address_book::global();
        Self { lookup: system_lookup, book, proxy: None, keepalive: Some(KEEPALIVE) }
    }
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The server's certificate is not issued by the pinned CA.
    #[error("the server did not present a certificate signed by the pinned CA")]
    UnknownCa,
    /// The server's certificate is for another name.
    #[error("{0}")]
    NameMismatch(String),
    /// Any other TLS failure.
    #[error("{0}")]
    Tls(String),
    /// Connecting failed, so the server has not seen the request.
    #[error("{0}")]
    Unreachable(String),
    /// The connection broke. The server may have seen the request.
    #[error("{0}")]
    Broken(String),
    /// A timeout expired.
    #[error("request timed out")]
    Timeout {
        /// The server may have seen the request.
        sent: bool,
    },
    /// The response exceeds this number of bytes.
    #[error("the response exceeds {0} bytes")]
    TooLong(usize),
}

/// A client for the controllers of one cluster. Clones share its connections.
#[derive(Clone)]
pub struct HttpsClient {
    http: reqwest::Client,
    addresses: Arc<DnsCache>,
    proxy: Option<Proxy>,
    connect_timeout: Duration,
}

impl HttpsClient {
    /// Creates a client with the trust anchors and certificate of `tls`. `proxy` is used for the
    /// hosts that it applies to.
    pub fn new(
        tls: &ClientConfig,
        options: HttpsOptions,
        proxy: Option<Proxy>,
    ) -> Result<Self, RequestError> {
        Self::with_dial_options(tls, options, DialOptions { proxy, ..DialOptions::default() })
    }

    /// Creates an agent's client. `quiet` disables TCP keepalives, for protocols that detect a dead
    /// peer themselves.
    pub(crate) fn for_agent(
        tls: &ClientConfig,
        options: HttpsOptions,
        proxy: Option<Proxy>,
        quiet: bool,
    ) -> Result<Self, RequestError> {
        let keepalive = (!quiet).then_some(AGENT_KEEPALIVE);
        Self::with_dial_options(
            tls,
            options,
            DialOptions { proxy, keepalive, ..DialOptions::default() },
        )
    }

    fn with_dial_options(
        tls: &ClientConfig,
        options: HttpsOptions,
        dial_options: DialOptions,
    ) -> Result<Self, RequestError> {
        let DialOptions { lookup, book, proxy, keepalive } = dial_options;
        let addresses = Arc::new(DnsCache { lookup, book, entries: Mutex::default() });
        // Ignore the proxy that reqwest would find in the environment.
        let mut builder = reqwest::Client::builder().no_proxy();
        if let Some(proxy) = &proxy {
            builder = builder.proxy(proxy.to_reqwest());
        }
        let http = builder
            .tls_backend_preconfigured(tls.clone())
            .tcp_keepalive(keepalive.map(|[idle, _]| idle))
            .tcp_keepalive_interval(keepalive.map(|[_, interval]| interval))
            .redirect(reqwest::redirect::Policy::none())
            .dns_resolver(addresses.clone())
            .connect_timeout(options.connect_timeout)
            .tcp_user_timeout(TCP_USER_TIMEOUT)
            .pool_max_idle_per_host(options.idle_connections_max)
            .user_agent(options.user_agent)
            .build()
            .map_err(|error| RequestError::Tls(error.to_string()))?;
        Ok(Self { http, addresses, proxy, connect_timeout: options.connect_timeout })
    }

    fn proxy_for(&self, url: &Url) -> Option<&Proxy> {
        self.proxy.as_ref().filter(|proxy| proxy.applies_to(url))
    }

    /// Returns the address of the responding server. Through a proxy, it is known only if the URL
    /// contains it.
    pub(crate) fn address_of(&self, response: &Response) -> Option<SocketAddr> {
        let url = response.url();
        if self.proxy_for(url).is_none() {
            return response.remote_addr();
        }
        let ip = url.host_str()?.trim_matches(['[', ']']).parse().ok()?;
        Some(SocketAddr::new(ip, url.port_or_known_default()?))
    }

    /// Returns the local address of the connection that carried the response.
    pub(crate) fn own_address_of(&self, response: &Response) -> Option<IpAddr> {
        let info = response.extensions().get::<HttpInfo>()?;
        Some(info.local_addr().ip().to_canonical())
    }

    /// Resolves a URL's host. Returns nothing if a proxy resolves it.
    pub(crate) async fn addresses_of(&self, url: &Url) -> Vec<SocketAddr> {
        let host = url.host_str().unwrap_or_default();
        let port = url.port_or_known_default().unwrap_or(443);
        if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
            return vec![SocketAddr::new(ip, port)];
        }
        if self.proxy_for(url).is_some() || self.addresses.ensure(url).await.is_err() {
            return Vec::new();
        }
        let found = self.addresses.candidates(host).into_iter();
        found.map(|at| SocketAddr::new(at.ip().to_canonical(), port)).collect()
    }

    /// Makes the next connection to `host` resolve it again, and try the address of the last response last. Returns that
    /// address, unless the host is itself an address or a proxy resolves it.
    pub(crate) fn avoid(&self, host: &str) -> Option<IpAddr> {
        let reached = self.addresses.entries().get(host)?.reached?;
        self.addresses.invalidate(host);
        self.addresses.book.refuse(reached);
        Some(reached)
    }

    /// Starts building a request for [`Self::send`].
    pub fn request(&self, method: reqwest::Method, url: impl reqwest::IntoUrl) -> RequestBuilder {
        self.http.request(method, url)
    }

    /// Sends a request. The timeout covers connecting and receiving the response head, but not the
    /// DNS lookup.
    pub async fn send(
        &self,
        request: RequestBuilder,
        response_timeout: Duration,
    ) -> Result<Response, RequestError> {
        let (http, request) = request.build_split();
        let request = request.map_err(|error| RequestError::Unreachable(error.to_string()))?;
        let url = request.url().clone();
        let proxy = self.proxy_for(&url);
        let host = match proxy {
            Some(proxy) => {
                let found = self.addresses.ensure(proxy.url()).await;
                found.map_err(|error| proxy.unreachable(&error.to_string()))?
            }
            None => self.addresses.ensure(&url).await?,
        };
        let error = match timeout(response_timeout, http.execute(request)).await {
            Ok(Ok(response)) => {
                self.addresses.record_success(&host, response.remote_addr());
                return Ok(response);
            }
            Ok(Err(error)) => {
                if error.is_connect() {
                    self.addresses.invalidate(&host);
                }
                RequestError::from(&error)
            }
            Err(_) => RequestError::Timeout { sent: true },
        };
        Err(match proxy {
            Some(proxy) => proxy.explain(error, &url, self.connect_timeout).await,
            None => error,
        })
    }
}

/// Reads the whole response body, up to `bytes_max`.
pub async fn read_body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, RequestError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| RequestError::from(&error))? {
        body.extend_from_slice(&chunk);
        if body.len() > bytes_max {
            return Err(RequestError::TooLong(bytes_max));
        }
    }
    Ok(body)
}

impl From<&reqwest::Error> for RequestError {
    fn from(error: &reqwest::Error) -> Self {
        let (mut io_kind, mut last) = (None, error.to_string());
        let mut at: Option<&dyn Error> = Some(error);
        while let Some(cause) = at {
            last = cause.to_string();
            if let Some(tls) = cause.downcast_ref::<rustls::Error>() {
                return Self::from_tls(tls);
            }
            let io = cause.downcast_ref::<io::Error>();
            io_kind = io.map(io::Error::kind).or(io_kind);
            // `io::Error::source` skips the wrapped error and returns that error's source.
            let wrapped = io.and_then(io::Error::get_ref).map(|e| e as &dyn Error);
            at = wrapped.or_else(|| cause.source());
        }
        if error.is_timeout() {
            return Self::Timeout { sent: !error.is_connect() };
        }
        let why = match io_kind {
            Some(io::ErrorKind::ConnectionRefused) => "connection refused".to_owned(),
            Some(io::ErrorKind::ConnectionReset) => "connection reset".to_owned(),
            Some(_) | None => last,
        };
        if error.is_connect() { Self::Unreachable(why) } else { Self::Broken(why) }
    }
}

impl RequestError {
    fn from_tls(error: &rustls::Error) -> Self {
        let rustls::Error::InvalidCertificate(certificate_error) = error else {
            return Self::Tls(error.to_string());
        };
        let clock = |now: u64, bound: &str, limit: u64| {
            Self::Tls(format!(
                "this machine's clock reads {}, but the server's certificate is valid {bound} {}: \
                 one of the two clocks is wrong; compare them with `date -u`",
                utc(now),
                utc(limit)
            ))
        };
        match certificate_error {
            CertificateError::UnknownIssuer => Self::UnknownCa,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                Self::NameMismatch(error.to_string())
            }
            CertificateError::ExpiredContext { time, not_after } => {
                clock(time.as_secs(), "until", not_after.as_secs())
            }
            CertificateError::NotValidYetContext { time, not_before } => {
                clock(time.as_secs(), "from", not_before.as_secs())
            }
            _ => Self::Tls(error.to_string()),
        }
    }
}

/// Formats Unix seconds as an RFC 3339 time in UTC.
pub fn utc(seconds: u64) -> String {
    let time = Timestamp { seconds: i64::try_from(seconds).unwrap_or(i64::MAX), nanos: 0 };
    match serde_json::to_value(time) {
        Ok(serde_json::Value::String(text)) => text,
        Ok(_) | Err(_) => format!("{seconds} s after 1970"),
    }
}

type LookupFuture = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;
type Lookup = fn(String, u16) -> LookupFuture;

fn system_lookup(host: String, port: u16) -> LookupFuture {
    Box::pin(async move { Ok(tokio::net::lookup_host((host, port)).await?.collect()) })
}

/// The cached DNS result for a host name.
#[derive(Default)]
struct CacheEntry {
    /// When the addresses were resolved. `None` forces a new lookup; they remain in use until it
    /// completes.
    since: Option<Instant>,
    addresses: Vec<SocketAddr>,
    /// Connecting to these addresses failed, so the last known ones are tried too.
    failed: bool,
    /// A lookup is in flight.
    is_pending: bool,
    /// The address of the last response.
    reached: Option<IpAddr>,
}

/// The DNS cache. [`HttpsClient::send`] populates it before connecting.
struct DnsCache {
    lookup: Lookup,
    book: Arc<AddressBook>,
    entries: Mutex<HashMap<String, CacheEntry>>,
}

impl DnsCache {
    fn entries(&self) -> parking_lot::MutexGuard<'_, HashMap<String, CacheEntry>> {
        self.entries.lock()
    }

    /// Resolves the URL's host unless it is cached. Returns the host.
    async fn ensure(self: &Arc<Self>, url: &Url) -> Result<String, RequestError> {
        let host = url.host_str().unwrap_or_default().to_owned();
        if is_address(&host) {
            return Ok(host);
        }
        let is_pending = match self.entries().get(&host) {
            Some(found) if found.since.is_some_and(|at| at.elapsed() < DNS_CACHE_TTL) => {
                return Ok(host);
            }
            found => found.is_some_and(|found| found.is_pending),
        };
        let has_addresses = !self.candidates(&host).is_empty();
        if is_pending && has_addresses {
            return Ok(host);
        }
        let lookup_timeout = if has_addresses { CACHED_LOOKUP_TIMEOUT } else { LOOKUP_TIMEOUT };
        let port = url.port_or_known_default().unwrap_or(443);
        // A separate task, so that the lookup continues after this call times out.
        let lookup_task = tokio::spawn(self.clone().refresh(host.clone(), port));
        match timeout(lookup_timeout, lookup_task).await {
            Ok(Ok(Err(error))) if !has_addresses => {
                Err(RequestError::Unreachable(error.to_string()))
            }
            Err(_) if !has_addresses => Err(RequestError::Unreachable(format!(
                "DNS lookup of {host} timed out after {} s",
                lookup_timeout.as_secs()
            ))),
            Ok(_) | Err(_) => Ok(host),
        }
    }

    /// Performs the DNS lookup and caches the result.
    async fn refresh(self: Arc<Self>, host: String, port: u16) -> io::Result<()> {
        self.entries().entry(host.clone()).or_default().is_pending = true;
        let found = timeout(LOOKUP_TIMEOUT, (self.lookup)(host.clone(), port)).await;
        let mut entries = self.entries();
        let entry = entries.entry(host).or_default();
        entry.is_pending = false;
        (entry.since, entry.addresses) = (Some(Instant::now()), found??);
        Ok(())
    }

    /// Returns the addresses to try for a host, most likely first.
    fn candidates(&self, host: &str) -> Vec<SocketAddr> {
        let (mut addresses, failed) = match self.entries().get(host) {
            Some(found) => (found.addresses.clone(), found.failed),
            None => Default::default(),
        };
        if failed || addresses.iter().all(|at| self.book.refusal_rank(at.ip()).is_some()) {
            let last_known = self.book.addresses(host).into_iter();
            let others =
                last_known.filter(|ip| !addresses.iter().any(|entries| entries.ip() == *ip));
            // Port 0 means the URL's port.
            let others: Vec<_> = others.map(|ip| SocketAddr::new(ip, 0)).collect();
            addresses.extend(others);
        }
        addresses.sort_by_cached_key(|at| self.book.refusal_rank(at.ip()));
        addresses
    }

    fn record_success(&self, host: &str, at: Option<SocketAddr>) {
        let Some(at) = at.filter(|_| !is_address(host)) else { return };
        self.book.record(host, at.ip());
        if let Some(found) = self.entries().get_mut(host) {
            found.reached = Some(at.ip());
            // If only a fallback address worked, keep trying the fallbacks.
            found.failed &= !found.addresses.iter().any(|entries| entries.ip() == at.ip());
        }
    }

    fn invalidate(&self, host: &str) {
        if let Some(found) = self.entries().get_mut(host) {
            (found.since, found.failed) = (None, true);
        }
    }
}

/// Returns true if the host is an IP address, with or without brackets, and needs no lookup.
fn is_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

impl Resolve for DnsCache {
    fn resolve(&self, name: Name) -> Resolving {
        let found = self.candidates(name.as_str());
        Box::pin(async move {
            if found.is_empty() {
                return Err(io::Error::other("the host name has not been resolved").into());
            }
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::tls;
    use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
    use rustls::pki_types::{PrivatePkcs8KeyDer, UnixTime};
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    const OPTIONS: HttpsOptions = HttpsOptions {
        user_agent: "test",
        connect_timeout: Duration::from_secs(2),
        idle_connections_max: 0,
    };

    /// A TLS server with a certificate of `ca` for `name`: it accepts one connection and closes it.
    pub(crate) async fn server_that_closes(
        ca: &tls::tests::Ca,
        name: &str,
    ) -> (SocketAddr, tokio::task::JoinHandle<()>) {
        let (leaf, key) = tls::tests::issued(ca, name);
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let provider = Arc::new(crate::tls::crypto_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![leaf, ca.der.clone()], key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(async move {
            let (tcp, _) = listener.accept().await.unwrap();
            drop(tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(tcp).await);
        });
        (address, server)
    }

    /// Simulates a dead first name server: the lookup takes longer than the connect timeout.
    fn slow_lookup(_: String, port: u16) -> LookupFuture {
        Box::pin(async move {
            tokio::time::advance(OPTIONS.connect_timeout * 2).await;
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
        })
    }

    #[tokio::test(start_paused = true)]
    async fn slow_dns_lookup_is_not_a_server_timeout() {
        // While a blocking task runs, only `advance` moves the paused clock.
        let (_hold_clock, held) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv_timeout(TEST_TIMEOUT));
        let ca = tls::tests::ca();
        let (address, server) = server_that_closes(&ca, "controller.test").await;
        let tls = tls::client_config(tls::spki_sha256(&ca.der).unwrap(), None).unwrap();
        let dial_options = DialOptions { lookup: slow_lookup, ..DialOptions::default() };
        let client = HttpsClient::with_dial_options(&tls, OPTIONS, dial_options).unwrap();
        let url = format!("https://controller.test:{}/", address.port());
        let request = client.request(reqwest::Method::GET, url);
        let error = client.send(request, OPTIONS.connect_timeout).await.unwrap_err();
        assert!(matches!(error, RequestError::Broken(_)), "it was reached: {error:?}");
        server.await.unwrap();
    }

    /// Succeeds only on the first lookup.
    fn lookup_once(_: String, port: u16) -> LookupFuture {
        static CALLED: AtomicBool = AtomicBool::new(false);
        let again = CALLED.swap(true, Ordering::Relaxed);
        Box::pin(async move {
            let found = vec![SocketAddr::from(([127, 0, 0, 1], port))];
            if again { Err(io::ErrorKind::TimedOut.into()) } else { Ok(found) }
        })
    }

    #[tokio::test]
    async fn cached_addresses_are_used_while_dns_is_down() {
        let (book, known) = Default::default();
        let addresses = Arc::new(DnsCache { lookup: lookup_once, book, entries: known });
        let [url, other] =
            ["controller", "other"].map(|name| format!("https://{name}.test/").parse().unwrap());
        for _ in 0..2 {
            assert_eq!(addresses.ensure(&url).await.as_deref(), Ok("controller.test"));
            addresses.invalidate("controller.test");
        }
        assert_eq!(addresses.candidates("controller.test").len(), 1);
        assert!(addresses.ensure(&other).await.is_err());
    }

    /// Simulates a machine whose name servers are reachable only through an exit node.
    fn no_lookup(_: String, _: u16) -> LookupFuture {
        Box::pin(std::future::pending())
    }

    #[tokio::test]
    async fn last_known_addresses_are_used_while_dns_is_down() {
        let ca = tls::tests::ca();
        let tls = tls::client_config(tls::spki_sha256(&ca.der).unwrap(), None).unwrap();
        let book = Arc::new(AddressBook::default());
        book.record("controller.test", [127, 0, 0, 1].into());
        let dial_options = DialOptions { lookup: no_lookup, book, ..DialOptions::default() };
        let options = HttpsOptions { connect_timeout: TEST_TIMEOUT, ..OPTIONS };
        let client = HttpsClient::with_dial_options(&tls, options, dial_options).unwrap();
        // On the second attempt, the first lookup is still in flight.
        for _ in 0..2 {
            let (address, server) = server_that_closes(&ca, "controller.test").await;
            let url = format!("https://controller.test:{}/", address.port());
            let request = client.request(reqwest::Method::GET, url);
            let error = client.send(request, TEST_TIMEOUT).await.unwrap_err();
            assert!(matches!(error, RequestError::Broken(_)), "it was reached: {error:?}");
            server.await.unwrap();
        }
    }

    #[test]
    fn last_known_addresses_are_tried_after_a_failure() {
        let (book, known) = Default::default();
        let addresses = DnsCache { lookup: no_lookup, book, entries: known };
        let at = |n: u8| SocketAddr::from(([192, 0, 2, n], 0));
        let ips = || addresses.candidates("c").iter().map(SocketAddr::ip).collect::<Vec<_>>();
        addresses.record_success("c", Some(at(1)));
        addresses.record_success("192.0.2.9", Some(at(9)));
        let found = CacheEntry { addresses: vec![at(2)], ..CacheEntry::default() };
        addresses.entries().insert("c".to_owned(), found);
        assert_eq!(ips(), [at(2).ip()]);
        addresses.invalidate("c");
        assert_eq!(ips(), [at(2).ip(), at(1).ip()]);
        addresses.record_success("c", Some(at(2)));
        assert_eq!(ips(), [at(2).ip()]);
        assert!(addresses.book.addresses("192.0.2.9").is_empty());
    }

    #[test]
    fn a_refused_address_is_tried_last_until_it_is_accepted() {
        let tls = tls::client_config([0; 32], None).unwrap();
        let dial_options = DialOptions { book: Arc::default(), ..DialOptions::default() };
        let client = HttpsClient::with_dial_options(&tls, OPTIONS, dial_options).unwrap();
        let at = |n: u8| SocketAddr::from(([192, 0, 2, n], 0));
        let (since, addresses) = (Some(Instant::now()), vec![at(1), at(2)]);
        let found = CacheEntry { since, addresses, ..CacheEntry::default() };
        client.addresses.entries().insert("c".to_owned(), found);
        client.addresses.book.record("c", at(3).ip());
        // The address that responds, whether it is refused, and the next order.
        for (n, is_refused, order) in [
            (1, true, vec![2, 3, 1]),
            (2, true, vec![3, 1, 2]),
            (3, false, vec![3, 1, 2]),
            (1, false, vec![1, 2]),
        ] {
            client.addresses.record_success("c", Some(at(n)));
            if is_refused {
                assert_eq!(client.avoid("c"), Some(at(n).ip()));
                assert_eq!(client.addresses.entries()["c"].since, None, "DNS is asked again");
            }
            assert_eq!(client.addresses.candidates("c"), Vec::from_iter(order.into_iter().map(at)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_address_does_not_delay_the_next() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        // Nothing accepts its connections, so the kernel stops responding once the backlog is full.
        let full = socket.listen(0).unwrap();
        let silent = full.local_addr().unwrap();
        let mut held = Vec::new();
        while let Ok(tcp) = timeout(Duration::from_millis(300), TcpStream::connect(silent)).await {
            held.push(tcp.unwrap());
            assert!(held.len() < 64, "its queue is never full");
        }
        let listener = std::net::TcpListener::bind(("127.0.0.1", silent.port())).unwrap();
        listener.set_nonblocking(true).unwrap();
        let tls = tls::client_config([0; 32], None).unwrap();
        let client = HttpsClient::new(&tls, OPTIONS, None).unwrap();
        let found = CacheEntry {
            since: Some(Instant::now()),
            addresses: vec![silent, listener.local_addr().unwrap()],
            ..CacheEntry::default()
        };
        client.addresses.entries().insert("controller.test".to_owned(), found);
        let url = format!("https://controller.test:{}/", silent.port());
        let request = client.request(reqwest::Method::GET, url);
        // The second address never completes TLS, but the kernel keeps its connection in the queue.
        client.send(request, OPTIONS.connect_timeout).await.unwrap_err();
        until_blocking("the second address was tried before the timeout", || {
            listener.accept().map_err(|error| error.to_string())
        });
    }

    #[test]
    fn clock_error_reports_both_times() {
        let at = |s| UnixTime::since_unix_epoch(Duration::from_secs(s));
        let check = |certificate_error: CertificateError, words: [&str; 2]| {
            let message =
                RequestError::from_tls(&rustls::Error::InvalidCertificate(certificate_error))
                    .to_string();
            assert!(words.iter().all(|word| message.contains(word)), "{message}");
        };
        check(
            CertificateError::ExpiredContext { time: at(2_000_000_000), not_after: at(0) },
            ["clock reads 2033-05-18T03:33:20Z", "valid until 1970-01-01T00:00:00Z"],
        );
        check(
            CertificateError::NotValidYetContext { time: at(0), not_before: at(1_800_000_000) },
            ["clock reads 1970-01-01T00:00:00Z", "valid from 2027-01-15T08:00:00Z"],
        );
    }
}
