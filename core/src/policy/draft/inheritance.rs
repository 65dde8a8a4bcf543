//! Completes a requested rule that omits `disabled` or `description`, from the rule that it replaces.
//!
//! Older clients and scripts never send these fields, so only `disabled: false` enables a rule. That must also hold for a
//! renamed rule: Terraform removes and adds it in one request, and an import renumbers its rules.

use crate::policy::rule::{Effect, Rule};
use crate::policy::selector::Selector;
use cvlan_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The fields that decide a rule's effect while it is enabled.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Definition {
    is_deny: bool,
    ports: BTreeSet<String>,
    selectors: [BTreeSet<Selector>; 4],
    until_ms: Option<u64>,
}

impl Definition {
    fn of(rule: &Rule) -> Self {
        let pairs = &rule.pairs;
        let lists = [&pairs.from.any_of, &pairs.from.except, &pairs.to.any_of, &pairs.to.except];
        Self {
            is_deny: rule.effect == Effect::Deny,
            ports: rule.ports.iter().cloned().collect(),
            selectors: lists.map(|list| list.iter().cloned().collect()),
            until_ms: rule.until_ms,
        }
    }
}

/// The current access rules, or the current SSH rules, during one request.
#[derive(Default)]
pub(super) struct Inheritance {
    by_name: BTreeMap<Arc<str>, Arc<Rule>>,
    /// Of equal rules it has a disabled one. It is empty if no rule is disabled.
    by_definition: BTreeMap<Definition, Arc<Rule>>,
    /// A disabled rule that the request removes. Any new rule of the request may be its replacement.
    removed: Option<Arc<Rule>>,
    stated_descriptions: BTreeSet<String>,
    /// The current names of the rules that stay disabled, although the request does not say so.
    pub kept_disabled: BTreeSet<Arc<str>>,
}

impl Inheritance {
    pub fn new(current: impl Iterator<Item = Arc<Rule>>) -> Self {
        let by_name = BTreeMap::from_iter(current.map(|rule| (rule.name.clone(), rule)));
        let (disabled, enabled): (Vec<_>, Vec<_>) =
            by_name.values().partition(|rule| rule.is_disabled);
        let mut by_definition = BTreeMap::new();
        if !disabled.is_empty() {
            for rule in enabled.into_iter().chain(disabled) {
                by_definition.insert(Definition::of(rule), rule.clone());
            }
        }
        Self { by_name, by_definition, ..Self::default() }
    }

    pub fn note_removal(&mut self, name: &str) {
        if let Some(rule) = self.by_name.get(name).filter(|rule| rule.is_disabled) {
            self.removed = Some(rule.clone());
        }
    }

    /// A description that the request gives to another rule has moved, and does not stay with a redefined name.
    pub fn note_descriptions(&mut self, stated: impl Iterator<Item = String>) {
        self.stated_descriptions.extend(stated);
    }

    /// Returns the name of the rule from which `rule` has inherited being disabled.
    pub fn complete(&mut self, rule: &mut Rule, request: &v1::PolicyRule) -> Option<Arc<str>> {
        let previous = self.find_previous(rule)?.clone();
        let has_moved = self.stated_descriptions.contains(&*previous.description)
            && Definition::of(&previous) != Definition::of(rule);
        if request.description.is_none() && !has_moved {
            rule.description = previous.description.clone();
        }
        if request.disabled.is_some() || !previous.is_disabled {
            return None;
        }

        rule.is_disabled = true;
        self.kept_disabled.insert(previous.name.clone());
        Some(previous.name.clone())
    }

    /// Returns true if a current rule differs at most in its name, its description and its switch.
    pub fn has_equal(&self, rule: &Rule) -> bool {
        self.by_definition.contains_key(&Definition::of(rule))
    }

    fn find_previous(&self, rule: &Rule) -> Option<&Arc<Rule>> {
        let namesake = self.by_name.get(&rule.name);
        if self.by_definition.is_empty() {
            return namesake;
        }
        let definition = Definition::of(rule);
        let unchanged = namesake.filter(|it| Definition::of(it) == definition);
        unchanged.or(self.by_definition.get(&definition)).or(namesake).or(self.removed.as_ref())
    }
}
