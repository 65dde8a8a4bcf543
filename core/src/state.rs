//! The state: everything that the log says, as persistent maps, so that a copy is O(1).
//!
//! ```text
//! State ─ tenants ─► TenantState ─ cvlans ─► CvlanState (record, address pools, scope index)
//!       │                        ├ nodes  ─► Node
//!       │                        ├ tokens ─► Token
//!       │                        ├ presence, faults
//!       │                        ├ groups ─► Group
//!       │                        ├ gateways ─► Gateway
//!       │                        ├ routes ─► Route
//!       │                        ├ sites ─► Site
//!       │                        └ policy ─► Policy
//!       ├ users
//!       ├ members
//!       ├ vrouters
//!       ├ api_keys
//!       ├ used_keys
//!       └ indexes: slugs, user names, WireGuard keys, node → tenant, who is online where,
//!                  who plays which gateway, routes by prefix and machine (derived, rebuilt on load)
//! ```
//! Only `apply` changes it. Maps are ordered: two replicas walk them alike.

use crate::address::Pool;
use crate::api_key_record::ApiKeys;
use crate::change_index::ChangeIndex;
use crate::fault_record::Fault;
use crate::gateway_key::GatewayKey;
use crate::id::{
    CvlanId, GroupId, Key, KeyId, MemberId, NodeId, RouteId, Seq, SessionId, SiteId, TenantId,
    TokenId, UserId, VRouterId,
};
use crate::idempotency::UsedKeys;
use crate::name::DOMAIN;
use crate::node_details::NodeDetails;
use crate::policy::rule::Policy;
use crate::rollout_record::Rollout;
use crate::shared_index::SharedIndex;
use crate::site_record::Site;
use cvlan_proto::v1::Sealed;
use imbl::{OrdMap, OrdSet};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

pub use crate::role::Role;
pub use crate::system_state::SystemState;

/// An X25519 public key.
pub type WgKey = [u8; 32];

/// Everything.
#[derive(Clone, Default)]
pub struct State {
    /// What belongs to the cluster.
    pub system: Arc<SystemState>,
    /// By id.
    pub tenants: OrdMap<TenantId, Arc<TenantState>>,
    /// By id, global ones and every tenant's.
    pub users: OrdMap<UserId, Arc<User>>,
    /// By id; at most [`crate::member::MEMBERS_MAX`].
    pub members: OrdMap<MemberId, Arc<Member>>,
    /// By id; at most [`crate::vrouter::VROUTERS_MAX`].
    pub vrouters: OrdMap<VRouterId, Arc<VRouter>>,
    /// The cluster's own and every tenant's.
    pub api_keys: ApiKeys,
    /// Callers' keys, each kept for a day.
    pub used_keys: UsedKeys,
    /// slug → tenant.
    pub slugs: OrdMap<Arc<str>, TenantId>,
    /// (tenant or nil, login name) → user.
    pub user_names: OrdMap<(TenantId, Arc<str>), UserId>,
    /// WireGuard keys are unique in the whole cluster.
    pub wg_keys: SharedIndex<NodeId>,
    /// A certificate names only the node.
    pub node_tenants: SharedIndex<TenantId>,
    /// Nodes that are connected, by the member that they are connected to.
    pub online: OrdSet<(MemberId, NodeId)>,
    /// Vrouter and number → the CVLAN whose gateway it plays there.
    pub played: OrdMap<(VRouterId, u32), (TenantId, CvlanId)>,
}

/// One tenant and all it has.
#[derive(Clone)]
pub struct TenantState {
    /// The tenant itself.
    pub record: Tenant,
    /// The tenant's own running number: events so far.
    pub events: u64,
    /// By id.
    pub cvlans: OrdMap<CvlanId, Arc<CvlanState>>,
    /// name → CVLAN.
    pub cvlan_names: OrdMap<Arc<str>, CvlanId>,
    /// Network address → range; sorted and free of overlaps.
    pub ranges4: OrdMap<Ipv4Addr, Ipv4Net>,
    /// Network address → range; sorted and free of overlaps.
    pub ranges6: OrdMap<Ipv6Addr, Ipv6Net>,
    /// By id.
    pub nodes: OrdMap<NodeId, Arc<Node>>,
    /// By id.
    pub tokens: OrdMap<TokenId, Arc<Token>>,
    /// Nonces of registrations, while their token lives: a nonce belongs to one (token, key, CSR
    /// key).
    pub nonces: OrdMap<(TokenId, [u8; 16]), NodeId>,
    /// The last session of each node that ever had one.
    pub presence: OrdMap<NodeId, Presence>,
    /// Plain devices that the gateway of their CVLAN has heard.
    pub devices: OrdMap<NodeId, DeviceHeard>,
    /// What keeps packets from passing, of the nodes where something does.
    pub faults: OrdMap<NodeId, Arc<[Fault]>>,
    /// By id.
    pub groups: OrdMap<GroupId, Arc<Group>>,
    /// By CVLAN.
    pub gateways: OrdMap<CvlanId, Arc<Gateway>>,
    /// By id.
    pub routes: OrdMap<RouteId, Arc<Route>>,
    /// CVLAN, prefix and first event → route: those with one prefix stand together, oldest first.
    pub route_prefixes: OrdMap<(CvlanId, IpNet, Seq), RouteId>,
    /// Machine and route → whether packets go through this machine.
    pub route_machines: OrdMap<(NodeId, RouteId), bool>,
    /// By id.
    pub sites: OrdMap<SiteId, Arc<Site>>,
    /// The access rules; `None` = those that every tenant begins with.
    pub policy: Option<Arc<Policy>>,
    /// Oldest first; at most [`crate::rollout::ROLLOUTS_RETAINED_MAX`].
    pub rollouts: Vec<Arc<Rollout>>,
}

impl TenantState {
    pub(crate) fn new(record: Tenant) -> Self {
        Self {
            record,
            events: 0,
            cvlans: OrdMap::new(),
            cvlan_names: OrdMap::new(),
            ranges4: OrdMap::new(),
            ranges6: OrdMap::new(),
            nodes: OrdMap::new(),
            tokens: OrdMap::new(),
            nonces: OrdMap::new(),
            presence: OrdMap::new(),
            devices: OrdMap::new(),
            faults: OrdMap::new(),
            groups: OrdMap::new(),
            gateways: OrdMap::new(),
            routes: OrdMap::new(),
            route_prefixes: OrdMap::new(),
            route_machines: OrdMap::new(),
            sites: OrdMap::new(),
            policy: None,
            rollouts: Vec::new(),
        }
    }
}

/// One CVLAN, its addresses and what changed in it.
#[derive(Clone)]
pub struct CvlanState {
    /// The CVLAN itself.
    pub record: Cvlan,
    /// IPv4 addresses.
    pub pool4: Pool,
    /// IPv6 addresses; empty where the CVLAN has no IPv6.
    pub pool6: Pool,
    /// Node name → node, of those in it.
    pub names: SharedIndex<NodeId>,
    /// What changed when: the class "all in the CVLAN".
    pub scope: ChangeIndex,
    /// Neither the routes nor the labels of their routers have changed after this event. Snapshots omit it, so members
    /// may have different values, and no decision may read it.
    pub routes_revision: Seq,
}

impl State {
    /// A tenant by id or exact slug.
    pub fn tenant_find(&self, text: &str) -> Option<&Arc<TenantState>> {
        let by_id = text.parse().ok().and_then(|id: TenantId| self.tenants.get(&id));
        by_id.or_else(|| self.tenants.get(self.slugs.get(text)?))
    }

    /// The tenant and node that a certificate's id names.
    pub fn node_find(&self, id: NodeId) -> Option<(&Arc<TenantState>, &Arc<Node>)> {
        self.node_tenants.find(&id, |tenant| {
            let tenant = self.tenants.get(&tenant)?;
            Some((tenant, tenant.nodes.get(&id)?))
        })
    }

    /// True where it is remembered that this node was deleted.
    pub fn node_deleted(&self, id: NodeId) -> bool {
        let mut scopes =
            self.tenants.values().flat_map(|t| t.cvlans.values()).map(|cvlan| &cvlan.scope);
        scopes.any(|scope| scope.tombstones().any(|(_, gone)| gone == id))
    }

    /// Whose node it is.
    pub fn node_tenant(&self, id: NodeId) -> Option<TenantId> {
        self.node_find(id).map(|(_, node)| node.tenant)
    }

    /// All nodes, by tenant and id.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.tenants.values().flat_map(|tenant| tenant.nodes.values())
    }

    /// The tenant and node that have this WireGuard key.
    pub fn node_by_key(&self, key: &WgKey) -> Option<(&Arc<TenantState>, &Arc<Node>)> {
        self.wg_keys.find(key, |id| self.node_find(id).filter(|(_, node)| node.wg_key == *key))
    }

    /// The user that logs in under this name in this tenant (nil = global).
    pub fn user_find(&self, tenant: TenantId, name: &str) -> Option<&Arc<User>> {
        self.users.get(self.user_names.get(&(tenant, Arc::from(name)))?)
    }

    /// A member by id or exact name.
    pub fn member_find(&self, text: &str) -> Option<&Arc<Member>> {
        let by_id = text.parse().ok().and_then(|id: MemberId| self.members.get(&id));
        by_id.or_else(|| self.members.values().find(|m| *m.name == *text))
    }

    /// Nodes in all tenants.
    pub fn node_count(&self) -> usize {
        self.node_tenants.len()
    }

    /// The last change of a thing, if it is there.
    pub fn revision(&self, key: &Key) -> Option<Seq> {
        let tenant = self.tenants.get(&key.tenant());
        match key {
            Key::Tenant(_) => tenant.map(|t| t.record.revision),
            Key::Cvlan(_, id) => tenant?.cvlans.get(id).map(|cvlan| cvlan.record.revision),
            Key::Node(_, id) => tenant?.nodes.get(id).map(|node| node.revision),
            Key::Token(_, id) => tenant?.tokens.get(id).map(|token| token.revision),
            Key::Group(_, id) => tenant?.groups.get(id).map(|group| group.revision),
            Key::User(_, id) => self.users.get(id).map(|user| user.revision),
            Key::Member(id) => self.members.get(id).map(|member| member.revision),
            Key::Vrouter(id) => self.vrouters.get(id).map(|vrouter| vrouter.revision),
            Key::Gateway(_, id) => tenant?.gateways.get(id).map(|gateway| gateway.revision),
            Key::Route(_, id) => tenant?.routes.get(id).map(|route| route.revision),
            Key::Site(_, id) => tenant?.sites.get(id).map(|site| site.revision),
            Key::ApiKey(_, id) => self.api_keys.get(*id).map(|key| key.revision),
            Key::Rollout(_, id) => tenant?.rollout(*id).map(|rollout| rollout.revision),
            Key::Policy(_) => tenant.map(|tenant| tenant.policy().revision),
        }
    }

    pub(crate) fn tenant_mut(&mut self, id: TenantId) -> Option<&mut TenantState> {
        self.tenants.get_mut(&id).map(Arc::make_mut)
    }
}

impl TenantState {
    /// A CVLAN by id or exact name.
    pub fn cvlan_find(&self, text: &str) -> Option<&Arc<CvlanState>> {
        let by_id = text.parse().ok().and_then(|id: CvlanId| self.cvlans.get(&id));
        by_id.or_else(|| self.cvlans.get(self.cvlan_names.get(text)?))
    }

    /// A node by id, or by its exact name where only one CVLAN of the tenant has it; `Err` =
    /// several have.
    pub fn node_find(&self, text: &str) -> Result<Option<&Arc<Node>>, Ambiguous> {
        if let Some(node) = text.parse().ok().and_then(|id: NodeId| self.nodes.get(&id)) {
            return Ok(Some(node));
        }
        let mut found = self.cvlans.values().filter_map(|c| self.node_named(c, text));
        match (found.next(), found.next()) {
            (Some(_), Some(_)) => Err(Ambiguous),
            (one, None) => Ok(one),
            (None, Some(_)) => Ok(None),
        }
    }

    /// The node with this name in DNS, `web.office.internal`; the last word may be absent.
    pub fn node_in_dns(&self, text: &str) -> Option<&Arc<Node>> {
        let (name, cvlan) = text.strip_suffix(DOMAIN).unwrap_or(text).split_once('.')?;
        self.node_named(self.cvlan_find(cvlan.trim_end_matches('.'))?, name)
    }

    /// The node of this name in one of this tenant's CVLANs.
    pub fn node_named(&self, cvlan: &CvlanState, name: &str) -> Option<&Arc<Node>> {
        cvlan.names.find(name, |id| {
            self.nodes.get(&id).filter(|n| n.cvlan == cvlan.record.id && *n.name == *name)
        })
    }

    pub(crate) fn cvlan_mut(&mut self, id: CvlanId) -> Option<&mut CvlanState> {
        self.cvlans.get_mut(&id).map(Arc::make_mut)
    }
}

/// A name that several CVLANs of the tenant have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ambiguous;

/// A key that may sign registration tokens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SigningKey {
    /// Its name in tokens.
    pub id: KeyId,
    /// Ed25519 (RFC 8032).
    pub public_key: [u8; 32],
    /// The private half, where it is the server's own.
    #[serde(with = "crate::proto_serde::option")]
    pub seed: Option<Sealed>,
}

/// A tenant.
#[derive(Clone, Debug, PartialEq)]
pub struct Tenant {
    /// Chosen at the door.
    pub id: TenantId,
    /// Unique in the cluster; part of DNS names.
    pub slug: Arc<str>,
    /// For people.
    pub name: Arc<str>,
    /// Keys that may sign tokens; the first with a seed is the server's.
    pub signing_keys: Vec<SigningKey>,
    /// Event time.
    pub created_ms: u64,
    /// Event time.
    pub updated_ms: u64,
    /// Last change.
    pub revision: Seq,
}

/// A CVLAN.
#[derive(Clone, Debug, PartialEq)]
pub struct Cvlan {
    /// Chosen at the door.
    pub id: CvlanId,
    /// Whose.
    pub tenant: TenantId,
    /// Unique in the tenant.
    pub name: Arc<str>,
    /// Its IPv4 range.
    pub ipv4: Ipv4Net,
    /// Its IPv6 range, if it has one.
    pub ipv6: Option<Ipv6Net>,
    /// Event time.
    pub created_ms: u64,
    /// Event time.
    pub updated_ms: u64,
    /// Last change.
    pub revision: Seq,
}

/// May it talk?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Yes.
    Active,
    /// No: its peers do not know it and its streams are ended.
    Disabled,
}

impl Status {
    /// The word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Disabled => "disabled",
        }
    }

    /// Reads the word.
    pub fn of(text: &str) -> Option<Self> {
        [Self::Active, Self::Disabled].into_iter().find(|s| s.as_str() == text)
    }
}

/// How a node's peers reach it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reached {
    /// By its own endpoints, or a relay.
    #[default]
    Directly,
    /// Through the gateway of its CVLAN, because it knows no other peer: a plain device.
    ThroughGateway,
    /// It is the gateway.
    AsGateway,
}

impl Reached {
    /// From an event or a saved row.
    pub(crate) fn of(through_gateway: bool, gateway: bool) -> Self {
        match (gateway, through_gateway) {
            (true, _) => Self::AsGateway,
            (false, true) => Self::ThroughGateway,
            (false, false) => Self::Directly,
        }
    }
}

/// How a machine came by a token, and what it said of itself. The same token, CSR key and WireGuard
/// key again are the same machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enrolment {
    /// With which token.
    pub token: TokenId,
    /// SHA-256 of the CSR's SubjectPublicKeyInfo.
    pub csr_key_hash: [u8; 32],
    /// SHA-256(mac ‖ nonce), in the certificate.
    pub device_binding: [u8; 32],
    /// Host name.
    pub hostname: Box<str>,
    /// Operating system.
    pub os: Box<str>,
    /// Version of its agent.
    pub agent_version: Box<str>,
}

/// A machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// Chosen at the door.
    pub id: NodeId,
    /// Whose.
    pub tenant: TenantId,
    /// Where.
    pub cvlan: CvlanId,
    /// Unique in the CVLAN.
    pub name: Arc<str>,
    /// X25519 public key, unique in the cluster.
    pub wg_key: WgKey,
    /// Given by the server.
    pub ipv4: Ipv4Addr,
    /// Given by the server where the CVLAN has IPv6.
    pub ipv6: Option<Ipv6Addr>,
    /// ADDRESS:PORT, best first.
    pub endpoints: Arc<[String]>,
    /// Sorted.
    pub tags: Arc<[String]>,
    /// The user who owns it.
    pub owner: Option<UserId>,
    /// May it talk?
    pub status: Status,
    /// `None` = a plain WireGuard device, as most of a large network may be: they do without the
    /// room for it.
    pub enrolment: Option<Arc<Enrolment>>,
    /// How its peers reach it.
    pub reached: Reached,
    /// What no rule reads; `None` where there is nothing, as for most nodes.
    pub details: NodeDetails,
    /// Event time.
    pub created_ms: u64,
    /// Event time.
    pub updated_ms: u64,
    /// Last change.
    pub revision: Seq,
    /// Last change that peers are told of: of itself, or of the networks behind it.
    pub peer_revision: Seq,
    /// Last change that peers are told of, without changes of tags and groups.
    pub described_revision: Seq,
    /// A checkpoint before this was in another home, or rules saw the node differently: full map.
    pub home_since: Seq,
    /// Certificates made before this are refused.
    pub certs_valid_from_ms: u64,
}

/// A token as the log knows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Token {
    /// Chosen at the door.
    pub id: TokenId,
    /// Whose.
    pub tenant: TenantId,
    /// Where it leads.
    pub cvlan: CvlanId,
    /// The signing key.
    pub key: KeyId,
    /// Tags that its nodes get; sorted.
    pub tags: Arc<[String]>,
    /// Machines it lets in.
    pub max_uses: u32,
    /// Machines it has let in.
    pub uses: u32,
    /// Event time.
    pub expires_ms: u64,
    /// For people.
    pub note: Arc<str>,
    /// Event time.
    pub created_ms: u64,
    /// Last change.
    pub revision: Seq,
}

/// A person.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// Chosen at the door.
    pub id: UserId,
    /// Nil = global.
    pub tenant: TenantId,
    /// Unique in its tenant.
    pub name: Arc<str>,
    /// What it may do.
    pub role: Role,
    /// PHC string.
    pub password_hash: Arc<str>,
    /// Sessions from before this are refused: event time of the last change of password or role.
    pub sessions_valid_from_ms: u64,
    /// Logged out since, sorted by id; until when, event time, each is remembered.
    pub ended: Arc<[(SessionId, u64)]>,
    /// Event time.
    pub created_ms: u64,
    /// Event time.
    pub updated_ms: u64,
    /// Last change.
    pub revision: Seq,
}

/// A controller.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// Its number in Raft too.
    pub id: MemberId,
    /// Unique among members.
    pub name: Arc<str>,
    /// `None` = the founder.
    pub admission: Option<Admission>,
    /// `None` = it was not heard of yet.
    pub joined: Option<Joined>,
    /// Its node doors.
    pub node_urls: Arc<[String]>,
    /// Its REST doors.
    pub api_urls: Arc<[String]>,
    /// Its last event; what it advertises does not count.
    pub revision: Seq,
}

/// An open invitation: a controller joins the cluster with it, or a program becomes a vrouter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// Hash of the join token's secret.
    pub secret_hash: [u8; 32],
    /// Event time.
    pub expires_ms: u64,
    /// Event time.
    pub admitted_ms: u64,
}

/// What a member says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// SHA-256 of its certificate's SubjectPublicKeyInfo; stays.
    pub key_sha256: [u8; 32],
    /// HOST:PORT for other members.
    pub address: Arc<str>,
    /// What it runs.
    pub version: Arc<str>,
    /// Ed25519 public key that it signs tree heads with; `None` = it did not say, or runs a version
    /// that does not.
    pub note_key: Option<[u8; 32]>,
    /// Event time of the first time.
    pub joined_ms: u64,
}

/// A node's last session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Presence {
    /// It goes on.
    pub online: bool,
    /// With whom.
    pub member: MemberId,
    /// Which.
    pub session: u64,
    /// Event time of its beginning, or of its end.
    pub since_ms: u64,
}

/// How a gateway last heard a plain device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceHeard {
    /// The gateway still hears the device.
    pub online: bool,
    /// When the device came, or when the gateway last heard it.
    pub heard_ms: u64,
}

/// A named set of nodes and users of one tenant.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// Chosen at the door.
    pub id: GroupId,
    /// Whose.
    pub tenant: TenantId,
    /// Unique in the tenant.
    pub name: Arc<str>,
    /// What it is for.
    pub description: Arc<str>,
    /// Its nodes; all exist.
    pub nodes: OrdSet<NodeId>,
    /// Its users; all exist, in this tenant.
    pub users: OrdSet<UserId>,
    /// Event time.
    pub created_ms: u64,
    /// Event time.
    pub updated_ms: u64,
    /// Last change; a member that was deleted is none.
    pub revision: Seq,
}

/// A program that plays gateways.
#[derive(Clone, Debug, PartialEq)]
pub struct VRouter {
    /// Chosen at the door.
    pub id: VRouterId,
    /// Unique among vrouters.
    pub name: Arc<str>,
    /// What it joins with.
    pub admission: Admission,
    /// `None` = it has not joined yet.
    pub joined: Option<VRouterJoined>,
    /// X25519 public key, to which other vrouters seal the keys of gateways.
    pub box_key: Option<[u8; 32]>,
    /// Its gateways move to their other vrouters, and it gets no new ones.
    pub is_draining: bool,
    /// Its last event.
    pub revision: Seq,
}

/// What a vrouter says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VRouterJoined {
    /// SHA-256 of its certificate's SubjectPublicKeyInfo; stays.
    pub key_sha256: [u8; 32],
    /// HOST:PORT of its first gateway.
    pub endpoint: Arc<str>,
    /// What it runs.
    pub version: Arc<str>,
    /// Its gateways answer DNS queries.
    pub answers_names: bool,
    /// Its gateways connect sites.
    pub connects_sites: bool,
    /// The vrouter has reported which devices it hears, with this version.
    pub reports_devices: bool,
    /// Event time.
    pub joined_ms: u64,
}

/// The gateway of one CVLAN.
#[derive(Clone, Debug, PartialEq)]
pub struct Gateway {
    /// Whose.
    pub tenant: TenantId,
    /// Where.
    pub cvlan: CvlanId,
    /// Who plays it; the first is the active one.
    pub vrouters: Arc<[VRouterId]>,
    /// Its number on them.
    pub number: u32,
    /// The node that it is; `None` until its vrouter has made a key.
    pub node: Option<NodeId>,
    /// The vrouters that have its private key.
    pub keys: BTreeMap<VRouterId, GatewayKey>,
    /// Why the vrouter that stands by could not take over; empty if it could.
    pub standby_fault: Box<str>,
    /// Event time.
    pub created_ms: u64,
    /// Last change.
    pub revision: Seq,
}

/// A network behind a machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Route {
    /// Chosen at the door.
    pub id: RouteId,
    /// Whose.
    pub tenant: TenantId,
    /// Whose machines reach the network.
    pub cvlan: CvlanId,
    /// The network.
    pub prefix: IpNet,
    /// The machine that forwards into it.
    pub via: NodeId,
    /// Packets get the machine's own address in the network.
    pub masquerade: bool,
    /// Hosts of the network may open connections to machines of the CVLAN.
    pub inbound: bool,
    /// The machine offers it, and may end it.
    pub offered: bool,
    /// An offer that no administrator has approved yet.
    pub waits: bool,
    /// What it is for.
    pub description: Arc<str>,
    /// Its first event; of an offer, its approval.
    pub created: Seq,
    /// Event time.
    pub created_ms: u64,
    /// Event time.
    pub updated_ms: u64,
    /// Last change; another router is none.
    pub revision: Seq,
}
