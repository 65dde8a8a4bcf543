//! Periodic housekeeping jobs, and a watcher of Raft's leader and membership.

use crate::fault_injection::is_injected;
use crate::membership::finish_joint_consensus;
use crate::past_state::maintain_cache;
use crate::running_member::TaskContext;
use crate::types::Cfg;
use cvlan_base::machine::StateMachine;
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, ServerState};
use std::time::Duration;

/// The housekeeping interval.
const TICK_INTERVAL: Duration = Duration::from_millis(200);

/// A joint configuration that lasts this many ticks has lost the leader that started it.
const JOINT_TICKS: u32 = 10;

/// Passes leader changes to the pipeline and member addresses to the links.
pub(crate) async fn watch<M: StateMachine, RT: AsyncRuntime>(task_context: TaskContext<M, RT>) {
    let TaskContext { shared, raft, peers } = task_context;
    let mut halt = shared.halt();
    let mut metrics = raft.server_metrics();
    while !*halt.borrow_watched() {
        {
            let now = metrics.borrow_and_update();
            let is_leader = now.state == ServerState::Leader;
            shared.pipeline.leader_changed(is_leader, now.current_leader, now.vote.leader_id.term);
            peers.members(
                now.membership_config
                    .membership()
                    .nodes()
                    .map(|(id, node)| (*id, node.addr.as_str())),
            );
        }
        match Cfg::<RT>::select2(halt.changed(), metrics.changed()).await {
            Select2::First(_) | Select2::Second(Err(_)) => return,
            Select2::Second(Ok(())) => {}
        }
    }
}

/// Runs the periodic jobs until the member stops.
pub(crate) async fn run_housekeeping<M: StateMachine, RT: AsyncRuntime>(
    task_context: TaskContext<M, RT>,
) {
    let TaskContext { shared, raft, .. } = task_context;
    let mut halt = shared.halt();
    let metrics = raft.metrics();
    let mut joint = 0;
    while !*halt.borrow_watched() {
        if let Select2::First(_) =
            Cfg::<RT>::select2(halt.changed(), Cfg::<RT>::sleep(TICK_INTERVAL)).await
        {
            return;
        }
        let (is_only_voter, fatal) = {
            let metrics = metrics.borrow_watched();
            let is_leader = metrics.state == ServerState::Leader;
            let is_joint = metrics.membership_config.membership().get_joint_config().len() > 1;
            joint = if is_leader && is_joint { joint + 1 } else { 0 };
            let fatal = metrics.running_state.as_ref().err().map(ToString::to_string);
            (metrics.membership_config.voter_ids().eq([shared.member]), fatal)
        };
        if let Some(why) = fatal {
            shared.fail(shared.wal.closed().unwrap_or(format!("raft has stopped: {why}")));
            continue;
        }
        if joint >= JOINT_TICKS {
            joint = 0;
            let raft = raft.clone();
            let _finished =
                Cfg::<RT>::spawn(async move { finish_joint_consensus(&raft).await.is_ok() });
        }
        shared.wal.tick();
        maintain_cache(&shared);
        // No other leader can contradict the only voter.
        if !is_only_voter && !is_injected(shared.faults.passive_fork_checks) {
            shared.wal.sync_committed();
        }
        shared.pipeline.tick(&shared.head(), is_only_voter);
        // Raft stops accepting commands while it waits on a full disk. The timeout keeps the ticks
        // running, which are needed to recover space.
        if shared.snapshot_due()
            && let Ok(Err(_)) = Cfg::<RT>::timeout(TICK_INTERVAL, raft.trigger().snapshot()).await
        {
            tracing::warn!(
                "Raft has stopped, so no snapshot was taken; unless this controller is shutting \
                 down, see the earlier errors"
            );
        }
    }
}
