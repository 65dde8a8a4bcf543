//! Records the use of a token when a node's event is applied.

use crate::event::Stamp;
use crate::id::{NodeId, TokenId};
use crate::state::TenantState;
use cvlan_proto::v1;
use std::sync::Arc;

/// Counts a registration against its token, and records its nonce.
pub(crate) fn record_use(
    tenant: &mut TenantState,
    stamp: Stamp,
    enrolment: &v1::Enrolment,
    node: NodeId,
) {
    let id = TokenId::of(&enrolment.token_id);
    if let Some(token) = tenant.tokens.get_mut(&id).map(Arc::make_mut) {
        token.uses += 1;
        token.revision = stamp.seq;
        tenant.reserved_addresses.remove(&(token.expires_ms, id));
    }
    tenant.nonces.insert((id, enrolment.nonce.as_slice().try_into().unwrap_or_default()), node);
}
