//! Lists, creates, updates and deletes groups of nodes and users.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::list::ListRequest;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output, node, user};
use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::group::{Group, GroupCommand, group_unknown, resolve};
use cvlan_core::id::{GroupId, TenantId};
use cvlan_core::rules::{DETAILS_LEVEL, LEVEL_8};
use cvlan_core::state::TenantState;
use cvlan_core::{Command, Rejection, State};
use cvlan_proto::v1;
use cvlan_raft::Head;

/// Lists one page of the tenant's groups. The view has no group sizes, because group members can
/// leave without an event.
pub async fn list(
    app: &App,
    tenant: &TenantState,
    request: &ListRequest,
) -> Result<Output<v1::GroupList>, Problem> {
    let (tenant, query) = (tenant.record.id, request.query(None)?);
    let mut page = app.page(request, move |views| views.groups(tenant, &query)).await?;
    let head = request.head(app);
    let groups = head.state.tenants.get(&tenant).map(|tenant| &tenant.groups);
    for item in &mut page.body.items {
        if let Some(group) = groups.and_then(|groups| groups.get(&GroupId::of(&item.id))) {
            (item.nodes, item.users) = (group.nodes.len() as u32, group.users.len() as u32);
            item.source = group.source_text(&head.state);
        }
    }
    Ok(page.map(|p| v1::GroupList { items: p.items, next_cursor: p.next_cursor }))
}

pub(super) fn find<'a>(tenant: &'a TenantState, name: &str) -> Result<&'a Group, Problem> {
    Ok(tenant.group_find(name).ok_or_else(group_unknown)?)
}

pub fn render(
    source: Source<'_>,
    tenant: TenantId,
    id: GroupId,
) -> Result<Rendered<v1::Group>, Problem> {
    let group =
        source.tenant(tenant).and_then(|it| it.groups.get(&id)).ok_or_else(group_unknown)?;
    Ok(Rendered { body: group.to_proto(source.state), revision: group.revision.0 })
}

/// Gets a group by id or exact name.
pub fn get(
    head: &Head<State>,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<v1::Group>, Problem> {
    let group = find(tenant, name)?;
    Ok(render(Source::of(head), tenant.record.id, group.id)?.read(head))
}

/// The groups that contain a node, directly or through its owner, sorted by name.
pub fn of_node(
    head: &Head<State>,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<v1::GroupList>, Problem> {
    let node = node::find(tenant, name)?;
    let groups = tenant.groups.values().filter(|group| group.contains(node));
    let mut items: Vec<_> = groups.map(|group| group.to_proto(&head.state)).collect();
    items.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Output::read(head, v1::GroupList { items, next_cursor: String::new() }))
}

/// Lists a group's nodes and users by name. Omits users if the caller may not list them.
pub fn members(
    caller: &Caller,
    head: &Head<State>,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<v1::GroupMemberList>, Problem> {
    let mut items = find(tenant, name)?.members(&head.state);
    if !caller.has_permission(Permission::UsersRead, tenant.record.id) {
        items.retain(|member| member.kind == "node");
    }
    Ok(Output::read(head, v1::GroupMemberList { items }))
}

/// Creates a group with its initial members.
pub async fn create(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    tenant_state: &TenantState,
    mut request: v1::GroupCreateRequest,
) -> Result<Output<v1::Group>, Problem> {
    app.require_level(DETAILS_LEVEL)?;
    let (tenant, id) = (tenant_state.record.id, GroupId(uuid_sorted(now_ms())));
    resolve(&mut request.nodes, |text| node::find_for_grant(app, tenant_state, text))?;
    resolve_users(caller, head, tenant, &mut request.users)?;
    read_after_write(app, caller, tenant, id, GroupCommand::Create { tenant, id, request }).await
}

/// Changes a group's name or description, and adds or removes members.
pub async fn update(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    tenant_state: &TenantState,
    name: &str,
    mut request: v1::GroupUpdateRequest,
) -> Result<Output<v1::Group>, Problem> {
    app.require_level(if request.source.is_some() { LEVEL_8 } else { DETAILS_LEVEL })?;
    let (tenant, id) = (tenant_state.record.id, find(tenant_state, name)?.id);
    resolve(&mut request.add_nodes, |text| node::find_for_grant(app, tenant_state, text))?;
    resolve(&mut request.remove_nodes, |text| node::find(tenant_state, text).map(|it| it.id))?;
    for users in [&mut request.add_users, &mut request.remove_users] {
        resolve_users(caller, head, tenant, users)?;
    }
    read_after_write(app, caller, tenant, id, GroupCommand::Update { tenant, id, request }).await
}

/// Fails if the caller may not see the tenant's users.
fn check_users_read(
    caller: &Caller,
    head: &Head<State>,
    tenant: TenantId,
) -> Result<(), Rejection> {
    permit(&head.state, &caller.actor(), Permission::UsersRead, tenant)
}

fn resolve_users(
    caller: &Caller,
    head: &Head<State>,
    tenant: TenantId,
    texts: &mut [String],
) -> Result<(), Problem> {
    if !texts.is_empty() {
        check_users_read(caller, head, tenant)?;
    }
    resolve(texts, |text| Ok::<_, Problem>(user::find(&head.state, tenant, text)?.id))
}

/// Deletes a group, but not its members.
pub async fn delete(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<()>, Problem> {
    app.require_level(DETAILS_LEVEL)?;
    let (tenant, id) = (tenant.record.id, find(tenant, name)?.id);
    let response = app.write(caller, Command::Group(GroupCommand::Delete { tenant, id })).await?;
    Ok(app.written(&response, ()))
}

async fn read_after_write(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    id: GroupId,
    command: GroupCommand,
) -> Result<Output<v1::Group>, Problem> {
    let response = app.write(caller, Command::Group(command)).await?;
    Ok(render(Source::of(&app.log.head()), tenant, id)?.written(app, &response))
}
