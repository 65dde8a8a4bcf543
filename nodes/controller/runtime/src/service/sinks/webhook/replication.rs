//! Copies a webhook's position between cluster members.
//!
//! The leader writes each position to a majority of the voters, and a new leader reads a majority first. A voter refuses
//! a position from an earlier term, so a deposed leader cannot save after that read. Positions are not in the log,
//! because each delivery would otherwise add an event.

use super::last_delivery::{self, DeliveryRequest};
use super::majority::{self, MINORITY_TIMEOUT};
use super::position::{Position, PositionFile};
use super::settings::WebhookSettings;
use super::storage::parse_name;
use crate::base::problem::Problem;
use crate::service::App;
use crate::service::sinks::Sink;
use cvlan_core::rules::LEVEL_8;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long the other voters may take if no voter of the majority has a position.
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

/// Responds to another cluster member's request about a position or a last delivery.
pub async fn respond(app: &App, from_voter: bool, request: &[u8]) -> Result<Vec<u8>, Problem> {
    let reply = match serde_json::from_slice::<DeliveryRequest>(request) {
        Ok(DeliveryRequest::Write(_)) if !from_voter => return Ok(Vec::new()),
        Ok(request) => serde_json::to_vec(
            &last_delivery::execute(app, request).await.map_err(Problem::internal)?,
        ),
        Err(_) => serde_json::to_vec(&exchange_position(app, from_voter, request).await?),
    };
    reply.map_err(Problem::internal)
}

/// A member whose setting lacks this webhook stores nothing.
async fn exchange_position(app: &App, from_voter: bool, request: &[u8]) -> Result<Reply, Problem> {
    let Request { key, position } = serde_json::from_slice(request).map_err(Problem::internal)?;
    if position.as_ref().is_some_and(|it| !from_voter || it.version.0 < app.log.status().term) {
        return Ok(Reply { is_refused: true, position: None });
    }
    let Some((sink, file)) = find_webhook(app, &key) else { return Ok(Reply::default()) };

    let is_read = position.is_none();
    let stored = file.merge(app.log.head().epoch, position).await.map_err(Problem::internal)?;
    if let Some((sink, stored)) = sink.zip(stored.as_ref()) {
        sink.set_seq(stored.delivered);
    }
    Ok(Reply { is_refused: false, position: stored.filter(|_| is_read) })
}

fn find_webhook<'a>(app: &'a App, key: &str) -> Option<(Option<&'a Sink>, PositionFile)> {
    let data = &app.site.data;
    if let Some(created) = parse_name(key) {
        return Some((None, PositionFile::of_tenant_webhook(data, created)));
    }

    let webhooks = app.copies.sinks.iter().filter(|sink| sink.target.webhook().is_some());
    let mut files = webhooks.map(|sink| (Some(&**sink), PositionFile::new(data, &sink.target)));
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

/// Stores and returns the newest position that a majority has, or else the initial one.
pub(super) async fn load(
    app: &App,
    settings: &WebhookSettings,
    file: &PositionFile,
) -> Result<Position, String> {
    app.log.linearize().await.map_err(|error| error.to_string())?;
    let head = app.log.head();
    let found = request_majority(app, file, None).await?.into_iter();
    let newest = found.filter(|it| it.read.epoch == head.epoch).max_by_key(|it| it.version);
    let offered = newest.unwrap_or_else(|| Position::initial(&head, settings.record()));
    let merged = file.merge(head.epoch, Some(offered.clone())).await?;
    Ok(merged.unwrap_or(offered))
}

/// Returns the positions in the other voters' replies.
async fn request_majority(
    app: &App,
    file: &PositionFile,
    position: Option<Position>,
) -> Result<Vec<Position>, String> {
    // Some members do not know the request. Each continues from its own position, which repeats messages.
    if app.log.head().feature_level < LEVEL_8 {
        return Ok(Vec::new());
    }

    // The others catch up with the next position if they miss this one. But while the setting is being rolled out, only a
    // minority may have a position.
    let is_read = position.is_none();
    let minority_timeout = |replies: &[Reply]| {
        let is_missing = is_read && replies.iter().all(|it| it.position.is_none());
        if is_missing { FIRST_READ_TIMEOUT } else { MINORITY_TIMEOUT }
    };

    let request = Request { key: file.key().to_owned(), position };
    let parse =
        |bytes: &[u8]| serde_json::from_slice::<Reply>(bytes).ok().filter(|it| !it.is_refused);
    let slots = &app.copies.webhook_slots.senders;
    let replies = majority::request(app, slots, &request, parse, minority_timeout).await?;
    Ok(replies.into_iter().filter_map(|it| it.position).collect())
}
