//! Only an administrator widens SSH access. Every write passes here, and only its result counts.
//!
//! After any other write, each SSH rule is at most as wide as before. Each node that it matches was matched before, with the
//! same key and owner, and was no more cut off than it is now. The same holds for the machines that users could add, for the
//! access rules that open tcp/22 of a server, and after each pending rollback. [`author`] has the exceptions.
//!
//! The check reads the nodes that the write has changed, and never a pair of nodes.

pub(super) mod author;
mod clause;
mod names;
mod nodes;
mod owner_tags;
mod port;
pub(super) mod source_user;
#[cfg(test)]
mod tests;
mod transition;
mod users;
pub(super) mod widening;

use super::pending::{state_after_timer, states_after_rollback};
use crate::event::tenant_of;
use crate::fold;
use crate::id::{Seq, TenantId};
use crate::machine::Context;
use crate::meta::Actor;
use crate::nouns::CommandEnvelope;
use crate::policy::rule::Policy;
use crate::rejection::Rejection;
use crate::state::State;
use crate::state::pending_change::PendingChange;
use author::Author;
use cvlan_proto::v1::{self, Event, change_event, event::Body, policy_event};
use std::collections::BTreeSet;
use std::sync::Arc;
use widening::check_not_wider;

/// `events` are the result of the command in the state `before`.
pub(crate) fn check_ssh_access(
    before: &State,
    ctx: &Context,
    command: &CommandEnvelope,
    events: &[Event],
) -> Result<(), Rejection> {
    let guarded = events.iter().filter(|event| is_guarded(before, event));
    for tenant in BTreeSet::from_iter(guarded.map(tenant_of)) {
        let Some(author) = Author::of(before, tenant, command) else { continue };
        let mut after = before.clone();
        events.iter().for_each(|event| fold::apply(&mut after, event));

        let ctx = Context { next_seq: Seq(ctx.next_seq.0 + events.len() as u64), ..*ctx };
        let actor = &command.meta.actor;
        Write { before, after: &after, tenant, actor, author, ctx }.check(events)?;
    }
    Ok(())
}

fn is_guarded(state: &State, event: &Event) -> bool {
    let policy = state.tenants.get(&tenant_of(event)).and_then(|it| it.policy.as_deref());
    if let Some(Body::Policy(v1::PolicyEvent { kind: Some(policy_event::Kind::Changed(change)) })) =
        &event.body
    {
        let has_tests = |policy: &Policy| policy.tests.iter().any(|test| test.ssh.is_some());
        if change.ssh.is_some() || policy.is_some_and(has_tests) {
            return true;
        }
    }
    policy.is_some_and(|policy| clause::guarded_rules(policy).next().is_some())
}

struct Write<'a> {
    before: &'a State,
    after: &'a State,
    tenant: TenantId,
    actor: &'a Actor,
    author: Author,
    /// For a command that follows this one.
    ctx: Context,
}

impl Write<'_> {
    fn check(&self, events: &[Event]) -> Result<(), Rejection> {
        use change_event::Kind;
        let timer_events = || {
            events.iter().filter_map(|event| match &event.body {
                Some(Body::Change(change)) => change.kind.as_ref(),
                _ => None,
            })
        };
        let restored = timer_events().find_map(|kind| match kind {
            Kind::RolledBack(e) => self.with_own_rules_restored(self.before, e.change_id),
            _ => None,
        });
        self.compare(restored.as_ref().unwrap_or(self.before), self.after)?;

        for kind in timer_events() {
            match kind {
                Kind::Confirmed(e) => self.check_keeping(e.change_id)?,
                // An edit that joins a change can move its deadline either way.
                Kind::Pending(e) => {
                    self.check_keeping(e.change_id)?;
                    self.check_timer(e.change_id)?;
                }
                Kind::Applied(_) | Kind::Reverted(_) | Kind::RolledBack(_) => {}
            }
        }
        self.check_after_rollbacks()
    }

    fn compare(&self, before: &State, after: &State) -> Result<(), Rejection> {
        check_not_wider([before, after], self.tenant, self.author, self.ctx.present_ms())
    }

    fn pending<'s>(&self, state: &'s State, id: u64) -> Option<&'s PendingChange> {
        state.tenants.get(&self.tenant)?.pending_change(id)
    }

    /// The author of a change may return to the last confirmed access rules, or commit-confirm could not end a lockout.
    fn with_own_rules_restored(&self, state: &State, id: u64) -> Option<State> {
        let author = self.pending(state, id).filter(|it| it.has_rules())?.actor.as_ref()?;
        let policy = state.tenants.get(&self.tenant)?.policy();
        let confirmed = &policy.pending.as_ref()?.before;
        if author.id != self.actor.to_proto().id || confirmed.all_ssh().ne(policy.all_ssh()) {
            return None;
        }
        let mut restored = state.clone();
        restored.tenant_mut(self.tenant)?.policy = Some(Arc::new(confirmed.clone()));
        Some(restored)
    }

    /// Keeping a change counts as making it.
    fn check_keeping(&self, id: u64) -> Result<(), Rejection> {
        let Some(change) = self.pending(self.before, id) else { return Ok(()) };
        self.compare(&state_after_timer(self.before, &self.ctx, self.tenant, change), self.after)
            .map_err(|it| reword(it, &format!("if change {id} is kept"), ""))
    }

    /// Setting a timer counts as its rollback.
    fn check_timer(&self, id: u64) -> Result<(), Rejection> {
        let Some(change) = self.pending(self.after, id) else { return Ok(()) };
        let restored = self.with_own_rules_restored(self.after, id);
        let rolled_back = state_after_timer(self.after, &self.ctx, self.tenant, change);
        self.compare(restored.as_ref().unwrap_or(self.after), &rolled_back)
            .map_err(|it| reword(it, "at the rollback", ", or omit the timer"))
    }

    fn check_after_rollbacks(&self) -> Result<(), Rejection> {
        // Their reports are frequent, and set nothing that a rule or a rollback reads.
        if matches!(self.actor, Actor::Node(..) | Actor::VRouter(..)) {
            return Ok(());
        }
        states_after_rollback([self.before, self.after], self.tenant, self.ctx.present_ms())
            .try_for_each(|[before, after]| self.compare(&before, &after))
            .map_err(|it| {
                reword(
                    it,
                    "if a pending change is rolled back",
                    ", or wait until the pending change is confirmed or rolled back",
                )
            })
    }
}

fn reword(rejection: Rejection, condition: &str, alternative: &str) -> Rejection {
    Rejection { detail: format!("{condition}, {}{alternative}", rejection.detail), ..rejection }
}
