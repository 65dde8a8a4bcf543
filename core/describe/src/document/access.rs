//! Plans the sections `users` and `groups`.

use crate::document::path::{Path, Section};
use crate::document::planner::Planner;
use cvlan_core::Command;
use cvlan_core::group::{GroupCommand, REQUEST_MEMBERS_MAX};
use cvlan_core::id::{GroupId, NodeId, UserId};
use cvlan_core::name::login_check;
use cvlan_core::policy::selector::Term;
use cvlan_core::provider::account::user_fact;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::Verdict;
use cvlan_core::state::Role;
use cvlan_core::state::{Group, User};
use cvlan_core::user::{UserCommand, role_check};
use cvlan_proto::v1;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The same rejection for every name, so that it does not reveal which users exist.
fn users_hidden() -> Rejection {
    let detail = "your role cannot view users; use the role tenantadmin, or remove the \
                  users from the document";
    Rejection::forbidden("forbidden", detail)
}

/// The subject that identifies a user whom a login created. That user may have chosen the name, in order to get the role,
/// groups and rules of a listed user who does not exist.
pub(super) fn required_subject(user: &User) -> Option<&str> {
    user.identity.as_ref().filter(|it| !it.is_provisioned()).map(|it| &*it.subject)
}

fn check_subject(user: &User, entry: &v1::UserSettings) -> Result<(), String> {
    let subject = user.identity.as_ref().map(|identity| &*identity.subject);
    match (entry.subject.as_deref(), required_subject(user)) {
        (Some(given), _) if Some(given) != subject => Err(format!(
            "user {} does not have the subject (ID at the identity provider) that the file \
             gives, and may be someone else; check with `cvlanctl user get`",
            user.name
        )),
        (None, Some(subject)) => Err(format!(
            "a login at an identity provider created user {}, so the name alone may match \
             another person; if you mean that user, add `subject: {subject:?}`",
            user.name
        )),
        _ => Ok(()),
    }
}

pub(super) fn plan_users(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let tenant = planner.tenant_id;
    for (name, user) in &settings.users {
        let path = Section::Users.entry(name);
        if !planner.shows_users {
            return Err(path.locate(users_hidden()));
        }
        login_check(name).map_err(|rejection| path.locate(rejection))?;
        if let Some(role) = &user.role {
            role_check(role, tenant).map_err(|rejection| path.field("role").locate(rejection))?;
        }
        let Some(found) = planner.scratch.state.user_find(tenant, name) else {
            planner.absent_users.insert(name.clone());
            let detail = "a file creates no users; add this one with `cvlanctl user sync` for single sign-on, or else with `cvlanctl user create`";
            planner.note(path, "user_not_found", detail);
            continue;
        };
        check_subject(found, user).map_err(|detail| path.invalid(detail))?;
        let id = found.id;
        // The provider would refuse the former role, and the whole document with it. The review leaves this change out.
        let demotion = Role::of(user.role())
            .and_then(|role| {
                planner
                    .original
                    .ledger
                    .demotions_undone(id, role)
                    .find(|it| planner.verdict(it) == Verdict::Keep)
            })
            .cloned();
        if demotion.is_some() {
            let changed = v1::UserRoleChanged {
                user_id: id.text(),
                role: user.role().to_owned(),
                cause: None,
            };
            planner
                .scratch
                .record(vec![user_fact(tenant, v1::user_event::Kind::RoleChanged(changed))]);
        } else if let Some(role) = user.role.clone() {
            planner
                .run(path.field("role"), Command::User(UserCommand::Role { tenant, id, role }))?;
        }
    }
    Ok(())
}

/// A machine or user that is left out of a group because it does not exist.
pub(super) struct OmittedMember<'d> {
    path: Path<'d>,
    group: GroupId,
    name: String,
}

/// Returns the first omitted member of each list.
pub(super) fn plan_groups<'d>(
    planner: &mut Planner,
    settings: &'d v1::Settings,
) -> Result<Vec<OmittedMember<'d>>, Rejection> {
    let mut omitted = Vec::new();
    for (name, wanted) in &settings.groups {
        let path = Section::Groups.entry(name);
        let group = find_or_create(planner, path)?;
        let description = wanted.description.clone();
        let request = v1::GroupUpdateRequest { description, ..Default::default() };
        update(planner, path.field("description"), group.id, request)?;
        for (list, names) in [(Members::Nodes, &wanted.nodes), (Members::Users, &wanted.users)] {
            let Some(names) = names.clone().map(Vec::<String>::from) else { continue };
            let path = path.field(list.field());
            let absent = list.replace(planner, path, &group, names)?;
            for name in &absent {
                planner.note(
                    path,
                    list.absent_code(),
                    format!(
                        "{name} does not exist or is skipped by this plan, so it is left out of \
                         the group; resolve that, and apply again"
                    ),
                );
            }
            let first = absent.into_iter().next();
            omitted.extend(first.map(|name| OmittedMember { path, group: group.id, name }));
        }
    }
    Ok(omitted)
}

fn find_or_create(planner: &mut Planner, path: Path<'_>) -> Result<Arc<Group>, Rejection> {
    let find = |planner: &Planner| {
        planner.tenant().groups.values().find(|group| *group.name == *path.name).cloned()
    };
    if find(planner).is_none() {
        let (tenant, id) = (planner.tenant_id, GroupId(planner.new_id()));
        let request = v1::GroupCreateRequest { name: path.name.to_owned(), ..Default::default() };
        planner.run(path, Command::Group(GroupCommand::Create { tenant, id, request }))?;
    }
    find(planner).ok_or_else(cvlan_core::group::group_unknown)
}

fn update(
    planner: &mut Planner,
    path: Path<'_>,
    id: GroupId,
    request: v1::GroupUpdateRequest,
) -> Result<(), Rejection> {
    let tenant = planner.tenant_id;
    planner.run(path, Command::Group(GroupCommand::Update { tenant, id, request }))
}

/// One of a group's two lists.
#[derive(Clone, Copy, PartialEq)]
enum Members {
    Nodes,
    Users,
}

impl Members {
    fn field(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Users => "users",
        }
    }

    fn absent_code(self) -> &'static str {
        match self {
            Self::Nodes => "node_not_found",
            Self::Users => "user_not_found",
        }
    }

    /// The member's id; `None` if the document lists it and the tenant lacks it.
    fn resolve(
        self,
        planner: &Planner,
        path: Path<'_>,
        name: &str,
    ) -> Result<Option<String>, Rejection> {
        if self == Self::Nodes {
            return Ok(planner.resolve_node(path, name)?.map(|node| node.id.text()));
        }
        let user = planner.scratch.state.user_find(planner.tenant_id, name);
        if user.is_some() || planner.absent_users.contains(name) {
            return Ok(user.map(|user| user.id.text()));
        }
        let detail = format!("user {name:?} not found; `cvlanctl user list` shows the users");
        Err(path.locate(Rejection::not_found("user_not_found", detail)))
    }

    /// Makes the named resources the group's members. Returns the names of those that do not exist.
    fn replace(
        self,
        planner: &mut Planner,
        path: Path<'_>,
        group: &Group,
        names: Vec<String>,
    ) -> Result<Vec<String>, Rejection> {
        let current: BTreeSet<String> = match self {
            Self::Nodes => group.nodes.iter().map(NodeId::text).collect(),
            Self::Users => group.users.iter().map(UserId::text).collect(),
        };
        // Every role sees the number of a group's users, so two empty lists reveal nothing.
        let is_empty = names.is_empty() && current.is_empty();
        if self == Self::Users && !planner.shows_users && !is_empty {
            return Err(path.locate(users_hidden()));
        }
        let (mut wanted, mut absent) = (BTreeSet::new(), Vec::new());
        for name in names {
            match self.resolve(planner, path, &name)? {
                Some(id) => wanted.extend([id]),
                None => absent.push(name),
            }
        }
        if self == Self::Nodes {
            // An export omits ephemeral members, so their absence removes none.
            let ephemeral = &planner.tenant().ephemeral_nodes;
            wanted
                .extend(group.nodes.iter().filter(|id| ephemeral.contains(*id)).map(NodeId::text));
        }
        for (is_added, ids) in [(false, &current - &wanted), (true, &wanted - &current)] {
            for ids in Vec::from_iter(ids).chunks(REQUEST_MEMBERS_MAX) {
                let mut request = v1::GroupUpdateRequest::default();
                *match (self, is_added) {
                    (Self::Nodes, true) => &mut request.add_nodes,
                    (Self::Nodes, false) => &mut request.remove_nodes,
                    (Self::Users, true) => &mut request.add_users,
                    (Self::Users, false) => &mut request.remove_users,
                } = ids.to_vec();
                update(planner, path, group.id, request)?;
            }
        }
        Ok(absent)
    }
}

/// Rejects an omitted member of a group that restricts access. Once it exists, it would escape the restriction.
pub(super) fn check_omitted_members(
    planner: &Planner,
    omitted: &[OmittedMember<'_>],
) -> Result<(), Rejection> {
    let (policy, now_ms) = (planner.tenant().policy(), planner.scratch.context.present_ms());
    for OmittedMember { path, group, name } in omitted {
        let term = Term::Group(*group);
        let rules = policy.unexpired(now_ms).filter(|it| it.restricts(&term)).map(|it| &it.name);
        let ssh = policy.unexpired_ssh(now_ms).filter(|it| it.restricts(&term)).map(|it| &it.name);
        if let Some(rule) = rules.chain(ssh).next() {
            return Err(path.locate(widens_access(name, rule)));
        }
    }
    Ok(())
}

pub(super) fn widens_access(name: &str, rule: &str) -> Rejection {
    let detail = format!(
        "{name} does not exist, and would bypass rule {rule} if it were added later; create or \
         enrol it first, or remove it from this entry"
    );
    Rejection::conflict("reference_missing", detail)
}
