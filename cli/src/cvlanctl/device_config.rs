//! The controller's record of WireGuard files, and warnings about files that do not work.

use crate::client::{Client, segment};
use crate::failure::Failure;
use crate::print::{number, talk, text};
use serde_json::Value;

/// Returns true if the cluster has a member that is too old to record files.
pub fn is_unsupported(failure: &Failure) -> bool {
    ["feature_level", "route_not_found", "method_not_allowed"].contains(&failure.code.as_str())
}

/// Tells the controller that this device gets a new file. Returns the device.
pub async fn record(
    client: &mut Client,
    home: &str,
    node: &Value,
    request: Value,
) -> Result<Value, Failure> {
    client.put(&format!("{home}/nodes/{}/config", segment(&text(node, "id"))?), request).await
}

/// Names the devices that need a new file after a change of this route. The change stands if the lookup fails.
pub async fn warn_after_route_change(client: &mut Client, home: &str, route: &Value) {
    // A default route changes no file until a device selects the exit node.
    if text(route, "prefix").ends_with("/0") {
        return;
    }
    let Ok(cvlan) = segment(&text(route, "cvlanId")) else { return };
    let Ok(summary) = client.get(&format!("{home}/cvlans/{cvlan}/configs")).await else { return };
    let (outdated, unknown) = (names(&summary, "outdated"), names(&summary, "unknown"));
    if !outdated.is_empty() {
        talk(&format!("warning: these devices have an outdated WireGuard file: {outdated}"));
    }
    if !unknown.is_empty() {
        talk(&format!(
            "warning: these devices have no WireGuard file on record, and may lack this route: {unknown}"
        ));
    }
    if !outdated.is_empty() || !unknown.is_empty() {
        talk("`cvlanctl node config NAME --new-key` issues a new file");
    }
}

fn names(summary: &Value, field: &str) -> String {
    let named = summary.get(field).and_then(Value::as_array).map_or(0, Vec::len);
    let names = text(summary, field).replace(',', ", ");
    match number(summary, &format!("{field}Count")).saturating_sub(named as u64) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

/// How to move a device behind the gateway, where its file has a single peer.
pub fn gateway_remedy(name: &str) -> String {
    format!(
        "Behind a gateway the file has a single peer, and reaches machines that join later:\n  \
         sudo cvlan-api setup HOST --gateway    # on the controller, unless `cvlanctl gateway list` shows one\n  \
         cvlanctl node update {name} --through-gateway\n  \
         cvlanctl node config {name} --new-key"
    )
}

/// Why a device with this file cannot connect; `None` if it can.
pub fn unusable_reason(settings: &str) -> Option<&'static str> {
    let has = |begin: &str| settings.lines().any(|line| line.starts_with(begin));
    if !has("[Peer]") {
        return Some("this file has no peer, because the CVLAN has no machine yet");
    }
    (!has("Endpoint = ") && !has("ListenPort = ")).then_some("no peer in this file has an endpoint")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_file_needs_a_peer_and_one_side_with_an_endpoint() {
        for (settings, wanted) in [
            ("[Interface]\nListenPort = 1\n", Some("has no peer")),
            ("[Interface]\n[Peer]\n", Some("has an endpoint")),
            ("[Interface]\n[Peer]\n[Peer]\nEndpoint = 192.0.2.1:1\n", None),
            ("[Interface]\nListenPort = 1\n[Peer]\n", None),
        ] {
            let reason = unusable_reason(settings);
            assert_eq!(reason.is_some(), wanted.is_some(), "{settings}");
            assert!(reason.unwrap_or_default().contains(wanted.unwrap_or_default()), "{reason:?}");
        }
    }

    #[test]
    fn devices_beyond_the_list_are_counted() {
        let summary =
            json!({"outdated": ["a", "b"], "outdatedCount": 5, "unknown": [], "unknownCount": 0});
        assert_eq!(
            [names(&summary, "outdated"), names(&summary, "unknown")],
            ["a, b and 3 more", ""]
        );
    }
}
