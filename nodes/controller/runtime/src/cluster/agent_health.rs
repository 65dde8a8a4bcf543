//! The health that an agent reports on its sync stream. Faults go to the event log (see
//! `service/agents/presence.rs`); the rest stays in memory.

use cvlan_core::fault::{
    AGENT_OLD, HEALTH, SSH_BROKEN, SSH_UNVOUCHED, faults_of_agent, ipv6_off, new_fault,
    ssh_fault_of_agent, translation_fault_of_agent,
};
use cvlan_core::ssh_state::{SshRecord, SshServerState, SshSource};
use cvlan_core::sync::agent_feature::{NAMES, SSH, VOUCH};
use cvlan_proto::v1::{Fault, Health, LockReport, RelayReport};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Minimum interval between changes of a node's faults in the log. Every fault is logged within 5
/// s.
const FAULT_COMMIT_INTERVAL: Duration = Duration::from_secs(3);
/// The fault of a clone lasts this long after its last attempt. A clone retries within 10 s.
const DUPLICATE_HOLD: Duration = Duration::from_secs(30);
/// A clone is rejected without another probe for this long.
const PROOF_LIFETIME: Duration = Duration::from_secs(60);

/// A clone that was rejected in favour of this stream.
#[derive(Clone)]
struct Duplicate {
    fault: Fault,
    proven_at: Instant,
    rejected_at: Instant,
}

/// The latest report on a stream.
#[derive(Clone, Default)]
pub struct AgentHealth {
    /// The machine's paths to its peers.
    paths: Option<Box<Health>>,
    /// Faults for the features that its agent is too old to support.
    version_faults: Vec<Fault>,
    /// Listed first, so that the limit on faults never drops it.
    translation_fault: Option<Box<Fault>>,
    /// The agent supports [`NAMES`]; `None` until it has listed its features.
    answers_dns: Option<bool>,
    /// `None` until it is known.
    ssh: Option<SshRecord>,
    /// `None` until it is known.
    lock: Option<Arc<LockReport>>,
    /// From the latest report only, because an earlier probe proves nothing.
    relays: Option<Arc<RelayReport>>,
    /// `None` until the agent has reported them.
    faults: Option<Vec<Fault>>,
    /// When a change of the faults was last committed to the log.
    committed: Option<Instant>,
    duplicate: Option<Box<Duplicate>>,
}

impl AgentHealth {
    /// Records the agent's features. An agent that cannot report faults is treated as having none.
    pub fn set_features(&mut self, features: &[String]) {
        self.version_faults = faults_of_agent(features);
        self.version_faults.extend(ssh_fault_of_agent(features));
        self.translation_fault = translation_fault_of_agent(features).map(Box::new);
        let supports = |feature: &str| features.iter().any(|it| it == feature);
        self.answers_dns = Some(supports(NAMES));
        if !supports(VOUCH) {
            let source = if supports(SSH) { SshSource::Shared } else { SshSource::Refused };
            self.ssh = Some(SshRecord::new(source, SshServerState::Unknown));
            // Such an agent also predates locks, and ignores the file after a downgrade.
            self.lock = Some(Arc::default());
        }
        let reports = supports(HEALTH);
        self.faults = self.faults.take().or_else(|| (!reports).then(Vec::new));
    }

    /// Returns true if the agent would answer DNS queries as an exit node; `None` until that is known.
    pub fn answers_dns(&self) -> Option<bool> {
        self.answers_dns
    }

    /// Records a health report.
    pub fn record_report(&mut self, mut health: Health) {
        let ipv6_off = health.ipv6_off.take().unwrap_or_default().then(ipv6_off);
        self.lock = health.lock.take().map(Arc::new).or(self.lock.take());
        self.relays = health.relays.take().map(Arc::new);
        if let Some(report) = health.ssh.take() {
            self.ssh = Some(SshRecord::of_report(&report));
            // Below feature level 11, the log has faults but no SSH reports.
            if !report.vouches {
                health.faults.push(new_fault(SSH_UNVOUCHED, "cvland 0.4 still runs; restart it"));
            }
        }
        let broken = self.ssh.as_ref().filter(|ssh| ssh.server == SshServerState::Broken);
        let broken =
            broken.map(|ssh| new_fault(SSH_BROKEN, format!("SSH is broken: {}", ssh.detail)));
        self.faults =
            Some(ipv6_off.into_iter().chain(health.faults.drain(..)).chain(broken).collect());
        self.paths = Some(Box::new(health));
    }

    /// Records the faults of an app, which reports no paths. Returns true if they have changed.
    pub fn set_faults(&mut self, faults: Vec<Fault>) -> bool {
        self.faults.replace(faults) != self.faults
    }

    /// Records whether an app runs Tailscale SSH. Returns true if that has changed.
    pub fn set_runs_ssh(&mut self, runs_ssh: bool) -> bool {
        let server = if runs_ssh { SshServerState::On } else { SshServerState::Off };
        self.ssh.replace(SshRecord::new(SshSource::Shared, server)) != self.ssh
    }

    /// The node's SSH state; `None` until it is known.
    pub fn ssh(&self) -> Option<SshRecord> {
        self.ssh.clone()
    }

    pub fn lock_report(&self) -> Option<Arc<LockReport>> {
        self.lock.clone()
    }

    pub fn relay_report(&self) -> Option<Arc<RelayReport>> {
        self.relays.clone()
    }

    /// The machine's paths to its peers; `None` until it has reported them.
    pub fn paths(&self) -> Option<Health> {
        self.paths.as_deref().cloned()
    }

    pub fn silent_dns_servers(&self) -> &[String] {
        self.paths.as_deref().map_or(&[], |health| &health.silent_dns_servers)
    }

    pub fn has_warning(&self) -> bool {
        self.paths.as_deref().is_some_and(cvlan_core::node::state::has_warning)
    }

    /// All current faults; `None` until they are known.
    pub fn faults(&self) -> Option<Vec<Fault>> {
        let reported = self.faults.as_ref()?;
        let clone = self.duplicate.iter().filter(|it| it.rejected_at.elapsed() < DUPLICATE_HOLD);
        let clone = clone.map(|duplicate| &duplicate.fault);
        let first = self.translation_fault.as_deref().into_iter().chain(clone);
        Some(first.chain(reported).chain(&self.version_faults).cloned().collect())
    }

    /// Records that a probe has found a clone.
    pub fn record_duplicate(&mut self, fault: Fault) {
        let now = Instant::now();
        self.duplicate = Some(Box::new(Duplicate { fault, proven_at: now, rejected_at: now }));
    }

    /// Records another attempt of the clone. Returns false if no recent probe has found one.
    pub fn extend_duplicate(&mut self) -> bool {
        let recent = self.duplicate.as_mut().filter(|it| it.proven_at.elapsed() < PROOF_LIFETIME);
        recent.map(|duplicate| duplicate.rejected_at = Instant::now()).is_some()
    }

    /// Returns true if the agent is too old to support routes.
    pub fn is_old(&self) -> bool {
        self.version_faults.iter().any(|fault| fault.code == AGENT_OLD)
    }

    /// Returns true if the agent is too old to support access rules, subnets in them, or SSH rules.
    pub fn ignores_rules(&self) -> bool {
        !self.version_faults.is_empty()
    }

    /// Records that a change was committed to the log.
    pub fn committed(&mut self) {
        self.committed = Some(Instant::now());
    }

    /// Returns how long the next change must wait.
    pub fn commit_delay(&self) -> Duration {
        self.committed
            .map_or(Duration::ZERO, |at| FAULT_COMMIT_INTERVAL.saturating_sub(at.elapsed()))
    }
}
