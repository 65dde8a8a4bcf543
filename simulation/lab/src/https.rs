//! A small HTTP/1.1 client over TLS: one connection, one request at a time. The torture test needs
//! to know whether a request was sent, and the benchmarks need a lightweight client.

use anyhow::{Context, anyhow, bail};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Maximum size of a response body, in bytes.
const RESPONSE_MAX: usize = 512 << 10;
/// Initial size of the response buffer. Thousands of connections may be open.
const BUFFER_MIN: usize = 4 << 10;

/// A TLS connector for servers whose certificate is issued by the CA in file `ca`. `identity` is
/// the client certificate and key (PEM).
pub fn connector(
    ca: &Path,
    identity: Option<(&Path, &Path)>,
    protocol: &[u8],
) -> anyhow::Result<TlsConnector> {
    let read = |path: &Path| {
        CertificateDer::from_pem_file(path).map_err(|e| anyhow!("{}: {e}", path.display()))
    };
    let mut roots = rustls::RootCertStore::empty();
    roots.add(read(ca)?)?;
    let provider = Arc::new(cvlan_testkit::crypto_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let mut config = match identity {
        None => config.with_no_client_auth(),
        Some((certificate, key)) => {
            let key =
                PrivateKeyDer::from_pem_file(key).map_err(|e| anyhow!("{}: {e}", key.display()))?;
            config.with_client_auth_cert(vec![read(certificate)?], key)?
        }
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Opens a TLS connection to a server on this address.
pub async fn tls_open(
    tls: &TlsConnector,
    address: SocketAddr,
) -> anyhow::Result<TlsStream<TcpStream>> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    Ok(tls.connect(ServerName::try_from("localhost")?, tcp).await?)
}

/// An HTTPS server.
#[derive(Clone)]
pub struct Target {
    address: SocketAddr,
    tls: TlsConnector,
}

impl Target {
    /// A server whose certificate is issued by the CA in file `ca`, and is also valid for
    /// `localhost`.
    pub fn new(address: SocketAddr, ca: &Path) -> anyhow::Result<Self> {
        Ok(Self { address, tls: connector(ca, None, b"http/1.1")? })
    }

    /// Opens a connection. An error means that no request was sent.
    pub async fn connect(&self) -> anyhow::Result<Connection> {
        Ok(Connection::new(tls_open(&self.tls, self.address).await?))
    }
}

/// A connection for one request at a time.
pub struct Connection {
    stream: TlsStream<TcpStream>,
    buffer: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    /// Status line and headers.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// A header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(':'));
        fields.find(|(given, _)| given.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    /// Returns the body, or an error if the status is not 2xx.
    pub fn success(self) -> anyhow::Result<Vec<u8>> {
        if !(200..300).contains(&self.status) {
            bail!("{}: {}", self.status, String::from_utf8_lossy(&self.body));
        }
        Ok(self.body)
    }
}

impl Connection {
    /// Wraps an open stream.
    pub fn new(stream: TlsStream<TcpStream>) -> Self {
        Self { stream, buffer: vec![0; BUFFER_MIN] }
    }

    /// Sends one JSON request and reads the response. `headers` are complete lines. After an error
    /// the connection is unusable, and the request may or may not have been received.
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &str,
        body: &[u8],
    ) -> anyhow::Result<Response> {
        self.exchange(method, path, &format!("{headers}Content-Type: application/json\r\n"), body)
            .await
    }

    /// Like `request`, with the content type in `headers`.
    pub async fn exchange(
        &mut self,
        method: &str,
        path: &str,
        headers: &str,
        body: &[u8],
    ) -> anyhow::Result<Response> {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {}\r\n\r\n",
            body.len()
        );
        self.stream.write_all(&[head.as_bytes(), body].concat()).await?;
        self.stream.flush().await?;
        let mut filled = 0;
        loop {
            if filled == self.buffer.len() {
                self.buffer.resize(RESPONSE_MAX.min(4 * filled), 0);
            }
            let free = self
                .buffer
                .get_mut(filled..)
                .filter(|b| !b.is_empty())
                .context("the response is too long")?;
            let n = self.stream.read(free).await?;
            if n == 0 {
                bail!("the connection was closed");
            }
            filled += n;
            let bytes = self.buffer.get(..filled).unwrap_or_default();
            let Some(end) = bytes.windows(4).position(|w| w == b"\r\n\r\n") else { continue };
            let head = std::str::from_utf8(bytes.get(..end).unwrap_or_default())?;
            let status = head.split(' ').nth(1).context("no status")?.parse()?;
            let mut response = Response { status, head: head.to_owned(), body: Vec::new() };
            let length: usize = response.header("content-length").map_or(Ok(0), str::parse)?;
            let Some(body) = bytes.get(end + 4..end + 4 + length) else { continue };
            response.body = body.to_vec();
            return Ok(response);
        }
    }

    /// Sends one GET and closes the connection. Returns the size of the response with its head,
    /// which may have any length.
    pub async fn read_whole(mut self, path: &str, headers: &str) -> anyhow::Result<usize> {
        let head =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
        self.stream.write_all(head.as_bytes()).await?;
        self.stream.flush().await?;
        let mut response = Vec::new();
        self.stream.read_to_end(&mut response).await?;
        let line = response.split(|&byte| byte == b'\r').next().unwrap_or_default();
        if !line.ends_with(b" 200 OK") {
            bail!("{path}: {}", String::from_utf8_lossy(line));
        }
        Ok(response.len())
    }
}
