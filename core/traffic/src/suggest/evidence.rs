//! Separates the conversations that justify a rule from port scans, and from records that no rule can express.

use crate::evaluator::Evaluator;
use crate::recording::{Exchange, Pair, Target, name_all};
use crate::scans::Scans;
use crate::suggest::handovers::Handovers;
use crate::suggest::narrowing::ports_with;
use crate::suggest::vocabulary::Vocabulary;
use cvlan_core::name::plural;
use cvlan_core::policy::port::{Port, Ports};
use std::collections::{BTreeMap, BTreeSet};

/// A client repeats its first packet before it gives up.
const ATTEMPT_PACKETS_MAX: u64 = 4;
/// The first ephemeral port of most systems.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// Conversations that get a rule and a warning.
type Doubt = (fn(&Exchange) -> bool, &'static str);
const DOUBTS: [Doubt; 2] = [
    (
        is_unanswered,
        "some ports never answered; remove them from the suggested rules, unless the service \
         was down or sends no replies, like syslog",
    ),
    (
        is_negotiated,
        "some high ports were used only once; if the application picks a new port each time, as \
         FTP, TFTP and RPC do, allow its whole port range",
    ),
];

#[derive(Default)]
pub(super) struct Evidence<'s> {
    pub(super) connections: Vec<&'s Exchange>,
    pub(super) pings: Vec<&'s Exchange>,
    /// No selector can name one of their ends.
    pub(super) nameless: Vec<&'s Exchange>,
    /// They name the allowed conversations that get no rule, or one that may not last.
    pub(super) warnings: Vec<String>,
}

impl<'s> Evidence<'s> {
    pub(super) fn collect(evaluator: &Evaluator<'s>, vocabulary: &Vocabulary<'_>) -> Self {
        let recording = evaluator.recording;
        let scans = Scans::of(recording);
        let handovers = Handovers::of(evaluator);
        let can_name = |pair: Pair| pair.into_iter().all(|host| vocabulary.can_name(host));

        let mut evidence = Self::default();
        let mut omitted = BTreeMap::<&str, Vec<&Exchange>>::new();
        for exchange in recording.exchanges.iter().filter(|exchange| !exchange.is_denied) {
            let list = if exchange.target == Target::Folded && !exchange.is_answered {
                omitted.entry("with too many ports to record").or_default()
            } else if scans.is_probe(exchange) {
                omitted.entry("of a port scan").or_default()
            } else if handovers.is_leftover(exchange) {
                omitted.entry("that a former owner of the node opened").or_default()
            } else if !exchange.pairs().any(can_name) {
                evidence.nameless.push(exchange);
                omitted
                    .entry("of deleted users, or of deleted nodes without a tag or an owner")
                    .or_default()
            } else if exchange.target == Target::Ping {
                &mut evidence.pings
            } else {
                &mut evidence.connections
            };
            list.push(exchange);
        }
        for (cause, list) in omitted {
            let count = plural(list.len(), "conversation");
            let pairs = describe_all(evaluator, &list);
            evidence.warnings.push(format!("no rule was made for {count} {cause}: {pairs}"));
        }

        for (is_doubtful, doubt) in DOUBTS {
            let list =
                Vec::from_iter(evidence.connections.iter().copied().filter(|it| is_doubtful(it)));
            let pairs = describe_all(evaluator, &list);
            evidence.warnings.extend((!list.is_empty()).then(|| format!("{doubt}: {pairs}")));
        }
        evidence.warnings.extend(evidence.identity_warning(evaluator));
        evidence
    }

    /// The allowed conversations, except for scans.
    pub(super) fn all(&self) -> impl Iterator<Item = &'s Exchange> {
        self.connections.iter().chain(&self.pings).chain(&self.nameless).copied()
    }

    fn identity_warning(&self, evaluator: &Evaluator<'s>) -> Option<String> {
        let hosts = self.all().flat_map(Exchange::pairs).flatten();
        let formers =
            hosts.filter_map(|host| evaluator.recording.former(host)).filter(|it| !it.is_continued);
        let names = BTreeSet::from_iter(formers.map(|former| &former.node.name));
        let text = "these nodes had another owner or other tags when their traffic was recorded. The \
             suggested rules name the former owner or tags, so check that the nodes keep the \
             access they need";
        (!names.is_empty()).then(|| format!("{text}: {}", name_all(names.iter())))
    }
}

/// Each pair once, with its ports as ranges: `web to db on tcp/1-200 udp/53`.
fn describe_all(evaluator: &Evaluator<'_>, exchanges: &[&Exchange]) -> String {
    let Evaluator { tenant, recording, .. } = evaluator;
    let mut by_pair = BTreeMap::<_, Ports>::new();
    let mut others = BTreeSet::new();
    for exchange in exchanges {
        if let Target::Port(port @ (Port::Tcp(_) | Port::Udp(_))) = exchange.target {
            let names = [exchange.from, exchange.to].map(|host| recording.host_name(tenant, host));
            by_pair.entry(names).or_default().add(&ports_with(port));
        } else {
            others.insert(recording.describe(tenant, exchange));
        }
    }
    let pairs = by_pair
        .iter()
        .map(|([from, to], ports)| format!("{from} to {to} on {ports}").replace(',', ""));
    others.extend(pairs);
    name_all(others.iter())
}

fn is_negotiated(exchange: &Exchange) -> bool {
    let Target::Port(Port::Tcp(port) | Port::Udp(port)) = exchange.target else { return false };
    port >= EPHEMERAL_PORT_MIN && exchange.connections <= 1
}

/// A one-way stream of datagrams, such as syslog, needs no answer.
fn is_unanswered(exchange: &Exchange) -> bool {
    !exchange.is_answered
        && exchange.packets_sent <= exchange.connections.saturating_mul(ATTEMPT_PACKETS_MAX)
}
