//! Sentences about change sets and about changes that await confirmation.

use super::parts::{Rendered, count, sentence, time};
use cvlan_proto::v1::change_event::Kind;

pub(super) fn change(kind: &Kind) -> Rendered {
    let resources = |number: u32| count(number as usize, "resource");
    match kind {
        Kind::Applied(e) if e.resources == 0 => {
            sentence!(Quiet, "settings applied without a change")
        }
        Kind::Applied(e) => sentence!(Change, "settings applied to ", resources(e.resources)),
        Kind::Reverted(e) if e.reverted_seq != 0 => {
            sentence!(Change, format!("change {} reverted", e.reverted_seq))
        }
        Kind::Reverted(e) => {
            sentence!(Change, resources(e.resources), format!(" reverted to event {}", e.to_seq))
        }
        Kind::Pending(e) => {
            let deadline = time(e.confirm_by);
            sentence!(
                Change,
                format!("change {} awaits confirmation until {deadline}", e.change_id)
            )
        }
        Kind::Confirmed(e) => sentence!(Change, format!("change {} confirmed", e.change_id)),
        Kind::RolledBack(e) => {
            // The event's reason names the missed deadline.
            let cause = if e.expired { " automatically" } else { "" };
            let exception = e.notes.first().map(|note| {
                let more = if e.notes.len() > 1 { " and others" } else { "" };
                format!(", except {} {} ({}){more}", note.kind, note.name, note.detail)
            });
            let exception = exception.unwrap_or_default();
            sentence!(Remove, format!("change {} rolled back{cause}{exception}", e.change_id))
        }
    }
}
