//! Clients that write and read through random members. A client retries a command with the same
//! sequence number until its outcome is known.

use super::machine::{Called, Up};
use super::{CALL_LIMIT, Cluster, PROGRESS_MS, WRITE_LIMIT};
use crate::lock;
use crate::runtime::{now_us, sleep_us};
use crate::trace::Sign;
use cvlan_core::access::Role;
use cvlan_core::api_key::ApiKeyCommand;
use cvlan_core::generator::Generator;
use cvlan_core::member::MemberCommand;
use cvlan_core::node::NodeCommand;
use cvlan_core::{Actor, Command, CommandEnvelope, Rejection, Rules, State};
use cvlan_raft::{Answer, WriteError};
use futures_util::future::join;
use std::sync::Arc;

type Sent = Called<Result<Answer<Rules>, WriteError<Rejection>>>;

/// The outcome of one write attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    /// The command was applied.
    Done,
    /// The command was rejected or had no effect.
    Nothing,
    /// The command was definitely not applied.
    Not,
    /// The command may have been applied, or may still be.
    Open,
}

/// Returns the superadmin as the actor of user commands, which a member may not forward as its own.
/// Commands of members are retried until one reaches the leader.
pub(super) fn person(state: &State, command: &CommandEnvelope) -> Option<Actor> {
    let commands = match &command.command {
        Command::Node(c) => !matches!(c, NodeCommand::Register(_) | NodeCommand::Endpoints { .. }),
        Command::Member(c) => {
            matches!(c, MemberCommand::Admit { .. } | MemberCommand::Remove { .. })
        }
        Command::ApiKey(c) => !matches!(c, ApiKeyCommand::ReportUse { .. }),
        Command::System(_) | Command::Presence(_) => false,
        _ => true,
    };
    let root = || state.users.values().find(|user| user.role == Role::Superadmin);
    root().filter(|_| commands).map(|user| Actor::User(user.id, user.name.to_string()))
}

impl Cluster {
    /// Sends one command per ticket.
    pub(super) async fn client(self: Arc<Self>, session: u64) {
        let mut n = 0;
        while self.ticket().await && !self.over() {
            n += 1;
            let highest = self.ledger.highest();
            if let Some(command) = self.next_command(session, n) {
                self.outcome(&command, highest).await;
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
            .any()
            .map(|up| up.member.head())
            .filter(|head| head.seq.0 > 0)
            .or_else(|| self.ledger.head())?;
        let (kind, mut command) = lock(&self.grammar).next(&head.machine);
        if let Some(person) = person(&head.machine, &command) {
            command.meta.actor = person;
        }
        self.trace.line(format_args!("client {session} sends {n}: {kind} {}", command.meta.id));
        Some(Generator::numbered(command, session, n))
    }

    /// Retries a command until its outcome is known. Returns false if the seed ended first.
    pub(super) async fn outcome(&self, command: &CommandEnvelope, highest: u64) -> bool {
        let (since, mut first) = (now_us(), true);
        // An attempt without a response may still be applied, so the rejection of another attempt
        // is not final.
        let mut open = false;
        while !self.over() {
            if let Some(up) = self.any() {
                if !std::mem::take(&mut first) {
                    self.count(|c| c.one("retries"));
                }
                // Occasionally send it through two members concurrently.
                let mut told = Vec::new();
                match self.any().filter(|_| self.one_in(12)) {
                    Some(other) => {
                        let (one, two) =
                            join(self.send(&up, command), self.send(&other, command)).await;
                        told.push(self.answered(&up, command, one, highest, since));
                        told.push(self.answered(&other, command, two, highest, since));
                    }
                    None => {
                        let sent = self.send(&up, command).await;
                        told.push(self.answered(&up, command, sent, highest, since));
                    }
                }
                open |= told.contains(&Told::Open);
                let (nothing, done) = (told.contains(&Told::Nothing), told.contains(&Told::Done));
                if nothing && !open && !done {
                    self.ledger.leaves_nothing(command);
                }
                if nothing || done {
                    return true;
                }
            }
            sleep_us(1_000 + self.draw(80_000)).await;
        }
        false
    }

    async fn send(&self, up: &Up, command: &CommandEnvelope) -> Sent {
        let command = command.clone();
        up.call(WRITE_LIMIT, |member| async move { member.write(command).await }).await
    }

    fn answered(
        &self,
        up: &Up,
        command: &CommandEnvelope,
        sent: Sent,
        highest: u64,
        since: u64,
    ) -> Told {
        let id = command.meta.id;
        let result = match sent {
            Called::Done(result) => result,
            Called::Gone => return Told::Open,
            Called::Late => {
                self.ledger.broken(format!(
                    "command {id} got no response from s{} for {WRITE_LIMIT:?}",
                    up.at
                ));
                return Told::Open;
            }
        };
        match result {
            Ok(answer) => {
                self.count(|c| {
                    c.one("done");
                    c.add("repeated", u64::from(answer.repeated));
                    c.add("without_effect", u64::from(answer.events.is_empty()));
                });
                self.trace.mark(
                    Some(up.at),
                    Sign::Answer(since),
                    format_args!("write {}", answer.checkpoint.seq),
                );
                self.ledger.done(command, &answer, highest);
                if answer.events.is_empty() { Told::Nothing } else { Told::Done }
            }
            Err(WriteError::Rejected(rejection)) => {
                self.count(|c| c.one("refused"));
                self.ledger.refused(command, rejection.code, highest);
                Told::Nothing
            }
            Err(error) => {
                self.trace.line(format_args!("s{} responds to {id} with {}", up.at, error.code()));
                let (expected, told) = match &error {
                    WriteError::NoLeader => ("no_leader", Told::Not),
                    WriteError::Busy => ("busy", Told::Not),
                    WriteError::DiskFull => ("full_answers", Told::Not),
                    WriteError::Removed => ("removed_answers", Told::Not),
                    WriteError::NotAllowed { .. } => ("not_allowed", Told::Not),
                    WriteError::OutcomeUnknown => ("unknown", Told::Open),
                    WriteError::Stopped => ("stopped", Told::Open),
                    _ => ("", Told::Not),
                };
                if expected.is_empty() {
                    self.ledger.broken(format!("command {id} failed with unexpected error {}", error.code()));
                } else {
                    self.count(|c| c.one(expected));
                }
                told
            }
        }
    }

    /// Checks liveness: in a healthy cluster, a write must have an outcome within a deadline.
    pub(super) async fn probe(&self, session: u64) -> Result<(), String> {
        let (since, highest) = (now_us(), self.ledger.highest());
        let Some(command) = self.next_command(session, 1) else {
            return Err("no member is up".into());
        };
        let known = self.outcome(&command, highest).await;
        let took_ms = (now_us() - since) / 1000;
        self.count(|c| c.most("slowest_probe_ms", took_ms));
        if known && took_ms > PROGRESS_MS {
            return Err(format!("a write took {took_ms} ms although all faults were healed"));
        }
        self.level_was_raised()
    }

    /// Checks that reads are linearizable: the state is no older than any response received before
    /// the read began.
    pub(super) async fn reader(self: Arc<Self>) {
        while !self.is_calm() && !self.over() {
            sleep_us(self.draw(2_000_000)).await;
            let (since, highest) = (now_us(), self.ledger.highest());
            let Some(up) = self.any() else { continue };
            let read = |member: cvlan_raft::Member<Rules, crate::runtime::NodeRt>| async move {
                member.confirmed_head().await.map(|head| head.seq.0).map_err(|error| error.code())
            };
            match up.call(CALL_LIMIT, read).await {
                Called::Done(Ok(seq)) => {
                    self.count(|c| c.one("reads"));
                    self.trace.mark(Some(up.at), Sign::Answer(since), format_args!("read {seq}"));
                    if seq < highest {
                        self.ledger.broken(format!(
                            "a linearizable read on s{} returned event {seq}, but event \
                             {highest} was known before the read began",
                            up.at
                        ));
                    }
                    self.ledger.seen(seq);
                }
                Called::Done(Err(code)) => {
                    self.trace.line(format_args!("s{} failed a linearizable read: {code}", up.at))
                }
                Called::Gone => {}
                Called::Late => {
                    self.ledger
                        .broken(format!("a read on s{} got no response for {CALL_LIMIT:?}", up.at));
                }
            }
        }
    }
}
