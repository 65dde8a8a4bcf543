//! Keeps a data plane in sync with the local state. Machines and gateways share this code.
//!
//! ```text
//!  Effect ─► Store, then Queue ─► feed ─ configure, patch, down ─► DataPlane
//!                                  └─► running ─► Ack
//! ```
//! Everything runs on one thread, so anything in the [`Queue`] is already in the [`Store`]. A new
//! or failed data plane receives the full state.

use crate::store::{Position, Store, StoreError};
use crate::sync::Effect;
use cvlan_base::id::Checkpoint;
use cvlan_proto::v1;
use std::cell::RefCell;
use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};
use uuid::Uuid;

/// Maximum number of queued changes. Beyond it, the data plane receives the full state.
const CHANGES_MAX: usize = 64;

/// The updates that the data plane has not received yet.
#[derive(Debug, Default)]
pub struct Queue {
    pending: RefCell<Pending>,
    changed: Notify,
}

#[derive(Debug, Default)]
enum Pending {
    /// The full state.
    #[default]
    Full,
    /// These changes, in order.
    Changes(Vec<Change>),
}

/// A delta, as it was stored.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The checkpoint after this delta.
    pub checkpoint: Checkpoint,
    /// The agent's own node, if it changed.
    pub own: Option<v1::Self_>,
    /// New and changed peers.
    pub upserts: Vec<v1::Peer>,
    /// Removed peers.
    pub removed: Vec<Uuid>,
    /// New, changed and removed records and domains.
    pub names: v1::Names,
}

/// Why a data plane is not running the desired state.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    /// It failed, and receives the full state after `retry_after`.
    #[error("{detail}")]
    Failed {
        /// What happened and what to do.
        detail: String,
        retry_after: Duration,
    },
    /// The change does not apply to its current state. It receives the full state immediately.
    #[error("the data plane cannot apply an incremental update; sending it the full configuration")]
    OutOfStep,
    /// The local state cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The data plane that runs an agent's tunnels.
pub trait DataPlane {
    /// Events from sources other than the store.
    type Event;

    /// Returns false if another data plane is active instead, in which case this one stays down.
    fn is_wanted(&self) -> bool {
        true
    }

    /// Replaces the entire running state.
    fn configure(
        &mut self,
        position: &Position,
        peers: Vec<v1::Peer>,
        names: v1::Names,
    ) -> impl Future<Output = Result<(), FeedError>>;

    /// Applies a delta to the running state.
    fn patch(&mut self, change: Change) -> impl Future<Output = Result<(), FeedError>>;

    /// Removes all peers, because the node has no map or another data plane is active.
    fn down(&mut self) -> impl Future<Output = Result<(), FeedError>>;

    /// Waits for the next event. Cancel-safe.
    fn event(&mut self) -> impl Future<Output = Self::Event>;

    /// Handles an event. After an error the data plane receives the full state.
    fn handle(&mut self, event: Self::Event) -> impl Future<Output = Result<(), FeedError>>;

    /// Records why it is not running the desired state; empty if there is no error.
    fn set_error(&mut self, error: &str);
}

impl Queue {
    /// Queues an effect that is already in the store.
    pub fn add(&self, effect: Effect) {
        let mut pending = self.pending.borrow_mut();
        match (&mut *pending, effect) {
            (
                Pending::Changes(changes),
                Effect::Patch { checkpoint, own, upserts, removed, names, .. },
            ) if changes.len() < CHANGES_MAX => {
                let has_names = names != v1::Names::default();
                if own.is_some() || !upserts.is_empty() || !removed.is_empty() || has_names {
                    changes.push(Change { checkpoint, own, upserts, removed, names });
                }
            }
            (_, Effect::Patch { .. } | Effect::Replace { .. }) => *pending = Pending::Full,
            (_, Effect::Advance(_) | Effect::Redirect { .. } | Effect::Bye { .. }) => {}
        }
        self.changed.notify_one();
    }

    /// Schedules a full resync of the data plane.
    pub fn request_full_resync(&self) {
        self.pending.replace(Pending::Full);
        self.changed.notify_one();
    }
}

/// Feeds the data plane until the local state fails. `running` publishes the checkpoint that is
/// both stored and applied.
pub async fn feed(
    store: &RefCell<Store>,
    queue: &Queue,
    plane: &mut impl DataPlane,
    running: &watch::Sender<Option<Checkpoint>>,
) -> StoreError {
    match run(store, queue, plane, running).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn run(
    store: &RefCell<Store>,
    queue: &Queue,
    plane: &mut impl DataPlane,
    running: &watch::Sender<Option<Checkpoint>>,
) -> Result<Infallible, StoreError> {
    let mut result = apply(store, queue, plane, running).await;
    loop {
        let retry_at = match result {
            Ok(()) => None,
            Err(FeedError::Store(error)) => return Err(error),
            Err(error) => {
                queue.pending.replace(Pending::Full);
                running.send_if_modified(|current| current.take().is_some());
                match error {
                    FeedError::Failed { detail, retry_after: retry_at } => {
                        plane.set_error(&detail);
                        Some(Instant::now() + retry_at)
                    }
                    _ => Some(Instant::now()),
                }
            }
        };
        result = loop {
            tokio::select! {
                () = queue.changed.notified(), if retry_at.is_none() => {}
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
                event = plane.event() => match plane.handle(event).await {
                    Ok(()) => continue,
                    failed => break failed,
                }
            }
            break apply(store, queue, plane, running).await;
        };
    }
}

/// Applies the pending updates to the data plane.
async fn apply(
    store: &RefCell<Store>,
    queue: &Queue,
    plane: &mut impl DataPlane,
    running: &watch::Sender<Option<Checkpoint>>,
) -> Result<(), FeedError> {
    let position = store.borrow().position()?;
    match queue.pending.replace(Pending::Changes(Vec::new())) {
        _ if position.checkpoint.is_none() || !plane.is_wanted() => {
            queue.pending.replace(Pending::Full);
            plane.down().await?;
        }
        Pending::Full => {
            let (peers, names) = (store.borrow().peers()?, store.borrow().names()?);
            plane.configure(&position, peers, names).await?;
        }
        Pending::Changes(changes) => {
            for change in changes {
                plane.patch(change).await?;
            }
        }
    }
    plane.set_error("");
    running.send_if_modified(|current| {
        std::mem::replace(current, position.checkpoint) != position.checkpoint
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    fn cp(seq: u64) -> Checkpoint {
        format!("000102030405060708090a0b0c0d0e0f.{seq}").parse().unwrap()
    }

    /// Records its calls, and fails on peers with a certain name.
    struct Fake(mpsc::UnboundedSender<String>);

    impl Fake {
        fn record_call(&self, what: &str, peers: &[v1::Peer]) -> Result<(), FeedError> {
            let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
            self.0.send(format!("{what} {}", names.join(" ")).trim_end().to_owned()).unwrap();
            match names.last() {
                Some(&"bad") => Err(FeedError::OutOfStep),
                _ => Ok(()),
            }
        }
    }

    impl DataPlane for Fake {
        type Event = Infallible;

        async fn configure(
            &mut self,
            _: &Position,
            peers: Vec<v1::Peer>,
            _: v1::Names,
        ) -> Result<(), FeedError> {
            // The failure is only temporary.
            self.record_call("all", &peers).or(Ok(()))
        }

        async fn patch(&mut self, change: Change) -> Result<(), FeedError> {
            self.record_call("change", &change.upserts)
        }

        async fn down(&mut self) -> Result<(), FeedError> {
            self.record_call("down", &[])
        }

        async fn event(&mut self) -> Infallible {
            std::future::pending().await
        }

        async fn handle(&mut self, event: Infallible) -> Result<(), FeedError> {
            match event {}
        }

        fn set_error(&mut self, _: &str) {}
    }

    #[test]
    fn deltas_are_applied_in_order_with_full_resync_as_fallback() {
        let dir = tempfile::tempdir().unwrap();
        let store = RefCell::new(Store::open(dir.path()).unwrap());
        let queue = Queue::default();
        let (calls_tx, mut calls) = mpsc::unbounded_channel();
        let (mut plane, running_tx) = (Fake(calls_tx), watch::Sender::new(None));
        let mut running = running_tx.subscribe();
        let peers = |names: &[&str]| {
            let peer = |name: &&str| {
                let id = Uuid::from_bytes([name.len() as u8; 16]).to_string();
                v1::Peer { node_id: id, name: (*name).to_owned(), ..v1::Peer::default() }
            };
            names.iter().map(peer).collect::<Vec<_>>()
        };
        let take = |effect: Effect| {
            store.borrow_mut().apply_effect(&effect).unwrap();
            queue.add(effect);
        };
        let patch = |seq, names: &[&str]| Effect::Patch {
            checkpoint: cp(seq),
            own: None,
            upserts: peers(names),
            removed: vec![],
            names: v1::Names::default(),
            revoked_through: None,
        };
        let steps = async {
            assert_eq!(calls.recv().await.unwrap(), "down", "there is nothing yet");
            let all = Effect::Replace {
                checkpoint: cp(5),
                own: None,
                peers: peers(&["a"]),
                names: v1::Names::default(),
            };
            for (effects, runs, expected) in [
                (vec![all], 5, vec!["all a"]),
                (vec![patch(6, &["bb"]), patch(7, &["ccc"])], 7, vec!["change bb", "change ccc"]),
                // An empty delta advances the checkpoint without touching the data plane.
                (vec![Effect::Advance(cp(9)), patch(10, &[])], 10, vec![]),
                (vec![patch(11, &["bad"])], 11, vec!["change bad", "all a bb bad"]),
                (
                    (12..99).map(|seq| patch(seq, &["dddd"])).collect(),
                    98,
                    vec!["all a bb bad dddd"],
                ),
            ] {
                effects.into_iter().for_each(take);
                for expected in expected {
                    assert_eq!(calls.recv().await.unwrap(), expected);
                }
                running.wait_for(|running| *running == Some(cp(runs))).await.unwrap();
            }
            store.borrow_mut().wipe().unwrap();
            queue.request_full_resync();
            assert_eq!(calls.recv().await.unwrap(), "down");
            running.wait_for(Option::is_none).await.unwrap();
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(
            async {
                tokio::select! {
                    error = feed(&store, &queue, &mut plane, &running_tx) => panic!("{error}"),
                    () = steps => {}
                }
            },
        );
    }
}
