//! Lists the nodes and CVLANs whose addresses differ between two states, or between a change set and its result.

use crate::id::{CvlanId, NodeId};
use crate::settings::fields::{Action, ResourceKind};
use crate::state::{CvlanState, Node, TenantState};
use cvlan_proto::v1::ResourceChange;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const FIELDS: [&str; 2] = ["ipv4", "ipv6"];

/// The addresses of a node, or the ranges of a CVLAN.
pub(super) type Addresses = [Option<IpNet>; 2];

pub(super) struct Move<'t> {
    pub cvlan: CvlanId,
    /// `None` for the CVLAN's ranges, which stand for the nodes that join later.
    pub node: Option<NodeId>,
    pub name: &'t str,
    pub from: Addresses,
    pub to: Addresses,
    /// It returns to earlier addresses, and so regains their access.
    pub is_restored: bool,
    /// The node is deleted, and the move is that of the next node that gets its addresses.
    pub is_vacancy: bool,
}

impl<'t> Move<'t> {
    fn of_cvlan(cvlan: &'t CvlanState, from: Addresses) -> Option<Self> {
        let record = &cvlan.record;
        let to = ranges(cvlan);
        (from != to).then(|| Self {
            cvlan: record.id,
            node: None,
            name: &record.name,
            from,
            to,
            is_restored: false,
            is_vacancy: false,
        })
    }

    fn of_node(node: &'t Node, from: Addresses) -> Option<Self> {
        let to = addresses(node);
        (from != to).then(|| Self {
            cvlan: node.cvlan,
            node: Some(node.id),
            name: &node.name,
            from,
            to,
            is_restored: false,
            is_vacancy: false,
        })
    }
}

pub(crate) fn is_address_field(name: &str) -> bool {
    FIELDS.contains(&name)
}

fn ranges(cvlan: &CvlanState) -> Addresses {
    [Some(IpNet::V4(cvlan.record.ipv4)), cvlan.record.ipv6.map(IpNet::V6)]
}

fn addresses(node: &Node) -> Addresses {
    [Some(node.ipv4.into()), node.ipv6.map(IpAddr::V6)].map(|it| it.map(IpNet::from))
}

/// The CVLANs with other ranges, and their nodes. `restored` has the items of a revert or a rollback.
pub(super) fn range_moves<'t>(
    before: &TenantState,
    after: &'t TenantState,
    restored: &[ResourceChange],
) -> Vec<Move<'t>> {
    let mut moves = Vec::new();
    for (id, cvlan) in &after.cvlans {
        let Some(range) = before.cvlans.get(id).and_then(|it| Move::of_cvlan(cvlan, ranges(it)))
        else {
            continue;
        };
        moves.push(range);
        let nodes = after.nodes_in(cvlan);
        moves
            .extend(nodes.filter_map(|it| Move::of_node(it, addresses(before.nodes.get(&it.id)?))));
    }

    let has_addresses =
        |item: &&ResourceChange| item.fields.iter().any(|it| is_address_field(&it.field));
    let restored = BTreeSet::from_iter(restored.iter().filter(has_addresses).map(|item| &item.id));
    for moved in &mut moves {
        moved.is_restored =
            restored.contains(&moved.node.map_or(moved.cvlan.text(), |id| id.text()));
    }
    moves
}

/// What [`range_moves`] leaves out: new CVLANs, and nodes that move within a range or to another CVLAN.
pub(super) fn other_moves<'t>(before: &TenantState, after: &'t TenantState) -> Vec<Move<'t>> {
    // A device that moves to another CVLAN is a new node with the same key.
    let deleted = before.nodes.values().filter(|it| !after.nodes.contains_key(&it.id));
    let deleted: BTreeMap<_, _> = deleted.map(|it| (it.wg_key, it)).collect();

    let mut moves = Vec::new();
    for (id, cvlan) in &after.cvlans {
        let earlier = before.cvlans.get(id).map(|it| ranges(it));
        moves.extend(Move::of_cvlan(cvlan, [None; 2]).filter(|_| earlier.is_none()));
        let has_same_ranges = earlier == Some(ranges(cvlan));
        moves.extend(after.nodes_in(cvlan).filter_map(|node| {
            let same = before.nodes.get(&node.id).filter(|_| has_same_ranges);
            Move::of_node(node, addresses(same.or_else(|| deleted.get(&node.wg_key).copied())?))
        }));
    }
    moves
}

/// The addresses of deleted nodes. Each move starts at the enclosing prefix, so only a selector of that one address gains.
pub(super) fn vacancies<'t>(
    before: &'t TenantState,
    after: &TenantState,
) -> impl Iterator<Item = Move<'t>> {
    let deleted = before
        .nodes
        .values()
        .filter(|it| !after.nodes.contains_key(&it.id) && after.cvlans.contains_key(&it.cvlan));
    let moves =
        deleted.filter_map(|node| Move::of_node(node, addresses(node).map(|it| it?.supernet())));
    moves.map(|it| Move { is_vacancy: true, ..it })
}

/// The CVLANs and nodes that did not get the addresses that `items` ask for. Each move leads from the wanted addresses.
pub(super) fn kept_addresses<'t>(
    result: &'t TenantState,
    items: &[ResourceChange],
) -> Vec<Move<'t>> {
    let of_kind = |kind: ResourceKind| {
        items
            .iter()
            .filter(move |it| it.kind == kind.as_str() && it.action != Action::Delete.as_str())
    };
    let mut moves = Vec::from_iter(of_kind(ResourceKind::Cvlan).filter_map(|item| {
        let cvlan = result.cvlans.get(&CvlanId::of(&item.id))?;
        Move::of_cvlan(cvlan, wanted(item, ranges(cvlan)))
    }));
    moves.extend(of_kind(ResourceKind::Node).filter_map(|item| {
        let node = result.nodes.get(&NodeId::of(&item.id))?;
        Move::of_node(node, wanted(item, addresses(node)))
    }));
    moves
}

fn wanted(item: &ResourceChange, mut current: Addresses) -> Addresses {
    let parse =
        |text: &String| text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok();
    for (name, address) in FIELDS.iter().zip(&mut current) {
        if let Some(field) = item.fields.iter().find(|it| it.field == *name) {
            *address = field.after.first().and_then(parse);
        }
    }
    current
}
