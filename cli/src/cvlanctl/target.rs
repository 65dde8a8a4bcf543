//! Which thing a command is about: by id, name or address, or the start of a name where only one
//! thing begins so. A change without a question needs the whole name.

use crate::client::{Client, LIST_MAX, PAGE_MAX, encoded, segment};
use crate::failure::Failure;
use crate::print::{Noun, is_dialogue, text};
use crate::similar_name::nearest;
use clap::Args;
use serde_json::Value;
use std::net::IpAddr;

/// Candidates that an error lists.
const CANDIDATES_MAX: usize = 10;

/// One thing.
#[derive(Args)]
pub struct Target {
    /// Its name, id or address; the start of a name is enough where nothing is changed
    #[arg(add = crate::complete::targets())]
    pub target: String,
}

/// One thing, to be deleted.
#[derive(Args)]
pub struct DeleteArgs {
    /// Its name, id or address; the start of a name is enough where you are asked
    #[arg(add = crate::complete::targets())]
    pub target: String,
    /// Delete it without a question
    #[arg(short, long)]
    pub yes: bool,
}

/// Finds it below `home` ("/tenants/acme", or "" for what belongs to no tenant).
pub async fn find(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    wanted: &str,
) -> Result<Value, Failure> {
    resolve(client, noun, home, wanted, true).await
}

/// How the controller is told where a connection goes: a node's id, or an address, which may be behind a node.
pub async fn find_destination(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    wanted: &str,
) -> Result<String, Failure> {
    match find(client, noun, home, wanted).await {
        Ok(node) => Ok(text(&node, "id")),
        Err(failure) if failure.is_unresolved(&noun.code()) && wanted.parse::<IpAddr>().is_ok() => {
            Ok(wanted.to_owned())
        }
        Err(failure) => Err(failure),
    }
}

/// Finds what a command changes, or makes something in, without a question: by its whole name.
pub async fn find_whole(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    wanted: &str,
) -> Result<Value, Failure> {
    resolve(client, noun, home, wanted, false).await
}

/// Finds what is to be deleted. The start of a name is enough only if a person confirms it:
/// otherwise a script that deletes web-1 twice would delete web-10.
pub async fn find_sure(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    wanted: &str,
    yes: bool,
) -> Result<Value, Failure> {
    resolve(client, noun, home, wanted, !yes && is_dialogue()).await
}

/// The only thing of its kind. `option` is how a command names one of several.
pub async fn only(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    option: &str,
) -> Result<Value, Failure> {
    let mut found = client.list(&format!("{home}/{}", noun.path), CANDIDATES_MAX + 1).await?;
    let (one, name) = (noun.title(), noun.name);
    match (found.len(), found.pop()) {
        (1, Some(item)) => Ok(item),
        (_, None) => Err(Failure::usage(format!("there is no {one} yet"))
            .hint(format!("`cvlanctl {name} create NAME` makes one"))),
        (count, Some(last)) => {
            let mut names: Vec<_> = found.iter().map(|item| noun.name_of(item)).collect();
            let last = if count > CANDIDATES_MAX { "more".to_owned() } else { noun.name_of(&last) };
            names.push(last);
            let detail = format!("which {one}? There are {}; say {option}", names.join(", "));
            Err(Failure::usage(detail))
        }
    }
}

/// True for a controller whose computer has this name: the first one is called `founder` everywhere.
fn is_host(item: &Value, wanted: &str) -> bool {
    let address = text(item, "address");
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    let label = host.split('.').next().unwrap_or_default();
    host.parse::<IpAddr>().is_err() && !wanted.is_empty() && [host, label].contains(&wanted)
}

async fn resolve(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    wanted: &str,
    near: bool,
) -> Result<Value, Failure> {
    let base = format!("{home}/{}", noun.path);
    let failure = match client.get(&format!("{base}/{}", segment(wanted)?)).await {
        Ok(item) => return Ok(item),
        Err(failure) => failure,
    };
    if !failure.is_unresolved(&noun.code()) {
        return Err(failure);
    }
    let address = wanted.parse::<IpAddr>().ok();
    let asked = address.map_or_else(|| wanted.to_owned(), |address| address.to_string());
    // The search finds parts of names, addresses and starts of ids. Only names, ids and whole
    // addresses count here.
    let found = client.list(&format!("{base}?q={}", encoded(&asked)), LIST_MAX).await?;
    let is_exact = |item: &&Value| {
        let has = |field| address.is_some() && text(item, field).parse::<IpAddr>().ok() == address;
        noun.name_of(item) == wanted || has("ipv4") || has("ipv6") || is_host(item, wanted)
    };
    let exact: Vec<_> = found.iter().filter(is_exact).collect();
    let starts =
        |i: &&Value| noun.name_of(i).starts_with(wanted) || text(i, "id").starts_with(wanted);
    let is_whole = !exact.is_empty();
    let candidates = if is_whole { exact } else { found.iter().filter(starts).collect() };
    match candidates.as_slice() {
        [] => Err(unknown(client, noun, home, wanted, failure).await),
        [one] if !near && !is_whole => {
            let hint = format!(
                "{} begins so; without a question the whole name or id is needed",
                noun.name_of(one)
            );
            Err(named(noun, home, wanted, None, failure).hint(&hint))
        }
        [one] => client.get(&format!("{base}/{}", segment(&text(one, "id"))?)).await,
        several => Err(ambiguous(noun, wanted, several)),
    }
}

/// An unknown name, repeated, with the most similar one that there is.
pub async fn unknown(
    client: &mut Client,
    noun: &Noun,
    home: &str,
    wanted: &str,
    failure: Failure,
) -> Failure {
    let there = client.list(&format!("{home}/{}", noun.path), PAGE_MAX).await.unwrap_or_default();
    let names: Vec<_> = there.iter().map(|item| noun.name_of(item)).collect();
    named(noun, home, wanted, nearest(wanted, &names), failure)
}

fn named(
    noun: &Noun,
    home: &str,
    wanted: &str,
    nearest: Option<&str>,
    failure: Failure,
) -> Failure {
    let place = home.strip_prefix("/tenants/").map(|tenant| format!(" in tenant {tenant}"));
    let guess = nearest.map(|name| format!("; did you mean {name}?"));
    let detail = format!(
        "there is no {} {wanted:?}{}{}",
        noun.title(),
        place.unwrap_or_default(),
        guess.unwrap_or_default()
    );
    let list =
        if noun.name == "member" { "cluster status" } else { &format!("{} list", noun.name) };
    Failure { detail, names_target: true, ..failure }.hint(format!("`cvlanctl {list}` shows them"))
}

fn ambiguous(noun: &Noun, wanted: &str, several: &[&Value]) -> Failure {
    let mut named: Vec<_> = several
        .iter()
        .take(CANDIDATES_MAX)
        .map(|i| match (noun.name_of(i), text(i, "id")) {
            (name, id) if name == id => id,
            (name, id) => format!("{name} ({id})"),
        })
        .collect();
    if several.len() > named.len() {
        named.push(format!("{} more", several.len() - named.len()));
    }
    let (count, nouns) = (several.len(), noun.plural());
    let detail = format!("{wanted:?} may be {count} {nouns}: {}", named.join(", "));
    Failure::new("name_ambiguous", detail).hint("say more of the name, or the id")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn candidates_are_named_and_bounded() {
        let items: Vec<_> =
            (0..12).map(|n| json!({"id": format!("id-{n}"), "name": format!("web-{n}")})).collect();
        let failure = ambiguous(&crate::node::NOUN, "web", &items.iter().collect::<Vec<_>>());
        assert!(
            failure.detail.starts_with("\"web\" may be 12 nodes: web-0 (id-0), web-1 (id-1), "),
            "{failure}"
        );
        assert!(failure.detail.ends_with("web-9 (id-9), 2 more"), "{failure}");
    }
}
