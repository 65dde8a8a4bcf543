//! What a machine says of its packets on its stream. The log gets its faults, see `service/presence.rs`;
//! the rest stays in memory.

use cvlan_core::fault::{AGENT_OLD, HEALTH, faults_of_agent, ipv6_off};
use cvlan_proto::v1::{Fault, Health};
use std::time::{Duration, Instant};

/// Between two changes of a node's faults in the log. All of them are there within 5 s.
const PAUSE: Duration = Duration::from_secs(3);
/// The fault of a clone lasts this long after its last attempt. A clone retries within 10 s.
const DUPLICATE_HOLD: Duration = Duration::from_secs(30);
/// A clone is refused without another probe for this long.
const PROOF_LIFETIME: Duration = Duration::from_secs(60);

/// A clone that was refused in favour of this stream.
#[derive(Clone)]
struct Duplicate {
    fault: Fault,
    proven_at: Instant,
    refused_at: Instant,
}

/// The last report of a stream.
#[derive(Clone, Default)]
pub struct AgentHealth {
    /// How the machine reaches its peers.
    paths: Option<Box<Health>>,
    /// What its agent is too old for.
    of_agent: Vec<Fault>,
    /// `None` until the agent has said them.
    faults: Option<Vec<Fault>>,
    /// When the log last took a change of them.
    told: Option<Instant>,
    duplicate: Option<Box<Duplicate>>,
}

impl AgentHealth {
    /// The agent knows these features. An agent that reports no faults has none that are known.
    pub fn features_set(&mut self, features: &[String]) {
        self.of_agent = faults_of_agent(features);
        let reports = features.iter().any(|feature| feature == HEALTH);
        self.faults = self.faults.take().or_else(|| (!reports).then(Vec::new));
    }

    /// Takes a report.
    pub fn hear(&mut self, mut health: Health) {
        let ipv6_off = health.ipv6_off.take().unwrap_or_default().then(ipv6_off);
        self.faults = Some(ipv6_off.into_iter().chain(health.faults.drain(..)).collect());
        self.paths = Some(Box::new(health));
    }

    /// How the machine reaches its peers; `None` until it has said so.
    pub fn paths(&self) -> Option<Health> {
        self.paths.as_deref().cloned()
    }

    /// All that keeps its packets from passing; `None` until that is known.
    pub fn faults(&self) -> Option<Vec<Fault>> {
        let reported = self.faults.as_ref()?;
        let clone = self.duplicate.iter().filter(|it| it.refused_at.elapsed() < DUPLICATE_HOLD);
        let clone = clone.map(|duplicate| &duplicate.fault);
        Some(clone.chain(reported).chain(&self.of_agent).cloned().collect())
    }

    /// Records that a probe has found a clone.
    pub fn record_duplicate(&mut self, fault: Fault) {
        let now = Instant::now();
        self.duplicate = Some(Box::new(Duplicate { fault, proven_at: now, refused_at: now }));
    }

    /// Records another attempt of the clone. Returns false if no recent probe has found one.
    pub fn extend_duplicate(&mut self) -> bool {
        let recent = self.duplicate.as_mut().filter(|it| it.proven_at.elapsed() < PROOF_LIFETIME);
        recent.map(|duplicate| duplicate.refused_at = Instant::now()).is_some()
    }

    /// The agent is of a version that knows no routes.
    pub fn is_old(&self) -> bool {
        self.of_agent.iter().any(|fault| fault.code == AGENT_OLD)
    }

    /// The agent is of a version that knows no access rules, or no subnets in them.
    pub fn ignores_rules(&self) -> bool {
        !self.of_agent.is_empty()
    }

    /// The log has taken a change.
    pub fn told(&mut self) {
        self.told = Some(Instant::now());
    }

    /// How long the next change has to wait.
    pub fn pause(&self) -> Duration {
        self.told.map_or(Duration::ZERO, |at| PAUSE.saturating_sub(at.elapsed()))
    }
}
