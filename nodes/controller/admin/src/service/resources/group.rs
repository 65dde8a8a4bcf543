//! Lists, creates, updates and deletes groups of nodes and users.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use crate::service::resources::{node, user};
use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::group::{Group, GroupCommand, group_unknown, resolve};
use cvlan_core::id::{GroupId, TenantId};
use cvlan_core::rules::{DETAILS_LEVEL, LEVEL_8};
use cvlan_core::state::TenantState;
use cvlan_core::{Command, State};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::uuid_sorted;

/// Maximum number of members that a list names for each group.
const MEMBER_NAMES_MAX: usize = 10;

/// Lists one page of the tenant's groups. The view has no group sizes, because group members can
/// leave without an event.
pub async fn list(Call { cx, .. }: Call<op::GroupList>) -> Reply<v1::GroupList> {
    let request = &cx.list_request();
    let tenant = cx.tenant_id();
    let query = request.query(None)?;
    let mut page = cx.app.page(request, move |views| views.groups(tenant, &query)).await?;
    let head = request.head(&cx.app);
    let groups = head.state.tenants.get(&tenant).map(|tenant| &tenant.groups);
    let shows_users = cx.caller()?.has_permission(Permission::UsersRead, tenant);
    for item in &mut page.body.items {
        if let Some(group) = groups.and_then(|groups| groups.get(&GroupId::of(&item.id))) {
            (item.nodes, item.users) = (group.nodes.len() as u32, group.users.len() as u32);
            item.source = group.source_text(&head.state);
            item.member_names = Some(member_names(&head.state, group, shows_users).into());
        }
    }
    Ok(page.map(|p| v1::GroupList { items: p.items, next_cursor: p.next_cursor }))
}

fn member_names(state: &State, group: &Group, shows_users: bool) -> Vec<String> {
    let tenant = state.tenants.get(&group.tenant);
    let users = group.users.iter().filter(|_| shows_users);
    let users = first_names(users.filter_map(|id| Some(&*state.users.get(id)?.name)).collect());
    let nodes = first_names(
        group.nodes.iter().filter_map(|id| Some(&*tenant?.nodes.get(id)?.name)).collect(),
    );
    users.into_iter().chain(nodes).take(MEMBER_NAMES_MAX).map(str::to_owned).collect()
}

fn first_names(mut names: Vec<&str>) -> Vec<&str> {
    if names.len() > MEMBER_NAMES_MAX {
        names.select_nth_unstable(MEMBER_NAMES_MAX);
        names.truncate(MEMBER_NAMES_MAX);
    }
    names.sort_unstable();
    names
}

pub(in crate::service) fn find<'a>(
    tenant: &'a TenantState,
    name: &str,
) -> Result<&'a Group, Problem> {
    Ok(tenant.group_find(name).ok_or_else(group_unknown)?)
}

impl Collection for v1::Group {
    type Id = GroupId;
    type Delete = op::GroupDelete;
    const LEVEL: u32 = DETAILS_LEVEL;

    fn find(cx: &CallContext, name: &str) -> Result<GroupId, Problem> {
        Ok(find(cx.tenant()?, name)?.id)
    }

    fn render(source: Source<'_>, id: GroupId) -> Result<Rendered<Self>, Problem> {
        let group = source.tenant().and_then(|it| it.groups.get(&id)).ok_or_else(group_unknown)?;
        Ok(Rendered { body: group.to_proto(source.state), revision: group.revision.0 })
    }

    fn delete_command(tenant: TenantId, id: GroupId) -> Command {
        Command::Group(GroupCommand::Delete { tenant, id })
    }
}

/// The groups that contain a node, directly or through its owner, sorted by name.
pub async fn of_node(Call { cx, path, .. }: Call<op::NodeGroupList>) -> Reply<v1::GroupList> {
    let tenant = cx.tenant()?;
    let node = node::find(tenant, &path.node)?;
    let groups = tenant.groups.values().filter(|group| group.contains(node));
    let mut items: Vec<_> = groups.map(|group| group.to_proto(&cx.head.state)).collect();
    items.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(cx.read(v1::GroupList { items, next_cursor: String::new() }))
}

/// Lists a group's nodes and users by name. Omits users if the caller may not list them.
pub async fn members(
    Call { cx, path, .. }: Call<op::GroupMemberList>,
) -> Reply<v1::GroupMemberList> {
    let tenant = cx.tenant()?;
    let mut items = find(tenant, &path.group)?.members(&cx.head.state);
    if !cx.caller()?.has_permission(Permission::UsersRead, tenant.record.id) {
        items.retain(|member| member.kind == "node");
    }
    Ok(cx.read(v1::GroupMemberList { items }))
}

/// Creates a group with its initial members.
pub async fn create(Call { cx, body: mut request, .. }: Call<op::GroupCreate>) -> Reply<v1::Group> {
    cx.app.require_level(DETAILS_LEVEL)?;
    let tenant = cx.tenant_id();
    let id = GroupId(uuid_sorted(now_ms()));
    resolve(&mut request.nodes, |text| node::find_for_grant(&cx.app, cx.tenant()?, text))?;
    resolve_users(&cx, &mut request.users)?;
    cx.write_resource(id, Command::Group(GroupCommand::Create { tenant, id, request })).await
}

/// Changes a group's name or description, and adds or removes members.
pub async fn update(
    Call { cx, path, body: mut request }: Call<op::GroupUpdate>,
) -> Reply<v1::Group> {
    let tenant_state = cx.tenant()?;
    cx.app.require_level(if request.source.is_some() { LEVEL_8 } else { DETAILS_LEVEL })?;
    let tenant = cx.tenant_id();
    let id = find(tenant_state, &path.group)?.id;
    resolve(&mut request.add_nodes, |text| node::find_for_grant(&cx.app, tenant_state, text))?;
    resolve(&mut request.remove_nodes, |text| node::find(tenant_state, text).map(|it| it.id))?;
    for users in [&mut request.add_users, &mut request.remove_users] {
        resolve_users(&cx, users)?;
    }
    cx.write_resource(id, Command::Group(GroupCommand::Update { tenant, id, request })).await
}

/// Fails if the caller may not see the tenant's users.
fn resolve_users(cx: &CallContext, texts: &mut [String]) -> Result<(), Problem> {
    let state = &cx.head.state;
    if !texts.is_empty() {
        permit(state, &cx.caller()?.actor(), Permission::UsersRead, cx.tenant_id())?;
    }
    resolve(texts, |text| Ok::<_, Problem>(user::find(state, cx.tenant_id(), text)?.id))
}
