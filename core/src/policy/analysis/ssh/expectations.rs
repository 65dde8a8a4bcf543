//! Runs the SSH tests, and finds the SSH rules whose port the access rules close.
//!
//! An account's TCP port stands for any login, and its UDP port for a login without a check.

use crate::policy::analysis::regression::first_added_failure;
use crate::policy::analysis::ssh::encoding::{Eligibility, Slots, as_access_rules};
use crate::policy::analysis::ssh::own_names::resolve;
use crate::policy::analysis::test_run::{Failure, PolicySnapshot, TestRun};
use crate::policy::rule::{Effect, Policy, Test};
use crate::policy::segments::Space;
use crate::state::TenantState;
use cvlan_base::policy::port::Port;
use cvlan_base::policy::ssh_grant::SSH_PORT;
use std::collections::BTreeMap;
use std::sync::Arc;

const ANY_LOGIN: &str = "tcp";
const UNCHECKED_LOGIN: &str = "udp";

/// The SSH rules and tests of one state, as access rules and port tests.
struct Encoded<'s> {
    tenant: &'s TenantState,
    policy: Policy,
    /// For each port test, the index of its SSH test. Ascending.
    origins: Vec<usize>,
    space: Space,
}

impl<'s> Encoded<'s> {
    fn of<const N: usize>(states: [PolicySnapshot<'s>; N], now_ms: u64) -> [Self; N] {
        let tests = states.iter().flat_map(|state| state.policy.tests.iter());
        let slots = Slots::new(tests.filter_map(|test| Some(&*test.ssh.as_ref()?.account)));
        let eligibility = Eligibility::new(&states.map(|state| state.tenant));
        let ports = |accounts: &[String], kinds: &[&str]| {
            Vec::from_iter(kinds.iter().flat_map(|kind| slots.ports(accounts, kind, 0)))
        };
        let both: &[&str] = &[ANY_LOGIN, UNCHECKED_LOGIN];

        states.map(|PolicySnapshot { tenant, policy }| {
            let rules = as_access_rules(&resolve(tenant, policy, &slots), now_ms, |rule| {
                let kinds = if rule.check_ms.is_some() { &[ANY_LOGIN] } else { both };
                (rule.pairs.clone(), ports(&rule.accounts, kinds))
            });
            let mut tests = Vec::new();
            let mut origins = Vec::new();
            for (at, test) in policy.tests.iter().enumerate() {
                let Some(ssh) = &test.ssh else { continue };
                let mut add = |expect: Effect, kinds: &[&str]| {
                    let ports = ports(std::slice::from_ref(&ssh.account), kinds);
                    let pairs = eligibility.narrow(&test.pairs);
                    tests.push(Test { pairs, ports, expect, ssh: Some(ssh.clone()) });
                    origins.push(at);
                };
                if ssh.needs_check {
                    add(Effect::Allow, &[ANY_LOGIN]);
                    add(Effect::Deny, &[UNCHECKED_LOGIN]);
                } else {
                    add(test.expect, both);
                }
            }
            let policy = Policy { tests: tests.into(), ..rules };
            Self { tenant, policy, origins, space: Space::cut(std::iter::empty()) }
        })
    }

    fn run(&self) -> TestRun<'_> {
        let snapshot = PolicySnapshot { tenant: self.tenant, policy: &self.policy };
        let mut run = TestRun::new(snapshot, &self.space, &[], 0);
        run.describe = describe;
        run
    }
}

fn describe(failure: &Failure<'_>) -> String {
    let Failure { test, rule, from, to, ports } = failure;
    let account = test.ssh.as_ref().map_or("", |ssh| &ssh.account);
    let subject = rule.map_or("no SSH rule".to_owned(), |name| format!("SSH rule {name}"));
    let condition = if ports.tcp().is_empty() { " without a check" } else { "" };
    format!("{subject} lets {from} log in to {to} as {account}{condition}")
}

fn has_tests(policy: &Policy) -> bool {
    policy.tests.iter().any(|test| test.ssh.is_some())
}

/// The SSH tests that fail, by index, each with a description of one failing pair.
pub fn failing_tests(snapshot: PolicySnapshot<'_>, now_ms: u64) -> Vec<(usize, String)> {
    if !has_tests(snapshot.policy) {
        return Vec::new();
    }
    let [encoded] = Encoded::of([snapshot], now_ms);
    let failing = encoded.run().failing();
    failing.into_iter().filter_map(|(at, why)| Some((*encoded.origins.get(at)?, why))).collect()
}

/// The first SSH test that fails for a pair in a way in which it did not fail before.
pub fn first_broken_test(
    before: PolicySnapshot<'_>,
    after: PolicySnapshot<'_>,
    now_ms: u64,
) -> Option<(usize, String)> {
    if !has_tests(after.policy) {
        return None;
    }
    let [before, after] = Encoded::of([before, after], now_ms);
    let (at, why) = first_added_failure(&after.run(), || before.run())?;
    Some((*after.origins.get(at)?, why))
}

/// The SSH rules with a pair that cannot connect to port 22, by name, each with a description of one such pair.
pub fn closed_rules(snapshot: PolicySnapshot<'_>, now_ms: u64) -> BTreeMap<Arc<str>, String> {
    let rules = Vec::from_iter(snapshot.policy.live_ssh(now_ms));
    let eligibility = Eligibility::new(&[snapshot.tenant]);
    let tests = rules.iter().map(|rule| Test {
        pairs: eligibility.narrow(&rule.pairs),
        ports: vec![Port::Tcp(SSH_PORT).to_string()],
        expect: Effect::Allow,
        ssh: None,
    });
    let policy = Policy { tests: tests.collect(), ..snapshot.policy.clone() };

    let space = Space::cut(std::iter::empty());
    let run = TestRun::new(PolicySnapshot { policy: &policy, ..snapshot }, &space, &[], now_ms);
    let failing = run.failing().into_iter();
    failing.filter_map(|(at, why)| Some((rules.get(at)?.name.clone(), why))).collect()
}
