//! Sites: remote networks that a CVLAN's gateway reaches through an IPsec tunnel.
//!
//! ```text
//! Create ─► SiteCreated, and RouteCreated: its network is behind the gateway
//! Report ─► SiteConnected, SiteDisconnected: tunnel state, as the gateway's vrouter reports it
//! Delete ─► SiteDeleted, RouteDeleted
//! ```
//! Deleting a gateway deletes its sites without separate events, just as deleting a machine deletes
//! its routes.

use super::gateway::vpp::check_vpp;
use super::route::offer::deleted as route_deleted;
use super::route::prefix::{is_internet, prefix_check};
use crate::auth::access::{Permission, permit, require_same_vrouter, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::{Secret, SecretOf, seal_check};
use crate::crypto::seal::clear;
use crate::cvlan::cvlan_unknown;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision, timestamp};
use crate::gateway::no_gateway;
use crate::id::{CvlanId, Key, RouteId, Seq, SiteId, TenantId, VRouterId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::name::name_check;
use crate::net::address::prefix_parse;
use crate::noun::Noun;
use crate::rejection::{Rejection, check_limit};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::route::ROUTES_MAX;
use crate::state::saved_row::{self, Rows, array, corrupt, id, raw};
use crate::state::{CvlanState, Gateway, State, TenantState};
use cvlan_proto::v1::{self, Event, Sealed, event::Body, saved_row::Row, site_event::Kind};
use cvlan_proto::v1::{node_event, route_event};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

pub use crate::state::site::Site;

/// Maximum number of sites per tenant.
pub const SITES_MAX: usize = 100;
/// The gateway's IKE identity towards a site's router. The site's own identity is its id.
pub const GATEWAY_IDENTITY: &str = "cvlan";
/// VPP's IKEv2 has one pair of traffic selectors for a peer, and keeps only its newest child SA.
const ONE_PREFIX: &str = "a site has one IPv4 prefix, because VPP's IKEv2 supports only one pair \
    of traffic selectors; specify a prefix that covers all its networks, or run a machine at the \
    site as a subnet router, which also routes IPv6";
/// Flap damping: a tunnel's state change is logged at most once in this interval.
const FLAP_DAMPING_MS: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SiteCommand {
    Create {
        tenant: TenantId,
        id: SiteId,
        /// A new id for the route to the site's network.
        route: RouteId,
        /// The API request, with the CVLAN as an id and without the secret.
        #[serde(with = "crate::proto_serde")]
        request: v1::SiteCreateRequest,
        /// The sealed pre-shared key.
        #[serde(with = "crate::proto_serde")]
        secret: Sealed,
    },
    Delete {
        tenant: TenantId,
        id: SiteId,
    },
    /// Reports all of a gateway's sites whose tunnels are up.
    Report {
        tenant: TenantId,
        /// The gateway's CVLAN.
        cvlan: CvlanId,
        /// The gateway's active vrouter.
        vrouter: VRouterId,
        /// The tunnels of all other sites are down.
        connected: BTreeSet<SiteId>,
    },
}

impl Site {
    /// Converts to the API form.
    pub fn to_proto(&self, state: &State) -> v1::Site {
        let tenant = state.tenants.get(&self.tenant);
        let cvlan =
            tenant.and_then(|tenant| tenant.cvlans.get(&self.cvlan)).map(|cvlan| &cvlan.record);
        let gateway = tenant.and_then(|tenant| tenant.gateways.get(&self.cvlan));
        let endpoint = gateway.map(|gateway| gateway.to_proto(state).endpoint).unwrap_or_default();
        let gateway_host = endpoint.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
        let node = gateway.and_then(|gateway| gateway.node);
        let is_online =
            tenant.zip(node).is_some_and(|(tenant, node)| tenant.fault_of(node).is_none());
        let site_proto = v1::Site {
            id: self.id.text(),
            tenant_id: self.tenant.text(),
            cvlan_id: self.cvlan.text(),
            cvlan: cvlan.map(|cvlan| cvlan.name.to_string()).unwrap_or_default(),
            name: self.name.to_string(),
            remote: self.remote.to_string(),
            network: tenant.and_then(|tenant| self.network(tenant)).unwrap_or_default(),
            state: match (is_online, self.is_connected) {
                (false, _) => "offline",
                (true, true) => "connected",
                (true, false) => "waiting",
            }
            .to_owned(),
            changed_at: (self.changed_ms > 0).then(|| timestamp(self.changed_ms)),
            created_at: Some(timestamp(self.created_ms)),
            revision: self.revision.0,
            gateway: gateway_host.unwrap_or_default().to_owned(),
            gateway_network: cvlan.map(|cvlan| cvlan.ipv4.to_string()).unwrap_or_default(),
            identity: self.id.text(),
            gateway_identity: GATEWAY_IDENTITY.to_owned(),
            ..v1::Site::default()
        };
        let swanctl_conf = Some(swanctl_conf(&site_proto, TIMERS, PROPOSALS));
        v1::Site {
            strongswan: self::swanctl_conf(&site_proto, "", RELEASED_PROPOSALS),
            swanctl_conf,
            ..site_proto
        }
    }

    fn network(&self, tenant: &TenantState) -> Option<String> {
        Some(tenant.routes.get(&self.route)?.prefix.to_string())
    }

    /// Converts to the form sent to the vrouter.
    pub fn to_vrouter(&self, state: &State, secret: String) -> v1::VRouterSite {
        let site_proto = self.to_proto(state);
        v1::VRouterSite {
            site_id: site_proto.id,
            name: site_proto.name,
            remote: site_proto.remote,
            network: site_proto.network,
            gateway_network: site_proto.gateway_network,
            identity: site_proto.identity,
            gateway_identity: site_proto.gateway_identity,
            secret,
        }
    }
}

/// VPP's elliptic-curve groups do not interoperate with other implementations, and it announces a restart only with SHA-256.
const PROPOSALS: &str = "aes256gcm16-prfsha384-prfsha256-modp3072";
const RELEASED_PROPOSALS: &str = "aes256gcm16-prfsha384-modp3072";

/// `swanctl.conf` cannot set these timers.
const TIMERS: &str = "\
# Behind NAT, strongSwan needs 3 minutes to notice a restart of the gateway. For 15 seconds,
# put these lines into /etc/strongswan.d/cvlan.conf, and restart strongSwan:
#   charon {
#     retransmit_timeout = 2
#     retransmit_base = 1
#     retransmit_tries = 4
#   }
";

/// Renders a file for `/etc/swanctl/conf.d`.
fn swanctl_conf(site: &v1::Site, comment: &str, proposals: &str) -> String {
    let v1::Site {
        cvlan, name, network, gateway, gateway_network, identity, gateway_identity, ..
    } = site;
    format!(
        "\
# Site {name}, connected with CVLAN {cvlan}.
{comment}connections {{
  cvlan-{name} {{
    version = 2
    mobike = no
    remote_addrs = {gateway}
    proposals = {proposals}
    dpd_delay = 5s
    keyingtries = 0
    local {{
      auth = psk
      id = {identity}
    }}
    remote {{
      auth = psk
      id = {gateway_identity}
    }}
    children {{
      cvlan-{name} {{
        local_ts = {network}
        remote_ts = {gateway_network}
        esp_proposals = aes256gcm16
        start_action = start
        dpd_action = restart
        close_action = start
      }}
    }}
  }}
}}
secrets {{
  ike-cvlan-{name} {{
    id-1 = {identity}
    id-2 = {gateway_identity}
    secret = \"SECRET\"
  }}
}}
"
    )
}

impl TenantState {
    /// Finds a site by id or exact name.
    pub fn site_find(&self, text: &str) -> Option<&Arc<Site>> {
        let by_id = text.parse().ok().and_then(|id: SiteId| self.sites.get(&id));
        by_id.or_else(|| self.sites.values().find(|site| *site.name == *text))
    }
}

pub fn site_unknown() -> Rejection {
    Rejection::not_found(
        "site_not_found",
        "site not found in this tenant; list sites with `cvlanctl site list`",
    )
}

/// Rejects a secret that the two ends might parse differently, or that is easy to guess.
pub fn secret_check(secret: &str) -> Result<(), Rejection> {
    let is_plain = |c: char| c.is_ascii_graphic() && !['"', '\\', '#'].contains(&c);
    let length = secret.chars().count();
    let detail = match secret.chars().enumerate().find(|(_, c)| !is_plain(*c)) {
        // Omit the surrounding characters, because others may read the error.
        Some((at, c)) => format!(
            "character {} of the secret is {}, which routers interpret differently; use only \
             printable ASCII characters without spaces, \", # and \\",
            at + 1,
            match c {
                ' ' => "a space".to_owned(),
                '\n' | '\r' => "a line break".to_owned(),
                c if c.is_control() => format!("U+{:04X}", u32::from(c)),
                c => format!("{c} (U+{:04X})", u32::from(c)),
            }
        ),
        None if !(16..=128).contains(&length) => {
            format!("a site's secret must have 16 to 128 characters; this one has {length}")
        }
        None => return Ok(()),
    };
    Err(Rejection::invalid("secret_invalid", detail))
}

fn remote_parse(text: &str) -> Result<Ipv4Addr, Rejection> {
    let is_host = |at: &Ipv4Addr| {
        !(at.is_unspecified() || at.is_loopback() || at.is_multicast() || at.is_broadcast())
    };
    text.trim().parse().ok().filter(is_host).ok_or_else(|| {
        let detail = format!("{text:?} is not a valid public IPv4 address for the site's router");
        Rejection::invalid("remote_invalid", detail)
    })
}

fn site_network_parse(text: &str) -> Result<IpNet, Rejection> {
    let is_list = text.matches('/').count() > 1;
    let network = prefix_parse(text).map_err(|rejection| match is_list {
        true => Rejection::invalid(rejection.code, format!("{text:?}: {ONE_PREFIX}")),
        false => rejection,
    })?;
    let cause = match network {
        IpNet::V6(_) => ONE_PREFIX,
        _ if is_internet(&network) => {
            "a site's network cannot be the default route; specify the prefix of its LAN"
        }
        _ => return Ok(network),
    };
    Err(Rejection::invalid("network_invalid", format!("{network}: {cause}")))
}

/// Finds the gateway for a new site and checks that it supports sites.
fn gateway_of<'a>(
    state: &State,
    tenant: &'a TenantState,
    cvlan: &CvlanState,
) -> Result<&'a Gateway, Rejection> {
    let name = &cvlan.record.name;
    let gateway = tenant.gateways.get(&cvlan.record.id).ok_or_else(|| no_gateway(name))?;
    if gateway.node.is_none() {
        let detail =
            format!("the gateway of CVLAN {name} has not started yet; see `vrouterctl status`");
        return Err(Rejection::conflict("gateway_waits", detail));
    }
    check_vpp(state, gateway, "sites")?;
    Ok(gateway)
}

fn create(
    state: &State,
    tenant: &TenantState,
    (id, route): (SiteId, RouteId),
    request: &v1::SiteCreateRequest,
    secret: &Sealed,
) -> Result<[Body; 2], Rejection> {
    let v1::SiteCreateRequest { name, cvlan, remote, network, secret: _ } = request;
    name_check("site", name)?;
    let remote = remote_parse(remote)?;
    let network = site_network_parse(network)?;
    let cvlan = cvlan.parse().ok().and_then(|id: CvlanId| tenant.cvlans.get(&id));
    let cvlan = cvlan.ok_or_else(cvlan_unknown)?;
    let cvlan_id = cvlan.record.id;
    let node = gateway_of(state, tenant, cvlan)?.node.unwrap_or_default();
    for site in tenant.sites.values() {
        let detail = if *site.name == **name {
            format!("site {name} already exists in this tenant")
        } else if site.remote == remote {
            format!(
                "site {} already uses the address {remote}, which can have only one tunnel; {ONE_PREFIX}",
                site.name
            )
        } else {
            continue;
        };
        return Err(Rejection::conflict("site_exists", detail));
    }
    if tenant.sites.contains_key(&id) || tenant.routes.contains_key(&route) {
        return Err(Rejection::conflict("site_exists", "a site with this id already exists"));
    }
    prefix_check(state, tenant, network)?;
    if tenant.routes_via(node).any(|(other, _)| other.prefix == network) {
        let detail = format!("a route to {network} through this gateway already exists");
        return Err(Rejection::conflict("site_exists", detail));
    }
    check_limit("sites", "tenant", tenant.sites.len() + 1, SITES_MAX)?;
    check_limit("routes", "tenant", tenant.routes.len() + 1, ROUTES_MAX)?;
    let created = v1::SiteCreated {
        site_id: id.text(),
        cvlan_id: cvlan_id.text(),
        name: name.clone(),
        remote: remote.to_string(),
        route_id: route.text(),
        secret: Some(secret.clone()),
    };
    let route_created = v1::RouteCreated {
        route_id: route.text(),
        cvlan_id: cvlan_id.text(),
        prefix: network.to_string(),
        node_id: node.text(),
        masquerade: false,
        description: format!("site {name}"),
        offered: false,
        inbound: None,
        local_prefix: None,
    };
    let route_created = v1::RouteEvent { kind: Some(route_event::Kind::Created(route_created)) };
    Ok([body(Kind::Created(created)), Body::Route(route_created)])
}

fn body(kind: Kind) -> Body {
    Body::Site(v1::SiteEvent { kind: Some(kind) })
}

/// Returns the events for tunnels that came up or went down.
fn report(
    tenant: &TenantState,
    now_ms: u64,
    (cvlan, vrouter): (CvlanId, VRouterId),
    connected: &BTreeSet<SiteId>,
) -> Vec<Body> {
    if tenant.gateways.get(&cvlan).and_then(|gateway| gateway.active()) != Some(vrouter) {
        return Vec::new();
    }
    let here = tenant.sites.values().filter(|site| site.cvlan == cvlan);
    let changed = here.filter(|site| {
        // The last change may be in the future: an earlier leader's clock was ahead.
        let recent = site.changed_ms..site.changed_ms.saturating_add(FLAP_DAMPING_MS);
        site.is_connected != connected.contains(&site.id) && !recent.contains(&now_ms)
    });
    let kinds = changed.map(|site| {
        let site_id = site.id.text();
        match site.is_connected {
            true => Kind::Disconnected(v1::SiteDisconnected { site_id }),
            false => Kind::Connected(v1::SiteConnected { site_id }),
        }
    });
    kinds.map(body).collect()
}

impl Noun for SiteCommand {
    type Event = v1::SiteEvent;
    type Row = v1::SavedSite;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let (Self::Create { tenant, .. }
        | Self::Delete { tenant, .. }
        | Self::Report { tenant, .. }) = self;
        match self {
            Self::Report { vrouter, .. } => require_same_vrouter(meta, *vrouter)?,
            Self::Create { .. } | Self::Delete { .. } => {
                permit(state, &meta.actor, Permission::NetworkWrite, *tenant)?;
            }
        }
        let tenant_state = state.tenants.get(tenant).ok_or_else(tenant_unknown)?;
        let bodies = match self {
            Self::Create { id, route, request, secret, .. } => {
                seal_check(state, Some(secret))?;
                create(state, tenant_state, (*id, *route), request, secret)?.into()
            }
            Self::Delete { id, .. } => {
                let site = tenant_state.sites.get(id).ok_or_else(site_unknown)?;
                check_revision(meta, site.revision)?;
                let deleted = body(Kind::Deleted(v1::SiteDeleted { site_id: id.text() }));
                let route = tenant_state.routes.get(&site.route).map(|route| route_deleted(route));
                let route = route.map(|kind| Body::Route(v1::RouteEvent { kind: Some(kind) }));
                std::iter::once(deleted).chain(route).collect()
            }
            Self::Report { cvlan, vrouter, connected, .. } => {
                report(tenant_state, ctx.present_ms(), (*cvlan, *vrouter), connected)
            }
        };
        Ok(bodies.into_iter().map(|body| Fact { tenant: *tenant, body }).collect())
    }

    fn weight(&self) -> usize {
        match self {
            Self::Create { .. } | Self::Delete { .. } => 2,
            Self::Report { connected, .. } => connected.len().max(1),
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create { .. } => (TrustedSender::User, "site.create"),
            Self::Delete { .. } => (TrustedSender::User, "site.delete"),
            Self::Report { .. } => (TrustedSender::VRouter, "site.report"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::SiteEvent) {
        let Some(tenant_state) = state.tenant_mut(tenant) else { return };
        match &event.kind {
            Some(Kind::Created(e)) => {
                let site = Site {
                    id: SiteId::of(&e.site_id),
                    tenant,
                    cvlan: CvlanId::of(&e.cvlan_id),
                    name: e.name.as_str().into(),
                    remote: e.remote.parse().unwrap_or(Ipv4Addr::UNSPECIFIED),
                    route: RouteId::of(&e.route_id),
                    secret: e.secret.clone().unwrap_or_default(),
                    is_connected: false,
                    changed_ms: 0,
                    created_ms: stamp.time_ms,
                    revision: stamp.seq,
                };
                tenant_state.sites.insert(site.id, Arc::new(site));
            }
            Some(Kind::Deleted(e)) => drop(tenant_state.sites.remove(&SiteId::of(&e.site_id))),
            Some(Kind::Connected(e)) => connected_set(tenant_state, stamp, &e.site_id, true),
            Some(Kind::Disconnected(e)) => connected_set(tenant_state, stamp, &e.site_id, false),
            None => {}
        }
    }

    fn follow(state: &mut State, tenant: TenantId, event: &Event) {
        // Avoids a copy-on-write clone for a tenant without sites, which is the common case.
        let Some(tenant_state) =
            state.tenants.get(&tenant).filter(|tenant| !tenant.sites.is_empty())
        else {
            return;
        };
        let Some(Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Deleted(_)) })) =
            &event.body
        else {
            return;
        };
        // The gateway's routes have already been removed.
        let ended = tenant_state
            .sites
            .values()
            .filter(|site| !tenant_state.routes.contains_key(&site.route));
        let ended: Vec<SiteId> = ended.map(|site| site.id).collect();
        if let Some(tenant) = state.tenant_mut(tenant).filter(|_| !ended.is_empty()) {
            ended.iter().for_each(|id| drop(tenant.sites.remove(id)));
        }
    }

    fn touched(tenant: TenantId, event: &v1::SiteEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Created(e)) => &e.site_id,
            Some(Kind::Deleted(e)) => &e.site_id,
            Some(Kind::Connected(e)) => &e.site_id,
            Some(Kind::Disconnected(e)) => &e.site_id,
            None => return Vec::new(),
        };
        vec![Key::Site(tenant, SiteId::of(id))]
    }

    fn effects(_: EventOrigin, event: &v1::SiteEvent) -> Effects {
        match &event.kind {
            Some(Kind::Deleted(_)) => Effects::FINAL,
            Some(Kind::Created(_) | Kind::Connected(_) | Kind::Disconnected(_)) | None => {
                Effects::NONE
            }
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        match self {
            Self::Create { .. } | Self::Delete { .. } | Self::Report { .. } => None,
        }
    }

    fn secrets(state: &State) -> Vec<Secret<'_>> {
        let sites =
            state.tenants.iter().flat_map(|(id, it)| it.sites.values().map(|site| (*id, site)));
        let secrets = sites.map(|(tenant, site)| Secret {
            of: SecretOf::Site,
            tenant,
            id: site.id.0,
            sealed: &site.secret,
            changed_seq: None,
            store: |state, tenant, id, sealed| {
                let Some(tenant) = state.tenant_mut(tenant) else { return };
                if let Some(site) = tenant.sites.get_mut(&SiteId(id)) {
                    Arc::make_mut(site).secret = sealed.cloned().unwrap_or_default();
                }
            },
        });
        secrets.collect()
    }

    fn redact(event: &mut v1::SiteEvent) -> bool {
        match &mut event.kind {
            Some(Kind::Created(created)) => {
                clear(&mut created.secret);
                true
            }
            Some(Kind::Deleted(_) | Kind::Connected(_) | Kind::Disconnected(_)) | None => false,
        }
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        for site in tenant.sites.values() {
            rows.put(Row::Site(v1::SavedSite {
                id: raw(site.id.0),
                cvlan_id: raw(site.cvlan.0),
                name: site.name.to_string(),
                remote: site.remote.octets().to_vec(),
                route_id: raw(site.route.0),
                secret: Some(site.secret.clone()),
                created_ms: site.created_ms,
                revision: site.revision.0,
                connected: site.is_connected,
                changed_ms: site.changed_ms,
            }));
        }
    }

    fn load(state: &mut State, tenant: TenantId, r: v1::SavedSite) -> Result<(), Unreadable> {
        let site = Site {
            id: SiteId(id(&r.id)?),
            tenant,
            cvlan: CvlanId(id(&r.cvlan_id)?),
            name: r.name.into(),
            remote: array::<4>(&r.remote)?.into(),
            route: RouteId(id(&r.route_id)?),
            secret: r.secret.ok_or_else(|| corrupt("a site without its secret"))?,
            is_connected: r.connected,
            changed_ms: r.changed_ms,
            created_ms: r.created_ms,
            revision: Seq(r.revision),
        };
        saved_row::tenant(state, tenant)?.sites.insert(site.id, Arc::new(site));
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, _: &State, tenant_state: &TenantState) -> Option<Self> {
        let tenant = tenant_state.record.id;
        let existing = rng.pick(tenant_state.sites.values().collect::<Vec<_>>().iter()).copied();
        if let Some(site) = existing.filter(|_| !rng.one_in(4)) {
            let (id, cvlan) = (site.id, site.cvlan);
            let vrouter = tenant_state.gateways.get(&cvlan).and_then(|gateway| gateway.active());
            return Some(match vrouter.filter(|_| !rng.one_in(4)) {
                Some(vrouter) => {
                    let connected = rng.one_in(2).then_some(id).into_iter().collect();
                    Self::Report { tenant, cvlan, vrouter, connected }
                }
                None => Self::Delete { tenant, id },
            });
        }
        let keyed = tenant_state.gateways.values().filter(|gateway| gateway.node.is_some());
        let gateway = rng.pick(keyed.collect::<Vec<_>>().iter()).copied()?;
        let request = v1::SiteCreateRequest {
            name: format!("site{}", rng.below(4)),
            cvlan: gateway.cvlan.text(),
            remote: format!("198.51.100.{}", 1 + rng.below(4)),
            network: format!("192.168.{}.0/24", 100 + rng.below(4)),
            secret: String::new(),
        };
        let secret = Sealed { key_id: "k1".into(), nonce: vec![1; 24], ciphertext: vec![2; 48] };
        let (id, route) = (SiteId(rng.uuid()), RouteId(rng.uuid()));
        Some(Self::Create { tenant, id, route, request, secret })
    }

    #[cfg(feature = "test-support")]
    fn check(_: &State, tenant: &TenantState) -> Result<(), String> {
        for site in tenant.sites.values() {
            let route = tenant.routes.get(&site.route);
            let gateway = tenant.gateways.get(&site.cvlan).and_then(|gateway| gateway.node);
            if gateway.is_none()
                || route.map(|route| (route.cvlan, Some(route.via))) != Some((site.cvlan, gateway))
            {
                return Err(format!("{site:?} and its route {route:?}"));
            }
        }
        let names: BTreeSet<_> = tenant.sites.values().map(|site| &site.name).collect();
        if tenant.sites.len() == names.len() {
            Ok(())
        } else {
            Err(format!("two sites with the same name: {:?}", tenant.sites))
        }
    }
}

fn connected_set(tenant: &mut TenantState, stamp: Stamp, id: &str, is_connected: bool) {
    let Some(site) = tenant.sites.get_mut(&SiteId::of(id)).map(Arc::make_mut) else { return };
    (site.is_connected, site.changed_ms) = (is_connected, stamp.time_ms);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::GatewayCommand;
    use crate::node::NodeCommand;
    use crate::route::RouteCommand;
    use crate::sync::network_map::node_view;
    use crate::testing::{
        World, cvlan, cvlan_create, given, node, node_create, tenant, user_create, vrouter,
        vrouter_joined,
    };
    use crate::vrouter::VRouterCommand;
    use crate::{Actor, Command};

    const LAN: &str = "192.168.7.0/24";

    fn about(connects_sites: bool) -> Command {
        let request = v1::VRouterAboutRequest {
            version: "1".into(),
            connects_sites,
            ..v1::VRouterAboutRequest::default()
        };
        Command::Vrouter(VRouterCommand::About { id: vrouter(1), request })
    }

    /// CVLAN 1 of tenant 1 has machine 1, and a gateway that runs with VPP.
    fn world() -> World {
        let mut w = given();
        w.ok(node_create(1, 1, 1, "web"));
        vrouter_joined(&mut w, 1, "edge1");
        w.ok(about(true));
        let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(1));
        let request = v1::GatewaySetRequest { vrouters: vec!["edge1".into()] };
        w.ok(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
        let (node, wg_key) = (node(900), [9; 32]);
        w.ok(Command::Gateway(GatewayCommand::Key { tenant, cvlan, vrouter, node, wg_key }));
        w
    }

    fn site(n: u128) -> SiteId {
        SiteId(uuid::Uuid::from_u128(0x7_0000 + n))
    }

    fn create_in(c: u128, n: u128, name: &str, remote: &str, network: &str) -> Command {
        let request = v1::SiteCreateRequest {
            name: name.into(),
            cvlan: cvlan(c).text(),
            remote: remote.into(),
            network: network.into(),
            secret: String::new(),
        };
        let (tenant, id, route) = (tenant(1), site(n), RouteId(site(n).0));
        Command::Site(SiteCommand::Create { tenant, id, route, request, secret: Sealed::default() })
    }

    fn create(n: u128, name: &str, remote: &str, network: &str) -> Command {
        create_in(1, n, name, remote, network)
    }

    fn site_proto(w: &World, n: u128) -> v1::Site {
        w.state.tenants[&tenant(1)].sites[&site(n)].to_proto(&w.state)
    }

    #[test]
    fn gateway_without_a_filter_is_listed_before_it_reports_a_fault() {
        use crate::policy::Policy;
        use crate::policy::analysis::enforcement;
        let mut w = world();
        w.ok(create(1, "berlin", "203.0.113.9", LAN));
        let warnings = |w: &World, policy: &Policy| {
            enforcement::warnings(&w.state, &w.state.tenants[&tenant(1)], policy, |_| true)
        };
        let closed = crate::testing::policy::policy(&[
            "a allow all from any to any",
            "b deny udp from any to any",
        ]);
        assert!(
            warnings(&w, &closed)[0]
                .starts_with("VPP enforces the rules on the gateway of net, with")
        );
        assert!(warnings(&w, &Policy::default()).is_empty());

        let request = v1::VRouterAboutRequest {
            version: "0.2.0+aa684d7".into(),
            connects_sites: true,
            ..Default::default()
        };
        w.ok(Command::Vrouter(VRouterCommand::About { id: vrouter(1), request }));
        let wanted = "access rules are not enforced on the gateway of net and its IPsec sites (berlin): \
                      vrouter edge1 is too old to filter with VPP; upgrade CVLAN on its host";
        assert_eq!(warnings(&w, &closed), [wanted]);
        assert!(warnings(&w, &Policy::default()).is_empty(), "the default rule closes nothing");

        w.ok(Command::Site(SiteCommand::Delete { tenant: tenant(1), id: site(1) }));
        w.ok(about(false));
        assert!(warnings(&w, &closed).is_empty());
        let request = v1::VRouterAboutRequest { version: "0.1.0".into(), ..Default::default() };
        w.ok(Command::Vrouter(VRouterCommand::About { id: vrouter(1), request }));
        assert!(warnings(&w, &closed)[0].ends_with("edge1 is too old; upgrade CVLAN on its host"));
    }

    #[test]
    fn site_is_reachable_until_it_or_its_gateway_is_deleted() {
        let mut w = world();
        let gateway_routes = |w: &World| {
            let view = node_view(&w.state, node(1)).unwrap();
            let gateway = &w.state.tenants[&tenant(1)].nodes[&node(900)];
            Vec::<String>::from(view.peer(gateway, true, false).routes.unwrap())
        };
        let delete = Command::Site(SiteCommand::Delete { tenant: tenant(1), id: site(1) });
        for end in [delete, Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(900) })]
        {
            w.ok(create(1, "berlin", "203.0.113.9", LAN));
            assert_eq!(gateway_routes(&w), ["10.0.0.0/24", "fd00::/64", LAN]);
            let own = node_view(&w.state, node(900)).unwrap().self_entry(true);
            assert_eq!((own.networks, own.networks_plain), (None, None), "a site is not a LAN");
            let sent = w.state.tenants[&tenant(1)].sites[&site(1)].to_vrouter(&w.state, "s".into());
            assert_eq!((&*sent.network, &*sent.gateway_network), (LAN, "10.0.0.0/24"));
            let route = RouteCommand::Delete { tenant: tenant(1), id: RouteId(site(1).0) };
            assert_eq!(w.code(Command::Route(route)), "route_of_site");
            // A gateway is removed by its own command, which emits this as its second event.
            let is_gateway = matches!(end, Command::Node(_));
            let end = match is_gateway {
                true => {
                    Command::Gateway(GatewayCommand::Unset { tenant: tenant(1), cvlan: cvlan(1) })
                }
                false => end,
            };
            w.ok(end);
            let tenant = &w.state.tenants[&tenant(1)];
            assert!(tenant.sites.is_empty() && tenant.routes.is_empty());
            crate::generator::check_invariants(&w.state).unwrap();
        }
    }

    #[test]
    fn flapping_tunnel_is_damped() {
        let mut w = world();
        w.ok(create(1, "berlin", "203.0.113.9", LAN));
        w.ok(create(2, "paris", "203.0.113.8", "192.168.8.0/24"));
        let report = |w: &mut World, n: u128, connected: &[u128]| {
            let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(n));
            let connected = connected.iter().map(|n| site(*n)).collect();
            let report = SiteCommand::Report { tenant, cvlan, vrouter, connected };
            let report_outcome =
                w.when(Actor::VRouter(vrouter, String::new()), Command::Site(report));
            report_outcome.map(|events| events.len()).map_err(|refused| refused.code)
        };
        assert_eq!(report(&mut w, 1, &[1]), Ok(1));
        assert_eq!(report(&mut w, 1, &[1]), Ok(0));
        assert_eq!(report(&mut w, 1, &[]), Ok(0), "too soon");
        assert_eq!(report(&mut w, 1, &[2]), Ok(1), "the other one has just come up");
        assert_eq!(report(&mut w, 2, &[]), Ok(0), "it does not host this gateway");
        w.now_ms += FLAP_DAMPING_MS;
        assert_eq!(site_proto(&w, 1).state, "offline", "the gateway is not connected");
        assert_eq!(report(&mut w, 1, &[]), Ok(2));
        assert!(site_proto(&w, 1).changed_at.is_some());
        let ann = Actor::User(crate::testing::user(1), "ann".into());
        let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(1));
        let report = SiteCommand::Report { tenant, cvlan, vrouter, connected: BTreeSet::new() };
        assert_eq!(w.when(ann, Command::Site(report)).unwrap_err().code, "forbidden");
    }

    #[test]
    fn a_gateway_forwards_into_networks_that_a_superadmin_opens() {
        let mut w = world();
        w.ok(user_create(Some(1), 1, "ann", "tenantadmin"));
        let route = |prefix: &str, masquerade| {
            let (prefix, via) = (prefix.to_owned(), node(900).text());
            let request = v1::RouteCreateRequest { prefix, via, masquerade, ..Default::default() };
            let (tenant, id) = (tenant(1), RouteId(site(9).0));
            Command::Route(RouteCommand::Create { tenant, id, request })
        };
        let ann = Actor::User(crate::testing::user(1), "ann".into());
        let refused = w.when(ann.clone(), route(LAN, None)).unwrap_err();
        assert!(refused.code == "forbidden" && refused.detail.contains("superadmin"), "{refused}");
        assert_eq!(w.code(route(LAN, Some(true))), "masquerade_invalid");
        assert_eq!(w.code(route("0.0.0.0/0", None)), "node_is_gateway");
        w.ok(route(LAN, None));
        let own = node_view(&w.state, node(900)).unwrap().self_entry(true);
        assert_eq!((own.networks, own.networks_plain), (None, Some(vec![LAN.to_owned()].into())));
        assert_eq!(w.code(create(1, "berlin", "203.0.113.9", LAN)), "site_exists");

        // An update follows the same rules.
        let update = |masquerade, inbound, via: u128| {
            let (tenant, id, via) = (tenant(1), RouteId(site(9).0), Some(node(via).text()));
            let request = v1::RouteUpdateRequest { masquerade, inbound, via, ..Default::default() };
            Command::Route(RouteCommand::Update { tenant, id, request })
        };
        assert_eq!(w.code(update(Some(true), None, 900)), "masquerade_invalid");
        assert_eq!(w.code(update(None, Some(false), 900)), "inbound_invalid");
        w.register(crate::testing::machine(2)).unwrap();
        w.ok(update(Some(true), None, 2));
        let refused = w.when(ann.clone(), update(None, None, 900)).unwrap_err();
        assert_eq!(refused.code, "forbidden", "{refused}");
        w.ok(update(None, None, 900));
        let tenant_state = &w.state.tenants[&tenant(1)];
        let site_proto = tenant_state.routes[&RouteId(site(9).0)].to_proto(tenant_state);
        assert_eq!((site_proto.masquerade, site_proto.inbound), (false, true));
        let (tenant, cvlan) = (tenant(1), cvlan(1));
        vrouter_joined(&mut w, 2, "edge2");
        let request = v1::GatewaySetRequest { vrouters: vec!["edge1".into(), "edge2".into()] };
        let set = Command::Gateway(GatewayCommand::Set { tenant, cvlan, request });
        assert_eq!(w.code(set), "vrouter_without_vpp");
        let endpoints = vec!["192.0.2.9:1".to_owned()];
        let moved = NodeCommand::Endpoints { tenant, id: node(900), endpoints };
        assert_eq!(w.code(Command::Node(moved)), "endpoints_reported");

        w.ok(about(false));
        assert_eq!(w.code(route("192.168.9.0/24", None)), "vrouter_without_vpp");
    }

    #[test]
    fn rejections_include_a_remedy() {
        let mut w = world();
        w.ok(cvlan_create(1, 5, "lab", "10.2.0.0/24", ""));
        w.ok(create(1, "berlin", "203.0.113.9", LAN));
        for (command, code, text) in [
            (create(2, "Paris", "203.0.113.8", LAN), "name_invalid", "a-z"),
            (create(2, "paris", "vpn.example", LAN), "remote_invalid", "vpn.example"),
            (create(2, "paris", "127.0.0.1", LAN), "remote_invalid", "127.0.0.1"),
            (create(2, "paris", "203.0.113.8", "0.0.0.0/0"), "network_invalid", "default route"),
            (create(2, "paris", "203.0.113.8", "fd07::/64"), "network_invalid", "routes IPv6"),
            (
                create(2, "paris", "203.0.113.8", "10.7.0.0/24,10.8.0.0/24"),
                "cidr_invalid",
                "covers",
            ),
            (create(2, "paris", "203.0.113.8", "10.0.0.0/16"), "cidr_overlap", "CVLAN net"),
            (create(2, "paris", "203.0.113.9", "192.168.8.0/24"), "site_exists", "berlin"),
            (create(2, "berlin", "203.0.113.8", "192.168.8.0/24"), "site_exists", "berlin"),
            (create(2, "paris", "203.0.113.8", LAN), "site_exists", LAN),
            (create_in(5, 2, "paris", "203.0.113.8", LAN), "gateway_not_found", "set one first"),
            (create_in(9, 2, "paris", "203.0.113.8", LAN), "cvlan_not_found", "cvlan list"),
        ] {
            let refused = w.when(Actor::System, command.clone()).unwrap_err();
            assert_eq!(refused.code, code, "{command:?}");
            assert!(refused.detail.contains(text), "{refused}");
        }
        w.ok(about(false));
        let refused = w.when(Actor::System, create(2, "paris", "203.0.113.8", "192.168.8.0/24"));
        let refused = refused.unwrap_err();
        assert!(refused.code == "vrouter_without_vpp" && refused.detail.contains("--vpp"));
    }

    #[test]
    fn secret_must_parse_the_same_at_both_ends() {
        let long = "x".repeat(129);
        for (secret, fault) in [
            ("0123456789abcdef", None),
            ("blue<Sky>'s`2026`", None),
            ("0123456789abcde", Some("this one has 15")),
            ("0123456789abcde ", Some("character 16 of the secret is a space")),
            ("0123456789abcd\"f", Some("character 15 of the secret is \"")),
            ("0123456789abcdéf", Some("character 15 of the secret is é (U+00E9)")),
            ("0123456789abcdef\n0", Some("a line break")),
            (&long[1..], None),
            (&long, Some("this one has 129")),
        ] {
            let detail = secret_check(secret).err().map(|refusal| refusal.detail);
            match (&detail, fault) {
                (Some(detail), Some(fault)) => assert!(detail.contains(fault), "{detail}"),
                (detail, fault) => assert_eq!(detail.as_deref(), fault, "{secret}"),
            }
        }
    }
}
