//! Sections of a Tailscale policy that access rules have no equivalent for.

use crate::hujson::SpannedValue;

/// Restricts every rule in the file.
pub const DEFAULT_POSTURE: &str = "defaultsrcposture";

const NO_POSTURE: &str = "access rules do not support device posture checks";
const CLIENT_SETTING: &str = "it is a Tailscale client setting";
/// Lower-case section names, with the reason why each has no equivalent.
const SECTIONS: [(&str, &str); 9] = [
    ("postures", NO_POSTURE),
    (DEFAULT_POSTURE, NO_POSTURE),
    ("attrconfig", NO_POSTURE),
    ("nodeattrs", CLIENT_SETTING),
    ("disableipv4", CLIENT_SETTING),
    ("onecgnatroute", CLIENT_SETTING),
    ("randomizeclientport", CLIENT_SETTING),
    ("derpmap", "the controllers act as relays"),
    ("tagowners", "it names users, so it is converted only with --users"),
];

/// Returns why a section has no equivalent, or `None` if Tailscale has no such section.
pub fn reason(section: &str) -> Option<&'static str> {
    let found = SECTIONS.iter().find(|(name, _)| section.eq_ignore_ascii_case(name));
    found.map(|(_, why)| *why)
}

/// Returns a note for each entry of a section, with its line number.
pub fn entries(name: &str, section: &SpannedValue, why: &str) -> Vec<(u64, String)> {
    let note = |part: &SpannedValue, entry: &str| {
        (part.position.line, format!("{entry}{name} has no equivalent: {why}"))
    };
    if section.is_empty() {
        Vec::new()
    } else if let Ok(items) = section.list() {
        let numbered = (1..).zip(items);
        numbered.map(|(number, item): (u32, _)| note(item, &format!("item {number} of "))).collect()
    } else if let Ok(fields) = section.fields() {
        fields.iter().map(|(field, part)| note(part, &format!("{field} in "))).collect()
    } else {
        vec![note(section, "")]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_is_reported_with_its_line() {
        let text = "{
            \"nodeAttrs\": [{\"attr\": []},
                {\"target\": []}],
            \"tagOwners\": {\"tag:ci\": [], \"tag:db\": [\"group:dba\"]},
            \"disableIPv4\": true, \"postures\": {}, \"derpMap\": null,
        }";
        let root = SpannedValue::read(text).unwrap();
        let sections = root.fields().unwrap().iter();
        let all = sections.flat_map(|(name, part)| entries(name, part, reason(name).unwrap()));
        let all: Vec<_> = all.collect();
        let wanted = [
            (2, "item 1 of nodeAttrs has no equivalent: it is a Tailscale client setting"),
            (3, "item 2 of nodeAttrs has no equivalent: it is a Tailscale client setting"),
            (4, "tag:ci in tagOwners has no equivalent: it names users"),
            (4, "tag:db in tagOwners has no equivalent: it names users"),
            (5, "disableIPv4 has no equivalent: it is a Tailscale client setting"),
        ];
        assert_eq!(all.len(), wanted.len(), "{all:?}");
        for ((line, note), (wanted_line, begin)) in all.iter().zip(wanted) {
            assert!(*line == wanted_line && note.starts_with(begin), "{line}: {note}");
        }
        assert_eq!(reason("acl"), None);
    }
}
