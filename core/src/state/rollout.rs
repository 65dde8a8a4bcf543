//! A rollout as the state stores it.

use crate::id::{NodeId, RolloutId, Seq};
use cvlan_proto::v1;
use imbl::OrdMap;
use std::sync::Arc;

/// An enum whose variants have stable codes in events, snapshots and the API.
macro_rules! coded_enum {
    ($name:ident { $($(#[$doc:meta])* $variant:ident = $code:literal,)* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$doc])* $variant,)*
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)*
                }
            }

            pub fn parse(code: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|known| known.as_str() == code)
            }
        }
    };
}

coded_enum!(RolloutState {
    Running = "running",
    Completed = "completed",
    /// More than `max_failures` nodes failed.
    Failed = "failed",
    Cancelled = "cancelled",
});

coded_enum!(UpdateState {
    Pending = "pending",
    Updating = "updating",
    Updated = "updated",
    Failed = "failed",
    Skipped = "skipped",
});

coded_enum!(Reason {
    UpgradeFailed = "upgrade_failed",
    Timeout = "timeout",
    UpToDate = "up_to_date",
    /// The node runs a higher version than the rollout's.
    Newer = "newer",
    NoAgent = "no_agent",
    AgentTooOld = "agent_too_old",
    Offline = "offline",
    Disabled = "disabled",
    Deleted = "deleted",
    FailedBefore = "failed_before",
    NotPackaged = "not_packaged",
    Locked = "locked",
    /// An administrator changed the node's desired version during the rollout.
    Overridden = "overridden",
    /// The node was updating when the rollout was cancelled.
    Cancelled = "cancelled",
});

#[derive(Clone, Debug, PartialEq)]
pub struct Rollout {
    pub id: RolloutId,
    pub version: Arc<str>,
    pub state: RolloutState,
    /// 0 selects the default steps.
    pub step_size: u32,
    pub max_failures: u32,
    pub retry_failed: bool,
    pub nodes: OrdMap<NodeId, NodeProgress>,
    /// The current step times out then, by the leader's clock.
    pub deadline_ms: u64,
    /// The actor of the first event. `deleted` is always false here.
    pub author: v1::Maker,
    pub created_ms: u64,
    /// In a finished rollout this is the time at which it finished.
    pub updated_ms: u64,
    pub revision: Seq,
}

#[derive(Clone, Debug, PartialEq)]
pub struct NodeProgress {
    /// Index in the order of updates.
    pub position: usize,
    pub state: UpdateState,
    pub reason: Option<Reason>,
    /// The agent's failure report. While the node is updating, this is the stale report of an earlier attempt.
    pub detail: Box<str>,
    pub is_overridden: bool,
    pub changed_ms: u64,
}

/// A node's new state.
#[derive(Clone, Debug, PartialEq)]
pub struct Transition {
    pub node: NodeId,
    pub state: UpdateState,
    pub reason: Option<Reason>,
    pub detail: String,
}

impl Transition {
    pub fn new(node: NodeId, state: UpdateState, reason: Option<Reason>) -> Self {
        Self { node, state, reason, detail: String::new() }
    }

    pub(crate) fn from_proto(event: &v1::RolloutTransition) -> Option<Self> {
        Some(Self {
            node: NodeId::of(&event.node_id),
            state: UpdateState::parse(&event.state)?,
            reason: Reason::parse(&event.reason),
            detail: event.detail.clone(),
        })
    }

    pub(crate) fn to_proto(&self) -> v1::RolloutTransition {
        v1::RolloutTransition {
            node_id: self.node.text(),
            state: self.state.as_str().to_owned(),
            reason: self.reason.map_or("", Reason::as_str).to_owned(),
            detail: self.detail.clone(),
        }
    }
}

impl Rollout {
    /// A running rollout without nodes.
    pub fn new(created: &v1::RolloutCreated) -> Self {
        Self {
            id: RolloutId::of(&created.rollout_id),
            version: created.version.as_str().into(),
            state: RolloutState::Running,
            step_size: created.step_size,
            max_failures: created.max_failures,
            retry_failed: created.retry_failed,
            nodes: OrdMap::new(),
            deadline_ms: 0,
            author: v1::Maker::default(),
            created_ms: 0,
            updated_ms: 0,
            revision: Seq(0),
        }
    }

    /// Applies a transition. An unknown node is appended to the order of updates.
    pub fn record(&mut self, transition: &Transition, time_ms: u64) {
        let before = self.nodes.get(&transition.node);
        let unchanged = before.filter(|before| before.state == transition.state);
        let progress = NodeProgress {
            position: before.map_or(self.nodes.len(), |before| before.position),
            state: transition.state,
            reason: transition.reason,
            detail: transition.detail.as_str().into(),
            is_overridden: false,
            changed_ms: unchanged.map_or(time_ms, |before| before.changed_ms),
        };
        self.nodes.insert(transition.node, progress);
    }

    pub fn count(&self, state: UpdateState) -> usize {
        self.nodes.values().filter(|node| node.state == state).count()
    }

    pub(crate) fn in_order(&self) -> Vec<(NodeId, &NodeProgress)> {
        let mut nodes: Vec<_> = self.nodes.iter().map(|(id, node)| (*id, node)).collect();
        nodes.sort_by_key(|(_, node)| node.position);
        nodes
    }
}
