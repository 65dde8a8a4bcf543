//! Separates the conversations that justify a rule from port scans, and from records that no rule can express.

use crate::evaluator::Evaluator;
use crate::recording::{Exchange, Host, Target, name_some};
use crate::suggest::vocabulary::Vocabulary;
use cvlan_core::name::plural;
use cvlan_core::policy::port::Port;
use std::collections::BTreeMap;

/// An initiator with more unanswered conversations is scanning. Fewer may be clients of a service that is down.
const PROBES_MAX: usize = 20;
/// A probe may repeat its packet. A one-way stream, such as syslog, has more.
const PROBE_PACKETS_MAX: u64 = 4;
/// The first ephemeral port of most systems.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// Conversations that get a rule and a warning.
type Doubt = (fn(&Exchange) -> bool, &'static str);
const DOUBTS: [Doubt; 2] = [
    (is_probe, "some ports never answered; remove them unless their service was down"),
    (
        is_negotiated,
        "some high ports were used only once; if they change each time, as in FTP, TFTP or RPC, allow their range",
    ),
];

#[derive(Default)]
pub(super) struct Evidence<'s> {
    pub(super) connections: Vec<&'s Exchange>,
    pub(super) pings: Vec<&'s Exchange>,
    /// They name the allowed conversations that get no rule, or one that may not last.
    pub(super) warnings: Vec<String>,
}

impl<'s> Evidence<'s> {
    pub(super) fn collect(evaluator: &Evaluator<'s>, vocabulary: &Vocabulary<'_>) -> Self {
        let Evaluator { tenant, recording, .. } = *evaluator;
        let mut probes = BTreeMap::<Host, usize>::new();
        for probe in recording.exchanges.iter().filter(|exchange| is_probe(exchange)) {
            *probes.entry(probe.from).or_default() += 1;
        }
        let can_name = |host| match host {
            Host::Node(id) => recording.node(tenant, id).is_some_and(|it| vocabulary.can_name(it)),
            Host::Address(..) | Host::Internet(_) => true,
        };

        let mut evidence = Self::default();
        let mut omitted = BTreeMap::<&str, Vec<&Exchange>>::new();
        for exchange in recording.exchanges.iter().filter(|exchange| !exchange.is_denied) {
            let list = if exchange.target == Target::Folded {
                omitted.entry("with too many ports to record").or_default()
            } else if is_probe(exchange) && probes.get(&exchange.from) > Some(&PROBES_MAX) {
                omitted.entry("of a port scan").or_default()
            } else if !can_name(exchange.from) || !can_name(exchange.to) {
                omitted.entry("of deleted nodes without a tag or an owner").or_default()
            } else if exchange.target == Target::Ping {
                &mut evidence.pings
            } else {
                &mut evidence.connections
            };
            list.push(exchange);
        }
        for (cause, list) in omitted {
            let count = plural(list.len(), "conversation");
            let examples = name_some(list.iter().map(|it| recording.describe(tenant, it)));
            evidence.warnings.push(format!("no rule was made for {count} {cause}: {examples}"));
        }

        for (is_doubtful, doubt) in DOUBTS {
            let list = Vec::from_iter(evidence.connections.iter().filter(|it| is_doubtful(it)));
            let examples = name_some(list.iter().map(|it| recording.describe(tenant, it)));
            evidence.warnings.extend((!list.is_empty()).then(|| format!("{doubt}: {examples}")));
        }
        evidence
    }
}

fn is_negotiated(exchange: &Exchange) -> bool {
    let Target::Port(Port::Tcp(port) | Port::Udp(port)) = exchange.target else { return false };
    port >= EPHEMERAL_PORT_MIN && exchange.connections <= 1
}

/// A TCP port responds to a probe with one packet, a reset or a SYN-ACK.
fn is_probe(exchange: &Exchange) -> bool {
    let responses_max = match exchange.target {
        Target::Port(Port::Tcp(_)) => exchange.connections,
        Target::Port(Port::Udp(_) | Port::Other) => 0,
        Target::Ping | Target::Folded => return false,
    };
    exchange.packets_received <= responses_max
        && exchange.packets_sent <= exchange.connections.saturating_mul(PROBE_PACKETS_MAX)
}
