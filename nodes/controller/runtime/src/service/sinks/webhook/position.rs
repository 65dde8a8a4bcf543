//! A webhook's position, and its file in DATA/sinks or DATA/webhooks.

use super::message::Message;
use super::node_watch::NodeWatch;
use super::storage;
use crate::base::blocking::blocking;
use crate::service::sinks::{SinkCursor, StoredPosition, Target};
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, Epoch, Seq};
use cvlan_core::webhook::Webhook;
use cvlan_raft::Head;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

/// A tenant's webhook of this age has lost its position, as in a restore, if it has none. It must not repeat its history.
const NEW_WEBHOOK_AGE_MAX_MS: u64 = 600_000;

/// Everything that a leader needs to continue a webhook.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    /// The Raft term of the leader that saved it, and a counter. The highest is the newest.
    pub version: (u64, u64),
    /// When a leader last saved it.
    pub saved_ms: u64,
    /// The last event that was turned into messages.
    pub read: Checkpoint,
    /// For a tenant's webhook, the number of that tenant's events up to `read`; 0 if unknown.
    #[serde(default)]
    pub tenant_events: u64,
    /// The receiver has the messages of all events up to here.
    pub delivered: Seq,
    pub outbox: VecDeque<Message>,
    pub watch: NodeWatch,
}

impl Position {
    /// The position of a new webhook: its creation if a tenant has just added it, and otherwise the present.
    pub fn initial(head: &Head<State>, record: Option<&Webhook>) -> Self {
        let new = record.filter(|it| head.time_ms < it.created_ms + NEW_WEBHOOK_AGE_MAX_MS);
        let seq = new.map_or(head.seq, |it| it.created_seq);
        let time_ms = new.map_or(head.time_ms, |it| it.created_ms);
        Self {
            version: (0, 0),
            saved_ms: time_ms,
            read: Checkpoint { epoch: head.epoch, seq },
            tenant_events: 0,
            delivered: seq,
            outbox: VecDeque::new(),
            watch: NodeWatch::new(time_ms + 1),
        }
    }
}

/// The file extends that of other sinks, so that `cvlan-api log stats` can read it.
#[derive(Serialize, Deserialize)]
struct StoredWebhook {
    #[serde(flatten)]
    summary: StoredPosition,
    webhook: Position,
}

#[derive(Clone)]
pub(super) struct PositionFile(Arc<SinkCursor>);

impl PositionFile {
    pub fn new(data: &Path, target: &Target) -> Self {
        Self(Arc::new(SinkCursor::new(data, target)))
    }

    pub fn of_tenant_webhook(data: &Path, created: Seq) -> Self {
        Self(Arc::new(storage::file_of(data, created, "position")))
    }

    /// Identifies the webhook among cluster members without revealing its URL.
    pub fn key(&self) -> &str {
        &self.0.name
    }

    /// Stores `offered` unless the file is newer, and returns the newer one. Positions of other epochs do not count.
    pub async fn merge(
        &self,
        epoch: Epoch,
        offered: Option<Position>,
    ) -> Result<Option<Position>, String> {
        static MERGING: Mutex<()> = Mutex::new(());
        let cursor = self.0.clone();
        let merge = move || {
            let _merging = MERGING.lock();
            let stored = read_position(&cursor)?.filter(|it| it.read.epoch == epoch);
            let is_newer =
                |it: &Position| stored.as_ref().is_none_or(|old| old.version < it.version);
            let Some(webhook) = offered.filter(|it| it.read.epoch == epoch && is_newer(it)) else {
                return Ok(stored);
            };
            let summary = cursor.summary(Checkpoint { epoch, seq: webhook.delivered });
            let stored = StoredWebhook { summary, webhook };
            cursor.write_json(&stored)?;
            Ok(Some(stored.webhook))
        };
        blocking(merge).await.map_err(|why| format!("cannot store the webhook's position: {why}"))
    }
}

fn read_position(cursor: &SinkCursor) -> std::io::Result<Option<Position>> {
    let bytes = match std::fs::read(cursor.path()) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let stored = serde_json::from_slice::<StoredWebhook>(&bytes).inspect_err(|error| {
        tracing::error!(
            sink = cursor.sink,
            %error,
            "ignoring this controller's corrupt record of which messages a webhook has sent. The \
             other voters' copies apply; without any, the receiver may miss messages or get \
             duplicates"
        );
    });
    Ok(stored.ok().map(|stored| stored.webhook))
}
