//! Registers a machine as a node with a registration token, once per machine.

use crate::event::Fact;
use crate::id::{KeyId, NodeId, TenantId, TokenId};
use crate::machine::Context;
use crate::nouns::device::{MachineInfo, fact, key_in_use};
use crate::nouns::node::admission::{self, Applicant, Grant};
use crate::nouns::node::replacement;
use crate::nouns::token;
use crate::rejection::Rejection;
use crate::state::{State, TenantState, WgKey};
use cvlan_proto::v1::{self, node_event::Kind};
use serde::{Deserialize, Serialize};

/// A registration whose token signature, CSR and key proof the listener has verified.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Register {
    /// A new id, used unless the machine is already a node.
    pub id: NodeId,
    /// From the token's claims.
    pub tenant: TenantId,
    /// From the token's claims.
    pub token: TokenId,
    /// From the token's claims.
    pub key: KeyId,
    /// X25519 public key.
    pub wg_key: WgKey,
    /// SHA-256 of the CSR's SubjectPublicKeyInfo.
    pub csr_key_hash: [u8; 32],
    /// Chosen by the machine.
    pub nonce: [u8; 16],
    /// SHA-256(mac ‖ nonce).
    pub device_binding: [u8; 32],
    /// Details reported by the machine.
    pub machine: MachineInfo,
}

impl Register {
    pub(super) fn enrolment(&self) -> v1::Enrolment {
        v1::Enrolment {
            token_id: self.token.text(),
            csr_key_hash: self.csr_key_hash.to_vec(),
            nonce: self.nonce.to_vec(),
            device_binding: self.device_binding.to_vec(),
        }
    }
}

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
