//! Registers a machine as a node with a registration token, once per machine.

use crate::event::{Fact, timestamp_ms};
use crate::id::{KeyId, NodeId, TenantId, TokenId, UserId};
use crate::machine::Context;
use crate::name::{NAME_MAX, name_from_hostname, plural};
use crate::nouns::device::{
    MachineInfo, NODES_MAX, TENANT_NODES_MAX, fact, key_in_use, node_created,
};
use crate::nouns::node::address::Pools;
use crate::nouns::node::own::Owner;
use crate::nouns::node::replacement;
use crate::nouns::token;
use crate::rejection::{Rejection, check_limit};
use crate::state::{Approval, Cvlan, CvlanState, State, TenantState, Token, WgKey};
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
    let cvlan = tenant.cvlans.get(&token.cvlan).ok_or_else(|| {
        Rejection::conflict(
            "token_cvlan_gone",
            "this token's CVLAN was deleted; ask for a new token",
        )
    })?;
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
    if token.uses >= token.max_uses {
        return Err(Rejection::conflict(
            "token_used_up",
            format!(
                "this token was valid for {} and is used up; ask for a new one",
                plural(token.max_uses as usize, "machine")
            ),
        ));
    }
    if let Some(node) = replaced? {
        return replacement::replace(tenant, &cvlan.record, (token, node), r);
    }
    check_limit("nodes", "tenant", tenant.nodes.len() + 1, TENANT_NODES_MAX)?;
    check_limit("nodes", "CVLAN", cvlan.names.len() + 1, NODES_MAX)?;
    let authorization = authorization_of(state, ctx, (tenant, &cvlan.record), token, &r.wg_key)?;
    let name = choose_name(tenant, cvlan, token, r, ctx.present_ms())?;
    let pools = Pools::for_token(tenant, cvlan, ctx, token)?;
    let addresses = || pools.next(ctx, token.address());
    let created = v1::NodeCreated {
        authorization,
        enrolment: Some(r.enrolment()),
        ephemeral: token.is_ephemeral().then_some(true),
        ..node_created(cvlan, addresses, (r.id, name), &r.wg_key, &token.tags, r.machine.clone())?
    };
    Ok(vec![fact(r.tenant, Kind::Created(created.into()))])
}

fn choose_name(
    tenant: &TenantState,
    cvlan: &CvlanState,
    token: &Token,
    r: &Register,
    now_ms: u64,
) -> Result<String, Rejection> {
    token.node_name().map(|name| tenant.check_no_record(token.cvlan, name)).transpose()?;
    let by_owner = token.owner.as_ref().map(|it| &*it.node_name).filter(|it| !it.is_empty());
    let chosen = token.node_name().or(by_owner).map(str::to_owned);
    let host = chosen.unwrap_or_else(|| name_from_hostname(&r.machine.hostname));
    let taken = |name: &str| {
        tenant.is_name_taken(cvlan, name) || tenant.withholds_name(token, name, now_ms)
    };
    // The suffix is short and deterministic. Among tens of thousands of machines with one host
    // name, two suffixes may collide.
    let suffix =
        |length| r.id.0.simple().to_string().chars().rev().take(length).collect::<String>();
    let with_suffix = |length| {
        let host = host.get(..NAME_MAX - 1 - length).unwrap_or(&host).trim_end_matches('-');
        format!("{host}-{}", suffix(length))
    };
    let mut names = std::iter::once(host.clone()).chain([8, 14].map(with_suffix));
    names.find(|name| !taken(name)).ok_or_else(|| {
        Rejection::conflict(
            "node_exists",
            format!("nodes with names like {host:?} already exist in this CVLAN"),
        )
    })
}

/// A user's token is judged again, because the user, the CVLAN or the tag owners may have changed since it was created.
fn authorization_of(
    state: &State,
    ctx: &Context,
    (tenant, cvlan): (&TenantState, &Cvlan),
    token: &Token,
    wg_key: &WgKey,
) -> Result<Option<v1::NodeAuthorization>, Rejection> {
    let Some(bound) = &token.owner else {
        let pending = v1::NodeAuthorization { awaits_approval: true, ..Default::default() };
        return Ok((cvlan.approval == Approval::All).then_some(pending));
    };
    let invalid = |detail| Rejection::unproven("token_invalid", detail);
    if bound.wg_public_key != wg_key {
        return Err(invalid("this token is for another machine; run `cvlancli join` on this one"));
    }
    let owner = Owner::new(state, tenant, UserId::of(&bound.user_id)).map_err(|_| {
        invalid("the user of this token may no longer add nodes; ask an administrator")
    })?;
    let key_expires_ms = bound.key_expires_at.as_ref().map_or(0, timestamp_ms);
    Ok(Some(owner.admit(ctx, (&cvlan.id.text(), &token.tags), key_expires_ms)?.1))
}
