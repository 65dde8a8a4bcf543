//! Finds the edits that a document agrees with. They end when it is applied.
//!
//! A document agrees only about the settings that it manages, so one repository never ends the drift of another.

use super::exists;
use super::reused_names::{former_slot, occupant};
use crate::document::entries::{Entries, EntryId, entries_of, route_key};
use crate::document::export::node_name_by_id;
use crate::document::path::Section;
use crate::document::planner::Planner;
use crate::document::references::all_terms;
use crate::document::renamed::{current_name, ids_in, key_by_id};
use cvlan_core::dns::DnsName;
use cvlan_core::id::{CvlanId, GroupId, NodeId, UserId};
use cvlan_core::rules::{LEVEL_12, LEVEL_14};
use cvlan_core::settings::drift::{DriftEntry, Identity, Part, Slot, overwrites};
use cvlan_core::settings::{Lookup, Plan, ResourceKind};
use cvlan_core::state::ledger::{EntryKey, Setting};
use cvlan_core::state::{CvlanState, Node};
use cvlan_proto::v1::{self, ResourceChange};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of edits that one apply ends without a change. The next one continues.
const AGREED_MAX: usize = 12_000;

/// `wanted` is the plan before its review. The document does not agree with an edit that the review has kept.
pub(in crate::document) fn acknowledge(
    planner: &Planner,
    request: &v1::ApplyRequest,
    before: Lookup<'_>,
    wanted: &[ResourceChange],
    plan: &mut Plan,
) {
    let Some(settings) = &request.settings else { return };
    let (ledger, level) = (&before.tenant.ledger, before.state.system.feature_level);
    // Below feature level 14, only the option tells a pipeline from a user's apply in an emergency.
    let is_pipeline = planner.is_api_key || request.fail_on_drift();
    let stands_for_files = match ledger.is_applied_by_api_key() {
        Some(has_api_key) => planner.is_api_key || !has_api_key,
        None => is_pipeline || !ledger.has_pipeline(),
    };
    if level < LEVEL_12 || !stands_for_files {
        return;
    }

    let agreed = agreed_edits(&Scope::new(planner, request, settings), before, wanted, plan);
    let checked_drift = (is_pipeline || level >= LEVEL_14).then_some(true);
    let by_api_key = (level >= LEVEL_14).then_some(planner.is_api_key);
    let is_first =
        is_pipeline && (!ledger.has_pipeline() || by_api_key > ledger.is_applied_by_api_key());
    let has_event = plan.basis.acknowledged.is_some() || !plan.items.is_empty();
    if agreed.is_empty() && !has_event && !is_first && planner.new_devices.is_none() {
        return;
    }
    let references = plan.basis.acknowledged.get_or_insert_default();
    // The log looks for it in the first item.
    references.items.splice(..0, planner.new_devices.clone());
    references.items.extend(agreed);
    references.outline = planner.outline;
    references.checked_drift = checked_drift;
    references.by_api_key = by_api_key;
}

fn agreed_edits(
    scope: &Scope<'_>,
    before: Lookup<'_>,
    wanted: &[ResourceChange],
    plan: &Plan,
) -> Vec<v1::LedgerReference> {
    let ledger = &before.tenant.ledger;
    let touched = |items: &[ResourceChange]| -> BTreeSet<EntryKey> {
        let edits = items.iter().flat_map(|it| overwrites(before, it)).flat_map(|it| it.edits);
        edits.map(|it| it.entry.key.clone()).collect()
    };
    let kept = if wanted == plan.items {
        BTreeSet::new()
    } else {
        &touched(wanted) - &touched(&plan.items)
    };
    // A full ledger has more edits than one apply can end.
    let others = DriftEntry::all(ledger).filter(|it| it.slot != Slot::FORGOTTEN);
    let edits = Slot::FORGOTTEN.edits(ledger).into_iter().chain(others);
    let agreed = edits.filter(|it| !kept.contains(&it.entry.key) && scope.manages(it));
    let agreed = agreed.flat_map(|edit| {
        let unmanaged = scope.unmanaged_values(&edit).into_iter();
        let unmanaged = unmanaged.map(|part| edit.slot.new_reference(&part, edit.event));
        Vec::from_iter(unmanaged.chain([edit.entry.key.to_reference(edit.entry.seq)]))
    });
    agreed.take(AGREED_MAX).collect()
}

/// What a document manages.
pub(super) struct Scope<'p> {
    planner: &'p Planner,
    /// The document's entries, under the keys that an export gives them.
    pub listed: Entries,
    /// The kinds of which the document lists every resource that it wants.
    pub complete: BTreeSet<ResourceKind>,
    /// The fields that name a machine or user which the plan skips.
    incomplete: BTreeSet<(EntryId, String)>,
    /// The slot of each deleted node whose id is in an edit of a group or a route.
    predecessors: BTreeMap<NodeId, Slot>,
}

impl<'p> Scope<'p> {
    pub fn new(planner: &'p Planner, request: &v1::ApplyRequest, settings: &v1::Settings) -> Self {
        let listed = entries_of(settings).into_iter().map(|(id, entry)| {
            let exported = planner.exported_dns_keys.get(&id).map(|key| (id.0, key.clone()));
            (exported.unwrap_or(id), entry)
        });
        let pruned =
            Section::prunable().filter(|it| request.prune.iter().any(|name| name == it.as_str()));
        let lists = settings.policy.iter().flat_map(|policy| {
            [
                (ResourceKind::Rule, true),
                (ResourceKind::Service, true),
                (ResourceKind::Test, true),
                (ResourceKind::SshRule, policy.ssh.is_some()),
                (ResourceKind::Subnet, policy.subnets.is_some()),
                (ResourceKind::TagOwners, policy.tag_owners.is_some()),
                (ResourceKind::AutoApprovers, policy.auto_approvers.is_some()),
            ]
        });
        let lists = lists.filter_map(|(kind, is_listed)| is_listed.then_some(kind));
        let (listed, absent) = (Entries::from_iter(listed), planner.absent_terms());
        let incomplete = all_terms(&listed).filter(|(.., term)| absent.contains(term));
        let incomplete = incomplete.map(|(id, field, _)| (id.clone(), field.clone())).collect();
        let (mut predecessors, mut edited) = (BTreeMap::new(), BTreeSet::new());
        for edit in DriftEntry::all(&planner.original.ledger) {
            match (&edit.slot.identity, &edit.part) {
                (_, Part::Predecessor(id)) => predecessors.extend([(*id, edit.slot.clone())]),
                (Identity::Route(id, _), _) => edited.extend([*id]),
                (_, Part::Member(_, id)) => edited.extend([NodeId::of(id)]),
                _ => {}
            }
        }
        predecessors.retain(|id, _| edited.contains(id));
        Self {
            planner,
            listed,
            complete: pruned.map(Section::kind).chain(lists).collect(),
            incomplete,
            predecessors,
        }
    }

    fn manages(&self, edit: &DriftEntry) -> bool {
        let kind = edit.slot.kind;
        let (planner, field) = (self.planner, edit.part.field());
        if let Part::Predecessor(id) = &edit.part {
            return !self.predecessors.contains_key(id);
        }
        match &edit.slot.identity {
            Identity::Forgotten => {
                return planner.overwritable.named.contains(&edit.event);
            }
            Identity::DeletedUser(_) | Identity::NewDevices | Identity::Repositories => {
                return false;
            }
            _ if kind == ResourceKind::Servers => {
                return self.listed.contains_key(&(kind, field.to_owned()));
            }
            _ => {}
        }
        // The document has the new holder of a name that the edit has released.
        let reused = former_slot(edit).filter(|it| occupant(&self.planner.original, it).is_some());
        if reused.and_then(|it| self.key_of(&it)).is_some_and(|key| {
            self.listed.contains_key(&(kind, key.clone()))
                && !self.planner.absent_machines.contains(&key)
        }) {
            return true;
        }
        let Some(key) = self.key_of(&edit.slot) else {
            // Its CVLAN, router or user is gone, so no file can list it.
            return true;
        };
        let id = (kind, key);
        let Some(entry) = self.listed.get(&id) else { return self.manages_unlisted(edit, &id) };
        if self.skips(&id, edit) {
            return false;
        }
        let is_stated = |field| entry.get(field).is_some_and(|it: &Value| !it.is_null());
        match &edit.part {
            Part::Existence | Part::Name | Part::Owner | Part::Withdrawn => true,
            _ if field == "disabled" => !self
                .planner
                .kept_disabled
                .contains(&Setting::new(kind.as_str(), &id.1).field("disabled")),
            _ => is_stated(field) || kind.is_policy() && field != "description",
        }
    }

    /// Returns true if the plan skips the entry, or a reference that may mean a node or user which the edit has removed. A later
    /// plan would undo the edit, once that name exists.
    fn skips(&self, id: &EntryId, edit: &DriftEntry) -> bool {
        let planner = self.planner;
        if planner.skipped.contains(id)
            || id.0 == ResourceKind::Node && planner.absent_machines.contains(&id.1)
        {
            return true;
        }
        let lookup = Lookup { state: &planner.scratch.state, tenant: planner.tenant() };
        let is_renamed = |node: &Node| {
            let edits = Slot::node(node.cvlan, &node.name).edits(&planner.original.ledger);
            let mut former = edits.iter().filter_map(former_slot).filter_map(|it| self.key_of(&it));
            former.any(|it| planner.absent_machines.contains(&it))
        };
        let is_unmatched = |id| {
            let node = lookup.tenant.nodes.get(&NodeId(id));
            !exists(lookup, id)
                || node.is_some_and(|it| planner.mismatch(it).is_some() || is_renamed(it))
        };
        self.incomplete.contains(&(id.clone(), edit.part.field().to_owned()))
            && edit.replaced().is_none_or(|it| ids_in(it).into_iter().any(is_unmatched))
    }

    /// The tags, members and description of a created node or group that its entry omits.
    fn unmanaged_values(&self, edit: &DriftEntry) -> Vec<Part> {
        let tenant = &self.planner.original;
        let entry = self.key_of(&edit.slot).and_then(|key| self.listed.get(&(edit.slot.kind, key)));
        let id = occupant(tenant, &edit.slot).filter(|_| edit.is_creation());
        let Some((entry, id)) = entry.zip(id) else { return Vec::new() };

        let mut parts = Vec::new();
        if let Some(node) = tenant.nodes.get(&NodeId(id)) {
            parts.extend(node.tags.iter().map(|tag| Part::member("tags", tag)));
            parts.extend((!node.details.description().is_empty()).then(|| Part::of("description")));
        } else if let Some(group) = tenant.groups.get(&GroupId(id)) {
            parts.extend(group.nodes.iter().map(|id| Part::member("nodes", id)));
            parts.extend(
                group
                    .users
                    .iter()
                    .filter(|_| group.source.is_none())
                    .map(|id| Part::member("users", id)),
            );
            parts.extend((!group.description.is_empty()).then(|| Part::of("description")));
        }
        parts.retain(|part| entry.get(part.field()).is_none());
        parts
    }

    /// A document agrees that a resource is absent if it would delete it, or lists it under its new name.
    fn manages_unlisted(&self, edit: &DriftEntry, (kind, key): &EntryId) -> bool {
        // A prune keeps some resources, and says nothing about their settings.
        let has_gateway =
            |it: &Arc<CvlanState>| self.planner.tenant().gateways.contains_key(&it.record.id);
        let is_kept = match kind {
            ResourceKind::Node => self.planner.any_node_named(key).is_some(),
            ResourceKind::Cvlan => self.planner.cvlan_named(key).is_some(),
            ResourceKind::Gateway => self.planner.cvlan_named(key).is_some_and(has_gateway),
            _ => false,
        };
        if is_kept {
            // The document leaves the node to its owner.
            return edit.part == Part::Owner && self.complete.contains(kind);
        }
        let is_listed = |name| self.listed.contains_key(&(*kind, name));
        self.complete.contains(kind)
            || current_name(self.planner.tenant(), &self.planner.original, &edit.slot)
                .is_some_and(is_listed)
    }

    /// The slot's key in an export of the planned tenant.
    fn key_of(&self, slot @ Slot { kind, identity }: &Slot) -> Option<String> {
        let tenant = self.planner.tenant();
        // The document may rename the resource.
        let planned = occupant(&self.planner.original, slot)
            .and_then(|id| key_by_id(tenant, *kind, &id.to_string()));
        if planned.is_some() {
            return planned;
        }
        let cvlan = |id: &CvlanId| tenant.cvlans.get(id).map(|it| &it.record);
        Some(match identity {
            Identity::Name(name) | Identity::DeletedUser(name) => name.clone(),
            Identity::Id(id) if *kind == ResourceKind::User => {
                self.planner.scratch.state.users.get(&UserId(*id))?.name.to_string()
            }
            Identity::Id(id) => cvlan(&CvlanId(*id))?.name.to_string(),
            Identity::InCvlan(id, name) if *kind == ResourceKind::Node => {
                format!("{}/{name}", cvlan(id)?.name)
            }
            Identity::InCvlan(id, name) => {
                format!("{}/{}", cvlan(id)?.name, DnsName::from_stored(name).short(cvlan(id)?))
            }
            Identity::Route(router, subnet) => {
                let former = || self.key_of(self.predecessors.get(router)?);
                route_key(subnet, &node_name_by_id(tenant, *router).or_else(former)?)
            }
            Identity::NewDevices | Identity::Forgotten | Identity::Repositories => return None,
        })
    }
}
