//! A tenant's public zone. A superadmin sets it, and its parent domain delegates it to the controllers.

use super::conflict::controller_hosts;
use super::syntax::parse_host;
use crate::event::{Stamp, timestamp};
use crate::id::TenantId;
use crate::name::DOMAIN;
use crate::rejection::Rejection;
use crate::state::zone::{Zone, is_within};
use crate::state::{State, TenantState};
use cvlan_proto::v1;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of a zone's name servers.
pub const NAME_SERVERS_MAX: usize = 7;
/// Maximum length of a zone's name. It leaves space for a label and for the prefix of its challenges.
const ZONE_LEN_MAX: usize = 173;

fn invalid(field: &str, detail: String) -> Rejection {
    Rejection::invalid("zone_invalid", detail).at_field(field)
}

fn conflict(field: &str, detail: String) -> Rejection {
    Rejection::conflict("zone_conflict", detail).at_field(field)
}

pub fn zone_unknown() -> Rejection {
    let detail =
        "this tenant has no public DNS zone; a superadmin sets one with `cvlanctl tenant zone set`";
    Rejection::not_found("zone_not_found", detail)
}

fn parse_public_name(field: &str, text: &str) -> Result<String, Rejection> {
    let name = parse_host(text.trim()).map_err(|error| invalid(field, error.detail))?;
    if is_within(&name, DOMAIN) || is_within(&name, "local") {
        let detail =
            format!("{name} is not in the public DNS; use a name in a domain that you own");
        return Err(invalid(field, detail));
    }
    Ok(name)
}

fn parse_name_servers(texts: &[String]) -> Result<Vec<String>, Rejection> {
    if !(1..=NAME_SERVERS_MAX).contains(&texts.len()) {
        let detail = format!(
            "a zone needs 1 to {NAME_SERVERS_MAX} name servers: the public host names of controllers"
        );
        return Err(invalid("nameServers", detail));
    }
    let names = texts.iter().map(|text| parse_public_name("nameServers", text));
    Ok(Vec::from_iter(names.collect::<Result<BTreeSet<_>, _>>()?))
}

/// A node with a certificate for a controller's name could pose as that controller.
pub fn check_no_controller(state: &State, zone: &str) -> Result<(), Rejection> {
    let Some(host) = controller_hosts(state).into_iter().find(|host| is_within(host, zone)) else {
        return Ok(());
    };
    let detail = format!(
        "the zone {zone} contains {host}, the name of a controller; use a subdomain that serves no other purpose"
    );
    Err(conflict("name", detail))
}

/// The controllers publish no addresses, so nothing resolves a name server that is inside a zone.
fn check_resolvable(name_servers: &[String], zone: &str) -> Result<(), Rejection> {
    let Some(server) = name_servers.iter().find(|server| is_within(server, zone)) else {
        return Ok(());
    };
    let detail = format!(
        "the name server {server} would be inside the zone {zone}, where no name has a public \
         address; make the zone a subdomain that does not contain {server}"
    );
    Err(conflict("nameServers", detail))
}

/// Returns `None` if the tenant already has these settings. Only a superadmin gets here, so errors may name other tenants.
pub(crate) fn decide_set(
    state: &State,
    tenant: &TenantState,
    request: &v1::ZoneSetRequest,
) -> Result<Option<v1::TenantZoneSet>, Rejection> {
    let name = parse_public_name("name", &request.name)?;
    if name.len() > ZONE_LEN_MAX {
        return Err(invalid(
            "name",
            format!("a zone's name can have at most {ZONE_LEN_MAX} characters"),
        ));
    }
    let name_servers = parse_name_servers(&request.name_servers)?;
    check_no_controller(state, &name)?;
    check_resolvable(&name_servers, &name)?;

    let others = state.zones.values().filter(|id| **id != tenant.record.id);
    for other in others.filter_map(|id| state.tenants.get(id)) {
        let Some(zone) = &other.zone else { continue };
        if zone.contains(&name) || is_within(&zone.name, &name) {
            let detail = format!(
                "{name} overlaps {}, the zone of tenant {}; give each tenant its own subdomain",
                zone.name, other.record.slug
            );
            return Err(conflict("name", detail));
        }
        check_resolvable(&name_servers, &zone.name)?;
        check_resolvable(&zone.name_servers, &name)?;
    }

    let current = tenant.zone.as_deref();
    let is_unchanged =
        current.is_some_and(|it| *it.name == *name && it.name_servers == name_servers);
    let tenant_id = tenant.record.id.text();
    Ok((!is_unchanged).then_some(v1::TenantZoneSet { tenant_id, name, name_servers }))
}

/// A change of the name servers alone keeps the challenges.
pub(crate) fn apply_set(state: &mut State, stamp: Stamp, event: &v1::TenantZoneSet) {
    let id = TenantId::of(&event.tenant_id);
    let current = state.tenants.get(&id).and_then(|tenant| tenant.zone.as_deref());
    let zone = Zone {
        name: event.name.as_str().into(),
        name_servers: event.name_servers.clone(),
        updated_ms: stamp.time_ms,
        ..current.filter(|zone| *zone.name == *event.name).cloned().unwrap_or_default()
    };
    replace(state, id, Some(zone));
}

/// Keeps the index of zones in step.
pub(crate) fn replace(state: &mut State, id: TenantId, zone: Option<Zone>) {
    let Some(tenant) = state.tenant_mut(id) else { return };
    let name = zone.as_ref().map(|zone| zone.name.clone());
    if let Some(former) = std::mem::replace(&mut tenant.zone, zone.map(Arc::new)) {
        state.zones.remove(&former.name);
    }
    state.zones.extend(name.map(|name| (name, id)));
}

impl State {
    /// Finds the zone that contains a name in lower case, and its tenant.
    pub fn zone_containing(&self, name: &str) -> Option<(&TenantState, &Zone)> {
        let mut domains = std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1));
        let tenant = self.tenants.get(domains.find_map(|domain| self.zones.get(domain))?)?;
        Some((tenant, tenant.zone.as_deref()?))
    }
}

impl Zone {
    pub fn to_proto(&self, tenant: &TenantState) -> v1::Zone {
        let records = tenant.names.records().filter(|it| tenant.certificate_name(it).is_some());
        let mut records = Vec::from_iter(records.map(|record| record.to_record_proto(tenant)));
        records.sort_by(|a, b| (&a.name, &a.cvlan).cmp(&(&b.name, &b.cvlan)));
        v1::Zone {
            name: self.name.to_string(),
            name_servers: self.name_servers.clone(),
            records,
            updated_at: Some(timestamp(self.updated_ms)),
            revision: tenant.record.revision.0,
        }
    }
}
