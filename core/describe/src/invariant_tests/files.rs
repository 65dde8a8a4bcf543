//! Files as a pipeline applies them, and edits that name no revocation.

use super::history::History;
use crate::document::Section;
use cvlan_core::state::Status;
use cvlan_proto::v1;

/// The manual's recipe for CI.
pub fn pipeline(settings: v1::Settings) -> v1::ApplyRequest {
    v1::ApplyRequest {
        settings: Some(settings),
        prune: Section::prunable().map(|it| it.as_str().to_owned()).collect(),
        ..Default::default()
    }
}

pub fn edit(history: &mut History, settings: &mut v1::Settings) {
    if history.rng.one_in(2) {
        move_device(history, settings);
    } else {
        agree_with_disablings(history, settings);
    }
}

/// A move to another CVLAN deletes the node, and creates one with its key.
fn move_device(history: &mut History, settings: &mut v1::Settings) {
    let devices = settings.nodes.iter().filter(|(_, it)| it.key.is_some() && it.owner.is_none());
    let names: Vec<String> = devices.map(|(name, _)| name.clone()).collect();
    let Some(name) = history.rng.pick(names.iter()) else { return };
    let moved = match name.split_once('/').unwrap() {
        ("net", label) => format!("lab/{label}"),
        (_, label) => format!("net/{label}"),
    };

    let device = settings.nodes.get_mut(name).unwrap();
    *device = v1::NodeSettings { ipv4: None, ipv6: None, through_gateway: None, ..device.clone() };
    let text = serde_json::to_string(settings).unwrap();
    *settings =
        serde_json::from_str(&text.replace(&format!("{name:?}"), &format!("{moved:?}"))).unwrap();
}

/// The obvious answer to a plan that keeps a revocation.
fn agree_with_disablings(history: &History, settings: &mut v1::Settings) {
    let tenant = history.world.first_tenant();
    for node in tenant.nodes.values().filter(|it| it.status == Status::Disabled) {
        let name = format!("{}/{}", tenant.cvlans[&node.cvlan].record.name, node.name);
        if let Some(entry) = settings.nodes.get_mut(&name) {
            entry.status = Some(Status::Disabled.as_str().to_owned());
        }
    }
}
