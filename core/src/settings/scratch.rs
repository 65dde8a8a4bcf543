//! Runs commands one after another on a copy of the state.

use crate::auth::access::tenant_unknown;
use crate::event::Fact;
use crate::fold::{self, envelopes};
use crate::id::{Seq, TenantId};
use crate::machine::Context;
use crate::meta::Meta;
use crate::nouns::Command;
use crate::rejection::Rejection;
use crate::state::{State, TenantState};
use cvlan_proto::v1::Event;

/// A copy of the state, and the events that have been applied to it. A clone is a savepoint.
#[derive(Clone)]
pub struct Scratch {
    pub state: State,
    /// `next_seq` advances with each event.
    pub context: Context,
    /// The caller's, without its `If-Match` and idempotency key.
    pub(crate) meta: Meta,
    facts: imbl::Vector<Fact>,
}

impl Scratch {
    pub fn new(state: &State, context: &Context, meta: &Meta) -> Self {
        let meta = Meta { id: meta.id, actor: meta.actor.clone(), ..Meta::default() };
        Self { state: state.clone(), context: *context, meta, facts: imbl::Vector::new() }
    }

    pub(crate) fn tenant(&self, id: TenantId) -> Result<&TenantState, Rejection> {
        Ok(self.state.tenants.get(&id).ok_or_else(tenant_unknown)?)
    }

    /// Decides the command without applying it.
    pub fn decide(&self, command: &Command) -> Result<Vec<Fact>, Rejection> {
        command.decide(&self.state, &self.context, &self.meta)
    }

    /// Decides the command and applies its events. A rejected command changes nothing.
    pub fn run(&mut self, command: Command) -> Result<(), Rejection> {
        let facts = self.decide(&command)?;
        self.record(facts);
        Ok(())
    }

    /// Applies facts that are already decided, and returns them as events.
    pub fn record(&mut self, facts: Vec<Fact>) -> Vec<Event> {
        self.facts.extend(facts.iter().cloned());
        let events = envelopes(&self.state, &self.context, &self.meta, facts);
        events.iter().for_each(|event| fold::apply(&mut self.state, event));
        self.context.next_seq = Seq(self.context.next_seq.0 + events.len() as u64);
        events
    }

    pub(crate) fn into_facts(self) -> Vec<Fact> {
        self.facts.into_iter().collect()
    }
}
