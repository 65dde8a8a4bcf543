//! `cvlanctl node upgrade`: creates a rollout and watches it. If the cluster has no rollouts, cvlanctl runs the same plan
//! itself.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::api::resource::Resource;
use crate::commands::node::selection::{Selection, describe_nodes};
use crate::commands::rollout::progress::{Progress, describe};
use crate::commands::rollout::{self, POLL_INTERVAL, STEP_TIMEOUT, is_failover};
use crate::failure::Failure;
use crate::output::print::print_message;
use crate::output::prompt::confirm;
use clap::Args;
use cvlan_core::fault::locked;
use cvlan_core::id::NodeId;
use cvlan_core::name::plural;
use cvlan_core::node::NODES_CHANGED_MAX;
use cvlan_core::rollout::{
    MAX_FAILURES_DEFAULT, Observation, Plan, ROLLOUT_NODES_MAX, Reason, Rollout, RolloutState,
    Transition, UpdateState,
};
use cvlan_core::state::Status;
use cvlan_operations::{NodeBulkUpdate, NodeGet, RolloutCreate, RolloutList};
use cvlan_proto::v1::{self, Node, NodeBulkChangeRequest};
use std::collections::BTreeMap;
use std::time::Instant;

/// Up to this many nodes are read one by one; the full list may have 100,000.
const SINGLE_READS_MAX: usize = 50;
/// The file of a controller with the version of its packages.
const VERSION_FILE: &str = "/install/version";
/// The codes with which a cluster below feature level 8, or an older controller, refuses a rollout.
const UNSUPPORTED: [&str; 2] = ["feature_level", "route_not_found"];

/// What to upgrade, and to which version.
#[derive(Args)]
pub struct Upgrade {
    #[command(flatten)]
    nodes: Selection,
    /// Target version, as in the AGENT column of `node list -o wide`; the controller must have its packages.
    /// Machines that run a higher version are downgraded only if this flag is given
    /// [default: the version of the controller's packages]
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// Retry machines that failed to install this version before
    #[arg(long)]
    again: bool,
    /// Number of machines to upgrade in each step, after a first machine (the canary) has succeeded [default: 5 %,
    /// then 25 %]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    step_size: Option<u32>,
    /// Stop the rollout after more than this many failures
    #[arg(long, value_name = "COUNT", default_value_t = MAX_FAILURES_DEFAULT)]
    max_failures: u32,
    /// Print the new rollout and exit; `cvlanctl rollout watch` shows its progress
    #[arg(long)]
    no_wait: bool,
}

type Nodes = BTreeMap<NodeId, Node>;

fn observe(node: &Node) -> Observation {
    let is_disabled = node.status == Status::Disabled.as_str();
    let version = if node.app() { "" } else { &node.agent_version };
    let faults = Vec::from_iter(node.faults.iter().cloned().chain(node.locked().then(locked)));
    Observation::new(version, node.online, is_disabled, &faults)
}

impl Upgrade {
    pub async fn run(self, client: &mut Client, global: &Global, t: &str) -> Result<(), Failure> {
        if self.no_wait {
            rollout::NOUN.selected_columns(global)?;
        }
        let found = self.nodes.find(client, t).await?;
        let version = self.target_version(client).await?;
        let mut local = Rollout::new(&v1::RolloutCreated {
            rollout_id: String::new(),
            version: version.clone(),
            step_size: self.step_size.unwrap_or_default(),
            max_failures: self.max_failures,
            retry_failed: self.again,
        });
        let (mut nodes, mut selected) = (Nodes::new(), Vec::new());
        let (mut due, mut settled) = (Vec::new(), Vec::new());
        let mut skipped: BTreeMap<Reason, Vec<Parsed<Node>>> = BTreeMap::new();
        for item in found {
            let node = item.message.clone();
            let id = NodeId::of(&node.id);
            if nodes.contains_key(&id) {
                continue;
            }
            let admitted = local.admit(id, &observe(&node), self.to.is_some());
            match admitted.reason {
                // It was asked for another version, and got this one by hand.
                Some(Reason::UpToDate) if !node.upgrade_to.is_empty() => {
                    settled.push(admitted.clone())
                }
                Some(Reason::UpToDate | Reason::NoAgent) => continue,
                Some(reason) => skipped.entry(reason).or_default().push(item),
                None => due.push(item),
            }
            local.record(&admitted, 0);
            selected.push(node.id.clone());
            nodes.insert(id, node);
        }
        for (reason, items) in &skipped {
            print_message(&format!("skipped, {}: {}", describe(*reason), describe_nodes(items)));
        }
        let asks = !due.is_empty() && self.nodes.preview(&due);
        confirm(&format!("upgrade {} to {version}", plural(due.len(), "machine")), !asks)?;
        set_desired_version(client, t, settled.iter(), "").await?;
        if due.is_empty() {
            print_message(&format!("no machine is left to upgrade to {version}"));
            return Ok(());
        }
        let created = self.create(client, t, selected, &version).await?;
        print_message(&format!("{} to {version}", describe_nodes(&due)));
        let Some(created) = created else {
            return run_locally(client, t, local, nodes).await;
        };
        if self.no_wait {
            return rollout::NOUN.row(global, &created);
        }
        rollout::watch(client, t, &created.id, Progress::ignoring_skipped(&created.nodes)).await
    }

    async fn target_version(&self, client: &mut Client) -> Result<String, Failure> {
        let version = client.file(VERSION_FILE).await?.ok_or_else(|| {
            let detail = "the controller has no agent packages, because it was not installed from a .deb or .rpm";
            Failure::new("no_packages", detail)
                .hint("install the package cvlan-controller, or upgrade the machines by hand")
        })?;
        let version = version.trim().to_owned();
        if let Some(wanted) = self.to.as_ref().filter(|wanted| **wanted != version) {
            let detail = format!(
                "the controller has the agent package of version {version}, not of {wanted}"
            );
            return Err(Failure::new("version_missing", detail)
                .hint("upgrade the controller first: machines get their package from it"));
        }
        Ok(version)
    }

    /// Returns `None` if cvlanctl has to run the rollout itself.
    async fn create(
        &self,
        client: &mut Client,
        t: &str,
        nodes: Vec<String>,
        version: &str,
    ) -> Result<Option<Parsed<v1::Rollout>>, Failure> {
        let obstacle = if nodes.len() > ROLLOUT_NODES_MAX {
            match client.fetch(RolloutList { t }).await {
                Err(failure) if UNSUPPORTED.contains(&failure.code.as_str()) => {}
                response => check_none_running(&response?.message)?,
            }
            let detail = format!("the controller runs rollouts of up to {ROLLOUT_NODES_MAX} nodes");
            Failure::new("nodes_count", detail)
        } else {
            let request = v1::RolloutCreateRequest {
                nodes,
                version: version.to_owned(),
                step_size: self.step_size.unwrap_or_default(),
                max_failures: Some(self.max_failures),
                retry_failed: self.again,
                downgrade: self.to.is_some(),
            };
            match client.call(RolloutCreate { t }, &request).await {
                Err(failure) if UNSUPPORTED.contains(&failure.code.as_str()) => {
                    let detail = "a controller of this cluster is too old to run rollouts";
                    Failure::new("feature_level", detail)
                }
                response => return response.map(Some),
            }
        };
        if self.no_wait {
            return Err(obstacle.hint("omit --no-wait, so that cvlanctl runs the rollout itself"));
        }
        print_message(&format!(
            "{}; cvlanctl runs this rollout itself, so leave it running: Ctrl-C stops the rollout",
            obstacle.detail
        ));
        Ok(None)
    }
}

/// The controller does not know of a rollout that cvlanctl runs, so it cannot refuse the overlap itself.
fn check_none_running(rollouts: &v1::RolloutList) -> Result<(), Failure> {
    match rollouts.items.iter().find(|rollout| rollout.state == RolloutState::Running.as_str()) {
        Some(v1::Rollout { id, version, .. }) => {
            let detail = format!("rollout {id} to {version} is still running");
            Err(Failure::new("rollout_running", detail)
                .hint("wait for it with `cvlanctl rollout watch`, or cancel it first"))
        }
        None => Ok(()),
    }
}

/// Does the leader's job from the client.
async fn run_locally(
    client: &mut Client,
    t: &str,
    mut rollout: Rollout,
    mut nodes: Nodes,
) -> Result<(), Failure> {
    let list = |rollout: &Rollout, nodes: &Nodes| {
        rollout.nodes_to_proto(|id| nodes.get(&id).map(|node| node.name.clone()))
    };
    let version = rollout.version.clone();
    let mut progress = Progress::ignoring_skipped(&list(&rollout, &nodes));
    let mut step_start = Instant::now();
    let mut is_stale = true;
    loop {
        if is_stale {
            match refresh(client, t, &rollout, &mut nodes).await {
                Err(failure) if is_failover(&failure) && step_start.elapsed() < STEP_TIMEOUT => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                result => result?,
            }
        }
        let is_overdue = step_start.elapsed() >= STEP_TIMEOUT;
        let transitions = match rollout.plan(|id| nodes.get(&id).map(observe), is_overdue) {
            Plan::Finish(_) => return Progress::outcome(&version, &list(&rollout, &nodes)),
            Plan::Wait => {
                tokio::time::sleep(POLL_INTERVAL).await;
                is_stale = true;
                continue;
            }
            Plan::Step(step) => {
                set_desired_version(client, t, step.iter(), &version).await?;
                step_start = Instant::now();
                step
            }
            Plan::Record(results) => {
                let withdrawn = results.iter().filter(|result| must_withdraw(&rollout, result));
                set_desired_version(client, t, withdrawn, "").await?;
                results
            }
        };
        transitions.iter().for_each(|transition| rollout.record(transition, 0));
        progress.print(&version, &list(&rollout, &nodes));
        is_stale = rollout.count(UpdateState::Updating) == 0;
    }
}

/// A request that this rollout did not make stays, unless the node already runs the target version.
fn must_withdraw(rollout: &Rollout, result: &Transition) -> bool {
    let state = rollout.nodes.get(&result.node).map(|node| node.state);
    result.withdraws_request()
        && (state == Some(UpdateState::Updating) || result.reason == Some(Reason::UpToDate))
}

async fn set_desired_version(
    client: &mut Client,
    t: &str,
    transitions: impl Iterator<Item = &Transition>,
    version: &str,
) -> Result<(), Failure> {
    let ids: Vec<String> = transitions.map(|transition| transition.node.text()).collect();
    for change in version_changes(&ids, version) {
        client.call(NodeBulkUpdate { t }, &change).await?;
    }
    Ok(())
}

fn version_changes(ids: &[String], version: &str) -> Vec<NodeBulkChangeRequest> {
    let change = |ids: &[String]| NodeBulkChangeRequest {
        nodes: ids.to_vec(),
        upgrade_to: Some(version.to_owned()),
        ..Default::default()
    };
    ids.chunks(NODES_CHANGED_MAX).map(change).collect()
}

/// The nodes that the next plan depends on: the updating ones during a step, and the pending ones between steps.
fn nodes_to_refresh(rollout: &Rollout) -> Vec<NodeId> {
    let is_in_step = rollout.count(UpdateState::Updating) > 0;
    let state = if is_in_step { UpdateState::Updating } else { UpdateState::Pending };
    rollout.nodes.iter().filter(|(_, node)| node.state == state).map(|(id, _)| *id).collect()
}

/// Reads [`nodes_to_refresh`], and removes those that have been deleted.
async fn refresh(
    client: &mut Client,
    t: &str,
    rollout: &Rollout,
    nodes: &mut Nodes,
) -> Result<(), Failure> {
    let ids = nodes_to_refresh(rollout);
    let mut items = Vec::new();
    if ids.len() > SINGLE_READS_MAX {
        items = Node::all(client, t).await?;
    } else {
        for id in &ids {
            match client.fetch(NodeGet { t, node: &id.text() }).await {
                Err(failure) if failure.is_unresolved("node") => {}
                item => items.push(item?),
            }
        }
    }
    let mut current: Nodes = items.into_iter().map(|it| (NodeId::of(&it.id), it.message)).collect();
    for id in ids {
        match current.remove(&id) {
            Some(node) => nodes.insert(id, node),
            None => nodes.remove(&id),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_step_is_split_into_requests_that_the_controller_accepts() {
        let sizes = |count: usize| -> Vec<usize> {
            let changes = version_changes(&vec![String::new(); count], "2");
            changes.iter().map(|change| change.nodes.len()).collect()
        };
        assert_eq!(sizes(NODES_CHANGED_MAX + 1), [NODES_CHANGED_MAX, 1]);
        assert!(sizes(0).is_empty());
    }

    #[test]
    fn pending_nodes_are_read_between_steps_and_keep_their_desired_version() {
        let [canary, pending] =
            [1, 2].map(|n| NodeId::of(&format!("00000000-0000-0000-0000-00000000000{n}")));
        let mut rollout = Rollout::new(&v1::RolloutCreated::default());
        rollout.record(&Transition::new(canary, UpdateState::Updating, None), 0);
        rollout.record(&Transition::new(pending, UpdateState::Pending, None), 0);
        assert_eq!(nodes_to_refresh(&rollout), [canary]);
        let disabled = |id| Transition::new(id, UpdateState::Skipped, Some(Reason::Disabled));
        assert!(must_withdraw(&rollout, &disabled(canary)));
        assert!(!must_withdraw(&rollout, &disabled(pending)));
        rollout.record(&Transition::new(canary, UpdateState::Updated, None), 0);
        assert_eq!(nodes_to_refresh(&rollout), [pending]);
    }

    #[test]
    fn only_a_running_rollout_blocks_a_local_one() {
        for state in RolloutState::ALL {
            let items = vec![v1::Rollout { state: state.as_str().into(), ..Default::default() }];
            let refusal =
                check_none_running(&v1::RolloutList { items, next_cursor: String::new() });
            let is_refused = refusal.is_err_and(|failure| failure.code == "rollout_running");
            assert_eq!(is_refused, *state == RolloutState::Running);
        }
    }
}
