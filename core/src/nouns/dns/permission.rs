//! Which names need more than the role `member`.

use crate::auth::access::{Permission, permit};
use crate::id::CvlanId;
use crate::meta::Meta;
use crate::name::RESERVED_LABELS;
use crate::rejection::Rejection;
use crate::state::name_table::DnsName;
use crate::state::{State, TenantState};

pub(super) fn permit_name(
    state: &State,
    meta: &Meta,
    tenant: &TenantState,
    name: &DnsName,
) -> Result<(), Rejection> {
    let cause = match name {
        DnsName::Absolute(_) => "is outside the CVLAN's own zone",
        DnsName::Relative(label) if RESERVED_LABELS.contains(&&**label) => {
            "is one that hosts query for automatic configuration"
        }
        DnsName::Relative(_) => return Ok(()),
    };
    permit(state, &meta.actor, Permission::DnsRedirect, tenant.record.id).map_err(|_| {
        let detail =
            format!("DNS name {:?} {cause}, so it needs the role tenantadmin", name.labels());
        Rejection::forbidden("forbidden", detail)
    })
}

/// Deleting a CVLAN needs the role that deleting its entries needs.
pub(crate) fn permit_cvlan_delete(
    state: &State,
    meta: &Meta,
    tenant: &TenantState,
    cvlan: CvlanId,
) -> Result<(), Rejection> {
    tenant.names.in_cvlan(cvlan).try_for_each(|it| permit_name(state, meta, tenant, &it.name))
}
