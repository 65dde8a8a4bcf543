//! `cvlanctl history NOUN NAME`: shows all events of one resource, even after it has been deleted.

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::find;
use crate::commands::event::{fetch_pages, is_table, show};
use crate::commands::user;
use crate::failure::Failure;
use crate::nouns::NOUNS;
use crate::output::print::{Noun, print_message, text};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use cvlan_core::sentence::{name_in, render};
use cvlan_proto::v1::Event;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// `cvlanctl history`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl -t acme history node web-1
  cvlanctl history tenant acme
  cvlanctl history member founder
  cvlanctl -t acme history cvlan office -o json")]
pub struct History {
    /// Resource type
    #[arg(value_parser = nouns())]
    noun: &'static Noun,
    /// Name or id of the resource, or a prefix of either; deleted resources also match
    #[arg(add = crate::complete::targets())]
    target: String,
    /// Look up a global user or API key instead of one in a tenant
    #[arg(long)]
    global: bool,
}

/// Parses the name of a resource type that has a history.
fn nouns() -> impl TypedValueParser<Value = &'static Noun> {
    let names = PossibleValuesParser::new(NOUNS.map(|noun| noun.name));
    names.try_map(|name| NOUNS.into_iter().find(|noun| noun.name == name).ok_or(name))
}

impl History {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut client = Client::open(global)?;
        let noun = self.noun;
        let tenant_path = match noun.name {
            "tenant" | "member" | "vrouter" => String::new(),
            "api-key" if self.global => String::new(),
            "user" => {
                user::UserScope { global: self.global }.base_path(&mut client, global).await?
            }
            _ => client.tenant_path(global).await?,
        };
        let exact =
            client.get(&format!("{tenant_path}/{}/{}", noun.path, segment(&self.target)?)).await;
        let id = match exact {
            Ok(item) => text(&item, "id"),
            // An exact match on a deleted resource takes precedence over a prefix match on an
            // existing one.
            Err(failure) if failure.is_unresolved(&noun.code()) => {
                match resolve_name(&mut client, noun, &tenant_path, &self.target).await? {
                    Some(id) => id,
                    None => text(&find(&mut client, noun, &tenant_path, &self.target).await?, "id"),
                }
            }
            Err(failure) => return Err(failure),
        };
        // No noun filter, because cluster events carry a cluster member's addresses. Known limit:
        // if `--force-new-cluster` removed several members, only the first shows that event.
        let path = format!("/log/events?id={id}");
        let (events, complete_from) =
            fetch_pages(&mut client, &path, LIST_MAX, is_table(global), |_| true).await?;
        if complete_from > 1 {
            print_message(&format!(
                "warning: the audit log is being rebuilt; events before {complete_from} are not \
                 available yet"
            ));
        }
        show(&mut client, global, events).await
    }
}

/// Resolves a current or former name to a unique id. Falls back to a prefix match on ids and names.
async fn resolve_name(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
) -> Result<Option<String>, Failure> {
    let tenant = match tenant_path {
        "" => String::new(),
        tenant_path => text(&client.get(tenant_path).await?, "id"),
    };
    let in_tenant = |event: &Value| noun.name == "tenant" || text(event, "tenantId") == tenant;
    let path = format!("/log/events?noun={}", noun.code());
    let (events, _) = fetch_pages(client, &path, LIST_MAX, false, in_tenant).await?;
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for event in events.iter().filter_map(|event| Event::deserialize(event).ok()) {
        let Some(subject) = render(&event).parts.into_iter().find(|part| part.kind == noun.code())
        else {
            continue;
        };
        names
            .entry(subject.id)
            .or_default()
            .extend(name_in(&event).map(|(_, name)| name.to_owned()));
    }
    let pick = |is_match: &dyn Fn(&str) -> bool| -> Vec<_> {
        names
            .iter()
            .filter(|(id, names)| is_match(id) || names.iter().any(|n| is_match(n)))
            .map(|(id, _)| id.clone())
            .collect()
    };
    let mut found = pick(&|name| name == wanted);
    if found.is_empty() {
        found = pick(&|name| name.starts_with(wanted));
    }
    if found.len() > 1 {
        let detail = format!(
            "{} {} are or were named {wanted:?}: {}",
            found.len(),
            noun.plural(),
            found.join(", ")
        );
        return Err(Failure::new("name_ambiguous", detail).hint("specify one by id"));
    }
    Ok(found.pop())
}
