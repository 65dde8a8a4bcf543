//! Streamed responses. Each buffers a bounded number of bytes, regardless of chunk size, and holds
//! its permit until the reader has consumed everything.
//!
//! ```text
//!  send ─► room? ─ yes ─► queue, QUEUE_BYTES ─► hyper, when the connection takes more ─► reader
//!            └ no ─► waits ─► the reader takes nothing for SEND_TIME, or has gone ─► queue and turn are given back
//! ```

use crate::base::quota::Turn;
use crate::http::body::{Broken, PIECE};
use axum::body::Body;
use bytes::Bytes;
use futures_util::Stream;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Maximum bytes of one response waiting to be written to its connection.
pub const QUEUE_BYTES: usize = 256 << 10;
/// Time allowed for the reader to consume a chunk.
pub const SEND_TIME: Duration = Duration::from_secs(60);

/// Why a response cannot be sent any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsent {
    /// The connection is closed.
    #[error("the client has disconnected")]
    Gone,
    /// The connection is open, but the client is not reading.
    #[error("the client has stopped reading")]
    Idle,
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
    Gone,
}

struct Queue {
    pieces: VecDeque<Bytes>,
    bytes: usize,
    state: State,
    reader: Option<Waker>,
    turn: Option<Turn>,
}

impl Queue {
    /// Releases the response's buffers and permit.
    fn close(&mut self, state: State) -> Option<Waker> {
        self.state = state;
        (self.pieces, self.bytes, self.turn) = (VecDeque::new(), 0, None);
        self.reader.take()
    }
}

struct Shared {
    queue: Mutex<Queue>,
    /// Notified when the reader consumes a chunk or disconnects.
    taken: Notify,
    patience: Duration,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn close(&self, state: State) {
        let reader = self.queue().close(state);
        reader.into_iter().for_each(Waker::wake);
    }
}

/// The writer's side of a response.
pub struct Pieces {
    shared: Arc<Shared>,
    /// The final state if this is dropped before [`Pieces::end`].
    unended: State,
}

/// Creates a response that may end at any time.
pub fn stream(turn: Turn) -> (Pieces, Body) {
    answer(Some(turn), State::Ended, SEND_TIME)
}

/// Creates a response whose body is aborted, not just truncated, unless it is ended explicitly.
pub fn whole(turn: Option<Turn>) -> (Pieces, Body) {
    answer(turn, State::Broken, SEND_TIME)
}

fn answer(turn: Option<Turn>, unended: State, patience: Duration) -> (Pieces, Body) {
    let queue = Queue { pieces: VecDeque::new(), bytes: 0, state: State::Open, reader: None, turn };
    let shared = Arc::new(Shared { queue: Mutex::new(queue), taken: Notify::new(), patience });
    (Pieces { shared: shared.clone(), unended }, Body::from_stream(Reader(shared)))
}

impl Pieces {
    /// Returns once the last of these bytes has been queued.
    pub async fn send(&self, mut piece: Bytes) -> Result<(), Unsent> {
        while !piece.is_empty() {
            self.until(|queue| queue.bytes < QUEUE_BYTES).await?;
            let mut next = piece.split_to(piece.len().min(PIECE));
            if !piece.is_empty() {
                // A slice would keep the whole buffer in memory.
                next = Bytes::copy_from_slice(&next);
            }
            let mut queue = self.shared.queue();
            queue.bytes += next.len();
            queue.pieces.push_back(next);
            let reader = queue.reader.take();
            drop(queue);
            reader.into_iter().for_each(Waker::wake);
        }
        Ok(())
    }

    /// Returns once the reader has consumed everything sent so far.
    pub async fn taken(&self) -> Result<(), Unsent> {
        self.until(|queue| queue.pieces.is_empty()).await
    }

    /// Ends the response. Returns once the reader has consumed it, holding the permit until then.
    pub async fn end(self) -> Result<(), Unsent> {
        let reader = {
            let mut queue = self.shared.queue();
            if queue.state == State::Open {
                queue.state = State::Ended;
            }
            queue.reader.take()
        };
        reader.into_iter().for_each(Waker::wake);
        self.taken().await?;
        self.shared.queue().turn = None;
        Ok(())
    }

    /// Returns once the reader has disconnected.
    pub async fn gone(&self) {
        while self.shared.queue().state != State::Gone {
            self.shared.taken.notified().await;
        }
    }

    /// Waits for the condition, as long as the reader keeps making progress.
    async fn until(&self, holds: impl Fn(&Queue) -> bool) -> Result<(), Unsent> {
        loop {
            {
                let queue = self.shared.queue();
                match queue.state {
                    State::Gone => return Err(Unsent::Gone),
                    _ if holds(&queue) => return Ok(()),
                    State::Open | State::Ended | State::Broken => {}
                }
            }
            if timeout(self.shared.patience, self.shared.taken.notified()).await.is_err() {
                self.shared.close(State::Broken);
                return Err(Unsent::Idle);
            }
        }
    }
}

impl Drop for Pieces {
    fn drop(&mut self) {
        if self.shared.queue().state == State::Open {
            self.shared.close(self.unended);
        }
    }
}

/// The reader's side.
struct Reader(Arc<Shared>);

impl Stream for Reader {
    type Item = Result<Bytes, Broken>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut queue = self.0.queue();
        if let Some(piece) = queue.pieces.pop_front() {
            queue.bytes -= piece.len();
            drop(queue);
            self.0.taken.notify_one();
            return Poll::Ready(Some(Ok(piece)));
        }
        match queue.state {
            State::Open => {
                queue.reader = Some(context.waker().clone());
                Poll::Pending
            }
            State::Ended | State::Gone => Poll::Ready(None),
            State::Broken => {
                queue.state = State::Ended;
                Poll::Ready(Some(Err(Broken)))
            }
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.close(State::Gone);
        self.0.taken.notify_one();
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
    fn begun(unended: State, patience: Duration) -> (Slots, Pieces, Body) {
        let turns = Slots::new(1, 1);
        let turn = turns.take(TenantId::default());
        let (pieces, body) = answer(turn, unended, patience);
        (turns, pieces, body)
    }

    fn is_free(turns: &Slots) -> bool {
        turns.take(TenantId::default()).is_some()
    }

    #[tokio::test]
    async fn an_answer_has_its_turn_until_the_reader_has_taken_all() {
        let (turns, pieces, body) = begun(State::Broken, SEND_TIME);
        let sent = tokio::spawn(async move {
            pieces.send(vec![7; LONG].into()).await?;
            pieces.end().await
        });
        let mut body = body.into_data_stream();
        let mut read = 0;
        while read < LONG {
            assert!(!is_free(&turns), "after {read} bytes");
            let piece = body.next().await.unwrap().unwrap();
            assert!(piece.len() <= PIECE);
            read += piece.len();
        }
        assert_eq!(sent.await.unwrap(), Ok(()));
        assert!(is_free(&turns), "also if the end of the body is not asked for");
        assert!(body.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_reads_nothing_holds_few_bytes_and_loses_its_turn() {
        let soon = Duration::from_millis(20);
        let (turns, pieces, body) = begun(State::Broken, soon);
        let mut sending = std::pin::pin!(pieces.send(vec![7; LONG].into()));
        assert!(futures_util::poll!(sending.as_mut()).is_pending());
        assert_eq!(pieces.shared.queue().bytes, QUEUE_BYTES);
        assert!(!is_free(&turns));
        assert_eq!(sending.await, Err(Unsent::Idle));
        assert!(is_free(&turns) && pieces.shared.queue().pieces.is_empty());
        assert!(to_bytes(body, usize::MAX).await.is_err(), "no shorter answer than there was");

        // The same applies if the whole response fits into the queue.
        let (turns, pieces, _body) = begun(State::Broken, soon);
        pieces.send(vec![7; 5].into()).await.unwrap();
        assert_eq!(pieces.end().await, Err(Unsent::Idle));
        assert!(is_free(&turns));
    }

    #[tokio::test]
    async fn a_reader_that_goes_gives_the_turn_back() {
        let (turns, pieces, body) = begun(State::Ended, SEND_TIME);
        let gone = async { pieces.gone().await };
        let ((), ()) = tokio::join!(gone, async { drop(body) });
        assert!(is_free(&turns));
        assert_eq!(pieces.send(vec![7; 5].into()).await, Err(Unsent::Gone));
    }

    #[tokio::test]
    async fn an_answer_without_an_end_is_broken_unless_it_may_end_at_any_time() {
        for (unended, is_broken) in [(State::Broken, true), (State::Ended, false)] {
            let (turns, pieces, body) = begun(unended, SEND_TIME);
            drop(pieces);
            assert!(is_free(&turns));
            assert_eq!(to_bytes(body, usize::MAX).await.is_err(), is_broken);
        }
    }
}
