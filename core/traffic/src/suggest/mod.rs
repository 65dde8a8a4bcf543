//! Suggests a least-privilege policy: each permanent allow is replaced by the parts of it that are needed.
//!
//! ```text
//!  conversations ─ evidence ─ generalize ─┬─► derived rules ─ naming ─► validated like `policy apply`
//!  silent nodes, tests ─ retained ────────┘
//! ```
//! `narrowing.rs` has the invariant by which the result allows nothing new. `excess.rs` names what it leaves open without a record.

mod evidence;
mod excess;
mod generalize;
mod handovers;
mod naming;
mod narrowing;
mod retained;
mod vocabulary;

use crate::evaluator::Evaluator;
use crate::recording::{Exchange, Recording, name_all};
use crate::usage::{UNKNOWN, usage};
use cvlan_core::Rejection;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::budget::check_preview_budget;
use cvlan_core::policy::analysis::check::{PolicySnapshot, check, check_change};
use cvlan_core::policy::draft::Draft;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::port::Port;
use cvlan_core::policy::rule::{DEFAULT_RULE, Effect, RULES_MAX, Rule, services_proto};
use cvlan_core::policy::same_user::SAME_USER_RULES_MAX;
use cvlan_core::policy::selector::Term;
use cvlan_proto::v1;
use evidence::Evidence;
use excess::Excess;
use generalize::Generalizer;
use naming::name_rules;
use narrowing::{Derived, PortNames, Purpose};
use retained::{is_parent, passed_on};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use vocabulary::Vocabulary;

const KEPT_PASSED_ON: &str = "kept because former members of a group or tag used the access";
const KEPT_UNPROVEN: &str = "kept as possibly in use";
const KEPT_UNLOGGED: &str = "kept for CVLANs without complete flow logs";
const KEPT_UNOBSERVED: &str = "kept for nodes that have lost records or do not report";

/// Returns the suggestion without its coverage.
pub fn suggest(names: &Names<'_>, recording: &Recording, now_ms: u64) -> v1::PolicySuggestion {
    let suggester = Suggester { names, recording, now_ms };
    let evaluator = Evaluator::new(suggester.snapshot(names.policy), recording, now_ms);
    let vocabulary = Vocabulary::new(names, recording);
    let evidence = Evidence::collect(&evaluator, &vocabulary);
    let mut warnings = evidence.warnings.clone();
    if recording.is_lost(names.tenant) {
        let cause = "flow logs are missing for a part of this period, so the policy is unchanged";
        return suggester.unchanged(vec![format!(
            "{cause}; use --since to start after the gap. Earlier traffic then gets no rule"
        )]);
    }
    if evidence.connections.is_empty() && evidence.pings.is_empty() {
        warnings.push(
            "no traffic justifies a rule yet, so the policy is unchanged; try again when more \
             traffic is recorded"
                .to_owned(),
        );
        return suggester.unchanged(warnings);
    }

    let generalizer = Generalizer {
        evaluator: &evaluator,
        vocabulary: &vocabulary,
        port_names: &PortNames::of(names.policy),
        passed_on: &passed_on(&evaluator, &evidence),
        uses_same_user: true,
    };
    let mut derived = suggester.derive(generalizer, &evidence);
    let unchanged = suggester.current().filter(|rule| !is_parent(rule));
    let all = unchanged.chain(derived.iter().map(|it| &it.rule));
    if all.filter(|rule| rule.compares_owners()).count() > SAME_USER_RULES_MAX {
        derived = suggester.derive(Generalizer { uses_same_user: false, ..generalizer }, &evidence);
    }
    derived.extend(suggester.unproven(&evidence, &derived));
    let rules = suggester.fit(&derived, &mut warnings);
    warnings.extend(suggester.review(&rules));
    warnings.extend(suggester.excess_warning(&rules, &evidence));
    suggester.respond(&rules, warnings)
}

struct Suggester<'s> {
    names: &'s Names<'s>,
    recording: &'s Recording,
    now_ms: u64,
}

impl<'s> Suggester<'s> {
    fn snapshot<'p>(&'p self, policy: &'p Policy) -> PolicySnapshot<'p> {
        PolicySnapshot { tenant: self.names.tenant, policy }
    }

    fn current(&self) -> impl Iterator<Item = &'s Rule> {
        self.names.policy.live(self.now_ms).map(|rule| &**rule)
    }

    fn parent_names(&self) -> BTreeSet<&'s str> {
        self.current().filter(|rule| is_parent(rule)).map(|rule| &*rule.name).collect()
    }

    /// The current policy with other rules.
    fn policy_of(&self, rules: impl Iterator<Item = Rule>) -> Policy {
        Policy { rules: (1u32..).zip(rules.map(Arc::new)).collect(), ..self.names.policy.clone() }
    }

    /// The derived rules and the denies. A test or a ping must not come to depend on an allow that expires.
    fn lasting_policy(&self, derived: &[Derived<'s>]) -> Policy {
        let denies = self.current().filter(|rule| rule.effect == Effect::Deny).cloned();
        self.policy_of(derived.iter().take(RULES_MAX).map(|it| it.rule.clone()).chain(denies))
    }

    fn derive(
        &self,
        generalizer: Generalizer<'_, 's>,
        evidence: &Evidence<'s>,
    ) -> Vec<Derived<'s>> {
        let mut derived = generalizer.passed_on_rules();
        derived.extend(generalizer.rules(&evidence.connections, Purpose::Traffic));
        derived.extend(generalizer.unlogged_rules());
        derived.extend(generalizer.unobserved_rules());
        derived.extend(self.rules_for_tests(generalizer, &derived));
        let pings = self.blocked_pings(&evidence.pings, &derived);
        derived.extend(generalizer.rules(&pings, Purpose::Ping));
        derived
    }

    fn rules_for_tests(
        &self,
        generalizer: Generalizer<'_, 's>,
        derived: &[Derived<'s>],
    ) -> Vec<Derived<'s>> {
        let Names { tenant, policy, .. } = *self.names;
        if policy.tests.iter().all(|test| test.expect == Effect::Deny) {
            return Vec::new();
        }
        let report = check(tenant, &self.lasting_policy(derived), self.now_ms);
        let mut rules = Vec::new();
        for (index, test) in policy.tests.iter().enumerate().filter(|(_, it)| it.ssh.is_none()) {
            // An idle test would fail as soon as its first node joins.
            let is_at_risk =
                report.failing.contains_key(&index) || report.idle_tests.contains(&index);
            if test.expect == Effect::Allow && is_at_risk && rules.len() <= RULES_MAX {
                rules.extend(generalizer.test_rules(index, test));
            }
        }

        // Most parents share no pair with a failing test.
        let numbered = rules.iter().enumerate();
        let numbered =
            numbered.map(|(at, it)| Rule { name: at.to_string().into(), ..it.rule.clone() });
        let idle = check(tenant, &self.policy_of(numbered), self.now_ms).idle_rules;
        let idle = BTreeSet::from_iter(idle.iter().filter_map(|it| it.name.parse::<usize>().ok()));
        let needed = rules.into_iter().enumerate().filter(|(at, it)| {
            !idle.contains(at)
                || matches!(it.purpose, Purpose::Test(test) if report.idle_tests.contains(&test))
        });
        needed.map(|(_, derived)| derived).collect()
    }

    fn blocked_pings(&self, pings: &[&'s Exchange], derived: &[Derived<'s>]) -> Vec<&'s Exchange> {
        let policy = self.lasting_policy(derived);
        let evaluator = Evaluator::new(self.snapshot(&policy), self.recording, self.now_ms);
        let is_blocked = |ping: &&Exchange| {
            let mut paths = self.recording.evidenced(ping).flat_map(|pair| evaluator.paths(pair));
            !paths.all(|path| path.passes(ping.target))
        };
        pings.iter().copied().filter(is_blocked).collect()
    }

    /// The parents without a successor whose usage is unknown, or which have decided a conversation that no derived rule allows.
    fn unproven(&self, evidence: &Evidence<'s>, derived: &[Derived<'s>]) -> Vec<Derived<'s>> {
        let mut removed =
            &self.parent_names() - &derived.iter().map(|it| &*it.parent.name).collect();
        removed.remove(DEFAULT_RULE);
        if removed.is_empty() {
            return Vec::new();
        }
        let policy = self.lasting_policy(derived);
        let evaluator = Evaluator::new(self.snapshot(&policy), self.recording, self.now_ms);
        let decided =
            evidence.all().filter(|it| it.rules.iter().any(|name| removed.contains(name.as_str())));
        let blocked = decided.filter(|it| {
            let mut paths = self.recording.evidenced(it).flat_map(|pair| evaluator.paths(pair));
            !paths.any(|path| path.passes(it.target))
        });

        let usage = usage(self.snapshot(self.names.policy), self.recording, self.now_ms);
        let unknown = usage.iter().filter(|it| it.state == UNKNOWN).map(|it| &it.rule);
        let kept = BTreeSet::from_iter(
            blocked.flat_map(|it| &it.rules).chain(unknown).map(String::as_str),
        );
        let parents =
            self.current().filter(|it| removed.contains(&*it.name) && kept.contains(&*it.name));
        parents
            .map(|parent| Derived { parent, purpose: Purpose::Unproven, rule: parent.clone() })
            .collect()
    }

    /// All rules of the suggestion, with their names. The parents in `kept` stay in place of their derived rules.
    fn complete(&self, derived: &[Derived<'s>], kept: &BTreeSet<&str>) -> Vec<Derived<'s>> {
        let staying = self.current().filter(|rule| !is_parent(rule) || kept.contains(&*rule.name));
        let staying = staying.map(|parent| {
            let purpose = if is_parent(parent) { Purpose::Fallback } else { Purpose::Unchanged };
            Derived { parent, purpose, rule: parent.clone() }
        });
        let derived = derived.iter().filter(|it| !kept.contains(&*it.parent.name)).cloned();
        let mut rules = Vec::from_iter(derived.chain(staying));
        name_rules(self.names, &mut rules);
        rules
    }

    /// Keeps more and more parents, those with the largest replacements first, until the policy is acceptable.
    fn fit(&self, derived: &[Derived<'s>], warnings: &mut Vec<String>) -> Vec<Derived<'s>> {
        let mut rules = self.complete(derived, &BTreeSet::new());
        let Err(rejection) = self.validate(&rules) else { return rules };

        let mut sizes = BTreeMap::<&str, usize>::new();
        for Derived { parent, rule, .. } in derived {
            *sizes.entry(&parent.name).or_default() += rule.pairs.terms().count();
        }
        let mut parents = Vec::from_iter(self.parent_names());
        parents.sort_by_key(|name| Reverse(sizes.get(name)));

        let mut kept = BTreeSet::new();
        while kept.len() < parents.len() {
            kept = parents.iter().copied().take(kept.len() * 2 + 1).collect();
            rules = self.complete(derived, &kept);
            if self.validate(&rules).is_ok() {
                break;
            }
        }
        warnings.push(format!(
            "could not narrow {}, because the narrower policy would be invalid: {}",
            name_all(kept.iter()),
            rejection.detail
        ));
        rules
    }

    fn validate(&self, rules: &[Derived<'s>]) -> Result<(), Rejection> {
        let Names { tenant, policy, .. } = *self.names;
        let request = v1::PolicySetRequest {
            rules: self.with_disabled(rules.iter().map(|it| it.rule.to_proto(Term::to_string))),
            services: services_proto(&policy.services),
            tests: policy.tests.iter().map(|test| test.to_proto(Term::to_string)).collect(),
            routers: Some(policy.routers.as_str().to_owned()),
            ..Default::default()
        };
        let draft = Draft::of(&Names { shows_users: true, ..*self.names }, &request, self.now_ms)?;
        let after = policy.with(&draft.change(policy).unwrap_or_default());
        check_preview_budget(tenant, (policy, &after), self.now_ms)?;
        check_change(self.snapshot(policy), self.snapshot(&after), self.now_ms)
    }

    /// Warnings about the rules that are gone, and about those that stay wide.
    fn review(&self, rules: &[Derived<'s>]) -> Vec<String> {
        let named = |is_listed: &dyn Fn(&Derived<'s>) -> bool| {
            BTreeSet::from_iter(rules.iter().filter(|it| is_listed(it)).map(|it| &*it.rule.name))
        };
        let opens_all = |it: &Derived<'s>| {
            it.purpose == Purpose::Traffic
                && self.names.policy.ports(&it.rule.ports).contains(Port::Other)
        };
        let succeeded = BTreeSet::from_iter(rules.iter().map(|it| &*it.parent.name));
        let lists = [
            ("removed as unused or redundant", &self.parent_names() - &succeeded),
            (KEPT_PASSED_ON, named(&|it| it.purpose == Purpose::PassedOn)),
            (KEPT_UNPROVEN, named(&|it| it.purpose == Purpose::Unproven)),
            (KEPT_UNLOGGED, named(&|it| it.purpose == Purpose::Unlogged)),
            (KEPT_UNOBSERVED, named(&|it| it.purpose == Purpose::Unobserved)),
            (
                "that allow `all`, because the traffic used too many ports, or protocols other \
                 than TCP and UDP",
                named(&opens_all),
            ),
        ];
        let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
        lists.map(|(kind, names)| format!("rules {kind}: {}", name_all(names.iter()))).collect()
    }

    /// The other warnings name the rules that are wide on purpose.
    fn excess_warning(&self, rules: &[Derived<'s>], evidence: &Evidence<'s>) -> Option<String> {
        let narrowed = rules
            .iter()
            .filter(|it| matches!(it.purpose, Purpose::Traffic | Purpose::Ping | Purpose::Test(_)));
        let policy = self.policy_of(narrowed.map(|it| it.rule.clone()));
        let evaluator = Evaluator::new(self.snapshot(&policy), self.recording, self.now_ms);
        let excess = Excess::new(&evaluator, evidence);
        let wide = evaluator
            .rules
            .iter()
            .filter_map(|it| Some(format!("{} ({})", it.rule.name, excess.example(it)?)));
        let wide = name_all(Vec::from_iter(wide).iter());
        (!wide.is_empty()).then(|| {
            format!(
                "rules that open more than the recorded traffic needs; review them (examples in \
                 parentheses): {wide}"
            )
        })
    }

    fn unchanged(&self, warnings: Vec<String>) -> v1::PolicySuggestion {
        self.respond(&self.complete(&[], &self.parent_names()), warnings)
    }

    fn respond(&self, rules: &[Derived<'s>], warnings: Vec<String>) -> v1::PolicySuggestion {
        let policy = self.policy_of(rules.iter().map(|it| it.rule.clone()));
        let usage = usage(self.snapshot(&policy), self.recording, self.now_ms);
        let allows = rules.iter().zip(usage).filter(|(it, _)| it.rule.effect == Effect::Allow);
        let evidence = allows.map(|(derived, usage)| {
            let detail = format!("{}{}", reason(derived.purpose), usage.detail);
            v1::RuleUsage { detail, ..usage }
        });
        let policy = v1::Policy {
            rules: self.with_disabled(rules.iter().map(|derived| self.rule_proto(derived))),
            ..self.names.policy_proto_without_rule_warnings()
        };
        v1::PolicySuggestion {
            policy: Some(policy),
            evidence: evidence.collect(),
            coverage: None,
            warnings,
        }
    }

    /// Appends the disabled rules, which stay. The others then need `disabled: false`, because a controller of version 0.5
    /// would disable a copy of a disabled rule too.
    fn with_disabled(&self, rules: impl Iterator<Item = v1::PolicyRule>) -> Vec<v1::PolicyRule> {
        let kept = &self.names.policy.disabled_rules;
        let disabled = (!kept.is_empty()).then_some(false);
        let kept = kept.values().map(|rule| rule.to_proto(|term| self.names.text(term)));
        rules.map(|rule| v1::PolicyRule { disabled, ..rule }).chain(kept).collect()
    }

    /// A new rule has to name a user's node by its id, because the user chooses its name.
    fn rule_proto(&self, Derived { parent, rule, .. }: &Derived<'s>) -> v1::PolicyRule {
        let is_new = rule != *parent;
        let nodes = &self.names.tenant.nodes;
        rule.to_proto(|term| match term {
            Term::Node(id) if is_new && nodes.get(id).is_some_and(|it| it.owner.is_some()) => {
                term.to_string()
            }
            _ => self.names.text(term),
        })
    }
}

/// The beginning of a rule's evidence.
fn reason(purpose: Purpose) -> String {
    let text = match purpose {
        Purpose::Traffic => return String::new(),
        Purpose::Ping => "a ping needs one open port",
        Purpose::PassedOn => KEPT_PASSED_ON,
        Purpose::Unproven => KEPT_UNPROVEN,
        Purpose::Unlogged => KEPT_UNLOGGED,
        Purpose::Unobserved => KEPT_UNOBSERVED,
        Purpose::Test(index) => &format!("kept for test {}", index + 1),
        Purpose::Unchanged => "kept until it expires",
        Purpose::Fallback => "not narrowed",
    };
    format!("{text}; ")
}
