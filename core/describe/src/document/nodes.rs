//! Plans the section `nodes`. It creates plain devices, but never a machine, which has to enrol.

use crate::document::export::{cvlan_name, node_name, node_settings, owner_name};
use crate::document::path::{Path, Section, split_node_name};
use crate::document::planner::Planner;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::Command;
use cvlan_core::device::fact;
use cvlan_core::id::WgKey;
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::name::{name_check, tags_check};
use cvlan_core::net::address::{Pool, ipv4_text, ipv6_text};
use cvlan_core::node::address::{Pools, change_addresses};
use cvlan_core::node::revocation::ResultingNode;
use cvlan_core::node::{NewNode, NodeCommand, wg_key_parse};
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::Verdict;
use cvlan_core::settings::drift::Slot;
use cvlan_core::state::ledger::Entry;
use cvlan_core::state::{Cvlan, Node, Status};
use cvlan_proto::v1::{self, event::Body, node_event::Kind};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Finds the nodes whose entry names their owner.
pub(super) fn match_owners(planner: &mut Planner, settings: &v1::Settings) {
    for (name, wanted) in &settings.nodes {
        let Some(owner) = wanted.owner.as_ref().filter(|owner| !owner.is_empty()) else { continue };
        let Some(node) = planner.any_node_named(name).cloned() else { continue };
        if names_owner(planner, &node, owner) {
            planner.owner_matches.insert(node.id);
        } else if node.owner.is_none() {
            let detail = "this node has no owner, and a file cannot assign one; set one with `cvlanctl \
                 node update --owner`";
            planner.note(Section::Nodes.entry(name).field("owner"), "owner_missing", detail);
        }
    }
}

pub(super) fn names_owner(planner: &Planner, node: &Node, owner: &str) -> bool {
    let names = [owner_name(&planner.scratch.state, node), node.owner.map(|id| id.text())];
    names.iter().flatten().any(|name| name == owner)
}

fn replace_key(planner: &mut Planner, node: &Node, key: WgKey) {
    let issued = v1::NodeConfigIssued {
        node_id: node.id.text(),
        config: Some(Default::default()),
        wg_public_key: Some(key.to_vec()),
    };
    planner.scratch.record(vec![fact(node.tenant, Kind::ConfigIssued(issued.into()))]);
}

/// Plans an existing node whose entry has a revoked key. The review of the plan decides whether a replaced key returns.
fn plan_revoked_key(planner: &mut Planner, node: &Node, key: WgKey, revoked: &Entry) {
    if revoked.key.subject == node.id.text() {
        return replace_key(planner, node, key);
    }
    let detail = format!(
        "the key in the file is revoked, and another device has this name; {}",
        revoked.origin(planner.shows_users)
    );
    planner.note(Section::Nodes.entry(&node.name).field("key"), "revocation_kept", detail);
}

/// The former id of a device that stays deleted. The plan creates it under that id, so that rules and records are unchanged,
/// and the review then leaves it out.
fn withheld_id(planner: &Planner, settings: &v1::NodeSettings) -> Option<NodeId> {
    let wg_key = wg_key_parse(settings.key()).ok()?;
    let former = NodeId::of(&planner.original.ledger.of_wg_key(&wg_key)?.key.subject);
    let is_enabled = settings.status() != Status::Disabled.as_str();
    let result = ResultingNode { id: NodeId::default(), wg_key, is_enabled, owner: None };
    let undone = planner.original.undone_by_node(&planner.scratch.state, result);
    undone.iter().any(|it| planner.verdict(it) == Verdict::Keep).then_some(former)
}

/// Rejects a changed key, and a device under a new name without `was`, which a prune would delete and create again.
pub(super) fn plan_keys(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    for (name, node) in &settings.nodes {
        let Some(key) = &node.key else { continue };
        let path = Section::Nodes.entry(name).field("key");
        let key = wg_key_parse(key).map_err(|rejection| path.locate(rejection))?;
        if let Some(current) = planner.node_named(name).cloned() {
            if current.wg_key == key {
                continue;
            }
            if let Some(revoked) =
                planner.original.ledger.of_wg_key(&key).filter(|it| it.is_pinned).cloned()
            {
                plan_revoked_key(planner, &current, key, &revoked);
                continue;
            }
            // A command has deleted the device, and added another under its name.
            let name = &planner.original.nodes.get(&current.id).unwrap_or(&current).name;
            let is_free = planner.scratch.state.node_by_key(&key).is_none();
            if is_free
                && current.is_device()
                && planner.fails_as_drift(&Slot::node(current.cvlan, name), "key")
            {
                replace_key(planner, &current, key);
                continue;
            }
            let remedy = "keep that value; a new key comes from the device's owner, or from `cvlanctl node config`";
            return Err(path.immutable(&BASE64.encode(current.wg_key), remedy));
        }
        if let Some(detail) = planner.mismatch_of(name) {
            return Err(Section::Nodes.entry(name).invalid(detail));
        }
        let Some((tenant, owner)) = planner.scratch.state.node_by_key(&key) else { continue };
        let cvlan = name.split_once('/').map(|(cvlan, _)| cvlan);
        if owner.tenant == planner.tenant_id && Some(cvlan_name(tenant, owner.cvlan)) == cvlan {
            let detail = format!(
                "{} has this key; to rename it, add `was: {}`",
                node_name(tenant, owner),
                owner.name
            );
            return Err(path.locate(Rejection::conflict("wg_key_in_use", detail)));
        }
    }
    Ok(())
}

/// Validates the names of all entries, and notes the machines that have not enrolled.
pub(super) fn find_absent_machines(
    planner: &mut Planner,
    settings: &v1::Settings,
) -> Result<(), Rejection> {
    for (name, node) in &settings.nodes {
        let path = Section::Nodes.entry(name);
        let (cvlan, label) = split_node_name(name).map_err(|rejection| path.locate(rejection))?;
        planner.require_cvlan(path, cvlan)?;
        if node.key.is_some() && node.owner.is_some() && planner.node_named(name).is_none() {
            let detail = "a file cannot create a device that has an owner; remove `key` or `owner`";
            return Err(path.field("owner").invalid(detail));
        }
        if node.key.is_some() || planner.node_named(name).is_some() {
            continue;
        }
        name_check("node", label).map_err(|rejection| path.locate(rejection))?;
        let tags: Vec<String> = node.tags.clone().unwrap_or_default().into();
        tags_check(&tags).map_err(|rejection| path.field("tags").locate(rejection))?;
        parse_addresses(path, node)?;
        if node.exit.is_some() || node.endpoints.is_some() || node.through_gateway.is_some() {
            return Err(path.invalid("a new device needs `key`, its WireGuard public key"));
        }
        planner.absent_machines.insert(name.clone());
        let detail = planner.mismatch_of(name).unwrap_or_else(|| {
            "no machine of this name has enrolled; apply again once it has, or remove the entry"
                .to_owned()
        });
        let code = match planner.any_node_named(name).filter(|it| !it.is_ephemeral()) {
            Some(node) if planner.original.unaccepted_name(node).is_some() => "name_unaccepted",
            Some(_) => "owner_differs",
            None => "node_not_found",
        };
        planner.note(path, code, detail);
    }
    Ok(())
}

pub(super) fn plan_nodes(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    move_nodes(planner, settings)?;
    let mut pools = AddressPools::default();
    let mut devices = Vec::new();
    for (name, node) in &settings.nodes {
        if node.key.is_some() && planner.node_named(name).is_none() {
            devices.push(pools.reserve(planner, Section::Nodes.entry(name), node)?);
        }
    }
    for device in devices {
        create_device(planner, &mut pools, &device)?;
    }
    for (name, wanted) in &settings.nodes {
        if let Some(node) = planner.node_named(name).cloned() {
            update_node(planner, Section::Nodes.entry(name), &node, wanted)?;
        }
    }
    Ok(())
}

/// A device to create, with the addresses that the document specifies.
struct NewDevice<'d> {
    path: Path<'d>,
    cvlan: CvlanId,
    name: &'d str,
    withheld: Option<NodeId>,
    settings: &'d v1::NodeSettings,
    ipv4: Option<Ipv4Addr>,
    ipv6: Option<Ipv6Addr>,
}

/// Copies of the CVLANs' IPv4 and IPv6 pools. Specified addresses leave them before any device gets an automatic one.
#[derive(Default)]
struct AddressPools(BTreeMap<CvlanId, (Pool, Pool)>);

impl AddressPools {
    fn reserve<'d>(
        &mut self,
        planner: &Planner,
        path: Path<'d>,
        settings: &'d v1::NodeSettings,
    ) -> Result<NewDevice<'d>, Rejection> {
        let (cvlan, name) = split_node_name(path.name)?;
        let id = planner.require_cvlan(path, cvlan)?;
        let withheld = withheld_id(planner, settings);
        // Another node may have its addresses by now.
        let (ipv4, ipv6) =
            if withheld.is_some() { (None, None) } else { parse_addresses(path, settings)? };
        let device = NewDevice { path, withheld, cvlan: id, name, settings, ipv4, ipv6 };
        let Some(cvlan) = planner.tenant().cvlans.get(&id) else { return Ok(device) };
        let unreserved = || Pools::parts(planner.tenant(), cvlan, &planner.scratch.context);
        let (pool4, pool6) = self.0.entry(id).or_insert_with(unreserved);
        let now_ms = planner.scratch.context.time_ms;
        let refuse_address = |field, address: String, is_in_range| {
            let cause = if is_in_range { "is in use or reserved in" } else { "is outside" };
            let detail = format!(
                "{address} {cause} CVLAN {} ({}); choose another address, or omit it",
                cvlan.record.name,
                cvlan.record.ranges().join(", ")
            );
            Err(path.field(field).locate(Rejection::conflict("address_unavailable", detail)))
        };
        if let Some(address) = ipv4.filter(|it| !pool4.allocate(u32::from(*it).into(), now_ms)) {
            return refuse_address(
                "ipv4",
                ipv4_text(address),
                cvlan.record.ipv4.contains(&address),
            );
        }
        if let Some(address) = ipv6.filter(|it| !pool6.allocate(u128::from(*it), now_ms)) {
            let is_in_range = cvlan.record.ipv6.is_some_and(|range| range.contains(&address));
            return refuse_address("ipv6", ipv6_text(address), is_in_range);
        }
        Ok(device)
    }

    /// Sets the addresses of a new device: the specified ones, or else the next that are not reserved.
    fn assign(
        &mut self,
        device: &NewDevice<'_>,
        now_ms: u64,
        event: &mut v1::NodeCreated,
    ) -> Option<()> {
        let (pool4, pool6) = self.0.get_mut(&device.cvlan)?;
        let next = |pool: &mut Pool| pool.next(now_ms).filter(|it| pool.allocate(*it, now_ms));
        event.ipv4 = ipv4_text(device.ipv4.or_else(|| Some((next(pool4)? as u32).into()))?);
        if !event.ipv6.is_empty() {
            event.ipv6 = ipv6_text(device.ipv6.or_else(|| Some(next(pool6)?.into()))?);
        }
        Some(())
    }
}

fn parse_addresses(
    path: Path<'_>,
    settings: &v1::NodeSettings,
) -> Result<(Option<Ipv4Addr>, Option<Ipv6Addr>), Rejection> {
    fn parse<A: std::str::FromStr>(path: Path<'_>, text: &str) -> Result<Option<A>, Rejection> {
        let invalid = |_| {
            path.invalid(format!(
                "{text:?} is not an address for this field; `ipv4` takes an IPv4 address and \
                 `ipv6` an IPv6 address, without a prefix length"
            ))
        };
        (!text.is_empty()).then(|| text.parse().map_err(invalid)).transpose()
    }
    Ok((parse(path.field("ipv4"), settings.ipv4())?, parse(path.field("ipv6"), settings.ipv6())?))
}

/// Creates the device with its identity only. [`update_node`] sets the other fields.
fn create_device(
    planner: &mut Planner,
    pools: &mut AddressPools,
    device: &NewDevice<'_>,
) -> Result<(), Rejection> {
    let request = v1::NodeCreateRequest {
        cvlan: device.cvlan.text(),
        name: device.name.to_owned(),
        wg_public_key: device.settings.key().to_owned(),
        ..Default::default()
    };
    let is_free = |id: &NodeId| {
        !planner.original.nodes.contains_key(id) && !planner.tenant().nodes.contains_key(id)
    };
    let id = device.withheld.filter(is_free).unwrap_or_else(|| NodeId(planner.new_id()));
    let items = vec![NewNode { id, request }];
    let command = Command::Node(NodeCommand::Add { tenant: planner.tenant_id, items });
    let scratch = &mut planner.scratch;
    let facts = scratch.decide(&command);
    let mut facts = facts.map_err(|rejection| match rejection.code {
        // The key's owner may be in another tenant, so the error does not name it.
        "wg_key_in_use" => {
            let detail = "another node has this WireGuard key, and a key belongs to only one node \
                 in the cluster; change `key`, or remove this device from the file";
            device.path.field("key").locate(Rejection::conflict("wg_key_in_use", detail))
        }
        _ => device.path.locate(rejection),
    })?;
    for fact in &mut facts {
        if let Body::Node(v1::NodeEvent { kind: Some(Kind::Created(event)) }) = &mut fact.body {
            pools.assign(device, scratch.context.time_ms, event).ok_or_else(|| {
                let detail = "the CVLAN has too few free addresses; widen its range";
                device.path.locate(Rejection::conflict("addresses_exhausted", detail))
            })?;
        }
    }
    scratch.record(facts);
    Ok(())
}

/// Changes the addresses of existing nodes. They move together, so that two can swap.
fn move_nodes(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let mut paths = Vec::new();
    let mut moves = Vec::new();
    let mut outdated = Vec::new();
    for (name, wanted) in &settings.nodes {
        let Some(node) = planner.node_named(name) else { continue };
        let path = Section::Nodes.entry(name);
        let (ipv4, ipv6) = parse_addresses(path, wanted)?;
        let ipv4 = ipv4.filter(|address| *address != node.ipv4).map(IpAddr::V4);
        let ipv6 = ipv6.filter(|address| Some(*address) != node.ipv6).map(IpAddr::V6);
        let cvlan = planner.tenant().cvlans.get(&node.cvlan);
        let listed = settings.cvlans.get(cvlan_name(planner.tenant(), node.cvlan));
        let drops_ipv6 = listed.is_some_and(|it| it.ipv6.as_deref() == Some(""));
        for (field, address) in [("ipv4", ipv4), ("ipv6", ipv6)] {
            let Some(address) = address else { continue };
            if address.is_ipv6() && drops_ipv6
                || cvlan.is_some_and(|it| predates_renumbering(planner, &it.record, node, address))
            {
                outdated.push((path.field(field), address));
            } else {
                paths.push(path.field(field));
                moves.push((&**node, address));
            }
        }
    }
    let kinds = change_addresses(planner.tenant(), &planner.scratch.context, &moves);
    let kinds = kinds.map_err(|(index, rejection)| match paths.get(index) {
        Some(path) => path.locate(rejection),
        None => rejection,
    })?;
    let facts = kinds.into_iter().map(|kind| fact(planner.tenant_id, kind)).collect();
    planner.scratch.record(facts);
    for (path, address) in outdated {
        let detail = format!(
            "{address} is in a former range of the CVLAN, so the node has an address in the new \
             range instead; export again to update the file"
        );
        planner.note(path, "address_unavailable", detail);
    }
    Ok(())
}

/// Returns true if a renumbering, in this plan or an earlier one, has taken the address away.
fn predates_renumbering(planner: &Planner, cvlan: &Cvlan, node: &Node, address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let range = cvlan.ipv4;
            // A range reserves two addresses at each end.
            let hosts = range.network().to_bits() + 2..range.broadcast().to_bits() - 1;
            let mut left = cvlan.former_ipv4.iter().filter(|former| !range.contains(*former));
            !hosts.contains(&address.to_bits()) && left.any(|former| former.contains(&address))
        }
        // Former IPv6 ranges are not stored, but a renumbering keeps the node's offset if it fits.
        IpAddr::V6(address) => {
            let before = planner.original.nodes.get(&node.id).and_then(|it| it.ipv6);
            before == Some(address)
                || cvlan.ipv6.zip(node.ipv6).is_some_and(|(range, current)| {
                    !range.contains(&address)
                        && address & range.hostmask() == current & range.hostmask()
                })
        }
    }
}

/// The wanted value, if it is specified and differs from the current one.
fn changed<T: Clone + PartialEq>(wanted: &Option<T>, current: &Option<T>) -> Option<T> {
    if wanted == current { None } else { wanted.clone() }
}

/// Runs one command for each changed field, so that an error names the field.
fn update_node(
    planner: &mut Planner,
    path: Path<'_>,
    node: &Node,
    wanted: &v1::NodeSettings,
) -> Result<(), Rejection> {
    let current = node_settings(&planner.scratch.state, planner.tenant(), node);
    let exit = match changed(&wanted.exit, &current.exit) {
        Some(exit) => resolve_exit(planner, path.field("exit"), node, exit)?,
        None => None,
    };
    let (tags, status) =
        (changed(&wanted.tags, &current.tags), changed(&wanted.status, &current.status));
    let description = changed(&wanted.description, &current.description);
    let endpoints = changed(&wanted.endpoints, &current.endpoints);
    let mut through_gateway = changed(&wanted.through_gateway, &current.through_gateway);
    // A device keeps this setting when its gateway is deleted, so an export can have it.
    if through_gateway == Some(true)
        && !node.has_client()
        && !planner.tenant().gateways.contains_key(&node.cvlan)
    {
        through_gateway = None;
        planner.note(
            path.field("throughGateway"),
            "gateway_not_found",
            "the CVLAN has no gateway, so this setting is skipped; apply again once it has \
                 one",
        );
    }
    let unchanged = v1::NodeUpdateRequest::default;
    // One command, because the noun validates the combination of both.
    let path_field = if exit.is_some() { "exit" } else { "throughGateway" };
    for (field, request) in [
        ("tags", v1::NodeUpdateRequest { tags, ..unchanged() }),
        ("status", v1::NodeUpdateRequest { status, ..unchanged() }),
        ("description", v1::NodeUpdateRequest { description, ..unchanged() }),
        ("endpoints", v1::NodeUpdateRequest { endpoints, ..unchanged() }),
        (path_field, v1::NodeUpdateRequest { through_gateway, exit, ..unchanged() }),
    ] {
        if request != unchanged() {
            let change = NodeCommand::Change { tenant: node.tenant, id: node.id, request };
            planner.run(path.field(field), Command::Node(change))?;
        }
    }
    Ok(())
}

/// Resolves `NAME` or `CVLAN/NAME` to the value for a request; `None` if that machine has yet to enrol.
fn resolve_exit(
    planner: &mut Planner,
    path: Path<'_>,
    node: &Node,
    exit: String,
) -> Result<Option<String>, Rejection> {
    if exit.is_empty() {
        return Ok(Some(exit));
    }
    let name = match exit.contains('/') {
        true => exit,
        false => format!("{}/{exit}", cvlan_name(planner.tenant(), node.cvlan)),
    };
    let found = planner.resolve_node(path, &name)?.map(|exit| exit.id);
    if found.is_none() {
        planner.note(
            path,
            "node_not_found",
            format!(
                "the exit node {name} does not exist, so this setting is skipped; apply again once \
             that node has enrolled"
            ),
        );
    }
    Ok(found.filter(|id| Some(*id) != node.details.exit()).map(|id| id.text()))
}
