//! An owner chooses a node's name, and could take a server's. So a request that grants something to such a node must
//! specify it by id.

use crate::id::{CvlanId, NodeId};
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
            "{name} belongs to user {owner}, who can choose its name, so the name could be \
             misleading; if you mean that node, specify it by its id, {id}"
        );
        Err(Rejection::conflict("node_id_required", detail))
    }
}

impl TenantState {
    /// The entry of a machine that took a known server's name from its host name, until an administrator accepts that.
    pub fn unaccepted_name(&self, node: &Node) -> Option<&Arc<Entry>> {
        node.has_client().then(|| self.ledger.get(&EntryKind::NameUnaccepted.key(node.id, "")))?
    }

    /// Returns true if a machine must not take the name from its host name or its owner. Without a token, it is a user's.
    pub(super) fn withholds_name(
        &self,
        cvlan: CvlanId,
        token: Option<&Token>,
        name: &str,
        now_ms: u64,
    ) -> bool {
        if token.and_then(Token::node_name).is_some() {
            return false;
        }
        let hold = self.ledger.hold_on(cvlan, name, now_ms);
        let Some(token) = token.filter(|it| it.owner.is_none() && !it.is_ephemeral()) else {
            return hold.is_some() || self.reserving_token(cvlan, name, now_ms).is_some();
        };

        // A rebuilt server may enrol as the first one did. A shared token with other tags is for other machines.
        let has_other_tags = |hold: &Arc<Entry>| {
            hold.key.kind == EntryKind::NameHeld
                && token.tags.iter().any(|it| !hold.values.contains(it))
        };
        token.max_uses > 1 && hold.is_some_and(has_other_tags)
    }
}
