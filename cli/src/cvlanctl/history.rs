//! `cvlanctl history NOUN NAME`: everything that happened to one thing. The log knows it also after
//! it is gone.

use crate::Global;
use crate::client::{Client, LIST_MAX, segment};
use crate::event::{is_table, pages, show};
use crate::failure::Failure;
use crate::nouns::NOUNS;
use crate::print::{Noun, talk, text};
use crate::target::find;
use crate::user;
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
    /// Kind of the thing
    #[arg(value_parser = nouns())]
    noun: &'static Noun,
    /// Its name, id or the start of one; names of deleted things count too
    #[arg(add = crate::complete::targets())]
    target: String,
    /// The user or API key belongs to the cluster, not to a tenant
    #[arg(long)]
    global: bool,
}

/// The things that have a history, by name.
fn nouns() -> impl TypedValueParser<Value = &'static Noun> {
    let names = PossibleValuesParser::new(NOUNS.map(|noun| noun.name));
    names.try_map(|name| NOUNS.into_iter().find(|noun| noun.name == name).ok_or(name))
}

impl History {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut client = Client::open(global)?;
        let noun = self.noun;
        let home = match noun.name {
            "tenant" | "member" | "vrouter" => String::new(),
            "api-key" if self.global => String::new(),
            "user" => user::Whose { global: self.global }.home(&mut client, global).await?,
            _ => client.tenant_path(global).await?,
        };
        let exact = client.get(&format!("{home}/{}/{}", noun.path, segment(&self.target)?)).await;
        let id = match exact {
            Ok(item) => text(&item, "id"),
            // The exact name of what is gone is meant before the start of a name that there is.
            Err(failure) if failure.is_unresolved(&noun.code()) => {
                match called(&mut client, noun, &home, &self.target).await? {
                    Some(id) => id,
                    None => text(&find(&mut client, noun, &home, &self.target).await?, "id"),
                }
            }
            Err(failure) => return Err(failure),
        };
        // Without the noun: the cluster's own events have the addresses of a member. Known limit: of
        // the members that `--force-new-cluster` removed, only the first has that event here.
        let path = format!("/log/events?id={id}");
        let (events, complete_from) =
            pages(&mut client, &path, LIST_MAX, is_table(global), |_| true).await?;
        if complete_from > 1 {
            talk(&format!(
                "warning: the audit is being rebuilt; events before {complete_from} are not in it yet"
            ));
        }
        show(&mut client, global, events).await
    }
}

/// The id of the only thing that is or was once called so, or else whose id or a name starts so.
async fn called(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    wanted: &str,
) -> Result<Option<String>, Failure> {
    let tenant = match home {
        "" => String::new(),
        home => text(&client.get(home).await?, "id"),
    };
    let ours = |event: &Value| noun.name == "tenant" || text(event, "tenantId") == tenant;
    let path = format!("/log/events?noun={}", noun.code());
    let (events, _) = pages(client, &path, LIST_MAX, false, ours).await?;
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
    let pick = |fits: &dyn Fn(&str) -> bool| -> Vec<_> {
        names
            .iter()
            .filter(|(id, names)| fits(id) || names.iter().any(|n| fits(n)))
            .map(|(id, _)| id.clone())
            .collect()
    };
    let mut found = pick(&|name| name == wanted);
    if found.is_empty() {
        found = pick(&|name| name.starts_with(wanted));
    }
    if found.len() > 1 {
        let detail = format!(
            "{} {} are or were once called {wanted:?}: {}",
            found.len(),
            noun.plural(),
            found.join(", ")
        );
        return Err(Failure::new("name_ambiguous", detail).hint("name one by its id"));
    }
    Ok(found.pop())
}
