//! Seeded traffic amid changes of owners, tags and groups, with gaps and scans. The oracle is `explain`, in the state of each time.

use super::properties::{NODES, passes, pick, relabel, subject};
use super::{ALLOW_ALL, Company};
use crate::recording::{Exchange, Host, Target};
use crate::usage::usage;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::explain::explain;
use cvlan_core::policy::port::Port;
use cvlan_core::rng::Rng;
use cvlan_core::state::TenantState;
use std::sync::Arc;

const SEEDS: u64 = 40;
const PORTS: [Port; 3] = [Port::Tcp(22), Port::Tcp(5432), Port::Udp(514)];
const SCANNED_PORTS: std::ops::Range<u16> = 33_434..33_464;
const RULES: [&str; 5] = [
    ALLOW_ALL,
    "oncall allow tcp from group:dba to any",
    "app allow postgres from tag:web to tag:db",
    "ann allow tcp/22 from user:ann to any",
    "logs allow udp from any to any",
];

/// An allowed conversation that was answered or repeated.
struct Fact {
    then: Arc<TenantState>,
    exchange: Exchange,
}

struct History {
    company: Company,
    facts: Vec<Fact>,
    suggested: Policy,
    warnings: String,
}

/// The names of the rules that allow the port.
fn allowing(tenant: &TenantState, policy: &Policy, pair: [Host; 2], port: Port) -> Vec<String> {
    let [from, to] = pair.map(|host| subject(tenant, host));
    let rules = explain(policy, &from, &to, 0).rules.into_iter().map(|it| it.rule);
    rules
        .filter(|it| policy.ports(&it.ports).contains(port))
        .map(|it| it.name.to_string())
        .collect()
}

/// Returns `None` if the rules deny it.
fn converse(company: &mut Company, [from, to]: [&str; 2], port: Port) -> Option<Exchange> {
    company.record(&format!("{from} {to} {port}"));
    let mut exchange = company.recording.exchanges.pop()?;
    exchange.rules = allowing(company.tenant(), &company.policy, exchange.last_pair, port);
    exchange.rules.truncate(1);
    if let Port::Udp(_) = port {
        exchange.is_answered = false;
        exchange.connections = if PORTS.contains(&port) { 5 } else { 1 };
        exchange.packets_sent = exchange.connections;
    }
    passes(company.tenant(), &company.policy, &exchange).then_some(exchange)
}

impl History {
    fn random(base: &Company, rng: &mut Rng) -> Self {
        let mut company = base.copy();
        company.set_rules(&Vec::from_iter(RULES.into_iter().filter(|_| !rng.one_in(3))));
        let mut facts = Vec::new();
        let mut recorded = Vec::new();
        for _ in 0..3 {
            let then = Arc::new(company.tenant().clone());
            for _ in 0..5 {
                let names = [pick(rng, NODES), pick(rng, NODES)];
                let Some(exchange) = converse(&mut company, names, PORTS[rng.below(3) as usize])
                else {
                    continue;
                };
                recorded.push((then.clone(), exchange.clone()));
                facts.push(Fact { then: then.clone(), exchange });
                if rng.one_in(8) {
                    let probes = SCANNED_PORTS
                        .filter_map(|port| converse(&mut company, names, Port::Udp(port)));
                    recorded.extend(probes.map(|probe| (then.clone(), probe)));
                }
            }
            relabel(&mut company, rng);
            company.set_dba(1 + u128::from(rng.below(3)));
        }

        // Both ends lose the record of this conversation.
        let names = [pick(rng, NODES), pick(rng, NODES)];
        if let Some(exchange) = converse(&mut company, names, PORTS[0]).filter(|_| rng.one_in(2)) {
            let ids = names.map(|name| company.id(name));
            company.recording.losses.extend(ids.map(|id| (id, vec![0..=1])));
            company.recording.incomplete.extend(ids);
            facts.push(Fact { then: Arc::new(company.tenant().clone()), exchange });
        }
        for (index, (then, exchange)) in recorded.into_iter().enumerate() {
            company.recording.exchanges.push(exchange);
            company.date(index, &then);
        }
        let (suggestion, suggested) = company.suggest();
        Self { company, facts, suggested, warnings: suggestion.warnings.join("\n") }
    }

    /// Returns true if today's node is the recorded user's, or is the recorded server in the same role.
    fn is_recorded(&self, fact: &Fact, recorded: Host, host: Host) -> bool {
        let [Host::Node(recorded), Host::Node(id)] = [recorded, host] else { return false };
        let then = &fact.then.nodes[&recorded];
        let today = &self.company.tenant().nodes[&id];
        match then.is_personal() {
            true => then.owner == today.owner,
            false => id == recorded && (then.tags.iter().all(|it| today.tags.contains(it))),
        }
    }

    fn has_warning(&self, kind: &str, rule: &str) -> bool {
        let mut lines = self.warnings.lines().filter(|line| line.starts_with(kind));
        lines.any(|line| line.split([' ', ',']).any(|word| word == rule))
    }

    /// Returns the number of open ports that needed a record.
    fn check_openings(&self, pair: [Host; 2], context: &str) -> usize {
        let ports = PORTS.into_iter().chain([Port::Udp(SCANNED_PORTS.start)]);
        let needing = ports.filter(|port| {
            let mut rules = allowing(self.company.tenant(), &self.suggested, pair, *port);
            rules.retain(|rule| !self.has_warning("rules kept", rule));
            assert!(
                rules.is_empty() || PORTS.contains(port),
                "{rules:?} open a scanned port, {context}"
            );
            assert!(
                rules.is_empty() || matches!(pair[1], Host::Node(_)),
                "{rules:?} open a subnet, {context}"
            );

            rules.retain(|rule| !self.has_warning("rules that open more", rule));
            let mut facts =
                self.facts.iter().filter(|it| it.exchange.target == Target::Port(*port));
            let is_recorded = facts.any(|it| {
                (0..2).all(|end| self.is_recorded(it, it.exchange.last_pair[end], pair[end]))
            });
            assert!(
                rules.is_empty() || is_recorded,
                "{rules:?} open {port} without a record, {context}"
            );
            !rules.is_empty()
        });
        needing.count()
    }
}

#[test]
fn a_record_is_evidence_for_the_identities_of_its_time() {
    let base = Company::new();
    let mut openings = 0;
    for seed in 0..SEEDS {
        let history = History::random(&base, &mut Rng(seed));
        let History { company, facts, suggested, warnings } = &history;
        let context = format!("seed {seed}: {warnings}");
        let usage = usage(company.snapshot(), &company.recording, 0);
        for Fact { then, exchange } in facts {
            let deciding = usage.iter().find(|it| exchange.rules.contains(&it.rule)).unwrap();
            assert_ne!(
                deciding.state, "unused",
                "{} has decided a connection, {context}",
                deciding.rule
            );
            assert!(passes(then, suggested, exchange), "it blocks {exchange:?}, {context}");
        }

        let sources = NODES.split(' ').filter(|_| !warnings.contains("the policy is unchanged"));
        for from in sources {
            for to in NODES.split(' ').chain(["192.168.1.7"]).filter(|to| *to != from) {
                openings += history.check_openings([from, to].map(|it| company.host(it)), &context);
            }
        }
    }
    assert!(openings as u64 > 2 * SEEDS, "too few cases: {openings}");
}
