//! `cvlanctl policy …`

use crate::Global;
use crate::client::{Client, LIST_MAX, encoded};
use crate::complete::nodes;
use crate::deleted_names::annotate;
use crate::failure::Failure;
use crate::node;
use crate::policy_file::PolicyFile;
use crate::policy_import::Import;
use crate::print::{Column, Format, Names, Noun, document, lines, number, talk, text, time};
use crate::prompt::confirm;
use crate::target::{find, find_destination};
use crate::token::seconds_parse;
use clap::{Args, Subcommand};
use cvlan_core::name::plural;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// What can be done with access rules.
#[derive(Subcommand)]
#[command(after_help = "\
Rules have no order: an allow opens, a deny wins over every allow, and all else is closed. Machines \
keep to a new rule at once, also on open connections. Rules do not connect CVLANs.

These selectors say which machines a rule is about:
  group:dba  tag:db  node:web-1  cvlan:office  user:ann  10.20.0.0/28
  any  same-cvlan  same-user
A comma means one of them, a + means both: tag:app+cvlan:office. Ports are tcp/443, udp/53, \
tcp/8000-8010, tcp, udp, all, or the name of a service.

Examples:
  cvlanctl policy allow group:dba tag:db tcp/5432 --for 8h
  cvlanctl policy explain web-1 db tcp/5432
  cvlanctl policy show -o yaml > policy.yaml
  cvlanctl policy preview -f policy.yaml
  cvlanctl policy apply -f policy.yaml --confirm-within 5m
  cvlanctl policy confirm")]
pub enum Verb {
    /// Add a rule that lets machines reach others
    Allow(NewRule),
    /// Add a rule that keeps machines from others
    Deny(NewRule),
    /// Delete a rule
    Delete {
        /// Name of the rule
        rule: String,
        /// Delete it without a question
        #[arg(short, long)]
        yes: bool,
    },
    /// Show the rules; with -o yaml also services and tests, as `apply` reads them
    Show,
    /// Replace all rules, services and tests by those of a file
    Apply {
        #[command(flatten)]
        from: FromFile,
        #[command(flatten)]
        trial: Trial,
    },
    /// Keep the change that is on trial: with --confirm-within, the earlier rules come back otherwise
    Confirm {
        /// Bring the earlier rules back at once instead
        #[arg(long)]
        take_back: bool,
    },
    /// Show who would gain and who would lose by the rules of a file; changes nothing
    Preview(FromFile),
    /// Turn a policy of Tailscale or Headscale into rules, and print or apply them
    Import(Import),
    /// Say whether the rules let one node reach another, and which rule decides
    Explain {
        /// The node that opens the connection
        #[arg(add = nodes())]
        from: String,
        /// The node that takes it, or an address behind a node
        #[arg(add = nodes())]
        to: String,
        /// Port or service: tcp/5432 [default: all]
        port: Option<String>,
    },
    /// List the nodes that the rules let reach a node
    Who {
        /// The node
        #[arg(add = nodes())]
        node: String,
        /// Port or service: tcp/5432 [default: all]
        port: Option<String>,
        /// List the nodes that this node may reach instead
        #[arg(long)]
        outbound: bool,
    },
    /// Run the tests of the policy; fails if one of them does
    Check,
}

/// A change that stays only if somebody confirms it.
#[derive(Args, Default)]
pub struct Trial {
    /// Bring the earlier rules back after this time, unless `policy confirm` keeps the change: 5m
    #[arg(long, value_name = "TIME", value_parser = seconds_parse)]
    confirm_within: Option<u64>,
}

impl Trial {
    /// Adds it to a request. Without it the request is as earlier versions take it.
    fn put_into(&self, mut request: Value) -> Value {
        if let (Some(seconds), Some(fields)) = (self.confirm_within, request.as_object_mut()) {
            fields.insert("confirmWithinSeconds".to_owned(), seconds.to_string().into());
        }
        request
    }
}

/// `cvlanctl policy allow`, `cvlanctl policy deny`
#[derive(Args)]
pub struct NewRule {
    /// Nodes that open connections: group:dba,tag:app
    from: String,
    /// Nodes that take them: tag:db
    to: String,
    /// Ports or services: tcp/5432,web
    ports: String,
    /// Nodes that the rule is not about, although FROM names them
    #[arg(long, value_name = "SELECTOR")]
    except: Option<String>,
    /// Name of the rule; a rule of this name is replaced [default: rule-NUMBER]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// End the rule after this time: 30m, 8h, 7d
    #[arg(long = "for", value_name = "TIME", value_parser = seconds_parse)]
    lasts: Option<u64>,
    #[command(flatten)]
    trial: Trial,
}

/// A policy in a file.
#[derive(Args)]
pub struct FromFile {
    /// Path of the file, in YAML or JSON; - reads standard input
    #[arg(short, long, value_name = "FILE")]
    file: String,
}

/// A rule, as people see it.
const RULE: Noun = Noun {
    name: "rule",
    path: "rules",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "effect", wide: false, value: |i, _| effect(i).0.to_owned() },
        Column { name: "ports", wide: false, value: |i, _| effect(i).1 },
        Column { name: "from", wide: false, value: |i, _| end(i, "from", "except") },
        Column { name: "to", wide: false, value: |i, _| end(i, "to", "toExcept") },
        Column { name: "until", wide: false, value: |i, _| time(i, "until") },
    ],
};

/// A rule that decides about two nodes.
const DECIDING: Noun = Noun {
    columns: &[
        Column { name: "rule", wide: false, value: |i, _| text(i, "name") },
        Column { name: "effect", wide: false, value: |i, _| text(i, "effect") },
        Column { name: "ports", wide: false, value: |i, _| text(i, "ports") },
        Column { name: "from", wide: false, value: |i, _| text(i, "from") },
        Column { name: "to", wide: false, value: |i, _| text(i, "to") },
    ],
    ..RULE
};

/// A node at the other end.
const REACHED: Noun = Noun {
    name: "node",
    path: "nodes",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "open", wide: false, value: |i, _| text(i, "open") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
};

/// What some nodes gain or lose.
const DIFFERENCE: Noun = Noun {
    name: "difference",
    path: "differences",
    key: "change",
    columns: &[
        Column { name: "change", wide: false, value: |i, _| text(i, "change") },
        Column { name: "from", wide: false, value: |i, _| machines(i.get("from")) },
        Column { name: "to", wide: false, value: |i, _| machines(i.get("to")) },
        Column { name: "ports", wide: false, value: |i, _| text(i, "ports") },
    ],
};

/// A test, and what it comes to.
const TEST: Noun = Noun {
    name: "test",
    path: "tests",
    key: "number",
    columns: &[
        Column { name: "test", wide: false, value: |i, _| text(i, "number") },
        Column { name: "from", wide: false, value: |i, _| text(field(i, "test"), "from") },
        Column { name: "to", wide: false, value: |i, _| text(field(i, "test"), "to") },
        Column { name: "ports", wide: false, value: |i, _| text(field(i, "test"), "ports") },
        Column { name: "expect", wide: false, value: |i, _| text(field(i, "test"), "expect") },
        Column { name: "result", wide: false, value: |i, _| result(i).to_owned() },
        Column { name: "why", wide: false, value: |i, _| text(i, "detail") },
    ],
};

fn field<'v>(item: &'v Value, name: &str) -> &'v Value {
    item.get(name).unwrap_or(&Value::Null)
}

fn items(of: &Value, name: &str) -> Vec<Value> {
    field(of, name).as_array().cloned().unwrap_or_default()
}

/// The word and the ports of a rule.
fn effect(rule: &Value) -> (&'static str, String) {
    let denied = text(rule, "deny");
    if denied.is_empty() { ("allow", text(rule, "allow")) } else { ("deny", denied) }
}

fn end(rule: &Value, name: &str, except: &str) -> String {
    match (text(rule, name), text(rule, except)) {
        (all, except) if except.is_empty() => all,
        (all, except) => format!("{all} except {except}"),
    }
}

fn result(test: &Value) -> &'static str {
    if field(test, "holds") == &Value::Bool(true) { "holds" } else { "fails" }
}

/// A few nodes by their names, many by what they have in common.
fn machines(set: Option<&Value>) -> String {
    let set = set.unwrap_or(&Value::Null);
    let (count, names) = (number(set, "count"), items(set, "names"));
    match text(set, "selectors") {
        _ if count == names.len() as u64 => text(set, "names"),
        selectors if selectors.is_empty() => plural(count as usize, "node"),
        selectors => format!("{} ({selectors})", plural(count as usize, "node")),
    }
}

/// What a comma separates.
fn list(text: &str) -> Vec<&str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

impl NewRule {
    /// As the API takes it.
    fn request(&self, effect: &str) -> Value {
        let except = self.except.as_deref().unwrap_or_default();
        let rule = json!({
            "name": self.name.as_deref().unwrap_or_default(),
            effect: list(&self.ports),
            "from": list(&self.from),
            "except": list(except),
            "to": list(&self.to),
        });
        let lasts = self.lasts.unwrap_or_default().to_string();
        self.trial.put_into(json!({"setRules": [rule], "expiresInSeconds": lasts}))
    }

    /// The rule that the controller has made. One without a name is the newest, unless there was such a rule.
    fn made(&self, effect: &str, policy: &Value) -> Value {
        let rules = items(policy, "rules");
        let is_it = |rule: &&Value| match &self.name {
            Some(name) => text(rule, "name") == *name,
            None => {
                let fields = [(effect, &self.ports), ("from", &self.from), ("to", &self.to)];
                fields.iter().all(|(name, wanted)| text(rule, name) == list(wanted).join(","))
            }
        };
        rules.iter().rev().find(is_it).or(rules.last()).cloned().unwrap_or_default()
    }
}

/// The answer to `policy explain`, as a sentence.
fn sentence(found: &Value) -> String {
    let [from, to] = ["from", "to"].map(|end| text(field(found, end), "name"));
    let ports = |name: &str| match text(found, name) {
        all if all.starts_with("all") => all.replacen("all", "all ports", 1),
        some => some,
    };
    match text(found, "verdict").as_str() {
        "allow" => format!("{from} may reach {to} on {}", ports("asked")),
        "deny" => format!("{from} may not reach {to} on {}", ports("asked")),
        _ => format!("{from} may reach {to} on some of these ports; open: {}", ports("open")),
    }
}

impl Verb {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Without a controller.
        if let Self::Import(import) = &self
            && !import.apply
        {
            return import.print(global);
        }
        let mut client = Client::open(global)?;
        let home = client.tenant_path(global).await?;
        let path = format!("{home}/policy");
        let done = match self {
            Self::Allow(rule) => add(&mut client, global, &path, ("allow", rule)).await,
            Self::Deny(rule) => add(&mut client, global, &path, ("deny", rule)).await,
            Self::Delete { rule, yes } => delete(&mut client, &path, &rule, yes).await,
            Self::Show => show(&mut client, global, &path).await,
            Self::Apply { from, trial } => {
                apply(&mut client, global, &path, &PolicyFile::read(&from.file)?, &trial).await
            }
            Self::Confirm { take_back } => {
                let asked = Some(json!({"takeBack": take_back}));
                let policy = client.post(&format!("{path}/confirm"), asked).await?;
                talk(if take_back { "the earlier rules are back" } else { "the rules stay" });
                Ok(warnings(&policy))
            }
            Self::Preview(from) => {
                preview(&mut client, global, &path, &PolicyFile::read(&from.file)?).await
            }
            Self::Import(from) => import(&mut client, global, &home, &from).await,
            Self::Explain { from, to, port } => {
                let [from, to] = [
                    text(&find(&mut client, &node::NOUN, &home, &from).await?, "id"),
                    find_destination(&mut client, &node::NOUN, &home, &to).await?,
                ];
                explain(&mut client, global, &path, [&from, &to], port).await
            }
            Self::Who { node, port, outbound } => {
                let node = find(&mut client, &node::NOUN, &home, &node).await?;
                let end = if outbound { "from" } else { "to" };
                who(&mut client, global, &path, (end, &node), port).await
            }
            Self::Check => check(&mut client, global, &path).await,
        };
        for warning in done? {
            talk(&format!("warning: {}", warning.as_str().unwrap_or_default()));
        }
        Ok(())
    }
}

/// What keeps rules from having an effect, and a change from staying, a sentence each.
fn warnings(policy: &Value) -> Vec<Value> {
    let mut all = items(policy, "warnings");
    let confirm_by = time(policy, "confirmBy");
    if !confirm_by.is_empty() {
        let text = format!(
            "the earlier rules come back {confirm_by}, unless `cvlanctl policy confirm` keeps these"
        );
        all.push(text.into());
    }
    all
}

async fn add(
    client: &mut Client,
    global: &Global,
    path: &str,
    (effect, rule): (&str, NewRule),
) -> Result<Vec<Value>, Failure> {
    RULE.chosen(global)?;
    let policy = client.patch(path, rule.request(effect)).await?;
    let made = rule.made(effect, &policy);
    RULE.row(global, &made, &Names::default())?;
    let about = format!("rule {} has no effect yet", text(&made, "name"));
    Ok([warnings(&policy), idle(client, path, &about).await].concat())
}

/// Which rules match no machines: a tag may have a typing error. The change has been made, whatever the answer is.
async fn idle(client: &mut Client, path: &str, about: &str) -> Vec<Value> {
    let report = client.get(&format!("{path}/check")).await.unwrap_or_default();
    let is_it = |warning: &Value| warning.as_str().is_some_and(|text| text.contains(about));
    warnings(&report).into_iter().filter(is_it).collect()
}

async fn delete(
    client: &mut Client,
    path: &str,
    rule: &str,
    yes: bool,
) -> Result<Vec<Value>, Failure> {
    confirm(&format!("delete rule {rule}"), yes)?;
    let policy = client.patch(path, json!({"removeRules": [rule]})).await?;
    talk(&format!("rule {rule} is deleted"));
    Ok(warnings(&policy))
}

async fn show(client: &mut Client, global: &Global, path: &str) -> Result<Vec<Value>, Failure> {
    RULE.chosen(global)?;
    let policy = client.get(path).await?;
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &policy)?,
        _ => RULE.list(
            global,
            annotate(client, path, items(&policy, "rules")).await,
            &Names::default(),
        )?,
    }
    Ok(warnings(&policy))
}

async fn apply(
    client: &mut Client,
    global: &Global,
    path: &str,
    file: &PolicyFile,
    trial: &Trial,
) -> Result<Vec<Value>, Failure> {
    let policy =
        client.put(path, trial.put_into(file.body.clone())).await.map_err(|f| file.placed(f))?;
    let (rules, tests) = (items(&policy, "rules"), items(&policy, "tests").len());
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &policy)?,
        Format::Name => lines(rules.iter().map(|rule| RULE.name_of(rule)))?,
        Format::Table | Format::Wide => {
            let (rules, tests) = (plural(rules.len(), "rule"), plural(tests, "test"));
            talk(&format!("the policy has {rules} and {tests}"));
        }
    }
    Ok([warnings(&policy), idle(client, path, "has no effect yet").await].concat())
}

async fn preview(
    client: &mut Client,
    global: &Global,
    path: &str,
    file: &PolicyFile,
) -> Result<Vec<Value>, Failure> {
    DIFFERENCE.chosen(global)?;
    let asked = client.post(&format!("{path}/preview"), Some(file.body.clone())).await;
    let found = asked.map_err(|failure| file.placed(failure))?;
    if matches!(global.output, Format::Json | Format::Yaml) {
        document(global.output, &found)?;
        return Ok(Vec::new());
    }
    let mut all = Vec::new();
    for (name, change) in [("gains", "gains"), ("losses", "loses")] {
        all.extend(items(&found, name).into_iter().map(|item| with(item, "change", change)));
    }
    match all.is_empty() {
        true => talk("no node gains or loses anything"),
        false => DIFFERENCE.list(global, all, &Names::default())?,
    }
    let (gain, lose) = (number(&found, "pairsGaining"), number(&found, "pairsLosing"));
    talk(&format!("pairs of nodes that gain: {gain}; that lose: {lose}"));
    for test in numbered(items(&found, "tests")).iter().filter(|test| result(test) == "fails") {
        let (number, why) = (text(test, "number"), text(test, "detail"));
        talk(&format!("warning: test {number} fails with these rules: {why}"));
    }
    Ok(Vec::new())
}

/// Applies the rules that are made of a policy of another product, and before that makes their groups.
async fn import(
    client: &mut Client,
    global: &Global,
    home: &str,
    import: &Import,
) -> Result<Vec<Value>, Failure> {
    let (path, groups) = (format!("{home}/policy"), format!("{home}/groups"));
    let converted = import.read()?;
    let listed = client.list(&groups, LIST_MAX).await?;
    let listed = listed.iter().map(|group| (text(group, "name"), text(group, "description")));
    let listed: BTreeMap<String, String> = listed.collect();
    let (known, new): (Vec<_>, Vec<_>) =
        converted.groups.iter().partition(|(name, _)| listed.contains_key(*name));
    for (name, meaning) in known {
        // Such a group may have more nodes than the file means.
        if import.yes && listed.get(name) != Some(meaning) {
            let fault = format!("group {name} is there already, and is not described as {meaning}");
            return Err(Failure::usage(fault)
                .hint("look at its nodes, then describe it so, or leave out --yes"));
        }
        talk(&format!("group {name} is there already; the rules take its nodes for {meaning}"));
    }
    if !import.yes {
        let new: Vec<&str> = new.iter().map(|(name, _)| name.as_str()).collect();
        preview(client, global, &path, &import.policy(&converted, &new)).await?;
        confirm("replace all rules, services and tests of the policy", false)?;
    }
    // The revision that a command names is the policy's.
    client.expect_any();
    for (name, meaning) in new {
        let group = json!({"name": name, "description": meaning});
        client.post(&groups, Some(group)).await?;
        talk(&format!("group {name} is made and empty; add the nodes of {meaning}"));
    }
    if let Some(revision) = global.if_revision {
        client.expect(revision);
    }
    let applied =
        apply(client, global, &path, &import.policy(&converted, &[]), &Trial::default()).await;
    applied.map_err(|failure| match failure.code.as_str() {
        "policy_test_fails" => failure.hint("without --apply, the rules and tests go into a file"),
        _ => failure,
    })
}

async fn explain(
    client: &mut Client,
    global: &Global,
    path: &str,
    [from, to]: [&str; 2],
    port: Option<String>,
) -> Result<Vec<Value>, Failure> {
    DECIDING.chosen(global)?;
    let port = encoded(&port.unwrap_or_default());
    let to = encoded(to);
    let found = client.get(&format!("{path}/explain?from={from}&to={to}&port={port}")).await?;
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &found)?,
        Format::Name => lines([text(&found, "verdict")])?,
        Format::Table | Format::Wide => {
            lines([sentence(&found)])?;
            match items(&found, "rules") {
                none if none.is_empty() => talk("no rule allows it, so it is closed"),
                rules => {
                    DECIDING.list(global, annotate(client, path, rules).await, &Names::default())?
                }
            }
        }
    }
    Ok(warnings(&found))
}

async fn who(
    client: &mut Client,
    global: &Global,
    path: &str,
    (end, node): (&str, &Value),
    port: Option<String>,
) -> Result<Vec<Value>, Failure> {
    REACHED.chosen(global)?;
    let (id, port) = (text(node, "id"), encoded(&port.unwrap_or_default()));
    let found = client.list(&format!("{path}/who?{end}={id}&port={port}"), LIST_MAX).await?;
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &json!({ "items": found }))?,
        _ => {
            let flat = found.into_iter().map(|item| {
                let open = text(&item, "open");
                with(field(&item, "node").clone(), "open", &open)
            });
            REACHED.list(global, flat.collect(), &Names::default())?;
        }
    }
    // The list does not say it.
    Ok(warnings(&client.get(path).await?))
}

async fn check(client: &mut Client, global: &Global, path: &str) -> Result<Vec<Value>, Failure> {
    TEST.chosen(global)?;
    let report = client.get(&format!("{path}/check")).await?;
    let tests = numbered(items(&report, "tests"));
    let failed = tests.iter().filter(|test| result(test) == "fails").count();
    let count = tests.len();
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &report)?,
        _ => TEST.list(global, annotate(client, path, tests).await, &Names::default())?,
    }
    for warning in warnings(&report) {
        talk(&format!("warning: {}", warning.as_str().unwrap_or_default()));
    }
    if failed > 0 {
        let detail = format!("{failed} of {} of the policy failed", plural(count, "test"));
        return Err(Failure::new("policy_test_fails", detail));
    }
    Ok(Vec::new())
}

fn with(mut item: Value, name: &str, value: &str) -> Value {
    let fields: Option<&mut Map<String, Value>> = item.as_object_mut();
    if let Some(fields) = fields {
        fields.insert(name.to_owned(), value.into());
    }
    item
}

/// With the number that the controller calls each of them by.
fn numbered(tests: Vec<Value>) -> Vec<Value> {
    let number = |(at, test): (usize, Value)| with(test, "number", &(at + 1).to_string());
    tests.into_iter().enumerate().map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_a_sentence() {
        for (verdict, asked, open, wanted) in [
            ("allow", "tcp/22", "all", "a may reach b on tcp/22"),
            ("deny", "all", "nothing", "a may not reach b on all ports"),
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
            assert_eq!(sentence(&found), wanted);
        }
    }

    #[test]
    fn a_few_nodes_are_named_and_many_are_described() {
        let set = |count: usize, selectors: &[&str]| {
            let names = ["a", "b"].iter().take(count).collect::<Vec<_>>();
            machines(Some(&json!({"count": count, "names": names, "selectors": selectors})))
        };
        assert_eq!(set(2, &["cvlan:lab"]), "a,b");
        assert_eq!(set(9, &["cvlan:lab", "tag:db"]), "9 nodes (cvlan:lab,tag:db)");
        assert_eq!(set(9, &[]), "9 nodes");
    }

    #[test]
    fn a_new_rule_has_lists() {
        let rule = NewRule {
            from: "group:dba, tag:app+tag:eu".into(),
            to: "tag:db".into(),
            ports: "postgres,udp/53".into(),
            except: None,
            name: None,
            lasts: Some(60),
            trial: Trial::default(),
        };
        let request = rule.request("deny");
        let made = &request["setRules"][0];
        assert_eq!(made["deny"], json!(["postgres", "udp/53"]));
        assert_eq!(made["from"], json!(["group:dba", "tag:app+tag:eu"]));
        assert_eq!(request["expiresInSeconds"], "60");
        let other = json!({"name": "rule-9", "allow": ["all"], "from": ["any"], "to": ["any"]});
        let policy = json!({"rules": [made, other]});
        assert_eq!(rule.made("deny", &policy), *made, "there was such a rule already");
    }
}
