//! From a tenant's policy, through the gateway's sync, to the verdicts of a model of VPP's ACLs.

use super::entries::{ACK, SYN};
use super::*;
use cvlan_base::id::{Epoch, RouteId, Seq};
use cvlan_base::policy::access::merge_self_entries;
use cvlan_base::policy::port::{Port, Ports};
use cvlan_base::rng::Rng;
use cvlan_base::sync::agent_feature::{GATEWAYS, INBOUND, LABELS, POLICY, SUBNETS};
use cvlan_core::gateway::GatewayCommand;
use cvlan_core::policy::analysis::explain::explain;
use cvlan_core::policy::subject::Subject;
use cvlan_core::policy::topology::Topology;
use cvlan_core::route::RouteCommand;
use cvlan_core::state::TenantState;
use cvlan_core::sync::{Output, Session, View};
use cvlan_core::testing::policy::{changed, request};
use cvlan_core::testing::{
    World, cvlan, cvlan_create, given, machine, node, node_create, tenant, user, vrouter,
    vrouter_joined,
};
use cvlan_core::vrouter::VRouterCommand;
use cvlan_core::{Actor, Command};
use cvlan_proto::v1::sync_frame::Frame;
use std::net::Ipv4Addr;
use std::sync::Arc;
use vpp_api_client::Prefix;
use vpp_api_client::acl::{AclAction, AclRule, IpProto};

const NET: u128 = 11;
const GATEWAY: u128 = 9_000;
const SITE: &str = "192.168.1.0/24";
const SITE_ROUTER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
const ROUTES: &str = "192.168.0.0/16 192.168.1.0/24 192.168.1.0/25 fd99::/62 fd99::/64 0.0.0.0/0";
const SAMPLES: &str = "192.168.9.1 192.168.1.1 192.168.1.76 192.168.1.77 192.168.1.200 8.8.8.8 \
                       fd99::1 fd99:0:0:1:aa00::1 fd99:0:0:3::1 fd99:0:0:4::1";
const SELECTORS: &str = "any any same-cvlan tag:t0 tag:t1 tag:t0+tag:t1 node:n1 node:n4 same-user 10.1.0.0/29 \
                         subnet:192.168.1.77 subnet:192.168.0.0/22 subnet:fd99::/63";

#[derive(Clone, Copy, Debug, PartialEq)]
struct Packet {
    from: IpAddr,
    to: IpAddr,
    proto: IpProto,
    /// Or the ICMP type and code. A non-initial fragment has none.
    ports: Option<(u16, u16)>,
    flags: u8,
}

impl Packet {
    fn new(from: IpAddr, to: IpAddr, proto: IpProto, ports: (u16, u16)) -> Self {
        Self { from, to, proto, ports: Some(ports), flags: SYN }
    }

    fn reply(self) -> Self {
        let ports = self.ports.map(|(from, to)| (to, from));
        Self { from: self.to, to: self.from, ports, flags: SYN | ACK, ..self }
    }

    fn matches(&self, rule: &AclRule) -> bool {
        let contains = |prefix: Prefix, address| {
            assert!(prefix.address.is_ipv4() || prefix.len.is_multiple_of(8), "{prefix}");
            IpNet::new(prefix.address, prefix.len).unwrap().contains(&address)
        };
        let has_ports = |(from, to)| {
            (rule.srcport_or_icmptype_first..=rule.srcport_or_icmptype_last).contains(&from)
                && (rule.dstport_or_icmpcode_first..=rule.dstport_or_icmpcode_last).contains(&to)
                && self.flags & rule.tcp_flags_mask == rule.tcp_flags_value
        };
        (rule.proto == IpProto::ANY
            || (rule.proto == self.proto && self.ports.is_none_or(has_ports)))
            && contains(rule.src_prefix, self.from)
            && contains(rule.dst_prefix, self.to)
    }

    fn action(&self, list: &[AclRule]) -> AclAction {
        let default = if list.is_empty() { AclAction::Permit } else { AclAction::Deny };
        list.iter().find(|rule| self.matches(rule)).map_or(default, |rule| rule.is_permit)
    }

    /// Without a session.
    fn passes(&self, acls: &Acls) -> bool {
        [&acls.output, &acls.input].iter().all(|list| self.action(list) != AclAction::Deny)
    }

    fn is_answered(&self, acls: &Acls) -> bool {
        self.action(&acls.input) == AclAction::PermitReflect || self.reply().passes(acls)
    }
}

/// A dual-stack CVLAN with a gateway on VPP. The first nodes are machines, the others devices.
fn world(machines: u128, nodes: u128) -> World {
    let mut w = given();
    w.register(machine(GATEWAY + 1)).unwrap();
    let enrolled = tenant_state(&w).nodes[&node(GATEWAY + 1)].clone();
    w.ok(cvlan_create(1, NET, "lab", "10.1.0.0/16", "fd01::/64"));
    vrouter_joined(&mut w, 1, "edge1");
    let request =
        v1::VRouterAboutRequest { version: "1".into(), connects_sites: true, ..Default::default() };
    w.ok(Command::Vrouter(VRouterCommand::About { id: vrouter(1), request }));
    let request = v1::GatewaySetRequest { vrouters: vec!["edge1".into()] };
    w.ok(Command::Gateway(GatewayCommand::Set { tenant: tenant(1), cvlan: cvlan(NET), request }));
    w.ok(Command::Gateway(GatewayCommand::Key {
        tenant: tenant(1),
        cvlan: cvlan(NET),
        vrouter: vrouter(1),
        node: node(GATEWAY),
        wg_key: [99; 32],
    }));

    for n in 1..=nodes {
        w.ok(node_create(1, NET, n, &format!("n{n}")));
    }
    for n in 1..=machines {
        let machine = Arc::make_mut(tenant_mut(&mut w).nodes.get_mut(&node(n)).unwrap());
        machine.enrolment = enrolled.enrolment.clone();
        machine.reached = enrolled.reached;
    }
    w
}

fn tenant_state(w: &World) -> &TenantState {
    &w.state.tenants[&tenant(1)]
}

fn tenant_mut(w: &mut World) -> &mut TenantState {
    Arc::make_mut(w.state.tenants.get_mut(&tenant(1)).unwrap())
}

fn set_tags(w: &mut World, n: u128, tags: &[u64], owner: u128) {
    let node = Arc::make_mut(tenant_mut(w).nodes.get_mut(&node(n)).unwrap());
    node.tags = tags.iter().map(|tag| format!("t{tag}")).collect::<Vec<_>>().into();
    node.owner = Some(user(owner));
}

fn set_policy(w: &mut World, wanted: &v1::PolicySetRequest) {
    let mut policy = changed(w, &Default::default(), wanted).unwrap();
    policy.revision = Seq(w.seq);
    tenant_mut(w).policy = Some(Arc::new(policy));
}

/// Returns false if the controller rejects the route.
fn add_route(w: &mut World, prefix: &str, via: u128) -> bool {
    let request = v1::RouteCreateRequest {
        prefix: prefix.into(),
        via: node(via).text(),
        ..Default::default()
    };
    let id = RouteId(uuid::Uuid::from_u128(w.seq.into()));
    w.when(Actor::System, Command::Route(RouteCommand::Create { tenant: tenant(1), id, request }))
        .is_ok()
}

/// Reads the gateway's first map. Its route to [`SITE`] stands for a site.
fn sync_gateway(w: &World) -> RulesInput {
    let features = [GATEWAYS, INBOUND, POLICY, LABELS, SUBNETS].map(str::to_owned).into();
    let hello = Frame::Hello(v1::Hello { features, ..Default::default() });
    let mut session = Session::new(node(GATEWAY), 0);
    session.handle(0, v1::SyncFrame { frame: Some(hello) }).unwrap();

    let view = View { epoch: Epoch([1; 16]), seq: Seq(w.seq), state: &w.state };
    let mut own = None;
    let mut peers = Vec::new();
    while let Some(Output::Send(sent)) = session.poll(0, view) {
        if let Some(Frame::Map(map)) = sent.frame {
            own = merge_self_entries(own, map.self_);
            peers.extend(map.peers);
        }
    }

    let mut external = ExternalNetworks::default();
    for network in cvlan_link::networks::parse(own.as_ref().unwrap().networks_plain.as_ref()) {
        if network.to_string() == SITE {
            external.sites.push(v1::VRouterSite {
                remote: SITE_ROUTER.to_string(),
                network: SITE.into(),
                ..Default::default()
            });
        } else {
            external.networks.push(network);
        }
    }
    RulesInput::new(&NetworkMap::new(own.as_ref(), &peers), &external).unwrap()
}

fn compile(w: &mut World, rules: &[&str]) -> Result<CompiledRules, RulesError> {
    set_policy(w, &request(rules));
    sync_gateway(w).compile(w.now_ms)
}

fn ipv4(w: &World, n: u128) -> IpAddr {
    tenant_state(w).nodes[&node(n)].ipv4.into()
}

fn pick<'t>(rng: &mut Rng, words: &'t str) -> &'t str {
    let words: Vec<&str> = words.split_whitespace().collect();
    words[rng.below(words.len() as u64) as usize]
}

fn random_world(rng: &mut Rng) -> World {
    let mut w = world(2, 6);
    for _ in 0..rng.below(8) {
        add_route(&mut w, pick(rng, ROUTES), [1, 2, GATEWAY][rng.below(3) as usize]);
    }

    let mut wanted = request(&[]);
    let selectors =
        |rng: &mut Rng| (0..=rng.below(2)).map(|_| pick(rng, SELECTORS).to_owned()).collect();
    for n in 0..=rng.below(6) {
        let mut rule = v1::PolicyRule {
            name: format!("r{n}"),
            from: selectors(rng),
            to: selectors(rng),
            ..Default::default()
        };
        let ports = if rng.one_in(3) { &mut rule.deny } else { &mut rule.allow };
        ports.push(pick(rng, "all all tcp tcp/22 tcp/20-30 tcp/50000 udp udp/22").to_owned());
        rule.except = if rng.one_in(5) { selectors(rng) } else { Vec::new() };
        rule.until = rng
            .one_in(8)
            .then(|| cvlan_proto::Timestamp { seconds: w.now_ms as i64 / 1000 + 60, nanos: 0 });
        wanted.rules.push(rule);
    }
    wanted.routers = Some(pick(rng, "include-subnets include-subnets separate").to_owned());
    set_policy(&mut w, &wanted);

    for n in 1..=6 {
        set_tags(&mut w, n, &[rng.below(3), 3 - rng.below(3)], rng.below(2).into());
    }
    w.now_ms += 60_000 * rng.below(2);
    w
}

/// An address has no subject if VPP does not forward to it. That includes the internet.
fn endpoints(tenant: &TenantState) -> Vec<(IpAddr, Option<Subject<'_>>)> {
    let mut all = Vec::new();
    for node in (1..=6).map(|n| &tenant.nodes[&node(n)]) {
        let addresses: [IpAddr; 2] = [node.ipv4.into(), node.ipv6.unwrap().into()];
        all.extend(addresses.map(|address| (address, Some(Subject::new(tenant, node)))));
    }

    let topology = Topology::of(tenant, cvlan(NET));
    for address in SAMPLES.split_whitespace().map(|text| text.parse().unwrap()) {
        let via = topology.longest_match(address).and(topology.carriers(address).first().copied());
        all.push((
            address,
            via.map(|via| Subject::external(tenant, &topology, address, Some(via))),
        ));
    }
    all
}

/// The first packets of connections, each with whether these ports allow it.
fn probes(from: IpAddr, to: IpAddr, open: &Ports) -> Vec<(Packet, bool)> {
    let packet = |proto, ports| Packet::new(from, to, proto, ports);
    let mut all = match from.is_ipv4() {
        true => vec![
            (packet(IpProto::ICMP, (8, 0)), !open.is_empty()),
            (packet(IpProto::GRE, (0, 0)), open.contains(Port::Other)),
        ],
        false => vec![
            (packet(IpProto::ICMP6, (128, 0)), !open.is_empty()),
            (packet(IpProto::GRE, (0, 0)), *open == Ports::all()),
        ],
    };
    // The sender chooses its source port, and may pose as a server.
    for ports in [(40_000, 22), (22, 30), (22, 31), (22, 50_000), (50_000, 40_000)] {
        all.push((packet(IpProto::TCP, ports), open.contains(Port::Tcp(ports.1))));
        all.push((packet(IpProto::UDP, ports), open.contains(Port::Udp(ports.1))));
    }
    all
}

#[test]
fn acls_agree_with_explain() {
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 2_000 } else { 100 };
    let mut open_subnets = 0;
    for seed in 0..seeds {
        let w = random_world(&mut Rng(seed));
        let policy = tenant_state(&w).policy();
        let acls = &sync_gateway(&w).compile(w.now_ms).unwrap().acls[&Attachment::POLICY];
        let all = endpoints(tenant_state(&w));
        let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (from, to)));
        for ((from, source), (to, destination)) in pairs {
            if from == to || from.is_ipv4() != to.is_ipv4() {
                continue;
            }
            let subjects = source.as_ref().zip(destination.as_ref());
            let open = subjects
                .map(|(from, to)| explain(&policy, from, to, w.now_ms).open)
                .unwrap_or_default();
            open_subnets += u64::from(!open.is_empty() && SAMPLES.contains(&to.to_string()));

            for (packet, is_open) in probes(*from, *to, &open) {
                assert_eq!(packet.passes(acls), is_open, "seed {seed}: {packet:?}: {policy:?}");
                assert!(!is_open || packet.is_answered(acls), "seed {seed}: {packet:?}");
            }
        }
    }
    assert!(open_subnets > seeds, "only {open_subnets} connections to subnets are open");
}

#[test]
fn deny_cuts_an_open_connection_although_the_opposite_direction_is_allowed() {
    let mut w = world(0, 2);
    let rules =
        compile(&mut w, &["a allow all from any to any", "b deny tcp/22 from node:n1 to node:n2"])
            .unwrap();
    let segment =
        Packet { flags: ACK, ..Packet::new(ipv4(&w, 1), ipv4(&w, 2), IpProto::TCP, (40_000, 22)) };
    let acls = &rules.acls[&Attachment::POLICY];

    assert!(!segment.passes(acls));
    assert_eq!(segment.reply().action(&acls.input), AclAction::Permit, "it creates no session");
    assert!(!Packet { ports: None, ..segment }.passes(acls));
}

#[test]
fn udp_fragments_pass_only_between_the_ends_of_a_rule() {
    let mut w = world(0, 3);
    let rules = compile(&mut w, &["a allow udp/53 from node:n1 to node:n2"]).unwrap();
    for (from, to, passes) in [(1, 2, true), (2, 1, true), (3, 2, false), (2, 3, false)] {
        let fragment = Packet {
            ports: None,
            ..Packet::new(ipv4(&w, from), ipv4(&w, to), IpProto::UDP, (0, 0))
        };
        assert_eq!(fragment.passes(&rules.acls[&Attachment::POLICY]), passes, "{from} to {to}");
    }
}

#[test]
fn only_the_router_with_the_longest_match_may_use_a_source_address() {
    let mut w = world(1, 2);
    for (prefix, via) in [("192.168.0.0/16", 1), (SITE, GATEWAY), ("192.168.1.0/25", GATEWAY)] {
        assert!(add_route(&mut w, prefix, via));
    }
    let rules = compile(&mut w, &["a allow tcp from any to any"]).unwrap();

    for (source, expected) in [
        ("192.168.9.1".parse().unwrap(), [true, false, false]),
        ("192.168.1.200".parse().unwrap(), [false, true, false]),
        ("192.168.1.1".parse().unwrap(), [false, false, true]),
        (ipv4(&w, 2), [false; 3]),
        (ipv4(&w, GATEWAY), [false; 3]),
    ] {
        let packet = Packet::new(source, ipv4(&w, 1), IpProto::TCP, (1, 1));
        let found = [
            rules.subnets.values().flatten().any(|prefix| prefix.contains(&source)),
            packet.passes(&rules.acls[&Attachment::Site(SITE_ROUTER)]),
            packet.passes(&rules.acls[&Attachment::LAN]),
        ];
        assert_eq!(found, expected, "{source}");
    }

    let multicast = "224.0.0.1".parse().unwrap();
    for (destination, port, passes) in [
        (ipv4(&w, 1), 500, true),
        (ipv4(&w, GATEWAY), 53, true),
        (ipv4(&w, GATEWAY), 500, false),
        (multicast, 4500, false),
    ] {
        let packet =
            Packet::new("192.168.1.200".parse().unwrap(), destination, IpProto::UDP, (1, port));
        assert_eq!(
            packet.passes(&rules.acls[&Attachment::Site(SITE_ROUTER)]),
            passes,
            "{destination} {port}"
        );
    }
}

#[test]
fn dns_only_device_reaches_only_the_gateway_with_and_without_rules() {
    let mut w = world(0, 2);
    set_policy(&mut w, &request(&["a allow udp from any to any"]));
    let expired = "10.1.0.77".parse().unwrap();
    let mut input = RulesInput { dns_only: vec![expired], ..sync_gateway(&w) };
    let dns = crate::vpp::name_server::address(&input.own_addresses).unwrap().addr();

    for access in [input.own.access.take(), None] {
        input.own.access = access;
        let acls = &input.compile(0).unwrap().acls[&Attachment::POLICY];
        for (from, to, passes) in
            [(expired, dns, true), (expired, ipv4(&w, 1), false), (ipv4(&w, 1), ipv4(&w, 2), true)]
        {
            let packet = Packet::new(from, to, IpProto::UDP, (40_000, 53));
            assert_eq!(
                [packet.passes(acls), packet.reply().passes(acls)],
                [passes; 2],
                "{packet:?}"
            );
        }
    }
}

#[test]
fn large_interleaved_groups_open_the_same_ports_until_they_do_not_fit() {
    for (machines, nodes, is_compact) in
        [(398, 400, Ok(false)), (0, 500, Ok(true)), (0, 700, Err(RulesError::TooLarge))]
    {
        let mut w = world(machines, nodes);
        (1..=nodes).for_each(|n| set_tags(&mut w, n, &[n as u64 % 2], 0));
        assert!(compile(&mut w, &["a allow tcp from any to any"]).unwrap().entry_count() < 100);

        let rules = compile(&mut w, &["a allow tcp/22 from tag:t0 to tag:t1"]);
        assert_eq!(rules.clone().map(|rules| rules.is_compact), is_compact);
        let Ok(rules) = rules else { continue };
        for (from, to, passes) in [(400, 1, true), (2, 399, true), (399, 1, false)] {
            let acls = &rules.acls[&Attachment::POLICY];
            let packet = Packet::new(ipv4(&w, from), ipv4(&w, to), IpProto::TCP, (40_000, 22));
            assert_eq!(packet.passes(acls), passes, "{from} to {to}");
            assert!(!passes || packet.is_answered(acls));
            assert!(!Packet { flags: SYN, ..packet.reply() }.passes(acls));
        }
    }
}
