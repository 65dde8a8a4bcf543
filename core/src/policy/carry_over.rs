//! An edit without a timer, while another change of the policy awaits confirmation. It is made twice: in the current policy,
//! and in the policy that the rollback restores. So the timer undoes only its own change.

use crate::policy::draft::Draft;
use crate::policy::rule::{Policy, Rule};
use crate::policy::selector::{Pairs, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

pub(crate) struct CarriedOver {
    /// The policy after the rollback.
    pub confirmed: Policy,
    /// A part that both the edit and the pending change need, such as `rule web`. Such an edit has to be refused.
    pub dependency: Option<String>,
}

/// Repeats the edit from `current` to `edited` in `confirmed`. The result is part of the state's digest.
pub(crate) fn carry_over(confirmed: &Policy, current: &Policy, edited: &Policy) -> CarriedOver {
    let versions = [confirmed, current, edited];
    let mut merger = Merger::default();
    let rules = merger.merge("rule", versions.map(rules_by_name).each_ref());
    let ssh = versions.map(|it| BTreeMap::from_iter(it.all_ssh().map(|it| (&*it.name, it))));
    let ssh = merger.merge("SSH rule", ssh.each_ref());
    let kept = confirmed
        .tests
        .iter()
        .filter(|it| edited.tests.contains(it) || !current.tests.contains(it));
    let added = edited
        .tests
        .iter()
        .filter(|it| !current.tests.contains(it) && !confirmed.tests.contains(it));
    let mut merged = Policy {
        services: merger.merge("service", versions.map(|it| &*it.services)).into(),
        subnets: merger.merge("subnet", versions.map(|it| &*it.subnets)).into(),
        tag_owners: merger.merge("the owners of tag", versions.map(|it| &*it.tag_owners)).into(),
        auto_approvers: merger
            .merge("the approvers of", versions.map(|it| &*it.auto_approvers))
            .into(),
        routers: if edited.routers == current.routers { confirmed.routers } else { edited.routers },
        tests: kept.chain(added).cloned().collect(),
        ..Policy::empty()
    };
    merged.set_ssh(ssh.into_values().cloned());
    for (number, rule) in (1..).zip(rules.into_values()) {
        merged.insert_rule(number, Rule::clone(rule));
    }

    // The mode decides what every rule means.
    let mode = (confirmed.routers != current.routers).then(|| "the setting `routers`".to_owned());
    let dependency = merger.conflict.or(mode).or_else(|| changed_definition(versions, &merged));
    let change = Draft::restore(&merged, 0).change(confirmed).unwrap_or_default();
    CarriedOver { confirmed: confirmed.with(&change), dependency }
}

fn rules_by_name(policy: &Policy) -> BTreeMap<&str, &Arc<Rule>> {
    policy.all_rules().map(|rule| (&*rule.name, rule)).collect()
}

#[derive(Default)]
struct Merger {
    conflict: Option<String>,
}

impl Merger {
    fn merge<K: Ord + Clone + Display, V: PartialEq + Clone>(
        &mut self,
        noun: &str,
        [confirmed, current, edited]: [&BTreeMap<K, V>; 3],
    ) -> BTreeMap<K, V> {
        let mut merged = confirmed.clone();
        let keys = BTreeSet::from_iter(current.keys().chain(edited.keys()));
        for key in keys.into_iter().filter(|key| current.get(key) != edited.get(key)) {
            if confirmed.get(key) != current.get(key) {
                self.conflict.get_or_insert_with(|| format!("{noun} {key}"));
            }
            merged.remove(key);
            merged.extend(edited.get(key).map(|value| (key.clone(), value.clone())));
        }
        merged
    }
}

/// The ports and the selectors of each rule and test.
fn references(policy: &Policy) -> impl Iterator<Item = (&[String], &Pairs)> {
    let rules = policy.all_rules().map(|rule| (&*rule.ports, &rule.pairs));
    rules.chain(policy.tests.iter().map(|test| (&*test.ports, &test.pairs)))
}

/// A service or subnet that the rollback would change under the edit, or that the edit deletes from under the rollback.
fn changed_definition(
    [confirmed, current, edited]: [&Policy; 3],
    merged: &Policy,
) -> Option<String> {
    let find = |(ports, pairs): (&[String], &Pairs), differs: &dyn Fn(bool, &str) -> bool| {
        let service = ports.iter().find(|it| differs(true, it)).map(|it| format!("service {it}"));
        service.or_else(|| {
            pairs.terms().find_map(|term| match term {
                Term::Subnet(name) if differs(false, name) => Some(format!("subnet {name}")),
                _ => None,
            })
        })
    };
    let is_provisional = |is_service, name: &str| match is_service {
        true => merged.services.get(name) != edited.services.get(name),
        false => merged.subnets.get(name) != edited.subnets.get(name),
    };
    let is_deleted = |is_service, name: &str| match is_service {
        true => confirmed.services.contains_key(name) && !merged.services.contains_key(name),
        false => !merged.subnets.contains_key(name),
    };

    let unchanged = rules_by_name(current);
    let rules = edited.all_rules().filter(|it| unchanged.get(&*it.name) != Some(it));
    let tests = edited.tests.iter().filter(|it| !current.tests.contains(it));
    let mut written =
        rules.map(|it| (&*it.ports, &it.pairs)).chain(tests.map(|it| (&*it.ports, &it.pairs)));
    written
        .find_map(|it| find(it, &is_provisional))
        .or_else(|| references(merged).find_map(|it| find(it, &is_deleted)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::policy::{policy_of, request, world};

    const OLD: &str = "old allow tcp/22 from any to any";
    const TRIAL: &str = "trial allow tcp/443 from any to any";
    const INCIDENT: &str = "incident deny all from tag:ci to any";
    const DB: &str = "db deny postgres from any to any";

    /// Each version has its rules, and the port of the service `postgres`.
    type Versions<'a> = [(&'a [&'a str], &'a str); 3];

    fn check(versions: Versions<'_>) -> Result<Vec<String>, String> {
        let [confirmed, current, edited] = versions.map(|(rules, port)| {
            let mut wanted = request(rules);
            wanted.services[0].ports = vec![port.to_owned()];
            wanted.services.retain(|_| !port.is_empty());
            policy_of(&world(), &wanted).unwrap()
        });
        let CarriedOver { confirmed, dependency } = carry_over(&confirmed, &current, &edited);
        let names = rules_by_name(&confirmed).into_keys().map(str::to_owned).collect();
        dependency.map_or(Ok(names), Err)
    }

    #[test]
    fn an_edit_outlasts_the_rollback_unless_it_depends_on_the_pending_change() {
        let (port, other) = ("tcp/5432", "tcp/5433");
        let narrowed = "trial allow tcp/443 from tag:ci to any";
        let rows: [(Versions<'_>, Result<&str, &str>); 7] = [
            (
                [(&[OLD], port), (&[OLD, TRIAL], port), (&[OLD, TRIAL, INCIDENT], port)],
                Ok("incident old"),
            ),
            ([(&[OLD], port), (&[OLD, TRIAL], port), (&[TRIAL], port)], Ok("")),
            ([(&[OLD], port), (&[], port), (&[DB], port)], Ok("db old")),
            ([(&[], port), (&[TRIAL], port), (&[narrowed], port)], Err("rule trial")),
            ([(&[OLD], port), (&[], port), (&[OLD], port)], Err("rule old")),
            ([(&[], port), (&[], other), (&[DB], other)], Err("service postgres")),
            ([(&[DB], port), (&[], port), (&[], "")], Err("service postgres")),
        ];
        for (versions, expected) in rows {
            let found = check(versions).map(|names| names.join(" "));
            assert_eq!(found.as_deref().map_err(String::as_str), expected, "{versions:?}");
        }
    }
}
