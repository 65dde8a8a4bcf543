//! Events as a stream.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;

use crate::client::{Client, decode};
use crate::define::Event;
use crate::error::Error;

/// Maximum number of buffered events per stream. Further ones are dropped and reported as
/// [`Error::Missed`].
pub const MAX_WAITING_EVENTS: usize = 4096;

/// A stream of events of one type. It ends when the connection closes, and keeps the connection
/// open until it is dropped.
pub struct Events<E> {
    waiting: mpsc::Receiver<Vec<u8>>,
    missed: Arc<AtomicU64>,
    _client: Client,
    _event: PhantomData<fn() -> E>,
}

impl<E: Event> Events<E> {
    pub(crate) fn new(client: Client, event: u16) -> Result<Self, Error> {
        let (events, waiting) = mpsc::channel(MAX_WAITING_EVENTS);
        let missed = Arc::<AtomicU64>::default();
        client.link().subscribe(event, events, missed.clone())?;
        Ok(Self { waiting, missed, _client: client, _event: PhantomData })
    }

    /// Returns the next event, or `None` once the connection is closed.
    pub async fn next(&mut self) -> Option<Result<E, Error>> {
        StreamExt::next(self).await
    }
}

impl<E: Event> Stream for Events<E> {
    type Item = Result<E, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let count = self.missed.swap(0, Ordering::Relaxed);
        if count > 0 {
            return Poll::Ready(Some(Err(Error::Missed { count })));
        }
        self.waiting
            .poll_recv(context)
            .map(|event| event.map(|frame| decode(&frame, E::DEFINITION.name())))
    }
}
