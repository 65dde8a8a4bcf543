//! Fragments of messages that other programs match on. Do not reword them.
//!
//! Released programs search the messages of this version for these fragments. This version searches theirs, because
//! they lack the code or field that each comment names. All other text is free to change.

use cvlan_proto::v1;

/// Begins the detail of `route_not_found` for an unknown path, which follows. Field: the cause `unknown_path`.
pub const UNKNOWN_PATH: &str = "there is nothing at ";
/// Part of the detail of `query_invalid` for an unknown parameter. Field: the cause `unknown_parameter`.
pub const UNKNOWN_PARAMETER: &str = "takes no parameter";
/// serde's words, which the detail of `body_invalid` has to quote. Field: the cause `unknown_field`.
pub const UNKNOWN_FIELD: &str = "unknown field";
/// Follows `rule NAME` in a warning of the policy check.
pub const NO_EFFECT_YET: &str = "has no effect yet";
/// Part of the detail of the fault `upgrade_failed`, which also has to name the desired version. Code: `not_packaged`.
pub const NOT_PACKAGED: &str =
    "CVLAN was not installed from a package on this machine; upgrade it by hand";
/// The install script searches `cvlan-ctrl status` for this.
pub const HAS_LEFT: &str = "has left its CVLAN";
/// Part of a warning in the policy that cvlanctl 0.3 prints. A file with that warning keeps the SSH rules.
pub const SSH_NOT_SHOWN: &str =
    "SSH rules or SSH tests, which this cvlanctl neither shows nor changes";
/// A tag without owners that marks an export of cvlanctl 0.3 in the same way. It passes through every cvlanctl, and no controller stores it.
pub const SSH_NOT_EXPORTED: &str = "ssh-rules-not-exported-upgrade-cvlanctl";

/// Labels of the controller's startup banner. Scripts read the password and the login command from it.
pub const BANNER_SUPERADMIN: &str = "superadmin";
pub const BANNER_LOGIN: &str = "log in with";
/// The label of the banner's last line.
pub const BANNER_METRICS: &str = "metrics";
/// Precedes the valid columns in the error for an unknown one. The compatibility check reads that list.
pub const COLUMNS_FOLLOW: &str = "there are";
/// The Kubernetes test searches the controller's log for this.
pub const NO_NEW_CLUSTER: &str = "no new cluster is started";
/// SQLite's words. Errors of the log use them too, because they cross threads and members as text.
pub const DISK_FULL: &str = "disk is full";
/// Part of the reason of a member that stops because its version is too old. The simulation expects that stop.
pub const FEATURE_LEVEL: &str = "feature level";

/// Returns true if a released controller refused a request because it does not know this field.
pub fn refuses_field(detail: &str, field: &str) -> bool {
    detail.contains(&format!("{UNKNOWN_FIELD} `{field}`"))
}

/// Begins the detail of an error about one item of a list: `device 3 of 7`. Field: `location`.
pub fn item_at(kind: &str, position: usize, count: usize) -> String {
    format!("{kind} {position} of {count}")
}

/// Begins the detail of an error about a named item: `service "web"`. Field: `location`.
pub fn item_named(kind: &str, name: &str) -> String {
    format!("{kind} {name:?}")
}

/// Joins [`item_at`] or [`item_named`] with the message.
pub fn item_detail(item: &str, message: &str) -> String {
    format!("{item}: {message}")
}

/// Recovers the location from a detail that arrived without one. The field of the item is not recovered.
pub fn parse_location(detail: &str) -> Option<v1::ProblemLocation> {
    let (kind, rest) = detail.split_once(' ')?;
    let mut location = v1::ProblemLocation { kind: kind.to_owned(), ..Default::default() };
    match kind {
        "device" | "rule" | "test" => {
            location.position = rest.split_once(" of ")?.0.parse().ok()?
        }
        "service" | "subnet" => {
            rest.strip_prefix('"')?.split_once("\": ")?.0.clone_into(&mut location.name)
        }
        _ => return None,
    }
    rest.split_once(": ")?.1.clone_into(&mut location.message);
    Some(location)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failure means that released programs would misread this version. Restore the text; do not update the hash.
    #[test]
    fn the_fragments_are_unchanged() {
        use sha2::{Digest, Sha256};
        let fragments = [
            UNKNOWN_PATH,
            UNKNOWN_PARAMETER,
            UNKNOWN_FIELD,
            NO_EFFECT_YET,
            NOT_PACKAGED,
            HAS_LEFT,
            BANNER_SUPERADMIN,
            BANNER_LOGIN,
            BANNER_METRICS,
            COLUMNS_FOLLOW,
            NO_NEW_CLUSTER,
            DISK_FULL,
            &item_detail(&item_at("device", 3, 7), "x"),
            &item_detail(&item_named("service", "web"), "x"),
        ]
        .join("|");
        // A hash, so that a search and replace cannot change both sides.
        let hash = hex::encode(Sha256::digest(&fragments));
        assert_eq!(&hash[..16], "4a08aa70c0a8ded8", "{fragments}");
    }

    #[test]
    fn a_location_is_recovered_from_a_released_detail() {
        for (detail, expected) in [
            ("device 3 of 7: a: b", Some(("device", 3, "", "a: b"))),
            ("rule 2 of 2, \"db\": x", Some(("rule", 2, "", "x"))),
            ("test 1 of 4 would fail: x", Some(("test", 1, "", "x"))),
            ("subnet \"lan\": x", Some(("subnet", 0, "lan", "x"))),
            ("device printer of acme: x", None),
            ("subnet \"Lan\" is not a name", None),
            ("node 3 of 7: x", None),
            ("", None),
        ] {
            let found = parse_location(detail);
            let found = found.as_ref().map(|at| (&*at.kind, at.position, &*at.name, &*at.message));
            assert_eq!(found, expected, "{detail}");
        }
    }
}
