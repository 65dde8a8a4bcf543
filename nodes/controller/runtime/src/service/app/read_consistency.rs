//! Read consistency: how current this member's state must be before it responds.
//!
//! ```text
//!  before a write     ─► the leader's state, confirmed by a majority       else 503 no_leader: nothing was done
//!  a write            ─► this member has applied it                       else 503: it is done, read again later
//!  Cvlan-Checkpoint   ─► applied here?  no ─► ask the leader for its position ─► 400 beyond it, 503 not in 5 s
//!  linearizable       ─► ask the leader ─► wait until that is applied here
//! ```

use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::cluster::views::WAIT_TIMEOUT;
use crate::service::App;
use cvlan_core::State;
use cvlan_core::id::Checkpoint;
use cvlan_raft::{Head, MemberError};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Installing a snapshot sends no notification, so also poll at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The minimum consistency that a read requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    /// The client's own checkpoint.
    pub at_least: Option<Checkpoint>,
    /// The read must include everything acknowledged before the request.
    pub linearizable: bool,
}

fn retry_later(code: &'static str, detail: String) -> Problem {
    Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, code, detail, 1)
}

impl App {
    /// Returns true if this member has been removed from the cluster.
    pub fn removed(&self) -> bool {
        self.peers.transport.removed() || self.log.status().removed
    }

    fn is_applied(&self, required: Checkpoint) -> bool {
        let head = self.log.head();
        head.epoch == required.epoch && head.seq >= required.seq
    }

    /// Waits until this member has applied the checkpoint from a write's response.
    pub async fn wait_until_applied(&self, required: Checkpoint) -> Result<(), Problem> {
        if self.is_applied(required) {
            return Ok(());
        }
        let mut applied = self.applied.subscribe();
        let reached = async {
            while !self.is_applied(required) {
                tokio::select! {
                    _ = applied.changed() => {}
                    () = sleep(POLL_INTERVAL) => {}
                }
            }
        };
        timeout(WAIT_TIMEOUT, reached).await.map_err(|_| {
            let seq = required.seq;
            retry_later(
                "view_behind",
                format!(
                    "the write succeeded as event {seq}, but this member has not applied it yet; \
                     read it later"
                ),
            )
        })
    }

    /// Returns the latest state, for lookups before a write. A leader may have been deposed without
    /// knowing, so it confirms its leadership with a quorum; concurrent requests share the round. A
    /// sole voter skips this.
    pub async fn newest_head(&self) -> Result<Arc<Head<State>>, Problem> {
        let head = self.log.head();
        let mut voters = head.members.voters.iter().flatten();
        if !self.log.is_leader() || voters.any(|id| *id != self.member.0) {
            self.linearize().await?;
        }
        Ok(self.log.head())
    }

    /// Returns a head that meets the requested consistency. Lists also wait until their view has
    /// caught up.
    pub async fn head_at_least(&self, required: Freshness) -> Result<Arc<Head<State>>, Problem> {
        let head = self.log.head();
        if let Some(at_least) = required.at_least
            && at_least.epoch != head.epoch
        {
            let detail = format!(
                "the requested checkpoint is from another cluster or from before a restore; this \
                 log has epoch {}. Discard the checkpoint and any cached state",
                head.epoch
            );
            return Err(Problem::new(StatusCode::PRECONDITION_FAILED, "epoch_other", detail));
        }
        let behind = required.at_least.is_some_and(|c| c.seq > head.seq);
        if !behind && !required.linearizable {
            return Ok(head);
        }
        self.linearize().await?;
        let head = self.log.head();
        if let Some(beyond) = required.at_least.filter(|c| c.seq > head.seq) {
            let detail = format!(
                "event {} does not exist yet; the log is at {}. Use a checkpoint that this \
                     cluster returned",
                beyond.seq, head.seq
            );
            return Err(Problem::invalid("checkpoint_beyond", detail));
        }
        Ok(head)
    }

    /// Waits until this member's state includes everything acknowledged before the call.
    pub async fn linearize(&self) -> Result<(), Problem> {
        let permit = self.quotas.waiters.try_acquire();
        let _permit = permit.map_err(|_| {
            retry_later(
                "busy",
                "too many reads are waiting for the latest state; try again".to_owned(),
            )
        })?;
        let slow = || {
            retry_later(
                "member_behind",
                "this member did not catch up with the leader in time, and nothing was changed; \
                 try again"
                    .to_owned(),
            )
        };
        match timeout(WAIT_TIMEOUT, self.log.linearize()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(MemberError::TimedOut | MemberError::OutcomeUnknown)) | Err(_) => Err(slow()),
            Ok(Err(error)) => Err(error.into()),
        }
    }

    /// Returns the agent listener URLs of the other members, or all URLs if there are none. The
    /// order is rotated randomly to spread the machines.
    pub fn node_urls_elsewhere(&self) -> Vec<String> {
        let all = self.log.head().state.node_urls();
        let mut others: Vec<String> =
            all.iter().filter(|url| !self.site.node_urls.contains(url)).cloned().collect();
        if others.is_empty() {
            return all;
        }
        let first = u64::from_le_bytes(bytes()) % others.len() as u64;
        others.rotate_left(first as usize);
        others
    }
}
