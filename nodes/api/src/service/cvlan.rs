//! Lists, creates, renames and deletes CVLANs.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::{bytes, uuid_sorted};
use crate::service::list::ListRequest;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output};
use cvlan_core::cvlan::{CvlanCommand, cvlan_unknown};
use cvlan_core::id::{CvlanId, TenantId};
use cvlan_core::rules::LEVEL_8;
use cvlan_core::rules::{LEVEL_9, LEVEL_10};
use cvlan_core::state::{CvlanState, TenantState};
use cvlan_core::{Command, State};
use cvlan_proto::v1;
use cvlan_raft::Head;

/// Lists one page of the tenant's CVLANs.
pub async fn list(
    app: &App,
    tenant: &TenantState,
    request: &ListRequest,
) -> Result<Output<v1::CvlanList>, Problem> {
    let (tenant, query) = (tenant.record.id, request.query(Some(tenant))?);
    let mut page = app.page(request, move |v| v.cvlans(tenant, &query)).await?;
    let head = request.head(app);
    let tenant = head.state.tenants.get(&tenant);
    for item in &mut page.body.items {
        if let Some(cvlan) = tenant.and_then(|tenant| tenant.cvlans.get(&CvlanId::of(&item.id))) {
            item.self_service = cvlan.record.self_service.then_some(true);
            item.approval = cvlan.record.approval.if_on();
            item.apps = cvlan.record.apps.then_some(true);
            item.taildrop = cvlan.record.taildrop.then_some(true);
        }
    }
    Ok(page.map(|p| v1::CvlanList { items: p.items, next_cursor: p.next_cursor }))
}

pub(super) fn find<'a>(tenant: &'a TenantState, name: &str) -> Result<&'a CvlanState, Problem> {
    Ok(tenant.cvlan_find(name).ok_or_else(cvlan_unknown)?)
}

pub fn render(
    source: Source<'_>,
    tenant: TenantId,
    id: CvlanId,
) -> Result<Rendered<v1::Cvlan>, Problem> {
    let cvlan =
        source.tenant(tenant).and_then(|it| it.cvlans.get(&id)).ok_or_else(cvlan_unknown)?;
    let counted = source.context.tenants.get(&tenant).and_then(|it| it.cvlans.get(&id));
    let node_count = counted.map(|it| it.to_proto().node_count).unwrap_or_default();
    let body = v1::Cvlan { node_count, ..cvlan.to_proto() };
    Ok(Rendered { body, revision: cvlan.record.revision.0 })
}

/// Gets a CVLAN by id or exact name.
pub fn get(
    head: &Head<State>,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<v1::Cvlan>, Problem> {
    let cvlan = find(tenant, name)?;
    Ok(render(Source::of(head), tenant.record.id, cvlan.record.id)?.read(head))
}

pub async fn create(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    body: v1::CvlanCreateRequest,
) -> Result<Output<v1::Cvlan>, Problem> {
    let (tenant, id) = (tenant.record.id, CvlanId(uuid_sorted(now_ms())));
    if body.apps() {
        app.require_level(LEVEL_9)?;
        let command = CvlanCommand::CreateForApps { tenant, id, request: body };
        return read_after_write(app, caller, tenant, id, command).await;
    }

    let v1::CvlanCreateRequest { name, ipv4_cidr, ipv6_cidr, .. } = body;
    let command = CvlanCommand::Create {
        tenant,
        id,
        name,
        ipv4: ipv4_cidr,
        ipv6: ipv6_cidr,
        global_id: bytes(),
    };
    read_after_write(app, caller, tenant, id, command).await
}

/// Renames a CVLAN, or changes who may add nodes to it.
pub async fn update(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    name: &str,
    body: v1::CvlanUpdateRequest,
) -> Result<Output<v1::Cvlan>, Problem> {
    let (tenant, id) = (tenant.record.id, find(tenant, name)?.record.id);
    let levels = [
        body.taildrop.map(|_| LEVEL_10),
        body.apps.map(|_| LEVEL_9),
        (body.self_service.is_some() || body.approval.is_some()).then_some(LEVEL_8),
    ];
    let command = match levels.into_iter().flatten().max() {
        Some(level) => {
            app.require_level(level)?;
            CvlanCommand::Change { tenant, id, request: body }
        }
        None => CvlanCommand::Update { tenant, id, name: body.name },
    };
    read_after_write(app, caller, tenant, id, command).await
}

/// Deletes a CVLAN. Rejected while it contains nodes.
pub async fn delete(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<()>, Problem> {
    let (tenant, id) = (tenant.record.id, find(tenant, name)?.record.id);
    let response = app.write(caller, Command::Cvlan(CvlanCommand::Delete { tenant, id })).await?;
    Ok(app.written(&response, ()))
}

async fn read_after_write(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    id: CvlanId,
    command: CvlanCommand,
) -> Result<Output<v1::Cvlan>, Problem> {
    let response = app.write(caller, Command::Cvlan(command)).await?;
    Ok(render(Source::of(&app.log.head()), tenant, id)?.written(app, &response))
}
