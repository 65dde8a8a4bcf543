//! A requested policy: validates it, and computes its difference from the current one.
//!
//! ```text
//!  request with names ─► Draft ─┬─► tests
//!                               └─► PolicyChanged: added and removed rules
//! ```

mod edit;
mod inheritance;
mod older_denies;
mod ssh;

use crate::id::Seq;
use crate::name::{description_check, name_check};
use crate::policy::auto_approver_map::{AutoApprovers, auto_approvers_proto};
use crate::policy::auto_approvers::parse_auto_approvers;
use crate::policy::invalid::{FieldError, invalid};
use crate::policy::names::Names;
use crate::policy::replace::{is_expired, list_names};
use crate::policy::rule::{
    Effect, LIST_MAX, Policy, RULES_MAX, Rule, SERVICES_MAX, Services, TESTS_MAX, Test, ports_of,
    services_proto,
};
use crate::policy::same_user::SAME_USER_RULES_MAX;
use crate::policy::selector::{End, Pairs, Selector, Term};
use crate::policy::shorthand::Shorthand;
use crate::policy::size::{Size, check_ssh_size};
use crate::policy::ssh_rule::{SSH_RULES_MAX, SshRule, ssh_change};
use crate::policy::subnet::{Routers, SUBNETS_MAX, Subnets, parse_subnet, subnets_proto};
use crate::policy::tag_owner_map::{TagOwners, tag_owners_proto};
use crate::policy::tag_owners::parse_tag_owners;
use crate::rejection::Rejection;
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1;
use inheritance::Inheritance;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Port keywords, which cannot be used as service names.
const PORT_KEYWORDS: [&str; 3] = ["all", "tcp", "udp"];

/// The complete desired content of a policy.
#[derive(Clone, Debug)]
pub struct Draft {
    rules: Vec<Arc<Rule>>,
    services: Arc<Services>,
    subnets: Arc<Subnets>,
    routers: Routers,
    tag_owners: Arc<TagOwners>,
    auto_approvers: Arc<AutoApprovers>,
    ssh: Arc<[SshRule]>,
    tests: Arc<[Test]>,
    /// The rules that stay disabled, although the request does not say so.
    pub kept_disabled: BTreeSet<Arc<str>>,
    /// The same for SSH rules.
    pub kept_disabled_ssh: BTreeSet<Arc<str>>,
}

fn check_count(noun: &str, count: usize, max: usize) -> Result<(), Rejection> {
    if count <= max {
        return Ok(());
    }
    Err(invalid(format!("{count} {noun}; a tenant can have at most {max}")))
}

impl Draft {
    /// Parses a request for the whole policy. An error names the rule, the field and the value:
    /// `rule 3 of 7, "dba": from: …`. Rules that expired before `now_ms` are skipped.
    pub fn of(
        names: &Names<'_>,
        request: &v1::PolicySetRequest,
        now_ms: u64,
    ) -> Result<Self, Rejection> {
        let v1::PolicySetRequest { rules, services, tests, .. } = request;
        check_count("rules", rules.len(), RULES_MAX)?;
        check_count("services", services.len(), SERVICES_MAX)?;
        check_count("tests", tests.len(), TESTS_MAX)?;
        let services = services_of(services)?;
        let subnets = match &request.subnets {
            Some(subnets) => with_subnets(Subnets::new(), &subnets.items)?,
            None => names.policy.subnets.clone(),
        };
        let routers = request.routers.as_deref().map_or(Ok(names.policy.routers), Routers::parse);
        let routers = routers.map_err(invalid)?;
        let mut parser = RuleParser::new(names, &services, &subnets, now_ms);
        parser.current.note_descriptions(rules.iter().filter_map(|it| it.description.clone()));
        let (mut read, mut existing) = (Vec::with_capacity(rules.len()), BTreeSet::new());
        for (at, item) in rules.iter().enumerate().filter(|(_, rule)| !is_expired(rule, now_ms)) {
            let locate = |error: FieldError| error.at("rule", (at, rules.len()), Some(&item.name));
            let mut rule = parser.rule(item).map_err(locate)?;
            parser.current.complete(&mut rule, item);
            if item.disabled.is_none() && older_denies::stays_disabled(names, &rule) {
                rule.is_disabled = true;
                parser.current.kept_disabled.insert(rule.name.clone());
            }
            if !existing.insert(rule.name.clone()) {
                return Err(locate(FieldError::new(
                    "name",
                    "another rule has the same name; choose a different one",
                )));
            }
            read.push(Arc::new(rule));
        }
        parser.current.check_import()?;
        let ssh = match &request.ssh {
            Some(section) => parser.ssh_rules(&section.items)?,
            None => names.policy.all_ssh().cloned().collect(),
        };
        let tests = parser.tests(request)?;
        let tag_owners = match &request.tag_owners {
            Some(section) => Arc::new(parse_tag_owners(names, section)?),
            None => names.policy.tag_owners.clone(),
        };
        let auto_approvers = match &request.auto_approvers {
            Some(section) => Arc::new(parse_auto_approvers(section, |text| names.selector(text))?),
            None => names.policy.auto_approvers.clone(),
        };
        let RuleParser { current, current_ssh, .. } = parser;
        let services = Arc::new(services);
        let draft = Self {
            rules: read,
            services,
            subnets,
            routers,
            tag_owners,
            auto_approvers,
            ssh,
            tests,
            kept_disabled: current.kept_disabled,
            kept_disabled_ssh: current_ssh.kept_disabled,
        };
        draft.check_size(names.policy)?;
        if request.routers.is_none() {
            draft.check_mode_implied(names.policy, now_ms)?;
        }
        Ok(draft)
    }

    /// Rejects rules that may have been written for `include-subnets`. Under `separate` their
    /// denies would block less.
    fn check_mode_implied(&self, current: &Policy, now_ms: u64) -> Result<(), Rejection> {
        let rules = self.rules.iter().map(|rule| &rule.pairs);
        let pairs = rules.chain(self.tests.iter().map(|test| &test.pairs));
        if self.routers != Routers::Separate || pairs.flat_map(Pairs::terms).any(Term::is_external)
        {
            return Ok(());
        }
        let existing: BTreeMap<&str, &Arc<Rule>> =
            current.unexpired(now_ms).map(|rule| (&*rule.name, rule)).collect();
        let is_existing = |rule: &Arc<Rule>| existing.get(&*rule.name) == Some(&rule);
        if existing.len() == self.rules.len() && self.rules.iter().all(is_existing) {
            return Ok(());
        }
        let detail = "the current policy has `routers: separate`, but the new rules do not set \
            `routers`, and use no `subnet:` or `internet` selector. Deny rules might therefore \
            stop covering subnets. If a rule for a subnet router should also cover its subnets, \
            add `routers: include-subnets`. Otherwise add `routers: separate`";
        Err(Rejection::conflict("policy_routers_missing", detail))
    }

    /// Applies an update request to the current policy.
    pub fn updated(
        names: &Names<'_>,
        request: &v1::PolicyUpdateRequest,
        now_ms: u64,
    ) -> Result<Self, Rejection> {
        let v1::PolicyUpdateRequest { set_rules, remove_rules, expires_in_seconds, .. } = request;
        let policy = names.policy;
        let mut rules: Vec<Arc<Rule>> = policy.all_rules().cloned().collect();
        for name in remove_rules {
            let at = rules
                .iter()
                .position(|rule| *rule.name == **name)
                .ok_or_else(|| rule_not_found(name))?;
            rules.remove(at);
        }
        let removed = request.remove_subnets.clone().map(Vec::<String>::from).unwrap_or_default();
        let mut subnets = (*policy.subnets).clone();
        for name in &removed {
            subnets.remove(name).ok_or_else(|| {
                let detail = format!(
                    "subnet {name:?} not found in this tenant; `cvlanctl policy show` lists the \
                     subnets"
                );
                Rejection::not_found("subnet_not_found", detail)
            })?;
        }
        let set = request.set_subnets.as_ref().map_or(&[][..], |subnets| &subnets.items);
        let subnets = with_subnets(subnets, set)?;
        let mut parser = RuleParser::new(names, &policy.services, &subnets, now_ms);
        let expires_in_ms = expires_in_seconds.saturating_mul(1000);
        let expires_ms = (expires_in_ms > 0).then(|| now_ms.saturating_add(expires_in_ms));
        let may_replace = request.replace.unwrap_or(true);
        for request in set_rules {
            let is_new = request.name.is_empty();
            let mut request = request.clone();
            if is_new {
                request.name = free_name(&rules, policy.last_number);
            }
            let mut rule = parser.rule(&request).map_err(|error| match is_new {
                true => error.unlocated(),
                false => error.named("rule", &request.name),
            })?;
            rule.until_ms = rule.until_ms.or(expires_ms);
            // Repeating the command adds no duplicate: it means the rule that it added before.
            let repeated = rules.iter().filter(|it| is_new && repeats(&request, &rule, it));
            if let Some(existing) = repeated.min_by_key(|it| it.is_disabled) {
                rule.name = existing.name.clone();
            }
            if let Some(existing) = rules.iter().find(|it| !may_replace && it.name == rule.name) {
                check_repeats(("rule", "policy"), &request, &rule, existing, now_ms)?;
            }
            parser.current.complete(&mut rule, &request);
            match rules.iter_mut().find(|existing| existing.name == rule.name) {
                Some(existing) => *existing = Arc::new(rule),
                None => rules.push(Arc::new(rule)),
            }
        }
        check_count("rules", request.add_rules.len(), RULES_MAX)?;
        for request in &request.add_rules {
            let mut rule =
                parser.rule(request).map_err(|error| error.named("rule", &request.name))?;
            rule.until_ms = rule.until_ms.or(expires_ms);
            parser.current.complete(&mut rule, request);
            add_rule(&mut rules, rule, now_ms)?;
        }
        parser.current.check_renames(remove_rules)?;
        parser.edit_rules(&mut rules, &request.edit_rules)?;
        check_count("rules", rules.len(), RULES_MAX)?;
        let (services, tests) = (policy.services.clone(), policy.tests.clone());
        let (routers, tag_owners) = (policy.routers, policy.tag_owners.clone());
        let auto_approvers = policy.auto_approvers.clone();
        let ssh = parser.updated_ssh_rules(request, expires_ms)?;
        let RuleParser { current, current_ssh, .. } = parser;
        let draft = Self {
            rules,
            services,
            subnets,
            routers,
            tag_owners,
            auto_approvers,
            ssh,
            tests,
            kept_disabled: current.kept_disabled,
            kept_disabled_ssh: current_ssh.kept_disabled,
        };
        removed.iter().try_for_each(|name| draft.check_subnet_unused(name))?;
        draft.check_size(policy)?;
        Ok(draft)
    }

    /// Warns of the rules that stay disabled, although the request does not say so.
    pub fn warnings(&self) -> Vec<String> {
        let kinds = [
            ("rule", "policy", &self.kept_disabled),
            ("SSH rule", "policy ssh", &self.kept_disabled_ssh),
        ];
        let warnings = kinds.into_iter().filter_map(|(noun, command, names)| {
            let rules = list_names(noun, &Vec::from_iter(names.iter().map(|name| &**name)))?;
            let remedy = format!("write `disabled: false` or run `cvlanctl {command} enable`");
            Some(format!("{rules} will stay disabled; to enable a rule, {remedy}"))
        });
        warnings.collect()
    }

    pub(crate) fn check_size(&self, current: &Policy) -> Result<(), Rejection> {
        let size = Size::measure(self.rules.iter(), &self.services, &self.subnets, &self.tests);
        let comparing = self.rules.iter().filter(|rule| rule.compares_owners()).count();
        if comparing > current.all_rules().filter(|rule| rule.compares_owners()).count() {
            check_count("rules with same-user", comparing, SAME_USER_RULES_MAX)?;
        }
        check_count("SSH rules", self.ssh.len(), SSH_RULES_MAX)?;
        check_ssh_size(&self.ssh).map_err(invalid)?;
        size.with_delegations(&self.tag_owners, &self.auto_approvers)
            .with_ssh(&self.ssh)
            .check(current)
            .map_err(invalid)
    }

    /// Rejects deleting a subnet that a rule or a test refers to.
    fn check_subnet_unused(&self, name: &str) -> Result<(), Rejection> {
        let subnet = Term::Subnet(name.into());
        let names = |pairs: &Pairs| pairs.terms().any(|term| *term == subnet);
        let rule = self.rules.iter().find(|rule| names(&rule.pairs));
        let test = self.tests.iter().position(|test| names(&test.pairs));
        let referrer = rule.map(|rule| format!("rule {}", rule.name));
        match referrer.or(test.map(|at| format!("test {}", at + 1))) {
            Some(referrer) if !self.subnets.contains_key(name) => {
                let detail = format!("subnet {name} is used by {referrer}; change that first");
                Err(Rejection::conflict("subnet_in_use", detail))
            }
            _ => Ok(()),
        }
    }

    /// Builds a draft that restores an earlier policy, without its expired rules.
    pub(crate) fn restore(policy: &Policy, now_ms: u64) -> Self {
        let Policy { services, subnets, routers, tests, .. } = policy;
        let rules = policy.unexpired(now_ms).cloned().collect();
        let (services, subnets, tests) = (services.clone(), subnets.clone(), tests.clone());
        let tag_owners = policy.tag_owners.clone();
        let auto_approvers = policy.auto_approvers.clone();
        let ssh = policy.unexpired_ssh(now_ms).cloned().collect();
        Self {
            rules,
            services,
            subnets,
            routers: *routers,
            tag_owners,
            auto_approvers,
            ssh,
            tests,
            kept_disabled: BTreeSet::new(),
            kept_disabled_ssh: BTreeSet::new(),
        }
    }

    /// The change that turns `policy` into this draft; `None` if they are equal. A rule also counts
    /// as changed if its service's ports changed.
    pub fn change(&self, policy: &Policy) -> Option<v1::PolicyChanged> {
        let existing = policy.numbered_rules().map(|(number, rule)| (&*rule.name, (*number, rule)));
        let existing: BTreeMap<&str, (u32, &Arc<Rule>)> = existing.collect();
        let is_same = |rule: &Arc<Rule>, before: &Arc<Rule>| {
            rule == before && ports_of(&self.services, &rule.ports) == policy.ports(&before.ports)
        };
        let (mut kept, mut added, mut last) = (BTreeSet::new(), Vec::new(), policy.last_number);
        let routers = (self.routers != policy.routers).then(|| self.routers.as_str().to_owned());
        for rule in &self.rules {
            let same = existing.get(&*rule.name).filter(|(_, before)| is_same(rule, before));
            // A new mode renumbers the default rule, so that `Policy::is_first` becomes false and
            // agents get the rules.
            let same = same.filter(|(number, _)| routers.is_none() || *number > 1);
            let number = same.map_or(last + 1, |(number, _)| *number);
            last = last.max(number);
            if same.is_some() {
                kept.insert(number);
            }
            // The first event has all rules.
            if same.is_none() || policy.revision == Seq(0) {
                let rule = Some(rule.to_proto(Term::to_string));
                added.push(v1::PolicyRuleAdded { number, rule });
            }
        }
        let ended = policy.numbered_rules().filter(|(number, _)| !kept.contains(*number));
        let ended: Vec<_> = ended
            .map(|(number, rule)| v1::PolicyRuleEnded {
                number: *number,
                name: rule.name.to_string(),
            })
            .collect();
        let services = (self.services != policy.services)
            .then(|| v1::PolicyServices { items: services_proto(&self.services) });
        let tests = (self.tests != policy.tests).then(|| v1::PolicyTests {
            items: self.tests.iter().map(|test| test.to_proto(Term::to_string)).collect(),
        });
        let has_all = kept.len() == self.rules.len() && ended.is_empty();
        let subnets = (self.subnets != policy.subnets).then(|| subnets_proto(&self.subnets));
        let tag_owners = (self.tag_owners != policy.tag_owners)
            .then(|| Box::new(tag_owners_proto(&self.tag_owners, Term::to_string)));
        let auto_approvers = (self.auto_approvers != policy.auto_approvers)
            .then(|| Box::new(auto_approvers_proto(&self.auto_approvers, Term::to_string)));
        let ssh_change = ssh_change(&Vec::from_iter(policy.all_ssh().cloned()), &self.ssh);
        let changes = !has_all
            || ssh_change.ssh.is_some()
            || auto_approvers.is_some()
            || tag_owners.is_some()
            || services.is_some()
            || tests.is_some()
            || subnets.is_some()
            || routers.is_some();
        changes.then_some(v1::PolicyChanged {
            added,
            ended,
            services,
            tests,
            subnets,
            routers,
            tag_owners,
            auto_approvers,
            ..ssh_change
        })
    }
}

fn rule_not_found(name: &str) -> Rejection {
    let detail =
        format!("rule {name:?} not found in this tenant; `cvlanctl policy show` lists the rules");
    Rejection::not_found("rule_not_found", detail)
}

fn parse_description(text: &str) -> Result<Arc<str>, FieldError> {
    // A block scalar of YAML ends with a line break.
    let text = text.trim();
    description_check(text).map_err(|it| FieldError::new("description", it.detail))?;
    Ok(text.into())
}

/// Returns true if a requested rule equals an existing one, apart from its name and the fields that it omits.
fn repeats(request: &v1::PolicyRule, rule: &Rule, existing: &Rule) -> bool {
    (rule.effect, &rule.ports, &rule.pairs, rule.until_ms)
        == (existing.effect, &existing.ports, &existing.pairs, existing.until_ms)
        && request.disabled.is_none_or(|it| it == existing.is_disabled)
        && (request.description.is_none() || rule.description == existing.description)
}

/// Rejects a rule that would replace a different, live one. `command` is that of cvlanctl for such rules.
fn check_repeats(
    (noun, command): (&str, &str),
    request: &v1::PolicyRule,
    rule: &Rule,
    existing: &Rule,
    now_ms: u64,
) -> Result<(), Rejection> {
    if !existing.is_live(now_ms) || repeats(request, rule, existing) {
        return Ok(());
    }
    let name = &rule.name;
    let detail = format!(
        "{noun} {name} exists, and differs from this one; choose another name, change its fields with \
         `cvlanctl {command} update {name}`, or pass --replace"
    );
    Err(Rejection::conflict("rule_exists", detail))
}

/// Adds a rule unless its name is in use. An expired rule that awaits removal frees its name.
fn add_rule(rules: &mut Vec<Arc<Rule>>, rule: Rule, now_ms: u64) -> Result<(), Rejection> {
    match rules.iter_mut().find(|existing| existing.name == rule.name) {
        Some(existing) if existing.is_live(now_ms) => {
            let detail = format!("rule {:?} exists in this tenant; choose another name", rule.name);
            return Err(Rejection::conflict("rule_exists", detail));
        }
        Some(expired) => *expired = Arc::new(rule),
        None => rules.push(Arc::new(rule)),
    }
    Ok(())
}

/// Generates an unused rule name such as `rule-7`.
fn free_name(rules: &[Arc<Rule>], last_number: u32) -> String {
    let names: BTreeSet<&str> = rules.iter().map(|rule| &*rule.name).collect();
    let mut free = (last_number + 1..).map(|number| format!("rule-{number}"));
    free.find(|name| !names.contains(name.as_str())).unwrap_or_default()
}

fn services_of(services: &[v1::PolicyService]) -> Result<Services, Rejection> {
    let mut read = Services::new();
    for v1::PolicyService { name, ports } in services {
        let error = |field, message: String| FieldError::new(field, message).named("service", name);
        name_check("service", name).map_err(|rejection| error("name", rejection.detail))?;
        if PORT_KEYWORDS.contains(&name.as_str()) {
            return Err(error(
                "name",
                "this name is a reserved port keyword; choose another".to_owned(),
            ));
        }
        check_list("ports", ports, "specify ports, such as tcp/443")
            .map_err(|error| error.named("service", name))?;
        let ports = ports.iter().map(|text| Ports::qualify(text));
        let ports = ports.collect::<Result<_, _>>().map_err(|message| error("ports", message))?;
        if read.insert(name.clone(), ports).is_some() {
            return Err(error(
                "name",
                "another service has the same name; choose a different one".to_owned(),
            ));
        }
    }
    Ok(read)
}

/// Adds the subnets of a request to `subnets`, or replaces those of the same names.
fn with_subnets(mut subnets: Subnets, set: &[v1::PolicySubnet]) -> Result<Arc<Subnets>, Rejection> {
    let mut seen = BTreeSet::new();
    for subnet in set {
        let error =
            |field, message: String| FieldError::new(field, message).named("subnet", &subnet.name);
        if !seen.insert(&subnet.name) {
            return Err(error(
                "name",
                "another subnet has the same name; choose a different one".to_owned(),
            ));
        }
        name_check("subnet", &subnet.name).map_err(|rejection| error("name", rejection.detail))?;
        let prefixes = parse_subnet(subnet).map_err(|message| error("prefixes", message))?;
        subnets.insert(subnet.name.clone(), prefixes);
    }
    check_count("subnets", subnets.len(), SUBNETS_MAX)?;
    Ok(Arc::new(subnets))
}

/// Rejects a list that is empty or too long.
fn check_list(field: &'static str, list: &[String], hint: &str) -> Result<(), FieldError> {
    match list.len() {
        0 => Err(FieldError::new(field, format!("{field} is empty; {hint}"))),
        1..=LIST_MAX => Ok(()),
        count => Err(FieldError::new(
            field,
            format!("{field} has {count} items; the maximum is {LIST_MAX}"),
        )),
    }
}

/// Parses rules and tests. An error names the field and the value.
struct RuleParser<'r> {
    names: &'r Names<'r>,
    services: &'r Services,
    subnets: &'r Subnets,
    shorthand: Shorthand<'r>,
    current: Inheritance,
    current_ssh: Inheritance,
    now_ms: u64,
}

impl<'r> RuleParser<'r> {
    fn new(
        names: &'r Names<'r>,
        services: &'r Services,
        subnets: &'r Subnets,
        now_ms: u64,
    ) -> Self {
        Self {
            names,
            services,
            subnets,
            shorthand: Shorthand::new(names, subnets),
            current: Inheritance::new("rule", "policy", names.policy.unexpired(now_ms).cloned()),
            current_ssh: Inheritance::new(
                "SSH rule",
                "policy ssh",
                names.policy.unexpired_ssh(now_ms).map(ssh::comparable).map(Arc::new),
            ),
            now_ms,
        }
    }

    fn rule(&self, rule: &v1::PolicyRule) -> Result<Rule, FieldError> {
        let v1::PolicyRule { name, allow, deny, from, except, to, to_except, until, .. } = rule;
        name_check("rule", name).map_err(|rejection| FieldError::new("name", rejection.detail))?;
        let (effect, ports) = match (allow.is_empty(), deny.is_empty()) {
            (false, true) => (Effect::Allow, allow),
            (true, false) => (Effect::Deny, deny),
            (true, true) => {
                return Err(FieldError::new(
                    "",
                    "the rule has neither allow nor deny; add one of them, with ports",
                ));
            }
            (false, false) => {
                return Err(FieldError::new(
                    "",
                    "the rule has both allow and deny; split it into two rules",
                ));
            }
        };
        let pairs = Pairs {
            from: self.end(("from", from), ("except", except))?,
            to: self.end(("to", to), ("toExcept", to_except))?,
        };
        let until_ms = until.as_ref().map(crate::event::timestamp_ms);
        if until_ms.is_some_and(|until_ms| until_ms <= self.now_ms) {
            return Err(FieldError::new(
                "until",
                "until is in the past; choose a later time, or remove the rule",
            ));
        }
        let ports = self.ports(effect.as_str(), ports)?;
        Ok(Rule {
            name: name.as_str().into(),
            effect,
            ports,
            pairs,
            until_ms,
            description: parse_description(rule.description())?,
            is_disabled: rule.disabled(),
        })
    }

    /// A request without any word about SSH keeps the SSH tests, because an older client never receives them.
    fn tests(&self, request: &v1::PolicySetRequest) -> Result<Arc<[Test]>, Rejection> {
        let count = request.tests.len();
        let parse =
            |(at, test)| self.test(test).map_err(|error| error.at("test", (at, count), None));
        let mut tests: Vec<Test> =
            request.tests.iter().enumerate().map(parse).collect::<Result<_, _>>()?;
        if request.ssh.is_none() && tests.iter().all(|test| test.ssh.is_none()) {
            let current = &self.names.policy.tests;
            if current.iter().filter(|test| test.ssh.is_none()).eq(&tests) {
                return Ok(current.clone());
            }
            tests.extend(current.iter().filter(|test| test.ssh.is_some()).cloned());
            check_count("tests", tests.len(), TESTS_MAX)?;
        }
        Ok(tests.into())
    }

    fn test(&self, test: &v1::PolicyTest) -> Result<Test, FieldError> {
        let v1::PolicyTest { from, to, ports, expect, ssh } = test;
        let pairs = Pairs {
            from: self.end(("from", from), ("", &[]))?,
            to: self.end(("to", to), ("", &[]))?,
        };
        if let Some(account) = ssh {
            return self.ssh_test(test, pairs, account);
        }
        let expect = Effect::of(expect).ok_or_else(|| {
            FieldError::new("expect", format!("expect is {expect:?}; use allow or deny"))
        })?;
        Ok(Test { pairs, ports: self.ports("ports", ports)?, expect, ssh: None })
    }

    fn ports(&self, field: &'static str, names: &[String]) -> Result<Vec<String>, FieldError> {
        check_list(field, names, "specify ports, such as tcp/443")?;
        let qualify = |name: &String| match self.services.contains_key(name) {
            true => Ok(name.clone()),
            false => Ports::qualify(name).map_err(|message| FieldError::in_list(field, message)),
        };
        names.iter().map(qualify).collect()
    }

    fn selector(&self, text: &str, is_source: bool) -> Result<Selector, String> {
        let selector = self.names.selector(&self.shorthand.qualify(text)?)?;
        for term in &selector.0 {
            match term {
                Term::Internet if is_source => {
                    return Err("`internet` cannot be a source, because exit nodes forward no \
                        connections from the internet to nodes; use it only as a destination"
                        .to_owned());
                }
                Term::Subnet(name) if !self.subnets.contains_key(&**name) => {
                    return Err(format!(
                        "subnet {name:?} is not defined in this policy; define it under \
                         `subnets`, or use its prefix, such as subnet:192.168.1.0/24"
                    ));
                }
                _ => {}
            }
        }
        Ok(selector)
    }

    /// Parses one end of a rule from its selectors and exceptions, each with its field name.
    fn end(
        &self,
        (field, any_of): (&'static str, &[String]),
        (except_field, except): (&'static str, &[String]),
    ) -> Result<End, FieldError> {
        check_list(field, any_of, "use any to match all machines")?;
        if !except.is_empty() {
            check_list(except_field, except, "")?;
        }
        Ok(End {
            any_of: self.selectors(field, any_of)?,
            except: self.selectors(except_field, except)?,
        })
    }

    fn selectors(
        &self,
        field: &'static str,
        texts: &[String],
    ) -> Result<Vec<Selector>, FieldError> {
        let is_source = matches!(field, "from" | "except");
        let all = texts.iter().map(|text| self.selector(text, is_source));
        all.collect::<Result<_, String>>().map_err(|message| FieldError::in_list(field, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::policy::{names, request, rule, world};

    #[test]
    fn an_error_names_the_rule_the_field_and_the_value() {
        let (w, policy) = (world(), Policy::default());
        let test = |expect: &str| v1::PolicyTest {
            from: vec!["tag:ci".into()],
            to: vec!["tag:db".into()],
            ports: vec!["postgres".into()],
            expect: expect.into(),
            ssh: None,
        };
        let service = |name: &str, port: &str| v1::PolicyService {
            name: name.into(),
            ports: vec![port.into()],
        };
        let with = |change: &dyn Fn(&mut v1::PolicySetRequest)| {
            let mut wanted =
                request(&["a allow all from any to any", "b deny udp from any to any"]);
            change(&mut wanted);
            wanted
        };
        for (wanted, part) in [
            (
                request(&["a allow all from ops to any"]),
                "rule 1 of 1, \"a\": from: \"ops\" is not a valid",
            ),
            (request(&["a allow all from any to db"]), "to: \"db\" is ambiguous; use tag:db or"),
            (
                request(&["a allow all from any to any", "b allow web from any to any"]),
                "rule 2 of 2, \"b\": allow: \"web\" is not a valid port",
            ),
            (
                request(&["a deny all from any except any,x to any"]),
                "except: \"x\" is not a valid selector",
            ),
            (
                request(&["a deny all from any to any except x"]),
                "toExcept: \"x\" is not a valid selector",
            ),
            (request(&["A allow all from any to any"]), "rule \"A\" is not a valid name"),
            (
                request(&["a allow all from any to any", "a deny all from any to any"]),
                "rule 2 of 2, \"a\": another rule has the same name",
            ),
            (with(&|w| w.rules[1].deny.clear()), "neither allow nor deny"),
            (with(&|w| w.rules[1].allow = vec!["all".into()]), "has both allow and deny"),
            (with(&|w| w.rules[1].from.clear()), "from is empty; use any"),
            (
                with(&|w| w.rules[1].to = vec!["any".into(); 101]),
                "to has 101 items; the maximum is 100",
            ),
            (with(&|w| w.rules = vec![w.rules[0].clone(); 10_001]), "10001 rules"),
            (with(&|w| w.tests = vec![test("deny"), test("no")]), "test 2 of 2: expect is \"no\""),
            (
                with(&|w| w.services.push(service("tcp", "tcp/1"))),
                "service \"tcp\": this name is a reserved",
            ),
            (
                with(&|w| w.services.push(service("web", "80/tcp"))),
                "service \"web\": \"80/tcp\" is not a valid port",
            ),
            (
                with(&|w| w.services.push(service("postgres", "tcp/1"))),
                "service \"postgres\": another service",
            ),
        ] {
            let error = Draft::of(&names(&w, &policy), &wanted, 2000).unwrap_err();
            assert!(error.code == "policy_invalid" && error.detail.contains(part), "{error:?}");
        }
    }

    #[test]
    fn an_error_has_its_item_and_field_as_a_location() {
        let (w, policy) = (world(), Policy::default());
        let service = |name: &str, port: &str| v1::PolicySetRequest {
            services: vec![v1::PolicyService { name: name.into(), ports: vec![port.into()] }],
            ..request(&[])
        };
        let subnet = |name: &str, prefix: &str| {
            let items = vec![v1::PolicySubnet { name: name.into(), prefixes: vec![prefix.into()] }];
            v1::PolicySetRequest { subnets: Some(v1::PolicySubnets { items }), ..request(&[]) }
        };
        let valid = "a allow all from any to any";
        for (wanted, expected) in [
            (request(&[valid, "b deny x from any to any"]), ("rule", 2, "b", "deny")),
            (request(&["a deny all from any to any except x"]), ("rule", 1, "a", "toExcept")),
            (request(&[valid, valid]), ("rule", 2, "a", "name")),
            (service("web", "80/tcp"), ("service", 0, "web", "ports")),
            (service("tcp", "tcp/1"), ("service", 0, "tcp", "name")),
            (subnet("lan", "x"), ("subnet", 0, "lan", "prefixes")),
            (subnet("Lan", "10.0.0.0/8"), ("subnet", 0, "Lan", "name")),
        ] {
            let error = Draft::of(&names(&w, &policy), &wanted, 0).unwrap_err();
            let at = error.location.unwrap();
            assert_eq!((&*at.kind, at.position, &*at.name, &*at.field), expected);
            assert!(error.detail.ends_with(&format!(": {}", at.message)), "{}", error.detail);
            // Released clients parse the detail.
            let parsed = crate::released_text::parse_location(&error.detail).unwrap();
            assert_eq!((parsed.kind, parsed.position), (at.kind, at.position));
        }
    }

    /// Numbers and names of the rules that a change adds and removes.
    fn summarize(change: &v1::PolicyChanged) -> (Vec<String>, Vec<String>) {
        let added = change.added.iter().map(|added| {
            format!("{} {}", added.number, added.rule.as_ref().map_or("", |rule| &rule.name))
        });
        let ended = change.ended.iter().map(|ended| format!("{} {}", ended.number, ended.name));
        (added.collect(), ended.collect())
    }

    #[test]
    fn a_change_has_the_rules_that_differ() {
        let w = world();
        let mut policy = Policy::default();
        let mut revision = 0;
        let mut set = |wanted: &v1::PolicySetRequest| {
            let draft = Draft::of(&names(&w, &policy), wanted, 0).unwrap();
            let change = draft.change(&policy)?;
            revision += 1;
            policy = Policy { revision: Seq(revision), ..policy.with(&change) };
            assert_eq!(draft.change(&policy), None, "it is so now");
            Some(summarize(&change))
        };
        let all = |added: &[&str], ended: &[&str]| {
            let texts = |texts: &[&str]| -> Vec<String> {
                texts.iter().map(|text| (*text).to_owned()).collect()
            };
            Some((texts(added), texts(ended)))
        };
        let first = "within-cvlan allow all from any to same-cvlan";
        let without_service =
            |texts: &[&str]| v1::PolicySetRequest { services: Vec::new(), ..request(texts) };
        assert_eq!(set(&without_service(&[first])), None, "what every tenant begins with");
        let (a, b) = ("a allow postgres from any to tag:db", "b deny all from tag:ci to any");
        assert_eq!(set(&request(&[first, a])), all(&["1 within-cvlan", "2 a"], &[]));
        assert_eq!(set(&request(&[b, a])), all(&["3 b"], &["1 within-cvlan"]));
        let edited = "a allow postgres from any to any";
        assert_eq!(set(&request(&[b, edited])), all(&["4 a"], &["2 a"]));
        let mut other_port = request(&[b, edited]);
        other_port.services[0].ports = vec!["tcp/5433".into()];
        assert_eq!(set(&other_port), all(&["5 a"], &["4 a"]), "its service has other ports");
        assert_eq!(set(&v1::PolicySetRequest::default()), all(&[], &["3 b", "5 a"]));
    }

    #[test]
    fn single_rules_are_added_and_removed() {
        let (w, policy) = (world(), Policy::default());
        let names = names(&w, &policy);
        let update = |set: Vec<v1::PolicyRule>, remove: &[&str]| {
            let remove_rules = remove.iter().map(|name| (*name).to_owned()).collect();
            let request = v1::PolicyUpdateRequest {
                set_rules: set,
                remove_rules,
                expires_in_seconds: 60,
                ..Default::default()
            };
            let draft =
                Draft::updated(&names, &request, 5000).map_err(|rejection| rejection.detail)?;
            Ok::<_, String>(draft.change(&policy))
        };
        let unnamed = |text: &str| v1::PolicyRule { name: String::new(), ..rule(text) };
        let change = update(vec![unnamed("- allow tcp/22 from any to any")], &[]).unwrap().unwrap();
        assert_eq!(summarize(&change).0, ["1 within-cvlan", "2 rule-2"]);
        let until = change.added[1].rule.as_ref().unwrap().until;
        assert_eq!(until, Some(crate::event::timestamp(65_000)));
        let same = unnamed("- allow all from any to same-cvlan");
        assert_eq!(
            summarize(&update(vec![same], &["within-cvlan"]).unwrap().unwrap()).1,
            ["1 within-cvlan"]
        );
        let restore = v1::PolicyUpdateRequest {
            set_rules: vec![unnamed("- allow all from any to same-cvlan")],
            ..v1::PolicyUpdateRequest::default()
        };
        let restore = Draft::updated(&names, &restore, 5000).unwrap();
        assert_eq!(restore.change(&policy), None, "there is such a rule");
        let replaced = rule("within-cvlan allow tcp from any to same-cvlan");
        let change = update(vec![replaced], &[]).unwrap().unwrap();
        assert_eq!(
            summarize(&change),
            (vec!["2 within-cvlan".into()], vec!["1 within-cvlan".into()])
        );
        let unknown = update(Vec::new(), &["old"]).unwrap_err();
        assert!(unknown.contains("rule \"old\" not found"), "{unknown}");
        let wrong = update(vec![rule("a allow all from x to any")], &[]).unwrap_err();
        assert!(wrong.starts_with("rule \"a\": from: \"x\" is not a valid selector"), "{wrong}");
        let until = Some(crate::event::timestamp(1000));
        let expired = v1::PolicyRule { until, ..rule("a allow all from any to any") };
        assert!(update(vec![expired], &[]).unwrap_err().contains("until is in the past"));
    }

    #[test]
    fn an_added_rule_never_replaces_a_live_one() {
        let w = world();
        let mut first = request(&["a allow all from any to any", "b allow all from any to any"]);
        first.rules[1].until = Some(crate::event::timestamp(1000));
        let policy = Policy::default();
        let draft = Draft::of(&names(&w, &policy), &first, 0).unwrap();
        let policy = Policy { revision: Seq(1), ..policy.with(&draft.change(&policy).unwrap()) };
        let ssh = |name: &&str| v1::PolicyRule {
            name: (*name).to_owned(),
            ..rule("- allow tcp/22 from any to any")
        };
        let check = |add: &[&str], set: &[&str], remove: &[&str], now_ms| {
            let request = v1::PolicyUpdateRequest {
                add_rules: add.iter().map(ssh).collect(),
                set_rules: set.iter().map(ssh).collect(),
                remove_rules: remove.iter().map(|name| (*name).to_owned()).collect(),
                ..Default::default()
            };
            match Draft::updated(&names(&w, &policy), &request, now_ms) {
                Ok(draft) => summarize(&draft.change(&policy).unwrap()).0.join(", "),
                Err(rejection) => rejection.code.to_string(),
            }
        };
        assert_eq!(check(&["c", "d"], &[], &[], 0), "4 c, 5 d");
        assert_eq!(check(&["c", "a"], &[], &[], 0), "rule_exists");
        assert_eq!(check(&["c", "c"], &[], &[], 0), "rule_exists");
        assert_eq!(check(&["c"], &["c"], &[], 0), "rule_exists");
        assert_eq!(check(&["a"], &[], &["a"], 0), "4 a");
        assert_eq!(check(&["b"], &[], &[], 999), "rule_exists");
        assert_eq!(check(&["b"], &[], &[], 1000), "4 b");
        assert_eq!(check(&[""], &[], &[], 0), "policy_invalid");
    }

    #[test]
    fn the_log_has_no_bare_ports_or_names() {
        let (w, policy) = (world(), Policy::default());
        let change = |rule: &str, port: &str| {
            let mut wanted = request(&[rule]);
            wanted.services.push(v1::PolicyService { name: "25".into(), ports: vec![port.into()] });
            Draft::of(&names(&w, &policy), &wanted, 0).unwrap().change(&policy).unwrap()
        };
        assert_eq!(
            change("a allow 5432,80-90,25 from dba to ann-1+net", "587"),
            change(
                "a allow tcp/5432,tcp/80-90,25 from group:dba to node:ann-1+cvlan:net",
                "tcp/587"
            )
        );
    }
}
