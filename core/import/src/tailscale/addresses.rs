//! Resolves the addresses, `hosts` and `ipsets` of a Tailscale policy.

use crate::address_set::{AddressRange, AddressSet};
use crate::hujson::SpannedValue;
use cvlan_core::policy::subnet::parse_prefix;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum nesting of IP sets.
const DEPTH_MAX: usize = 32;
/// Maximum number of ranges that all IP sets of a file add and remove. It bounds time and memory.
const RANGES_MAX: usize = 1_000_000;
/// Tailscale assigns the addresses of its nodes from these ranges.
const NODE_RANGES: [&str; 2] = ["100.64.0.0/10", "fd7a:115c:a1e0::/48"];
/// 4via6 addresses: an IPv4 address and the number of its site, inside the IPv6 node range.
const VIA_RANGE: &str = "fd7a:115c:a1e0:b1a::/64";
/// `autogroup:internet` is this address space without [`NOT_INTERNET`].
pub const GLOBAL: [&str; 2] = ["0.0.0.0/0", "2000::/3"];
const NOT_INTERNET: [&str; 5] =
    ["10.0.0.0/8", "100.64.0.0/10", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16"];
pub const INTERNET: &str = "autogroup:internet";

fn set_of(prefixes: &[&str]) -> AddressSet {
    prefixes.iter().filter_map(|text| text.parse::<IpNet>().ok()).collect()
}

/// Returns true if the prefix overlaps `autogroup:internet`.
pub fn has_public_address(prefix: &str) -> bool {
    let set = set_of(&[prefix]).without(&set_of(&NOT_INTERNET));
    set.without(&set_of(&GLOBAL)) != set
}

/// The addresses of one selector, split by what they become.
pub struct Addresses<'p> {
    /// The entry in `hosts` or `ipsets`, or `None` for a literal.
    pub definition: Option<&'p SpannedValue>,
    /// Addresses behind subnet routers and exit nodes.
    pub external: Vec<IpNet>,
    /// Addresses of Tailscale's nodes.
    pub nodes: Vec<IpNet>,
    /// Whether the selector has 4via6 addresses.
    pub has_via: bool,
}

/// Resolves each host and each IP set of a file once.
pub struct Resolver<'p> {
    hosts: BTreeMap<&'p str, &'p SpannedValue>,
    ipsets: BTreeMap<&'p str, &'p SpannedValue>,
    resolved: BTreeMap<String, Result<Rc<AddressSet>, String>>,
    range_count: usize,
    /// Number of prefixes that all selectors have resolved to.
    pub(super) prefix_count: usize,
}

impl<'p> Resolver<'p> {
    pub fn new(hosts: &'p [(String, SpannedValue)], ipsets: &'p [(String, SpannedValue)]) -> Self {
        let index = |entries: &'p [(String, SpannedValue)]| -> BTreeMap<&'p str, &'p SpannedValue> {
            entries.iter().map(|(name, part)| (name.as_str(), part)).collect()
        };
        let (hosts, ipsets) = (index(hosts), index(ipsets));
        Self { hosts, ipsets, resolved: BTreeMap::new(), range_count: 0, prefix_count: 0 }
    }

    /// Returns `None` if the selector is not about addresses. An error explains why its addresses
    /// are unknown.
    pub fn resolve(&mut self, word: &str) -> Option<Result<Addresses<'p>, String>> {
        let definition = self.host(word).or_else(|| self.ipsets.get(word).copied());
        let is_name = word.starts_with("ipset:") || word.starts_with("host:");
        if definition.is_none() && !is_name && literal(word).is_none() {
            return None;
        }
        Some(self.set(word, 0).map(|set| {
            let external = set.without(&set_of(&NODE_RANGES));
            let own = set.without(&external);
            let nodes = own.without(&set_of(&[VIA_RANGE]));
            let has_via = nodes != own;
            // A prefix that contains a node range is not split: `subnet:` never matches a machine.
            let (whole, cut) = (set.prefixes(), external.prefixes());
            self.prefix_count += whole.len();
            let is_shorter = !external.is_empty() && whole.len() < cut.len();
            let external = if is_shorter { whole } else { cut };
            Addresses { definition, external, nodes: nodes.prefixes(), has_via }
        }))
    }

    fn host(&self, word: &str) -> Option<&'p SpannedValue> {
        self.hosts.get(word.strip_prefix("host:").unwrap_or(word)).copied()
    }

    /// Returns true if a selector has used this host or IP set, directly or through an IP set.
    pub fn is_used(&self, name: &str) -> bool {
        self.resolved.contains_key(name) || self.resolved.contains_key(&format!("host:{name}"))
    }

    fn set(&mut self, word: &str, depth: usize) -> Result<Rc<AddressSet>, String> {
        if let Some(range) = literal(word) {
            return Ok(Rc::new([range?].into_iter().collect()));
        }
        if let Some(cached) = self.resolved.get(word) {
            return cached.clone();
        }
        if depth > DEPTH_MAX {
            return Err(format!("IP sets are nested more than {DEPTH_MAX} deep"));
        }
        // A circular reference finds this entry.
        self.resolved.insert(word.to_owned(), Err(format!("{word} contains itself")));
        let found = self.named_set(word, depth).map(Rc::new);
        self.resolved.insert(word.to_owned(), found.clone());
        found
    }

    fn named_set(&mut self, word: &str, depth: usize) -> Result<AddressSet, String> {
        if word == INTERNET {
            return Ok(set_of(&GLOBAL).without(&set_of(&NOT_INTERNET)));
        }
        if let Some(host) = self.host(word) {
            let range = literal(host.text()?);
            let range = range.ok_or_else(|| host.error_at("this is not an address or a prefix"))?;
            return Ok([range?].into_iter().collect());
        }
        let ipset = self.ipsets.get(word).copied();
        let ipset = ipset.ok_or_else(|| format!("the file does not define {word}"))?;
        // Operations apply in order: a later `add` restores what an earlier `remove` took out.
        let mut set = AddressSet::default();
        for operation in ipset.list()? {
            let words: Vec<&str> = operation.text()?.split_whitespace().collect();
            let (is_add, target) = match words[..] {
                [target] | ["add", target] => (true, target),
                ["remove", target] => (false, target),
                _ => return Err(operation.error_at("expected add or remove, and one target")),
            };
            let target = self.set(target, depth + 1)?;
            self.range_count += target.range_count();
            if self.range_count > RANGES_MAX {
                return Err(format!("the IP sets have more than {RANGES_MAX} ranges"));
            }
            if is_add { set.add(&target) } else { set.remove(&target) }
        }
        Ok(set)
    }
}

/// Parses an address, a prefix or `FIRST-LAST`. Returns `None` if the text has none of these forms.
fn literal(text: &str) -> Option<Result<AddressRange, String>> {
    if let Some(prefix) = parse_prefix(text) {
        return Some(prefix.map(AddressRange::from));
    }
    let (first, last) = text.split_once('-')?;
    let range = AddressRange::new(first.parse().ok()?, last.parse().ok()?);
    Some(range.ok_or_else(|| format!("{text} is not an ascending range of one address family")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"{
        "hosts": {"db": "10.0.0.64/26", "DB2": "10.9.0.1", "name": "db.example.com"},
        "ipsets": {
            "ipset:lan": ["10.0.0.0/24", "remove host:db", "add 10.0.0.64-10.0.0.66"],
            "ipset:mixed": ["add ipset:lan", "remove 10.0.0.0/25", "add 100.64.0.5"],
            "ipset:west": ["add autogroup:internet", "remove 0.0.0.0/1", "remove 160.0.0.0/3",
                           "remove 192.0.0.0/2"],
            "ipset:loop": ["10.0.0.0/8", "remove ipset:loop"],
            "ipset:typo": ["10.0.0.0/8", "remove host:bd"],
            "ipset:verb": ["10.0.0.0/8", "drop 10.0.0.1"],
        },
    }"#;

    /// The external prefixes, then the prefixes of nodes; or the error.
    fn resolve(word: &str) -> Option<String> {
        let root = SpannedValue::read(FILE).unwrap();
        let section = |name| root.field(name).unwrap().fields().unwrap();
        let found = Resolver::new(section("hosts"), section("ipsets")).resolve(word)?;
        let shown = |found: Addresses<'_>| {
            let via = if found.has_via { " via" } else { "" };
            format!("{:?} {:?}{via}", found.external, found.nodes)
        };
        Some(found.map_or_else(|error| error, shown))
    }

    #[test]
    fn selectors_resolve_to_exactly_their_addresses() {
        for (word, wanted) in [
            ("192.168.5.9", "[192.168.5.9/32] []"),
            ("host:db", "[10.0.0.64/26] []"),
            ("100.64.0.5", "[] [100.64.0.5/32]"),
            ("0.0.0.0/0", "[0.0.0.0/0] [100.64.0.0/10]"),
            ("fd7a:115c:a1e0:b1a:0:7::/96", "[] [] via"),
            ("ipset:lan", "[10.0.0.0/26, 10.0.0.64/31, 10.0.0.66/32, 10.0.0.128/25] []"),
            ("ipset:mixed", "[10.0.0.128/25] [100.64.0.5/32]"),
            ("ipset:west", "[128.0.0.0/3, 2000::/3] []"),
        ] {
            assert_eq!(resolve(word).as_deref(), Some(wanted), "{word}");
        }
        for word in ["ann@example.com", "tag:db", "db2", "a-b"] {
            assert_eq!(resolve(word), None, "{word}");
        }
    }

    /// Skipping a `remove` would allow more than the file did.
    #[test]
    fn a_set_with_an_unreadable_operation_has_no_addresses() {
        for (word, error) in [
            ("ipset:loop", "ipset:loop contains itself"),
            ("ipset:typo", "the file does not define host:bd"),
            ("ipset:verb", "expected add or remove, and one target"),
            ("ipset:none", "the file does not define ipset:none"),
            ("name", "this is not an address or a prefix"),
            ("10.0.0.5/8", "use 10.0.0.0/8"),
            ("10.0.0.9-10.0.0.1", "is not an ascending range of one address family"),
        ] {
            let found = resolve(word).unwrap();
            assert!(found.ends_with(error), "{word}: {found}");
        }
    }
}
