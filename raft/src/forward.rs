//! Forwards commands to the leader. Each is numbered and resent under the same number after a loss,
//! until a leader responds or it times out.
//!
//! ```text
//! pipeline ─► forward ─► number ─► leader? ─ another ─► Write ─► its pipeline ─► response: events, or an error
//!   ▲                   ▲         │ this one          │ lost, timed out, or another leads now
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
use crate::peer::limits::{RETRY_PAUSE, transfer_time};
use crate::peer::link::CallError;
use crate::peer::peers::Peers;
use crate::pipeline::{CommandResponse, Completed, PendingCommand};
use crate::replica::Raft;
use crate::running_member::TaskContext;
use crate::sessions::WINDOW;
use crate::sync::lock;
use crate::types::Cfg;
use bytes::Bytes;
use cvlan_base::id::{Checkpoint, Epoch, Seq};
use cvlan_base::machine::{DedupId, StateMachine};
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
const IN_FLIGHT_MAX: usize = 512;

/// Timeout of one attempt. The next attempt reuses the number.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The command numbers of this process's session.
struct CommandNumbers {
    session: u64,
    next: u64,
    /// The numbers of unanswered commands.
    in_flight: BTreeSet<u64>,
}

impl CommandNumbers {
    /// Creates a session id that is unique per process, yet deterministic in a simulation.
    fn new<M: StateMachine, RT: AsyncRuntime>(shared: &MemberState<M, RT>) -> Self {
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
        Self { session: session(shared.member, random), next: 0, in_flight: BTreeSet::new() }
    }

    /// How many more commands may be numbered now.
    fn free_numbers(&self) -> usize {
        let oldest = self.in_flight.first().copied().unwrap_or(self.next);
        let spread = self.next.saturating_sub(oldest) as usize;
        (WINDOW as usize - 1).saturating_sub(spread)
    }

    fn allocate(&mut self) -> DedupId {
        self.next += 1;
        self.in_flight.insert(self.next);
        DedupId { session: self.session, n: self.next }
    }
}

/// Mask of the low bits of a session id, which hold the low bits of its owner's member id.
const OWNER_MASK: u64 = (1 << 24) - 1;

/// Builds a session id for this member; never 0.
fn session(member: u64, random: u64) -> u64 {
    ((random & !OWNER_MASK) | (member & OWNER_MASK)).max(1)
}

/// Returns true if this number belongs to one of the member's own sessions. Using another member's
/// number would make that member treat its own command as already executed.
pub(crate) fn owns(member: u64, once: DedupId) -> bool {
    once.session & OWNER_MASK == member & OWNER_MASK
}

/// The forwarder's state.
struct Forwarder<M: StateMachine, RT: AsyncRuntime> {
    shared: Arc<MemberState<M, RT>>,
    raft: Raft<M, RT>,
    peers: Arc<Peers<RT>>,
    numbers: Mutex<CommandNumbers>,
}

/// Stops the member if the forwarder exits unexpectedly.
impl<M: StateMachine, RT: AsyncRuntime> Drop for Forwarder<M, RT> {
    fn drop(&mut self) {
        self.shared.task_exited("the forwarder");
    }
}

/// Runs until the pipeline is closed.
pub(crate) async fn run<M: StateMachine, RT: AsyncRuntime>(task_context: TaskContext<M, RT>) {
    let TaskContext { shared, raft, peers } = task_context;
    let numbers = Mutex::new(CommandNumbers::new(&shared));
    let forward = Forwarder { shared, raft, peers, numbers };
    let mut in_flight = FuturesUnordered::new();
    loop {
        let capacity = IN_FLIGHT_MAX
            .saturating_sub(in_flight.len())
            .min(lock(&forward.numbers).free_numbers());
        let pipeline = &forward.shared.pipeline;
        let taken = if capacity > 0 {
            Either::Left(poll_fn(|context| pipeline.poll_forward(context, capacity)))
        } else {
            Either::Right(pending())
        };
        let done = if in_flight.is_empty() {
            Either::Left(pending())
        } else {
            Either::Right(in_flight.next())
        };
        match Cfg::<RT>::select2(done, taken).await {
            Select2::First(_) => {}
            Select2::Second(None) => return,
            // Number them immediately, because the remaining capacity depends on it.
            Select2::Second(Some(items)) => {
                in_flight.extend(items.into_iter().map(|mut pending| {
                    let own = forward.number(&mut pending);
                    forward.run(pending, own)
                }))
            }
        }
        if pipeline.is_stopped() {
            return;
        }
    }
}

/// The result of an attempt.
enum AttemptResult<M: StateMachine> {
    /// The leader's response.
    Response(Result<CommandResponse<M>, WriteError<M::Rejection>>),
    /// The command was certainly not executed there.
    NotExecuted,
    /// The command may have been executed.
    Unknown,
}

impl<M: StateMachine, RT: AsyncRuntime> Forwarder<M, RT> {
    /// Assigns a number of this process's session to a command that has none.
    fn number(&self, pending: &mut PendingCommand<M, RT>) -> Option<u64> {
        M::dedup_id(&pending.command).is_none().then(|| {
            let once = lock(&self.numbers).allocate();
            M::set_dedup_id(&mut pending.command, once);
            once.n
        })
    }

    async fn run(&self, mut pending: PendingCommand<M, RT>, own: Option<u64>) {
        if let Some(reply) = self.send(&mut pending, own.is_some()).await {
            let _ = pending.reply.send(reply.map(Completed::CommandResponse));
            self.shared.pipeline.forward_answered();
        } else {
            self.shared.pipeline.requeue(pending);
        }
        if let Some(n) = own {
            lock(&self.numbers).in_flight.remove(&n);
        }
    }

    /// Retries until there is a response. Returns `None` if this member has become the leader.
    async fn send(
        &self,
        pending: &mut PendingCommand<M, RT>,
        own: bool,
    ) -> Option<Result<CommandResponse<M>, WriteError<M::Rejection>>> {
        let mut body = Vec::new();
        codec::put(&pending.command, &mut body);
        if body.len() > FRAME_MAX / 2 {
            return Some(Err(WriteError::TooLarge { bytes: body.len(), limit: FRAME_MAX / 2 }));
        }
        // The command travels to the leader, and from there to the others. It goes in one frame, so
        // a very large one delays heartbeats on a slow link.
        let slow = transfer_time(2 * body.len());
        let limit_us = self.shared.limits.leader_wait_ms * 1000 + slow.as_micros() as u64;
        let numbered = M::dedup_id(&pending.command).is_some();
        let mut metrics = self.raft.server_metrics();
        loop {
            let leader = metrics.borrow_and_update().current_leader;
            let waited_us = self.shared.clock.monotonic_us().saturating_sub(pending.since_us);
            let left_us = limit_us.saturating_sub(waited_us);
            if left_us == 0 || (pending.maybe_executed && !numbered) {
                return Some(Err(if pending.maybe_executed {
                    WriteError::OutcomeUnknown
                } else {
                    WriteError::NoLeader
                }));
            }
            match leader {
                Some(leader) if leader == self.shared.member => return None,
                Some(leader) => {
                    let limit = (ATTEMPT_TIMEOUT + slow).min(Duration::from_micros(left_us));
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
                        Select2::First(AttemptResult::Response(result)) => {
                            if let Some(reply) = final_reply(pending, result, own) {
                                return Some(reply);
                            }
                        }
                        Select2::First(AttemptResult::NotExecuted) => {}
                        Select2::First(AttemptResult::Unknown) | Select2::Second(()) => {
                            pending.maybe_executed = true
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
    ) -> AttemptResult<M> {
        let epoch = self.shared.head().epoch.0;
        let request = Request::Write { epoch, first: first.map(|epoch| epoch.0) };
        match self.peers.link(leader).call(request, body, limit).await {
            Ok((response, body)) => decode_response(response, body).unwrap_or_else(|error| {
                tracing::warn!(
                    member = leader,
                    %error,
                    "cannot decode the leader's response to a forwarded write, which may have \
                     taken effect; compare the controllers' versions"
                );
                AttemptResult::Unknown
            }),
            Err(CallError::Unreachable(_)) => AttemptResult::NotExecuted,
            Err(CallError::Lost | CallError::TimedOut) => AttemptResult::Unknown,
        }
    }
}

/// Returns the caller's reply if the leader's response is final, or `None` to resend the command.
fn final_reply<M: StateMachine, RT: AsyncRuntime>(
    pending: &mut PendingCommand<M, RT>,
    result: Result<CommandResponse<M>, WriteError<M::Rejection>>,
    own: bool,
) -> Option<Result<CommandResponse<M>, WriteError<M::Rejection>>> {
    match result {
        Ok(response) if response.first_seq.0 > 0 => {
            Some(Ok(CommandResponse { repeated: response.repeated && !own, ..response }))
        }
        // After an attempt with an unknown outcome, only events prove what happened to the command.
        // Rejections are not recorded, so one is final only if no earlier attempt may still be in
        // flight.
        Ok(_)
        | Err(
            WriteError::Rejected(_)
            | WriteError::AlreadyBootstrapped
            | WriteError::NotAllowed { .. },
        ) if pending.maybe_executed => Some(Err(WriteError::OutcomeUnknown)),
        Err(WriteError::NoLeader | WriteError::Removed | WriteError::Diverged) => None,
        Err(WriteError::Stopped) => {
            pending.maybe_executed = true;
            None
        }
        Err(WriteError::Busy | WriteError::DiskFull) if pending.maybe_executed => None,
        result => Some(result),
    }
}

fn decode_response<M: StateMachine>(
    response: codec::Response,
    body: Bytes,
) -> Result<AttemptResult<M>, FrameError> {
    match response {
        codec::Response::Written { epoch, first_seq, seq, repeated } => {
            let encoded_events = codec::chunks(body)?;
            let events =
                encoded_events.iter().map(|bytes| M::decode(bytes)).collect::<Result<Vec<_>, _>>();
            let events = events.map_err(|error| FrameError::Malformed(error.to_string()))?;
            let checkpoint = Checkpoint { epoch: Epoch(epoch), seq: Seq(seq) };
            let first_seq = Seq(first_seq);
            Ok(AttemptResult::Response(Ok(CommandResponse {
                checkpoint,
                first_seq,
                events: Events::of(events),
                repeated,
            })))
        }
        codec::Response::Refused => Ok(AttemptResult::Response(Err(codec::get(&body)?))),
        codec::Response::NotLeader { .. } => Ok(AttemptResult::NotExecuted),
        _ => Err(FrameError::Unexpected("not a response to a command")),
    }
}

/// Encodes the result of a command for the member that sent it.
pub(crate) fn encode_response<M: StateMachine>(
    result: Result<CommandResponse<M>, WriteError<M::Rejection>>,
) -> (codec::Response, Bytes) {
    match result {
        Ok(response) => {
            let mut bytes = Vec::new();
            let mut raw = Vec::with_capacity(response.events.len());
            for event in response.events.iter() {
                let start = bytes.len();
                M::encode(event, &mut bytes);
                raw.push(start..bytes.len());
            }
            let body = codec::put_chunks(
                raw.into_iter().map(|range| bytes.get(range).unwrap_or_default()),
            );
            let Checkpoint { epoch, seq } = response.checkpoint;
            let written = codec::Response::Written {
                epoch: epoch.0,
                first_seq: response.first_seq.0,
                seq: seq.0,
                repeated: response.repeated,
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
