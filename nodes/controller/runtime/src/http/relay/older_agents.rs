//! Sends agents before 0.6 away from a stalled relay, because they do not read its status.
//!
//! The relay closes the connection, unless the agent's sync stream has found no other controller and returned.
//! It refuses the next attempt, so the agent dials the other relays. An agent that soon dials again has nowhere
//! else to go, and stays. If all relays are stalled, it thus ends at the first in its order.

use crate::service::App;
use axum::http::{HeaderMap, header::USER_AGENT};
use cvlan_core::id::NodeId;
use cvlan_relay::{Relay, RelayStatus};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A redirected stream returns within this time, even if two controllers are silent.
const RETURN_TIMEOUT: Duration = Duration::from_secs(14);
/// An agent dials all its relays within this time.
const RETRY_WINDOW_MAX: Duration = Duration::from_secs(60);

/// The last refusal of each node. Only authenticated nodes are added.
static REFUSALS: Mutex<BTreeMap<NodeId, Instant>> = Mutex::new(BTreeMap::new());

pub struct OlderAgent {
    /// An attempt within this time after a refusal is no failback.
    retry_window: Duration,
}

impl OlderAgent {
    pub fn detect(headers: &HeaderMap) -> Option<Self> {
        let version = headers.get(USER_AGENT)?.to_str().ok()?.strip_prefix("cvlan/0.")?;
        let retry_window = match version.split('.').next()?.parse::<u32>().ok()? {
            // It tries to fail back every 15 to 30 seconds.
            ..=4 => Duration::from_secs(14),
            // It never leaves a routing relay for a stalled one.
            5 => RETRY_WINDOW_MAX,
            _ => return None,
        };
        Some(Self { retry_window })
    }

    /// Runs `connection`, unless or until the agent has to leave.
    pub async fn serve(
        self,
        app: &App,
        relay: &Relay,
        node: NodeId,
        connection: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let is_stalled = || relay.status() == RelayStatus::Stalled;
        let has_stream = || app.streams.session(node).is_some();
        if is_stalled() && !self.record_attempt(node, has_stream()) {
            return Err(io::Error::other("this controller is stalled"));
        }
        let sent_away = async {
            while is_stalled() {
                sleep(RETURN_TIMEOUT).await;
            }
            let mut rounds = app.lifecycle.redirects.subscribe();
            rounds.mark_changed();
            while rounds.changed().await.is_ok() {
                if rounds.borrow().is_some() {
                    sleep(RETURN_TIMEOUT).await;
                    if is_stalled() && !has_stream() {
                        break;
                    }
                }
            }
        };
        tokio::select! {
        result = connection => result,
        () = sent_away => Ok(()),
        }
    }

    /// Returns true if the attempt repeats a refused one.
    fn record_attempt(&self, node: NodeId, has_stream: bool) -> bool {
        let window = if has_stream { RETRY_WINDOW_MAX } else { self.retry_window };
        let before = REFUSALS.lock().insert(node, Instant::now());
        before.is_some_and(|at| at.elapsed() < window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_retry_is_admitted_and_a_failback_is_not() {
        for (version, pause_s, expected) in [
            ("cvlan/0.4.0", 11, Some(true)),
            ("cvlan/0.4.0", 15, Some(false)),
            ("cvlan/0.5.0", 40, Some(true)),
            ("cvlan/0.6.0", 1, None),
            ("cvlan/0.10.0", 1, None),
        ] {
            let node = NodeId(uuid::Uuid::from_u128(pause_s.into()));
            let agent =
                OlderAgent::detect(&HeaderMap::from_iter([(USER_AGENT, version.parse().unwrap())]));
            assert!(agent.iter().all(|it| !it.record_attempt(node, false)));
            tokio::time::advance(Duration::from_secs(pause_s)).await;
            assert_eq!(agent.map(|it| it.record_attempt(node, false)), expected, "{version}");
        }
    }
}
