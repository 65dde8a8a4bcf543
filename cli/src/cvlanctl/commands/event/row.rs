//! An event as a table row. The controller sends its sentence; for an older controller, core renders it here.

use crate::api::client::Client;
use crate::api::parsed::{Parsed, parse};
use crate::api::path::Query;
use crate::commands::event::selection::Selection;
use crate::failure::Failure;
use cvlan_describe::sentence::{Names, plain_text};
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{Event, Sentence};
use serde_json::Value;

/// Maximum number of names that one command looks up. Further resources are shown by id.
const LOOKUPS_MAX: usize = 500;
/// Maximum number of a resource's events that are searched for its name.
const LOOKUP_EVENTS: usize = 1000;

/// An event or a change in a table.
pub struct Row {
    pub seq: u64,
    pub time: Option<Timestamp>,
    pub tenant: String,
    pub actor: String,
    pub what: String,
    pub reason: String,
    pub source: String,
    pub request: String,
}

/// Makes the rows of events, in log order.
#[derive(Debug, Default)]
pub struct Rows {
    names: Names,
    lookups: usize,
}

impl Rows {
    pub async fn row(
        &mut self,
        client: &mut Client,
        event: &Parsed<Event>,
    ) -> Result<Parsed<Row>, Failure> {
        // The message `Event` is the log's format, which has no sentence.
        let sentence = match event.json.get("sentence").and_then(|it| parse(it).ok()) {
            Some(sentence) => sentence,
            None => self.render(client, event).await?,
        };
        let row = Row {
            seq: event.seq,
            time: event.time,
            what: plain_text(&sentence),
            tenant: sentence.tenant,
            actor: sentence.actor.unwrap_or_default().text,
            reason: event.reason.clone(),
            source: event.source.clone(),
            request: event.request_id.clone(),
        };
        Ok(Parsed { message: row, json: Value::Null })
    }

    async fn render(&mut self, client: &mut Client, event: &Event) -> Result<Sentence, Failure> {
        while let Some(id) = self.names.missing(event) {
            if self.lookups < LOOKUPS_MAX {
                self.lookups += 1;
                let to = Some(event.seq.saturating_sub(1));
                let selection = Selection { id: Some(id.to_string()), to, ..Default::default() };
                let list = selection.operation().query("limit", &*LOOKUP_EVENTS.to_string());
                for earlier in &client.fetch(list).await?.items {
                    self.names.learn(earlier);
                }
            }
            self.names.give_up(None, event, id);
        }
        Ok(self.names.describe(event))
    }
}
