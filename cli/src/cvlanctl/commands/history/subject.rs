//! The resource that `history` and `diff` are about. It may have been renamed or deleted.

use crate::api::client::{Client, LIST_MAX};
use crate::api::resource::Resource;
use crate::api::target::Kind;
use crate::commands::event::fetch_pages;
use crate::commands::event::selection::Selection;
use crate::failure::Failure;
use crate::nouns::NOUNS;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use cvlan_core::settings::ResourceKind;
use cvlan_describe::sentence::{name_in, render};
use cvlan_operations::TenantGet;
use cvlan_proto::v1::{Event, Rollout};
use std::collections::BTreeMap;

/// The policy, and those of its parts that have a name.
const POLICY_KINDS: [ResourceKind; 5] = [
    ResourceKind::Policy,
    ResourceKind::Rule,
    ResourceKind::SshRule,
    ResourceKind::Service,
    ResourceKind::Subnet,
];

/// A type of resource.
#[derive(Clone, Copy)]
pub enum Subject {
    /// Its resources have ids.
    Resource(Kind),
    /// Its resources have only names.
    Policy(ResourceKind),
}

impl Subject {
    fn all() -> impl Iterator<Item = Self> {
        let nouns = NOUNS.into_iter().chain([Rollout::KIND]);
        nouns.map(Self::Resource).chain(POLICY_KINDS.map(Self::Policy))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Resource(noun) => noun.name,
            Self::Policy(ResourceKind::SshRule) => "ssh-rule",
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

/// Resolves a name, an id or a prefix of either to an id.
pub async fn resolve_id(
    client: &mut Client,
    noun: Kind,
    t: Option<&str>,
    target: &str,
) -> Result<String, Failure> {
    // The root domain cannot be a path segment.
    if (noun.name, target) == ("domain", ".") {
        let id = resolve_name(client, noun, t, target).await?;
        return id.ok_or_else(|| {
            Failure::new(
                "domain_not_found",
                "this tenant has never had the root domain \".\" as a split DNS domain",
            )
        });
    }
    match noun.get_id(client, t, target).await {
        // An exact match on a deleted resource takes precedence over a prefix match on an
        // existing one.
        Err(failure) if failure.is_unresolved(&noun.code()) => {
            match resolve_name(client, noun, t, target).await? {
                Some(id) => Ok(id),
                None => noun.find_id(client, t, target).await,
            }
        }
        result => result,
    }
}

/// Resolves a current or former name to a unique id. Falls back to a prefix match on ids and names.
async fn resolve_name(
    client: &mut Client,
    noun: Kind,
    t: Option<&str>,
    wanted: &str,
) -> Result<Option<String>, Failure> {
    let tenant = match t {
        None => String::new(),
        Some(t) => client.fetch(TenantGet { t }).await?.message.id,
    };
    let in_tenant = |event: &Event| noun.name == "tenant" || event.tenant_id == tenant;
    let code = noun.code();
    let event_noun = ResourceKind::parse(&code).map_or(code.as_str(), |kind| kind.event_noun());
    let selection = Selection { noun: Some(event_noun.to_owned()), ..Default::default() };
    let (events, _) = fetch_pages(client, selection, LIST_MAX, false, in_tenant).await?;
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for event in events {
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
            noun.plural,
            found.join(", ")
        );
        return Err(Failure::new("name_ambiguous", detail).hint("specify one by id"));
    }
    Ok(found.pop())
}
