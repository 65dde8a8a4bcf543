//! One connection to VPP. It matches replies to requests.
//!
//! Two tasks share the socket. One writes the queued requests in batches. The other reads: an event
//! goes to its subscribers, and any other message to the request with its context.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::error::Error;
use crate::frame::{frame, head, read_frame};

/// Maximum number of requests in flight. Further ones wait.
pub const MAX_REQUESTS_IN_FLIGHT: usize = 4096;

/// Maximum size of one dump.
pub const MAX_DUMP_BYTES: usize = 256 << 20;

/// Extra queue capacity for keepalive replies, which do not count as requests.
const KEEPALIVE_REPLY_SLOTS: usize = 16;

/// Queued requests are written in batches of about this size.
const WRITE_BYTES: usize = 64 << 10;

/// All messages in the response to one request, in order.
pub(crate) type Response = Result<Vec<Vec<u8>>, String>;

/// The IDs of the messages that VPP sends without a request.
pub(crate) struct UnsolicitedIds {
    pub events: HashSet<u16>,
    pub keepalive: u16,
    pub keepalive_reply: u16,
}

/// The messages that make up the response to a request.
#[derive(Clone, Copy)]
pub(crate) struct ExpectedReplies {
    /// Any number of these,
    pub details: Option<u16>,
    /// then one of these.
    pub end: u16,
}

pub(crate) struct Link {
    state: Mutex<State>,
    permits: Arc<Semaphore>,
    queue: mpsc::Sender<Vec<u8>>,
    /// Why the connection ended.
    close_cause: watch::Sender<Option<Arc<str>>>,
    unsolicited: UnsolicitedIds,
}

#[derive(Default)]
struct State {
    last_context: u32,
    pending: HashMap<u32, PendingRequest>,
    subscribers: HashMap<u16, Vec<Subscriber>>,
}

struct PendingRequest {
    expected: ExpectedReplies,
    frames: Vec<Vec<u8>>,
    bytes: usize,
    response: oneshot::Sender<Response>,
    _permit: OwnedSemaphorePermit,
}

struct Subscriber {
    events: mpsc::Sender<Vec<u8>>,
    missed: Arc<AtomicU64>,
}

impl Link {
    /// Creates a link, and the queue to pass to [`Link::write`].
    pub(crate) fn new(unsolicited: UnsolicitedIds) -> (Arc<Self>, mpsc::Receiver<Vec<u8>>) {
        let (queue, queued) = mpsc::channel(MAX_REQUESTS_IN_FLIGHT + KEEPALIVE_REPLY_SLOTS);
        let link = Self {
            state: Mutex::default(),
            permits: Arc::new(Semaphore::new(MAX_REQUESTS_IN_FLIGHT)),
            queue,
            close_cause: watch::Sender::new(None),
            unsolicited,
        };
        (Arc::new(link), queued)
    }

    /// Queues a request as soon as there is capacity. `frames` encodes it for a context. The
    /// receiver gets the response.
    pub(crate) async fn send(
        &self,
        expected: ExpectedReplies,
        frames: impl FnOnce(u32) -> Vec<u8>,
    ) -> Result<oneshot::Receiver<Response>, Error> {
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| self.closed_error())?;
        let mut state = self.state();
        if self.close_cause.borrow().is_some() {
            return Err(self.closed_error());
        }
        let context = state.next_context();
        // The queue is never full: its capacity exceeds the number of requests in flight.
        self.queue.try_send(frames(context)).map_err(|_| self.closed_error())?;
        let (response, receiver) = oneshot::channel();
        let pending =
            PendingRequest { expected, frames: Vec::new(), bytes: 0, response, _permit: permit };
        state.pending.insert(context, pending);
        Ok(receiver)
    }

    /// Sends all further events of one kind to `events`.
    pub(crate) fn subscribe(
        &self,
        event: u16,
        events: mpsc::Sender<Vec<u8>>,
        missed: Arc<AtomicU64>,
    ) -> Result<(), Error> {
        let mut state = self.state();
        if self.close_cause.borrow().is_some() {
            return Err(self.closed_error());
        }
        state.subscribers.entry(event).or_default().push(Subscriber { events, missed });
        Ok(())
    }

    /// The error of all requests once the connection has ended.
    pub(crate) fn closed_error(&self) -> Error {
        let cause = self.close_cause.borrow().clone().unwrap_or_else(|| "it was closed".into());
        Error::Disconnected { cause }
    }

    /// Waits until the connection has ended.
    pub(crate) async fn closed(&self) -> Error {
        let mut close_cause = self.close_cause.subscribe();
        // The sender lives as long as this link.
        let _ = close_cause.wait_for(Option::is_some).await;
        self.closed_error()
    }

    /// Writes queued requests until the connection ends.
    pub(crate) async fn write(
        self: Arc<Self>,
        mut socket: OwnedWriteHalf,
        mut queued: mpsc::Receiver<Vec<u8>>,
    ) {
        while let Some(mut bytes) = queued.recv().await {
            while bytes.len() < WRITE_BYTES
                && let Ok(more) = queued.try_recv()
            {
                bytes.extend(more);
            }
            if let Err(error) = socket.write_all(&bytes).await {
                self.close(error.to_string());
                break;
            }
        }
    }

    /// Reads and delivers messages until the connection ends.
    pub(crate) async fn read(self: Arc<Self>, socket: OwnedReadHalf) {
        let mut socket = BufReader::with_capacity(WRITE_BYTES, socket);
        loop {
            match read_frame(&mut socket).await {
                Ok(frame) => self.deliver(frame),
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    return self.close("VPP closed it".to_owned());
                }
                Err(error) => return self.close(error.to_string()),
            }
        }
    }

    fn deliver(&self, frame: Vec<u8>) {
        let (id, context) = head(&frame);
        if id == self.unsolicited.keepalive {
            self.reply_to_keepalive(&frame);
        } else if self.unsolicited.events.contains(&id) {
            self.state().publish(id, &frame);
        } else {
            self.state().respond(id, context, frame);
        }
    }

    /// VPP may disconnect a client that does not reply. The context follows the client index.
    fn reply_to_keepalive(&self, request: &[u8]) {
        let context = request.get(6..10).unwrap_or_default();
        let id = self.unsolicited.keepalive_reply.to_be_bytes();
        // If the queue is full, the queued requests already show that the client is alive.
        let _ = self.queue.try_send(frame(&[&id, context], &[0; 4]));
    }

    fn close(&self, cause: String) {
        let mut state = self.state();
        self.close_cause.send_if_modified(|close_cause| {
            let first = close_cause.is_none();
            close_cause.get_or_insert(cause.into());
            first
        });
        // Dropping the senders notifies all waiting requests and event streams.
        *state = State::default();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code panics while it holds the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn next_context(&mut self) -> u32 {
        loop {
            self.last_context = self.last_context.wrapping_add(1);
            if !self.pending.contains_key(&self.last_context) {
                return self.last_context;
            }
        }
    }

    fn publish(&mut self, id: u16, event: &[u8]) {
        let Some(subscribers) = self.subscribers.get_mut(&id) else { return };
        subscribers.retain(|subscriber| match subscriber.events.try_send(event.to_vec()) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Full(_)) => {
                subscriber.missed.fetch_add(1, Ordering::Relaxed);
                true
            }
            Err(mpsc::error::TrySendError::Closed(_)) => false,
        });
    }

    fn respond(&mut self, id: u16, context: u32, frame: Vec<u8>) {
        // A request that failed no longer waits, but its messages may still arrive.
        let Some(mut pending) = self.pending.remove(&context) else { return };
        pending.bytes += frame.len();
        pending.frames.push(frame);
        let response = if id == pending.expected.end {
            Ok(pending.frames)
        } else if Some(id) != pending.expected.details {
            Err(format!("unexpected message {id}"))
        } else if pending.bytes > MAX_DUMP_BYTES {
            Err(format!("it exceeds {MAX_DUMP_BYTES} bytes"))
        } else {
            self.pending.insert(context, pending);
            return;
        };
        // The caller may have stopped waiting.
        let _ = pending.response.send(response);
    }
}
