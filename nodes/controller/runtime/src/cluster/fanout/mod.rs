//! Delivers the changes of one CVLAN to its streams, however many events there are.
//!
//! ```text
//!  change ─► coalesced ─┐                                       ┌─ quick: the delta, at once
//!                       ├─► a round wakes the streams, in batches ┤
//!  revocation ──────────┘   and holds the turns if it revokes     └─ slow: revocations ─► turn ─► preparation ─► the update
//! ```
//! Batches and turns are small, so a large CVLAN does not fill the scheduler's queue ahead of the others.

use crate::base::agent_runtime::CORES;
use crate::base::shared_job::{JobEnd, SharedJob};
use crate::cluster::agent_streams::Stream;
use cvlan_core::sync::{Preparation, SharedPeers};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long changes are coalesced after the first.
pub const COALESCE_DELAY: Duration = Duration::from_millis(20);
/// Each stream adds this to the time between two rounds, up to the maximum. That caps a CVLAN at 50,000 deltas per second.
const SPACING_PER_STREAM: Duration = Duration::from_micros(20);
const SPACING_MAX: Duration = Duration::from_secs(2);
/// A round has at most this many batches, so that a large CVLAN advances among many busy small ones.
const BATCHES_MAX: usize = 64;
const BATCH_MIN: usize = 32;
/// Slow updates that a core starts for one CVLAN in one round of the scheduler.
const TURNS_PER_CORE: usize = 8;
/// Maximum number of preparations that one update waits for, while further changes outdate them.
const PREPARATIONS_MAX: usize = 2;
/// A stream that cannot send its revocations within this time gives up its turn, so that it delays no other.
const HOLD_MAX: Duration = Duration::from_millis(50);

/// What an event has done to a CVLAN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    #[default]
    Change,
    Revocation,
}

pub struct Fanout {
    /// By their number.
    streams: Mutex<BTreeMap<u64, Arc<Stream>>>,
    changed: Notify,
    revoked: Notify,
    /// A round for a revocation is in progress.
    is_revoking: watch::Sender<bool>,
    turns: Arc<Semaphore>,
    preparation: SharedJob,
}

impl Default for Fanout {
    fn default() -> Self {
        Self {
            streams: Mutex::default(),
            changed: Notify::new(),
            revoked: Notify::new(),
            is_revoking: watch::Sender::new(false),
            turns: Arc::new(Semaphore::new(TURNS_PER_CORE * *CORES)),
            preparation: SharedJob::default(),
        }
    }
}

impl Fanout {
    pub(super) fn add(&self, number: u64, stream: Arc<Stream>) {
        self.streams.lock().insert(number, stream);
    }

    /// Returns true if it was the last stream.
    pub(super) fn remove(&self, number: u64) -> bool {
        let mut streams = self.streams.lock();
        streams.remove(&number);
        streams.is_empty()
    }

    pub(super) fn streams(&self) -> Vec<Arc<Stream>> {
        self.streams.lock().values().cloned().collect()
    }

    pub(super) fn notify(&self, urgency: Urgency) {
        match urgency {
            Urgency::Change => self.changed.notify_one(),
            Urgency::Revocation => self.revoked.notify_one(),
        }
    }

    /// Runs until dropped. `on_wake` gets each batch.
    pub(super) async fn run(&self, on_wake: impl Fn(&[Arc<Stream>])) {
        let changes = async {
            loop {
                self.changed.notified().await;
                sleep(COALESCE_DELAY).await;
                // The round covers the changes that have come since.
                self.changed.notified().now_or_never();
                sleep_until(self.wake_all(&on_wake).await).await;
            }
        };
        let revocations = async {
            loop {
                self.revoked.notified().await;
                self.is_revoking.send_replace(true);
                let next_round = self.wake_all(&on_wake).await;
                self.is_revoking.send_replace(false);
                sleep_until(next_round + COALESCE_DELAY).await;
            }
        };
        tokio::join!(revocations, changes).0
    }

    /// Returns the earliest time of the next round.
    async fn wake_all(&self, on_wake: impl Fn(&[Arc<Stream>])) -> Instant {
        let started = Instant::now();
        // A stream that opens later reads the newest state anyway.
        let streams = self.streams();
        for batch in streams.chunks(streams.len().div_ceil(BATCHES_MAX).max(BATCH_MIN)) {
            batch.iter().for_each(|stream| stream.wake.notify_one());
            on_wake(batch);
            yield_now().await;
        }
        started + (SPACING_PER_STREAM * streams.len() as u32).min(SPACING_MAX)
    }
}

/// A stream's place in its CVLAN's queue of slow updates. It keeps that place while the stream sends revocations.
pub struct Turn {
    stream: Arc<Stream>,
    peers: Arc<SharedPeers>,
    queued: Option<BoxFuture<'static, Option<OwnedSemaphorePermit>>>,
    permit: Option<OwnedSemaphorePermit>,
    job: Option<JobEnd>,
    preparations: usize,
    was_woken: bool,
}

async fn enqueue(fanout: Arc<Fanout>, delay: Duration) -> Option<OwnedSemaphorePermit> {
    if !delay.is_zero() {
        sleep(delay).await;
    }
    // Neither the semaphore nor the channel is ever closed.
    let permit = fanout.turns.clone().acquire_owned().await.ok();
    yield_now().await;
    let _ = fanout.is_revoking.subscribe().wait_for(|is_revoking| !is_revoking).await;
    permit
}

impl Turn {
    /// Joins the queue after `delay`.
    pub(super) fn new(stream: Arc<Stream>, peers: Arc<SharedPeers>, delay: Duration) -> Self {
        let queued = Some(enqueue(stream.fanout.clone(), delay).boxed());
        Self { stream, peers, queued, permit: None, job: None, preparations: 0, was_woken: false }
    }

    /// Runs a write of the stream.
    pub async fn keep_during<T>(&mut self, write: impl Future<Output = T>) -> T {
        let mut write = pin!(write);
        if let Ok(result) = timeout(HOLD_MAX, &mut write).await {
            return result;
        }
        self.permit = None;
        self.queued = Some(enqueue(self.stream.fanout.clone(), Duration::ZERO).boxed());
        write.await
    }

    /// Returns true when the stream may build its update, and false if it is woken before. What `find` returns runs first, on a
    /// blocking thread.
    pub async fn wait(&mut self, find: impl Fn(&SharedPeers) -> Option<Preparation>) -> bool {
        let stream = self.stream.clone();
        tokio::select! {
            biased;
            () = self.wait_until_prepared(find) => return true,
            () = stream.wake.notified() => self.was_woken = true,
        }
        false
    }

    /// Cancel-safe.
    async fn wait_until_prepared(&mut self, find: impl Fn(&SharedPeers) -> Option<Preparation>) {
        if let Some(queued) = &mut self.queued {
            self.permit = queued.await;
            self.queued = None;
        }
        loop {
            if let Some(job) = &mut self.job {
                job.wait().await;
                self.job = None;
                self.preparations += 1;
            }
            if self.preparations < PREPARATIONS_MAX {
                self.job = self.stream.fanout.preparation.join(|| {
                    let preparation = find(&self.peers)?;
                    let peers = self.peers.clone();
                    Some(move || preparation.run(&peers))
                });
            }
            if self.job.is_none() {
                self.permit = None;
                return;
            }
        }
    }
}

impl Drop for Turn {
    /// A wake-up may have had another cause than a change, so the stream gets it again.
    fn drop(&mut self) {
        if self.was_woken {
            self.stream.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
