//! Dependencies between crates, and on libraries.

use crate::source::members;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The crates that each crate may import, besides proto and version.
const MAY_IMPORT: [(&str, &[&str]); 34] = [
    ("cvlan-features", &[]),
    ("cvlan-proto", &[]),
    ("cvlan-version", &[]),
    ("cvlan-base", &[]),
    ("cvlan-core", &["cvlan-base"]),
    ("cvlan-operations", &["cvlan-core"]),
    ("cvlan-describe", &["cvlan-core"]),
    ("cvlan-traffic", &["cvlan-base", "cvlan-core"]),
    ("cvlan-raft", &["cvlan-base"]),
    ("cvlan-projections", &["cvlan-core"]),
    ("cvlan-observations", &["cvlan-base"]),
    ("cvlan-import", &["cvlan-core"]),
    (
        "cvlan-runtime",
        &[
            "cvlan-apps",
            "cvlan-core",
            "cvlan-describe",
            "cvlan-observations",
            "cvlan-operations",
            "cvlan-os",
            "cvlan-projections",
            "cvlan-raft",
            "cvlan-relay",
        ],
    ),
    (
        "cvlan-admin",
        &[
            "cvlan-core",
            "cvlan-describe",
            "cvlan-import",
            "cvlan-observations",
            "cvlan-operations",
            "cvlan-projections",
            "cvlan-raft",
            "cvlan-runtime",
            "cvlan-traffic",
        ],
    ),
    (
        "cvlan-controller",
        &[
            "cvlan-admin",
            "cvlan-core",
            "cvlan-describe",
            "cvlan-help",
            "cvlan-notify",
            "cvlan-operations",
            "cvlan-os",
            "cvlan-projections",
            "cvlan-raft",
            "cvlan-relay",
            "cvlan-runtime",
        ],
    ),
    ("cvlan-tidy", &[]),
    ("cvlan-apps", &["cvlan-core"]),
    ("cvlan-help", &[]),
    ("cvlan-notify", &[]),
    ("cvlan-os", &[]),
    ("cvlan-link", &["cvlan-base", "cvlan-notify", "cvlan-os", "cvlan-system"]),
    ("cvlan-relay", &["cvlan-base", "cvlan-os"]),
    ("cvlan-system", &["cvlan-base"]),
    ("cvlan-tunnel", &["cvlan-base", "cvlan-os", "cvlan-system"]),
    (
        "cvlan-tunnel-state",
        &["cvlan-base", "cvlan-link", "cvlan-os", "cvlan-system", "cvlan-tunnel"],
    ),
    ("cvlan-dns", &["cvlan-base", "cvlan-link", "cvlan-tunnel"]),
    (
        "cvlan-client",
        &[
            "cvlan-base",
            "cvlan-dns",
            "cvlan-help",
            "cvlan-link",
            "cvlan-os",
            "cvlan-tunnel",
            "cvlan-tunnel-state",
            "cvlan-system",
        ],
    ),
    (
        "cvlan-cli",
        &[
            "cvlan-core",
            "cvlan-operations",
            "cvlan-describe",
            "cvlan-help",
            "cvlan-import",
            "cvlan-link",
            "cvlan-os",
        ],
    ),
    ("cvlan-testkit", &["cvlan-base"]),
    (
        "cvlan-vrouter",
        &[
            "cvlan-base",
            "cvlan-link",
            "cvlan-system",
            "cvlan-tunnel",
            "cvlan-tunnel-state",
            "cvlan-dns",
            "cvlan-vpp-plan",
        ],
    ),
    ("vpp-api-client", &[]),
    ("cvlan-vpp-plan", &[]),
    (
        "cvlan-simulation",
        &["cvlan-core", "cvlan-raft", "cvlan-projections", "cvlan-link", "cvlan-features"],
    ),
    ("cvlan-lab", &["*"]),
];

/// Libraries that only the listed crates may use, except as dev-dependencies.
const RESTRICTED_LIBRARIES: [(&str, &[&str]); 7] = [
    ("axum", &["cvlan-runtime", "cvlan-admin", "cvlan-controller", "cvlan-lab"]),
    ("openraft", &["cvlan-raft", "cvlan-runtime", "cvlan-simulation", "cvlan-lab"]),
    // `cvlanctl` only reads Headscale's database.
    ("rusqlite", &["cvlan-projections", "cvlan-observations", "cvlan-link", "cvlan-cli"]),
    ("sled", &["cvlan-raft"]),
    ("bincode", &["cvlan-raft"]),
    ("sqlx", &["cvlan-projections"]),
    (
        "tokio",
        &[
            "cvlan-runtime",
            "cvlan-admin",
            "cvlan-controller",
            "cvlan-projections",
            "cvlan-link",
            "cvlan-system",
            "cvlan-tunnel",
            "cvlan-dns",
            "cvlan-client",
            "cvlan-cli",
            "cvlan-relay",
            "cvlan-testkit",
            "cvlan-vrouter",
            "cvlan-vpp-plan",
            "vpp-api-client",
            "cvlan-simulation",
            "cvlan-lab",
        ],
    ),
];

fn dependencies(member: &Value) -> Vec<String> {
    let all = member["dependencies"].as_array().unwrap();
    all.iter()
        .filter(|d| d["kind"] != "dev")
        .map(|d| d["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn crates_import_only_what_the_table_allows() {
    let allowed = BTreeMap::from(MAY_IMPORT);
    let members = members();
    let names: BTreeSet<_> = members.iter().map(|m| m["name"].as_str().unwrap()).collect();
    assert_eq!(names, allowed.keys().copied().collect(), "every crate needs a line in MAY_IMPORT");
    for member in &members {
        let name = member["name"].as_str().unwrap();
        for dependency in dependencies(member) {
            let ours = dependency.starts_with("cvlan-")
                && !["cvlan-proto", "cvlan-version"].contains(&dependency.as_str());
            let may = allowed[name];
            assert!(
                !ours || may == ["*"] || may.contains(&dependency.as_str()),
                "{name} must not import {dependency}"
            );
            if let Some((_, users)) =
                RESTRICTED_LIBRARIES.iter().find(|(library, _)| *library == dependency)
            {
                assert!(
                    users.contains(&name) || name == "cvlan-features",
                    "{name} must not use {dependency}: it is restricted to {users:?}"
                );
            }
        }
    }
}

#[test]
fn every_crate_inherits_versions_and_lints_from_the_workspace() {
    for member in members() {
        let path = member["manifest_path"].as_str().unwrap().to_owned();
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(
            text.contains("[lints]\nworkspace = true"),
            "{path}: [lints] workspace = true is missing"
        );
        let mut section = "";
        for line in text.lines() {
            if line.starts_with('[') {
                section = line;
            }
            let versioned =
                section.contains("dependencies") && line.contains('"') && line.contains("version");
            assert!(!versioned, "{path}: versions belong in the root Cargo.toml: {line}");
        }
    }
}

#[test]
fn a_package_is_named_after_its_directory() {
    for member in members().iter().filter(|it| it["name"] != "vpp-api-client") {
        let directory = member["manifest_path"].as_str().unwrap().rsplit('/').nth(1).unwrap();
        assert_eq!(member["name"], format!("cvlan-{directory}"));
    }
}
