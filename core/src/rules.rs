//! [`Rules`] implements [`StateMachine`]. It dispatches each command and event to its noun.

use crate::auth::events::authorize_events;
use crate::auth::forward_policy;
use crate::id::{CommandId, Seq};
use crate::machine::{Context, DedupId, Sender, StateMachine, SystemFact, Unreadable};
use crate::meta::{Actor, Meta};
use crate::nouns::{self, Command, CommandEnvelope};
use crate::rejection::{Rejection, level_needed};
use crate::settings::drift;
use crate::state::State;
use crate::state::snapshot;
use crate::{change, fold, idempotency, system};
use cvlan_proto::Message;
use cvlan_proto::v1::{Event, event::Body};

pub use crate::change::LedgerReplay;
pub use crate::event::{
    DETAILS_LEVEL, EDITS_LEVEL, GATEWAYS_LEVEL, LEVEL_7, LEVEL_8, LEVEL_9, LEVEL_10, LEVEL_11,
    LEVEL_12, LEVEL_13, LEVEL_14, SESSIONS_LEVEL, tenant_of, timestamp, timestamp_ms,
};
pub use crate::event_level::event_level_min;
pub use crate::id::Key;
pub use crate::nouns::{NOUNS, effects, kind_of, verbs_of};

/// CVLAN as a deterministic state machine.
#[derive(Clone, Copy, Debug)]
pub enum Rules {}

impl StateMachine for Rules {
    type State = State;
    type Command = CommandEnvelope;
    type Event = Event;
    type Rejection = Rejection;
    type Key = Key;

    const LEVEL: u32 = LEVEL_14;

    fn decide(
        state: &State,
        ctx: &Context,
        command: &CommandEnvelope,
    ) -> Result<Vec<Event>, Rejection> {
        let meta = &command.meta;
        if let Some(idempotency_key) = &meta.idempotency {
            idempotency::check_before_decide(
                &state.used_keys,
                &meta.actor,
                idempotency_key,
                ctx.time_ms,
            )?;
        }
        let facts = change::decide(state, ctx, meta, &command.command)?;
        change::provisional::check_command(state, ctx, meta, &command.command, &facts)?;
        let facts = change::vouch_notices::add_vouch_notices(state, ctx, meta, facts);
        let level = facts.iter().map(|fact| event_level_min(&fact.body)).max();
        level_needed(ctx.level, level.unwrap_or_default())?;
        if let (Some(_), Some(first)) = (&meta.idempotency, facts.first()) {
            idempotency::check_limit(&state.used_keys, first.tenant, ctx.time_ms)?;
        }
        let events = fold::envelopes(state, ctx, meta, facts);
        authorize_events(state, &meta.actor, ctx.present_ms(), &command.command, &events)?;
        change::helpdesk::check_helpdesk(state, ctx, &command.command, &events)?;
        change::check_revocations(state, &command.command, &events)?;
        change::check_ssh_access(state, ctx, command, &events)?;
        change::helpdesk::check_known_credentials(state, ctx, command, &events)?;
        Ok(events)
    }

    fn weight(command: &CommandEnvelope) -> usize {
        command.command.weight()
    }

    fn check_forwarded(command: &CommandEnvelope, from: Sender) -> Result<(), &'static str> {
        forward_policy::check(command.command.forward_policy(), &command.meta, from)
    }

    fn apply(state: &mut State, event: &Event) {
        drift::apply_and_record(state, event);
    }

    fn encode(event: &Event, into: &mut Vec<u8>) {
        // A Vec grows as needed, so encoding into it cannot fail.
        let _ = event.encode(into);
    }

    fn encoded_len(event: &Event) -> usize {
        event.encoded_len()
    }

    fn decode(bytes: &[u8]) -> Result<Event, Unreadable> {
        let unreadable = |detail: String| Unreadable { what: "event", detail };
        let event = Event::decode(bytes).map_err(|e| unreadable(e.to_string()))?;
        if nouns::is_known(&event) {
            return Ok(event);
        }
        Err(unreadable(format!(
            "event {} was written by a newer version, and this version does not support its kind; \
             upgrade this program",
            event.seq
        )))
    }

    fn seq(event: &Event) -> Seq {
        Seq(event.seq)
    }

    fn time_ms(event: &Event) -> u64 {
        fold::time_ms(event)
    }

    fn dedup_id(command: &CommandEnvelope) -> Option<DedupId> {
        command.meta.once
    }

    fn set_dedup_id(command: &mut CommandEnvelope, once: DedupId) {
        command.meta.once.get_or_insert(once);
    }

    fn event_dedup_id(event: &Event) -> Option<DedupId> {
        (event.session != 0).then_some(DedupId { session: event.session, n: event.session_n })
    }

    fn same_command(previous: &Event, next: &Event) -> bool {
        previous.command_id == next.command_id
    }

    fn system(fact: SystemFact, id: [u8; 16]) -> CommandEnvelope {
        let meta = Meta {
            id: CommandId(uuid::Uuid::from_bytes(id)),
            actor: Actor::System,
            ..Meta::default()
        };
        CommandEnvelope { meta, command: Command::System(system::SystemCommand::Fact(fact)) }
    }

    fn event_level(event: &Event) -> Option<u32> {
        match &event.body {
            Some(Body::System(e)) => system::level_of(e),
            _ => None,
        }
    }

    fn history_from(state: &State) -> Seq {
        state.system.history_from.max(Seq(1))
    }

    fn event_fact(event: &Event) -> Option<SystemFact> {
        match &event.body {
            Some(Body::System(e)) => system::fact_of(e),
            _ => None,
        }
    }

    fn touched(event: &Event) -> Vec<Key> {
        nouns::touched(event)
    }

    fn save(state: &State, put: &mut dyn FnMut(&[u8])) {
        snapshot::save(state, put);
    }

    fn load(bytes: &[u8]) -> Result<State, Unreadable> {
        snapshot::load(bytes)
    }

    fn set_loaded_at(state: &mut State, seq: Seq) {
        snapshot::set_loaded_at(state, seq);
    }
}
