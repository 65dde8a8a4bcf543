//! Compares the responses of two control servers, as a client has logged them.

use crate::apps::full_client::OMISSIONS;
use cvlan_testkit::{Tailscale, until_blocking};
use ipnet::IpNet;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Its last table explains each difference.
const DIFFERENCES: &str = "../../nodes/client/tests/apps/headscale/differences.md";

/// The response to a client's registration, and its first full map.
pub struct Responses {
    register: Value,
    map: Value,
}

fn logged<'l>(log: &'l str, label: &'l str) -> impl Iterator<Item = Value> {
    let parse = |text| serde_json::Deserializer::from_str(text).into_iter().next()?.ok();
    log.split(label).skip(1).filter_map(parse)
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Understands `*`, an address, a prefix and `FIRST-LAST`.
fn contains(set: &Value, address: IpAddr) -> bool {
    let text = set.as_str().unwrap();
    if let Ok(net) = text.parse::<IpNet>() {
        return net.contains(&address);
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    text == "*" || (first.parse::<IpAddr>().unwrap()..=last.parse().unwrap()).contains(&address)
}

/// The first map with the later changes of its peers and filter. A peer that has just restarted reports its ports in several steps.
fn settled_map(log: &str) -> Option<Value> {
    let mut messages = logged(log, "MapResponse: ");
    let mut map = messages.find(|map| map["Peers"].is_array())?;
    for message in messages {
        if message["PacketFilter"].is_array() {
            map["PacketFilter"] = message["PacketFilter"].clone();
        }
        for peer in map["Peers"].as_array_mut()? {
            let id = peer["ID"].clone();
            if let Some(changed) = items(&message["PeersChanged"]).find(|it| it["ID"] == id) {
                *peer = changed.clone();
            }
            for patch in items(&message["PeersChangedPatch"]).filter(|it| it["NodeID"] == id) {
                for field in ["Endpoints", "Online"].into_iter().filter(|it| !patch[*it].is_null())
                {
                    peer[field] = patch[field].clone();
                }
            }
        }
    }

    let is_ready = items(&map["Peers"]).all(|peer| {
        let has_api = items(&peer["Hostinfo"]["Services"]).any(|it| it["Proto"] == "peerapi4");
        has_api && peer["Online"] == true && peer["Endpoints"].is_array()
    });
    is_ready.then_some(map)
}

impl Responses {
    /// Restarts the client, which then registers its key again.
    pub fn record(client: &mut Tailscale<'_>) -> Self {
        client.kill();
        let start = client.log().len();
        client.restart_with(&[
            ("TS_DEBUG_MAP", "1"),
            ("TS_DEBUG_REGISTER", "1"),
            ("TS_DEBUG_LOG_RATE", "all"),
        ]);
        client.wait_for_state("Running");

        until_blocking("the client has logged both responses", || {
            let log = client.log().split_off(start);
            let register = logged(&log, "RegisterResponse: ").next().ok_or("no registration")?;
            let map = settled_map(&log).ok_or("no map in which all peers are ready")?;
            let responses = Self { register, map };
            if responses.is_closed_exit_node() {
                return Err("the exit node's filter lacks the internet".to_owned());
            }
            Ok(responses)
        })
    }

    /// An exit node gets its rules for the internet only after it has reported its endpoints.
    fn is_closed_exit_node(&self) -> bool {
        items(&self.map["Node"]["AllowedIPs"]).any(|it| it == "0.0.0.0/0")
            && !self.accepts([100, 64, 0, 1].into(), [203, 0, 113, 9].into(), 6, 443)
    }

    /// Evaluates the packet filter for a new connection.
    pub fn accepts(&self, from: IpAddr, to: IpAddr, protocol: u64, port: u64) -> bool {
        let named = self.map["PacketFilters"].as_object().into_iter().flat_map(|it| it.values());
        named.chain([&self.map["PacketFilter"]]).flat_map(items).any(|rule| {
            let protocols = rule.get("IPProto").cloned().unwrap_or(json!([6, 17]));
            let has_port = |ports: &Value| {
                (ports["First"].as_u64()..=ports["Last"].as_u64()).contains(&Some(port))
            };
            items(&protocols).any(|it| *it == protocol)
                && items(&rule["SrcIPs"]).any(|set| contains(set, from))
                && items(&rule["DstPorts"])
                    .any(|it| contains(&it["IP"], to) && has_port(&it["Ports"]))
        })
    }
}

/// An example of the two values for each field that differs.
#[derive(Default)]
pub struct Differences(BTreeMap<String, String>);

/// Go reads an absent field as its zero value.
fn is_zero(value: &Value) -> bool {
    [json!(null), json!(false), json!(0), json!(""), json!("0001-01-01T00:00:00Z")].contains(value)
}

fn sorted(list: &[Value]) -> Vec<&Value> {
    let mut sorted: Vec<&Value> = list.iter().collect();
    sorted.sort_by_key(|it| it.get("LoginName").or(it.get("Name")).unwrap_or(it).to_string());
    sorted
}

/// The table explains each kind separately, so a field that may differ must still be present.
fn kind_of_difference(theirs: &Value, ours: &Value) -> &'static str {
    let is_superset = ours.as_array().is_some_and(|ours| items(theirs).all(|it| ours.contains(it)));
    if is_zero(ours) {
        "absent"
    } else if is_zero(theirs) || is_superset {
        "more"
    } else {
        "differs"
    }
}

impl Differences {
    pub fn add(&mut self, theirs: &Responses, ours: &Responses) {
        self.compare("Register", &theirs.register, &ours.register);
        self.compare("", &theirs.map, &ours.map);
    }

    fn compare(&mut self, path: &str, theirs: &Value, ours: &Value) {
        match (theirs, ours) {
            (Value::Object(one), Value::Object(other)) => {
                for name in one.keys().chain(other.keys()).collect::<BTreeSet<_>>() {
                    self.compare(
                        format!("{path}.{name}").trim_start_matches('.'),
                        &theirs[name],
                        &ours[name],
                    );
                }
            }
            (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
                for (theirs, ours) in sorted(one).into_iter().zip(sorted(other)) {
                    self.compare(path, theirs, ours);
                }
            }
            _ if theirs == ours || is_zero(theirs) && is_zero(ours) => {}
            _ => {
                let example = format!("{path}: Headscale {theirs}, CVLAN {ours}");
                let field = path.replace("Peers.", "Node.");
                let kind = kind_of_difference(theirs, ours);
                self.0.insert(format!("{kind} {field}"), example);
            }
        }
    }

    /// A row of the table covers the fields in its first column, with the fields inside them.
    pub fn assert_explained(&self) {
        let table = std::fs::read_to_string(DIFFERENCES).unwrap();
        let mut explained = Vec::new();
        for row in table.rsplit("\n## ").next().unwrap().lines() {
            let ["", fields, kinds, ..] = row.split('|').map(str::trim).collect::<Vec<_>>()[..]
            else {
                continue;
            };
            for field in fields.split('`').skip(1).step_by(2) {
                explained.extend(kinds.split(" or ").map(|kind| format!("{kind} {field}.")));
            }
        }

        let checked = OMISSIONS.iter().flat_map(|(fields, _)| *fields);
        let checked: Vec<String> = checked.map(|field| format!("absent {field}.")).collect();
        let covers =
            |all: &[String], field: &str| all.iter().any(|it| format!("{field}.").starts_with(it));
        let is_explained = |field: &str| {
            covers(&explained, field) && (!field.starts_with("absent ") || covers(&checked, field))
        };
        let others = self.0.iter().filter(|(field, _)| !is_explained(field));
        let others: Vec<&str> = others.map(|(_, example)| example.as_str()).collect();
        assert!(
            others.is_empty(),
            "fix these, or explain them in {DIFFERENCES} and check an omission in full_client.rs:\n{}",
            others.join("\n")
        );
    }
}
