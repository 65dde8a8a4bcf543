//! The direction of imports inside each crate.

use crate::imports::{Imports, imports, largest_cycle};
use crate::source::{files, root, with_text};
use std::path::Path;

struct Layers {
    sources: &'static str,
    /// Modules and directories, lowest layer first. A module imports its own layer and lower ones. An unlisted
    /// module is only checked for cycles.
    layers: &'static [&'static [&'static str]],
    /// Maximum number of modules in one import cycle. Lower it when the crate improves; never raise it.
    cycle_max: usize,
}

const CRATES: [Layers; 15] = [
    Layers {
        sources: "nodes/controller/runtime/src",
        layers: &[&["base"], &["security"], &["cluster"], &["service"], &["http"]],
        cycle_max: 6,
    },
    Layers {
        sources: "nodes/controller/admin/src",
        layers: &[&["service"], &["http"]],
        cycle_max: 6,
    },
    Layers { sources: "core/import/src", layers: &[], cycle_max: 3 },
    Layers {
        sources: "projections/src",
        layers: &[
            &["error", "table", "sql", "meta", "target"],
            &["list", "audit", "changes"],
            &["nouns"],
            &["fold", "sqlite_rows", "sqlite", "db"],
            &["postgres", "writer"],
        ],
        cycle_max: 1,
    },
    Layers {
        sources: "cli/src/cvlanctl",
        layers: &[
            &["clock", "complete", "failure", "global", "grammar", "similar_name"],
            &["api/context_store", "api/parsed", "file", "output"],
            &["api"],
            &["commands", "import"],
            &["nouns"],
            &["commands/event", "commands/history", "name_completion"],
            &["commands/diff"],
        ],
        cycle_max: 1,
    },
    Layers {
        sources: "raft/src",
        layers: &[
            &["sync", "clock", "types", "fault_injection", "log_store", "saved_fields", "counter"],
            &["error", "status", "digests", "history_pins", "sessions", "transport", "disk"],
            &["head", "options", "past_cache", "past_queue", "replay", "tree"],
            &["store"],
            &["peer"],
            &["pipeline"],
            &["confirm", "member_state", "replica"],
        ],
        cycle_max: 6,
    },
    Layers {
        sources: "core/base/src",
        layers: &[
            &["id", "kind", "released_text", "rng", "version"],
            &["log", "machine", "rejection"],
            &["name", "net"],
            &["fault", "gateway", "policy", "relay_report", "token"],
            &["sync"],
        ],
        cycle_max: 2,
    },
    Layers {
        sources: "core/src",
        layers: &[
            &["install_command", "meta", "moment", "named_enum", "proto_serde"],
            &["effects", "event"],
            // The state holds types of the nouns and of the policy, so they share a layer.
            &[
                "auth",
                "crypto",
                "fault",
                "idempotency",
                "log_time",
                "noun",
                "nouns",
                "policy",
                "state",
            ],
            &["auth/events", "event_level", "fold", "ledger_fold", "redact", "state/snapshot"],
            &["log", "settings", "sync"],
            &["change"],
            &["rules"],
            // Above the state machine and the network maps, so it cannot affect either.
            &["policy/analysis"],
            &["generator"],
        ],
        cycle_max: 5,
    },
    Layers { sources: "core/describe/src", layers: &[], cycle_max: 3 },
    Layers { sources: "core/traffic/src", layers: &[], cycle_max: 1 },
    Layers { sources: "nodes/link/src", layers: &[], cycle_max: 2 },
    Layers {
        sources: "nodes/tunnel/src",
        layers: &[
            &["address_plan", "clock", "datagram", "direct_path", "disco", "message", "packet"],
            &["source_address", "filter", "noise", "plain_peer", "public_address"],
            &["lost_peers", "peer_path"],
            &["peer_paths"],
            // The data plane calls `peer_transport` to send, and is called by it with relayed packets.
            &["peer_transport", "plane"],
            &["reachability"],
            &["hub", "wireguard"],
            &["fuzz", "lab"],
        ],
        cycle_max: 2,
    },
    Layers {
        sources: "nodes/dns/src",
        layers: &[
            &["admission", "names", "stack", "transport"],
            &["packet", "reply"],
            &["packet_client", "resolvers", "sockets", "tcp"],
            &["forward"],
            &["policy"],
            &["server"],
            &["host"],
            &["fuzz"],
        ],
        cycle_max: 1,
    },
    Layers {
        sources: "nodes/client/src",
        layers: &[&["ssh", "update", "userspace"], &["cvland"], &["ctrl"], &["tool"]],
        cycle_max: 1,
    },
    Layers {
        sources: "nodes/vrouter/src",
        layers: &[
            &["endpoint", "exits", "hpke", "icmp", "join", "on_active", "show"],
            &["dns", "shared_key", "status"],
            &["gateway_plane", "switch"],
            &["backup_dns", "software", "vpp"],
            &["common", "data_plane", "settings"],
            &["gateway"],
            &["feed"],
            &["gateways"],
            &["gateway_list", "heartbeat", "tools"],
            &["run"],
        ],
        cycle_max: 1,
    },
];

/// Returns the imports of a higher layer, as `from -> to`. The longest listed prefix decides a module's layer.
fn upward_imports(imports: &Imports, layers: &[&[&str]]) -> Vec<String> {
    let layer_of = |module: &str| {
        let mut prefixes = Path::new(module).ancestors().filter_map(Path::to_str);
        prefixes.find_map(|prefix| layers.iter().position(|names| names.contains(&prefix)))
    };
    let edges = imports.iter().flat_map(|(from, all)| all.iter().map(move |to| (from, to)));
    edges
        .filter(|(from, to)| layer_of(from).zip(layer_of(to)).is_some_and(|(from, to)| to > from))
        .map(|(from, to)| format!("{from} -> {to}"))
        .collect()
}

/// The modules below `dir` with their text, without test modules and other programs.
fn modules(dir: &Path) -> Vec<(String, String)> {
    let name = |path: &Path| {
        let path = path.strip_prefix(dir).unwrap().with_extension("");
        match path.to_str().unwrap().trim_end_matches("/mod") {
            "lib" => String::new(),
            "main" if !dir.join("lib.rs").exists() => String::new(),
            name => name.to_owned(),
        }
    };
    let all = files(dir, &["rs"]).into_iter().map(with_text);
    let all = all.map(|(path, text)| (name(&path), text));
    all.filter(|(name, _)| !name.contains("tests") && !name.contains("testing")).collect()
}

#[test]
fn imports_point_down_and_cycles_are_small() {
    let mut problems = Vec::new();
    for Layers { sources, layers, cycle_max } in CRATES {
        let imports = imports(&modules(&root().join(sources)));
        let missing = layers.concat().into_iter().filter(|name| !imports.contains_key(*name));
        problems.extend(missing.map(|name| format!("{sources}: no module {name}")));
        let upward = upward_imports(&imports, layers);
        problems.extend(upward.iter().map(|import| format!("{sources}: upward import {import}")));
        let cycle = largest_cycle(&imports, "");
        if cycle.len() > cycle_max {
            problems.push(format!("{sources}: cycle of {} modules: {cycle:?}", cycle.len()));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn the_nouns_and_the_policy_have_no_cycle() {
    let imports = imports(&modules(&root().join("core/src")));
    for dir in ["nouns", "policy"] {
        let cycle = largest_cycle(&imports, dir);
        assert_eq!(cycle.len(), 1, "{dir}: {cycle:?}");
    }
}

#[test]
fn an_upward_import_is_found() {
    let layers: &[&[&str]] = &[&["base", "http/status"], &["http"]];
    for (from, to, is_upward) in [
        ("base/quota", "http/body", true),
        ("http/body", "base/quota", false),
        ("base/quota", "http/status", false),
        ("http/status", "http", true),
        ("unlisted", "http", false),
    ] {
        let imports = Imports::from([(from.to_owned(), [to.to_owned()].into())]);
        assert_eq!(!upward_imports(&imports, layers).is_empty(), is_upward, "{from} -> {to}");
    }
}
