//! Converts a Tailscale or Headscale policy for a client that has no converter, such as the web UI.

use crate::service::call::{Call, Reply};
use crate::service::policy::View;
use cvlan_core::Rejection;
use cvlan_core::auth::access::Permission;
use cvlan_core::id::TenantId;
use cvlan_core::policy::rule::omit_descriptions;
use cvlan_core::rules::LEVEL_11;
use cvlan_import::conversion::convert_for_tenant;
use cvlan_import::tailscale::ConversionLimits;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::analysis_pool::Lane;

pub async fn convert(
    Call { cx, body: request, .. }: Call<op::PolicyConvert>,
) -> Reply<v1::PolicyConversion> {
    let tenant = cx.tenant_id();
    if request.users && !cx.caller()?.has_permission(Permission::UsersRead, tenant) {
        let detail = "your role cannot list users; convert the file without users";
        return Err(Rejection::forbidden("forbidden", detail).into());
    }

    let is_superadmin = cx.caller()?.has_permission(Permission::ClusterWrite, TenantId::default());
    let limits =
        if is_superadmin { ConversionLimits::SUPERADMIN } else { ConversionLimits::TENANT };
    let view = View::of(&cx)?;
    view.compute(&cx.app, Lane::Query, move |view| {
        let mut conversion = convert_for_tenant(&view.head.state, &view.tenant, &request, limits)?;
        if view.head.feature_level < LEVEL_11 {
            conversion
                .settings
                .iter_mut()
                .flat_map(|it| &mut it.policy)
                .for_each(omit_descriptions);
        }
        Ok(conversion)
    })
    .await
}
