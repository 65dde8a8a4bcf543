//! The routes that a machine or an app advertises.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::App;
use cvlan_core::id::RouteId;
use cvlan_core::route::RouteCommand;
use cvlan_core::rules::GATEWAYS_LEVEL;
use cvlan_core::sync::network_map::NodeView;
use cvlan_core::{Actor, Command, Meta};
use cvlan_proto::v1;
use std::net::IpAddr;

/// Records the full set of subnets that a machine advertises. Idempotent.
pub async fn offer(
    app: &App,
    machine: &NodeView,
    source: IpAddr,
    offers: v1::RouteOffers,
) -> Result<v1::RouteOffers, Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let NodeView { tenant, node, .. } = machine;
    let new = |prefix: &String| (RouteId(uuid_sorted(now_ms())), prefix.clone());
    let command = RouteCommand::Offer {
        tenant: tenant.record.id,
        node: node.id,
        offers: offers.prefixes.iter().map(new).collect(),
    };
    let actor = Actor::Node(node.id, node.name.to_string());
    let meta = Meta { actor, source: source.to_string(), ..Meta::default() };
    app.command(meta, Command::Route(command)).await?;
    Ok(offers)
}
