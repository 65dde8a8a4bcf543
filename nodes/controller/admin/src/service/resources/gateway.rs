//! Gateways: configured by administrators and hosted by vrouters.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use cvlan_core::Command;
use cvlan_core::cvlan::cvlan_unknown;
use cvlan_core::gateway::{Gateway, GatewayCommand, hosted_gateways, no_gateway};
use cvlan_core::id::{CvlanId, TenantId};
use cvlan_core::rules::GATEWAYS_LEVEL;
use cvlan_core::state::{CvlanState, TenantState};
use cvlan_core::vrouter::vrouter_unknown;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Every cluster member rechecks its machines within this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns one page of gateways, sorted by CVLAN name.
fn page<'a>(
    cx: &CallContext,
    gateways: impl Iterator<Item = &'a Arc<Gateway>>,
) -> Reply<v1::GatewayList> {
    let state = &cx.head.state;
    let mut found: Vec<_> = gateways.map(|gateway| (gateway, gateway.to_proto(state))).collect();
    found.retain(|(_, item)| item.cvlan.contains(cx.search()));
    found.sort_by(|(_, a), (_, b)| (&a.cvlan, &a.tenant).cmp(&(&b.cvlan, &b.tenant)));
    let counted = |(gateway, item): (&Arc<Gateway>, _)| v1::Gateway {
        device_count: gateway.device_count(state),
        ..item
    };
    Ok(cx
        .unpaged(found)?
        .map(|it| v1::GatewayList { items: it.into_iter().map(counted).collect() }))
}

/// Lists a tenant's gateways.
pub async fn list(Call { cx, .. }: Call<op::GatewayList>) -> Reply<v1::GatewayList> {
    page(&cx, cx.tenant()?.gateways.values())
}

/// Lists the gateways that a vrouter hosts, across all tenants.
pub async fn of_vrouter(
    Call { cx, path, .. }: Call<op::VrouterGatewayList>,
) -> Reply<v1::GatewayList> {
    let id = cx.head.state.vrouter_find(&path.vrouter).ok_or_else(vrouter_unknown)?.id;
    page(&cx, hosted_gateways(&cx.head.state, id).map(|(_, gateway)| gateway))
}

fn cvlan_find<'a>(tenant: &'a TenantState, name: &str) -> Result<&'a Arc<CvlanState>, Problem> {
    Ok(tenant.cvlan_find(name).ok_or_else(cvlan_unknown)?)
}

impl Collection for v1::Gateway {
    type Id = CvlanId;
    type Delete = op::GatewayDelete;
    const LEVEL: u32 = GATEWAYS_LEVEL;

    fn find(cx: &CallContext, name: &str) -> Result<CvlanId, Problem> {
        Ok(cvlan_find(cx.tenant()?, name)?.record.id)
    }

    /// Omits the devices, which only [`get`] lists.
    fn render(source: Source<'_>, id: CvlanId) -> Result<Rendered<Self>, Problem> {
        let gateway =
            source.tenant().and_then(|it| it.gateways.get(&id)).ok_or_else(|| no_gateway(""))?;
        Ok(Rendered { body: gateway.to_proto(source.context), revision: gateway.revision.0 })
    }

    fn delete_command(tenant: TenantId, id: CvlanId) -> Command {
        Command::Gateway(GatewayCommand::Unset { tenant, cvlan: id })
    }
}

/// Gets a CVLAN's gateway, with the devices that connect through it.
pub async fn get(Call { cx, path, .. }: Call<op::GatewayGet>) -> Reply<v1::Gateway> {
    let tenant = cx.tenant()?;
    let record = &cvlan_find(tenant, &path.cvlan)?.record;
    let gateway = tenant.gateways.get(&record.id).ok_or_else(|| no_gateway(&record.name))?;
    let body = gateway.to_proto_with_devices(&cx.head.state);
    Ok(cx.read(body).revision(gateway.revision.0))
}

/// Assigns a CVLAN's gateway to a vrouter.
pub async fn set(Call { cx, path, body: request }: Call<op::GatewaySet>) -> Reply<v1::Gateway> {
    let tenant_state = cx.tenant()?;
    cx.app.require_level(GATEWAYS_LEVEL)?;
    let tenant = cx.tenant_id();
    let cvlan = cvlan_find(tenant_state, &path.cvlan)?.record.id;
    let command = GatewayCommand::Set { tenant, cvlan, request };
    let is_new = !tenant_state.gateways.contains_key(&cvlan);
    let response = cx.app.write(cx.caller()?, Command::Gateway(command)).await?;
    if is_new && cx.app.streams.may_have_old(&cx.app.log.head().state, cx.app.member) {
        // Cluster members only now report which agents are too old for gateways, and the response
        // lists them.
        sleep(CHECK_INTERVAL).await;
    }
    cx.written(&response, cvlan)
}
