//! Callers that wait for this member to confirm that it is still the leader: linearizable reads,
//! and commands that produced no log entry.

use crate::pipeline::UnloggedCommands;
use crate::sync::lock;
use crate::types::{Cfg, Oneshot};
use cvlan_base::machine::StateMachine;
use futures_util::task::AtomicWaker;
use openraft::AsyncRuntime;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use std::sync::Mutex;
use std::task::{Context, Poll};

/// Maximum number of waiting readers.
const READERS_MAX: usize = 16_384;

/// The callers that share the next confirmation.
pub(crate) struct Round<M: StateMachine, RT: AsyncRuntime> {
    pub(crate) unlogged: Vec<UnloggedCommands<M, RT>>,
    pub(crate) readers: Vec<Oneshot<RT, u64>>,
}

impl<M: StateMachine, RT: AsyncRuntime> Default for Round<M, RT> {
    fn default() -> Self {
        Self { unlogged: Vec::new(), readers: Vec::new() }
    }
}

pub(crate) struct ConfirmQueue<M: StateMachine, RT: AsyncRuntime> {
    next: Mutex<Option<Round<M, RT>>>,
    waker: AtomicWaker,
}

impl<M: StateMachine, RT: AsyncRuntime> Default for ConfirmQueue<M, RT> {
    fn default() -> Self {
        Self { next: Mutex::new(Some(Round::default())), waker: AtomicWaker::new() }
    }
}

impl<M: StateMachine, RT: AsyncRuntime> ConfirmQueue<M, RT> {
    /// Queues commands that produced no log entry.
    pub(crate) fn unlogged(&self, unlogged: UnloggedCommands<M, RT>) {
        if let Some(round) = &mut *lock(&self.next) {
            round.unlogged.push(unlogged);
        }
        self.waker.wake();
    }

    /// Returns the read index, which must be applied before the read. The channel closes without a
    /// value if no leader is known.
    pub(crate) fn read(&self) -> OneshotReceiverOf<Cfg<RT>, u64> {
        let (tx, rx) = Cfg::<RT>::oneshot();
        if let Some(round) = &mut *lock(&self.next)
            && round.readers.len() < READERS_MAX
        {
            round.readers.push(tx);
        }
        self.waker.wake();
        rx
    }

    /// Closes the channels of all waiting callers.
    pub(crate) fn stop(&self) {
        let last = lock(&self.next).take();
        drop(last);
        self.waker.wake();
    }

    /// Returns the next round once a caller is waiting; `None` once the member has stopped.
    pub(crate) fn poll_round(&self, context: &mut Context<'_>) -> Poll<Option<Round<M, RT>>> {
        self.waker.register(context.waker());
        match &mut *lock(&self.next) {
            None => Poll::Ready(None),
            Some(round) if round.unlogged.is_empty() && round.readers.is_empty() => Poll::Pending,
            Some(round) => Poll::Ready(Some(std::mem::take(round))),
        }
    }
}
