//! Gives each suggested rule a unique name that describes it.

use crate::suggest::narrowing::{Derived, Purpose};
use cvlan_core::name::NAME_MAX;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::rule::DEFAULT_RULE;
use cvlan_core::policy::selector::{Selector, Term};
use std::collections::{BTreeMap, BTreeSet};

/// Leaves space for a hyphen and a number.
const STEM_MAX: usize = NAME_MAX - 8;

/// The only successor of a rule inherits its name, unless that is `within-cvlan`.
pub(super) fn name_rules(names: &Names<'_>, rules: &mut [Derived<'_>]) {
    let mut successors = BTreeMap::<_, usize>::new();
    for derived in rules.iter().filter(|it| it.purpose == Purpose::Traffic) {
        *successors.entry(derived.parent.name.clone()).or_default() += 1;
    }

    let mut taken = BTreeSet::from_iter(names.policy.all_rules().map(|it| it.name.to_string()));
    let mut inherited = BTreeSet::new();
    let mut numbers = BTreeMap::<String, usize>::new();
    for derived in rules {
        let parent = derived.parent;
        let is_heir = derived.purpose == Purpose::Traffic
            && successors.get(&parent.name) == Some(&1)
            && *parent.name != *DEFAULT_RULE;
        if (is_heir || derived.purpose == Purpose::PassedOn || derived.rule == *parent)
            && inherited.insert(&parent.name)
        {
            continue;
        }

        let stem = to_label(&describe(names, derived));
        let number = numbers.entry(stem.clone()).or_insert(1);
        let mut name = stem.clone();
        while !taken.insert(name.clone()) {
            *number += 1;
            name = format!("{stem}-{number}");
        }
        derived.rule.name = name.into();
    }
}

fn describe(names: &Names<'_>, Derived { parent, purpose, rule }: &Derived<'_>) -> String {
    let [from, to] = [&rule.pairs.from, &rule.pairs.to].map(|end| word(names, &end.any_of));
    let port = rule.ports.first().map_or("", String::as_str);
    let service = if *purpose == Purpose::Ping { "ping" } else { port };
    match (purpose, from, to) {
        (Purpose::Unlogged, ..) => format!("{}-unlogged", parent.name),
        (Purpose::Unobserved, ..) => format!("{}-unobserved", parent.name),
        (Purpose::Test(index), ..) => format!("test-{}", index + 1),
        (Purpose::Ping, Some(from), Some(to)) => format!("{from}-pings-{to}"),
        (_, Some(from), Some(to)) => format!("{from}-to-{to}"),
        (_, Some(from), None) => format!("{service}-from-{from}"),
        (_, None, Some(to)) => format!("{service}-to-{to}"),
        (_, None, None) => service.to_owned(),
    }
}

/// `db` for `tag:db`, and `ann` for `user:ann@example.net`. `None` for several selectors.
fn word(names: &Names<'_>, selectors: &[Selector]) -> Option<String> {
    let [selector] = selectors else { return None };
    let text = match selector.0.first()? {
        Term::Prefix(prefix) => return Some(prefix.addr().to_string()),
        term => names.text(term),
    };
    let name = text.split_once(':').map_or(&*text, |(_, name)| name);
    name.split('@').next().map(str::to_owned)
}

fn to_label(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut label = Vec::from_iter(words).join("-").to_ascii_lowercase();
    label.truncate(STEM_MAX);
    label.trim_end_matches('-').to_owned()
}
