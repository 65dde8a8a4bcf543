//! Reads request bodies with size limits, and streams buffered response bodies.

use crate::base::problem::Problem;
use crate::base::quota::Permit;
use crate::base::task::spawn;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use cvlan_core::rejection::Unknown;
use cvlan_core::released_text::UNKNOWN_FIELD;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Default maximum body size.
pub const BODY_MAX: usize = 1 << 20;
/// Maximum size of a body with a whole policy, or with the devices of a dry run.
pub const BODY_LARGE_MAX: usize = cvlan_core::policy::size::REQUEST_BYTES_MAX;
/// Maximum number of JSON objects in such a body. A parsed empty object takes about 200 bytes, so
/// the length alone does not bound memory.
const OBJECTS_MAX: usize = 100_000;
/// Maximum body size for unauthenticated callers. It fits a registration with the longest token and
/// CSR.
pub const BODY_UNAUTHENTICATED_MAX: usize = 32 << 10;
/// Up to this much of an oversized body is read and discarded, so that its sender sees the
/// response; then the connection is closed. Over HTTP/2 the rest stays unread, and the stream ends
/// with NO_ERROR (RFC 9113, section 8.1). curl 7.88 reports that as an error while it is still
/// sending.
pub const DISCARD_MAX: usize = 8 << 20;
/// Time allowed for draining the body of a request that was rejected before it was read.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for reading a request body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// A longer response is streamed in chunks of this size.
pub const CHUNK_BYTES: usize = 16 << 10;
/// Time allowed for the client to read such a response.
pub const RESPONSE_READ_TIMEOUT: Duration = Duration::from_secs(300);

/// The error that aborts a connection whose response is incomplete.
#[derive(Debug, thiserror::Error)]
#[error("the response was aborted before it was complete")]
pub struct ResponseAborted;

/// Streams a large response in chunks. It holds the permit until the last chunk is taken or the
/// time is up.
pub fn body_with_permit(response: Bytes, permit: Permit, within: Duration) -> Body {
    let rest = Arc::new(Mutex::new(Some((response, permit))));
    let (shared, (alive, dropped)) = (rest.clone(), oneshot::channel::<()>());
    spawn(async move {
        if timeout(within, dropped).await.is_err() {
            drop(rest.lock().take());
        }
    });
    Body::from_stream(futures_util::stream::poll_fn(move |_| {
        let _until_dropped = &alive;
        Poll::Ready(match &mut *shared.lock() {
            None => Some(Err(ResponseAborted)),
            Some((rest, _)) if rest.is_empty() => None,
            Some((rest, _)) => Some(Ok(rest.split_to(rest.len().min(CHUNK_BYTES)))),
        })
    }))
}

/// Reads a request's entire body, up to `max_bytes`.
pub async fn read_body(body: Body, max_bytes: usize) -> Result<Bytes, Problem> {
    let read = tokio::time::timeout(BODY_TIMEOUT, collect_body(body, max_bytes)).await;
    read.map_err(|_| {
        Problem::new(
            StatusCode::REQUEST_TIMEOUT,
            "body_slow",
            "the request body was not received within 30 s",
        )
    })?
}

async fn collect_body(body: Body, max_bytes: usize) -> Result<Bytes, Problem> {
    let truncated = |_| Problem::invalid("body_invalid", "the request body was truncated");
    // Most bodies arrive in one chunk, which is not copied.
    let (mut first, mut more, mut length) = (Bytes::new(), BytesMut::new(), 0);
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(truncated)?;
        length += chunk.len();
        if length > DISCARD_MAX {
            break;
        } else if length > max_bytes {
            // Keep reading and discard the rest, because a client that is still sending would not
            // see the response.
            (first, more) = (Bytes::new(), BytesMut::new());
        } else if first.is_empty() && more.is_empty() {
            first = chunk;
        } else {
            if more.is_empty() {
                more.extend_from_slice(&std::mem::take(&mut first));
            }
            more.extend_from_slice(&chunk);
        }
    }
    if length > max_bytes {
        let detail = format!("the request body exceeds the limit of {} KiB", max_bytes >> 10);
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", detail));
    }
    Ok(if more.is_empty() { first } else { more.freeze() })
}

/// A request body that hands back its unread remainder when it is dropped.
pub struct TrackedBody {
    body: Option<Incoming>,
    remainder_tx: Option<oneshot::Sender<Incoming>>,
}

/// The unread remainder of a request body. A client that is still sending may miss an early
/// response.
pub struct Unread(Option<oneshot::Receiver<Incoming>>);

/// Wraps a request, so that an unread body can be drained later.
pub fn with_unread(request: Request<Incoming>) -> (Request<TrackedBody>, Unread) {
    // A client that waits for "100 Continue" has sent nothing of its body.
    let watch = !request.body().is_end_stream() && !request.headers().contains_key(header::EXPECT);
    let (remainder_tx, unread) =
        if watch { Some(oneshot::channel()).unzip() } else { (None, None) };
    (request.map(|body| TrackedBody { body: Some(body), remainder_tx }), Unread(unread))
}

impl Unread {
    /// Reads and discards the remainder, unless it exceeds the body size limit.
    pub async fn discard(self) {
        let Some(body) = self.0.and_then(|mut unread| unread.try_recv().ok()) else { return };
        if body.size_hint().lower() > BODY_MAX as u64 {
            return;
        }
        let mut rest = Body::new(body).into_data_stream();
        let read = async {
            let mut length = 0;
            while let Some(Ok(chunk)) = rest.next().await {
                length += chunk.len();
                if length > BODY_MAX {
                    return;
                }
            }
        };
        // A slower client still gets its response.
        let _ = timeout(DRAIN_TIMEOUT, read).await;
    }
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Incoming::size_hint).unwrap_or_default()
    }
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        if let Some((body, remainder_tx)) = self.body.take().zip(self.remainder_tx.take())
            && !body.is_end_stream()
        {
            // The request may already be finished.
            let _ = remainder_tx.send(body);
        }
    }
}

/// Rejects a body that is not uncompressed JSON.
pub fn require_json(headers: &HeaderMap) -> Result<(), Problem> {
    let text = |name| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().trim();
    let unsupported =
        |code, detail: &'static str| Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, code, detail);
    let kind = text(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
    if !kind.eq_ignore_ascii_case(JSON) {
        let detail = "send the body as Content-Type: application/json";
        return Err(unsupported("content_type", detail).with_header(header::ACCEPT, JSON));
    }
    let coding = text(header::CONTENT_ENCODING);
    if !coding.is_empty() && !coding.eq_ignore_ascii_case(IDENTITY) {
        let detail =
            "send the body without Content-Encoding: compressed requests are not supported";
        let problem = unsupported("content_encoding", detail);
        return Err(problem.with_header(header::ACCEPT_ENCODING, IDENTITY));
    }
    Ok(())
}

/// Rejects a large body that would take far more memory than any valid request.
pub fn check_object_count(body: &[u8]) -> Result<(), Problem> {
    if body.len() <= BODY_MAX || body.iter().filter(|byte| **byte == b'{').count() <= OBJECTS_MAX {
        return Ok(());
    }
    let detail = format!("the request body exceeds the limit of {OBJECTS_MAX} JSON objects");
    Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", detail))
}

const JSON: &str = "application/json";
const IDENTITY: &str = "identity";

/// Parses JSON, rejecting unknown fields.
pub fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|e| {
        // serde has no error kind for this.
        let cause = e.to_string().starts_with(UNKNOWN_FIELD).then_some(Unknown::Field);
        Problem { cause, ..Problem::invalid("body_invalid", format!("invalid request body: {e}")) }
    })
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.to_proto()).unwrap_or_default();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(seconds) = self.retry_after {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if self.status == StatusCode::UNAUTHORIZED {
            // RFC 9110, section 15.5.2. Machines authenticate with a token or a certificate; only
            // the former has a scheme.
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        for (name, value) in self.headers {
            if let Ok(value) = HeaderValue::try_from(value) {
                headers.append(name, value);
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use crate::base::quota::Slots;
    use crate::http::body::*;
    use axum::body::to_bytes;
    use cvlan_core::id::TenantId;
    use cvlan_testkit::until_true;

    /// Waits for the only slot. `RESPONSE_READ_TIMEOUT` is longer than this wait, so it cannot be what frees it.
    async fn wait_for_slot(slots: &Slots, what: &str) {
        until_true(what, || slots.try_acquire(TenantId::default()).is_some()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn large_response_holds_its_slot_until_read_dropped_or_timed_out() {
        let (slots, response) = (Slots::new(1, 1), Bytes::from(vec![7; 3 * CHUNK_BYTES + 5]));
        let body = |within| {
            body_with_permit(
                response.clone(),
                slots.try_acquire(TenantId::default()).unwrap(),
                within,
            )
        };
        let read = body(RESPONSE_READ_TIMEOUT);
        assert!(slots.try_acquire(TenantId::default()).is_none());
        assert_eq!(to_bytes(read, usize::MAX).await.unwrap(), response);
        wait_for_slot(&slots, "read").await;

        let mut left = body(RESPONSE_READ_TIMEOUT).into_data_stream();
        assert_eq!(left.next().await.unwrap().unwrap().len(), CHUNK_BYTES);
        assert!(slots.try_acquire(TenantId::default()).is_none());
        drop(left);
        wait_for_slot(&slots, "left").await;

        let mut unread = body(Duration::from_millis(20)).into_data_stream();
        assert_eq!(unread.next().await.unwrap().unwrap().len(), CHUNK_BYTES);
        wait_for_slot(&slots, "too late, with a reader that is still there").await;
        assert!(unread.next().await.unwrap().is_err(), "and no shorter answer than there was");
    }
}
