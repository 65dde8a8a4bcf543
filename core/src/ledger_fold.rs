//! Maintains each tenant's ledger. It reads events, so it sees every route that takes access away or gives it back.
//!
//! The matches are exhaustive: a new noun or event does not compile without a decision.

use crate::dns::{DnsName, NameKind};
use crate::event::{tenant_of, timestamp_ms};
use crate::id::{CommandId, CvlanId, GroupId, NameId, NodeId, RouteId, Seq, UserId};
use crate::nouns::node::app::{LOGGED_OUT, machine_entry};
use crate::nouns::node::subject_of;
use crate::nouns::node::token_of;
use crate::policy::rule::Effect;
use crate::policy::selector::Term;
use crate::state::ledger::{Entry, EntryKey, EntryKind, Ledger, Source};
use crate::state::{Approval, Node, Reached, Role, Route, State, Status, TenantState};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1;
use cvlan_proto::v1::event::Body;
use cvlan_proto::v1::{
    Event, change_event, group_event, name_event, node_event, policy_event, route_event, user_event,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Records an event that is about to be applied to the state.
pub(crate) fn observe(state: &mut State, event: &Event) {
    let id = tenant_of(event);
    let Some(tenant) = state.tenants.get(&id) else { return };
    let mut observer = Observer { state, tenant, event, ledger: tenant.ledger.clone() };
    observer.observe_body();

    let ledger = observer.ledger;
    if !Arc::ptr_eq(&ledger, &tenant.ledger)
        && let Some(tenant) = state.tenant_mut(id)
    {
        tenant.ledger = ledger;
    }
}

struct Observer<'a> {
    /// The state before the event.
    state: &'a State,
    tenant: &'a TenantState,
    event: &'a Event,
    ledger: Arc<Ledger>,
}

impl Observer<'_> {
    fn observe_body(&mut self) {
        if self.ledger.complete_after.is_none() {
            let is_new = self.tenant.events <= 1;
            Arc::make_mut(&mut self.ledger).complete_after =
                Some(Seq(if is_new { 0 } else { self.event.seq.saturating_sub(1) }));
        }

        let Some(body) = &self.event.body else { return };
        match body {
            Body::Node(e) => e.kind.iter().for_each(|kind| self.observe_node(kind)),
            Body::User(e) => e.kind.iter().for_each(|kind| self.observe_user(kind)),
            Body::Group(e) => e.kind.iter().for_each(|kind| self.observe_group(kind)),
            Body::Route(e) => e.kind.iter().for_each(|kind| self.observe_route(kind)),
            Body::Name(e) => e.kind.iter().for_each(|kind| self.observe_name(kind)),
            Body::Policy(e) => e.kind.iter().for_each(|kind| self.observe_policy(kind)),
            Body::Cvlan(e) => e.kind.iter().for_each(|kind| self.observe_cvlan(kind)),
            Body::Change(e) => e.kind.iter().for_each(|kind| self.observe_change(kind)),
            // No change set restores these.
            Body::Token(_)
            | Body::ApiKey(_)
            | Body::Site(_)
            | Body::Provider(_)
            | Body::Totp(_)
            | Body::Webhook(_)
            | Body::Member(_)
            | Body::Vrouter(_) => {}
            // These give no access by themselves.
            Body::System(_)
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

    fn observe_node(&mut self, kind: &node_event::Kind) {
        use node_event::Kind;
        if let Kind::Created(created) = kind {
            return self.observe_new_node(created);
        }
        let Some(node) = self.tenant.nodes.get(&NodeId::of(subject_of(kind))) else { return };
        match kind {
            Kind::Updated(e) => {
                if let Some(status) = &e.status {
                    self.observe_status(node, status);
                }
                if let Some(name) = e.name.as_ref().filter(|_| is_server(node)) {
                    self.hold_name(node);
                    self.release_name(node.cvlan, name);
                    self.accept_name(node);
                }
            }
            Kind::ConfigIssued(e) => {
                if let Some(key) = e.wg_public_key.as_ref().filter(|key| **key != node.wg_key) {
                    self.lift_wg_key(key);
                    self.record_replaced_key(node);
                }
            }
            Kind::TagsChanged(e) => self.observe_tags(node, &e.tags),
            Kind::Deleted(e) => self.observe_deleted_node(node, e.lost()),
            // `replacements` keeps the earlier machine out.
            Kind::Replaced(_) | Kind::Approved(_) | Kind::OwnerChanged(_) => self.accept_name(node),
            Kind::Created(_)
            | Kind::EndpointsChanged(_)
            | Kind::KeyRenewed(_)
            | Kind::KeyExpiring(_)
            | Kind::KeyExpired(_)
            | Kind::LoggedIn(_)
            | Kind::LoggedOut(_)
            | Kind::AddressChanged(_) => {}
        }
    }

    fn record_replaced_key(&mut self, node: &Node) {
        let is_actor = |owner: &String| self.event.actor.as_ref().is_some_and(|it| it.id == *owner);
        let values = Vec::from_iter(node.owner.map(|it| it.text()).filter(is_actor));
        let entry = self.entry(EntryKind::KeyReplaced.key(node.id, BASE64.encode(node.wg_key)));
        self.insert(Entry { values, ..entry });
    }

    fn observe_new_node(&mut self, created: &v1::NodeCreated) {
        if self.ledger.is_empty() {
            return;
        }
        self.lift_wg_key(&created.wg_public_key);
        self.lift_all(&created.node_id, &[EntryKind::Lost, EntryKind::Deleted, EntryKind::Owned]);

        let has_owner = created.authorization.as_ref().is_some_and(|it| !it.owner_id.is_empty());
        if has_owner || created.ephemeral() {
            return;
        }
        let was_known = self.release_name(CvlanId::of(&created.cvlan_id), &created.name);
        let token = token_of(created).filter(|_| created.restored.is_none());
        let token = token.and_then(|id| self.tenant.tokens.get(&id));
        if was_known && token.is_some_and(|it| it.node_name().is_none()) {
            self.record(EntryKind::NameUnaccepted.key(&created.node_id, ""));
        }
    }

    fn observe_status(&mut self, node: &Node, status: &str) {
        let key = EntryKind::Disabled.key(node.id, "");
        // A disabled node is restored by two events. Its revocation is still the original one.
        let is_restore = self.source() != Source::Command && node.revision.0 + 1 == self.event.seq;
        if status == Status::Active.as_str() {
            self.lift(&key);
        } else if !is_restore || self.ledger.get(&key).is_none() {
            self.record(key);
        }
    }

    fn observe_tags(&mut self, node: &Node, tags: &[String]) {
        for tag in node.tags.iter().filter(|it| !tags.contains(it)) {
            self.lift(&EntryKind::TagRestricted.key(node.id, tag));
            if !self.is_restricted(&Term::Tag(tag.as_str().into())) {
                self.record(EntryKind::TagRemoved.key(node.id, tag));
            }
        }
        for tag in tags.iter().filter(|it| !node.tags.contains(it)) {
            self.lift(&EntryKind::TagRemoved.key(node.id, tag));
            if self.is_restricted(&Term::Tag(tag.as_str().into())) {
                self.record(EntryKind::TagRestricted.key(node.id, tag));
            }
        }
    }

    fn is_restricted(&self, term: &Term) -> bool {
        self.tenant
            .policy
            .as_ref()
            .is_some_and(|it| it.rules.values().any(|rule| rule.restricts(term)))
    }

    fn observe_deleted_node(&mut self, node: &Node, is_lost: bool) {
        let disabled = EntryKind::Disabled.key(node.id, "");
        if let Some(app) = node
            .app()
            .filter(|_| is_lost || node.status == Status::Disabled && !node.is_ephemeral())
        {
            self.insert(Entry {
                is_pinned: true,
                ..self.entry(machine_entry(&app.machine_key, node.id))
            });
        }
        if node.status != Status::Disabled || node.is_ephemeral() {
            self.lift(&disabled);
        } else if self.ledger.get(&disabled).is_none() {
            self.insert(Entry::new(disabled, node.revision));
        }
        if node.reached == Reached::AsGateway || node.is_ephemeral() && !is_lost {
            return;
        }

        if let Some(owner) = node.owner {
            self.record(EntryKind::Owned.key(node.id, owner));
        }
        if is_server(node) {
            self.hold_name(node);
        }

        // This entry leads from the key to the node's revocations.
        let is_pinned =
            is_lost || self.ledger.of_subject(node.id.text()).any(|it| it.is_revocation());
        let config =
            node.details.config().filter(|_| is_pinned).map(|it| Box::new(it.config.clone()));
        let kind = if is_lost { EntryKind::Lost } else { EntryKind::Deleted };
        self.insert(Entry {
            is_pinned,
            config,
            values: Vec::from_iter(node.is_logged_out().then(|| LOGGED_OUT.to_owned())),
            ..self.entry(kind.key(node.id, BASE64.encode(node.wg_key)))
        });
    }

    fn lift_wg_key(&mut self, key: &[u8]) {
        if let Some(entry) = self.tenant.ledger.of_wg_key(key) {
            self.lift(&entry.key);
        }
    }

    fn hold_name(&mut self, node: &Node) {
        self.insert(Entry {
            values: node.tags.to_vec(),
            ..self.entry(EntryKind::NameHeld.key(node.cvlan, &node.name))
        });
    }

    /// Returns true if the name was held or awaited.
    fn release_name(&mut self, cvlan: CvlanId, name: &str) -> bool {
        let was_held = self.lift(&EntryKind::NameHeld.key(cvlan, name));
        self.lift(&EntryKind::NameAwaited.key(cvlan, name)) || was_held
    }

    fn accept_name(&mut self, node: &Node) {
        self.lift(&EntryKind::NameUnaccepted.key(node.id, ""));
    }

    fn observe_user(&mut self, kind: &user_event::Kind) {
        use user_event::Kind;
        match kind {
            Kind::RoleChanged(e) => self.observe_role(e),
            Kind::Disabled(e) => self.record(EntryKind::UserDisabled.key(&e.user_id, "")),
            Kind::Enabled(e) => self.lift_all(&e.user_id, &[EntryKind::UserDisabled]),
            Kind::Deleted(e) => {
                self.lift_all(&e.user_id, &[EntryKind::UserDisabled, EntryKind::Demoted]);
                let user =
                    self.state.users.get(&UserId::of(&e.user_id)).filter(|it| it.is_deactivated());
                if let Some(identity) =
                    user.and_then(|it| it.identity.as_ref()).filter(|it| !it.subject.is_empty())
                {
                    self.record(EntryKind::UserDeleted.key(identity.provider, &identity.subject));
                }
            }
            Kind::Linked(e) => {
                if let Some(identity) = &e.identity {
                    self.lift(
                        &EntryKind::UserDeleted.key(&identity.provider_id, &identity.subject),
                    );
                }
            }
            Kind::Created(_)
            | Kind::PasswordChanged(_)
            | Kind::SessionEnded(_)
            | Kind::LoggedIn(_)
            | Kind::Provisioned(_) => {}
        }
    }

    fn observe_role(&mut self, changed: &v1::UserRoleChanged) {
        let Some(user) = self.state.users.get(&UserId::of(&changed.user_id)) else { return };
        let Some(role) = Role::of(&changed.role) else { return };
        let values = vec![changed.role.clone()];
        if role == user.role {
            for entry in self.tenant.ledger.demotions_undone(user.id, Role::Superadmin) {
                self.insert(Entry {
                    values: entry.values.clone(),
                    ..self.entry(entry.key.clone())
                });
            }
        }
        if role.rank() < user.role.rank() {
            let entry = self.entry(EntryKind::Demoted.key(user.id, user.role.as_str()));
            let source = Source::parse(changed.cause()).unwrap_or(entry.source);
            return self.insert(Entry { source, values, ..entry });
        }

        for entry in self.tenant.ledger.demotions_undone(user.id, role) {
            self.lift(&entry.key);
            if Role::of(&entry.key.detail).is_some_and(|former| role.rank() < former.rank()) {
                self.insert(Entry { values: values.clone(), ..Entry::clone(entry) });
            }
        }
    }

    fn observe_group(&mut self, kind: &group_event::Kind) {
        use group_event::Kind;
        match kind {
            Kind::Created(e) => {
                for id in e.node_ids.iter().chain(&e.user_ids) {
                    self.lift(&EntryKind::MemberRemoved.key(&e.name, id));
                }
            }
            Kind::Updated(e) => self.observe_group_update(e),
            Kind::Deleted(e) => {
                let Some(group) = self.tenant.groups.get(&GroupId::of(&e.group_id)) else { return };
                let users = group.users.iter().filter(|_| group.source.is_none()).map(UserId::text);
                for id in group.nodes.iter().map(NodeId::text).chain(users) {
                    self.record(EntryKind::MemberRemoved.key(&group.name, id));
                }
                self.lift(&EntryKind::SourceLost.key(group.id, ""));
            }
        }
    }

    fn observe_group_update(&mut self, updated: &v1::GroupUpdated) {
        let Some(group) = self.tenant.groups.get(&GroupId::of(&updated.group_id)) else { return };
        let name = updated.name.as_deref().unwrap_or(&group.name);
        if updated.name.is_some() {
            for entry in self.tenant.ledger.of_subject(group.name.to_string()).filter(|it| {
                matches!(it.key.kind, EntryKind::MemberRemoved | EntryKind::MemberRestricted)
            }) {
                self.lift(&entry.key);
                self.insert(Entry {
                    key: entry.key.kind.key(name, &entry.key.detail),
                    ..Entry::clone(entry)
                });
            }
        }

        // No change set edits the users of a provider's group.
        let users = updated.removed_user_ids.iter().filter(|_| group.source.is_none());
        for id in updated.removed_node_ids.iter().chain(users) {
            self.lift(&EntryKind::MemberRestricted.key(name, id));
            self.record(EntryKind::MemberRemoved.key(name, id));
        }
        for id in updated.added_node_ids.iter().chain(&updated.added_user_ids) {
            self.lift(&EntryKind::MemberRemoved.key(name, id));
        }

        if self.is_restricted(&Term::Group(group.id)) {
            let users = updated.added_user_ids.iter().filter(|_| group.source.is_none());
            for id in updated.added_node_ids.iter().chain(users) {
                self.record(EntryKind::MemberRestricted.key(name, id));
            }
        }

        let lost = EntryKind::SourceLost.key(group.id, "");
        if updated.source.as_ref().is_some_and(|it| it.provider_id.is_empty()) {
            self.record(lost);
        } else if updated.source.is_some() || !updated.added_user_ids.is_empty() {
            self.lift(&lost);
        }
    }

    fn observe_cvlan(&mut self, kind: &v1::cvlan_event::Kind) {
        let v1::cvlan_event::Kind::Updated(updated) = kind else { return };
        let Some(cvlan) = self.tenant.cvlans.get(&CvlanId::of(&updated.cvlan_id)) else { return };
        let approval = Approval::of(updated.approval()).map(|it| it > cvlan.record.approval);
        let self_service = updated.self_service.map(|is_on| !is_on);
        for (kind, tightens) in [
            (EntryKind::ApprovalRequired, approval),
            (EntryKind::SelfServiceEnded, self_service),
            (EntryKind::AppsEnded, updated.apps.map(|is_on| !is_on)),
        ] {
            match tightens {
                Some(true) => self.record(kind.key(&updated.cvlan_id, "")),
                Some(false) => self.lift_all(&updated.cvlan_id, &[kind]),
                None => {}
            }
        }
    }

    fn observe_route(&mut self, kind: &route_event::Kind) {
        use route_event::Kind;
        let routes = &self.tenant.routes;
        let key_of = |route: &Route| EntryKind::RouteDeleted.key(route.via, route.prefix);
        match kind {
            // A machine advertises a deleted route again, which lifts nothing.
            Kind::Created(e) if e.offered => {}
            Kind::Created(e) => {
                self.lift(&EntryKind::RouteDeleted.key(&e.node_id, &e.prefix));
            }
            Kind::Updated(e) => {
                if let Some(route) = routes
                    .get(&RouteId::of(&e.route_id))
                    .filter(|_| e.approved() || e.prefix.is_some())
                {
                    let prefix = e.prefix().parse().unwrap_or(route.prefix);
                    self.lift(&EntryKind::RouteDeleted.key(route.via, prefix));
                }
            }
            Kind::Deleted(e) => {
                if let Some(route) =
                    routes.get(&RouteId::of(&e.route_id)).filter(|it| !it.awaits_approval)
                {
                    self.record(key_of(route));
                }
            }
        }
    }

    /// An entry counts only while its name does not exist, so a creation need not lift it.
    fn observe_name(&mut self, kind: &name_event::Kind) {
        if let name_event::Kind::Deleted(e) = kind
            && let Some(name) = self.tenant.names.get(NameId::of(&e.name_id))
        {
            let kind = match name.kind() {
                NameKind::Record => EntryKind::RecordDeleted,
                NameKind::Domain => EntryKind::DomainDeleted,
            };
            self.record(kind.key(name.cvlan, DnsName::stored(&name.name)));
        }
    }

    fn observe_policy(&mut self, kind: &policy_event::Kind) {
        let policy_event::Kind::Changed(change) = kind;
        let policy = self.tenant.policy();
        let now_ms = self.event.time.as_ref().map_or(0, timestamp_ms);
        let mut ended = BTreeMap::new();
        for rule in change.ended.iter().filter_map(|it| policy.rules.get(&it.number)) {
            self.lift(&EntryKind::DenyAdded.key(&rule.name, ""));
            self.lift(&EntryKind::AllowNarrowed.key(&rule.name, ""));
            ended.insert(&*rule.name, rule);
            if rule.effect == Effect::Allow && rule.is_live(now_ms) {
                self.record(EntryKind::AllowDeleted.key(&rule.name, ""));
            }
        }
        for rule in change.added.iter().filter_map(|it| it.rule.as_ref()) {
            self.lift(&EntryKind::AllowDeleted.key(&rule.name, ""));
            if !rule.deny.is_empty() {
                self.record(EntryKind::DenyAdded.key(&rule.name, ""));
            } else if ended
                .get(&*rule.name)
                .is_some_and(|old| is_narrowed(&old.to_proto(Term::to_string), rule))
            {
                self.record(EntryKind::AllowNarrowed.key(&rule.name, ""));
            }
        }
    }

    fn observe_change(&mut self, kind: &change_event::Kind) {
        use change_event::Kind;
        let command = CommandId::of(&self.event.command_id);
        let source = match kind {
            Kind::Applied(e) => {
                Arc::make_mut(&mut self.ledger).outline =
                    e.acknowledged.as_ref().map_or(0, |it| it.outline);
                e.acknowledged.iter().flat_map(|it| &it.items).for_each(|it| self.acknowledge(it));
                Source::File
            }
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

    fn acknowledge(&mut self, reference: &v1::LedgerReference) {
        let Some(key) = EntryKey::from_reference(reference) else { return };
        let seq = Seq(reference.seq);
        match (key.kind, self.tenant.ledger.get(&key)) {
            (EntryKind::NameAwaited, _) => self.record(key),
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

fn is_server(node: &Node) -> bool {
    node.owner.is_none() && !node.is_ephemeral()
}

/// Returns true if an allow lost a port or a selector, or gained an exception or an end. It may have gained others.
fn is_narrowed(old: &v1::PolicyRule, new: &v1::PolicyRule) -> bool {
    let loses = |old: &[String], new: &[String]| {
        !new.iter().any(|it| it == "any" || it == "all") && old.iter().any(|it| !new.contains(it))
    };
    let pairs = [
        (&old.allow, &new.allow),
        (&old.from, &new.from),
        (&old.to, &new.to),
        (&new.except, &old.except),
        (&new.to_except, &old.to_except),
    ];
    old.deny.is_empty()
        && (pairs.iter().any(|(a, b)| loses(a, b)) || old.until.is_none() && new.until.is_some())
}
