//! Compares access between two states of a tenant, whose rules, nodes, groups and routes may all differ.
//!
//! ```text
//!  rules of both states, each once ─► classes in each state ─► split by their classes in the other state
//!  ─► ports that are open for a pair here, and not there: losses from the earlier state, gains from the later one
//! ```
//! Only pairs that can connect count: enabled nodes of one CVLAN, and the addresses that it routes.

use crate::id::{CvlanId, NodeId};
use crate::policy::budget::{check_comparison_budget, check_comparison_pairs};
use crate::policy::classes::{Bits, Class, Classes, Failover, Member, Scope, sole_node};
use crate::policy::conditions::{Entry, named_prefixes};
use crate::policy::explain::open_ports;
use crate::policy::memo::Memo;
use crate::policy::preview::{Compared, Difference, DifferenceCollector, Preview, Summary};
use crate::policy::rule::Policy;
use crate::policy::segments::{Space, routed, topologies};
use crate::policy::selector::Term;
use crate::rejection::Rejection;
use crate::state::{Status, TenantState};
use cvlan_base::policy::port::Ports;
use std::collections::BTreeMap;

/// A tenant at one time, in milliseconds since 1970. The time decides which rules have expired.
pub type TenantAt<'t> = (&'t TenantState, u64);

/// Who gains and who loses access. Fails with `policy_too_complex` beyond the analysis budget.
pub fn compare_states(
    (before, before_ms): TenantAt<'_>,
    (after, after_ms): TenantAt<'_>,
) -> Result<Preview, Rejection> {
    let policies = (before.policy(), after.policy());
    let rules = merge_rules((&*policies.0, before_ms), (&*policies.1, after_ms));
    let entries = rules.iter().map(|compared| match compared.before {
        true => Entry::rule(&policies.0, compared.rule),
        false => Entry { is_draft: true, ..Entry::rule(&policies.1, compared.rule) },
    });
    let entries: Vec<_> = entries.collect();
    check_comparison_budget(before, &entries)?;
    check_comparison_budget(after, &entries)?;

    // Both states share one space, so that a block is the same addresses in both.
    let routes = (topologies(before), topologies(after));
    let space =
        Space::cut(routed(&routes.0).chain(routed(&routes.1)).chain(named_prefixes(&entries)));
    let classes = |tenant: &TenantState, routes| {
        let segments = space.segments(tenant, routes);
        let failover = Failover::Ignored;
        let scope = Scope { machines: None, space: &space, segments: &segments, failover };
        Classes::of(tenant, &entries, scope)
    };
    let earlier = Side::new(before, classes(before, &routes.0), select(&rules, |it| it.before));
    let later = Side::new(after, classes(after, &routes.1), select(&rules, |it| it.after));
    let comparison = Comparison {
        rules: &rules,
        changed: select(&rules, |rule| rule.before != rule.after),
        space: &space,
        counts_external: policies.0.uses_addresses()
            || policies.1.uses_addresses()
            || !earlier.external_endpoints().eq(later.external_endpoints()),
    };
    let (losses, pairs_losing) = comparison.only_in(&earlier, &later)?;
    let (gains, pairs_gaining) = comparison.only_in(&later, &earlier)?;
    Ok(Preview { gains, losses, pairs_gaining, pairs_losing })
}

/// The live rules of both policies. A rule with the same name and meaning in both is listed once.
fn merge_rules<'p>(
    (before, before_ms): (&'p Policy, u64),
    (after, after_ms): (&'p Policy, u64),
) -> Vec<Compared<'p>> {
    let mut by_name: BTreeMap<&str, usize> = BTreeMap::new();
    let mut all = Vec::new();
    for rule in before.live(before_ms) {
        by_name.insert(&rule.name, all.len());
        all.push(Compared { rule, ports: before.ports(&rule.ports), before: true, after: false });
    }
    let is_unchanged = |term: &Term| before.prefixes(term) == after.prefixes(term);
    for rule in after.live(after_ms) {
        let ports = after.ports(&rule.ports);
        let earlier = by_name.get(&*rule.name).and_then(|at| all.get_mut(*at)).filter(|earlier| {
            (earlier.rule.effect, &earlier.rule.pairs) == (rule.effect, &rule.pairs)
                && earlier.ports == ports
                && before.routers == after.routers
                && rule.pairs.terms().all(is_unchanged)
        });
        match earlier {
            Some(earlier) => earlier.after = true,
            None => all.push(Compared { rule, ports, before: false, after: true }),
        }
    }
    all
}

fn select(rules: &[Compared<'_>], is_selected: impl Fn(&Compared<'_>) -> bool) -> Bits {
    let mut bits = Bits::with_capacity(rules.len());
    let selected = rules.iter().enumerate().filter(|(_, rule)| is_selected(rule));
    selected.for_each(|(at, _)| bits.insert(at));
    bits
}

/// Identifies an endpoint in both states. Addresses keep their identity if their router changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EndpointKey {
    Machine(NodeId),
    External { cvlan: CvlanId, is_source: bool, block: usize },
}

impl EndpointKey {
    /// `None` for a disabled node, which has no connections.
    fn new(tenant: &TenantState, class: &Class, member: &Member) -> Option<Self> {
        let node = tenant.nodes.get(&member.node).filter(|node| node.status == Status::Active)?;
        Some(match member.block {
            None => Self::Machine(node.id),
            Some(block) => {
                Self::External { cvlan: class.cvlan(), is_source: class.has_role(true), block }
            }
        })
    }
}

/// One of the two states.
struct Side<'s> {
    tenant: &'s TenantState,
    classes: Classes<'s>,
    /// The rules that are in force.
    rules: Bits,
    /// The classes of each endpoint. Only the internet has several, if its exit nodes match different rules.
    endpoints: BTreeMap<EndpointKey, Vec<usize>>,
}

impl<'s> Side<'s> {
    fn new(tenant: &'s TenantState, classes: Classes<'s>, rules: Bits) -> Self {
        let mut endpoints: BTreeMap<EndpointKey, Vec<usize>> = BTreeMap::new();
        for (at, class) in classes.all.iter().enumerate() {
            for key in class.members.iter().filter_map(|it| EndpointKey::new(tenant, class, it)) {
                let found = endpoints.entry(key).or_default();
                if found.last() != Some(&at) {
                    found.push(at);
                }
            }
        }
        Self { tenant, classes, rules, endpoints }
    }

    fn external_endpoints(&self) -> impl Iterator<Item = &EndpointKey> {
        self.endpoints.keys().filter(|key| matches!(key, EndpointKey::External { .. }))
    }
}

/// Endpoints that have the same class in one state, and the same classes in the other.
struct Part<'s> {
    index: usize,
    class: &'s Class,
    /// Empty if the other state lacks these endpoints.
    counterparts: Vec<&'s Class>,
    /// True if the same rules match them in both states.
    is_stable: bool,
}

/// The destinations of one CVLAN, in ascending order.
#[derive(Default)]
struct Destinations<'d> {
    all: Vec<&'d Part<'d>>,
    unstable: Vec<&'d Part<'d>>,
    /// Those that are unstable, or that a changed rule matches.
    affected: Vec<&'d Part<'d>>,
}

struct Comparison<'c> {
    rules: &'c [Compared<'c>],
    /// The rules that are in force in only one state.
    changed: Bits,
    space: &'c Space,
    /// As in a preview, and also if a route was added or removed.
    counts_external: bool,
}

impl Comparison<'_> {
    /// The access that `side` has and `other` lacks, and the number of such pairs.
    fn only_in(
        &self,
        side: &Side<'_>,
        other: &Side<'_>,
    ) -> Result<(Vec<Difference>, u64), Rejection> {
        let (classes, counterparts) = side.classes.split(|class, member| {
            let key = EndpointKey::new(side.tenant, class, member)?;
            Some(other.endpoints.get(&key).map_or(&[][..], Vec::as_slice))
        });
        let parts = classes.all.iter().zip(counterparts).enumerate();
        let parts = parts.map(|(index, (class, indexes))| {
            let counterparts: Vec<&Class> =
                indexes.iter().filter_map(|at| other.classes.all.get(*at)).collect();
            let is_stable = counterparts.iter().any(|it| it.is_equivalent(class));
            Part { index, class, counterparts, is_stable }
        });
        let parts: Vec<Part<'_>> = parts.collect();
        let destinations = self.destinations(&parts);
        let sources = parts.iter().filter(|part| part.class.has_role(true)).filter_map(|from| {
            let lists = destinations.get(&from.class.cvlan())?;
            let candidates = match from.is_stable {
                false => &lists.all,
                true if from.class.matches_any(&self.changed, true) => &lists.affected,
                true => &lists.unstable,
            };
            Some((from, candidates))
        });
        let sources: Vec<_> = sources.collect();
        let pairs = sources.iter().map(|(_, candidates)| candidates.len() as u64).sum();
        check_comparison_pairs(pairs, self.rules.len())?;

        let summary = Summary::new(side.tenant, self.space, &classes, self.counts_external);
        let (mut found, mut cache) = (DifferenceCollector::default(), Memo::new());
        for (from, candidates) in sources {
            for to in candidates.iter().filter(|to| can_connect(from.class, to.class)) {
                let matching = classes.matching_entries(from.class, to.class).and(&side.rules);
                let mut ports = self.open_ports(&mut cache, matching).clone();
                for source in &from.counterparts {
                    for destination in &to.counterparts {
                        let matching = other.classes.matching_entries(source, destination);
                        ports =
                            ports.without(self.open_ports(&mut cache, matching.and(&other.rules)));
                    }
                }
                if !ports.is_empty() {
                    let kind = (ports, (from.class.is_external(), to.class.is_external()));
                    found.add(&summary, (from.index, to.index), kind);
                }
            }
        }
        Ok(summary.differences(found))
    }

    fn destinations<'d>(&self, parts: &'d [Part<'d>]) -> BTreeMap<CvlanId, Destinations<'d>> {
        let mut by_cvlan: BTreeMap<CvlanId, Destinations<'d>> = BTreeMap::new();
        for part in parts.iter().filter(|part| part.class.has_role(false)) {
            let lists = by_cvlan.entry(part.class.cvlan()).or_default();
            lists.all.push(part);
            if !part.is_stable {
                lists.unstable.push(part);
            }
            if !part.is_stable || part.class.matches_any(&self.changed, false) {
                lists.affected.push(part);
            }
        }
        by_cvlan
    }

    fn open_ports<'m>(&self, cache: &'m mut Memo<Ports>, matching: Bits) -> &'m Ports {
        cache.get(matching, |matching| {
            let rules = matching.iter().filter_map(|at| self.rules.get(at));
            open_ports(rules.map(|compared| (compared.rule.effect, &compared.ports)))
        })
    }
}

/// A node does not connect to itself or to its own subnets, and routers forward no transit traffic.
fn can_connect(from: &Class, to: &Class) -> bool {
    let node = sole_node(&from.members);
    !(from.is_external() && to.is_external()) && (node.is_none() || node != sole_node(&to.members))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::id::RouteId;
    use crate::node::NodeCommand;
    use crate::policy::explain::{Subject, explain};
    use crate::route::RouteCommand;
    use crate::testing::policy::{DBA, policy, tenant_state, world};
    use crate::testing::{node, tenant};
    use cvlan_proto::v1;
    use std::sync::Arc;

    fn compare(before: &TenantState, after: &TenantState) -> Preview {
        compare_states((before, 0), (after, 0)).unwrap()
    }

    /// The ports that are open between two nodes, by the rule-by-rule evaluation of `explain`.
    fn open(state: &TenantState, from: NodeId, to: NodeId) -> Ports {
        let enabled = |id| state.nodes.get(&id).filter(|node| node.status == Status::Active);
        match enabled(from).zip(enabled(to)) {
            Some((from, to)) if from.id != to.id && from.cvlan == to.cvlan => {
                let (from, to) = (Subject::new(state, from), Subject::new(state, to));
                explain(&state.policy(), &from, &to, 0).open
            }
            _ => Ports::default(),
        }
    }

    fn variants() -> Vec<TenantState> {
        let edits: [fn(&mut TenantState); 5] = [
            |_| {},
            |state| drop(state.nodes.remove(&node(4))),
            |state| drop(state.groups.remove(&DBA)),
            |state| Arc::make_mut(state.nodes.get_mut(&node(1)).unwrap()).status = Status::Disabled,
            |state| {
                Arc::make_mut(state.nodes.get_mut(&node(3)).unwrap()).tags =
                    ["db".to_owned()].into()
            },
        ];
        let policies = [
            policy(&["a allow all from any to any"]),
            policy(&["a allow postgres from group:dba to tag:db"]),
            policy(&["a allow all from any to any", "b deny tcp/22 from tag:ci to tag:db"]),
        ];
        let (base, mut all) = (tenant_state(), Vec::new());
        for policy in policies.map(Arc::new) {
            for edit in edits {
                let mut state = TenantState { policy: Some(policy.clone()), ..base.clone() };
                edit(&mut state);
                all.push(state);
            }
        }
        all
    }

    #[test]
    fn the_totals_equal_a_comparison_of_every_pair() {
        let only_in = |one: &TenantState, other: &TenantState| {
            let pairs = (1..=5).flat_map(|from| (1..=5).map(move |to| (node(from), node(to))));
            let differs = |(from, to): &(NodeId, NodeId)| {
                !open(one, *from, *to).without(&open(other, *from, *to)).is_empty()
            };
            pairs.filter(differs).count() as u64
        };
        let all = variants();
        for (first, before) in all.iter().enumerate() {
            for (second, after) in all.iter().enumerate() {
                let found = compare(before, after);
                let expected = (only_in(after, before), only_in(before, after));
                assert_eq!(
                    (found.pairs_gaining, found.pairs_losing),
                    expected,
                    "{first} to {second}"
                );
            }
        }
    }

    #[test]
    fn a_route_gives_access_and_another_router_changes_nothing() {
        let routed_via = |router| {
            let mut w = world();
            // Only a machine can be a subnet router.
            let enrolment = crate::state::Enrolment {
                token: Default::default(),
                csr_key_hash: [0; 32],
                device_binding: [0; 32],
                hostname: Default::default(),
                os: Default::default(),
                agent_version: Default::default(),
            };
            let nodes = &mut w.state.tenant_mut(tenant(1)).unwrap().nodes;
            Arc::make_mut(nodes.get_mut(&node(router)).unwrap()).enrolment = Some(enrolment.into());
            let request = v1::RouteCreateRequest {
                prefix: "192.168.7.0/24".into(),
                via: node(router).text(),
                ..Default::default()
            };
            let id = RouteId(uuid::Uuid::from_u128(0x9001));
            w.ok(Command::Route(RouteCommand::Create { tenant: tenant(1), id, request }));
            w
        };
        let (mut w, moved) = (routed_via(3), routed_via(4));
        let routed = w.state.tenants[&tenant(1)].clone();
        let added = compare(&tenant_state(), &routed);
        assert_eq!((added.pairs_gaining, added.pairs_losing), (3, 0));
        assert_eq!(&*added.gains[0].to.names[0], "192.168.7.0/24");

        let moved = compare(&routed, &moved.state.tenants[&tenant(1)]);
        assert_eq!((moved.gains.len(), moved.losses.len()), (0, 0));

        w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(3) }));
        let deleted = compare(&routed, &w.state.tenants[&tenant(1)]);
        assert_eq!((deleted.pairs_gaining, deleted.pairs_losing), (0, 3 + 6));
    }
}
