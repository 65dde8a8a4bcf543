//! Selects the nodes for a bulk change, by name or with a `--where` filter as in `node list`. The
//! change is all or nothing.

use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::past::viewed_time_s;
use crate::api::target::{find_exact, grant_target};
use crate::commands::consequences::Consequences;
use crate::commands::cvlan;
use crate::commands::node::columns::{NOUN, with_state};
use crate::commands::node::filter::NodeFilter;
use crate::complete::targets;
use crate::failure::Failure;
use crate::output::print::{Names, is_interactive, number, print_message, text};
use crate::output::prompt::confirm;
use clap::Args;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Maximum number of nodes that a message names.
const NAMED_MAX: usize = 5;
/// Maximum number of nodes that are listed before a confirmation prompt.
const PREVIEWED_MAX: usize = 50;

/// The nodes to change.
#[derive(Args)]
pub struct Selection {
    /// Names, ids or addresses of the nodes; a name prefix is enough if the command asks for
    /// confirmation
    #[arg(value_name = "NODE", required_unless_present = "wanted", add = targets())]
    pub nodes: Vec<String>,
    /// Select all nodes that match this filter, as in `node list`: 'tag lab off 30 days'
    #[arg(long = "where", value_name = "FILTER", conflicts_with = "nodes")]
    pub wanted: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

impl Selection {
    /// Returns the name if exactly one node is named.
    pub fn single(&self) -> Option<&String> {
        self.nodes.first().filter(|_| self.nodes.len() == 1)
    }

    /// Resolves the selection to at least one node.
    pub async fn find(
        &self,
        client: &mut Client,
        tenant_path: &str,
    ) -> Result<Vec<Value>, Failure> {
        let Some(words) = &self.wanted else {
            let mut found = Vec::with_capacity(self.nodes.len());
            for name in &self.nodes {
                found.push(find_exact(client, &NOUN, tenant_path, name).await?);
            }
            return Ok(found);
        };
        let filter = NodeFilter::parse(words).map_err(Failure::usage)?;
        let cvlans = client.list(&format!("{tenant_path}/cvlans"), LIST_MAX).await?;
        let cvlan_names: Vec<String> = cvlans.iter().map(|cvlan| text(cvlan, "name")).collect();
        filter.check_for_change(&cvlan_names).map_err(Failure::usage)?;
        let names = Names::from_items(&cvlans);
        let all = client.list(&format!("{tenant_path}/nodes"), LIST_MAX).await?;
        filter.check_negations(&all)?;
        let found =
            filter_nodes(client, tenant_path, cvlan::add_names(all, &names), &filter).await?;
        match found.is_empty() {
            true => Err(Failure::usage(format!("no node matches {words:?}"))
                .hint("test the filter with `cvlanctl node list FILTER`")),
            false => Ok(found),
        }
    }

    /// Lists the nodes that `--where` selected, if a prompt will follow. Returns true if it did.
    pub fn preview(&self, nodes: &[Value]) -> bool {
        if self.wanted.is_none() || self.yes || !is_interactive() {
            return false;
        }
        for node in nodes.iter().take(PREVIEWED_MAX) {
            let [name, cvlan, address] =
                ["name", "cvlanName", "ipv4"].map(|field| text(node, field));
            print_message(&format!("  {name}.{cvlan}  {address}"));
        }
        if nodes.len() > PREVIEWED_MAX {
            let more = nodes.len() - PREVIEWED_MAX;
            print_message(&format!("  and {more} more; `cvlanctl node list FILTER` shows all"));
        }
        true
    }

    /// Applies the same change to all selected nodes. Returns the updated node if only one is
    /// named.
    pub async fn change(
        &self,
        client: &mut Client,
        tenant_path: &str,
        change: Value,
    ) -> Result<Option<Value>, Failure> {
        let found = self.find(client, tenant_path).await?;
        let needs_prompt = self.preview(&found);
        if text(&change, "status") == "disabled" {
            Consequences::of_nodes(client, tenant_path, &found, true).await?.warn();
        }
        confirm(&format!("change {}", describe_nodes(&found)), !needs_prompt)?;
        let mut targets: Vec<_> = found.iter().map(|node| text(node, "id")).collect();
        if self.wanted.is_none() {
            targets =
                found.iter().zip(&self.nodes).map(|(it, typed)| grant_target(it, typed)).collect();
        }
        if let Some(words) = &self.wanted
            && NodeFilter::parse(words).is_ok_and(|it| it.matches_text())
        {
            // The controller refuses to grant anything to a user's node by its name.
            targets = found
                .iter()
                .map(|it| {
                    grant_target(it, &format!("{}.{}", text(it, "name"), text(it, "cvlanName")))
                })
                .collect();
        }
        change_all(client, tenant_path, &targets, change).await?;
        if self.single().is_none() {
            print_message(&format!("updated {}", describe_nodes(&found)));
            return Ok(None);
        }
        let id = found.first().map(|node| text(node, "id")).unwrap_or_default();
        client.get(&format!("{tenant_path}/nodes/{}", segment(&id)?)).await.map(Some)
    }
}

/// Returns the listed nodes that match the filter.
pub async fn filter_nodes(
    client: &mut Client,
    tenant_path: &str,
    mut items: Vec<Value>,
    filter: &NodeFilter,
) -> Result<Vec<Value>, Failure> {
    // An older controller does not send the state of a node.
    let lacks_state = items.iter().any(|item| item.get("state").is_none());
    let critical_ids = match lacks_state && filter.has_trouble_term() {
        true => critical_node_ids(client, tenant_path).await?,
        false => BTreeSet::new(),
    };
    let now_ms = viewed_time_s() * 1_000;
    items.retain(|item| {
        filter.matches(&with_state(item, critical_ids.contains(&text(item, "id"))), now_ms)
    });
    Ok(items)
}

/// Returns the ids of nodes that others depend on: offline routers, and gateways with devices.
async fn critical_node_ids(
    client: &mut Client,
    tenant_path: &str,
) -> Result<BTreeSet<String>, Failure> {
    let mut routes = client.list(&format!("{tenant_path}/routes"), LIST_MAX).await?;
    routes.retain(|route| text(route, "state") == "offline");
    let mut gateways = client.list(&format!("{tenant_path}/gateways"), LIST_MAX).await?;
    gateways.retain(|gateway| number(gateway, "deviceCount") > 0);
    let routers = routes.iter().map(|route| text(route, "viaId"));
    Ok(routers.chain(gateways.iter().map(|gateway| text(gateway, "nodeId"))).collect())
}

/// Summarises nodes as `3 nodes: db, web-1, web-2`.
pub fn describe_nodes(nodes: &[Value]) -> String {
    let mut names: Vec<_> = nodes.iter().take(NAMED_MAX).map(|node| NOUN.name_of(node)).collect();
    if nodes.len() > names.len() {
        names.push(format!("{} more", nodes.len() - names.len()));
    }
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{} {noun}: {}", nodes.len(), names.join(", "))
}

/// Applies the same change to all of these nodes atomically.
pub async fn change_all(
    client: &mut Client,
    tenant_path: &str,
    nodes: &[String],
    mut change: Value,
) -> Result<(), Failure> {
    if let Some(fields) = change.as_object_mut() {
        fields.insert("nodes".to_owned(), json!(nodes));
    }
    client.patch(&format!("{tenant_path}/nodes"), change).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_only_a_few_nodes() {
        let nodes: Vec<_> = (1..=7).map(|n| json!({"name": format!("web-{n}")})).collect();
        assert_eq!(describe_nodes(&nodes), "7 nodes: web-1, web-2, web-3, web-4, web-5, 2 more");
        assert_eq!(describe_nodes(&nodes[..1]), "1 node: web-1");
    }
}
