//! Who talks to whom: conversations summed by tag, group, owner or node.

use crate::service::call::{Call, Reply};
use crate::service::observations::filter::{invalid, is_member};
use crate::service::observations::flows::{Recorded, query};
use cvlan_core::flows::{End, HOUR_MS};
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::policy::analysis::graph::GroupBy;
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::topology::Topology;
use cvlan_core::state::TenantState;
use cvlan_observations::{Conversation, Counters, DAY_MS, Party, Service, Window, timestamp};
use cvlan_operations as op;
use cvlan_proto::v1::{self, FlowSubject};
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

/// Maximum number of edges in a response, and of ports in an edge.
const EDGES_MAX: usize = 500;
const PORTS_MAX: usize = 10;
/// This many denied edges stay, however rare they are.
const DENIED_RESERVED: usize = 100;
/// Maximum number of tags or groups for which one node counts.
const SELECTORS_MAX: usize = 8;
/// Maximum number of pairs of an edge and a conversation. Above it, nodes count only for their first selector.
const SUMS_MAX: usize = 1_000_000;

pub async fn get(Call { cx, .. }: Call<op::FlowGraphGet>) -> Reply<v1::FlowGraph> {
    let order = GroupBy::parse_order(cx.query.get("by").unwrap_or_default()).map_err(invalid)?;
    Ok(cx.read(
        query(&cx, |window| Some(period_ms(window)), move |recorded| render(recorded, order))
            .await?,
    ))
}

/// The store has its past days summed, but not their hours.
fn period_ms(window: Window) -> u64 {
    if window.until_ms - window.since_ms < 3 * DAY_MS + HOUR_MS { HOUR_MS } else { DAY_MS }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct EdgeKey<'s> {
    from: &'s str,
    to: &'s str,
    is_denied: bool,
}

fn render(
    Recorded { traffic, tenant, coverage, window, .. }: Recorded,
    order: &[GroupBy],
) -> v1::FlowGraph {
    let mut namer = Namer { tenant: &tenant, order, topologies: BTreeMap::new() };
    let selectors: Vec<_> = traffic.parties.iter().map(|party| namer.selectors(party)).collect();
    let of = |party: usize| selectors.get(party).map_or(&[][..], Vec::as_slice);
    let sums: usize =
        traffic.conversations.iter().map(|it| of(it.from).len() * of(it.to).len()).sum();
    let width = if sums > SUMS_MAX { 1 } else { SELECTORS_MAX };

    let mut edges = HashMap::<_, Vec<_>>::new();
    for conversation in &traffic.conversations {
        for from in of(conversation.from).iter().take(width) {
            for to in of(conversation.to).iter().take(width) {
                let key = EdgeKey { from, to, is_denied: conversation.is_denied };
                edges.entry(key).or_default().push(conversation);
            }
        }
    }

    let mut edges = Vec::from_iter(edges);
    edges.sort_by_cached_key(|(key, all)| (Reverse(total(all).connections), *key));
    let edge_count = edges.len() as u32;
    let reserved = edges.iter().filter(|(key, _)| key.is_denied).take(DENIED_RESERVED).count();
    let mut allowed_slots = reserved..EDGES_MAX;
    edges.retain(|(key, _)| key.is_denied || allowed_slots.next().is_some());
    v1::FlowGraph {
        edge_count,
        edges: edges.iter().take(EDGES_MAX).map(|(key, all)| edge(*key, all)).collect(),
        coverage: Some(coverage),
        periods: traffic.periods.clone(),
        period_seconds: (period_ms(window) / 1000) as u32,
    }
}

fn total(conversations: &[&Conversation]) -> Counters {
    conversations.iter().map(|it| it.counters).fold(Counters::default(), Counters::sum)
}

fn edge(key: EdgeKey, conversations: &[&Conversation]) -> v1::FlowEdge {
    let mut ports = BTreeMap::<Service, u64>::new();
    for conversation in conversations {
        let sum = ports.entry(conversation.service).or_default();
        *sum = sum.saturating_add(conversation.counters.connections);
    }
    let mut ports = Vec::from_iter(ports);
    ports.sort_by_key(|(_, connections)| Reverse(*connections));

    let total = total(conversations);
    v1::FlowEdge {
        from: key.from.to_owned(),
        to: key.to.to_owned(),
        verdict: if key.is_denied { "deny" } else { "allow" }.to_owned(),
        ports: ports.iter().take(PORTS_MAX).map(|(service, _)| service.to_string()).collect(),
        port_count: ports.len() as u32,
        conversations: conversations.len() as u32,
        connections: total.connections,
        bytes: total.bytes(),
        last_at: conversations.iter().map(|it| it.last_ms).max().map(timestamp),
    }
}

struct Namer<'t> {
    tenant: &'t TenantState,
    order: &'t [GroupBy],
    topologies: BTreeMap<CvlanId, Topology>,
}

impl Namer<'_> {
    fn selectors(&mut self, party: &Party) -> Vec<String> {
        yield_point();
        let address = match (party.end, &party.then) {
            (End::Node(id), Some(node)) => return self.of_node(id, node),
            (End::Node(id), None) => return vec![format!("node:{id}")],
            (End::Internet, _) => return vec!["internet".to_owned()],
            (End::Address(address), _) => address,
        };
        let topology = self.topologies.entry(party.cvlan);
        let topology = topology.or_insert_with(|| Topology::of(self.tenant, party.cvlan));
        vec![match topology.longest_match(address) {
            Some((prefix, _)) if !self.order.is_empty() => format!("subnet:{prefix}"),
            _ if topology.is_internet(address) => "internet".to_owned(),
            _ => format!("subnet:{}", IpNet::from(address)),
        }]
    }

    fn of_node(&self, id: NodeId, node: &FlowSubject) -> Vec<String> {
        let selectors = |by: &GroupBy| -> Vec<String> {
            let groups = self.tenant.groups.values().filter(|group| is_member(group, id, node));
            match by {
                GroupBy::Tag => node.tags.iter().map(|tag| format!("tag:{tag}")).collect(),
                GroupBy::Group => groups.map(|group| format!("group:{}", group.name)).collect(),
                GroupBy::User if node.owner.is_empty() => Vec::new(),
                GroupBy::User => vec![format!("user:{}", node.owner)],
            }
        };
        let found = self.order.iter().map(selectors).find(|selectors| !selectors.is_empty());
        found.unwrap_or_else(|| match self.tenant.node_find(&node.name) {
            Ok(_) => vec![format!("node:{}", node.name)],
            Err(_) => vec![format!("node:{}.{}", node.name, node.cvlan)],
        })
    }
}
