//! Reads settings files into one document, and maps the controller's errors back to file and line.

use super::extension::{extensions, fill_switches, has_all_off, seen_comments};
use crate::commands::policy::file::{PolicyFile, RawPolicy, parse_error, read_text};
use crate::commands::settings::entry::{
    CvlanEntry, DomainEntry, EmptyField, Entry, Field, FieldLines, GatewayEntry, GroupEntry,
    NameEntry, NodeEntry, RouteEntry, ServerEntry, SiteEntry, UserEntry,
};
use crate::failure::{FAILED, Failure};
use crate::file::io;
use crate::output::print::{print_message, sanitize};
use cvlan_describe::document::{Section, seen_section};
use cvlan_proto::v1;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::Spanned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// Maximum number of files in one command.
const FILES_MAX: usize = 1_000;
/// Maximum size of all files together, in bytes.
const TEXT_MAX: usize = 64 << 20;
/// Maximum number of scalars, lists and maps in a file, with its aliases expanded.
const YAML_NODES_MAX: usize = 4_000_000;
/// Maximum number of aliases, and of merge keys, in a file.
const ALIASES_MAX: usize = 100_000;
/// Maximum number of parser events in all anchored values of a file. It stops an alias bomb early.
const ANCHORED_EVENTS_MAX: usize = 200_000;

type Entries<E> = Field<BTreeMap<String, Spanned<Option<E>>>>;

/// One YAML document.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "sections such as `cvlans:` or `nodes:`")]
struct RawDocument {
    cvlans: Entries<CvlanEntry>,
    gateways: Entries<GatewayEntry>,
    nodes: Entries<NodeEntry>,
    groups: Entries<GroupEntry>,
    routes: Field<Vec<Spanned<RouteEntry>>>,
    sites: Entries<SiteEntry>,
    names: Entries<NameEntry>,
    domains: Entries<DomainEntry>,
    servers: Field<ServerEntry>,
    users: Entries<UserEntry>,
    policy: Field<RawPolicy>,
    /// An export in JSON has no comments.
    seen: Vec<String>,
    /// Holds values that exist only to be aliased.
    #[serde(rename = "anchors")]
    _anchors: IgnoredAny,
}

impl RawDocument {
    fn sections(&self) -> impl Iterator<Item = &'static str> + use<> {
        let sections = [
            (Section::Cvlans.as_str(), self.cvlans.0.is_some()),
            (Section::Gateways.as_str(), self.gateways.0.is_some()),
            (Section::Nodes.as_str(), self.nodes.0.is_some()),
            (Section::Groups.as_str(), self.groups.0.is_some()),
            (Section::Routes.as_str(), self.routes.0.is_some()),
            (Section::Sites.as_str(), self.sites.0.is_some()),
            (Section::Names.as_str(), self.names.0.is_some()),
            (Section::Domains.as_str(), self.domains.0.is_some()),
            (Section::Servers.as_str(), self.servers.0.is_some()),
            (Section::Users.as_str(), self.users.0.is_some()),
            ("policy", self.policy.0.is_some()),
        ];
        sections.into_iter().filter_map(|(name, is_present)| is_present.then_some(name))
    }
}

/// A file's name and its decoded text.
pub struct Source {
    pub name: Arc<str>,
    pub text: String,
}

/// An error in a file. Like the controller's errors, it gives exit status 1.
pub fn invalid(detail: impl Into<String>) -> Failure {
    Failure::new("settings_invalid", detail)
}

fn as_invalid(failure: Failure) -> Failure {
    match failure.exit {
        FAILED => failure,
        _ => invalid(failure.detail).hint(failure.hint),
    }
}

fn is_directory(argument: &str) -> bool {
    argument != "-" && Path::new(argument).is_dir()
}

/// Reads files, the YAML files of directories, and `-` for standard input.
pub fn read_sources(arguments: &[String]) -> Result<Vec<Source>, Failure> {
    let mut names = Vec::new();
    for argument in arguments {
        match is_directory(argument) {
            true => names.extend(yaml_files(Path::new(argument))?),
            false => names.push(argument.clone()),
        }
    }
    if names.len() > FILES_MAX {
        return Err(invalid(format!("{} files; the maximum is {FILES_MAX}", names.len())));
    }
    let (mut sources, mut length) = (Vec::new(), 0);
    for name in names {
        let text = read_text(&name).map_err(as_invalid)?;
        length += text.len();
        if length > TEXT_MAX {
            return Err(invalid(format!(
                "together, the files exceed the limit of {} MiB; pass fewer or smaller files",
                TEXT_MAX >> 20
            )));
        }
        let name = if name == "-" { "standard input" } else { &name };
        sources.push(Source { name: name.into(), text });
    }
    Ok(sources)
}

/// Sorted by name, without hidden files and subdirectories.
fn yaml_files(directory: &Path) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(io(directory))? {
        let entry = entry.map_err(io(directory))?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if !name.starts_with('.') && (name.ends_with(".yaml") || name.ends_with(".yml")) {
            names.push(entry.path().to_string_lossy().into_owned());
        }
    }
    if names.is_empty() {
        return Err(invalid(format!("{} has no .yaml or .yml file", directory.display())));
    }
    names.sort();
    Ok(names)
}

struct FileLine(Arc<str>, u64);

impl fmt::Display for FileLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, line {}", self.0, self.1)
    }
}

/// Where the sections and entries of a document come from.
#[derive(Default)]
pub struct SourceMap {
    sections: BTreeSet<Section>,
    /// The first key without a value, of each section that has one.
    empty_sections: BTreeMap<Section, FileLine>,
    /// By section and key. A route has its position as its key, and `servers` is one entry without a key.
    entries: BTreeMap<(&'static str, String), (FileLine, FieldLines)>,
    policy: Option<(FileLine, PolicyFile)>,
}

/// Merges all documents of all files. An entry may be in only one of them.
pub fn parse(sources: &[Source]) -> Result<(v1::Settings, SourceMap), Failure> {
    let (mut settings, mut map) = (v1::Settings::default(), SourceMap::default());
    let (mut seen, mut unseen) = (BTreeSet::new(), BTreeSet::new());
    for source in sources {
        let file = &source.name;
        let mut own_cvlans = Vec::new();
        let comments = seen_comments(&source.text);
        for raw in parse_documents(source)? {
            for section in raw.sections() {
                let stated = comments.iter().chain(&raw.seen);
                let stated = Vec::from_iter(stated.filter(|it| seen_section(it) == section));
                unseen.extend(stated.is_empty().then_some(section));
                seen.extend(stated.into_iter().cloned());
            }
            let mut cvlans = BTreeMap::new();
            map.add_entries(file, Section::Cvlans, raw.cvlans, &mut cvlans)?;
            own_cvlans.extend(cvlans.keys().cloned());
            settings.cvlans.append(&mut cvlans);
            map.add_entries(file, Section::Gateways, raw.gateways, &mut settings.gateways)?;
            map.add_entries(file, Section::Nodes, raw.nodes, &mut settings.nodes)?;
            map.add_entries(file, Section::Groups, raw.groups, &mut settings.groups)?;
            map.add_entries(file, Section::Sites, raw.sites, &mut settings.sites)?;
            map.add_entries(file, Section::Names, raw.names, &mut settings.names)?;
            map.add_entries(file, Section::Domains, raw.domains, &mut settings.domains)?;
            map.add_entries(file, Section::Users, raw.users, &mut settings.users)?;
            if let Some(servers) = raw.servers.0 {
                let at = FileLine(file.clone(), servers.referenced.line());
                map.sections.insert(Section::Servers);
                let entry = servers.value.unwrap_or_default();
                settings.servers =
                    Some(map.add_entry(at, Section::Servers, String::new(), entry)?);
            }
            for route in map.open_section(file, Section::Routes, raw.routes) {
                let key = (settings.routes.len() + 1).to_string();
                let at = FileLine(file.clone(), route.referenced.line());
                settings.routes.push(map.add_entry(at, Section::Routes, key, route.value)?);
            }
            if let Some(policy) = raw.policy.0 {
                let at = FileLine(file.clone(), policy.referenced.line());
                settings.policy = Some(map.add_policy(at, policy.value)?);
            }
        }

        map.read_extensions(source, &mut settings)?;
        if has_all_off(&source.text) {
            let own = settings.cvlans.iter_mut().filter(|(name, _)| own_cvlans.contains(name));
            own.for_each(|(_, cvlan)| fill_switches(cvlan));
        }
    }
    // A fresh export of a section does not vouch for an older file with more of it.
    seen.retain(|it| !unseen.contains(seen_section(it)));
    settings.seen = (!seen.is_empty()).then(|| Vec::from_iter(seen).into());
    Ok((settings, map))
}

fn parse_documents(Source { name, text }: &Source) -> Result<Vec<RawDocument>, Failure> {
    let is_undecoded = |line: &str| {
        let code = if line.contains(['"', '\'']) { None } else { line.split(" #").next() };
        !line.trim_start().starts_with('#') && code.unwrap_or(line).contains('\u{fffd}')
    };
    if let Some((_, line)) = text.lines().zip(1_u64..).find(|(line, _)| is_undecoded(line)) {
        return Err(invalid(format!("{name}, line {line}: the text is not valid UTF-8"))
            .hint("save the file as UTF-8"));
    }
    let options = serde_saphyr::options! {
        // `no`, `on` and `010` are valid names.
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        coerce_quoted_scalars: true,
        budget: serde_saphyr::budget! {
            max_nodes: YAML_NODES_MAX,
            max_events: 2 * YAML_NODES_MAX,
            max_aliases: ALIASES_MAX,
            max_merge_keys: ALIASES_MAX,
            max_recorded_anchor_events: ANCHORED_EVENTS_MAX,
            enforce_alias_anchor_ratio: false,
        },
    };
    let documents: Vec<RawDocument> = serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| {
            as_invalid(parse_error(name, text, &error.without_snippet().to_string()))
        })?;
    // With --prune, a truncated file would delete the entries that it had.
    if documents.is_empty() {
        return Err(invalid(format!("{name} is empty")).hint("`cvlanctl export` shows the format"));
    }
    Ok(documents)
}

impl SourceMap {
    fn open_section<T: Default>(
        &mut self,
        file: &Arc<str>,
        section: Section,
        field: Field<T>,
    ) -> T {
        let Some(field) = field.0 else { return T::default() };
        self.sections.insert(section);
        if field.value.is_none() {
            let at = FileLine(file.clone(), field.referenced.line());
            self.empty_sections.entry(section).or_insert(at);
        }
        field.value.unwrap_or_default()
    }

    fn add_entries<E: Entry>(
        &mut self,
        file: &Arc<str>,
        section: Section,
        entries: Entries<E>,
        messages: &mut BTreeMap<String, E::Message>,
    ) -> Result<(), Failure> {
        for (key, entry) in self.open_section(file, section, entries) {
            let at = FileLine(file.clone(), entry.referenced.line());
            let message =
                self.add_entry(at, section, key.clone(), entry.value.unwrap_or_default())?;
            messages.insert(key, message);
        }
        Ok(())
    }

    fn add_entry<E: Entry>(
        &mut self,
        at: FileLine,
        section: Section,
        key: String,
        entry: E,
    ) -> Result<E::Message, Failure> {
        let dot = if key.is_empty() { "" } else { "." };
        let (path, mut lines) = (format!("{}{dot}{key}", section.as_str()), FieldLines::default());
        let message = entry.into_message(&mut lines).map_err(|EmptyField { key, line }| {
            invalid(format!("{}, line {line}: {path}.{key} has no value", at.0))
                .hint("write [] or \"\" to clear it, or delete the key to leave it unchanged")
        })?;
        let key = (section.as_str(), key);
        if let Some((first, _)) = self.entries.get(&key) {
            return Err(invalid(format!("{at}: {path} is also in {first}; remove one")));
        }
        self.entries.insert(key, (at, lines));
        Ok(message)
    }

    fn add_policy(
        &mut self,
        at: FileLine,
        raw: Option<RawPolicy>,
    ) -> Result<v1::PolicySetRequest, Failure> {
        if let Some((first, _)) = &self.policy {
            return Err(invalid(format!("{at}: policy is also in {first}; merge them")));
        }
        if !raw.as_ref().is_some_and(RawPolicy::has_rules) {
            return Err(invalid(format!("{at}: policy has no rules"))
                .hint("list them under `rules:`, or write `rules: []` to deny all traffic"));
        }
        let file = PolicyFile::from_raw(&at.0, raw).map_err(as_invalid)?;
        let request = v1::PolicySetRequest::deserialize(&file.body);
        let request = request.map_err(|error| invalid(format!("{at}: policy: {error}")))?;
        self.policy = Some((at, file));
        Ok(request)
    }

    /// Adds the fields of each comment to the entry that the comment follows.
    fn read_extensions(&self, source: &Source, settings: &mut v1::Settings) -> Result<(), Failure> {
        let extensions: Vec<_> = extensions(&source.text).collect();
        if extensions.is_empty() {
            return Ok(());
        }
        let entries =
            self.entries.iter().map(|((section, key), (at, _))| (at, (*section, key.as_str())));
        let policy = self.policy.iter().map(|(at, _)| (at, ("policy", "")));
        let own = entries.chain(policy).filter(|(at, _)| Arc::ptr_eq(&at.0, &source.name));
        let by_line: BTreeMap<u64, _> = own.map(|(at, entry)| (at.1, entry)).collect();

        let mut unknown = BTreeSet::new();
        for extension in extensions {
            let last_line = extension.line + u64::from(extension.follows_key);
            let added = match by_line.range(..=last_line).next_back().map(|(_, entry)| *entry) {
                Some(("cvlans", key)) => {
                    settings.cvlans.get_mut(key).map(|it| extension.add_to(it))
                }
                Some(("nodes", key)) => settings.nodes.get_mut(key).map(|it| extension.add_to(it)),
                Some(("users", key)) => settings.users.get_mut(key).map(|it| extension.add_to(it)),
                // A later version may extend other entries.
                _ => None,
            };
            let at = FileLine(source.name.clone(), extension.line);
            unknown.extend(
                added
                    .transpose()
                    .map_err(|why| {
                        invalid(format!("{at}: the comment `# cvlanctl:` is invalid: {why}"))
                            .hint("write it like `# cvlanctl: {seen: 11}`, or delete it")
                    })?
                    .unwrap_or_default(),
            );
        }
        for field in unknown {
            let name = &source.name;
            print_message(&sanitize(&format!(
                "warning: {name}: ignoring the unknown field {field} in a `# cvlanctl:` comment; \
                 check its spelling, or upgrade cvlanctl"
            )));
        }
        Ok(())
    }

    pub fn implies_no_ssh(&self) -> bool {
        self.policy.as_ref().is_some_and(|(_, policy)| policy.implies_no_ssh())
    }

    /// The sections that `--prune` applies to: those in the files.
    pub fn pruned_sections(&self) -> Result<Vec<String>, Failure> {
        let sections = Section::prunable().filter(|it| self.sections.contains(it));
        let name = |section: Section| {
            let name = section.as_str();
            let Some(at) = self.empty_sections.get(&section) else { return Ok(name.to_owned()) };
            let empty = if section == Section::Routes { "[]" } else { "{}" };
            Err(invalid(format!("{at}: {name} has no value, so --prune would delete all {name}"))
                .hint(format!("write `{name}: {empty}` to delete them, or delete the key")))
        };
        sections.map(name).collect()
    }

    /// Adds file and line to an error of the controller.
    pub fn locate(&self, failure: Failure) -> Failure {
        match failure.location.as_deref().and_then(|location| self.find(location)) {
            Some(at) => Failure { detail: format!("{at}: {}", failure.detail), ..failure },
            None => failure,
        }
    }

    fn find(&self, location: &v1::ProblemLocation) -> Option<FileLine> {
        let v1::ProblemLocation { kind, position, name, field, .. } = location;
        let Some(section) = self.sections.iter().find(|section| section.as_str() == kind) else {
            let (at, policy) = self.policy.as_ref()?;
            let line = policy.line(location).or((kind == "policy").then_some(at.1))?;
            return Some(FileLine(at.0.clone(), line));
        };
        let (key, field) = match section {
            Section::Routes => (position.to_string(), field),
            Section::Servers => (String::new(), name),
            _ => (name.clone(), field),
        };
        let (at, lines) = self.entries.get(&(section.as_str(), key))?;
        Some(FileLine(at.0.clone(), lines.line_of(field).unwrap_or(at.1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<v1::Settings, String> {
        let source = Source { name: "f".into(), text: text.to_owned() };
        let (settings, map) = parse(&[source]).map_err(|failure| failure.detail)?;
        map.pruned_sections().map_err(|failure| failure.detail)?;
        Ok(settings)
    }

    #[test]
    fn names_that_look_like_numbers_or_booleans_keep_their_spelling() {
        let text = "groups: {no: {}, 010: {}, 1e3: {was: 0x10}}\nnodes: {a/b: {tags: [no, 010, 1e3, true]}}";
        let settings = parsed(text).unwrap();
        assert_eq!(Vec::from_iter(settings.groups.keys()), ["010", "1e3", "no"]);
        assert_eq!(settings.groups["1e3"].was(), "0x10");
        let tags = Vec::from(settings.nodes["a/b"].tags.clone().unwrap());
        assert_eq!(tags, ["no", "010", "1e3", "true"]);
    }

    #[test]
    fn a_template_may_quote_a_boolean() {
        let policy = |value: &str| {
            let rule = format!("{{name: a, allow: all, from: any, to: any, disabled: {value}}}");
            parsed(&format!("policy: {{rules: [{rule}]}}")).unwrap()
        };
        assert_eq!(policy("'true'"), policy("true"));
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, line) in [
            ("nodes:\n  a/b: {}\n  a/b: {}\n", 3),
            ("nodes: {a/b: {}}\n---\nnodes: {a/b: {}}\n", 3),
            ("nodes:\n  a/b:\n    tags:\n    status: active\n", 3),
            ("nodes:\n  a/b:\n    tag: [x]\n", 3),
            ("nodes:\n  a/b: {tags: 1e3}\n", 2),
            ("nodes:\n  a/b: {description: Ger\u{fffd}t}\n", 2),
            ("nodes:\n\ta/b: {}\n", 2),
            ("cvlans: {}\nnodes:\ngroups: {}\n", 2),
            ("names:\n  a/b:\n    to:\n", 3),
            ("names: {}\ndomains:\n", 2),
            ("cvlans: {}\npolicy:\n", 2),
            ("cvlans: {}\nnode: {}\n", 2),
            ("nodes:\n\n  a/b: {} # cvlanctl: {seen: x}\n", 3),
            ("nodes:\n\n  a/b: {} # cvlanctl: {seen: 1\n", 3),
            ("nodes:\n\n  a/b: {} # cvlanctl: {apps: true}\n", 3),
        ] {
            let error = parsed(text).unwrap_err();
            assert!(error.contains(&format!("line {line}")), "{text:?}: {error}");
        }
    }

    #[test]
    fn a_comment_extends_the_entry_that_it_follows() {
        for (entry, seen) in [
            ("{} # cvlanctl: {seen: 7}", Some(7)),
            ("{} # cvlanctl: {seen: 7, later: [1]} # stolen", Some(7)),
            ("\r    {} # cvlanctl: {seen: 7}\r", Some(7)),
            ("{seen: 8}", Some(8)),
            ("{seen: 8} # cvlanctl: {seen: 7}", Some(8)),
            ("# cvlanctl: {seen: 7}\n    status: active", Some(7)),
            ("{\n    status: active\n    } # cvlanctl: {seen: 7}", Some(7)),
            ("{description: Ann's} # cvlanctl: {seen: 7}", Some(7)),
            ("{description: 'it''s # cvlanctl: {seen: 7}'}", None),
            ("{}\n  # a/old: {} # cvlanctl: {seen: 7}", None),
        ] {
            let text = format!("nodes:\r\n  a/a: {{}}\r\n  a/b: {entry}\r\n  a/c: {{}}\r\n");
            let found = Vec::from_iter(parsed(&text).unwrap().nodes.values().map(|it| it.seen));
            assert_eq!(found, [None, seen, None], "{text}");
        }
    }

    #[test]
    fn a_section_has_seen_only_what_each_of_its_files_has_seen() {
        let fresh = "# cvlanctl: seen groups/t/7/1\r\ngroups: {a: {}}\r\n";
        for (other, expected) in [
            ("nodes: {}", &["groups/t/7/1"][..]),
            ("groups: {b: {}}", &[]),
            ("# cvlanctl: seen routes/t/9/1\nnodes: {}", &["groups/t/7/1"]),
            ("{seen: [groups/t/3/1], groups: {}}", &["groups/t/3/1", "groups/t/7/1"]),
        ] {
            let sources = [fresh, other].map(|it| Source { name: "f".into(), text: it.to_owned() });
            let seen = parse(&sources).unwrap().0.seen.unwrap_or_default();
            assert_eq!(Vec::from(seen), expected, "{other}");
        }
    }

    #[test]
    fn an_alias_bomb_is_an_error() {
        let mut text = "anchors:\n- &a0 [x, x]\n".to_owned();
        for level in 1..40 {
            text += &format!("- &a{level} [*a{0}, *a{0}]\n", level - 1);
        }
        assert!(parsed(&text).unwrap_err().contains("line "));
    }
}
