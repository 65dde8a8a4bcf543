//! The resource that `history` and `diff` are about. It may have been renamed or deleted.

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::find;
use crate::commands::event::fetch_pages;
use crate::commands::{rollout, user};
use crate::failure::Failure;
use crate::nouns::NOUNS;
use crate::output::print::{Noun, text};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use cvlan_core::settings::ResourceKind;
use cvlan_proto::v1::Event;
use cvlan_views::sentence::{name_in, render};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The policy, and those of its parts that have a name.
const POLICY_KINDS: [ResourceKind; 4] =
    [ResourceKind::Policy, ResourceKind::Rule, ResourceKind::Service, ResourceKind::Subnet];

/// A type of resource.
#[derive(Clone, Copy)]
pub enum Subject {
    /// Its resources have ids.
    Resource(&'static Noun),
    /// Its resources have only names.
    Policy(ResourceKind),
}

impl Subject {
    fn all() -> impl Iterator<Item = Self> {
        let nouns = NOUNS.into_iter().chain([&rollout::NOUN]);
        nouns.map(Self::Resource).chain(POLICY_KINDS.map(Self::Policy))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Resource(noun) => noun.name,
            Self::Policy(kind) => kind.as_str(),
        }
    }

    /// Parses the types that have a history.
    pub fn parser() -> impl TypedValueParser<Value = Self> {
        Self::parser_for(Self::all())
    }

    /// Parses the types that have settings in a tenant.
    pub fn settings_parser() -> impl TypedValueParser<Value = Self> {
        Self::parser_for(Self::all().filter(|it| ResourceKind::parse(&it.kind(None)).is_some()))
    }

    fn parser_for(subjects: impl Iterator<Item = Self>) -> impl TypedValueParser<Value = Self> {
        let names = PossibleValuesParser::new(subjects.map(Self::name));
        names.try_map(|name| Self::all().find(|it| it.name() == name).ok_or(name))
    }

    /// The API's parameter `kind`. `policy NAME` means the rule of that name.
    pub fn kind(self, target: Option<&str>) -> String {
        match (self, target) {
            (Self::Resource(noun), _) => noun.code(),
            (Self::Policy(ResourceKind::Policy), Some(_)) => ResourceKind::Rule.as_str().to_owned(),
            (Self::Policy(kind), _) => kind.as_str().to_owned(),
        }
    }
}

/// The path of the tenant that owns resources of this type; empty for those of the cluster.
pub async fn owner_path(
    client: &mut Client,
    global: &Global,
    noun: &Noun,
    is_global: bool,
) -> Result<String, Failure> {
    match noun.name {
        "tenant" | "member" | "vrouter" => Ok(String::new()),
        "api-key" if is_global => Ok(String::new()),
        "user" | "provider" => {
            user::UserScope { global: is_global }.base_path(client, global).await
        }
        _ => client.tenant_path(global).await,
    }
}

/// Resolves a name, an id or a prefix of either to an id.
pub async fn resolve_id(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    target: &str,
) -> Result<String, Failure> {
    // The root domain cannot be a path segment.
    if (noun.name, target) == ("domain", ".") {
        let id = resolve_name(client, noun, tenant_path, target).await?;
        return id.ok_or_else(|| {
            Failure::new("domain_not_found", "this tenant has never had the domain .")
        });
    }
    match client.get(&format!("{tenant_path}/{}/{}", noun.path, segment(target)?)).await {
        Ok(item) => Ok(text(&item, "id")),
        // An exact match on a deleted resource takes precedence over a prefix match on an
        // existing one.
        Err(failure) if failure.is_unresolved(&noun.code()) => {
            match resolve_name(client, noun, tenant_path, target).await? {
                Some(id) => Ok(id),
                None => Ok(text(&find(client, noun, tenant_path, target).await?, "id")),
            }
        }
        Err(failure) => Err(failure),
    }
}

/// Resolves a current or former name to a unique id. Falls back to a prefix match on ids and names.
async fn resolve_name(
    client: &mut Client,
    noun: &Noun,
    tenant_path: &str,
    wanted: &str,
) -> Result<Option<String>, Failure> {
    let tenant = match tenant_path {
        "" => String::new(),
        tenant_path => text(&client.get(tenant_path).await?, "id"),
    };
    let in_tenant = |event: &Value| noun.name == "tenant" || text(event, "tenantId") == tenant;
    let code = noun.code();
    let event_noun = ResourceKind::parse(&code).map_or(code.as_str(), |kind| kind.event_noun());
    let path = format!("/log/events?noun={event_noun}");
    let (events, _) = fetch_pages(client, &path, LIST_MAX, false, in_tenant).await?;
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for event in events.iter().filter_map(|event| Event::deserialize(event).ok()) {
        let Some(subject) = render(&event).parts.into_iter().find(|part| part.kind == noun.code())
        else {
            continue;
        };
        names
            .entry(subject.id)
            .or_default()
            .extend(name_in(&event).map(|(_, name)| name.to_owned()));
    }
    let pick = |is_match: &dyn Fn(&str) -> bool| -> Vec<_> {
        names
            .iter()
            .filter(|(id, names)| is_match(id) || names.iter().any(|n| is_match(n)))
            .map(|(id, _)| id.clone())
            .collect()
    };
    let mut found = pick(&|name| name == wanted);
    // Events have a record's name without its zone.
    if let Some((labels, _)) = wanted.strip_suffix(".internal").and_then(|it| it.rsplit_once('.'))
        && found.is_empty()
        && noun.name == "name"
    {
        found = pick(&|name| name == labels);
    }
    if found.is_empty() {
        found = pick(&|name| name.starts_with(wanted));
    }
    if found.len() > 1 {
        let detail = format!(
            "{} {} are or were named {wanted:?}: {}",
            found.len(),
            noun.plural(),
            found.join(", ")
        );
        return Err(Failure::new("name_ambiguous", detail).hint("specify one by id"));
    }
    Ok(found.pop())
}
