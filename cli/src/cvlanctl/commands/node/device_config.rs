//! WireGuard files as the controller renders and records them, and warnings about files that do not work.

use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::commands::cvlan::routes;
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_core::device::file::{FileOptions, FileSource, Peers};
use cvlan_operations::{
    CvlanConfigSummaryGet, CvlanGet, GatewayGet, NodeConfigGet, NodeGet, NodeList,
};
use cvlan_proto::v1::{DeviceFile, Node, Route};

/// Returns true if the cluster has a member that is too old to record files.
pub fn is_unsupported(failure: &Failure) -> bool {
    ["feature_level", "route_not_found", "method_not_allowed"].contains(&failure.code.as_str())
}

fn messages<M>(items: Vec<Parsed<M>>) -> Vec<M> {
    items.into_iter().map(|item| item.message).collect()
}

/// The file of a device, without its private key. For an older controller it is rendered here.
pub async fn fetch(
    client: &mut Client,
    t: &str,
    node: &Node,
    options: FileOptions,
) -> Result<DeviceFile, Failure> {
    let file = NodeConfigGet { t, node: &node.id }.query("noDns", &*options.no_dns.to_string());
    match client.fetch(file.query("ipv4Only", &*options.ipv4_only.to_string())).await {
        Err(failure) if is_unsupported(&failure) => {}
        response => return Ok(response?.message),
    }

    let cvlan = node.cvlan_id.as_str();
    let device = client.fetch(NodeGet { t, node: &node.id }).await?.message;
    let peers = if device.through_gateway {
        Peers::Gateway(client.fetch(GatewayGet { t, cvlan }).await?.message.into())
    } else {
        let active = NodeList { t }.query("cvlan", cvlan).query("status", "active");
        let nodes = messages(client.list(active, LIST_MAX).await?);
        Peers::Direct { nodes, routes: messages(routes::fetch(client, t, cvlan).await?) }
    };
    let cvlan = client.fetch(CvlanGet { t, cvlan }).await?.message;
    Ok(FileSource { tenant: t.to_owned(), cvlan, device, peers }.render(options))
}

/// Names the devices that need a new file after a change of this route. A failed lookup does not
/// affect the change.
pub async fn warn_after_route_change(client: &mut Client, t: &str, route: &Route) {
    // A default route changes no file until a device selects the exit node.
    if route.prefix.ends_with("/0") {
        return;
    }
    let Ok(summary) = client.fetch(CvlanConfigSummaryGet { t, cvlan: &route.cvlan_id }).await
    else {
        return;
    };
    let outdated = names(&summary.outdated, summary.outdated_count);
    let unknown = names(&summary.unknown, summary.unknown_count);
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

fn names(named: &[String], count: u32) -> String {
    let names = named.join(", ");
    match (count as usize).saturating_sub(named.len()) {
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
        let named = ["a", "b"].map(str::to_owned);
        assert_eq!([names(&named, 5), names(&[], 0)], ["a, b and 3 more", ""]);
    }
}
