//! The filters of the list of changes: one resource, and the words of a search.

use super::query_invalid;
use cvlan_core::Rules;
use cvlan_core::id::{MemberId, TenantId};
use cvlan_core::machine::StateMachine;
use cvlan_core::rules::{Key, NOUNS, kind_of};
use cvlan_core::settings::ResourceKind;
use cvlan_projections::ChangeFilter;
use cvlan_proto::v1::{Event, ResourceChange};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::list::Params;
use uuid::Uuid;

/// Maximum length of a search, in bytes.
const SEARCH_BYTES_MAX: usize = 256;
const POLICY: &str = "policy";

/// The parameters `kind` and `id`.
#[derive(Clone, Debug)]
pub(super) struct ResourceFilter {
    /// Selects the resource's events.
    pub events: ChangeFilter,
    /// A rule, service, subnet or test, with its name. These share their events with the whole policy.
    /// Or a DNS record or domain, with its id: those two kinds share their events.
    part: Option<(ResourceKind, Option<String>)>,
}

impl ResourceFilter {
    pub fn parse(params: &Params, tenant: Option<TenantId>) -> Result<Option<Self>, Problem> {
        let given = |name: &str| params.get(name).filter(|text| !text.is_empty());
        let (kind, id) = (given("kind"), given("id"));
        let events = ChangeFilter { tenant, ..ChangeFilter::default() };
        if let Some(kind) = kind.and_then(ResourceKind::parse).filter(|kind| kind.is_policy()) {
            let events = ChangeFilter { noun: Some(POLICY), id: tenant.map(|it| it.0), ..events };
            let part = (kind != ResourceKind::Policy).then(|| (kind, id.map(str::to_owned)));
            return Ok(Some(Self { events, part }));
        }
        let dns_kind = kind.and_then(ResourceKind::parse).filter(|kind| kind.is_dns());
        let noun = dns_kind.map(ResourceKind::event_noun).or(kind).map(|kind| {
            NOUNS.iter().copied().find(|noun| *noun == kind).ok_or_else(|| {
                let nouns = NOUNS.join(", ");
                query_invalid(format!(
                    "kind must be one of {nouns}, domain, rule, ssh_rule, service, subnet, test"
                ))
            })
        });
        let id = id.map(|id| {
            let number = || id.parse().map(MemberId::uuid);
            Uuid::parse_str(id).or_else(|_| number()).map_err(|_| {
                query_invalid(format!("id = {id:?} is not an id; to search for a name, use q"))
            })
        });
        let events = ChangeFilter { noun: noun.transpose()?, id: id.transpose()?, ..events };
        let is_given = events.noun.is_some() || events.id.is_some();
        let part = dns_kind.map(|kind| (kind, events.id.map(|id| id.to_string())));
        Ok(is_given.then_some(Self { events, part }))
    }

    /// The id of the one resource that is selected. The policy and its parts have none.
    pub fn subject_id(&self) -> Option<String> {
        self.events.id.filter(|_| self.events.noun != Some(POLICY)).map(|id| id.to_string())
    }

    pub fn matches_event(&self, event: &Event) -> bool {
        let subject = || Rules::touched(event).first().map(Key::uuid);
        self.events.noun.is_none_or(|noun| kind_of(event).0 == noun)
            && self.events.id.is_none_or(|id| subject() == Some(id))
    }

    pub fn matches_change(&self, change: &ResourceChange) -> bool {
        let kind = ResourceKind::parse(&change.kind);
        match &self.part {
            Some((part, name)) => {
                kind == Some(*part) && name.as_ref().is_none_or(|name| *name == change.id)
            }
            None if self.events.noun == Some(POLICY) => kind.is_some_and(ResourceKind::is_policy),
            None => {
                self.events.noun.is_none_or(|noun| noun == change.kind)
                    && self.events.id.is_none_or(|id| Uuid::parse_str(&change.id) == Ok(id))
            }
        }
    }

    /// Returns true if only the settings before and after reveal whether an event concerns the resource.
    pub fn needs_changes(&self) -> bool {
        self.part.is_some()
    }
}

/// The words of a search that have not been found yet. Case is ignored.
#[derive(Clone, Debug, Default)]
pub(super) struct Words(Vec<String>);

impl Words {
    pub fn parse(params: &Params) -> Result<Self, Problem> {
        let text = params.get("q").unwrap_or_default();
        if text.len() > SEARCH_BYTES_MAX {
            return Err(query_invalid(format!("q must be at most {SEARCH_BYTES_MAX} bytes long")));
        }
        Ok(Self(text.split_whitespace().map(str::to_lowercase).collect()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the words that the text contains.
    pub fn remove_found(&mut self, text: &str) {
        if !self.is_empty() && !text.is_empty() {
            let text = text.to_lowercase();
            self.0.retain(|word| !text.contains(word.as_str()));
        }
    }

    /// Removes the words that the change contains.
    pub fn remove_found_in_change(&mut self, change: &ResourceChange) {
        for text in [&change.kind, &format!("{}/{}", change.cvlan, change.name)] {
            self.remove_found(text);
        }
        // Parts of an id would match short words by chance.
        self.0.retain(|word| *word != change.id);
        for field in &change.fields {
            // A key is random text too.
            let values = field.before.iter().chain(&field.after);
            if field.field == "key" {
                values.for_each(|key| self.0.retain(|word| !word.eq_ignore_ascii_case(key)));
            } else {
                values.for_each(|value| self.remove_found(value));
            }
        }
    }
}
