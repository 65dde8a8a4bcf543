//! Converts the section `autoApprovers`.

use crate::hujson::SpannedValue;
use crate::tailscale::selectors::{Selectors, Side};
use crate::tailscale::users::PERSONAL;
use cvlan_core::policy::auto_approver_map::EXIT_NODE;
use ipnet::IpNet;
use std::collections::BTreeMap;

/// Selectors, by prefix or [`EXIT_NODE`].
pub type Approvers = BTreeMap<String, Vec<String>>;

/// Returns `None` if the file has no such section.
pub(super) fn convert(
    root: &SpannedValue,
    selectors: &mut Selectors<'_>,
) -> Result<Option<Approvers>, String> {
    let Some(section) = root.field("autoApprovers") else { return Ok(None) };
    let mut all = Approvers::new();
    for (field, value) in section.fields()?.iter().filter(|(_, value)| !value.is_empty()) {
        if field.eq_ignore_ascii_case("exitNode") {
            add(&mut all, selectors, vec![EXIT_NODE.to_owned()], value)?;
        } else if field.eq_ignore_ascii_case("routes") {
            for (prefix, list) in value.fields()?.iter().filter(|(_, list)| !list.is_empty()) {
                let invalid = |_| {
                    list.error_at(&format!(
                        "{prefix:?} in autoApprovers is not a prefix; write it like 10.0.0.0/24"
                    ))
                };
                add(&mut all, selectors, names_of(prefix.parse().map_err(invalid)?), list)?;
            }
        } else {
            selectors.note(
                value,
                format!("{field} in autoApprovers has no equivalent, so it is skipped"),
            );
        }
    }
    all.retain(|_, approvers| !approvers.is_empty());
    Ok(Some(all))
}

/// A default route under `routes` stands for all subnets, and for no exit node.
fn names_of(prefix: IpNet) -> Vec<String> {
    let parts = prefix.trunc().subnets(prefix.prefix_len().max(1)).into_iter().flatten();
    parts.map(|part| part.to_string()).collect()
}

fn add(
    all: &mut Approvers,
    selectors: &mut Selectors<'_>,
    names: Vec<String>,
    list: &SpannedValue,
) -> Result<(), String> {
    for part in list.list()? {
        let word = part.text()?;
        let mut converted = selectors.convert(part, word, Side::Source);
        let count = converted.len();
        converted.retain(|it| {
            ["tag:", "group:", "user:", PERSONAL].iter().any(|kind| it.starts_with(kind))
        });
        if converted.len() < count {
            selectors.note(
                part,
                format!(
                    "{word} is skipped as an approver: only users, groups and tags approve \
                     routes"
                ),
            );
        }
        for name in &names {
            all.entry(name.clone()).or_default().extend(converted.iter().cloned());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::tailscale::convert;
    use serde_json::json;

    #[test]
    fn approvers_match_no_more_nodes_than_in_tailscale() {
        let section = json!({
            "routes": {"10.1.2.3/16": ["tag:router", "group:ops", "*"], "0.0.0.0/0": ["tag:core"], "fd00::/8": null},
            "exitNode": ["autogroup:member"],
            "services": {"svc:web": ["tag:web"]},
        });
        let file = json!({"acls": [], "groups": {"group:ops": []}, "autoApprovers": section});
        let converted = convert(&file.to_string(), Some(&[])).unwrap();

        let expected = json!({
            "10.1.0.0/16": ["tag:router", "group:ops+is:personal"],
            "0.0.0.0/1": ["tag:core"],
            "128.0.0.0/1": ["tag:core"],
            "exit-node": ["is:personal"],
        });
        assert_eq!(json!(converted.auto_approvers), expected);
        assert_eq!(converted.notes.len(), 2, "{:?}", converted.notes);
    }
}
