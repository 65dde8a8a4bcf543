//! The HTTP proxy: CONNECT for any connection (RFC 9110, 9.3.6), and requests for `http://` URIs (RFC 9112).
//!
//! hyper parses and frames the messages on both connections. This file adapts the target and the header fields.

use super::connection::join;
use super::dial::Client;
use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1 as client;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, HOST, HeaderMap, HeaderName, HeaderValue, MAX_FORWARDS, TE,
    TRANSFER_ENCODING, UPGRADE, VIA,
};
use hyper::server::conn::http1 as server;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::{SockRef, TcpKeepalive};
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for reading a request head, and for the idle time between requests.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the rest of a request is read after the last response (RFC 9112, 9.6).
const LINGER: Duration = Duration::from_secs(5);
/// Only a TCP keepalive distinguishes a client that has disconnected from one that has half-closed.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Maximum number of header fields in a message.
const FIELDS_MAX: usize = 500;
/// Hop-by-hop header fields, besides those that `Connection` names.
const HOP_HEADERS: [&str; 4] =
    ["keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection"];
const USAGE: &str = "This is a proxy into a CVLAN. Use it as http_proxy, https_proxy or all_proxy.";

type Body = Either<Incoming, Full<Bytes>>;

/// The target server of a request.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    /// Without the brackets of an IPv6 address.
    host: String,
    port: u16,
    /// The value for `Host`.
    authority: String,
}

/// Serves the requests of one connection.
pub(super) async fn serve(stream: TcpStream, from: Client) -> io::Result<()> {
    // hyper consumes the stream, so a second descriptor controls how the connection ends.
    let socket = SockRef::from(&stream).try_clone()?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    let mut socket = TcpStream::from_std(socket.into())?;
    let (from, is_tunnel) = (&from, &AtomicBool::new(false));
    let service = service_fn(move |request: Request<Incoming>| async move {
        let is_connect = request.method() == Method::CONNECT;
        let mut response = respond(request, from).await;
        if is_connect && !response.status().is_success() {
            // The bytes that follow were meant for the tunnel, and must not run as the next request.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        is_tunnel.store(is_connect && response.status().is_success(), Relaxed);
        Ok::<_, Infallible>(response)
    });
    let mut server = server::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
    server.half_close(true).preserve_header_case(true).max_headers(FIELDS_MAX);
    let served = tokio::select! {
        served = server.serve_connection(TokioIo::new(stream), service).with_upgrades() => served,
        _ = socket.ready(Interest::ERROR) => return Err(ErrorKind::ConnectionReset.into()),
    };
    if served.as_ref().is_err_and(hyper::Error::is_user) {
        // The server's response was truncated. Send a reset, because an HTTP/1.0 client would treat
        // an orderly close as a complete response.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    } else if !is_tunnel.load(Relaxed) {
        // A close with unread bytes sends a reset, which can destroy the response.
        let _ = socket.shutdown().await;
        let _ = timeout(LINGER, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await;
    }
    served.map_err(io::Error::other)
}

async fn respond(mut request: Request<Incoming>, from: &Client) -> Response<Body> {
    let target = match check_host(&request).and_then(|()| target(request.method(), request.uri())) {
        Ok(target) => target,
        Err(reason) => return text(StatusCode::BAD_REQUEST, &reason),
    };
    let responded = match request.method() == Method::CONNECT {
        true => connect(request, target, from).await,
        false if is_last_hop(&mut request) => {
            let code = match request.method() == Method::OPTIONS {
                true => StatusCode::OK,
                false => StatusCode::NOT_IMPLEMENTED,
            };
            Ok(text(code, USAGE))
        }
        false => forward(request, target, from).await,
    };
    responded.unwrap_or_else(|error| {
        let code = match error.kind() {
            ErrorKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::BAD_GATEWAY,
        };
        text(code, &error.to_string())
    })
}

fn text(code: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::from(format!("{text}\n"))));
    *response.status_mut() = code;
    response
}

/// RFC 9112, 3.2. Many clients omit `Host` from CONNECT, where no server reads it.
fn check_host(request: &Request<Incoming>) -> Result<(), String> {
    let is_optional = request.version() == Version::HTTP_10 || request.method() == Method::CONNECT;
    match request.headers().get_all(HOST).iter().count() {
        0 if is_optional => Ok(()),
        1 => Ok(()),
        count => Err(format!("the request has {count} Host fields; send exactly one")),
    }
}

/// CONNECT uses the authority form, and all other methods use the absolute form (RFC 9112, 3.2).
fn target(method: &Method, uri: &Uri) -> Result<Target, String> {
    let Some(authority) = uri.authority() else { return Err(USAGE.to_owned()) };
    let default_port = match (method == Method::CONNECT, uri.scheme_str()) {
        (true, None) => None,
        (false, Some("http")) => Some(80),
        (true, Some(_)) => return Err(format!("CONNECT requires HOST:PORT, not {uri}")),
        (false, _) => return Err(format!("{uri} is not an http:// URI; use CONNECT for it")),
    };
    let host = authority.host();
    let without_user = authority.as_str().rsplit('@').next().unwrap_or_default();
    let port = match without_user.strip_prefix(host) {
        Some("" | ":") => default_port,
        rest => (rest.and_then(|rest| rest.strip_prefix(':')))
            .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))
            .and_then(|digits| digits.parse().ok()),
    };
    let Some(port) = port.filter(|port| *port > 0 && !host.is_empty()) else {
        return Err(format!("{without_user} needs a host, and a port from 1 to 65535"));
    };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let authority = without_user.trim_end_matches(':').to_owned();
    Ok(Target { host: bare.unwrap_or(host).to_owned(), port, authority })
}

/// Decrements `Max-Forwards`. Returns true if the request is for the proxy itself (RFC 9110,
/// 7.6.2).
fn is_last_hop(request: &mut Request<Incoming>) -> bool {
    let applies = [Method::OPTIONS, Method::TRACE].contains(request.method());
    let Some(value) = request.headers_mut().get_mut(MAX_FORWARDS).filter(|_| applies) else {
        return false;
    };
    let hops = value.to_str().ok().and_then(|hops| hops.parse::<u64>().ok());
    if let Some(hops @ 1..) = hops {
        *value = HeaderValue::from(hops - 1);
    }
    hops == Some(0)
}

/// Upgrades the connection to a tunnel once the target has accepted.
async fn connect(
    request: Request<Incoming>,
    Target { host, port, .. }: Target,
    from: &Client,
) -> io::Result<Response<Body>> {
    let mut target = from.dialer.dial(&host, port).await?;
    // Hold the client's permit for as long as the connection is open.
    let from = from.clone();
    tokio::spawn(async move {
        let joined = async {
            let upgraded = hyper::upgrade::on(request).await.map_err(io::Error::other)?;
            let parts = upgraded.downcast::<TokioIo<TcpStream>>();
            let parts =
                parts.map_err(|_| io::Error::other("unexpected connection type after upgrade"))?;
            // The client may have sent more than the request.
            target.write_all(&parts.read_buf).await?;
            join(&mut parts.io.into_inner(), target).await
        };
        let joined = joined.await;
        tracing::debug!(host, port, "connection closed: {joined:?}");
        drop(from);
    });
    Ok(Response::new(Either::Right(Full::default())))
}

/// Forwards a request on a new connection, and returns the response.
async fn forward(
    mut request: Request<Incoming>,
    target: Target,
    from: &Client,
) -> io::Result<Response<Body>> {
    let client_version = std::mem::replace(request.version_mut(), Version::HTTP_11);
    let accepts_trailers = elements(request.headers(), TE).any(|coding| coding == "trailers");
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let origin_form = format!("{}{query}", request.uri().path());
    *request.uri_mut() = origin_form.parse().map_err(io::Error::other)?;
    let headers = request.headers_mut();
    adapt_headers(headers, client_version);
    headers.insert(HOST, target.authority.parse().map_err(io::Error::other)?);
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.insert(CONNECTION, HeaderValue::from_static("te"));
    }

    let server = from.dialer.dial(&target.host, target.port).await?;
    let mut builder = client::Builder::new();
    builder.preserve_header_case(true).max_headers(FIELDS_MAX);
    // A proxy must repair both (RFC 9112, 5.1 and 5.2).
    builder.allow_spaces_after_header_name_in_responses(true);
    builder.allow_obsolete_multiline_headers_in_responses(true);
    let (mut sender, connection) =
        builder.handshake(TokioIo::new(server)).await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    let mut response = sender.send_request(request).await.map_err(io::Error::other)?;

    // With the server's HTTP/1.0, hyper could not use chunks, and the client could not detect a truncated body.
    let server_version = std::mem::replace(response.version_mut(), Version::HTTP_11);
    let has_length = response.body().size_hint().exact().is_some_and(|length| length > 0);
    let headers = response.headers_mut();
    adapt_headers(headers, server_version);
    if has_length {
        // hyper writes the length once, even if the server repeated it.
        headers.remove(CONTENT_LENGTH);
    }
    // hyper has decoded the chunks. Other transfer codings remain in the body.
    if elements(headers, TRANSFER_ENCODING).all(|coding| coding == "chunked") {
        headers.remove(TRANSFER_ENCODING);
    } else if client_version == Version::HTTP_10 {
        return Err(io::Error::other(
            "the response has a transfer coding that HTTP/1.0 does not support; use HTTP/1.1",
        ));
    }
    Ok(response.map(Either::Left))
}

/// The elements of a list-valued field, in lower case.
fn elements(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = String> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    let elements = values.flat_map(|value| value.split(',')).map(str::trim);
    elements.filter(|element| !element.is_empty()).map(str::to_ascii_lowercase)
}

/// Removes the hop-by-hop fields and adds `Via`. Framing fields are kept even if `Connection` lists
/// them.
fn adapt_headers(headers: &mut HeaderMap, received: Version) {
    let named = elements(headers, CONNECTION).filter_map(|name| name.parse().ok());
    let named: Vec<HeaderName> =
        named.filter(|name| ![CONTENT_LENGTH, TRANSFER_ENCODING].contains(name)).collect();
    let hop = HOP_HEADERS.map(HeaderName::from_static);
    for name in named.into_iter().chain(hop).chain([CONNECTION, TE, UPGRADE]) {
        headers.remove(name);
    }
    // RFC 9112, 6.3: the transfer coding overrides the length.
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let via = if received == Version::HTTP_10 { "1.0 cvlan" } else { "1.1 cvlan" };
    headers.append(VIA, HeaderValue::from_static(via));
}

#[cfg(test)]
mod tests;
