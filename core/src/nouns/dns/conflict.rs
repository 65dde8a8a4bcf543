//! Keeps records and domains apart from the names of nodes, of controllers and of the CVLAN's zone.

use super::syntax::{reserved, strip_zone, zones};
use crate::id::CvlanId;
use crate::rejection::Rejection;
use crate::state::name_table::{DnsName, NameKind};
use crate::state::{CvlanState, State, TenantState};

fn taken(detail: String) -> Rejection {
    Rejection::conflict("dns_name_taken", detail).at_field("name")
}

impl TenantState {
    fn has_record(&self, cvlan: CvlanId, label: &str) -> bool {
        !self.names.is_empty()
            && self.names.find(cvlan, NameKind::Record, &DnsName::Relative(label.into())).is_some()
    }

    /// Returns true if the rollback of a pending change would create this record again.
    fn would_restore_record(&self, cvlan: CvlanId, label: &str) -> bool {
        let items = self.pending_changes.iter().flat_map(|change| change.items());
        items.filter(|item| item.kind == "name" && item.action == "create").any(|item| {
            let has = |field, value: &str| {
                item.fields.iter().any(|it| it.field == field && it.after == [value])
            };
            has("name", label) && has("cvlan", &cvlan.text())
        })
    }

    /// Returns true if a node or a record of the CVLAN has this label.
    pub fn is_name_taken(&self, cvlan: &CvlanState, label: &str) -> bool {
        let id = cvlan.record.id;
        self.node_named(cvlan, label).is_some()
            || self.has_record(id, label)
            || self.would_restore_record(id, label)
    }

    /// Rejects a node name that a record has.
    pub(crate) fn check_no_record(&self, cvlan: CvlanId, label: &str) -> Result<(), Rejection> {
        let cause = if self.has_record(cvlan, label) {
            "already exists in this CVLAN; choose another name, or delete the record"
        } else if self.would_restore_record(cvlan, label) {
            "will be restored if its pending deletion is rolled back; choose another name, or \
             first confirm the deletion with `cvlanctl change confirm`"
        } else {
            return Ok(());
        };
        Err(taken(format!("the DNS record {label:?} {cause}")))
    }

    /// Rejects a new name of a CVLAN whose zone would contain one of its absolute names, or would move a record onto
    /// the name of a controller.
    pub(crate) fn check_zone_free(
        &self,
        state: &State,
        cvlan: CvlanId,
        name: &str,
    ) -> Result<(), Rejection> {
        for entry in self.names.in_cvlan(cvlan).filter(|entry| entry.name.is_relative()) {
            check_no_controller(state, (self, name), &entry.name)?;
        }
        let zones = zones(self, name);
        let outside = self.names.in_cvlan(cvlan).filter(|entry| !entry.name.is_relative());
        let mut names = outside.map(|entry| entry.name.labels());
        match names.find(|name| zones.iter().any(|zone| strip_zone(name, zone).is_some())) {
            Some(inside) => Err(taken(format!(
                "the DNS name {inside} would be in the zone of CVLAN {name}; delete that \
                 DNS name first"
            ))),
            None => Ok(()),
        }
    }
}

/// The host of a URL, in lower case and without a trailing dot.
fn host_of(url: &str) -> Option<String> {
    let host = url.split_once("://")?.1.split([':', '/']).next()?;
    Some(host.trim_end_matches('.').to_ascii_lowercase())
}

pub(super) fn controller_hosts(state: &State) -> Vec<String> {
    let urls = [state.node_urls(), state.api_urls()].concat();
    urls.iter().filter_map(|url| host_of(url)).collect()
}

/// Agents resolve these names locally, but a browser or `cvlanctl` behind a gateway would be redirected.
fn check_no_controller(
    state: &State,
    (tenant, cvlan): (&TenantState, &str),
    name: &DnsName,
) -> Result<(), Rejection> {
    let mut forms = vec![name.labels().to_owned()];
    if let DnsName::Relative(labels) = name {
        forms.retain(|form| !form.contains('.'));
        forms.extend(zones(tenant, cvlan).map(|zone| format!("{labels}.{zone}")));
    }
    let covers = |form: &String, host: &String| {
        form.strip_prefix('*').map_or(form == host, |parent| host.ends_with(parent))
    };
    match controller_hosts(state)
        .into_iter()
        .find(|host| forms.iter().any(|form| covers(form, host)))
    {
        Some(host) => Err(reserved(format!(
            "{:?} in CVLAN {cvlan} would redirect {host}, the name of a controller; choose another name",
            name.labels()
        ))),
        None => Ok(()),
    }
}

/// Rejects a record with the name under which a token is about to enrol a machine.
pub(super) fn check_no_token(
    tenant: &TenantState,
    cvlan: &CvlanState,
    name: &DnsName,
    now_ms: u64,
) -> Result<(), Rejection> {
    let DnsName::Relative(label) = name else { return Ok(()) };
    match tenant.reserving_token(cvlan.record.id, label, now_ms) {
        Some(token) => Err(taken(format!(
            "token {} enrols a machine named {label}; choose another name, or delete that token",
            token.id
        ))),
        None => Ok(()),
    }
}

/// Checks the name of a new record or domain.
pub(super) fn check_available(
    state: &State,
    (tenant, cvlan): (&TenantState, &CvlanState),
    kind: NameKind,
    name: &DnsName,
) -> Result<(), Rejection> {
    check_no_controller(state, (tenant, &*cvlan.record.name), name)?;
    let absolute = name.absolute(&cvlan.record);
    if tenant.names.find(cvlan.record.id, kind, name).is_some() {
        return Err(taken(format!("{absolute} already exists in this CVLAN; update it instead")));
    }
    if name.is_relative() && tenant.node_named(cvlan, name.labels()).is_some() {
        return Err(taken(format!("{absolute} is the name of a node; choose another name")));
    }
    Ok(())
}
