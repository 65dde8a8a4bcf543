//! A locked machine at either end. Only the controller that it is connected to knows which peers it admits.

use crate::service::policy::chain::end::End;
use crate::service::policy::chain::link::{LinkStatus, broken, unknown};
use cvlan_core::node::Node;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::LockReport;
use cvlan_runtime::service::App;

pub(super) struct LockCheck<'a> {
    /// `None` in the past.
    pub live: Option<&'a App>,
    pub tenant: &'a TenantState,
    /// The rules allow the connection, so each node is in the other's network map.
    pub are_peers: bool,
}

impl LockCheck<'_> {
    /// Amends the link of a node that is otherwise healthy.
    pub(super) fn amend(&self, link: LinkStatus, node: &Node, far: &End<'_>) -> LinkStatus {
        let report = self.live.and_then(|app| app.streams.lock_report(node.id));
        let is_locked = report.as_ref().map_or(self.tenant.is_locked(node.id), |it| it.locked);
        let applies = !link.is_broken() && is_locked;
        let Some(peer) = far.node.filter(|peer| applies && peer.id != node.id) else { return link };
        let name = &node.name;
        let other = &peer.name;

        let doubt = match report.and_then(|report| self.admits(&report, peer)) {
            Some(false) => {
                return broken(
                    format!("{name} is locked, and does not admit {other}"),
                    format!(
                        "root can admit {other} with `cvlancli lock add` on {name}; `cvlancli lock check` finds other mistakes"
                    ),
                );
            }
            Some(true) if far.network.is_none() => return link,
            Some(true) => format!("its lock file must also list the addresses behind {other}"),
            None => format!("this controller does not know whether it admits {other}"),
        };
        unknown(format!("{name} is locked, and {doubt}"))
            .with_remedy(format!("check /etc/cvlan-lock/lock on {name}"))
    }

    fn admits(&self, report: &LockReport, peer: &Node) -> Option<bool> {
        let id = peer.id.text();
        if report.admitted.contains(&id) {
            return Some(true);
        }
        // In a large CVLAN, typically only the refused nodes are truncated.
        let is_among_omitted = self.are_peers
            && report.admitted.len() == report.admitted_count as usize
            && report.refused.len() < report.refused_count as usize;
        (is_among_omitted || report.refused.contains(&id)).then_some(false)
    }
}
