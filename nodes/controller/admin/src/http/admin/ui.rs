//! Serves the web UI from embedded files built by `make ui`. It loads nothing from other origins,
//! so it works air-gapped.

use crate::http::negotiation::{Condition, etag_of};
use axum::body::Body;
use axum::response::Response;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use rust_embed::RustEmbed;
use std::borrow::Cow;
use std::time::Duration;

#[derive(RustEmbed)]
#[folder = "../../../ui/dist"]
struct Files;

/// The Content-Security-Policy: the web UI may load from and connect to its own origin only.
pub const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
     connect-src 'self'; font-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

const NOT_BUILT: &str =
    "The web UI is not built into this binary; build it with `make ui`. The API is at /api/v1.\n";
const ALLOW: &str = "GET, HEAD, OPTIONS";

/// Serves a file of the web UI, or its index. `hsts` is the HSTS max-age. It is off unless
/// configured, because it covers every port of the host, and other services there may lack TLS.
pub fn serve(
    method: &Method,
    request_headers: &HeaderMap,
    path: &str,
    hsts: Option<Duration>,
) -> Response {
    let mut response = match *method {
        Method::GET | Method::HEAD => {
            not_modified_if_cached(request_headers, file(path.trim_start_matches('/')))
        }
        Method::OPTIONS => text(StatusCode::NO_CONTENT, ""),
        _ => text(
            StatusCode::METHOD_NOT_ALLOWED,
            "The web UI accepts only GET; the API is at /api/v1.\n",
        ),
    };
    let allows = !matches!(*method, Method::GET | Method::HEAD);
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if allows {
        headers.insert(header::ALLOW, HeaderValue::from_static(ALLOW));
    }
    let age = hsts.map(|age| HeaderValue::try_from(format!("max-age={}", age.as_secs())));
    if let Some(Ok(age)) = age {
        headers.insert(header::STRICT_TRANSPORT_SECURITY, age);
    }
    response
}

/// Returns 304 if the browser's cached copy is current.
fn not_modified_if_cached(request_headers: &HeaderMap, response: Response) -> Response {
    let cached = Condition::read(request_headers, header::IF_NONE_MATCH).ok().flatten();
    let etag = etag_of(response.headers());
    if !cached.zip(etag).is_some_and(|(cached, etag)| cached.matches_weakly(etag)) {
        return response;
    }
    let (mut parts, _) = response.into_parts();
    parts.status = StatusCode::NOT_MODIFIED;
    parts.headers.remove(header::CONTENT_TYPE);
    Response::from_parts(parts, Body::empty())
}

fn file(path: &str) -> Response {
    let path = if path.is_empty() { "index.html" } else { path };
    let (path, found) = match Files::get(path) {
        Some(found) => (path, found),
        // Names with a dot are files. Any other path is a client-side route.
        None if path.rsplit('/').next().is_some_and(|name| name.contains('.'))
            && path != "index.html" =>
        {
            return text(StatusCode::NOT_FOUND, "File not found.\n");
        }
        None => match Files::get("index.html") {
            Some(page) => ("index.html", page),
            None => return text(StatusCode::OK, NOT_BUILT),
        },
    };
    let hash: String =
        found.metadata.sha256_hash().iter().take(16).map(|b| format!("{b:02x}")).collect();
    let body = match found.data {
        Cow::Borrowed(data) => Body::from(bytes::Bytes::from_static(data)),
        Cow::Owned(data) => Body::from(data),
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type(path)));
    // Files under assets/ have a content hash in their name.
    let cache = if path.starts_with("assets/") {
        "public, max-age=31536000, immutable"
    } else {
        "no-cache"
    };
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(cache));
    if let Ok(etag) = HeaderValue::try_from(format!("\"{hash}\"")) {
        headers.insert(header::ETAG, etag);
    }
    response
}

fn text(status: StatusCode, text: &'static str) -> Response {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        "json" | "webmanifest" => "application/json",
        "txt" => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use crate::http::admin::ui::*;

    #[test]
    fn every_response_has_the_content_security_policy() {
        let none = HeaderMap::new();
        for (method, path, status) in [
            (Method::GET, "/", 200),
            (Method::GET, "/tenants/acme", 200),
            (Method::GET, "/assets/none.js", 404),
            (Method::GET, "/../../etc/passwd.txt", 404),
            (Method::OPTIONS, "/", 204),
            (Method::POST, "/", 405),
        ] {
            let response = serve(&method, &none, path, None);
            assert_eq!(response.status().as_u16(), status, "{method} {path}");
            assert_eq!(
                response.headers()[header::CONTENT_SECURITY_POLICY],
                CONTENT_SECURITY_POLICY
            );
            assert!(!response.headers().contains_key(header::STRICT_TRANSPORT_SECURITY));
            assert_eq!(response.headers().contains_key(header::ALLOW), method != Method::GET);
        }
        let hour = serve(&Method::GET, &none, "/", Some(Duration::from_secs(3600)));
        assert_eq!(hour.headers()[header::STRICT_TRANSPORT_SECURITY], "max-age=3600");
        let cached = [(header::IF_NONE_MATCH, hour.headers()[header::ETAG].clone())];
        let again = serve(&Method::GET, &HeaderMap::from_iter(cached), "/", None);
        assert_eq!(again.status(), StatusCode::NOT_MODIFIED);
    }

    /// Two clones of one commit must produce the same binary.
    #[test]
    fn file_timestamps_are_not_embedded() {
        let page = Files::get("index.html").unwrap().metadata;
        assert_eq!((page.last_modified(), page.created()), (Some(0), Some(0)));
    }
}
