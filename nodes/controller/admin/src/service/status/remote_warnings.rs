//! Collects the warnings of the machines that are connected to other controllers. Warnings are not in the log.

use crate::service::call::CallContext;
use crate::service::status::cluster::{MEMBER_TIMEOUT, responding_members};
use crate::service::status::report::Severity::{Unknown, Warning};
use crate::service::status::report::{item, name_some};
use cvlan_core::id::{MemberId, NodeId};
use cvlan_core::node::Status;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::StatusItem;
use cvlan_proto::v1::voter_question::Kind;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use tokio::time::timeout;

pub(super) struct RemoteWarnings {
    nodes: BTreeSet<NodeId>,
    is_complete: bool,
}

impl RemoteWarnings {
    pub(super) async fn collect(cx: &CallContext) -> Self {
        let requests = responding_members(cx).map(|member| fetch(cx, MemberId(member.id)));
        let responses = join_all(requests).await;
        let is_complete = responses.iter().all(Option::is_some);
        Self { nodes: responses.into_iter().flatten().flatten().collect(), is_complete }
    }

    /// Names no controller, because a tenant's users read it too.
    pub(super) fn unchecked(&self) -> Option<StatusItem> {
        let detail = "a controller has not reported its machines' warnings; it is busy, or older than version 0.6";
        (!self.is_complete).then(|| item(Unknown, "nodes_unchecked", detail, ""))
    }

    /// Omits a node with a fault, which has an item already.
    pub(super) fn of_tenant(&self, tenant: &TenantState) -> Option<StatusItem> {
        let nodes = self.nodes.iter().filter_map(|id| tenant.nodes.get(id));
        let nodes = nodes
            .filter(|it| it.status == Status::Active && tenant.visible_faults(it.id).is_empty());
        let mut names = Vec::from_iter(nodes.map(|node| &*node.name));
        names.sort_unstable();
        let detail = format!(
            "machines report a warning to another controller; run `cvlancli status` on {}",
            name_some(&names)
        );
        (!names.is_empty()).then(|| item(Warning, "node_degraded", detail, ""))
    }
}

async fn fetch(cx: &CallContext, member: MemberId) -> Option<Vec<NodeId>> {
    let request = cx.app.peers.voters.poll_member(member, Kind::WarningNodes(true));
    let response = timeout(MEMBER_TIMEOUT, request).await.ok()??;
    let ids: Vec<String> = serde_json::from_slice(&response.body).ok()?;
    ids.iter().map(|id| id.parse().ok()).collect()
}
