//! A small company, and a compact syntax for its traffic.

mod history;
mod properties;
mod replay;
mod suggest;
mod usage;

use crate::recording::{Exchange, Host, Recording, Target};
use cvlan_core::Command;
use cvlan_core::group::GroupCommand;
use cvlan_core::id::{NodeId, RouteId, Seq};
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::check::{PolicySnapshot, check_change};
use cvlan_core::policy::port::Port;
use cvlan_core::route::RouteCommand;
use cvlan_core::state::{Node, TenantState};
use cvlan_core::testing::policy::{DBA, changed, names, node_named, request};
use cvlan_core::testing::{
    World, cvlan, cvlan_create, given, machine, node, node_create, tenant, user, user_create,
};
use cvlan_proto::v1;
use std::sync::Arc;

const ALLOW_ALL: &str = "within-cvlan allow all from any to same-cvlan";
const USERS: [&str; 3] = ["ann", "bob", "eve"];

struct Company {
    world: World,
    policy: Policy,
    recording: Recording,
}

impl Company {
    /// Ann and Bob form the group dba. `nas` routes 192.168.1.0/24, and is an exit node.
    fn new() -> Self {
        let mut world = given();
        world.register(machine(1)).unwrap();
        for (n, name) in (1..).zip(USERS) {
            world.ok(user_create(Some(1), n, name, "basic"));
        }
        let users = vec![user(1).text(), user(2).text()];
        let request = v1::GroupCreateRequest { name: "dba".into(), users, ..Default::default() };
        world.ok(Command::Group(GroupCommand::Create { tenant: tenant(1), id: DBA, request }));

        let mut company =
            Self { world, policy: Policy::default(), recording: Recording::default() };
        company.edit("web", |node| node.tags = ["web".to_owned()].into());
        for name in ["web-2", "web-3", "db-1", "ci-1", "ann-1", "ann-2", "bob-1", "eve-1", "nas"] {
            company.add_node(1, name);
        }
        company.add_route("192.168.1.0/24", "nas", false);
        company.add_route("0.0.0.0/0", "nas", false);
        company
    }

    fn copy(&self) -> Self {
        let World { state, events, .. } = &self.world;
        let world = World { state: state.clone(), events: events.clone(), ..self.world };
        Self { world, policy: self.policy.clone(), recording: Recording::default() }
    }

    fn tenant(&self) -> &TenantState {
        &self.world.state.tenants[&tenant(1)]
    }

    fn tenant_mut(&mut self) -> &mut TenantState {
        Arc::make_mut(self.world.state.tenants.get_mut(&tenant(1)).unwrap())
    }

    fn snapshot(&self) -> PolicySnapshot<'_> {
        PolicySnapshot { tenant: self.tenant(), policy: &self.policy }
    }

    fn id(&self, name: &str) -> NodeId {
        node_named(self.tenant(), name).id
    }

    fn edit(&mut self, name: &str, edit: impl FnOnce(&mut Node)) {
        let id = self.id(name);
        edit(Arc::make_mut(self.tenant_mut().nodes.get_mut(&id).unwrap()));
    }

    /// The word before a hyphen is the node's owner, or else its tag.
    fn add_node(&mut self, cvlan: u128, name: &str) {
        self.world.ok(node_create(1, cvlan, self.tenant().nodes.len() as u128 + 1, name));
        let enrolment = self.tenant().nodes[&node(1)].enrolment.clone();
        let word = name.split_once('-').map(|(word, _)| word);
        let owner = (1..).zip(USERS).find(|(_, it)| Some(*it) == word).map(|(n, _)| user(n));
        self.edit(name, |node| {
            node.enrolment = enrolment;
            node.owner = owner;
            node.tags = word.filter(|_| owner.is_none()).map(str::to_owned).into_iter().collect();
        });
    }

    /// A second CVLAN, with web-lab and db-lab.
    fn add_lab(&mut self) {
        self.world.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
        self.add_node(11, "web-lab");
        self.add_node(11, "db-lab");
    }

    fn stop_logging_lab(&mut self) {
        self.recording.unlogged.insert(cvlan(11));
        self.silence(&["web-lab", "db-lab"]);
    }

    fn silence(&mut self, nodes: &[&str]) {
        let ids = Vec::from_iter(nodes.iter().map(|name| self.id(name)));
        self.recording.unobserved.extend(ids);
    }

    fn add_route(&mut self, prefix: &str, via: &str, is_inbound: bool) {
        let request = v1::RouteCreateRequest {
            prefix: prefix.to_owned(),
            via: self.id(via).text(),
            inbound: is_inbound.then_some(true),
            ..Default::default()
        };
        let id = RouteId(node(self.world.seq.into()).0);
        self.world.ok(Command::Route(RouteCommand::Create { tenant: tenant(1), id, request }));
    }

    fn delete(&mut self, name: &str) {
        let id = self.id(name);
        let node = self.tenant_mut().nodes.remove(&id).unwrap();
        self.recording.departed.insert(id, Node::clone(&node));
    }

    fn set_rules(&mut self, rules: &[&str]) {
        self.set_policy(&request(rules));
    }

    fn set_policy(&mut self, request: &v1::PolicySetRequest) {
        let policy = changed(&self.world, &Policy::default(), request).unwrap();
        self.policy = Policy { revision: Seq(1), ..policy };
    }

    fn host(&self, text: &str) -> Host {
        match text.parse() {
            Ok(address) => Host::Address(cvlan(1), address),
            Err(_) if text == "internet" => Host::Internet(cvlan(1)),
            Err(_) => Host::Node(self.id(text)),
        }
    }

    /// `FROM TO tcp/22|udp/53|icmp|gre|many [denied|unanswered]`, separated by commas.
    fn record(&mut self, traffic: &str) {
        for line in traffic.split(',').filter(|line| !line.is_empty()) {
            let words = Vec::from_iter(line.split_whitespace());
            let target = match words[2].split_once('/').unwrap_or((words[2], "")) {
                ("tcp", port) => Target::Port(Port::Tcp(port.parse().unwrap())),
                ("udp", port) => Target::Port(Port::Udp(port.parse().unwrap())),
                ("icmp", _) => Target::Ping,
                ("gre", _) => Target::of(47, 0),
                _ => Target::Folded,
            };
            let is_answered = !words.contains(&"unanswered");
            let [from, to] = [words[0], words[1]].map(|name| self.host(name));
            let time_ms = self.recording.exchanges.len() as u64 * 1000;
            let exchange = Exchange {
                from,
                to,
                last_pair: [from, to],
                target,
                is_denied: words.contains(&"denied"),
                is_answered,
                reporters: 1,
                rules: Vec::new(),
                connections: 1,
                packets_sent: if is_answered { 10 } else { 1 },
                first_ms: time_ms,
                last_ms: time_ms,
            };
            self.recording.exchanges.push(exchange);
        }
    }

    /// Gives a conversation the identities that its nodes have in `then`.
    fn date(&mut self, index: usize, then: &TenantState) {
        let today = &self.world.state.tenants[&tenant(1)];
        let pair = self.recording.exchanges[index].last_pair.map(|host| {
            let Host::Node(id) = host else { return host };
            let node = &then.nodes[&id];
            let groups = then.groups.values().filter(|group| group.contains(node));
            let subject = v1::FlowSubject {
                owner_id: node.owner.map(|id| id.text()).unwrap_or_default(),
                tags: node.tags.to_vec(),
                groups: Some(v1::FlowGroups { ids: groups.map(|group| group.id.text()).collect() }),
                ..Default::default()
            };
            self.recording.identify(today, id, &subject)
        });
        let exchange = &mut self.recording.exchanges[index];
        [exchange.from, exchange.to] = pair;
        exchange.last_pair = pair;
    }

    fn set_dba(&mut self, member: u128) {
        Arc::make_mut(self.tenant_mut().groups.get_mut(&DBA).unwrap()).users =
            [user(member)].into_iter().collect();
    }

    /// The suggestion, and the policy after the checks of `policy apply`.
    fn suggest(&self) -> (v1::PolicySuggestion, Policy) {
        let names = names(&self.world, &self.policy);
        let suggestion = crate::suggest::suggest(&names, &self.recording, 0);
        let v1::Policy { rules, services, tests, subnets, routers, .. } =
            suggestion.policy.clone().unwrap();
        let request =
            v1::PolicySetRequest { rules, services, tests, subnets, routers, ..Default::default() };
        names.check_owned_names(&request.rules).unwrap();
        let policy = changed(&self.world, &self.policy, &request).unwrap();
        check_change(self.snapshot(), PolicySnapshot { policy: &policy, ..self.snapshot() }, 0)
            .unwrap();
        (suggestion, policy)
    }
}

/// `FROM TO PORT allow|deny`
fn policy_test(text: &str) -> v1::PolicyTest {
    let words = Vec::from_iter(text.split(' ').map(str::to_owned));
    let [from, to, ports] = [0, 1, 2].map(|at| vec![words[at].clone()]);
    v1::PolicyTest { from, to, ports, expect: words[3].clone(), ssh: None }
}

fn subnet(name: &str, prefix: &str) -> Option<v1::PolicySubnets> {
    let items = vec![v1::PolicySubnet { name: name.into(), prefixes: vec![prefix.into()] }];
    Some(v1::PolicySubnets { items })
}
