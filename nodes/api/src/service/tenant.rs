//! Creates, lists, updates and deletes tenants.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::{bytes, uuid, uuid_sorted};
use crate::security::cluster_keys::purpose;
use crate::service::list::ListRequest;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output};
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::id::{KeyId, TenantId};
use cvlan_core::state::TenantState;
use cvlan_core::tenant::{SigningKey, TenantCommand};
use cvlan_core::{Command, State};
use cvlan_proto::v1;
use cvlan_raft::Head;

/// A page of tenants: all of them for a global user, else the caller's own.
pub async fn list(
    app: &App,
    caller: &Caller,
    list_params: &ListRequest,
) -> Result<Output<v1::TenantList>, Problem> {
    let query = list_params.query(None)?;
    let tenant = caller.session.tenant();
    let only = (!tenant.is_nil()).then_some(tenant);
    let page = app.page(list_params, move |v| v.tenants(only, &query)).await?;
    Ok(page.map(|p| v1::TenantList { items: p.items, next_cursor: p.next_cursor }))
}

pub fn render(source: Source<'_>, id: TenantId) -> Result<Rendered<v1::Tenant>, Problem> {
    let tenant = source.tenant(id).ok_or_else(tenant_unknown)?;
    let counted = source.context.tenants.get(&id).map(|it| it.to_proto()).unwrap_or_default();
    let body = v1::Tenant {
        cvlan_count: counted.cvlan_count,
        node_count: counted.node_count,
        ..tenant.to_proto()
    };
    Ok(Rendered { body, revision: tenant.record.revision.0 })
}

pub fn get(head: &Head<State>, tenant: &TenantState) -> Result<Output<v1::Tenant>, Problem> {
    Ok(render(Source::of(head), tenant.record.id)?.read(head))
}

/// Creates a tenant with a server-held signing key.
pub async fn create(
    app: &App,
    caller: &Caller,
    body: v1::TenantCreateRequest,
) -> Result<Output<v1::Tenant>, Problem> {
    let id = TenantId(uuid_sorted(now_ms()));
    let seed = bytes::<32>();
    let key = SigningKey {
        id: KeyId(uuid()),
        public_key: ed25519_dalek::SigningKey::from_bytes(&seed).verifying_key().to_bytes(),
        seed: Some(
            app.security
                .cluster_keys
                .require()?
                .cluster
                .seal(purpose::SIGNING_SEED, bytes(), &seed)
                .map_err(Problem::internal)?,
        ),
    };
    let command = TenantCommand::Create { id, slug: body.slug, name: body.name, key };
    read_after_write(app, caller, id, command).await
}

/// Changes the display name.
pub async fn update(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    body: v1::TenantUpdateRequest,
) -> Result<Output<v1::Tenant>, Problem> {
    let id = tenant.record.id;
    read_after_write(app, caller, id, TenantCommand::Update { id, name: body.name }).await
}

/// Deletes a tenant. Rejected while it has CVLANs or users.
pub async fn delete(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
) -> Result<Output<()>, Problem> {
    let response =
        app.write(caller, Command::Tenant(TenantCommand::Delete { id: tenant.record.id })).await?;
    Ok(app.written(&response, ()))
}

async fn read_after_write(
    app: &App,
    caller: &Caller,
    id: TenantId,
    command: TenantCommand,
) -> Result<Output<v1::Tenant>, Problem> {
    let response = app.write(caller, Command::Tenant(command)).await?;
    Ok(render(Source::of(&app.log.head()), id)?.written(app, &response))
}
