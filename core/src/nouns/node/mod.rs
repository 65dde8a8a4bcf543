//! Nodes: the machines and devices of a CVLAN. Only the controller decides a node's CVLAN and
//! address.

pub mod address;
mod admission;
pub mod app;
pub mod app_import;
pub mod app_login;
pub mod app_range;
pub mod authorization;
pub(crate) mod bulk_change;
pub(crate) mod change;
pub(crate) mod details;
pub mod ephemeral;
pub(crate) mod index;
mod kind;
pub mod own;
pub mod own_config;
mod owned_name;
#[cfg(feature = "test-support")]
pub(crate) mod random;
mod register_request;
pub(crate) mod registration;
pub(crate) mod replacement;
pub mod revocation;
pub(crate) mod row;
pub mod server;
pub(crate) mod server_decision;
#[cfg(test)]
mod server_tests;
pub mod state;
pub mod verification;

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin, TimerSupport};
use crate::event::{
    DETAILS_LEVEL, Fact, GATEWAYS_LEVEL, LEVEL_7, LEVEL_8, LEVEL_10, Stamp, check_revision,
    timestamp, timestamp_ms,
};
use crate::id::{CvlanId, Key, NodeId, Seq, TenantId, TokenId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::name::text_check;
use crate::net::address::{ipv4_text, ipv6_text};
use crate::noun::Noun;
use crate::nouns::device::issue;
use crate::nouns::device::{self, fact};
use crate::nouns::node::app_import::ImportedApp;
use crate::nouns::node::app_login::{AppLogin, Credential};
use crate::nouns::node::bulk_change::{facts_of_all, update_for_node};
use crate::nouns::node::change::{decide_delete, decide_update, is_about_only};
use crate::nouns::node::index::{apply_deleted, change, insert, list, node_of, reindex_wg_key};
use crate::nouns::node::own::OwnCommand;
use crate::nouns::node::registration::register;
use crate::nouns::node::row::{fill_row, node_from_row};
use crate::nouns::token::usage::record_use;
use crate::rejection::{Rejection, level_needed};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::state::WgKey;
use crate::state::saved_row::Rows;
use crate::state::{State, TenantState};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{self, SavedRow, event::Body, node_event::Kind, saved_row::Row};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::nouns::device::issue::IssueConfig;
pub use crate::nouns::device::{
    DEVICES_MAX, DRY_RUN_DEVICES_MAX, Device, MachineInfo, NODES_MAX, NewNode, TENANT_NODES_MAX,
    wg_key_parse,
};
pub use crate::nouns::node::bulk_change::{NODES_CHANGED_MAX, check_bulk_change};
pub use crate::nouns::node::change::node_unknown;
pub use crate::nouns::node::details::NodeDetails;
pub use crate::nouns::node::ephemeral::{OfflineNode, REMOVALS_MAX};
pub use crate::nouns::node::kind::NodeKind;
pub use crate::nouns::node::register_request::Register;
pub use crate::state::{Enrolment, Node, Reached, Status};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NodeCommand {
    /// Creates plain WireGuard devices atomically.
    Create {
        tenant: TenantId,
        /// At least one, at most [`DEVICES_MAX`].
        devices: Vec<Device>,
    },
    /// Enrols a machine with a registration token.
    Register(Box<Register>),
    /// Changes the name or status.
    Update {
        tenant: TenantId,
        id: NodeId,
        /// `None` = unchanged.
        name: Option<String>,
        /// `None` = unchanged; else `active` or `disabled`.
        status: Option<String>,
    },
    /// Sets the WireGuard endpoints. A machine reports its own; an administrator sets those of a
    /// plain device.
    Endpoints {
        tenant: TenantId,
        id: NodeId,
        /// ADDRESS:PORT, best first.
        endpoints: Vec<String>,
    },
    /// Deletes a node: its streams close, its peers drop it, and its address is quarantined.
    Delete { tenant: TenantId, id: NodeId },
    /// Replaces the tags.
    Tags {
        tenant: TenantId,
        id: NodeId,
        /// The complete new set.
        tags: Vec<String>,
    },
    /// Creates plain WireGuard devices atomically from API requests. Requires [`DETAILS_LEVEL`].
    Add {
        tenant: TenantId,
        /// At least one, at most [`DEVICES_MAX`].
        items: Vec<NewNode>,
    },
    /// Applies an API update request atomically. Requires [`DETAILS_LEVEL`].
    Change {
        tenant: TenantId,
        id: NodeId,
        /// Absent fields stay unchanged.
        #[serde(with = "crate::proto_serde")]
        request: v1::NodeUpdateRequest,
    },
    /// A machine reports its hostname, OS and agent version. Requires [`DETAILS_LEVEL`].
    About {
        tenant: TenantId,
        id: NodeId,
        #[serde(with = "crate::proto_serde")]
        about: v1::NodeAbout,
    },
    /// Applies the same change to many nodes atomically. Requires [`LEVEL_7`].
    BulkChange {
        tenant: TenantId,
        ids: Vec<NodeId>,
        /// The change. Its node list is empty.
        #[serde(with = "crate::proto_serde")]
        request: v1::NodeBulkChangeRequest,
    },
    /// Records a new WireGuard file for a device. Requires feature level 8.
    IssueConfig(Box<IssueConfig>),
    /// Admits a node that awaits approval. This variant and the next two require feature level 8.
    Approve { tenant: TenantId, id: NodeId },
    /// The leader records that keys have expired. Keys that were renewed meanwhile are skipped.
    Expire {
        tenant: TenantId,
        /// At most [`authorization::EXPIRIES_MAX`].
        ids: Vec<NodeId>,
    },
    /// A user manages their own nodes.
    Own(Box<OwnCommand>),
    /// The leader removes ephemeral nodes that have stayed offline. This variant and the next require feature level 8.
    RemoveEphemeral {
        tenant: TenantId,
        /// At most [`REMOVALS_MAX`].
        nodes: Vec<OfflineNode>,
    },
    /// A machine removes its own node, if that is ephemeral.
    Leave {
        tenant: TenantId,
        id: NodeId,
        /// Identifies the machine, because another may have replaced it.
        csr_key_hash: [u8; 32],
    },
    /// The leader announces the keys that expire soon. Requires feature level 9.
    AnnounceExpiries { tenant: TenantId },
    /// Creates an app, or gives it a new key. This variant and the next two require feature level 9.
    AppLogin(Box<AppLogin>),
    /// An app gives up its key. An ephemeral one is removed.
    AppLogout { tenant: TenantId, id: NodeId, node_key: WgKey },
    /// Creates the apps of another control server atomically.
    ImportApps {
        tenant: TenantId,
        cvlan: CvlanId,
        /// At most [`DEVICES_MAX`].
        apps: Vec<ImportedApp>,
    },
}

impl NodeCommand {
    pub(crate) fn tenant(&self) -> TenantId {
        match self {
            Self::Create { tenant, .. }
            | Self::Update { tenant, .. }
            | Self::Endpoints { tenant, .. }
            | Self::Tags { tenant, .. }
            | Self::Add { tenant, .. }
            | Self::Change { tenant, .. }
            | Self::About { tenant, .. }
            | Self::BulkChange { tenant, .. }
            | Self::Approve { tenant, .. }
            | Self::Expire { tenant, .. }
            | Self::AnnounceExpiries { tenant }
            | Self::RemoveEphemeral { tenant, .. }
            | Self::Leave { tenant, .. }
            | Self::AppLogout { tenant, .. }
            | Self::ImportApps { tenant, .. }
            | Self::Delete { tenant, .. } => *tenant,
            Self::Register(r) => r.tenant,
            Self::IssueConfig(issue) => issue.tenant,
            Self::Own(own) => own.tenant,
            Self::AppLogin(login) => login.tenant,
        }
    }

    /// Builds the command that creates devices at this feature level. Below [`DETAILS_LEVEL`]
    /// members support only [`Self::Create`], which has no description.
    pub fn add(tenant: &TenantState, level: u32, items: Vec<NewNode>) -> Result<Self, Rejection> {
        let id = tenant.record.id;
        if items.iter().any(|item| item.request.address.is_some()) {
            level_needed(level, LEVEL_8)?;
        }
        if items.iter().any(|item| !item.request.exit().is_empty()) {
            level_needed(level, LEVEL_7)?;
        }
        if level >= DETAILS_LEVEL {
            return Ok(Self::Add { tenant: id, items });
        }
        if items.iter().any(|item| NodeDetails::in_create(&item.request)) {
            level_needed(level, DETAILS_LEVEL)?;
        }
        Ok(Self::Create { tenant: id, devices: device::devices_of(tenant, &items)? })
    }

    /// Builds the command that changes a node at this feature level. Below [`DETAILS_LEVEL`]
    /// members support only [`Self::Update`], for the name and status.
    pub fn change(
        tenant: TenantId,
        level: u32,
        id: NodeId,
        request: v1::NodeUpdateRequest,
    ) -> Result<Self, Rejection> {
        if request.key_expiry.is_some() {
            level_needed(level, LEVEL_10)?;
        }
        if request.owner.is_some() || request.address.is_some() {
            level_needed(level, LEVEL_8)?;
        }
        if request.through_gateway.is_some() {
            level_needed(level, GATEWAYS_LEVEL)?;
        }
        if request.exit.is_some() || request.upgrade_to.is_some() {
            level_needed(level, LEVEL_7)?;
        }
        if level >= DETAILS_LEVEL {
            return Ok(Self::Change { tenant, id, request });
        }
        if NodeDetails::in_update(&request) || request.tags.is_some() || request.endpoints.is_some()
        {
            level_needed(level, DETAILS_LEVEL)?;
        }
        let v1::NodeUpdateRequest { name, status, .. } = request;
        Ok(Self::Update { tenant, id, name, status })
    }
}

impl Node {
    /// Hostname, operating system and agent version as reported by the machine; empty for a plain
    /// device.
    pub fn about(&self) -> [&str; 3] {
        if let Some(app) = self.app() {
            return app.about.each_ref().map(|it| &**it);
        }
        self.enrolment.as_ref().map_or([""; 3], |e| [&e.hostname, &e.os, &e.agent_version])
    }

    /// Returns true if the report contains nothing new. Always true for a plain device.
    pub fn matches_about(&self, about: &v1::NodeAbout) -> bool {
        let v1::NodeAbout { hostname, os, agent_version } = about;
        !self.has_client() || self.about() == [&**hostname, os, agent_version]
    }

    /// Converts to the API form. The service layer adds presence, which is stored separately.
    pub fn to_proto(&self) -> v1::Node {
        let [hostname, os, agent_version] = self.about().map(str::to_owned);
        let mut proto = v1::Node {
            id: self.id.text(),
            tenant_id: self.tenant.text(),
            cvlan_id: self.cvlan.text(),
            name: self.name.to_string(),
            wg_public_key: BASE64.encode(self.wg_key),
            ipv4: ipv4_text(self.ipv4),
            ipv6: self.ipv6.map(ipv6_text).unwrap_or_default(),
            endpoints: self.endpoints.to_vec(),
            tags: self.tags.to_vec(),
            owner_id: self.owner.map(|o| o.text()).unwrap_or_default(),
            status: self.status.as_str().to_owned(),
            hostname,
            os,
            agent_version,
            created_at: Some(timestamp(self.created_ms)),
            updated_at: Some(timestamp(self.updated_ms)),
            revision: self.revision.0,
            online: false,
            last_seen_at: None,
            token_id: self.token().map(|id| id.text()).unwrap_or_default(),
            through_gateway: self.reached == Reached::ThroughGateway,
            gateway: self.reached == Reached::AsGateway,
            ..v1::Node::default()
        };
        self.details.fill_proto(&mut proto);
        proto
    }
}

impl Noun for NodeCommand {
    type Event = v1::NodeEvent;
    type Row = v1::SavedNode;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let tenant = self.tenant();
        authorize(state, meta, self)?;
        let tenant_state = state.tenants.get(&tenant).ok_or_else(tenant_unknown)?;
        let change = |id: &NodeId, request: &v1::NodeUpdateRequest| {
            let node = tenant_state.nodes.get(id).ok_or_else(node_unknown)?;
            decide_update(state, tenant_state, ctx, meta, node, request)
        };
        let kinds = match self {
            Self::Create { devices, .. } => device::create(state, ctx, tenant_state, devices)?,
            Self::Add { items, .. } => device::add(state, ctx, tenant_state, items)?,
            Self::Register(r) => return register(state, ctx, tenant_state, r),
            Self::Update { id, name, status, .. } => {
                let (name, status) = (name.clone(), status.clone());
                change(id, &v1::NodeUpdateRequest { name, status, ..Default::default() })?
            }
            Self::Endpoints { id, endpoints, .. } => {
                let endpoints = Some(endpoints.clone().into());
                change(id, &v1::NodeUpdateRequest { endpoints, ..Default::default() })?
            }
            Self::Tags { id, tags, .. } => {
                let tags = Some(tags.clone().into());
                change(id, &v1::NodeUpdateRequest { tags, ..Default::default() })?
            }
            Self::Change { id, request, .. } => change(id, request)?,
            Self::IssueConfig(issue) => issue.decide(
                state,
                meta,
                tenant_state.nodes.get(&issue.id).ok_or_else(node_unknown)?,
            )?,
            Self::About { id, about, .. } => {
                let node = tenant_state.nodes.get(id).ok_or_else(node_unknown)?;
                about_changed(ctx, node, about)?.into_iter().collect()
            }
            Self::BulkChange { ids, request, .. } => {
                let find = |id: &NodeId| -> Result<&Node, Rejection> {
                    tenant_state.nodes.get(id).map(|node| &**node).ok_or_else(node_unknown)
                };
                facts_of_all(ids, find, |node| match request.delete {
                    true => decide_delete(tenant_state, meta, node, request.lost()),
                    // Unlike a single approval, this never accepts the held name of an admitted node.
                    false if request.approve() => {
                        check_revision(meta, node.revision)?;
                        let is_pending = node.details.authorization().awaits_approval;
                        let approved = authorization::approve(tenant_state, node);
                        Ok(Vec::from_iter(approved.filter(|_| is_pending)))
                    }
                    false => change(&node.id, &update_for_node(node, request)),
                })?
            }
            Self::Approve { id, .. } => {
                let node = tenant_state.nodes.get(id).ok_or_else(node_unknown)?;
                check_revision(meta, node.revision)?;
                authorization::approve(tenant_state, node).into_iter().collect()
            }
            Self::AnnounceExpiries { .. } => authorization::announce_expiries(tenant_state, ctx),
            Self::Expire { ids, .. } => authorization::expire(tenant_state, ctx, ids),
            Self::RemoveEphemeral { nodes, .. } => ephemeral::remove_offline(tenant_state, nodes),
            Self::Leave { id, csr_key_hash, .. } => {
                ephemeral::leave(tenant_state, *id, csr_key_hash).into_iter().collect()
            }
            Self::AppLogin(login) => login.decide(state, ctx, tenant_state)?,
            Self::AppLogout { id, node_key, .. } => {
                Vec::from_iter(app_login::log_out(tenant_state, *id, node_key))
            }
            Self::ImportApps { cvlan, apps, .. } => {
                app_import::import(state, ctx, &meta.actor, tenant_state, *cvlan, apps)?
            }
            Self::Own(own) => return own.decide(state, tenant_state, ctx, meta),
            Self::Delete { id, .. } => decide_delete(
                tenant_state,
                meta,
                tenant_state.nodes.get(id).ok_or_else(node_unknown)?,
                false,
            )?,
        };
        // The plan of a file runs as the system, and reviews revocations itself.
        let disabled = if meta.actor == Actor::System {
            Vec::new()
        } else {
            revocation::disable_revoked_keys(state, tenant_state, &kinds)
        };
        Ok(kinds.into_iter().chain(disabled).map(|kind| fact(tenant, kind)).collect())
    }

    fn weight(&self) -> usize {
        match self {
            Self::Create { devices, .. } => devices.len(),
            Self::Add { items, .. } => items.len(),
            Self::ImportApps { apps, .. } => apps.len(),
            Self::BulkChange { ids, .. } | Self::Expire { ids, .. } => ids.len(),
            Self::AnnounceExpiries { .. } => authorization::EXPIRIES_MAX,
            Self::RemoveEphemeral { nodes, .. } => nodes.len(),
            _ => 1,
        }
    }

    fn scope(tenant: Option<&TenantState>, event: &v1::NodeEvent) -> Option<CvlanId> {
        let cvlan_of = |id: &str| Some(tenant?.nodes.get(&NodeId::of(id))?.cvlan);
        match event.kind.as_ref()? {
            Kind::Created(e) => Some(CvlanId::of(&e.cvlan_id)),
            // A machine's report about itself is not sent to its peers.
            Kind::Updated(e) if is_about_only(e) => None,
            Kind::Deleted(e) => Some(CvlanId::of(&e.cvlan_id)),
            kind => cvlan_of(subject_of(kind)),
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create { .. } => (TrustedSender::User, "node.create"),
            Self::Register(_) => (TrustedSender::Token, "node.register"),
            Self::Update { .. } => (TrustedSender::User, "node.update"),
            Self::Endpoints { .. } => (TrustedSender::MachineOrUser, "node.endpoints"),
            Self::Tags { .. } => (TrustedSender::User, "node.tags"),
            Self::Delete { .. } => (TrustedSender::User, "node.delete"),
            Self::Add { .. } => (TrustedSender::User, "node.add"),
            Self::Change { .. } => (TrustedSender::User, "node.change"),
            Self::About { .. } => (TrustedSender::MachineOrUser, "node.about"),
            Self::BulkChange { .. } => (TrustedSender::User, "node.bulk_change"),
            Self::IssueConfig(_) => (TrustedSender::User, "node.issue_config"),
            Self::Approve { .. } => (TrustedSender::User, "node.approve"),
            Self::Expire { .. } => (TrustedSender::None, "node.expire"),
            Self::AnnounceExpiries { .. } => (TrustedSender::None, "node.announce_expiries"),
            Self::Own(_) => (TrustedSender::User, "node.own"),
            Self::RemoveEphemeral { .. } => (TrustedSender::None, "node.remove_ephemeral"),
            Self::Leave { .. } => (TrustedSender::MachineOrUser, "node.leave"),
            Self::AppLogin(login) => match login.credential {
                Credential::Token { .. } => (TrustedSender::Token, "node.app_login"),
                Credential::User { .. } => (TrustedSender::User, "node.app_login"),
            },
            Self::AppLogout { .. } => (TrustedSender::MachineOrUser, "node.app_logout"),
            Self::ImportApps { .. } => (TrustedSender::User, "node.import_apps"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::NodeEvent) {
        match &event.kind {
            Some(Kind::Created(e)) => apply_created(state, stamp, tenant, e),
            Some(Kind::Updated(e)) if is_about_only(e) => apply_about(state, stamp, tenant, e),
            Some(Kind::Updated(e)) => {
                let is_path_change = e.through_gateway.is_some() || e.exit_id.is_some();
                let to_peers = is_path_change
                    || e.name.is_some()
                    || e.status.is_some()
                    || indexes_text_changes(state);
                change(state, stamp, tenant, (NodeId::of(&e.node_id), to_peers), |node, cvlan| {
                    if let Some(name) = &e.name {
                        cvlan.names.remove();
                        node.name = name.as_str().into();
                        cvlan.names.insert(name.as_str(), node.id);
                    }
                    if let Some(status) = e.status.as_deref().and_then(Status::of) {
                        node.status =
                            node.details.authorization().status(status == Status::Disabled);
                    }
                    if let Some(through) = e.through_gateway {
                        node.reached = Reached::of(through, false);
                    }
                    node.details.apply_update(e, stamp.seq);
                })
            }
            Some(Kind::EndpointsChanged(e)) => {
                change(state, stamp, tenant, (NodeId::of(&e.node_id), true), |node, _| {
                    node.endpoints = list(&*e.endpoints);
                })
            }
            Some(Kind::TagsChanged(e)) => {
                let to_peers = indexes_text_changes(state);
                change(state, stamp, tenant, (NodeId::of(&e.node_id), to_peers), |node, _| {
                    node.tags = list(&*e.tags);
                })
            }
            Some(Kind::ConfigIssued(e)) if e.wg_public_key.is_none() => {
                issue::record(state, stamp, tenant, e);
            }
            Some(Kind::ConfigIssued(e)) => {
                let target = (NodeId::of(&e.node_id), true);
                change(state, stamp, tenant, target, |node, _| issue::apply(node, stamp, e));
                reindex_wg_key(state, target.0);
            }
            Some(Kind::LoggedIn(e)) => app_login::apply_logged_in(state, stamp, tenant, e),
            Some(Kind::Replaced(e)) => replacement::apply(state, stamp, tenant, e),
            Some(Kind::Verified(e)) => {
                let logged_in_ms = e.logged_in_at.as_ref().map(timestamp_ms);
                verification::set(state, tenant, NodeId::of(&e.node_id), logged_in_ms);
            }
            Some(Kind::AddressChanged(e)) => index::apply_address_changed(state, stamp, tenant, e),
            Some(Kind::Deleted(e)) => {
                let id = NodeId::of(&e.node_id);
                if e.cause.is_some() {
                    ephemeral::record_lapse(state, tenant, id);
                }
                apply_deleted(state, stamp, tenant, id);
            }
            Some(kind) => authorization::apply(state, stamp, tenant, kind),
            None => {}
        }
    }

    fn follow(state: &mut State, tenant: TenantId, event: &v1::Event) {
        authorization::follow_owner(state, tenant, event);
        authorization::follow_cvlan(state, tenant, event);
        verification::follow(state, tenant, event);
    }

    #[cfg(feature = "test-support")]
    fn check(state: &State, tenant: &TenantState) -> Result<(), String> {
        authorization::check_invariants(state, tenant)?;
        ephemeral::check_invariants(tenant)?;
        app::check_invariants(state, tenant)?;
        address::check_invariants(tenant)
    }

    fn touched(tenant: TenantId, event: &v1::NodeEvent) -> Vec<Key> {
        match &event.kind {
            Some(Kind::Created(e)) => {
                // The CVLAN's and the tenant's rows contain node counts, and the token's row its
                // use count.
                let mut keys = vec![
                    Key::Node(tenant, NodeId::of(&e.node_id)),
                    Key::Cvlan(tenant, CvlanId::of(&e.cvlan_id)),
                    Key::Tenant(tenant),
                ];
                keys.extend(token_of(e).map(|id| Key::Token(tenant, id)));
                keys
            }
            Some(Kind::Deleted(e)) => vec![
                Key::Node(tenant, NodeId::of(&e.node_id)),
                Key::Cvlan(tenant, CvlanId::of(&e.cvlan_id)),
                Key::Tenant(tenant),
            ],
            Some(Kind::Replaced(e)) => {
                let token = e.enrolment.iter().map(|it| TokenId::of(&it.token_id));
                let node = Key::Node(tenant, NodeId::of(&e.node_id));
                [node].into_iter().chain(token.map(|id| Key::Token(tenant, id))).collect()
            }
            Some(Kind::LoggedIn(e)) => {
                let token = e.token_id.parse().ok().map(|id| Key::Token(tenant, id));
                [Key::Node(tenant, NodeId::of(&e.node_id))].into_iter().chain(token).collect()
            }
            Some(kind) => vec![Key::Node(tenant, NodeId::of(subject_of(kind)))],
            None => Vec::new(),
        }
    }

    fn effects(_: EventOrigin, event: &v1::NodeEvent) -> Effects {
        const EXPIRY_STAYS: &str = "a rollback never changes the expiry of a key";
        match &event.kind {
            Some(Kind::Replaced(_) | Kind::LoggedOut(_)) => Effects::FINAL,
            Some(Kind::Updated(e)) if e.upgrade_to.is_some() => {
                Effects::NONE.without_rollback("a rollback cannot undo an upgrade")
            }
            Some(Kind::OwnerChanged(_) | Kind::Approved(_)) => Effects::NONE
                .without_rollback("a rollback never changes a node's owner or approval"),
            Some(Kind::ConfigIssued(e)) => Effects {
                replaces_key: e.wg_public_key.is_some(),
                // A revert that restores a device also restores the record of its file.
                timer: TimerSupport::InChangeSet("a rollback cannot withdraw a WireGuard file"),
                ..Effects::NONE
            },
            Some(Kind::KeyExpired(e)) if e.early() => Effects::FINAL.without_rollback(EXPIRY_STAYS),
            Some(Kind::KeyRenewed(e)) if e.key_expires_at.is_none() => {
                Effects::NONE.without_rollback(EXPIRY_STAYS)
            }
            // After a restore, the timer expires the key again.
            Some(Kind::KeyExpired(_)) => Effects::NONE,
            Some(
                Kind::Created(_)
                | Kind::Updated(_)
                | Kind::Deleted(_)
                | Kind::EndpointsChanged(_)
                | Kind::TagsChanged(_)
                | Kind::KeyRenewed(_)
                | Kind::KeyExpiring(_)
                | Kind::Verified(_)
                | Kind::AddressChanged(_)
                | Kind::LoggedIn(_),
            )
            | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        Some(self.tenant())
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(_: &mut v1::NodeEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        // Most rows are nodes, so reuse one row buffer.
        let mut saved = SavedRow { row: Some(Row::Node(v1::SavedNode::default())) };
        for node in tenant.nodes.values() {
            if let Some(Row::Node(row)) = &mut saved.row {
                fill_row(row, node);
            }
            rows.put_saved(&saved);
        }
        replacement::save(tenant, rows);
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedNode) -> Result<(), Unreadable> {
        insert(state, node_from_row(tenant, row)?, 0);
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, tenant: &TenantState) -> Option<Self> {
        let tenant_state = tenant.record.id;
        if rng.one_in(2)
            && let Some(command) = random::command(rng, state, tenant)
        {
            return Some(command);
        }
        let known = rng.pick(tenant.nodes.values().collect::<Vec<_>>().iter()).map(|node| node.id);
        if let Some(id) = known.filter(|_| rng.one_in(6)) {
            return IssueConfig::random(rng, state, tenant, id)
                .map(Box::new)
                .map(Self::IssueConfig);
        }
        let description = NodeDetails::random(rng);
        if let Some(id) = known.filter(|_| !rng.one_in(4)) {
            let request = v1::NodeUpdateRequest {
                name: rng.one_in(4).then(|| format!("n{}", rng.below(64))),
                description: Some(description),
                tags: rng.one_in(4).then(|| vec!["db".to_owned()].into()),
                endpoints: rng.one_in(8).then(|| vec!["192.0.2.9:51820".to_owned()].into()),
                ..v1::NodeUpdateRequest::default()
            };
            return Some(Self::Change { tenant: tenant_state, id, request });
        }
        let cvlan = rng.pick(tenant.cvlans.keys().collect::<Vec<_>>().iter())?.text();
        let (name, id) = (format!("n{}", rng.below(64)), NodeId(rng.uuid()));
        let wg_public_key = BASE64.encode(rng.bytes::<32>());
        let request = v1::NodeCreateRequest {
            cvlan,
            name,
            wg_public_key,
            description,
            ..v1::NodeCreateRequest::default()
        };
        Some(Self::Add { tenant: tenant_state, items: vec![NewNode { id, request }] })
    }
}

/// The id of the node that an event is about.
pub(crate) fn subject_of(kind: &Kind) -> &String {
    match kind {
        Kind::Created(e) => &e.node_id,
        Kind::Updated(e) => &e.node_id,
        Kind::Deleted(e) => &e.node_id,
        Kind::EndpointsChanged(e) => &e.node_id,
        Kind::TagsChanged(e) => &e.node_id,
        Kind::ConfigIssued(e) => &e.node_id,
        Kind::OwnerChanged(e) => &e.node_id,
        Kind::Approved(e) => &e.node_id,
        Kind::KeyRenewed(e) => &e.node_id,
        Kind::KeyExpiring(e) => &e.node_id,
        Kind::KeyExpired(e) => &e.node_id,
        Kind::Replaced(e) => &e.node_id,
        Kind::AddressChanged(e) => &e.node_id,
        Kind::LoggedIn(e) => &e.node_id,
        Kind::LoggedOut(e) => &e.node_id,
        Kind::Verified(e) => &e.node_id,
    }
}

/// The token that admitted a new machine or app.
pub fn token_of(created: &v1::NodeCreated) -> Option<TokenId> {
    let of_machine = created.enrolment.as_ref().map(|it| TokenId::of(&it.token_id));
    of_machine.or_else(|| created.app.as_ref()?.token_id.parse().ok())
}

fn about_changed(
    ctx: &Context,
    node: &Node,
    about: &v1::NodeAbout,
) -> Result<Option<Kind>, Rejection> {
    if node.matches_about(about) {
        return Ok(None);
    }
    let v1::NodeAbout { hostname, os, agent_version } = about;
    for (what, text) in [("hostname", hostname), ("os", os), ("agent version", agent_version)] {
        text_check(what, text)?;
    }
    level_needed(ctx.level, DETAILS_LEVEL)?;
    let (node_id, about) = (node.id.text(), Some(about.clone()));
    Ok(Some(Kind::Updated(v1::NodeUpdated { node_id, about, ..v1::NodeUpdated::default() })))
}

/// Like presence, this changes no revision and notifies no peer, because all machines report at
/// about the same time after an agent upgrade.
fn apply_about(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::NodeUpdated) {
    let node = state
        .tenant_mut(tenant)
        .and_then(|tenant| tenant.nodes.get_mut(&NodeId::of(&event.node_id)));
    let Some(node) = node.map(Arc::make_mut) else { return };
    if let Some(about) = event.about.as_ref().filter(|_| node.is_app()) {
        let about = [&*about.hostname, &about.os, &about.agent_version].map(Box::from);
        node.details.edit_app(|app| app.about = about);
        node.updated_ms = stamp.time_ms;
    }
    if let (Some(enrolment), Some(about)) = (&mut node.enrolment, &event.about) {
        let enrolment = Arc::make_mut(enrolment);
        enrolment.hostname = about.hostname.as_str().into();
        enrolment.os = about.os.as_str().into();
        enrolment.agent_version = about.agent_version.as_str().into();
        node.details.record_running_version(&about.agent_version);
        node.updated_ms = stamp.time_ms;
    }
}

/// Users are authorized by role. A token may register, and a machine may report its own endpoints
/// and host information, and leave.
fn authorize(state: &State, meta: &Meta, command: &NodeCommand) -> Result<(), Rejection> {
    match (&meta.actor, command) {
        (Actor::Token(token), NodeCommand::Register(r)) if *token == r.token => Ok(()),
        (
            Actor::Node(node, _),
            NodeCommand::Endpoints { id, .. }
            | NodeCommand::About { id, .. }
            | NodeCommand::Leave { id, .. }
            | NodeCommand::AppLogout { id, .. },
        ) if node == id => Ok(()),
        (actor, NodeCommand::AppLogin(login)) => login.authorize(actor),
        (actor, NodeCommand::Own(own)) => own.authorize(state, actor),
        (
            actor,
            NodeCommand::Change { .. }
            | NodeCommand::BulkChange { .. }
            | NodeCommand::Approve { .. },
        ) => permit(state, actor, Permission::NodesSupport, command.tenant()),
        _ => permit(state, &meta.actor, Permission::NetworkWrite, command.tenant()),
    }
}

/// The node that an event created, as of its creation.
pub fn created_by(event: &v1::Event) -> Option<Node> {
    let Some(Body::Node(v1::NodeEvent { kind: Some(Kind::Created(e)) })) = &event.body else {
        return None;
    };
    Some(node_of(
        Stamp {
            seq: Seq(event.seq),
            time_ms: event.time.as_ref().map(timestamp_ms).unwrap_or_default(),
        },
        TenantId::of(&event.tenant_id),
        e,
    ))
}

fn apply_created(state: &mut State, stamp: Stamp, tenant: TenantId, e: &v1::NodeCreated) {
    let mut node = node_of(stamp, tenant, e);
    authorization::adopt_status(state, &mut node);
    if let (Some(x), None) = (&e.enrolment, &e.restored)
        && let Some(tenant) = state.tenant_mut(tenant)
    {
        record_use(tenant, stamp, x, node.id);
    }
    if let (Some(app), None) = (&e.app, &e.restored)
        && let Some(tenant) = state.tenant_mut(tenant)
    {
        app_login::record_token_use(tenant, stamp, &app.token_id, node.id);
    }
    insert(state, node, stamp.time_ms);
}

/// Returns true if description and tag changes must be indexed for peers, which do not receive
/// those fields. Older members index them anyway, advancing every agent's checkpoint, and all
/// replicas must agree.
fn indexes_text_changes(state: &State) -> bool {
    state.system.feature_level < LEVEL_7
}

#[cfg(test)]
mod lifecycle_tests;
#[cfg(test)]
mod own_tests;
#[cfg(test)]
mod verification_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::testing::{
        World, cvlan, cvlan_create, device, given, key, machine, node, node_create, tenant, token,
        user, user_create,
    };

    #[test]
    fn repeated_registration_returns_the_same_node() {
        let mut w = given();
        assert_eq!(w.register(machine(1)), Ok(1));
        let again = Register { id: node(7), nonce: [9; 16], ..machine(1) };
        assert_eq!(w.register(again), Ok(0), "another nonce, the same triple");
        let tenant = &w.state.tenants[&tenant(1)];
        let created = &tenant.nodes[&node(1)];
        assert_eq!((tenant.nodes.len(), tenant.tokens[&token(1)].uses), (1, 1));
        assert_eq!(
            (created.ipv4, created.ipv6),
            ("10.0.0.2".parse().unwrap(), "fd00::2".parse().ok())
        );
        assert_eq!(*created.tags, ["a".to_owned(), "b".to_owned()]);
    }

    #[test]
    fn rejected_registrations_append_nothing() {
        let other_csr = |n| Register { csr_key_hash: [99; 32], nonce: [98; 16], ..machine(n) };
        for (what, r, code) in [
            (
                "another machine's nonce",
                Register { nonce: [1; 16], ..machine(2) },
                "nonce_replayed",
            ),
            ("a node's WireGuard key", other_csr(1), "wg_key_in_use"),
            ("a token of no log", Register { token: token(9), ..machine(2) }, "token_invalid"),
            ("another key's name", Register { key: key(2), ..machine(2) }, "token_invalid"),
            ("another tenant", Register { tenant: tenant(2), ..machine(2) }, "token_invalid"),
            ("no such tenant", Register { tenant: tenant(9), ..machine(2) }, "tenant_not_found"),
            ("a zero key", Register { wg_key: [0; 32], ..machine(2) }, "wg_key_invalid"),
            (
                "a bad endpoint",
                Register {
                    machine: MachineInfo { endpoints: vec!["x".into()], ..MachineInfo::default() },
                    ..machine(2)
                },
                "endpoint_invalid",
            ),
        ] {
            let mut w = given();
            assert_eq!(w.register(machine(1)), Ok(1));
            let before = w.seq;
            assert_eq!(w.register(r), Err(code), "{what}");
            assert_eq!(w.seq, before);
        }
    }

    #[test]
    fn expired_exhausted_and_dangling_tokens_are_rejected() {
        let mut w = given();
        assert_eq!((w.register(machine(1)), w.register(machine(2))), (Ok(1), Ok(1)));
        assert_eq!(w.register(machine(3)), Err("token_used_up"));
        assert_eq!(w.register(machine(1)), Ok(0), "a registered machine may register again");
        w.now_ms += 3_600_000;
        assert_eq!(w.register(machine(1)), Err("token_expired"));

        let mut w = given();
        w.ok(Command::Cvlan(crate::cvlan::CvlanCommand::Delete {
            tenant: tenant(1),
            id: cvlan(1),
        }));
        assert_eq!(w.register(machine(1)), Err("token_cvlan_gone"));
    }

    #[test]
    fn full_range_is_a_conflict_and_freed_address_is_reused() {
        let mut w = given();
        w.ok(cvlan_create(1, 3, "tiny", "10.9.0.0/29", ""));
        for n in 1..=4 {
            w.ok(node_create(1, 3, n, &format!("n{n}")));
        }
        assert_eq!(w.code(node_create(1, 3, 5, "n5")), "addresses_exhausted");
        w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(2) }));
        w.ok(node_create(1, 3, 5, "n5"));
        assert_eq!(w.state.tenants[&tenant(1)].nodes[&node(5)].ipv4.to_string(), "10.9.0.3");
    }

    fn devices(devices: Vec<Device>) -> Command {
        Command::Node(NodeCommand::Create { tenant: tenant(1), devices })
    }

    #[test]
    fn bulk_create_rejects_duplicates_and_is_atomic() {
        let mut w = given();
        w.ok(cvlan_create(1, 3, "tiny", "10.9.0.0/29", "fd00:9::/120"));
        let three = || vec![device(3, 1, "a"), device(1, 2, "a"), device(3, 3, "b")];
        let twice = |f: fn(&mut Device, &Device)| {
            let (mut all, first) = (three(), device(3, 1, "a"));
            f(&mut all[2], &first);
            devices(all)
        };
        for (what, command, code) in [
            ("none", devices(Vec::new()), "devices_count"),
            ("too many", devices(vec![device(1, 1, "a"); DEVICES_MAX + 1]), "devices_count"),
            ("a name twice", twice(|last, first| last.name = first.name.clone()), "node_exists"),
            ("an id twice", twice(|last, first| last.id = first.id), "node_exists"),
            ("a key twice", twice(|last, first| last.wg_key = first.wg_key), "wg_key_in_use"),
            ("a bad name", twice(|last, _| last.name = "B".into()), "name_invalid"),
            ("another tenant's CVLAN", twice(|last, _| last.cvlan = cvlan(2)), "cvlan_not_found"),
            (
                "no free address",
                devices((1..=5).map(|n| device(3, n, &format!("n{n}"))).collect()),
                "addresses_exhausted",
            ),
        ] {
            let before = w.seq;
            let refused = w.when(Actor::System, command).unwrap_err();
            assert_eq!((refused.code, w.seq), (code, before), "{what}");
            let counted = code == "devices_count";
            assert!(
                counted || refused.detail.starts_with("device "),
                "which one it is: {}",
                refused.detail
            );
        }
        let events = w.ok(devices(three()));
        assert_eq!(events.iter().map(|e| e.tenant_seq).collect::<Vec<_>>(), [5, 6, 7]);
        let tenant = &w.state.tenants[&tenant(1)];
        let address = |n| {
            (
                tenant.nodes[&node(n)].ipv4.to_string(),
                tenant.nodes[&node(n)].ipv6.unwrap().to_string(),
            )
        };
        assert_eq!(address(1), ("10.9.0.2".into(), "fd00:9::2".into()));
        assert_eq!(address(2), ("10.0.0.2".into(), "fd00::2".into()));
        assert_eq!(address(3), ("10.9.0.3".into(), "fd00:9::3".into()));
        crate::generator::check_invariants(&w.state).unwrap();
        assert_eq!(
            w.code(devices(vec![device(3, 3, "other")])),
            "node_exists",
            "an id that is there"
        );
    }

    #[test]
    fn deleted_node_is_found_only_in_earlier_states_in_soak() {
        let mut w = given();
        w.ok(cvlan_create(1, 3, "large", "10.9.0.0/16", ""));
        let all = 2_500;
        for n in 10..10 + all {
            w.ok(node_create(1, 3, n, &format!("n{n}")));
        }
        let before = w.state.clone();
        for n in 10..10 + all - 5 {
            w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(n) }));
        }
        let (then, now) = (&before.tenants[&tenant(1)], &w.state.tenants[&tenant(1)]);
        for n in 10..10 + all {
            let (key, name, gone) = (device(3, n, "").wg_key, format!("n{n}"), n < 10 + all - 5);
            for (state, tenant, gone) in [(&before, then, false), (&w.state, now, gone)] {
                let found = [
                    state.node_by_key(&key).map(|(_, found)| found.id),
                    state.node_find(node(n)).map(|(_, found)| found.id),
                    tenant.node_find(&name).unwrap().map(|found| found.id),
                ];
                assert_eq!(found, [(!gone).then(|| node(n)); 3], "{n}");
            }
        }
        crate::generator::check_invariants(&before).unwrap();
        crate::generator::check_invariants(&w.state).unwrap();
        w.ok(node_create(1, 3, 10, "n10"));
        assert!(w.state.node_by_key(&device(3, 10, "").wg_key).is_some());
    }

    #[test]
    fn who_may_change_a_node() {
        let endpoints = |id| {
            Command::Node(NodeCommand::Endpoints {
                tenant: tenant(1),
                id,
                endpoints: vec!["192.0.2.1:1".into()],
            })
        };
        let delete = Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(1) });
        let about = Command::Node(NodeCommand::About {
            tenant: tenant(1),
            id: node(1),
            about: v1::NodeAbout { hostname: "new".into(), ..v1::NodeAbout::default() },
        });
        for (actor, command, code) in [
            (Actor::Node(node(1), String::new()), about.clone(), None),
            (Actor::Node(node(2), String::new()), about, Some("forbidden")),
            (Actor::Node(node(1), String::new()), endpoints(node(1)), None),
            (Actor::Node(node(2), String::new()), endpoints(node(1)), Some("forbidden")),
            (Actor::Node(node(1), String::new()), delete.clone(), Some("forbidden")),
            (Actor::Token(token(1)), delete.clone(), Some("forbidden")),
            (Actor::System, delete, None),
        ] {
            let mut w = given();
            w.register(machine(1)).unwrap();
            w.register(machine(2)).unwrap();
            assert_eq!(w.when(actor.clone(), command).err().map(|r| r.code), code, "{actor:?}");
        }
    }

    #[test]
    fn host_information_is_not_sent_to_peers() {
        let mut w = given();
        w.register(machine(1)).unwrap();
        w.ok(node_create(1, 1, 8, "printer"));
        let about = |id, version: &str| {
            let (hostname, os, agent_version) = ("h".into(), "o".into(), version.into());
            let about = v1::NodeAbout { hostname, os, agent_version };
            Command::Node(NodeCommand::About { tenant: tenant(1), id, about })
        };
        let before = w.state.node_find(node(1)).unwrap().1.clone();
        w.now_ms += 1_000;
        let events = w.ok(about(node(1), "2"));
        let after = w.state.node_find(node(1)).unwrap().1.clone();
        assert_eq!((events.len(), after.about()), (1, ["h", "o", "2"]));
        assert_eq!((after.revision, after.updated_ms > before.updated_ms), (before.revision, true));
        assert_eq!(crate::sync::network_map::scopes(&w.state, &events[0]).next(), None);
        assert_eq!(w.ok(about(node(1), "2")).len(), 0, "nothing new");
        assert_eq!(w.ok(about(node(8), "2")).len(), 0, "a plain device reports nothing");
        assert_eq!(w.code(about(node(1), "\u{202e}")), "text_invalid");
    }

    #[test]
    fn desired_version_persists_until_running_and_is_not_sent_to_peers() {
        let mut w = given();
        w.register(machine(1)).unwrap();
        w.ok(node_create(1, 1, 8, "printer"));
        let upgrade = |id, version: &str| {
            let upgrade_to = Some(version.to_owned());
            let request = v1::NodeUpdateRequest { upgrade_to, ..v1::NodeUpdateRequest::default() };
            Command::Node(NodeCommand::Change { tenant: tenant(1), id, request })
        };
        assert_eq!(w.code(upgrade(node(8), "2.0")), "node_without_agent");
        assert_eq!(w.code(upgrade(node(1), "2.0; reboot")), "version_invalid");
        assert!(w.ok(upgrade(node(1), "")).is_empty(), "nothing is asked for");
        let wanted = |w: &World| w.state.node_find(node(1)).unwrap().1.details.upgrade().cloned();
        for _ in 0..2 {
            let events = w.ok(upgrade(node(1), "2.0"));
            assert_eq!(
                crate::event_level::event_level_min(events[0].body.as_ref().unwrap()),
                LEVEL_7
            );
            let wanted = wanted(&w).unwrap();
            assert_eq!((&*wanted.version, wanted.request.0), ("2.0", events[0].seq), "another try");
            let node = w.state.node_find(node(1)).unwrap().1;
            assert!(node.peer_revision < node.revision);
        }
        crate::generator::check_invariants(&w.state).unwrap();
        let runs = |version: &str| {
            let about = v1::NodeAbout { agent_version: version.into(), ..v1::NodeAbout::default() };
            Command::Node(NodeCommand::About { tenant: tenant(1), id: node(1), about })
        };
        w.ok(runs("1.9"));
        assert!(wanted(&w).is_some());
        w.ok(runs("2.0"));
        assert_eq!(wanted(&w), None);
        assert!(w.ok(upgrade(node(1), "2.0")).is_empty(), "it runs it");
        w.ok(upgrade(node(1), "2.1"));
        w.ok(upgrade(node(1), ""));
        assert_eq!(wanted(&w), None, "cancelled");
    }

    #[test]
    fn descriptions_and_tags_are_not_sent_to_peers() {
        let mut w = given();
        w.ok(node_create(1, 1, 8, "printer"));
        let update = |name: &str, description: &str, tag: &str| {
            let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
            let (name, description) = (text(name), text(description));
            let tags = text(tag).map(|tag| vec![tag].into());
            let request = v1::NodeUpdateRequest {
                name,
                description,
                tags,
                ..v1::NodeUpdateRequest::default()
            };
            Command::Node(NodeCommand::Change { tenant: tenant(1), id: node(8), request })
        };
        for (level, change, is_news) in [
            (LEVEL_7, update("", "floor 2", ""), false),
            (LEVEL_7, update("", "", "iot"), false),
            (LEVEL_7, update("copier", "floor 3", ""), true),
            // Older members may be present.
            (0, update("", "floor 4", ""), true),
            (0, update("", "", "old"), true),
        ] {
            Arc::make_mut(&mut w.state.system).feature_level = level;
            let before = w.state.node_find(node(8)).unwrap().1.clone();
            let events = w.ok(change);
            let after = &w.state.node_find(node(8)).unwrap().1;
            let scope = &w.state.tenants[&tenant(1)].cvlans[&cvlan(1)].scope;
            let is_filed = after.peer_revision != before.peer_revision;
            let is_notified = scope.any_after(before.revision);
            assert_eq!((is_filed, is_notified), (is_news, is_news), "{events:?}");
            assert!(after.revision > before.revision);
        }
        crate::generator::check_invariants(&w.state).unwrap();
    }

    #[test]
    fn tags_are_replaced_and_endpoints_are_settable_only_on_devices() {
        let mut w = given();
        w.register(machine(1)).unwrap();
        w.ok(node_create(1, 1, 8, "printer"));
        let ann = || Actor::User(user(1), "ann".into());
        w.ok(user_create(Some(1), 1, "ann", "member"));
        let tags = |id, tags: &[&str]| {
            let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
            Command::Node(NodeCommand::Tags { tenant: tenant(1), id, tags })
        };
        for id in [node(1), node(8)] {
            assert_eq!(w.when(ann(), tags(id, &["eu", "db", "eu"])).unwrap().len(), 1);
            assert_eq!(
                *w.state.tenants[&tenant(1)].nodes[&id].tags,
                ["db".to_owned(), "eu".to_owned()]
            );
            assert!(w.when(ann(), tags(id, &["db", "eu"])).unwrap().is_empty(), "unchanged");
            assert_eq!(w.when(ann(), tags(id, &["No Tag"])).unwrap_err().code, "name_invalid");
            assert_eq!(w.when(ann(), tags(id, &[])).unwrap().len(), 1);
            assert!(w.state.tenants[&tenant(1)].nodes[&id].tags.is_empty());
        }
        assert_eq!(w.code(tags(node(9), &[])), "node_not_found");

        let endpoints = |id| {
            Command::Node(NodeCommand::Endpoints {
                tenant: tenant(1),
                id,
                endpoints: vec!["192.0.2.1:51820".into()],
            })
        };
        assert_eq!(w.when(ann(), endpoints(node(1))).unwrap_err().code, "endpoints_reported");
        w.when(ann(), endpoints(node(8))).unwrap();
        assert_eq!(
            *w.state.tenants[&tenant(1)].nodes[&node(8)].endpoints,
            ["192.0.2.1:51820".to_owned()]
        );
    }

    #[test]
    fn older_commands_are_used_below_details_level() {
        let (w, text) = (given(), "rack 7".to_owned());
        let tenant_state = &w.state.tenants[&tenant(1)];
        let add = |level, description: &str| {
            let request = v1::NodeCreateRequest {
                cvlan: "net".into(),
                name: "a".into(),
                wg_public_key: BASE64.encode([1; 32]),
                description: description.into(),
                ..v1::NodeCreateRequest::default()
            };
            NodeCommand::add(tenant_state, level, vec![NewNode { id: node(1), request }])
        };
        let change = |level, name, description| {
            let request =
                v1::NodeUpdateRequest { name, description, ..v1::NodeUpdateRequest::default() };
            NodeCommand::change(tenant(1), level, node(1), request)
        };
        let older = DETAILS_LEVEL - 1;
        for (what, command, wanted) in [
            ("a device", add(older, ""), Ok("node.create")),
            ("one with a description", add(older, &text), Err("feature_level")),
            ("a name", change(older, Some("b".into()), None), Ok("node.update")),
            ("a description", change(older, None, Some(text.clone())), Err("feature_level")),
            ("a device", add(DETAILS_LEVEL, ""), Ok("node.add")),
            ("a description", change(DETAILS_LEVEL, None, Some(text)), Ok("node.change")),
        ] {
            let got = command.map(|command| command.forward_policy().1).map_err(|r| r.code);
            assert_eq!(got, wanted, "{what}");
        }
    }

    #[test]
    fn change_is_atomic() {
        let mut w = given();
        w.register(machine(1)).unwrap();
        w.ok(node_create(1, 1, 2, "printer"));
        let change = |id, name: &str, endpoint: &str| {
            let request = v1::NodeUpdateRequest {
                name: Some(name.into()),
                status: Some("disabled".into()),
                description: Some("floor 2".into()),
                tags: Some(vec!["b".to_owned(), "a".to_owned()].into()),
                endpoints: Some(vec![endpoint.to_owned()].into()),
                ..v1::NodeUpdateRequest::default()
            };
            Command::Node(NodeCommand::Change { tenant: tenant(1), id, request })
        };
        for (command, code) in [
            (change(node(2), "web", "192.0.2.1:1"), "node_exists"),
            (change(node(2), "new", "nowhere"), "endpoint_invalid"),
            (change(node(1), "new", "192.0.2.1:1"), "endpoints_reported"),
            (change(node(9), "new", "192.0.2.1:1"), "node_not_found"),
        ] {
            let before = w.seq;
            assert_eq!((w.code(command), w.seq), (code, before));
        }
        let stale = Meta { if_revision: Some(1), ..Meta::default() };
        let wanted = change(node(2), "new", "192.0.2.1:1");
        assert_eq!(w.when_meta(stale, wanted.clone()).unwrap_err().code, "revision_mismatch");
        let events = w.ok(wanted.clone());
        let created = w.state.tenants[&tenant(1)].nodes[&node(2)].to_proto();
        assert_eq!(
            (created.name.as_str(), created.status.as_str(), created.description.as_str()),
            ("new", "disabled", "floor 2")
        );
        assert_eq!(
            (created.tags, created.endpoints.len()),
            (vec!["a".to_owned(), "b".to_owned()], 1)
        );
        assert_eq!(Some(created.revision), events.last().map(|event| event.seq));
        assert_eq!(w.ok(wanted).len(), 1, "only the revocation is repeated");
    }

    #[test]
    fn machines_with_the_same_hostname_get_distinct_names() {
        let mut w = given();
        w.register(machine(1)).unwrap();
        w.register(machine(2)).unwrap();
        let names: Vec<_> =
            w.state.tenants[&tenant(1)].nodes.values().map(|n| n.name.to_string()).collect();
        assert_eq!(names, ["web", "web-20030000"]);

        let mut w = given();
        w.ok(node_create(1, 1, 8, "web"));
        w.ok(node_create(1, 1, 9, "web-20030000"));
        w.register(machine(2)).unwrap();
        assert_eq!(&*w.state.tenants[&tenant(1)].nodes[&node(2)].name, "web-20030000000000");
    }
}
