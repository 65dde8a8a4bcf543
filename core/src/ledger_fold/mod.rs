//! Maintains each tenant's ledger. It reads events, so it sees every route that takes access away or gives it back.
//!
//! The matches are exhaustive: a new noun or event does not compile without a decision. The ledger is part of the state's
//! digest, so what a released level records never changes.

mod dns;
mod edits;
mod former_versions;
mod helpdesk;
mod level_9;
mod nodes;
mod replay;
mod routes;
mod users;

use crate::auth::access::role_of_author;
use crate::event::{LEVEL_10, LEVEL_11, tenant_of, timestamp_ms};
use crate::id::{CommandId, GroupId, Seq};
use crate::state::ledger::{Entry, EntryKey, EntryKind, Ledger, Source};
use crate::state::{Role, State, TenantState};
use cvlan_proto::v1;
use cvlan_proto::v1::event::Body;
use cvlan_proto::v1::{Event, change_event, group_event, policy_event};
use std::sync::Arc;

use replay::observe_completion;
pub(crate) use replay::{complete_ledger, convert_ledgers, missing_entries};

/// Records an event that is about to be applied to the state, as this feature level does.
pub(crate) fn observe(state: &mut State, event: &Event, level: u32) {
    observe_completion(state, event);
    let id = tenant_of(event);
    let Some(tenant) = state.tenants.get(&id) else { return };
    let mut observer = Observer { state, tenant, event, level, ledger: tenant.ledger.clone() };
    observer.observe_body();

    let ledger = observer.ledger;
    if !Arc::ptr_eq(&ledger, &tenant.ledger)
        && let Some(tenant) = state.tenant_mut(id)
    {
        tenant.ledger = ledger;
    }
}

impl TenantState {
    /// Returns false for a tenant with events below feature level 10, until the leader has replayed them.
    pub fn has_complete_ledger(&self) -> bool {
        self.ledger.is_complete || self.events <= 1
    }
}

struct Observer<'a> {
    /// The state before the event.
    state: &'a State,
    tenant: &'a TenantState,
    event: &'a Event,
    level: u32,
    ledger: Arc<Ledger>,
}

impl Observer<'_> {
    fn observe_body(&mut self) {
        if self.ledger.complete_after.is_none() {
            let is_new = self.tenant.events <= 1;
            let ledger = Arc::make_mut(&mut self.ledger);
            ledger.complete_after =
                Some(Seq(if is_new { 0 } else { self.event.seq.saturating_sub(1) }));
            ledger.is_complete = is_new && self.level >= LEVEL_10;
        }

        let Some(body) = &self.event.body else { return };
        if let Body::Policy(v1::PolicyEvent { kind: Some(policy_event::Kind::Changed(e)) }) = body
            && let Some(references) = &e.acknowledged
        {
            self.observe_file(Some(references));
        }
        if self.level >= LEVEL_10 {
            self.observe_edits(body);
        } else {
            self.observe_level_9(body);
        }
        self.observe_known_credentials(body);
        match body {
            Body::Node(e) => e.kind.iter().for_each(|kind| self.observe_node(kind)),
            Body::User(e) => e.kind.iter().for_each(|kind| self.observe_user(kind)),
            Body::Group(e) => e.kind.iter().for_each(|kind| self.observe_group_source(kind)),
            Body::Change(e) => e.kind.iter().for_each(|kind| self.observe_change(kind)),
            Body::Route(e) => e.kind.iter().for_each(|kind| self.observe_refused_route(kind)),
            // No change set restores these.
            Body::Token(_)
            | Body::ApiKey(_)
            | Body::Site(_)
            | Body::Provider(_)
            | Body::Totp(_)
            | Body::Webhook(_)
            | Body::Member(_)
            | Body::Relay(_)
            | Body::Vrouter(_) => {}
            // These have no key and no identity.
            Body::System(_)
            | Body::Cvlan(_)
            | Body::Name(_)
            | Body::Policy(_)
            | Body::Tenant(_)
            | Body::Gateway(_)
            | Body::Presence(_)
            | Body::Rollout(_) => {}
        }
    }

    fn source(&self) -> Source {
        let own =
            self.ledger.change_set.filter(|(id, _)| *id == CommandId::of(&self.event.command_id));
        own.map_or(Source::Command, |(_, source)| source)
    }

    fn entry(&self, key: EntryKey) -> Entry {
        let actor = self.event.actor.clone().unwrap_or_default();
        let entry = Entry::new(key, Seq(self.event.seq));
        let source = self.source();
        let is_acknowledged = match source {
            Source::File => entry.key.kind != EntryKind::KeyReplaced,
            // The next attempt of the same change needs no option.
            Source::Rollback => !entry.is_revocation(),
            Source::Command | Source::Revert | Source::Directory | Source::Login => false,
        };
        Entry {
            time_ms: self.event.time.as_ref().map_or(0, timestamp_ms),
            command: CommandId::of(&self.event.command_id),
            author: if actor.name.is_empty() { actor.kind } else { actor.name },
            reason: self.event.reason.clone(),
            source,
            is_acknowledged,
            outline: if is_acknowledged { self.ledger.outline } else { 0 },
            ..entry
        }
    }

    fn insert(&mut self, entry: Entry) {
        Arc::make_mut(&mut self.ledger).insert(entry);
    }

    fn record(&mut self, key: EntryKey) {
        self.insert(self.entry(key));
    }

    /// Returns the revocations that are in force, and stores those that only the node's or user's record shows.
    fn store_revocations(&mut self, subject: &str, kind: EntryKind) -> Vec<Arc<Entry>> {
        let in_force = self.state.revocations_of(self.tenant.record.id, subject, kind);
        for entry in &in_force {
            if self.tenant.ledger.get(&entry.key) != Some(entry) {
                self.insert(Entry::clone(entry));
            }
        }
        in_force
    }

    /// Adds a revocation to those in force. A provider's replaces its earlier one.
    fn add_revocation(&mut self, entry: Entry) {
        if self.level < LEVEL_11 {
            return self.insert(entry);
        }
        let mut in_force = self.store_revocations(&entry.key.subject, entry.key.kind);
        if in_force.is_empty() {
            // A node that was restored as active still has the entries from before its deletion.
            self.lift_all(&entry.key.subject, &[entry.key.kind]);
        }
        for earlier in
            in_force.extract_if(.., |it| it.is_from_provider() && it.source == entry.source)
        {
            self.lift(&earlier.key);
        }
        self.insert(entry.with_role(role_of_author(self.state, self.event)).beside(&in_force));
    }

    fn lift_revocation(&mut self, subject: &str, event: u64) {
        for kind in EntryKind::REPEATABLE {
            for entry in self.store_revocations(subject, kind).iter().filter(|it| it.seq.0 == event)
            {
                self.lift(&entry.key);
            }
        }
    }

    /// Returns true if the ledger had the entry.
    fn lift(&mut self, key: &EntryKey) -> bool {
        let exists = self.ledger.get(key).is_some();
        if exists {
            Arc::make_mut(&mut self.ledger).remove(key);
        }
        exists
    }

    fn lift_all(&mut self, subject: &str, kinds: &[EntryKind]) {
        for entry in self
            .tenant
            .ledger
            .of_subject(subject.to_owned())
            .filter(|it| kinds.contains(&it.key.kind))
        {
            self.lift(&entry.key);
        }
    }

    fn observe_group_source(&mut self, kind: &group_event::Kind) {
        let tenant = self.tenant;
        match kind {
            group_event::Kind::Created(_) => {}
            group_event::Kind::Updated(e) => {
                let Some(group) = tenant.groups.get(&GroupId::of(&e.group_id)) else { return };
                let lost = EntryKind::SourceLost.key(group.id, "");
                let removal = e.source.as_ref().filter(|it| it.provider_id.is_empty());
                if let Some(source) =
                    group.source.as_ref().filter(|_| removal.is_some_and(|it| it.provisioned()))
                {
                    let values = vec![
                        source.provider.text(),
                        source.value.to_string(),
                        source.external_id.to_string(),
                    ];
                    self.insert(Entry { values, is_pinned: true, ..self.entry(lost) });
                } else if removal.is_some() {
                    self.record(lost);
                } else if e.source.is_some() || !e.added_user_ids.is_empty() {
                    self.lift(&lost);
                }
            }
            group_event::Kind::Deleted(e) => {
                self.lift(&EntryKind::SourceLost.key(GroupId::of(&e.group_id), ""));
            }
        }
    }

    fn observe_change(&mut self, kind: &change_event::Kind) {
        use change_event::Kind;
        let command = CommandId::of(&self.event.command_id);
        let source = match kind {
            Kind::Applied(e) => return self.observe_file(e.acknowledged.as_ref()),
            Kind::Reverted(_) => Source::Revert,
            Kind::RolledBack(_) => Source::Rollback,
            Kind::Pending(e) => {
                for entry in self.tenant.ledger.newest().take_while(|it| it.command == command) {
                    self.insert(Entry { timer: e.change_id, ..Entry::clone(entry) });
                }
                return;
            }
            Kind::Confirmed(_) => return,
        };
        Arc::make_mut(&mut self.ledger).change_set = Some((command, source));
    }

    fn observe_file(&mut self, references: Option<&v1::LedgerReferences>) {
        Arc::make_mut(&mut self.ledger).outline = references.map_or(0, |it| it.outline);
        references.iter().flat_map(|it| &it.items).for_each(|it| self.acknowledge(it));
        let command = CommandId::of(&self.event.command_id);
        Arc::make_mut(&mut self.ledger).change_set = Some((command, Source::File));
    }

    /// A file repeats a revocation, which may have ended since the plan. The key of a demotion has the file's role.
    fn add_file_revocation(&mut self, key: EntryKey) {
        let entry = Entry {
            source: Source::File,
            is_acknowledged: true,
            outline: self.ledger.outline,
            ..self.entry(key)
        };
        if let Some(role) = Role::of(&entry.key.detail) {
            self.repeat_demotion(entry, role);
        } else if !self.store_revocations(&entry.key.subject, entry.key.kind).is_empty() {
            self.add_revocation(entry);
        }
    }

    fn acknowledge(&mut self, reference: &v1::LedgerReference) {
        let Some(key) = EntryKey::from_reference(reference) else { return };
        let seq = Seq(reference.seq);
        if self.level >= LEVEL_10 && self.acknowledge_edit(&key, seq) {
            return;
        }
        match (key.kind, self.tenant.ledger.get(&key)) {
            (EntryKind::NameAwaited, _) => self.record(key),
            (EntryKind::Disabled | EntryKind::Demoted, _)
                if seq == Seq(0) && self.level >= LEVEL_11 =>
            {
                self.add_file_revocation(key);
            }
            // A saved plan knows only the earlier entry.
            (_, Some(entry)) if entry.seq != seq => {}
            (EntryKind::NameUnaccepted, _) => {
                self.lift(&key);
            }
            (_, Some(entry)) => self.insert(Entry {
                is_acknowledged: true,
                outline: self.ledger.outline,
                ..Entry::clone(entry)
            }),
            // The node was disabled before the ledger began.
            (EntryKind::Disabled, None) => self.insert(Entry {
                is_acknowledged: true,
                outline: self.ledger.outline,
                ..Entry::new(key, seq)
            }),
            (_, None) => {}
        }
    }
}
