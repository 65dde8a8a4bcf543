//! Property tests of random policies: pairwise evaluation, class-based analysis and the agents'
//! filters must agree.

use crate::Command;
use crate::group::{Group, GroupCommand};
use crate::id::{Checkpoint, Epoch, GroupId, NodeId, Seq};
use crate::node::{NodeCommand, Reached};
use crate::policy::PolicyCommand;
use crate::policy::access::{Access, Evaluation, labels};
use crate::policy::analysis::check::check;
use crate::policy::analysis::explain::explain;
use crate::policy::analysis::preview::preview;
use crate::policy::analysis::reach::{Direction, Endpoint, OpenPorts, reach};
use crate::policy::compiled::Compiled;
use crate::policy::draft::Draft;
use crate::policy::names::Names;
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::subject::Subject;
use crate::policy::visibility::{PeerVisibility, Viewer};
use crate::rng::Rng;
use crate::state::change_index::FIRST_ROW;
use crate::state::{Node, State, TenantState};
use crate::sync::network_map::{GATEWAYS, LABELS, POLICY, node_view};
use crate::sync::{Output, Session, SharedPeers, View};
use crate::testing::{World, cvlan_create, given, node, node_create, tenant, user, user_create};
use cvlan_base::policy::port::{Port, Ports};
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use uuid::Uuid;

const NODES: u128 = 9;

/// Nodes n1 to n9 in two CVLANs, users u1 to u3.
pub(super) fn empty_world() -> World {
    let mut w = given();
    w.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
    for n in 1..=NODES {
        w.ok(node_create(1, if n % 3 == 0 { 11 } else { 1 }, n, &format!("n{n}")));
    }
    for n in 1..=3 {
        w.ok(user_create(Some(1), n, &format!("u{n}"), "member"));
    }
    w
}

/// Randomizes tags, owners and groups.
pub(super) fn shuffle(state: &mut State, rng: &mut Rng) {
    let tenant_state = state.tenant_mut(tenant(1)).unwrap();
    let ids: Vec<_> = tenant_state.nodes.keys().copied().collect();
    for id in &ids {
        let node = tenant_state.nodes.get_mut(id).map(Arc::make_mut).unwrap();
        let tags: Vec<String> =
            (0..3).filter(|_| rng.one_in(3)).map(|tag| format!("t{tag}")).collect();
        node.tags = tags.into();
        node.owner = rng.one_in(2).then(|| user(1 + u128::from(rng.below(3))));
    }
    tenant_state.groups = (0..3)
        .map(|n| {
            let id = GroupId(Uuid::from_u128(0x8000 + n));
            let mut group = Group {
                id,
                tenant: tenant(1),
                name: format!("g{n}").into(),
                description: "".into(),
                nodes: ids.iter().filter(|_| rng.one_in(4)).copied().collect(),
                users: (1..=3).filter(|_| rng.one_in(4)).map(user).collect(),
                unconfirmed_users: imbl::OrdSet::new(),
                claimed_users: imbl::OrdSet::new(),
                source: None,
                created_ms: 0,
                updated_ms: 0,
                revision: crate::id::Seq(1),
            };
            group
                .unconfirmed_users
                .extend(Some(user(n)).filter(|it| n > 0 && !group.users.contains(it)));
            (id, Arc::new(group))
        })
        .collect();
}

fn some(rng: &mut Rng, of: &[&str], max: u64) -> Vec<String> {
    (0..=rng.below(max)).filter_map(|_| rng.pick(of.iter())).map(|s| (*s).to_owned()).collect()
}

fn selectors(rng: &mut Rng) -> Vec<String> {
    const TERMS: [&str; 16] = [
        "any",
        "same-cvlan",
        "same-user",
        "same-user",
        "is:personal",
        "cvlan:net",
        "cvlan:lab",
        "group:g0",
        "group:g1",
        "group:g2",
        "tag:t0",
        "tag:t1",
        "user:u1",
        "node:n3",
        "10.0.0.0/30",
        "fd00::/126",
    ];
    (0..=rng.below(2)).map(|_| some(rng, &TERMS, 2).join("+")).collect()
}

fn ports(rng: &mut Rng) -> Vec<String> {
    some(rng, &["all", "tcp", "tcp/20-30", "tcp/22", "udp/53", "web"], 2)
}

fn request(rng: &mut Rng) -> v1::PolicySetRequest {
    let rule = |rng: &mut Rng, n: u64| {
        let (ports, is_deny) = (ports(rng), rng.one_in(3));
        let (allow, deny) = if is_deny { (Vec::new(), ports) } else { (ports, Vec::new()) };
        v1::PolicyRule {
            name: format!("r{n}"),
            allow,
            deny,
            from: selectors(rng),
            except: if rng.one_in(4) { selectors(rng) } else { Vec::new() },
            to: selectors(rng),
            to_except: if rng.one_in(4) { selectors(rng) } else { Vec::new() },
            until: rng.one_in(6).then(|| crate::event::timestamp(1000)),
            ..Default::default()
        }
    };
    let test = |rng: &mut Rng| v1::PolicyTest {
        ssh: None,
        from: selectors(rng),
        to: selectors(rng),
        ports: ports(rng),
        expect: if rng.one_in(2) { "allow" } else { "deny" }.to_owned(),
    };
    let ports = vec!["tcp/80".into(), "tcp/22".into()];
    let web = v1::PolicyService { name: "web".into(), ports };
    v1::PolicySetRequest {
        rules: (0..rng.below(7)).map(|n| rule(rng, n)).collect(),
        services: vec![web],
        tests: (0..rng.below(3)).map(|_| test(rng)).collect(),
        ..v1::PolicySetRequest::default()
    }
}

/// The open ports from the first machine to the second. Pairs with none are omitted.
type Table = BTreeMap<(String, String), Ports>;

/// Computed pair by pair.
fn table(tenant: &TenantState, policy: &Policy, now_ms: u64) -> Table {
    let subjects: Vec<_> = tenant.nodes.values().map(|node| Subject::new(tenant, node)).collect();
    let pairs = subjects.iter().flat_map(|a| subjects.iter().map(move |b| (a, b)));
    let pairs = pairs.filter(|(a, b)| a.node().unwrap().id != b.node().unwrap().id);
    let open = pairs.map(|(a, b)| {
        let names = (a.node().unwrap().name.to_string(), b.node().unwrap().name.to_string());
        (names, explain(policy, a, b, now_ms).open)
    });
    open.filter(|(_, open)| !open.is_empty()).collect()
}

/// Computed from the machines' classes.
fn table_of_classes(
    tenant: &TenantState,
    policy: &Policy,
    direction: Direction,
    now_ms: u64,
) -> Table {
    let of = |node: &Arc<Node>| {
        let own = node.name.to_string();
        let others = reach(tenant, policy, Endpoint::Machine(node), direction, now_ms).machines;
        let pair = move |(other, open): (&Arc<Node>, OpenPorts)| {
            let other = other.name.to_string();
            let names = match direction {
                Direction::From => (own.clone(), other),
                Direction::To => (other, own.clone()),
            };
            (names, open.some)
        };
        others.into_iter().map(pair).collect::<Vec<_>>()
    };
    tenant.nodes.values().flat_map(of).collect()
}

#[test]
fn all_analyses_agree_on_random_policies_in_soak() {
    let policies = if std::env::var_os("CVLAN_SOAK").is_some() { 1000 } else { 250 };
    let (base, mut rng) = (empty_world().state, Rng(7));
    let (mut open, mut broken, mut gains) = (0, 0, 0);
    for seed in 0..policies {
        let mut state = base.clone();
        shuffle(&mut state, &mut rng);
        let tenant = &state.tenants[&tenant(1)];
        let draft = |policy: &Policy, rng: &mut Rng| {
            let names = Names { state: &state, tenant, policy, shows_users: true };
            Draft::of(&names, &request(rng), 0).unwrap().change(policy)
        };
        let mut policy = Policy::default();
        policy = draft(&policy, &mut rng).map_or(policy.clone(), |change| policy.with(&change));
        let now_ms = [500, 1000][seed % 2];
        let direct = table(tenant, &policy, now_ms);
        for direction in [Direction::From, Direction::To] {
            let by_class = table_of_classes(tenant, &policy, direction, now_ms);
            assert_eq!(by_class, direct, "seed {seed} {direction:?}: {policy:?}");
        }
        open += direct.len();

        // A test matches the pairs that a rule with its selectors would open.
        let report = check(tenant, &policy, now_ms);
        for (at, test) in policy.tests.iter().enumerate() {
            let (ports, pairs) = (vec!["all".into()], test.pairs.clone());
            let rule = Rule { ports, pairs, ..Rule::default() };
            let mut alone = Policy::empty();
            alone.rules.insert(1, Arc::new(rule));
            let tested_ports = policy.ports(&test.ports);
            let fails = table(tenant, &alone, now_ms).keys().any(|pair| {
                let open = direct.get(pair).cloned().unwrap_or_default();
                match test.expect {
                    Effect::Allow => !open.covers(&tested_ports),
                    Effect::Deny => open.overlaps(&tested_ports),
                }
            });
            assert_eq!(
                report.failing.contains_key(&at),
                fails,
                "seed {seed} test {at}: {policy:?}"
            );
            broken += usize::from(fails);
        }

        let after = draft(&policy, &mut rng).map_or(policy.clone(), |change| policy.with(&change));
        let direct_after = table(tenant, &after, now_ms);
        let more = |one: &Table, other: &Table| {
            let beyond = |pair: &(String, String), open: &Ports| {
                open.without(&other.get(pair).cloned().unwrap_or_default())
            };
            one.iter().filter(|(pair, open)| !beyond(pair, open).is_empty()).count() as u64
        };
        let found = preview(tenant, &policy, &after, now_ms);
        let pairs = (more(&direct_after, &direct), more(&direct, &direct_after));
        assert_eq!((found.pairs_gaining, found.pairs_losing), pairs, "seed {seed}: {after:?}");
        gains += pairs.0;
    }
    assert!(
        open > 2 * policies && broken > policies / 10 && gains > 2 * policies as u64,
        "{open} {broken} {gains}: hardly tried"
    );
}

/// Ports at the edges of those that rules use, and between them.
const PROBE_PORTS: [Port; 12] = [
    Port::Tcp(1),
    Port::Tcp(19),
    Port::Tcp(20),
    Port::Tcp(22),
    Port::Tcp(30),
    Port::Tcp(31),
    Port::Tcp(80),
    Port::Tcp(65_535),
    Port::Udp(52),
    Port::Udp(53),
    Port::Udp(54),
    Port::Other,
];

pub(super) fn random_policy(state: &State, rng: &mut Rng) -> Policy {
    let (tenant, policy) = (&state.tenants[&tenant(1)], Policy::default());
    let names = Names { state, tenant, policy: &policy, shows_users: true };
    let change = Draft::of(&names, &request(rng), 0).unwrap().change(&policy);
    change.map_or(policy.clone(), |change| policy.with(&change))
}

/// Defines one test for each argument, so that they run in parallel.
macro_rules! parallel_tests {
    ($check:ident: $($name:ident = $argument:literal),+) => {
        mod $check {
            $(#[test]
            fn $name() {
                super::$check($argument);
            })+
        }
    };
}

parallel_tests!(agents_evaluate_random_policies_like_explain:
    a_at_scale = 11, b_at_scale = 111, c_at_scale = 211, d_at_scale = 311);

fn agents_evaluate_random_policies_like_explain(rng_seed: u64) {
    let policies_min = if std::env::var_os("CVLAN_SOAK").is_some() { 250 } else { 64 };
    let (base, mut rng) = (empty_world().state, Rng(rng_seed));
    let (mut opened, mut closed) = (0, 0);
    for seed in 0..250 {
        if seed >= policies_min && opened > 2_000 && closed > 2_000 {
            break;
        }
        let mut state = base.clone();
        shuffle(&mut state, &mut rng);
        let (tenant, policy) = (&state.tenants[&tenant(1)], random_policy(&state, &mut rng));
        let now_ms = [500, 1000][seed % 2];
        for cvlan in tenant.cvlans.values() {
            let compiled = Arc::new(Compiled::of(tenant, cvlan, &policy));
            let here: Vec<&Node> = cvlan.scope.nodes().map(|id| &*tenant.nodes[&id]).collect();
            let filter = |node: &Node| {
                let sent = compiled.access_rules(tenant, node, seed % 4 < 2);
                let access = Access::from_rules(&sent, &BTreeSet::new(), now_ms);
                let sides = |node: &&Node| {
                    let addresses = [Some(IpAddr::V4(node.ipv4)), node.ipv6.map(IpAddr::V6)];
                    let addresses: Vec<IpAddr> = addresses.into_iter().flatten().collect();
                    access.sides(&access.class(node.id, &addresses, &labels(tenant, node)))
                };
                let sides: Vec<_> = here.iter().map(sides).collect();
                (access, sides)
            };
            let gateway = filter(&Node { reached: Reached::AsGateway, ..here[0].clone() });
            let filters: Vec<_> = here.iter().map(|node| filter(node)).collect();
            let visibility =
                PeerVisibility::of((tenant, cvlan), compiled.clone(), Viewer::Filtering);
            let subjects: Vec<_> = here.iter().map(|node| Subject::new(tenant, node)).collect();
            let open =
                |a: usize, b: usize, at| explain(&policy, &subjects[a], &subjects[b], at).open;
            let pairs = (0..here.len()).flat_map(|a| (0..here.len()).map(move |b| (a, b)));
            for (a, b) in pairs.filter(|(a, b)| a != b) {
                // An expired rule counts for visibility until an event removes it.
                let sees = !(open(a, b, 0).is_empty() && open(b, a, 0).is_empty());
                assert_eq!(visibility.sees(here[a].id, here[b].id), sees, "seed {seed}");
                let open = open(a, b, now_ms);
                for (access, sides) in [&filters[a], &filters[b], &gateway] {
                    let (from, to) = (&sides[a], &sides[b]);
                    for port in PROBE_PORTS {
                        let is_open =
                            matches!(access.evaluate(from, to, port), Evaluation::Open(_));
                        let (a, b) = (&here[a].name, &here[b].name);
                        assert_eq!(
                            is_open,
                            open.contains(port),
                            "seed {seed}: {a} to {b}, {port}: {policy:?}"
                        );
                        *(if is_open { &mut opened } else { &mut closed }) += 1;
                    }
                    assert_eq!(
                        access.allowing_rule(from, to).is_some(),
                        !open.is_empty(),
                        "seed {seed}"
                    );
                }
            }
        }
    }
    assert!(opened > 2_000 && closed > 2_000, "{opened} {closed}: hardly tried");
}

/// An agent's state.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Agent {
    pub(super) own: Option<v1::Self_>,
    peers: BTreeMap<String, v1::Peer>,
}

impl Agent {
    /// Applies a stream's pending messages. Returns the number of deltas, and of peers whose labels
    /// alone changed.
    pub(super) fn apply_stream(
        &mut self,
        session: &mut Session,
        now_ms: u64,
        w: &World,
    ) -> (usize, usize) {
        self.apply_shared(session, now_ms, w, &SharedPeers::default())
    }

    pub(super) fn apply_shared(
        &mut self,
        session: &mut Session,
        now_ms: u64,
        w: &World,
        shared: &SharedPeers,
    ) -> (usize, usize) {
        let view = View { epoch: Epoch([1; 16]), seq: Seq(w.seq), state: &w.state };
        let by_id = |peer: v1::Peer| (peer.node_id.clone(), peer);
        let (mut deltas, mut relabelled) = (0, 0);
        while let Some(output) = session.poll_shared(now_ms, view, shared) {
            match output.decoded() {
                Output::Send(SyncFrame { frame: Some(Frame::Map(map)) }) => {
                    self.own = map.self_;
                    self.peers = map.peers.into_iter().map(by_id).collect();
                }
                Output::Send(SyncFrame { frame: Some(Frame::Delta(delta)) }) => {
                    self.own = delta.self_.or(self.own.take());
                    delta.removed.iter().for_each(|id| drop(self.peers.remove(id)));
                    self.peers.extend(delta.upserts.into_iter().map(by_id));
                    for v1::RelabelledPeer { node_id, labels } in
                        delta.relabelled.unwrap_or_default().peers
                    {
                        let id = Uuid::from_slice(&node_id).unwrap().to_string();
                        let labels = Some(labels).filter(|labels| !labels.is_empty());
                        self.peers.get_mut(&id).expect("a known peer").labels = labels;
                        relabelled += 1;
                    }
                    deltas += 1;
                }
                other => panic!("{other:?}"),
            }
        }
        (deltas, relabelled)
    }
}

pub(super) fn stream(id: NodeId, now_ms: u64) -> Session {
    resumed_stream(id, now_ms, String::new())
}

fn resumed_stream(id: NodeId, now_ms: u64, checkpoint: String) -> Session {
    let mut session = Session::new(id, now_ms);
    // Half of the agents filter packets.
    let count = if id.0.as_bytes()[15].is_multiple_of(2) { 1 } else { 3 };
    let features = [GATEWAYS, POLICY, LABELS].into_iter().take(count);
    let features = features.map(str::to_owned).collect();
    let hello = Frame::Hello(v1::Hello { checkpoint, features, ..v1::Hello::default() });
    session.handle(now_ms, SyncFrame { frame: Some(hello) }).unwrap();
    session
}

parallel_tests!(deltas_match_the_full_map_after_rule_group_tag_and_owner_changes:
    a_at_scale = 0, b_at_scale = 1, c_at_scale = 2);

/// Every call runs the same history, and checks one third of the agents.
fn deltas_match_the_full_map_after_rule_group_tag_and_owner_changes(third: usize) {
    let steps_min = if std::env::var_os("CVLAN_SOAK").is_some() { 600 } else { 200 };
    let (mut w, mut rng) = (empty_world(), Rng(13));
    let group = |n: u64| GroupId(Uuid::from_u128(0x8000 + u128::from(n)));
    for n in 0..3 {
        let request = v1::GroupCreateRequest { name: format!("g{n}"), ..Default::default() };
        w.ok(Command::Group(GroupCommand::Create { tenant: tenant(1), id: group(n), request }));
    }
    let ids = (1..=NODES).map(node);
    let mut agents: Vec<_> = ids.map(|id| (id, stream(id, 0), Agent::default())).collect();
    let (mut deltas, mut relabelled, mut seen) = (0, 0, [0; 2]);
    let shared = SharedPeers::default();
    for step in 1..=600 {
        let is_covered = relabelled > 10 && deltas > 167 && seen.iter().all(|count| *count > 33);
        if step > steps_min && is_covered {
            break;
        }
        let (tenant, id) = (tenant(1), node(1 + u128::from(rng.below(NODES as u64))));
        let command = match rng.below(8) {
            0 | 1 => {
                let tenant_state = &w.state.tenants[&tenant];
                let policy = tenant_state.policy();
                let names = Names {
                    state: &w.state,
                    tenant: tenant_state,
                    policy: &policy,
                    shows_users: true,
                };
                let change = Draft::of(&names, &request(&mut rng), 0).unwrap().change(&policy);
                let (tested, change) = (Seq(w.seq), change.unwrap_or_default());
                Command::Policy(PolicyCommand::Change { tenant, tested, change })
            }
            2 => {
                let (mut request, nodes) = (v1::GroupUpdateRequest::default(), vec![id.text()]);
                match rng.one_in(2) {
                    true => request.add_nodes = nodes,
                    false => request.remove_nodes = nodes,
                }
                let id = group(rng.below(3));
                Command::Group(GroupCommand::Update { tenant, id, request })
            }
            3 => {
                let tags = (0..3).filter(|_| rng.one_in(2)).map(|tag| format!("t{tag}")).collect();
                Command::Node(NodeCommand::Tags { tenant, id, tags })
            }
            4 => {
                let owner = Some(rng.below(3)).filter(|n| *n > 0).map(|n| user(n.into()).text());
                let request = v1::NodeUpdateRequest {
                    owner: Some(owner.unwrap_or_default()),
                    ..Default::default()
                };
                Command::Node(NodeCommand::Change { tenant, id, request })
            }
            5 => {
                let mut request = v1::GroupUpdateRequest::default();
                let users =
                    if rng.one_in(2) { &mut request.add_users } else { &mut request.remove_users };
                users.push(user(1 + u128::from(rng.below(2))).text());
                Command::Group(GroupCommand::Update { tenant, id: group(rng.below(3)), request })
            }
            _ => {
                let endpoints = vec![format!("192.0.2.{}:1", rng.below(9))];
                Command::Node(NodeCommand::Endpoints { tenant, id, endpoints })
            }
        };
        let events = w.ok(command);
        if !events.is_empty() {
            shared.on_applied(&w.state, &events);
        }
        let now_ms = step * 40;
        for (at, (id, session, agent)) in agents.iter_mut().enumerate() {
            // Some agents receive several changes at once.
            if rng.one_in(3) || at / 3 != third {
                continue;
            }
            session.wake();
            let counts = agent.apply_shared(session, now_ms, &w, &shared);
            (deltas, relabelled) = (deltas + counts.0, relabelled + counts.1);
            let mut fresh = Agent::default();
            fresh.apply_stream(&mut stream(*id, 0), 0, &w);
            assert_eq!(*agent, fresh, "step {step}, {id}");
            seen[usize::from(agent.peers.is_empty())] += 1;
            let (peers, _) = node_view(&w.state, *id).unwrap().peers_from(FIRST_ROW);
            assert_eq!(peers.len(), agent.peers.len(), "step {step}, {id}");

            if step % 7 == 0 {
                *session = resumed_stream(*id, now_ms, checkpoint_of(&w));
            }
        }
    }
    assert!(relabelled > 10, "{relabelled}: hardly tried");
    assert!(deltas > 167 && seen.iter().all(|count| *count > 33), "{deltas} {seen:?}");
}

fn checkpoint_of(w: &World) -> String {
    Checkpoint { epoch: Epoch([1; 16]), seq: Seq(w.seq) }.to_string()
}

fn set_rules(w: &mut World, shared: &SharedPeers, rules: &[&str]) {
    use crate::testing::policy::{names, request};

    let policy = w.state.tenants[&tenant(1)].policy();
    let change =
        Draft::of(&names(w, &policy), &request(rules), 0).unwrap().change(&policy).unwrap();
    let events = w.ok(Command::Policy(PolicyCommand::Change {
        tenant: tenant(1),
        tested: Seq(w.seq),
        change,
    }));
    shared.on_applied(&w.state, &events);
}

#[test]
fn change_of_the_rules_sends_the_smallest_update() {
    const FIRST: &str = "a allow all from node:n1 to node:n2";
    // The added rule; whether the agent reconnects, and a snapshot is installed, meanwhile; what node 1 receives.
    for (added, reconnects, has_snapshot, expected) in [
        ("b allow all from node:n4 to node:n5", false, false, "delta +0 -0"),
        ("b allow all from node:n4 to node:n1", false, false, "delta +1 -0 rules"),
        // A new stream also removes the sink of blocked routes.
        ("b deny all from any to node:n2", true, false, "delta +0 -2 rules"),
        ("b deny all from any to node:n2", true, true, "map of 0"),
        ("b allow all from any to any", false, false, "map of 155"),
    ] {
        let mut w = empty_world();
        (20..170).for_each(|n| drop(w.ok(node_create(1, 1, n, &format!("n{n}")))));
        let shared = SharedPeers::default();
        set_rules(&mut w, &shared, &[FIRST]);
        let mut session = stream(node(1), 0);
        Agent::default().apply_shared(&mut session, 0, &w, &shared);

        if reconnects {
            session = resumed_stream(node(1), 0, checkpoint_of(&w));
        }
        set_rules(&mut w, &shared, &[FIRST, added]);
        if has_snapshot {
            shared.on_applied(&w.state, &[]);
        }

        session.wake();
        let view = View { epoch: Epoch([1; 16]), seq: Seq(w.seq), state: &w.state };
        let Some(Output::Send(sent)) = session.poll_frame(0, view, &shared) else {
            panic!("{added}")
        };
        let received = match sent.frame.unwrap() {
            Frame::Map(map) => format!("map of {}", map.peers.len()),
            Frame::Delta(it) => format!(
                "delta +{} -{}{}",
                it.upserts.len(),
                it.removed.len(),
                it.self_.map_or("", |_| " rules")
            ),
            other => panic!("{other:?}"),
        };
        assert_eq!(received, expected, "{added}");
    }
}
