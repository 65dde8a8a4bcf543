//! The devices that keep a DNS-only session with their gateway. A device has no other DNS server, and its owner needs
//! one to reach the page that renews its key.

use super::network_map::NodeView;
use crate::state::{Node, Reached, Status};
use cvlan_proto::v1;

/// Maximum number of such devices in a CVLAN. The list fills at most half a frame.
const DEVICES_MAX: usize = 5_000;

pub(super) fn is_dns_only(node: &Node) -> bool {
    node.reached == Reached::ThroughGateway
        && matches!(node.status, Status::Expired | Status::PendingApproval)
}

/// Returns `None` unless the node is a gateway with such devices.
pub(super) fn dns_only_devices(view: &NodeView) -> Option<v1::DnsOnlyDevices> {
    if !view.is_gateway() {
        return None;
    }

    let nodes = view.cvlan.scope.nodes().filter_map(|id| view.tenant.nodes.get(&id));
    let waiting = nodes.filter(|node| is_dns_only(node));
    let devices = Vec::from_iter(waiting.take(DEVICES_MAX).map(|node| v1::DnsOnlyDevice {
        wg_public_key: node.wg_key.to_vec(),
        ipv4: node.ipv4.to_string(),
        ipv6: node.ipv6.map(|it| it.to_string()).unwrap_or_default(),
    }));
    (!devices.is_empty()).then_some(v1::DnsOnlyDevices { devices })
}
