//! Collects the warnings of the machines that are connected to other controllers. Warnings are not in the log.

use super::cluster::{MEMBER_TIMEOUT, responding_members};
use super::condition::Condition;
use crate::service::call::CallContext;
use cvlan_core::id::{MemberId, NodeId};
use cvlan_proto::v1::voter_question::Kind;
use cvlan_proto::v1::{Health, StatusItem};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::timeout;

#[derive(Clone)]
pub(super) struct RemoteWarnings {
    pub nodes: Arc<BTreeMap<NodeId, Health>>,
    /// The reports of silent DNS servers, including those of this controller's machines.
    pub dns_reports: Arc<[(NodeId, Health)]>,
    is_complete: bool,
}

impl RemoteWarnings {
    pub(super) async fn collect(cx: &CallContext) -> Self {
        let requests = responding_members(cx).map(|member| fetch(cx, MemberId(member.id)));
        let responses = join_all(requests).await;
        let is_complete = responses.iter().all(Option::is_some);
        let reports = responses.into_iter().flatten().flatten().chain(cx.app.streams.dns_reports());
        let (warnings, dns_reports): (Vec<_>, Vec<_>) =
            reports.partition(|(_, health)| health.silent_dns_servers.is_empty());
        let nodes = Arc::new(BTreeMap::from_iter(warnings));
        Self { nodes, dns_reports: dns_reports.into(), is_complete }
    }

    /// Names no controller, because a tenant's users read it too.
    pub(super) fn unchecked(&self) -> Option<StatusItem> {
        let detail = "a controller has not reported its machines' warnings; it is busy, or older than version 0.6";
        (!self.is_complete).then(|| Condition::NodesUnchecked.item(detail))
    }
}

async fn fetch(cx: &CallContext, member: MemberId) -> Option<Vec<(NodeId, Health)>> {
    let request = cx.app.peers.voters.poll_member(member, Kind::WarningNodes(false));
    let response = timeout(MEMBER_TIMEOUT, request).await.ok()??;
    // A controller of 0.6 sends only the ids.
    serde_json::from_slice(&response.body).ok().or_else(|| {
        let ids: Vec<String> = serde_json::from_slice(&response.body).ok()?;
        ids.iter().map(|id| Some((id.parse().ok()?, Health::default()))).collect()
    })
}
