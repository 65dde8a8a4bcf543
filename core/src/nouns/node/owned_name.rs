//! An owner chooses a node's name, and could take a server's. So a request that grants something to such a node must
//! specify it by id.

use crate::id::NodeId;
use crate::rejection::Rejection;
use crate::state::{Node, State};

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
