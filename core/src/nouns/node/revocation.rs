//! Finds the revocations that a node would undo. They follow its WireGuard key, whichever node had it.

use crate::id::{NodeId, UserId, WgKey};
use crate::state::ledger::{Entry, EntryKind};
use crate::state::{Node, State, Status, TenantState};
use cvlan_proto::v1::{self, node_event::Kind};
use std::sync::Arc;

/// A node as a command leaves it, or as a plan would.
#[derive(Clone, Copy, Debug)]
pub struct ResultingNode {
    pub id: NodeId,
    pub wg_key: WgKey,
    /// Its setting `status` is `active`.
    pub is_enabled: bool,
    pub owner: Option<UserId>,
}

impl From<&Node> for ResultingNode {
    fn from(node: &Node) -> Self {
        let is_enabled = node.status != Status::Disabled;
        Self { id: node.id, wg_key: node.wg_key, is_enabled, owner: node.owner }
    }
}

impl TenantState {
    /// The node of this tenant that has the key.
    pub fn holder_of<'s>(&self, state: &'s State, wg_key: &WgKey) -> Option<&'s Node> {
        let (_, node) = state.node_by_key(wg_key)?;
        (node.tenant == self.record.id).then_some(node)
    }

    /// The entries that the result would undo: revocations, and plain deletions. `self` is in `state`, before the command.
    pub fn undone_by_node(&self, state: &State, result: ResultingNode) -> Vec<Arc<Entry>> {
        let existing = self.nodes.get(&result.id).map(|it| &**it);
        let holder = self.holder_of(state, &result.wg_key).filter(|it| it.id != result.id);
        let present = existing.into_iter().chain(holder).filter(|_| result.is_enabled);
        let mut undone: Vec<_> = present.flat_map(|it| self.disablings_of(it)).collect();
        if existing.is_some_and(|it| it.wg_key == result.wg_key) {
            return undone;
        }
        undone.extend(holder.filter(|it| it.owner != result.owner).and_then(|holder| {
            let key = EntryKind::Owned.key(holder.id, holder.owner?);
            Some(Arc::new(Entry::new(key, holder.revision)))
        }));

        // A device is created again under a new id, so its key leads to its earlier entries.
        let own_id = result.id.text();
        let by_key = self.ledger.of_wg_key(&result.wg_key);
        let former_id = by_key.map(|it| &it.key.subject).filter(|it| **it != own_id);
        let subjects = former_id.into_iter().chain(existing.is_none().then_some(&own_id));
        let is_undone = |entry: &&Arc<Entry>| match entry.key.kind {
            EntryKind::Disabled => result.is_enabled,
            EntryKind::Owned => result.owner != Some(UserId::of(&entry.key.detail)),
            kind => matches!(kind, EntryKind::Lost | EntryKind::Deleted),
        };
        let entries = subjects.flat_map(|id| self.ledger.of_subject(id.clone()));
        undone.extend(entries.filter(is_undone).cloned());
        undone.extend(by_key.filter(|it| it.key.kind == EntryKind::KeyReplaced).cloned());
        undone
    }
}

/// Returns true if the entry keeps a key out. A former owner does so only while disabled, or once deleted.
pub(crate) fn revokes_key(state: &State, entry: &Entry) -> bool {
    match entry.key.kind {
        EntryKind::Owned => {
            state.users.get(&UserId::of(&entry.key.detail)).is_none_or(|it| it.disabled)
        }
        kind => kind.is_revocation(),
    }
}

/// A device that is created with a revoked key, as by a stale import, begins disabled.
pub(super) fn disable_revoked_keys(
    state: &State,
    tenant: &TenantState,
    kinds: &[Kind],
) -> Vec<Kind> {
    let disable = |kind: &Kind| {
        let Kind::Created(created) = kind else { return None };
        let result = ResultingNode {
            id: NodeId::of(&created.node_id),
            wg_key: created.wg_public_key.as_slice().try_into().ok()?,
            is_enabled: true,
            owner: created.authorization.as_ref().and_then(|it| it.owner_id.parse().ok()),
        };
        tenant.undone_by_node(state, result).iter().find(|it| revokes_key(state, it))?;
        Some(Kind::Updated(v1::NodeUpdated {
            node_id: created.node_id.clone(),
            status: Some(Status::Disabled.as_str().to_owned()),
            ..Default::default()
        }))
    };
    kinds.iter().filter(|_| !tenant.ledger.is_empty()).filter_map(disable).collect()
}
