//! Events in people's words: "node web-1 joined office as 10.0.0.2".
//!
//! Events name things by id. A name is learned from the events that gave it, in their order, so
//! that a sentence says what a thing was called then; what was named before the first event shown
//! is looked up in the thing's own history.

use crate::client::Client;
use crate::failure::Failure;
use crate::nouns::NOUNS;
use crate::print::{number, text, time};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};

/// Names looked up for one command; beyond, ids are shown.
const LOOKUPS_MAX: usize = 500;
/// Access rules that a line names; beyond, it counts them.
const RULES_NAMED_MAX: usize = 5;
/// Events of one thing that are read to learn its name.
const LOOKUP_EVENTS: usize = 1000;

/// What things are called.
#[derive(Debug, Default)]
pub struct Known {
    names: HashMap<String, String>,
    /// The machine of each route, by their ids.
    routers: HashMap<String, String>,
    lookups: usize,
}

/// Kinds of things that events are about, as the fields of an event name them.
fn subjects() -> impl Iterator<Item = &'static str> {
    ["system", "gateway", "policy"].into_iter().chain(NOUNS.into_iter().map(|noun| noun.field()))
}

/// Noun, verb and fields of an event.
fn body(event: &Value) -> Option<(&'static str, &str, &Value)> {
    subjects().find_map(|noun| {
        let (verb, fields) = event.get(noun)?.as_object()?.iter().next()?;
        Some((noun, verb.as_str(), fields))
    })
}

/// The id of the thing that an event is about.
pub fn subject(event: &Value) -> String {
    body(event).map(|(noun, _, fields)| text(fields, &id_field(noun))).unwrap_or_default()
}

/// The field with the id of the thing: a gateway has that of its CVLAN.
fn id_field(noun: &str) -> String {
    format!("{}Id", if noun == "gateway" { "cvlan" } else { noun })
}

/// The name that an event gives to its thing.
pub fn named(event: &Value) -> Option<String> {
    let (noun, verb, fields) = body(event)?;
    let name = match (noun, verb) {
        // A tenant's name is for people; what it is called by is its slug.
        ("tenant", "created") => text(fields, "slug"),
        ("tenant", _) => return None,
        ("route", _) => text(fields, "prefix"),
        _ => text(fields, "name"),
    };
    Some(name).filter(|n| !n.is_empty())
}

impl Known {
    fn learn(&mut self, event: &Value) {
        if let Some(name) = named(event) {
            self.names.insert(subject(event), name);
        }
        if let Some(("route", _, fields)) = body(event)
            && let via = text(fields, "nodeId")
            && !via.is_empty()
        {
            self.routers.insert(subject(event), via);
        }
    }

    fn name(&self, id: &str) -> String {
        self.names.get(id).cloned().unwrap_or_else(|| id.to_owned())
    }

    /// An event as a line: seq, time, tenant, actor, what, reason and more.
    pub async fn line(&mut self, client: &mut Client, event: &Value) -> Result<Value, Failure> {
        for (noun, id) in mentioned(event) {
            self.ensure(client, noun, &id, event).await?;
        }
        if let Some(router) = self.routers.get(&subject(event)).cloned() {
            self.ensure(client, "node", &router, event).await?;
        }
        let what = self.what(event);
        self.learn(event);
        let actor = event.get("actor").cloned().unwrap_or_default();
        Ok(json!({
            "seq": text(event, "seq"),
            "time": time(event, "time"),
            "tenant": self.name(&text(event, "tenantId")),
            "actor": who(&actor),
            "what": what,
            "reason": text(event, "reason"),
            "source": text(event, "source"),
            "request": text(event, "requestId"),
        }))
    }

    async fn ensure(
        &mut self,
        client: &mut Client,
        noun: &str,
        id: &str,
        event: &Value,
    ) -> Result<(), Failure> {
        if id.is_empty() || self.names.contains_key(id) || self.lookups >= LOOKUPS_MAX {
            return Ok(());
        }
        self.look_up(client, noun, id, number(event, "seq")).await
    }

    /// A route with its machine: several may lead to one network.
    fn route(&self, event: &Value) -> String {
        let id = subject(event);
        match self.routers.get(&id) {
            Some(router) => format!("{} via {}", self.name(&id), self.name(router)),
            None => self.name(&id),
        }
    }

    async fn look_up(
        &mut self,
        client: &mut Client,
        noun: &str,
        id: &str,
        before: u64,
    ) -> Result<(), Failure> {
        self.lookups += 1;
        let noun = words(noun).replace(' ', "_");
        let path = format!("/log/events?noun={noun}&id={id}&to={before}&limit={LOOKUP_EVENTS}");
        let page = client.get(&path).await?;
        for event in page.get("items").and_then(Value::as_array).into_iter().flatten() {
            if number(event, "seq") < before {
                self.learn(event);
            }
        }
        // Known to be unknown: not asked again.
        self.names.entry(id.to_owned()).or_insert_with(|| id.to_owned());
        Ok(())
    }

    /// The sentence.
    fn what(&self, event: &Value) -> String {
        let Some((noun, verb, fields)) = body(event) else {
            return "something this version has no word for".to_owned();
        };
        let f = |name: &str| text(fields, name);
        let it = self.name(&subject(event));
        let (cvlan, name) = (self.name(&f("cvlanId")), f("name"));
        match (noun, verb) {
            ("system", "bootstrapped") => format!("the log began, epoch {}", f("epoch")),
            ("system", "checkpointOpened") => "checkpoint opened".to_owned(),
            ("system", "checkpointed") => format!("checkpoint at event {} completed", f("seq")),
            ("system", "timeSetBack") => {
                format!("the log's time was ahead, and is set back to {}", time(fields, "to"))
            }
            ("system", "caReplaced") => "a new certificate authority signs".to_owned(),
            ("system", "clusterKeyReplaced") => {
                "a new cluster key seals the log's secrets".to_owned()
            }
            ("system", "caLearned") => {
                let id = f("id");
                let learner = self.name(&member_of(&id).unwrap_or(id));
                format!("{learner} does not need the former certificate authority any more")
            }
            ("system", "caRetired") => match number(fields, "lost") {
                0 => "the former certificate authority is retired".to_owned(),
                lost => {
                    format!("the former certificate authority is retired, though {lost} needed it")
                }
            },
            ("system", "advertisementChanged") => {
                let whom = match f("memberId").as_str() {
                    "" => "the controllers".to_owned(),
                    id => format!("member {}", self.name(id)),
                };
                format!(
                    "machines find {whom} at {}",
                    or(f("nodeUrls").replace(',', ", "), "no URL")
                )
            }
            ("tenant", "created") => format!("tenant {} created", f("slug")),
            ("tenant", "updated") => format!("tenant {it} is called {name:?} now"),
            ("cvlan", "created") => {
                format!("CVLAN {name} created with {}", both(&f("ipv4Cidr"), &f("ipv6Cidr")))
            }
            ("node", "created") => {
                let came = if fields.get("enrolment").is_some_and(Value::is_object) {
                    "joined"
                } else {
                    "was added to"
                };
                format!("node {name} {came} {cvlan} as {}", both(&f("ipv4"), &f("ipv6")))
            }
            ("node" | "group", "updated") => {
                let exit = fields.get("exitId").and_then(Value::as_str).map(|exit| match exit {
                    "" => "has no exit to the internet".to_owned(),
                    exit => format!("reaches the internet through {}", self.name(exit)),
                });
                let said = Some(changes(fields)).filter(|said| !said.is_empty());
                let said: Vec<String> = said.into_iter().chain(exit).collect();
                format!("{noun} {it} {}", said.join(", "))
            }
            ("node", "deleted") => format!("node {it} deleted from {cvlan}"),
            ("node", "endpointsChanged") => {
                format!(
                    "node {it} is reached at {}",
                    or(f("endpoints").replace(',', ", "), "no address")
                )
            }
            ("node", "tagsChanged") => {
                format!("node {it} is tagged {}", or(f("tags").replace(',', ", "), "with nothing"))
            }
            ("node", "configIssued") => match f("wgPublicKey").as_str() {
                "" => format!("node {it} got a WireGuard file"),
                _ => format!("node {it} got a WireGuard file with a new key"),
            },
            ("group", "created") => format!("group {name} created"),
            ("policy", "changed") => match (f("trialEnd").as_str(), rules_changed(fields)) {
                ("taken_back", rules) => format!("access rules are as before: {rules}"),
                (_, rules) if rules.is_empty() => "access rules confirmed".to_owned(),
                (_, rules) => format!("access rules changed: {rules}"),
            },
            ("route", "created") => {
                let (via, prefix) = (self.name(&f("nodeId")), f("prefix"));
                match (f("offered").as_str(), f("inbound").as_str()) {
                    ("true", _) => {
                        format!("{via} offers a route to {prefix}, which waits for approval")
                    }
                    (_, "true") => {
                        format!(
                            "machines of {cvlan} and hosts of {prefix} reach each other through {via}"
                        )
                    }
                    _ => format!("machines of {cvlan} reach {prefix} through {via}"),
                }
            }
            ("route", "updated") => {
                let via = Some(f("nodeId")).filter(|id| !id.is_empty());
                let via = via.map(|id| format!("goes through {}", self.name(&id)));
                let said = via.into_iter().chain(Some(changes(fields)).filter(|s| !s.is_empty()));
                format!("route {} {}", self.route(event), said.collect::<Vec<_>>().join(", "))
            }
            ("route", "deleted") => format!("route {} deleted", self.route(event)),
            ("site", "created") => {
                format!("site {name} added to {cvlan}, with a router at {}", f("remote"))
            }
            ("site", "connected") => format!("the tunnel to site {it} is up"),
            ("site", "disconnected") => format!("the tunnel to site {it} is down"),
            ("token", "created") => {
                let (uses, until) = (number(fields, "maxUses"), time(fields, "expiresAt"));
                let plural = if uses == 1 { "machine" } else { "machines" };
                format!(
                    "token {} created: {uses} {plural} into {cvlan} until {until}",
                    short(&f("tokenId"))
                )
            }
            ("token", "deleted") => format!("token {} deleted", short(&f("tokenId"))),
            ("user", "created") => format!("user {name} created as {}", f("role")),
            ("user", "passwordChanged") => format!("user {it} has a new password"),
            ("user", "sessionEnded") => format!("user {it} logged out"),
            ("user", "roleChanged") => format!("user {it} is {} now", f("role")),
            ("apiKey", "created") => {
                let until = time(fields, "expiresAt");
                format!("API key {name} created as {} until {until}", f("role"))
            }
            ("apiKey", "used") => {
                let keys: Vec<_> = ids(fields, "apiKeyIds").map(|id| self.name(&id)).collect();
                match keys.as_slice() {
                    [one] => format!("API key {one} was used"),
                    several => format!("API keys {} were used", several.join(", ")),
                }
            }
            ("member", "admitted") => {
                format!(
                    "member {name} ({}) may join until {}",
                    f("memberId"),
                    time(fields, "expiresAt")
                )
            }
            ("member", "joined") => {
                format!("member {it} is in at {} with version {}", f("address"), f("version"))
            }
            ("vrouter", "admitted") => {
                format!("vrouter {name} may join until {}", time(fields, "expiresAt"))
            }
            ("vrouter", "joined" | "updated") => {
                format!("vrouter {it} is at {} with version {}", f("endpoint"), f("version"))
            }
            ("gateway", "set") => {
                let vrouters: Vec<_> = vrouters(fields).iter().map(|id| self.name(id)).collect();
                format!("CVLAN {it} has a gateway, played by vrouter {}", vrouters.join(" or "))
            }
            ("gateway", "keyed") => format!("the gateway of CVLAN {it} is ready"),
            ("gateway", "sealed") => {
                let vrouter = self.name(&f("vrouterId"));
                format!("vrouter {vrouter} can take over the gateway of CVLAN {it}")
            }
            ("gateway", "standbyChanged") => match f("fault").as_str() {
                "" => format!("the second vrouter of CVLAN {it} can take over"),
                _ => format!("the second vrouter of CVLAN {it} cannot take over"),
            },
            ("gateway", "moved") => {
                let vrouter = self.name(&f("vrouterId"));
                let why = match f("reason").as_str() {
                    "draining" => "the other one is draining",
                    "failing" => "the other one cannot",
                    "back" => "it is steady again, and devices have its address",
                    _ => "the other one was silent",
                };
                format!("vrouter {vrouter} plays the gateway of CVLAN {it} now: {why}")
            }
            ("gateway", "unset") => format!("CVLAN {it} has no gateway any more"),
            ("vrouter", "drained") if f("draining") == "true" => {
                format!("vrouter {it} is draining: its gateways move")
            }
            ("vrouter", "drained") => format!("vrouter {it} may get gateways again"),
            (_, "updated") if !name.is_empty() => format!("{} {it} renamed to {name}", shown(noun)),
            (_, verb) => format!("{} {it} {}", shown(noun), words(verb)),
        }
    }
}

/// What an update changed, as the end of a sentence.
fn changes(fields: &Value) -> String {
    let mut said = Vec::new();
    let changed = |name: &str| fields.get(name).and_then(Value::as_str);
    said.extend(changed("name").map(|name| format!("renamed to {name}")));
    said.extend(changed("status").map(|status| match status {
        "active" => "enabled".to_owned(),
        status => status.to_owned(),
    }));
    said.extend(changed("description").map(|text| match text {
        "" => "no longer described".to_owned(),
        text => format!("described as {text:?}"),
    }));
    said.extend(changed("upgradeTo").map(|version| match version {
        "" => "keeps its version".to_owned(),
        version => format!("is to be upgraded to {version}"),
    }));
    said.extend(fields.get("throughGateway").and_then(Value::as_bool).map(|through| {
        if through { "goes through the gateway" } else { "is reached directly" }.to_owned()
    }));
    said.extend(fields.get("masquerade").and_then(Value::as_bool).map(|masquerade| {
        if masquerade {
            "hides the addresses of machines"
        } else {
            "shows the addresses of machines"
        }
        .to_owned()
    }));
    said.extend(fields.get("inbound").and_then(Value::as_bool).map(|inbound| {
        let may = if inbound { "open connections, too" } else { "only answer" };
        format!("lets hosts of its network {may}")
    }));
    said.extend(fields.get("approved").map(|_| "is approved".to_owned()));
    said.extend(fields.get("about").map(|about| {
        let facts = ["hostname", "os", "agentVersion"].map(|name| text(about, name));
        let facts: Vec<&str> =
            facts.iter().map(String::as_str).filter(|fact| !fact.is_empty()).collect();
        format!("says that it is {}", facts.join(", "))
    }));
    let size = |name: &str| fields.get(name).and_then(Value::as_array).map_or(0, Vec::len);
    for (verb, nodes, users) in [
        ("got", size("addedNodeIds"), size("addedUserIds")),
        ("lost", size("removedNodeIds"), size("removedUserIds")),
    ] {
        let counts = [(nodes, "node"), (users, "user")].into_iter().filter(|(n, _)| *n > 0);
        let counts = counts.map(|(n, noun)| format!("{n} {noun}{}", if n == 1 { "" } else { "s" }));
        let counts = counts.collect::<Vec<_>>().join(" and ");
        said.extend((!counts.is_empty()).then(|| format!("{verb} {counts}")));
    }
    said.join(", ")
}

/// Rules that came and went, by name. An edited rule did both.
fn rules_changed(fields: &Value) -> String {
    let all = |name: &str| fields.get(name).and_then(Value::as_array).into_iter().flatten();
    let added: Vec<_> =
        all("added").filter_map(|added| Some(text(added.get("rule")?, "name"))).collect();
    let ended: Vec<_> = all("ended").map(|ended| text(ended, "name")).collect();
    let of = |names: &[String], others: &[String], is_in: bool| -> Vec<String> {
        let others: BTreeSet<&String> = others.iter().collect();
        names.iter().filter(|name| others.contains(name) == is_in).cloned().collect()
    };
    let named = [
        (of(&added, &ended, false), "added"),
        (of(&added, &ended, true), "edited"),
        (of(&ended, &added, false), "ended"),
    ];
    let named = named.into_iter().filter(|(names, _)| !names.is_empty());
    let named = named.map(|(names, verb)| match names.len() {
        ..=RULES_NAMED_MAX => format!("{} {verb}", names.join(", ")),
        many => format!("{many} {verb}"),
    });
    let others =
        ["services", "subnets", "tests"].into_iter().filter(|name| fields.get(name).is_some());
    let others = others.map(|name| format!("other {name}"));
    let routers = fields.get("routers").map(|_| format!("routers: {}", text(fields, "routers")));
    named.chain(others).chain(routers).collect::<Vec<_>>().join("; ")
}

/// Nouns and ids that the line of an event names.
fn mentioned(event: &Value) -> Vec<(&'static str, String)> {
    let mut all = vec![("tenant", text(event, "tenantId"))];
    let Some((noun, verb, fields)) = body(event) else { return all };
    if matches!(noun, "node" | "token" | "site") && verb != "updated" {
        all.push(("cvlan", text(fields, "cvlanId")));
    }
    // A creation brings the name along; tokens have none.
    let named = matches!(verb, "created" | "admitted") || noun == "token";
    if !named {
        // The cluster's own event names a member, or nothing.
        let noun = if noun == "system" { "member" } else { noun };
        let learner = member_of(&text(fields, "id")).filter(|_| verb == "caLearned");
        let id = learner.unwrap_or_else(|| text(fields, &id_field(noun)));
        all.push((if noun == "gateway" { "cvlan" } else { noun }, id));
    }
    if noun == "gateway" {
        all.extend(vrouters(fields).into_iter().map(|id| ("vrouter", id)));
    }
    if noun == "apiKey" {
        all.extend(ids(fields, "apiKeyIds").map(|id| ("apiKey", id)));
    }
    if noun == "route" {
        all.extend([("cvlan", text(fields, "cvlanId")), ("node", text(fields, "nodeId"))]);
    }
    if noun == "node" {
        all.push(("node", text(fields, "exitId")));
    }
    all
}

/// The number of a controller where its id is written like that of a machine.
fn member_of(id: &str) -> Option<String> {
    let number = u128::from_str_radix(&id.replace('-', ""), 16).ok()?;
    u64::try_from(number).ok().map(|number| number.to_string())
}

/// The vrouters that an event about a gateway names.
fn vrouters(fields: &Value) -> Vec<String> {
    let one = fields.get("vrouterId").and_then(Value::as_str).map(str::to_owned);
    ids(fields, "vrouterIds").chain(one).collect()
}

/// The ids in a field that has several.
fn ids(fields: &Value, name: &str) -> impl Iterator<Item = String> {
    let many = fields.get(name).and_then(Value::as_array).into_iter().flatten();
    many.filter_map(Value::as_str).map(str::to_owned)
}

fn who(actor: &Value) -> String {
    match (text(actor, "kind").as_str(), text(actor, "name"), text(actor, "id")) {
        ("system" | "", _, _) => "system".to_owned(),
        ("user", name, id) => or(name, &id),
        ("api_key", name, id) => format!("API key {}", or(name, short(&id))),
        (kind, name, id) => format!("{kind} {}", or(name, short(&id))),
    }
}

fn or(text: String, otherwise: &str) -> String {
    if text.is_empty() { otherwise.to_owned() } else { text }
}

fn both(v4: &str, v6: &str) -> String {
    [v4, v6].iter().filter(|a| !a.is_empty()).copied().collect::<Vec<_>>().join(" and ")
}

fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

fn shown(noun: &str) -> &str {
    match noun {
        "cvlan" => "CVLAN",
        "apiKey" => "API key",
        noun => noun,
    }
}

/// aVerbLikeThis → a verb like this
fn words(verb: &str) -> String {
    verb.chars().fold(String::new(), |mut all, c| {
        if c.is_uppercase() {
            all.push(' ');
        }
        all.extend(c.to_lowercase());
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_in_words() {
        let mut known = Known::default();
        let mut check = |event: Value, wanted: &str| {
            assert_eq!(known.what(&event), wanted, "{event}");
            known.learn(&event);
        };
        let token = "11112222-0000-4000-8000-000000000000";
        check(json!({"system": {"checkpointOpened": {}}}), "checkpoint opened");
        check(
            json!({"tenant": {"created": {"tenantId": "t", "slug": "acme", "name": "A"}}}),
            "tenant acme created",
        );
        check(
            json!({"tenant": {"updated": {"tenantId": "t", "name": "ACME"}}}),
            "tenant acme is called \"ACME\" now",
        );
        let office = json!({"cvlanId": "c", "name": "office", "ipv4Cidr": "10.0.0.0/24", "ipv6Cidr": "fd00::/64"});
        check(
            json!({"cvlan": {"created": office}}),
            "CVLAN office created with 10.0.0.0/24 and fd00::/64",
        );
        check(
            json!({"token": {"created": {"tokenId": token, "cvlanId": "c", "maxUses": 3, "expiresAt": "2026-01-02T03:04:05Z"}}}),
            "token 11112222 created: 3 machines into office until 2026-01-02 03:04:05Z",
        );
        let joined = json!({"nodeId": "n", "cvlanId": "c", "name": "web-1", "ipv4": "10.0.0.2", "enrolment": {"tokenId": token}});
        check(json!({"node": {"created": joined}}), "node web-1 joined office as 10.0.0.2");
        let added = json!({"nodeId": "p", "cvlanId": "c", "name": "printer", "ipv4": "10.0.0.3"});
        check(json!({"node": {"created": added}}), "node printer was added to office as 10.0.0.3");
        check(
            json!({"node": {"endpointsChanged": {"nodeId": "n", "endpoints": ["192.0.2.1:51820"]}}}),
            "node web-1 is reached at 192.0.2.1:51820",
        );
        check(
            json!({"node": {"tagsChanged": {"nodeId": "n", "tags": ["db", "eu"]}}}),
            "node web-1 is tagged db, eu",
        );
        check(
            json!({"node": {"tagsChanged": {"nodeId": "n"}}}),
            "node web-1 is tagged with nothing",
        );
        check(
            json!({"node": {"updated": {"nodeId": "n", "name": "web-2"}}}),
            "node web-1 renamed to web-2",
        );
        check(
            json!({"node": {"updated": {"nodeId": "n", "about": {"hostname": "h", "agentVersion": "7"}}}}),
            "node web-2 says that it is h, 7",
        );
        check(
            json!({"node": {"updated": {"nodeId": "n", "status": "disabled"}}}),
            "node web-2 disabled",
        );
        check(
            json!({"node": {"updated": {"nodeId": "n", "status": "active", "description": "rack 7"}}}),
            "node web-2 enabled, described as \"rack 7\"",
        );
        check(json!({"group": {"created": {"groupId": "g", "name": "dbs"}}}), "group dbs created");
        check(
            json!({"group": {"updated": {"groupId": "g", "addedNodeIds": ["n"], "removedUserIds": ["u", "v"]}}}),
            "group dbs got 1 node, lost 2 users",
        );
        check(json!({"group": {"deleted": {"groupId": "g"}}}), "group dbs deleted");
        check(
            json!({"cvlan": {"updated": {"cvlanId": "c", "name": "lab"}}}),
            "CVLAN office renamed to lab",
        );
        check(
            json!({"node": {"deleted": {"nodeId": "n", "cvlanId": "c"}}}),
            "node web-2 deleted from lab",
        );
        check(json!({"token": {"deleted": {"tokenId": token}}}), "token 11112222 deleted");
        check(
            json!({"user": {"created": {"userId": "u", "name": "ada", "role": "member"}}}),
            "user ada created as member",
        );
        check(json!({"user": {"passwordChanged": {"userId": "u"}}}), "user ada has a new password");
        check(json!({"user": {"sessionEnded": {"userId": "u"}}}), "user ada logged out");
        check(
            json!({"user": {"roleChanged": {"userId": "u", "role": "auditor"}}}),
            "user ada is auditor now",
        );
        let created = json!({"apiKeyId": "k", "name": "ci", "role": "member", "expiresAt": "2026-01-02T03:04:05Z"});
        check(
            json!({"apiKey": {"created": created}}),
            "API key ci created as member until 2026-01-02 03:04:05Z",
        );
        check(json!({"apiKey": {"used": {"apiKeyIds": ["k"]}}}), "API key ci was used");
        check(json!({"apiKey": {"used": {"apiKeyIds": ["k", "l"]}}}), "API keys ci, l were used");
        check(json!({"apiKey": {"deleted": {"apiKeyId": "k"}}}), "API key ci deleted");
        check(
            json!({"member": {"admitted": {"memberId": "7", "name": "m2", "expiresAt": "2026-01-02T03:04:05Z"}}}),
            "member m2 (7) may join until 2026-01-02 03:04:05Z",
        );
        let joined = json!({"memberId": "7", "address": "192.0.2.7:8445", "version": "0.1.0"});
        check(
            json!({"member": {"joined": joined}}),
            "member m2 is in at 192.0.2.7:8445 with version 0.1.0",
        );
        let urls = json!(["https://a.example:8444", "https://b.example:8444"]);
        check(
            json!({"system": {"advertisementChanged": {"nodeUrls": urls, "memberId": "7"}}}),
            "machines find member m2 at https://a.example:8444, https://b.example:8444",
        );
        check(
            json!({"system": {"caLearned": {"id": "00000000-0000-0000-0000-000000000007"}}}),
            "m2 does not need the former certificate authority any more",
        );
        check(
            json!({"system": {"advertisementChanged": {"nodeUrls": []}}}),
            "machines find the controllers at no URL",
        );
        check(json!({"member": {"removed": {"memberId": "7"}}}), "member m2 removed");
        check(
            json!({"vrouter": {"admitted": {"vrouterId": "v", "name": "edge1", "expiresAt": "2026-01-02T03:04:05Z"}}}),
            "vrouter edge1 may join until 2026-01-02 03:04:05Z",
        );
        let joined = json!({"vrouterId": "v", "endpoint": "gw.example:51820", "version": "0.1.0"});
        check(
            json!({"vrouter": {"joined": joined}}),
            "vrouter edge1 is at gw.example:51820 with version 0.1.0",
        );
        check(
            json!({"gateway": {"set": {"cvlanId": "c", "vrouterIds": ["v"]}}}),
            "CVLAN lab has a gateway, played by vrouter edge1",
        );
        check(json!({"gateway": {"keyed": {"cvlanId": "c"}}}), "the gateway of CVLAN lab is ready");
        check(
            json!({"gateway": {"sealed": {"cvlanId": "c", "vrouterId": "v"}}}),
            "vrouter edge1 can take over the gateway of CVLAN lab",
        );
        check(
            json!({"gateway": {"moved": {"cvlanId": "c", "vrouterId": "v", "reason": "silent"}}}),
            "vrouter edge1 plays the gateway of CVLAN lab now: the other one was silent",
        );
        check(
            json!({"vrouter": {"drained": {"vrouterId": "v", "draining": true}}}),
            "vrouter edge1 is draining: its gateways move",
        );
        check(
            json!({"vrouter": {"drained": {"vrouterId": "v", "draining": false}}}),
            "vrouter edge1 may get gateways again",
        );
        check(
            json!({"node": {"updated": {"nodeId": "n", "throughGateway": true}}}),
            "node web-2 goes through the gateway",
        );
        check(
            json!({"node": {"updated": {"nodeId": "n", "name": "web-2", "exitId": "n"}}}),
            "node web-2 renamed to web-2, reaches the internet through web-2",
        );
        check(json!({"gateway": {"unset": {"cvlanId": "c"}}}), "CVLAN lab has no gateway any more");
        check(json!({"vrouter": {"removed": {"vrouterId": "v"}}}), "vrouter edge1 removed");
        let added =
            json!({"routeId": "r", "cvlanId": "c", "nodeId": "n", "prefix": "192.168.1.0/24"});
        check(
            json!({"route": {"created": added}}),
            "machines of lab reach 192.168.1.0/24 through web-2",
        );
        check(
            json!({"route": {"updated": {"routeId": "r", "nodeId": "p", "masquerade": false}}}),
            "route 192.168.1.0/24 via web-2 goes through printer, shows the addresses of machines",
        );
        check(
            json!({"route": {"deleted": {"routeId": "r"}}}),
            "route 192.168.1.0/24 via printer deleted",
        );
        check(
            json!({"route": {"updated": {"routeId": "r", "inbound": true}}}),
            "route 192.168.1.0/24 via printer lets hosts of its network open connections, too",
        );
        check(
            json!({"route": {"deleted": {"routeId": "r"}}}),
            "route 192.168.1.0/24 via printer deleted",
        );
        check(
            json!({"site": {"created": {"siteId": "s", "cvlanId": "c", "name": "berlin", "remote": "203.0.113.9"}}}),
            "site berlin added to lab, with a router at 203.0.113.9",
        );
        check(json!({"site": {"connected": {"siteId": "s"}}}), "the tunnel to site berlin is up");
        check(
            json!({"site": {"disconnected": {"siteId": "s"}}}),
            "the tunnel to site berlin is down",
        );
        check(json!({"site": {"deleted": {"siteId": "s"}}}), "site berlin deleted");
        check(
            json!({"route": {"updated": {"routeId": "r", "approved": true}}}),
            "route 192.168.1.0/24 via printer is approved",
        );
        let rule = |name: &str| json!({"number": 2, "rule": {"name": name}});
        let ended = |name: &str| json!({"number": 1, "name": name});
        let added = json!([rule("dba"), rule("ssh")]);
        check(
            json!({"policy": {"changed": {"added": added, "ended": [ended("ssh"), ended("old")]}}}),
            "access rules changed: dba added; ssh edited; old ended",
        );
        check(
            json!({"policy": {"changed": {"added": [], "ended": vec![ended("x"); 6], "tests": {}}}}),
            "access rules changed: 6 ended; other tests",
        );
        check(
            json!({"policy": {"changed": {"subnets": {}, "routers": "separate"}}}),
            "access rules changed: other subnets; routers: separate",
        );
        check(json!({"policy": {"changed": {"trialEnd": "kept"}}}), "access rules confirmed");
        check(
            json!({"policy": {"changed": {"trialEnd": "taken_back", "ended": [ended("x")]}}}),
            "access rules are as before: x ended",
        );
        check(json!({"node": {"keyRotated": {"nodeId": "n"}}}), "node web-2 key rotated");
        check(json!({"relay": {"created": {}}}), "something this version has no word for");
    }

    #[test]
    fn actors_in_words() {
        for (actor, wanted) in [
            (json!({"kind": "user", "id": "u", "name": "admin"}), "admin"),
            (json!({"kind": "node", "id": "n", "name": "web-1"}), "node web-1"),
            (json!({"kind": "token", "id": "11112222-0000"}), "token 11112222"),
            (json!({"kind": "api_key", "id": "k", "name": "ci"}), "API key ci"),
            (json!({"kind": "system"}), "system"),
        ] {
            assert_eq!(who(&actor), wanted);
        }
    }
}
