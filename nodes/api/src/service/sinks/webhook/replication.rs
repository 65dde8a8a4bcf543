//! Copies a webhook's position between cluster members.
//!
//! The leader writes each position to a majority of the voters, and a new leader reads a majority first. A voter refuses
//! a position from an earlier term, so a deposed leader cannot save after that read. Positions are not in the log,
//! because webhooks are settings of controllers, and each delivery would otherwise add an event.

use super::position::{Position, PositionFile};
use crate::base::problem::Problem;
use crate::service::App;
use crate::service::sinks::Sink;
use cvlan_core::id::MemberId;
use cvlan_core::rules::LEVEL_8;
use cvlan_proto::v1::voter_question::Kind;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the other voters may take once a majority has responded.
const MINORITY_TIMEOUT: Duration = Duration::from_millis(100);
/// The limit if no voter of that majority has a position.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Request {
    /// See [`PositionFile::key`].
    key: String,
    /// `None` only reads.
    position: Option<Position>,
}

#[derive(Default, Serialize, Deserialize)]
struct Reply {
    is_refused: bool,
    /// The stored position, in reply to a read.
    position: Option<Position>,
}

/// Responds to another cluster member. A member without this webhook stores nothing.
pub async fn respond(app: &App, from_voter: bool, request: &[u8]) -> Result<Vec<u8>, Problem> {
    let Request { key, position } = serde_json::from_slice(request).map_err(Problem::internal)?;
    let is_write = position.is_some();
    let mut reply = Reply::default();
    if position.as_ref().is_some_and(|it| !from_voter || it.version.0 < app.log.status().term) {
        reply.is_refused = true;
    } else if let Some((sink, file)) = find_webhook(app, &key) {
        let stored = file.merge(app.log.head().epoch, position).await.map_err(Problem::internal)?;
        stored.iter().for_each(|stored| sink.set_seq(stored.delivered));
        reply.position = stored.filter(|_| !is_write);
    }
    serde_json::to_vec(&reply).map_err(Problem::internal)
}

fn find_webhook<'a>(app: &'a App, key: &str) -> Option<(&'a Sink, PositionFile)> {
    let webhooks = app.copies.sinks.iter().filter(|sink| sink.target.webhook().is_some());
    let mut files = webhooks.map(|sink| (&**sink, PositionFile::new(&app.site.data, &sink.target)));
    files.find(|(_, file)| file.key() == key)
}

/// Stores the position here and on a majority of the voters.
pub(super) async fn save(
    app: &App,
    file: &PositionFile,
    position: &Position,
) -> Result<(), String> {
    file.merge(position.read.epoch, Some(position.clone())).await?;
    request_majority(app, file, Some(position.clone())).await.map(drop)
}

/// Stores and returns the newest position that a majority has. If none has one, the webhook starts at the present.
pub(super) async fn load(app: &App, file: &PositionFile) -> Result<Position, String> {
    app.log.linearize().await.map_err(|error| error.to_string())?;
    let head = app.log.head();
    let found = request_majority(app, file, None).await?.into_iter();
    let newest = found.filter(|it| it.read.epoch == head.epoch).max_by_key(|it| it.version);
    let offered = newest.unwrap_or_else(|| Position::at(&head));
    let merged = file.merge(head.epoch, Some(offered.clone())).await?;
    Ok(merged.unwrap_or(offered))
}

/// Returns the positions in the other voters' replies.
async fn request_majority(
    app: &App,
    file: &PositionFile,
    position: Option<Position>,
) -> Result<Vec<Position>, String> {
    let (members, mut positions) = (app.log.head().members.clone(), Vec::new());
    // Some members do not know the request. Each continues from its own position, which repeats messages.
    if app.log.head().feature_level < LEVEL_8 {
        return Ok(positions);
    }
    let is_read = position.is_none();
    let request = Request { key: file.key().to_owned(), position };
    let request = serde_json::to_vec(&request).map_err(|error| error.to_string())?;
    let mut others: BTreeSet<u64> = members.voters.iter().flatten().copied().collect();
    others.remove(&app.member.0);
    let mut pending: FuturesUnordered<_> =
        others.into_iter().map(|id| request_voter(app, id, request.clone())).collect();
    let mut agreed = BTreeSet::from([app.member.0]);
    while !members.voters.iter().all(|set| set.intersection(&agreed).count() * 2 > set.len()) {
        let Some(reply) = pending.next().await else {
            return Err("no majority of the voters is available for the webhook's position".into());
        };
        if let Some((id, reply)) = reply {
            agreed.insert(id);
            positions.extend(reply.position);
        }
    }
    // The others catch up with the next position if they miss this one. But while the setting is being rolled out, only a
    // minority may have a position.
    let wait = if is_read && positions.is_empty() { FIRST_READ_TIMEOUT } else { MINORITY_TIMEOUT };
    let deadline = Instant::now() + wait;
    while let Ok(Some(reply)) = timeout_at(deadline, pending.next()).await {
        positions.extend(reply.and_then(|(_, reply)| reply.position));
    }
    Ok(positions)
}

async fn request_voter(app: &App, id: u64, request: Vec<u8>) -> Option<(u64, Reply)> {
    let kind = Kind::WebhookPosition(request);
    let response = app.peers.voters.request_member(MemberId(id), kind).await?;
    let reply: Reply = serde_json::from_slice(&response.body).ok()?;
    (!reply.is_refused).then_some((id, reply))
}
