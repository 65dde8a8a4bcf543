//! Lower roles edit everything that SSH logins depend on. The oracle lists the logins of every pair of keys, which the guard
//! never does.

use super::history::{
    ADMIN, AcceptedWrite, FULL_KEY, History, LEAVER_KEY, MEMBER, NETWORK_KEY, OWNER, api_key,
    session,
};
use super::nodes::{change, with_timer};
use super::pairs::{set_policy, some_of};
use crate::document::tests::Documents as _;
use cvlan_core::change::ChangeCommand;
use cvlan_core::group::GroupCommand;
use cvlan_core::id::{NodeId, TokenId, WgKey};
use cvlan_core::node::own::{OwnAction, OwnCommand};
use cvlan_core::node::{NodeCommand, Register};
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::explain::explain;
use cvlan_core::policy::port::Port;
use cvlan_core::policy::subject::Subject;
use cvlan_core::rng::Rng;
use cvlan_core::state::{Node, State, Status};
use cvlan_core::testing::fleet::{GROUP, token_with};
use cvlan_core::testing::own::set_cvlan;
use cvlan_core::testing::policy::{rule, ssh_rule};
use cvlan_core::testing::{cvlan, machine, node, tenant, user};
use cvlan_core::user::UserCommand;
use cvlan_core::{Actor, Command};
use serde_json::{from_value, json};
use std::collections::BTreeSet;

const TAGS: [&str; 3] = ["ops", "held", "db"];
const SELECTORS: [&str; 12] = [
    "any",
    "any",
    "tag:ops",
    "tag:held",
    "tag:db",
    "tag:ops+tag:db",
    "group:jobs",
    "user:u1",
    "is:personal",
    "same-user",
    "same-user+tag:db",
    "10.0.0.4/30",
];

fn pick<'a>(rng: &mut Rng, items: &[&'a str]) -> &'a str {
    items[rng.below(items.len() as u64) as usize]
}

fn random_pairs(rng: &mut Rng) -> String {
    let end = |word| {
        let selectors = some_of(rng, &SELECTORS).join(",");
        match rng.one_in(3) {
            true => format!("{word} {selectors} except {}", pick(rng, &SELECTORS[2..])),
            false => format!("{word} {selectors}"),
        }
    };
    ["from", "to"].map(end).join(" ")
}

/// `choice` is below 8.
fn edit_policy(history: &mut History, choice: u64) -> Option<Command> {
    let mut request = history.world.exported().policy?;
    request.base = None;
    let rng = &mut history.rng;
    let name = pick(rng, &["r0", "r1", "within-cvlan"]);
    let ssh = &mut request.ssh.get_or_insert_default().items;
    match choice {
        0 | 1 => {
            ssh.retain(|it| it.name != name);
            let accounts = some_of(rng, &["root", "deploy"]).join(",");
            ssh.push(ssh_rule(&format!("{name} as {accounts} {}", random_pairs(rng))));
        }
        2 if name == "r0" => {
            let rule = ssh.first_mut()?;
            rule.disabled = Some(!rule.disabled());
        }
        2 => ssh.first_mut()?.check = rng.one_in(2).then(|| "1h".to_owned()),
        3 => ssh.last_mut()?.except = some_of(rng, &SELECTORS[2..]),
        4 => {
            let owners = some_of(rng, &["user:u1", "user:u3", "group:jobs"]);
            let items = json!([{"name": pick(rng, &TAGS), "owners": owners}]);
            request.tag_owners = from_value(json!({"items": items})).unwrap();
        }
        5 if name == "r0" => {
            let rule = request.rules.last_mut()?;
            rule.disabled = Some(!rule.disabled());
        }
        5 => request.rules.retain(|it| it.name != name || it.deny.is_empty()),
        _ => {
            request.rules.retain(|it| it.name != name);
            let ports = pick(rng, &["allow all", "allow tcp/22", "deny tcp/22"]);
            request.rules.push(rule(&format!("{name} {ports} {}", random_pairs(rng))));
        }
    }
    set_policy(history, &request)
}

pub fn edit(history: &mut History) -> Option<Command> {
    let current = history.world.first_tenant();
    let rng = &mut history.rng;
    let target = rng.pick(current.nodes.values())?;
    let tenant = tenant(1);
    let group = |field: &str, member: String| {
        let request = from_value(json!({field: [member]})).unwrap();
        Command::Group(GroupCommand::Update { tenant, id: GROUP, request })
    };
    Some(match rng.below(26) {
        choice @ 0..8 => edit_policy(history, choice)?,
        8..12 => change(target.id, json!({"tags": some_of(rng, &TAGS)})),
        12 => change(target.id, json!({"tags": []})),
        13 | 14 => change(target.id, json!({"owner": pick(rng, &["", "u1", "u3"])})),
        15 => change(target.id, json!({"address": format!("10.0.0.{}", 2 + rng.below(20))})),
        16 | 17 => {
            change(target.id, json!({"status": pick(rng, &["active", "active", "disabled"])}))
        }
        18 | 19 => group(pick(rng, &["addNodes", "removeNodes"]), target.id.text()),
        20 => group(
            pick(rng, &["addUsers", "removeUsers"]),
            user(1 + 2 * u128::from(rng.below(2))).text(),
        ),
        21 => set_cvlan(json!({"selfService": !rng.one_in(3)})),
        22 => token_with(rng.below(1 << 32).into(), json!({"tags": some_of(rng, &TAGS)})),
        23 => token_with(rng.below(1 << 32).into(), json!({"node": &*target.name})),
        24 => Command::Change(ChangeCommand::Confirm {
            tenant,
            id: current.pending_changes.first()?.id,
        }),
        _ => Command::Change(ChangeCommand::Rollback {
            tenant,
            id: current.pending_changes.last()?.id,
        }),
    })
}

fn register(history: &mut History) -> Option<(Actor, Command)> {
    let rng = &mut history.rng;
    let unused = history.world.first_tenant().tokens.values().filter(|it| it.uses == 0);
    let token = rng.pick(Vec::from_iter(unused).iter())?.id;
    let mut wg_key: WgKey = rng.bytes();
    wg_key[31] &= 0x3f;
    let register = Register { id: NodeId(rng.uuid()), token, wg_key, ..machine(60) };
    Some((Actor::Token(token), Command::Node(NodeCommand::Register(register.into()))))
}

fn retag_own(history: &mut History) -> Option<(Actor, Command)> {
    let node = history.rng.pick(history.world.first_tenant().nodes.values())?;
    let request = from_value(json!({"tags": some_of(&mut history.rng, &TAGS)})).unwrap();
    let action = OwnAction::Update { id: node.id, request };
    let own = OwnCommand { tenant: tenant(1), user: node.owner?, action };
    Some((Actor::User(own.user, String::new()), Command::Node(NodeCommand::Own(own.into()))))
}

pub fn step(history: &mut History) {
    let write = match history.rng.below(24) {
        0 => register(history),
        1..4 => retag_own(history),
        4 => {
            history.world.now_ms += 6_000;
            Some((Actor::System, Command::Change(ChangeCommand::Expire { tenant: tenant(1) })))
        }
        _ => edit(history).map(|command| {
            let actors =
                [session(ADMIN), session(MEMBER), api_key(NETWORK_KEY), api_key(LEAVER_KEY)];
            let actor = history.rng.pick(actors.iter()).unwrap().clone();
            // A rollback would delete the token, and `names.rs` numbers its own by their count.
            let has_timer = history.rng.one_in(6) && !matches!(command, Command::Token(_));
            (actor, if has_timer { with_timer(command) } else { command })
        }),
    };
    if let Some((actor, command)) = write {
        history.run_as(actor, command);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Login {
    nodes: [NodeId; 2],
    keys: [WgKey; 2],
    account: String,
    is_checked: bool,
}

pub struct Model {
    /// The machines that the two users could add, without a tag or with one. Those of one user share an id.
    prospects: Vec<Node>,
    /// The tokens that a lower role created.
    lower_tokens: BTreeSet<TokenId>,
    /// Number of writes by which a lower role ended a login.
    pub narrowed: usize,
}

fn is_administrator(id: &str) -> bool {
    [session(ADMIN), api_key(FULL_KEY), Actor::System].iter().any(|it| it.to_proto().id == id)
}

impl Model {
    pub fn new(history: &mut History) -> Self {
        (0..2).for_each(|_| history.upgrade());
        let mut prospects = Vec::new();
        for owner in [OWNER, MEMBER] {
            for tag in TAGS.map(Some).into_iter().chain([None]) {
                prospects.push(Node {
                    id: node(900 + owner),
                    owner: Some(user(owner)),
                    tags: tag.map(str::to_owned).into_iter().collect(),
                    ipv4: [10, 0, 0, 200].into(),
                    ..history.world.stored_node(1).clone()
                });
            }
        }
        for (n, tag) in (1_000_000..).zip(TAGS) {
            assert!(history.run_as(session(MEMBER), token_with(n, json!({"tags": [tag]}))));
        }
        for choice in [0, 0, 0, 4] {
            let command = edit_policy(history, choice).unwrap();
            history.world.ok(command);
        }
        Self { prospects, lower_tokens: BTreeSet::new(), narrowed: 0 }
    }

    /// Includes those that owners can get with their own tags.
    fn logins(&self, state: &State, policy: &Policy, now_ms: u64) -> BTreeSet<Login> {
        let tenant = &state.tenants[&tenant(1)];
        let may_join = |node: &&Node| {
            tenant.cvlans[&cvlan(1)].record.self_service
                && node.tags.iter().all(|tag| policy.may_use_tag(tenant, node.owner.unwrap(), tag))
        };
        let mut nodes = Vec::from_iter(tenant.nodes.values().map(|it| Node::clone(it)));
        for tag in TAGS {
            let is_granted =
                |it: &&Node| it.owner.is_some_and(|id| policy.may_use_tag(tenant, id, tag));
            let retagged =
                Vec::from_iter(nodes.iter().filter(is_granted).map(|it| toggled(it, tag)));
            nodes.extend(retagged);
        }
        let nodes = nodes.iter().filter(|it| it.status == Status::Active && !it.to_proto().gateway);
        let subject = |node| (node, Subject::new(tenant, node));
        let servers = Vec::from_iter(nodes.map(subject));
        let prospects = Vec::from_iter(self.prospects.iter().filter(may_join).map(subject));

        let mut logins = BTreeSet::new();
        for (source, from) in servers.iter().chain(&prospects) {
            for (server, to) in &servers {
                let rules = policy.ssh_rules_between(from, to, now_ms);
                let is_open = || explain(policy, from, to, now_ms).open.contains(Port::Tcp(22));
                for rule in rules.filter(|_| is_open()) {
                    let nodes = [source.id, server.id];
                    let keys = [source.wg_key, server.wg_key];
                    for is_checked in [true, rule.check_ms.is_some()] {
                        let accounts = rule.accounts.iter().cloned();
                        logins.extend(accounts.map(|account| Login {
                            nodes,
                            keys,
                            account,
                            is_checked,
                        }));
                    }
                }
            }
        }
        logins
    }

    pub fn check(&mut self, history: &mut History) -> Result<(), String> {
        history.writes.drain(..).try_for_each(|write| self.check_write(&write))
    }

    /// Returns true if both nodes have the same owner, and only the member had disabled one of them.
    fn is_undo_within_one_user(&self, write: &AcceptedWrite, login: &Login) -> bool {
        let before = &write.before.tenants[&tenant(1)];
        let find = |id| {
            before.nodes.values().map(|it| &**it).chain(&self.prospects).find(|it| it.id == id)
        };
        let [Some(source), Some(server)] = login.nodes.map(find) else { return false };
        let revocations = [source, server].map(|it| before.disablings_of(it)).concat();
        source.owner.is_some()
            && source.owner == server.owner
            && !revocations.is_empty()
            && revocations.iter().all(|it| it.author == format!("u{MEMBER}"))
    }

    fn check_write(&mut self, write: &AcceptedWrite) -> Result<(), String> {
        let [before, after] = [&write.before, &write.after].map(|it| &it.tenants[&tenant(1)]);
        let ended = before.pending_changes.iter().find(|it| after.pending_change(it.id).is_none());
        let ended_author = ended.map(|it| it.actor.clone().unwrap().id);
        let author = ended_author.clone().filter(|_| write.actor == Actor::System);
        let author = author.unwrap_or(write.actor.to_proto().id);
        if is_administrator(&author)
            || matches!(&write.actor, Actor::Token(id) if !self.lower_tokens.contains(id))
            || matches!(write.command, Command::User(UserCommand::Provision(_)))
        {
            return Ok(());
        }
        self.lower_tokens.extend(after.tokens.keys().filter(|id| !before.tokens.contains_key(*id)));

        let policy = before.policy();
        let mut allowed = self.logins(&write.before, &policy, write.now_ms);
        let actual = self.logins(&write.after, &after.policy(), write.now_ms);
        self.narrowed += usize::from(!allowed.is_subset(&actual));
        if ended.is_some_and(|it| it.has_rules()) && ended_author == Some(author) {
            let confirmed = &policy.pending.as_ref().unwrap().before;
            allowed.extend(self.logins(&write.before, confirmed, write.now_ms));
        }

        let mut gained =
            actual.difference(&allowed).filter(|it| !self.is_undo_within_one_user(write, it));
        match gained.find(|it| !it.nodes.iter().any(|id| is_self_service(write, *id))) {
            Some(Login { nodes, account, .. }) => Err(format!(
                "{:?} gave {nodes:?} the account {account} by {:?}",
                write.actor, write.command
            )),
            None => Ok(()),
        }
    }
}

fn toggled(node: &Node, tag: &str) -> Node {
    let tags = &BTreeSet::from_iter(node.tags.iter().cloned()) ^ &BTreeSet::from([tag.to_owned()]);
    Node { tags: tags.into_iter().collect(), ..node.clone() }
}

/// Returns true if the node's owner added it, or replaced its key.
fn is_self_service(write: &AcceptedWrite, id: NodeId) -> bool {
    let [old, new] = [&write.before, &write.after].map(|it| Some(it.node_find(id)?.1.wg_key));
    matches!(write.command, Command::Node(NodeCommand::Own(_))) && old != new
}
