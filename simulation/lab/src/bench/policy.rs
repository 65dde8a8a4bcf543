//! Benchmarks the access rules of a large tenant: 10,000 machines, 200 groups and 1,000 rules.

use super::process::{Cluster, headers, post};
use super::wire::Target;
use super::{Bench, Sample, on_tokio};
use anyhow::{Context, ensure};
use cvlan_core::id::NodeId;
use cvlan_core::policy::access::Access;
use cvlan_core::policy::external::LOCAL_ROUTER;
use cvlan_proto::v1;
use cvlan_tunnel::{
    Filter, FilterMember, FilterMemory, FlowRecorder, FlowScope, PrefixAction, PrefixTable,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::hint::black_box;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use uuid::Uuid;

const MACHINES: u32 = 10_000;
const GROUPS: u32 = 200;
const TAGS: u32 = 50;
const RULES: u32 = 1_000;
/// Number of subnets behind the filtering subnet router.
const SUBNETS: u32 = 1_000;
/// Nodes per bulk request.
const BATCH_SIZE: u32 = 200;
/// Explain queries per round.
const QUERIES: usize = 200;
const PREVIEWS: usize = 20;
/// Rules that a preview changes.
const CHANGED: u32 = 10;
/// Packets per round.
const PACKETS: u32 = 5_000_000;
/// Packets per millisecond of the filter's clock: 4 Gbit/s of full-size packets.
const PACKETS_PER_MS: u32 = 350;
/// Number of concurrently active peers.
const ACTIVE_PEERS: u32 = 64;
/// `filter_packet_flows` has this many pairs of turns for each of `--seconds`.
const TURNS_FACTOR: u32 = 100;
/// A turn is one second of the filter's clock, in which each flow misses the verdict cache once.
const TURN_PACKETS: u32 = 1_000 * PACKETS_PER_MS;

fn rule(n: u32, first_port: u32) -> Value {
    let (group, tag) = (n % GROUPS, n % TAGS);
    let ports = [format!("tcp/{}", first_port + n)];
    json!({"name": format!("r{n}"), "allow": ports, "from": [format!("group:g{group}")], "to": [format!("tag:t{tag}")]})
}

/// The complete policy; the first `changed` rules open different ports.
fn rules(changed: u32) -> String {
    let rules = (0..RULES).map(|n| rule(n, if n < changed { 20_000 } else { 1_000 }));
    json!({ "rules": rules.collect::<Vec<_>>() }).to_string()
}

/// `policy_explain`: median latency in microseconds, with one caller, of a query whether one
/// machine may reach another. `preview_ms`: latency of previewing the effect of ten changed rules.
pub(super) fn explain(bench: &Bench) -> anyhow::Result<Sample> {
    let cluster = Cluster::start(bench, 1)?;
    on_tokio(async {
        let controller = cluster.first()?;
        let target = controller.target()?;
        let bearer = controller.bootstrap(&target).await?;
        for first in (0..MACHINES).step_by(BATCH_SIZE as usize) {
            let node = |n: u32| {
                let (name, tags) = (format!("n{n}"), [format!("t{}", n % TAGS)]);
                json!({"cvlan": "net", "name": name, "wgPublicKey": cvlan_testkit::wg_key(), "tags": tags})
            };
            let items: Vec<Value> = (first..first + BATCH_SIZE).map(node).collect();
            let body = json!({ "items": items }).to_string();
            post(&target, "/tenants/acme/nodes:bulk", &bearer, &body).await?;
        }
        for group in 0..GROUPS {
            let nodes = (group..MACHINES).step_by(GROUPS as usize).map(|n| format!("n{n}"));
            let body = json!({"name": format!("g{group}"), "nodes": nodes.collect::<Vec<_>>()});
            post(&target, "/tenants/acme/groups", &bearer, &body.to_string()).await?;
        }
        let policy = "/api/v1/tenants/acme/policy";
        target.once("PUT", policy, &headers(&bearer), rules(0).as_bytes()).await?;

        let query = format!("{policy}/explain?from=n0&to=n50&port=tcp%2F1000");
        let explained = median(&target, &bearer, ("GET", &query), "", QUERIES).await?;
        let preview = format!("{policy}/preview");
        let preview =
            median(&target, &bearer, ("POST", &preview), &rules(CHANGED), PREVIEWS).await?;
        let keys = vec![
            ("machines", MACHINES.to_string()),
            ("rules", RULES.to_string()),
            ("preview_ms", preview.as_millis().to_string()),
        ];
        Ok(Sample::new(explained.as_micros() as f64, keys))
    })
}

/// Median latency of a request on an established connection.
async fn median(
    target: &Target,
    bearer: &str,
    (method, path): (&str, &str),
    body: &str,
    count: usize,
) -> anyhow::Result<Duration> {
    let mut wire = target.connect(method, path, &headers(bearer)).await?;
    let mut latencies = Vec::with_capacity(count);
    for _ in 0..count {
        let started = Instant::now();
        wire.queue_request(body.as_bytes());
        black_box(wire.await_responses(&mut Vec::new()).await?);
        latencies.push(started.elapsed());
    }
    latencies.sort_unstable();
    Ok(latencies.get(count / 2).copied().unwrap_or_default())
}

/// An 8-byte label, like those that a controller derives for each tag and group.
fn label(kind: u8, n: u32) -> Vec<u8> {
    [&[kind, 0, 0, 0][..], &n.to_be_bytes()].concat()
}

fn address(n: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x0a00_0000 + n)
}

/// The first address of a subnet, which is a /24.
fn subnet(n: u32) -> Ipv4Addr {
    Ipv4Addr::from(0xac10_0000 + (n << 8))
}

fn member(n: u32) -> FilterMember {
    let mut public_key = [0; 32];
    let (head, _) = public_key.split_at_mut(4);
    head.copy_from_slice(&n.to_be_bytes());
    FilterMember {
        node: NodeId(Uuid::from_u128(n.into())),
        public_key,
        addresses: vec![IpAddr::V4(address(n))],
        labels: [label(1, n % GROUPS), label(2, n % TAGS)].concat(),
    }
}

/// Builds a packet without payload; `transport_header` holds the first bytes after the IP header.
fn packet(from: u32, protocol: u8, transport_header: [u8; 14]) -> Vec<u8> {
    let mut packet = vec![0; 40];
    let parts: [(usize, &[u8]); 5] = [
        (0, &[0x45, 0, 0, 40]),
        (8, &[64, protocol]),
        (12, &address(from).octets()),
        (16, &subnet(from % SUBNETS).octets()),
        (20, &transport_header),
    ];
    for (at, bytes) in parts {
        packet.iter_mut().skip(at).zip(bytes).for_each(|(to, byte)| *to = *byte);
    }
    packet
}

/// Source and destination port of a packet that the rules allow.
const PORTS: [u8; 4] = [0xc0, 0, 0, 22];

/// `filter_packet`: nanoseconds to filter a packet of an established TCP connection, on a router
/// with 1,000 subnets.
pub(super) fn filter(_: &Bench) -> anyhow::Result<Sample> {
    measure_filter(6, tcp_header(0x02), tcp_header(0x10))
}

fn tcp_header(flags: u8) -> [u8; 14] {
    let [a, b, c, d] = PORTS;
    [a, b, c, d, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, flags]
}

/// `filter_packet_flows`: the speed of `filter_packet` with flow logs, as a percentage of that without. A shared host changes
/// its speed within a second, so short turns alternate, and the median pair counts.
pub(super) fn filter_flow_logs(bench: &Bench) -> anyhow::Result<Sample> {
    let time = |it: &Filter| time_packets(it, 6, tcp_header(0x02), tcp_header(0x10), TURN_PACKETS);
    let mut pairs = Vec::new();
    for turn in 0..(bench.length() * TURNS_FACTOR).as_secs().max(1) {
        // Each filter has its own hash seed, and thus its own collisions.
        let recorder = router_recorder()?;
        let plain = router_filter();
        let recording = router_filter().with_flow_recorder(recorder.clone());
        pairs.push(match turn % 2 {
            0 => TurnPair { without_ns: time(&plain)?, with_ns: time(&recording)? },
            _ => TurnPair { with_ns: time(&recording)?, without_ns: time(&plain)? },
        });

        recording.flush_flows();
        let records = recorder.unsent(usize::MAX).0.into_iter().flat_map(|report| report.records);
        let counted: u64 = records.map(|record| record.packets_sent).sum();
        ensure!(
            counted == u64::from(TURN_PACKETS + ACTIVE_PEERS),
            "{counted} packets were counted"
        );
    }

    pairs.sort_by(|a, b| a.percent().total_cmp(&b.percent()));
    let median = pairs.get(pairs.len() / 2).context("no turn has run")?;
    let TurnPair { with_ns, without_ns } = median;
    let keys = vec![("ns", format!("{with_ns:.2}")), ("ns_without", format!("{without_ns:.2}"))];
    Ok(Sample::new(median.percent(), keys))
}

/// The time for a packet, with flow logs and without.
struct TurnPair {
    with_ns: f64,
    without_ns: f64,
}

impl TurnPair {
    fn percent(&self) -> f64 {
        100.0 * self.without_ns / self.with_ns
    }
}

fn router_recorder() -> anyhow::Result<Arc<FlowRecorder>> {
    let prefixes =
        (0..SUBNETS).map(|n| Ok((format!("{}/24", subnet(n)).parse()?, PrefixAction::Route)));
    let routed = prefixes.collect::<anyhow::Result<PrefixTable>>()?;
    let scope = FlowScope { private: routed.clone(), routed, ..FlowScope::default() };
    let recorder = FlowRecorder::new(scope, 1, |_| cvlan_link::flows::unix_ms());
    for n in 1..MACHINES {
        let FilterMember { node, public_key, .. } = member(n);
        recorder.assign_address(address(n).into(), node, &public_key);
    }
    Ok(Arc::new(recorder))
}

/// `filter_packet_udp`: the same for a UDP flow.
pub(super) fn filter_udp(_: &Bench) -> anyhow::Result<Sample> {
    let [a, b, c, d] = PORTS;
    let udp = [a, b, c, d, 0, 20, 0, 0, 0, 0, 0, 0, 0, 0];
    measure_filter(17, udp, udp)
}

/// Measures the time to filter one packet of a flow that an earlier packet, `first_header`, established.
fn measure_filter(protocol: u8, first_header: [u8; 14], data: [u8; 14]) -> anyhow::Result<Sample> {
    let keys = vec![("rules", RULES.to_string()), ("subnets", SUBNETS.to_string())];
    Ok(Sample::new(time_packets(&router_filter(), protocol, first_header, data, PACKETS)?, keys))
}

fn router_filter() -> Filter {
    let end =
        |label: Vec<u8>| Some(v1::AccessEnd { any_of: vec![label], ..v1::AccessEnd::default() });
    let rule = |n: u32| v1::AccessRule {
        number: n + 1,
        name: format!("r{n}"),
        // The last rule allows the packets below.
        ports: vec![if n + 1 == RULES { "all".to_owned() } else { format!("tcp/{}", 1_000 + n) }],
        from: end(label(1, n % GROUPS)),
        to: end(label(3, n % SUBNETS)),
        ..v1::AccessRule::default()
    };
    let mut rules: Vec<_> = (0..RULES).map(rule).collect();
    if let Some(last) = rules.last_mut() {
        (last.from, last.to) = (end(label(2, 1)), end(Vec::new()));
    }
    let prefixes = (0..SUBNETS).map(|n| v1::AccessPrefix {
        prefix: format!("{}/24", subnet(n)),
        labels: label(3, n),
        route: LOCAL_ROUTER.to_owned(),
        routers: Vec::new(),
    });
    let (prefixes, exits) = (prefixes.collect(), Vec::new());
    let subnets = Some(v1::AccessSubnets { rules, prefixes, exits, separate: true });
    let rules = v1::AccessRules { subnets, ..v1::AccessRules::default() };
    let access = Access::from_rules(&rules, &BTreeSet::new(), 0);
    let members: Vec<_> = (1..MACHINES).map(member).collect();
    let memory = Arc::<FilterMemory>::default();
    Filter::new(access, Some(&member(0)), &members, memory)
}

/// Returns the nanoseconds for each packet.
fn time_packets(
    filter: &Filter,
    protocol: u8,
    first_header: [u8; 14],
    data: [u8; 14],
    count: u32,
) -> anyhow::Result<f64> {
    // All of these peers have the second tag.
    let peers: Vec<u32> = (0..ACTIVE_PEERS).map(|n| n * TAGS + 1).collect();
    let is_allowed = |peer: u32| {
        let packet = packet(peer, protocol, first_header);
        filter.allows_inbound(&packet, Some(&member(peer).public_key), 1)
    };
    ensure!(peers.iter().all(|peer| is_allowed(*peer)), "the rules deny the flow");
    let packets: Vec<_> = peers
        .iter()
        .map(|peer| (packet(*peer, protocol, data), member(*peer).public_key))
        .collect();
    let started = Instant::now();
    let mut passed = 0;
    for (n, (packet, key)) in (0..count).zip(packets.iter().cycle()) {
        passed += u32::from(filter.allows_inbound(
            black_box(packet),
            Some(key),
            u64::from(n / PACKETS_PER_MS),
        ));
    }
    let elapsed = started.elapsed();
    ensure!(passed == count, "{} packets were dropped", count - passed);
    Ok(elapsed.as_nanos() as f64 / f64::from(count))
}
