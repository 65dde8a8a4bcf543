//! An owner chooses a node's name, and could take a server's. So a request that grants something to such a node must
//! specify it by id.

use crate::id::NodeId;
use crate::rejection::Rejection;
use crate::state::ledger::{Entry, EntryKind};
use crate::state::{Node, State};
use crate::state::{TenantState, Token};
use std::sync::Arc;

impl Node {
    /// Checks the text by which a request gives this node a tag, a group, a route, a record or a rule.
    pub fn check_grant_target(&self, state: &State, text: &str) -> Result<(), Rejection> {
        let Some(owner) = self.owner.filter(|_| text.parse::<NodeId>().ok() != Some(self.id))
        else {
            return Ok(());
        };
        let owner = state.users.get(&owner).map_or_else(|| owner.text(), |it| it.name.to_string());
        let Self { name, id, .. } = self;
        let detail = format!(
            "{name} belongs to user {owner}, who can choose its name; if you mean that node, specify it by its id, {id}"
        );
        Err(Rejection::conflict("node_id_required", detail))
    }
}

impl TenantState {
    /// The entry of a machine that took a known server's name from its host name, until an administrator accepts that.
    pub fn unaccepted_name(&self, node: &Node) -> Option<&Arc<Entry>> {
        node.enrolment.as_ref()?;
        self.ledger.get(&EntryKind::NameUnaccepted.key(node.id, ""))
    }

    /// Returns true if a machine of this token must not take the name from its host name or its owner.
    pub(super) fn withholds_name(&self, token: &Token, name: &str, now_ms: u64) -> bool {
        if token.node_name().is_some() {
            return false;
        }
        // A rebuilt server may enrol as the first one did. A shared token with other tags is for other machines.
        let is_foreign = |hold: &Arc<Entry>| {
            let has_other_tags = hold.key.kind == EntryKind::NameHeld
                && token.tags.iter().any(|it| !hold.values.contains(it));
            token.owner.is_some() || token.is_ephemeral() || token.max_uses > 1 && has_other_tags
        };
        self.ledger.hold_on(token.cvlan, name, now_ms).is_some_and(is_foreign)
            || (token.owner.is_some() || token.is_ephemeral())
                && self.reserving_token(token.cvlan, name, now_ms).is_some()
    }
}
