//! The SSH rules that agents hold agree with the policy, after any history and on any kind of connection.

use super::*;
use crate::group::GroupCommand;
use crate::id::{GroupId, NodeId};
use crate::policy::access::merge_self_entries;
use crate::policy::subject::Subject;
use crate::state::Reached;
use crate::sync::PART_BYTES;
use crate::sync::agent_feature::SSH;
use crate::testing::own::{ANN, add_gateway, set_user};
use crate::testing::provider::{create_in, login, rename};
use crate::testing::user_create;
use cvlan_base::policy::ssh_grant::{SshTargets, matching_grants};
use serde_json::{Value, from_value};
use std::net::IpAddr;

const DEV: GroupId = GroupId(Uuid::from_u128(0x8001));
const SELECTORS: &str = "any any same-cvlan cvlan:net cvlan:lab tag:t0 tag:t1 node:n1 node:n2 10.0.0.0/30 fd00::/126 \
                         same-user same-user same-user+tag:t0 is:personal user:ann group:dev group:dev";

/// Ada owns n1 and n2, and is in a mirrored group. Ann owns n3.
fn cluster() -> Cluster {
    let mut w = base();
    let tenant = tenant(1);
    w.ok(user_create(Some(1), ANN, "ann", "basic"));
    w.ok(create_in(tenant, 1, json!({})));
    let request = from_value(json!({"name": "dev"})).unwrap();
    w.ok(Command::Group(GroupCommand::Create { tenant, id: DEV, request }));
    let request = from_value(json!({"source": "p1:dev"})).unwrap();
    w.ok(Command::Group(GroupCommand::Update { tenant, id: DEV, request }));
    w.ok(login(1, "a", "ada", Some(&["dev"])));
    for (n, owner) in (1..).zip(["ada", "ada", "ann"]) {
        w.ok(update(n, json!({"owner": owner})));
    }
    Cluster::new(w)
}

/// The access rules stay the same, so they cause no update.
fn set_ssh(cluster: &mut Cluster, items: Value) {
    let ssh = Some(from_value(json!({"items": items})).unwrap());
    let routers = Some("include-subnets".to_owned());
    cluster.set_policy(&v1::PolicySetRequest {
        ssh,
        routers,
        ..request(&["a allow all from any to any"])
    });
    assert_eq!(cluster.w.first_tenant().policy().ssh.len(), items.as_array().unwrap().len());
}

fn random_rules(rng: &mut Rng) -> Value {
    let rules = (0..rng.below(7)).map(|n| {
        let [from, except, to, to_except] = [1, 0, 1, 0]
            .map(|least| Vec::from_iter((0..least + rng.below(2)).map(|_| pick(rng, SELECTORS))));
        json!({
            "name": format!("s{n}"), "from": from, "except": except, "to": to, "toExcept": to_except,
            "as": [pick(rng, "root deploy non-root own-name")],
            "check": rng.one_in(3).then_some("1h"),
            "until": rng.one_in(3).then_some("2024-01-01T00:00:00Z"),
        })
    });
    rules.collect()
}

fn change_at_random(cluster: &mut Cluster, rng: &mut Rng) {
    let n = 1 + u128::from(rng.below(5));
    match rng.below(16) {
        0..=3 => set_ssh(cluster, random_rules(rng)),
        4 | 5 => {
            // The empty name stands for a missing claim.
            let group = ["dev", "", "", "sales"][rng.below(4) as usize];
            cluster.run(login(1, "a", "ada", Some(&[group])));
        }
        6 => cluster.run(update(n, json!({"owner": pick(rng, "ada ann")}))),
        7 => cluster.run(update(n, json!({"tags": [pick(rng, "t0 t1")]}))),
        8 => cluster.run(set_user(ANN, !rng.one_in(3))),
        9 if cluster.w.first_tenant().gateways.is_empty() => add_gateway(&mut cluster.w),
        10 | 11 => report_agent(cluster, n, rng.one_in(2)),
        14 | 15 => cluster.run(rename(&cluster.w, "ada", pick(rng, "ada@a.example eve@a.example"))),
        _ => cluster.change_at_random(rng),
    }
}

fn report_agent(cluster: &mut Cluster, n: u128, is_released: bool) {
    let faults = Vec::from_iter(crate::fault::ssh_fault_of_agent(&[]).filter(|_| is_released));
    let nodes = vec![v1::NodeFaults { node_id: node(n).text(), faults, peer_changed: None }];
    cluster.run(crate::testing::fleet::presence(n, true));
    cluster.run(Command::Presence(crate::presence::PresenceCommand::Faults {
        tenant: tenant(1),
        member: MemberId::FOUNDER,
        nodes: v1::PresenceFaultsChanged { nodes },
    }));
}

fn ssh_of(agent: &Agent) -> Option<v1::SshAccess> {
    agent.map.own.clone().unwrap().ssh
}

fn addresses(peer: &v1::Peer) -> Vec<IpAddr> {
    [&peer.ipv4, &peer.ipv6].iter().filter_map(|text| text.parse().ok()).collect()
}

/// Compares the agent's rules with the policy for each of its peers. Returns the number of matching grants.
fn check(cluster: &Cluster, agent: &Agent, now_ms: u64, context: &str) -> usize {
    let tenant = cluster.w.first_tenant();
    let policy = tenant.policy();
    let own = Subject::new(tenant, &tenant.nodes[&node(agent.n)]);
    let access = ssh_of(agent).unwrap_or_default();
    let mut count = 0;
    for peer in agent.map.peers.values() {
        let id = NodeId::of(&peer.node_id);
        let other = Subject::new(tenant, &tenant.nodes[&id]);
        let expected = policy.ssh_rules_between(&other, &own, now_ms);
        let expected = expected.filter(|_| !tenant.has_ssh_identity_fault(id));
        let expected = expected.map(|it| (&*it.name, &it.accounts, it.check_ms.is_some()));
        let grants = matching_grants(&access, id, &addresses(peer), peer.labels(), now_ms);
        let found =
            grants.iter().map(|it| (&*it.rule.as_ref().unwrap().name, &it.accounts, it.check));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{context} from {}", peer.name);
        count += grants.len();

        let owner = tenant.nodes[&id].owner.and_then(|it| cluster.w.state.users.get(&it));
        let name = owner.and_then(|it| it.own_name().ok()).filter(|_| tenant.publishes_own_names());
        assert_eq!(peer.own_name.as_deref(), name.map(|it| &**it), "{context} {}", peer.name);

        if tenant.nodes[&id].reached != Reached::AsGateway {
            let is_target = SshTargets::of(&access)
                .is_some_and(|targets| targets.contains(id, &addresses(peer), peer.labels()));
            let expected = policy.ssh_rules_between(&own, &other, 0).next().is_some();
            assert_eq!(is_target, expected, "{context} to {}", peer.name);
        }
    }
    count
}

#[test]
fn grants_and_targets_equal_the_policy_after_random_histories_in_soak() {
    let base = cluster().w;
    let mut matched = 0;
    for seed in 0..20 {
        let mut rng = Rng(seed);
        let mut cluster = Cluster::new(copy(&base));
        let mut agents = Vec::from_iter((1..=5).map(|n| Agent::new(n, &SUPPORTED_FEATURES)));
        agents[3].features.retain(|it| *it != SELF_DELTA);
        agents[4].is_polling = true;
        for step in 0..50 {
            change_at_random(&mut cluster, &mut rng);
            for agent in &mut agents {
                if agent.is_polling || rng.one_in(4) {
                    agent.fail_over();
                }
                if rng.one_in(2) {
                    agent.take_revocations(&cluster);
                }
                if rng.one_in(2) && agent.sync(&cluster) {
                    let now_ms = if rng.one_in(3) { u64::MAX } else { cluster.w.now_ms };
                    let context = format!("seed {seed}, step {step}, n{}", agent.n);
                    matched += check(&cluster, agent, now_ms, &context);
                }
            }
        }
    }
    assert!(matched > 1_000, "{matched}: too few cases");
}

#[test]
fn an_ssh_rule_reaches_only_its_machines_and_an_agent_once_it_is_upgraded() {
    let mut cluster = cluster();
    set_ssh(&mut cluster, json!([]));
    let mut agents = [1, 2, 3].map(|n| Agent::new(n, &SUPPORTED_FEATURES));
    agents[0].features.retain(|it| *it != SSH);
    assert!(agents.iter_mut().all(|agent| agent.sync(&cluster)));

    let rule = json!({"name": "s", "from": ["node:n2"], "to": ["node:n1"], "as": ["root"]});
    set_ssh(&mut cluster, json!([rule]));
    assert!(agents.iter_mut().all(|agent| agent.sync(&cluster)));
    assert_eq!(agents.each_ref().map(|it| it.received.entry_deltas), [0, 1, 0]);
    assert_eq!(agents.each_ref().map(|it| ssh_of(it).is_some()), [false, true, false]);

    agents[0].features.push(SSH);
    agents[0].fail_over();
    agents[0].sync(&cluster);
    assert_eq!(check(&cluster, &agents[0], 0, "upgraded"), 1);
}

#[test]
fn disabling_ipv6_evades_neither_an_exception_nor_the_guard_of_a_source() {
    let mut cluster = cluster();
    let n2 = format!("{}/128", cluster.w.stored_node(2).ipv6.unwrap());
    let rules = json!([
        {"name": "a", "from": ["any"], "except": [n2], "to": ["node:n1"], "as": ["root"]},
        {"name": "b", "from": ["node:n1"], "to": [n2], "as": ["root"]},
    ]);
    set_ssh(&mut cluster, rules);
    let mut agent = Agent::new(1, &SUPPORTED_FEATURES);
    agent.sync(&cluster);

    let access = ssh_of(&agent).unwrap();
    let ipv4 = [cluster.w.stored_node(2).ipv4.into()];
    assert!(matching_grants(&access, node(2), &ipv4, &[], 0).is_empty());
    assert!(SshTargets::of(&access).unwrap().contains(node(2), &ipv4, &[]));
}

#[test]
fn many_ssh_rules_are_sent_in_parts() {
    let mut cluster = cluster();
    let accounts = Vec::from_iter((0..10).map(|n| format!("a{n:030}")));
    let rule = |n| json!({"name": format!("s{n}"), "from": ["any"], "to": ["any"], "as": accounts});
    set_ssh(&mut cluster, (0..300).map(rule).collect());

    let mut agent = Agent::new(1, &SUPPORTED_FEATURES);
    let mut own = None;
    while let Some(output) = agent.session().poll_shared(0, cluster.view(), &cluster.members[0]) {
        if let Output::Send(SyncFrame { frame: Some(Frame::Map(part)) }) = output.decoded() {
            assert!(part.encoded_len() < 2 * PART_BYTES);
            own = merge_self_entries(own, part.self_);
        }
    }
    let access = own.unwrap().ssh.unwrap();
    assert_eq!([access.grants.len(), access.targets.len()], [300; 2]);
}

#[test]
fn a_released_agent_has_a_fault_only_as_a_source() {
    let mut cluster = cluster();
    let faults = Vec::from_iter(crate::fault::ssh_fault_of_agent(&[]));
    let rule = json!({"name": "own", "from": ["same-user"], "to": ["any"], "as": ["root"]});
    set_ssh(&mut cluster, json!([rule]));
    for (n, has_fault) in [(1, true), (4, false)] {
        cluster.w.ok(crate::testing::fleet::presence(n, true));
        let due = crate::fault::faults_due(&cluster.w.state, MemberId::FOUNDER, node(n), &faults);
        assert_eq!(due.is_some(), has_fault, "n{n}");
    }
}

#[test]
fn a_released_agent_is_no_source_until_it_is_upgraded() {
    let mut cluster = cluster();
    let rule = json!({"name": "s", "from": ["node:n2"], "to": ["node:n1"], "as": ["root"]});
    set_ssh(&mut cluster, json!([rule]));
    let mut server = Agent::new(1, &SUPPORTED_FEATURES);
    server.sync(&cluster);
    for (is_released, tag, grants) in [(true, "t0", 0), (true, "t1", 0), (false, "t1", 1)] {
        report_agent(&mut cluster, 2, is_released);
        cluster.run(update(2, json!({"tags": [tag]})));
        server.sync(&cluster);
        assert_eq!(check(&cluster, &server, 0, tag), grants);
    }
}

#[test]
fn whois_knows_only_the_nodes_of_the_callers_map() {
    let mut cluster = cluster();
    cluster.w.ok(node_create(2, 2, 7, "stranger"));
    cluster.set_policy(&request(&["a allow tcp/443 from node:n3 to node:n1"]));
    let owner = |cluster: &Cluster, caller, n| {
        cluster.members[0].identity(cluster.view(), node(caller), node(n)).map(|it| it.owner)
    };
    assert_eq!([1, 3].map(|n| owner(&cluster, 1, n).unwrap()), ["ada", "ann"]);
    for hidden in [2, 6, 7, 8] {
        assert_eq!(owner(&cluster, 1, hidden), None, "n{hidden}");
    }

    cluster.run(set_user(ANN, false));
    for (caller, n) in [(1, 3), (3, 1), (3, 3)] {
        assert_eq!(owner(&cluster, caller, n), None);
    }
}
