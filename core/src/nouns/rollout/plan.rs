//! The next move of a rollout, as a pure function of its record and the state of its nodes.
//!
//! ```text
//!  1 canary ─► 5 % ─► 25 % ─► 25 % ─► …           a step ends when none of its nodes is updating
//!     └── a failure: one node per step ─► more than max_failures: the rollout fails
//! ```

use crate::fault::{Fault, LOCKED, UPGRADE_FAILED, UPGRADE_LOCKED};
use crate::id::NodeId;
use crate::state::rollout::{NodeProgress, Reason, Rollout, RolloutState, Transition, UpdateState};
use cvlan_proto::v1;

/// An agent receives the request within 30 seconds, and rolls back within two minutes.
pub const STEP_TIMEOUT_MS: u64 = 300_000;
/// Maximum number of results in one plan. With the agents' reports they must fit into one command.
const RESULTS_MAX: usize = 1_024;

/// The facts about a node that a rollout depends on.
#[derive(Clone, Debug)]
pub struct Observation {
    /// Empty for a node without an agent.
    version: String,
    is_online: bool,
    is_disabled: bool,
    /// The agent's report of a failed update.
    failure: Option<String>,
    is_not_packaged: bool,
    is_locked: bool,
    /// The cause of `failure` is a lock, which root may have removed since.
    was_locked: bool,
}

impl Observation {
    pub fn new(version: &str, is_online: bool, is_disabled: bool, faults: &[v1::Fault]) -> Self {
        let failure = faults.iter().find(|fault| fault.code == UPGRADE_FAILED);
        Self {
            version: version.to_owned(),
            is_online,
            is_disabled,
            failure: failure.map(|fault| fault.detail.clone()),
            is_not_packaged: faults.iter().any(|fault| Fault::of(fault).is_not_packaged()),
            is_locked: faults.iter().any(|fault| fault.code == LOCKED),
            was_locked: faults.iter().any(|fault| fault.code == UPGRADE_LOCKED),
        }
    }
}

/// Parses `0.10.0+c0ffee12` into 0, 10. Trailing zeros are dropped, so that `2.0` equals `2`.
fn version_numbers(version: &str) -> Option<Vec<u64>> {
    let parts = version.split(['+', '-', '~']).next()?.split('.');
    let mut numbers = parts.map(|part| part.parse().ok()).collect::<Option<Vec<u64>>>()?;
    while numbers.last() == Some(&0) {
        numbers.pop();
    }
    Some(numbers)
}

/// Returns false if either version is not numeric.
fn is_newer(version: &str, target: &str) -> bool {
    version_numbers(version).zip(version_numbers(target)).is_some_and(|(own, target)| own > target)
}

#[derive(Clone, Debug, PartialEq)]
pub enum Plan {
    Wait,
    /// Some nodes of the current step have a result.
    Record(Vec<Transition>),
    /// The next step begins: nodes that become `Updating` must be sent the request.
    Step(Vec<Transition>),
    Finish(RolloutState),
}

impl Transition {
    /// Returns true if the node's desired version must be cleared, so that the node does not install it later. It stays
    /// after [`Reason::UpgradeFailed`], because the agent reports that fault only for its desired version.
    pub fn withdraws_request(&self) -> bool {
        use Reason::{Cancelled, Disabled, Locked, NotPackaged, Timeout, UpToDate};
        matches!(
            self.reason,
            Some(Cancelled | Disabled | Locked | NotPackaged | Timeout | UpToDate)
        )
    }
}

impl Rollout {
    /// Returns why the node cannot be updated at the moment, or `None` if it can.
    pub fn skip_reason(&self, node: &Observation) -> Option<Reason> {
        let has_failed = node.failure.as_ref().is_some_and(|why| why.contains(&*self.version));
        let reasons = [
            (node.version.is_empty(), Reason::NoAgent),
            (node.version == *self.version, Reason::UpToDate),
            (node.version.starts_with("0.1."), Reason::AgentTooOld),
            (node.is_disabled, Reason::Disabled),
            (node.is_locked, Reason::Locked),
            (!node.is_online, Reason::Offline),
            (node.is_not_packaged && !self.retry_failed, Reason::NotPackaged),
            (has_failed && !self.retry_failed, Reason::FailedBefore),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    /// The state in which a node joins the rollout.
    pub fn admit(&self, id: NodeId, node: &Observation, may_downgrade: bool) -> Transition {
        let is_ahead = !may_downgrade && is_newer(&node.version, &self.version);
        let reason = is_ahead.then_some(Reason::Newer).or_else(|| self.skip_reason(node));
        Transition::new(id, reason.map_or(UpdateState::Pending, |_| UpdateState::Skipped), reason)
    }

    /// `observe` returns `None` for a deleted node. `is_overdue` means that the current step has timed out.
    pub fn plan(&self, observe: impl Fn(NodeId) -> Option<Observation>, is_overdue: bool) -> Plan {
        if self.count(UpdateState::Updating) > 0 {
            let results: Vec<_> = (self.nodes.iter())
                .filter(|(_, node)| node.state == UpdateState::Updating)
                .filter_map(|(id, node)| self.result(*id, node, observe(*id), is_overdue))
                .take(RESULTS_MAX)
                .collect();
            return if results.is_empty() { Plan::Wait } else { Plan::Record(results) };
        }
        if self.count(UpdateState::Failed) > self.max_failures as usize {
            return Plan::Finish(RolloutState::Failed);
        }
        if self.count(UpdateState::Pending) == 0 {
            return Plan::Finish(RolloutState::Completed);
        }
        self.next_step(observe, is_overdue)
    }

    /// The final states of the nodes that are updating. They have no details, so that a whole step fits into one command.
    pub(crate) fn plan_cancellation(
        &self,
        observe: impl Fn(NodeId) -> Option<Observation>,
    ) -> Vec<Transition> {
        let updating = self.nodes.iter().filter(|(_, node)| node.state == UpdateState::Updating);
        updating
            .map(|(id, node)| match self.result(*id, node, observe(*id), false) {
                Some(result) if result.state != UpdateState::Updating => {
                    Transition::new(*id, result.state, result.reason)
                }
                _ => Transition::new(*id, UpdateState::Skipped, Some(Reason::Cancelled)),
            })
            .collect()
    }

    fn result(
        &self,
        id: NodeId,
        progress: &NodeProgress,
        node: Option<Observation>,
        is_overdue: bool,
    ) -> Option<Transition> {
        let skipped = |reason| Some(Transition::new(id, UpdateState::Skipped, Some(reason)));
        let failed = |reason| Transition::new(id, UpdateState::Failed, Some(reason));
        let Some(node) = node else { return skipped(Reason::Deleted) };
        match node.failure {
            _ if node.version == *self.version && node.is_online && !node.is_disabled => {
                Some(Transition::new(id, UpdateState::Updated, None))
            }
            _ if progress.is_overridden => skipped(Reason::Overridden),
            _ if node.is_not_packaged => skipped(Reason::NotPackaged),
            Some(detail) if detail != *progress.detail => {
                if node.is_locked || node.was_locked {
                    return skipped(Reason::Locked);
                }
                Some(Transition { detail, ..failed(Reason::UpgradeFailed) })
            }
            _ if node.is_disabled => skipped(Reason::Disabled),
            _ if is_overdue => Some(failed(Reason::Timeout)),
            // The stale report is gone, so the same text again would be a new failure.
            None if !progress.detail.is_empty() => {
                Some(Transition::new(id, UpdateState::Updating, None))
            }
            Some(_) | None => None,
        }
    }

    /// Offline nodes stay pending while others are left: after a failover many agents are briefly offline.
    fn next_step(&self, observe: impl Fn(NodeId) -> Option<Observation>, is_overdue: bool) -> Plan {
        let size = self.next_step_size();
        let (mut asked, mut skipped, mut offline) = (Vec::new(), Vec::new(), Vec::new());
        let pending = self.in_order().into_iter().filter(|(_, n)| n.state == UpdateState::Pending);
        for (id, progress) in pending {
            let node = observe(id);
            let reason = match &node {
                None => Some(Reason::Deleted),
                Some(_) if progress.is_overridden => Some(Reason::Overridden),
                Some(node) => self.skip_reason(node),
            };
            let skip = Transition::new(id, UpdateState::Skipped, reason);
            match reason {
                Some(Reason::Offline) => offline.push(skip),
                Some(_) => skipped.push(skip),
                None => {
                    let detail = node.and_then(|node| node.failure).unwrap_or_default();
                    let updating = Transition::new(id, UpdateState::Updating, None);
                    asked.push(Transition { detail, ..updating });
                }
            }
            if asked.len() == size {
                break;
            }
        }
        if !skipped.is_empty() {
            skipped.truncate(RESULTS_MAX);
            Plan::Record(skipped)
        } else if !asked.is_empty() {
            Plan::Step(asked)
        } else if is_overdue {
            offline.truncate(RESULTS_MAX);
            Plan::Record(offline)
        } else {
            Plan::Wait
        }
    }

    fn next_step_size(&self) -> usize {
        let total = self.nodes.len() - self.count(UpdateState::Skipped);
        match (self.count(UpdateState::Updated), self.count(UpdateState::Failed)) {
            (0, _) | (_, 1..) => 1,
            _ if self.step_size > 0 => self.step_size as usize,
            (1, 0) => total.div_ceil(20),
            (_, 0) => total.div_ceil(4),
        }
    }
}
