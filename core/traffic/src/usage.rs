//! Sums the recorded conversations that each rule has decided or matches.

use crate::evaluator::{Evaluator, LiveRule, Path, Role};
use crate::recording::{Exchange, Pair, Recording, Target, name_some};
use crate::unobserved::{SilentEndpoints, node_names};
use cvlan_core::id::CvlanId;
use cvlan_core::name::plural;
use cvlan_core::policy::analysis::check::PolicySnapshot;
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::rule::Effect;
use cvlan_core::rules::{timestamp, timestamp_ms};
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

const DAY_MS: u64 = 24 * 3_600_000;
/// A shorter record misses weekly traffic, so it cannot show that a rule is unused.
const RECORD_MIN_DAYS: u64 = 7;

const USED: &str = "used";
const UNUSED: &str = "unused";
pub(crate) const UNKNOWN: &str = "unknown";

#[derive(Clone, Default)]
struct Tally<'s> {
    conversations: u32,
    connections: u64,
    last_ms: Option<u64>,
    /// The conversation with the most connections. It is a ping only if all are.
    busiest: Option<&'s Exchange>,
    /// A conversation that the rule matches on some of its paths or ports.
    possible: Option<&'s Exchange>,
}

impl<'s> Tally<'s> {
    fn add(&mut self, exchange: &'s Exchange) {
        self.conversations += 1;
        self.connections = self.connections.saturating_add(exchange.connections);
        self.last_ms = self.last_ms.max(Some(exchange.last_ms));
        let both = [exchange].into_iter().chain(self.busiest);
        self.busiest = both.max_by_key(|it| (it.target != Target::Ping, it.connections));
    }
}

/// One item for each live rule, in the policy's order. Overlapping rules each count a conversation.
pub fn usage(
    snapshot: PolicySnapshot<'_>,
    recording: &Recording,
    now_ms: u64,
) -> Vec<v1::RuleUsage> {
    usage_of(&Evaluator::new(snapshot, recording, now_ms))
}

/// Like [`usage`], for an administrator who looks for rules to delete. It marks the results of a young record as too early.
pub fn review(
    snapshot: PolicySnapshot<'_>,
    recording: &Recording,
    coverage: &v1::FlowCoverage,
    now_ms: u64,
) -> Vec<v1::RuleUsage> {
    let evaluator = Evaluator::new(snapshot, recording, now_ms);
    let tenant = evaluator.tenant;
    let young = young_cvlans(tenant, coverage);
    let is_all_young = !young.is_empty() && young.len() >= coverage.cvlans_on.len();
    let nodes = tenant.nodes.values().filter(|node| young.contains(&node.cvlan));
    let endpoints = SilentEndpoints::of(&evaluator, &nodes.map(|node| node.id).collect());

    let mut items = usage_of(&evaluator);
    let unused = evaluator.rules.iter().zip(&mut items).filter(|(_, item)| item.state == UNUSED);
    for (live, item) in unused {
        if is_all_young || young.iter().any(|cvlan| endpoints.has_destination(live, *cvlan)) {
            item.too_early = Some(true);
            item.detail = format!("flow logs have been on for less than {RECORD_MIN_DAYS} days");
        } else if live.rule.effect == Effect::Allow {
            item.needs_review = Some(true);
        }
    }
    items
}

/// The CVLANs whose flow logs were turned on shortly before the end of the queried time.
fn young_cvlans(tenant: &TenantState, coverage: &v1::FlowCoverage) -> BTreeSet<CvlanId> {
    let until_ms = coverage.until.as_ref().map_or(0, timestamp_ms);
    let young = coverage.starts.iter().filter(|start| {
        until_ms < start.since.as_ref().map_or(0, timestamp_ms) + RECORD_MIN_DAYS * DAY_MS
    });
    young.filter_map(|start| tenant.cvlan_names.get(start.cvlan.as_str()).copied()).collect()
}

fn usage_of(evaluator: &Evaluator<'_>) -> Vec<v1::RuleUsage> {
    let recording = evaluator.recording;
    let silent = SilentEndpoints::of(evaluator, &(&recording.unobserved | &recording.incomplete));
    let rules = evaluator.rules.iter().zip(tally(evaluator)).map(|(live, tally)| {
        let (state, detail) = classify(evaluator, &silent, live, &tally);
        v1::RuleUsage {
            rule: live.rule.name.to_string(),
            state: state.to_owned(),
            last_used_at: tally.last_ms.map(timestamp),
            conversations: tally.conversations,
            connections: tally.connections,
            detail,
            needs_review: None,
            too_early: None,
        }
    });
    rules.collect()
}

fn tally<'s>(evaluator: &Evaluator<'s>) -> Vec<Tally<'s>> {
    let mut tallies = vec![Tally::default(); evaluator.rules.len()];
    for exchange in &evaluator.recording.exchanges {
        let recorded = evaluator.recorded_rules(exchange).into_iter();
        let mut rules = BTreeMap::from_iter(recorded.map(|live| (live.index, true)));
        for pair in evaluator.recording.evidenced(exchange) {
            for (index, is_certain) in matching_rules(evaluator, pair, exchange) {
                *rules.entry(index).or_default() |= is_certain;
            }
        }
        for (index, is_certain) in rules {
            match tallies.get_mut(index) {
                Some(tally) if is_certain => tally.add(exchange),
                Some(tally) => tally.possible = Some(exchange),
                None => {}
            }
        }
    }
    tallies
}

/// The index of each rule, and whether it matches on all paths and ports.
fn matching_rules(
    evaluator: &Evaluator<'_>,
    pair: Pair,
    exchange: &Exchange,
) -> impl Iterator<Item = (usize, bool)> {
    let paths = evaluator.paths(pair);
    let mut certain_paths = BTreeMap::<usize, usize>::new();
    for path in &paths {
        for live in deciding(path, exchange) {
            let has_ports = exchange.target != Target::Folded || live.ports == Ports::all();
            *certain_paths.entry(live.index).or_default() +=
                usize::from(has_ports && path.is_active());
        }
    }
    let active = paths.iter().filter(|path| path.is_active()).count().max(1);
    certain_paths.into_iter().map(move |(index, count)| (index, count == active))
}

fn matches_erased(evaluator: &Evaluator<'_>, live: &LiveRule<'_>) -> bool {
    let mut endpoints =
        evaluator.recording.erased.iter().flat_map(|host| evaluator.endpoints(*host).to_vec());
    let roles = [true, false].map(|is_source| Role { is_source, is_same_user: false });
    endpoints.any(|it| roles.iter().any(|role| evaluator.matching(&it, *role).contains(live.index)))
}

fn deciding<'e, 's>(path: &Path<'e, 's>, exchange: &Exchange) -> Vec<&'e LiveRule<'s>> {
    if exchange.is_denied {
        return path.denying(exchange.target);
    }
    let mut rules = path.allowing(exchange.target);
    // One rule is enough for a ping. Otherwise a monitor would make every rule look used.
    if exchange.target == Target::Ping {
        rules.truncate(1);
    }
    rules
}

/// The rule's state, and the reason.
fn classify<'s>(
    evaluator: &Evaluator<'s>,
    silent: &SilentEndpoints<'_, 's>,
    live: &LiveRule<'s>,
    tally: &Tally<'s>,
) -> (&'static str, String) {
    let describe = |exchange| evaluator.recording.describe(evaluator.tenant, exchange);
    if let Some(busiest) = tally.busiest {
        let kind = if busiest.target == Target::Ping { "only pings: " } else { "" };
        let others = match tally.conversations as usize - 1 {
            0 => String::new(),
            count => format!(" and {}", plural(count, "other conversation")),
        };
        return (USED, format!("{kind}{}{others}", describe(busiest)));
    }
    if let Some(possible) = tally.possible {
        return (UNKNOWN, format!("the rule may apply to {}", describe(possible)));
    }

    let cvlans = silent.unlogged_cvlans(live);
    let Evaluator { recording, tenant, .. } = evaluator;
    if recording.is_lost(tenant) || cvlans.iter().any(|id| recording.lost.contains(id)) {
        return (UNKNOWN, "flow logs are missing for a part of this period".to_owned());
    }
    let cvlans = Vec::from_iter(cvlans.iter().filter_map(|id| evaluator.tenant.cvlans.get(id)));
    if !cvlans.is_empty() {
        let names = name_some(cvlans.iter().map(|cvlan| &cvlan.record.name));
        return (UNKNOWN, format!("flow logs are off in {names}"));
    }
    let nodes = node_names(&silent.ends(live, |_, _| true));
    if !nodes.is_empty() {
        return (UNKNOWN, format!("records are missing between {}", name_some(nodes.iter())));
    }
    if matches_erased(evaluator, live) {
        return (UNKNOWN, "the rule may match flow logs that were erased".to_owned());
    }
    match live.rule.effect {
        Effect::Allow => (UNUSED, "no recorded conversation".to_owned()),
        Effect::Deny => (UNUSED, "no recorded attempt; the rule still protects".to_owned()),
    }
}
