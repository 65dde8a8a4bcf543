//! Bodies: of requests, read whole and bounded; of answers that are ready before they are sent.

use crate::base::problem::Problem;
use crate::base::quota::Turn;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use cvlan_core::rejection::Unknown;
use cvlan_core::released_text::UNKNOWN_FIELD;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use serde::de::DeserializeOwned;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The longest body that is read.
pub const BODY_MAX: usize = 1 << 20;
/// The longest body with a whole policy, or with the devices of a dry run.
pub const BODY_LARGE_MAX: usize = cvlan_core::policy::size::REQUEST_BYTES_MAX;
/// JSON objects in such a body. Parsed, an empty object takes some 200 bytes, so the length alone does not bound memory.
const OBJECTS_MAX: usize = 100_000;
/// And of who has proven nothing yet: a registration with the longest token and request for a
/// certificate fits.
pub const BODY_UNPROVEN_MAX: usize = 32 << 10;
/// Of a longer one so much is read and thrown away, so that its sender sees the answer; then the
/// connection ends. Over HTTP/2 the rest stays unread, and the stream ends with NO_ERROR (RFC 9113,
/// section 8.1). curl 7.88 reports that as an error while it is still sending.
pub const DISCARD_MAX: usize = 8 << 20;
/// A request that is refused before its body was read: the rest must come within this.
const UNREAD_TIME: Duration = Duration::from_secs(2);
/// A body must be there within this.
pub const BODY_TIME: Duration = Duration::from_secs(30);
/// An answer that is longer waits for its reader in pieces of so many bytes.
pub const PIECE: usize = 16 << 10;
/// It must be read within this.
pub const READ_TIME: Duration = Duration::from_secs(300);

/// What a connection is broken with whose answer ends before its end.
#[derive(Debug, thiserror::Error)]
#[error("the answer was ended before its end")]
pub struct Broken;

/// A long answer, in pieces: until the last one is taken, or this time is over, it has a turn.
pub fn body_with_permit(answer: Bytes, turn: Turn, within: Duration) -> Body {
    let rest = Arc::new(Mutex::new(Some((answer, turn))));
    let (taken, (alive, gone)) = (rest.clone(), oneshot::channel::<()>());
    tokio::spawn(async move {
        if timeout(within, gone).await.is_err() {
            drop(rest.lock().unwrap_or_else(PoisonError::into_inner).take());
        }
    });
    Body::from_stream(futures_util::stream::poll_fn(move |_| {
        let _until_dropped = &alive;
        Poll::Ready(match &mut *taken.lock().unwrap_or_else(PoisonError::into_inner) {
            None => Some(Err(Broken)),
            Some((rest, _)) if rest.is_empty() => None,
            Some((rest, _)) => Some(Ok(rest.split_to(rest.len().min(PIECE)))),
        })
    }))
}

/// Reads a request's body whole, at most `most` bytes.
pub async fn body_read(body: Body, most: usize) -> Result<Bytes, Problem> {
    let read = tokio::time::timeout(BODY_TIME, gather(body, most)).await;
    read.map_err(|_| {
        Problem::new(StatusCode::REQUEST_TIMEOUT, "body_slow", "the body did not come in 30 s")
    })?
}

async fn gather(body: Body, most: usize) -> Result<Bytes, Problem> {
    let cut = |_| Problem::invalid("body_invalid", "the body was cut off");
    // Most come in one piece, which is not copied.
    let (mut whole, mut more, mut length) = (Bytes::new(), BytesMut::new(), 0);
    let mut pieces = body.into_data_stream();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(cut)?;
        length += piece.len();
        if length > DISCARD_MAX {
            break;
        } else if length > most {
            // Read on without keeping it: one who is still sending does not see the answer.
            (whole, more) = (Bytes::new(), BytesMut::new());
        } else if whole.is_empty() && more.is_empty() {
            whole = piece;
        } else {
            if more.is_empty() {
                more.extend_from_slice(&std::mem::take(&mut whole));
            }
            more.extend_from_slice(&piece);
        }
    }
    if length > most {
        let detail = format!("a body is at most {} KiB here", most >> 10);
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", detail));
    }
    Ok(if more.is_empty() { whole } else { more.freeze() })
}

/// The body of a request. What of it is not read comes back when it is dropped.
pub struct Watched {
    body: Option<Incoming>,
    back: Option<oneshot::Sender<Incoming>>,
}

/// The rest of a request's body that was not read. A client that is still sending may not see an
/// answer that comes before.
pub struct Unread(Option<oneshot::Receiver<Incoming>>);

/// Watches whether a request's body is read.
pub fn with_unread(request: Request<Incoming>) -> (Request<Watched>, Unread) {
    // A client that waits for "100 Continue" has sent nothing of its body.
    let watch = !request.body().is_end_stream() && !request.headers().contains_key(header::EXPECT);
    let (back, unread) = if watch { Some(oneshot::channel()).unzip() } else { (None, None) };
    (request.map(|body| Watched { body: Some(body), back }), Unread(unread))
}

impl Unread {
    /// Reads and throws away what is left, if it is short enough to be a request's body.
    pub async fn discard(self) {
        let Some(body) = self.0.and_then(|mut unread| unread.try_recv().ok()) else { return };
        if body.size_hint().lower() > BODY_MAX as u64 {
            return;
        }
        let mut rest = Body::new(body).into_data_stream();
        let read = async {
            let mut length = 0;
            while let Some(Ok(piece)) = rest.next().await {
                length += piece.len();
                if length > BODY_MAX {
                    return;
                }
            }
        };
        // A client that is slower gets its answer all the same.
        let _ = timeout(UNREAD_TIME, read).await;
    }
}

impl HttpBody for Watched {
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

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some((body, back)) = self.body.take().zip(self.back.take())
            && !body.is_end_stream()
        {
            // The request may be over.
            let _ = back.send(body);
        }
    }
}

/// Refuses a body that is not sent as JSON, or not as it is.
pub fn json_expected(headers: &HeaderMap) -> Result<(), Problem> {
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
        let detail = "send the body without Content-Encoding: it is not unpacked here";
        let problem = unsupported("content_encoding", detail);
        return Err(problem.with_header(header::ACCEPT_ENCODING, IDENTITY));
    }
    Ok(())
}

/// Refuses a large body that would take far more memory than any valid request.
pub fn check_object_count(body: &[u8]) -> Result<(), Problem> {
    if body.len() <= BODY_MAX || body.iter().filter(|byte| **byte == b'{').count() <= OBJECTS_MAX {
        return Ok(());
    }
    let detail = format!("a body has at most {OBJECTS_MAX} JSON objects here");
    Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", detail))
}

const JSON: &str = "application/json";
const IDENTITY: &str = "identity";

/// Reads JSON; an unknown field is refused.
pub fn json_read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|e| {
        // serde has no error kind for this.
        let cause = e.to_string().starts_with(UNKNOWN_FIELD).then_some(Unknown::Field);
        Problem {
            cause,
            ..Problem::invalid("body_invalid", format!("the body cannot be read: {e}"))
        }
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
            // RFC 9110, section 15.5.2. Machines prove themselves by a token or a certificate; only
            // the first has a scheme.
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

    /// Waits for the only slot. `READ_TIME` is longer than this wait, so it cannot be what frees it.
    async fn free(turns: &Slots, what: &str) {
        until_true(what, || turns.take(TenantId::default()).is_some()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_answer_has_its_turn_until_it_is_read_left_or_too_late() {
        let (turns, answer) = (Slots::new(1, 1), Bytes::from(vec![7; 3 * PIECE + 5]));
        let body = |within| {
            body_with_permit(answer.clone(), turns.take(TenantId::default()).unwrap(), within)
        };
        let read = body(READ_TIME);
        assert!(turns.take(TenantId::default()).is_none());
        assert_eq!(to_bytes(read, usize::MAX).await.unwrap(), answer);
        free(&turns, "read").await;

        let mut left = body(READ_TIME).into_data_stream();
        assert_eq!(left.next().await.unwrap().unwrap().len(), PIECE);
        assert!(turns.take(TenantId::default()).is_none());
        drop(left);
        free(&turns, "left").await;

        let mut unread = body(Duration::from_millis(20)).into_data_stream();
        assert_eq!(unread.next().await.unwrap().unwrap().len(), PIECE);
        free(&turns, "too late, with a reader that is still there").await;
        assert!(unread.next().await.unwrap().is_err(), "and no shorter answer than there was");
    }
}
