//! The house keeps itself tidy: who may import whom, how long a file may be, what every member must
//! have.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Everyone may import proto and version; the lab may import anything.
const MAY_IMPORT: [(&str, &[&str]); 20] = [
    ("cvlan-features", &[]),
    ("cvlan-proto", &[]),
    ("cvlan-version", &[]),
    ("cvlan-core", &[]),
    ("cvlan-raft", &["cvlan-core"]),
    ("cvlan-projections", &["cvlan-core"]),
    ("cvlan-api", &["cvlan-core", "cvlan-raft", "cvlan-projections", "cvlan-notify"]),
    ("cvlan-notify", &[]),
    ("cvlan-link", &["cvlan-core", "cvlan-notify", "cvlan-system"]),
    ("cvlan-system", &["cvlan-core"]),
    ("cvlan-tunnel", &["cvlan-core", "cvlan-system"]),
    ("cvlan-dataplane", &["cvlan-core", "cvlan-link", "cvlan-system", "cvlan-tunnel"]),
    (
        "cvlan-client",
        &["cvlan-core", "cvlan-link", "cvlan-tunnel", "cvlan-dataplane", "cvlan-system"],
    ),
    ("cvlan-cli", &["cvlan-core", "cvlan-link"]),
    ("cvlan-testkit", &["cvlan-core"]),
    (
        "cvlan-vrouter",
        &[
            "cvlan-core",
            "cvlan-link",
            "cvlan-system",
            "cvlan-tunnel",
            "cvlan-dataplane",
            "cvlan-vpp-plan",
        ],
    ),
    ("vpp-api-client", &[]),
    ("cvlan-vpp-plan", &[]),
    (
        "cvlan-sim",
        &["cvlan-core", "cvlan-raft", "cvlan-projections", "cvlan-link", "cvlan-features"],
    ),
    ("cvlan-lab", &["*"]),
];

/// Libraries that only these members may use (dev-dependencies apart).
const KEPT_TO: [(&str, &[&str]); 7] = [
    ("axum", &["cvlan-api", "cvlan-lab"]),
    ("openraft", &["cvlan-raft", "cvlan-api", "cvlan-sim", "cvlan-lab"]),
    ("rusqlite", &["cvlan-projections", "cvlan-link"]),
    ("sled", &["cvlan-raft"]),
    ("bincode", &["cvlan-raft"]),
    ("sqlx", &["cvlan-projections"]),
    (
        "tokio",
        &[
            "cvlan-api",
            "cvlan-projections",
            "cvlan-link",
            "cvlan-system",
            "cvlan-tunnel",
            "cvlan-client",
            "cvlan-cli",
            "cvlan-testkit",
            "cvlan-vrouter",
            "cvlan-vpp-plan",
            "vpp-api-client",
            "cvlan-lab",
        ],
    ),
];

const LINES_MAX: usize = 700;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

fn members() -> Vec<Value> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let out = std::process::Command::new(cargo)
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let metadata: Value = serde_json::from_slice(&out.stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

fn dependencies(member: &Value) -> Vec<String> {
    let all = member["dependencies"].as_array().unwrap();
    all.iter()
        .filter(|d| d["kind"] != "dev")
        .map(|d| d["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn only_the_drawn_edges() {
    let allowed = BTreeMap::from(MAY_IMPORT);
    let members = members();
    let names: BTreeSet<_> = members.iter().map(|m| m["name"].as_str().unwrap()).collect();
    assert_eq!(names, allowed.keys().copied().collect(), "every member has its line in MAY_IMPORT");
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
            if let Some((_, users)) = KEPT_TO.iter().find(|(library, _)| *library == dependency) {
                assert!(
                    users.contains(&name) || name == "cvlan-features",
                    "{name} must not use {dependency}: it is kept to {users:?}"
                );
            }
        }
    }
}

#[test]
fn every_member_takes_versions_and_lints_from_the_workspace() {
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
            assert!(!versioned, "{path}: versions stand in the root Cargo.toml only: {line}");
        }
    }
}

#[test]
fn no_file_is_over_long_and_every_one_says_what_it_is_for() {
    let mut seen = 0;
    for member in members() {
        let manifest = PathBuf::from(member["manifest_path"].as_str().unwrap());
        for path in sources(&manifest.parent().unwrap().join("src")) {
            let text = std::fs::read_to_string(&path).unwrap();
            // Tests stand at the bottom and do not count.
            let lines = text
                .lines()
                .take_while(|l| *l != "#[cfg(test)]" && !l.starts_with("mod tests"))
                .count();
            assert!(
                lines <= LINES_MAX || path.ends_with("tests.rs"),
                "{}: {lines} lines; at most {LINES_MAX}",
                path.display()
            );
            assert!(
                text.starts_with("//!"),
                "{}: says not what it is for (//! at the top)",
                path.display()
            );
            seen += 1;
        }
    }
    assert!(seen > 40, "only {seen} files were looked at");
}

#[test]
fn a_page_that_a_program_names_is_there() {
    let manifests = members();
    let manifests = manifests.iter().map(|m| Path::new(m["manifest_path"].as_str().unwrap()));
    for path in manifests.flat_map(|manifest| sources(&manifest.parent().unwrap().join("src"))) {
        let text = std::fs::read_to_string(&path).unwrap();
        for (at, _) in text.match_indices("docs/") {
            let page = text[at..].split_inclusive(".md").next().unwrap();
            let is_page = page.ends_with(".md")
                && page.bytes().all(|b| b.is_ascii_alphanumeric() || b"/-.".contains(&b));
            assert!(!is_page || root().join(page).is_file(), "{}: no {page}", path.display());
        }
    }
}

/// Crates whose names need no guessing.
const NAMED: [&str; 4] = ["nodes/client", "nodes/link", "nodes/tunnel", "nodes/vrouter"];

/// Without a noun these do not say what a function does.
const BARE_NAMES: [&str; 10] =
    ["around", "gone", "heard", "keep", "look", "said", "say", "take", "tell", "told"];

/// A docstring of such words alone says nothing.
const FILLER_WORDS: [&str; 32] = [
    "all", "are", "do", "does", "here", "how", "is", "it", "its", "many", "never", "nothing",
    "one", "other", "others", "same", "so", "that", "the", "them", "there", "these", "they",
    "this", "those", "what", "when", "where", "which", "who", "whom", "whose",
];

/// The function that begins on this line.
fn function_name(line: &str) -> Option<&str> {
    let code = line.split("//").next()?;
    let at = code.find("fn ").filter(|at| *at == 0 || code[..*at].ends_with(' '))?;
    let name = &code[at + "fn ".len()..];
    name.split(|c: char| !c.is_alphanumeric() && c != '_').next()
}

/// Lines with a bare name of a function, or a docstring of filler words.
fn guesswork(text: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let is_doc = |line: Option<&&str>| line.is_some_and(|line| line.starts_with("///"));
    let is_filler = |n: usize, doc: &str| {
        let is_alone = !is_doc(lines[..n].last()) && !is_doc(lines.get(n + 1));
        let mut words = doc.split(|c: char| !c.is_alphanumeric()).filter(|w| !w.is_empty());
        let is_empty = words.clone().next().is_none();
        is_alone
            && !is_empty
            && words.all(|word| FILLER_WORDS.contains(&word.to_lowercase().as_str()))
    };
    let is_guesswork = |(n, line): &(usize, &&str)| match line.strip_prefix("///") {
        Some(doc) => is_filler(*n, doc),
        None => function_name(line).is_some_and(|name| BARE_NAMES.contains(&name)),
    };
    let found = lines.iter().enumerate().filter(is_guesswork);
    found.map(|(n, line)| format!("line {}: {line}", n + 1)).collect()
}

#[test]
fn names_and_docstrings_need_no_guessing() {
    for path in NAMED.iter().flat_map(|member| sources(&root().join(member).join("src"))) {
        let found = guesswork(&std::fs::read_to_string(&path).unwrap());
        let advice = "give the function a verb and a noun, or the docstring a fact";
        assert!(found.is_empty(), "{}: {advice}: {found:#?}", path.display());
    }
}

#[test]
fn a_bare_name_and_an_empty_docstring_are_found() {
    for (text, is_found) in [
        ("    pub(crate) async fn tell<T>(&self) {", true),
        ("fn take(", true),
        ("fn take_datagrams(", false),
        ("let taken = packets.take(3); // fn take(", false),
        ("/// Whose.", true),
        ("/// Does it.", true),
        ("/// Its name.", false),
        ("/// 0.0.0.0/0", false),
        ("/// It goes to the peer that has the address, or to\n/// others.", false),
    ] {
        assert_eq!(!guesswork(text).is_empty(), is_found, "{text}");
    }
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut out = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            out.extend(sources(&path));
        } else if path.extension().is_some_and(|e| e == "rs") {
            out.push(path);
        }
    }
    out
}

/// The floors of a crate's folders, the lowest first, and how far it is from them.
struct Floors {
    sources: &'static str,
    /// A file imports its own floor and those before it. Names of files and folders in `src/`; a
    /// crate without floors is only searched for circles.
    floors: &'static [&'static [&'static str]],
    /// Imports that go up, at most.
    upward_max: usize,
    /// Files that import each other in a circle, at most.
    circle_max: usize,
}

/// Lower the numbers of a crate when it gets better; they never rise.
const FLOORS: [Floors; 9] = [
    Floors {
        sources: "nodes/api/src",
        floors: &[&["base"], &["security"], &["cluster"], &["service"], &["http"], &["process"]],
        upward_max: 0,
        circle_max: 6,
    },
    Floors {
        sources: "projections/src",
        floors: &[
            &["error", "table", "sql", "meta", "target"],
            &["list", "audit"],
            &["nouns"],
            &["fold", "sqlite", "db"],
            &["postgres", "writer"],
        ],
        upward_max: 0,
        circle_max: 1,
    },
    Floors {
        sources: "cli/src/cvlanctl",
        // The commands stand between `target` and `nouns`.
        floors: &[
            &["clock", "complete", "failure", "global", "similar_name"],
            &["context_store", "file", "print"],
            &["client"],
            &["target"],
            &["nouns"],
            &["event", "event_line", "history", "name_completion"],
        ],
        upward_max: 0,
        circle_max: 1,
    },
    Floors {
        sources: "raft/src",
        floors: &[
            &["sync", "clock", "types", "fault_injection", "log_store", "saved_fields", "counter"],
            &["error", "status", "digests", "history_pins", "sessions", "transport", "disk"],
            &["head", "options", "replay", "tree"],
            &["store"],
            &["peer"],
            &["pipeline"],
            &["confirm", "member_state", "replica"],
        ],
        upward_max: 0,
        circle_max: 6,
    },
    Floors { sources: "core/src", floors: &[], upward_max: 0, circle_max: 6 },
    Floors { sources: "nodes/link/src", floors: &[], upward_max: 0, circle_max: 2 },
    Floors {
        sources: "nodes/tunnel/src",
        floors: &[
            &["address_plan", "clock", "datagram", "direct_path", "message", "packet"],
            &["called_address", "filter", "noise", "plain_peer", "public_address"],
            &["lost_peers", "peer_path"],
            &["peer_paths"],
            // The data plane asks how to send, and is told what came from the relay.
            &["peer_transport", "plane"],
            &["reachability"],
            &["hub", "wireguard"],
            &["fuzz", "lab"],
        ],
        upward_max: 0,
        circle_max: 2,
    },
    Floors {
        sources: "nodes/client/src",
        floors: &[&["update", "userspace"], &["cvland"], &["ctrl"], &["tool"]],
        upward_max: 0,
        circle_max: 1,
    },
    Floors {
        sources: "nodes/vrouter/src",
        floors: &[
            &["endpoint", "exits", "hpke", "icmp", "join", "on_active", "show"],
            &["dns", "shared_key", "status"],
            &["gateway_plane", "switch"],
            &["software", "vpp"],
            &["common", "data_plane", "settings"],
            &["gateway"],
            &["feed"],
            &["gateways"],
            &["gateway_list", "heartbeat", "tools"],
            &["run"],
        ],
        upward_max: 0,
        circle_max: 1,
    },
];

/// Which file imports which, by paths without `.rs` and `/mod`.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Source text without comments and tests.
fn code(text: &str) -> String {
    let lines = text.lines().take_while(|l| *l != "#[cfg(test)]" && !l.starts_with("mod tests"));
    lines.map(|l| l.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// `a::{b, c::{d, e}}` as `a::b`, `a::c::d`, `a::c::e`.
fn expanded(path: &str) -> Vec<String> {
    let Some(open) = path.find('{') else { return vec![path.to_owned()] };
    let (mut depth, mut parts) = (0, vec![String::new()]);
    for c in path[open + 1..path.rfind('}').unwrap()].chars() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if c == ',' && depth == 0 {
            parts.push(String::new())
        } else {
            parts.last_mut().unwrap().push(c)
        }
    }
    let parts = parts.iter().filter(|part| !part.is_empty());
    parts.flat_map(|part| expanded(&format!("{}{part}", &path[..open]))).collect()
}

/// Every path in the code that begins with `crate::`, in `use` and elsewhere, with its braces
/// expanded and without white space.
fn paths(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut rest = code;
    while let Some(at) = rest.find("crate::") {
        let path = &rest[at + "crate::".len()..];
        let mut depth = 0;
        let ends = |c: char| {
            match c {
                '{' => depth += 1,
                '}' => depth -= 1,
                _ => {}
            }
            let name = c.is_alphanumeric() || c == '_' || c == ':';
            !(name || depth > 0 || (c == '}' && depth == 0))
        };
        let end = path.find(ends).unwrap_or(path.len());
        let path: String = path[..end].split_whitespace().collect();
        found.extend(expanded(&path));
        rest = &rest[at + "crate::".len()..];
    }
    found
}

/// The imports between these files: path without ending, and text.
fn imports(files: &[(String, String)]) -> Imports {
    let names: BTreeSet<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let file_of = |path: &str| {
        let mut name = path.replace("::", "/");
        while !names.contains(name.as_str()) {
            name.truncate(name.rfind('/')?);
        }
        Some(name)
    };
    let of = |(name, text): &(String, String)| {
        let to = paths(&code(text)).iter().filter_map(|path| file_of(path)).collect();
        (name.clone(), to)
    };
    files.iter().map(of).collect()
}

/// Imports of a higher floor, as `file -> file`.
fn upward(imports: &Imports, floors: &[&[&str]]) -> Vec<String> {
    let floor = |file: &str| {
        let top = file.split('/').next().unwrap();
        floors.iter().position(|names| names.contains(&top))
    };
    let mut found = Vec::new();
    for (from, all) in imports {
        for to in all {
            // Above all floors stands what has none: `lib`, `main`.
            if floor(from).zip(floor(to)).is_some_and(|(from, to)| to > from) {
                found.push(format!("{from} -> {to}"));
            }
        }
    }
    found
}

/// The largest set of files that all reach each other.
fn largest_circle(imports: &Imports) -> BTreeSet<String> {
    let reached = |from: &String| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
        while let Some(file) = next.pop() {
            next.extend(imports[file].iter().filter(|to| seen.insert((*to).clone())));
        }
        seen
    };
    let reached: BTreeMap<&String, BTreeSet<String>> =
        imports.keys().map(|file| (file, reached(file))).collect();
    let circle = |file: &&String| -> BTreeSet<String> {
        let all = reached[*file].iter();
        all.filter(|other| other != file && reached[*other].contains(*file)).cloned().collect()
    };
    let largest = imports.keys().max_by_key(|file| circle(file).len());
    largest
        .map(|file| circle(&file).into_iter().chain([file.clone()]).collect())
        .unwrap_or_default()
}

fn files_of(sources_dir: &Path) -> Vec<(String, String)> {
    let name = |path: &Path| {
        let path = path.strip_prefix(sources_dir).unwrap().with_extension("");
        path.to_str().unwrap().trim_end_matches("/mod").to_owned()
    };
    let all = sources(sources_dir).into_iter();
    let all = all.filter(|path| !path.ends_with("tests.rs"));
    all.map(|path| (name(&path), std::fs::read_to_string(&path).unwrap())).collect()
}

#[test]
fn a_floor_imports_only_what_stands_below_it() {
    for Floors { sources, floors, upward_max, circle_max } in FLOORS {
        let imports = imports(&files_of(&root().join(sources)));
        let (up, circle) = (upward(&imports, floors), largest_circle(&imports));
        assert!(up.len() <= upward_max, "{sources}: these imports go up: {up:#?}");
        assert!(
            circle.len() <= circle_max,
            "{sources}: {} files import each other in a circle, of at most {circle_max}: {circle:#?}",
            circle.len()
        );
    }
}

#[test]
fn an_upward_import_and_a_circle_are_found() {
    let floors: &[&[&str]] = &[&["base"], &["http"]];
    let file = |name: &str, text: &str| (name.to_owned(), text.to_owned());
    let with = |more: &[(&str, &str)]| {
        let mut files = vec![
            file("base/clock", "pub fn now() {}\n"),
            file("http", "use crate::{base::{clock::now, quota}, http::body};\n"),
            file(
                "http/body",
                "// crate::http::server\n#[cfg(test)]\nmod tests { use crate::http; }",
            ),
            file("http/server", "fn f() { crate::http::body::read(crate::base::clock::now()) }"),
            file("base/quota", ""),
        ];
        for (name, text) in more {
            files.retain(|(known, _)| known != name);
            files.push(file(name, text));
        }
        let imports = imports(&files);
        (upward(&imports, floors), largest_circle(&imports).len())
    };
    assert_eq!(with(&[]), (vec![], 1));
    for text in ["use crate::http::body::Body;", "fn f() { crate::http::body::read() }"] {
        assert_eq!(with(&[("base/quota", text)]).0, ["base/quota -> http/body"], "{text}");
    }
    let circle = ("http/body", "use crate::http::{\n    server::Door,\n};");
    assert_eq!(with(&[circle]), (vec![], 2));
    assert_eq!(with(&[circle, ("http/server", "use crate::http::drained;")]).1, 3);
}
