//! Custom DNS records and split DNS domains. Core resolves their targets and checks the roles.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::list::Params;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output, cvlan};
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::dns::{NameCommand, NameEntry, NameKind};
use cvlan_core::id::{NameId, TenantId};
use cvlan_core::rules::LEVEL_8;
use cvlan_core::state::TenantState;
use cvlan_core::{Command, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::sync::Arc;

/// The API's representation of a record or of a domain.
pub trait Resource: Sized {
    const KIND: NameKind;
    type List;
    type Create;
    type Update;

    fn new(entry: &NameEntry, tenant: &TenantState) -> Self;
    fn list(items: Vec<Self>, next_cursor: String) -> Self::List;
    /// The fields that `q` searches.
    fn search_texts(&self) -> impl Iterator<Item = &String>;
    fn create_command(tenant: TenantId, id: NameId, request: Self::Create) -> NameCommand;
    fn update_command(tenant: TenantId, id: NameId, request: Self::Update) -> NameCommand;
}

impl Resource for v1::DnsName {
    const KIND: NameKind = NameKind::Record;
    type List = v1::DnsNameList;
    type Create = v1::DnsNameCreateRequest;
    type Update = v1::DnsNameUpdateRequest;

    fn new(entry: &NameEntry, tenant: &TenantState) -> Self {
        entry.to_record_proto(tenant)
    }

    fn list(items: Vec<Self>, next_cursor: String) -> Self::List {
        v1::DnsNameList { items, next_cursor }
    }

    fn search_texts(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.nodes).chain(&self.addresses)
    }

    fn create_command(tenant: TenantId, id: NameId, request: Self::Create) -> NameCommand {
        NameCommand::CreateRecord { tenant, id, request }
    }

    fn update_command(tenant: TenantId, id: NameId, request: Self::Update) -> NameCommand {
        NameCommand::UpdateRecord { tenant, id, request }
    }
}

impl Resource for v1::DnsDomain {
    const KIND: NameKind = NameKind::Domain;
    type List = v1::DnsDomainList;
    type Create = v1::DnsDomainCreateRequest;
    type Update = v1::DnsDomainUpdateRequest;

    fn new(entry: &NameEntry, tenant: &TenantState) -> Self {
        entry.to_domain_proto(tenant)
    }

    fn list(items: Vec<Self>, next_cursor: String) -> Self::List {
        v1::DnsDomainList { items, next_cursor }
    }

    fn search_texts(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.servers)
    }

    fn create_command(tenant: TenantId, id: NameId, request: Self::Create) -> NameCommand {
        NameCommand::CreateDomain { tenant, id, request }
    }

    fn update_command(tenant: TenantId, id: NameId, request: Self::Update) -> NameCommand {
        NameCommand::UpdateDomain { tenant, id, request }
    }
}

/// Finds an entry by id, or by a name that only one CVLAN of the tenant has.
pub(super) fn find<'a>(
    tenant: &'a TenantState,
    kind: NameKind,
    text: &str,
) -> Result<&'a Arc<NameEntry>, Problem> {
    let mut named = tenant.names.iter().filter(|it| it.kind() == kind && it.is_named(tenant, text));
    match (named.next(), named.next(), kind) {
        (Some(entry), None, _) => Ok(entry),
        (Some(_), Some(_), _) => {
            let detail = format!("several CVLANs of this tenant have {text}; specify it by id");
            Err(Problem::new(http::StatusCode::CONFLICT, "name_ambiguous", detail))
        }
        (None, _, NameKind::Record) => Ok(tenant.record_find(text)?),
        (None, _, NameKind::Domain) => Ok(tenant.domain_find(text)?),
    }
}

/// Lists one page, sorted by name. The cursor is the sort key of the previous page's last item.
pub fn list<R: Resource>(
    head: &Head<State>,
    tenant: &TenantState,
    params: &Params,
) -> Result<Output<R::List>, Problem> {
    let only_cvlan = params.get("cvlan").map(|name| cvlan::find(tenant, name)).transpose()?;
    let q = params.get("q").unwrap_or_default().to_ascii_lowercase();
    let entries = tenant.names.iter().filter(|entry| {
        entry.kind() == R::KIND
            && only_cvlan.is_none_or(|cvlan| cvlan.record.id == entry.cvlan)
            && params.get("name").is_none_or(|text| entry.is_named(tenant, text))
    });
    let keyed = entries.filter_map(|entry| {
        let name = entry.name.absolute(&tenant.cvlans.get(&entry.cvlan)?.record);
        Some((format!("{name},{}", entry.id), R::new(entry, tenant)))
    });
    let mut items: Vec<_> =
        keyed.filter(|(_, item)| item.search_texts().any(|text| text.contains(&q))).collect();
    items.sort_by(|a, b| a.0.cmp(&b.0));
    let (total, limit) = (items.len() as u64, params.limit()?);
    items.retain(|(key, _)| key.as_str() > params.get("cursor").unwrap_or_default());
    let last = items.get(limit - 1).filter(|_| items.len() > limit);
    let next_cursor = last.map(|(key, _)| key.clone()).unwrap_or_default();
    let page = R::list(items.into_iter().take(limit).map(|(_, item)| item).collect(), next_cursor);
    Ok(Output { total: Some(total), ..Output::read(head, page) })
}

pub fn render<R: Resource>(
    source: Source<'_>,
    tenant: TenantId,
    id: NameId,
) -> Result<Rendered<R>, Problem> {
    let tenant = source.tenant(tenant).ok_or_else(tenant_unknown)?;
    let entry = find(tenant, R::KIND, &id.text())?;
    Ok(Rendered { body: R::new(entry, tenant), revision: entry.revision.0 })
}

pub fn get<R: Resource>(
    head: &Head<State>,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<R>, Problem> {
    let entry = find(tenant, R::KIND, name)?;
    Ok(render(Source::of(head), tenant.record.id, entry.id)?.read(head))
}

pub async fn create<R: Resource>(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    request: R::Create,
) -> Result<Output<R>, Problem> {
    let (tenant, id) = (tenant.record.id, NameId(uuid_sorted(now_ms())));
    read_after_write(app, caller, tenant, id, R::create_command(tenant, id, request)).await
}

pub async fn update<R: Resource>(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    name: &str,
    request: R::Update,
) -> Result<Output<R>, Problem> {
    let (tenant, id) = (tenant.record.id, find(tenant, R::KIND, name)?.id);
    read_after_write(app, caller, tenant, id, R::update_command(tenant, id, request)).await
}

pub async fn delete<R: Resource>(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<()>, Problem> {
    app.require_level(LEVEL_8)?;
    let (tenant, id) = (tenant.record.id, find(tenant, R::KIND, name)?.id);
    let response = app.write(caller, Command::Name(NameCommand::Delete { tenant, id })).await?;
    Ok(app.written(&response, ()))
}

async fn read_after_write<R: Resource>(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    id: NameId,
    command: NameCommand,
) -> Result<Output<R>, Problem> {
    app.require_level(LEVEL_8)?;
    let response = app.write(caller, Command::Name(command)).await?;
    Ok(render(Source::of(&app.log.head()), tenant, id)?.written(app, &response))
}
