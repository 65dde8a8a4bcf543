//! The access that a policy gives, as edges between sets of endpoints such as tags, groups and users.
//!
//! ```text
//!  each end of a rule ─ cover ─► sets that contain its endpoints ─► candidate edges
//!  a candidate ─ tally ─► its pairs, counted by their matching rules ─ edge ─► ports for some pairs, and for all
//! ```
//! The rules only choose which edges exist, so that a rule from `any` is one edge and not one for each tag. An edge
//! then reports the effect of the whole policy on all members of its two sets.

mod cover;
mod edge;
mod endpoints;
mod tally;
mod work;

#[cfg(test)]
mod tests;

pub use edge::{EdgeAccess, EdgeVerdict};
pub use endpoints::GroupBy;

use crate::policy::analysis::differences::Compared;
use crate::policy::analysis::preview::{compared, compared_entries};
use crate::policy::rule::{Policy, Rule};
use crate::policy::selector::Term;
use crate::state::TenantState;
use cover::Cover;
use cvlan_base::policy::port::Ports;
use edge::EdgeQuestion;
use endpoints::EndpointIndex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use tally::PairTallier;
use work::WorkBudget;

/// Maximum number of edges in a graph.
const EDGES_MAX: usize = 1_000;
/// Maximum number of candidate edges. An edge counts once for each of its rules.
const CANDIDATES_MAX: usize = 100_000;

pub struct GraphQuery {
    /// A machine that lacks the first falls back to the next, and finally to its name.
    pub order: Vec<GroupBy>,
    /// The only source. It has the edges of all rules that match any of its members.
    pub from: Option<Term>,
    /// The only destination, likewise.
    pub to: Option<Term>,
    pub ports: Ports,
    /// The name of the only rule that causes edges.
    pub rule: Option<String>,
}

#[derive(Debug)]
pub struct GraphEdge {
    pub from: Term,
    pub to: Term,
    pub verdict: EdgeVerdict,
    /// The number of machines in the source and in the destination.
    pub machines: [usize; 2],
    pub access: EdgeAccess,
}

pub struct GraphRule<'p> {
    pub rule: &'p Rule,
    pub is_added: bool,
    pub is_removed: bool,
}

pub struct Graph<'p> {
    /// Sorted by verdict, and then the largest first.
    pub edges: Vec<GraphEdge>,
    /// All rules in effect.
    pub rules: Vec<GraphRule<'p>>,
    /// The number of candidate edges that a limit left unevaluated. If it is 0, the graph is complete.
    pub omitted: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'t> {
    verdict: EdgeVerdict,
    from: &'t Term,
    to: &'t Term,
}

/// With a draft, the graph has its gains and losses, and the other edges that share an end with them. The draft comes
/// from the policy by [`Policy::with`].
pub fn graph<'p>(
    tenant: &TenantState,
    policy: &'p Policy,
    draft: Option<&'p Policy>,
    query: &GraphQuery,
    now_ms: u64,
) -> Graph<'p> {
    let after = draft.unwrap_or(policy);
    let rules = compared(policy, after, now_ms);
    let entries = compared_entries(&rules, policy, after);
    let filters = Vec::from_iter(query.from.iter().chain(&query.to));
    let index = EndpointIndex::new(tenant, [policy, after], &entries, &filters, &query.order);
    let (candidates, mut omitted) = list_candidates(&index, &rules, query);

    let budget = WorkBudget::new();
    let mut tallier = PairTallier::new(&index, &rules, &budget);
    let mut changed_ends: BTreeSet<(bool, &Term)> = BTreeSet::new();
    let mut edges = Vec::new();
    for (Candidate { verdict, from, to }, causes) in candidates {
        let ends = [(true, from), (false, to)];
        let is_context = draft.is_some() && !verdict.is_change();
        if is_context && !ends.iter().any(|end| changed_ends.contains(end)) {
            continue;
        }

        let question =
            EdgeQuestion { rules: &rules, causes: &causes, verdict, ports: &query.ports };
        let tally = (edges.len() < EDGES_MAX).then(|| tallier.tally(from, to, &causes)).flatten();
        let Some(access) = tally.and_then(|tally| question.evaluate(&tally, &budget)) else {
            omitted += 1;
            continue;
        };
        if access.ports.is_empty() {
            continue;
        }
        if verdict.is_change() {
            changed_ends.extend(ends);
        }
        let machines = [from, to].map(|set| index.count_machines(set));
        edges.push(GraphEdge { from: from.clone(), to: to.clone(), verdict, machines, access });
    }

    let rules = rules.iter().map(|it| GraphRule {
        rule: it.rule,
        is_added: !it.before,
        is_removed: !it.after,
    });
    Graph { edges, rules: rules.collect(), omitted }
}

/// The candidates in the order of evaluation, each with its sorted rules; and the number of those beyond a limit.
fn list_candidates<'t>(
    index: &'t EndpointIndex,
    rules: &[Compared<'_>],
    query: &'t GraphQuery,
) -> (Vec<(Candidate<'t>, Vec<usize>)>, usize) {
    let wanted = rules.iter().zip(&index.matrix.areas).enumerate().filter(|(_, (it, _))| {
        it.ports.overlaps(&query.ports)
            && query.rule.as_deref().is_none_or(|name| name == &*it.rule.name)
    });
    let mut wanted = Vec::from_iter(wanted);
    // Changes, denies and broad rules come first, so that the limits cut them last.
    wanted.sort_by_cached_key(|(_, (rule, area))| {
        let [from, to] = [&area.from, &area.to].map(|it| it.sometimes.count_common(&it.sometimes));
        (EdgeVerdict::caused_by(rule).min(), Reverse(from * to))
    });

    let budget = WorkBudget::new();
    let mut all: BTreeMap<Candidate<'t>, Vec<usize>> = BTreeMap::new();
    let mut capacity = CANDIDATES_MAX;
    let mut omitted = 0;
    for (at, (rule, area)) in wanted {
        let pairs = &rule.rule.pairs;
        let sources = Cover::of(index, &pairs.from, &area.from, query.from.as_ref(), &budget);
        let destinations = Cover::of(index, &pairs.to, &area.to, query.to.as_ref(), &budget);
        for verdict in EdgeVerdict::caused_by(rule) {
            let count = sources.len() * destinations.len();
            if count > capacity {
                omitted += count;
                continue;
            }
            capacity -= count;
            for &from in &sources {
                for &to in &destinations {
                    all.entry(Candidate { verdict, from, to }).or_default().push(at);
                }
            }
        }
    }

    all.values_mut().for_each(|causes| causes.sort_unstable());
    let mut all = Vec::from_iter(all);
    let size = |set: &Term| index.members(set).len() as u64;
    all.sort_by_cached_key(|(it, _)| (it.verdict, Reverse(size(it.from) * size(it.to))));
    (all, omitted)
}
