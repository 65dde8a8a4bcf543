//! Allow lists open exactly the ports that `explain` reports.

use crate::Command;
use crate::id::{Epoch, NodeId};
use crate::node::{NodeCommand, Reached};
use crate::policy::allow_list::{
    ALLOW_ENTRIES_MAX, AllowList, AllowListCache, AllowRule, Compiler,
};
use crate::policy::analysis::explain::explain;
use crate::policy::external_tests::{
    SAMPLES, add_route, base, random_request, random_world, stored, tenant_state,
};
use crate::policy::port::Ports;
use crate::policy::rule::Policy;
use crate::policy::subject::Subject;
use crate::policy::topology::Topology;
use crate::rng::Rng;
use crate::route::RouteCommand;
use crate::state::{Status, TenantState};
use crate::testing::policy::request;
use crate::testing::{World, cvlan, node, tenant};
use cvlan_proto::v1;
use ipnet::IpNet;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

const NOW_MS: u64 = 5000;
/// The neighbours of prefixes that the random policies use, and the ends of the address space.
const EDGES: &str = "192.168.1.76 192.168.1.78 192.168.1.127 192.168.1.128 192.168.255.255 192.169.0.0 0.0.0.0 \
                     255.255.255.254 255.255.255.255 169.254.7.7 :: ff02::1";

fn open_ports(list: &AllowList, from: IpAddr, to: IpAddr) -> Ports {
    let contains = |prefixes: &[IpNet], address| prefixes.iter().any(|net| net.contains(&address));
    let mut open = Ports::default();
    for rule in &list.rules {
        if contains(&rule.sources, from) && contains(&rule.destinations, to) {
            open.add(&rule.ports);
        }
    }
    open
}

struct Endpoint<'s> {
    address: IpAddr,
    /// The node that has the address or forwards to it.
    via: Option<NodeId>,
    may_initiate: bool,
    subject: Subject<'s>,
}

/// All sample addresses, as `viewer` would handle them.
fn endpoints(tenant: &TenantState, viewer: NodeId) -> Vec<Endpoint<'_>> {
    let mut all = Vec::new();
    for node in tenant.nodes.values() {
        let is_member = node.cvlan == cvlan(1) && node.status == Status::Active;
        for address in node.ipv6.map(IpAddr::V6).into_iter().chain([node.ipv4.into()]) {
            let subject = Subject::new(tenant, node);
            all.push(Endpoint {
                address,
                via: is_member.then_some(node.id),
                may_initiate: is_member,
                subject,
            });
        }
    }

    let topology = Topology::of(tenant, cvlan(1));
    for address in
        SAMPLES.split_whitespace().chain(EDGES.split_whitespace()).map(|it| it.parse().unwrap())
    {
        let via = topology.carriers(address).into_iter().max_by_key(|id| *id == viewer);
        let may_initiate =
            topology.longest_match(address).zip(via).is_some_and(|((net, _), via)| {
                tenant.nodes[&via].reached == Reached::AsGateway
                    || tenant
                        .routes_via(via)
                        .any(|(route, _)| route.prefix == *net && route.inbound)
            });
        all.push(Endpoint {
            address,
            via,
            may_initiate,
            subject: Subject::external(tenant, &topology, address, via),
        });
    }
    all
}

/// Adds IPv6, a gateway whose routes stand for sites, and rules that expire.
fn random_case(base: &World, rng: &mut Rng) -> (TenantState, Policy) {
    let w = random_world(base, rng);
    let mut wanted = random_request(rng);
    for rule in &mut wanted.rules {
        rule.until = rng.one_in(6).then(|| crate::event::timestamp(NOW_MS + 1000 * rng.below(2)));
    }
    let policy = stored(&w, &wanted);

    let mut tenant = tenant_state(&w).clone();
    for n in 1..=4 {
        let ipv6 = Ipv6Addr::new(0xfd01, 0, 0, 0, 0, 0, 0, n);
        Arc::make_mut(tenant.nodes.get_mut(&node(n.into())).unwrap()).ipv6 = Some(ipv6);
    }
    Arc::make_mut(tenant.nodes.get_mut(&node(5)).unwrap()).reached = Reached::AsGateway;
    (tenant, policy)
}

/// A case is a pair of addresses that can connect, with all its ports. Every other pair must be closed.
#[test]
fn allow_lists_agree_with_explain_at_scale() {
    let wanted = if std::env::var_os("CVLAN_SOAK").is_some() { 100_000 } else { 10_000 };
    let base = base();
    let mut cases = 0;
    let mut open = 0;
    for seed in 0..wanted {
        let (tenant, policy) = random_case(&base, &mut Rng(seed));
        let compiler = Compiler::new(&tenant, &tenant.cvlans[&cvlan(1)], &policy, NOW_MS);
        for viewer in (1..=5).map(node) {
            let list = compiler.allow_list(&tenant.nodes[&viewer]);
            let all = endpoints(&tenant, viewer);
            let sources = all.iter().filter(|from| from.via != Some(viewer));
            let pairs = sources.flat_map(|from| all.iter().map(move |to| (from, to)));
            for (from, to) in
                pairs.filter(|(from, to)| from.address.is_ipv4() == to.address.is_ipv4())
            {
                let mut expected = Ports::default();
                if from.may_initiate && to.via == Some(viewer) {
                    expected = explain(&policy, &from.subject, &to.subject, NOW_MS).open;
                    cases += 1;
                    open += u64::from(!expected.is_empty());
                }
                let found = open_ports(&list, from.address, to.address);
                assert_eq!(
                    found, expected,
                    "seed {seed}: {} to {}: {policy:?}",
                    from.address, to.address
                );
            }
        }
        if cases >= wanted {
            break;
        }
    }
    assert!(cases >= wanted && open > cases / 10, "{open} of {cases} are open: hardly tried");
}

#[test]
fn cache_follows_routes_tags_deletions_and_expiry() {
    let mut w = base();
    let cache = AllowListCache::default();
    let open_from = |w: &World, from: IpAddr, now_ms| {
        let own = &tenant_state(w).nodes[&node(1)];
        let list = cache.get(Epoch::default(), tenant_state(w), own, now_ms);
        open_ports(&list, from, own.ipv4.into()).to_string()
    };
    let [n2, n3] = [2, 3].map(|n| IpAddr::V4(tenant_state(&w).nodes[&node(n)].ipv4));
    let lan = "192.168.1.9".parse().unwrap();

    add_route(&mut w, "192.168.1.0/24", 4, true);
    assert_eq!([open_from(&w, n2, 0), open_from(&w, lan, 0)], ["all", "all"]);
    let id = *tenant_state(&w).routes.keys().next().unwrap();
    let outbound = v1::RouteUpdateRequest { inbound: Some(false), ..Default::default() };
    w.ok(Command::Route(RouteCommand::Update { tenant: tenant(1), id, request: outbound }));
    assert_eq!(open_from(&w, lan, 0), "nothing");

    let mut rules =
        request(&["ssh allow tcp/22 from tag:ops to any", "dns allow udp/53 from any to any"]);
    rules.rules[0].until = Some(crate::event::timestamp(NOW_MS));
    let policy = stored(&w, &rules);
    w.state.tenant_mut(tenant(1)).unwrap().policy = Some(Arc::new(policy));
    assert_eq!(open_from(&w, n2, 0), "udp/53");
    w.ok(Command::Node(NodeCommand::Tags {
        tenant: tenant(1),
        id: node(2),
        tags: vec!["ops".into()],
    }));
    assert_eq!(open_from(&w, n2, NOW_MS - 1), "tcp/22, udp/53");
    assert_eq!(open_from(&w, n2, NOW_MS), "udp/53");
    w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(3) }));
    assert_eq!(open_from(&w, n3, NOW_MS), "nothing");
}

#[test]
fn oversized_list_loses_whole_rules() {
    let host: IpNet = "10.0.0.1/32".parse().unwrap();
    let rule = AllowRule { sources: [host].into(), destinations: vec![host], ports: Ports::all() };
    let list = AllowList::bounded(std::iter::repeat_n(rule, ALLOW_ENTRIES_MAX), None);
    assert_eq!((list.rules.len(), list.is_truncated), (ALLOW_ENTRIES_MAX / 4, true));
}
