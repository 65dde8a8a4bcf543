//! `cvlanctl node approve`: admits one waiting node, or several atomically.

use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::find_exact;
use crate::commands::node::columns::NOUN;
use crate::commands::node::selection::{Selection, change_all, describe_nodes};
use crate::failure::Failure;
use crate::output::print::{is_interactive, print_message, sanitize, text};
use crate::output::prompt::confirm;
use clap::Args;
use serde_json::{Value, json};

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
    pub async fn run(
        self,
        client: &mut Client,
        tenant_path: &str,
    ) -> Result<Option<Value>, Failure> {
        let path = format!("{tenant_path}/nodes");
        if let Some(name) = self.selection.single() {
            let id = segment(&text(&find_exact(client, &NOUN, tenant_path, name).await?, "id"))?;
            return client.post(&format!("{path}/{id}/approve"), None).await.map(Some);
        }

        let selected = match self.all {
            true => client.list(&format!("{path}?status={PENDING}"), LIST_MAX).await?,
            false => self.selection.find(client, tenant_path).await?,
        };
        let (waiting, others): (Vec<_>, Vec<_>) =
            selected.into_iter().partition(|node| text(node, "status") == PENDING);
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
        let ids: Vec<String> = waiting.iter().map(|node| text(node, "id")).collect();
        change_all(client, tenant_path, &ids, json!({"approve": true})).await?;
        print_message(&format!("approved {}", describe_nodes(&waiting)));
        Ok(None)
    }
}

/// Lists the nodes with their owners, and asks for confirmation.
fn review(nodes: &[Value]) -> Result<(), Failure> {
    if is_interactive() {
        for node in nodes {
            let cells = ["name", "ipv4", "owner", "tags", "os"].map(|field| text(node, field));
            print_message(&format!("  {}", sanitize(cells.join("  ").trim_end())));
        }
    }
    confirm(&format!("approve {}", describe_nodes(nodes)), false)
}
