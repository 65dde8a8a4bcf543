//! Registers a machine as a node with a registration token, once per machine.

use crate::event::Fact;
use crate::machine::Context;
use crate::nouns::device::{fact, key_in_use};
use crate::nouns::node::admission::{self, Applicant, Grant};
use crate::nouns::node::register_request::Register;
use crate::nouns::node::replacement;
use crate::nouns::token;
use crate::rejection::Rejection;
use crate::state::{State, TenantState};
use cvlan_proto::v1::{self, node_event::Kind};

/// Creates or replaces a node. Returns no fact if the machine is already a node.
pub(crate) fn register(
    state: &State,
    ctx: &Context,
    tenant: &TenantState,
    r: &Register,
) -> Result<Vec<Fact>, Rejection> {
    let token = token::usable_token(tenant, ctx, r.token, r.key)?;
    let cvlan = admission::cvlan_of(tenant, token)?;
    let existing = state.node_by_key(&r.wg_key).map(|(_, node)| node.id);
    let same = existing.and_then(|id| tenant.nodes.get(&id)).filter(|n| {
        n.enrolment.as_ref().is_some_and(|e| e.token == r.token && e.csr_key_hash == r.csr_key_hash)
    });
    if let Some(owner) = tenant.nonces.get(&(r.token, r.nonce))
        && same.is_none_or(|n| n.id != *owner)
    {
        return Err(Rejection::conflict(
            "nonce_replayed",
            "this nonce was already used by another registration; generate a new one",
        ));
    }
    if same.is_some() {
        return Ok(Vec::new());
    }
    let replaced = replacement::find_replaced(tenant, cvlan, token);
    // A rebuilt machine may have kept its WireGuard key.
    let keeps_key = matches!(replaced, Ok(Some(node)) if node.wg_key == r.wg_key);
    if !keeps_key && state.has_wg_key(&r.wg_key) {
        return Err(key_in_use());
    }
    admission::check_uses(token)?;
    if let Some(node) = replaced? {
        return replacement::replace(tenant, &cvlan.record, (token, node), r);
    }

    let grant = Grant::of_token(state, ctx, tenant, token, &r.wg_key)?;
    let applicant = Applicant { id: r.id, wg_key: &r.wg_key, machine: &r.machine };
    let created = v1::NodeCreated {
        enrolment: Some(r.enrolment()),
        ..admission::admit(ctx, tenant, grant, &applicant)?
    };
    Ok(vec![fact(r.tenant, Kind::Created(created.into()))])
}
