//! Displays the node that a token will create or replace, or that it has admitted.

use crate::api::client::{Client, LIST_MAX, segment};
use crate::failure::Failure;
use crate::output::print::{Names, text};
use serde_json::Value;

/// Describes what a new token will do. It is shown in every output format, because a mistyped name is no error.
pub fn notice(token: &Value) -> Option<String> {
    let (node, replaces) = (text(token, "node"), text(token, "replacesId"));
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
pub async fn names(
    client: &mut Client,
    tenant_path: &str,
    token: &Value,
) -> Result<Names, Failure> {
    let mut items = client.list(&format!("{tenant_path}/cvlans"), LIST_MAX).await?;
    for id in [text(token, "nodeId"), text(token, "replacesId")] {
        if !id.is_empty() {
            items.extend(client.get(&format!("{tenant_path}/nodes/{}", segment(&id)?)).await.ok());
        }
    }
    Ok(Names::from_items(&items))
}
