//! Random commands about owners, approval and key expiry, for generated histories.

use crate::id::{NodeId, TokenId};
use crate::nouns::node::own::{OwnAction, OwnCommand};
use crate::nouns::node::{MachineInfo, NodeCommand, Register};
use crate::rng::Rng;
use crate::state::{State, TenantState};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1;

/// Prefers the next step in the life of an owned node, because most steps are possible only after others.
pub(super) fn command(rng: &mut Rng, state: &State, tenant: &TenantState) -> Option<NodeCommand> {
    let tenant_id = tenant.record.id;
    let open = tenant.tokens.values().filter(|token| token.uses == 0);
    let open = open.filter_map(|token| Some((token, token.owner.as_ref()?))).next_back();
    if let Some((token, owner)) = open.filter(|_| !rng.one_in(4)) {
        return Some(NodeCommand::Register(Box::new(Register {
            id: NodeId(rng.uuid()),
            tenant: tenant_id,
            token: token.id,
            key: token.key,
            wg_key: owner.wg_public_key.as_slice().try_into().ok()?,
            csr_key_hash: rng.bytes(),
            nonce: rng.bytes(),
            device_binding: rng.bytes(),
            machine: MachineInfo::default(),
        })));
    }
    let own =
        |user, action| NodeCommand::Own(Box::new(OwnCommand { tenant: tenant_id, user, action }));
    let owned: Vec<_> = tenant.owned_nodes.iter().copied().collect();
    if let Some((user, id)) = rng.pick(owned.iter()).copied().filter(|_| !rng.one_in(3)) {
        let node = tenant.nodes.get(&id)?;
        let key_expires_ms = node.updated_ms + rng.below(3_600_000);
        return Some(match rng.below(3) {
            0 => NodeCommand::Approve { tenant: tenant_id, id },
            1 => NodeCommand::Expire { tenant: tenant_id, ids: vec![id] },
            _ => own(user, OwnAction::Renew { id, key_expires_ms }),
        });
    }
    let users: Vec<_> = state.users.values().filter(|user| user.tenant == tenant_id).collect();
    let user = rng.pick(users.iter())?.id;
    let cvlan = tenant.cvlans.values().map(|it| &it.record).find(|it| it.self_service);
    let Some(cvlan) = cvlan.filter(|_| !rng.one_in(4)) else {
        let id = **rng.pick(tenant.nodes.keys().collect::<Vec<_>>().iter())?;
        let owner = Some(if rng.one_in(4) { String::new() } else { user.text() });
        let request = v1::NodeUpdateRequest { owner, ..Default::default() };
        return Some(NodeCommand::Change { tenant: tenant_id, id, request });
    };
    let request = v1::OwnJoinRequest {
        cvlan: cvlan.id.text(),
        wg_public_key: BASE64.encode(rng.bytes::<32>()),
        ..Default::default()
    };
    let (token, key) = (TokenId(rng.uuid()), tenant.record.signing_keys.first()?.id);
    let key_expires_ms = cvlan.updated_ms + rng.below(60_000);
    Some(own(user, OwnAction::Join { token, key, request, key_expires_ms }))
}
