//! Warns before a change of a node that locked machines would refuse. It asks nothing, because released scripts cannot answer.

use crate::api::client::Client;
use crate::api::resource::Resource;
use crate::commands::consequences::Consequences;
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_proto::v1::{Node, NodeUpdateRequest};

/// A failure must not prevent the change, which may replace a stolen key.
pub async fn warn(client: &mut Client, t: &str, node: &Node) {
    let _ = Consequences::warn_of_locks(client, t, node).await;
}

/// Returns true if a lock file would need another key or address for the node.
pub fn is_affected(node: &Node, request: &NodeUpdateRequest) -> bool {
    request.address.as_ref().is_some_and(|it| ![&node.ipv4, &node.ipv6].contains(&it))
        || request.through_gateway.is_some_and(|it| it != node.through_gateway)
        // An app gets a new key at its next login.
        || (node.app() && request.key_expiry() == "now")
}

/// `node update --dry-run`
pub async fn preview(
    client: &mut Client,
    t: &str,
    target: &str,
    request: &NodeUpdateRequest,
) -> Result<(), Failure> {
    let node = Node::find_exact(client, t, target).await?;
    if !is_affected(&node, request) || !Consequences::warn_of_locks(client, t, &node).await? {
        print_message("this change affects no locked machine");
    }
    print_message("dry run: nothing was changed, and the address was not checked");
    Ok(())
}
