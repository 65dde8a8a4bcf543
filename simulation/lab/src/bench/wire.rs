//! The load generator's connections: HTTP/1.1 or HTTP/2 to the CVLAN API, and gRPC to etcd. The HTTP/2 client
//! is hand-written, because a complete one takes CPU time from the server on the same machine and
//! makes it look slower.

use crate::https::{self, connector, tls_open};
use anyhow::{Context, bail, ensure};
use std::net::SocketAddr;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Size of the buffer for responses.
const RESPONSE_MAX: usize = 256 << 10;

/// A server.
pub(super) enum Target {
    /// A controller: HTTP/1.1, one request at a time.
    Http1(https::Target),
    Http2(SocketAddr, TlsConnector, Bodies),
}

/// The bodies of HTTP/2 requests and responses.
#[derive(Clone, Copy)]
pub(super) enum Bodies {
    Json,
    /// Messages with a prefix of five bytes.
    Grpc,
}

impl Bodies {
    /// The content of a successful response. This client does not decode headers.
    fn content(self, response: &[u8]) -> anyhow::Result<&[u8]> {
        let content = match self {
            // A created resource begins with its id, and a problem document does not.
            Self::Json => Some(response).filter(|it| it.starts_with(br#"{"id":"#)),
            // An error has no message, and is reported only in the trailers.
            Self::Grpc => response.get(5..),
        };
        let content = content.filter(|content| !content.is_empty());
        content.with_context(|| format!("refused: {}", String::from_utf8_lossy(response)))
    }
}

impl Target {
    /// A controller whose certificate is issued by `ca`.
    pub(super) fn controller(port: u16, ca: &Path) -> anyhow::Result<Self> {
        Ok(Self::Http1(https::Target::new(loopback(port), ca)?))
    }

    pub(super) fn controller_http2(port: u16, ca: &Path) -> anyhow::Result<Self> {
        Ok(Self::Http2(loopback(port), connector(ca, None, b"h2")?, Bodies::Json))
    }

    /// An etcd whose certificate is issued by `ca`. It requires a client certificate and key (PEM
    /// files).
    pub(super) fn etcd(port: u16, ca: &Path, own: (&Path, &Path)) -> anyhow::Result<Self> {
        Ok(Self::Http2(loopback(port), connector(ca, Some(own), b"h2")?, Bodies::Grpc))
    }

    /// A connection on which every request has this method, path and headers.
    pub(super) async fn connect(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<LoadConnection> {
        Ok(match self {
            Self::Http1(target) => {
                let line = |(name, value): &(&str, &str)| format!("{name}: {value}\r\n");
                LoadConnection::Http1(Http1 {
                    connection: target.connect().await?,
                    method: method.to_owned(),
                    path: path.to_owned(),
                    headers: headers.iter().map(line).collect(),
                    body: Vec::new(),
                })
            }
            Self::Http2(address, tls, bodies) => {
                let stream = tls_open(tls, *address).await?;
                let io = Io { stream, out: Vec::new(), buffer: vec![0; RESPONSE_MAX], filled: 0 };
                LoadConnection::Http2(Http2::new(io, *bodies, method, path, headers))
            }
        })
    }

    /// Sends one request on a new connection, and returns the response body.
    pub(super) async fn once(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> anyhow::Result<Vec<u8>> {
        let mut wire = self.connect(method, path, headers).await?;
        wire.queue_request(body);
        wire.await_responses(&mut Vec::new()).await
    }

    /// Sends one GET to a controller on a new connection. The response may have any length.
    pub(super) async fn read_whole(
        &self,
        path: &str,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<usize> {
        let Self::Http1(target) = self else { bail!("only controllers support this request") };
        let lines: String =
            headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        target.connect().await?.read_whole(path, &lines).await
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

pub(super) enum LoadConnection {
    Http1(Http1),
    Http2(Http2),
}

impl LoadConnection {
    /// Queues a request for the next [`LoadConnection::await_responses`], and returns its ID on this connection.
    /// HTTP/1.1 allows one at a time.
    pub(super) fn queue_request(&mut self, body: &[u8]) -> u32 {
        match self {
            Self::Http1(wire) => {
                wire.body = body.to_vec();
                0
            }
            Self::Http2(wire) => wire.queue_request(body),
        }
    }

    /// Sends the queued requests and waits for at least one response. Adds the completed IDs to
    /// `ids`, and returns the last body. Anything but success is an error.
    pub(super) async fn await_responses(&mut self, ids: &mut Vec<u32>) -> anyhow::Result<Vec<u8>> {
        match self {
            Self::Http1(wire) => wire.await_responses(ids).await,
            Self::Http2(wire) => wire.await_responses(ids).await,
        }
    }
}

/// A TLS stream with its read and write buffers.
struct Io {
    stream: TlsStream<TcpStream>,
    out: Vec<u8>,
    buffer: Vec<u8>,
    filled: usize,
}

impl Io {
    async fn flush(&mut self) -> anyhow::Result<()> {
        if !self.out.is_empty() {
            self.stream.write_all(&self.out).await?;
            self.stream.flush().await?;
            self.out.clear();
        }
        Ok(())
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        let free = self
            .buffer
            .get_mut(self.filled..)
            .filter(|b| !b.is_empty())
            .context("the response is too long")?;
        let n = self.stream.read(free).await?;
        ensure!(n > 0, "the connection was closed");
        self.filled += n;
        Ok(())
    }

    fn bytes(&self) -> &[u8] {
        self.buffer.get(..self.filled).unwrap_or_default()
    }

    fn consume(&mut self, n: usize) {
        self.buffer.copy_within(n..self.filled, 0);
        self.filled -= n;
    }
}

/// Requests that differ only in their bodies.
pub(super) struct Http1 {
    connection: https::Connection,
    method: String,
    path: String,
    headers: String,
    body: Vec<u8>,
}

impl Http1 {
    async fn await_responses(&mut self, ids: &mut Vec<u32>) -> anyhow::Result<Vec<u8>> {
        let Self { connection, method, path, headers, body } = self;
        let response = connection.request(method, path, headers, body).await?;
        ids.push(0);
        response.success()
    }
}

/// HTTP/2 (RFC 9113), for concurrent requests. The first request adds the headers
/// to the peer's HPACK table (RFC 7541), and later ones refer to them by index.
pub(super) struct Http2 {
    io: Io,
    bodies: Bodies,
    /// The first request's header block, then the others'.
    blocks: [Vec<u8>; 2],
    next: u32,
    /// The connection's flow control window.
    window: i64,
    /// The received parts of each response.
    responses: std::collections::BTreeMap<u32, Vec<u8>>,
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const FRAME_HEAD: usize = 9;
/// Number of entries in HPACK's static table. The dynamic table starts after them.
const STATIC_TABLE_LEN: usize = 61;

impl Http2 {
    fn new(mut io: Io, bodies: Bodies, method: &str, path: &str, headers: &[(&str, &str)]) -> Self {
        io.out.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        // Maximize the stream window (SETTINGS_INITIAL_WINDOW_SIZE) and the connection window, so
        // that flow control never delays responses.
        let [largest, more] = [0x7fff_ffff_u32, 0x7fff_ffff - 65_535].map(u32::to_be_bytes);
        frame(&mut io.out, SETTINGS, 0, 0, &[&[0, 4], &largest]);
        frame(&mut io.out, WINDOW_UPDATE, 0, 0, &[&more]);
        let pseudo = [
            (":method", method),
            (":scheme", "https"),
            (":path", path),
            (":authority", "localhost"),
        ];
        let json = matches!(bodies, Bodies::Json).then_some(&("content-type", "application/json"));
        let all: Vec<_> = pseudo.iter().chain(headers).chain(json).collect();
        let mut blocks = [Vec::new(), Vec::new()];
        let [first, others] = &mut blocks;
        for (i, (name, value)) in all.iter().enumerate() {
            first.push(0x40);
            for text in [&*name.to_ascii_lowercase(), value] {
                integer(first, 0, 7, text.len());
                first.extend_from_slice(text.as_bytes());
            }
            integer(others, 0x80, 7, STATIC_TABLE_LEN + all.len() - i);
        }
        Self { io, bodies, blocks, next: 1, window: 65_535, responses: Default::default() }
    }

    fn queue_request(&mut self, body: &[u8]) -> u32 {
        let id = self.next;
        self.next += 2;
        let [first, others] = &self.blocks;
        frame(&mut self.io.out, HEADERS, END_HEADERS, id, &[if id == 1 { first } else { others }]);
        let [a, b, c, d] = (body.len() as u32).to_be_bytes();
        let prefix: &[u8] = match self.bodies {
            Bodies::Json => &[],
            Bodies::Grpc => &[0, a, b, c, d],
        };
        frame(&mut self.io.out, DATA, END_STREAM, id, &[prefix, body]);
        self.window -= (prefix.len() + body.len()) as i64;
        self.responses.insert(id, Vec::new());
        id
    }

    async fn await_responses(&mut self, ids: &mut Vec<u32>) -> anyhow::Result<Vec<u8>> {
        ensure!(self.window >= 0, "the server's window is too small for this load");
        let mut last = None;
        while last.is_none() {
            self.io.flush().await?;
            self.io.fill().await?;
            while let Some((kind, flags, id, payload)) = self.frame()? {
                if kind == DATA {
                    self.responses
                        .get_mut(&id)
                        .context("data for an unknown request")?
                        .extend_from_slice(&payload);
                }
                if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
                    let response =
                        self.responses.remove(&id).context("end of an unknown request")?;
                    last = Some(self.bodies.content(&response)?.to_vec());
                    ids.push(id);
                }
            }
        }
        self.io.flush().await?;
        last.context("nothing")
    }

    /// The next complete frame. Connection-level frames are handled here.
    fn frame(&mut self) -> anyhow::Result<Option<Frame>> {
        loop {
            let Some((head, rest)) = self.io.bytes().split_first_chunk::<FRAME_HEAD>() else {
                return Ok(None);
            };
            let [l0, l1, l2, kind, flags, s0, s1, s2, s3] = *head;
            let length = u32::from_be_bytes([0, l0, l1, l2]) as usize;
            let Some(payload) = rest.get(..length).map(<[u8]>::to_vec) else { return Ok(None) };
            self.io.consume(FRAME_HEAD + length);
            let id = u32::from_be_bytes([s0, s1, s2, s3]);
            match kind {
                SETTINGS if flags & ACK == 0 => frame(&mut self.io.out, SETTINGS, ACK, 0, &[]),
                PING if flags & ACK == 0 => frame(&mut self.io.out, PING, ACK, 0, &[&payload]),
                WINDOW_UPDATE if id == 0 => {
                    let by: [u8; 4] = payload
                        .as_slice()
                        .try_into()
                        .context("a window update of invalid length")?;
                    self.window += i64::from(u32::from_be_bytes(by));
                }
                RST_STREAM | GOAWAY => {
                    bail!("the server closed the stream or the connection: {payload:x?}")
                }
                DATA | HEADERS => return Ok(Some((kind, flags, id, payload))),
                _ => {}
            }
        }
    }
}

/// Kind, flags, stream, payload.
type Frame = (u8, u8, u32, Vec<u8>);

fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, id: u32, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.extend_from_slice((length as u32).to_be_bytes().get(1..).unwrap_or_default());
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&id.to_be_bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Encodes an integer with a prefix of `bits` bits (RFC 7541 §5.1).
fn integer(out: &mut Vec<u8>, pattern: u8, bits: u32, value: usize) {
    let prefix_max = (1usize << bits) - 1;
    if value < prefix_max {
        return out.push(pattern | value as u8);
    }
    out.push(pattern | prefix_max as u8);
    let mut rest = value - prefix_max;
    while rest >= 128 {
        out.push((rest % 128) as u8 | 128);
        rest /= 128;
    }
    out.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_resource_is_a_success() {
        assert!(Bodies::Json.content(br#"{"id":"1","ssh":{"detail":"it has no agent"}}"#).is_ok());
        assert!(Bodies::Json.content(br#"{"type":"about:blank","detail":"busy"}"#).is_err());
    }

    #[test]
    fn integers_match_rfc_examples() {
        // RFC 7541 C.1.1, C.1.2, C.1.3.
        for (bits, value, want) in
            [(5, 10, vec![10]), (5, 1337, vec![31, 154, 10]), (8, 42, vec![42])]
        {
            let mut out = Vec::new();
            integer(&mut out, 0, bits, value);
            assert_eq!(out, want);
        }
    }
}
