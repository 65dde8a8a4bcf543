//! What a vrouter reads and reports about the gateways that it hosts.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::security::cluster_keys::purpose;
use crate::service::App;
use crate::service::agents::register::challenge;
use crate::service::agents::vrouter;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::device::presence::DEVICES_MAX;
use cvlan_core::gateway::{Gateway, GatewayCommand, hosted_gateways};
use cvlan_core::id::SiteId;
use cvlan_core::id::{Checkpoint, CvlanId, NodeId, VRouterId};
use cvlan_core::node::wg_key_parse;
use cvlan_core::presence::PresenceCommand;
use cvlan_core::rules::{LEVEL_7, LEVEL_8};
use cvlan_core::site::SiteCommand;
use cvlan_core::state::TenantState;
use cvlan_core::vrouter::key_proof_check;
use cvlan_core::{Command, State};
use cvlan_proto::{Message, v1};
use cvlan_raft::Head;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use x25519_dalek::PublicKey;

/// The revision of a gateway list that was sent to a vrouter: `CHECKPOINT-HASH`.
pub struct ListRevision {
    at: Checkpoint,
    hash: String,
}

impl ListRevision {
    /// Parses a revision; `None` if the vrouter has no list yet.
    pub fn read(revision: &str) -> Result<Option<Self>, Problem> {
        if revision.is_empty() {
            return Ok(None);
        }
        let parsed = revision
            .split_once('-')
            .and_then(|(at, hash)| Some(Self { at: at.parse().ok()?, hash: hash.to_owned() }));
        let invalid = || {
            let detail = format!("after = {revision:?} is not a valid gateway list revision");
            Problem::invalid("query_invalid", detail)
        };
        parsed.ok_or_else(invalid).map(Some)
    }

    /// Returns true if the vrouter already has this list.
    pub fn matches(&self, list: &v1::VRouterGateways) -> bool {
        list.revision == format!("{}-{}", self.at, self.hash)
    }

    /// Returns true if this cluster member's log is behind the one that the list was built from.
    pub fn is_ahead(&self, head: &Head<State>) -> bool {
        self.at.epoch == head.epoch && self.at.seq > head.seq
    }
}

/// Builds the list of all gateways that a vrouter hosts. The revision stays the same if nothing
/// changed.
pub fn gateway_list(
    app: &App,
    head: &Head<State>,
    id: VRouterId,
    before: Option<&ListRevision>,
) -> Result<v1::VRouterGateways, Problem> {
    let items = hosted_gateways(&head.state, id).map(|(tenant, gateway)| {
        let sites = vrouter_sites(app, &head.state, tenant, gateway.cvlan)?;
        let backup_dns =
            gateway.backup_dns_for(&head.state, id).filter(|_| head.feature_level >= LEVEL_8);
        Ok(v1::VRouterGateway { sites, backup_dns, ..gateway.to_vrouter(&head.state, tenant, id) })
    });
    let items = items.collect::<Result<_, Problem>>()?;
    let list = v1::VRouterGateways { revision: String::new(), items };
    let mut hash = hex::encode(Sha256::digest(list.encode_to_vec()));
    hash.truncate(16);
    let at = match before
        .filter(|gateway_list| gateway_list.hash == hash && gateway_list.at.epoch == head.epoch)
    {
        Some(gateway_list) => gateway_list.at,
        None => head.checkpoint(),
    };
    Ok(v1::VRouterGateways { revision: format!("{at}-{hash}"), ..list })
}

/// Registers a CVLAN's gateway as a node, with the key that its vrouter generated.
pub async fn key(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    body: v1::GatewayKeyRequest,
) -> Result<v1::GatewayKeyResponse, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let (cvlan, wg_key) = (CvlanId::of(cvlan), wg_key_parse(&body.wg_public_key)?);
    let tenant = hosted_gateway(&app.newest_head().await?.state, id, cvlan)?.tenant;
    let shared =
        challenge(&app.log.head().state, &secrets)?.diffie_hellman(&PublicKey::from(wg_key));
    let proof = BASE64.decode(&body.proof).unwrap_or_default();
    // A low-order key yields the same shared secret for everyone (RFC 7748 §6.1), so it proves
    // nothing.
    if !shared.was_contributory() || !key_proof_check(&proof, shared.as_bytes(), id, cvlan, &wg_key)
    {
        return Err(Problem::unauthorized(
            "proof_invalid",
            "this vrouter did not prove that it holds the gateway's private key, so the key was \
             not registered; if this repeats with an unmodified vrouterd, report it as a bug",
        ));
    }
    let node = NodeId(uuid_sorted(now_ms()));
    let keyed = GatewayCommand::Key { tenant, cvlan, vrouter: id, node, wg_key };
    vrouter::command(app, id, source, request_id, Command::Gateway(keyed)).await?;
    key_response(app, id, cvlan)
}

/// Stores the gateway's private key, which one vrouter has sealed for the other.
pub async fn sealed_key(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    request: v1::GatewaySealedKeyRequest,
) -> Result<v1::GatewayKeyResponse, Problem> {
    let cvlan = CvlanId::of(cvlan);
    let tenant = hosted_gateway(&app.newest_head().await?.state, id, cvlan)?.tenant;
    let seal = GatewayCommand::Seal { tenant, cvlan, vrouter: id, request };
    vrouter::command(app, id, source, request_id, Command::Gateway(seal)).await?;
    key_response(app, id, cvlan)
}

/// Records a vrouter's part in the gateway's backup DNS server.
pub async fn backup_dns(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    report: v1::BackupDnsReport,
) -> Result<v1::GatewayKeyResponse, Problem> {
    app.require_level(LEVEL_8)?;
    let cvlan = CvlanId::of(cvlan);
    let tenant = hosted_gateway(&app.newest_head().await?.state, id, cvlan)?.tenant;
    let report = GatewayCommand::ReportBackupDns { tenant, cvlan, vrouter: id, report };
    vrouter::command(app, id, source, request_id, Command::Gateway(report)).await?;
    key_response(app, id, cvlan)
}

/// Records which plain devices the gateway has recently seen.
pub async fn devices(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    request: v1::DevicesHeardRequest,
) -> Result<v1::GatewayKeyResponse, Problem> {
    app.require_level(LEVEL_7)?;
    if request.devices.len() > DEVICES_MAX {
        let detail = format!(
            "{} devices given; a request accepts at most {DEVICES_MAX}",
            request.devices.len()
        );
        return Err(Problem::invalid("too_many_devices", detail));
    }
    let cvlan = CvlanId::of(cvlan);
    let tenant = hosted_gateway(&app.newest_head().await?.state, id, cvlan)?.tenant;
    let report = PresenceCommand::Devices { tenant, cvlan, vrouter: id, said: request };
    vrouter::command(app, id, source, request_id, Command::Presence(report)).await?;
    key_response(app, id, cvlan)
}

/// Finds a CVLAN's gateway among those that the vrouter hosts.
fn hosted_gateway(state: &State, id: VRouterId, cvlan: CvlanId) -> Result<&Arc<Gateway>, Problem> {
    let found =
        hosted_gateways(state, id).map(|(_, gateway)| gateway).find(|found| found.cvlan == cvlan);
    found.ok_or_else(|| {
        let detail =
            "this vrouter hosts no gateway of that CVLAN; GET /vrouter/gateways lists its gateways";
        Problem::not_found("gateway_not_found", detail)
    })
}

fn key_response(
    app: &App,
    id: VRouterId,
    cvlan: CvlanId,
) -> Result<v1::GatewayKeyResponse, Problem> {
    let node = hosted_gateway(&app.log.head().state, id, cvlan)?.node;
    Ok(v1::GatewayKeyResponse { node_id: node.map(|node| node.text()).unwrap_or_default() })
}

/// Returns a gateway's sites as sent to its vrouter. Requires the cluster keys, to open the
/// pre-shared keys.
fn vrouter_sites(
    app: &App,
    state: &State,
    tenant: &TenantState,
    cvlan: CvlanId,
) -> Result<Vec<v1::VRouterSite>, Problem> {
    let sites = tenant.sites.values().filter(|site| site.cvlan == cvlan);
    let vrouter_sites = sites.map(|site| {
        let cluster = &app.security.cluster_keys.require()?.cluster;
        let secret = cluster.open(purpose::SITE_SECRET, &site.secret).map_err(Problem::internal)?;
        Ok(site.to_vrouter(state, String::from_utf8_lossy(&secret).into_owned()))
    });
    vrouter_sites.collect()
}

/// Records which of a gateway's sites its vrouter reports as connected, and returns the resulting
/// state.
pub async fn connected_sites(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    request: v1::SitesConnected,
) -> Result<v1::SitesConnected, Problem> {
    let cvlan = CvlanId::of(cvlan);
    let before = app.newest_head().await?;
    let tenant = hosted_gateway(&before.state, id, cvlan)?.tenant;
    let tenant_state = before.state.tenants.get(&tenant);
    let mut connected: BTreeSet<_> = request.site_ids.iter().map(|id| SiteId::of(id)).collect();
    // Keep unknown ids out of the log.
    connected.retain(|id| tenant_state.is_some_and(|tenant| tenant.sites.contains_key(id)));
    let report = SiteCommand::Report { tenant, cvlan, vrouter: id, connected };
    vrouter::command(app, id, source, request_id, Command::Site(report)).await?;
    let head = app.log.head();
    let sites =
        head.state.tenants.get(&tenant).into_iter().flat_map(|tenant| tenant.sites.values());
    let connected = sites.filter(|site| site.cvlan == cvlan && site.is_connected);
    Ok(v1::SitesConnected { site_ids: connected.map(|site| site.id.text()).collect() })
}
