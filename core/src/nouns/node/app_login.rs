//! The login and the logout of an app. Each login brings a new node key.
//!
//! ```text
//!  the installation has a node that this user or token may resume ─► NodeLoggedIn: the same id, name and addresses
//!  otherwise ─► admission ─► NodeCreated
//! ```
//! `auth/events.rs` refuses both events for an installation with a revocation.

use crate::event::{Stamp, timestamp, timestamp_ms};
use crate::id::{KeyId, NodeId, TenantId, TokenId, UserId};
use crate::machine::Context;
use crate::meta::Actor;
use crate::nouns::device::{MachineInfo, check_machine};
use crate::nouns::node::admission::{self, Applicant, Grant};
use crate::nouns::node::app::apps_off;
use crate::nouns::node::change::deleted_for;
use crate::nouns::node::own::{Owner, not_a_tenant_user};
use crate::nouns::node::{authorization, ephemeral, index};
use crate::nouns::token;
use crate::rejection::Rejection;
use crate::state::app::MachineKey;
use crate::state::{Node, State, TenantState, Token, WgKey};
use cvlan_proto::v1;
use cvlan_proto::v1::node_event::Kind;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A login whose machine key the listener has authenticated. The protocol does not prove possession of the node key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AppLogin {
    /// A new id, used unless the login resumes a node.
    pub id: NodeId,
    pub tenant: TenantId,
    pub machine_key: MachineKey,
    pub node_key: WgKey,
    pub machine: MachineInfo,
    pub credential: Credential,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Credential {
    /// From the claims of a token whose signature the listener has verified.
    Token { id: TokenId, key: KeyId },
    /// A confirmation in the web UI.
    User {
        id: UserId,
        #[serde(with = "crate::proto_serde")]
        request: v1::OwnAppLoginRequest,
        /// The listener derives it from the user's session.
        key_expires_ms: u64,
    },
}

impl AppLogin {
    pub(super) fn authorize(&self, actor: &Actor) -> Result<(), Rejection> {
        match (actor, &self.credential) {
            (Actor::System, _) => Ok(()),
            (Actor::Token(actor), Credential::Token { id, .. }) if actor == id => Ok(()),
            (Actor::User(actor, _), Credential::User { id, .. }) if actor == id => Ok(()),
            _ => Err(not_a_tenant_user()),
        }
    }

    /// Returns no event for the repetition of a login.
    pub(super) fn decide(
        &self,
        state: &State,
        ctx: &Context,
        tenant: &TenantState,
    ) -> Result<Vec<Kind>, Rejection> {
        check_machine(&self.machine, &self.node_key)?;
        if self.is_repeated(state) {
            return Ok(Vec::new());
        }
        if state.has_wg_key(&self.node_key) {
            let detail = "this node key is already in use; log out in the app, then log in again";
            return Err(Rejection::conflict("wg_key_in_use", detail));
        }

        match &self.credential {
            Credential::Token { id, key } => self
                .with_token(state, ctx, tenant, token::usable_token(tenant, ctx, *id, *key)?)
                .map(|kind| vec![kind]),
            Credential::User { id, request, key_expires_ms } => self.with_user(
                ctx,
                tenant,
                Owner::new(state, tenant, *id)?,
                request,
                *key_expires_ms,
            ),
        }
    }

    /// Returns true if the login asks for other tags than a node of its installation has.
    pub(crate) fn may_retag(&self, state: &State) -> bool {
        let Credential::User { request, .. } = &self.credential else { return false };
        let mut nodes = state.apps_of_machine(&self.machine_key);
        !request.tags.is_empty() && nodes.any(|node| *node.tags != *request.tags)
    }

    fn is_repeated(&self, state: &State) -> bool {
        let node = state.app_by_keys(&self.machine_key, &self.node_key);
        node.filter(|it| !it.is_logged_out()).is_some_and(|node| match self.credential {
            Credential::Token { id, .. } => node.token() == Some(id),
            Credential::User { id, .. } => node.owner == Some(id),
        })
    }

    fn with_token(
        &self,
        state: &State,
        ctx: &Context,
        tenant: &TenantState,
        token: &Token,
    ) -> Result<Kind, Rejection> {
        let cvlan = admission::cvlan_of(tenant, token)?;
        if !cvlan.record.apps {
            return Err(apps_off());
        }
        if !token.admits_apps() {
            let detail = "this token is for one machine that runs cvlan-ctrl, so a Tailscale app \
                cannot use it; ask for a new token";
            return Err(Rejection::unproven("token_invalid", detail));
        }
        admission::check_uses(token)?;

        if let Some(node) =
            state.apps_of_machine(&self.machine_key).find(|it| may_resume(token, it))
        {
            return Ok(self.logged_in(node, None));
        }
        if let Some(name) = token.node_name().filter(|it| tenant.node_named(cvlan, it).is_some()) {
            let detail = format!("another node has this token's name, {name}; ask for a new token");
            return Err(Rejection::conflict("node_exists", detail));
        }
        self.created(ctx, tenant, Grant::of_token(state, ctx, tenant, token, &self.node_key)?)
    }

    /// Like a renewal, the login of an existing node needs no self-service.
    fn with_user(
        &self,
        ctx: &Context,
        tenant: &TenantState,
        owner: Owner<'_>,
        request: &v1::OwnAppLoginRequest,
        key_expires_ms: u64,
    ) -> Result<Vec<Kind>, Rejection> {
        let existing = own_app(tenant, owner, self.machine_key, &request.cvlan);
        let cvlan = match existing {
            Some(node) => node.cvlan,
            None => owner.cvlan_for_app(&request.cvlan)?.id,
        };
        let cvlan = tenant.cvlans.get(&cvlan).filter(|it| it.record.apps).ok_or_else(apps_off)?;

        let Some(node) = existing else {
            let grant = Grant::of_user(ctx, owner, cvlan, request, key_expires_ms)?;
            return Ok(vec![self.created(ctx, tenant, grant)?]);
        };
        let expires = node.details.authorization().key_expires_ms.is_some();
        let logged_in = self.logged_in(node, expires.then_some(key_expires_ms));
        Ok([logged_in].into_iter().chain(owner.replace_tags(node, &request.tags)?).collect())
    }

    fn token_id(&self) -> String {
        match self.credential {
            Credential::Token { id, .. } => id.text(),
            Credential::User { .. } => String::new(),
        }
    }

    fn created(
        &self,
        ctx: &Context,
        tenant: &TenantState,
        grant: Grant<'_>,
    ) -> Result<Kind, Rejection> {
        let applicant = Applicant { id: self.id, wg_key: &self.node_key, machine: &self.machine };
        let app = v1::AppIdentity {
            machine_key: self.machine_key.to_vec(),
            token_id: self.token_id(),
            ..Default::default()
        };
        let created = admission::admit(ctx, tenant, grant, &applicant)?;
        Ok(Kind::Created(Box::new(v1::NodeCreated { app: Some(app), ..created })))
    }

    fn logged_in(&self, node: &Node, key_expires_ms: Option<u64>) -> Kind {
        Kind::LoggedIn(v1::NodeLoggedIn {
            node_id: node.id.text(),
            wg_public_key: self.node_key.to_vec(),
            token_id: self.token_id(),
            key_expires_at: key_expires_ms.map(timestamp),
        })
    }
}

impl Token {
    /// Returns false if the token is bound to an agent's key, or replaces a machine.
    pub fn admits_apps(&self) -> bool {
        self.owner.is_none() && self.replaced_machine().is_none()
    }
}

/// The node that a user's confirmation resumes. An empty `cvlan` matches any.
fn own_app<'s>(
    tenant: &TenantState,
    owner: Owner<'s>,
    machine_key: MachineKey,
    cvlan: &str,
) -> Option<&'s Arc<Node>> {
    let requested = tenant.cvlan_find(cvlan).map(|it| it.record.id);
    owner.apps_of_machine(machine_key).find(|it| cvlan.is_empty() || Some(it.cvlan) == requested)
}

/// Adds to a confirmation those advertised tags that the user may use, or that the node has. Another tag does not fail
/// the login: the app could as well omit it, and gets a health warning.
pub fn add_advertised_tags(
    tenant: &TenantState,
    owner: Owner<'_>,
    machine_key: MachineKey,
    advertised: Vec<String>,
    request: &mut v1::OwnAppLoginRequest,
) {
    let node = own_app(tenant, owner, machine_key, &request.cvlan);
    let granted = owner.granted_tags();
    for tag in advertised {
        let is_allowed = owner.may_use_any_tag()
            || granted.contains(&tag)
            || node.is_some_and(|it| it.tags.contains(&tag));
        if is_allowed && !request.tags.contains(&tag) {
            request.tags.push(tag);
        }
    }
}

/// Another token resumes a node only if it would create the same one. Otherwise a guest's token could resume a server.
fn may_resume(token: &Token, node: &Node) -> bool {
    let is_equivalent = node.tags == token.tags
        && node.is_ephemeral() == token.is_ephemeral()
        && token.node_name().is_none_or(|name| *name == *node.name)
        && token.address().is_none_or(|address| node.has_address(address));
    let is_same_cvlan = node.tenant == token.tenant && node.cvlan == token.cvlan;
    is_same_cvlan && node.owner.is_none() && (node.token() == Some(token.id) || is_equivalent)
}

/// Returns no event if the node has another key by now.
pub(super) fn log_out(tenant: &TenantState, id: NodeId, node_key: &WgKey) -> Option<Kind> {
    let node = tenant.nodes.get(&id).filter(|it| it.is_app() && it.wg_key == *node_key)?;
    if node.can_lapse() {
        return Some(deleted_for(node, Some(ephemeral::LEFT)));
    }
    (!node.is_logged_out()).then(|| Kind::LoggedOut(v1::NodeLoggedOut { node_id: id.text() }))
}

pub(super) fn apply_logged_in(
    state: &mut State,
    stamp: Stamp,
    tenant: TenantId,
    event: &v1::NodeLoggedIn,
) {
    let id = NodeId::of(&event.node_id);
    let Some(tenant_state) = state.tenant_mut(tenant) else { return };
    let Some(node) = tenant_state.nodes.get_mut(&id).map(Arc::make_mut) else { return };
    node.wg_key = event.wg_public_key.as_slice().try_into().unwrap_or_default();
    node.details.edit_app(|app| app.token = event.token_id.parse().ok());
    node.details.set_verified_ms(None);
    record_token_use(tenant_state, stamp, &event.token_id, id);
    index::reindex_wg_key(state, id);

    authorization::update(state, stamp, (tenant, id), |_, it| {
        it.key_expires_ms = event.key_expires_at.as_ref().map(timestamp_ms);
        it.is_expired = false;
        it.is_logged_out = false;
    });
}

/// An app has no nonce, so its node's id stands in for one.
pub(super) fn record_token_use(
    tenant: &mut TenantState,
    stamp: Stamp,
    token_id: &str,
    node: NodeId,
) {
    if !token_id.is_empty() {
        let enrolment = v1::Enrolment {
            token_id: token_id.to_owned(),
            nonce: node.0.as_bytes().to_vec(),
            ..Default::default()
        };
        token::usage::record_use(tenant, stamp, &enrolment, node);
    }
}
