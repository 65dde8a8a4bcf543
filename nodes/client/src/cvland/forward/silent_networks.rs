//! Detects subnets that receive packets but never reply, for example behind a firewall that drops
//! them. No I/O.
//!
//! ```text
//!  attempted connections and pings sent ─► sets in the kernel ─┐
//!  replies of any kind ─► counters ────────────────────────────┴─► none in time, from enough hosts ─► probe ─► silent
//! ```
//! A single silent host says nothing about its subnet. Packets that expect no reply are ignored.
//! Several hosts may just be switched off, so `probe.rs` has the last word.

use super::firewall_drops::counters;
use cvlan_system::packet_filter::Attempt;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How long the kernel keeps an attempt after its last packet, in seconds. Attempts within 10
/// seconds count together, and the last one needs another [`REPLY_TIMEOUT`].
pub(super) const ATTEMPT_TTL_S: u64 = 15;
/// Time allowed for a host to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of unanswered hosts, or of unanswered attempts, that marks a subnet as silent. An attempt
/// is identified by source, host and port, so retries count once.
const SILENT_HOSTS_MIN: usize = 2;
const SILENT_ATTEMPTS_MIN: usize = 5;
/// Minimum interval between evaluations of the attempts.
const EVALUATION_INTERVAL: Duration = Duration::from_secs(2);

/// Detection state for all forwarded subnets.
#[derive(Default)]
pub(super) struct SilentNetworks {
    networks: BTreeMap<IpNet, Traffic>,
    /// When the attempts were last evaluated.
    last_evaluated: Option<Instant>,
}

#[derive(Default)]
struct Traffic {
    sent: u64,
    replies: u64,
    /// The time of the last reply or probe. Earlier attempts do not count.
    settled: Option<Instant>,
    /// When a packet was last sent to the subnet, if there has been no reply since.
    unanswered: Option<Instant>,
    /// Attempts since the last reply, with their hosts and start times.
    tried: BTreeMap<String, (IpAddr, Instant)>,
    is_probed: bool,
    is_silent: bool,
}

impl SilentNetworks {
    /// Returns true if [`SilentNetworks::evaluate`] needs the attempts: a subnet has been sent packets
    /// and has not replied yet.
    pub fn needs_attempts(&self, now: Instant) -> bool {
        let age = |at: Instant| now.saturating_duration_since(at);
        let is_open = |traffic: &Traffic| {
            let unanswered = traffic.unanswered.filter(|_| !traffic.is_silent);
            unanswered.is_some_and(|at| age(at) <= Duration::from_secs(ATTEMPT_TTL_S))
        };
        self.last_evaluated.is_none_or(|at| age(at) >= EVALUATION_INTERVAL)
            && self.networks.values().any(is_open)
    }

    /// Updates the state from the counters. `networks` is in counter order.
    pub fn count(&mut self, networks: &[IpNet], packets: &BTreeMap<String, u64>, now: Instant) {
        self.networks.retain(|network, _| networks.contains(network));
        for (number, network) in networks.iter().enumerate() {
            let ([_, sent], [replies, _]) = (counters(number, false), counters(number, true));
            let [sent, replies] =
                [sent, replies].map(|name| packets.get(&name).copied().unwrap_or_default());
            self.networks.entry(*network).or_default().count(sent, replies, now);
        }
    }

    /// Returns the subnets that need a probe, each with the hosts of its unanswered attempts. `attempts` comes from
    /// the kernel, and `networks` is sorted longest prefix first.
    pub fn evaluate(
        &mut self,
        networks: &[IpNet],
        attempts: &[Attempt],
        now: Instant,
    ) -> BTreeMap<IpNet, Vec<IpAddr>> {
        self.last_evaluated = Some(now);
        let remembered: BTreeSet<&str> = attempts.iter().map(|a| a.name.as_str()).collect();
        for traffic in self.networks.values_mut() {
            traffic.tried.retain(|name, _| remembered.contains(name.as_str()));
        }
        for attempt in attempts {
            let network = networks.iter().find(|network| network.contains(&attempt.host));
            if let Some(traffic) = network.and_then(|network| self.networks.get_mut(network)) {
                traffic.add_attempt(attempt, now);
            }
        }
        let all = self.networks.iter_mut();
        all.filter_map(|(network, traffic)| Some((*network, traffic.evaluate(now)?))).collect()
    }

    /// Takes the attempts that a probe could not explain. A reply during the probe overrides it.
    pub fn conclude(&mut self, network: &IpNet, unexplained: &[IpAddr], now: Instant) {
        if let Some(traffic) = self.networks.get_mut(network).filter(|traffic| traffic.is_probed) {
            traffic.tried.clear();
            traffic.settled = Some(now);
            traffic.is_probed = false;
            traffic.is_silent = are_enough(unexplained);
        }
    }

    /// Returns true if the subnet was found silent and has not replied since.
    pub fn is_silent(&self, network: &IpNet) -> bool {
        self.networks.get(network).is_some_and(|traffic| traffic.is_silent)
    }
}

impl Traffic {
    fn count(&mut self, sent: u64, replies: u64, now: Instant) {
        // Counters restart at 0 whenever the rules change.
        if replies != self.replies && replies > 0 {
            *self = Self { settled: Some(now), ..Self::default() };
        } else if sent != self.sent && sent > 0 {
            self.unanswered = Some(now);
        }
        (self.sent, self.replies) = (sent, replies);
    }

    fn add_attempt(&mut self, attempt: &Attempt, now: Instant) {
        let at = now.checked_sub(attempt.age).unwrap_or(now);
        if self.settled.is_none_or(|settled| at > settled) {
            self.tried.entry(attempt.name.clone()).or_insert((attempt.host, at));
        }
    }

    fn evaluate(&mut self, now: Instant) -> Option<Vec<IpAddr>> {
        let is_late = |at: Instant| now.saturating_duration_since(at) >= REPLY_TIMEOUT;
        let late = self.tried.values().filter(|(_, at)| is_late(*at)).map(|(host, _)| *host);
        let late = Vec::from_iter(late);
        let needs_probe = !self.is_silent && !self.is_probed && are_enough(&late);
        self.is_probed |= needs_probe;
        needs_probe.then_some(late)
    }
}

/// Returns true if unanswered attempts to these hosts say something about their subnet.
fn are_enough(hosts: &[IpAddr]) -> bool {
    BTreeSet::from_iter(hosts).len() >= SILENT_HOSTS_MIN || hosts.len() >= SILENT_ATTEMPTS_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time in seconds; total packets to 192.168.1.0/24 and replies; attempted hosts, each with
    /// the time of its last packet; and whether the subnet counts as silent.
    type Step<'a> = (u64, [u64; 2], &'a [(u8, u64)], bool);

    fn check(what: &str, steps: &[Step<'_>]) {
        let networks: [IpNet; 2] =
            ["192.168.1.0/24", "192.168.0.0/16"].map(|text| text.parse().unwrap());
        let [[_, sent], [replies, _]] = [false, true].map(|is_response| counters(0, is_response));
        let (mut silent, start) = (SilentNetworks::default(), Instant::now());
        for (second, counted, tried, is_silent) in steps {
            let now = start + Duration::from_secs(*second);
            let names = [sent.clone(), replies.clone()];
            silent.count(&networks, &names.into_iter().zip(*counted).collect(), now);
            let attempt = |(port, (host, at)): (usize, &(u8, u64))| Attempt {
                name: format!("{host}:{port}"),
                host: IpAddr::from([192, 168, 1, *host]),
                age: Duration::from_secs(second - at),
            };
            let attempts: Vec<Attempt> = tried.iter().enumerate().map(attempt).collect();
            for (network, hosts) in silent.evaluate(&networks, &attempts, now) {
                silent.conclude(&network, &hosts, now);
            }
            assert_eq!(silent.is_silent(&networks[0]), *is_silent, "{what}, second {second}");
            assert!(!silent.is_silent(&networks[1]), "{what}: the wider network");
        }
    }

    #[test]
    fn subnet_is_silent_if_several_hosts_or_attempts_get_no_reply() {
        let two: &[(u8, u64)] = &[(1, 0), (2, 1)];
        check(
            "two hosts",
            &[
                (1, [2, 0], two, false),
                (5, [2, 0], two, false),
                (6, [2, 0], two, true),
                (60, [2, 0], &[], true),
                // New rules restart the counters at 0.
                (61, [0, 0], &[], true),
                (70, [1, 1], &[(1, 70)], false),
            ],
        );
        check(
            "again and again",
            &[
                (1, [1, 0], &[(1, 1)], false),
                (8, [9, 0], &[(1, 8), (2, 7)], false),
                (12, [17, 0], &[(1, 12), (2, 12)], true),
            ],
        );
        let five: &[(u8, u64)] = &[(1, 0), (1, 0), (1, 0), (1, 0), (1, 0)];
        check("five ports", &[(1, [5, 0], five, false), (5, [5, 0], five, true)]);
    }

    #[test]
    fn other_traffic_patterns_raise_no_alarm() {
        let two: &[(u8, u64)] = &[(1, 0), (2, 1)];
        check("quiet", &[(0, [0, 0], &[], false), (60, [0, 0], &[], false)]);
        check("one host", &[(0, [1, 0], &[(1, 0)], false), (14, [9, 0], &[(1, 14)], false)]);
        check("one way", &[(0, [100, 0], &[], false), (60, [9_000, 0], &[], false)]);
        check("one host replies", &[(1, [2, 0], two, false), (2, [3, 1], two, false)]);
        check("a later reply", &[(3, [3, 1], two, false), (9, [3, 1], two, false)]);
        check("far apart", &[(0, [1, 0], &[(1, 0)], false), (16, [2, 0], &[(2, 11)], false)]);
        let late: &[(u8, u64)] = &[(1, 60), (2, 60)];
        check("silence before", &[(0, [1, 1], &[], false), (60, [3, 1], late, false)]);
    }

    #[test]
    fn attempts_are_read_only_while_a_reply_is_missing() {
        let network: [IpNet; 1] = ["192.168.1.0/24".parse().unwrap()];
        let [[_, sent], [replies, _]] = [false, true].map(|is_response| counters(0, is_response));
        let (mut silent, start) = (SilentNetworks::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let count = |silent: &mut SilentNetworks, second, counted: [u64; 2]| {
            let names = [sent.clone(), replies.clone()];
            silent.count(&network, &names.into_iter().zip(counted).collect(), at(second));
            silent.needs_attempts(at(second))
        };
        assert!(!count(&mut silent, 0, [0, 0]) && count(&mut silent, 1, [1, 0]));
        silent.evaluate(&network, &[], at(1));
        assert!(!count(&mut silent, 2, [2, 0]) && count(&mut silent, 3, [2, 0]));
        assert!(!count(&mut silent, 4, [2, 1]), "a reply has arrived");
        assert!(count(&mut silent, 5, [3, 1]) && !count(&mut silent, 30, [3, 1]));
    }
}
