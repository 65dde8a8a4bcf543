//! The accept loop of every HTTP listener.
//!
//! ```text
//!  listener ─► permit (connections_max) ─► client's address ─► TLS handshake (10 s) ─► share ─► ALPN ─► HTTP/1.1 or 2 ─► Router
//!                  draining: no new connection, open ones finish their request, then close
//! ```

use crate::base::counters::Metrics;
use crate::base::quota::PerKeyLimit;
use crate::base::rate_limits::address_key;
use crate::base::task::spawn;
use crate::base::tls_acceptor::TlsAcceptor;
use crate::http::body::{Unread, with_unread};
use crate::http::drained;
use crate::http::proxied::TrustedProxies;
use crate::security::ca::{peer_read, vrouter_read};
use axum::Router;
use axum::response::Response;
use http::Request;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::pki_types::CertificateDer;
use std::convert::Infallible;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use uuid::Uuid;

/// Timeout of a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for receiving a request head. An idle connection is closed after the same time.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of headers in a request.
const HEADERS_MAX: usize = 64;
/// Maximum size of a request head, and of the buffered part of its body.
const BUFFER_MAX: usize = 64 << 10;
/// Maximum number of concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Connection limit per node. An agent normally has one, plus one for other requests. An upgraded
/// sync stream does not count.
const NODE_SHARE: usize = 16;
/// Connection limit per vrouter, which represents up to a thousand nodes.
const VROUTER_SHARE: usize = 256;

/// The client of a connection, known from the handshake. Handlers get it as
/// `Extension<Arc<Client>>`.
#[derive(Clone, Debug)]
pub struct Client {
    /// Its address.
    pub address: IpAddr,
    /// Its certificate, verified against the CA.
    pub certificate: Option<CertificateDer<'static>>,
    /// The connection comes from a trusted proxy.
    pub is_proxied: bool,
}

/// The socket and settings of a listener.
pub struct Listener {
    /// Already bound.
    pub listener: TcpListener,
    /// `None` = plain HTTP.
    pub tls: Option<TlsAcceptor>,
    /// Maximum number of open connections; further ones wait in the listen backlog. An
    /// unauthenticated client can hold one by requesting a web UI file and not reading it. The
    /// per-address limit bounds this.
    pub connections_max: usize,
    /// New connections are closed while the process has this many open files. Unlike `connections_max`, it counts upgraded ones.
    pub descriptors_max: Option<u64>,
    /// Disconnects a client that accepts no data for this long (`TCP_USER_TIMEOUT`, RFC 5482).
    /// `None` allows any delay, as for a user paging through an export.
    pub tcp_user_timeout: Option<Duration>,
    /// Limit on connections per address (IPv6: per /64) that have not presented a node certificate;
    /// `None` means unlimited. Each node has its own [`NODE_SHARE`].
    pub address_share: Option<usize>,
    /// Proxies that are trusted to report the client's address.
    pub trusted_proxies: TrustedProxies,
    /// Counts failures that occur before a request.
    pub metrics: Arc<Metrics>,
}

/// Serves until draining starts, then until the open connections have finished.
pub async fn serve(config: Listener, router: Router, mut draining: watch::Receiver<bool>) {
    let permits = Arc::new(Semaphore::new(config.connections_max));
    let router = TowerToHyperService::new(router);
    let shares = config.address_share.map(|per_address| Shares {
        identities: PerKeyLimit::default(),
        addresses: PerKeyLimit::default(),
        per_address,
    });
    let shared = Arc::new(Shared {
        tls: config.tls,
        shares,
        trusted_proxies: config.trusted_proxies,
        metrics: config.metrics,
        router,
    });
    // They are aborted together with this task.
    let mut connections = JoinSet::new();
    let mut has_warned = false;
    // The listen backlog is first in, first out, so a burst must not wait there: see `handshake_queue.rs`.
    loop {
        let accepted = async {
            let permit = permits.clone().acquire_owned().await.ok()?;
            Some((config.listener.accept().await, permit))
        };
        let (accepted, permit) = tokio::select! {
            Some(accepted) = accepted => accepted,
            Some(_) = connections.join_next() => continue,
            () = drained(&mut draining) => break,
        };
        match accepted {
            // A new descriptor has the lowest free number, so all below it are in use.
            Ok((tcp, _))
                if config.descriptors_max.is_some_and(|max| tcp.as_raw_fd() as u64 >= max) =>
            {
                shared.metrics.connections_over_limit.fetch_add(1, Relaxed);
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        "refusing machines, because few file descriptors are left; raise LimitNOFILE or add a controller"
                    );
                }
            }
            Ok((tcp, address)) => {
                if let Some(limit) = config.tcp_user_timeout {
                    // It fails only on a dead socket.
                    let _ =
                        rustix::net::sockopt::set_tcp_user_timeout(&tcp, limit.as_millis() as u32);
                }
                connections.spawn(connection(
                    shared.clone(),
                    tcp,
                    address,
                    draining.clone(),
                    permit,
                ));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client's connection; retrying");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(config.listener);
    // The caller applies a timeout.
    while connections.join_next().await.is_some() {}
}

struct Shares {
    /// Nodes and vrouters, by the id in their certificates.
    identities: PerKeyLimit<Uuid>,
    addresses: PerKeyLimit<IpAddr>,
    /// Limit per address.
    per_address: usize,
}

struct Shared {
    tls: Option<TlsAcceptor>,
    shares: Option<Shares>,
    trusted_proxies: TrustedProxies,
    metrics: Arc<Metrics>,
    router: TowerToHyperService<Router>,
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>>;

/// The router for one connection, which attaches the client to each request.
struct Routed {
    router: TowerToHyperService<Router>,
    trusted_proxies: TrustedProxies,
    client: Arc<Client>,
}

impl Service<Request<Incoming>> for Routed {
    type Response = Response;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let (mut request, unread): (_, Unread) = with_unread(request);
        let address = self.trusted_proxies.client(self.client.address, request.headers());
        let client = match address == self.client.address {
            true => self.client.clone(),
            false => Arc::new(Client {
                address,
                certificate: self.client.certificate.clone(),
                is_proxied: true,
            }),
        };
        request.extensions_mut().insert(client);
        let response = self.router.call(request);
        Box::pin(async move {
            let response = response.await;
            unread.discard().await;
            response
        })
    }
}

async fn connection(
    shared: Arc<Shared>,
    mut tcp: TcpStream,
    address: SocketAddr,
    draining: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
) {
    // Without it, small responses may wait for the peer's ACK. It fails only on a dead socket.
    let _ = tcp.set_nodelay(true);
    let is_proxied = shared.trusted_proxies.contains(address.ip());
    let address = match shared.trusted_proxies.connection_client(&mut tcp, address).await {
        Ok(address) => address,
        Err(error) => {
            return tracing::debug!(%address, %error, "cannot read the PROXY protocol header");
        }
    };
    let routed = |certificate| Routed {
        router: shared.router.clone(),
        trusted_proxies: shared.trusted_proxies.clone(),
        client: Arc::new(Client { address, certificate, is_proxied }),
    };
    let reject_over_limit = |client: &dyn Display| {
        shared.metrics.connections_over_limit.fetch_add(1, Relaxed);
        tracing::debug!(%client, "too many connections");
    };
    let mut address_slot = None;
    // A proxy carries the connections of all its clients, so it is exempt.
    if let Some(shares) = &shared.shares
        && !shared.trusted_proxies.contains(address)
    {
        address_slot = shares.addresses.try_acquire(address_key(address), shares.per_address);
        if address_slot.is_none() {
            return reject_over_limit(&address);
        }
    }
    let Some(tls) = &shared.tls else {
        return Box::pin(serve_http1(routed(None), tcp, draining)).await;
    };
    // Each phase is boxed, so that a connection holds only the memory of its current one.
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, Box::pin(tls.accept(tcp))).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            shared.metrics.handshakes_failed.fetch_add(1, Relaxed);
            return tracing::debug!(%address, %error, "TLS handshake failed");
        }
        Err(_) => {
            shared.metrics.handshakes_failed.fetch_add(1, Relaxed);
            return tracing::debug!(%address, "TLS handshake timed out");
        }
    };
    let (_, session) = stream.get_ref();
    let certificate =
        session.peer_certificates().and_then(|c| c.first()).map(|c| c.clone().into_owned());
    let identity = certificate.as_ref().and_then(|der| identity_limit(der));
    let _own = match (&shared.shares, identity) {
        (Some(shares), Some((id, share))) => {
            drop(address_slot.take());
            let own = shares.identities.try_acquire(id, share);
            if own.is_none() {
                return reject_over_limit(&id);
            }
            own
        }
        _ => None,
    };
    let http2 = session.alpn_protocol() == Some(b"h2");
    match http2 {
        true => {
            Box::pin(serve_http2(
                routed(certificate),
                stream,
                draining,
                HEADER_TIMEOUT,
                STREAMS_MAX,
            ))
            .await
        }
        false => Box::pin(serve_http1(routed(certificate), stream, draining)).await,
    }
}

/// Returns the id in a DER certificate, and that client's connection limit.
fn identity_limit(der: &[u8]) -> Option<(Uuid, usize)> {
    let node = peer_read(der).map(|peer| (peer.node.0, NODE_SHARE));
    node.or_else(|| vrouter_read(der).map(|peer| (peer.vrouter.0, VROUTER_SHARE)))
}

async fn serve_http1(
    routed: Routed,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut draining: watch::Receiver<bool>,
) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_headers(HEADERS_MAX)
        .max_buf_size(BUFFER_MAX)
        .serve_connection(TokioIo::new(io), routed)
        .with_upgrades();
    let mut connection = std::pin::pin!(connection);
    // There is no client left to report a connection error to.
    tokio::select! {
        _ = connection.as_mut() => return,
        () = drained(&mut draining) => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}

/// An executor that counts the requests of one HTTP/2 connection until their responses are written,
/// to detect when it is idle.
#[derive(Clone, Default)]
struct RequestExecutor(Arc<Counts>);

#[derive(Default)]
struct Counts {
    started: AtomicUsize,
    finished: AtomicUsize,
}

/// Counts a request as finished when dropped.
struct RequestGuard(Arc<Counts>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.finished.fetch_add(1, Relaxed);
    }
}

impl<F> Executor<F> for RequestExecutor
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    fn execute(&self, request: F) {
        self.0.started.fetch_add(1, Relaxed);
        let guard = RequestGuard(self.0.clone());
        spawn(async move {
            request.await;
            drop(guard);
        });
    }
}

/// Closes a connection that has been idle for the timeout. hyper alone would wait forever for the
/// first bytes, and for requests as long as pings are answered.
pub(super) async fn serve_http2(
    routed: impl Service<
        Request<Incoming>,
        Response = Response,
        Error = Infallible,
        Future = ResponseFuture,
    >,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut draining: watch::Receiver<bool>,
    idle_timeout: Duration,
    streams_max: u32,
) {
    let requests = RequestExecutor::default();
    let connection = http2::Builder::new(requests.clone())
        .timer(TokioTimer::new())
        .keep_alive_interval(HEADER_TIMEOUT)
        .max_concurrent_streams(streams_max)
        .max_header_list_size(BUFFER_MAX as u32)
        .serve_connection(TokioIo::new(io), routed);
    let mut connection = std::pin::pin!(connection);
    let (mut seen, mut is_shutting_down) = (0, false);
    loop {
        tokio::select! {
            _ = connection.as_mut() => return,
            () = drained(&mut draining) => break,
            () = tokio::time::sleep(idle_timeout) => {}
        }
        let finished = requests.0.finished.load(Relaxed);
        if finished != seen || finished != requests.0.started.load(Relaxed) {
            seen = finished;
        } else if is_shutting_down || finished == 0 {
            return;
        } else {
            // A request already in flight still gets its response.
            connection.as_mut().graceful_shutdown();
            is_shutting_down = true;
        }
    }
    connection.as_mut().graceful_shutdown();
    let _ = connection.await;
}

#[cfg(test)]
mod tests {
    use crate::http::server::*;
    use axum::body::Body;
    use cvlan_testkit::TEST_TIMEOUT;
    use futures_util::StreamExt;
    use hyper_util::rt::TokioExecutor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn client_that_stops_reading_is_disconnected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        // The stream ends only when the connection closes and drops it.
        let (held, gone) = oneshot::channel::<()>();
        let held = Arc::new(parking_lot::Mutex::new(Some(held)));
        let endless = move || {
            let held = held.lock().take();
            let chunk = move |_| {
                let _ = &held;
                Ok::<_, Infallible>(vec![7; 64 << 10])
            };
            std::future::ready(Body::from_stream(futures_util::stream::repeat(()).map(chunk)))
        };
        let router = Router::new().route("/", axum::routing::get(endless));
        let tcp_user_timeout = Some(Duration::from_secs(1));
        let metrics = Arc::new(Metrics::default());
        let listener = Listener {
            listener,
            tls: None,
            connections_max: 9,
            descriptors_max: None,
            tcp_user_timeout,
            address_share: None,
            trusted_proxies: TrustedProxies::default(),
            metrics,
        };
        let (_stop, draining) = watch::channel(false);
        let serving = tokio::spawn(serve(listener, router, draining));
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        let finished = tokio::time::timeout(TEST_TIMEOUT, gone).await;
        assert!(finished.is_ok(), "the response is still held");
        serving.abort();
    }

    /// A router for one connection. `/` responds immediately, and `/slow` only after the idle
    /// timeout.
    fn routed() -> Routed {
        let slow = || async { tokio::time::sleep(IDLE_TIMEOUT * 5).await };
        let router = Router::new()
            .route("/", axum::routing::get(async || ()))
            .route("/slow", axum::routing::get(slow));
        let client =
            Client { address: IpAddr::from([127, 0, 0, 1]), certificate: None, is_proxied: false };
        let (router, trusted_proxies) = (TowerToHyperService::new(router), Default::default());
        Routed { router, trusted_proxies, client: Arc::new(client) }
    }

    const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn idle_http2_connection_is_closed() {
        let (_stop, draining) = watch::channel(false);
        for (what, greets, path) in [
            ("sends nothing", false, None),
            ("only responds to pings", true, None),
            ("sends one request", true, Some("/")),
            ("waits for its response", true, Some("/slow")),
        ] {
            let (near, far) = tokio::io::duplex(1 << 16);
            let serving = tokio::spawn(serve_http2(
                routed(),
                far,
                draining.clone(),
                IDLE_TIMEOUT,
                STREAMS_MAX,
            ));
            let mut silent = None;
            let mut asking = None;
            if greets {
                let client =
                    hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
                let (mut sender, connection) = client.await.unwrap();
                tokio::spawn(connection);
                if let Some(path) = path {
                    let request =
                        Request::get(format!("http://a{path}")).body(Body::empty()).unwrap();
                    assert_eq!(sender.send_request(request).await.unwrap().status(), 200, "{what}");
                }
                asking = Some(sender);
            } else {
                silent = Some(near);
            }
            let finished = tokio::time::timeout(TEST_TIMEOUT, serving).await;
            assert!(finished.is_ok(), "{what}: the connection is still open");
            drop((silent, asking));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_is_still_sending_receives_the_rejection() {
        let (mut client, far) = tokio::io::duplex(1 << 16);
        let http1 = hyper::server::conn::http1::Builder::new();
        tokio::spawn(http1.serve_connection(TokioIo::new(far), routed()));
        client.write_all(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 8\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        for _ in 0..4 {
            let early = tokio::time::timeout(Duration::from_millis(50), client.read(&mut status));
            assert!(early.await.is_err(), "all of the body is read before the response");
            client.write_all(b"{}").await.unwrap();
        }
        client.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 405");
    }

    #[tokio::test]
    async fn connections_are_limited_per_address() {
        check_admission(None, [true, true, false, false]).await;
    }

    #[tokio::test]
    async fn connections_leave_reserved_descriptors_free() {
        check_admission(Some(3), [false; 4]).await;
        check_admission(Some(1 << 20), [true, true, false, false]).await;
    }

    async fn check_admission(descriptors_max: Option<u64>, admitted: [bool; 4]) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let metrics = Arc::new(Metrics::default());
        let listener = Listener {
            listener,
            tls: None,
            connections_max: 9,
            descriptors_max,
            tcp_user_timeout: None,
            address_share: Some(2),
            metrics: metrics.clone(),
            trusted_proxies: TrustedProxies::default(),
        };
        let (_stop, draining) = watch::channel(false);
        let router = Router::new().route("/", axum::routing::get(async || ()));
        let serving = tokio::spawn(serve(listener, router, draining));
        let ask = async |client: &mut TcpStream| {
            // A rejected client may not even get to write.
            let _ = client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
            client.read(&mut [0; 512]).await.is_ok_and(|read| read > 0)
        };
        let mut held = Vec::new();
        for answered in admitted {
            let mut client = TcpStream::connect(address).await.unwrap();
            assert_eq!(ask(&mut client).await, answered, "connection {}", held.len() + 1);
            held.push(client);
        }
        assert_eq!(
            metrics.connections_over_limit.load(Relaxed),
            admitted.iter().filter(|it| !**it).count() as u64
        );
        serving.abort();
    }
}
