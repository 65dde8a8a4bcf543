//! Converts the selectors of a Tailscale policy, and collects the groups and subnets that they need.
//!
//! Addresses in Tailscale's own ranges become groups. Machines get different addresses in CVLAN, so
//! a prefix could match the wrong ones. Only the nodes of a [`KnownNetwork`] keep theirs.

use crate::hujson::SpannedValue;
use crate::tailscale::addresses::{Addresses, GLOBAL, INTERNET, Resolver};
use crate::tailscale::users::{PERSONAL, TenantUser, Users};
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
/// The devices of the user who initiates the connection.
pub const SELF: &str = "autogroup:self";
/// All users. The second is the older spelling.
pub(super) const MEMBERS: [&str; 2] = ["autogroup:member", "autogroup:members"];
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

/// A network that is imported together with its policy.
pub struct KnownNetwork {
    /// The user for each login name, which is case-sensitive and has no trailing @.
    pub logins: BTreeMap<String, String>,
    /// The name for each `tag:NAME`.
    pub tags: BTreeMap<String, String>,
}

/// Assigns unique names. If two selectors shared a name, a rule for one would also match the other.
#[derive(Default)]
struct Names {
    assigned: BTreeMap<String, String>,
    taken: BTreeSet<String>,
    /// The last suffix of each name, at which the search for a free one continues.
    suffixes: BTreeMap<String, u32>,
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
        let suffix = self.suffixes.entry(plain.to_owned()).or_insert(1);
        let mut name = plain.to_owned();
        while self.taken.contains(&name) {
            *suffix += 1;
            name = format!("{plain}-{suffix}");
        }
        self.taken.insert(name.clone());
        self.assigned.insert(word.to_owned(), name.clone());
        name
    }
}

/// The state of one conversion.
pub struct Selectors<'p> {
    root: &'p SpannedValue,
    pub(super) resolver: Resolver<'p>,
    group_names: Names,
    subnet_names: Names,
    /// The users or addresses that each group represents.
    pub groups: BTreeMap<String, String>,
    /// The users of each group that the file defines.
    pub members: BTreeMap<String, BTreeSet<String>>,
    /// `None` if users become groups of nodes.
    pub users: Option<Users<'p>>,
    pub known: Option<&'p KnownNetwork>,
    pub subnets: BTreeMap<String, Subnet>,
    /// Lines of the report, each with its line in the file.
    pub notes: BTreeSet<(u64, String)>,
}

impl<'p> Selectors<'p> {
    pub fn new(root: &'p SpannedValue, users: Option<&'p [TenantUser]>) -> Result<Self, String> {
        let resolver = Resolver::new(section(root, "hosts")?, section(root, "ipsets")?);
        let (group_names, subnet_names, groups, members, subnets, notes) = Default::default();
        let users = users.map(Users::new);
        let mut new = Self {
            root,
            resolver,
            group_names,
            subnet_names,
            groups,
            members,
            users,
            known: None,
            subnets,
            notes,
        };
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
        if let Some(tag) = self.tag(word) {
            return vec![format!("tag:{tag}")];
        }
        if let Some(known) = self.known.filter(|_| word == "autogroup:tagged") {
            self.note(
                part,
                format!(
                    "{word} does not match tags that are created later; add such tags to the \
                     rules yourself"
                ),
            );
            return known.tags.values().map(|tag| format!("tag:{tag}")).collect();
        }
        match word {
            // As a source, `*` is every node and every approved subnet. No other source reaches a CVLAN.
            "*" | "autogroup:danger-all" => vec!["any".to_owned()],
            SELF if self.users.is_some() && side == Side::Destination => {
                vec![format!("same-user+{PERSONAL}")]
            }
            SELF => {
                let why = "it is converted only as a destination, and only with --users";
                self.note(part, format!("{word} has no equivalent: {why}"));
                Vec::new()
            }
            INTERNET => self.internet(part, side).into_iter().collect(),
            _ => match self.resolver.resolve(word) {
                None if self.users.is_some() && names_users(word) => {
                    let personal = |owner: String| match owner.as_str() {
                        "any" => PERSONAL.to_owned(),
                        _ => format!("{owner}+{PERSONAL}"),
                    };
                    self.owner(part, word).map(personal).into_iter().collect()
                }
                None => vec![self.group(word)],
                Some(Ok(addresses)) => self.addresses(part, word, side, &addresses),
                Some(Err(why)) => {
                    self.note(part, format!("{word} is skipped: {why}"));
                    Vec::new()
                }
            },
        }
    }

    /// Returns true if the converted selectors match all nodes of `word`, including those of users who are added later.
    pub(super) fn is_exact(&self, word: &str, converted: &[String]) -> bool {
        let [selector] = converted else { return false };
        if !selector.starts_with("group:") {
            return word != "autogroup:tagged";
        }
        let members = self.group_names.assigned.get(word).and_then(|name| self.members.get(name));
        let mut groups = section(self.root, "groups").unwrap_or_default().iter();
        let logins = groups.find(|(group, _)| group == word).and_then(|(_, list)| list.list().ok());
        members.zip(logins).is_some_and(|(members, logins)| members.len() == logins.len())
    }

    /// The name of `tag:NAME`; `None` for other words and invalid names.
    fn tag(&self, word: &str) -> Option<String> {
        let name = word.strip_prefix("tag:")?;
        match self.known {
            Some(known) => known.tags.get(word).cloned(),
            None => name_check("tag", name).is_ok().then(|| name.to_owned()),
        }
    }

    /// Converts the section `tagOwners`; `None` if users are not converted.
    pub fn tag_owners(&mut self) -> Result<Option<BTreeMap<String, Vec<String>>>, String> {
        if self.users.is_none() {
            return Ok(None);
        }
        let mut all = BTreeMap::new();
        for (word, list) in section(self.root, "tagOwners")? {
            let Some(tag) = self.tag(word) else {
                self.note(list, format!("{word} in tagOwners is skipped: it is not a valid tag"));
                continue;
            };
            let mut owners = Vec::new();
            // Tailscale's API writes a tag without owners as null.
            for part in if list.is_empty() { &[] } else { list.list()? } {
                match part.text()? {
                    owner if names_users(owner) => owners.extend(self.owner(part, owner)),
                    owner => self.note(
                        part,
                        format!(
                            "{owner} is skipped as an owner: in CVLAN, only \
                            users and groups of users can own a tag"
                        ),
                    ),
                }
            }
            if !owners.is_empty() {
                all.insert(tag, owners);
            }
        }
        Ok(Some(all))
    }

    /// Converts a word that [`names_users`] to a user, a group of users, or `any` for all users.
    fn owner(&mut self, part: &SpannedValue, word: &str) -> Option<String> {
        if MEMBERS.contains(&word) {
            return Some("any".to_owned());
        }
        if !word.starts_with("group:") && !word.starts_with("autogroup:") {
            return self.user(part, word).map(|name| format!("user:{name}"));
        }
        let name = self.group_name(word);
        let mut groups = section(self.root, "groups").unwrap_or_default().iter();
        // Roles and synced groups are not defined in the file.
        if !self.members.contains_key(&name)
            && let Some((_, list)) = groups.find(|(group, _)| group == word)
        {
            let logins = list.list().unwrap_or_default();
            let users = logins.iter().filter_map(|part| self.user(part, part.text().ok()?));
            let users = users.collect();
            self.members.insert(name, users);
        }
        Some(self.group(word))
    }

    fn user(&mut self, part: &SpannedValue, login: &str) -> Option<String> {
        if let Some(known) = self.known {
            let name = known.logins.get(login.strip_suffix('@').unwrap_or(login));
            if name.is_none() {
                self.note(
                    part,
                    format!(
                        "{login} matches no user, or several, so it is skipped; add the intended \
                     user to the policy after the import"
                    ),
                );
            }
            return name.cloned();
        }
        let (name, note) = self.users.as_mut()?.find(login);
        self.notes.extend(note.map(|note| (part.position.line, note)));
        name.map(str::to_owned)
    }

    /// The group of the users whose address is their user name at this domain; `None` if users are not converted.
    pub(super) fn domain_group(&mut self, part: &SpannedValue, domain: &str) -> Option<String> {
        self.users.as_ref()?;
        let word = format!("users of {}", domain.to_ascii_lowercase());
        let name = self.group_name(&word);
        if !self.members.contains_key(&name) {
            let mut logins = match self.known {
                Some(known) => {
                    Vec::from_iter(known.logins.iter().map(|(login, user)| (&**login, &**user)))
                }
                None => self.users.iter().flat_map(Users::logins).collect(),
            };
            logins.retain(|(login, user)| {
                let address = login.split_once('@');
                address.is_some_and(|(local, rest)| {
                    local == *user && rest.eq_ignore_ascii_case(domain)
                })
            });
            let users = logins.into_iter().map(|(_, user)| user.to_owned()).collect();
            self.members.insert(name.clone(), users);
            self.note(
                part,
                format!(
                    "*@{domain} becomes group {name}, which contains each user NAME whose e-mail \
                     address is NAME@{domain}. The group does not update itself; add users who \
                     log in with a password, and future users, yourself"
                ),
            );
        }
        Some(self.group(&word))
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

    pub(super) fn note(&mut self, part: &SpannedValue, note: String) {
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
        if side == Side::Source && !external.is_empty() && self.known.is_none() {
            self.note(
                part,
                format!(
                    "hosts in {word} can initiate connections only if you add their route with \
                     `cvlanctl route add --inbound`"
                ),
            );
        }
        if self.known.is_some() {
            selectors.extend(nodes.iter().map(IpNet::to_string));
        } else if !nodes.is_empty() {
            let group = self.group(word);
            // A single address is a node. A prefix may also be a subnet in the shared address space.
            if nodes.iter().any(|prefix| prefix.prefix_len() < prefix.max_prefix_len()) {
                let note = format!(
                    "{word} has addresses in Tailscale's own range. The import treats them as \
                     nodes, and replaces them with {group}. If these addresses are behind a \
                     subnet router, write subnet:PREFIX instead"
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

/// Returns true for a login name, a group or a role.
pub(super) fn names_users(word: &str) -> bool {
    match word.split_once(':') {
        None => word.contains('@'),
        Some(("autogroup", role)) => !["tagged", "self", "internet", "shared"].contains(&role),
        // Headscale also names a user by the issuer's URL and the subject.
        Some(("https" | "http", identity)) => identity.contains('@'),
        Some((kind, _)) => kind == "group",
    }
}

/// The entries of a section that defines names.
fn section<'p>(root: &'p SpannedValue, name: &str) -> Result<&'p [(String, SpannedValue)], String> {
    Ok(root.field(name).map(SpannedValue::fields).transpose()?.unwrap_or_default())
}
