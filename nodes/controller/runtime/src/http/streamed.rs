//! Streamed responses. Each buffers a bounded number of bytes, regardless of chunk size, and holds
//! its permit until the reader has consumed everything.
//!
//! ```text
//!  send ─► capacity? ─ yes ─► queue, QUEUE_BYTES ─► hyper, when the connection is writable ─► reader
//!            └ no ─► waits ─► the reader stalls for SEND_TIMEOUT, or disconnects ─► queue and permit are released
//! ```

use crate::base::quota::Permit;
use crate::http::body::{CHUNK_BYTES, ResponseAborted};
use axum::body::Body;
use bytes::Bytes;
use futures_util::Stream;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Maximum bytes of one response waiting to be written to its connection.
pub const QUEUE_BYTES: usize = 256 << 10;
/// Time allowed for the reader to consume a chunk.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a response cannot be sent any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The connection is closed.
    #[error("the client has disconnected")]
    Disconnected,
    /// The connection is open, but the client is not reading.
    #[error("the client has stopped reading")]
    Stalled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// More data may follow.
    Open,
    /// The whole response has been queued.
    Ended,
    /// The response was aborted, which its reader must be able to detect.
    Broken,
    /// The reader has disconnected.
    Disconnected,
}

struct Queue {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    state: State,
    reader: Option<Waker>,
    permit: Option<Permit>,
}

impl Queue {
    /// Releases the response's buffers and permit.
    fn close(&mut self, state: State) -> Option<Waker> {
        self.state = state;
        (self.chunks, self.bytes, self.permit) = (VecDeque::new(), 0, None);
        self.reader.take()
    }
}

struct Shared {
    queue: Mutex<Queue>,
    /// Notified when the reader consumes a chunk or disconnects.
    consumed: Notify,
    timeout_after: Duration,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    fn close(&self, state: State) {
        let reader = self.queue().close(state);
        reader.into_iter().for_each(Waker::wake);
    }
}

/// The writer's side of a response.
pub struct BodySender {
    shared: Arc<Shared>,
    /// The final state if this is dropped before [`BodySender::end`].
    state_on_drop: State,
}

/// Creates a response that may end at any time.
pub fn stream(permit: Permit) -> (BodySender, Body) {
    channel(Some(permit), State::Ended, SEND_TIMEOUT)
}

/// Creates a response whose body is aborted, not just truncated, unless it is ended explicitly.
pub fn finite(permit: Option<Permit>) -> (BodySender, Body) {
    channel(permit, State::Broken, SEND_TIMEOUT)
}

fn channel(
    permit: Option<Permit>,
    state_on_drop: State,
    timeout_after: Duration,
) -> (BodySender, Body) {
    let queue =
        Queue { chunks: VecDeque::new(), bytes: 0, state: State::Open, reader: None, permit };
    let shared =
        Arc::new(Shared { queue: Mutex::new(queue), consumed: Notify::new(), timeout_after });
    (BodySender { shared: shared.clone(), state_on_drop }, Body::from_stream(Reader(shared)))
}

impl BodySender {
    /// Returns once the last of these bytes has been queued.
    pub async fn send(&self, mut chunk: Bytes) -> Result<(), SendError> {
        while !chunk.is_empty() {
            self.wait_until(|queue| queue.bytes < QUEUE_BYTES).await?;
            let mut next = chunk.split_to(chunk.len().min(CHUNK_BYTES));
            if !chunk.is_empty() {
                // A slice would keep the whole buffer in memory.
                next = Bytes::copy_from_slice(&next);
            }
            let mut queue = self.shared.queue();
            queue.bytes += next.len();
            queue.chunks.push_back(next);
            let reader = queue.reader.take();
            drop(queue);
            reader.into_iter().for_each(Waker::wake);
        }
        Ok(())
    }

    /// Returns once the reader has consumed everything sent so far.
    pub async fn consumed(&self) -> Result<(), SendError> {
        self.wait_until(|queue| queue.chunks.is_empty()).await
    }

    /// Ends the response. Returns once the reader has consumed it, holding the permit until then.
    pub async fn end(self) -> Result<(), SendError> {
        let reader = {
            let mut queue = self.shared.queue();
            if queue.state == State::Open {
                queue.state = State::Ended;
            }
            queue.reader.take()
        };
        reader.into_iter().for_each(Waker::wake);
        self.consumed().await?;
        self.shared.queue().permit = None;
        Ok(())
    }

    /// Returns once the reader has disconnected.
    pub async fn disconnected(&self) {
        while self.shared.queue().state != State::Disconnected {
            self.shared.consumed.notified().await;
        }
    }

    /// Waits for the condition, as long as the reader keeps making progress.
    async fn wait_until(&self, condition: impl Fn(&Queue) -> bool) -> Result<(), SendError> {
        loop {
            {
                let queue = self.shared.queue();
                match queue.state {
                    State::Disconnected => return Err(SendError::Disconnected),
                    _ if condition(&queue) => return Ok(()),
                    State::Open | State::Ended | State::Broken => {}
                }
            }
            if timeout(self.shared.timeout_after, self.shared.consumed.notified()).await.is_err() {
                self.shared.close(State::Broken);
                return Err(SendError::Stalled);
            }
        }
    }
}

impl Drop for BodySender {
    fn drop(&mut self) {
        if self.shared.queue().state == State::Open {
            self.shared.close(self.state_on_drop);
        }
    }
}

/// The reader's side.
struct Reader(Arc<Shared>);

impl Stream for Reader {
    type Item = Result<Bytes, ResponseAborted>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut queue = self.0.queue();
        if let Some(chunk) = queue.chunks.pop_front() {
            queue.bytes -= chunk.len();
            drop(queue);
            self.0.consumed.notify_one();
            return Poll::Ready(Some(Ok(chunk)));
        }
        match queue.state {
            State::Open => {
                queue.reader = Some(context.waker().clone());
                Poll::Pending
            }
            State::Ended | State::Disconnected => Poll::Ready(None),
            State::Broken => {
                queue.state = State::Ended;
                Poll::Ready(Some(Err(ResponseAborted)))
            }
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.close(State::Disconnected);
        self.0.consumed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use crate::base::quota::Slots;
    use crate::http::streamed::*;
    use axum::body::to_bytes;
    use cvlan_core::id::TenantId;
    use futures_util::StreamExt;

    const LONG: usize = 4 * QUEUE_BYTES + 5;

    /// Creates a pool with a single permit, and a response that holds it.
    fn start_response(state_on_drop: State, timeout_after: Duration) -> (Slots, BodySender, Body) {
        let permits = Slots::new(1, 1);
        let permit = permits.try_acquire(TenantId::default());
        let (sender, body) = channel(permit, state_on_drop, timeout_after);
        (permits, sender, body)
    }

    fn is_free(permits: &Slots) -> bool {
        permits.try_acquire(TenantId::default()).is_some()
    }

    #[tokio::test]
    async fn response_holds_its_permit_until_fully_read() {
        let (permits, sender, body) = start_response(State::Broken, SEND_TIMEOUT);
        let sent = tokio::spawn(async move {
            sender.send(vec![7; LONG].into()).await?;
            sender.end().await
        });
        let mut body = body.into_data_stream();
        let mut read = 0;
        while read < LONG {
            assert!(!is_free(&permits), "after {read} bytes");
            let chunk = body.next().await.unwrap().unwrap();
            assert!(chunk.len() <= CHUNK_BYTES);
            read += chunk.len();
        }
        assert_eq!(sent.await.unwrap(), Ok(()));
        assert!(is_free(&permits), "also if the end of the body is not asked for");
        assert!(body.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_holds_few_bytes_and_loses_its_permit() {
        let soon = Duration::from_millis(20);
        let (permits, sender, body) = start_response(State::Broken, soon);
        let mut sending = std::pin::pin!(sender.send(vec![7; LONG].into()));
        assert!(futures_util::poll!(sending.as_mut()).is_pending());
        assert_eq!(sender.shared.queue().bytes, QUEUE_BYTES);
        assert!(!is_free(&permits));
        assert_eq!(sending.await, Err(SendError::Stalled));
        assert!(is_free(&permits) && sender.shared.queue().chunks.is_empty());
        assert!(to_bytes(body, usize::MAX).await.is_err(), "no shorter answer than there was");

        // The same applies if the whole response fits into the queue.
        let (permits, sender, _body) = start_response(State::Broken, soon);
        sender.send(vec![7; 5].into()).await.unwrap();
        assert_eq!(sender.end().await, Err(SendError::Stalled));
        assert!(is_free(&permits));
    }

    #[tokio::test]
    async fn disconnect_releases_the_permit() {
        let (permits, sender, body) = start_response(State::Ended, SEND_TIMEOUT);
        let disconnected = async { sender.disconnected().await };
        let ((), ()) = tokio::join!(disconnected, async { drop(body) });
        assert!(is_free(&permits));
        assert_eq!(sender.send(vec![7; 5].into()).await, Err(SendError::Disconnected));
    }

    #[tokio::test]
    async fn unfinished_response_is_aborted_unless_it_is_a_stream() {
        for (state_on_drop, is_broken) in [(State::Broken, true), (State::Ended, false)] {
            let (permits, sender, body) = start_response(state_on_drop, SEND_TIMEOUT);
            drop(sender);
            assert!(is_free(&permits));
            assert_eq!(to_bytes(body, usize::MAX).await.is_err(), is_broken);
        }
    }
}
