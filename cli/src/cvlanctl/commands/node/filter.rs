//! Parses and evaluates node filters in the web UI's syntax: `not tag lab off 30 days`. All terms
//! must match.
//!
//! ```text
//!  filter  = { [ "not" ] term }
//!  term    = FIELD VALUE { "," VALUE }        FIELD: tag, network, owner, system, state, path (or way), ssh-server
//!          | "version" [ "below" | "above" ] NUMBERS
//!          | "off" [ NUMBER UNIT ]            UNIT: minutes, hours, days, weeks
//!          | "trouble"
//!          | TEXT                             a substring of the name, an address, the host name or the description
//! ```
//! A TEXT matches an id only by its first 8 characters or more. It matches an IPv6 address or an endpoint only if it
//! contains `:` or `.`. Their hex digits would otherwise match words such as `db`.
//!
//! A quoted word is a TEXT. The web UI's examples serve as tests for both implementations.

use crate::api::parsed::Parsed;
use crate::failure::Failure;
use cvlan_proto::v1::Node;
use serde::Deserialize;
use std::cmp::Ordering;

/// The attributes of a node that a filter can match. Strings are lower case.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeAttributes {
    text: String,
    id: String,
    /// The IPv6 address and the endpoints.
    addresses: String,
    tags: Vec<String>,
    network: String,
    owner: String,
    system: String,
    state: String,
    ways: Vec<String>,
    ssh_server: String,
    /// The agent's version. Empty for an app, whose version is Tailscale's.
    version: String,
    trouble: bool,
    locked: bool,
    off_since_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
enum Term {
    /// The field has one of these values.
    Field(&'static str, Vec<String>),
    /// The version is equal to, below or above these components.
    Version(Ordering, Vec<u64>),
    /// Offline for at least this many milliseconds.
    OfflineFor(u64),
    Trouble,
    Text(String),
}

/// The terms that a node must match, each with a negation flag.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeFilter(Vec<(bool, Term)>);

const STATES: [&str; 11] = [
    "online",
    "faulty",
    "offline",
    "disabled",
    "device",
    "refused",
    "expired",
    "pending_approval",
    "owner_disabled",
    "apps_off",
    "locked",
];
const PATHS: [&str; 3] = ["direct", "relayed", "gateway"];
/// The fields that take values: name, allowed values (empty for any), and an example.
const FIELDS: [(&str, &[&str], &str); 8] = [
    ("tag", &[], "tag db"),
    ("network", &[], "network office"),
    ("owner", &[], "owner mara"),
    ("system", &[], "system linux"),
    ("state", &STATES, "state offline"),
    ("path", &PATHS, "path relayed"),
    ("way", &PATHS, "way relayed"),
    ("ssh-server", &["on", "off", "broken", "unknown"], "ssh-server broken"),
];
/// Minimum length of a word that is compared with the start of an id.
const ID_PREFIX_MIN: usize = 8;
const MINUTE_MS: u64 = 60_000;
/// Units of time, shortest first.
const UNITS: [(&[&str], u64); 4] = [
    (&["m", "min", "minute", "minutes"], MINUTE_MS),
    (&["h", "hour", "hours"], 60 * MINUTE_MS),
    (&["d", "day", "days"], 24 * 60 * MINUTE_MS),
    (&["w", "week", "weeks"], 7 * 24 * 60 * MINUTE_MS),
];

/// Splits at whitespace outside quotes. The selector form `tag:db` is read as `tag db`.
fn tokens(text: &str) -> Vec<String> {
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '"' => rest.get(1..).and_then(|inner| inner.find('"')).map(|at| at + 2),
            _ => rest.find(char::is_whitespace),
        };
        let (word, after) = rest.split_at(end.unwrap_or(rest.len()));
        match word.split_once([':', '=']) {
            Some((field, value)) if FIELDS.iter().any(|(name, ..)| *name == field) => {
                tokens.extend([field, value].map(str::to_owned));
            }
            _ => tokens.push(word.to_owned()),
        }
        rest = after.trim_start();
    }
    tokens
}

/// Parses `0.10.2+c0ffee12` into 0, 10, 2.
fn version_components(version: &str) -> Vec<u64> {
    let end = version.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(version.len());
    version.split_at(end).0.split('.').map(|part| part.parse().unwrap_or_default()).collect()
}

/// Compares only the given components, so 0.9.2 equals 0.9.
fn compare_version(version: &str, wanted: &[u64]) -> Ordering {
    let own = version_components(version).into_iter().chain(std::iter::repeat(0));
    own.zip(wanted)
        .map(|(own, wanted)| own.cmp(wanted))
        .find(|it| it.is_ne())
        .unwrap_or(Ordering::Equal)
}

impl NodeFilter {
    /// Parses a filter. An error states what is missing and gives an example.
    pub fn parse(text: &str) -> Result<Self, String> {
        let all = tokens(&text.to_lowercase());
        let (mut words, mut terms) = (all.iter().map(String::as_str).peekable(), Vec::new());
        while words.peek().is_some() {
            let mut negated = false;
            while words.next_if_eq(&"not").is_some() {
                negated = !negated;
            }
            let Some(word) = words.next() else {
                return Err("not: expected a term to exclude, for example: not tag lab".to_owned());
            };
            let named = FIELDS.iter().find(|(field, ..)| *field == word);
            let wanted = match (word, named) {
                (_, Some(field)) => parse_field_term(field, words.next().unwrap_or_default())?,
                ("version", _) => {
                    let ordering = match words.peek() {
                        Some(&"below") => Ordering::Less,
                        Some(&"above") => Ordering::Greater,
                        _ => Ordering::Equal,
                    };
                    if ordering.is_ne() {
                        words.next();
                    }
                    let value = words.next().unwrap_or_default();
                    let is_number = |part: &str| part.parse::<u64>().is_ok();
                    if !value.split('.').all(is_number) {
                        return Err(
                            "version: expected a version number, for example: version below 0.9"
                                .to_owned(),
                        );
                    }
                    Term::Version(ordering, version_components(value))
                }
                ("off", _) => parse_offline_term(&mut words)?,
                ("trouble", _) => Term::Trouble,
                (text, None) => Term::Text(text.replace('"', "")),
            };
            terms.push((negated, wanted));
        }
        Ok(Self(terms))
    }

    /// Returns true if the filter has the term `trouble`, which includes offline routers and
    /// gateways.
    pub fn has_trouble_term(&self) -> bool {
        self.0.iter().any(|(_, wanted)| *wanted == Term::Trouble)
    }

    /// Rejects a filter that would select every node by accident: an empty one, or `not` before a
    /// mistyped CVLAN.
    pub fn check_for_change(&self, cvlans: &[String]) -> Result<(), String> {
        if self.0.is_empty() {
            return Err(
                "--where is empty; to change all nodes of a CVLAN, use: network NAME".to_owned()
            );
        }
        let mut excluded = self.0.iter().flat_map(|term| match term {
            (true, Term::Field("network", names)) => names.as_slice(),
            _ => &[],
        });
        let unknown = excluded.find(|name| !cvlans.contains(name));
        unknown.map_or(Ok(()), |name| {
            Err(format!(
                "CVLAN {name:?} does not exist; correct the name after `not network` in the filter"
            ))
        })
    }

    /// Returns true if the filter matches text, such as a name that an owner can choose.
    pub fn matches_text(&self) -> bool {
        self.0.iter().any(|(negated, term)| !negated && matches!(term, Term::Text(_)))
    }

    /// Rejects a negated term that excludes none of `nodes`: text that matches no node, such as
    /// `not online`, or an owner who has none.
    pub fn check_negations(&self, nodes: &[Parsed<Node>]) -> Result<(), Failure> {
        for (_, term) in self.0.iter().filter(|(negated, _)| *negated) {
            let is_match = |node: &Parsed<Node>| term.matches(&node_attributes(node, ""), 0);
            match term {
                Term::Field("owner", _) if !nodes.iter().any(is_match) => {
                    let detail =
                        "the filter `not owner` excludes no node, because no node has this owner";
                    return Err(Failure::usage(detail).hint("select the nodes by name or by tag"));
                }
                Term::Text(word) if !nodes.iter().any(is_match) => {
                    let detail =
                        format!("not {word:?}: no node matches this text, so it excludes no node");
                    let hint =
                        suggestion(word).unwrap_or_else(|| "correct or remove the term".to_owned());
                    return Err(Failure::usage(detail).hint(hint));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A hint for the first text term that was probably meant as a field or its value.
    pub fn hint(&self) -> Option<String> {
        self.0.iter().find_map(|term| match term {
            (false, Term::Text(word)) => suggestion(word),
            _ => None,
        })
    }

    /// Returns true if a listed node matches all terms. The node needs its `state` and `attention`.
    pub fn matches(&self, node: &Node, cvlan: &str, now_ms: u64) -> bool {
        self.matches_attributes(&node_attributes(node, cvlan), now_ms)
    }

    fn matches_attributes(&self, facts: &NodeAttributes, now_ms: u64) -> bool {
        self.0.iter().all(|(negated, wanted)| wanted.matches(facts, now_ms) != *negated)
    }
}

fn suggestion(word: &str) -> Option<String> {
    let term = match word {
        "cvlan" => "network NAME".to_owned(),
        "ssh" => "ssh-server STATE".to_owned(),
        "os" => "system NAME".to_owned(),
        _ if STATES.contains(&word) => format!("state {word}"),
        _ if PATHS.contains(&word) => format!("path {word}"),
        _ => return None,
    };
    Some(format!("did you mean {term:?}?"))
}

fn parse_field_term(
    (field, allowed, example): &(&'static str, &[&str], &str),
    value: &str,
) -> Result<Term, String> {
    let names: Vec<&str> = value.split(',').filter(|name| !name.is_empty()).collect();
    if let Some(invalid) = names.iter().find(|name| !allowed.is_empty() && !allowed.contains(name))
    {
        return Err(format!("{field}: “{invalid}” is not one of {}", allowed.join(", ")));
    }
    if names.is_empty() {
        return Err(format!("{field}: expected a value, for example: {example}"));
    }
    Ok(Term::Field(field, names.into_iter().map(str::to_owned).collect()))
}

/// Parses `off`, `off 48h` or `off 30 days`.
fn parse_offline_term<'w>(
    words: &mut std::iter::Peekable<impl Iterator<Item = &'w str>>,
) -> Result<Term, String> {
    let is_duration = |word: &&str| {
        let unit = word.trim_start_matches(|c: char| c.is_ascii_digit());
        unit.len() < word.len() && unit.chars().all(|c| c.is_ascii_lowercase())
    };
    let Some(length) = words.next_if(is_duration) else { return Ok(Term::OfflineFor(0)) };
    let at = length.find(|c: char| !c.is_ascii_digit()).unwrap_or(length.len());
    let (digits, joined) = length.split_at(at);
    let unit = if joined.is_empty() { words.next().unwrap_or_default() } else { joined };
    let found = UNITS.iter().find(|(names, _)| names.contains(&unit));
    let (_, unit_ms) =
        found.ok_or("off: expected a unit after the number, for example: off 30 days")?;
    Ok(Term::OfflineFor(digits.parse::<u64>().unwrap_or(u64::MAX).saturating_mul(*unit_ms)))
}

impl Term {
    fn matches(&self, facts: &NodeAttributes, now_ms: u64) -> bool {
        match self {
            Self::Field(field, names) => names.iter().any(|name| match *field {
                "tag" => facts.tags.contains(name),
                "path" | "way" => facts.ways.contains(name),
                "system" => facts.system.contains(name),
                "network" => facts.network == *name,
                "owner" => facts.owner == *name,
                "ssh-server" => facts.ssh_server == *name,
                _ if name == "locked" => facts.locked,
                _ => facts.state == *name,
            }),
            Self::Version(ordering, wanted) => {
                !facts.version.is_empty() && compare_version(&facts.version, wanted) == *ordering
            }
            Self::OfflineFor(min_ms) => {
                facts.off_since_ms.is_some_and(|since| now_ms.saturating_sub(since) >= *min_ms)
            }
            Self::Trouble => facts.trouble,
            Self::Text(text) => {
                facts.text.contains(text)
                    || text.len() >= ID_PREFIX_MIN && facts.id.starts_with(text)
                    || text.contains([':', '.']) && facts.addresses.contains(text)
            }
        }
    }
}

/// `cvlan` is the name of the node's CVLAN.
fn node_attributes(node: &Node, cvlan: &str) -> NodeAttributes {
    let ways = match &node.health {
        _ if node.through_gateway => vec![("gateway", 1)],
        Some(it) if node.state == "online" => vec![("direct", it.direct), ("relayed", it.relayed)],
        _ => Vec::new(),
    };
    let ways = ways.into_iter().filter(|(_, peers)| *peers > 0);
    let off_since = node.last_seen_at.or(node.created_at).filter(|_| node.state == "offline");
    NodeAttributes {
        text: [&*node.name, &node.ipv4, &node.hostname, &node.description].join(" ").to_lowercase(),
        id: node.id.to_lowercase(),
        addresses: format!("{} {}", node.ipv6, node.endpoints.join(",")).to_lowercase(),
        tags: node.tags.clone(),
        network: cvlan.to_lowercase(),
        owner: node.owner().to_lowercase(),
        system: node.os.to_lowercase(),
        state: node.state.clone(),
        ways: ways.map(|(way, _)| way.to_owned()).collect(),
        version: if node.app() { String::new() } else { node.agent_version.clone() },
        ssh_server: node.ssh.as_ref().map_or("unknown", |ssh| &ssh.server).to_owned(),
        trouble: !node.attention.is_empty(),
        locked: node.locked(),
        off_since_ms: off_since.map(|it| u64::try_from(it.seconds).unwrap_or_default() * 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::parsed::fixture;
    use serde_json::json;
    use std::collections::{BTreeMap, BTreeSet};

    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Cases {
        now_ms: u64,
        machines: BTreeMap<String, NodeAttributes>,
        filters: BTreeMap<String, String>,
        incomplete: BTreeMap<String, String>,
    }

    #[test]
    fn change_rejects_a_filter_that_selects_all_by_accident() {
        for (words, is_refused) in [
            ("", true),
            (" ", true),
            ("not network ofice", true),
            ("not network office", false),
            ("network lab", false),
        ] {
            let result = NodeFilter::parse(words).unwrap().check_for_change(&["office".to_owned()]);
            assert_eq!(result.is_err(), is_refused, "{words:?}");
        }
    }

    #[test]
    fn change_rejects_a_negation_that_excludes_no_node() {
        let nodes =
            [json!({"name": "web-1", "state": "online"}), json!({"name": "db", "owner": "ben"})]
                .map(fixture);
        for (words, hint) in [
            ("not online", Some("did you mean \"state online\"?")),
            ("db not relayed", Some("did you mean \"path relayed\"?")),
            ("not wbe", Some("correct or remove the term")),
            ("not owner mara", Some("select the nodes by name or by tag")),
            ("not web", None),
            ("not owner ben", None),
            ("not state online", None),
            ("online", None),
        ] {
            let failure = NodeFilter::parse(words).unwrap().check_negations(&nodes).err();
            assert_eq!(failure.map(|failure| failure.hint).as_deref(), hint, "{words}");
        }
    }

    #[test]
    fn text_that_resembles_a_field_gets_a_hint() {
        for (words, hint) in [
            ("offline", Some("did you mean \"state offline\"?")),
            ("cvlan office", Some("did you mean \"network NAME\"?")),
            ("os linux", Some("did you mean \"system NAME\"?")),
            ("web state offline", None),
        ] {
            assert_eq!(NodeFilter::parse(words).unwrap().hint().as_deref(), hint, "{words}");
        }
    }

    #[test]
    fn filter_matches_the_web_ui_examples() {
        let cases = include_str!("../../../../../ui/src/features/machines/filter.cases.json");
        let cases: Cases = serde_json::from_str(cases).unwrap();
        assert!(cases.filters.len() > 30 && cases.incomplete.len() > 8);
        for (text, names) in &cases.filters {
            let filter = NodeFilter::parse(text).unwrap();
            let found =
                cases.machines.iter().filter(|(_, m)| filter.matches_attributes(m, cases.now_ms));
            let found: BTreeSet<&str> = found.map(|(name, _)| name.as_str()).collect();
            assert_eq!(found, names.split_whitespace().collect(), "{text:?}");
        }
        for (text, problem) in &cases.incomplete {
            assert_eq!(NodeFilter::parse(text).as_ref(), Err(problem), "{text:?}");
        }
    }

    #[test]
    fn a_version_selects_agents_and_no_apps() {
        for words in ["version above 0.3", "version below 2", "version 1.102"] {
            let filter = NodeFilter::parse(words).unwrap();
            let matches = |is_app: bool| {
                filter.matches(&fixture(json!({"agentVersion": "1.102.5", "app": is_app})), "", 0)
            };
            assert_eq!([false, true].map(matches), [true, false], "{words}");
        }
    }

    #[test]
    fn attributes_are_derived_from_a_listed_node() {
        let node = json!({
            "id": "n1", "ipv6": "fdb0::1", "endpoints": ["[2001:db8::1]:7"], "name": "nas", "tokenId": "t", "state": "offline", "attention": "outage",
            "lastSeenAt": "2026-12-20T12:00:00Z", "tags": ["lab"], "os": "Linux 6.1", "agentVersion": "0.2.0+c0ffee12",
        });
        let node = fixture(node);
        let now_ms = 1_797_940_800_000;
        for (text, matches) in [
            ("nas tag lab network office system linux version 0.2 off 2 days", true),
            ("trouble", true),
            ("n1", false),
            ("db", false),
            ("fdb0::1 2001:db8:", true),
            ("off 3 days", false),
            ("state online", false),
        ] {
            let filter = NodeFilter::parse(text).unwrap();
            assert_eq!(filter.matches(&node, "office", now_ms), matches, "{text}");
        }
        assert!(!NodeFilter::parse("trouble").unwrap().matches(
            &fixture(json!({"state": "offline"})),
            "",
            now_ms
        ));
    }
}
