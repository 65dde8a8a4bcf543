//! An event as a table row. The controller sends its sentence; for an older controller, core renders it here.

use crate::api::client::Client;
use crate::failure::Failure;
use crate::output::print::{text, time};
use cvlan_proto::v1::{Event, Sentence};
use cvlan_views::sentence::{Names, plain_text};
use serde::Deserialize;
use serde_json::{Value, json};

/// Maximum number of names that one command looks up. Further resources are shown by id.
const LOOKUPS_MAX: usize = 500;
/// Maximum number of a resource's events that are searched for its name.
const LOOKUP_EVENTS: usize = 1000;

/// Makes the rows of events, in log order.
#[derive(Debug, Default)]
pub struct Rows {
    names: Names,
    lookups: usize,
}

impl Rows {
    pub async fn row(&mut self, client: &mut Client, event: &Value) -> Result<Value, Failure> {
        let sentence = match event.get("sentence").and_then(|it| Sentence::deserialize(it).ok()) {
            Some(sentence) => sentence,
            None => self.render(client, &Event::deserialize(event).unwrap_or_default()).await?,
        };
        Ok(json!({
            "seq": text(event, "seq"),
            "time": time(event, "time"),
            "tenant": sentence.tenant,
            "actor": sentence.actor.as_ref().map(|actor| &actor.text),
            "what": plain_text(&sentence),
            "reason": text(event, "reason"),
            "source": text(event, "source"),
            "request": text(event, "requestId"),
        }))
    }

    async fn render(&mut self, client: &mut Client, event: &Event) -> Result<Sentence, Failure> {
        while let Some(id) = self.names.missing(event) {
            if self.lookups < LOOKUPS_MAX {
                self.lookups += 1;
                let last = event.seq.saturating_sub(1);
                let path = format!("/log/events?id={id}&to={last}&limit={LOOKUP_EVENTS}");
                let page = client.get(&path).await?;
                let items = page.get("items").and_then(Value::as_array).into_iter().flatten();
                for earlier in items.filter_map(|item| Event::deserialize(item).ok()) {
                    self.names.learn(&earlier);
                }
            }
            self.names.give_up(None, event, id);
        }
        Ok(self.names.describe(event))
    }
}
