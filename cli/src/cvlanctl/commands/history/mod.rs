//! `cvlanctl history`: lists the changes of a tenant, or the events of one resource.

mod changes;
pub mod subject;

use crate::Global;
use crate::api::client::{Client, LIST_MAX, encoded};
use crate::clock::moment;
use crate::commands::event::{fetch_pages, is_table, last_event_at, show};
use crate::commands::history::subject::{Subject, owner_path, resolve_id};
use crate::commands::tenant::limit_range;
use crate::failure::Failure;
use crate::output::print::{Noun, print_message};
use clap::Args;

/// `cvlanctl history`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl history                          the last 100 changes of the tenant
  cvlanctl history --search \"db stolen\"     changes that match all words
  cvlanctl history --since 2d --until 1d --diff
  cvlanctl history policy                   changes of the access rules
  cvlanctl history rule app --diff          one rule, before and after
  cvlanctl -t acme history node web-1       all events of one node
  cvlanctl history member founder
  cvlanctl -t acme history cvlan office -o json

A change is one command, however many resources it affects. The oldest is shown first. To undo a change, pass its SEQ to \
`cvlanctl revert`. Without a tenant, a global user sees the changes of the whole cluster.")]
pub struct History {
    /// Resource type [default: all]
    #[arg(value_parser = Subject::parser())]
    noun: Option<Subject>,
    /// Name or id of the resource, or a prefix of either; deleted resources also match
    #[arg(add = crate::complete::targets())]
    target: Option<String>,
    /// Look up a global user or API key instead of one in a tenant
    #[arg(long, requires = "target")]
    global: bool,
    /// Show the settings before and after each change
    #[arg(long)]
    diff: bool,
    /// Only changes with all these words in a name, a value, the actor or the reason
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Start after this moment: an event number, an age (2h, 3d) or a time in UTC
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    since: Option<String>,
    /// End at this moment
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    until: Option<String>,
    /// Show only the last N entries [default: 100; all for one resource]
    #[arg(long, value_name = "N", value_parser = limit_range())]
    limit: Option<usize>,
}

impl History {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut client = Client::open(global)?;
        let mut query = Vec::new();
        let mut tenant = client.tenant(global).to_owned();
        match (self.noun, self.target.as_deref()) {
            (Some(Subject::Resource(noun)), Some(target)) => {
                let owner = owner_path(&mut client, global, noun, self.global).await?;
                let id = resolve_id(&mut client, noun, &owner, target).await?;
                if !self.diff && self.search.is_none() {
                    return self.show_events(&mut client, global, &id).await;
                }
                tenant = match noun.name {
                    "tenant" => id.clone(),
                    _ if owner.is_empty() => String::new(),
                    _ => client.tenant(global).to_owned(),
                };
                // A gateway has the id of its CVLAN, and belongs to its history.
                query.extend((noun.name != "cvlan").then(|| ("kind", noun.code())));
                query.push(("id", id));
            }
            (Some(Subject::Resource(noun)), None) => {
                if is_cluster_wide(noun) {
                    tenant.clear();
                }
                query.push(("kind", noun.code()));
            }
            (Some(subject @ Subject::Policy(_)), target) => {
                client.tenant_path(global).await?;
                tenant = client.tenant(global).to_owned();
                query.push(("kind", subject.kind(target)));
                query.extend(target.map(|name| ("id", name.to_owned())));
            }
            (None, _) => {}
        }
        if !tenant.is_empty() {
            query.push(("tenant", tenant));
        }
        let options = [("q", self.search), ("since", self.since), ("until", self.until)];
        query.extend(options.into_iter().filter_map(|(name, value)| Some((name, value?))));
        let query: String =
            query.iter().map(|(name, value)| format!("&{name}={}", encoded(value))).collect();
        let limit = self.limit.or(self.target.is_some().then_some(LIST_MAX));
        changes::list(&mut client, global, &query, limit, self.diff).await
    }

    async fn show_events(
        &self,
        client: &mut Client,
        global: &Global,
        id: &str,
    ) -> Result<(), Failure> {
        // No noun filter, because cluster events carry a cluster member's addresses. Known limit:
        // if `--force-new-cluster` removed several members, only the first shows that event.
        let mut path = format!("/log/events?id={id}");
        if let Some(since) = &self.since {
            let Some(last) = last_event_at(client, since).await? else {
                return show(client, global, Vec::new()).await;
            };
            path.push_str(&format!("&from={}", last.saturating_add(1)));
        }
        if let Some(until) = &self.until
            && let Some(last) = last_event_at(client, until).await?
        {
            path.push_str(&format!("&to={last}"));
        }
        let (mut events, complete_from) =
            fetch_pages(client, &path, LIST_MAX, is_table(global), |_| true).await?;
        if complete_from > 1 {
            print_message(&format!(
                "warning: the audit log is being rebuilt; events before {complete_from} are not \
                 available yet"
            ));
        }
        let older = events.len().saturating_sub(self.limit.unwrap_or(LIST_MAX));
        show(client, global, events.split_off(older)).await
    }
}

/// Returns true if the resources of this type do not belong to one tenant.
fn is_cluster_wide(noun: &Noun) -> bool {
    matches!(noun.name, "tenant" | "member" | "vrouter")
}
