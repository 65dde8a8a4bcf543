//! Wraps facts in event envelopes, and folds events into the state.

use crate::event::{Fact, LEVEL_9, Stamp, tenant_of, timestamp, timestamp_ms};
use crate::id::{Seq, TenantId};
use crate::machine::Context;
use crate::meta::Meta;
use crate::state::State;
use crate::{idempotency, ledger_fold, nouns};
use cvlan_proto::v1::Event;

pub(crate) fn apply(state: &mut State, event: &Event) {
    apply_at_level(state, event, state.system.feature_level);
}

/// `level` decides what the ledger records. An older cluster member must compute the same state, so only a copy may use
/// another level than the log's.
pub(crate) fn apply_at_level(state: &mut State, event: &Event, level: u32) {
    if level >= LEVEL_9 {
        ledger_fold::observe(state, event, level);
    }

    let stamp = Stamp { seq: Seq(event.seq), time_ms: time_ms(event) };
    idempotency::apply(&mut state.used_keys, stamp, event);
    nouns::apply(state, stamp, event);
    if let Some(tenant) = state.tenant_mut(tenant_of(event)) {
        tenant.events = event.tenant_seq;
    }
}

pub(crate) fn time_ms(event: &Event) -> u64 {
    event.time.as_ref().map(timestamp_ms).unwrap_or_default()
}

pub(crate) fn envelopes(state: &State, ctx: &Context, meta: &Meta, facts: Vec<Fact>) -> Vec<Event> {
    let (is_single, mut events) = (facts.len() == 1, Vec::with_capacity(facts.len()));
    // A Vec suffices, because most commands affect one tenant.
    let mut counts: Vec<(TenantId, u64)> = Vec::new();
    for (i, fact) in facts.into_iter().enumerate() {
        let (tenant_id, tenant_seq) = if fact.tenant.is_nil() {
            (String::new(), 0)
        } else {
            let before = || state.tenants.get(&fact.tenant).map_or(0, |t| t.events);
            let seq = match counts.iter_mut().find(|(tenant, _)| *tenant == fact.tenant) {
                Some((_, seq)) => {
                    *seq += 1;
                    *seq
                }
                None if is_single => before() + 1,
                None => {
                    let seq = before() + 1;
                    counts.push((fact.tenant, seq));
                    seq
                }
            };
            (fact.tenant.text(), seq)
        };
        let once = meta.once.filter(|_| i == 0);
        let idempotency_key = meta.idempotency.as_ref().filter(|_| i == 0);
        events.push(Event {
            seq: ctx.next_seq.0 + i as u64,
            time: Some(timestamp(ctx.time_ms)),
            tenant_seq,
            tenant_id,
            actor: Some(meta.actor.to_proto()),
            command_id: meta.id.text(),
            request_id: meta.request_id.clone(),
            reason: meta.reason.clone(),
            source: meta.source.clone(),
            idempotency_key: idempotency_key.map(|g| g.key.clone()).unwrap_or_default(),
            body_hash: idempotency_key.map(|g| g.body_hash.to_vec()).unwrap_or_default(),
            session: once.map_or(0, |o| o.session),
            session_n: once.map_or(0, |o| o.n),
            body: Some(fact.body),
        });
    }
    events
}
