//! The analyses of SSH rules must agree with `Policy::ssh_rules_between` for every pair of nodes.

use crate::id::NodeId;
use crate::policy::analysis::check::{PolicySnapshot, check, check_change};
use crate::policy::analysis::explain::explain;
use crate::policy::analysis::oracle::{FIRST_ADDED, Generator, base_with_group, snapshot};
use crate::policy::analysis::separate::separate_routers;
use crate::policy::analysis::ssh::changes::{LoginDifference, compare_logins};
use crate::policy::external_tests::{copy, pick};
use crate::policy::rule::{Effect, Policy, Test};
use crate::policy::selector::{End, Pairs, Selector};
use crate::policy::ssh_rule::{SshExpectation, SshRule};
use crate::policy::subject::Subject;
use crate::rng::Rng;
use crate::state::{Node, Reached, Status, TenantState};
use crate::testing::policy::tenant_state;
use crate::testing::{World, node, tenant, user};
use cvlan_base::policy::port::Port;
use cvlan_base::policy::ssh_account::Account;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const ACCOUNTS: &str = "root deploy git other ann bob";
const HOUR_MS: u64 = 3_600_000;

fn add_rule_and_test(generator: &mut Generator, policy: &mut Policy) {
    let pairs = generator.pairs(true);
    let tested = generator.pairs(false);
    let rng = &mut generator.rng;
    let rule = SshRule {
        name: format!("s{}", rng.next()).into(),
        pairs,
        accounts: [(); 2]
            .map(|()| pick(rng, "root deploy git non-root $own-name $own-name").to_owned())
            .into(),
        check_ms: rng.one_in(2).then(|| (1 + rng.below(2)) * HOUR_MS),
        until_ms: rng.one_in(6).then_some(0),
        ..Default::default()
    };
    let expect = pick(rng, "allow check deny deny");
    let test = Test {
        pairs: tested,
        ports: Vec::new(),
        expect: if expect == "deny" { Effect::Deny } else { Effect::Allow },
        ssh: Some(SshExpectation {
            account: pick(rng, ACCOUNTS).into(),
            needs_check: expect == "check",
        }),
    };
    policy.ssh = policy.ssh.iter().cloned().chain([rule]).collect();
    policy.tests = policy.tests.iter().cloned().chain(rng.one_in(2).then_some(test)).collect();
}

/// Keeps only SSH tests, adds or replaces a gateway, and chooses the users' names.
fn add_ssh(generator: &mut Generator, w: &mut World, count: u64) {
    let tenant = w.state.tenant_mut(tenant(1)).unwrap();
    let gateway = node((FIRST_ADDED - 1).into());
    generator.set_node(tenant, gateway);
    Arc::make_mut(tenant.nodes.get_mut(&gateway).unwrap()).reached = Reached::AsGateway;
    let mut names = ["git", "ann", "bob"];
    names.rotate_left(usize::from(generator.rng.one_in(4)));
    let named = (0..).zip(names).filter(|_| !generator.rng.one_in(6));
    tenant.own_names = named.map(|(n, name)| (user(n), Arc::<str>::from(name))).collect();
    let policy = Arc::make_mut(tenant.policy.as_mut().unwrap());
    policy.tests = policy.tests.iter().filter(|test| test.ssh.is_some()).cloned().collect();
    (0..count).for_each(|_| add_rule_and_test(generator, policy));
}

/// The results of a visit of all pairs.
#[derive(Default)]
struct Visit {
    /// The longest period of each login between enabled nodes.
    logins: BTreeMap<([NodeId; 2], &'static str), u64>,
    /// The test, the pair, and whether the failure concerns the login without a check.
    failures: BTreeSet<(usize, [NodeId; 2], bool)>,
    closed: BTreeSet<Arc<str>>,
}

impl Visit {
    fn of(state: PolicySnapshot<'_>) -> Self {
        let mut visit = Self::default();
        for from in state.tenant.nodes.values() {
            state.tenant.nodes.values().for_each(|to| visit.add(state, [from, to]));
        }
        visit
    }

    fn add(&mut self, PolicySnapshot { tenant, policy }: PolicySnapshot<'_>, nodes: [&Node; 2]) {
        let ids = nodes.map(|node| node.id);
        let [from, to] = nodes.map(|node| Subject::new(tenant, node));
        let rules = Vec::from_iter(policy.ssh_rules_between(&from, &to, 0));
        let own_name = tenant.own_name(nodes[0]);
        let period = |name: &str| {
            let rules = rules
                .iter()
                .filter(|rule| Account::named(name).is_granted(&rule.accounts, own_name));
            rules.map(|rule| rule.check_ms.unwrap_or(u64::MAX)).max()
        };
        if nodes.iter().all(|node| node.status == Status::Active) {
            self.logins.extend(ACCOUNTS.split(' ').filter_map(|it| Some(((ids, it), period(it)?))));
        }
        if !explain(policy, &from, &to, 0).open.contains(Port::Tcp(22)) {
            self.closed.extend(rules.iter().map(|rule| rule.name.clone()));
        }

        for (at, test) in policy.tests.iter().enumerate() {
            let ssh = [SshRule { pairs: test.pairs.clone(), ..SshRule::default() }].into();
            if (Policy { ssh, ..Policy::empty() }).ssh_rules_between(&from, &to, 0).count() == 0 {
                continue;
            }
            let SshExpectation { account, needs_check } = test.ssh.as_ref().unwrap();
            let is_allowed = test.expect == Effect::Allow;
            if period(account).is_some() != is_allowed {
                self.failures.insert((at, ids, false));
            }
            if (period(account) == Some(u64::MAX)) != (is_allowed && !needs_check) {
                self.failures.insert((at, ids, true));
            }
        }
    }

    fn count_pairs_beyond(&self, other: &Self) -> u64 {
        let wider =
            self.logins.iter().filter(|(key, period)| other.logins.get(*key) < Some(period));
        BTreeSet::from_iter(wider.map(|((pair, _), _)| pair)).len() as u64
    }
}

#[test]
fn ssh_analyses_agree_with_a_visit_of_all_pairs_in_soak() {
    let rounds = if std::env::var_os("CVLAN_SOAK").is_some() { 2_000 } else { 100 };
    let base = base_with_group();
    let mut outcomes = [0; 5];
    for seed in 0..rounds {
        let mut generator = Generator { rng: Rng(seed), size: 1 + seed % 9 };
        let mut before = generator.world(&base);
        add_ssh(&mut generator, &mut before, 6);
        let mut after = copy(&before);
        (0..3).for_each(|_| generator.edit(&mut after));
        add_ssh(&mut generator, &mut after, seed % 2);
        let [before, after] = [&before, &after].map(snapshot);
        let [old, new] = [before, after].map(Visit::of);

        let report = check(after.tenant, after.policy, 0);
        let failing = BTreeSet::from_iter(new.failures.iter().map(|it| it.0));
        assert_eq!(BTreeSet::from_iter(report.failing.into_keys()), failing, "seed {seed}");
        assert_eq!(BTreeSet::from_iter(report.ssh.closed.into_keys()), new.closed, "seed {seed}");

        let broken =
            |from, to| Some(check_change(from, to, 0).err()?.location?.position as usize - 1);
        let added = new.failures.difference(&old.failures).next().map(|it| it.0);
        assert_eq!(broken(before, after), added, "seed {seed}");
        let removed = old.failures.difference(&new.failures).next().map(|it| it.0);
        assert_eq!(broken(after, before), removed, "seed {seed}");

        let found = compare_logins((before.tenant, 0), (after.tenant, 0)).unwrap();
        let pairs = [new.count_pairs_beyond(&old), old.count_pairs_beyond(&new)];
        assert_eq!([found.pairs_gaining, found.pairs_losing], pairs, "seed {seed}");

        let separation = separate_routers(after.tenant, after.policy, 0).unwrap();
        assert_eq!(separation.change.and_then(|it| it.tests), None, "seed {seed}");

        let is_tolerated = added.is_none() && !failing.is_empty();
        let seen =
            [added.is_some(), is_tolerated, !new.closed.is_empty(), pairs[0] > 0, pairs[1] > 0];
        outcomes.iter_mut().zip(seen).for_each(|(count, is_seen)| *count += u64::from(is_seen));
    }
    assert!(outcomes.iter().all(|count| *count > rounds / 20), "hardly tried: {outcomes:?}");
}

/// One rule. A period of 0 hours means no check.
fn with_rule(tenant: &TenantState, ends: [&str; 2], (accounts, hours): (&str, u64)) -> TenantState {
    let [from, to] = ends.map(|it| End { any_of: vec![Selector::of(it)], except: Vec::new() });
    let rule = SshRule {
        pairs: Pairs { from, to },
        accounts: accounts.split(' ').map(str::to_owned).collect(),
        check_ms: (hours > 0).then_some(hours * HOUR_MS),
        ..SshRule::default()
    };
    let policy = Policy { ssh: [rule].into(), ..Policy::default() };
    TenantState { policy: Some(Arc::new(policy)), ..tenant.clone() }
}

#[test]
fn an_ssh_difference_names_its_accounts_and_periods() {
    let tenant = tenant_state();
    for (before, after, expected) in [
        (("git", 0), ("root deploy", 0), ["root, deploy", "git"]),
        (("git", 0), ("non-root", 0), ["non-root except git", ""]),
        (("root", 0), ("root git", 12), ["git (check 12h)", "root (without a check)"]),
        (("root", 1), ("root", 12), ["root (check 12h instead of 1h)", ""]),
        (("git", 1), ("non-root", 0), ["git (without a check), non-root", ""]),
        (("non-root", 0), ("non-root git", 0), ["", ""]),
    ] {
        let [before, after] =
            [before, after].map(|it| with_rule(&tenant, ["tag:ci", "tag:db"], it));
        let found = compare_logins((&before, 0), (&after, 0)).unwrap();
        let text =
            |all: Vec<LoginDifference>| String::from_iter(all.into_iter().map(|it| it.accounts));
        assert_eq!([found.gains, found.losses].map(text), expected);
        assert_eq!(found.warnings.is_empty(), expected != ["", ""]);
    }
}

#[test]
fn ssh_rules_of_ten_thousand_nodes_with_five_thousand_owners_are_analysed_in_soak() {
    let mut tenant = tenant_state();
    let template = tenant.nodes[&node(1)].clone();
    for n in (0..10_000).map(|n| u128::from(FIRST_ADDED + n)) {
        let added = Node { id: node(n), owner: Some(user(n / 2)), ..Node::clone(&template) };
        tenant.nodes.insert(node(n), Arc::new(added));
        tenant.own_names.insert(user(n / 2), format!("u{}", n / 2).into());
    }

    let after = with_rule(&tenant, ["any", "same-user"], ("non-root", 0));
    let found = compare_logins((&tenant, 0), (&after, 0)).unwrap();
    assert_eq!(found.pairs_gaining, 10_000);
    assert!(found.warnings[0].starts_with("SSH: only 200 of the 10000"), "{:?}", found.warnings);
    assert_eq!(check(&after, &after.policy(), 0).ssh, Default::default());

    let after = with_rule(&tenant, ["any", "tag:db"], ("$own-name", 0));
    let found = compare_logins((&tenant, 0), (&after, 0)).unwrap();
    let gains = Vec::from_iter(found.gains.iter().map(|it| (it.from.count, &*it.accounts)));
    assert_eq!(gains, [(10_000, "own-name")]);
}
