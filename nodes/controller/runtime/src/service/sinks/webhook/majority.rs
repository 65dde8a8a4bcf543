//! Sends a request about webhooks to the other voters, and waits for a majority.

use crate::service::App;
use cvlan_core::id::MemberId;
use cvlan_proto::v1::voter_question::Kind;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// How long the other voters may take once a majority has responded.
pub(super) const MINORITY_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of concurrent requests of each kind. Further ones wait.
const REQUESTS_MAX: usize = 8;

/// Reads of the API have their own slots, so that they cannot delay deliveries.
pub struct RequestSlots {
    pub(super) senders: Semaphore,
    pub(super) readers: Semaphore,
}

impl Default for RequestSlots {
    fn default() -> Self {
        Self { senders: Semaphore::new(REQUESTS_MAX), readers: Semaphore::new(REQUESTS_MAX) }
    }
}

/// Returns the other voters' replies. This member counts towards the majority, and a reply that `parse` rejects does not.
/// `minority_timeout` gets the replies of the majority.
pub(super) async fn request<Reply>(
    app: &App,
    slots: &Semaphore,
    body: &impl Serialize,
    parse: fn(&[u8]) -> Option<Reply>,
    minority_timeout: impl FnOnce(&[Reply]) -> Duration,
) -> Result<Vec<Reply>, String> {
    let body = serde_json::to_vec(body).map_err(|error| error.to_string())?;
    let _slot = slots.acquire().await.map_err(|error| error.to_string())?;

    let members = app.log.head().members.clone();
    let mut others: BTreeSet<u64> = members.voters.iter().flatten().copied().collect();
    others.remove(&app.member.0);
    let mut pending: FuturesUnordered<_> =
        others.into_iter().map(|id| request_voter(app, id, body.clone())).collect();

    let mut agreed = BTreeSet::from([app.member.0]);
    let mut replies = Vec::new();
    while !members.voters.iter().all(|set| set.intersection(&agreed).count() * 2 > set.len()) {
        let Some(response) = pending.next().await else {
            return Err(
                "cannot track which messages the webhook has sent, because no majority of the \
                 voters is available; delivery resumes when the cluster has a quorum"
                    .into(),
            );
        };
        if let Some((id, bytes)) = response
            && let Some(reply) = parse(&bytes)
        {
            agreed.insert(id);
            replies.push(reply);
        }
    }

    let deadline = Instant::now() + minority_timeout(&replies);
    while let Ok(Some(response)) = timeout_at(deadline, pending.next()).await {
        replies.extend(response.and_then(|(_, bytes)| parse(&bytes)));
    }
    Ok(replies)
}

async fn request_voter(app: &App, id: u64, body: Vec<u8>) -> Option<(u64, Vec<u8>)> {
    let response = app.peers.voters.poll_member(MemberId(id), Kind::WebhookPosition(body)).await?;
    Some((id, response.body))
}
