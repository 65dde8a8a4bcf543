//! Clients that write and read through random members. A client retries a command with the same
//! sequence number until its outcome is known.

use super::machine::{CallOutcome, RunningMember};
use super::{CALL_TIMEOUT, Cluster, PROGRESS_MS, WRITE_TIMEOUT};
use crate::lock;
use crate::runtime::{now_us, sleep_us};
use crate::trace::MarkKind;
use cvlan_core::api_key::ApiKeyCommand;
use cvlan_core::generator::Generator;
use cvlan_core::member::MemberCommand;
use cvlan_core::node::NodeCommand;
use cvlan_core::{Actor, Command, CommandEnvelope, Rejection, Rules, State};
use cvlan_raft::{CommandResponse, WriteError};
use futures_util::future::join;
use std::sync::Arc;

type WriteAttempt = CallOutcome<Result<CommandResponse<Rules>, WriteError<Rejection>>>;

/// The outcome of one write attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttemptOutcome {
    /// The command was applied.
    Applied,
    /// The command was rejected or had no effect.
    NoEffect,
    /// The command was definitely not applied.
    NotApplied,
    /// The command may have been applied, or may still be.
    Unknown,
}

/// Returns the superadmin as the actor of user commands, which a member may not forward as its own.
/// Commands of members are retried until one reaches the leader.
pub(super) fn user_actor(state: &State, command: &CommandEnvelope) -> Option<Actor> {
    let is_user_command = match &command.command {
        Command::Node(c) => !matches!(c, NodeCommand::Register(_) | NodeCommand::Endpoints { .. }),
        Command::Member(c) => {
            matches!(
                c,
                MemberCommand::Admit { .. }
                    | MemberCommand::AdmitLearner { .. }
                    | MemberCommand::Remove { .. }
            )
        }
        Command::ApiKey(c) => !matches!(c, ApiKeyCommand::ReportUse { .. }),
        Command::System(_) | Command::Presence(_) => false,
        _ => true,
    };
    let root = || state.users.values().find(|user| user.is_local_superadmin());
    root().filter(|_| is_user_command).map(|user| Actor::User(user.id, user.name.to_string()))
}

impl Cluster {
    /// Sends one command per ticket.
    pub(super) async fn client(self: Arc<Self>, session: u64) {
        let mut n = 0;
        while self.ticket().await && !self.is_over() {
            n += 1;
            let highest = self.ledger.highest();
            if let Some(command) = self.next_command(session, n) {
                self.write_until_resolved(&command, highest).await;
            }
            // Either back to back or with a pause.
            if self.one_in(2) {
                sleep_us(self.draw(40_000)).await;
            }
        }
    }

    /// Generates a command from the state of a random member, which may be stale.
    fn next_command(&self, session: u64, n: u64) -> Option<CommandEnvelope> {
        let head = self
            .random_member()
            .map(|up| up.member.head())
            .filter(|head| head.seq.0 > 0)
            .or_else(|| self.ledger.head())?;
        let (kind, mut command) = lock(&self.grammar).next(&head.state);
        if let Some(user_actor) = user_actor(&head.state, &command) {
            command.meta.actor = user_actor;
        }
        self.trace.line(format_args!("client {session} sends {n}: {kind} {}", command.meta.id));
        Some(Generator::numbered(command, session, n))
    }

    /// Retries a command until its outcome is known. Returns false if the seed ended first.
    pub(super) async fn write_until_resolved(
        &self,
        command: &CommandEnvelope,
        highest: u64,
    ) -> bool {
        let (since, mut first) = (now_us(), true);
        // An attempt without a response may still be applied, so the rejection of another attempt
        // is not final.
        let mut in_doubt = false;
        while !self.is_over() {
            if let Some(up) = self.random_member() {
                if !std::mem::take(&mut first) {
                    self.count(|c| c.increment("retries"));
                }
                // Occasionally send it through two members concurrently.
                let mut outcomes = Vec::new();
                match self.random_member().filter(|_| self.one_in(12)) {
                    Some(other) => {
                        let (one, two) =
                            join(self.send(&up, command), self.send(&other, command)).await;
                        outcomes.push(self.record_attempt(&up, command, one, highest, since));
                        outcomes.push(self.record_attempt(&other, command, two, highest, since));
                    }
                    None => {
                        let sent = self.send(&up, command).await;
                        outcomes.push(self.record_attempt(&up, command, sent, highest, since));
                    }
                }
                in_doubt |= outcomes.contains(&AttemptOutcome::Unknown);
                let (no_effect, done) = (
                    outcomes.contains(&AttemptOutcome::NoEffect),
                    outcomes.contains(&AttemptOutcome::Applied),
                );
                if no_effect && !in_doubt && !done {
                    self.ledger.expect_no_effect(command);
                }
                if no_effect || done {
                    return true;
                }
            }
            sleep_us(1_000 + self.draw(80_000)).await;
        }
        false
    }

    async fn send(&self, up: &RunningMember, command: &CommandEnvelope) -> WriteAttempt {
        let command = command.clone();
        up.call(WRITE_TIMEOUT, |member| async move { member.write(command).await }).await
    }

    fn record_attempt(
        &self,
        up: &RunningMember,
        command: &CommandEnvelope,
        sent: WriteAttempt,
        highest: u64,
        since: u64,
    ) -> AttemptOutcome {
        let id = command.meta.id;
        let result = match sent {
            CallOutcome::Done(result) => result,
            CallOutcome::Exited => return AttemptOutcome::Unknown,
            CallOutcome::TimedOut => {
                self.ledger.report_violation(format!(
                    "command {id} got no response from s{} for {WRITE_TIMEOUT:?}",
                    up.at
                ));
                return AttemptOutcome::Unknown;
            }
        };
        match result {
            Ok(response) => {
                self.count(|c| {
                    c.increment("done");
                    c.add("repeated", u64::from(response.repeated));
                    c.add("without_effect", u64::from(response.events.is_empty()));
                });
                self.trace.mark(
                    Some(up.at),
                    MarkKind::Response(since),
                    format_args!("write {}", response.checkpoint.seq),
                );
                self.ledger.done(command, &response, highest);
                if response.events.is_empty() {
                    AttemptOutcome::NoEffect
                } else {
                    AttemptOutcome::Applied
                }
            }
            Err(WriteError::Rejected(rejection)) => {
                self.count(|c| c.increment("refused"));
                self.ledger.record_rejection(command, rejection.code, highest);
                AttemptOutcome::NoEffect
            }
            Err(error) => {
                self.trace.line(format_args!("s{} responds to {id} with {}", up.at, error.code()));
                let (expected, outcome) = match &error {
                    WriteError::NoLeader => ("no_leader", AttemptOutcome::NotApplied),
                    WriteError::Busy => ("busy", AttemptOutcome::NotApplied),
                    WriteError::DiskFull => ("full_answers", AttemptOutcome::NotApplied),
                    WriteError::Removed => ("removed_answers", AttemptOutcome::NotApplied),
                    WriteError::NotAllowed { .. } => ("not_allowed", AttemptOutcome::NotApplied),
                    WriteError::OutcomeUnknown => ("unknown", AttemptOutcome::Unknown),
                    WriteError::Stopped => ("stopped", AttemptOutcome::Unknown),
                    _ => ("", AttemptOutcome::NotApplied),
                };
                if expected.is_empty() {
                    self.ledger.report_violation(format!(
                        "command {id} failed with unexpected error {}",
                        error.code()
                    ));
                } else {
                    self.count(|c| c.increment(expected));
                }
                outcome
            }
        }
    }

    /// Checks liveness: in a healthy cluster, a write must have an outcome within a deadline.
    pub(super) async fn probe(&self, session: u64) -> Result<(), String> {
        let (since, highest) = (now_us(), self.ledger.highest());
        let Some(command) = self.next_command(session, 1) else {
            return Err("no member is up".into());
        };
        let is_resolved = self.write_until_resolved(&command, highest).await;
        let took_ms = (now_us() - since) / 1000;
        self.count(|c| c.record_max("slowest_probe_ms", took_ms));
        if is_resolved && took_ms > PROGRESS_MS {
            return Err(format!("a write took {took_ms} ms although all faults were healed"));
        }
        self.check_level_raised()
    }

    /// Checks that reads are linearizable: the state is no older than any response received before
    /// the read began.
    pub(super) async fn reader(self: Arc<Self>) {
        while !self.is_calm() && !self.is_over() {
            sleep_us(self.draw(2_000_000)).await;
            let (since, highest) = (now_us(), self.ledger.highest());
            let Some(up) = self.random_member() else { continue };
            let read = |member: cvlan_raft::Member<Rules, crate::runtime::NodeRt>| async move {
                member.confirmed_head().await.map(|head| head.seq.0).map_err(|error| error.code())
            };
            match up.call(CALL_TIMEOUT, read).await {
                CallOutcome::Done(Ok(seq)) => {
                    self.count(|c| c.increment("reads"));
                    self.trace.mark(
                        Some(up.at),
                        MarkKind::Response(since),
                        format_args!("read {seq}"),
                    );
                    if seq < highest {
                        self.ledger.report_violation(format!(
                            "a linearizable read on s{} returned event {seq}, but event \
                             {highest} was known before the read began",
                            up.at
                        ));
                    }
                    self.ledger.seen(seq);
                }
                CallOutcome::Done(Err(code)) => {
                    self.trace.line(format_args!("s{} failed a linearizable read: {code}", up.at))
                }
                CallOutcome::Exited => {}
                CallOutcome::TimedOut => {
                    self.ledger.report_violation(format!(
                        "a read on s{} got no response for {CALL_TIMEOUT:?}",
                        up.at
                    ));
                }
            }
        }
    }
}
