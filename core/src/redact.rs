//! Redacts secrets from events before they are shown to users or written to files.

use crate::nouns;
use cvlan_proto::v1::{Event, NodeEvent, event::Body, node_event::Kind};

/// Removes every secret and every brute-forceable hash. Returns true if this kind of event has any.
pub fn redact(event: &mut Event) -> bool {
    nouns::redact(event)
}

/// Prepares an event for the API and sinks: redacts it, and gives a new node a description even if
/// empty. The log's own JSON omits an empty one, because the first version rejects the field.
pub fn prepare_for_output(event: &mut Event) {
    redact(event);
    if let Some(Body::Node(NodeEvent { kind: Some(Kind::Created(created)) })) = &mut event.body {
        created.description.get_or_insert_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1::NodeCreated;

    #[test]
    fn a_new_node_is_shown_with_its_description() {
        for (description, wanted) in [(None, ""), (Some("a printer"), "a printer")] {
            let description = description.map(str::to_owned);
            let created = NodeCreated { description, ..NodeCreated::default() };
            let kind = Some(Kind::Created(created.into()));
            let mut event =
                Event { body: Some(Body::Node(NodeEvent { kind })), ..Event::default() };
            prepare_for_output(&mut event);
            let json = serde_json::to_value(&event).unwrap();
            assert_eq!(json["node"]["created"]["description"], wanted);
        }
    }
}
