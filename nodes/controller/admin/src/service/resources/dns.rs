//! Custom DNS records and split DNS domains. Core resolves their targets and checks the roles.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection;
use crate::service::collection::{Collection, Rendered, Source};
use crate::service::resources::{cvlan, dns_access};
use cvlan_core::Command;
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::dns::{NameCommand, NameEntry, NameKind};
use cvlan_core::id::{NameId, TenantId};
use cvlan_core::rules::LEVEL_8;
use cvlan_core::state::TenantState;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::uuid_sorted;
use cvlan_runtime::service::Output;
use std::sync::Arc;

/// The API's representation of a record or of a domain.
pub trait Entry: Sized {
    const KIND: NameKind;
    type Delete: op::Routed;

    fn new(entry: &NameEntry, tenant: &TenantState) -> Self;
    /// The fields that `q` searches.
    fn search_texts(&self) -> impl Iterator<Item = &String>;
}

impl Entry for v1::DnsName {
    const KIND: NameKind = NameKind::Record;
    type Delete = op::NameDelete;

    fn new(entry: &NameEntry, tenant: &TenantState) -> Self {
        entry.to_record_proto(tenant)
    }

    fn search_texts(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.nodes).chain(&self.addresses)
    }
}

impl Entry for v1::DnsDomain {
    const KIND: NameKind = NameKind::Domain;
    type Delete = op::DomainDelete;

    fn new(entry: &NameEntry, tenant: &TenantState) -> Self {
        entry.to_domain_proto(tenant)
    }

    fn search_texts(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.servers)
    }
}

/// Finds an entry by id, or by a name that only one CVLAN of the tenant has.
pub(in crate::service) fn find<'a>(
    tenant: &'a TenantState,
    kind: NameKind,
    text: &str,
) -> Result<&'a Arc<NameEntry>, Problem> {
    let mut named = tenant.names.iter().filter(|it| it.kind() == kind && it.is_named(tenant, text));
    match (named.next(), named.next(), kind) {
        (Some(entry), None, _) => Ok(entry),
        (Some(_), Some(_), _) => {
            let detail = format!(
                "several CVLANs of this tenant have the DNS name {text}; specify the record or \
                 domain by its id"
            );
            Err(Problem::new(http::StatusCode::CONFLICT, "name_ambiguous", detail))
        }
        (None, _, NameKind::Record) => Ok(tenant.record_find(text)?),
        (None, _, NameKind::Domain) => Ok(tenant.domain_find(text)?),
    }
}

/// Returns one page and the next cursor, sorted by name. The cursor is the sort key of the previous page's last item.
fn page<R: Entry>(cx: &CallContext) -> Reply<(Vec<R>, String)> {
    let (tenant, params) = (cx.tenant()?, &cx.query);
    let only_cvlan = params.get("cvlan").map(|name| cvlan::find(tenant, name)).transpose()?;
    let q = cx.search().to_ascii_lowercase();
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
    let items = items.into_iter().take(limit).map(|(_, item)| item).collect();
    Ok(Output { total: Some(total), ..cx.read((items, next_cursor)) })
}

impl<R: Entry> Collection for R {
    type Id = NameId;
    type Delete = <R as Entry>::Delete;
    const LEVEL: u32 = LEVEL_8;

    fn find(cx: &CallContext, name: &str) -> Result<NameId, Problem> {
        Ok(find(cx.tenant()?, R::KIND, name)?.id)
    }

    fn render(source: Source<'_>, id: NameId) -> Result<Rendered<Self>, Problem> {
        let tenant = source.tenant().ok_or_else(tenant_unknown)?;
        let entry = find(tenant, R::KIND, &id.text())?;
        Ok(Rendered { body: R::new(entry, tenant), revision: entry.revision.0 })
    }

    fn delete_command(tenant: TenantId, id: NameId) -> Command {
        Command::Name(NameCommand::Delete { tenant, id })
    }
}

pub async fn list_records(Call { cx, .. }: Call<op::NameList>) -> Reply<v1::DnsNameList> {
    Ok(page(&cx)?.map(|(items, next_cursor)| v1::DnsNameList { items, next_cursor }))
}

pub async fn create_record(Call { cx, body, .. }: Call<op::NameCreate>) -> Reply<v1::DnsName> {
    let id = NameId(uuid_sorted(now_ms()));
    let command = NameCommand::CreateRecord { tenant: cx.tenant_id(), id, request: body };
    cx.write_resource(id, Command::Name(command)).await
}

pub async fn update_record(Call { cx, path, body }: Call<op::NameUpdate>) -> Reply<v1::DnsName> {
    let id = v1::DnsName::find(&cx, &path.name)?;
    let command = NameCommand::UpdateRecord { tenant: cx.tenant_id(), id, request: body };
    cx.write_resource(id, Command::Name(command)).await
}

pub async fn list_domains(Call { cx, .. }: Call<op::DomainList>) -> Reply<v1::DnsDomainList> {
    let mut page = page(&cx)?.map(|(items, next_cursor)| v1::DnsDomainList { items, next_cursor });
    add_warnings(&cx, &mut page.body.items).await?;
    Ok(page)
}

pub async fn get_domain(call: Call<op::DomainGet>) -> Reply<v1::DnsDomain> {
    with_warnings(&call.cx.clone(), collection::get(call).await?).await
}

pub async fn create_domain(Call { cx, body, .. }: Call<op::DomainCreate>) -> Reply<v1::DnsDomain> {
    let id = NameId(uuid_sorted(now_ms()));
    let command = NameCommand::CreateDomain { tenant: cx.tenant_id(), id, request: body };
    with_warnings(&cx, cx.write_resource(id, Command::Name(command)).await?).await
}

pub async fn update_domain(
    Call { cx, path, body }: Call<op::DomainUpdate>,
) -> Reply<v1::DnsDomain> {
    let id = v1::DnsDomain::find(&cx, &path.domain)?;
    let command = NameCommand::UpdateDomain { tenant: cx.tenant_id(), id, request: body };
    with_warnings(&cx, cx.write_resource(id, Command::Name(command)).await?).await
}

async fn with_warnings(
    cx: &CallContext,
    mut domain: Output<v1::DnsDomain>,
) -> Reply<v1::DnsDomain> {
    add_warnings(cx, std::slice::from_mut(&mut domain.body)).await?;
    Ok(domain)
}

async fn add_warnings(cx: &CallContext, domains: &mut [v1::DnsDomain]) -> Result<(), Problem> {
    let now_ms = cx.read_time().present_ms(cx.head.time_ms);
    dns_access::add_warnings(&cx.app, cx.tenant()?, now_ms, domains).await;
    Ok(())
}
