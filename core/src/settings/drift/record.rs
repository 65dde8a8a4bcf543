//! Maintains the stacks of edits. It compares the resource that an event names, before and after that event.

use super::new_devices::{adopt_new_devices, capacity, deferred_creation};
use super::{DriftEntry, Part, PartChange, Slot, Version};
use super::{adopt_older_edits, is_same_value, split_into_parts};
use crate::event::{LEVEL_12, LEVEL_13, tenant_of};
use crate::fold::{self, time_ms};
use crate::id::{CommandId, CvlanId, GroupId, NodeId, Seq, UserId};
use crate::nouns::node::subject_of;
use crate::policy::rule::Policy;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::policy::rule_of;
use crate::settings::policy_parts::differing_parts;
use crate::settings::resource::Lookup;
use crate::state::ledger::{EDITS_MAX, Entry, EntryKey, EntryKind, Ledger};
use crate::state::{Group, State};
use cvlan_proto::v1::{self, Event, event::Body};
use cvlan_proto::v1::{change_event, cvlan_event, gateway_event, group_event, name_event};
use cvlan_proto::v1::{node_event, policy_event, route_event, site_event, user_event};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of edits of one setting. The oldest and the newest ones stay.
const STACK_MAX: usize = 32;
/// Maximum number of entries in [`Slot::REPOSITORIES`]. The newest stay.
const FINGERPRINTS_MAX: usize = 32;
/// No file writes these fields.
const UNWRITTEN: [&str; 5] = ["cvlan", "awaitsApproval", "replacedByToken", "source", "approved"];

/// Applies an event to the state, and records the drift that it causes or ends.
pub(crate) fn apply_and_record(state: &mut State, event: &Event) {
    let body = event.body.as_ref().filter(|_| state.system.feature_level >= LEVEL_12);
    let Some(target) = body.and_then(|body| Target::of(body, event)) else {
        return fold::apply(state, event);
    };
    let tenant = tenant_of(event);
    adopt_older_edits(state, tenant);
    let is_new_devices = |it: &v1::LedgerReference| {
        Slot::parse_subject(&it.subject).is_some_and(|(slot, _)| slot == Slot::NEW_DEVICES)
    };
    if applied(event).and_then(|it| it.items.first()).is_some_and(is_new_devices) {
        adopt_new_devices(state, tenant);
    }
    if let Some(mut recorder) = Recorder::new(state, event) {
        recorder.begin();
        if recorder.defer_creation() {
            return fold::apply(state, event);
        }
    }

    let before =
        Lookup::new(state, tenant).ok().map(|it| (target.read(it), Departure::of(it, event)));
    fold::apply(state, event);
    let after = Lookup::new(state, tenant).ok().map(|it| target.read(it));
    let Some(((before, departure), after)) = before.zip(after) else { return };
    let Some(mut recorder) = Recorder::new(state, event) else { return };
    match (before, after, departure) {
        (Reading::Policy(old), Reading::Policy(new), _) => recorder.record_policy(&old, &new),
        (Reading::Resource(Some(old)), _, Some(departure)) => recorder.depart(&old, &departure),
        (Reading::Resource(old), Reading::Resource(new), _) => recorder.record(old, new),
        _ => {}
    }
}

/// What the file of an apply has acknowledged; `None` for other events.
fn applied(event: &Event) -> Option<&v1::LedgerReferences> {
    static NOTHING: v1::LedgerReferences = v1::LedgerReferences {
        items: Vec::new(),
        outline: 0,
        checked_drift: None,
        by_api_key: None,
    };
    match event.body.as_ref()? {
        Body::Change(v1::ChangeEvent { kind: Some(change_event::Kind::Applied(e)) }) => {
            Some(e.acknowledged.as_ref().unwrap_or(&NOTHING))
        }
        Body::Policy(v1::PolicyEvent { kind: Some(policy_event::Kind::Changed(e)) }) => {
            e.acknowledged.as_deref()
        }
        _ => None,
    }
}

/// The deletion of a node or user, from feature level 13.
struct Departure {
    /// No event reports that a node leaves its groups. No revert restores a user's memberships.
    groups: Vec<Arc<Group>>,
    /// The deletion cancels a creation that has no edit of its own.
    is_new: bool,
}

impl Departure {
    fn of(Lookup { state, tenant }: Lookup<'_>, event: &Event) -> Option<Self> {
        let groups = tenant.groups.values();
        match event.body.as_ref().filter(|_| state.system.feature_level >= LEVEL_13)? {
            Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Deleted(e)) }) => {
                let node = tenant.nodes.get(&NodeId::of(&e.node_id))?;
                let groups = groups.filter(|it| it.nodes.contains(&node.id)).cloned().collect();
                let ledger = &tenant.ledger;
                // A document with nodes has ended the deferral, unless the ledger lacked the capacity.
                let is_unlisted = !ledger.has_pipeline() || tenant.nodes.len() <= capacity(ledger);
                let is_new = is_unlisted && deferred_creation(ledger, node).is_some();
                Some(Self { groups, is_new })
            }
            Body::User(v1::UserEvent { kind: Some(user_event::Kind::Deleted(_)) }) => {
                Some(Self { groups: Vec::new(), is_new: false })
            }
            _ => None,
        }
    }
}

/// What an event may change, of the settings that a file writes.
enum Target<'e> {
    /// The event only frames other events.
    Nothing,
    Policy,
    Group(&'e v1::GroupUpdated),
    /// The resource has one of these kinds.
    Resource(&'static [ResourceKind], &'e str),
}

enum Reading {
    Policy(Arc<Policy>),
    Resource(Option<Version>),
}

impl<'e> Target<'e> {
    fn of(body: &'e Body, event: &Event) -> Option<Self> {
        use ResourceKind::{Cvlan, Domain, Gateway, Group, Name, Node, Route, Servers, Site, User};
        let (kinds, id): (&'static [ResourceKind], &str) = match body {
            Body::Change(_) => return Some(Self::Nothing),
            Body::Policy(_) => return Some(Self::Policy),
            Body::Node(e) => match e.kind.as_ref()? {
                node_event::Kind::EndpointsChanged(_) if is_report(event) => return None,
                kind => (&[Node], subject_of(kind)),
            },
            Body::Cvlan(e) => match e.kind.as_ref()? {
                cvlan_event::Kind::Created(e) => (&[Cvlan], &e.cvlan_id),
                cvlan_event::Kind::Updated(e) => (&[Cvlan], &e.cvlan_id),
                cvlan_event::Kind::Deleted(e) => (&[Cvlan], &e.cvlan_id),
            },
            Body::Group(e) => match e.kind.as_ref()? {
                group_event::Kind::Created(e) => (&[Group], &e.group_id),
                group_event::Kind::Updated(e) => return Some(Self::Group(e)),
                group_event::Kind::Deleted(e) => (&[Group], &e.group_id),
            },
            Body::Route(e) => match e.kind.as_ref()? {
                route_event::Kind::Created(e) => (&[Route], &e.route_id),
                route_event::Kind::Updated(e) => (&[Route], &e.route_id),
                route_event::Kind::Deleted(e) => (&[Route], &e.route_id),
            },
            Body::Name(e) => match e.kind.as_ref()? {
                name_event::Kind::Set(e) => (&[Name, Domain], &e.name_id),
                name_event::Kind::Deleted(e) => (&[Name, Domain], &e.name_id),
                name_event::Kind::Challenged(_) => return None,
            },
            Body::Gateway(e) => match e.kind.as_ref()? {
                gateway_event::Kind::Set(e) => (&[Gateway], &e.cvlan_id),
                gateway_event::Kind::Unset(e) => (&[Gateway], &e.cvlan_id),
                _ => return None,
            },
            Body::Site(e) => match e.kind.as_ref()? {
                site_event::Kind::Created(e) => (&[Site], &e.site_id),
                site_event::Kind::Deleted(e) => (&[Site], &e.site_id),
                _ => return None,
            },
            Body::User(e) => match e.kind.as_ref()? {
                user_event::Kind::RoleChanged(e) => (&[User], &e.user_id),
                user_event::Kind::Deleted(e) => (&[User], &e.user_id),
                _ => return None,
            },
            Body::Tenant(e) => match e.kind.as_ref()? {
                v1::tenant_event::Kind::ServersChanged(e) => (&[Servers], &e.tenant_id),
                _ => return None,
            },
            Body::System(_)
            | Body::Token(_)
            | Body::ApiKey(_)
            | Body::Provider(_)
            | Body::Totp(_)
            | Body::Webhook(_)
            | Body::Member(_)
            | Body::Relay(_)
            | Body::Vrouter(_)
            | Body::Presence(_)
            | Body::Rollout(_) => return None,
        };
        Some(Self::Resource(kinds, id))
    }

    fn read(&self, lookup: Lookup<'_>) -> Reading {
        match self {
            Self::Nothing => Reading::Resource(None),
            Self::Policy => Reading::Policy(lookup.tenant.policy()),
            Self::Group(event) => Reading::Resource(read_group(lookup, event)),
            Self::Resource(kinds, id) => {
                Reading::Resource(kinds.iter().find_map(|kind| Version::read(lookup, *kind, id)))
            }
        }
    }
}

/// Reads only the members that the event names. A directory sends an event for each of thousands of users.
fn read_group(lookup: Lookup<'_>, event: &v1::GroupUpdated) -> Option<Version> {
    let group = lookup.tenant.groups.get(&GroupId::of(&event.group_id))?;
    let nodes = event.added_node_ids.iter().chain(&event.removed_node_ids);
    let users = event.added_user_ids.iter().chain(&event.removed_user_ids);
    let fields = Fields::default()
        .with(Part::Name.field(), &group.name)
        .with("description", &group.description)
        .with_list("nodes", nodes.filter(|id| group.nodes.contains(&NodeId::of(id))))
        .with_list("users", users.filter(|id| group.users.contains(&UserId::of(id))))
        .with_list("source", group.source.as_ref().map(|it| it.provider));
    Version::new(ResourceKind::Group, &event.group_id, fields)
}

/// Returns true if a machine or a vrouter has caused the event, or `autoApprovers` did. Such an event is no edit.
fn is_report(event: &Event) -> bool {
    let is_approval = matches!(
        &event.body,
        Some(Body::Route(v1::RouteEvent { kind: Some(route_event::Kind::Updated(e)) })) if e.approved()
    );
    event.actor.as_ref().is_some_and(|actor| match actor.kind.as_str() {
        "node" | "token" | "vrouter" => true,
        kind => kind == "system" && is_approval,
    })
}

/// Returns false for users, machines and users' devices. A file neither creates nor deletes them.
fn is_creatable(Version { slot, fields, .. }: &Version) -> bool {
    match slot.kind {
        ResourceKind::Node => !fields.list("key").is_empty() && fields.list("owner").is_empty(),
        kind => kind != ResourceKind::User,
    }
}

struct Recorder<'a> {
    ledger: &'a mut Ledger,
    event: &'a Event,
    level: u32,
}

impl<'a> Recorder<'a> {
    fn new(state: &'a mut State, event: &'a Event) -> Option<Self> {
        let level = state.system.feature_level;
        Some(Self {
            ledger: Arc::make_mut(&mut state.tenant_mut(tenant_of(event))?.ledger),
            event,
            level,
        })
    }

    /// Once a tenant has files, an apply that does not stand for them is an edit.
    fn begin(&mut self) {
        let record = self.ledger.drift.get_or_insert_default();
        let command = CommandId::of(&self.event.command_id);
        if record.command != command.0.as_bytes() {
            record.command = command.0.as_bytes().to_vec();
            record.first_seq = self.event.seq;
            record.is_files = false;
        }
        let Some(applied) = applied(self.event) else { return };
        let is_checked = applied.checked_drift();
        record.is_files = is_checked || !record.has_pipeline;
        record.has_pipeline |= is_checked;
        record.is_applied_by_api_key = record.is_applied_by_api_key.max(applied.by_api_key);
        applied.items.iter().for_each(|it| self.acknowledge(it));
    }

    /// A reference without an event names a value of a creation that the files do not manage. It becomes an edit of its own.
    fn acknowledge(&mut self, reference: &v1::LedgerReference) {
        let key = EntryKey::from_reference(reference).filter(|it| it.kind == EntryKind::Drifted);
        let Some(key) = key else { return };
        let parsed = Slot::parse_subject(&key.subject);
        if parsed.as_ref().is_some_and(|(slot, _)| *slot == Slot::REPOSITORIES) {
            return self.update_fingerprints(key, Seq(reference.seq));
        }
        if reference.seq > 0 {
            return self.ledger.remove(&key);
        }
        let Some((slot, _)) = parsed else { return };
        let resource = slot.subject(&Part::Existence);
        let creation = self.ledger.get(&EntryKind::Drifted.key(resource, &key.detail));
        if let Some(creation) = creation.filter(|_| self.ledger.get(&key).is_none()) {
            self.insert(Entry { key, ..Entry::clone(creation) });
        }
    }

    /// Removes the fingerprint that this event has stored. Without an event, it stores the key as one.
    fn update_fingerprints(&mut self, key: EntryKey, seq: Seq) {
        let mut stored = Vec::from_iter(Slot::REPOSITORIES.entries(self.ledger).cloned());
        if seq > Seq(0) {
            stored.retain(|it| it.seq == seq);
            return self.remove(stored);
        }
        let (equal, mut others): (Vec<_>, Vec<_>) =
            stored.into_iter().partition(|it| it.key.subject == key.subject);
        self.remove(equal);
        others.sort_by_key(|it| it.seq);
        others.truncate(others.len().saturating_sub(FINGERPRINTS_MAX - 1));
        self.remove(others);
        let time_ms = time_ms(self.event);
        self.insert(Entry { time_ms, ..Entry::new(key, Seq(self.event.seq)) });
    }

    /// Returns true if the event creates a node, and needs no edit of its own: see `new_devices.rs`.
    fn defer_creation(&mut self) -> bool {
        let Some(Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Created(e)) })) =
            &self.event.body
        else {
            return false;
        };
        let is_deferred = self.level >= LEVEL_13
            && (!self.ledger.has_pipeline() || capacity(self.ledger) == 0)
            && Slot::node(CvlanId::of(&e.cvlan_id), &e.name).entries(self.ledger).next().is_none();
        if is_deferred && self.is_edit() && Slot::NEW_DEVICES.entries(self.ledger).next().is_none()
        {
            self.push(&Slot::NEW_DEVICES, &Part::Existence, Vec::new());
        }
        is_deferred
    }

    /// Any repository may name a deleted user, so the edit of that name never ends.
    fn depart(&mut self, old: &Version, Departure { groups, is_new }: &Departure) {
        let is_user = old.slot.kind == ResourceKind::User;
        let member = Fields::default().with("nodes", &old.id);
        for group in groups {
            self.update(
                &Slot::named(ResourceKind::Group, &group.name),
                &member,
                &Fields::default(),
            );
        }
        if *is_new {
            return self.clear(&old.slot);
        }
        self.delete(old);
        if !is_user && self.ledger.has_pipeline() {
            self.push(&old.slot, &Part::Predecessor(NodeId::of(&old.id)), vec![old.id.clone()]);
        }
        if is_user {
            let slot = Slot::deleted_user(old.fields.text(Part::Name.field()));
            self.push(&slot, &Part::Existence, vec![old.id.clone()]);
        }
    }

    fn is_edit(&self) -> bool {
        !is_report(self.event) && self.ledger.drift.as_ref().is_some_and(|it| !it.is_files)
    }

    /// An expired rule counts as absent, so its removal is no edit.
    fn record_policy(&mut self, before: &Policy, after: &Policy) {
        let mut sides =
            [differing_parts(before, Some(after)), differing_parts(after, Some(before))];
        let keys = BTreeSet::from_iter(sides.iter().flat_map(|it| it.keys()).cloned());
        for key @ (kind, id) in &keys {
            let is_live = |fields: &Fields| {
                fields.list("until").is_empty() || rule_of(id, fields).is_live(time_ms(self.event))
            };
            let [old, new] = sides.each_mut().map(|parts| {
                parts.remove(key).filter(is_live).and_then(|it| Version::new(*kind, id, it))
            });
            self.record(old, new);
        }
    }

    fn record(&mut self, old: Option<Version>, new: Option<Version>) {
        use ResourceKind::{Cvlan, Group, Node};
        match (old, new) {
            (Some(old), Some(new)) if old.slot == new.slot => {
                self.update(&new.slot, &old.fields, &new.fields)
            }
            (Some(old), Some(new)) if matches!(old.slot.kind, Cvlan | Group | Node) => {
                self.rename(&old, &new.slot);
                self.update(&new.slot, &old.fields, &new.fields);
            }
            (old, new) => {
                old.iter().for_each(|it| self.delete(it));
                new.iter().for_each(|it| self.create(it));
            }
        }
    }

    fn create(&mut self, new: &Version) {
        if !self.is_edit() || !is_creatable(new) {
            return self.clear_settings(&new.slot);
        }
        // The edits of an earlier deletion have the values that the files know.
        if self.record_existence(&new.slot, None) {
            self.update(&new.slot, &Fields::default(), &new.fields);
        }
    }

    fn delete(&mut self, old: &Version) {
        if !self.is_edit() || !is_creatable(old) || old.slot.was_empty(self.ledger) {
            self.clear_settings(&old.slot);
            if self.level >= LEVEL_13 && is_report(self.event) && old.fields.flag("approved") {
                self.push(&old.slot, &Part::Withdrawn, vec![old.id.clone()]);
            }
            return;
        }
        self.record_existence(&old.slot, Some(&old.id));
        self.update(&old.slot, &old.fields, &Fields::default());
    }

    /// The edits follow the resource. The name that the files know keeps an entry, because they would create it again.
    fn rename(&mut self, old: &Version, slot: &Slot) {
        let is_known =
            !old.slot.was_empty(self.ledger) && old.slot.stack(self.ledger, &Part::Name).is_empty();
        for edit in old.slot.edits(self.ledger) {
            if edit.part != Part::Existence || edit.entry.values.is_empty() {
                self.ledger.remove(&edit.entry.key);
                let key = EntryKind::Drifted.key(slot.subject(&edit.part), edit.event);
                self.ledger.insert(Entry { key, ..Entry::clone(&edit.entry) });
            }
        }
        let mut ended = slot.stack(self.ledger, &Part::Existence);
        ended.retain(|it| !self.is_edit() || it.values.contains(&old.id));
        self.remove(ended);
        if self.is_edit() && is_known {
            self.push(&old.slot, &Part::Existence, vec![old.id.clone()]);
        }
    }

    /// Returns true if the event cancels an earlier edit. Any id counts as the same resource.
    fn record_existence(&mut self, slot: &Slot, old_id: Option<&String>) -> bool {
        let is_cancelled =
            self.pop(slot, &Part::Existence, |value| value.is_empty() == old_id.is_some());
        if !is_cancelled {
            self.push(slot, &Part::Existence, Vec::from_iter(old_id.cloned()));
        }
        is_cancelled
    }

    fn update(&mut self, slot: &Slot, old: &Fields, new: &Fields) {
        let mut fields = old.compare(new, slot.kind);
        // A provider owns the users of its groups.
        let has_source = !new.list("source").is_empty();
        fields.retain(|it| !UNWRITTEN.contains(&&*it.field));
        fields.retain(|it| self.level >= LEVEL_13 || it.field != Part::Owner.field());
        fields.retain(|it| !has_source || it.field != "users");
        for PartChange { part, change } in split_into_parts(fields) {
            if !self.is_edit() {
                self.remove(slot.stack(self.ledger, &part));
            } else if !self
                .pop(slot, &part, |value| is_same_value(&change.field, value, &change.after))
            {
                self.push(slot, &part, change.before);
            }
        }
    }

    /// Removes the edit that replaced this value, and all later ones. Returns false if there is none.
    fn pop(&mut self, slot: &Slot, part: &Part, is_value: impl Fn(&[String]) -> bool) -> bool {
        let mut stack = slot.stack(self.ledger, part);
        let Some(first) = stack.iter().position(|it| is_value(&it.values)) else { return false };
        self.remove(stack.split_off(first));
        true
    }

    fn push(&mut self, slot: &Slot, part: &Part, values: Vec<String>) {
        let first_seq = self.ledger.drift.as_ref().map_or(self.event.seq, |it| it.first_seq);
        let key = EntryKind::Drifted.key(slot.subject(part), first_seq);
        if self.ledger.get(&key).is_some() {
            return;
        }
        let stack = slot.stack(self.ledger, part);
        if let Some(second) = stack.get(1).filter(|_| stack.len() >= STACK_MAX) {
            self.ledger.remove(&second.key);
        }
        let actor = self.event.actor.clone().unwrap_or_default();
        self.insert(Entry {
            time_ms: time_ms(self.event),
            author: if actor.name.is_empty() { actor.kind } else { actor.name },
            reason: self.event.reason.clone(),
            values,
            ..Entry::new(key, Seq(self.event.seq))
        });
    }

    /// A full ledger drops its oldest edits. Unless those created devices, [`Slot::FORGOTTEN`] takes their place.
    fn insert(&mut self, entry: Entry) {
        // The first round may only replace an edit with that one.
        for _ in 0..2 {
            let is_full = self.level >= LEVEL_13 && self.ledger.drifted_count() >= EDITS_MAX;
            let Some(oldest) = is_full.then(|| self.ledger.oldest_drifted().cloned()).flatten()
            else {
                break;
            };
            self.ledger.remove(&oldest.key);
            let is_device = |it: DriftEntry| it.slot.kind == ResourceKind::Node && it.is_creation();
            if !DriftEntry::of(&oldest).is_some_and(is_device) {
                self.clear(&Slot::FORGOTTEN);
                let subject = Slot::FORGOTTEN.subject(&Part::Existence);
                let key = EntryKind::Drifted.key(subject, &oldest.key.detail);
                self.ledger.insert(Entry {
                    key,
                    seq: Seq(self.event.seq),
                    ..Entry::clone(&oldest)
                });
            }
        }
        self.ledger.insert(entry);
    }

    /// A machine that is deleted and enrols again keeps the removals of its tags, unless the files replace it.
    fn clear_settings(&mut self, slot: &Slot) {
        if self.level < LEVEL_13 || slot.kind != ResourceKind::Node || !self.ledger.has_pipeline() {
            return self.clear(slot);
        }
        let keeps_tags = slot.stack(self.ledger, &Part::Existence).is_empty()
            && self.ledger.drift.as_ref().is_some_and(|it| !it.is_files);
        let ended = slot.edits(self.ledger).into_iter().filter(|it| match it.part {
            Part::Predecessor(_) => false,
            Part::Member(..) => !keeps_tags || it.entry.values.is_empty(),
            _ => true,
        });
        self.remove(ended.map(|it| it.entry).collect());
    }

    fn clear(&mut self, slot: &Slot) {
        self.remove(slot.entries(self.ledger).cloned().collect());
    }

    fn remove(&mut self, entries: Vec<Arc<Entry>>) {
        entries.iter().for_each(|it| self.ledger.remove(&it.key));
    }
}
