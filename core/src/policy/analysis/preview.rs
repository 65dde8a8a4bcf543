//! Previews which connections a policy change would open and close.
//!
//! ```text
//!  rules before and after, each once ─► pairs of classes that a changed rule matches ─► allowed traffic before and after
//!  ─► pairs with equal gains or losses, together: all endpoints of one set towards all of another one
//! ```

use crate::policy::analysis::class_set::ClassSet;
use crate::policy::analysis::differences::{Compared, Summary, open_in};
use crate::policy::analysis::matrix::Matrix;
use crate::policy::analysis::surplus::Surplus;
use crate::policy::classes::{Classes, Failover, Scope};
use crate::policy::conditions::{Entry, named_prefixes};
use crate::policy::rule::Policy;
use crate::policy::segments::{Space, routed, topologies};
use crate::policy::selector::Term;
use crate::state::TenantState;
use std::collections::BTreeMap;

pub use crate::policy::analysis::differences::{Difference, Machines};

/// The effect of a policy change.
#[derive(Debug, PartialEq)]
pub struct Preview {
    /// Newly allowed connections, largest first, truncated if there are many.
    pub gains: Vec<Difference>,
    /// Newly blocked connections, likewise.
    pub losses: Vec<Difference>,
    /// Number of pairs that gain access. Pairs with external addresses count only if a policy has
    /// `subnet:`, `internet` or `routers: separate`; otherwise these addresses count as their
    /// router.
    pub pairs_gaining: u64,
    /// Number of pairs that lose access, counted likewise.
    pub pairs_losing: u64,
    /// Whether the two numbers include pairs with external addresses.
    pub(super) counts_external: bool,
}

impl Preview {
    /// A warning for each list that is incomplete.
    pub fn omissions(&self) -> Vec<String> {
        let is_counted =
            |it: &&Difference| self.counts_external || !(it.from.is_external || it.to.is_external);
        let lists =
            [("gain", &self.gains, self.pairs_gaining), ("lose", &self.losses, self.pairs_losing)];
        let warnings = lists.into_iter().filter_map(|(verb, differences, total)| {
            let listed: u64 = differences.iter().filter(is_counted).map(|it| it.pairs).sum();
            (listed != total).then(|| format!(
                "only {listed} of the {total} pairs that {verb} access are listed; to see every \
                 source and destination, preview the change in smaller parts"
            ))
        });
        warnings.collect()
    }
}

/// The rules of both policies. A rule is listed once if it has the same number and the same meaning in both.
pub(super) fn compared<'p>(
    before: &'p Policy,
    after: &'p Policy,
    now_ms: u64,
) -> Vec<Compared<'p>> {
    let names = after.subnets.iter().filter(|(name, now)| before.subnets.get(*name) != Some(*now));
    let redefined: Vec<&str> = names.map(|(name, _)| name.as_str()).collect();
    let is_redefined = |term: &Term| matches!(term, Term::Subnet(name) if redefined.binary_search(&&**name).is_ok());
    let mut all: BTreeMap<(u32, bool), Compared<'p>> = BTreeMap::new();
    for (policy, is_after) in [(before, false), (after, true)] {
        for (number, rule) in policy.rules.iter().filter(|(_, rule)| rule.is_live(now_ms)) {
            let differs = before.routers != after.routers || rule.pairs.terms().any(is_redefined);
            let compared = all.entry((*number, is_after && differs)).or_insert_with(|| {
                let ports = policy.ports(&rule.ports);
                Compared { rule, ports, before: false, after: false }
            });
            compared.before |= !is_after;
            compared.after |= is_after;
        }
    }
    all.into_values().collect()
}

/// Each rule with the policy that defines its subnets.
pub(super) fn compared_entries<'p>(
    rules: &[Compared<'p>],
    before: &'p Policy,
    after: &'p Policy,
) -> Vec<Entry<'p>> {
    let entries = rules.iter().map(|compared| match compared.before {
        true => Entry::rule(before, compared.rule),
        false => Entry { is_draft: true, ..Entry::rule(after, compared.rule) },
    });
    entries.collect()
}

/// What differs between two policies at `now_ms`, with the active routers. `after` comes from `before` by
/// [`Policy::with`].
pub fn preview(tenant: &TenantState, before: &Policy, after: &Policy, now_ms: u64) -> Preview {
    preview_with(tenant, (before, after), Failover::Ignored, now_ms)
}

/// Like [`preview`], with a choice of routers.
pub fn preview_with(
    tenant: &TenantState,
    (before, after): (&Policy, &Policy),
    failover: Failover,
    now_ms: u64,
) -> Preview {
    let rules = compared(before, after, now_ms);

    let entries = compared_entries(&rules, before, after);
    let topologies = topologies(tenant);
    let space = Space::cut(routed(&topologies).chain(named_prefixes(&entries)));
    let segments = space.segments(tenant, &topologies);
    let scope = Scope { machines: None, space: &space, segments: &segments, failover };
    let classes = Classes::for_matrix(tenant, &entries, scope);

    let counts_external = before.uses_addresses() || after.uses_addresses();
    let summary = Summary::new(tenant, &space, &classes, counts_external);
    let matrix = Matrix::of(&classes, &entries);
    let find = |is_gain: bool| {
        let ports = |from, to| {
            let matching = matrix.matching_entries(from, to);
            open_in(&rules, &matching, is_gain).without(&open_in(&rules, &matching, !is_gain))
        };
        let surplus = Surplus {
            summary: &summary,
            states: [&matrix; 2],
            rules: &rules,
            is_gain,
            restrict: &|_, all| all,
            ports: &ports,
            ambiguous: ClassSet::empty(classes.all.len()),
        };
        surplus.find()
    };

    let (gains, pairs_gaining) = find(true);
    let (losses, pairs_losing) = find(false);
    Preview { gains, losses, pairs_gaining, pairs_losing, counts_external }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::names::Names;
    use crate::testing::policy::{changed, names, policy, request, world};

    /// `2 [group:dba] to 1 [tag:db]: tcp/22`, for each difference.
    fn summarize(names: &Names<'_>, differences: &[Difference]) -> Vec<String> {
        let set = |set: &Machines| {
            let terms: Vec<_> = set.terms.iter().map(|term| names.text(term)).collect();
            format!("{} [{}]", set.count, terms.join(" "))
        };
        let text = |d: &Difference| format!("{} to {}: {}", set(&d.from), set(&d.to), d.ports);
        differences.iter().map(text).collect()
    }

    /// Rules after the change, gains, losses, and pairs of both.
    type Case<'a> = (&'a [&'a str], &'a [&'a str], &'a [&'a str], (u64, u64));

    #[test]
    fn machines_with_equal_differences_are_grouped() {
        let first = "within-cvlan allow all from any to same-cvlan";
        let udp = "udp allow udp/9 from any to any";
        let ssh = "ssh allow tcp/22 from group:dba to tag:db";
        let closed = "closed deny tcp from tag:ci to tag:db";
        let between =
            ["1 [cvlan:lab] to 4 [cvlan:net]: udp/9", "4 [cvlan:net] to 1 [cvlan:lab]: udp/9"];
        let all_but_ssh = [
            "3 [cvlan:net] to 3 [cvlan:net]: all",
            "1 [cvlan:net] to 3 [cvlan:net]: all",
            "2 [cvlan:net group:dba] to 1 [cvlan:net tag:db]: all but tcp/22",
        ];
        let cases: [Case<'_>; 5] = [
            (&[first], &[], &[], (0, 0)),
            (&[first, udp], &between, &[], (8, 0)),
            (&[], &[], &["4 [cvlan:net] to 4 [cvlan:net]: all"], (0, 12)),
            (&[ssh], &[], &all_but_ssh, (0, 12)),
            (&[first, closed], &[], &["1 [cvlan:net tag:ci] to 1 [cvlan:net tag:db]: tcp"], (0, 1)),
        ];
        let (w, before) = (world(), policy(&[first]));
        let names = names(&w, &before);
        for (rules, gains, losses, pairs) in cases {
            let after = changed(&w, &before, &request(rules)).unwrap();
            let found = preview(names.tenant, &before, &after, 0);
            assert_eq!(summarize(&names, &found.gains), gains, "{rules:?}");
            assert_eq!(summarize(&names, &found.losses), losses, "{rules:?}");
            assert_eq!((found.pairs_gaining, found.pairs_losing), pairs, "{rules:?}");
        }
    }

    #[test]
    fn only_a_few_machines_of_a_set_are_listed() {
        let (w, before) = (world(), policy(&["a allow all from any to same-cvlan"]));
        let after = changed(&w, &before, &request(&[])).unwrap();
        let found = preview(names(&w, &before).tenant, &before, &after, 0);
        let named: Vec<&str> = found.losses[0].to.names.iter().map(|name| &**name).collect();
        assert_eq!(named, ["ann-1", "ann-2", "ci", "db"]);
    }
}
