//! Creates plain WireGuard devices in bulk. Each is validated against the state and against the
//! earlier devices of the same command.

pub mod config;
pub(crate) mod exit;
pub mod file;
pub(crate) mod issue;
pub mod presence;

use crate::cvlan::cvlan_unknown;
use crate::event::Fact;
use crate::id::{CvlanId, NodeId, TenantId};
use crate::machine::Context;
use crate::name::{endpoints_check, name_check, tags_check, text_check};
use crate::net::address::{ipv4_text, ipv6_text};
use crate::nouns::node::address::{Addresses, Pools};
use crate::nouns::node::details::NodeDetails;

use crate::crypto::public_key::{check_wg_key, masked, other_encoding};
use crate::rejection::{Rejection, check_limit, locate_device};
use crate::state::{CvlanState, State, TenantState, WgKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{self, event::Body, node_event::Kind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

/// Information that a machine reports about itself.
#[derive(Clone, Debug, PartialEq, Default, Serialize, Deserialize)]
pub struct MachineInfo {
    pub hostname: String,
    pub os: String,
    /// Version of its agent.
    pub agent_version: String,
    /// ADDRESS:PORT of its WireGuard socket.
    pub endpoints: Vec<String>,
}

/// A plain WireGuard device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Device {
    pub id: NodeId,
    pub cvlan: CvlanId,
    /// DNS label.
    pub name: String,
    /// X25519 public key.
    pub wg_key: WgKey,
    pub tags: Vec<String>,
    /// ADDRESS:PORT.
    pub endpoints: Vec<String>,
}

/// A plain WireGuard device in the form of the API request, so that new fields need no new command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewNode {
    /// Chosen by the listener.
    pub id: NodeId,
    /// The CVLAN by id or name.
    #[serde(with = "crate::proto_serde")]
    pub request: v1::NodeCreateRequest,
}

/// Maximum number of devices in one command.
pub const DEVICES_MAX: usize = 1000;
/// Maximum number of devices in a dry run of consecutive requests.
pub const DRY_RUN_DEVICES_MAX: usize = 20_000;

/// Maximum number of nodes per CVLAN. An agent accepts 2^18 peers.
pub const NODES_MAX: usize = 250_000;

/// Maximum number of nodes per tenant. Every controller holds them in memory.
pub const TENANT_NODES_MAX: usize = 1_000_000;

/// IDs, names, keys and addresses claimed by earlier devices of the command and not yet in the
/// state.
#[derive(Default)]
struct Claimed<'d> {
    ids: HashSet<NodeId>,
    names: HashSet<(CvlanId, &'d str)>,
    keys: HashSet<WgKey>,
    pools: BTreeMap<CvlanId, Pools<'d>>,
    /// True if one bulk lookup showed that no device conflicts with the state.
    all_new: bool,
}

impl<'d> Claimed<'d> {
    fn pools(
        &mut self,
        ctx: &Context,
        tenant: &'d TenantState,
        id: CvlanId,
    ) -> Result<&mut Pools<'d>, Rejection> {
        let cvlan = tenant.cvlans.get(&id).ok_or_else(cvlan_unknown)?;
        Ok(self.pools.entry(id).or_insert_with(|| Pools::new(tenant, cvlan, ctx)))
    }

    fn with_capacity(devices: usize) -> Self {
        let (ids, names, keys) = (
            HashSet::with_capacity(devices),
            HashSet::with_capacity(devices),
            HashSet::with_capacity(devices),
        );
        Self { ids, names, keys, ..Self::default() }
    }
}

/// Returns true if the state has no ID, name or WireGuard key of these devices. May return a false
/// negative if they span several CVLANs.
fn all_new(state: &State, tenant: &TenantState, devices: &[Device]) -> bool {
    let first = devices.first().and_then(|first| tenant.cvlans.get(&first.cvlan));
    let cvlan = first.filter(|cvlan| {
        devices.iter().all(|d| d.cvlan == cvlan.record.id)
            && cvlan.names.has_none(devices.iter().map(|d| &*d.name))
    });
    cvlan.is_some()
        && state.node_tenants.has_none(devices.iter().map(|d| d.id))
        && state
            .wg_keys
            .has_none(devices.iter().flat_map(|d| [d.wg_key, other_encoding(&d.wg_key)]))
}

/// Validates each device against the state and the earlier devices, without applying events. There
/// is no proof that a device holds its private key.
pub(crate) fn create(
    state: &State,
    ctx: &Context,
    tenant: &TenantState,
    devices: &[Device],
) -> Result<Vec<Kind>, Rejection> {
    create_at(state, ctx, tenant, devices, &[])
}

/// `addresses` has the chosen address of each device, by position.
fn create_at(
    state: &State,
    ctx: &Context,
    tenant: &TenantState,
    devices: &[Device],
    addresses: &[Option<&str>],
) -> Result<Vec<Kind>, Rejection> {
    check_count(devices.len())?;
    check_limit("nodes", "tenant", tenant.nodes.len() + devices.len(), TENANT_NODES_MAX)?;
    let is_bulk = devices.len() > 1;
    let mut claimed =
        if is_bulk { Claimed::with_capacity(devices.len()) } else { Claimed::default() };
    claimed.all_new = is_bulk && all_new(state, tenant, devices);
    let mut kinds = Vec::with_capacity(devices.len());
    // Chosen addresses leave the pools first, so that no earlier device gets one of them.
    let mut chosen = Vec::with_capacity(addresses.len());
    for ((device, text), n) in devices.iter().zip(addresses).zip(1..) {
        let claim = |text| claimed.pools(ctx, tenant, device.cvlan)?.claim(ctx, text);
        chosen.push(text.map(claim).transpose().map_err(with_position(n, devices.len()))?);
    }
    for (device, n) in devices.iter().zip(1..) {
        let device = (device, chosen.get(n - 1).copied().flatten());
        let event = device_created(state, ctx, tenant, device, &mut claimed, is_bulk);
        kinds.push(Kind::Created(event.map_err(with_position(n, devices.len()))?.into()));
    }
    Ok(kinds)
}

/// Like `create`, for API requests. Adds the fields that a [`Device`] lacks.
pub(crate) fn add(
    state: &State,
    ctx: &Context,
    tenant: &TenantState,
    items: &[NewNode],
) -> Result<Vec<Kind>, Rejection> {
    let addresses: Vec<_> = items.iter().map(|item| item.request.address.as_deref()).collect();
    let mut kinds = create_at(state, ctx, tenant, &devices_of(tenant, items)?, &addresses)?;
    for ((kind, item), n) in kinds.iter_mut().zip(items).zip(1..) {
        if let Kind::Created(event) = kind {
            if item.request.through_gateway == Some(false) {
                event.through_gateway = None;
            }
            NodeDetails::create(ctx, &item.request, event)
                .and_then(|()| exit::create(state, ctx, tenant, &item.request, event))
                .map_err(with_position(n, items.len()))?;
        }
    }
    Ok(kinds)
}

/// Converts requests to devices.
pub(crate) fn devices_of(
    tenant: &TenantState,
    items: &[NewNode],
) -> Result<Vec<Device>, Rejection> {
    check_count(items.len())?;
    let device = |(item, n): (&NewNode, usize)| {
        device_of(tenant, item).map_err(with_position(n, items.len()))
    };
    items.iter().zip(1..).map(device).collect()
}

fn device_of(tenant: &TenantState, NewNode { id, request }: &NewNode) -> Result<Device, Rejection> {
    Ok(Device {
        id: *id,
        cvlan: tenant.cvlan_find(&request.cvlan).ok_or_else(cvlan_unknown)?.record.id,
        name: request.name.clone(),
        wg_key: wg_key_parse(&request.wg_public_key)?,
        tags: request.tags.clone(),
        endpoints: request.endpoints.clone(),
    })
}

/// Parses a WireGuard key: 32 bytes in base64.
pub fn wg_key_parse(text: &str) -> Result<WgKey, Rejection> {
    let key = BASE64.decode(text).ok().and_then(|key| WgKey::try_from(key).ok());
    key.ok_or_else(|| {
        Rejection::invalid(
            "wg_key_invalid",
            "a WireGuard public key must be 32 bytes in base64 (44 characters); `wg pubkey` \
             prints it",
        )
    })
}

fn check_count(devices: usize) -> Result<(), Rejection> {
    if (1..=DEVICES_MAX).contains(&devices) {
        return Ok(());
    }
    let detail = format!("{devices} devices; a request accepts 1 to {DEVICES_MAX}");
    Err(Rejection::invalid("devices_count", detail))
}

/// Prefixes a rejection with the device's position, if there are several devices.
fn with_position(n: usize, all: usize) -> impl Fn(Rejection) -> Rejection {
    move |rejection| match all {
        1 => rejection,
        _ => {
            let (detail, location) = locate_device(n, all, &rejection.detail);
            Rejection { detail, location, ..rejection }
        }
    }
}

fn device_created<'d>(
    state: &State,
    ctx: &Context,
    tenant: &'d TenantState,
    (device, chosen): (&'d Device, Option<IpAddr>),
    claimed: &mut Claimed<'d>,
    is_bulk: bool,
) -> Result<v1::NodeCreated, Rejection> {
    let Device { id, cvlan: cvlan_id, name, wg_key, tags, endpoints } = device;
    name_check("node", name)?;
    tenant.check_no_record(*cvlan_id, name)?;
    let cvlan = tenant.cvlans.get(cvlan_id).ok_or_else(cvlan_unknown)?;
    check_limit("nodes", "CVLAN", cvlan.names.len() + 1, NODES_MAX)?;
    let is_duplicate =
        is_bulk && !(claimed.names.insert((*cvlan_id, name)) && claimed.ids.insert(*id));
    let exists = || tenant.node_named(cvlan, name).is_some() || state.node_find(*id).is_some();
    if is_duplicate || !claimed.all_new && exists() {
        return Err(Rejection::conflict(
            "node_exists",
            format!("node {name:?} already exists in this CVLAN"),
        ));
    }
    let key_exists = is_bulk && !claimed.keys.insert(masked(wg_key))
        || !claimed.all_new && state.has_wg_key(wg_key);
    let machine = MachineInfo { endpoints: endpoints.clone(), ..MachineInfo::default() };
    // Its configuration file then has a single peer, which does not change as machines are added.
    let through_gateway = tenant.gateways.contains_key(cvlan_id).then_some(true);
    let pools = claimed.pools(ctx, tenant, *cvlan_id)?;
    let addresses = || if is_bulk { pools.allocate(ctx, chosen) } else { pools.next(ctx, chosen) };
    let event = node_created(cvlan, addresses, (*id, name.clone()), wg_key, tags, machine)?;
    if key_exists {
        return Err(key_in_use());
    }
    Ok(v1::NodeCreated { through_gateway, ..event })
}

/// Sorts and deduplicates tags for storage.
pub(crate) fn normalize_tags(mut tags: Vec<String>) -> Vec<String> {
    tags.sort();
    tags.dedup();
    tags
}

pub(crate) fn key_in_use() -> Rejection {
    let detail = "this WireGuard key is already in use; every node needs its own key. On a cloned \
         machine, remove /var/lib/cvland/wg.key and restart cvland";
    Rejection::conflict("wg_key_in_use", detail)
}

pub(crate) fn check_machine(machine: &MachineInfo, wg_key: &WgKey) -> Result<(), Rejection> {
    endpoints_check(&machine.endpoints)?;
    for (what, text) in [
        ("hostname", &machine.hostname),
        ("os", &machine.os),
        ("agent version", &machine.agent_version),
    ] {
        text_check(what, text)?;
    }
    check_wg_key(wg_key)
}

/// `addresses` runs last, so that invalid input is reported before a full CVLAN.
pub(crate) fn node_created(
    cvlan: &CvlanState,
    addresses: impl FnOnce() -> Result<Addresses, Rejection>,
    (id, name): (NodeId, String),
    wg_key: &WgKey,
    tags: &[String],
    machine: MachineInfo,
) -> Result<v1::NodeCreated, Rejection> {
    tags_check(tags)?;
    check_machine(&machine, wg_key)?;
    let (ipv4, ipv6) = addresses()?;
    Ok(v1::NodeCreated {
        node_id: id.text(),
        cvlan_id: cvlan.record.id.text(),
        name,
        wg_public_key: wg_key.to_vec(),
        ipv4: ipv4_text(ipv4),
        ipv6: ipv6.map(ipv6_text).unwrap_or_default(),
        tags: normalize_tags(tags.to_vec()),
        endpoints: machine.endpoints,
        hostname: machine.hostname,
        os: machine.os,
        agent_version: machine.agent_version,
        ..v1::NodeCreated::default()
    })
}

pub fn fact(tenant: TenantId, kind: Kind) -> Fact {
    Fact { tenant, body: Body::Node(v1::NodeEvent { kind: Some(kind) }) }
}
