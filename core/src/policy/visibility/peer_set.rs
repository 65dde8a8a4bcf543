//! Finds all peers of one machine at once, for a full map or a large change of the rules.
//!
//! Evaluating the rules for each pair would take minutes for the maps of 10,000 distinct machines. An index from each rule to the
//! members at its ends reduces most pairs to one bit of a union.

use super::{Member, PeerVisibility, Viewer};
use crate::id::{NodeId, UserId};
use crate::policy::access::Sides;
use crate::policy::classes::Bits;
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1::AccessRule;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// What a rule means for the visibility between its sources and its destinations.
#[derive(Clone, Copy, Debug)]
enum Bearing {
    /// An allow that opens a port which no rule denies.
    Decisive,
    /// Any other allow.
    Contested,
    /// A deny that shares a port with a contested allow.
    Contesting,
}

#[derive(Debug)]
struct IndexedRule {
    sources: Bits,
    destinations: Bits,
    bearing: Bearing,
}

/// The members that share a rule with one member, by the rule's [`Bearing`].
#[derive(Clone, Debug)]
struct OtherEnds {
    decisive: Bits,
    contested: Bits,
    contesting: Bits,
}

impl OtherEnds {
    fn add(&mut self, rules: &[Option<IndexedRule>], matching: &Sides) {
        let rule = |at: usize| rules.get(at)?.as_ref();
        let outbound = matching.from.iter().filter_map(rule).map(|it| (it, &it.destinations));
        let inbound = matching.to.iter().filter_map(rule).map(|it| (it, &it.sources));
        for (rule, others) in outbound.chain(inbound) {
            match rule.bearing {
                Bearing::Decisive => self.decisive.add(others),
                Bearing::Contested => self.contested.add(others),
                Bearing::Contesting => self.contesting.add(others),
            }
        }
    }
}

/// The members that share an allow rule with one member. It sees no others.
pub(super) struct Candidates {
    pub(super) visible: Bits,
    /// The rules have to be evaluated for each of these pairs.
    pub(super) undecided: Bits,
}

#[derive(Debug)]
pub(super) struct RuleIndex {
    /// By the rule's index; `None` if it has no bearing.
    rules: Vec<Option<IndexedRule>>,
    /// The rules that match every member. They are most of a typical member's rules.
    universal: Sides,
    universal_ends: OtherEnds,
    /// Those of all machines.
    memberships: Memberships,
}

/// Fails closed, as `Access` does.
fn ports_of<'r>(rules: impl IntoIterator<Item = &'r AccessRule>) -> Ports {
    let mut ports = Ports::default();
    for rule in rules {
        let unknown = |_| if rule.deny { Ports::all() } else { Ports::default() };
        rule.ports.iter().for_each(|text| ports.add(&Ports::parse(text).unwrap_or_else(unknown)));
    }
    ports
}

fn bearings(rules: &[AccessRule]) -> Vec<Option<Bearing>> {
    let denied = ports_of(rules.iter().filter(|rule| rule.deny));
    let is_contested = |rule: &&AccessRule| !rule.deny && denied.covers(&ports_of([*rule]));
    let contested = ports_of(rules.iter().filter(is_contested));

    let bearing = |rule: &AccessRule| {
        let ports = ports_of([rule]);
        match rule.deny {
            true => ports.overlaps(&contested).then_some(Bearing::Contesting),
            false if ports.is_empty() => None,
            false if denied.covers(&ports) => Some(Bearing::Contested),
            false => Some(Bearing::Decisive),
        }
    };
    rules.iter().map(bearing).collect()
}

impl RuleIndex {
    fn of(visibility: &PeerVisibility) -> Self {
        let members = &visibility.members;
        let none = Bits::with_capacity(members.len());
        let mut all = none.clone();
        (0..members.len()).for_each(|index| all.insert(index));

        let universal = universal_rules(members);
        let bearings = bearings(&visibility.compiled.exact().rules).into_iter().enumerate();
        let mut rules = Vec::from_iter(bearings.map(|(at, bearing)| {
            let end = |rules: &Bits| if rules.contains(at) { all.clone() } else { none.clone() };
            bearing.map(|bearing| IndexedRule {
                sources: end(&universal.from),
                destinations: end(&universal.to),
                bearing,
            })
        }));

        for (index, member) in members.iter().enumerate() {
            let specific = specific_rules(member, &universal);
            for at in specific.from.iter() {
                if let Some(Some(rule)) = rules.get_mut(at) {
                    rule.sources.insert(index);
                }
            }
            for at in specific.to.iter() {
                if let Some(Some(rule)) = rules.get_mut(at) {
                    rule.destinations.insert(index);
                }
            }
        }

        let mut universal_ends =
            OtherEnds { decisive: none.clone(), contested: none.clone(), contesting: none };
        universal_ends.add(&rules, &universal);
        let memberships = Memberships::of(visibility, visibility.nodes.keys());
        Self { rules, universal, universal_ends, memberships }
    }
}

fn universal_rules(members: &[Arc<Member>]) -> Sides {
    let all = members.iter().map(|member| member.own.clone());
    all.reduce(|a, b| Sides { from: a.from.and(&b.from), to: a.to.and(&b.to) }).unwrap_or_default()
}

/// The rules that match a member or an address behind it, without the universal ones.
fn specific_rules(member: &Member, universal: &Sides) -> Sides {
    let mut rules = member.own.clone();
    for sides in member.carried.iter() {
        rules.from.add(&sides.from);
        rules.to.add(&sides.to);
    }
    rules.from.remove(&universal.from);
    rules.to.remove(&universal.to);
    rules
}

impl PeerVisibility {
    /// Does the work that all peer sets and large differences share.
    pub(crate) fn prepare_peer_sets(&self) {
        self.rule_index();
    }

    fn rule_index(&self) -> &RuleIndex {
        self.rule_index.get_or_init(|| RuleIndex::of(self))
    }

    /// `own` must be one of the members.
    pub(super) fn candidates(&self, own: &Member) -> Candidates {
        let index = self.rule_index();
        let mut ends = index.universal_ends.clone();
        ends.add(&index.rules, &specific_rules(own, &index.universal));

        let mut allowed = ends.contested;
        allowed.add(&ends.decisive);
        let undecided = match self.viewer {
            Viewer::Filtering => {
                ends.contesting.remove(&ends.decisive);
                allowed.and(&ends.contesting)
            }
            Viewer::Unfiltered => allowed.clone(),
        };
        allowed.remove(&undecided);
        Candidates { visible: allowed, undecided }
    }

    /// The indexes of the members that `own` sees.
    fn visible_members(&self, own: &Member) -> Bits {
        let Candidates { mut visible, undecided } = self.candidates(own);
        for other in undecided.iter() {
            if self.members.get(other).is_some_and(|other| own.sees(other, self)) {
                visible.insert(other);
            }
        }
        visible
    }

    pub(crate) fn peer_set(self: &Arc<Self>, node: NodeId) -> PeerSet {
        PeerSet {
            visibility: self.clone(),
            owned: self.nodes.get(&node).and_then(|it| it.owned),
            members: self.member(node).map(|own| self.visible_members(own)).unwrap_or_default(),
        }
    }
}

/// The machines that one machine sees. It may include that machine.
pub(crate) struct PeerSet {
    visibility: Arc<PeerVisibility>,
    /// Its owner, and its member towards that owner's machines.
    owned: Option<(UserId, usize)>,
    members: Bits,
}

/// The members of a list of machines.
#[derive(Debug, Default)]
struct Memberships {
    /// By position in the list. A machine that the visibility lacks has an index that is in no set.
    indexes: Vec<usize>,
    /// Sorted: an owner, the position of a machine, and its member towards that owner's machines.
    owned: Vec<(UserId, usize, usize)>,
}

impl Memberships {
    fn of<'n>(visibility: &PeerVisibility, nodes: impl Iterator<Item = &'n NodeId>) -> Self {
        let mut all = Self::default();
        for (position, node) in nodes.enumerate() {
            let membership = visibility.nodes.get(node);
            all.indexes.push(membership.map_or(usize::MAX, |it| it.index));
            if let Some((owner, index)) = membership.and_then(|it| it.owned) {
                all.owned.push((owner, position, index));
            }
        }
        all.owned.sort_unstable();
        all
    }
}

/// A list of machines that many [`PeerSet`]s are asked about. It saves each of them a random memory access for every machine.
#[derive(Debug, Default)]
pub(crate) struct MachineList {
    nodes: Vec<NodeId>,
    /// Their memberships in the visibility that was last asked.
    memberships: Mutex<(Weak<PeerVisibility>, Arc<Memberships>)>,
}

impl MachineList {
    pub(crate) fn push(&mut self, node: NodeId) {
        self.nodes.push(node);
        self.memberships.get_mut().0 = Weak::new();
    }

    fn memberships(&self, visibility: &Arc<PeerVisibility>) -> Arc<Memberships> {
        let mut cached = self.memberships.lock();
        if cached.0.as_ptr() != Arc::as_ptr(visibility) {
            let memberships = Memberships::of(visibility, self.nodes.iter());
            *cached = (Arc::downgrade(visibility), Arc::new(memberships));
        }
        cached.1.clone()
    }
}

impl PeerSet {
    /// The positions in the list for which [`PeerVisibility::sees`] holds.
    pub(crate) fn positions_in(&self, list: &MachineList) -> Bits {
        self.select(&list.memberships(&self.visibility))
    }

    pub(crate) fn count(&self) -> usize {
        self.select(&self.visibility.rule_index().memberships).count()
    }

    fn select(&self, list: &Memberships) -> Bits {
        let mut visible = self.members.gather(&list.indexes);
        if let Some((owner, own)) = self.owned {
            let from_owner = list.owned.iter().skip(list.owned.partition_point(|it| it.0 < owner));
            for (_, position, other) in from_owner.take_while(|it| it.0 == owner) {
                visible.set(*position, self.visibility.members_see((own, *other)));
            }
        }
        visible
    }
}
