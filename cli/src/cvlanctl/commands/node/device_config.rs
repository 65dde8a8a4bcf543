//! WireGuard files as the controller renders and records them, and warnings about files that do not work.

use crate::api::client::{Client, LIST_MAX, segment};
use crate::commands::cvlan::routes;
use crate::failure::Failure;
use crate::output::print::{number, print_message, text};
use cvlan_core::device::file::{FileOptions, FileSource, Peers};
use cvlan_proto::v1::DeviceFile;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Returns true if the cluster has a member that is too old to record files.
pub fn is_unsupported(failure: &Failure) -> bool {
    ["feature_level", "route_not_found", "method_not_allowed"].contains(&failure.code.as_str())
}

fn parse<T: DeserializeOwned>(response: impl Into<Value>) -> Result<T, Failure> {
    serde_json::from_value(response.into()).map_err(|error| {
        Failure::new("answer_broken", format!("cannot read the controller's response: {error}"))
    })
}

/// The file of a device, without its private key. For an older controller it is rendered here.
pub async fn fetch(
    client: &mut Client,
    (tenant_path, tenant): (&str, String),
    node: &Value,
    options: FileOptions,
) -> Result<DeviceFile, Failure> {
    let (id, cvlan) = (segment(&text(node, "id"))?, text(node, "cvlanId"));
    let FileOptions { no_dns, ipv4_only } = options;
    let path = format!("{tenant_path}/nodes/{id}/config?noDns={no_dns}&ipv4Only={ipv4_only}");
    match client.get(&path).await {
        Err(failure) if is_unsupported(&failure) => {}
        response => return parse(response?),
    }
    let cvlan_path = format!("{tenant_path}/cvlans/{}", segment(&cvlan)?);
    let device: cvlan_proto::v1::Node =
        parse(client.get(&format!("{tenant_path}/nodes/{id}")).await?)?;
    let peers = if device.through_gateway {
        Peers::Gateway(parse(client.get(&format!("{cvlan_path}/gateway")).await?)?)
    } else {
        let nodes = format!("{tenant_path}/nodes?cvlan={}&status=active", segment(&cvlan)?);
        let nodes = parse(client.list(&nodes, LIST_MAX).await?)?;
        Peers::Direct { nodes, routes: parse(routes::fetch(client, tenant_path, &cvlan).await?)? }
    };
    let cvlan = parse(client.get(&cvlan_path).await?)?;
    Ok(FileSource { tenant, cvlan, device, peers }.render(options))
}

/// Records with the controller that this device gets a new file. Returns the device.
pub async fn record(
    client: &mut Client,
    tenant_path: &str,
    node: &Value,
    request: Value,
) -> Result<Value, Failure> {
    client
        .put(&format!("{tenant_path}/nodes/{}/config", segment(&text(node, "id"))?), request)
        .await
}

/// Names the devices that need a new file after a change of this route. A failed lookup does not
/// affect the change.
pub async fn warn_after_route_change(client: &mut Client, tenant_path: &str, route: &Value) {
    // A default route changes no file until a device selects the exit node.
    if text(route, "prefix").ends_with("/0") {
        return;
    }
    let Ok(cvlan) = segment(&text(route, "cvlanId")) else { return };
    let Ok(summary) = client.get(&format!("{tenant_path}/cvlans/{cvlan}/configs")).await else {
        return;
    };
    let (outdated, unknown) = (names(&summary, "outdated"), names(&summary, "unknown"));
    if !outdated.is_empty() {
        print_message(&format!(
            "warning: these devices have an outdated WireGuard file: {outdated}"
        ));
    }
    if !unknown.is_empty() {
        print_message(&format!(
            "warning: these devices have no WireGuard file on record, and may lack this route: {unknown}"
        ));
    }
    if !outdated.is_empty() || !unknown.is_empty() {
        print_message("`cvlanctl node config NAME --new-key` issues a new file");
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
