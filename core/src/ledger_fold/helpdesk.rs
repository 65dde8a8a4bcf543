//! Records the credentials that the help desk may hold: a password that it has set, and the keys that were added with it.

use super::Observer;
use crate::auth::access::{administrator_behind, role_of_author};
use crate::id::NodeId;
use crate::nouns::node::token_of;
use crate::state::ledger::{EntryKey, Source};
use crate::state::{Role, Status};
use cvlan_proto::v1::{self, event::Body, node_event, token_event, user_event};

impl Observer<'_> {
    pub(super) fn observe_known_credentials(&mut self, body: &Body) {
        match body {
            Body::User(v1::UserEvent { kind: Some(kind) }) => self.observe_password(kind),
            _ if self.ledger.is_empty() => {}
            Body::Node(v1::NodeEvent { kind: Some(kind) }) => self.observe_node_key(kind),
            Body::Token(v1::TokenEvent { kind: Some(kind) }) => self.observe_own_token(kind),
            _ => {}
        }
    }

    fn observe_password(&mut self, kind: &user_event::Kind) {
        use user_event::Kind;
        match kind {
            // The help desk can make the user's own change with the password that it knows.
            Kind::PasswordChanged(e) if e.user_id == self.actor_id() => {}
            Kind::PasswordChanged(e)
                if role_of_author(self.state, self.event) == Some(Role::Helpdesk) =>
            {
                self.record(EntryKey::known_password(&e.user_id));
            }
            Kind::PasswordChanged(v1::UserPasswordChanged { user_id, .. })
            | Kind::Linked(v1::UserLinked { user_id, .. })
            | Kind::Deleted(v1::UserDeleted { user_id }) => {
                self.lift(&EntryKey::known_password(user_id));
            }
            _ => {}
        }
    }

    /// A token outlasts the password that it was requested with.
    fn observe_own_token(&mut self, kind: &token_event::Kind) {
        if let token_event::Kind::Created(e) = kind
            && self.may_be_helpdesk()
        {
            self.record(EntryKey::known_key(&e.token_id));
        } else if let token_event::Kind::Deleted(e) = kind {
            self.lift(&EntryKey::known_key(&e.token_id));
        }
    }

    /// A deleted node keeps its entry, because a revert can restore its key.
    fn observe_node_key(&mut self, kind: &node_event::Kind) {
        use node_event::Kind;
        match kind {
            Kind::Created(e) => {
                let token = token_of(e).and_then(|id| self.ledger.get(&EntryKey::known_key(id)));
                if token.is_some() || self.may_be_helpdesk() {
                    self.record(EntryKey::known_key(&e.node_id));
                }
            }
            Kind::ConfigIssued(e) if self.may_be_helpdesk() => {
                let node = self.tenant.nodes.get(&NodeId::of(&e.node_id));
                if node.zip(e.wg_public_key.as_ref()).is_some_and(|(it, key)| *key != it.wg_key) {
                    self.record(EntryKey::known_key(&e.node_id));
                }
            }
            // An approval is routine, and confirms nothing.
            Kind::Updated(e) if e.status() == Status::Active.as_str() => {
                self.confirm_key(&e.node_id);
            }
            _ => {}
        }
    }

    fn confirm_key(&mut self, node: &str) {
        let actor = self.event.actor.as_ref();
        let administrator = administrator_behind(self.state, actor, self.tenant.record.id);
        if self.source() == Source::Command && administrator.is_some_and(|it| !it.is_nil()) {
            self.lift(&EntryKey::known_key(node));
        }
    }

    fn actor_id(&self) -> &str {
        self.event.actor.as_ref().map_or("", |it| &it.id)
    }

    fn may_be_helpdesk(&self) -> bool {
        self.ledger.get(&EntryKey::known_password(self.actor_id())).is_some()
    }
}
