//! Users who arrive by login, SCIM or a file in any order, and whom a directory or an administrator offboards.

use super::history::{ADMIN, History, LEAVER_KEY, SCIM_KEY, api_key, session};
use cvlan_core::group::GroupCommand;
use cvlan_core::id::{GroupId, UserId};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::provider::provisioning::{Action, GroupEdit, Provision, UserEdit};
use cvlan_core::state::{Role, User};
use cvlan_core::testing::provider::{login, provider};
use cvlan_core::testing::tenant;
use cvlan_core::user::UserCommand;
use cvlan_core::{Actor, Command, Rules};
use cvlan_proto::v1;
use uuid::Uuid;

/// The provider admits the first group, and maps the second to tenantadmin.
const GROUPS: [&str; 2] = ["staff", "admins"];

#[derive(Clone, Copy, Default)]
struct Expected {
    is_suspended: bool,
    is_disabled_by_admin: bool,
    is_demoted_by_admin: bool,
    /// `None` until the directory has written the group.
    groups: [Option<bool>; 2],
}

#[derive(Default)]
pub struct Model([Expected; 2]);

fn group_id(index: usize) -> GroupId {
    GroupId(Uuid::from_u128(0xa000 + index as u128))
}

fn records(history: &History, n: usize) -> Vec<&User> {
    let id = format!("id{n}");
    let users = history.world.state.users.values().map(|it| &**it);
    users
        .filter(|user| {
            user.identity.as_ref().is_some_and(|it| *it.subject == id || *it.external_id == id)
        })
        .collect()
}

fn provision(history: &mut History, action: Action) -> bool {
    let provision = Provision { tenant: tenant(1), provider: provider(1), action };
    history.run_as(api_key(SCIM_KEY), Command::User(UserCommand::Provision(provision.into())))
}

impl Model {
    pub fn new(history: &mut History) -> Self {
        let mut model = Self::default();
        for _ in 0..4 {
            model.step(history);
        }
        model
    }

    pub fn step(&mut self, history: &mut History) {
        let n = history.rng.below(2) as usize;
        let record = records(history, n).first().map(|it| User::clone(it));
        let grants = !history.rng.one_in(4);
        let expected = &mut self.0[n];
        match (record, history.rng.below(14)) {
            // The token's groups are stale or missing, and its name differs from the directory's.
            (_, 0..4) => {
                let claims: [Option<&[&str]>; 4] =
                    [None, Some(&["staff"]), Some(&GROUPS), Some(&GROUPS)];
                let claim = claims[history.rng.below(4) as usize];
                history.run_as(
                    Actor::System,
                    login(1, &format!("id{n}"), &format!("p{n}@partner.example"), claim),
                );
            }
            (_, 4) => self.sync(history),
            (None, _) | (_, 5) => {
                let edit = UserEdit {
                    external_name: Some(format!("p{n}@example.com")),
                    external_id: Some(format!("id{n}")),
                    active: None,
                };
                let id = UserId(history.rng.uuid());
                provision(history, Action::CreateUser(id, edit));
            }
            (Some(record), 6) => {
                assert!(provision(
                    history,
                    Action::UpdateUser(
                        record.id,
                        UserEdit { active: Some(grants), ..UserEdit::default() }
                    )
                ));
                expected.is_suspended = !grants;
            }
            // Below the current level, the ledger has only the subject of a deleted user.
            (Some(User { id, tenant, .. }), 8..12)
                if (expected.is_disabled_by_admin || expected.is_demoted_by_admin)
                    && history.world.level == Rules::LEVEL =>
            {
                if history.run(Command::User(UserCommand::Delete { tenant, id })) {
                    *expected = Expected { is_suspended: false, groups: [None; 2], ..*expected };
                }
            }
            (Some(User { id, tenant, .. }), 7) if expected.is_disabled_by_admin => {
                if history.run(Command::User(UserCommand::Enable { tenant, id }))
                    && history.may_manage_users()
                {
                    *expected = Expected {
                        is_demoted_by_admin: expected.is_demoted_by_admin,
                        groups: [None, expected.groups[1]],
                        ..Expected::default()
                    };
                }
            }
            (Some(User { id, tenant, .. }), 7) if history.rng.one_in(2) => {
                expected.is_disabled_by_admin = history.run(Command::User(UserCommand::Disable {
                    tenant,
                    id,
                    tokens: Vec::new(),
                }));
            }
            (Some(User { id, tenant, role: Role::Tenantadmin, .. }), 8 | 9) => {
                if history.run(Command::User(UserCommand::Role {
                    tenant,
                    id,
                    role: "basic".to_owned(),
                })) {
                    expected.is_demoted_by_admin = true;
                }
            }
            (Some(record), _) => {
                let group = history.rng.below(2) as usize;
                let mut edit =
                    GroupEdit { name: Some(GROUPS[group].to_owned()), ..GroupEdit::default() };
                provision(history, Action::CreateGroup(group_id(group), edit.clone()));
                if grants {
                    edit.added.insert(record.id)
                } else {
                    edit.removed.insert(record.id)
                };
                assert!(provision(history, Action::UpdateGroup(group_id(group), edit)));
                expected.groups[group] = Some(grants);
            }
        }
    }

    fn sync(&mut self, history: &mut History) {
        let entry = |(n, expected): (usize, &Expected)| v1::DirectoryUser {
            external_name: format!("p{n}@example.com"),
            external_id: format!("id{n}"),
            suspended: expected.is_suspended,
            groups: Vec::new(),
            display_name: Some(format!("p{}", n + 1)),
        };
        let request = v1::UserSyncRequest {
            users: self.0.iter().enumerate().map(entry).collect(),
            max_disabled: Some(2),
            ..Default::default()
        };
        let new_ids = self.0.map(|_| UserId(history.rng.uuid())).into();
        assert!(provision(history, Action::Sync { request, new_ids }));
    }

    pub fn check(&self, history: &History) -> Result<(), String> {
        for (n, expected) in self.0.iter().enumerate() {
            let records = records(history, n);
            let Some(record) = records.first() else { continue };
            let has_logged_in = record.identity.as_ref().is_some_and(|it| !it.subject.is_empty());
            let is_admin = record.role == Role::Tenantadmin;
            let is_stored = |group| {
                history.world.first_tenant().groups[&group_id(group)].users.contains(&record.id)
            };
            let violations = [
                ("has two records", records.len() > 1),
                (
                    "was offboarded, and is enabled",
                    (expected.is_suspended || expected.is_disabled_by_admin) && !record.disabled,
                ),
                (
                    "left the allowed group, and is enabled",
                    expected.groups[0] == Some(false) && has_logged_in && !record.disabled,
                ),
                (
                    "left the administrators, and has their role",
                    expected.groups[1] == Some(false) && is_admin,
                ),
                ("was demoted, and is an administrator", expected.is_demoted_by_admin && is_admin),
                (
                    "has other groups than the directory wrote",
                    (0..2).any(|group| {
                        expected.groups[group].is_some_and(|it| it != is_stored(group))
                    }),
                ),
            ];
            if let Some((violation, _)) = violations.iter().find(|(_, applies)| *applies) {
                return Err(format!("p{n} {violation}"));
            }
        }
        Ok(())
    }
}

#[test]
fn deleting_a_provisioned_group_by_hand_ends_its_role() {
    let mut history = History::new(0, Rules::LEVEL);
    history.world.ok(login(1, "id0", "p0@example.com", Some(&["staff"])));
    let added = [records(&history, 0)[0].id].into();
    let edit = GroupEdit { name: Some(GROUPS[1].to_owned()), added, ..GroupEdit::default() };
    assert!(provision(&mut history, Action::CreateGroup(group_id(1), edit)));
    assert_eq!(records(&history, 0)[0].role, Role::Tenantadmin);

    let delete = Command::Group(GroupCommand::Delete { tenant: tenant(1), id: group_id(1) });
    assert!(history.run_as(session(ADMIN), delete));
    assert_eq!(records(&history, 0)[0].role, Role::Basic);
}

#[test]
fn enabling_a_user_who_was_deleted_twice_admits_the_login() {
    let mut history = History::new(0, Rules::LEVEL);
    let ann = || login(1, "subject", "ann@example.com", Some(&["staff"]));
    history.world.ok(ann());
    let mut id = history.world.state.user_by_identity(provider(1), "subject").unwrap().id;
    let tenant = tenant(1);
    for _ in 0..2 {
        history.world.ok(Command::User(UserCommand::Disable { tenant, id, tokens: Vec::new() }));
        history.world.ok(Command::User(UserCommand::Delete { tenant, id }));
        id = UserId(history.rng.uuid());
        let edit =
            UserEdit { external_name: Some("ann@example.com".into()), ..UserEdit::default() };
        assert!(provision(&mut history, Action::CreateUser(id, edit)));
        assert_eq!(history.world.code(ann()), "user_disabled");
    }
    history.world.ok(Command::User(UserCommand::Enable { tenant, id }));
    history.world.ok(ann());
}

#[test]
fn the_key_of_an_offboarded_creator_gives_no_account_to_another_name() {
    let mut history = History::new(0, Rules::LEVEL);
    let edit = UserEdit {
        external_name: Some("boss@example.com".into()),
        external_id: Some("id0".into()),
        active: None,
    };
    let action = Action::CreateUser(UserId(history.rng.uuid()), edit);
    let create = Provision { tenant: tenant(1), provider: provider(1), action };
    assert!(
        history.run_as(api_key(LEAVER_KEY), Command::User(UserCommand::Provision(create.into())))
    );

    let with_name = |name| login(1, "id0", name, Some(&["staff"]));
    assert_eq!(history.world.code(with_name("other@example.com")), "rename_needs_link");
    history.world.ok(with_name("boss@example.com"));
}
