//! Confirms that this member is still the leader, with one quorum round for all waiting callers
//! (read index, Raft dissertation, section 6.4). A follower asks the leader.

use crate::member_state::EssentialTask;
use crate::peer::codec::{Request, Response};
use crate::peer::limits::RETRY_PAUSE;
use crate::peer::peers::Peers;
use crate::running_member::TaskContext;
use crate::types::Cfg;
use cvlan_base::machine::StateMachine;
use openraft::async_runtime::{OneshotSender, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, ReadPolicy};
use std::time::Duration;

/// Timeout for the leader's response.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the member stops.
pub(crate) async fn run<M: StateMachine, RT: AsyncRuntime>(context: TaskContext<M, RT>) {
    let TaskContext { shared, raft, peers } = context;
    let watch = EssentialTask(shared, "the leadership confirmation task");
    let shared = &watch.0;
    let metrics = raft.server_metrics();
    while let Some(round) =
        std::future::poll_fn(|poll_context| shared.confirm.poll_round(poll_context)).await
    {
        let leader = metrics.borrow_watched().current_leader;
        let is_leader = leader == Some(shared.member);
        let index = match leader {
            // The Raft core responds immediately if its own vote is a quorum.
            Some(_) if is_leader => {
                // It may wait for its disk.
                let read = Cfg::<RT>::timeout(
                    READ_INDEX_TIMEOUT,
                    raft.get_read_linearizer(ReadPolicy::ReadIndex),
                )
                .await;
                read.ok().and_then(Result::ok).map(|read| read.read_log_id().index())
            }
            Some(leader) if !round.readers.is_empty() => request_read_index(&peers, leader).await,
            Some(_) | None => None,
        };
        if index.is_none() && !round.unlogged.is_empty() {
            // Raft fails immediately in some states, such as a leadership transfer. Retrying
            // without a pause would be a busy loop.
            Cfg::<RT>::sleep(RETRY_PAUSE).await;
        }
        for unlogged in round.unlogged {
            shared.pipeline.leadership_confirmed(unlogged, is_leader && index.is_some());
        }
        for reader in round.readers {
            if let Some(index) = index {
                let _ = reader.send(index);
            }
        }
    }
}

async fn request_read_index<RT: AsyncRuntime>(peers: &Peers<RT>, leader: u64) -> Option<u64> {
    match peers.link(leader).call(Request::ReadIndex, &[], READ_INDEX_TIMEOUT).await {
        Ok((Response::Read { index }, _)) => Some(index),
        Ok(_) | Err(_) => None,
    }
}
