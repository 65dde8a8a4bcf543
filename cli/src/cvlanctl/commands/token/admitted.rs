//! Displays the node that a token will create or replace, or that it has admitted.

use crate::api::client::Client;
use crate::commands::cvlan;
use crate::failure::Failure;
use crate::output::noun::Names;
use cvlan_operations::NodeGet;
use cvlan_proto::v1::Token;

/// Describes what a new token will do. It is shown in every output format, because a mistyped name is no error.
pub fn notice(token: &Token) -> Option<String> {
    let (node, replaces) = (token.node(), token.replaces_id());
    if !replaces.is_empty() {
        return Some(format!(
            "warning: the machine that enrols with this token replaces the node {node} \
             ({replaces}). It takes over the node's name, addresses, groups, routes and rules, and \
             the current machine is disconnected."
        ));
    }
    let is_named = !node.is_empty();
    is_named.then(|| format!("The CVLAN has no node {node}, so the machine becomes a new node."))
}

/// The names of the tenant's CVLANs and of the token's nodes. A deleted node has only its id.
pub async fn names(client: &mut Client, t: &str, token: &Token) -> Result<Names, Failure> {
    let mut names = cvlan::all_names(client, t).await?;
    for node in [token.node_id(), token.replaces_id()] {
        if !node.is_empty()
            && let Ok(found) = client.fetch(NodeGet { t, node }).await
        {
            names.0.insert(found.message.id, found.message.name);
        }
    }
    Ok(names)
}
