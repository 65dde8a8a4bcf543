//! Compares the digest that this replica computed at a `CheckpointOpened` with the one that the
//! leader attested. A mismatch means that apply has diverged, and the member stops serving.

use crate::sync::lock;
use crate::types::{Cfg, Oneshot};
use cvlan_base::id::Seq;
use openraft::AsyncRuntime;
use openraft::async_runtime::OneshotSender;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Maximum number of retained checkpoints.
const CHECKPOINTS_MAX: usize = 64;

/// Root and digest at an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointDigest {
    pub(crate) root: [u8; 32],
    pub(crate) digest: [u8; 32],
}

struct DigestsState<RT: AsyncRuntime> {
    own: BTreeMap<Seq, CheckpointDigest>,
    attested: BTreeMap<Seq, CheckpointDigest>,
    waiting: Vec<(Seq, Oneshot<RT, CheckpointDigest>)>,
}

/// The checkpoints of a replica.
pub(crate) struct Digests<RT: AsyncRuntime> {
    inner: Mutex<DigestsState<RT>>,
    /// The event at which this replica diverged; 0 for none.
    diverged: AtomicU64,
}

impl<RT: AsyncRuntime> Default for Digests<RT> {
    fn default() -> Self {
        let inner =
            DigestsState { own: BTreeMap::new(), attested: BTreeMap::new(), waiting: Vec::new() };
        Self { inner: Mutex::new(inner), diverged: AtomicU64::new(0) }
    }
}

impl<RT: AsyncRuntime> Digests<RT> {
    /// Records the digest that this replica computed.
    pub(crate) fn record_own(&self, seq: Seq, found: CheckpointDigest) {
        let mut inner = lock(&self.inner);
        insert_bounded(&mut inner.own, seq, found);
        let (ready, waiting) =
            std::mem::take(&mut inner.waiting).into_iter().partition(|(at, _)| *at == seq);
        inner.waiting = waiting;
        self.compare(&inner, seq);
        drop(inner);
        let ready: Vec<(Seq, Oneshot<RT, CheckpointDigest>)> = ready;
        for (_, tx) in ready {
            let _ = tx.send(found);
        }
    }

    /// Records the digest that the leader attested.
    pub(crate) fn record_attested(&self, seq: Seq, found: CheckpointDigest) {
        let mut inner = lock(&self.inner);
        insert_bounded(&mut inner.attested, seq, found);
        self.compare(&inner, seq);
    }

    /// The newest checkpoint that was attested since this member started.
    pub(crate) fn newest(&self) -> Option<Seq> {
        lock(&self.inner).attested.last_key_value().map(|(seq, _)| *seq)
    }

    /// Waits for this replica's digest at `seq`.
    pub(crate) fn wait(&self, seq: Seq) -> OneshotReceiverOf<Cfg<RT>, CheckpointDigest> {
        let (tx, rx) = Cfg::<RT>::oneshot();
        let mut inner = lock(&self.inner);
        match inner.own.get(&seq).copied() {
            Some(found) => drop(tx.send(found)),
            None => inner.waiting.push((seq, tx)),
        }
        rx
    }

    /// The event at which this replica diverged, if any.
    pub(crate) fn diverged(&self) -> Option<Seq> {
        Some(Seq(self.diverged.load(Relaxed))).filter(|seq| seq.0 > 0)
    }

    fn compare(&self, inner: &DigestsState<RT>, seq: Seq) {
        if let (Some(own), Some(attested)) = (inner.own.get(&seq), inner.attested.get(&seq))
            && own != attested
        {
            tracing::error!(
                %seq,
                "this controller's state differs from the leader's at a checkpoint; stop this \
                 controller, then run `cvlan-api rebuild`"
            );
            self.diverged.store(seq.0, Relaxed);
        }
    }
}

fn insert_bounded(map: &mut BTreeMap<Seq, CheckpointDigest>, seq: Seq, found: CheckpointDigest) {
    map.insert(seq, found);
    while map.len() > CHECKPOINTS_MAX {
        map.pop_first();
    }
}
