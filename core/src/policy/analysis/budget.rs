//! The analysis budget: bounds on the work that `subnet:` selectors cause in tests, previews and peer visibility.
//!
//! The work depends on the policy, the routes and the machines together. A policy without `subnet:`
//! is never rejected.

use crate::policy::analysis::check::PolicySnapshot;
use crate::policy::classes::{Class, Classes, Failover, Scope};
use crate::policy::conditions::{Entry, named_prefixes};
use crate::policy::rule::Policy;
use crate::policy::segments::{Space, routed, topologies};
use crate::rejection::Rejection;
use crate::state::TenantState;

/// Maximum number of address ranges between the edges of routes and `subnet:` prefixes. A range
/// counts once for each router or exit node.
pub const RANGES_MAX: u64 = 100_000;
/// Maximum sum, over all `subnet:` prefixes, of the address ranges that each contains.
pub const OVERLAPS_MAX: u64 = 2_000_000;
/// Maximum product of address ranges and the selector terms of all rules and tests.
pub const MATCHES_MAX: u64 = 500_000_000;
/// Maximum product of class pairs with an external end and the number of rules and tests.
pub const PAIR_CHECKS_MAX: u64 = 100_000_000_000;
/// A pair has a fixed cost too, so fewer rules and tests count as this many.
const ENTRIES_COUNTED_MIN: u64 = 1_000;
/// A preview analyzes two policies at once, which can double both factors of a product.
const PREVIEW_FACTOR: u64 = 4;

/// Rejects a change after which the analysis exceeds its budget.
///
/// Machines and route offers are never rejected, and may exceed it too. So a change that only
/// deletes is always accepted.
pub fn check_budget(
    before: PolicySnapshot<'_>,
    after: PolicySnapshot<'_>,
    now_ms: u64,
) -> Result<(), Rejection> {
    let (routes, earlier) = (&after.tenant.routes, &before.tenant.routes);
    let adds_no_route = routes.ptr_eq(earlier) || routes.len() < earlier.len();
    if adds_no_route && only_deletes(before.policy, after.policy) {
        return Ok(());
    }
    check_entries(after.tenant, &after.entries(now_ms), 1)
}

/// Like [`check_budget`], and also covers the comparison of the two policies.
pub fn check_preview_budget(
    tenant: &TenantState,
    (before, after): (&Policy, &Policy),
    now_ms: u64,
) -> Result<(), Rejection> {
    check_budget(
        PolicySnapshot { tenant, policy: before },
        PolicySnapshot { tenant, policy: after },
        now_ms,
    )?;
    if only_deletes(before, after) {
        return Ok(());
    }
    let old = before.live(now_ms).map(|rule| Entry::rule(before, rule));
    let new = after.live(now_ms).map(|rule| Entry { is_draft: true, ..Entry::rule(after, rule) });
    check_entries(tenant, &old.chain(new).collect::<Vec<_>>(), PREVIEW_FACTOR)
}

/// The budget for one of two states that are compared. `entries` has the rules of both.
pub(super) fn check_comparison_budget(
    tenant: &TenantState,
    entries: &[Entry<'_>],
) -> Result<(), Rejection> {
    check_entries(tenant, entries, PREVIEW_FACTOR)
}

fn only_deletes(before: &Policy, after: &Policy) -> bool {
    after.routers == before.routers
        && after.rules.iter().all(|(number, rule)| before.rules.get(number) == Some(rule))
        && after.subnets.iter().all(|(name, nets)| before.subnets.get(name) == Some(nets))
        && (after.tests == before.tests || after.tests.iter().all(|it| before.tests.contains(it)))
}

fn check_entries(
    tenant: &TenantState,
    entries: &[Entry<'_>],
    factor: u64,
) -> Result<(), Rejection> {
    let named = named_prefixes(entries);
    if named.is_empty() {
        return Ok(());
    }
    let check = |count: u64, max: u64, what: &str| {
        let max = max * factor;
        if count <= max {
            return Ok(());
        }
        let detail = format!(
            "the policy and the routes are too complex to check: they need more than {max} \
             {what}; aggregate prefixes, and merge rules that differ only in their subnets"
        );
        Err(Rejection::conflict("policy_too_complex", detail))
    };
    let topologies = topologies(tenant);
    let space = Space::cut(routed(&topologies).chain(named.iter().copied()));
    let what = "address ranges, each counted once per router or exit node";
    // Agents receive a prefix even if no route covers it.
    check(space.block_count() as u64, RANGES_MAX, what)?;
    let (mut segments, mut ranges) = (Vec::new(), 0);
    for mut segment in space.each_segment(tenant, &topologies) {
        ranges += segment.carriers.len() as u64;
        check(ranges, RANGES_MAX, what)?;
        // Peer visibility considers both directions of every route.
        segment.carriers.iter_mut().for_each(|carrier| carrier.is_inbound = true);
        segments.push(segment);
    }
    let ranges = ranges.max(space.block_count() as u64);
    let overlaps = named.iter().map(|prefix| space.within(prefix).len() as u64).sum();
    check(overlaps, OVERLAPS_MAX, "overlaps of subnets")?;
    let terms: u64 = entries.iter().map(|entry| entry.pairs.terms().count() as u64).sum();
    check(ranges * terms, MATCHES_MAX, "address ranges times selectors")?;

    let check_pairs = |machines: u64, sources: u64, destinations: u64| {
        let pairs = sources * destinations + machines * (sources + destinations);
        let checks = pairs.saturating_mul(ENTRIES_COUNTED_MIN.max(entries.len() as u64));
        check(checks, PAIR_CHECKS_MAX, "pairs of distinct endpoints times rules")
    };
    // Most policies fit even if every endpoint is a class of its own.
    if check_pairs(tenant.nodes.len() as u64, ranges, ranges).is_ok() {
        return Ok(());
    }
    let scope =
        Scope { machines: None, space: &space, segments: &segments, failover: Failover::Included };
    let classes = Classes::for_matrix(tenant, entries, scope).all;
    let count = |counts: fn(&Class) -> bool| classes.iter().filter(|it| counts(it)).count() as u64;
    check_pairs(
        count(|class| !class.is_external()),
        count(|class| class.is_external() && class.has_role(true)),
        count(|class| class.is_external() && class.has_role(false)),
    )
}
