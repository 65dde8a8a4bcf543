//! Both ends of the whois socket. It speaks HTTP, so that a reverse proxy can use it as its authentication server.

use super::{Lookup, Whois, WhoisError, look_up, parse_address, socket_path};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HOST};
use hyper::http::response::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Uri, client, server};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection carries one request, and ends within this time.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a request's head, to which proxies copy their client's cookies, and of a response's body.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The body of a failed lookup.
#[derive(Serialize, Deserialize)]
struct Problem {
    code: String,
    detail: String,
}

pub(super) async fn serve(stream: UnixStream, lookups: mpsc::Sender<Lookup>) {
    let service = service_fn(move |request: Request<Incoming>| {
        respond(requested_address(request.uri()), lookups.clone())
    });
    let mut server = server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
    server.keep_alive(false).half_close(true).max_buf_size(MESSAGE_BYTES_MAX);
    let connection = server.serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, connection).await {
        tracing::debug!("a client of the whois socket: {error}");
    }
}

/// Accepts exactly one parameter, because a proxy may append its client's query.
fn requested_address(uri: &Uri) -> Result<IpAddr, WhoisError> {
    let url =
        reqwest::Url::parse(&format!("http://localhost/?{}", uri.query().unwrap_or_default()));
    let parameters = Vec::from_iter(url.iter().flat_map(reqwest::Url::query_pairs));
    let address = match (uri.path(), parameters.as_slice()) {
        ("/whois", [(name, text)]) if name == "addr" => parse_address(text),
        _ => Err("expected GET /whois?addr=ADDRESS, without further parameters".to_owned()),
    };
    address.map_err(WhoisError::Invalid)
}

async fn respond(
    address: Result<IpAddr, WhoisError>,
    lookups: mpsc::Sender<Lookup>,
) -> Result<Response<Full<Bytes>>> {
    match async { look_up(&lookups, address?).await }.await {
        Ok(found) => {
            // Empty values are sent too, so that they replace those which a proxy's client has forged.
            let head = Response::builder()
                .header("cvlan-node", &found.name)
                .header("cvlan-node-id", &found.node_id)
                .header("cvlan-tags", found.tags.join(","))
                .header("cvlan-owner", &found.owner)
                .header("cvlan-owner-id", &found.owner_id);
            with_json(head, &found)
        }
        Err(error) => {
            // nginx turns 404 into an internal error.
            let (status, code) = match error {
                WhoisError::Invalid(_) => (StatusCode::BAD_REQUEST, "query_invalid"),
                WhoisError::Unknown(_) => (StatusCode::FORBIDDEN, "address_unknown"),
                WhoisError::SubnetHost { .. } => (StatusCode::FORBIDDEN, "subnet_host"),
                WhoisError::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            };
            let problem = Problem { code: code.to_owned(), detail: error.to_string() };
            with_json(Response::builder().status(status), &problem)
        }
    }
}

fn with_json(head: Builder, body: &impl Serialize) -> Result<Response<Full<Bytes>>> {
    let head = head.header(CONTENT_TYPE, "application/json").header(CACHE_CONTROL, "no-store");
    Ok(head.body(serde_json::to_vec(body)?.into())?)
}

/// Asks the daemon that has this control socket.
pub async fn query(ctrl_socket: &Path, address: IpAddr) -> Result<Whois> {
    let stream = UnixStream::connect(socket_path(ctrl_socket)).await.ok().context(
        "cvlan-ctrl is not running, not enrolled, or of an older version; see `cvlancli status`",
    )?;
    let exchange = async {
        let (mut sender, connection) = client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::get(format!("/whois?addr={address}")).header(HOST, "localhost");
        let response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;
        let is_found = response.status().is_success();
        let body = Limited::new(response.into_body(), MESSAGE_BYTES_MAX).collect().await;
        let body = body.map_err(anyhow::Error::msg)?.to_bytes();
        if !is_found {
            bail!(serde_json::from_slice::<Problem>(&body)?.detail);
        }
        Ok(serde_json::from_slice(&body)?)
    };
    timeout(CONNECTION_TIMEOUT, exchange)
        .await
        .context("cvlan-ctrl is not responding; see `cvlancli status`")?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_exactly_one_address() {
        for (uri, expected) in [
            ("/whois?addr=10.0.0.2", Some("10.0.0.2")),
            ("/whois?addr=10.0.0.2:443", Some("10.0.0.2")),
            ("/whois?addr=::ffff:10.0.0.2", Some("10.0.0.2")),
            ("/whois?addr=%5Bfd00%3A%3A2%5D%3A443", Some("fd00::2")),
            ("/whois?addr=10.0.0.2&addr=10.0.0.3", None),
            ("/whois?addr=db", None),
            ("/whois", None),
            ("/status?addr=10.0.0.2", None),
        ] {
            let found = requested_address(&uri.parse().unwrap()).ok().map(|it| it.to_string());
            assert_eq!(found.as_deref(), expected, "{uri}");
        }
    }
}
