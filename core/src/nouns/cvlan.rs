//! CVLANs: virtual networks of a tenant. Ranges never overlap inside a tenant.

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision, timestamp};
use crate::id::{CvlanId, Key, NodeId, Seq, TenantId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::name::{name_check, plural};
use crate::net::address::{Pool, ipv4_parse, ipv4_pick, ipv6_parse, ipv6_unique_local};
use crate::noun::Noun;
use crate::nouns::dns::permission::permit_cvlan_delete;
use crate::nouns::node::app_range;
use crate::rejection::{Rejection, check_limit};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::state::change_index::{ChangeIndex, ChangedResource};
use crate::state::saved_row::{self, Rows, array, corrupt, id, raw};
use crate::state::shared_index::SharedIndex;
use crate::state::{Approval, CvlanState, State, TenantState};
use cvlan_proto::v1::{self, cvlan_event::Kind, event::Body, saved_row::Row};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::Arc;

pub use crate::state::Cvlan;

/// Maximum number of CVLANs per tenant.
pub const CVLANS_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CvlanCommand {
    Create {
        tenant: TenantId,
        id: CvlanId,
        /// DNS label.
        name: String,
        /// CIDR; empty = the next free /24.
        ipv4: String,
        /// CIDR; empty = none; `auto` = unique local.
        ipv6: String,
        /// Random: the global id of a unique local prefix (RFC 4193 §3.2.2).
        global_id: [u8; 5],
    },
    /// Renames a CVLAN.
    Update {
        tenant: TenantId,
        id: CvlanId,
        /// `None` = unchanged.
        name: Option<String>,
    },
    /// Deletes a CVLAN. Rejected while it has nodes.
    Delete { tenant: TenantId, id: CvlanId },
    /// Applies an API update request atomically. Requires feature level 8.
    Change {
        tenant: TenantId,
        id: CvlanId,
        #[serde(with = "crate::proto_serde")]
        request: v1::CvlanUpdateRequest,
    },
    /// Creates a CVLAN that accepts apps. Requires feature level 9.
    CreateForApps {
        tenant: TenantId,
        id: CvlanId,
        #[serde(with = "crate::proto_serde")]
        request: v1::CvlanCreateRequest,
    },
}

impl CvlanState {
    /// Converts to the API form.
    pub fn to_proto(&self) -> v1::Cvlan {
        let c = &self.record;
        v1::Cvlan {
            id: c.id.to_string(),
            tenant_id: c.tenant.to_string(),
            name: c.name.to_string(),
            ipv4_cidr: c.ipv4.to_string(),
            ipv6_cidr: c.ipv6.map(|n| n.to_string()).unwrap_or_default(),
            node_count: self.names.len() as u32,
            created_at: Some(timestamp(c.created_ms)),
            updated_at: Some(timestamp(c.updated_ms)),
            revision: c.revision.0,
            self_service: c.self_service.then_some(true),
            approval: c.approval.if_on(),
            apps: c.apps.then_some(true),
            taildrop: c.taildrop.then_some(true),
        }
    }

    pub(crate) fn new(record: Cvlan) -> Self {
        let mut scope = ChangeIndex::default();
        scope.change(None, record.revision, ChangedResource::Network);
        let (pool4, pool6) =
            (Pool::ipv4(record.ipv4), record.ipv6.map(Pool::ipv6).unwrap_or_default());
        Self { record, pool4, pool6, names: SharedIndex::default(), scope, routes_revision: Seq(0) }
    }
}

impl Noun for CvlanCommand {
    type Event = v1::CvlanEvent;
    type Row = v1::SavedCvlan;

    fn decide(&self, state: &State, _: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let (Self::Create { tenant, .. }
        | Self::Update { tenant, .. }
        | Self::CreateForApps { tenant, .. }
        | Self::Change { tenant, .. }
        | Self::Delete { tenant, .. }) = self;
        permit(state, &meta.actor, Permission::NetworkWrite, *tenant)?;
        let tenant_state = state.tenants.get(tenant).ok_or_else(tenant_unknown)?;
        let kind = match self {
            Self::Create { id, name, ipv4, ipv6, global_id, .. } => {
                let request = v1::CvlanCreateRequest {
                    name: name.clone(),
                    ipv4_cidr: ipv4.clone(),
                    ipv6_cidr: ipv6.clone(),
                    ..Default::default()
                };
                decide_create(state, tenant_state, *id, &request, *global_id)?
            }
            Self::CreateForApps { id, request, .. } => {
                let request = with_app_ranges(state, tenant_state, request)?;
                decide_create(state, tenant_state, *id, &request, [0; 5])?
            }
            Self::Update { id, name, .. } => {
                let request = v1::CvlanUpdateRequest { name: name.clone(), ..Default::default() };
                return decide_update(state, tenant_state, meta, *id, &request);
            }
            Self::Change { id, request, .. } => {
                return decide_update(state, tenant_state, meta, *id, request);
            }
            Self::Delete { id, .. } => {
                let cvlan = tenant_state.cvlans.get(id).ok_or_else(cvlan_unknown)?;
                check_revision(meta, cvlan.record.revision)?;
                permit_cvlan_delete(state, meta, tenant_state, *id)?;
                if !cvlan.names.is_empty() {
                    return Err(Rejection::conflict(
                        "cvlan_not_empty",
                        format!(
                            "CVLAN {} still has {}; delete its nodes first",
                            cvlan.record.name,
                            plural(cvlan.names.len(), "node")
                        ),
                    ));
                }
                Kind::Deleted(v1::CvlanDeleted { cvlan_id: id.to_string() })
            }
        };
        Ok(vec![Fact { tenant: *tenant, body: Body::Cvlan(v1::CvlanEvent { kind: Some(kind) }) }])
    }

    fn scope(_: Option<&TenantState>, event: &v1::CvlanEvent) -> Option<CvlanId> {
        match event.kind.as_ref()? {
            Kind::Created(e) => Some(CvlanId::of(&e.cvlan_id)),
            Kind::Updated(e) => Some(CvlanId::of(&e.cvlan_id)),
            Kind::Deleted(e) => Some(CvlanId::of(&e.cvlan_id)),
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create { .. } => (TrustedSender::User, "cvlan.create"),
            Self::Update { .. } => (TrustedSender::User, "cvlan.update"),
            Self::Delete { .. } => (TrustedSender::User, "cvlan.delete"),
            Self::Change { .. } => (TrustedSender::User, "cvlan.change"),
            Self::CreateForApps { .. } => (TrustedSender::User, "cvlan.create_for_apps"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::CvlanEvent) {
        let Some(tenant_state) = state.tenant_mut(tenant) else { return };
        match &event.kind {
            Some(Kind::Created(e)) => {
                let id = CvlanId::of(&e.cvlan_id);
                let record = Cvlan {
                    id,
                    tenant,
                    name: e.name.as_str().into(),
                    ipv4: e.ipv4_cidr.parse().unwrap_or_default(),
                    ipv6: e.ipv6_cidr.parse().ok(),
                    self_service: false,
                    approval: Approval::Off,
                    apps: e.apps(),
                    taildrop: false,
                    created_ms: stamp.time_ms,
                    updated_ms: stamp.time_ms,
                    revision: stamp.seq,
                };
                insert(tenant_state, CvlanState::new(record));
            }
            Some(Kind::Updated(e)) => {
                let id = CvlanId::of(&e.cvlan_id);
                let Some(cvlan) = tenant_state.cvlan_mut(id) else { return };
                let before = cvlan.record.revision;
                cvlan.record.updated_ms = stamp.time_ms;
                cvlan.record.revision = stamp.seq;
                cvlan.record.self_service = e.self_service.unwrap_or(cvlan.record.self_service);
                let approval = e.approval.as_deref().and_then(Approval::of);
                cvlan.record.approval = approval.unwrap_or(cvlan.record.approval);
                cvlan.record.apps = e.apps.unwrap_or(cvlan.record.apps);
                cvlan.record.taildrop = e.taildrop.unwrap_or(cvlan.record.taildrop);
                cvlan.scope.change(Some(before), stamp.seq, ChangedResource::Network);
                if let Some(name) = &e.name {
                    let name: Arc<str> = name.as_str().into();
                    let old = std::mem::replace(&mut cvlan.record.name, name.clone());
                    tenant_state.cvlan_names.remove(&old);
                    tenant_state.cvlan_names.insert(name, id);
                }
                match e.apps {
                    Some(true) => _ = tenant_state.app_cvlans.insert(id),
                    Some(false) => _ = tenant_state.app_cvlans.remove(&id),
                    None => {}
                }
            }
            Some(Kind::Deleted(e)) => {
                if let Some(cvlan) = tenant_state.cvlans.remove(&CvlanId::of(&e.cvlan_id)) {
                    tenant_state.cvlan_names.remove(&cvlan.record.name);
                    tenant_state.app_cvlans.remove(&cvlan.record.id);
                    tenant_state.ranges4.remove(&cvlan.record.ipv4.network());
                    if let Some(net) = cvlan.record.ipv6 {
                        tenant_state.ranges6.remove(&net.network());
                    }
                }
            }
            None => {}
        }
    }

    fn touched(tenant: TenantId, event: &v1::CvlanEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Created(e)) => &e.cvlan_id,
            Some(Kind::Updated(e)) => &e.cvlan_id,
            Some(Kind::Deleted(e)) => &e.cvlan_id,
            None => return Vec::new(),
        };
        // The tenant's count of CVLANs is part of its row.
        vec![Key::Cvlan(tenant, CvlanId::of(id)), Key::Tenant(tenant)]
    }

    fn effects(_: EventOrigin, event: &v1::CvlanEvent) -> Effects {
        match &event.kind {
            Some(Kind::Updated(e)) if e.self_service.is_some() || e.approval.is_some() => {
                Effects::NONE.without_rollback("a rollback never changes self-service or approval")
            }
            Some(Kind::Created(_) | Kind::Updated(_) | Kind::Deleted(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        match self {
            Self::Update { tenant, .. } | Self::Change { tenant, .. } => Some(*tenant),
            Self::Create { .. } | Self::CreateForApps { .. } | Self::Delete { .. } => None,
        }
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(_: &mut v1::CvlanEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        tenant.cvlans.values().for_each(|cvlan| rows.put(Row::Cvlan(cvlan_row(cvlan))));
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedCvlan) -> Result<(), Unreadable> {
        insert(saved_row::tenant(state, tenant)?, cvlan_of(tenant, row)?);
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, _: &State, tenant: &TenantState) -> Option<Self> {
        let closed = tenant.cvlans.values().find(|cvlan| !cvlan.record.self_service)?;
        let approval = rng.pick([Approval::Users, Approval::All].iter())?.if_on();
        let request =
            v1::CvlanUpdateRequest { self_service: Some(true), approval, ..Default::default() };
        let change = Self::Change { tenant: tenant.record.id, id: closed.record.id, request };
        rng.one_in(2).then_some(change)
    }
}

fn decide_create(
    state: &State,
    tenant: &TenantState,
    id: CvlanId,
    request: &v1::CvlanCreateRequest,
    global_id: [u8; 5],
) -> Result<Kind, Rejection> {
    let v1::CvlanCreateRequest { name, ipv4_cidr: ipv4, ipv6_cidr: ipv6, .. } = request;
    name_check("CVLAN", name)?;
    if tenant.cvlan_names.contains_key(name.as_str()) || tenant.cvlans.contains_key(&id) {
        return Err(Rejection::conflict("cvlan_exists", format!("CVLAN {name:?} already exists")));
    }
    check_limit("CVLANs", "tenant", tenant.cvlans.len() + 1, CVLANS_MAX)?;

    let controller_ips = state.node_hosts();
    let ipv4 = choose_ipv4_range(tenant, ipv4, &controller_ips)?;
    let ipv6 = choose_ipv6_range(tenant, ipv6, global_id)?;
    if request.apps() {
        app_range::check_ranges(ipv4, ipv6, request.any_range())?;
    }

    let inside = |controller_ip: &&IpAddr| match (controller_ip, ipv6) {
        (IpAddr::V4(ip), _) => ipv4.contains(ip),
        (IpAddr::V6(ip), Some(net)) => net.contains(ip),
        (IpAddr::V6(_), None) => false,
    };
    let nets = [Some(ipv4.into()), ipv6.map(IpNet::from)];
    nets.into_iter().flatten().try_for_each(|net| check_no_route_overlap(tenant, net))?;
    if let Some(controller_ip) = controller_ips.iter().find(inside) {
        let detail = format!(
            "this range contains {controller_ip}, the address of a controller, which its machines could then not reach; choose another range"
        );
        return Err(Rejection::conflict("cidr_controller", detail));
    }

    Ok(Kind::Created(Box::new(v1::CvlanCreated {
        cvlan_id: id.to_string(),
        name: name.clone(),
        apps: request.apps,
        ipv4_cidr: ipv4.to_string(),
        ipv6_cidr: ipv6.map(|n| n.to_string()).unwrap_or_default(),
    })))
}

/// Replaces the automatic ranges of a request with free ones that apps support.
fn with_app_ranges(
    state: &State,
    tenant: &TenantState,
    request: &v1::CvlanCreateRequest,
) -> Result<v1::CvlanCreateRequest, Rejection> {
    let controller_ips = state.node_hosts();
    let is_free = |net: &IpNet| {
        range_overlapping(tenant, *net).is_none()
            && tenant.route_overlapping(*net).is_none()
            && !controller_ips.iter().any(|ip| net.contains(ip))
    };
    let exhausted = || {
        let detail =
            "this tenant uses all ranges that Tailscale apps support; use one of its CVLANs";
        Rejection::conflict("ranges_exhausted", detail)
    };

    let mut request = v1::CvlanCreateRequest { apps: Some(true), ..request.clone() };
    if request.ipv4_cidr.is_empty() {
        request.ipv4_cidr =
            app_range::ipv4_candidates().find(is_free).ok_or_else(exhausted)?.to_string();
    }
    if request.ipv6_cidr == "auto" {
        request.ipv6_cidr =
            app_range::ipv6_candidates().find(is_free).ok_or_else(exhausted)?.to_string();
    }
    Ok(request)
}

/// Checks that an existing CVLAN can accept apps.
fn check_apps(
    tenant: &TenantState,
    cvlan: &Cvlan,
    allows_any_range: bool,
) -> Result<(), Rejection> {
    app_range::check_ranges(cvlan.ipv4, cvlan.ipv6, allows_any_range)?;
    for node in tenant.nodes.values().filter(|it| it.cvlan == cvlan.id) {
        let mut addresses = [IpAddr::V4(node.ipv4)].into_iter().chain(node.ipv6.map(IpAddr::V6));
        if let Some(address) = addresses.find(|it| app_range::is_reserved(*it)) {
            let detail = format!(
                "Tailscale apps use {address} for themselves; give {} another address first",
                node.name
            );
            return Err(Rejection::conflict("address_unavailable", detail));
        }
    }
    Ok(())
}

fn decide_update(
    state: &State,
    tenant: &TenantState,
    meta: &Meta,
    id: CvlanId,
    request: &v1::CvlanUpdateRequest,
) -> Result<Vec<Fact>, Rejection> {
    let cvlan = &tenant.cvlans.get(&id).ok_or_else(cvlan_unknown)?.record;
    check_revision(meta, cvlan.revision)?;
    let name = request.name.clone().filter(|name| **name != *cvlan.name);
    if let Some(name) = &name {
        name_check("CVLAN", name)?;
        tenant.check_zone_free(state, id, name)?;
        if tenant.cvlan_names.contains_key(name.as_str()) {
            return Err(Rejection::conflict(
                "cvlan_exists",
                format!("CVLAN {name:?} already exists"),
            ));
        }
    }
    let approval = request.approval.clone().filter(|it| it != cvlan.approval.as_str());
    if let Some(unknown) = approval.as_deref().filter(|it| Approval::of(it).is_none()) {
        let detail = format!("unknown approval {unknown:?}; use off, users or all");
        return Err(Rejection::invalid("approval_invalid", detail));
    }
    let self_service = request.self_service.filter(|it| *it != cvlan.self_service);
    let apps = request.apps.filter(|it| *it != cvlan.apps);
    if apps == Some(true) {
        check_apps(tenant, cvlan, request.any_range())?;
    }

    let taildrop = request.taildrop.filter(|it| *it != cvlan.taildrop);
    let updated =
        v1::CvlanUpdated { cvlan_id: id.to_string(), name, self_service, approval, apps, taildrop };
    if updated == (v1::CvlanUpdated { cvlan_id: id.to_string(), ..Default::default() }) {
        return Ok(Vec::new());
    }
    let body = Body::Cvlan(v1::CvlanEvent { kind: Some(Kind::Updated(updated)) });
    Ok(vec![Fact { tenant: cvlan.tenant, body }])
}

fn cvlan_row(c: &CvlanState) -> v1::SavedCvlan {
    let r = &c.record;
    let quarantined4 =
        c.pool4.quarantined().map(|(until_ms, a)| (until_ms, (a as u32).to_be_bytes().to_vec()));
    let quarantined6 =
        c.pool6.quarantined().map(|(until_ms, a)| (until_ms, a.to_be_bytes().to_vec()));
    v1::SavedCvlan {
        id: raw(r.id.0),
        name: r.name.to_string(),
        ipv4_cidr: r.ipv4.to_string(),
        ipv6_cidr: r.ipv6.map(|n| n.to_string()).unwrap_or_default(),
        created_ms: r.created_ms,
        updated_ms: r.updated_ms,
        revision: r.revision.0,
        resting: quarantined4
            .chain(quarantined6)
            .map(|(until_ms, address)| v1::SavedResting { until_ms, address })
            .collect(),
        tombstones: c
            .scope
            .tombstones()
            .map(|(seq, n)| v1::SavedTombstone { seq: seq.0, node_id: raw(n.0) })
            .collect(),
        floor: c.scope.floor().0,
        self_service: r.self_service,
        apps: r.apps,
        taildrop: r.taildrop,
        approval: r.approval.if_on().unwrap_or_default(),
    }
}

fn cvlan_of(tenant: TenantId, r: v1::SavedCvlan) -> Result<CvlanState, Unreadable> {
    let ipv6 = if r.ipv6_cidr.is_empty() {
        None
    } else {
        Some(r.ipv6_cidr.parse().map_err(|_| corrupt(r.ipv6_cidr.clone()))?)
    };
    let mut cvlan = CvlanState::new(Cvlan {
        id: CvlanId(id(&r.id)?),
        tenant,
        name: r.name.into(),
        ipv4: r.ipv4_cidr.parse().map_err(|_| corrupt(r.ipv4_cidr.clone()))?,
        ipv6,
        self_service: r.self_service,
        apps: r.apps,
        taildrop: r.taildrop,
        approval: Approval::of(&r.approval).unwrap_or_default(),
        created_ms: r.created_ms,
        updated_ms: r.updated_ms,
        revision: Seq(r.revision),
    });
    for entry in r.resting {
        match *entry.address.as_slice() {
            [a, b, c, d] => cvlan
                .pool4
                .restore_quarantined(entry.until_ms, u128::from(u32::from_be_bytes([a, b, c, d]))),
            ref long => {
                cvlan.pool6.restore_quarantined(entry.until_ms, u128::from_be_bytes(array(long)?))
            }
        }
    }
    let tombstones = r
        .tombstones
        .iter()
        .map(|t| Ok((Seq(t.seq), NodeId(id(&t.node_id)?))))
        .collect::<Result<Vec<_>, Unreadable>>()?;
    cvlan.scope.restore(Seq(r.floor), tombstones);
    Ok(cvlan)
}

/// The rejection for a CVLAN that does not exist in the tenant.
pub fn cvlan_unknown() -> Rejection {
    Rejection::not_found(
        "cvlan_not_found",
        "CVLAN not found in this tenant; `cvlanctl cvlan list` shows the CVLANs",
    )
}

/// Validates or picks an IPv4 range. A picked range avoids the controllers' addresses.
fn choose_ipv4_range(
    tenant: &TenantState,
    text: &str,
    controller_ips: &[IpAddr],
) -> Result<Ipv4Net, Rejection> {
    if text.is_empty() {
        let enclosing_subnet = |controller_ip: &IpAddr| match controller_ip {
            IpAddr::V4(ip) => Ipv4Net::new(*ip, 24).ok().map(|net| net.trunc()),
            IpAddr::V6(_) => None,
        };
        let networks = tenant.routes.values().filter(|route| route.is_network());
        let routed = networks.filter_map(|route| match route.prefix {
            IpNet::V4(net) => Some(net),
            IpNet::V6(_) => None,
        });
        let ranges = tenant.ranges4.values().copied();
        let mut taken: Vec<Ipv4Net> = ranges
            .chain(controller_ips.iter().filter_map(enclosing_subnet))
            .chain(routed)
            .collect();
        taken.sort();
        return ipv4_pick(|| taken.iter()).ok_or_else(|| {
            Rejection::conflict(
                "ranges_exhausted",
                "no private /24 is free in this tenant; specify a CIDR",
            )
        });
    }
    let net = ipv4_parse(text)?;
    match range_overlapping(tenant, net.into()) {
        Some(other) => Err(overlap(text, &other.to_string())),
        None => Ok(net),
    }
}

fn choose_ipv6_range(
    tenant: &TenantState,
    text: &str,
    global_id: [u8; 5],
) -> Result<Option<Ipv6Net>, Rejection> {
    let net = match text {
        "" => return Ok(None),
        "auto" => ipv6_unique_local(global_id).ok_or_else(|| {
            Rejection::invalid("cidr_invalid", "cannot generate a unique local prefix")
        })?,
        text => ipv6_parse(text)?,
    };
    match range_overlapping(tenant, net.into()) {
        Some(other) => Err(overlap(&net.to_string(), &other.to_string())),
        None => Ok(Some(net)),
    }
}

/// Returns a range of the tenant's CVLANs that overlaps this network.
pub(crate) fn range_overlapping(tenant: &TenantState, net: IpNet) -> Option<IpNet> {
    // Ranges are sorted and disjoint, so only the last one that starts at or before the end of
    // `net` can overlap it.
    match net {
        IpNet::V4(net) => {
            let last =
                tenant.ranges4.range(..=net.broadcast()).next_back().map(|(_, range)| *range);
            last.filter(|range| range.broadcast() >= net.network()).map(IpNet::V4)
        }
        IpNet::V6(net) => {
            let last =
                tenant.ranges6.range(..=net.broadcast()).next_back().map(|(_, range)| *range);
            last.filter(|range| range.broadcast() >= net.network()).map(IpNet::V6)
        }
    }
}

/// Rejects a range that overlaps a routed subnet, because machines could not tell the two apart.
fn check_no_route_overlap(tenant: &TenantState, net: IpNet) -> Result<(), Rejection> {
    let Some(route) = tenant.route_overlapping(net) else { return Ok(()) };
    let via = tenant.nodes.get(&route.via).map_or("", |node| &node.name);
    let detail = format!(
        "{net} overlaps {}, a subnet routed by machine {via}; choose another range or delete \
         that route",
        route
            .local_prefix
            .filter(|it| crate::net::address::overlap(it, &net))
            .unwrap_or(route.prefix)
    );
    Err(Rejection::conflict("cidr_overlap", detail))
}

fn overlap(net: &str, other: &str) -> Rejection {
    Rejection::conflict(
        "cidr_overlap",
        format!(
            "{net} overlaps {other}, the range of another CVLAN in this tenant; choose another \
             range or omit it"
        ),
    )
}

/// Inserts a CVLAN into its tenant and updates the indexes.
pub(crate) fn insert(tenant: &mut TenantState, cvlan: CvlanState) {
    let record = &cvlan.record;
    tenant.cvlan_names.insert(record.name.clone(), record.id);
    tenant.app_cvlans.extend(record.apps.then_some(record.id));
    tenant.ranges4.insert(record.ipv4.network(), record.ipv4);
    if let Some(net) = record.ipv6 {
        tenant.ranges6.insert(net.network(), net);
    }
    tenant.cvlans.insert(record.id, Arc::new(cvlan));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cvlan, cvlan_create, given, node_create, tenant, user, user_create};
    use crate::{Actor, Command};

    #[test]
    fn ranges() {
        // Given 10.0.0.0/24 and fd00::/64 in tenant 1, when another is requested, then…
        for (ipv4, ipv6, want) in [
            ("10.0.0.0/24", "", Err("cidr_overlap")),
            ("10.0.0.0/8", "", Err("cidr_overlap")),
            ("10.0.0.128/25", "", Err("cidr_overlap")),
            ("10.0.1.0/24", "fd00::/96", Err("cidr_overlap")),
            ("10.0.1.0/24", "fd00::/48", Err("cidr_overlap")),
            ("10.0.1.1/24", "", Err("cidr_not_network")),
            ("10.0.1.0/24", "fd01::/127", Err("ipv6_too_small")),
            ("10.0.1.0/24", "fd01::/64", Ok(("10.0.1.0/24", "fd01::/64"))),
            ("", "", Ok(("10.64.0.0/24", ""))),
            ("", "auto", Ok(("10.64.0.0/24", "fd05:505:505::/64"))),
        ] {
            let mut w = given();
            let got =
                w.when(Actor::System, cvlan_create(1, 5, "other", ipv4, ipv6)).map_err(|r| r.code);
            let made = got.map(|_| w.state.tenants[&tenant(1)].cvlans[&cvlan(5)].to_proto());
            let made =
                made.as_ref().map(|c| (c.ipv4_cidr.as_str(), c.ipv6_cidr.as_str())).map_err(|c| *c);
            assert_eq!(made, want, "{ipv4} {ipv6}");
        }
    }

    #[test]
    fn rejections() {
        let mut w = given();
        assert_eq!(w.code(cvlan_create(1, 5, "net", "", "")), "cvlan_exists");
        assert_eq!(w.code(cvlan_create(9, 5, "net", "", "")), "tenant_not_found");
        w.ok(node_create(1, 1, 1, "n"));
        assert_eq!(
            w.code(Command::Cvlan(CvlanCommand::Delete { tenant: tenant(1), id: cvlan(1) })),
            "cvlan_not_empty"
        );
        assert_eq!(
            w.code(Command::Cvlan(CvlanCommand::Delete { tenant: tenant(2), id: cvlan(1) })),
            "cvlan_not_found"
        );
        let stale = Meta { if_revision: Some(1), ..Meta::default() };
        let rename =
            CvlanCommand::Update { tenant: tenant(1), id: cvlan(1), name: Some("new".into()) };
        assert_eq!(
            w.when_meta(stale, Command::Cvlan(rename.clone())).unwrap_err().code,
            "revision_mismatch"
        );
        assert_eq!(w.ok(Command::Cvlan(rename.clone())).len(), 1);
        assert_eq!(
            w.ok(Command::Cvlan(rename)).len(),
            0,
            "a command that changes nothing appends nothing"
        );
    }

    #[test]
    fn roles() {
        for (tenant, role, code) in [
            (Some(1), "tenantadmin", None),
            (Some(1), "member", None),
            (Some(1), "readonly", Some("forbidden")),
            (Some(1), "auditor", Some("forbidden")),
            (None, "auditor", Some("forbidden")),
            (None, "superadmin", None),
            (Some(2), "tenantadmin", Some("tenant_not_found")),
        ] {
            let mut w = given();
            w.ok(user_create(tenant, 1, "ann", role));
            let got =
                w.when(Actor::User(user(1), "ann".into()), cvlan_create(1, 5, "other", "", ""));
            assert_eq!(got.err().map(|r| r.code), code, "{tenant:?} {role}");
        }
    }

    #[test]
    fn range_must_not_contain_a_controller_address() {
        let mut w = given();
        let urls = [
            "https://10.64.0.5:8444",
            "https://[fd07::5]:8444",
            "https://m1.example:8444",
            "https://192.0.2.1",
        ];
        let advertise = crate::system::SystemCommand::Advertise {
            member: crate::id::MemberId::FOUNDER,
            node_urls: urls.map(String::from).to_vec(),
            api_urls: Vec::new(),
        };
        w.ok(Command::System(advertise));
        for (ipv4, ipv6) in
            [("10.64.0.0/16", ""), ("10.0.1.0/24", "fd07::/64"), ("192.0.0.0/16", "")]
        {
            assert_eq!(
                w.code(cvlan_create(1, 5, "other", ipv4, ipv6)),
                "cidr_controller",
                "{ipv4} {ipv6}"
            );
        }
        w.ok(cvlan_create(1, 5, "other", "", ""));
        assert_eq!(
            w.state.tenants[&tenant(1)].cvlans[&cvlan(5)].record.ipv4.to_string(),
            "10.64.1.0/24"
        );
    }
}
