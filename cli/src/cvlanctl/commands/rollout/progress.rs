//! The progress and outcome of a rollout as text.

use crate::failure::Failure;
use crate::output::print::{print_message, sanitize};
use cvlan_core::rollout::{Reason, STEP_TIMEOUT_MS, UpdateState};
use cvlan_proto::v1::RolloutNode;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Remembers the nodes whose result has been printed.
#[derive(Default)]
pub struct Progress {
    printed: BTreeSet<String>,
    updated: usize,
}

fn is_in(node: &RolloutNode, state: UpdateState) -> bool {
    node.state == state.as_str()
}

fn count(nodes: &[RolloutNode], state: UpdateState) -> usize {
    nodes.iter().filter(|node| is_in(node, state)).count()
}

/// A deleted node has only its id.
pub fn name_of(node: &RolloutNode) -> &str {
    if node.name.is_empty() { &node.node_id } else { &node.name }
}

pub fn describe(reason: Reason) -> Cow<'static, str> {
    Cow::Borrowed(match reason {
        Reason::UpgradeFailed => "the update failed",
        Reason::Timeout => return format!("no result within {} s", STEP_TIMEOUT_MS / 1000).into(),
        Reason::UpToDate => "already runs this version",
        Reason::Newer => "runs a newer version (--to VERSION downgrades)",
        Reason::NoAgent => "runs no agent",
        Reason::AgentTooOld => {
            "version 0.1 cannot update itself (on the machine, run the command that `cvlanctl \
             token create --install` prints)"
        }
        Reason::Offline => "offline",
        Reason::Disabled => "disabled",
        Reason::Deleted => "deleted",
        Reason::FailedBefore => "failed to install this version before (--again retries)",
        Reason::NotPackaged => "CVLAN was not installed from a package; update it by hand",
        Reason::Locked => "locked (update it with its package manager)",
        Reason::Overridden => "an administrator changed its desired version",
        Reason::Cancelled => "the rollout was cancelled before it reported a result",
    })
}

/// Why the node failed or was skipped. A later controller's reason appears as its code.
pub fn explain(node: &RolloutNode) -> Cow<'_, str> {
    match Reason::parse(&node.reason) {
        _ if !node.detail.is_empty() => Cow::Borrowed(&node.detail),
        Some(reason) => describe(reason),
        None => Cow::Borrowed(&node.reason),
    }
}

impl Progress {
    /// Prints nothing about the nodes that are skipped from the start.
    pub fn ignoring_skipped(nodes: &[RolloutNode]) -> Self {
        let skipped = nodes.iter().filter(|node| is_in(node, UpdateState::Skipped));
        Self { printed: skipped.map(|node| node.node_id.clone()).collect(), updated: 0 }
    }

    /// Prints one line for each new result.
    pub fn print(&mut self, version: &str, nodes: &[RolloutNode]) {
        let total = nodes.len() - count(nodes, UpdateState::Skipped);
        for node in nodes {
            let has_result =
                !is_in(node, UpdateState::Pending) && !is_in(node, UpdateState::Updating);
            if !has_result || !self.printed.insert(node.node_id.clone()) {
                continue;
            }
            let name = name_of(node);
            print_message(&sanitize(&match UpdateState::parse(&node.state) {
                Some(UpdateState::Updated) => {
                    self.updated += 1;
                    format!("{name} runs {version} ({} of {total})", self.updated)
                }
                Some(UpdateState::Skipped) => format!("{name} is skipped: {}", explain(node)),
                _ => format!("{name}: {}", explain(node)),
            }));
        }
    }

    /// The result of a rollout that ran to its end: an error if any machine failed.
    pub fn outcome(version: &str, nodes: &[RolloutNode]) -> Result<(), Failure> {
        let failed = nodes.iter().filter(|node| is_in(node, UpdateState::Failed));
        let failed: Vec<&str> = failed.map(name_of).collect();
        if failed.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "{} of {} machines run {version}; it failed on {}; machines not attempted: {}",
            count(nodes, UpdateState::Updated),
            nodes.len() - count(nodes, UpdateState::Skipped),
            failed.join(", "),
            count(nodes, UpdateState::Pending)
        );
        let hint = "check `cvlancli status` on these machines, then repeat `cvlanctl node upgrade` with --again";
        Err(Failure::new("upgrade_stopped", detail).hint(hint))
    }
}
