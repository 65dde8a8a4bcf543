//! The edits that a document may overwrite: those that its request names, and those that its export has seen.
//!
//! An export states the newest edit of each section as `SECTION/TENANT/EVENT/TIME`. The time is needed because a restored
//! cluster uses the same event numbers again.

use crate::document::path::{Section, invalid};
use cvlan_core::id::TenantId;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{
    DriftEntry, Identity, Part, adopt_new_devices, adopt_older_edits,
};
use cvlan_core::state::State;
use cvlan_core::state::ledger::Entry;
use cvlan_proto::{StringList, v1};
use std::collections::{BTreeMap, BTreeSet};

const POLICY: &str = "policy";

#[derive(Clone, Copy, Default)]
struct Newest {
    event: u64,
    time_ms: u64,
}

#[derive(Default)]
pub(super) struct Overwritable {
    /// The first event of each named command.
    pub named: BTreeSet<u64>,
    /// By section.
    seen: BTreeMap<String, Newest>,
}

impl Overwritable {
    pub fn of(request: &v1::ApplyRequest, tenant: TenantId) -> Result<Self, Rejection> {
        if [request.fail_on_drift, request.strict_names].contains(&Some(false)) {
            return Err(invalid(
                "`failOnDrift` and `strictNames` cannot be false; list the edits to discard in `overwrite`",
            ));
        }
        let mut overwritable = Self { named: parse_events(&request.overwrite)?, ..Self::default() };
        let Some(settings) = &request.settings else { return Ok(overwritable) };

        for text in Vec::from(settings.seen.clone().unwrap_or_default()) {
            let (section, exported, newest) = parse_seen(&text).ok_or_else(|| {
                invalid(format!(
                    "`seen` has the invalid value {text:?}; remove it, or export again"
                ))
            })?;
            if exported == tenant {
                // A section may be spread over the files of several exports.
                let oldest = overwritable.seen.entry(section.to_owned()).or_insert(newest);
                oldest.event = oldest.event.min(newest.event);
                oldest.time_ms = oldest.time_ms.min(newest.time_ms);
            }
        }
        let base = settings.policy.as_ref().and_then(|it| it.base.as_ref());
        if let Some(base) =
            base.filter(|it| it.tenant_id.is_empty() || it.tenant_id == tenant.text())
        {
            let newest = Newest { event: base.revision, time_ms: u64::MAX };
            overwritable.seen.insert(POLICY.to_owned(), newest);
        }
        Ok(overwritable)
    }

    pub fn covers(&self, edit: &DriftEntry) -> bool {
        self.named.contains(&edit.event) || self.has_seen(edit.slot.kind, &edit.entry) == Some(true)
    }

    /// `None` if the section of this kind does not state what it has seen.
    pub fn has_seen(&self, kind: ResourceKind, entry: &Entry) -> Option<bool> {
        let newest = self.seen.get(section_of(kind)?)?;
        Some(entry.seq.0 <= newest.event && entry.time_ms <= newest.time_ms)
    }

    pub fn has_seen_any(&self) -> bool {
        !self.seen.is_empty()
    }
}

/// Reads a request's field `overwrite`.
pub(super) fn parse_events(events: &Option<StringList>) -> Result<BTreeSet<u64>, Rejection> {
    let parse = |text: String| {
        text.parse()
            .map_err(|_| invalid(format!("`overwrite`: {text:?} is not the number of an event")))
    };
    Vec::from(events.clone().unwrap_or_default()).into_iter().map(parse).collect()
}

fn section_of(kind: ResourceKind) -> Option<&'static str> {
    let section = Section::ALL.iter().find(|it| it.kind() == kind);
    section.map(|it| it.as_str()).or(kind.is_policy().then_some(POLICY))
}

/// The section that a value of `seen` is about.
pub fn seen_section(text: &str) -> &str {
    text.split('/').next().unwrap_or_default()
}

fn parse_seen(text: &str) -> Option<(&str, TenantId, Newest)> {
    let [section, tenant, event, time_ms] = Vec::from_iter(text.split('/')).try_into().ok()?;
    let newest = Newest { event: event.parse().ok()?, time_ms: time_ms.parse().ok()? };
    Some((section, tenant.parse().ok()?, newest))
}

/// The field `seen` of an export; `None` if the files have agreed with every edit.
pub fn seen_edits(state: &State, tenant: TenantId, shows_users: bool) -> Option<StringList> {
    let state = &mut state.clone();
    adopt_older_edits(state, tenant);
    adopt_new_devices(state, tenant);

    let mut sections = BTreeMap::<&str, Newest>::new();
    for edit in DriftEntry::all(&state.tenants.get(&tenant)?.ledger) {
        let is_setting = !matches!(edit.part, Part::Predecessor(_) | Part::Withdrawn)
            && !matches!(edit.slot.identity, Identity::DeletedUser(_))
            && (shows_users || edit.slot.kind != ResourceKind::User);
        if let Some(section) = section_of(edit.slot.kind).filter(|_| is_setting) {
            let newest = sections.entry(section).or_default();
            newest.event = newest.event.max(edit.entry.seq.0);
            newest.time_ms = newest.time_ms.max(edit.entry.time_ms);
        }
    }
    let texts = sections.iter().map(|(section, Newest { event, time_ms })| {
        format!("{section}/{tenant}/{event}/{time_ms}")
    });
    (!sections.is_empty()).then(|| Vec::from_iter(texts).into())
}
