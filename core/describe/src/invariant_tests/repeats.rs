//! Several revocations of one node or user. The model is their set, from which each undoing removes only its own.

use super::history::{ADMIN, History, MEMBER, SCIM_KEY, api_key, session};
use super::nodes::{change, with_timer};
use super::{STEPS, check_seeds, seeds};
use crate::document::tests::Documents as _;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::id::{GroupId, Seq, UserId};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::provider::provisioning::{Action, GroupEdit, Provision, UserEdit};
use cvlan_core::settings::{Intent, RevertScope, diff_events, plan_revert};
use cvlan_core::state::{Role, Status};
use cvlan_core::testing::provider::{login, provider};
use cvlan_core::testing::{node, node_create, tenant, user};
use cvlan_core::user::UserCommand;
use cvlan_core::{Command, Rules};
use cvlan_proto::v1;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::Range;
use uuid::Uuid;

/// The group that the provider admits.
const STAFF: GroupId = GroupId(Uuid::from_u128(0xa000));

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Laptop,
    Account,
    Role,
}

const SUBJECTS: [Subject; 3] = [Subject::Laptop, Subject::Account, Subject::Role];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The step that ran it.
    Command(usize),
    Directory,
    Admission,
}

type Revocations = BTreeSet<(Subject, Cause)>;

enum Undoing {
    Revert {
        events: Range<u64>,
        changes: Vec<v1::ResourceChange>,
    },
    Rollback(u64),
    /// An export that was edited to give everything back.
    File(Box<v1::Settings>),
}

struct Model {
    history: History,
    account: UserId,
    in_force: Revocations,
    /// Each with the revocations that it names.
    undoings: Vec<(Undoing, Revocations)>,
    /// Number of undoings that another revocation outlasted.
    outlasted: usize,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut history = History::new(seed, Rules::LEVEL);
        history.world.ok(node_create(1, 1, 1, "laptop"));
        history.world.ok(login(1, "id0", "bob@example.com", Some(&["staff"])));
        let account = history.world.state.user_by_identity(provider(1), "id0").unwrap().id;
        let mut model = Self {
            history,
            account,
            in_force: Revocations::new(),
            undoings: Vec::new(),
            outlasted: 0,
        };
        let staff = GroupEdit {
            name: Some("staff".into()),
            added: [account].into(),
            ..GroupEdit::default()
        };
        model.provision(Action::CreateGroup(STAFF, staff));
        model
    }

    fn step(&mut self, number: usize) {
        let subject = SUBJECTS[self.history.rng.below(3) as usize];
        match self.history.rng.below(20) {
            0 => self.history.world.restart(),
            1 => self.export(),
            2 => self.enable(subject),
            3..5 => self.switch_in_directory(),
            5 => self.switch_admission(),
            6..12 => self.revoke(subject, Cause::Command(number)),
            _ => self.undo(),
        }
    }

    fn command(&self, subject: Subject, revokes: bool) -> Command {
        let tenant = tenant(1);
        let set_role =
            |role: &str| UserCommand::Role { tenant, id: user(MEMBER), role: role.into() };
        Command::User(match (subject, revokes) {
            (Subject::Laptop, true) => return change(node(1), json!({"status": "disabled"})),
            (Subject::Laptop, false) => return change(node(1), json!({"status": "active"})),
            (Subject::Account, true) => {
                UserCommand::Disable { tenant, id: self.account, tokens: Vec::new() }
            }
            (Subject::Account, false) => UserCommand::Enable { tenant, id: self.account },
            (Subject::Role, true) => set_role("basic"),
            (Subject::Role, false) => set_role("member"),
        })
    }

    /// Only a running timer may refuse a command.
    fn run(&mut self, command: Command) -> bool {
        let is_accepted = self.history.run_as(session(ADMIN), command);
        let refusal = self.history.refusals.pop();
        assert!(is_accepted || refusal == Some("pending_change_blocked"), "{refusal:?}");
        is_accepted
    }

    fn revoke(&mut self, subject: Subject, cause: Cause) {
        let has_timer = subject != Subject::Account && self.history.rng.one_in(4);
        let before = self.history.world.state.clone();
        let first = self.history.world.seq + 1;
        let command = self.command(subject, true);
        if !self.run(if has_timer { with_timer(command) } else { command }) {
            return;
        }

        let world = &self.history.world;
        let events = Vec::from_iter(world.events.iter().filter(|it| it.seq >= first).cloned());
        let changes = diff_events(&world.state, &before, tenant(1), &events);
        let undoing = match world.first_tenant().pending_change(first).filter(|_| has_timer) {
            Some(_) => Undoing::Rollback(first),
            None => Undoing::Revert { events: first..world.seq + 1, changes },
        };
        self.in_force.insert((subject, cause));
        self.undoings.push((undoing, [(subject, cause)].into()));
    }

    fn enable(&mut self, subject: Subject) {
        if self.run(self.command(subject, false)) {
            self.in_force.retain(|(other, _)| *other != subject);
        }
        // Otherwise the directory would suspend the user at its next change.
        if subject == Subject::Account {
            self.set_admitted(true);
        }
    }

    fn export(&mut self) {
        let mut file = self.history.world.exported();
        file.groups.clear();
        file.nodes.get_mut("net/laptop").unwrap().status = Some("active".into());
        file.users.get_mut("u3").unwrap().role = Some("member".into());
        let named = self.in_force.iter().filter(|(subject, _)| *subject != Subject::Account);
        self.undoings.push((Undoing::File(file.into()), named.copied().collect()));
    }

    fn undo(&mut self) {
        if self.undoings.is_empty() {
            return;
        }
        let index = self.history.rng.below(self.undoings.len() as u64) as usize;
        let world = &self.history.world;
        let tenant = tenant(1);
        let command = match &self.undoings[index].0 {
            Undoing::Rollback(id) => ChangeCommand::Rollback { tenant, id: *id },
            Undoing::Revert { events, changes } => {
                let intent = Intent { events: events.clone(), ..Intent::default() };
                let scope = RevertScope::Command { force: false };
                let plan = plan_revert(
                    &world.state,
                    &world.context(),
                    tenant,
                    changes.clone(),
                    scope,
                    &intent,
                );
                let origin = Origin::RevertCommand(Seq(events.start));
                ChangeCommand::Apply { tenant, origin, set: plan.unwrap().to_set() }
            }
            Undoing::File(file) => {
                let request =
                    v1::ApplyRequest { settings: Some(*file.clone()), ..Default::default() };
                let set = world.plan(tenant, &request, true).unwrap().to_set();
                ChangeCommand::Apply { tenant, origin: Origin::Apply, set }
            }
        };
        if self.run(Command::Change(command)) {
            let (_, named) = self.undoings.remove(index);
            let removed = &named & &self.in_force;
            self.in_force = &self.in_force - &named;
            self.outlasted += removed.iter().filter(|(it, _)| !self.causes(*it).is_empty()).count();
        }
    }

    /// A directory repeats its requests, and a repeat has no event.
    fn provision(&mut self, action: Action) {
        let provision = Provision { tenant: tenant(1), provider: provider(1), action };
        let command = Command::User(UserCommand::Provision(provision.into()));
        assert!(self.history.run_as(api_key(SCIM_KEY), command.clone()));
        assert_eq!(self.history.world.when(api_key(SCIM_KEY), command).unwrap_or_default(), []);
    }

    /// Returns true if the revocation was in force.
    fn toggle(&mut self, cause: Cause) -> bool {
        let revocation = (Subject::Account, cause);
        !self.in_force.insert(revocation) && self.in_force.remove(&revocation)
    }

    fn switch_in_directory(&mut self) {
        let is_active = self.toggle(Cause::Directory);
        let action = if self.history.rng.one_in(2) {
            Action::UpdateUser(
                self.account,
                UserEdit { active: Some(is_active), ..UserEdit::default() },
            )
        } else {
            let entry = json!({"externalName": "bob@example.com", "externalId": "id0", "suspended": !is_active});
            let request =
                serde_json::from_value(json!({"users": [entry], "maxDisabled": 1})).unwrap();
            Action::Sync { request, new_ids: vec![user(77)] }
        };
        self.provision(action);
    }

    fn switch_admission(&mut self) {
        let is_admitted = self.toggle(Cause::Admission);
        self.set_admitted(is_admitted);
    }

    fn set_admitted(&mut self, is_admitted: bool) {
        let mut edit = GroupEdit::default();
        let members = if is_admitted { &mut edit.added } else { &mut edit.removed };
        members.insert(self.account);
        self.provision(Action::UpdateGroup(STAFF, edit));
    }

    fn causes(&self, subject: Subject) -> Vec<Cause> {
        self.in_force.iter().filter(|(it, _)| *it == subject).map(|(_, cause)| *cause).collect()
    }

    fn check(&self, subject: Subject) -> Result<(), String> {
        let world = &self.history.world;
        let is_revoked = match subject {
            Subject::Laptop => world.stored_node(1).status == Status::Disabled,
            Subject::Account => world.state.users[&self.account].disabled,
            Subject::Role => world.state.users[&user(MEMBER)].role == Role::Basic,
        };
        match (is_revoked, self.causes(subject).as_slice()) {
            (true, []) => Err(format!("{subject:?} is cut off without a revocation")),
            (false, causes @ [_, ..]) => Err(format!("{subject:?} is back despite {causes:?}")),
            _ => Ok(()),
        }
    }
}

#[test]
fn each_revocation_stays_until_it_is_undone_itself_in_soak() {
    let mut outlasted = 0;
    check_seeds(seeds(), |seed| {
        let mut model = Model::new(seed);
        for number in 0..STEPS {
            model.step(number);
            let checked = SUBJECTS.into_iter().try_for_each(|it| model.check(it));
            checked.map_err(|text| model.history.violation(text))?;
        }
        outlasted += model.outlasted;
        Ok(())
    });
    assert!(outlasted > 5 * seeds() as usize, "only {outlasted} undoings met another revocation");
}
