//! The targets of a DNS record in the tenant's zone can obtain certificates, so the removal of one is a restriction.

use crate::dns::{DnsName, NameKind};
use crate::id::{CvlanId, NameId, NodeId};
use crate::settings::fields::ResourceKind;
use crate::settings::grants::Part;
use crate::settings::resource::new_value;
use crate::state::TenantState;
use crate::state::ledger::{Entry, Setting};
use cvlan_proto::v1::{FieldChange, ResourceChange};
use std::sync::Arc;

/// The field of a record that lists its targets.
pub(super) const TARGETS: &str = "to";

/// The CVLAN and the name of a changed record or domain.
pub(super) fn changed_name(tenant: &TenantState, change: &ResourceChange) -> (CvlanId, DnsName) {
    match tenant.names.get(NameId::of(&change.id)) {
        Some(current) => (current.cvlan, current.name.clone()),
        None => (
            CvlanId::of(new_value(change, "cvlan")),
            DnsName::from_stored(new_value(change, "name")),
        ),
    }
}

/// The new targets that could obtain certificates. If a command has removed one of them, the targets that it would displace
/// count too: a stale file must not leave a service without a target after it has moved.
pub(super) fn certificate_grants(tenant: &TenantState, change: &ResourceChange) -> Vec<Part> {
    let (cvlan, name) = changed_name(tenant, change);
    let targets =
        tenant.name_in_zone(&name).and(change.fields.iter().find(|it| it.field == TARGETS));
    let Some(FieldChange { before, after, .. }) = targets else { return Vec::new() };

    let has_client = |id: NodeId| tenant.nodes.get(&id).is_none_or(|node| node.has_client());
    let added = after.iter().filter(|it| !is_target(tenant, cvlan, &name, it));
    let mut members = Vec::from_iter(added.filter(|it| it.parse().is_ok_and(has_client)));
    if members.iter().any(|it| target_edit(tenant, cvlan, &name, it).is_some()) {
        members.extend(before.iter().filter(|it| !after.contains(it)));
    }
    let part = |it: &String| Part::Member { field: TARGETS.to_owned(), member: it.clone() };
    members.into_iter().map(part).collect()
}

/// The last command that added or removed this target. `NAME` and `*.NAME` grant the same certificates, so a node that is in
/// neither stays out of both.
pub(super) fn target_edit<'t>(
    tenant: &'t TenantState,
    cvlan: CvlanId,
    name: &DnsName,
    target: &str,
) -> Option<&'t Arc<Entry>> {
    let edit_of = |name: &DnsName| {
        let record = Setting::dns_name(ResourceKind::Name.as_str(), cvlan, &name.stored());
        tenant.ledger.edit(&record.member(target))
    };
    let exact = tenant.name_in_zone(name)?;
    let forms = [exact.to_owned(), format!("*.{exact}")].map(DnsName::Absolute);
    let is_in_neither = !forms.iter().any(|form| is_target(tenant, cvlan, form, target));
    edit_of(name).or_else(|| forms.iter().find_map(edit_of).filter(|_| is_in_neither))
}

fn is_target(tenant: &TenantState, cvlan: CvlanId, name: &DnsName, target: &str) -> bool {
    let record = tenant.names.find(cvlan, NameKind::Record, name);
    record.is_some_and(|record| record.targets().any(|it| it == target))
}
