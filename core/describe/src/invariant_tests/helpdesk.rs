//! A help desk tries every kind of write, between those of other roles. The oracle compares the states around each write,
//! whereas the guard reads events.

use super::history::{ADMIN, History, OWNER, api_key, session};
use super::nodes::{change, with_timer};
use super::ssh;
use cvlan_core::Command;
use cvlan_core::api_key::ApiKeyCommand;
use cvlan_core::id::ApiKeyId;
use cvlan_core::node::NodeCommand;
use cvlan_core::policy::subject::Subject;
use cvlan_core::settings::diff;
use cvlan_core::state::ledger::Entry;
use cvlan_core::state::{Node, Role, State, Status, User};
use cvlan_core::testing::own::{join, set_cvlan};
use cvlan_core::testing::{node, tenant, user, user_create};
use cvlan_core::user::UserCommand;
use serde_json::{from_value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

const DESK: u128 = 70;
const DESK_KEY: u8 = 70;
/// Each has a laptop with the same number.
const EMPLOYEES: [u128; 3] = [71, 72, 73];

/// The histories must contain each of these.
pub const OUTCOMES: [&str; 7] = [
    "approval",
    "renewal",
    "node enabled",
    "user enabled",
    "reset",
    "forbidden",
    "ssh_admin_required",
];

#[derive(Default)]
pub struct Model {
    /// The numbers of the events that the help desk caused.
    own_events: BTreeSet<u64>,
    password_hashes: BTreeSet<Arc<str>>,
    pub outcomes: BTreeSet<&'static str>,
}

fn require(holds: bool, violation: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("the help desk {violation}")) }
}

fn random_command(history: &mut History) -> Option<Command> {
    let rng = &mut history.rng;
    let tenant = tenant(1);
    let employee = *rng.pick(EMPLOYEES.iter())?;
    let any_node = rng.pick(history.world.first_tenant().nodes.values())?.id;
    let machine = if rng.one_in(3) { any_node } else { node(employee) };
    // The other steps need their actors.
    let targets = history
        .world
        .state
        .users
        .values()
        .filter(|it| it.identity.is_some() || it.id == user(OWNER));
    let any_user = rng.pick(Vec::from_iter(targets).iter())?.id;
    let id = if rng.one_in(3) { any_user } else { user(employee) };
    let status = json!({"status": if rng.one_in(2) { "active" } else { "disabled" }});

    Some(match rng.below(16) {
        0..3 => change(machine, status),
        3 => with_timer(change(machine, status)),
        4 => Command::Node(NodeCommand::BulkChange {
            tenant,
            ids: vec![machine, any_node],
            request: from_value(status).unwrap(),
        }),
        5 => Command::Node(NodeCommand::Approve { tenant, id: machine }),
        6 | 7 => {
            change(machine, json!({"keyExpiry": rng.pick(["renew", "renew", "now", "off"].iter())}))
        }
        8 => Command::User(UserCommand::Disable { tenant, id: user(employee), tokens: Vec::new() }),
        9 | 10 => Command::User(UserCommand::Enable { tenant, id }),
        11 | 12 => {
            Command::User(UserCommand::Password { id, password_hash: rng.uuid().to_string() })
        }
        13 => {
            let role = if rng.one_in(2) { "basic" } else { "helpdesk" };
            Command::User(UserCommand::Role { tenant, id: user(employee), role: role.to_owned() })
        }
        _ => ssh::edit(history)?,
    })
}

impl Model {
    pub fn new(history: &mut History) -> Self {
        (0..2).for_each(|_| history.upgrade());
        let world = &mut history.world;
        world.ok(user_create(Some(1), DESK, "desk", "helpdesk"));
        let key = ApiKeyCommand::Create {
            tenant: tenant(1),
            id: ApiKeyId(api_key(DESK_KEY).uuid()),
            name: "tickets".to_owned(),
            role: "helpdesk".to_owned(),
            secret_hash: [DESK_KEY; 32],
            life_ms: 86_400_000,
        };
        world.when(session(ADMIN), Command::ApiKey(key)).unwrap();

        world.ok(set_cvlan(json!({"approval": "users"})));
        for n in EMPLOYEES {
            world.ok(user_create(Some(1), n, &format!("u{n}"), "basic"));
            join(world, n, n);
        }
        world.ok(set_cvlan(json!({"approval": "off"})));
        Self::default()
    }

    pub fn step(&mut self, history: &mut History) -> Result<(), String> {
        self.check_known_passwords(&history.world.state, history.world.now_ms)?;
        let Some(command) = random_command(history) else { return Ok(()) };
        if history.rng.one_in(6) {
            history.run_as(session(ADMIN), command);
            return Ok(());
        }
        let actor = if history.rng.one_in(4) { api_key(DESK_KEY) } else { session(DESK) };
        let before = history.world.state.clone();
        let first_event = history.world.seq + 1;
        if !history.run_as(actor, command) {
            self.outcomes.extend(history.refusals.last().copied());
            return Ok(());
        }
        self.own_events.extend(first_event..=history.world.seq);
        self.check(&before, &history.world.state, history.world.now_ms)
    }

    fn check(&mut self, before: &State, after: &State, now_ms: u64) -> Result<(), String> {
        let [old, new] = [before, after].map(|it| &it.tenants[&tenant(1)]);
        for item in diff(before, after, tenant(1)) {
            require(["node", "user"].contains(&item.kind.as_str()), &format!("changed {item:?}"))?;
        }
        require(old.nodes.keys().eq(new.nodes.keys()), "added or deleted a node")?;
        require(before.users.keys().eq(after.users.keys()), "added or deleted a user")?;
        require(
            old.pending_changes.len() == new.pending_changes.len(),
            "started or ended a timer",
        )?;

        for (old, new) in old.nodes.values().zip(new.nodes.values()).filter(|(a, b)| a != b) {
            self.check_node(before, old, new)?;
        }
        for (old, new) in before.users.values().zip(after.users.values()).filter(|(a, b)| a != b) {
            self.check_user(before, old, new, now_ms)?;
        }
        Ok(())
    }

    fn check_node(&mut self, before: &State, old: &Node, new: &Node) -> Result<(), String> {
        let role = old.owner.and_then(|id| before.users.get(&id)).map(|it| it.role);
        require(role == Some(Role::Basic), "changed a node that no basic user owns")?;
        let is_cut_off = new.status == Status::Disabled
            || (new.status == Status::OwnerDisabled && old.status != Status::Disabled);
        require(old.tags.is_empty() || is_cut_off, "gave access to a server")?;
        let identity =
            |it: &Node| (it.name.to_string(), it.tags.to_vec(), it.owner, it.ipv4, it.wg_key);
        require(identity(old) == identity(new), "changed what rules match")?;

        let [was, is] = [old, new].map(|it| it.details.authorization());
        require(is.key_expires_ms >= was.key_expires_ms, "ended or shortened an expiry")?;
        // No key reaches its scheduled expiry in these histories.
        require(is.is_expired == was.is_expired, "undid a forced expiry")?;
        self.outcomes.extend((is.key_expires_ms > was.key_expires_ms).then_some("renewal"));
        self.outcomes.extend((is.awaits_approval != was.awaits_approval).then_some("approval"));
        if old.status == Status::Disabled && new.status != Status::Disabled {
            self.outcomes.insert("node enabled");
            self.check_undone(&before.tenants[&tenant(1)].disablings_of(old))?;
        }
        Ok(())
    }

    fn check_user(
        &mut self,
        before: &State,
        old: &User,
        new: &User,
        now_ms: u64,
    ) -> Result<(), String> {
        require([old.role, new.role] == [Role::Basic; 2], "changed or gave a higher role")?;
        if old.disabled && !new.disabled {
            self.outcomes.insert("user enabled");
            self.check_undone(&before.disablings_of(old))?;
        }
        if old.password_hash != new.password_hash {
            self.outcomes.insert("reset");
            self.password_hashes.insert(new.password_hash.clone());
            require(old.identity.is_none(), "gave a provider's user a password")?;
            require(!has_ssh_login(before, old, now_ms), "set the password of an SSH user")?;
        }
        Ok(())
    }

    /// This holds after the writes of all roles.
    fn check_known_passwords(&self, state: &State, now_ms: u64) -> Result<(), String> {
        let users = state.users.values().filter(|it| !it.disabled);
        let mut known = users.filter(|it| self.password_hashes.contains(&it.password_hash));
        require(
            known.all(|it| it.role == Role::Basic && !has_ssh_login(state, it, now_ms)),
            "knows a password that has gained rights",
        )
    }

    fn check_undone(&self, revocations: &[Arc<Entry>]) -> Result<(), String> {
        require(
            revocations.iter().all(|it| self.own_events.contains(&it.seq.0)),
            "undid another role's revocation",
        )
    }
}

/// Tries each server from the user's machines, and from a new one.
fn has_ssh_login(state: &State, user: &User, now_ms: u64) -> bool {
    let tenant = &state.tenants[&tenant(1)];
    let policy = tenant.policy();
    tenant.nodes.values().filter(|it| !it.to_proto().gateway).any(|server| {
        let tags = std::iter::empty::<String>().collect();
        let added = Node { id: node(999), owner: Some(user.id), tags, ..Node::clone(server) };
        let to = Subject::new(tenant, server);
        let mut sources = tenant.nodes_owned_by(user.id).map(|it| &**it).chain([&added]);
        sources
            .any(|it| policy.ssh_rules_between(&Subject::new(tenant, it), &to, now_ms).count() > 0)
    })
}
