//! Tests the proxy between a client and a server that both write raw HTTP on loopback.

use super::*;
use crate::userspace::resolver::tests::server;
use crate::userspace::{Dialer, Proxy, Stack};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

#[test]
fn target_is_parsed_from_the_request() {
    for (method, uri, expected) in [
        (
            "GET",
            "http://db.office.internal/a?b",
            Some(("db.office.internal", 80, "db.office.internal")),
        ),
        ("GET", "http://[fd00::3]:8080/", Some(("fd00::3", 8080, "[fd00::3]:8080"))),
        ("GET", "HTTP://user:secret@db:/", Some(("db", 80, "db"))),
        ("CONNECT", "db:443", Some(("db", 443, "db:443"))),
        ("CONNECT", "[fd00::3]:443", Some(("fd00::3", 443, "[fd00::3]:443"))),
        ("CONNECT", "db", None),
        ("CONNECT", "db:99999", None),
        ("CONNECT", "http://db:80/", None),
        ("GET", "http://db:99999/", None),
        ("GET", "http://db:0/", None),
        ("GET", "http://db:+80/", None),
        ("GET", "http://db:www/", None),
        ("GET", "http://:80/", None),
        ("GET", "db:80", None),
        ("GET", "/", None),
        ("OPTIONS", "*", None),
        ("GET", "https://db/", None),
    ] {
        // hyper itself rejects a URI that does not parse.
        let found = uri.parse().ok().and_then(|uri| target(&method.parse().unwrap(), &uri).ok());
        let found = found.as_ref().map(|it| (it.host.as_str(), it.port, it.authority.as_str()));
        assert_eq!(found, expected, "{method} {uri}");
    }
}

/// The bytes of one exchange in lower case, with `@` for the server's address and `|` for CRLF.
#[derive(Debug)]
struct Exchange {
    forwarded: String,
    response: String,
    is_reset: bool,
}

/// The client closes its sending half after `request`. The server responds once it has read `last`, and closes.
async fn exchange(request: &str, last: &str, response: &str) -> Exchange {
    let dialer = Dialer::new(Stack::with_published_ports(Vec::new()).0, server(), Vec::new());
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), dialer).await.unwrap();
    let mut client = TcpStream::connect(proxy.address().unwrap()).await.unwrap();
    let proxy = tokio::spawn(proxy.run());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let wire = |text: &str| text.replace('@', &address).replace('|', "\r\n").into_bytes();
    let shown = |bytes: &[u8]| {
        String::from_utf8_lossy(bytes).replace(&address, "@").replace("\r\n", "|").to_lowercase()
    };
    let (mut forwarded, mut received) = (Vec::new(), Vec::new());
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        while !forwarded.ends_with(&wire(last)) {
            assert!(stream.read_buf(&mut forwarded).await.unwrap() > 0, "{}", shown(&forwarded));
        }
        stream.write_all(&wire(response)).await.unwrap();
        drop(stream);
        std::future::pending::<Infallible>().await
    };
    client.write_all(&wire(request)).await.unwrap();
    client.shutdown().await.unwrap();
    let read = tokio::select! {
        never = server => match never {},
        read = timeout(cvlan_testkit::TEST_TIMEOUT, client.read_to_end(&mut received)) => read,
    };
    proxy.abort();
    let is_reset = read.unwrap_or_else(|_| panic!("{request}: {}", shown(&forwarded))).is_err();
    Exchange { forwarded: shown(&forwarded), response: shown(&received), is_reset }
}

/// Each word of `expected` is in `text`; a word after `!` is not. `_` stands for a space.
#[track_caller]
fn check(text: &str, expected: &str) {
    for word in expected.split(' ').map(|word| word.replace('_', " ")) {
        let (part, is_wanted) = word.strip_prefix('!').map_or((&*word, true), |part| (part, false));
        assert_eq!(text.contains(part), is_wanted, "{word} in {text}");
    }
}

const GET: &str = "GET http://@/ HTTP/1.1|Host: @||";
const EMPTY: &str = "HTTP/1.1 204 No Content||";

#[tokio::test]
async fn a_request_reaches_the_server_with_its_host_and_its_body() {
    for (request, last, expected) in [
        ("GET http://@?a HTTP/1.0||", "||", "get_/?a_http/1.1| |host:_@| |via:_1.0_cvlan|"),
        ("GET http://@/ HTTP/1.1|Host: other||", "||", "|host:_@| !other"),
        (
            "GET http://@/ HTTP/1.1|Host: @|Connection: host, a|A: 1|TE: gzip||",
            "||",
            "|host:_@| !|a: !gzip",
        ),
        (
            "GET http://@/ HTTP/1.1|Host: @|Transfer-Encoding: chunked||2|hi|0||",
            "0||",
            "chunked| |hi|",
        ),
        (
            "PUT http://@/ HTTP/1.1|Host: @|Content-Length: 1|Transfer-Encoding: gzip, chunked||2|hi|0||",
            "0||",
            "gzip,_chunked| |hi| !content-length",
        ),
        (
            "GET http://@/ HTTP/1.1|Host: @|Connection: content-length|Content-Length: 2||hi",
            "hi",
            "length:_2|",
        ),
        ("OPTIONS http://@/ HTTP/1.1|Host: @|Max-Forwards: 3||", "||", "max-forwards:_2|"),
        ("CONNECT @ HTTP/1.1||early", "early", "early !connect"),
    ] {
        let seen = exchange(request, last, EMPTY).await;
        check(&seen.forwarded, expected);
        check(&seen.response, "_204_");
    }
}

#[tokio::test]
async fn data_after_a_rejected_connect_is_not_parsed_as_a_request() {
    let seen = exchange(&format!("CONNECT 127.0.0.1:99999 HTTP/1.1||{GET}"), "||", EMPTY).await;
    check(&seen.response, "_400_ connection:_close !_204_");
    assert_eq!(seen.forwarded, "");
}

#[tokio::test]
async fn a_bad_request_is_not_forwarded() {
    for request in [
        "GET http://@/ HTTP/1.1||",
        "GET http://@/ HTTP/1.1|Host: a|Host: b||",
        "GET http://127.0.0.1:99999/ HTTP/1.1|Host: a||",
        "PUT http://@/ HTTP/1.1|Host: @|Content-Length: 1|Content-Length: 2||hi",
        "PUT http://@/ HTTP/1.1|Host: @|Transfer-Encoding: gzip||hi",
    ] {
        let seen = exchange(request, "||", EMPTY).await;
        check(&seen.response, "_400_");
        assert_eq!(seen.forwarded, "", "{request}");
    }
}

#[tokio::test]
async fn response_is_complete_or_detectably_truncated() {
    let old = "GET http://@/ HTTP/1.0||";
    for (request, response, expected) in [
        (
            GET,
            "HTTP/1.1 200 OK|Content-Length: 2|Transfer-Encoding: chunked||5|hello|0||",
            "|hello|0|| !length",
        ),
        (
            GET,
            "HTTP/1.1 200 OK|Transfer-Encoding: gzip, chunked||5|hello|0||",
            "gzip,_chunked| |hello|0||",
        ),
        (GET, "HTTP/1.1 200 OK|Content-Length: 5, 5||hello", "length:_5| ||hello"),
        (GET, "HTTP/1.0 200 OK||hello", "http/1.1_200 |hello|0||"),
        (GET, "HTTP/1.1 200 OK|A : 1| 2|Content-Length: 5||hello", "|a:_1 ||hello"),
        (GET, "HTTP/1.1 200 OK|Content-Length: 1|Content-Length: 5||hello", "_502_"),
        ("HEAD http://@/ HTTP/1.1|Host: @||", "HTTP/1.1 200 OK|Content-Length: 5||", "length:_5|"),
        (old, "HTTP/1.1 200 OK|Transfer-Encoding: chunked||5|hello|0||", "||hello !chunked"),
        (old, "HTTP/1.1 200 OK|Transfer-Encoding: gzip, chunked||5|hello|0||", "_502_"),
    ] {
        let seen = exchange(request, "||", response).await;
        check(&seen.response, expected);
        assert!(!seen.is_reset, "{seen:?}");
    }
    for request in [GET, old] {
        let cut = "HTTP/1.1 200 OK|Transfer-Encoding: chunked||5|hello|";
        let seen = exchange(request, "||", cut).await;
        assert!(seen.is_reset, "{seen:?}");
    }
}
