//! Delivers the flow reports of a software gateway, in the name of its node.

use super::Gateway;
use cvlan_link::flows;
use cvlan_tunnel_state::flow_log::FlowLog;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// Interval between checks whether a controller has assigned the node id.
const NODE_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Gateway {
    /// A standby vrouter still delivers the reports from its time as the active one.
    pub async fn report_flows(&self, flow_log: Option<&FlowLog>) -> Infallible {
        let Some(flow_log) = flow_log else { return std::future::pending().await };
        let node = loop {
            if let Ok(node) = self.listed.borrow().node_id.parse() {
                break node;
            }
            sleep(NODE_POLL_INTERVAL).await;
        };
        let urls = || {
            let mut urls = self.common.urls().unwrap_or_default();
            urls.sort_by_key(|url| url.to_string() != self.live.borrow().url);
            urls
        };
        flows::report(node, flow_log, &self.common.controller.for_gateway(node), urls).await
    }
}
