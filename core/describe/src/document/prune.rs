//! Deletes the resources that the document lacks. A resource stays if its deletion would remove one of another section.

use crate::document::export::{cvlan_name, listed_routes, node_name, node_name_by_id};
use crate::document::path::{Section, invalid};
use crate::document::planner::Planner;
use cvlan_core::Command;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::gateway::GatewayCommand;
use cvlan_core::group::GroupCommand;
use cvlan_core::name::plural;
use cvlan_core::net::address::prefix_parse;
use cvlan_core::node::NodeCommand;
use cvlan_core::rejection::Rejection;
use cvlan_core::route::RouteCommand;
use cvlan_core::site::SiteCommand;
use cvlan_core::state::Reached;
use cvlan_proto::v1;
use std::collections::BTreeSet;

/// The code of a note about a resource that is not deleted.
const KEPT: &str = "kept";

type PruneStep = fn(&mut Planner, &v1::Settings) -> Result<(), Rejection>;

pub(super) fn parse_sections(names: &[String]) -> Result<BTreeSet<Section>, Rejection> {
    let parse = |name: &String| {
        Section::prunable().find(|section| section.as_str() == name).ok_or_else(|| {
            let sections = Vec::from_iter(Section::prunable().map(Section::as_str)).join(", ");
            invalid(format!("prune: {name:?} cannot be pruned; use {sections}"))
        })
    };
    names.iter().map(parse).collect()
}

pub(super) fn prune_network(
    planner: &mut Planner,
    settings: &v1::Settings,
    sections: &BTreeSet<Section>,
) -> Result<(), Rejection> {
    let steps: [(Section, PruneStep); 5] = [
        (Section::Sites, prune_sites),
        (Section::Routes, prune_routes),
        (Section::Nodes, prune_nodes),
        (Section::Gateways, prune_gateways),
        (Section::Cvlans, prune_cvlans),
    ];
    let mut steps = steps.into_iter().filter(|(section, _)| sections.contains(section));
    steps.try_for_each(|(_, step)| step(planner, settings))
}

fn prune_sites(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let tenant = planner.tenant().clone();
    for site in tenant.sites.values().filter(|site| !settings.sites.contains_key(&*site.name)) {
        let delete = SiteCommand::Delete { tenant: site.tenant, id: site.id };
        planner.run(Section::Sites.entry(&site.name), Command::Site(delete))?;
    }
    Ok(())
}

fn prune_routes(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let tenant = planner.tenant().clone();
    let listed = settings.routes.iter();
    let listed: BTreeSet<_> = listed
        .filter_map(|route| {
            Some((
                prefix_parse(route.local_prefix.as_ref().unwrap_or(&route.prefix)).ok()?,
                &*route.via,
            ))
        })
        .collect();
    for route in listed_routes(&tenant) {
        let via = node_name_by_id(&tenant, route.via).unwrap_or_default();
        if listed.contains(&(route.subnet(), via.as_str())) {
            continue;
        }
        let prefix = route.prefix.to_string();
        let path = Section::Routes.entry(&prefix);
        if route.awaits_approval {
            planner.note(path, KEPT, format!("the route stays, because {via} advertises it; it is not approved, so it carries no traffic"));
        } else if tenant.approved_router(route).is_some() {
            planner.note(path, KEPT, format!("the route stays, because {via} advertises it and the policy's autoApprovers would approve it again"));
        } else {
            let delete = RouteCommand::Delete { tenant: route.tenant, id: route.id };
            planner.run(path, Command::Route(delete))?;
        }
    }
    Ok(())
}

fn prune_nodes(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let tenant = planner.tenant().clone();
    for node in tenant.nodes.values().filter(|node| node.reached != Reached::AsGateway) {
        let name = node_name(&tenant, node);
        if settings.nodes.contains_key(&name) || node.is_ephemeral() {
            continue;
        }
        let path = Section::Nodes.entry(&name);
        if node.has_client() {
            planner.note(
                path,
                KEPT,
                "an enrolled machine is never pruned; to delete it, run `cvlanctl node delete`",
            );
        } else if node.owner.is_some() {
            planner.note(
                path,
                KEPT,
                "a user's device is never pruned; to delete it, run `cvlanctl node delete`",
            );
        } else {
            let delete = NodeCommand::Delete { tenant: node.tenant, id: node.id };
            planner.run(path, Command::Node(delete))?;
        }
    }
    Ok(())
}

fn prune_gateways(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let tenant = planner.tenant().clone();
    for gateway in tenant.gateways.values() {
        let name = cvlan_name(&tenant, gateway.cvlan);
        if settings.gateways.contains_key(name) {
            continue;
        }
        let path = Section::Gateways.entry(name);
        if gateway.node.is_some_and(|node| tenant.routes_via(node).next().is_some()) {
            planner.note(
                path,
                KEPT,
                "the gateway stays, because sites or routes still use it; delete them first",
            );
        } else {
            let unset = GatewayCommand::Unset { tenant: gateway.tenant, cvlan: gateway.cvlan };
            planner.run(path, Command::Gateway(unset))?;
        }
    }
    Ok(())
}

fn prune_cvlans(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let tenant = planner.tenant().clone();
    let with_tokens: BTreeSet<_> = tenant.tokens.values().map(|token| token.cvlan).collect();
    for (id, cvlan) in &tenant.cvlans {
        if settings.cvlans.contains_key(&*cvlan.record.name) {
            continue;
        }
        let path = Section::Cvlans.entry(&cvlan.record.name);
        if tenant.gateways.contains_key(id) {
            planner.note(path, KEPT, "the CVLAN stays, because it still has a gateway");
        } else if !cvlan.names.is_empty() {
            planner.note(
                path,
                KEPT,
                format!(
                    "the CVLAN stays, because it still has {}",
                    plural(cvlan.names.len(), "node")
                ),
            );
        } else if tenant.names.in_cvlan(*id).next().is_some() {
            planner.note(
                path,
                KEPT,
                "the CVLAN stays, because it still has DNS records or split DNS domains",
            );
        } else if with_tokens.contains(id) {
            planner.note(path, KEPT, "the CVLAN stays, because it still has registration tokens");
        } else {
            let delete = CvlanCommand::Delete { tenant: tenant.record.id, id: *id };
            planner.run(path, Command::Cvlan(delete))?;
        }
    }
    Ok(())
}

pub(super) fn prune_groups(
    planner: &mut Planner,
    settings: &v1::Settings,
    sections: &BTreeSet<Section>,
) -> Result<(), Rejection> {
    if !sections.contains(&Section::Groups) {
        return Ok(());
    }
    let tenant = planner.tenant().clone();
    for group in tenant.groups.values().filter(|it| !settings.groups.contains_key(&*it.name)) {
        if group.source.as_ref().is_some_and(|it| it.is_provisioned) {
            planner.note(
                Section::Groups.entry(&group.name),
                KEPT,
                "the group stays, because an identity provider manages it; delete it at \
                     that provider",
            );
            continue;
        }
        let delete = GroupCommand::Delete { tenant: group.tenant, id: group.id };
        planner.run(Section::Groups.entry(&group.name), Command::Group(delete))?;
    }
    Ok(())
}
