//! Lists, creates, updates and deletes identity providers. A nil tenant selects the global ones.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::{bytes, uuid_sorted};
use crate::security::address_guard::check_certificates;
use crate::security::cluster_keys::purpose;
use crate::service::list::Params;
use crate::service::provisioning;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output};
use cvlan_core::id::{ProviderId, TenantId};
use cvlan_core::provider::request::client_secret_check;
use cvlan_core::provider::{Provider, ProviderChange, ProviderCommand, provider_unknown};
use cvlan_core::rules::LEVEL_8;
use cvlan_core::rules::kind_of;
use cvlan_core::{Command, State};
use cvlan_proto::v1;
use cvlan_raft::Head;

pub fn list(
    head: &Head<State>,
    tenant: TenantId,
    params: &Params,
) -> Result<Output<v1::ProviderList>, Problem> {
    let q = params.get("q").unwrap_or_default();
    let providers = head.state.providers_of(tenant).filter(|provider| provider.name.contains(q));
    let mut items: Vec<_> = providers.map(|provider| provider.to_proto(&head.state)).collect();
    items.sort_by(|a, b| a.name.cmp(&b.name));
    let total = Some(items.len() as u64);
    items.truncate(params.limit()?);
    Ok(Output { total, ..Output::read(head, v1::ProviderList { items }) })
}

fn find<'s>(state: &'s State, tenant: TenantId, name: &str) -> Result<&'s Provider, Problem> {
    Ok(state.provider_find(tenant, name).ok_or_else(provider_unknown)?)
}

pub fn render(source: Source<'_>, id: ProviderId) -> Result<Rendered<v1::Provider>, Problem> {
    let provider = source.state.providers.get(&id).ok_or_else(provider_unknown)?;
    Ok(Rendered { body: provider.to_proto(source.state), revision: provider.revision.0 })
}

/// Gets a provider by id or exact name.
pub fn get(
    head: &Head<State>,
    tenant: TenantId,
    name: &str,
) -> Result<Output<v1::Provider>, Problem> {
    let provider = find(&head.state, tenant, name)?;
    Ok(render(Source::of(head), provider.id)?.read(head))
}

/// The provider is not contacted: it may be down, and discovery happens at the first login.
pub async fn create(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    request: v1::ProviderRequest,
) -> Result<Output<v1::Provider>, Problem> {
    let id = ProviderId(uuid_sorted(now_ms()));
    write(app, caller, (tenant, id), request, ProviderCommand::Create).await
}

pub async fn update(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    tenant: TenantId,
    name: &str,
    request: v1::ProviderRequest,
) -> Result<Output<v1::Provider>, Problem> {
    let id = find(&head.state, tenant, name)?.id;
    write(app, caller, (tenant, id), request, ProviderCommand::Update).await
}

pub async fn delete(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    tenant: TenantId,
    name: &str,
) -> Result<Output<()>, Problem> {
    let delete = ProviderCommand::Delete { tenant, id: find(&head.state, tenant, name)?.id };
    let response = app.write(caller, Command::Provider(delete)).await?;
    Ok(app.written(&response, ()))
}

async fn write(
    app: &App,
    caller: &Caller,
    (tenant, id): (TenantId, ProviderId),
    mut request: v1::ProviderRequest,
    command: fn(Box<ProviderChange>) -> ProviderCommand,
) -> Result<Output<v1::Provider>, Problem> {
    app.require_level(LEVEL_8)?;
    check_certificates(request.ca_certificate())
        .map_err(|detail| Problem::invalid("provider_invalid", detail))?;
    let seal = |secret: String| -> Result<v1::Sealed, Problem> {
        client_secret_check(&secret)?;
        let cluster = &app.security.cluster_keys.require()?.cluster;
        cluster
            .seal(purpose::PROVIDER_SECRET, bytes(), secret.as_bytes())
            .map_err(Problem::internal)
    };
    let client_secret = request.client_secret.take().map(seal).transpose()?;
    let command = command(Box::new(ProviderChange { tenant, id, request, client_secret }));
    let response = app.write(caller, Command::Provider(command)).await?;
    if response.events.iter().any(|it| kind_of(it) == ("user", "disabled")) {
        provisioning::delete_tokens(app, &caller.actor(), tenant).await?;
    }
    Ok(render(Source::of(&app.log.head()), id)?.written(app, &response))
}
