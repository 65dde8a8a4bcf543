//! `cvlanctl history`: lists the changes of a tenant, or the events of one resource.

mod changes;
pub mod subject;

use crate::Global;
use crate::api::client::{Client, LIST_MAX};
use crate::api::path::Query;
use crate::api::target::Kind;
use crate::clock::moment;
use crate::commands::event::selection::Selection;
use crate::commands::event::{fetch_pages, is_table, last_event_at, show};
use crate::commands::history::subject::{Subject, resolve_id};
use crate::commands::logins::print_search_hint;
use crate::commands::tenant::limit_range;
use crate::failure::Failure;
use crate::nouns::owner;
use crate::output::print::print_message;
use clap::Args;
use cvlan_operations::ChangeList;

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
        let client = &mut Client::open(global)?;
        let mut kind = None;
        let mut id = None;
        let mut tenant = client.tenant(global).to_owned();
        match (self.noun, self.target.as_deref()) {
            (Some(Subject::Resource(noun)), Some(target)) => {
                let owner = owner(client, global, noun, self.global).await?;
                let found = resolve_id(client, noun, owner.as_deref(), target).await?;
                if !self.diff && self.search.is_none() {
                    return self.show_events(client, global, &found).await;
                }
                tenant =
                    if noun.name == "tenant" { found.clone() } else { owner.unwrap_or_default() };
                // A gateway has the id of its CVLAN, and belongs to its history.
                kind = (noun.name != "cvlan").then(|| noun.code());
                id = Some(found);
            }
            (Some(Subject::Resource(noun)), None) => {
                if is_cluster_wide(noun) {
                    tenant.clear();
                }
                kind = Some(noun.code());
            }
            (Some(subject @ Subject::Policy(_)), target) => {
                tenant = client.select_tenant(global).await?;
                kind = Some(subject.kind(target));
                id = target.map(str::to_owned);
            }
            (None, _) => {}
        }
        let filtered = || {
            ChangeList
                .query("tenant", Some(&*tenant).filter(|tenant| !tenant.is_empty()))
                .query("kind", kind.as_deref())
                .query("id", id.as_deref())
                .query("q", self.search.as_deref())
                .query("since", self.since.as_deref())
                .query("until", self.until.as_deref())
        };
        let limit = self.limit.or(self.target.is_some().then_some(LIST_MAX));
        changes::list(client, global, filtered, limit, self.diff).await?;
        print_search_hint(self.search.as_deref().unwrap_or_default());
        Ok(())
    }

    async fn show_events(
        &self,
        client: &mut Client,
        global: &Global,
        id: &str,
    ) -> Result<(), Failure> {
        // No noun filter, because cluster events carry a cluster member's addresses. Known limit:
        // if `--force-new-cluster` removed several members, only the first shows that event.
        let mut selection = Selection { id: Some(id.to_owned()), ..Default::default() };
        if let Some(since) = &self.since {
            let Some(last) = last_event_at(client, since).await? else {
                return show(client, global, Vec::new()).await;
            };
            selection.from = Some(last.saturating_add(1));
        }
        if let Some(until) = &self.until {
            selection.to = last_event_at(client, until).await?;
        }
        let (mut events, complete_from) =
            fetch_pages(client, selection, LIST_MAX, is_table(global), |_| true).await?;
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
fn is_cluster_wide(noun: Kind) -> bool {
    matches!(noun.name, "tenant" | "member" | "vrouter" | "relay")
}
