//! Table columns of a node, shared by `commands/node/mod.rs` and the commands that add devices.

use crate::output::print::{Column, Names, Noun, text, time, with_fault};
use cvlan_core::fault::Severity;
use cvlan_core::node::Status;
use cvlan_core::node::state::set_state;
use cvlan_proto::v1::Node;
use serde::Deserialize;
use serde_json::Value;
use std::borrow::Cow;

pub const NOUN: Noun = Noun {
    name: "node",
    path: "nodes",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlan", wide: false, value: |i, n| n.name(&text(i, "cvlanId")) },
        Column { name: "ipv4", wide: false, value: |i, _| text(i, "ipv4") },
        Column { name: "ipv6", wide: false, value: |i, _| text(i, "ipv6") },
        Column { name: "status", wide: false, value: |i, _| text(i, "status") },
        Column { name: "presence", wide: false, value: presence_with_config },
        Column { name: "tags", wide: false, value: |i, _| text(i, "tags") },
        Column { name: "through", wide: true, value: |i, _| through(i).to_owned() },
        Column { name: "exit", wide: true, value: |i, _| text(i, "exit") },
        Column { name: "description", wide: true, value: |i, _| text(i, "description") },
        Column { name: "endpoints", wide: true, value: |i, _| text(i, "endpoints") },
        Column { name: "faults", wide: true, value: |i, _| faults(i) },
        Column { name: "seen", wide: true, value: |i, _| time(i, "lastSeenAt") },
        Column { name: "paths", wide: true, value: |i, _| paths(i) },
        Column { name: "hostname", wide: true, value: |i, _| text(i, "hostname") },
        Column { name: "os", wide: true, value: |i, _| text(i, "os") },
        Column { name: "agent", wide: true, value: |i, _| version(i) },
        Column { name: "wg-key", wide: true, value: |i, _| text(i, "wgPublicKey") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "token", wide: true, value: |i, _| text(i, "tokenId") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "config", wide: true, value: |i, _| config(i) },
        Column { name: "severity", wide: true, value: |i, _| severity(i) },
        Column { name: "owner", wide: true, value: |i, _| owner(i) },
        Column { name: "key-expires", wide: true, value: |i, _| time(i, "keyExpiresAt") },
        Column { name: "ephemeral", wide: true, value: |i, _| text(i, "ephemeral") },
        Column { name: "app", wide: true, value: |i, _| text(i, "app") },
    ],
};

/// The default columns of a list of users' nodes: an administrator approves or renews them by owner.
pub const OWNED: Noun = Noun {
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlan", wide: false, value: |i, n| n.name(&text(i, "cvlanId")) },
        Column { name: "ipv4", wide: false, value: |i, _| text(i, "ipv4") },
        Column { name: "status", wide: false, value: |i, _| text(i, "status") },
        Column { name: "presence", wide: false, value: presence_with_config },
        Column { name: "tags", wide: false, value: |i, _| text(i, "tags") },
        Column { name: "owner", wide: false, value: |i, _| owner(i) },
        Column { name: "key-expires", wide: false, value: |i, _| time(i, "keyExpiresAt") },
    ],
    ..NOUN
};

/// A deleted user has only an id.
fn owner(item: &Value) -> String {
    Some(text(item, "owner"))
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| text(item, "ownerId"))
}

/// Summarises the machine's paths to its peers, if this controller has that data.
fn paths(item: &Value) -> String {
    let Some(health) = item.get("health").filter(|health| health.is_object()) else {
        return String::new();
    };
    let count = |field| health.get(field).and_then(Value::as_u64).unwrap_or_default();
    let list = |field| text(health, field);
    let mut parts = vec![format!("{} direct, {} relayed", count("direct"), count("relayed"))];
    let unreached = list("unreached");
    parts.extend((!unreached.is_empty()).then(|| format!("unreachable: {unreached}")));
    parts.extend(Some(list("warnings")).filter(|warnings| !warnings.is_empty()));
    parts.join("; ")
}

/// Shows whether other nodes reach this one through its CVLAN's gateway.
fn through(item: &Value) -> &'static str {
    let is = |field| item.get(field).and_then(Value::as_bool).unwrap_or_default();
    match (is("gateway"), is("throughGateway")) {
        (true, _) => "is the gateway",
        (false, true) => "gateway",
        (false, false) => "",
    }
}

/// The running version and, if an upgrade is pending, the desired version.
fn version(item: &Value) -> String {
    match (text(item, "agentVersion"), text(item, "upgradeTo")) {
        (running, _) if item.get("app").is_some() => format!("Tailscale {running}"),
        (running, desired) if desired.is_empty() => running,
        (running, desired) => format!("{running}, upgrading to {desired}"),
    }
}

/// The node with `state` and `attention`. An older controller sends neither, so core derives them here.
pub fn with_state(item: &Value, is_depended_on: bool) -> Cow<'_, Value> {
    if item.get("state").is_some() {
        return Cow::Borrowed(item);
    }
    let mut node = Node::deserialize(item).unwrap_or_default();
    set_state(&mut node, is_depended_on);
    let mut item = item.clone();
    if let Some(fields) = item.as_object_mut() {
        fields.insert("state".to_owned(), node.state.into());
        fields.insert("attention".to_owned(), node.attention.into());
    }
    Cow::Owned(item)
}

fn presence(item: &Value, _: &Names) -> String {
    let fault = item.pointer("/faults/0").unwrap_or(&Value::Null);
    let is = |field| item.get(field).and_then(Value::as_bool).unwrap_or_default();
    let state = text(&with_state(item, false), "state");
    match if Status::parse(&state).is_some() { "disabled" } else { &state } {
        "online" | "faulty" => with_fault("online", fault),
        // A user has taken the tunnel down.
        "offline" if is("online") => "down".to_owned(),
        // The column STATUS shows why it has no peers. This one shows whether it is still connected.
        "disabled" if is("online") => with_fault("online", fault),
        "disabled" if is("presenceKnown") || !text(item, "tokenId").is_empty() => {
            "offline".to_owned()
        }
        "device" | "disabled" => "not known".to_owned(),
        state => state.to_owned(),
    }
}

fn presence_with_config(item: &Value, names: &Names) -> String {
    if item.get("loggedOut").is_some() {
        return "logged out".to_owned();
    }
    let is_outdated = text(item, "configState") == "outdated";
    format!("{}{}", presence(item, names), if is_outdated { ", config outdated" } else { "" })
}

/// The state of a device's WireGuard file, with the parts that have changed.
fn config(item: &Value) -> String {
    match text(item, "configChanges").replace(',', ", ").replace('_', " ") {
        changes if changes.is_empty() => text(item, "configState"),
        changes => format!("outdated: {changes}"),
    }
}

/// Joins the details of the node's faults.
fn faults(item: &Value) -> String {
    let faults = item.get("faults").and_then(Value::as_array).into_iter().flatten();
    faults.map(|fault| text(fault, "detail")).collect::<Vec<_>>().join("; ")
}

/// The highest severity of the node's faults. Released controllers report none.
fn severity(item: &Value) -> String {
    let faults = || item.get("faults").and_then(Value::as_array).into_iter().flatten();
    let levels = [Severity::Critical, Severity::Major, Severity::Warning].map(Severity::as_str);
    let highest =
        levels.into_iter().find(|level| faults().any(|fault| text(fault, "severity") == *level));
    highest.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_highest_severity_is_shown() {
        let node = json!({"faults": [{"severity": "warning"}, {"severity": "major"}]});
        assert_eq!(
            [node, json!({"faults": [{"code": "x"}]})].map(|node| severity(&node)),
            ["major", ""]
        );
    }

    #[test]
    fn device_is_offline_only_if_its_gateway_reports_it() {
        let fault = json!([{"code": "tunnel_down"}]);
        for (node, desired) in [
            (json!({"online": false}), "not known"),
            (json!({"online": false, "cvlanName": "office", "tokenId": "t"}), "offline"),
            (json!({"state": "offline"}), "offline"),
            (json!({"state": "offline", "online": true}), "down"),
            (json!({"online": false, "presenceKnown": true}), "offline"),
            (json!({"online": true, "presenceKnown": true}), "online"),
            (json!({"tokenId": "t", "online": true}), "online"),
            (json!({"tokenId": "t", "online": false}), "offline"),
            (json!({"gateway": true, "online": false}), "offline"),
            (json!({"gateway": true, "online": true, "faults": fault}), "online, tunnel down"),
        ] {
            assert_eq!(presence(&node, &Names::default()), desired, "{node}");
        }
    }
}
