//! The in-memory form of a tenant's access rules.
//!
//! Rules are numbered, so that they can be sent to machines individually. An edited rule gets a new
//! number.

use crate::event::{timestamp, timestamp_ms};
use crate::id::Seq;
use crate::policy::auto_approver_map::{
    AutoApprovers, auto_approvers_from_proto, auto_approvers_proto,
};
use crate::policy::selector::{End, Pairs, Selector, Term};
use crate::policy::ssh_rule::{EXPECT_CHECK, SSH_PORT, SshRule, ssh_rules_proto};
use crate::policy::subnet::{Routers, Subnets, subnets_from_proto, subnets_proto};
use crate::policy::tag_owner_map::{TagOwners, tag_owners_from_proto, tag_owners_proto};
use cvlan_base::policy::port::Ports;
use cvlan_base::policy::ssh_account::STORED_OWN_NAME;
use cvlan_proto::v1;
use imbl::OrdMap;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use crate::policy::ssh_rule::SshExpectation;
pub use cvlan_base::policy::access::Effect;

/// Maximum number of rules per tenant.
pub const RULES_MAX: usize = 10_000;
/// Maximum number of tests per tenant.
pub const TESTS_MAX: usize = 1_000;
/// Maximum number of services per tenant.
pub const SERVICES_MAX: usize = 1_000;
/// Maximum number of selectors or ports in one list.
pub const LIST_MAX: usize = 100;

/// The name of every tenant's default rule.
pub const DEFAULT_RULE: &str = "within-cvlan";

/// Allows or denies ports between pairs of machines.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rule {
    /// Unique in the policy.
    pub name: Arc<str>,
    pub effect: Effect,
    /// Service names and ports.
    pub ports: Vec<String>,
    /// The pairs of machines that it matches.
    pub pairs: Pairs,
    /// Expiry time, milliseconds since 1970.
    pub until_ms: Option<u64>,
    /// Empty if the rule has none.
    pub description: Arc<str>,
    pub is_disabled: bool,
}

/// Returns true if a selector in this position of a rule takes access away from the endpoints that it matches.
pub(crate) fn is_restricting(effect: Effect, is_exception: bool) -> bool {
    (effect == Effect::Deny) != is_exception
}

impl Rule {
    /// Returns true if the rule denies the group or tag, or excepts it from an allow.
    pub fn restricts(&self, term: &Term) -> bool {
        [&self.pairs.from, &self.pairs.to].into_iter().any(|end| {
            let selectors = if self.effect == Effect::Deny { &end.any_of } else { &end.except };
            selectors.iter().any(|selector| selector.0.contains(term))
        })
    }

    /// Returns true if the rule allows the group or tag, or excepts it from a deny.
    pub(crate) fn grants(&self, term: &Term) -> bool {
        [&self.pairs.from, &self.pairs.to].into_iter().any(|end| {
            let selectors = if self.effect == Effect::Allow { &end.any_of } else { &end.except };
            selectors.iter().any(|selector| selector.0.contains(term))
        })
    }

    /// Converts to the form used by the API and the log. `term` formats each term.
    pub fn to_proto(&self, term: impl Fn(&Term) -> String) -> v1::PolicyRule {
        let (allow, deny) = match self.effect {
            Effect::Allow => (self.ports.clone(), Vec::new()),
            Effect::Deny => (Vec::new(), self.ports.clone()),
        };
        let texts = |selectors: &[Selector]| selectors.iter().map(|s| s.text(&term)).collect();
        let Pairs { from, to } = &self.pairs;
        v1::PolicyRule {
            name: self.name.to_string(),
            allow,
            deny,
            from: texts(&from.any_of),
            except: texts(&from.except),
            to: texts(&to.any_of),
            to_except: texts(&to.except),
            until: self.until_ms.map(timestamp),
            description: (!self.description.is_empty()).then(|| self.description.to_string()),
            disabled: self.is_disabled.then_some(true),
        }
    }

    /// Parses the log's form.
    pub(crate) fn of(rule: &v1::PolicyRule) -> Self {
        let v1::PolicyRule {
            name,
            allow,
            deny,
            from,
            except,
            to,
            to_except,
            until,
            description,
            disabled,
        } = rule;
        let (effect, ports) =
            if deny.is_empty() { (Effect::Allow, allow) } else { (Effect::Deny, deny) };
        let pairs = Pairs { from: End::of(from, except), to: End::of(to, to_except) };
        Self {
            name: name.as_str().into(),
            effect,
            ports: ports.clone(),
            pairs,
            until_ms: until.as_ref().map(timestamp_ms),
            description: description.as_deref().unwrap_or_default().into(),
            is_disabled: disabled.unwrap_or_default(),
        }
    }

    /// Returns true if the rule has not expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.until_ms.is_none_or(|until_ms| until_ms > now_ms)
    }
}

/// The allow rule with the same name, selectors and expiry, for the checks that both kinds share.
impl From<&SshRule> for Rule {
    fn from(rule: &SshRule) -> Self {
        Self {
            name: rule.name.clone(),
            effect: Effect::Allow,
            ports: vec![SSH_PORT.to_owned()],
            pairs: rule.pairs.clone(),
            until_ms: rule.until_ms,
            description: rule.description.clone(),
            is_disabled: rule.is_disabled,
        }
    }
}

/// An assertion that must hold for every pair of machines that it matches.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Test {
    pub pairs: Pairs,
    /// Service names and ports.
    pub ports: Vec<String>,
    /// [`Effect::Allow`]: all of these ports are open. [`Effect::Deny`]: none of them is.
    pub expect: Effect,
    /// Set if the test is about the SSH rules. It then has no ports.
    pub ssh: Option<SshExpectation>,
}

impl Test {
    /// `allow`, `check` or `deny`.
    pub fn expect_text(&self) -> &'static str {
        let needs_check = self.ssh.as_ref().is_some_and(|ssh| ssh.needs_check);
        if needs_check { EXPECT_CHECK } else { self.expect.as_str() }
    }

    /// Converts to the form used by the API and the log. `term` formats each term.
    pub fn to_proto(&self, term: impl Fn(&Term) -> String) -> v1::PolicyTest {
        let texts = |end: &End| end.any_of.iter().map(|s| s.text(&term)).collect();
        v1::PolicyTest {
            from: texts(&self.pairs.from),
            to: texts(&self.pairs.to),
            ports: self.ports.clone(),
            expect: self.expect_text().to_owned(),
            ssh: self.ssh.as_ref().map(|ssh| ssh.account.clone()),
        }
    }

    /// Parses the log's form.
    pub(crate) fn of(test: &v1::PolicyTest) -> Self {
        let v1::PolicyTest { from, to, ports, expect, ssh } = test;
        let needs_check = expect == EXPECT_CHECK;
        Self {
            pairs: Pairs { from: End::of(from, &[]), to: End::of(to, &[]) },
            ports: ports.clone(),
            expect: if needs_check {
                Effect::Allow
            } else {
                Effect::of(expect).unwrap_or_default()
            },
            ssh: ssh.clone().map(|account| SshExpectation { account, needs_check }),
        }
    }
}

/// Named sets of ports.
pub type Services = BTreeMap<String, Vec<String>>;

/// Resolves a list of services and ports. An invalid item adds no ports; `decide` rejects such
/// lists.
pub fn ports_of(services: &Services, names: &[String]) -> Ports {
    let mut all = Ports::default();
    for name in names {
        let one = std::slice::from_ref(name);
        for text in services.get(name).map_or(one, Vec::as_slice) {
            all.add(&Ports::parse(text).unwrap_or_default());
        }
    }
    all
}

/// Disabled rules are kept apart from `rules` and `ssh`, so that no evaluator can apply them. Code that stores, shows or
/// edits the policy reads [`Self::all_rules`] and [`Self::all_ssh`].
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// The enabled rules, by number.
    pub rules: OrdMap<u32, Arc<Rule>>,
    pub disabled_rules: OrdMap<u32, Arc<Rule>>,
    /// By name.
    pub services: Arc<Services>,
    /// By name.
    pub subnets: Arc<Subnets>,
    /// Whether a router's selectors include the addresses behind it.
    pub routers: Routers,
    /// By tag.
    pub tag_owners: Arc<TagOwners>,
    pub auto_approvers: Arc<AutoApprovers>,
    /// The enabled SSH rules, sorted by name.
    pub ssh: Arc<[SshRule]>,
    pub disabled_ssh: Arc<[SshRule]>,
    /// In the order given.
    pub tests: Arc<[Test]>,
    /// The highest number that a rule ever had. The first SSH rule raises it to at least 2, for [`Self::is_default`].
    pub last_number: u32,
    /// The earliest expiry time of any rule, milliseconds since 1970; derived.
    pub next_expiry_ms: Option<u64>,
    /// Event time.
    pub updated_ms: u64,
    /// The event of the last change; 0 = none yet.
    pub revision: Seq,
    /// The last event that changed the rules, or in which a user changed a group or tags. Test
    /// results from before it are stale.
    pub edited: Seq,
    /// Set while the last change is awaiting confirmation.
    pub pending: Option<Arc<PendingRules>>,
}

/// The rules that a rollback restores.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingRules {
    /// The rollback deadline, milliseconds since 1970.
    pub until_ms: u64,
    /// The last confirmed policy, which a rollback restores.
    pub before: Policy,
}

impl Default for Policy {
    /// The default policy: all machines of a CVLAN can reach each other.
    fn default() -> Self {
        let end = |term| End { any_of: vec![Selector(vec![term])], except: Vec::new() };
        let rule = Rule {
            name: DEFAULT_RULE.into(),
            effect: Effect::Allow,
            ports: vec!["all".to_owned()],
            pairs: Pairs { from: end(Term::Any), to: end(Term::SameCvlan) },
            ..Rule::default()
        };
        Self { rules: OrdMap::unit(1, Arc::new(rule)), last_number: 1, ..Self::empty() }
    }
}

impl Policy {
    /// A policy without rules, which denies everything.
    pub(crate) fn empty() -> Self {
        Self {
            rules: OrdMap::new(),
            disabled_rules: OrdMap::new(),
            services: Arc::default(),
            subnets: Arc::default(),
            routers: Routers::default(),
            tag_owners: Arc::default(),
            auto_approvers: Arc::default(),
            ssh: Arc::default(),
            disabled_ssh: Arc::default(),
            tests: Arc::default(),
            last_number: 0,
            next_expiry_ms: None,
            updated_ms: 0,
            revision: Seq(0),
            edited: Seq(0),
            pending: None,
        }
    }

    /// When the leader must next expire a rule or roll back a change; milliseconds since 1970.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.next_expiry_ms
            .into_iter()
            .chain(self.pending.as_ref().map(|pending| pending.until_ms))
            .min()
    }

    /// Returns true if the tenant has only ever had the default rule. Machines then receive no
    /// rules, and all their peers are fully open.
    pub fn is_default(&self) -> bool {
        self.last_number <= 1 && self.rules.len() == 1
    }

    /// The enabled and the disabled rules, in the order of their numbers.
    pub fn numbered_rules(&self) -> impl Iterator<Item = (&u32, &Arc<Rule>)> {
        merge_sorted(self.rules.iter(), self.disabled_rules.iter(), |a, b| a.0 < b.0)
    }

    /// [`Self::numbered_rules`] without the numbers.
    pub fn all_rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        self.numbered_rules().map(|(_, rule)| rule)
    }

    /// The enabled and the disabled SSH rules, sorted by name.
    pub fn all_ssh(&self) -> impl Iterator<Item = &SshRule> {
        merge_sorted(self.ssh.iter(), self.disabled_ssh.iter(), |a, b| a.name < b.name)
    }

    /// Finds an enabled or a disabled rule.
    pub fn find_rule(&self, number: u32) -> Option<&Arc<Rule>> {
        self.rules.get(&number).or_else(|| self.disabled_rules.get(&number))
    }

    pub(crate) fn insert_rule(&mut self, number: u32, rule: Rule) {
        self.remove_rule(number);
        let rules = if rule.is_disabled { &mut self.disabled_rules } else { &mut self.rules };
        rules.insert(number, Arc::new(rule));
    }

    pub(crate) fn remove_rule(&mut self, number: u32) {
        self.rules.remove(&number);
        self.disabled_rules.remove(&number);
    }

    pub(crate) fn set_ssh(&mut self, rules: impl Iterator<Item = SshRule>) {
        let (disabled, enabled): (Vec<_>, Vec<_>) = rules.partition(|rule| rule.is_disabled);
        self.ssh = enabled.into();
        self.disabled_ssh = disabled.into();
    }

    /// The section `ssh` in the API's form; `None` if it is empty.
    pub fn ssh_response(&self, term: impl Fn(&Term) -> String) -> Option<v1::PolicySshRules> {
        let items = Vec::from_iter(self.all_ssh().map(|rule| rule.to_response(&term)));
        (!items.is_empty()).then_some(v1::PolicySshRules { items })
    }

    /// The enabled and the disabled rules that have not expired.
    pub fn unexpired(&self, now_ms: u64) -> impl Iterator<Item = &Arc<Rule>> {
        self.all_rules().filter(move |rule| rule.is_live(now_ms))
    }

    /// The enabled and the disabled SSH rules that have not expired.
    pub fn unexpired_ssh(&self, now_ms: u64) -> impl Iterator<Item = &SshRule> {
        self.all_ssh().filter(move |rule| rule.is_live(now_ms))
    }

    /// The enabled rules that have not expired.
    pub fn live(&self, now_ms: u64) -> impl Iterator<Item = &Arc<Rule>> {
        self.rules.values().filter(move |rule| rule.is_live(now_ms))
    }

    /// The enabled SSH rules that have not expired.
    pub fn live_ssh(&self, now_ms: u64) -> impl Iterator<Item = &SshRule> {
        self.ssh.iter().filter(move |rule| rule.is_live(now_ms))
    }

    /// All ports of a rule or a test.
    pub fn ports(&self, names: &[String]) -> Ports {
        ports_of(&self.services, names)
    }

    /// The prefixes of a `subnet:` term; empty for other terms.
    pub fn prefixes<'p>(&'p self, term: &'p Term) -> &'p [IpNet] {
        match term {
            Term::Subnet(name) => self.subnets.get(&**name).map_or(&[], Vec::as_slice),
            Term::Prefix(prefix) => std::slice::from_ref(prefix),
            _ => &[],
        }
    }

    /// Whether rules can distinguish external addresses from their routers.
    pub fn uses_addresses(&self) -> bool {
        let mut terms = self.rules.values().flat_map(|rule| rule.pairs.terms());
        self.routers == Routers::Separate || terms.any(Term::is_external)
    }

    /// Whether a change of routes can break a test. That requires a feature of level 8: otherwise
    /// an external address fails a deny test only if its router does.
    pub fn tests_addresses(&self) -> bool {
        self.tests.iter().flat_map(|test| test.pairs.terms()).any(Term::is_external)
            || self.tests.iter().any(|test| test.expect == Effect::Deny && test.ssh.is_none())
                && self.uses_addresses()
    }

    /// The terms of the access rules and the SSH rules, including the disabled ones.
    pub(crate) fn rule_terms(&self) -> impl Iterator<Item = &Term> {
        let rules = self.all_rules().map(|rule| &rule.pairs);
        rules.chain(self.all_ssh().map(|rule| &rule.pairs)).flat_map(Pairs::terms)
    }

    /// All terms of the rules, SSH rules, tests, tag owners and approvers.
    pub fn terms(&self) -> impl Iterator<Item = &Term> {
        let tests = self.tests.iter().flat_map(|test| test.pairs.terms());
        self.rule_terms().chain(tests).chain(self.delegates())
    }

    /// Returns true if a deny or an exception names the term. A disabled rule counts, because it may be enabled.
    pub(crate) fn restricts(&self, term: &Term) -> bool {
        self.all_rules().any(|rule| rule.restricts(term))
            || self.all_ssh().any(|rule| rule.restricts(term))
    }

    /// Returns true if a rule gives access by the term, or would if it were enabled.
    pub(crate) fn grants(&self, term: &Term) -> bool {
        self.all_rules().any(|rule| rule.grants(term))
            || self.all_ssh().any(|rule| rule.grants(term))
    }

    /// The terms that give their users or nodes a right: those of tag owners and approvers.
    pub(crate) fn delegates(&self) -> impl Iterator<Item = &Term> {
        let approvers = self.auto_approvers.values().flatten().flat_map(|selector| &selector.0);
        self.tag_owners.values().flatten().chain(approvers)
    }

    /// The policy after a change. A tenant's first change contains all rules.
    pub fn with(&self, change: &v1::PolicyChanged) -> Self {
        let is_first_change = self.revision == Seq(0) && *change != v1::PolicyChanged::default();
        let mut after = if is_first_change { Self::empty() } else { self.clone() };
        after.change(change);
        after.pending = match &change.confirm_by {
            Some(until) => Some(Arc::new(PendingRules {
                until_ms: timestamp_ms(until),
                // Several unconfirmed changes are rolled back together.
                before: self
                    .pending
                    .as_ref()
                    .map_or_else(|| self.clone(), |pending| pending.before.clone()),
            })),
            None => self.pending.clone().filter(|_| change.trial_end.is_empty()),
        };
        after
    }

    /// Applies the additions and removals of an event or a snapshot row.
    pub(crate) fn change(&mut self, change: &v1::PolicyChanged) {
        let v1::PolicyChanged { added, ended, services, tests, subnets, routers, .. } = change;
        for rule in ended {
            self.remove_rule(rule.number);
            // The default rule also has a number, although no event added it.
            self.last_number = self.last_number.max(rule.number);
        }
        for v1::PolicyRuleAdded { number, rule } in added {
            let rule = rule.as_ref().map(Rule::of).unwrap_or_default();
            self.insert_rule(*number, rule);
            self.last_number = self.last_number.max(*number);
        }
        if let Some(v1::PolicyServices { items }) = services {
            let named = items.iter().map(|service| (service.name.clone(), service.ports.clone()));
            self.services = Arc::new(named.collect());
        }
        if let Some(v1::PolicyTests { items }) = tests {
            self.tests = items.iter().map(Test::of).collect();
        }
        if let Some(subnets) = subnets {
            self.subnets = Arc::new(subnets_from_proto(subnets));
        }
        if let Some(routers) = routers {
            self.routers = Routers::parse(routers).unwrap_or(Routers::Separate);
        }
        if let Some(tag_owners) = &change.tag_owners {
            self.tag_owners = Arc::new(tag_owners_from_proto(tag_owners));
        }
        if let Some(section) = &change.auto_approvers {
            self.auto_approvers = Arc::new(auto_approvers_from_proto(section));
        }
        if let Some(section) = &change.ssh {
            self.set_ssh(section.items.iter().map(SshRule::of));
            self.last_number = self.last_number.max(2);
        }
        let expiries = self.all_rules().filter_map(|rule| rule.until_ms);
        self.next_expiry_ms = expiries.chain(self.all_ssh().filter_map(|rule| rule.until_ms)).min();
    }

    /// The whole policy as a single change, in the form of the log and snapshots.
    pub(crate) fn to_full_change(&self) -> v1::PolicyChanged {
        let rule = |(number, rule): (&u32, &Arc<Rule>)| v1::PolicyRuleAdded {
            number: *number,
            rule: Some(rule.to_proto(Term::to_string)),
        };
        let ssh = Vec::from_iter(self.all_ssh().cloned());
        v1::PolicyChanged {
            added: self.numbered_rules().map(rule).collect(),
            ended: Vec::new(),
            services: Some(v1::PolicyServices { items: services_proto(&self.services) }),
            tests: Some(v1::PolicyTests {
                items: self.tests.iter().map(|test| test.to_proto(Term::to_string)).collect(),
            }),
            subnets: (!self.subnets.is_empty()).then(|| subnets_proto(&self.subnets)),
            routers: self.routers.unless_default(),
            tag_owners: (!self.tag_owners.is_empty())
                .then(|| Box::new(tag_owners_proto(&self.tag_owners, Term::to_string))),
            auto_approvers: (!self.auto_approvers.is_empty())
                .then(|| Box::new(auto_approvers_proto(&self.auto_approvers, Term::to_string))),
            ssh: (!ssh.is_empty()).then(|| Box::new(ssh_rules_proto(&ssh, Term::to_string))),
            ..v1::PolicyChanged::default()
        }
    }
}

fn merge_sorted<I: Iterator>(
    left: I,
    right: I,
    precedes: impl Fn(&I::Item, &I::Item) -> bool,
) -> impl Iterator<Item = I::Item> {
    let mut left = left.peekable();
    let mut right = right.peekable();
    std::iter::from_fn(move || {
        let next = right.next_if(|it| left.peek().is_none_or(|other| precedes(it, other)));
        next.or_else(|| left.next())
    })
}

/// Whether a change has subnets, the internet, `is:personal`, the `routers` setting or tag owners.
pub fn needs_level_8(change: &v1::PolicyChanged) -> bool {
    let rules = change.added.iter().filter_map(|added| added.rule.as_ref());
    let tests = change.tests.iter().flat_map(|tests| &tests.items);
    let mut pairs = rules.map(|rule| Rule::of(rule).pairs).chain(tests.map(|t| Test::of(t).pairs));
    change.subnets.is_some()
        || change.routers.is_some()
        || change.tag_owners.is_some()
        || pairs.any(|pairs| pairs.terms().any(|it| it.is_external() || *it == Term::Personal))
}

/// Whether a change has automatic approvers, SSH rules or SSH tests.
pub fn needs_level_10(change: &v1::PolicyChanged) -> bool {
    let mut tests = change.tests.iter().flat_map(|tests| &tests.items);
    change.auto_approvers.is_some() || change.ssh.is_some() || tests.any(|test| test.ssh.is_some())
}

/// Whether a change has a description, a disabled rule or `own-name`.
pub fn needs_level_11(change: &v1::PolicyChanged) -> bool {
    let mut rules = change.added.iter().filter_map(|added| added.rule.as_ref());
    let mut ssh = change.ssh.iter().flat_map(|section| &section.items);
    rules.any(|rule| rule.disabled() || rule.description.is_some())
        || ssh.any(|rule| {
            rule.disabled()
                || rule.description.is_some()
                || rule.r#as.iter().any(|it| it == STORED_OWN_NAME)
        })
}

/// Removes the descriptions from a request, for a reader that has no such field.
pub fn omit_descriptions(request: &mut v1::PolicySetRequest) {
    request.rules.iter_mut().for_each(|rule| rule.description = None);
    request.ssh.iter_mut().flat_map(|it| &mut it.items).for_each(|rule| rule.description = None);
}

/// Converts services to the form used by the API and the log, sorted by name.
pub fn services_proto(services: &Services) -> Vec<v1::PolicyService> {
    let service = |(name, ports): (&String, &Vec<String>)| v1::PolicyService {
        name: name.clone(),
        ports: ports.clone(),
    };
    services.iter().map(service).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_round_trips_through_its_proto_form() {
        let mut policy = Policy::default();
        let rule = v1::PolicyRule {
            name: "db-closed".into(),
            deny: vec!["postgres".into(), "udp/53".into()],
            from: vec!["any".into()],
            except: vec!["tag:app+tag:eu".into(), "10.0.0.0/28".into()],
            to: vec!["tag:db".into()],
            to_except: vec!["same-user".into()],
            until: Some(timestamp(1_700_000_000_250)),
            ..v1::PolicyRule::default()
        };
        let test = v1::PolicyTest {
            from: vec!["tag:ci".into()],
            to: vec!["tag:db".into()],
            ports: vec!["postgres".into()],
            expect: "deny".into(),
            ssh: None,
        };
        let service = v1::PolicyService { name: "postgres".into(), ports: vec!["tcp/5432".into()] };
        policy.change(&v1::PolicyChanged {
            added: vec![v1::PolicyRuleAdded { number: 7, rule: Some(rule.clone()) }],
            ended: vec![v1::PolicyRuleEnded { number: 1, name: DEFAULT_RULE.into() }],
            services: Some(v1::PolicyServices { items: vec![service] }),
            tests: Some(v1::PolicyTests { items: vec![test] }),
            ..v1::PolicyChanged::default()
        });
        assert_eq!((policy.last_number, policy.next_expiry_ms), (7, Some(1_700_000_000_250)));
        assert_eq!(policy.rules[&7].to_proto(Term::to_string), rule);
        assert_eq!(policy.ports(&policy.rules[&7].ports).to_string(), "tcp/5432, udp/53");
        let mut again = Policy::empty();
        again.change(&policy.to_full_change());
        assert_eq!(again, policy);
    }
}
