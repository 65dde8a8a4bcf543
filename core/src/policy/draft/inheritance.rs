//! Completes a requested rule that omits `disabled` or `description`, from the current rule of the same name.
//!
//! An omitted `disabled` never leaves more access than the request states. A deny rule is therefore enabled, and an allow
//! rule stays disabled. If the names cannot tell which rule should stay disabled, the request is refused.

use crate::policy::invalid::invalid;
use crate::policy::rule::{Effect, Rule};
use crate::policy::selector::Selector;
use crate::rejection::Rejection;
use cvlan_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The fields that decide a rule's effect while it is enabled.
#[derive(PartialEq)]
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
    noun: &'static str,
    /// The command of cvlanctl for these rules.
    command: &'static str,
    by_name: BTreeMap<Arc<str>, Arc<Rule>>,
    stated_descriptions: BTreeSet<String>,
    /// The requested rules that omit `disabled`.
    unstated: BTreeMap<Arc<str>, Definition>,
    states_disabled: bool,
    /// The rules that stay disabled, although the request does not say so.
    pub kept_disabled: BTreeSet<Arc<str>>,
}

impl Inheritance {
    pub fn new(
        noun: &'static str,
        command: &'static str,
        current: impl Iterator<Item = Arc<Rule>>,
    ) -> Self {
        let by_name = current.map(|rule| (rule.name.clone(), rule)).collect();
        Self { noun, command, by_name, ..Self::default() }
    }

    /// A description that the request gives to another rule has moved, and does not stay with a redefined name.
    pub fn note_descriptions(&mut self, stated: impl Iterator<Item = String>) {
        self.stated_descriptions.extend(stated);
    }

    pub fn complete(&mut self, rule: &mut Rule, request: &v1::PolicyRule) {
        if request.disabled.is_some() {
            self.states_disabled = true;
        } else {
            self.unstated.insert(rule.name.clone(), Definition::of(rule));
        }
        let Some(previous) = self.by_name.get(&rule.name) else { return };
        let has_moved = self.stated_descriptions.contains(&*previous.description)
            && Definition::of(previous) != Definition::of(rule);
        if request.description.is_none() && !has_moved {
            rule.description = previous.description.clone();
        }
        if request.disabled.is_none() && previous.is_disabled && rule.effect == Effect::Allow {
            rule.is_disabled = true;
            self.kept_disabled.insert(rule.name.clone());
        }
    }

    /// Refuses an update that may rename a disabled allow rule. Terraform removes and adds a rule in one request.
    pub fn check_renames(&self, removed: &[String]) -> Result<(), Rejection> {
        let mut removed = removed.iter().filter_map(|name| self.by_name.get(name.as_str()));
        let old = removed.find(|it| it.is_disabled && it.effect == Effect::Allow);
        let mut requested = self.unstated.iter();
        let new = requested.find(|(name, it)| !it.is_deny && !self.by_name.contains_key(*name));
        let Some((old, (new, _))) = old.zip(new) else { return Ok(()) };

        let (Self { noun, command, .. }, old) = (self, &old.name);
        Err(invalid(format!(
            "{noun} {old} is disabled, and this request replaces it with {new}, which would be \
             enabled; set `disabled` on {new} to true or false, or first run `cvlanctl {command} \
             enable {old}`"
        )))
    }

    /// Refuses an import that may give a disabled rule another name, or its name to another rule.
    ///
    /// An import names its rules by their position in the file, and never states `disabled`. It may leave a disabled rule
    /// as it is. It may also drop that rule, if no other rule is new or changed.
    pub fn check_import(&self) -> Result<(), Rejection> {
        let is_unchanged = |name: &Arc<str>| {
            let current = self.by_name.get(name).map(|it| Definition::of(it));
            self.unstated.get(name) == current.as_ref()
        };
        let mut disabled = self.by_name.values().filter(|it| it.is_disabled);
        let old = disabled.find(|it| {
            it.effect == Effect::Allow && is_positional(&it.name) && !is_unchanged(&it.name)
        });
        let Some(old) = old.filter(|_| !self.states_disabled) else { return Ok(()) };
        if self.unstated.keys().filter(|name| is_positional(name)).all(is_unchanged) {
            return Ok(());
        }

        let (Self { noun, command, .. }, old) = (self, &old.name);
        Err(invalid(format!(
            "{noun} {old} is disabled, and the imported rules change or renumber it, so the wrong \
             rule could end up disabled. Remove its entry from your file, run `cvlanctl {command} \
             delete {old}`, and import again. Or import without --apply, write `disabled: true` \
             or `disabled: false` on the printed rules, and apply those"
        )))
    }
}

/// Returns true for the names that an import generates, such as `acl-3` and `grant-1-2`.
fn is_positional(name: &str) -> bool {
    name.split_once('-').is_some_and(|(section, numbers)| {
        ["acl", "grant", "ssh"].contains(&section)
            && numbers.split('-').all(|it| it.parse::<u32>().is_ok())
    })
}
