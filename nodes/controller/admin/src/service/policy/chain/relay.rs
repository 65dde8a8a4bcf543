//! Adds to the path's link which relay a pair uses, and whether a relay limits its rate. Neither breaks a link.

use crate::service::policy::chain::link::{LinkStatus, ok};
use cvlan_core::State;
use cvlan_core::node::Node;
use cvlan_core::rules::LEVEL_12;
use cvlan_core::state::TenantState;
use cvlan_proto::Message;
use cvlan_proto::v1::RelayReport;
use cvlan_proto::v1::voter_question::Kind;
use cvlan_runtime::service::App;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

const THROTTLED_REMEDY: &str = "raise CVLAN_RELAY_RATE_LIMIT on that relay's host (a controller's \
    --relay-rate-limit; in Mbit/s, 0 is no limit), or add a stand-alone relay without a limit: \
    `cvlanctl cluster relay add`";

/// What is known about one end of the pair.
#[derive(Default)]
struct RelayUse {
    id: String,
    name: String,
    report: Arc<RelayReport>,
    /// The URL of the controller whose TCP relay the node is connected to.
    tcp_relay: Option<String>,
    is_tcp_throttled: bool,
}

/// Blocks the thread while it asks other controllers.
pub(super) fn amend(
    link: LinkStatus,
    app: &App,
    state: &State,
    tenant: &TenantState,
    nodes: [&Node; 2],
) -> LinkStatus {
    if link.is_broken() {
        return link;
    }
    let ends = nodes.map(|node| async move {
        RelayUse {
            id: node.id.text(),
            name: node.name.to_string(),
            report: fetch_report(app, tenant, node).await.unwrap_or_default(),
            tcp_relay: app.relay.url_of(state, node),
            is_tcp_throttled: app.relay.is_throttled(node.id),
        }
    });
    match Handle::current().block_on(join_all(ends)).as_slice() {
        [from, to] => describe(link, from, to),
        _ => link,
    }
}

async fn fetch_report(app: &App, tenant: &TenantState, node: &Node) -> Option<Arc<RelayReport>> {
    let presence = tenant.presence.get(&node.id);
    let Some(remote) = presence.filter(|it| it.online && it.member != app.member) else {
        return app.streams.relay_report(node.id);
    };
    // A controller of 0.5 would log the request as an error.
    if node.is_app() || app.require_level(LEVEL_12).is_err() {
        return None;
    }
    let request = app.peers.voters.request_member(remote.member, Kind::RelayReport(node.id.text()));
    let response = timeout(REPORT_TIMEOUT, request).await.ok()??;
    RelayReport::decode(response.body.as_slice()).ok().map(Arc::new)
}

fn describe(link: LinkStatus, from: &RelayUse, to: &RelayUse) -> LinkStatus {
    let link = match relayed_path(from, to).or_else(|| relayed_path(to, from)) {
        Some(path) => ok(path),
        None => link,
    };
    let throttled: Vec<String> = [from, to].into_iter().filter_map(throttling).collect();
    if throttled.is_empty() {
        return link;
    }
    link.with_note(&throttled.join("; ")).with_remedy(THROTTLED_REMEDY)
}

fn relayed_path(near: &RelayUse, far: &RelayUse) -> Option<String> {
    let peer = near.report.peers.iter().find(|peer| peer.node_id == far.id)?;
    let transport = peer.transport.to_uppercase();
    // Over TCP, each end has its own relay, and the relays forward to each other.
    let mut relays: Vec<&str> = match peer.transport.as_str() {
        "tcp" => [near, far].iter().filter_map(|end| end.tcp_relay.as_deref()).collect(),
        _ => Vec::new(),
    };
    relays.dedup();
    if relays.is_empty() && !peer.relay.is_empty() {
        relays.push(&peer.relay);
    }
    Some(match relays.is_empty() {
        true => format!("packets are relayed over {transport}"),
        false => format!("packets are relayed over {transport} by {}", relays.join(" and ")),
    })
}

fn throttling(end: &RelayUse) -> Option<String> {
    let udp = end.report.throttled_by.iter().map(|relay| format!("the UDP relay {relay}"));
    let tcp = end.is_tcp_throttled.then(|| "its TCP relay".to_owned());
    let relays = udp.chain(tcp).collect::<Vec<_>>().join(" and of ");
    let name = &end.name;
    (!relays.is_empty())
        .then(|| format!("{name} exceeded the rate limit of {relays} in the last minute"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::policy::chain::link::unknown;
    use serde_json::{Value, from_value, json};

    fn end(name: &str, report: Value) -> RelayUse {
        RelayUse {
            id: name.to_owned(),
            name: name.to_owned(),
            report: Arc::new(from_value(report).unwrap()),
            tcp_relay: Some(format!("https://{name}")),
            is_tcp_throttled: false,
        }
    }

    #[test]
    fn either_end_names_the_relay_and_no_rate_limit_breaks_the_link() {
        let idle = |name| end(name, json!({}));
        let relayed = |name, peer: &str, transport: &str| {
            end(name, json!({"peers": [{"nodeId": peer, "transport": transport, "relay": "fra"}]}))
        };
        for (from, to, state, text) in [
            (idle("a"), idle("b"), "unknown", "no report"),
            (relayed("a", "c", "udp"), idle("b"), "unknown", "no report"),
            (idle("a"), relayed("b", "a", "udp"), "ok", "packets are relayed over UDP by fra"),
            (
                relayed("a", "b", "tcp"),
                idle("b"),
                "ok",
                "packets are relayed over TCP by https://a and https://b",
            ),
            (
                relayed("a", "b", "udp"),
                end("b", json!({"throttledBy": ["fra"]})),
                "ok",
                "packets are relayed over UDP by fra; b exceeded the rate limit of the UDP relay \
                 fra in the last minute",
            ),
            (
                RelayUse { is_tcp_throttled: true, ..idle("a") },
                idle("b"),
                "unknown",
                "no report; a exceeded the rate limit of its TCP relay in the last minute",
            ),
        ] {
            let link = describe(unknown("no report"), &from, &to);
            assert_eq!(link.doubt(), None);
            let link = link.into_proto("way");
            assert_eq!((link.state.as_str(), link.text.as_str()), (state, text));
            assert_eq!(link.remedy.contains("--relay-rate-limit"), text.contains("exceeded"));
        }
    }
}
