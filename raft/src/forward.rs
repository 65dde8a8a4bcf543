//! Forwards commands to the leader. Each is numbered and resent under the same number after a loss,
//! until a leader responds or it times out.
//!
//! ```text
//! pipeline ─► forward ─► number ─► leader? ─ another ─► Write ─► its pipeline ─► answer: events, or why not
//!   ▲                   ▲         │ this one          │ lost, no answer in time, or another leads now
//!   └───────────────────┼─────────┘                   │
//!                       └──── a short pause ◄─────────┘
//! ```
//! Numbers belong to this process's session. The state keeps the outcomes of a session's last
//! [`WINDOW`] numbers, so the oldest and newest unanswered commands are never further apart than
//! that.

use crate::error::WriteError;
use crate::member_state::MemberState;
use crate::options::Events;
use crate::peer::codec::{self, FRAME_MAX, FrameError, Request};
use crate::peer::limits::{RETRY_PAUSE, slow};
use crate::peer::link::CallError;
use crate::peer::peers::Peers;
use crate::pipeline::{Answer, Completed, PendingCommand};
use crate::replica::Raft;
use crate::running_member::TaskContext;
use crate::sessions::WINDOW;
use crate::sync::lock;
use crate::types::Cfg;
use bytes::Bytes;
use cvlan_core::id::{Checkpoint, Epoch, Seq};
use cvlan_core::machine::{Machine, Once};
use futures_util::StreamExt;
use futures_util::future::{Either, pending};
use futures_util::stream::FuturesUnordered;
use openraft::AsyncRuntime;
use openraft::async_runtime::{OneshotSender, Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of commands in flight to the leader.
const FORWARDS: usize = 512;

/// Timeout of one attempt. The next attempt reuses the number.
const ATTEMPT: Duration = Duration::from_secs(1);

/// The command numbers of this process's session.
struct Numbers {
    session: u64,
    next: u64,
    /// The numbers of unanswered commands.
    open: BTreeSet<u64>,
}

impl Numbers {
    /// Creates a session id that is unique per process, yet deterministic in a simulation.
    fn new<M: Machine, RT: AsyncRuntime>(shared: &MemberState<M, RT>) -> Self {
        let head = shared.head();
        let hash = Sha256::new()
            .chain_update("session")
            .chain_update(shared.member.to_le_bytes())
            .chain_update(shared.clock.wall_ms().to_le_bytes())
            .chain_update(shared.clock.monotonic_us().to_le_bytes())
            .chain_update(head.root)
            .chain_update(format!("{:?}", shared.wal.marks()))
            .finalize();
        let random = hash.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Self { session: session(shared.member, random), next: 0, open: BTreeSet::new() }
    }

    /// How many more commands may be numbered now.
    fn free_numbers(&self) -> usize {
        let oldest = self.open.first().copied().unwrap_or(self.next);
        let spread = self.next.saturating_sub(oldest) as usize;
        (WINDOW as usize - 1).saturating_sub(spread)
    }

    fn take(&mut self) -> Once {
        self.next += 1;
        self.open.insert(self.next);
        Once { session: self.session, n: self.next }
    }
}

/// Mask of the low bits of a session id, which hold the low bits of its owner's member id.
const OWNER: u64 = (1 << 24) - 1;

/// Builds a session id for this member; never 0.
fn session(member: u64, random: u64) -> u64 {
    ((random & !OWNER) | (member & OWNER)).max(1)
}

/// Returns true if this number belongs to one of the member's own sessions. Using another member's
/// number would make that member treat its own command as already executed.
pub(crate) fn owns(member: u64, once: Once) -> bool {
    once.session & OWNER == member & OWNER
}

/// The forwarder's state.
struct Forward<M: Machine, RT: AsyncRuntime> {
    shared: Arc<MemberState<M, RT>>,
    raft: Raft<M, RT>,
    peers: Arc<Peers<RT>>,
    numbers: Mutex<Numbers>,
}

/// Stops the member if the forwarder exits unexpectedly.
impl<M: Machine, RT: AsyncRuntime> Drop for Forward<M, RT> {
    fn drop(&mut self) {
        self.shared.ended("the forwarder");
    }
}

/// Runs until the pipeline is closed.
pub(crate) async fn run<M: Machine, RT: AsyncRuntime>(shares: TaskContext<M, RT>) {
    let TaskContext { shared, raft, peers } = shares;
    let numbers = Mutex::new(Numbers::new(&shared));
    let forward = Forward { shared, raft, peers, numbers };
    let mut open = FuturesUnordered::new();
    loop {
        let room = FORWARDS.saturating_sub(open.len()).min(lock(&forward.numbers).free_numbers());
        let pipeline = &forward.shared.pipeline;
        let taken = if room > 0 {
            Either::Left(poll_fn(|context| pipeline.poll_forward(context, room)))
        } else {
            Either::Right(pending())
        };
        let done =
            if open.is_empty() { Either::Left(pending()) } else { Either::Right(open.next()) };
        match Cfg::<RT>::select2(done, taken).await {
            Select2::First(_) => {}
            Select2::Second(None) => return,
            // Number them immediately, because the remaining capacity depends on it.
            Select2::Second(Some(items)) => open.extend(items.into_iter().map(|mut pending| {
                let own = forward.number(&mut pending);
                forward.run(pending, own)
            })),
        }
        if pipeline.is_stopped() {
            return;
        }
    }
}

/// The result of an attempt.
enum Tried<M: Machine> {
    /// The leader's response.
    Told(Result<Answer<M>, WriteError<M::Rejection>>),
    /// The command was certainly not executed there.
    NotThere,
    /// The command may have been executed.
    Unknown,
}

impl<M: Machine, RT: AsyncRuntime> Forward<M, RT> {
    /// Assigns a number of this process's session to a command that has none.
    fn number(&self, pending: &mut PendingCommand<M, RT>) -> Option<u64> {
        M::once(&pending.command).is_none().then(|| {
            let once = lock(&self.numbers).take();
            M::number(&mut pending.command, once);
            once.n
        })
    }

    async fn run(&self, mut pending: PendingCommand<M, RT>, own: Option<u64>) {
        if let Some(reply) = self.send(&mut pending, own.is_some()).await {
            let _ = pending.reply.send(reply.map(Completed::Answer));
            self.shared.pipeline.forward_answered();
        } else {
            self.shared.pipeline.requeue(pending);
        }
        if let Some(n) = own {
            lock(&self.numbers).open.remove(&n);
        }
    }

    /// Retries until there is a response. Returns `None` if this member has become the leader.
    async fn send(
        &self,
        pending: &mut PendingCommand<M, RT>,
        own: bool,
    ) -> Option<Result<Answer<M>, WriteError<M::Rejection>>> {
        let mut body = Vec::new();
        codec::put(&pending.command, &mut body);
        if body.len() > FRAME_MAX / 2 {
            return Some(Err(WriteError::TooLarge { bytes: body.len(), limit: FRAME_MAX / 2 }));
        }
        // The command travels to the leader, and from there to the others. It goes in one frame, so
        // a very large one delays heartbeats on a slow link.
        let slow = slow(2 * body.len());
        let limit_us = self.shared.limits.leader_wait_ms * 1000 + slow.as_micros() as u64;
        let numbered = M::once(&pending.command).is_some();
        let mut metrics = self.raft.server_metrics();
        loop {
            let leader = metrics.borrow_and_update().current_leader;
            let waited_us = self.shared.clock.monotonic_us().saturating_sub(pending.since_us);
            let left_us = limit_us.saturating_sub(waited_us);
            if left_us == 0 || (pending.maybe_done && !numbered) {
                return Some(Err(if pending.maybe_done {
                    WriteError::OutcomeUnknown
                } else {
                    WriteError::NoLeader
                }));
            }
            match leader {
                Some(leader) if leader == self.shared.member => return None,
                Some(leader) => {
                    let limit = (ATTEMPT + slow).min(Duration::from_micros(left_us));
                    let attempt = self.attempt(leader, pending.epoch, &body, limit);
                    let other = async {
                        while metrics.changed().await.is_ok() {
                            if metrics
                                .borrow_watched()
                                .current_leader
                                .is_some_and(|now| now != leader)
                            {
                                return;
                            }
                        }
                    };
                    match Cfg::<RT>::select2(attempt, other).await {
                        Select2::First(Tried::Told(told)) => {
                            if let Some(reply) = final_reply(pending, told, own) {
                                return Some(reply);
                            }
                        }
                        Select2::First(Tried::NotThere) => {}
                        Select2::First(Tried::Unknown) | Select2::Second(()) => {
                            pending.maybe_done = true
                        }
                    }
                    Cfg::<RT>::sleep(RETRY_PAUSE).await;
                }
                None => {
                    let wait = Cfg::<RT>::sleep(Duration::from_micros(left_us));
                    let _ = Cfg::<RT>::select2(metrics.changed(), wait).await;
                }
            }
        }
    }

    async fn attempt(
        &self,
        leader: u64,
        first: Option<Epoch>,
        body: &[u8],
        limit: Duration,
    ) -> Tried<M> {
        let epoch = self.shared.head().epoch.0;
        let request = Request::Write { epoch, first: first.map(|epoch| epoch.0) };
        match self.peers.link(leader).call(request, body, limit).await {
            Ok((answer, body)) => told(answer, body).unwrap_or_else(|error| {
                tracing::warn!(member = leader, %error, "cannot decode the response");
                Tried::Unknown
            }),
            Err(CallError::Unreachable(_)) => Tried::NotThere,
            Err(CallError::Lost | CallError::TimedOut) => Tried::Unknown,
        }
    }
}

/// Returns the caller's reply if the leader's response is final, or `None` to resend the command.
fn final_reply<M: Machine, RT: AsyncRuntime>(
    pending: &mut PendingCommand<M, RT>,
    told: Result<Answer<M>, WriteError<M::Rejection>>,
    own: bool,
) -> Option<Result<Answer<M>, WriteError<M::Rejection>>> {
    match told {
        Ok(answer) if answer.first_seq.0 > 0 => {
            Some(Ok(Answer { repeated: answer.repeated && !own, ..answer }))
        }
        // After an attempt with an unknown outcome, only events prove what happened to the command.
        // Rejections are not recorded, so one is final only if no earlier attempt may still be in
        // flight.
        Ok(_)
        | Err(
            WriteError::Rejected(_)
            | WriteError::AlreadyBootstrapped
            | WriteError::NotAllowed { .. },
        ) if pending.maybe_done => Some(Err(WriteError::OutcomeUnknown)),
        Err(WriteError::NoLeader | WriteError::Removed | WriteError::Diverged) => None,
        Err(WriteError::Stopped) => {
            pending.maybe_done = true;
            None
        }
        Err(WriteError::Busy | WriteError::DiskFull) if pending.maybe_done => None,
        told => Some(told),
    }
}

fn told<M: Machine>(answer: codec::Response, body: Bytes) -> Result<Tried<M>, FrameError> {
    match answer {
        codec::Response::Written { epoch, first_seq, seq, repeated } => {
            let pieces = codec::pieces(body)?;
            let events = pieces.iter().map(|bytes| M::decode(bytes)).collect::<Result<Vec<_>, _>>();
            let events = events.map_err(|error| FrameError::Malformed(error.to_string()))?;
            let checkpoint = Checkpoint { epoch: Epoch(epoch), seq: Seq(seq) };
            let first_seq = Seq(first_seq);
            Ok(Tried::Told(Ok(Answer {
                checkpoint,
                first_seq,
                events: Events::of(events),
                repeated,
            })))
        }
        codec::Response::Refused => Ok(Tried::Told(Err(codec::get(&body)?))),
        codec::Response::NotLeader { .. } => Ok(Tried::NotThere),
        _ => Err(FrameError::Unexpected("not a response to a command")),
    }
}

/// Encodes the result of a command for the member that sent it.
pub(crate) fn tell<M: Machine>(
    result: Result<Answer<M>, WriteError<M::Rejection>>,
) -> (codec::Response, Bytes) {
    match result {
        Ok(answer) => {
            let mut bytes = Vec::new();
            let mut raw = Vec::with_capacity(answer.events.len());
            for event in answer.events.iter() {
                let start = bytes.len();
                M::encode(event, &mut bytes);
                raw.push(start..bytes.len());
            }
            let body = codec::put_pieces(
                raw.into_iter().map(|range| bytes.get(range).unwrap_or_default()),
            );
            let Checkpoint { epoch, seq } = answer.checkpoint;
            let written = codec::Response::Written {
                epoch: epoch.0,
                first_seq: answer.first_seq.0,
                seq: seq.0,
                repeated: answer.repeated,
            };
            (written, body)
        }
        Err(error) => {
            let mut body = Vec::new();
            codec::put(&error, &mut body);
            (codec::Response::Refused, body.into())
        }
    }
}
