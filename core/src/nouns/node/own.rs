//! Self-service: users add and manage their own nodes. A rejection says nothing about other nodes, except that a name or
//! a key is taken.

use crate::auth::access::{Permission, permit};
use crate::event::{Fact, LEVEL_8, LEVEL_9, LEVEL_11, Stamp, timestamp};
use crate::id::{KeyId, NodeId, TenantId, TokenId, UserId};
use crate::machine::Context;
use crate::meta::{Actor, Meta};
use crate::name::{name_check, tags_check};
use crate::nouns::device::config::Configs;
use crate::nouns::device::{self, Device, fact, normalize_tags, wg_key_parse};
use crate::nouns::node::authorization::{OWNED_NODES_MAX, renew};
use crate::nouns::node::change::{decide_delete, decide_update};
use crate::nouns::node::index::node_of;
use crate::nouns::node::{own_config, verification};
use crate::nouns::token::TOKENS_MAX;
use crate::rejection::{Rejection, check_limit, level_needed};
use crate::state::app::MachineKey;
use crate::state::{Approval, Cvlan, Node, State, Status, TenantState, Token, WgKey};
use cvlan_proto::v1::{self, event::Body, node_event::Kind, token_event};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum number of nodes that one user adds. Nodes whose key does not expire do not count.
pub const OWN_NODES_MAX: usize = 25;
/// Maximum number of unexpired tokens per user, used or not.
pub const OWN_TOKENS_MAX: usize = 10;
pub const OWN_TOKEN_LIFETIME_MS: u64 = 15 * 60_000;
const TAG_NOT_OWNED: &str = "tag_not_owned";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OwnCommand {
    pub tenant: TenantId,
    /// Must be the actor.
    pub user: UserId,
    pub action: OwnAction,
}

/// The listener derives each `key_expires_ms` from the user's session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OwnAction {
    /// Creates a registration token for one machine, and deletes the user's expired tokens.
    Join {
        token: TokenId,
        /// The signing key.
        key: KeyId,
        #[serde(with = "crate::proto_serde")]
        request: v1::OwnJoinRequest,
        key_expires_ms: u64,
    },
    /// Adds a plain WireGuard device, and records its file.
    AddDevice {
        id: NodeId,
        #[serde(with = "crate::proto_serde")]
        request: v1::OwnDeviceRequest,
        /// The file omits the DNS servers.
        no_dns: bool,
        key_expires_ms: u64,
    },
    Update {
        id: NodeId,
        #[serde(with = "crate::proto_serde")]
        request: v1::OwnNodeUpdateRequest,
    },
    Renew {
        id: NodeId,
        key_expires_ms: u64,
    },
    Delete {
        id: NodeId,
    },
    /// Gives a device a new key, and records its current file. Requires feature level 9.
    ReplaceConfig {
        id: NodeId,
        wg_key: WgKey,
    },
    /// Deletes a lost or stolen node, and revokes its key. Requires feature level 9.
    DeleteLost {
        id: NodeId,
    },
    /// Confirms a node for SSH rules in check mode. Requires feature level 10.
    Verify {
        id: NodeId,
        /// When the user of the session proved their identity.
        logged_in_ms: u64,
    },
    /// Supersedes `ReplaceConfig` at feature level 11, where the command's own `if_revision` is that of the user.
    ReplaceKey {
        id: NodeId,
        wg_key: WgKey,
        /// The device's revision (`If-Match`).
        if_revision: Option<u64>,
    },
}

/// A user who may manage their own nodes.
#[derive(Clone, Copy)]
pub struct Owner<'s> {
    state: &'s State,
    tenant: &'s TenantState,
    user: UserId,
}

/// The rejection for a node that does not exist, and for another user's node.
pub fn own_node_unknown() -> Rejection {
    Rejection::not_found("node_not_found", "you have no such node; log in as its owner")
}

impl<'s> Owner<'s> {
    /// Fails if the user is disabled, deleted, or has a role without own nodes.
    pub fn new(state: &'s State, tenant: &'s TenantState, user: UserId) -> Result<Self, Rejection> {
        permit(state, &Actor::User(user, String::new()), Permission::OwnNodes, tenant.record.id)?;
        Ok(Self { state, tenant, user })
    }

    pub fn nodes(self) -> impl Iterator<Item = &'s Arc<Node>> {
        self.tenant.nodes_owned_by(self.user)
    }

    pub fn node(self, id: NodeId) -> Result<&'s Arc<Node>, Rejection> {
        let node = self.tenant.nodes.get(&id);
        node.filter(|node| node.owner == Some(self.user)).ok_or_else(own_node_unknown)
    }

    /// The CVLANs with self-service, sorted by name.
    pub fn cvlans(self) -> impl Iterator<Item = &'s Cvlan> {
        let cvlans = &self.tenant.cvlans;
        let all = self.tenant.cvlan_names.values().filter_map(move |id| cvlans.get(id));
        all.map(|cvlan| &cvlan.record).filter(|cvlan| cvlan.self_service)
    }

    /// A CVLAN without self-service is indistinguishable from one that does not exist.
    fn cvlan(self, name: &str) -> Result<&'s Cvlan, Rejection> {
        let is_meant = |it: &&Cvlan| name.is_empty() || *it.name == *name || it.id.text() == name;
        let mut found = self.cvlans().filter(is_meant);
        match (found.next(), found.next()) {
            (Some(cvlan), None) => Ok(cvlan),
            (Some(_), Some(_)) => {
                Err(Rejection::invalid("cvlan_required", "you may join several CVLANs; choose one"))
            }
            (None, _) => Err(Rejection::forbidden(
                "self_service_off",
                "users cannot add nodes to this CVLAN; ask an administrator to run `cvlanctl cvlan update NAME --self-service on`",
            )),
        }
    }

    /// An empty name also means the only CVLAN that accepts apps.
    pub(super) fn cvlan_for_app(self, name: &str) -> Result<&'s Cvlan, Rejection> {
        let mut accepting = self.cvlans().filter(|it| it.apps);
        match (name, accepting.next(), accepting.next()) {
            ("", Some(cvlan), None) => Ok(cvlan),
            _ => self.cvlan(name),
        }
    }

    /// The user's apps of one installation.
    pub fn apps_of_machine(self, key: MachineKey) -> impl Iterator<Item = &'s Arc<Node>> {
        self.state.apps_of_machine(&key).filter(move |it| it.owner == Some(self.user))
    }

    /// Returns true if the user's role allows any tag, regardless of `tagOwners`.
    pub fn may_use_any_tag(self) -> bool {
        let actor = Actor::User(self.user, String::new());
        permit(self.state, &actor, Permission::NetworkWrite, self.tenant.record.id).is_ok()
    }

    /// The tags that `tagOwners` grants to the user, sorted.
    pub fn granted_tags(self) -> Vec<String> {
        let policy = self.tenant.policy();
        let tags = policy.tag_owners.keys().map(|tag| tag.to_string());
        tags.filter(|tag| policy.may_use_tag(self.tenant, self.user, tag)).collect()
    }

    fn check_tags<'t>(self, mut tags: impl Iterator<Item = &'t String>) -> Result<(), Rejection> {
        let policy = self.tenant.policy();
        let refused = tags.find(|tag| !policy.may_use_tag(self.tenant, self.user, tag));
        let Some(tag) = refused.filter(|_| !self.may_use_any_tag()) else { return Ok(()) };
        let detail = format!(
            "you may not add or remove the tag {tag:?}; an administrator can allow it in the policy's tagOwners"
        );
        Err(Rejection::forbidden(TAG_NOT_OWNED, detail))
    }

    /// Replaces those tags of a node that the user may use. An empty list changes nothing.
    pub(super) fn replace_tags(
        self,
        node: &Node,
        wanted: &[String],
    ) -> Result<Option<Kind>, Rejection> {
        tags_check(wanted)?;
        self.check_tags(wanted.iter().filter(|tag| !node.tags.contains(tag)))?;
        let kept = node.tags.iter().filter(|tag| self.check_tags(std::iter::once(*tag)).is_err());
        let tags = normalize_tags(kept.chain(wanted).cloned().collect());
        tags_check(&tags)?;

        let is_change = !wanted.is_empty() && *node.tags != *tags;
        Ok(is_change
            .then(|| Kind::TagsChanged(v1::NodeTagsChanged { node_id: node.id.text(), tags })))
    }

    /// Checks that the user may add one more node, and returns its authorization.
    pub(super) fn admit(
        self,
        ctx: &Context,
        (cvlan, tags): (&str, &[String]),
        key_expires_ms: u64,
    ) -> Result<(&'s Cvlan, v1::NodeAuthorization), Rejection> {
        let cvlan = self.cvlan(cvlan)?;
        tags_check(tags)?;
        self.check_tags(tags.iter())?;
        let added =
            self.nodes().filter(|node| node.details.authorization().key_expires_ms.is_some());
        check_limit("nodes", "user", added.count() + 1, OWN_NODES_MAX)?;
        check_limit("nodes", "user", self.nodes().count() + 1, OWNED_NODES_MAX)?;
        let authorization = v1::NodeAuthorization {
            owner_id: self.user.text(),
            key_expires_at: Some(timestamp(key_expires_ms)),
            awaits_approval: cvlan.approval != Approval::Off,
            expired: key_expires_ms <= ctx.present_ms(),
        };
        Ok((cvlan, authorization))
    }

    /// A disabled node stays as it is. Otherwise its owner could delete it and enrol the same key again.
    fn editable_node(self, id: NodeId) -> Result<&'s Node, Rejection> {
        let node: &Node = self.node(id)?;
        if node.status != Status::Disabled {
            return Ok(node);
        }
        let detail =
            "an administrator disabled this node, so only an administrator can change or delete it";
        Err(Rejection::forbidden("node_disabled", detail))
    }

    fn join(
        self,
        ctx: &Context,
        (id, key): (TokenId, KeyId),
        request: &v1::OwnJoinRequest,
        key_expires_ms: u64,
    ) -> Result<Vec<token_event::Kind>, Rejection> {
        let (cvlan, _) = self.admit(ctx, (&request.cvlan, &request.tags), key_expires_ms)?;
        let wg_key: WgKey = wg_key_parse(&request.wg_public_key)?;
        if !request.name.is_empty() {
            name_check("node", &request.name)?;
        }
        let (user_id, tokens) = (self.user.text(), &self.tenant.tokens);
        if tokens.contains_key(&id) {
            return Err(Rejection::conflict("token_exists", "a token with this id already exists"));
        }
        let is_own = |it: &&Arc<Token>| it.owner.as_ref().is_some_and(|it| it.user_id == user_id);
        let is_obsolete = |it: &&Arc<Token>| {
            it.expires_ms <= ctx.present_ms()
                || it.owner.as_ref().is_some_and(|it| it.wg_public_key == wg_key)
        };
        let (obsolete, open): (Vec<_>, Vec<_>) =
            tokens.values().filter(is_own).partition(is_obsolete);
        if open.len() >= OWN_TOKENS_MAX {
            let detail = format!(
                "a user can request tokens for at most {OWN_TOKENS_MAX} machines in 15 minutes; \
                 try again later"
            );
            return Err(Rejection::conflict("limit_reached", detail));
        }
        check_limit("tokens", "tenant", tokens.len() - obsolete.len() + 1, TOKENS_MAX)?;
        let created = v1::TokenCreated {
            token_id: id.text(),
            cvlan_id: cvlan.id.text(),
            key_id: key.text(),
            max_uses: 1,
            expires_at: Some(timestamp(ctx.present_ms() + OWN_TOKEN_LIFETIME_MS)),
            tags: normalize_tags(request.tags.clone()),
            note: String::new(),
            lifecycle: None,
            owner: Some(v1::TokenOwner {
                user_id,
                wg_public_key: wg_key.to_vec(),
                node_name: request.name.clone(),
                key_expires_at: Some(timestamp(key_expires_ms)),
            }),
        };
        let deleted = obsolete.iter().map(|it| v1::TokenDeleted { token_id: it.id.text() });
        let created = token_event::Kind::Created(Box::new(created));
        Ok(std::iter::once(created).chain(deleted.map(token_event::Kind::Deleted)).collect())
    }

    /// The device must be behind a gateway. The file of a direct device lists every node, regardless of the access rules.
    fn add_device(
        self,
        ctx: &Context,
        id: NodeId,
        request: &v1::OwnDeviceRequest,
        no_dns: bool,
        key_expires_ms: u64,
    ) -> Result<Vec<Kind>, Rejection> {
        let (cvlan, authorization) =
            self.admit(ctx, (&request.cvlan, &request.tags), key_expires_ms)?;

        if !self.tenant.gateways.contains_key(&cvlan.id) {
            return Err(own_config::gateway_required());
        }
        let device = Device {
            id,
            cvlan: cvlan.id,
            name: request.name.clone(),
            wg_key: wg_key_parse(&request.wg_public_key)?,
            tags: request.tags.clone(),
            endpoints: Vec::new(),
        };
        let kinds = device::create(self.state, ctx, self.tenant, &[device])?;
        let Some(Kind::Created(mut created)) = kinds.into_iter().next() else {
            return Ok(Vec::new());
        };
        created.authorization = Some(authorization);
        let node =
            node_of(Stamp { seq: ctx.next_seq, time_ms: ctx.time_ms }, cvlan.tenant, &created);
        let config = Configs::new(self.state, self.tenant).desired(&node, no_dns, false);
        let config = Some(config.map_err(|_| own_config::gateway_required())?);
        let issued = v1::NodeConfigIssued { node_id: id.text(), config, wg_public_key: None };
        Ok(vec![Kind::Created(created), Kind::ConfigIssued(issued.into())])
    }

    fn update(
        self,
        ctx: &Context,
        meta: &Meta,
        id: NodeId,
        request: &v1::OwnNodeUpdateRequest,
    ) -> Result<Vec<Kind>, Rejection> {
        let node = self.editable_node(id)?;
        let v1::OwnNodeUpdateRequest { name, description, tags } = request.clone();
        if let Some(tags) = tags.clone().map(Vec::<String>::from) {
            tags_check(&tags)?;
            // A deny rule may match a tag, so removing one needs the same permission as adding it.
            let added = tags.iter().filter(|tag| !node.tags.contains(tag));
            self.check_tags(added.chain(node.tags.iter().filter(|tag| !tags.contains(tag))))?;
        }
        let request = v1::NodeUpdateRequest { name, description, tags, ..Default::default() };
        decide_update(self.state, self.tenant, ctx, meta, node, &request)
    }
}

impl OwnCommand {
    pub(super) fn authorize(&self, state: &State, actor: &Actor) -> Result<(), Rejection> {
        match actor {
            Actor::System => Ok(()),
            Actor::User(id, _) if *id == self.user => {
                permit(state, actor, Permission::OwnNodes, self.tenant)
            }
            _ => Err(not_a_tenant_user()),
        }
    }

    pub(super) fn decide(
        &self,
        state: &State,
        tenant: &TenantState,
        ctx: &Context,
        meta: &Meta,
    ) -> Result<Vec<Fact>, Rejection> {
        level_needed(ctx.level, LEVEL_8)?;
        let owner = Owner::new(state, tenant, self.user)?;
        let kinds = match &self.action {
            OwnAction::Join { token, key, request, key_expires_ms } => {
                let kinds = owner.join(ctx, (*token, *key), request, *key_expires_ms)?;
                let bodies =
                    kinds.into_iter().map(|kind| Body::Token(v1::TokenEvent { kind: Some(kind) }));
                return Ok(bodies.map(|body| Fact { tenant: self.tenant, body }).collect());
            }
            OwnAction::AddDevice { id, request, no_dns, key_expires_ms } => {
                owner.add_device(ctx, *id, request, *no_dns, *key_expires_ms)?
            }
            OwnAction::Update { id, request } => owner.update(ctx, meta, *id, request)?,
            OwnAction::Renew { id, .. } if owner.node(*id)?.is_logged_out() => {
                let detail =
                    "this app has logged out and discarded its key; log in again in the app";
                return Err(Rejection::conflict("app_logged_out", detail));
            }
            OwnAction::Renew { id, key_expires_ms } => {
                let renewed = renew(owner.node(*id)?, *key_expires_ms);
                renewed.filter(|_| *key_expires_ms > ctx.present_ms()).into_iter().collect()
            }
            OwnAction::Verify { id, logged_in_ms } => {
                vec![verification::decide(ctx, owner.node(*id)?, *logged_in_ms)?]
            }
            OwnAction::Delete { id } => {
                decide_delete(tenant, meta, owner.editable_node(*id)?, false)?
            }
            OwnAction::DeleteLost { id } => {
                decide_delete(tenant, meta, owner.editable_node(*id)?, true)?
            }
            OwnAction::ReplaceConfig { id, wg_key } => {
                level_needed(ctx.level, LEVEL_9)?;
                own_config::replace(state, tenant, meta, owner.editable_node(*id)?, *wg_key)?
            }
            OwnAction::ReplaceKey { id, wg_key, if_revision } => {
                level_needed(ctx.level, LEVEL_11)?;
                let meta = Meta { if_revision: *if_revision, ..meta.clone() };
                own_config::replace(state, tenant, &meta, owner.editable_node(*id)?, *wg_key)?
            }
        };
        Ok(kinds.into_iter().map(|kind| fact(self.tenant, kind)).collect())
    }
}

/// The rejection for API keys, CI sessions and global users.
pub fn not_a_tenant_user() -> Rejection {
    Rejection::forbidden("forbidden", "only the users of a tenant own nodes; log in as one of them")
}

/// Returns true if the node has an owner who can replace its file at this feature level.
pub fn owner_can_replace(state: &State, node: &Node, level: u32) -> bool {
    let is_candidate = level >= LEVEL_9 && node.is_device();
    let Some(owner) = node.owner.filter(|_| is_candidate) else { return false };
    state.tenants.get(&node.tenant).is_some_and(|tenant| {
        Owner::new(state, tenant, owner).is_ok()
            && own_config::check_replaceable(tenant, node).is_ok()
    })
}
