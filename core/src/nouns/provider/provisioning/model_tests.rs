//! Compares access with a random directory, whose logins and SCIM requests arrive in any order.
//!
//! A SCIM client sends the difference between the directory and what it has delivered, one request at a time, for a random
//! group. A login carries the claims from the time of its token. Keycloak has no SCIM client, and keeps its paths.
//! The directory also deletes groups, and the client also sends requests that would pass a group's access to another one.

use super::identity_tests::{identified, mirror, post, put, settings};
use super::tests::{named, provision};
use super::{Action, GroupEdit, find_group_by_name, find_user_by_name};
use crate::event::LEVEL_12;
use crate::generator::check_invariants;
use crate::id::{GroupId, UserId};
use crate::rng::Rng;
use crate::state::Role;
use crate::testing::policy::set_rules;
use crate::testing::provider::{create_in, login, provider};
use crate::testing::{World, given_at, tenant};
use crate::user::UserCommand;
use crate::{Actor, Command};
use serde_json::json;
use std::collections::BTreeSet;
use uuid::Uuid;

const USERS: usize = 4;
/// The first groups of the directory. Later ones give nothing, whatever their names.
const VPN: usize = 0;
const ADMINS: usize = 1;
const DBAS: usize = 2;
const TEMPS: usize = 3;
const NAMES: [&str; 7] = ["VPN", "Admins", "DBAs", "Temps", "Sales", "IT Staff", "Old"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Vendor {
    /// Claims have ids. SCIM has names and ids, and changes one member at a time.
    Entra,
    /// Claims have names. SCIM has only names, and may send all members.
    Okta,
    Keycloak,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct DirectoryGroup {
    /// Empty if the group is deleted.
    name: String,
    users: BTreeSet<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Access {
    is_admitted: bool,
    is_admin: bool,
    is_dba: bool,
    escapes_deny: bool,
}

impl Access {
    fn of(is_in: impl Fn(usize) -> bool) -> Self {
        let (is_admin, is_dba, escapes_deny) = (is_in(ADMINS), is_in(DBAS), !is_in(TEMPS));
        if is_in(VPN) {
            Self { is_admitted: true, is_admin, is_dba, escapes_deny }
        } else {
            Self::default()
        }
    }

    fn flags(self) -> [bool; 4] {
        [self.is_admitted, self.is_admin, self.is_dba, self.escapes_deny]
    }
}

struct Token {
    user: usize,
    groups: BTreeSet<usize>,
    /// `None` is an overage.
    claims: Option<Vec<String>>,
}

struct Model {
    vendor: Vendor,
    rng: Rng,
    w: World,
    directory: Vec<DirectoryGroup>,
    /// The SCIM id of each group, and what the client has delivered.
    delivered: Vec<Option<(GroupId, DirectoryGroup)>>,
    tokens: Vec<Token>,
    /// For each user and group: the latest statement of the group's writer.
    latest: [[bool; 4]; USERS],
    /// The user's last login showed `Temps`, and SCIM has not removed the user since.
    claims_deny: [bool; USERS],
}

fn mirror_id(group: usize) -> GroupId {
    GroupId(Uuid::from_u128(0x8000 + group as u128))
}

impl Model {
    fn new(vendor: Vendor, seed: u64) -> Self {
        let mut rng = Rng(seed);
        let group = |name: &&str| DirectoryGroup {
            name: (*name).into(),
            users: (0..USERS).filter(|_| !rng.one_in(3)).collect(),
        };
        let directory = NAMES[..4].iter().map(group).collect();
        let mut model = Self {
            vendor,
            w: given_at(LEVEL_12),
            rng,
            directory,
            delivered: vec![None; 4],
            tokens: Vec::new(),
            latest: Default::default(),
            claims_deny: [false; USERS],
        };
        // An administrator may name a group as SCIM does, or as the claims do.
        let by_name = vendor == Vendor::Entra && seed.is_multiple_of(2);
        let texts = [VPN, ADMINS, DBAS, TEMPS].map(|it| model.claim(it));
        let [vpn, admins] = [VPN, ADMINS].map(|it| if by_name { NAMES[it] } else { &texts[it] });
        let settings = json!({"allowedGroups": [vpn], "roles": [format!("tenantadmin={admins}")]});
        model.w.ok(create_in(tenant(1), 1, settings));
        mirror(&mut model.w, mirror_id(DBAS), "dba", &texts[DBAS]);
        mirror(&mut model.w, mirror_id(TEMPS), "temp", &texts[TEMPS]);
        set_rules(
            &mut model.w,
            &["a allow all from group:dba to any", "b deny all from group:temp to any"],
        );
        model.w.raise_level();
        model
    }

    fn claim(&self, group: usize) -> String {
        match self.vendor {
            Vendor::Entra => format!("id-{group}"),
            Vendor::Okta => self.directory[group].name.clone(),
            Vendor::Keycloak => format!("/{}", self.directory[group].name),
        }
    }

    fn pick(&mut self, count: usize) -> usize {
        self.rng.below(count as u64) as usize
    }

    fn user_id(&self, user: usize) -> Option<UserId> {
        let provider = &self.w.state.providers[&provider(1)];
        find_user_by_name(&self.w.state, provider, &format!("u{user}")).map(|it| it.id)
    }

    fn edit_directory(&mut self) {
        let (group, user) = (self.pick(self.directory.len()), self.pick(USERS));
        let name = NAMES[self.pick(NAMES.len())].to_owned();
        // Only SCIM can report a rename, so the controller must know the group by then.
        let is_known = self.delivered[..4].iter().all(Option::is_some);
        let is_free = is_known && self.directory.iter().all(|it| it.name != name);
        if self.directory[group].name.is_empty() {
            return;
        }
        // Without `VPN`, the rest of a run shows little.
        let odds = if group == VPN { 24 } else { 6 };
        match self.pick(4) {
            _ if is_known && group < TEMPS && self.rng.one_in(odds) => {
                let name = std::mem::take(&mut self.directory[group]).name;
                self.directory.push(DirectoryGroup { name, users: (0..USERS).collect() });
                self.delivered.push(None);
            }
            0 if is_free => self.directory[group].name = name,
            1 if is_free && self.directory.len() < NAMES.len() - 1 => {
                self.directory.push(DirectoryGroup { name, users: [user].into() });
                self.delivered.push(None);
            }
            _ if self.directory[group].users.remove(&user) => {}
            _ => drop(self.directory[group].users.insert(user)),
        }
    }

    fn issue(&self, user: usize, is_overage: bool) -> Token {
        let groups = BTreeSet::from_iter(
            (0..self.directory.len()).filter(|it| self.directory[*it].users.contains(&user)),
        );
        let claims = groups.iter().map(|it| self.claim(*it)).chain(["Everyone".to_owned()]);
        Token { user, claims: (!is_overage).then(|| claims.collect()), groups }
    }

    /// Does what the listener does with a verified token.
    fn log_in(&mut self, Token { user, groups, claims }: Token) {
        let name = format!("u{user}");
        let texts = claims.as_ref().map(|all| Vec::from_iter(all.iter().map(String::as_str)));
        match self.w.when(Actor::System, login(1, &name, &name, texts.as_deref())) {
            Err(refusal) if refusal.code == "groups_overage" => assert!(claims.is_none()),
            Err(refusal) => {
                assert_eq!(refusal.code, "group_not_allowed");
                if let Some(id) = self.w.state.user_by_identity(provider(1), &name).map(|it| it.id)
                {
                    self.w.ok(Command::User(UserCommand::RefuseLogin { id, tokens: Vec::new() }));
                }
            }
            Ok(_) if claims.is_none() => {}
            Ok(_) => {
                let sent = |group: usize| self.delivered[group].as_ref();
                for group in (0..4).filter(|it| sent(*it).is_none_or(|it| it.1.name.is_empty())) {
                    self.latest[user][group] = groups.contains(&group);
                }
                // Okta's claim shows the group only under the name that the controller knows.
                let known = self.delivered[TEMPS].as_ref().map(|it| &it.1.name);
                let is_known = self.vendor != Vendor::Okta
                    || known.is_none_or(|it| claims.iter().flatten().any(|claim| claim == it));
                self.claims_deny[user] = groups.contains(&TEMPS) && is_known;
            }
        }
    }

    fn provisioned_user(&mut self, user: usize) -> UserId {
        let (name, id) = (format!("u{user}"), UserId(self.rng.uuid()));
        let created =
            self.w.when(Actor::System, provision(Action::CreateUser(id, named(&name, &name))));
        assert!(created.err().is_none_or(|it| it.code == "identity_exists"));
        self.user_id(user).unwrap()
    }

    /// Sends one request about the group. A client repeats a refused request later.
    fn deliver(&mut self, group: usize) {
        let wanted = self.directory[group].clone();
        let Some((id, mut sent)) = self.delivered[group].clone() else { return self.create(group) };
        if wanted.name.is_empty() {
            if !sent.name.is_empty() {
                self.w.ok(provision(Action::DeleteGroup(id)));
                self.latest.iter_mut().for_each(|it| it[group] = false);
                self.delivered[group] = Some((id, wanted));
            }
            return;
        }
        let mut edit = GroupEdit::default();
        let changed = Vec::from_iter(sent.users.symmetric_difference(&wanted.users).copied());
        let mut stated = Vec::new();
        if sent.name != wanted.name && self.rng.one_in(2) {
            // The client breaks a cycle of renames with a temporary name.
            sent.name = if self.rng.one_in(3) { format!("tmp{group}") } else { wanted.name };
            edit.name = Some(sent.name.clone());
        } else if self.vendor == Vendor::Okta && self.rng.one_in(2) {
            edit.clears = true;
            edit.added = wanted.users.iter().map(|it| self.provisioned_user(*it)).collect();
            // An empty list may precede a batch, so it demotes and disables only former members.
            stated = if wanted.users.is_empty() && group != TEMPS {
                changed
            } else {
                (0..USERS).collect()
            };
            sent.users = wanted.users;
        } else if let Some(user) = self.rng.pick(changed.iter()).copied() {
            let user_id = self.provisioned_user(user);
            match sent.users.remove(&user) {
                true => edit.removed.insert(user_id),
                false => sent.users.insert(user) && edit.added.insert(user_id),
            };
            stated.push(user);
        }
        let (is_rename, before) = (edit.name.is_some(), self.all_access());
        match self.w.when(Actor::System, provision(Action::UpdateGroup(id, edit))) {
            Err(refusal) => {
                return assert!(is_rename && refusal.code == "group_exists", "{refusal:?}");
            }
            Ok(_) => assert!(!is_rename || before == self.all_access(), "a rename changed access"),
        }
        for user in stated.into_iter().filter(|_| group < 4) {
            self.latest[user][group] = sent.users.contains(&user);
            self.claims_deny[user] &= group != TEMPS;
        }
        self.delivered[group] = Some((id, sent));
    }

    fn create(&mut self, group: usize) {
        let name = self.directory[group].name.clone();
        let edit = GroupEdit { name: Some(name.clone()), clears: true, ..GroupEdit::default() };
        let external_id =
            if self.vendor == Vendor::Entra { self.claim(group) } else { String::new() };
        // A client that finds a mirror by its name updates the mirror, and creates nothing.
        let is_found = self.vendor == Vendor::Okta && [DBAS, TEMPS].contains(&group);
        let action = match is_found && self.rng.one_in(2) {
            true => Action::UpdateGroup(mirror_id(group), GroupEdit::default()),
            false => Action::CreateGroup(GroupId(self.rng.uuid()), edit),
        };
        if let Err(refusal) = self.w.when(Actor::System, identified(&external_id, action)) {
            return assert!(group >= 4 && refusal.code == "group_exists", "{refusal:?}");
        }
        let state = &self.w.state;
        let id = find_group_by_name(state, &state.providers[&provider(1)], &name).unwrap().id;
        self.delivered[group] = Some((id, DirectoryGroup { name, users: BTreeSet::new() }));
        // The empty group says nothing about a user, so only the claim of the last login supports the deny.
        self.latest.iter_mut().for_each(|it| it[TEMPS] &= group != TEMPS);
        self.latest.iter_mut().for_each(|it| it[DBAS] &= group != DBAS);
    }

    /// Sends a request that would let another group take this one's place. It must change nothing.
    fn impersonate(&mut self, group: usize, user: usize) {
        let (users, new_id) = ([self.provisioned_user(user)], GroupId(self.rng.uuid()));
        let is_identified = self.vendor == Vendor::Entra;
        let other_id = if is_identified { "id-other" } else { "" };
        let mut update = None;
        let command = match (self.delivered[group].clone(), self.pick(4)) {
            (None, _) if group < DBAS => return,
            (None, _) => post(new_id, (&self.claim(group).to_uppercase(), other_id), &users),
            (Some((_, sent)), _) if sent.name.is_empty() => return,
            (Some((id, sent)), kind @ (0 | 1)) if is_identified => {
                let action = put(id, (&sent.name, ["", other_id][kind]), &users);
                provision(update.insert(action).clone())
            }
            (Some((_, sent)), 2) => post(new_id, ("Other", &sent.name), &users),
            (Some((_, sent)), _) => post(new_id, (&sent.name.to_lowercase(), other_id), &users),
        };
        let before = (self.w.seq, settings(&self.w));
        let refusal = self.w.when(Actor::System, command.clone()).err();
        assert_eq!(refusal.map(|it| it.code), Some("group_exists"), "{command:?}");
        if let Some(action) = update {
            self.w.ok(provision(Action::RevocationsOf(action.into())));
        }
        assert_eq!((self.w.seq, settings(&self.w)), before, "{command:?}");
    }

    fn access(&self, user: usize) -> Access {
        let found = self.w.state.user_by_identity(provider(1), &format!("u{user}"));
        let Some(user) = found.filter(|it| !it.disabled) else { return Access::default() };
        let groups = &self.w.first_tenant().groups;
        Access {
            is_admitted: true,
            is_admin: user.role == Role::Tenantadmin,
            is_dba: groups[&mirror_id(DBAS)].users.contains(&user.id),
            escapes_deny: !groups[&mirror_id(TEMPS)].may_have_user(user.id),
        }
    }

    fn all_access(&self) -> [Access; USERS] {
        std::array::from_fn(|user| self.access(user))
    }

    /// Fails if a user has access that the latest information about the user denies.
    fn check_latest(&self) -> Result<(), String> {
        for user in 0..USERS {
            let allowed =
                Access::of(|it| self.latest[user][it] || it == TEMPS && self.claims_deny[user]);
            let actual = self.access(user);
            if actual.flags().into_iter().zip(allowed.flags()).any(|(has, may)| has && !may) {
                return Err(format!("u{user} has {actual:?}, but may have {allowed:?}"));
            }
        }
        Ok(())
    }

    fn step(&mut self) {
        let (user, group) = (self.pick(USERS), self.pick(self.directory.len()));
        match self.pick(9) {
            0 | 1 => self.edit_directory(),
            2 | 3 => {
                let is_overage = self.vendor == Vendor::Entra && self.rng.one_in(5);
                self.tokens.push(self.issue(user, is_overage));
            }
            4 | 5 if !self.tokens.is_empty() => {
                let index = self.pick(self.tokens.len());
                let token = self.tokens.swap_remove(index);
                self.log_in(token);
            }
            _ if self.vendor == Vendor::Keycloak => {}
            8 => self.impersonate(group % 4, user),
            _ => self.deliver(group),
        }
    }

    fn is_delivered(&self) -> bool {
        let mut groups = self.directory.iter().zip(&self.delivered);
        self.vendor == Vendor::Keycloak
            || groups.all(|(wanted, sent)| sent.as_ref().is_some_and(|it| it.1 == *wanted))
    }

    fn run(mut self) -> Result<(), String> {
        const DELIVERIES_MAX: usize = 2_000;
        for step in 0..200 {
            self.step();
            self.check_latest().map_err(|it| format!("step {step}: {it}"))?;
        }
        for token in std::mem::take(&mut self.tokens) {
            self.log_in(token);
        }
        for _ in 0..DELIVERIES_MAX {
            if self.is_delivered() {
                break;
            }
            let group = self.pick(self.directory.len());
            self.deliver(group);
            self.check_latest()?;
        }
        self.w.restart();
        for user in 0..USERS {
            self.log_in(self.issue(user, false));
        }
        let wanted: [Access; USERS] =
            std::array::from_fn(|user| Access::of(|it| self.directory[it].users.contains(&user)));
        if !self.is_delivered() || self.all_access() != wanted {
            return Err(format!("{:?}, but the directory has {wanted:?}", self.all_access()));
        }
        check_invariants(&self.w.state)
    }
}

#[test]
fn access_follows_the_directory_in_any_order_in_soak() {
    for vendor in [Vendor::Entra, Vendor::Okta, Vendor::Keycloak] {
        for seed in 0..40 {
            assert_eq!(Model::new(vendor, seed).run(), Ok(()), "{vendor:?}, seed {seed}");
        }
    }
}
