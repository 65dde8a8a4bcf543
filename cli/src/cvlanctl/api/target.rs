//! Resolves a command's target by id, name, address or unique name prefix. A change without a
//! confirmation prompt requires the full name.

use crate::api::client::{Client, LIST_MAX, PAGE_MAX, encoded, segment};
use crate::failure::Failure;
use crate::output::print::{Noun, is_interactive, text};
use crate::similar_name::closest_match;
use clap::Args;
use serde_json::Value;
use std::net::IpAddr;

/// Maximum number of candidates listed in an error.
const CANDIDATES_MAX: usize = 10;

/// The resource that a command operates on.
#[derive(Args)]
pub struct Target {
    /// Name, id or address; read-only commands also accept a unique name prefix
    #[arg(add = crate::complete::targets())]
    pub target: String,
}

/// The resource to delete.
#[derive(Args)]
pub struct DeleteArgs {
    /// Name, id or address; a unique name prefix is accepted if you confirm at the prompt
    #[arg(add = crate::complete::targets())]
    pub target: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Finds a resource under a tenant path ("/tenants/acme", or "" for global resources). Accepts a
/// unique prefix.
pub async fn find(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
) -> Result<Value, Failure> {
    resolve(client, noun, tenant_path, wanted, true).await
}

/// Resolves a destination to a node id, or to an address that may be in a routed subnet.
pub async fn find_destination(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
) -> Result<String, Failure> {
    match find(client, noun, tenant_path, wanted).await {
        Ok(node) => Ok(text(&node, "id")),
        Err(failure) if failure.is_unresolved(&noun.code()) && wanted.parse::<IpAddr>().is_ok() => {
            Ok(wanted.to_owned())
        }
        Err(failure) => Err(failure),
    }
}

/// Finds a resource by its full name, for commands that make changes without confirmation.
pub async fn find_exact(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
) -> Result<Value, Failure> {
    resolve(client, noun, tenant_path, wanted, false).await
}

/// How a request that grants something refers to a node. The controller refuses the name of a user's node, so it
/// needs the text as typed.
pub fn grant_target(node: &Value, typed: &str) -> String {
    if text(node, "ownerId").is_empty() { text(node, "id") } else { typed.to_owned() }
}

/// Finds a resource to delete. A prefix is accepted only with interactive confirmation; otherwise a
/// script that deletes web-1 twice would delete web-10.
pub async fn find_for_delete(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
    yes: bool,
) -> Result<Value, Failure> {
    resolve(client, noun, tenant_path, wanted, !yes && is_interactive()).await
}

/// Returns the only resource of this type. `option` is the flag that selects one of several.
pub async fn find_only(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    option: &str,
) -> Result<Value, Failure> {
    let mut found =
        client.list(&format!("{tenant_path}/{}", noun.path), CANDIDATES_MAX + 1).await?;
    let (title, name) = (noun.title(), noun.name);
    match (found.len(), found.pop()) {
        (1, Some(item)) => Ok(item),
        (_, None) => Err(Failure::usage(format!("no {title} exists yet"))
            .hint(format!("create one with `cvlanctl {name} create NAME`"))),
        (count, Some(last)) => {
            let mut names: Vec<_> = found.iter().map(|item| noun.name_of(item)).collect();
            let last = if count > CANDIDATES_MAX { "more".to_owned() } else { noun.name_of(&last) };
            names.push(last);
            let detail = format!(
                "more than one {title} exists ({}); select one with {option}",
                names.join(", ")
            );
            Err(Failure::usage(detail))
        }
    }
}

/// Returns true if this is the host name of the controller. Needed because the first controller is
/// always named `founder`.
fn is_host(item: &Value, wanted: &str) -> bool {
    let address = text(item, "address");
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    let label = host.split('.').next().unwrap_or_default();
    host.parse::<IpAddr>().is_err() && !wanted.is_empty() && [host, label].contains(&wanted)
}

async fn resolve(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
    allow_prefix: bool,
) -> Result<Value, Failure> {
    let base = format!("{tenant_path}/{}", noun.path);
    let failure = match client.get(&format!("{base}/{}", segment(wanted)?)).await {
        Ok(item) => return Ok(item),
        Err(failure) => failure,
    };
    if !failure.is_unresolved(&noun.code()) {
        return Err(failure);
    }
    let address = wanted.parse::<IpAddr>().ok();
    let query = address.map_or_else(|| wanted.to_owned(), |address| address.to_string());
    // The search also matches substrings of names and addresses. Only name prefixes, id prefixes
    // and full addresses count here.
    let found = client.list(&format!("{base}?q={}", encoded(&query)), LIST_MAX).await?;
    let is_exact = |item: &&Value| {
        let has = |field| address.is_some() && text(item, field).parse::<IpAddr>().ok() == address;
        noun.name_of(item) == wanted || has("ipv4") || has("ipv6") || is_host(item, wanted)
    };
    let exact: Vec<_> = found.iter().filter(is_exact).collect();
    let starts =
        |i: &&Value| noun.name_of(i).starts_with(wanted) || text(i, "id").starts_with(wanted);
    let has_exact = !exact.is_empty();
    let candidates = if has_exact { exact } else { found.iter().filter(starts).collect() };
    match candidates.as_slice() {
        [] => Err(unknown_name_error(client, noun, tenant_path, wanted, failure).await),
        [one] if !allow_prefix && !has_exact => {
            let hint = format!(
                "{} matches this prefix, but without a confirmation prompt the full name or id \
                 is required",
                noun.name_of(one)
            );
            Err(not_found_error(noun, tenant_path, wanted, None, failure).hint(&hint))
        }
        [one] => client.get(&format!("{base}/{}", segment(&text(one, "id"))?)).await,
        matches if !allow_prefix && !has_exact => {
            Err(ambiguous_error(noun, wanted, matches).hint("use the full name or the id"))
        }
        matches => Err(ambiguous_error(noun, wanted, matches)),
    }
}

/// Builds the error for an unknown name, and suggests the most similar existing one.
pub async fn unknown_name_error(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
    failure: Failure,
) -> Failure {
    let existing =
        client.list(&format!("{tenant_path}/{}", noun.path), PAGE_MAX).await.unwrap_or_default();
    let names: Vec<_> = existing.iter().map(|item| noun.name_of(item)).collect();
    not_found_error(noun, tenant_path, wanted, closest_match(wanted, &names), failure)
}

fn not_found_error(
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
    nearest: Option<&str>,
    failure: Failure,
) -> Failure {
    let scope = tenant_path.strip_prefix("/tenants/").map(|tenant| format!(" in tenant {tenant}"));
    let suggestion = nearest.map(|name| format!("; did you mean {name}?"));
    let detail = format!(
        "{} {wanted:?} not found{}{}",
        noun.title(),
        scope.unwrap_or_default(),
        suggestion.unwrap_or_default()
    );
    let list =
        if noun.name == "member" { "cluster status" } else { &format!("{} list", noun.name) };
    Failure { detail, names_target: true, ..failure }.hint(format!("`cvlanctl {list}` lists them"))
}

fn ambiguous_error(noun: &Noun, wanted: &str, matches: &[&Value]) -> Failure {
    let mut listed: Vec<_> = matches
        .iter()
        .take(CANDIDATES_MAX)
        .map(|i| match (noun.name_of(i), text(i, "id")) {
            (name, id) if name == id => id,
            (name, id) => format!("{name} ({id})"),
        })
        .collect();
    if matches.len() > listed.len() {
        listed.push(format!("{} more", matches.len() - listed.len()));
    }
    let (count, nouns) = (matches.len(), noun.plural());
    let detail = format!("{wanted:?} matches {count} {nouns}: {}", listed.join(", "));
    Failure::new("name_ambiguous", detail).hint("use a longer prefix or the id")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn candidates_are_named_and_bounded() {
        let items: Vec<_> =
            (0..12).map(|n| json!({"id": format!("id-{n}"), "name": format!("web-{n}")})).collect();
        let failure =
            ambiguous_error(&crate::commands::node::NOUN, "web", &items.iter().collect::<Vec<_>>());
        assert!(
            failure.detail.starts_with("\"web\" matches 12 nodes: web-0 (id-0), web-1 (id-1), "),
            "{failure}"
        );
        assert!(failure.detail.ends_with("web-9 (id-9), 2 more"), "{failure}");
    }
}
