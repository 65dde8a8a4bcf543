//! Converts a Tailscale or Headscale policy to access rules. No converted rule allows more than the
//! original.
//!
//! ```text
//!  acls, grants ─► rules         users                             ─► the tenant's users, or else groups
//!  tests        ─► tests         groups, roles, addresses of nodes ─► groups
//!  tagOwners    ─► tagOwners     other addresses                   ─► subnets
//!  autoApprovers ► autoApprovers everything else                   ─► the report
//!  ssh, sshTests ► ssh, tests
//! ```
//! The result requires `routers: separate`: in Tailscale, a rule for a subnet router does not grant
//! access to its subnets.

pub mod addresses;
pub mod approvers;
pub mod sections;
pub mod selectors;
mod ssh;
pub mod users;

use crate::hujson::SpannedValue;
use crate::tailscale::sections::{DEFAULT_POSTURE, entries, reason};
use crate::tailscale::selectors::{KnownNetwork, NAMED_SECTIONS, SELF, Selectors, Side, Subnet};
use crate::tailscale::users::{PERSONAL, TenantUser};
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::rule::LIST_MAX;
use cvlan_core::policy::size::REQUEST_BYTES_MAX;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Fields that are converted. Any other field may restrict what an entry allows.
const ACL_FIELDS: &[&str] = &["action", "proto", "src", "users", "dst", "ports"];
const GRANT_FIELDS: &[&str] = &["src", "dst", "ip", "app"];
const TEST_FIELDS: &[&str] = &["proto", "src", "user", "accept", "allow", "deny"];
/// In Tailscale, `*` allows every address behind an exit node.
const EXIT_NOTE: &str = "the destination * becomes any, but exit nodes forward nothing to \
    private, multicast or cloud metadata addresses; add a route for each private subnet that \
    nodes must reach";

/// Bounds the time and memory of a conversion.
#[derive(Clone, Copy)]
pub struct ConversionLimits {
    file_bytes: usize,
    values: usize,
    string_bytes: usize,
    /// The selectors, ports and prefixes that the file expands to.
    expanded: usize,
    remedy: &'static str,
}

impl ConversionLimits {
    /// Tenants share the controller.
    pub const TENANT: Self = Self {
        file_bytes: 1 << 20,
        values: 20_000,
        string_bytes: 1_024,
        expanded: 500_000,
        remedy: "ask a superadmin to import it, or convert it with `cvlanctl policy import`",
    };

    /// Leaves room for the largest policy that a tenant can store.
    pub const SUPERADMIN: Self = Self {
        file_bytes: REQUEST_BYTES_MAX,
        values: 1_000_000,
        string_bytes: 64 << 10,
        expanded: 3_000_000,
        remedy: "shorten it, because no policy can be that large",
    };

    fn exceeded(self, cause: &str) -> String {
        format!("{cause}; {}", self.remedy)
    }
}

/// An allow rule.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Rule {
    pub name: String,
    pub allow: Vec<String>,
    pub from: Vec<String>,
    pub to: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Line in the imported file.
    #[serde(skip)]
    pub line: u64,
    /// An unsupported field without which the rule would allow more than the original. Such a rule
    /// is omitted.
    #[serde(skip)]
    pub limited_by: Option<String>,
}

impl Rule {
    /// Returns true if the rule is included and either end can be an external address.
    pub fn may_match_subnets(&self) -> bool {
        let is_external = |selector: &String| selector == "any" || selector.contains("subnet:");
        self.limited_by.is_none() && self.from.iter().chain(&self.to).any(is_external)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SshRule {
    pub name: String,
    pub from: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<String>,
    pub to: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub to_except: Vec<String>,
    #[serde(rename = "as")]
    pub accounts: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Line in the imported file.
    #[serde(skip)]
    pub line: u64,
}

/// A policy test.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Test {
    pub from: Vec<String>,
    pub to: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    /// An account, instead of ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssh: Option<String>,
    pub expect: &'static str,
    /// Line in the imported file.
    #[serde(skip)]
    pub line: u64,
}

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Converted {
    pub rules: Vec<Rule>,
    /// `None` if there are none.
    pub ssh: Option<Vec<SshRule>>,
    pub tests: Vec<Test>,
    /// Groups referenced by the rules and tests, with the users or addresses that each represents
    /// in the file.
    pub groups: BTreeMap<String, String>,
    /// The users of each group that the file defines.
    pub members: BTreeMap<String, BTreeSet<String>>,
    /// The addresses that matched a user only by their local part.
    pub guessed_users: BTreeSet<String>,
    /// By tag; `None` if users are not converted.
    pub tag_owners: Option<BTreeMap<String, Vec<String>>>,
    /// `None` if the file has none.
    pub auto_approvers: Option<approvers::Approvers>,
    /// Subnets referenced by the rules and tests.
    pub subnets: BTreeMap<String, Subnet>,
    /// Differences from the original policy, as line number and message.
    pub notes: BTreeSet<(u64, String)>,
}

impl Converted {
    pub fn has_ssh(&self) -> bool {
        self.ssh.is_some() || self.tests.iter().any(|test| test.ssh.is_some())
    }

    /// The description of a new group. It must stay true after the members change.
    ///
    /// A group that the import leaves empty keeps the file's users on record, so that an administrator can add their nodes.
    pub fn group_description(&self, name: &str) -> String {
        match self.members.contains_key(name) {
            true => "Imported from a policy file".to_owned(),
            false => self.groups.get(name).cloned().unwrap_or_default(),
        }
    }

    /// Removes the SSH rules and tests.
    pub fn remove_ssh(&mut self) {
        self.ssh = None;
        self.tests.retain(|test| test.ssh.is_none());
    }

    /// Returns true if an SSH rule would allow more if this group lacked a member.
    pub fn excepts_from_ssh(&self, group: &str) -> bool {
        let rules = self.ssh.iter().flatten();
        let exceptions = rules.flat_map(|rule| rule.except.iter().chain(&rule.to_except));
        exceptions.flat_map(|it| it.split('+')).any(|it| it.strip_prefix("group:") == Some(group))
    }

    /// Adds a note to each included rule whose destination is `any`.
    pub fn note_exit_nodes(&mut self) {
        let enabled = self.rules.iter().filter(|rule| rule.limited_by.is_none());
        let to_any = enabled.filter(|rule| rule.to.iter().any(|selector| selector == "any"));
        self.notes.extend(to_any.map(|rule| (rule.line, EXIT_NOTE.to_owned())));
    }
}

/// Converts the text of a policy file. Errors include the position. Without `users`, each user becomes a group.
pub fn convert(text: &str, users: Option<&[TenantUser]>) -> Result<Converted, String> {
    let root = SpannedValue::read(text)?;
    Converter::new(&root, Selectors::new(&root, users)?, None).all()
}

/// Like [`convert`], in bounded time and memory. A small file can expand to very many rules.
pub fn convert_bounded(
    text: &str,
    users: Option<&[TenantUser]>,
    limits: ConversionLimits,
) -> Result<Converted, String> {
    if text.len() > limits.file_bytes {
        let cause = format!("the file is larger than {} MiB", limits.file_bytes >> 20);
        return Err(limits.exceeded(&cause));
    }
    let root = SpannedValue::read(text)?;
    let values = root.count_values(limits.string_bytes).map_err(|cause| limits.exceeded(&cause))?;
    if values > limits.values {
        return Err(limits.exceeded(&format!("the file has more than {} values", limits.values)));
    }
    Converter::new(&root, Selectors::new(&root, users)?, Some(limits)).all()
}

/// Converts the policy of a network that is taken over with its users, tags and addresses.
pub fn convert_known(text: &str, known: &KnownNetwork) -> Result<Converted, String> {
    let root = SpannedValue::read(text)?;
    let mut selectors = Selectors::new(&root, Some(&[]))?;
    selectors.known = Some(known);
    Converter::new(&root, selectors, None).all()
}

/// A destination and its converted ports.
struct Target<'p> {
    part: &'p SpannedValue,
    selector: String,
    ports: Vec<String>,
}

struct Converter<'p> {
    root: &'p SpannedValue,
    selectors: Selectors<'p>,
    output: Converted,
    /// Number of selectors and ports that were produced.
    expanded: usize,
    limits: Option<ConversionLimits>,
}

impl<'p> Converter<'p> {
    fn new(
        root: &'p SpannedValue,
        selectors: Selectors<'p>,
        limits: Option<ConversionLimits>,
    ) -> Self {
        Self { root, selectors, output: Converted::default(), expanded: 0, limits }
    }

    fn count_expanded(&mut self, items: usize) -> Result<(), String> {
        self.expanded += items;
        let total = self.expanded + self.selectors.resolver.prefix_count;
        let Some(limits) = self.limits.filter(|it| total > it.expanded) else { return Ok(()) };

        let cause = format!(
            "the file expands to more than {} selectors, ports and prefixes",
            limits.expanded
        );
        Err(limits.exceeded(&cause))
    }

    fn convert_selector(
        &mut self,
        part: &SpannedValue,
        word: &str,
        side: Side,
    ) -> Result<Vec<String>, String> {
        let selectors = self.selectors.convert(part, word, side);
        self.count_expanded(selectors.len())?;
        Ok(selectors)
    }

    fn all(mut self) -> Result<Converted, String> {
        for (number, acl) in (1..).zip(self.items("acls")?) {
            self.acl(&format!("acl-{number}"), acl)?;
        }
        for (number, grant) in (1..).zip(self.items("grants")?) {
            self.grant(&format!("grant-{number}"), grant)?;
        }
        for test in self.items("tests")? {
            self.test(test)?;
        }
        self.output.tag_owners = self.selectors.tag_owners()?;
        self.output.auto_approvers = approvers::convert(self.root, &mut self.selectors)?;
        self.ssh()?;
        self.selectors.note_unused()?;
        self.other_sections()?;
        let Selectors { groups, members, subnets, notes, users, .. } = self.selectors;
        if let Some(users) = users {
            users.conflict.map_or(Ok(()), Err)?;
            self.output.guessed_users = users.guessed;
        }
        self.output.notes.extend(notes);
        Ok(Converted { groups, members, subnets, ..self.output })
    }

    /// Returns the entries of a section. A null section counts as absent.
    fn items(&self, section: &str) -> Result<&'p [SpannedValue], String> {
        Ok(self.root.field(section).map(SpannedValue::list).transpose()?.unwrap_or_default())
    }

    /// Reports the sections that are not converted. A file without rules allows everything.
    fn other_sections(&mut self) -> Result<(), String> {
        let has_rules = ["acls", "grants"].iter().any(|name| self.root.field(name).is_some());
        let is =
            |name: &str, known: &[&str]| known.iter().any(|one| name.eq_ignore_ascii_case(one));
        for (name, section) in self.root.fields()? {
            if self.output.tag_owners.is_some() && is(name, &["tagowners"]) {
                continue;
            }
            if is(name, &["acls", "grants"]) {
                // Null is ambiguous: it could mean allow all or deny all.
                if !has_rules {
                    section.list()?;
                }
            } else if !is(name, &["tests", "autoapprovers", "ssh", "sshtests"])
                && !is(name, &NAMED_SECTIONS)
                && !name.starts_with('#')
            {
                let why = reason(name);
                // The file may belong to another program, or "acls" may be misspelt.
                if why.is_none() && !has_rules {
                    return Err(section.error_at(&format!(
                        "the file has neither acls nor grants, and {name:?} is not a section of \
                         a Tailscale policy; correct the name"
                    )));
                }
                let why = why.unwrap_or(
                    "this version does not recognise this section, so the import skips it",
                );
                self.output.notes.extend(entries(name, section, why));
            }
        }
        if has_rules { Ok(()) } else { self.allow_all() }
    }

    fn note(&mut self, part: &SpannedValue, note: String) {
        self.output.notes.insert((part.position.line, note));
    }

    /// Adds the allow-all rule that Tailscale applies to a file without rules.
    fn allow_all(&mut self) -> Result<(), String> {
        let (name, any) = ("allow-all", || vec!["any".to_owned()]);
        let limited_by = self.restricting_field(&[], &[]);
        let outcome = match &limited_by {
            None => "does the same, so replace it to restrict access".to_owned(),
            Some(field) => format!("is omitted, because {field} has no equivalent"),
        };
        let open = "the file has neither acls nor grants, so it allows all traffic";
        self.note(self.root, format!("{open}; rule {name} {outcome}"));
        self.output.rules.push(Rule {
            name: name.to_owned(),
            allow: convert_ports("", "*")?.unwrap_or_default(),
            from: any(),
            to: any(),
            description: None,
            line: self.root.position.line,
            limited_by,
        });
        Ok(())
    }

    fn acl(&mut self, name: &str, acl: &SpannedValue) -> Result<(), String> {
        let action = acl.field("action").map(SpannedValue::text).transpose()?.unwrap_or("accept");
        if action != "accept" {
            return Err(
                acl.error_at(&format!("action is {action:?}; Tailscale supports only accept"))
            );
        }
        let protocol = acl.field("proto").map(SpannedValue::text).transpose()?.unwrap_or_default();
        let src = field_by_any_name(acl, &["src", "users"])?;
        let mut targets = Vec::new();
        for target in field_by_any_name(acl, &["dst", "ports"])?.list()? {
            targets.push(self.target(target, protocol)?);
        }
        self.rules(name, acl, (src, targets), ACL_FIELDS)
    }

    fn grant(&mut self, name: &str, grant: &SpannedValue) -> Result<(), String> {
        grant.fields()?;
        if grant.field("app").is_some_and(|app| !app.is_empty()) {
            self.note(
                grant,
                format!(
                    "{name}: the field app has no equivalent, so it is ignored; CVLAN's access \
                     rules grant no application capabilities"
                ),
            );
        }
        let Some(protocols) = grant.field("ip") else {
            self.note(
                grant,
                format!(
                    "rule {name} is skipped: without ip, the field that lists its ports, it \
                     allows nothing; add that field if the rule should allow traffic"
                ),
            );
            return Ok(());
        };
        let mut ports = Vec::new();
        for part in protocols.list()? {
            let text = part.text()?;
            let (protocol, numbers) = text.split_once(':').unwrap_or(("", text));
            ports.extend(self.ports(part, protocol, numbers)?);
        }
        let mut targets = Vec::new();
        for part in field_by_any_name(grant, &["dst"])?.list()? {
            self.count_expanded(ports.len())?;
            targets.push(Target { part, selector: part.text()?.to_owned(), ports: ports.clone() });
        }
        self.rules(name, grant, (field_by_any_name(grant, &["src"])?, targets), GRANT_FIELDS)
    }

    fn test(&mut self, test: &SpannedValue) -> Result<(), String> {
        if let Some(field) = self.restricting_field(test.fields()?, TEST_FIELDS) {
            self.note(
                test,
                format!("this test is skipped: {field} has no equivalent in CVLAN's policy tests"),
            );
            return Ok(());
        }
        let protocol = test.field("proto").map(SpannedValue::text).transpose()?.unwrap_or_default();
        let src = field_by_any_name(test, &["src", "user"])?;
        let from = self.convert_selector(src, src.text()?, Side::Source)?;
        for (fields, expect) in [(&["accept", "allow"][..], "allow"), (&["deny"], "deny")] {
            let Ok(targets) = field_by_any_name(test, fields) else { continue };
            // In Tailscale, one allowed protocol passes the test. In CVLAN, all ports of a test
            // must be allowed.
            let protocol = if protocol.is_empty() && expect == "allow" { "tcp" } else { protocol };
            for part in targets.list()? {
                let Target { selector, ports, .. } = self.target(part, protocol)?;
                let to = self.convert_selector(part, &selector, Side::Destination)?;
                let line = part.position.line;
                for (from, to) in list_pairs(&from, &to).filter(|_| !ports.is_empty()) {
                    self.count_expanded(from.len() + to.len() + ports.len())?;
                    self.output.tests.push(Test {
                        from,
                        to,
                        ports: ports.clone(),
                        ssh: None,
                        expect,
                        line,
                    });
                }
            }
        }
        Ok(())
    }

    /// Parses `tag:db:22,443` or `[fd7a:115c:a1e0::1]:22`.
    fn target<'t>(&mut self, part: &'t SpannedValue, protocol: &str) -> Result<Target<'t>, String> {
        let text = part.text()?;
        let plain = text.replace(['[', ']'], "");
        let Some((selector, numbers)) = plain.rsplit_once(':') else {
            return Err(
                part.error_at(&format!("{text:?} has no ports; write {text}:22 or {text}:*"))
            );
        };
        Ok(Target {
            part,
            selector: selector.to_owned(),
            ports: self.ports(part, protocol, numbers)?,
        })
    }

    /// Converts a port list. Protocols other than TCP and UDP yield no ports and a note in the
    /// report.
    fn ports(
        &mut self,
        part: &SpannedValue,
        protocol: &str,
        numbers: &str,
    ) -> Result<Vec<String>, String> {
        let ports = convert_ports(protocol, numbers).map_err(|fault| part.error_at(&fault))?;
        if ports.is_none() {
            let why = "access rules match TCP and UDP, so this protocol is skipped. Ping works \
                 wherever a rule opens a port";
            self.note(part, format!("protocol {protocol} has no equivalent: {why}"));
        }
        self.count_expanded(ports.as_ref().map_or(0, Vec::len))?;
        Ok(ports.unwrap_or_default())
    }

    /// Returns the first field that has no equivalent and may restrict what an entry allows.
    fn restricting_field(
        &self,
        item: &[(String, SpannedValue)],
        converted: &[&str],
    ) -> Option<String> {
        let default = self.root.fields().unwrap_or_default().iter();
        let default = default.filter(|(name, _)| name.eq_ignore_ascii_case(DEFAULT_POSTURE));
        let restricts = |(name, value): &&(String, SpannedValue)| {
            let is_converted = converted.iter().any(|known| known.eq_ignore_ascii_case(name));
            // Other programs put comments in fields whose names begin with #.
            !(is_converted || value.is_empty() || name.starts_with('#'))
        };
        item.iter().chain(default).find(restricts).map(|(name, _)| name.clone())
    }

    /// Emits one rule for all targets with the same ports, or several if a list would be too long.
    fn rules(
        &mut self,
        name: &str,
        item: &SpannedValue,
        (src, targets): (&SpannedValue, Vec<Target<'_>>),
        converted: &[&str],
    ) -> Result<(), String> {
        let mut from = Vec::new();
        for part in src.list()? {
            from.extend(self.convert_selector(part, part.text()?, Side::Source)?);
        }
        let personal: Vec<String> = from.iter().filter_map(|it| personal_part(it)).collect();
        // The sources, the ports and the destinations of each rule.
        let mut allowed: Vec<(&[String], Vec<String>, Vec<String>)> = Vec::new();
        for Target { part, selector, ports } in targets {
            let to = self.convert_selector(part, &selector, Side::Destination)?;
            let from = if selector == SELF { personal.as_slice() } else { from.as_slice() };
            if from.is_empty() || to.is_empty() || ports.is_empty() {
                continue;
            }
            match allowed.iter_mut().find(|(sources, known, _)| *known == ports && *sources == from)
            {
                Some((_, _, all)) => all.extend(to),
                None => allowed.push((from, ports, to)),
            }
        }
        let limited_by = self.restricting_field(item.fields()?, converted);
        if allowed.is_empty() {
            self.note(
                item,
                format!(
                    "rule {name} is skipped: no source or destination remains after conversion; \
                     if you need this access, add a rule after the import"
                ),
            );
        } else if let Some(field) = &limited_by {
            let why = "has no equivalent, and without it the rule would allow more";
            self.note(
                item,
                format!(
                    "rule {name} is omitted: {field} {why}; if you need this access, add a rule \
                 after the import"
                ),
            );
        }
        let port_lists = allowed.iter().flat_map(|(from, ports, to)| {
            ports.chunks(LIST_MAX).map(move |ports| (*from, ports, to))
        });
        let all = port_lists.flat_map(|(from, ports, to)| {
            list_pairs(from, to).map(move |(from, to)| (ports.to_vec(), from, to))
        });
        let description = item.description();
        let rules = all.zip(1..).map(|((allow, from, to), number)| Rule {
            name: if number == 1 { name.to_owned() } else { format!("{name}-{number}") },
            allow,
            from,
            to,
            description: description.clone(),
            line: item.position.line,
            limited_by: limited_by.clone(),
        });
        for rule in rules {
            self.count_expanded(rule.allow.len() + rule.from.len() + rule.to.len())?;
            self.output.rules.push(rule);
        }
        Ok(())
    }
}

/// The machines of a source that have a user's identity in Tailscale; `None` if it has no such machines.
fn personal_part(selector: &str) -> Option<String> {
    match selector {
        "any" => Some(PERSONAL.to_owned()),
        _ if selector.ends_with(PERSONAL) => Some(selector.to_owned()),
        _ => selector.starts_with("group:").then(|| format!("{selector}+{PERSONAL}")),
    }
}

/// Splits both ends into lists that the controller accepts, and pairs them. An empty end gives no pair.
fn list_pairs<'l>(
    from: &'l [String],
    to: &'l [String],
) -> impl Iterator<Item = (Vec<String>, Vec<String>)> {
    let with_sources =
        move |to: &'l [String]| from.chunks(LIST_MAX).map(move |from| (from.to_vec(), to.to_vec()));
    to.chunks(LIST_MAX).flat_map(with_sources)
}

/// Looks up a field by its current or legacy name.
fn field_by_any_name<'p>(
    part: &'p SpannedValue,
    names: &[&str],
) -> Result<&'p SpannedValue, String> {
    part.fields()?;
    let found = names.iter().find_map(|name| part.field(name));
    found.ok_or_else(|| part.error_at(&format!("this object has no field {}", names.join(" or "))))
}

/// Converts `22`, `80,443`, `8000-8010` or `*`. An empty protocol means TCP and UDP. Returns `None`
/// for an unsupported protocol.
fn convert_ports(protocol: &str, numbers: &str) -> Result<Option<Vec<String>>, String> {
    let protocols: &[&str] = match protocol.to_ascii_lowercase().as_str() {
        "" => &["tcp", "udp"],
        "tcp" | "6" => &["tcp"],
        "udp" | "17" => &["udp"],
        _ => return Ok(None),
    };
    let mut all = Vec::new();
    for range in numbers.split(',').map(str::trim) {
        for protocol in protocols {
            let port = match range {
                "*" | "0-65535" => (*protocol).to_owned(),
                range => format!("{protocol}/{range}"),
            };
            Ports::parse(&port)
                .map_err(|_| format!("{range:?} is not a valid port; use 22, 8000-8010 or *"))?;
            all.push(port);
        }
    }
    Ok(Some(all))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(text: &str) -> Result<Converted, String> {
        super::convert(text, None)
    }

    fn line(from: &[String], ports: &[String], to: &[String]) -> String {
        format!("{} > {} {}", from.join(","), to.join(","), ports.join(","))
    }

    /// Renders the rules, then the tests, as in `acl-1: tag:ci > tag:db tcp/5432`.
    fn render(output: &Converted) -> Vec<String> {
        let rules = output.rules.iter().map(|rule| {
            let off = if rule.limited_by.is_some() { "off " } else { "" };
            format!("{off}{}: {}", rule.name, line(&rule.from, &rule.allow, &rule.to))
        });
        let tests = output.tests.iter();
        let tests = tests
            .map(|test| format!("{}: {}", test.expect, line(&test.from, &test.ports, &test.to)));
        rules.chain(tests).collect()
    }

    /// Every line of the report must contain `note`. If `note` is empty, the report must be empty.
    #[track_caller]
    fn check(text: &str, expected: &[&str], note: &str) {
        let output = convert(text).unwrap();
        assert_eq!(render(&output), expected, "{text}");
        let notes: Vec<_> = output.notes.iter().map(|(_, note)| note.as_str()).collect();
        let is_reported = notes.iter().all(|reported| !note.is_empty() && reported.contains(note));
        assert!(is_reported && notes.is_empty() == note.is_empty(), "{text}: {notes:?}");
    }

    #[test]
    fn converted_rule_allows_the_same_traffic() {
        let acl = |src: &str, dst: &str, more: &str| {
            format!(
                "{{\"acls\": [{{\"action\": \"accept\", \"src\": [{src}], \"dst\": [{dst}]{more}}}]}}"
            )
        };
        for (src, dst, more, expected) in [
            ("\"*\"", "\"*:*\"", "", &["acl-1: any > any tcp,udp"][..]),
            (
                "\"tag:ci\"",
                "\"tag:db:5432\"",
                ", \"proto\": \"tcp\"",
                &["acl-1: tag:ci > tag:db tcp/5432"],
            ),
            (
                "\"tag:ci\"",
                "\"tag:db:53\"",
                ", \"proto\": \"17\"",
                &["acl-1: tag:ci > tag:db udp/53"],
            ),
            (
                "\"tag:a\", \"tag:b\"",
                "\"tag:c:80,8000-8010\", \"tag:d:22\", \"tag:e:22\"",
                ", \"#remark\": \"from an example\", \"srcPosture\": []",
                &[
                    "acl-1: tag:a,tag:b > tag:c tcp/80,udp/80,tcp/8000-8010,udp/8000-8010",
                    "acl-1-2: tag:a,tag:b > tag:d,tag:e tcp/22,udp/22",
                ],
            ),
            // Users, names that are not valid tags, and node addresses become groups.
            (
                "\"ann@example.com\", \"tag:Big_Data\", \"autogroup:member\"",
                "\"[fd7a:115c:a1e0::1]:22\", \"10.0.0.0/8:22\", \"db:22\"",
                "",
                &["acl-1: group:ann-example-com,group:tag-big-data,group:autogroup-member > \
                   group:fd7a-115c-a1e0-1,subnet:10.0.0.0/8,group:db tcp/22,udp/22"],
            ),
        ] {
            check(&acl(src, dst, more), expected, "");
        }
        let old =
            "{\"ACLs\": [{\"Action\": \"accept\", \"Users\": [\"*\"], \"Ports\": [\"tag:a:1\"]}]}";
        check(old, &["acl-1: any > tag:a tcp/1,udp/1"], "");
        let grant = "{\"grants\": [{\"src\": [\"*\"], \"dst\": [\"tag:a\"], \"ip\": [\"tcp:443\", \"53\"]}]}";
        check(grant, &["grant-1: any > tag:a tcp/443,tcp/53,udp/53"], "");
        let many: Vec<String> = (0..101).map(|n| format!("\"tag:t{n}\"")).collect();
        let output = convert(&acl(&many.join(","), "\"*:*\"", "")).unwrap();
        assert_eq!(output.rules.iter().map(|rule| rule.from.len()).collect::<Vec<_>>(), [100, 1]);
    }

    #[test]
    fn unsupported_features_never_widen_access() {
        let open = "{\"src\": [\"*\"], \"dst\": [\"tag:a\"], \"ip\": [\"1\"]";
        let rule = "grant-1: any > tag:a tcp/1,udp/1";
        let off = format!("off {rule}");
        for (text, expected, note) in [
            ("{\"acls\": []}", &[][..], ""),
            ("{\"grants\": [], \"ssh\": []}", &[], ""),
            ("{}", &["allow-all: any > any tcp,udp"], "so it allows all traffic"),
            ("{\"acls\": [], \"grants\": null, \"tests\": null}", &[], ""),
            (
                "{\"defaultSrcPosture\": [\"posture:x\"]}",
                &["off allow-all: any > any tcp,udp"],
                "defaultSrcPosture has no equivalent",
            ),
            ("{\"acls\": [], \"ssh\": [1]}", &[], "ssh-1 is skipped"),
            ("{\"acls\": [], \"later\": 1}", &[], "later has no equivalent: this version"),
            ("{\"acls\": [], \"hosts\": {\"a\": \"::1\"}}", &[], "a is skipped: no rule"),
            ("{\"grants\": [{\"src\": [], \"dst\": []}]}", &[], "grant-1 is skipped: without ip"),
            (&format!("{{\"grants\": [{open}, \"app\": {{\"x\": []}}}}]}}"), &[rule], "app has no"),
            (
                &format!("{{\"grants\": [{open}, \"via\": [\"tag:b\"]}}]}}"),
                &[&off],
                "omitted: via has no",
            ),
            (
                &format!("{{\"grants\": [{open}, \"srcPosture\": [\"posture:x\"]}}]}}"),
                &[&off],
                "grant-1 is omitted: srcPosture has no equivalent",
            ),
            (
                &format!("{{\"grants\": [{open}}}], \"defaultSrcPosture\": [\"posture:x\"]}}"),
                &[&off],
                "defaultSrcPosture has no equivalent",
            ),
            (
                &format!("{{\"grants\": [{open}, \"later\": 1}}]}}"),
                &[&off],
                "omitted: later has no",
            ),
        ] {
            check(text, expected, note);
        }
        for (selector, ip) in
            [("autogroup:shared", "*"), (SELF, "*"), ("svc:web", "*"), ("tag:a", "icmp:*")]
        {
            let grant = format!("{{\"src\": [\"*\"], \"dst\": [{selector:?}], \"ip\": [{ip:?}]}}");
            let output = convert(&format!("{{\"grants\": [{grant}]}}")).unwrap();
            let notes: String = output.notes.iter().map(|(_, note)| note.as_str()).collect();
            assert!(output.rules.is_empty(), "{:?}", output.rules);
            let is_reported = notes.contains("has no equivalent: ") && notes.contains("is skipped");
            assert!(is_reported, "{selector}: {notes}");
        }
    }

    /// ann is linked to ann@example.com, bob is local, and eve is linked to an address of another domain.
    fn convert_users(text: &str) -> Result<Converted, String> {
        let user = |(name, external_name): (&str, &str)| TenantUser {
            name: name.into(),
            identity: users::Identity { external_name: external_name.into() },
        };
        let users =
            [("ann-2", "Ann@example.com"), ("ann", ""), ("bob", ""), ("eve", "eve@other.example")];
        super::convert(text, Some(&users.map(user)))
    }

    #[test]
    fn users_match_only_their_untagged_machines() {
        let text = r#"{
            "groups": {"group:dba": ["ann@example.com", "bob@example.com", "eve@example.com"]},
            "tagOwners": {"tag:db": ["group:dba", "ann@example.com", "tag:ci"], "tag:ci": [], "tag:x": null, "tag:lab": ["autogroup:member"]},
            "grants": [
                {"src": ["ann@example.com", "eve@example.com", "group:dba"], "dst": ["tag:db"], "ip": ["tcp:1"]},
                {"src": ["*", "tag:ci"], "dst": ["autogroup:self", "tag:db"], "ip": ["tcp:2"]},
                {"src": ["autogroup:member"], "dst": ["autogroup:self", "autogroup:admin"], "ip": ["tcp:3"]},
                {"src": ["tag:ci"], "dst": ["autogroup:self"], "ip": ["tcp:4"]},
            ]}"#;
        let output = convert_users(text).unwrap();
        let rules = [
            "grant-1: user:ann-2+is:personal,group:dba+is:personal > tag:db tcp/1",
            "grant-2: is:personal > same-user+is:personal tcp/2",
            "grant-2-2: any,tag:ci > tag:db tcp/2",
            "grant-3: is:personal > same-user+is:personal,group:autogroup-admin+is:personal tcp/3",
        ];
        assert_eq!(render(&output), rules);
        assert_eq!(serde_json::json!(output.members), serde_json::json!({"dba": ["ann-2", "bob"]}));
        assert_eq!(Vec::from_iter(&output.guessed_users), ["bob@example.com"]);
        let tags = serde_json::json!({"db": ["group:dba", "user:ann-2"], "lab": ["any"]});
        assert_eq!(serde_json::json!(output.tag_owners), tags);
        let notes: Vec<_> =
            output.notes.iter().map(|(line, note)| format!("{line} {note}")).collect();
        let expected = [
            "2 bob@example.com becomes user bob",
            "2 eve@example.com is skipped",
            "3 tag:ci is skipped as an owner",
            "5 eve@example.com is skipped",
            "8 rule grant-4 is skipped",
        ];
        assert_eq!(notes.len(), expected.len(), "{notes:?}");
        assert!(
            notes.iter().zip(expected).all(|(note, start)| note.starts_with(start)),
            "{notes:?}"
        );
    }

    #[test]
    fn a_headscale_user_name_is_not_a_guess() {
        let output =
            convert_users(r#"{"acls": [{"src": ["Bob@"], "dst": ["tag:a:22"]}]}"#).unwrap();
        assert_eq!(output.rules[0].from, ["user:bob+is:personal"]);
        assert!(output.guessed_users.is_empty() && output.notes.is_empty(), "{output:?}");
    }

    #[test]
    fn two_addresses_never_become_one_user() {
        let text = r#"{"acls": [{"src": ["bob@a.example"], "dst": ["bob@b.example:22"]}]}"#;
        assert!(convert_users(text).unwrap_err().contains("both match user bob"));
    }

    #[test]
    fn converted_tests_assert_the_same_access() {
        for (test, expected, note) in [
            (
                "\"src\": \"tag:a\", \"accept\": [\"tag:b:22\"], \"deny\": [\"tag:c:22\"]",
                &["allow: tag:a > tag:b tcp/22", "deny: tag:a > tag:c tcp/22,udp/22"][..],
                "",
            ),
            (
                "\"user\": \"ann@example.com\", \"allow\": [\"tag:b:53\"], \"proto\": \"udp\"",
                &["allow: group:ann-example-com > tag:b udp/53"],
                "",
            ),
            (
                "\"src\": \"tag:a\", \"accept\": [\"tag:b:22\"], \"srcPostureAttrs\": {\"a\": 1}",
                &[],
                "this test is skipped: srcPostureAttrs has no equivalent",
            ),
        ] {
            check(&format!("{{\"acls\": [], \"tests\": [{{{test}}}]}}"), expected, note);
        }
    }

    #[test]
    fn groups_get_unique_names_and_descriptions() {
        let text = "{
            \"hosts\": {\"web\": \"100.64.0.5\"},
            \"ipsets\": {\"ipset:lan\": [\"add 100.64.0.7\", \"add 100.64.0.9\"]},
            \"acls\": [{\"src\": [\"a.b@c\", \"a_b@c\", \"web\", \"group:web\", \"ipset:lan\"], \"dst\": [\"*:*\"]}],
            \"groups\": {\"group:web\": [\"ann@\", \"bob@\"], \"group:idle\": [\"eve@\"]},
        }";
        let output = convert(text).unwrap();
        let groups: Vec<_> = output.groups.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
        let expected = [
            ("a-b-c", "a.b@c"),
            ("a-b-c-2", "a_b@c"),
            ("ipset-lan", "add 100.64.0.7, add 100.64.0.9"),
            ("web", "ann@, bob@"),
            ("web-2", "100.64.0.5"),
        ];
        assert_eq!(groups, expected);
        let from = "group:a-b-c,group:a-b-c-2,group:web-2,group:web,group:ipset-lan";
        assert_eq!(output.rules[0].from.join(","), from);
        let unused = "group:idle is skipped: no rule or test uses it".to_owned();
        assert_eq!(output.notes, BTreeSet::from([(5, unused)]));
    }

    #[test]
    fn addresses_become_subnets_at_both_ends_and_in_tests() {
        let internet = "internet+subnet:global-addresses";
        for (src, dst, from, to, note) in [
            ("tag:a", "192.168.5.9", "tag:a", "subnet:192.168.5.9/32", ""),
            ("tag:a", "fd00:1::/64", "tag:a", "subnet:fd00:1::/64", ""),
            (
                "10.1.0.0/16",
                "tag:a",
                "subnet:10.1.0.0/16",
                "tag:a",
                "`cvlanctl route add --inbound`",
            ),
            ("tag:a", "autogroup:internet", "tag:a", internet, "excludes the CVLAN's routes"),
            ("tag:a", "0.0.0.0/0", "tag:a", "subnet:0.0.0.0/0,group:0-0-0-0-0", "own range"),
            ("tag:a", "100.64.0.0/24", "tag:a", "group:100-64-0-0-24", "own range"),
        ] {
            let grant = format!(r#"{{"src": ["{src}"], "dst": ["{dst}"], "ip": ["tcp:80"]}}"#);
            let test = format!(r#"{{"src": "{src}", "accept": ["{dst}:80"]}}"#);
            let expected = ["grant-1", "allow"].map(|kind| format!("{kind}: {from} > {to} tcp/80"));
            let expected = expected.each_ref().map(String::as_str);
            check(&format!(r#"{{"grants": [{grant}], "tests": [{test}]}}"#), &expected, note);
        }
        for (src, dst, note) in [
            ("autogroup:internet", "*", "has no equivalent as a source"),
            ("*", "fd7a:115c:a1e0:b1a::/64", "the 4via6 addresses"),
            ("*", "ipset:none", "ipset:none is skipped: the file does not define"),
        ] {
            let grant = format!(r#"{{"src": ["{src}"], "dst": ["{dst}"], "ip": ["*"]}}"#);
            let output = convert(&format!(r#"{{"grants": [{grant}]}}"#)).unwrap();
            assert!(output.rules.is_empty(), "{:?}", output.rules);
            assert!(output.notes.iter().any(|(_, text)| text.contains(note)), "{:?}", output.notes);
        }
    }

    #[test]
    fn hosts_and_ip_sets_become_uniquely_named_subnets() {
        let many = (0..1001).map(|n| format!("\"10.9.{}.{}\"", n / 100, n % 100 * 2));
        let many = many.collect::<Vec<_>>().join(",");
        let text = format!(
            r#"{{"hosts": {{"lan": "10.0.0.0/24", "db": "10.0.0.128/25"}},
            "ipsets": {{"ipset:lan": ["host:lan", "remove host:db"], "ipset:many": [{many}]}},
            "grants": [{{"src": ["*"], "dst": ["lan", "ipset:lan", "ipset:many"], "ip": ["tcp:1"]}}]}}"#
        );
        let rule = "grant-1: any > subnet:lan,subnet:lan-2,subnet:many,subnet:many-2 tcp/1";
        check(&text, &[rule], "");
        let subnets = convert(&text).unwrap().subnets;
        assert_eq!(subnets["lan"], Subnet { prefixes: vec!["10.0.0.0/24".into()], line: 1 });
        assert_eq!(subnets["lan-2"], Subnet { prefixes: vec!["10.0.0.0/25".into()], line: 2 });
        assert_eq!([subnets["many"].prefixes.len(), subnets["many-2"].prefixes.len()], [1000, 1]);
    }

    #[test]
    fn error_names_the_position() {
        for (text, error) in [
            ("{\"acls\": {}}", "line 1, column 10: found an object; expected a list in [ ]"),
            ("{\"acls\": [\"a\"]}", "line 1, column 11: found \"a\"; expected an object in { }"),
            ("{\"grants\": [5]}", "line 1, column 13: found 5; expected an object in { }"),
            ("{\"acls\": null}", "line 1, column 10: found null; expected"),
            ("{\"acl\": []}", "\"acl\" is not a section of a Tailscale policy"),
            ("{\"rules\": [1]}", "\"rules\" is not a section of a Tailscale policy"),
            (
                "{\"acls\": [{\"src\": [\"*\"]}]}",
                "line 1, column 11: this object has no field dst or ports",
            ),
            ("{\"acls\": [{\"src\": [], \"dst\": [\"tag:a\"]}]}", "\"a\" is not a valid port"),
            (
                "{\"acls\": [{\"src\": [], \"dst\": [\"web\"]}]}",
                "\"web\" has no ports; write web:22",
            ),
            (
                "{\"acls\": [{\"src\": [], \"dst\": [\"a:70000\"]}]}",
                "\"70000\" is not a valid port",
            ),
            (
                "{\"acls\": [{\"action\": \"deny\"}]}",
                "action is \"deny\"; Tailscale supports only accept",
            ),
        ] {
            let found = convert(text).unwrap_err();
            assert!(
                found.contains(error) && found.starts_with("line 1, column "),
                "{text}: {found}"
            );
        }
    }
}
