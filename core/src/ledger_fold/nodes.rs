//! Records the revocations of nodes and their keys, and the names that are withheld from new machines.

use super::Observer;
use crate::event::{LEVEL_10, LEVEL_11, LEVEL_14};
use crate::id::{CvlanId, NodeId};
use crate::nouns::node::app::{LOGGED_OUT, machine_entry};
use crate::nouns::node::authorization::KEY_EXPIRED;
use crate::nouns::node::{subject_of, token_of};
use crate::state::ledger::{Entry, EntryKind, Setting, Source};
use crate::state::{Node, Reached, Status, Token};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{self, node_event};

/// The field of a node under which the ledger keeps the entry that the node's creation undid.
const UNDONE: &str = "undone";

impl Observer<'_> {
    pub(super) fn observe_node(&mut self, kind: &node_event::Kind) {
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
                if let Some(event) = e.lifted_revocation {
                    self.lift_revocation(&e.node_id, event);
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
            Kind::Deleted(e) => {
                self.observe_deleted_node(node, e.lost());
                self.restore_undone_entry(node);
            }
            // `replacements` keeps the earlier machine out.
            Kind::Replaced(_) | Kind::Approved(_) | Kind::OwnerChanged(_) => self.accept_name(node),
            Kind::Created(_)
            | Kind::TagsChanged(_)
            | Kind::EndpointsChanged(_)
            | Kind::KeyRenewed(_)
            | Kind::KeyExpiring(_)
            | Kind::Verified(_)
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
        if self.level >= LEVEL_10 {
            self.inherit_disabling(created);
            self.keep_undone_entry(created);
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
        // An administrator made a single-use token for the one machine that has it.
        let is_shared = |token: &Token| {
            token.node_name().is_none() && (token.max_uses > 1 || self.level < LEVEL_10)
        };
        if was_known && token.is_some_and(|it| is_shared(it)) {
            self.record(EntryKind::NameUnaccepted.key(&created.node_id, ""));
        }
    }

    /// A file that creates a disabled device again does not become the author of its revocation.
    fn inherit_disabling(&mut self, created: &v1::NodeCreated) {
        let ledger = &self.tenant.ledger;
        let former = ledger.of_wg_key(&created.wg_public_key).map(|it| &it.key.subject);
        for entry in former.into_iter().flat_map(|id| ledger.of_kind(id, EntryKind::Disabled)) {
            let key = EntryKind::Disabled.key(&created.node_id, &entry.key.detail);
            self.insert(Entry { key, ..Entry::clone(&entry) });
        }
    }

    /// A timer may roll this change set back, so the key's entry stays, like an overwritten edit. Its values begin with its own key.
    fn keep_undone_entry(&mut self, created: &v1::NodeCreated) {
        let undone = self.tenant.ledger.of_wg_key(&created.wg_public_key);
        let is_change_set = matches!(self.source(), Source::File | Source::Revert);
        let Some(entry) = undone.filter(|it| is_change_set && !it.is_acknowledged) else { return };
        let own_key =
            [entry.key.subject.as_str(), entry.key.kind.as_str(), entry.key.detail.as_str()];
        self.insert(Entry {
            key: Setting::new("node", &created.node_id).field(UNDONE),
            values: own_key.map(str::to_owned).into_iter().chain(entry.values.clone()).collect(),
            is_acknowledged: true,
            timer: 0,
            ..Entry::clone(entry)
        });
    }

    fn restore_undone_entry(&mut self, node: &Node) {
        let kept = self.tenant.ledger.get(&Setting::new("node", node.id).field(UNDONE));
        let Some(kept) = kept else { return };
        self.lift(&kept.key);
        if self.source() == Source::Rollback
            && let [subject, kind, wg_key, values @ ..] = kept.values.as_slice()
            && let Some(kind) = EntryKind::parse(kind)
        {
            self.insert(Entry {
                key: kind.key(subject, wg_key),
                values: values.to_vec(),
                is_acknowledged: false,
                ..Entry::clone(kept)
            });
        }
    }

    fn observe_status(&mut self, node: &Node, status: &str) {
        let key = EntryKind::Disabled.key(node.id, "");
        // A disabled node is restored by two events. Its revocation is still the original one.
        let is_restore = self.source() != Source::Command && node.revision.0 + 1 == self.event.seq;
        let is_repeat = self.level >= LEVEL_11 && node.status == Status::Disabled;
        if status == Status::Active.as_str() {
            self.lift_all(&key.subject, &[key.kind]);
        } else if is_repeat || !is_restore || self.ledger.of_kind(&key.subject, key.kind).is_empty()
        {
            self.add_revocation(self.entry(key));
        }
    }

    fn observe_deleted_node(&mut self, node: &Node, is_lost: bool) {
        if let Some(app) = node
            .app()
            .filter(|_| is_lost || node.status == Status::Disabled && !node.is_ephemeral())
        {
            self.insert(Entry {
                is_pinned: true,
                ..self.entry(machine_entry(&app.machine_key, node.id))
            });
        }
        // A node that was restored as active still has the entries from before its deletion. They count again after a rollback.
        let is_rollback = self.level >= LEVEL_14 && self.source() == Source::Rollback;
        if node.status != Status::Disabled && !is_rollback || node.is_ephemeral() {
            self.lift_all(&node.id.text(), &[EntryKind::Disabled]);
        } else {
            self.store_revocations(&node.id.text(), EntryKind::Disabled);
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
        let is_expired = self.level >= LEVEL_10 && node.details.authorization().is_expired;
        let values =
            [node.is_logged_out().then_some(LOGGED_OUT), is_expired.then_some(KEY_EXPIRED)];
        let kind = if is_lost { EntryKind::Lost } else { EntryKind::Deleted };
        self.insert(Entry {
            is_pinned,
            config,
            values: values.into_iter().flatten().map(str::to_owned).collect(),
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
}

fn is_server(node: &Node) -> bool {
    node.owner.is_none() && !node.is_ephemeral()
}
