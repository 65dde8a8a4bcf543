//! Computes the result of a command without writing it.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::{App, Caller};
use cvlan_core::id::Seq;
use cvlan_core::machine::{Context, StateMachine};
use cvlan_core::{Command, CommandEnvelope, Rules, State};
use cvlan_raft::Head;

impl App {
    /// Returns the state that a caller's command would produce, without writing.
    pub fn dry_run(
        &self,
        head: &Head<State>,
        caller: &Caller,
        command: Command,
    ) -> Result<State, Problem> {
        Ok(Self::dry_run_head(head, caller, command)?.state)
    }

    /// Like [`App::dry_run`], but returns a head on which the next dry run can build.
    pub fn dry_run_head(
        head: &Head<State>,
        caller: &Caller,
        command: Command,
    ) -> Result<Head<State>, Problem> {
        Ok(Self::dry_run_events(head, caller, command)?.0)
    }

    /// Like [`App::dry_run_head`], for a command of any actor.
    pub fn dry_run_envelope(
        head: &Head<State>,
        command: &CommandEnvelope,
    ) -> Result<Head<State>, Problem> {
        Ok(Self::decide_and_apply(head, command)?.0)
    }

    /// Like [`App::dry_run_head`], and also returns the events.
    pub fn dry_run_events(
        head: &Head<State>,
        caller: &Caller,
        command: Command,
    ) -> Result<(Head<State>, Vec<cvlan_proto::v1::Event>), Problem> {
        let command =
            CommandEnvelope { meta: Self::meta(caller)?, command: caller.timer.wrap(command) };
        Self::decide_and_apply(head, &command)
    }

    pub(super) fn next_context(head: &Head<State>) -> Context {
        Context {
            epoch: head.epoch,
            next_seq: Seq(head.seq.0 + 1),
            time_ms: now_ms().max(head.time_ms),
            clock_ms: now_ms(),
            level: head.feature_level,
            supported_level: Rules::LEVEL,
        }
    }

    fn decide_and_apply(
        head: &Head<State>,
        command: &CommandEnvelope,
    ) -> Result<(Head<State>, Vec<cvlan_proto::v1::Event>), Problem> {
        let context = Self::next_context(head);
        let mut after = head.clone();
        let events = Rules::decide(&after.state, &context, command)?;
        events.iter().for_each(|event| Rules::apply(&mut after.state, event));
        after.seq = Seq(head.seq.0 + events.len() as u64);
        Ok((after, events))
    }
}
