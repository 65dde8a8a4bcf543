//! Parses a policy file in YAML or JSON, and maps the controller's errors back to line numbers.

use crate::api::parsed::parse;
use crate::commands::policy::file_values::{
    BLANK_ITEM, SparseList, StringList, check_disabled, check_until, key_present,
};
use crate::commands::policy::ssh_section::{SshRule, ssh_present};
use crate::commands::settings::extension::seen_comments;
use crate::failure::Failure;
use cvlan_core::policy::size::REQUEST_BYTES_MAX;
use cvlan_core::released_text::{SSH_NOT_EXPORTED, SSH_NOT_SHOWN};
use cvlan_describe::document::carrier::{APPROVERS_PREFIX, unpack_approvers};
use cvlan_proto::v1::{PolicyBase, PolicySetRequest, ProblemLocation};
use serde::de::{self, DeserializeOwned, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use serde_saphyr::Spanned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Read;

/// Leaves room for comments, indentation and UTF-16 around the largest policy.
const FILE_MAX: u64 = 32 << 20;
/// Maximum number of scalars, lists and maps in a file. The largest policy has fewer.
const YAML_NODES_MAX: usize = 2_000_000;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    name: String,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    allow: SparseList,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    deny: SparseList,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    from: SparseList,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    except: SparseList,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    to: SparseList,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    to_except: SparseList,
    /// `Some(None)` if the key has no value.
    #[serde(default, deserialize_with = "key_present", skip_serializing_if = "is_unlimited")]
    until: Option<Option<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    #[serde(default, deserialize_with = "key_present", skip_serializing_if = "Option::is_none")]
    disabled: Option<Option<bool>>,
}

fn is_unlimited(until: &Option<Option<String>>) -> bool {
    !matches!(until, Some(Some(_)))
}

impl Rule {
    /// Rejects a blank value whose omission would give access: a template must not widen an allow, or narrow a deny.
    fn check(&self) -> Result<(), String> {
        check_disabled(self.disabled)?;
        let is_allow = !self.allow.is_empty();
        let restrictions: &[(&str, &SparseList)] = if is_allow {
            &[("except", &self.except), ("toExcept", &self.to_except)]
        } else {
            &[("deny", &self.deny), ("from", &self.from), ("to", &self.to)]
        };
        let blank =
            |key| format!("`{key}` of an allow rule needs a value; fill it in, or delete the key");
        for (key, list) in restrictions {
            if list.has_blank_item {
                return Err(format!("`{key}` {BLANK_ITEM}"));
            }
            if list.is_blank && is_allow {
                return Err(blank(*key));
            }
        }
        match &self.until {
            Some(None) if is_allow => Err(blank("until")),
            Some(Some(until)) => check_until(until),
            _ => Ok(()),
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Test {
    #[serde(default)]
    from: StringList,
    #[serde(default)]
    to: StringList,
    #[serde(default, alias = "port")]
    ports: StringList,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ssh: Option<String>,
    expect: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Service {
    name: String,
    ports: StringList,
}

/// `postgres: tcp/5432`, or a list as the controller prints it.
#[derive(Default)]
struct Services(Vec<(u64, Service)>);

impl<'de> Deserialize<'de> for Services {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct ByName;
        impl<'de> Visitor<'de> for ByName {
            type Value = Services;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("service names with their ports")
            }

            fn visit_unit<E: de::Error>(self) -> Result<Services, E> {
                Ok(Services::default())
            }

            fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<Services, A::Error> {
                let mut all = Vec::new();
                while let Some((name, ports)) = items.next_entry::<String, Spanned<StringList>>()? {
                    all.push((ports.referenced.line(), Service { name, ports: ports.value }));
                }
                Ok(Services(all))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Services, A::Error> {
                let mut all = Vec::new();
                while let Some(service) = items.next_element::<Spanned<Service>>()? {
                    all.push((service.referenced.line(), service.value));
                }
                Ok(Services(all))
            }
        }
        from.deserialize_any(ByName)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Subnet {
    name: String,
    prefixes: StringList,
}

/// `printer: 192.168.1.77`, a list of subnets, or `items` with such a list, as in the API.
#[derive(Default)]
struct Subnets(Vec<(u64, Subnet)>);

/// An empty `subnets` key deletes all subnets, and an absent one keeps them.
fn subnets_present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Subnets>, D::Error> {
    struct ByName;
    impl<'de> Visitor<'de> for ByName {
        type Value = Subnets;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("subnet names with their prefixes")
        }

        fn visit_unit<E: de::Error>(self) -> Result<Subnets, E> {
            Ok(Subnets::default())
        }

        fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<Subnets, A::Error> {
            let mut all = Vec::new();
            while let Some((name, entry)) = items.next_entry::<String, Spanned<Value>>()? {
                let line = entry.referenced.line();
                if name == "items"
                    && let Ok(subnets) = Vec::<Subnet>::deserialize(&entry.value)
                {
                    all.extend(subnets.into_iter().map(|subnet| (line, subnet)));
                    continue;
                }
                let prefixes = StringList::deserialize(&entry.value).map_err(|_| {
                    de::Error::custom(format!(
                        "subnet {name:?} needs a prefix such as 192.168.1.0/24, or a list of prefixes"
                    ))
                })?;
                all.push((line, Subnet { name, prefixes }));
            }
            Ok(Subnets(all))
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Subnets, A::Error> {
            let mut all = Vec::new();
            while let Some(subnet) = items.next_element::<Spanned<Subnet>>()? {
                all.push((subnet.referenced.line(), subnet.value));
            }
            Ok(Subnets(all))
        }
    }
    from.deserialize_any(ByName).map(Some)
}

/// Lists of selectors by name, as in `db: [group:dba]`, or `items` with a list as in the API.
type SelectorLists = BTreeMap<String, Spanned<Value>>;

/// An empty section removes all its entries, and an absent one keeps them.
fn lists_present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SelectorLists>, D::Error> {
    Ok(Some(Option::<SelectorLists>::deserialize(from)?.unwrap_or_default()))
}

/// The section's items as in the API, each with its line. `field` is the name of an item's list.
fn parse_lists(
    file: &str,
    section: SelectorLists,
    field: &str,
) -> Result<Vec<(u64, Value)>, Failure> {
    let mut all = Vec::new();
    for (name, entry) in section {
        let line = entry.referenced.line();
        match entry.value {
            Value::Array(items) if name == "items" && items.iter().all(Value::is_object) => {
                all.extend(items.into_iter().map(|item| (line, item)));
            }
            value => {
                let StringList(list) = StringList::deserialize(&value).map_err(|_| {
                    Failure::usage(format!("{file}, line {line}: {name:?} needs a list of {field}, such as [group:dba, user:ann]"))
                })?;
                all.push((line, json!({"name": name, field: list})));
            }
        }
    }
    Ok(all)
}

/// Moves an export's approvers out of `tagOwners`, where a controller of 0.4 would refuse them.
fn restore_approvers(body: &mut serde_json::Map<String, Value>) -> Result<(), String> {
    let mut policy = PolicySetRequest::deserialize(&*body).map_err(|error| error.to_string())?;
    unpack_approvers(&mut policy).map_err(|rejection| rejection.detail)?;
    body.insert("tagOwners".to_owned(), json!(policy.tag_owners));
    body.insert("autoApprovers".to_owned(), json!(policy.auto_approvers));
    Ok(())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a policy with the key `rules`")]
pub struct RawPolicy {
    #[serde(default)]
    routers: Option<String>,
    #[serde(default)]
    services: Services,
    #[serde(default, deserialize_with = "subnets_present")]
    subnets: Option<Subnets>,
    #[serde(default, rename = "tagOwners", deserialize_with = "lists_present")]
    tag_owners: Option<SelectorLists>,
    #[serde(default, rename = "autoApprovers", deserialize_with = "lists_present")]
    auto_approvers: Option<SelectorLists>,
    #[serde(default)]
    rules: Option<Vec<Spanned<Rule>>>,
    #[serde(default, deserialize_with = "ssh_present")]
    ssh: Option<Vec<Spanned<SshRule>>>,
    #[serde(default)]
    tests: Option<Vec<Spanned<Test>>>,
    #[serde(default)]
    revision: Option<Spanned<String>>,
    #[serde(default, rename = "tenantId")]
    tenant_id: Option<String>,
    // Read-only fields that `policy show` also prints as YAML or JSON.
    #[serde(default, rename = "updatedAt")]
    _updated_at: IgnoredAny,
    #[serde(default, rename = "routersNamed")]
    _routers_named: IgnoredAny,
    #[serde(default, rename = "failingTests")]
    _failing_tests: IgnoredAny,
    #[serde(default, rename = "enforced")]
    _enforced: IgnoredAny,
    #[serde(default)]
    warnings: Value,
    #[serde(default, rename = "confirmBy")]
    _confirm_by: IgnoredAny,
}

impl RawPolicy {
    pub fn has_rules(&self) -> bool {
        self.rules.is_some()
    }

    /// Returns true if the file is from an older cvlanctl, which did not receive the tenant's SSH rules.
    fn is_ssh_withheld(&self) -> bool {
        let is_marked = |(tag, owners): (&String, &Spanned<Value>)| {
            let mut items = owners.value.as_array().into_iter().flatten();
            tag == SSH_NOT_EXPORTED || items.any(|item| name_of(item) == SSH_NOT_EXPORTED)
        };
        self.tag_owners.iter().flatten().any(is_marked)
            || self.warnings.to_string().contains(SSH_NOT_SHOWN)
    }
}

/// The `policy.yaml` that `cvlanctl export` writes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportedPolicy {
    policy: Option<RawPolicy>,
}

/// A parsed policy, with the line numbers of its items.
#[derive(Clone, Debug)]
pub struct PolicyFile {
    name: String,
    /// The API request body.
    pub body: Value,
    is_ssh_withheld: bool,
    rules: Vec<u64>,
    ssh_rules: Vec<u64>,
    tests: Vec<u64>,
    /// Name and line number of each service.
    services: Vec<(String, u64)>,
    subnets: Vec<(String, u64)>,
    /// The entries of `tagOwners` and `autoApprovers`.
    lists: Vec<(String, u64)>,
}

/// Reads the text of a policy file; `-` is standard input.
pub fn read_text(name: &str) -> Result<String, Failure> {
    let unreadable = |error: std::io::Error| Failure::new("file", format!("{name}: {error}"));
    let mut bytes = Vec::new();
    let from: Box<dyn Read> = match name {
        "-" => Box::new(std::io::stdin()),
        path => Box::new(std::fs::File::open(path).map_err(unreadable)?),
    };
    from.take(FILE_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_MAX {
        return Err(Failure::usage(format!(
            "{name} exceeds {} MiB, the limit for one file",
            FILE_MAX >> 20
        )));
    }
    Ok(cvlan_link::text::decode(&bytes))
}

impl PolicyFile {
    /// Reads a file; `-` is standard input.
    pub fn read(name: &str) -> Result<Self, Failure> {
        Self::parse(name, &read_text(name)?)
    }

    /// Wraps a policy converted from another format, with the line numbers of the original file.
    pub fn converted(name: &str, rules: Vec<(u64, Value)>, tests: Vec<(u64, Value)>) -> Self {
        let (rule_lines, rules): (Vec<_>, Vec<_>) = rules.into_iter().unzip();
        let (test_lines, tests): (Vec<_>, Vec<_>) = tests.into_iter().unzip();
        Self {
            name: name.to_owned(),
            body: json!({ "rules": rules, "tests": tests }),
            is_ssh_withheld: false,
            rules: rule_lines,
            tests: test_lines,
            ssh_rules: Vec::new(),
            services: Vec::new(),
            subnets: Vec::new(),
            lists: Vec::new(),
        }
    }

    /// Sets the SSH rules, each with its line number.
    pub fn set_ssh(&mut self, rules: Vec<(u64, Value)>) {
        let (lines, items): (Vec<_>, Vec<_>) = rules.into_iter().unzip();
        self.ssh_rules = lines;
        if let Some(fields) = self.body.as_object_mut() {
            fields.insert("ssh".to_owned(), json!({ "items": items }));
        }
    }

    fn parse(name: &str, text: &str) -> Result<Self, Failure> {
        let is_exported = || {
            parse_yaml::<BTreeMap<String, IgnoredAny>>(name, text)
                .is_ok_and(|keys| keys.contains_key("policy"))
        };
        let raw = match parse_yaml::<Option<RawPolicy>>(name, text) {
            Err(_) if is_exported() => parse_yaml::<ExportedPolicy>(name, text)?.policy,
            raw => raw?,
        };
        let seen = seen_comments(text);
        Ok(Self::from_raw(name, raw)?.with_list("seen", (!seen.is_empty()).then(|| seen.into())))
    }

    /// Adds a list to the request.
    pub fn with_list(mut self, field: &str, list: Option<cvlan_proto::StringList>) -> Self {
        if let Some((fields, list)) = self.body.as_object_mut().zip(list) {
            fields.insert(field.to_owned(), json!(list));
        }
        self
    }

    /// Validates a policy that is a whole file, or one section of a settings file.
    pub fn from_raw(name: &str, raw: Option<RawPolicy>) -> Result<Self, Failure> {
        // A truncated file must not deny all traffic.
        let no_rules = || {
            Failure::usage(format!("{name} has no rules"))
                .hint("list them under `rules:`, or write `rules: []` to deny all traffic")
        };
        let raw = raw.ok_or_else(no_rules)?;
        let is_ssh_withheld = raw.is_ssh_withheld();
        let (rule_lines, rules) = unzip_spans(raw.rules.ok_or_else(no_rules)?);
        let (test_lines, tests) = unzip_spans(raw.tests.unwrap_or_default());
        let has_ssh = raw.ssh.is_some();
        let (ssh_lines, ssh_rules) = unzip_spans(raw.ssh.unwrap_or_default());
        let checks = rules.iter().map(Rule::check).zip(&rule_lines);
        for (checked, line) in checks.chain(ssh_rules.iter().map(SshRule::validate).zip(&ssh_lines))
        {
            checked.map_err(|error| Failure::usage(format!("{name}, line {line}: {error}")))?;
        }
        let (mut service_lines, mut subnet_lines) = (Vec::new(), Vec::new());
        let mut services = Vec::new();
        for (line, service) in raw.services.0 {
            service_lines.push((service.name.clone(), line));
            services.push(service);
        }
        let mut body = serde_json::Map::new();
        let mut set = |key: &str, value: Value| body.insert(key.to_owned(), value);
        set("rules", json!(rules));
        set("services", json!(services));
        set("tests", json!(tests));
        if has_ssh {
            set("ssh", json!({ "items": ssh_rules }));
        }
        if let Some(Subnets(subnets)) = raw.subnets {
            subnet_lines.extend(subnets.iter().map(|(line, subnet)| (subnet.name.clone(), *line)));
            let items: Vec<&Subnet> = subnets.iter().map(|(_, subnet)| subnet).collect();
            set("subnets", json!({ "items": items }));
        }
        let mut list_lines = Vec::new();
        for (key, field, section) in [
            ("tagOwners", "owners", raw.tag_owners),
            ("autoApprovers", "approvers", raw.auto_approvers),
        ] {
            let Some(section) = section else { continue };
            let (lines, items): (Vec<u64>, Vec<Value>) =
                parse_lists(name, section, field)?.into_iter().unzip();
            list_lines.extend(items.iter().map(name_of).zip(lines));
            set(key, json!({ "items": items }));
        }
        if let Some(routers) = raw.routers {
            set("routers", routers.into());
        }
        if let Some(revision) = raw.revision {
            set("base", base(name, &revision, raw.tenant_id)?);
        }
        if list_lines.iter().any(|(key, _)| key.starts_with(APPROVERS_PREFIX)) {
            restore_approvers(&mut body).map_err(|why| Failure::usage(format!("{name}: {why}")))?;
        }
        let body = Value::Object(body);
        if body.to_string().len() > REQUEST_BYTES_MAX {
            let limit = REQUEST_BYTES_MAX >> 20;
            return Err(Failure::usage(format!(
                "{name}: as JSON the policy exceeds the limit of {limit} MiB"
            ))
            .hint("replace long lists with groups, tags or named subnets"));
        }
        Ok(Self {
            name: name.to_owned(),
            body,
            is_ssh_withheld,
            rules: rule_lines,
            tests: test_lines,
            ssh_rules: ssh_lines,
            services: service_lines,
            subnets: subnet_lines,
            lists: list_lines,
        })
    }

    /// The request that replaces any revision of the policy.
    pub fn body_without_base(&self) -> Value {
        let mut body = self.body.clone();
        if let Some(fields) = body.as_object_mut() {
            fields.remove("base");
        }
        body
    }

    /// `None` if the file has no descriptions.
    pub fn without_descriptions(&self) -> Option<Self> {
        let mut file = self.clone();
        for path in ["/rules", "/ssh/items"] {
            let rules = file.body.pointer_mut(path).and_then(Value::as_array_mut);
            for rule in rules.into_iter().flatten().filter_map(Value::as_object_mut) {
                rule.remove("description");
            }
        }
        (file.body != self.body).then_some(file)
    }

    /// Returns true if the file lacks the section `ssh`, and thereby deletes the SSH rules.
    pub fn implies_no_ssh(&self) -> bool {
        self.body.get("ssh").is_none() && !self.is_ssh_withheld
    }

    pub fn has_tests(&self) -> bool {
        self.items("tests").next().is_some()
    }

    /// Returns true if only a controller with subnets and tag owners can accept the file.
    pub fn needs_subnets(&self) -> bool {
        ["subnets", "routers", "tagOwners"].iter().any(|key| self.body.get(key).is_some())
            || self.names_addresses()
    }

    /// Returns true if a rule or a test has `subnet:` or `internet`.
    pub fn names_addresses(&self) -> bool {
        let items = self.items("rules").chain(self.items("tests"));
        let lists =
            items.flat_map(|item| ["from", "except", "to", "toExcept"].map(|key| &item[key]));
        lists.filter_map(Value::as_array).flatten().filter_map(Value::as_str).any(names_external)
    }

    /// Returns why the file must not replace `current`, for a controller that does not compare
    /// revisions itself.
    pub fn stale_reason(&self, current: &Value) -> Option<String> {
        let base: PolicyBase = parse(self.body.get("base")?).ok()?;
        let base_revision = base.revision;
        let PolicyBase { tenant_id, revision } = parse(current).ok()?;
        let is_own = base.tenant_id.is_empty() || base.tenant_id == tenant_id;
        if !is_own || base_revision == revision {
            return None;
        }
        let mut detail = format!(
            "the file is based on revision {base_revision}, but the policy is at revision {revision}"
        );
        let Ok(current) = Self::parse("", &current.to_string()) else { return Some(detail) };
        let set = |file: &Self, key: &str| -> BTreeSet<String> {
            file.items(key).map(Value::to_string).collect()
        };
        if ["rules", "services", "tests"].iter().all(|key| set(self, key) == set(&current, key)) {
            return None;
        }
        let kept = set(self, "rules");
        let lost = current.items("rules").filter(|rule| !kept.contains(&rule.to_string()));
        let lost: Vec<String> = lost.map(name_of).collect();
        if !lost.is_empty() {
            detail
                .push_str(&format!("; applying it would delete or overwrite: {}", lost.join(", ")));
        }
        Some(detail)
    }

    fn items(&self, key: &str) -> std::slice::Iter<'_, Value> {
        self.body.get(key).and_then(Value::as_array).map_or(&[][..], Vec::as_slice).iter()
    }

    /// Adds the line number to an error. The controller only identifies rules and tests by index.
    pub fn with_line_number(&self, failure: Failure) -> Failure {
        let detail = match failure.location.as_deref().and_then(|location| self.line(location)) {
            Some(line) => format!("{}, line {line}: {}", self.name, failure.detail),
            None => failure.detail.clone(),
        };
        Failure { detail, ..failure }
    }

    /// The line of the rule, test, service, subnet or tag that an error is about.
    pub fn line(&self, location: &ProblemLocation) -> Option<u64> {
        let lines = match location.kind.as_str() {
            "rule" => &self.rules,
            "ssh_rule" => &self.ssh_rules,
            "test" => &self.tests,
            kind @ ("service" | "subnet" | "tag" | "approval") => {
                let named = match kind {
                    "service" => &self.services,
                    "subnet" => &self.subnets,
                    _ => &self.lists,
                };
                return named
                    .iter()
                    .find(|(name, _)| name.trim_start_matches(APPROVERS_PREFIX) == location.name)
                    .map(|(_, line)| *line);
            }
            _ => return None,
        };
        lines.get((location.position as usize).checked_sub(1)?).copied()
    }
}

fn parse_yaml<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, Failure> {
    let options = serde_saphyr::options! {
        // `no` and `on` are valid names.
        strict_booleans: true,
        coerce_quoted_scalars: true,
        budget: serde_saphyr::budget! {
            max_nodes: YAML_NODES_MAX,
            max_events: 2 * YAML_NODES_MAX,
            // Many rules may share one anchor. The node limit still bounds their expansion.
            enforce_alias_anchor_ratio: false,
        },
    };
    serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| parse_error(name, text, &error.without_snippet().to_string()))
}

/// Rewords the YAML parser's error, and points out common artefacts of pasted text.
pub fn parse_error(name: &str, text: &str, error: &str) -> Failure {
    if error.starts_with("budget breached") {
        let position = error.find(" at line ").and_then(|at| error.get(at..)).unwrap_or_default();
        return Failure::usage(format!("{name}: the YAML is too large or too deep{position}"))
            .hint("use fewer nested aliases, or less nesting");
    }
    let error = error
        .replace(", set DuplicateKeyPolicy in Options if acceptable", "")
        .replace(
            "expected mapping start",
            "expected keys with values, such as `rules:` or `name:`,",
        )
        .replace("cannot deserialize null into string; use Option<String>", "a value is missing");
    let remedy = text.lines().zip(1..).find_map(|(line, number): (&str, u64)| {
        let code = line.split('#').next().unwrap_or_default();
        let fault = match code.trim_start() {
            start if start.starts_with("```") => "is a Markdown fence; delete it",
            start if start.starts_with("//") => "starts with //; a comment starts with #",
            _ if code.contains('\u{a0}') => "has a no-break space; replace it with a space",
            _ if code.starts_with('\t') && error.contains("tab") => {
                "is indented with a tab; use spaces"
            }
            _ => return None,
        };
        Some(format!("line {number} {fault}"))
    });
    Failure::usage(format!("{name}: {error}")).hint(remedy.unwrap_or_default())
}

/// The `base` of a request: the revision that the file was printed from.
fn base(name: &str, revision: &Spanned<String>, tenant: Option<String>) -> Result<Value, Failure> {
    let (line, text) = (revision.referenced.line(), &revision.value);
    let number: u64 = text.trim().parse().map_err(|_| {
        Failure::usage(format!("{name}, line {line}: revision {text:?} is not a number"))
            .hint("keep the value that `cvlanctl policy show -o yaml` printed, or delete the line")
    })?;
    Ok(json!(PolicyBase { tenant_id: tenant.unwrap_or_default(), revision: number }))
}

/// Returns true if a comma-separated list of selectors has `subnet:` or `internet`.
pub fn names_external(selectors: &str) -> bool {
    let mut terms = selectors.split([',', '+']).map(str::trim);
    terms.any(|term| term == "internet" || term.starts_with("subnet:"))
}

fn name_of(item: &Value) -> String {
    item["name"].as_str().unwrap_or_default().to_owned()
}

/// Splits spanned items into line numbers and values.
fn unzip_spans<T>(raw: Vec<Spanned<T>>) -> (Vec<u64>, Vec<T>) {
    raw.into_iter().map(|part| (part.referenced.line(), part.value)).unzip()
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: &str = "\
# Databases are closed to all but their administrators.
services: {postgres: tcp/5432, web: [tcp/80, tcp/443]}
rules:
- {name: within-cvlan, allow: all, from: any, to: same-cvlan}
- name: db-closed
  deny: [postgres, 22]
  from: any
  except: [group:dba, \"tag:app+cvlan:prod\"]
  to: tag:db
  until: 2027-01-31T18:00Z
tests: [{from: tag:ci, to: tag:db, port: postgres, expect: deny}]
";

    #[test]
    fn file_accepts_single_strings_and_lists() {
        let file = PolicyFile::parse("p.yaml", POLICY).unwrap();
        let rule = &file.body["rules"][1];
        assert_eq!(rule["deny"], json!(["postgres", "22"]));
        assert_eq!(rule["except"], json!(["group:dba", "tag:app+cvlan:prod"]));
        assert_eq!(file.body["rules"][0]["allow"], json!(["all"]));
        assert_eq!(file.body["services"][0], json!({"name": "postgres", "ports": ["tcp/5432"]}));
        assert_eq!(file.body["tests"][0]["ports"], json!(["postgres"]));
        let shown = json!({
            "tenantId": "t", "revision": "7", "enforced": true, "updatedAt": "2026-01-31T09:15:00Z",
            "warnings": ["access rules are not enforced on web: why"], "confirmBy": "2026-01-31T09:20:00Z",
            "rules": file.body["rules"], "services": file.body["services"], "tests": file.body["tests"],
        });
        let again = PolicyFile::parse("p.json", &shown.to_string()).unwrap();
        assert_eq!(again.body_without_base(), file.body, "as the controller prints it");
        assert_eq!(again.body["base"], json!({"tenantId": "t", "revision": "7"}));
    }

    #[test]
    fn a_template_may_quote_a_boolean() {
        let rules = |value: &str| {
            let text =
                format!("rules: [{{name: a, allow: all, from: any, to: any, disabled: {value}}}]");
            PolicyFile::parse("p.yaml", &text).unwrap().body["rules"].clone()
        };
        assert_eq!(rules("\"true\""), rules("true"));
    }

    #[test]
    fn subnets_have_several_forms_and_an_absent_section_is_not_sent() {
        let lan = json!({"items": [{"name": "lan", "prefixes": ["10.1.0.0/16"]}]});
        let none = json!({"items": []});
        let called_items = json!({"items": [{"name": "items", "prefixes": ["fd00::/64", "::1"]}]});
        for (section, wanted) in [
            ("subnets: {lan: 10.1.0.0/16}", &lan),
            ("subnets:\n  lan:\n  - 10.1.0.0/16", &lan),
            ("subnets: [{name: lan, prefixes: 10.1.0.0/16}]", &lan),
            (&format!("subnets: {lan}"), &lan),
            ("subnets: {items: [fd00::/64, '::1']}", &called_items),
            ("subnets: {}", &none),
            ("subnets:", &none),
            ("", &Value::Null),
        ] {
            let file = PolicyFile::parse("p", &format!("rules: []\n{section}\n")).unwrap();
            assert_eq!(&file.body["subnets"], wanted, "{section}");
            assert_eq!(file.needs_subnets(), !section.is_empty());
        }
        let file = PolicyFile::parse("p", "rules: []\nsubnets:\n  a: x\n  b: y").unwrap();
        let located_failure =
            file.with_line_number(Failure::from_released("policy_invalid", "subnet \"b\": why"));
        assert!(located_failure.detail.starts_with("p, line 4: "), "{located_failure}");
    }

    #[test]
    fn approvers_among_the_tag_owners_are_sent_as_their_own_section() {
        let body = |text| PolicyFile::parse("p", &format!("rules: []\n{text}")).unwrap().body;
        assert_eq!(
            body(
                "tagOwners: {db: any, autoApprovers/exit-node: 'tag:a', autoApprovers/others: []}"
            ),
            body("tagOwners: {db: any}\nautoApprovers: {exit-node: 'tag:a'}")
        );
    }

    #[test]
    fn a_file_without_ssh_deletes_the_rules_unless_its_writer_could_not_see_them() {
        // Stored files have these texts, so the test does not use the constants.
        for (section, deletes) in [
            ("", true),
            ("tagOwners: {db: []}\nwarnings: [other]", true),
            ("tagOwners: {ssh-rules-not-exported-upgrade-cvlanctl: []}", false),
            ("tagOwners: {items: [{name: ssh-rules-not-exported-upgrade-cvlanctl}]}", false),
            (
                "warnings: ['the policy has SSH rules or SSH tests, which this cvlanctl neither shows nor changes; upgrade it']",
                false,
            ),
        ] {
            let file = PolicyFile::parse("p", &format!("rules: []\n{section}\n")).unwrap();
            assert_eq!(file.implies_no_ssh(), deletes, "{section}");
        }
    }

    #[test]
    fn a_key_without_a_value_is_empty_unless_it_restricts_a_rule() {
        let text = "revision:\nrouters:\nservices:\ntests:\nrules:\n- name: no\n  allow: on\n";
        let wanted =
            json!({"rules": [{"name": "no", "allow": ["on"]}], "services": [], "tests": []});
        assert_eq!(PolicyFile::parse("p", text).unwrap().body, wanted);
        for (fields, is_valid) in [
            ("allow: all, except: ", false),
            ("allow: all, toExcept: ", false),
            ("allow: all, until: ", false),
            ("allow: all, except: [a, ~]", false),
            ("allow: all, from: [a, ~]", true),
            ("deny: all, except: , toExcept: [~], until: ", true),
            ("deny: all, from: [a, ~]", false),
            ("deny: [22, ~]", false),
        ] {
            match PolicyFile::parse("p", &format!("rules:\n- {{name: a, {fields}}}")) {
                Ok(file) => {
                    assert!(is_valid && !file.body.to_string().contains("null"), "{fields}")
                }
                Err(error) => assert!(
                    !is_valid
                        && error.detail.contains("line 2")
                        && error.detail.contains("a value"),
                    "{fields}: {error}"
                ),
            }
        }
    }

    #[test]
    fn the_revision_is_compared_for_an_earlier_controller() {
        let file = PolicyFile::parse("p", "revision: 7\ntenantId: t\nrules: [{name: a}]").unwrap();
        let stale_reason = |tenant: &str, revision: &str, names: &[&str]| {
            let rules: Vec<_> =
                names.iter().map(|name| json!({"name": name, "deny": []})).collect();
            file.stale_reason(&json!({"tenantId": tenant, "revision": revision, "rules": rules}))
        };
        assert_eq!(stale_reason("t", "7", &["b"]), None);
        assert_eq!(stale_reason("t", "9", &["a"]), None, "it equals the policy");
        assert_eq!(stale_reason("other", "9", &["b"]), None);
        assert!(stale_reason("t", "9", &["a", "stolen"]).unwrap().ends_with("overwrite: stolen"));
    }

    #[test]
    fn error_names_the_line_of_the_file() {
        let file = PolicyFile::parse("p.yaml", POLICY).unwrap();
        for (detail, line) in [
            ("rule 2 of 2, \"db-closed\": deny: \"22\" is no port", Some(5)),
            ("test 1 of 1 would fail: why", Some(11)),
            ("service \"web\": ports is empty", Some(2)),
            ("rule 3 of 2, \"x\": why", None),
            ("the cluster has no leader", None),
        ] {
            let begins = line.map_or(String::new(), |line| format!("p.yaml, line {line}: "));
            let detail_with_line =
                file.with_line_number(Failure::from_released("policy_invalid", detail)).detail;
            assert_eq!(detail_with_line, format!("{begins}{detail}"));
        }
    }

    #[test]
    fn paste_artefacts_get_a_hint() {
        for (text, remedy) in [
            ("```yaml\nrules: []\n```", "line 1 is a Markdown fence"),
            ("// office\n{\"rules\": []}", "line 1 starts with //"),
            ("# a\u{a0}b\nrules:\u{a0}[]", "line 2 has a no-break space"),
            ("rules:\n- name: a\n\tallow: all", "line 3 is indented with a tab"),
        ] {
            let failure = PolicyFile::parse("p", text).unwrap_err();
            assert!(failure.hint.starts_with(remedy), "{failure:?}");
        }
    }

    #[test]
    fn unparsable_input_is_rejected_with_its_line() {
        for (text, part) in [
            ("rules:\n- {name: a, colour: red}", "line 2"),
            ("rules:\n- {name: a}\n- {name: b, until: tomorrow}", "p, line 3: until \"tomorrow\""),
            ("services: {}", "p has no rules"),
            ("rules:\n", "p has no rules"),
            ("# rules: []\n", "p has no rules"),
            ("", "p has no rules"),
            ("rules: [{name: null}]", "a value is missing at line 1"),
            ("policy:\n", "p has no rules"),
            ("policy:\n  rules:\n  - {name: a, colour: red}", "line 3"),
            ("policy: {rules: []}\ngroups: {}", "groups"),
            ("rules: [ssh]", "expected keys with values"),
            ("rules: []\nrevision: new", "p, line 2: revision \"new\" is not a number"),
            ("rules: []\nsubnets: {lan: 192.168}", "subnet \"lan\" needs a prefix"),
            ("rules: [{name: a, from: {b: c}}]", "a string or a list of strings"),
        ] {
            let error = PolicyFile::parse("p", text).unwrap_err();
            assert!(error.exit == crate::failure::USAGE && error.detail.contains(part), "{error}");
        }
    }
}
