//! Previews and compares by visiting every pair of classes.

use crate::policy::analysis::class_set::SparseSet;
use crate::policy::analysis::compare::{Comparison, Side, TenantAt, compare_with};
use crate::policy::analysis::differences::{
    Destinations, Difference, DifferenceCollector, Summary, open_in,
};
use crate::policy::analysis::preview::{Preview, compared};
use crate::policy::classes::{Classes, Failover, Member, Scope, first_pair};
use crate::policy::conditions::{Entry, named_prefixes};
use crate::policy::rule::Policy;
use crate::policy::segments::{Space, routed, topologies};
use crate::rejection::Rejection;
use crate::state::TenantState;
use cvlan_base::policy::port::Ports;
use std::rc::Rc;

pub fn preview_with(
    tenant: &TenantState,
    (before, after): (&Policy, &Policy),
    failover: Failover,
    now_ms: u64,
) -> Preview {
    let rules = compared(before, after, now_ms);

    let entries = rules.iter().map(|compared| match compared.before {
        true => Entry::rule(before, compared.rule),
        false => Entry { is_draft: true, ..Entry::rule(after, compared.rule) },
    });
    let (entries, topologies) = (entries.collect::<Vec<_>>(), topologies(tenant));
    let space = Space::cut(routed(&topologies).chain(named_prefixes(&entries)));
    let segments = space.segments(tenant, &topologies);
    let scope = Scope { machines: None, space: &space, segments: &segments, failover };
    let classes = Classes::of(tenant, &entries, scope);

    let counts_external = before.uses_addresses() || after.uses_addresses();
    let summary = Summary::new(tenant, &space, &classes, counts_external);

    let [(gains, pairs_gaining), (losses, pairs_losing)] = [true, false].map(|is_gain| {
        visit_pairs(&summary, |from, to| {
            let matching = classes.matching_entries(&classes.all[from], &classes.all[to]);
            open_in(&rules, &matching, is_gain).without(&open_in(&rules, &matching, !is_gain))
        })
    });
    Preview { gains, losses, pairs_gaining, pairs_losing, counts_external }
}

pub fn compare_states(before: TenantAt<'_>, after: TenantAt<'_>) -> Result<Preview, Rejection> {
    compare_with(
        before,
        after,
        #[allow(clippy::redundant_closure, reason = "the method is not generic over its lifetime")]
        |tenant, entries, scope| Classes::of(tenant, entries, scope),
        only_in,
    )
}

fn only_in(
    comparison: &Comparison<'_>,
    side: &Side<'_>,
    other: &Side<'_>,
) -> (Vec<Difference>, u64) {
    let (parts, counterparts) = side.split(other);
    let summary = Summary::new(side.tenant, comparison.space, &parts, comparison.counts_external);
    let open = |classes: &Classes<'_>, from: usize, to: usize, is_after| {
        open_in(
            comparison.rules,
            &classes.matching_entries(&classes.all[from], &classes.all[to]),
            is_after,
        )
    };
    visit_pairs(&summary, |from, to| {
        let [source, destination] = [from, to].map(|at| &parts.all[at]);
        if source.cvlan() != destination.cvlan()
            || source.is_external() && destination.is_external()
        {
            return Ports::default();
        }
        let mut ports = open(&parts, from, to, side.is_after);
        for from in counterparts[from] {
            for to in counterparts[to] {
                ports = ports.without(&open(&other.classes, *from, *to, other.is_after));
            }
        }
        ports
    })
}

fn visit_pairs(
    summary: &Summary<'_>,
    ports: impl Fn(usize, usize) -> Ports,
) -> (Vec<Difference>, u64) {
    let mut collector = DifferenceCollector::default();
    let mut total = 0;
    for (from, source) in summary.classes.all.iter().enumerate() {
        let mut found = Destinations::new();
        for (to, destination) in summary.classes.all.iter().enumerate() {
            let ports = ports(from, to);
            let is_pair = first_pair(&source.members, &destination.members).is_some();
            if ports.is_empty() || !is_pair && from != to {
                continue;
            }
            let is_external = (source.is_external(), destination.is_external());
            found.entry((Rc::new(ports), is_external)).or_default().add(SparseSet::of(to));
            if summary.counts_external || is_external == (false, false) {
                let partners = |from: &Member| {
                    destination.members.iter().filter(|to| to.node != from.node).count()
                };
                total += source.members.iter().map(partners).sum::<usize>() as u64;
            }
        }
        collector.add(summary, from, found);
    }
    (summary.largest(collector), total)
}
