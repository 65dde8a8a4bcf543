//! Converts the selectors of a Tailscale policy, and collects the groups and subnets that they need.
//!
//! Addresses in Tailscale's own ranges become groups. Machines get different addresses in CVLAN, so
//! a prefix could match the wrong ones.

use crate::import::hujson::SpannedValue;
use crate::import::tailscale::addresses::{Addresses, GLOBAL, INTERNET, Resolver};
use cvlan_core::name::{DESCRIPTION_MAX, NAME_MAX, name_check, sanitize_text};
use cvlan_core::policy::subnet::PREFIXES_MAX;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// Sections that define names. An entry is read when a rule or a test uses it.
pub const NAMED_SECTIONS: [&str; 3] = ["groups", "hosts", "ipsets"];
/// Prefixes of selectors that have no equivalent, each with the reason.
const NO_EQUIVALENT: [(&str, &str); 2] = [
    ("autogroup:shared", "tenants cannot share machines"),
    ("svc:", "list the machines that provide the service"),
];
/// Leaves space for a numeric suffix.
const PLAIN_NAME_MAX: usize = NAME_MAX - 6;
/// The subnet that limits `internet` to Tailscale's meaning. Alone, `internet` also matches IPv6 addresses outside 2000::/3.
const GLOBAL_SUBNET: &str = "global-addresses";

/// The end of a connection that a selector describes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Source,
    Destination,
}

/// A named subnet.
#[derive(Clone, Debug, PartialEq)]
pub struct Subnet {
    pub prefixes: Vec<String>,
    /// Its line in the imported file.
    pub line: u64,
}

/// Assigns unique names. If two selectors shared a name, a rule for one would also match the other.
#[derive(Default)]
struct Names {
    assigned: BTreeMap<String, String>,
    taken: BTreeSet<String>,
}

impl Names {
    /// Returns the name of `word`, which is derived from `basis` at the first call.
    fn name(&mut self, word: &str, basis: &str) -> String {
        if let Some(assigned) = self.assigned.get(word) {
            return assigned.clone();
        }
        let plain = basis.to_ascii_lowercase();
        let parts = plain.split(|c: char| !c.is_ascii_alphanumeric());
        let mut plain = parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("-");
        plain.truncate(PLAIN_NAME_MAX);
        let plain = match plain.trim_end_matches('-') {
            "" => "group",
            plain => plain,
        };
        let numbered = (2..).map(|number: u32| format!("{plain}-{number}"));
        let mut free = std::iter::once(plain.to_owned()).chain(numbered);
        let name = free.find(|name| !self.taken.contains(name)).unwrap_or_default();
        self.taken.insert(name.clone());
        self.assigned.insert(word.to_owned(), name.clone());
        name
    }
}

/// The state of one conversion.
pub struct Selectors<'p> {
    root: &'p SpannedValue,
    resolver: Resolver<'p>,
    group_names: Names,
    subnet_names: Names,
    /// The description of each group: the users or addresses that it represents.
    pub groups: BTreeMap<String, String>,
    pub subnets: BTreeMap<String, Subnet>,
    /// Lines of the report, each with its line in the file.
    pub notes: BTreeSet<(u64, String)>,
}

impl<'p> Selectors<'p> {
    pub fn new(root: &'p SpannedValue) -> Result<Self, String> {
        let resolver = Resolver::new(section(root, "hosts")?, section(root, "ipsets")?);
        let (group_names, subnet_names, groups, subnets, notes) = Default::default();
        let mut new = Self { root, resolver, group_names, subnet_names, groups, subnets, notes };
        // Reserve the names of the file's own groups first, so that generated groups cannot take
        // them.
        for (group, _) in section(root, "groups")? {
            new.group_name(group);
        }
        Ok(new)
    }

    /// Converts one selector, and reports anything that is lost.
    pub fn convert(&mut self, part: &SpannedValue, word: &str, side: Side) -> Vec<String> {
        if let Some((_, why)) = NO_EQUIVALENT.iter().find(|(begin, _)| word.starts_with(begin)) {
            self.note(part, format!("{word} has no equivalent: {why}"));
            return Vec::new();
        }
        let is_tag = |tag| name_check("tag", tag).is_ok();
        match word {
            // As a source, `*` is every node and every approved subnet. No other source reaches a CVLAN.
            "*" | "autogroup:danger-all" => vec!["any".to_owned()],
            "autogroup:self" => {
                let why =
                    "becomes same-user, which matches nothing as long as machines have no owners";
                self.note(part, format!("{word} {why}"));
                vec!["same-user".to_owned()]
            }
            INTERNET => self.internet(part, side).into_iter().collect(),
            tag if tag.strip_prefix("tag:").is_some_and(is_tag) => vec![tag.to_owned()],
            _ => match self.resolver.resolve(word) {
                None => vec![self.group(word)],
                Some(Ok(addresses)) => self.addresses(part, word, side, &addresses),
                Some(Err(why)) => {
                    self.note(part, format!("{word} is skipped: {why}"));
                    Vec::new()
                }
            },
        }
    }

    /// Reports the groups, hosts and IP sets that no rule and no test uses.
    pub fn note_unused(&mut self) -> Result<(), String> {
        for name in NAMED_SECTIONS {
            for (word, part) in section(self.root, name)? {
                let group = self.group_names.assigned.get(word);
                let is_group = group.is_some_and(|group| self.groups.contains_key(group));
                if !is_group && !self.resolver.is_used(word) {
                    self.note(part, format!("{word} is skipped: no rule or test uses it"));
                }
            }
        }
        Ok(())
    }

    fn note(&mut self, part: &SpannedValue, note: String) {
        self.notes.insert((part.position.line, note));
    }

    fn internet(&mut self, part: &SpannedValue, side: Side) -> Option<String> {
        if side == Side::Source {
            let why = "exit nodes accept no inbound connections";
            self.note(part, format!("{INTERNET} has no equivalent as a source: {why}"));
            return None;
        }
        let excluded = "the CVLAN's routes, multicast and cloud metadata services";
        self.note(part, format!("{INTERNET} becomes internet, which excludes {excluded}"));
        let name = self.subnet_names.name(INTERNET, GLOBAL_SUBNET);
        let subnet =
            Subnet { prefixes: GLOBAL.map(str::to_owned).into(), line: part.position.line };
        self.subnets.entry(name.clone()).or_insert(subnet);
        Some(format!("internet+subnet:{name}"))
    }

    fn addresses(
        &mut self,
        part: &SpannedValue,
        word: &str,
        side: Side,
        addresses: &Addresses<'_>,
    ) -> Vec<String> {
        let Addresses { definition, external, nodes, has_via } = addresses;
        let mut selectors = match definition {
            Some(definition) => self.named_subnets(word, definition, external),
            None => external.iter().map(|prefix| format!("subnet:{prefix}")).collect(),
        };
        if side == Side::Source && !external.is_empty() {
            self.note(
                part,
                format!("{word} can initiate connections only if its route has --inbound"),
            );
        }
        if !nodes.is_empty() {
            let group = self.group(word);
            // A single address is a node. A prefix may also be a subnet in the shared address space.
            if nodes.iter().any(|prefix| prefix.prefix_len() < prefix.max_prefix_len()) {
                let note = format!(
                    "{word} has addresses in Tailscale's own range, which become {group}; write \
                     subnet:PREFIX for those behind a subnet router"
                );
                self.note(part, note);
            }
            selectors.push(group);
        }
        if *has_via {
            let why = "write subnet:PREFIX with the IPv4 prefix of the site";
            self.note(part, format!("the 4via6 addresses of {word} have no equivalent: {why}"));
        } else if selectors.is_empty() {
            self.note(part, format!("{word} is skipped: it has no address"));
        }
        selectors
    }

    /// Defines a subnet for a host or an IP set, or several if it has too many prefixes for one.
    fn named_subnets(
        &mut self,
        word: &str,
        definition: &SpannedValue,
        prefixes: &[IpNet],
    ) -> Vec<String> {
        let word = word.strip_prefix("host:").unwrap_or(word);
        let basis = word.strip_prefix("ipset:").unwrap_or(word);
        let define = |(index, chunk): (usize, &[IpNet])| {
            let name = self.subnet_names.name(&format!("{index} {word}"), basis);
            self.subnets.entry(name.clone()).or_insert_with(|| Subnet {
                prefixes: chunk.iter().map(IpNet::to_string).collect(),
                line: definition.position.line,
            });
            format!("subnet:{name}")
        };
        prefixes.chunks(PREFIXES_MAX).enumerate().map(define).collect()
    }

    fn group_name(&mut self, word: &str) -> String {
        self.group_names.name(word, word.strip_prefix("group:").unwrap_or(word))
    }

    /// Returns the selector of the group that represents `word`.
    fn group(&mut self, word: &str) -> String {
        let word = word.strip_prefix("host:").unwrap_or(word);
        let name = self.group_name(word);
        if !self.groups.contains_key(&name) {
            let found =
                NAMED_SECTIONS.iter().find_map(|section| self.root.field(section)?.field(word));
            let items = found.and_then(|part| part.list().ok()).unwrap_or_default().iter();
            let texts = items.chain(found).filter_map(|part| part.text().ok());
            let texts = texts.collect::<Vec<_>>().join(", ");
            let mut description = sanitize_text(if texts.is_empty() { word } else { &texts });
            description.truncate(description.floor_char_boundary(DESCRIPTION_MAX));
            self.groups.insert(name.clone(), description);
        }
        format!("group:{name}")
    }
}

/// The entries of a section that defines names.
fn section<'p>(root: &'p SpannedValue, name: &str) -> Result<&'p [(String, SpannedValue)], String> {
    Ok(root.field(name).map(SpannedValue::fields).transpose()?.unwrap_or_default())
}
