//! Sentences about webhooks.

use super::parts::{Rendered, named, sentence};
use cvlan_proto::v1::webhook_event::Kind;

pub(super) fn webhook(kind: &Kind) -> Rendered {
    let set = match kind {
        Kind::Created(set) | Kind::Updated(set) => set,
        Kind::Deleted(e) => {
            let name = named("webhook", &e.webhook_id, &e.name);
            return sentence!(Remove, "webhook ", name, " deleted");
        }
        Kind::KeyRecorded(e) => {
            let name = named("webhook", &e.webhook_id, &e.name);
            return sentence!(
                Quiet,
                "webhook ",
                name,
                " has its URL from API key ",
                e.api_key_name.clone()
            );
        }
    };

    let settings = set.settings.clone().unwrap_or_default();
    let name = named("webhook", &settings.webhook_id, &settings.name);
    if matches!(kind, Kind::Created(_)) {
        return sentence!(Add, "webhook ", name, " created for ", settings.origin);
    }

    let url = set.url.as_ref().map(|_| format!(", new URL at {}", settings.origin));
    let secret = if set.secret.is_some() { ", new signing secret" } else { "" };
    sentence!(Change, "webhook ", name, " updated", url.unwrap_or_default(), secret)
}
