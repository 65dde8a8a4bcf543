//! The read-only `policy` commands: `preview`, `explain`, `who` and `check`. Each returns its
//! warnings.

use crate::Global;
use crate::api::client::{Client, LIST_MAX, PAGE_MAX, encoded};
use crate::commands::policy::deleted_names::annotate;
use crate::commands::policy::endpoint::{Connections, Endpoints};
use crate::commands::policy::file::{PolicyFile, names_external};
use crate::commands::policy::output::{
    DECIDING_RULE, DIFFERENCE, PEER, TEST, field, items, result, warn, warnings,
};
use crate::commands::policy::request::{explain_unsupported, preview_file};
use crate::failure::Failure;
use crate::output::print::{Format, Names, document, lines, number, print_message, text};
use cvlan_core::name::plural;
use serde_json::{Value, json};

/// Shows the access that a file would add and remove.
pub async fn preview(
    client: &mut Client,
    global: &Global,
    path: &str,
    file: &PolicyFile,
) -> Result<Vec<Value>, Failure> {
    DIFFERENCE.selected_columns(global)?;
    let found = preview_file(client, path, file).await?;
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &found)?,
        _ => print_preview(global, &found)?,
    }
    Ok(Vec::new())
}

/// Prints a preview as a table, with its totals and warnings.
pub fn print_preview(global: &Global, found: &Value) -> Result<(), Failure> {
    let mut all = Vec::new();
    for (name, change) in [("gains", "gains"), ("losses", "loses")] {
        all.extend(items(found, name).into_iter().map(|item| with_field(item, "change", change)));
    }
    match all.is_empty() {
        true => print_message("no node gains or loses access"),
        false => DIFFERENCE.list(global, all, &Names::default())?,
    }
    let (gain, lose) = (number(found, "pairsGaining"), number(found, "pairsLosing"));
    print_message(&format!("node pairs that gain access: {gain}; that lose access: {lose}"));
    for test in numbered(items(found, "tests")).iter().filter(|test| result(test) == "fails") {
        let (number, why) = (text(test, "number"), text(test, "detail"));
        print_message(&format!("warning: test {number} fails with these rules: {why}"));
    }
    warn(&warnings(found));
    Ok(())
}

/// Sends a query about these endpoints.
async fn query(
    client: &mut Client,
    path: &str,
    query_path: &str,
    endpoints: &[&str],
) -> Result<Value, Failure> {
    match client.get(&format!("{path}/{query_path}")).await {
        Err(failure) if endpoints.iter().copied().any(names_external) => {
            Err(explain_unsupported(client, path, failure).await)
        }
        result => result,
    }
}

/// Returns an endpoint's display name. For a single address, the response has its router's name,
/// and the address in `external`.
fn endpoint_name(end: &Value) -> String {
    let external = text(end, "external");
    match external.strip_prefix("subnet:").and_then(|prefix| prefix.split_once('/')) {
        Some((address, _)) if !text(end, "id").is_empty() => address.to_owned(),
        _ => text(end, "name"),
    }
}

/// Formats the result of `policy explain` as a sentence.
fn format_verdict(found: &Value) -> String {
    let [from, to] = ["from", "to"].map(|end| endpoint_name(field(found, end)));
    let ports = |name: &str| match text(found, name) {
        all if all.starts_with("all") => all.replacen("all", "all ports", 1),
        some => some,
    };
    match text(found, "verdict").as_str() {
        "allow" => format!("{from} may reach {to} on {}", ports("asked")),
        "deny" if text(found, "asked") == "all" => format!("{from} may not reach {to} on any port"),
        "deny" => format!("{from} may not reach {to} on {}", ports("asked")),
        _ if ["from", "to"].iter().any(|end| !field(field(found, end), "external").is_null()) => {
            format!(
                "{from} may reach {to} in part; open for at least one address: {}",
                ports("open")
            )
        }
        _ => format!("{from} may reach {to} on some of these ports; open: {}", ports("open")),
    }
}

/// Shows whether one endpoint may reach another, and the rules that decide.
pub async fn explain(
    client: &mut Client,
    global: &Global,
    tenant_path: &str,
    [from, to]: [&str; 2],
    port: Option<String>,
) -> Result<Vec<Value>, Failure> {
    DECIDING_RULE.selected_columns(global)?;
    let (path, port) = (format!("{tenant_path}/policy"), encoded(&port.unwrap_or_default()));
    let connections = Connections::find(client, tenant_path, from, to).await?;

    let mut responses = Vec::new();
    for [from, to] in &connections.pairs {
        let query_path = format!("explain?from={}&to={}&port={port}", encoded(from), encoded(to));
        let found = query(client, &path, &query_path, &[from, to]).await?;
        match global.output {
            Format::Json | Format::Yaml => {}
            Format::Name => lines([text(&found, "verdict")])?,
            Format::Table | Format::Wide => {
                lines((!responses.is_empty()).then(String::new))?;
                print_explanation(client, global, &path, &found).await?;
            }
        }
        responses.push(found);
    }

    if matches!(global.output, Format::Json | Format::Yaml) {
        connections.print_document(global, &responses)?;
    }
    Ok(responses.iter().flat_map(warnings).collect())
}

async fn print_explanation(
    client: &mut Client,
    global: &Global,
    path: &str,
    found: &Value,
) -> Result<(), Failure> {
    lines([format_verdict(found)])?;
    match items(found, "rules") {
        none if none.is_empty() => print_message("no rule allows this, so it is denied"),
        rules => {
            DECIDING_RULE.list(global, annotate(client, path, rules).await, &Names::default())?
        }
    }

    for end in ["from", "to"].map(|end| field(found, end)) {
        let via = text(end, "via");
        if !via.is_empty() {
            print_message(&format!("{} is routed via {via}", endpoint_name(end)));
        }
    }
    Ok(())
}

/// Lists the peers of an endpoint. `end` is its role in the connections: `from` or `to`.
pub async fn who(
    client: &mut Client,
    global: &Global,
    tenant_path: &str,
    (end, target): (&str, &str),
    port: Option<String>,
) -> Result<Vec<Value>, Failure> {
    PEER.selected_columns(global)?;
    let (path, port) = (format!("{tenant_path}/policy"), encoded(&port.unwrap_or_default()));
    let subjects = Endpoints::find(client, tenant_path, target).await?;
    let is_single = subjects.values.len() == 1;
    if !is_single && !matches!(global.output, Format::Table | Format::Wide) {
        let detail = format!("{target} stands for several nodes or addresses");
        return Err(Failure::usage(detail).hint("name one of them, or omit -o"));
    }

    let mut all = Vec::new();
    for (index, subject) in subjects.values.iter().enumerate() {
        if let Some(name) = subjects.names.get(index).filter(|_| !is_single) {
            lines([String::new(), format!("{end} {name}:")])?;
        }
        let query_path = format!("who?{end}={}&port={port}", encoded(subject));
        all.extend(list_peers(client, global, &path, &query_path, subject).await?);
    }

    all.extend(warnings(&client.get(&path).await?));
    Ok(all)
}

/// Prints all pages of one `who` query.
async fn list_peers(
    client: &mut Client,
    global: &Global,
    path: &str,
    query_path: &str,
    subject: &str,
) -> Result<Vec<Value>, Failure> {
    let first = query(client, path, &format!("{query_path}&limit={PAGE_MAX}"), &[subject]).await?;
    let mut machines = items(&first, "items");
    if !text(&first, "nextCursor").is_empty() {
        machines = client.list(&format!("{path}/{query_path}"), LIST_MAX).await?;
    }
    let external = field(&first, "external");
    let row = |item: Value| {
        let scope = if field(&item, "partly").is_null() { "" } else { " (some addresses)" };
        with_field(field(&item, "node").clone(), "open", &(text(&item, "open") + scope))
    };
    match global.output {
        Format::Json | Format::Yaml if external.is_null() => {
            document(global.output, &json!({ "items": machines }))?
        }
        Format::Json | Format::Yaml => {
            document(global.output, &json!({ "items": machines, "external": external }))?
        }
        // Scripts pass these names on to the `node` commands.
        Format::Name => {
            PEER.list(global, machines.into_iter().map(row).collect(), &Names::default())?
        }
        Format::Table | Format::Wide => {
            let rows = machines.into_iter().chain(items(external, "items")).map(row);
            PEER.list(global, rows.collect(), &Names::default())?;
        }
    }
    Ok(warnings(&first))
}

/// Runs the tests, and fails if any of them does.
pub async fn check(
    client: &mut Client,
    global: &Global,
    path: &str,
) -> Result<Vec<Value>, Failure> {
    TEST.selected_columns(global)?;
    let report = client.get(&format!("{path}/check")).await?;
    let tests = numbered(items(&report, "tests"));
    let failed = tests.iter().filter(|test| result(test) == "fails").count();
    let count = tests.len();
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &report)?,
        _ => TEST.list(global, annotate(client, path, tests).await, &Names::default())?,
    }
    warn(&warnings(&report));
    if failed > 0 {
        let detail = format!("{failed} of {} in the policy failed", plural(count, "test"));
        return Err(Failure::new("policy_test_fails", detail));
    }
    Ok(Vec::new())
}

fn with_field(mut item: Value, name: &str, value: &str) -> Value {
    if let Some(fields) = item.as_object_mut() {
        fields.insert(name.to_owned(), value.into());
    }
    item
}

/// Adds to each test the number by which the controller refers to it.
fn numbered(tests: Vec<Value>) -> Vec<Value> {
    let number = |(at, test): (usize, Value)| with_field(test, "number", &(at + 1).to_string());
    tests.into_iter().enumerate().map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_address_is_not_called_by_its_routers_name() {
        let to = json!({"id": "7", "name": "nas", "external": "subnet:fd00::7/128"});
        let found = json!({"from": {"name": "a"}, "to": to, "verdict": "allow", "asked": "tcp/22"});
        assert_eq!(format_verdict(&found), "a may reach fd00::7 on tcp/22");
    }

    #[test]
    fn verdict_is_formatted_as_a_sentence() {
        for (verdict, asked, open, target) in [
            ("allow", "tcp/22", "all", "a may reach b on tcp/22"),
            ("deny", "all", "nothing", "a may not reach b on any port"),
            (
                "partly",
                "all",
                "all but tcp/22",
                "a may reach b on some of these ports; open: all ports but tcp/22",
            ),
        ] {
            let found = json!({
                "from": {"name": "a"}, "to": {"name": "b"},
                "verdict": verdict, "asked": asked, "open": open,
            });
            assert_eq!(format_verdict(&found), target);
        }
    }
}
