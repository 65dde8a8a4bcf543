//! Accepts TLS connections with the key exchange group that the client prefers.
//!
//! rustls picks P-384 whenever a client offers it. That triples the cost of a handshake, and adds a HelloRetryRequest for a
//! client with another key share. Clients send a share for their most preferred groups (RFC 8446, section 4.2.8), so each
//! ClientHello gets a configuration with only the first of its groups that the provider has.

use crate::base::agent_runtime::CORES;
use crate::base::handshake_queue::HandshakeQueue;
use crate::base::tls::crypto_provider;
use futures_util::FutureExt as _;
use rustls::crypto::CryptoProvider;
use rustls::{NamedGroup, ServerConfig};
use std::io;
use std::sync::Arc;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// Handshakes that a core starts in one round of the scheduler.
const HANDSHAKE_TURNS: usize = 4;

/// The TLS server of one listener.
pub struct TlsAcceptor {
    by_group: Vec<(NamedGroup, Arc<ServerConfig>)>,
    /// Has all groups, for a client that names none of them.
    fallback: Arc<ServerConfig>,
    queue: HandshakeQueue,
}

impl TlsAcceptor {
    /// Calls `configure` with several providers. The configurations should share their ticket keys.
    pub fn new(
        configure: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, rustls::Error>,
    ) -> Result<Self, rustls::Error> {
        let mut by_group = Vec::new();
        for group in crypto_provider().kx_groups {
            let provider = CryptoProvider { kx_groups: vec![group], ..crypto_provider() };
            by_group.push((group.name(), Arc::new(configure(Arc::new(provider))?)));
        }

        let fallback = Arc::new(configure(Arc::new(crypto_provider()))?);
        Ok(Self { by_group, fallback, queue: HandshakeQueue::new(HANDSHAKE_TURNS * *CORES) })
    }

    /// Completes the handshake. The caller applies a timeout.
    pub async fn accept(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        self.wait_turn(&tcp).await?;
        // Boxed, so that a waiting connection has no memory for TLS yet.
        Box::pin(self.handshake(tcp)).await
    }

    /// Fails if the client closes the connection first. A client that has sent nothing takes no turn.
    async fn wait_turn(&self, tcp: &TcpStream) -> io::Result<()> {
        tcp.readable().await?;
        tokio::select! {
            biased;
            // The socket is not registered for urgent data, so only its end makes this ready, even with an unread ClientHello.
            _ = tcp.ready(Interest::PRIORITY) => Err(io::ErrorKind::UnexpectedEof.into()),
            () = self.queue.wait_turn() => Ok(()),
        }
    }

    async fn handshake(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let handshake = {
            let mut hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp);
            let start = match (&mut hello).now_or_never() {
                Some(start) => start?,
                // Otherwise clients could take their turns with one byte each, and send the rest together.
                None => {
                    let start = hello.await?;
                    self.queue.wait_turn().await;
                    start
                }
            };
            let config = self.config_for(start.client_hello().named_groups().unwrap_or_default());
            start.into_stream(config)
        };
        handshake.await
    }

    fn config_for(&self, offered: &[NamedGroup]) -> Arc<ServerConfig> {
        let preferred =
            offered.iter().find_map(|group| self.by_group.iter().find(|(name, _)| name == group));
        preferred.map_or(&self.fallback, |(_, config)| config).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_testkit::TEST_TIMEOUT;
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::server::ResolvesServerCertUsingSni;
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore};
    use std::pin::pin;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;
    use tokio::time::timeout;
    use tokio_rustls::TlsConnector;

    /// It has no certificate either, so every handshake that starts fails.
    fn acceptor_without_turns() -> TlsAcceptor {
        let config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let fallback =
            Arc::new(config.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new())));
        TlsAcceptor { by_group: Vec::new(), fallback, queue: HandshakeQueue::new(0) }
    }

    fn client_hello() -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let mut client =
            ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        hello
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_hello_in_two_parts_needs_another_turn() {
        let acceptor = acceptor_without_turns();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let hello = client_hello();
        let connect = async |first: &[u8]| {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(first).await.unwrap();
            let (tcp, _) = listener.accept().await.unwrap();
            tcp.readable().await.unwrap();
            (client, tcp)
        };

        let (_client, tcp) = connect(&hello).await;
        assert!(acceptor.handshake(tcp).now_or_never().is_some());

        let (mut client, tcp) = connect(&hello[..1]).await;
        let mut handshake = pin!(acceptor.handshake(tcp));
        assert!(handshake.as_mut().now_or_never().is_none());
        client.write_all(&hello[1..]).await.unwrap();
        assert!(timeout(TEST_TIMEOUT, handshake).await.is_err());
    }

    #[tokio::test]
    async fn a_client_that_gives_up_frees_its_descriptor_without_a_turn() {
        let acceptor = acceptor_without_turns();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"unread").await.unwrap();
        let (tcp, _) = listener.accept().await.unwrap();
        tcp.readable().await.unwrap();

        let mut accepting = pin!(acceptor.accept(tcp));
        assert!(accepting.as_mut().now_or_never().is_none());
        drop(client);
        let error = timeout(TEST_TIMEOUT, accepting).await.unwrap().err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn every_client_gets_its_first_group_without_a_retry() {
        let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let acceptor = TlsAcceptor::new(|provider| {
            let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
            let builder = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?;
            builder.with_no_client_auth().with_single_cert(vec![own.cert.der().clone()], key)
        })
        .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(own.cert.der().clone()).unwrap();

        for (client, version, kx_groups, expected) in [
            ("this version", &TLS13, crypto_provider().kx_groups, X25519),
            ("a released agent", &TLS13, vec![SECP384R1, X25519, SECP256R1], SECP384R1),
            ("NIST curves only", &TLS13, vec![SECP256R1, SECP384R1], SECP256R1),
            ("TLS 1.2", &TLS12, crypto_provider().kx_groups, X25519),
        ] {
            let provider = Arc::new(CryptoProvider { kx_groups, ..crypto_provider() });
            let config = ClientConfig::builder_with_provider(provider)
                .with_protocol_versions(&[version])
                .unwrap();
            let config = config.with_root_certificates(roots.clone()).with_no_client_auth();
            let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let connecting =
                TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), tcp);
            let accepting = acceptor.accept(listener.accept().await.unwrap().0);
            let (stream, _) = tokio::try_join!(connecting, accepting).unwrap();

            let (_, session) = stream.get_ref();
            assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full), "{client}");
            assert_eq!(
                session.negotiated_key_exchange_group().unwrap().name(),
                expected.name(),
                "{client}"
            );
        }
    }
}
