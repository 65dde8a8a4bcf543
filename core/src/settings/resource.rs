//! What a kind of resource declares about its settings. Diff, revert, rollback and the merge read only this.
//!
//! [`Resource`] has no defaults, so a new kind does not compile until it has decided each point.

use crate::auth::access::{Permission, tenant_unknown};
use crate::event::timestamp;
use crate::id::{CvlanId, Key, TenantId};
use crate::nouns::Command;
use crate::rejection::Rejection;
use crate::settings::fields::subtract;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::grants::{Grants, Outlook};
use crate::settings::step::{Step, not_restorable};
use crate::settings::write::Writer;
use crate::state::{Ambiguous, State, TenantState};
use cvlan_proto::v1::ResourceChange;
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Resolves a name or an id to the id.
type Find = fn(Lookup<'_>, &str) -> Result<Option<String>, Ambiguous>;

pub struct Resource {
    /// As in a sentence.
    pub title: &'static str,
    /// The noun of its events.
    pub noun: &'static str,
    pub fields: &'static [Field],
    /// What a change requires at least. Only a caller who may list users sees the kinds that need `UsersWrite`.
    pub permission: Permission,
    /// A diff shows it, and no change set writes it.
    pub is_read_only: bool,
    /// It has a secret, so its deletion is final.
    pub has_secret: bool,
    pub tenant_revert: TenantRevert,
    /// `None` if a revert cannot name one.
    pub find: Option<Find>,
    /// The key under which the log tracks its revision.
    pub(super) key: fn(TenantId, &str) -> Key,
    /// The ids of those that may differ.
    pub(super) candidates: fn(&Sides<'_>) -> Vec<String>,
    pub(super) read: fn(Lookup<'_>, &str) -> Option<Record>,
    /// Creates or updates one.
    pub(super) write: fn(&mut Writer, &Step<'_>) -> Result<(), Rejection>,
    pub(super) delete: fn(&TenantState, &Step<'_>) -> Result<Command, Rejection>,
    /// Moves a name aside, so that two resources can swap theirs.
    pub(super) rename: Option<fn(TenantId, &str, String) -> Command>,
    /// The parts of a change that give access.
    pub(super) grants: fn(&Outlook<'_>, &ResourceChange) -> Grants,
}

/// What the revert of a whole tenant does with a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantRevert {
    Restore,
    /// It stays, with this note.
    Keep(&'static str),
    /// Only an update has a note, because these resources come and go all the time.
    NoteUpdates(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub struct Field {
    pub name: &'static str,
    /// Its members change independently.
    pub is_set: bool,
    /// A list whose order is not a setting.
    pub is_unordered: bool,
    /// A later change of it does not stop the rollback of the resource's creation.
    pub is_incidental: bool,
    /// A diff shows it, and no change set writes it.
    pub is_read_only: bool,
    /// The kind among whose resources the value is unique.
    pub unique_among: Option<ResourceKind>,
    pub refers_to: Option<Reference>,
}

/// What the ids in a field stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reference {
    Cvlan,
    Node,
    User,
    VRouter,
    /// Selectors of the policy.
    Selector,
    /// A node, or else an IP address.
    Target,
    /// Not an id: a DNS name without its zone.
    DnsName,
}

impl Field {
    pub(super) const fn value(name: &'static str) -> Self {
        Self {
            name,
            is_set: false,
            is_unordered: false,
            is_incidental: false,
            is_read_only: false,
            unique_among: None,
            refers_to: None,
        }
    }

    pub(super) const fn set(name: &'static str) -> Self {
        Self { is_set: true, ..Self::value(name) }
    }

    pub(super) const fn incidental(name: &'static str) -> Self {
        Self { is_incidental: true, ..Self::value(name) }
    }

    pub(super) const fn read_only(name: &'static str) -> Self {
        Self { is_read_only: true, ..Self::incidental(name) }
    }

    pub(super) const fn unique(name: &'static str, among: ResourceKind) -> Self {
        Self { unique_among: Some(among), ..Self::value(name) }
    }

    pub(super) const fn referring_to(self, reference: Reference) -> Self {
        Self { refers_to: Some(reference), ..self }
    }

    pub(super) fn is_same(self, a: &[String], b: &[String]) -> bool {
        a == b || self.is_unordered && a.len() == b.len() && subtract(a, b).is_empty()
    }
}

/// A tenant in a state.
#[derive(Clone, Copy)]
pub struct Lookup<'s> {
    pub state: &'s State,
    pub tenant: &'s TenantState,
}

impl<'s> Lookup<'s> {
    pub fn new(state: &'s State, tenant: TenantId) -> Result<Self, Rejection> {
        Ok(Self { state, tenant: state.tenants.get(&tenant).ok_or_else(tenant_unknown)? })
    }

    pub(super) fn cvlan_name(self, id: CvlanId) -> &'s str {
        self.tenant.cvlans.get(&id).map_or("", |cvlan| &cvlan.record.name)
    }
}

/// One resource's settings, and the labels under which a change lists it.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub name: String,
    /// The name of its CVLAN.
    pub cvlan: String,
    pub fields: Fields,
}

impl Record {
    pub fn new(name: impl ToString, fields: Fields) -> Self {
        Self { name: name.to_string(), cvlan: String::new(), fields }
    }

    pub fn in_cvlan(self, lookup: Lookup<'_>, id: CvlanId) -> Self {
        Self { cvlan: lookup.cvlan_name(id).to_owned(), ..self }
    }
}

/// The state before and the state after. A side is `None` if the tenant does not exist in it.
pub(super) struct Sides<'a> {
    pub tenant: TenantId,
    pub sides: [Option<(&'a State, &'a TenantState)>; 2],
}

impl<'a> Sides<'a> {
    pub fn new(before: &'a State, after: &'a State, tenant: TenantId) -> Self {
        let side = |state: &'a State| Some((state, &**state.tenants.get(&tenant)?));
        Self { tenant, sides: [side(before), side(after)] }
    }

    pub fn tenants(&self) -> [Option<&'a TenantState>; 2] {
        self.sides.map(|side| side.map(|(_, tenant)| tenant))
    }

    /// The ids of the entries that may differ between the two sides.
    pub fn differing<K: Ord + Clone + ToString + 'a, V: 'a>(
        &self,
        map: impl Fn(&'a TenantState) -> &'a OrdMap<K, Arc<V>>,
        is_same: impl Fn(&V, &V) -> bool,
    ) -> Vec<String> {
        let [before, after] = self.tenants().map(|tenant| tenant.map(&map));
        if before.zip(after).is_some_and(|(before, after)| before.ptr_eq(after)) {
            return Vec::new();
        }
        let mut before = before.into_iter().flatten().peekable();
        let mut ids = Vec::new();
        for (id, new) in after.into_iter().flatten() {
            while let Some((deleted, _)) = before.next_if(|(old, _)| *old < id) {
                ids.push(deleted.to_string());
            }
            let old = before.next_if(|(old, _)| *old == id);
            if !old.is_some_and(|(_, old)| Arc::ptr_eq(old, new) || is_same(old, new)) {
                ids.push(id.to_string());
            }
        }
        ids.extend(before.map(|(deleted, _)| deleted.to_string()));
        ids
    }

    /// The ids on either side, for resources outside the tenant's state. A search compares the states around thousands of
    /// commands, so `is_shared` skips a collection that is unchanged.
    pub fn listed(
        &self,
        is_shared: fn(&State, &State) -> bool,
        ids: fn(&State, TenantId) -> Vec<String>,
    ) -> Vec<String> {
        if let [Some((before, _)), Some((after, _))] = self.sides
            && is_shared(before, after)
        {
            return Vec::new();
        }
        let all = self.sides.into_iter().flatten().flat_map(|(state, _)| ids(state, self.tenant));
        BTreeSet::from_iter(all).into_iter().collect()
    }
}

pub(super) fn not_writable(_: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    Err(not_restorable(step.kind))
}

pub(super) fn not_deletable(_: &TenantState, step: &Step<'_>) -> Result<Command, Rejection> {
    Err(not_restorable(step.kind))
}

/// The values that a change gives a field, or adds to a set.
fn new_values<'c>(change: &'c ResourceChange, field: &str) -> &'c [String] {
    change.fields.iter().find(|it| it.field == field).map_or(&[], |it| &it.after)
}

/// Empty if the change gives the field no value.
pub(super) fn new_value<'c>(change: &'c ResourceChange, field: &str) -> &'c str {
    new_values(change, field).first().map_or("", String::as_str)
}

/// RFC 3339, without loss.
pub(super) fn time_text(ms: u64) -> String {
    let fraction = if ms.is_multiple_of(1000) { "Z".into() } else { format!(".{:03}Z", ms % 1000) };
    timestamp(ms).to_utc_text().replace(' ', "T").replace('Z', &fraction)
}
