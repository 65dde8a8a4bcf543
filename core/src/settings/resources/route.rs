//! The settings of routes. The route of a site is a part of that site.

use crate::auth::access::{Permission, permit};
use crate::event::Fact;
use crate::id::{Key, RouteId};
use crate::nouns::Command;
use crate::nouns::route::RouteCommand;
use crate::nouns::route::change::{ROUTES_MAX, machine};
use crate::rejection::{Rejection, check_limit};
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::grants::{Grants, Outlook};
use crate::settings::resource::{
    Field, Lookup, Record, Reference, Resource, Sides, TenantRevert, new_value,
};
use crate::settings::scratch::Scratch;
use crate::settings::step::Step;
use crate::settings::write::Writer;
use crate::state::Route;
use crate::state::ledger::Setting;
use cvlan_proto::v1;
use cvlan_proto::v1::event::Body;
use cvlan_proto::v1::{ResourceChange, route_event};
use ipnet::IpNet;
use std::collections::BTreeSet;

pub(super) const RESOURCE: Resource = Resource {
    title: "route",
    noun: "route",
    fields: &[
        Field::unique("prefix", ResourceKind::Route),
        Field::value("localPrefix"),
        Field::value("via").referring_to(Reference::Node),
        Field::value("masquerade"),
        Field::value("inbound"),
        Field::value("approved"),
        Field::incidental("description"),
    ],
    permission: Permission::NetworkWrite,
    is_read_only: false,
    has_secret: false,
    tenant_revert: TenantRevert::Restore,
    find: Some(|lookup, name| Ok(lookup.tenant.route_find(name)?.map(|it| it.id.text()))),
    key: |tenant, id| Key::Route(tenant, RouteId::of(id)),
    candidates,
    read,
    write: write_route,
    delete: |tenant, step| {
        let id = RouteId::of(&step.item.id);
        Ok(Command::Route(RouteCommand::Delete { tenant: tenant.record.id, id }))
    },
    rename: None,
    grants,
};

fn candidates(sides: &Sides<'_>) -> Vec<String> {
    let sites = sides.tenants().into_iter().flatten().flat_map(|tenant| tenant.sites.values());
    let site_routes: BTreeSet<String> = sites.map(|site| site.route.text()).collect();
    let mut routes = sides.differing(|tenant| &tenant.routes, PartialEq::eq);
    routes.retain(|id| !site_routes.contains(id));
    routes
}

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let route = lookup.tenant.routes.get(&RouteId::of(id))?;
    Some(Record::new(route.prefix, route_fields(route)).in_cvlan(lookup, route.cvlan))
}

/// Only an advertised route has the field `approved`.
fn route_fields(route: &Route) -> Fields {
    Fields::default()
        .with("prefix", route.prefix)
        .with_list("localPrefix", route.local_prefix)
        .with("via", route.via)
        .with("masquerade", route.masquerade)
        .with("inbound", route.inbound)
        .with_list("approved", route.offered.then_some(!route.awaits_approval))
        .with("description", &route.description)
}

fn write_route(writer: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    let target = &step.target();
    let (tenant, id) = (writer.tenant, RouteId::of(&step.item.id));
    let text = |field| target.text(field).to_owned();
    // An approval cannot be revoked, so the route is advertised again instead.
    if step.action == Action::Update && step.new_flag("approved") == Some(false) {
        writer.delete(step)?;
    }
    let mut request = v1::RouteUpdateRequest {
        prefix: Some(text("prefix")),
        via: step.new_text("via"),
        masquerade: Some(target.flag("masquerade")),
        description: Some(text("description")),
        approved: target.flag("approved").then_some(true),
        inbound: step.new_flag("inbound"),
    };
    if !writer.exists(ResourceKind::Route, &step.item.id)? {
        request.inbound = target.flag("inbound").then_some(true);
        if target.list("approved").is_empty() {
            let v1::RouteUpdateRequest { masquerade, inbound, .. } = request;
            let (prefix, via, description) = (text("prefix"), text("via"), text("description"));
            let local_prefix = Some(subnet_of(target).to_owned());
            let request = v1::RouteCreateRequest {
                prefix,
                via,
                local_prefix,
                masquerade,
                description,
                inbound,
            };
            return writer.scratch.run(Command::Route(RouteCommand::Create {
                tenant,
                id,
                request,
            }));
        }
        restore_advertisement(writer, id, target)?;
    }
    writer.scratch.run(Command::Route(RouteCommand::Update { tenant, id, request }))
}

fn subnet_of(route: &Fields) -> &str {
    route.text(if route.list("localPrefix").is_empty() { "prefix" } else { "localPrefix" })
}

/// Creates the route as its machine advertised it. It has no effect until it is approved.
fn restore_advertisement(
    writer: &mut Writer,
    id: RouteId,
    target: &Fields,
) -> Result<(), Rejection> {
    let Scratch { state, meta, .. } = &writer.scratch;
    permit(state, &meta.actor, Permission::NetworkWrite, writer.tenant)?;
    let (tenant, prefix) = (writer.scratch.tenant(writer.tenant)?, subnet_of(target));
    let router = machine(tenant, target.text("via"))?;
    if tenant
        .routes_via(router.id)
        .any(|(route, _)| [route.prefix, route.subnet()].iter().any(|it| it.to_string() == prefix))
    {
        let detail = format!("{} has another route to {prefix}; approve that one", router.name);
        return Err(Rejection::conflict("route_exists", detail));
    }
    check_limit("routes", "tenant", tenant.routes.len() + 1, ROUTES_MAX)?;
    let created = v1::RouteCreated {
        route_id: id.text(),
        cvlan_id: router.cvlan.text(),
        prefix: prefix.to_owned(),
        node_id: router.id.text(),
        masquerade: true,
        offered: true,
        ..v1::RouteCreated::default()
    };
    let body = Body::Route(v1::RouteEvent { kind: Some(route_event::Kind::Created(created)) });
    writer.scratch.record(vec![Fact { tenant: writer.tenant, body }]);
    Ok(())
}

fn grants(outlook: &Outlook<'_>, change: &ResourceChange) -> Grants {
    let routes = &outlook.lookup.tenant.routes;
    let Some(route) = routes.get(&RouteId::of(&change.id)) else {
        let mut fields = Fields::default();
        change.fields.iter().for_each(|field| fields.apply(field));
        return Grants {
            setting: Setting::route(fields.text("via"), subnet_of(&fields)),
            ..Grants::whole_if(change, new_value(change, "approved") != "false")
        };
    };

    // Another router takes over its addresses, and the rules may treat that one differently.
    let contains = |prefix: &IpNet| prefix.contains(&route.prefix);
    let has_successor = || {
        let others = routes.values().filter(|it| it.cvlan == route.cvlan && it.id != route.id);
        others.map(|it| &it.prefix).chain(&outlook.new_prefixes).any(contains)
    };
    let gives_access = match Action::parse(&change.action) {
        Some(Action::Delete) => !route.awaits_approval && has_successor(),
        _ => change.fields.iter().any(|it| match it.field.as_str() {
            "description" => false,
            "inbound" | "approved" => it.after == ["true"],
            _ => true,
        }),
    };
    Grants {
        setting: Setting::route(route.via, route.subnet()),
        ..Grants::whole_if(change, gives_access)
    }
}
