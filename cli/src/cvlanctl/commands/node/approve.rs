//! `cvlanctl node approve`: admits one waiting node, or several atomically.

use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::api::resource::Resource;
use crate::commands::node::selection::{Selection, describe_nodes, ids};
use crate::failure::Failure;
use crate::output::print::{is_interactive, print_message, sanitize};
use crate::output::prompt::confirm;
use clap::Args;
use cvlan_operations::{NodeApprove, NodeBulkUpdate, NodeList};
use cvlan_proto::v1::{Node, NodeBulkChangeRequest};

const PENDING: &str = "pending_approval";

#[derive(Args)]
#[command(mut_arg("nodes", |arg| arg.required_unless_present("all").help("Names, ids or addresses of the nodes")))]
pub struct Approve {
    #[command(flatten)]
    selection: Selection,
    /// Select all nodes of the tenant that await approval
    #[arg(long, conflicts_with_all = ["nodes", "wanted"])]
    all: bool,
}

impl Approve {
    /// Returns the node if only one is named.
    pub async fn run(self, client: &mut Client, t: &str) -> Result<Option<Parsed<Node>>, Failure> {
        if let Some(name) = self.selection.single() {
            let node = &Node::find_exact(client, t, name).await?.id;
            return client.fetch(NodeApprove { t, node }).await.map(Some);
        }

        let selected = match self.all {
            true => client.list(NodeList { t }.query("status", PENDING), LIST_MAX).await?,
            false => self.selection.find(client, t).await?,
        };
        let (waiting, others): (Vec<_>, Vec<_>) =
            selected.into_iter().partition(|node| node.status == PENDING);
        let is_by_name = !self.selection.nodes.is_empty();
        if is_by_name && !others.is_empty() {
            print_message(&format!("skipped {} (not {PENDING})", describe_nodes(&others)));
        }
        if waiting.is_empty() {
            print_message("no selected node awaits approval");
            return Ok(None);
        }

        // A filter also matches machines that the administrator has never seen.
        if !is_by_name && !self.selection.yes {
            review(&waiting)?;
        }

        // With ids, a machine that joins during the prompt keeps waiting.
        let nodes = ids(&waiting);
        let request = NodeBulkChangeRequest { nodes, approve: Some(true), ..Default::default() };
        client.call(NodeBulkUpdate { t }, &request).await?;
        print_message(&format!("approved {}", describe_nodes(&waiting)));
        Ok(None)
    }
}

/// Lists the nodes with their owners, and asks for confirmation.
fn review(nodes: &[Parsed<Node>]) -> Result<(), Failure> {
    if is_interactive() {
        for node in nodes {
            let cells = [&node.name, &node.ipv4, node.owner(), &node.tags.join(","), &node.os];
            print_message(&format!("  {}", sanitize(cells.join("  ").trim_end())));
        }
    }
    confirm(&format!("approve {}", describe_nodes(nodes)), false)
}
