//! Plans the sections `cvlans`, `gateways`, `sites` and `routes`.

use crate::document::entries::route_key;
use crate::document::export::{cvlan_name, site_settings, vrouter_names};
use crate::document::path::{Path, Section};
use crate::document::planner::Planner;
use cvlan_core::Command;
use cvlan_core::cvlan::{AUTO, CvlanCommand};
use cvlan_core::gateway::GatewayCommand;
use cvlan_core::id::{CvlanId, RouteId};
use cvlan_core::name::{description_check, name_check};
use cvlan_core::net::address::{
    ipv4_parse, ipv6_parse, ipv6_unique_local, network_parse, prefix_parse,
};
use cvlan_core::rejection::Rejection;
use cvlan_core::route::RouteCommand;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{Part, Slot};
use cvlan_core::state::ledger::Setting;
use cvlan_core::state::{Cvlan, Node, TenantState};
use cvlan_proto::v1;
use ipnet::IpNet;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

pub(super) fn plan_cvlans(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let mut cvlans: Vec<_> = settings.cvlans.iter().collect();
    // An automatic range must not be one that a later entry specifies.
    cvlans.sort_by_key(|(_, cvlan)| cvlan.ipv4.as_deref().unwrap_or_default().is_empty());
    for (name, cvlan) in cvlans {
        let path = Section::Cvlans.entry(name);
        match planner.cvlan_named(name).map(|it| it.record.clone()) {
            Some(current) => plan_ranges(planner, path, &current, cvlan)?,
            None => create_cvlan(planner, path, cvlan)?,
        }

        if cvlan.apps.is_some() {
            let id = planner.require_cvlan(path, name)?;
            let request = v1::CvlanUpdateRequest {
                apps: cvlan.apps,
                any_range: cvlan.any_range,
                ..Default::default()
            };
            let change = CvlanCommand::Change { tenant: planner.tenant_id, id, request };
            planner.run(path.field("apps"), Command::Cvlan(change))?;
        }
        if cvlan.taildrop.is_some() {
            let id = planner.require_cvlan(path, name)?;
            let request = v1::CvlanUpdateRequest { taildrop: cvlan.taildrop, ..Default::default() };
            let change = CvlanCommand::Change { tenant: planner.tenant_id, id, request };
            planner.run(path.field("taildrop"), Command::Cvlan(change))?;
        }
        if cvlan.device_ranges.is_some() {
            let id = planner.require_cvlan(path, name)?;
            let device_ranges = cvlan.device_ranges.clone();
            let request = v1::CvlanUpdateRequest { device_ranges, ..Default::default() };
            let change = CvlanCommand::Change { tenant: planner.tenant_id, id, request };
            planner.run(path.field("deviceRanges"), Command::Cvlan(change))?;
        }
        if cvlan.flow_logs.is_some() {
            let id = planner.require_cvlan(path, name)?;
            let request =
                v1::CvlanUpdateRequest { flow_logs: cvlan.flow_logs.clone(), ..Default::default() };
            let change = CvlanCommand::Change { tenant: planner.tenant_id, id, request };
            planner.run(path.field("flowLogs"), Command::Cvlan(change))?;
        }
        if cvlan.self_service.is_some() || cvlan.approval.is_some() {
            let id = planner.require_cvlan(path, name)?;
            let request = v1::CvlanUpdateRequest {
                name: None,
                self_service: cvlan.self_service,
                approval: cvlan.approval.clone(),
                ..Default::default()
            };
            planner.run(
                path.field("approval"),
                Command::Cvlan(CvlanCommand::Change { tenant: planner.tenant_id, id, request }),
            )?;
        }
    }
    Ok(())
}

/// An outdated file must not renumber a CVLAN that was widened since, so that needs the request's consent.
fn plan_ranges(
    planner: &mut Planner,
    path: Path<'_>,
    current: &Cvlan,
    wanted: &v1::CvlanSettings,
) -> Result<(), Rejection> {
    let ipv4 = wanted.ipv4.clone().filter(|text| !text.is_empty());
    // In a file, `auto` accepts whichever range the CVLAN has.
    let ipv6 = wanted.ipv6.clone().filter(|text| text != AUTO || current.ipv6.is_none());
    let is_new_ipv4 =
        ipv4.as_ref().is_some_and(|text| network_parse(text) != Some(current.ipv4.into()));
    let is_new_ipv6 = ipv6.as_ref().is_some_and(|text| match current.ipv6 {
        Some(range) => network_parse(text) != Some(range.into()),
        None => !text.is_empty(),
    });
    if !is_new_ipv4 && !is_new_ipv6 {
        return Ok(());
    }

    let path = path.field(if is_new_ipv4 { "ipv4" } else { "ipv6" });
    let original =
        planner.original.cvlans.get(&current.id).map_or(&current.name, |it| &it.record.name);
    let is_drift = planner.fails_as_drift(&Slot::named(ResourceKind::Cvlan, original), path.field);
    let request = v1::CvlanUpdateRequest {
        ipv4_cidr: ipv4,
        ipv6_cidr: ipv6,
        apps: wanted.apps,
        any_range: wanted.any_range,
        renumber: Some(planner.renumbers || is_drift),
        ..Default::default()
    };
    let change = CvlanCommand::Change { tenant: planner.tenant_id, id: current.id, request };
    planner.run(path, Command::Cvlan(change)).map_err(|rejection| match rejection.code {
        "renumbering_unconfirmed" => {
            let detail = format!(
                "the CVLAN has {}, which the file's ranges do not contain; if the file is \
                 outdated, export it again; otherwise renumber the nodes with --renumber",
                current.ranges().join(" and ")
            );
            path.locate(Rejection::conflict("settings_immutable", detail))
        }
        _ => rejection,
    })
}

fn create_cvlan(
    planner: &mut Planner,
    path: Path<'_>,
    wanted: &v1::CvlanSettings,
) -> Result<(), Rejection> {
    let ipv4 = wanted.ipv4.clone().unwrap_or_default();
    let ipv6 = wanted.ipv6.clone().unwrap_or_default();
    if !ipv4.is_empty() {
        ipv4_parse(&ipv4).map_err(|rejection| path.field("ipv4").locate(rejection))?;
    }
    if !["", AUTO].contains(&ipv6.as_str()) {
        ipv6_parse(&ipv6).map_err(|rejection| path.field("ipv6").locate(rejection))?;
    }
    let (tenant, global_id) = (planner.tenant_id, free_global_id(planner.tenant(), path.name));
    let (id, name) = (CvlanId(planner.new_id()), path.name.to_owned());
    let create = if wanted.apps() {
        let request = v1::CvlanCreateRequest {
            name,
            ipv4_cidr: ipv4,
            ipv6_cidr: ipv6,
            apps: wanted.apps,
            any_range: wanted.any_range,
        };
        CvlanCommand::CreateForApps { tenant, id, request }
    } else {
        CvlanCommand::Create { tenant, id, name, ipv4, ipv6, global_id }
    };
    planner.run(path, Command::Cvlan(create))
}

/// A hash instead of random bytes, so that apply creates the unique local prefix that its plan showed.
fn free_global_id(tenant: &TenantState, name: &str) -> [u8; 5] {
    let hash = |attempt: usize| {
        let digest = Sha256::digest(format!("{} {name} {attempt}", tenant.record.id));
        digest.first_chunk().copied()
    };
    // A renamed CVLAN keeps the prefix of its first name.
    let is_free = |id: &[u8; 5]| {
        ipv6_unique_local(*id).is_some_and(|net| !tenant.ranges6.contains_key(&net.network()))
    };
    (0..=tenant.ranges6.len()).filter_map(hash).find(is_free).unwrap_or_default()
}

pub(super) fn plan_gateways(
    planner: &mut Planner,
    settings: &v1::Settings,
) -> Result<(), Rejection> {
    for (name, gateway) in &settings.gateways {
        let path = Section::Gateways.entry(name);
        let cvlan = planner.require_cvlan(path, name)?;
        let vrouters: Vec<String> = gateway.vrouters.clone().unwrap_or_default().into();
        let mut sorted = vrouters.clone();
        sorted.sort();
        let is_unchanged = planner.tenant().gateways.get(&cvlan).is_some_and(|current| {
            gateway.vrouters.is_none() || vrouter_names(&planner.scratch.state, current) == sorted
        });
        if !is_unchanged {
            let (tenant, request) = (planner.tenant_id, v1::GatewaySetRequest { vrouters });
            let set = GatewayCommand::Set { tenant, cvlan, request };
            planner.run(path.field("vrouters"), Command::Gateway(set))?;
        }
    }
    let tenant = planner.tenant().clone();
    for gateway in tenant.gateways.values().filter(|gateway| gateway.node.is_none()) {
        planner.expect_gateway_node(cvlan_name(&tenant, gateway.cvlan));
    }
    Ok(())
}

/// A site needs its secret, so a document can neither create nor change one.
pub(super) fn check_sites(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let tenant = planner.tenant().clone();
    for (name, wanted) in &settings.sites {
        let path = Section::Sites.entry(name);
        let Some(site) = tenant.sites.values().find(|site| *site.name == **name) else {
            name_check("site", name).map_err(|rejection| path.locate(rejection))?;
            let detail = "a file cannot create a site, because a site needs a secret; create it with \
                 `cvlanctl site add`";
            planner.note(path, "site_not_found", detail);
            continue;
        };
        let current = site_settings(&tenant, site);
        let network = wanted.network.as_deref().map(|text| {
            network_parse(text).map_or_else(|| text.to_owned(), |network| network.to_string())
        });
        for (field, wanted, current) in [
            ("cvlan", &wanted.cvlan, current.cvlan),
            ("remote", &wanted.remote, current.remote),
            ("network", &network, current.network),
        ] {
            if wanted.is_some() && *wanted != current {
                let remedy = "keep that value, or delete the site and create it again";
                return Err(path.field(field).immutable(&current.unwrap_or_default(), remedy));
            }
        }
    }
    Ok(())
}

pub(super) fn plan_routes(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    for (route, position) in settings.routes.iter().zip(1..) {
        let (path, via) = (Path { position, ..Section::Routes.entry(&route.prefix) }, &route.via);
        let prefix = prefix_parse(&route.prefix);
        let prefix = prefix.map_err(|rejection| path.field("prefix").locate(rejection))?;
        description_check(route.description())
            .map_err(|rejection| path.field("description").locate(rejection))?;
        let subnet = route.local_prefix.as_deref().map_or(Ok(prefix), prefix_parse);
        let subnet = subnet.map_err(|rejection| path.field("localPrefix").locate(rejection))?;
        if !seen.insert((subnet, via)) {
            return Err(path.invalid(format!("the route via {via} is listed twice; remove one")));
        }
        let router = planner.resolve_node(path.field("via"), via)?;
        let (code, cause) = match router {
            Some(router) if route.approved() && is_withdrawn(planner, &router, subnet) => (
                "route_withdrawn",
                format!(
                    "{via} has stopped advertising it; to create a static route, remove `approved`"
                ),
            ),
            Some(router) => {
                plan_route(planner, path, subnet, &router, route)?;
                continue;
            }
            None => (
                "node_not_found",
                planner.mismatch_of(via).unwrap_or_else(|| {
                    format!(
                        "its router {via} does not exist; apply again once the router has enrolled"
                    )
                }),
            ),
        };
        planner.note(path, code, format!("the route is skipped, because {cause}"));
        planner.skipped.insert((ResourceKind::Route, route_key(&subnet.to_string(), via)));
    }
    Ok(())
}

/// A plan does not turn a withdrawn route into a static one.
fn is_withdrawn(planner: &Planner, router: &Node, subnet: IpNet) -> bool {
    Slot::route(router.id, subnet)
        .edits(&planner.original.ledger)
        .iter()
        .any(|it| it.part == Part::Withdrawn)
        && planner.tenant().routes_via(router.id).all(|(it, _)| it.subnet() != subnet)
}

/// A route is identified by its router and its subnet, so a new `prefix` publishes the same route differently.
fn plan_route(
    planner: &mut Planner,
    path: Path<'_>,
    subnet: IpNet,
    router: &Node,
    wanted: &v1::RouteSettings,
) -> Result<(), Rejection> {
    let v1::RouteSettings { prefix, local_prefix, via, masquerade, inbound, description, approved } =
        wanted.clone();
    let tenant = planner.tenant_id;
    planner.listed_routes.insert(Setting::route(router.id, subnet));
    let current =
        planner.tenant().routes_via(router.id).find(|(route, _)| route.subnet() == subnet);
    let command = match current.map(|(route, _)| (route.id, route.awaits_approval)) {
        Some((id, false))
            if approved == Some(false)
                && planner.fails_as_drift(&Slot::route(router.id, subnet), "approved") =>
        {
            RouteCommand::Delete { tenant, id }
        }
        Some((id, awaits_approval)) => {
            if awaits_approval && approved.is_none() {
                let detail = format!(
                    "{via} advertises this route, but it is not approved; add `approved: true` to \
                     enable it"
                );
                planner.note(path.field("approved"), "route_offered", detail);
            }
            let approved = approved.filter(|approved| *approved || !awaits_approval);
            let prefix = (!awaits_approval || approved.is_some()).then_some(prefix);
            let request = v1::RouteUpdateRequest {
                via: None,
                prefix,
                masquerade,
                description,
                approved,
                inbound,
            };
            RouteCommand::Update { tenant, id, request }
        }
        None if approved == Some(false) => {
            let detail = format!(
                "the route is skipped, because it is not approved and {via} does not advertise \
                 it; to create a static route, remove `approved`"
            );
            planner.note(path, "route_not_found", detail);
            return Ok(());
        }
        None => {
            let via = router.id.text();
            let description = description.unwrap_or_default();
            let request = v1::RouteCreateRequest {
                prefix,
                local_prefix,
                via,
                masquerade,
                description,
                inbound,
            };
            RouteCommand::Create { tenant, id: RouteId(planner.new_id()), request }
        }
    };
    planner.run(path, Command::Route(command))
}
