//! The analyses must give the same results as a visit of every pair of classes, in random tenants and changes.

mod check;
mod compare;
mod ssh;

use crate::id::{GroupId, NodeId, Seq};
use crate::policy::Failover;
use crate::policy::analysis::check::{PolicySnapshot, check, check_change};
use crate::policy::analysis::compare::compare_states;
use crate::policy::analysis::differences::REPORTED_MAX;
use crate::policy::analysis::preview::{Preview, preview, preview_with};
use crate::policy::compiled::Compiled;
use crate::policy::external_tests::{
    ROUTES, add_route, base, copy, pick, random_request, random_world, stored, tenant_state,
};
use crate::policy::interrupt::{Stopped, supervise};
use crate::policy::rule::{Effect, Policy, Rule, Test};
use crate::policy::selector::{End, Pairs, Selector};
use crate::policy::visibility::{MachineList, PeerVisibility, Viewer};
use crate::rng::Rng;
use crate::state::change_index::ChangedResource;
use crate::state::{CvlanState, Node, Status, TenantState};
use crate::testing::policy::{DBA, tenant_state as with_group};
use crate::testing::{World, node, tenant, user};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The ids of the nodes that are added to those of the base tenant start here.
const FIRST_ADDED: u64 = 100;
const PORTS: &str = "all tcp tcp/22 tcp/22 tcp/23 tcp/20-30 tcp/25-65535 udp/53 udp/1-53 postgres";

struct Generator {
    rng: Rng,
    /// Number of added nodes.
    size: u64,
}

impl Generator {
    fn node_id(&mut self) -> NodeId {
        node((FIRST_ADDED + self.rng.below(self.size)).into())
    }

    fn term(&mut self) -> String {
        match self.rng.below(12) {
            0 => format!("group:{DBA}"),
            1 => format!("user:{}", user(self.rng.below(3).into())),
            2 => format!("node:{}", self.node_id()),
            3..6 => pick(&mut self.rng, "any any same-user same-cvlan is:personal").to_owned(),
            _ => format!("tag:t{}", self.rng.below(7)),
        }
    }

    fn selector(&mut self) -> Selector {
        let terms: Vec<String> = (0..=self.rng.below(3) / 2).map(|_| self.term()).collect();
        Selector::of(&terms.join("+"))
    }

    fn pairs(&mut self, has_exceptions: bool) -> Pairs {
        let [from, to] = [(); 2].map(|()| End {
            any_of: (0..=self.rng.below(2)).map(|_| self.selector()).collect(),
            except: Vec::from_iter((has_exceptions && self.rng.one_in(4)).then(|| self.selector())),
        });
        Pairs { from, to }
    }

    fn ports(&mut self) -> Vec<String> {
        (0..=self.rng.below(2)).map(|_| pick(&mut self.rng, PORTS).to_owned()).collect()
    }

    fn add_rule(&mut self, policy: &mut Policy) {
        policy.last_number += 1;
        let rule = Rule {
            name: format!("added{}", policy.last_number).into(),
            effect: if self.rng.one_in(3) { Effect::Deny } else { Effect::Allow },
            ports: self.ports(),
            pairs: self.pairs(true),
            until_ms: self.rng.one_in(3).then(|| self.rng.below(4)),
            ..Default::default()
        };
        policy.rules.insert(policy.last_number, Arc::new(rule));
    }

    /// Half of the tests repeat a rule, because a random test rarely passes.
    fn add_test(&mut self, policy: &mut Policy) {
        let number = self.rng.below(2 * u64::from(policy.last_number)) as u32;
        let test = match policy.rules.get(&number) {
            Some(rule) => Test {
                pairs: rule.pairs.clone(),
                ports: rule.ports.clone(),
                expect: rule.effect,
                ssh: None,
            },
            None => Test {
                ssh: None,
                pairs: self.pairs(false),
                ports: self.ports(),
                expect: if self.rng.one_in(3) { Effect::Allow } else { Effect::Deny },
            },
        };
        policy.tests = policy.tests.iter().cloned().chain([test]).collect();
    }

    /// Creates or replaces a node, in one of the two CVLANs.
    fn set_node(&mut self, tenant: &mut TenantState, id: NodeId) {
        let template = &tenant.nodes[&node(if self.rng.one_in(5) { 6 } else { 3 })];
        let node = Node {
            id,
            name: id.text().into(),
            tags: (0..7).filter(|_| self.rng.one_in(3)).map(|tag| format!("t{tag}")).collect(),
            owner: (!self.rng.one_in(4)).then(|| user(self.rng.below(4).into())),
            status: if self.rng.one_in(12) { Status::Disabled } else { Status::Active },
            ..Node::clone(template)
        };
        tenant.nodes.insert(id, Arc::new(node));
    }

    fn fill_group(&mut self, tenant: &mut TenantState, id: GroupId) {
        let group = Arc::make_mut(tenant.groups.get_mut(&id).unwrap());
        group.nodes = (0..3).map(|_| self.node_id()).collect();
        let member = u128::from(self.rng.below(4));
        group.users = imbl::OrdSet::unit(user(member));
        group.unconfirmed_users = imbl::OrdSet::unit(user(member + 1));
    }

    fn world(&mut self, base: &World) -> World {
        let has_routes = !self.rng.one_in(3);
        let mut w = if has_routes { random_world(base, &mut self.rng) } else { copy(base) };
        let mut policy = stored(&w, &random_request(&mut self.rng));
        (0..self.rng.below(8) + self.size / 16).for_each(|_| self.add_rule(&mut policy));
        (0..=self.rng.below(5)).for_each(|_| self.add_test(&mut policy));

        let tenant = w.state.tenant_mut(tenant(1)).unwrap();
        tenant.policy = Some(Arc::new(policy));
        if !has_routes {
            // With a single CVLAN, `same-cvlan` holds for every pair.
            let cvlan = tenant.nodes[&node(1)].cvlan;
            Arc::make_mut(tenant.nodes.get_mut(&node(6)).unwrap()).cvlan = cvlan;
        }
        (0..self.size).for_each(|n| self.set_node(tenant, node((FIRST_ADDED + n).into())));
        self.fill_group(tenant, DBA);
        w
    }

    fn edit(&mut self, w: &mut World) {
        if self.rng.one_in(6) {
            let prefix = pick(&mut self.rng, ROUTES);
            return add_route(w, prefix, (1 + self.rng.below(5)).into(), self.rng.one_in(2));
        }
        let tenant = w.state.tenant_mut(tenant(1)).unwrap();
        let mut policy = Policy::clone(&tenant.policy());
        let id = self.node_id();
        let router = node((1 + self.rng.below(5)).into());
        match self.rng.below(10) {
            0 | 1 => self.add_rule(&mut policy),
            2 => drop(policy.rules.remove(&(self.rng.below(policy.last_number.into()) as u32))),
            3 => self.add_test(&mut policy),
            4 => drop(
                Arc::make_mut(&mut policy.services)
                    .insert("postgres".into(), vec!["tcp/21-22".into()]),
            ),
            5 => self.set_node(tenant, id),
            6 => drop(tenant.nodes.remove(&id)),
            7 => self.fill_group(tenant, DBA),
            8 => Arc::make_mut(tenant.nodes.get_mut(&router).unwrap()).owner = Some(user(2)),
            _ => {
                Arc::make_mut(tenant.nodes.get_mut(&router).unwrap()).tags =
                    ["t1".to_owned()].into()
            }
        }
        tenant.policy = Some(Arc::new(policy));
    }
}

fn base_with_group() -> World {
    let mut w = base();
    w.state.tenant_mut(tenant(1)).unwrap().groups = with_group().groups;
    w
}

fn snapshot(w: &World) -> PolicySnapshot<'_> {
    let tenant = tenant_state(w);
    PolicySnapshot { tenant, policy: tenant.policy.as_ref().unwrap() }
}

/// How often each interesting outcome occurred.
#[derive(Debug, Default)]
struct Outcomes {
    expiring: u64,
    rejected: u64,
    accepted_with_failures: u64,
    previews: u64,
    comparisons: u64,
}

/// The oracle groups pairs with the same code, but counts them by itself.
fn check_pairs_add_up(seed: u64, found: &Preview) {
    let is_truncated = found.gains.len().max(found.losses.len()) == REPORTED_MAX;
    assert!(is_truncated || found.omissions().is_empty(), "seed {seed}: {found:?}");
}

fn check_agreement(
    seed: u64,
    before: PolicySnapshot<'_>,
    after: PolicySnapshot<'_>,
    outcomes: &mut Outcomes,
) {
    let report = check(after.tenant, after.policy, 0);
    assert_eq!(report, check::check(after.tenant, after.policy, 0), "seed {seed}");
    outcomes.expiring += u64::from(!report.expiring.is_empty());

    for (from, to) in [(before, after), (after, before)] {
        let result = check_change(from, to, 0);
        assert_eq!(result, check::check_change(from, to, 0), "seed {seed}");
        outcomes.rejected += u64::from(result.is_err());
        outcomes.accepted_with_failures += u64::from(result.is_ok() && !report.failing.is_empty());
    }

    let policies = (before.policy, after.policy);
    let failover = if seed.is_multiple_of(2) { Failover::Included } else { Failover::Ignored };
    let found = preview_with(after.tenant, policies, failover, 0);
    assert_eq!(found, compare::preview_with(after.tenant, policies, failover, 0), "seed {seed}");
    check_pairs_add_up(seed, &found);
    outcomes.previews += u64::from(found.pairs_gaining + found.pairs_losing > 0);

    let later = (after.tenant, seed % 3);
    let found = compare_states((before.tenant, 0), later).unwrap();
    assert_eq!(found, compare::compare_states((before.tenant, 0), later).unwrap(), "seed {seed}");
    check_pairs_add_up(seed, &found);
    outcomes.comparisons += u64::from(found.pairs_gaining + found.pairs_losing > 0);
}

#[test]
fn every_analysis_agrees_with_a_visit_of_all_pairs_in_soak() {
    let rounds = if std::env::var_os("CVLAN_SOAK").is_some() { 2_000 } else { 100 };
    let base = base_with_group();
    let mut outcomes = Outcomes::default();
    for seed in 0..rounds {
        // The sets of the large tenants have several words.
        let size = if seed % 50 == 49 { 170 } else { 1 + seed % 12 };
        let mut generator = Generator { rng: Rng(seed), size };
        let before = generator.world(&base);
        let mut after = copy(&before);
        (0..=generator.rng.below(3) + size / 50).for_each(|_| generator.edit(&mut after));
        check_agreement(seed, snapshot(&before), snapshot(&after), &mut outcomes);
    }

    let Outcomes { expiring, rejected, accepted_with_failures, previews, comparisons } = outcomes;
    let counts = [expiring, rejected, accepted_with_failures, previews, comparisons];
    assert!(counts.iter().all(|count| *count > rounds / 50), "hardly tried: {outcomes:?}");
}

#[test]
fn a_broad_rule_is_one_difference_and_a_truncated_list_has_a_warning() {
    let add_allow = |policy: &mut Policy, from: &str, port: u64| {
        let [from, to] =
            [from, "any"].map(|it| End { any_of: vec![Selector::of(it)], except: Vec::new() });
        let rule = Rule {
            name: format!("r{port}").into(),
            effect: Effect::Allow,
            ports: vec![format!("tcp/{port}")],
            pairs: Pairs { from, to },
            until_ms: None,
            ..Default::default()
        };
        policy.rules.insert(port as u32, Arc::new(rule));
    };
    let mut generator = Generator { rng: Rng(1), size: 150 };
    let mut tenant = tenant_state(&base()).clone();
    let mut distinct = Policy::empty();
    for n in FIRST_ADDED..FIRST_ADDED + generator.size {
        generator.set_node(&mut tenant, node(n.into()));
        add_allow(&mut distinct, &format!("node:{}", node(n.into())), n);
    }
    let count = tenant.nodes.len();

    let mut broad = distinct.clone();
    add_allow(&mut broad, "any", 22);
    let found = preview(&tenant, &distinct, &broad, 0);
    let sizes =
        |found: &Preview| Vec::from_iter(found.gains.iter().map(|it| (it.from.count, it.to.count)));
    assert_eq!(sizes(&found), [(count, count)]);
    assert!(found.omissions().is_empty());

    let found = preview(&tenant, &Policy::empty(), &distinct, 0);
    assert_eq!(sizes(&found), [(1, count - 1); REPORTED_MAX]);
    let expected =
        format!("only {} of the {} pairs that gain", 100 * (count - 1), 150 * (count - 1));
    assert!(found.omissions()[0].starts_with(&expected), "{:?}", found.omissions());
}

#[test]
fn an_analysis_that_is_stopped_at_any_point_has_no_result() {
    let w = Generator { rng: Rng(1), size: 4 }.world(&base_with_group());
    let after = snapshot(&w);
    let before = PolicySnapshot { policy: &Policy::default(), ..after };
    let stopped_at = |mut remaining: usize| {
        let supervisor = move || {
            remaining -= 1;
            if remaining == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        supervise(supervisor, || check_change(before, after, 0))
    };

    assert_eq!(stopped_at(1), Err(Stopped));
    let first_result = (1..10_000).step_by(3).find_map(|point| stopped_at(point).ok());
    assert_eq!(first_result, Some(Err(check_change(before, after, 0).unwrap_err())));
}

#[test]
fn incremental_peer_visibility_equals_a_fresh_one_at_scale() {
    let seeds_min = if std::env::var_os("CVLAN_SOAK").is_some() { 300 } else { 100 };
    let base = base_with_group();
    let mut changes = 0;
    for seed in 0..300 {
        if seed >= seeds_min && changes > 50 {
            break;
        }
        let mut generator = Generator { rng: Rng(seed), size: 1 };
        let before = generator.world(&base);
        let mut after = copy(&before);
        (0..3).for_each(|_| generator.edit(&mut after));
        let scopes = [&before, &after]
            .map(tenant_state)
            .map(|it| (it, &it.cvlans[&it.nodes[&node(1)].cvlan]));
        let viewer = if seed % 4 == 0 { Viewer::Unfiltered } else { Viewer::Filtering };
        let [old, new] = scopes.map(|(tenant, cvlan)| {
            let compiled = Arc::new(Compiled::of(tenant, cvlan, &tenant.policy()));
            Arc::new(PeerVisibility::of((tenant, cvlan), compiled, viewer))
        });
        let (tenant, cvlan) = scopes[1];
        let later_rules = Arc::new(Compiled::of(scopes[0].0, scopes[0].1, &tenant.policy()));
        let reruled = Arc::new(PeerVisibility::of((scopes[0].0, scopes[0].1), later_rules, viewer));
        let updated = old.updated((tenant, cvlan), viewer);
        let fresh = PeerVisibility::of((tenant, cvlan), old.compiled.clone(), viewer);

        let mut list = MachineList::default();
        (1..=5).map(node).for_each(|id| list.push(id));

        for one in (1..=5).map(node) {
            let others = || (1..=5).map(node).filter(|other| *other != one);
            assert!(others().all(|it| updated.sees(one, it) == fresh.sees(one, it)), "seed {seed}");
            for visibility in [&old, &new, &new] {
                let expected = Vec::from_iter((1..=5).map(|it| visibility.sees(one, node(it))));
                let found = visibility.peer_set(one).positions_in(&list);
                assert_eq!(
                    Vec::from_iter((0..5).map(|at| found.contains(at))),
                    expected,
                    "seed {seed}"
                );
            }
            if reruled.has_same_rules(&old, one) {
                let tenant = scopes[0].0;
                let rules = |it: &PeerVisibility| {
                    it.compiled.access_rules(tenant, &tenant.nodes[&one], true)
                };
                let is_gateway = tenant.nodes[&one].reached == crate::state::Reached::AsGateway;
                assert!(is_gateway || rules(&reruled) == rules(&old), "seed {seed}");
            }
            let visible = others().map(|other| (other, new.sees(one, other)));
            let expected: Vec<_> =
                visible.filter(|(other, now)| *now != old.sees(one, *other)).collect();
            assert_eq!(Vec::from_iter(new.difference(&old, one).iter()), expected, "seed {seed}");
            changes += expected.len();
        }
    }
    assert!(changes > 50, "hardly tried: {changes}");
}

#[test]
fn peer_sets_of_several_words_equal_a_visit_of_all_pairs() {
    let base = base_with_group();
    let mut changes = 0;
    for seed in 0..8 {
        let mut generator = Generator { rng: Rng(seed), size: 120 };
        let viewer = if seed == 0 { Viewer::Unfiltered } else { Viewer::Filtering };
        let [old, new] = [(); 2].map(|()| {
            let w = generator.world(&base);
            let tenant = tenant_state(&w);
            let mut cvlan = CvlanState::clone(&tenant.cvlans[&tenant.nodes[&node(1)].cvlan]);
            for n in FIRST_ADDED..FIRST_ADDED + generator.size {
                cvlan.scope.change(None, Seq(n), ChangedResource::Node(node(n.into())));
            }
            let compiled = Arc::new(Compiled::of(tenant, &cvlan, &tenant.policy()));
            let visibility = Arc::new(PeerVisibility::of((tenant, &cvlan), compiled, viewer));
            (visibility, BTreeSet::from_iter(cvlan.scope.nodes()))
        });
        let (old, old_ids) = old;
        let (new, ids) = new;
        let mut list = MachineList::default();
        ids.iter().for_each(|id| list.push(*id));

        for one in ids.intersection(&old_ids).copied().step_by(7) {
            let peers = new.peer_set(one);
            let visible = ids.iter().enumerate().filter(|(_, id)| new.sees(one, **id));
            let visible = Vec::from_iter(visible.map(|(at, _)| at));
            assert_eq!(Vec::from_iter(peers.positions_in(&list).iter()), visible, "seed {seed}");
            assert_eq!(peers.count(), visible.len(), "seed {seed}");

            let all = ids.intersection(&old_ids).map(|id| (*id, new.sees(one, *id)));
            let expected =
                Vec::from_iter(all.filter(|(id, now)| *id != one && *now != old.sees(one, *id)));
            let found = new.difference(&old, one);
            assert_eq!(Vec::from_iter(found.iter()), expected, "seed {seed}");
            assert_eq!(found.gained_count(), expected.iter().filter(|it| it.1).count());
            changes += expected.len();
        }
    }
    assert!(changes > 100, "hardly tried: {changes}");
}
