//! Commands in the pipeline, and the responses that their callers get.

use crate::error::WriteError;
use crate::options::Events;
use crate::sessions::Outcome;
use crate::types::Oneshot;
use cvlan_base::id::{Checkpoint, Epoch, Seq};
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use openraft::async_runtime::OneshotSender;
use std::ops::Range;

/// The result of a command that was accepted.
pub struct CommandResponse<M: StateMachine> {
    /// The last event of the command. If the command changed nothing: the head that it was decided
    /// against.
    pub checkpoint: Checkpoint,
    /// Its first event; 0 if it changed nothing.
    pub first_seq: Seq,
    /// Its events.
    pub events: Events<M::Event>,
    /// True if the command was already executed under the same deduplication number.
    pub repeated: bool,
}

/// A completed command: its response, or the position in history of the original response.
pub(crate) enum Completed<M: StateMachine> {
    CommandResponse(CommandResponse<M>),
    Repeated(Outcome),
}

pub(crate) type Reply<M> = Result<Completed<M>, WriteError<<M as StateMachine>::Rejection>>;

/// A command whose caller waits for the reply.
pub(crate) struct PendingCommand<M: StateMachine, RT: AsyncRuntime> {
    /// Boxed, because pending commands are moved several times.
    pub(crate) command: Box<M::Command>,
    /// The epoch that the log starts with. Only the log's first command has one.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) reply: Oneshot<RT, Reply<M>>,
    /// When the command arrived, on the local monotonic clock.
    pub(crate) since_us: u64,
    /// The command was decided before, but its entry did not become part of the log.
    pub(crate) decided_before: bool,
    /// The command was sent to another leader, which may have executed it.
    pub(crate) maybe_executed: bool,
}

impl<M: StateMachine, RT: AsyncRuntime> PendingCommand<M, RT> {
    /// Replies that no leader decided the command in time.
    pub(crate) fn reply_timed_out(self) {
        let error =
            if self.maybe_executed { WriteError::OutcomeUnknown } else { WriteError::NoLeader };
        let _ = self.reply.send(Err(error));
    }

    /// Replies that the command may or may not be part of the log.
    pub(super) fn reply_unknown(self) {
        let _ = self.reply.send(Err(WriteError::OutcomeUnknown));
    }

    /// Replies that the member stopped before it decided the command.
    pub(super) fn reply_stopped(self) {
        let _ = self.reply.send(Err(WriteError::Stopped));
    }
}

/// The result of a command, valid once its entry is part of the log.
pub(crate) enum Verdict<M: StateMachine> {
    /// The command produced these events of its entry.
    Events(Range<usize>),
    /// The command changes nothing.
    Unchanged(Checkpoint),
    /// The command was already executed.
    Repeated(Outcome),
    /// The command is rejected.
    Rejected(WriteError<M::Rejection>),
}

/// Commands with their verdicts.
pub(crate) type DecidedCommands<M, RT> = Vec<(PendingCommand<M, RT>, Verdict<M>)>;

/// Commands that produced no log entry. Their callers wait until this member has confirmed that it
/// is still the leader.
pub(crate) struct UnloggedCommands<M: StateMachine, RT: AsyncRuntime> {
    pub(super) generation: u64,
    /// Serial number of the newest entry that was in flight then; 0 if there was none.
    pub(super) after: u64,
    pub(super) decided: DecidedCommands<M, RT>,
}
