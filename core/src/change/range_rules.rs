//! Refuses a change of ranges after which a rule that names addresses would allow more.
//!
//! A selector of a deny or an exception has to keep matching, and any other must not begin to match. That holds for each
//! node, and for the whole ranges, which stand for the nodes that join later.

use crate::cvlan::Ranges;
use crate::policy::rule::{Rule, is_restricting};
use crate::policy::selector::{Selector, Term};
use crate::rejection::Rejection;
use crate::state::{Node, TenantState};
use ipnet::IpNet;
use std::net::IpAddr;

/// Whether an unchanged allow rule may begin to match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Grants {
    Refused,
    /// A revert gives back the access that the renumbering took.
    Restored,
}

/// The addresses of a node, or the ranges of a CVLAN.
type Addresses = [Option<IpNet>; 2];

struct Move<'t> {
    kind: &'static str,
    name: &'t str,
    from: Addresses,
    to: Addresses,
}

pub(super) fn check_rules(
    before: &TenantState,
    after: &TenantState,
    now_ms: u64,
    grants: Grants,
) -> Result<(), Rejection> {
    let moves = moves(before, after);
    if moves.is_empty() {
        return Ok(());
    }
    let earlier = before.policy();
    let policy = after.policy();
    // A rollback may restore its rules at any time.
    let restorable = policy.pending.iter().flat_map(|it| it.before.rules.iter());
    let rules =
        policy.rules.iter().map(|(number, rule)| (rule, earlier.rules.get(number) == Some(rule)));
    for (rule, is_unchanged) in rules.chain(restorable.map(|(_, rule)| (rule, true))) {
        if rule.is_live(now_ms) {
            check_rule(rule, &moves, is_unchanged && grants == Grants::Refused)?;
        }
    }
    Ok(())
}

fn moves<'t>(before: &TenantState, after: &'t TenantState) -> Vec<Move<'t>> {
    let of_ranges = |it: Ranges| [Some(IpNet::V4(it.ipv4)), it.ipv6.map(IpNet::V6)];
    let of_node =
        |it: &Node| [Some(it.ipv4.into()), it.ipv6.map(IpAddr::V6)].map(|it| it.map(IpNet::from));
    let mut moves = Vec::new();
    for (id, cvlan) in &after.cvlans {
        let ranges = Ranges::of(&cvlan.record);
        let earlier = before.cvlans.get(id).map(|it| Ranges::of(&it.record));
        let Some(earlier) = earlier.filter(|it| *it != ranges) else { continue };

        let name = &cvlan.record.name;
        moves.push(Move { kind: "CVLAN", name, from: of_ranges(earlier), to: of_ranges(ranges) });
        for node in after.nodes_in(cvlan) {
            let to = of_node(node);
            let from = before.nodes.get(&node.id).map(|it| of_node(it)).filter(|from| *from != to);
            moves.extend(from.map(|from| Move { kind: "node", name: &node.name, from, to }));
        }
    }
    moves
}

fn check_rule(rule: &Rule, moves: &[Move<'_>], checks_grants: bool) -> Result<(), Rejection> {
    let ends = [&rule.pairs.from, &rule.pairs.to];
    for (list, is_exception) in
        ends.into_iter().flat_map(|end| [(&end.any_of, false), (&end.except, true)])
    {
        let restricts = is_restricting(rule.effect, is_exception);
        let selectors = Vec::from_iter(list.iter().filter(|it| networks(it).next().is_some()));
        if selectors.is_empty() || !(restricts || checks_grants) {
            continue;
        }
        for moved in moves {
            let (one, other) =
                if restricts { (moved.from, moved.to) } else { (moved.to, moved.from) };
            if let Some(selector) = matching_only(&selectors, one, other) {
                return Err(refusal(rule, selector, moved, restricts));
            }
        }
    }
    Ok(())
}

fn networks(selector: &Selector) -> impl Iterator<Item = &IpNet> {
    selector.0.iter().filter_map(|term| match term {
        Term::Network(network) => Some(network),
        _ => None,
    })
}

/// Finds a selector that matches `one`, unless a selector with the same other terms matches `other`.
fn matching_only<'s>(
    selectors: &[&'s Selector],
    one: Addresses,
    other: Addresses,
) -> Option<&'s Selector> {
    fn conditions(selector: &Selector) -> impl Iterator<Item = &Term> {
        selector.0.iter().filter(|term| !matches!(term, Term::Network(_)))
    }
    let matches = |selector: &Selector, addresses: Addresses| {
        networks(selector).all(|network| addresses.iter().flatten().any(|it| network.contains(it)))
    };
    let has_twin = |selector: &Selector| {
        selectors
            .iter()
            .any(|twin| matches(twin, other) && conditions(twin).eq(conditions(selector)))
    };
    selectors.iter().copied().find(|selector| matches(selector, one) && !has_twin(selector))
}

fn refusal(rule: &Rule, selector: &Selector, moved: &Move<'_>, restricts: bool) -> Rejection {
    let Move { kind, name, .. } = moved;
    let named = Vec::from_iter(networks(selector).map(IpNet::to_string)).join("+");
    let effect = if restricts { "would stop matching" } else { "would begin to match" };
    let whole = if *kind == "CVLAN" { "all of " } else { "" };
    let detail = format!(
        "rule {} names {named}, which {effect} {whole}{kind} {name}, and so allow more; first replace the address with {}:{name} in that rule",
        rule.name,
        kind.to_lowercase()
    );
    Rejection::conflict("range_opens_access", detail)
}
