//! `POST /machine/set-dns` and `POST /machine/feature/query`: what `tailscale cert` and `tailscale serve` ask.

use super::request::AppCaller;
use crate::base::problem::Problem;
use crate::http::agent::json;
use crate::service::zones::publish_challenge;
use axum::response::Response;
use cvlan_apps::key::NodeKey;
use cvlan_apps::request::{QueryFeatureRequest, SetDnsRequest};
use cvlan_apps::session::SIGNED_OUT;
use cvlan_core::dns::zone::zone_unknown;
use cvlan_core::state::Node;
use cvlan_proto::v1;
use serde_json::json;
use std::sync::Arc;

async fn authenticate(caller: &AppCaller, key: NodeKey) -> Result<Arc<Node>, Problem> {
    caller.app.quotas.rate.poll.check(caller.source, &caller.app.metrics)?;
    caller.find_node(key).await?.ok_or_else(|| Problem::unauthorized("node_unknown", SIGNED_OUT))
}

pub(super) async fn set_dns(
    caller: &AppCaller,
    request: SetDnsRequest,
) -> Result<Response, Problem> {
    let node = authenticate(caller, request.node_key).await?;
    if request.r#type != "TXT" {
        return Err(Problem::invalid("challenge_invalid", "an app can publish only TXT records"));
    }
    let challenge = v1::AcmeChallengeRequest { name: request.name, value: request.value };
    publish_challenge(&caller.app, &node, caller.source, challenge).await?;
    json(&json!({}))
}

/// The app asks only if it lacks the feature. It would exit with 0 after instructions, so they are the text of an error.
pub(super) async fn query_feature(
    caller: &AppCaller,
    request: QueryFeatureRequest,
) -> Result<Response, Problem> {
    let node = authenticate(caller, request.node_key).await?;
    if request.feature != "serve" {
        return Err(Problem::not_found(
            "route_not_found",
            "this server does not support that feature",
        ));
    }
    let head = caller.app.log.head();
    let tenant = head.state.tenants.get(&node.tenant);
    let zone = tenant.and_then(|tenant| tenant.zone.as_ref()).ok_or_else(zone_unknown)?;
    let Node { id, name, .. } = &*node;
    let target = if node.owner.is_some() { id.text() } else { name.to_string() };
    let detail = format!(
        "HTTPS needs a DNS record; ask an administrator to run: cvlanctl name add {name}.{} --to \
         {target}",
        zone.name
    );
    Err(Problem::not_found("name_not_found", detail))
}
