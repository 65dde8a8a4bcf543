//! Gateways: configured by administrators and hosted by vrouters.

pub mod failover;

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::App;
use crate::service::agents::register::challenge;
use crate::service::app::call::{Call, CallContext, Reply};
use crate::service::app::collection::{Collection, Rendered, Source};
use crate::service::resources::node::wg_key;
use crate::service::resources::{site, vrouter};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::cvlan::cvlan_unknown;
use cvlan_core::device::presence::DEVICES_MAX;
use cvlan_core::gateway::{Gateway, GatewayCommand, hosted_gateways, no_gateway};
use cvlan_core::id::{Checkpoint, CvlanId, NodeId, TenantId, VRouterId};
use cvlan_core::presence::PresenceCommand;
use cvlan_core::rules::{GATEWAYS_LEVEL, LEVEL_7, LEVEL_8};
use cvlan_core::state::{CvlanState, TenantState};
use cvlan_core::vrouter::{key_proof_check, vrouter_unknown};
use cvlan_core::{Command, State};
use cvlan_operations as op;
use cvlan_proto::{Message, v1};
use cvlan_raft::Head;
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use x25519_dalek::PublicKey;

/// Every cluster member rechecks its machines within this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns one page of gateways, sorted by CVLAN name.
fn page<'a>(
    cx: &CallContext,
    gateways: impl Iterator<Item = &'a Arc<Gateway>>,
) -> Reply<v1::GatewayList> {
    let state = &cx.head.state;
    let mut found: Vec<_> = gateways.map(|gateway| (gateway, gateway.to_proto(state))).collect();
    found.retain(|(_, item)| item.cvlan.contains(cx.search()));
    found.sort_by(|(_, a), (_, b)| (&a.cvlan, &a.tenant).cmp(&(&b.cvlan, &b.tenant)));
    let counted = |(gateway, item): (&Arc<Gateway>, _)| v1::Gateway {
        device_count: gateway.device_count(state),
        ..item
    };
    Ok(cx
        .unpaged(found)?
        .map(|it| v1::GatewayList { items: it.into_iter().map(counted).collect() }))
}

/// Lists a tenant's gateways.
pub async fn list(Call { cx, .. }: Call<op::GatewayList>) -> Reply<v1::GatewayList> {
    page(&cx, cx.tenant()?.gateways.values())
}

/// Lists the gateways that a vrouter hosts, across all tenants.
pub async fn of_vrouter(
    Call { cx, path, .. }: Call<op::VrouterGatewayList>,
) -> Reply<v1::GatewayList> {
    let id = cx.head.state.vrouter_find(&path.vrouter).ok_or_else(vrouter_unknown)?.id;
    page(&cx, hosted_gateways(&cx.head.state, id).map(|(_, gateway)| gateway))
}

fn cvlan_find<'a>(tenant: &'a TenantState, name: &str) -> Result<&'a Arc<CvlanState>, Problem> {
    Ok(tenant.cvlan_find(name).ok_or_else(cvlan_unknown)?)
}

impl Collection for v1::Gateway {
    type Id = CvlanId;
    type Delete = op::GatewayDelete;
    const LEVEL: u32 = GATEWAYS_LEVEL;

    fn find(cx: &CallContext, name: &str) -> Result<CvlanId, Problem> {
        Ok(cvlan_find(cx.tenant()?, name)?.record.id)
    }

    /// Omits the devices, which only [`get`] lists.
    fn render(source: Source<'_>, id: CvlanId) -> Result<Rendered<Self>, Problem> {
        let gateway =
            source.tenant().and_then(|it| it.gateways.get(&id)).ok_or_else(|| no_gateway(""))?;
        Ok(Rendered { body: gateway.to_proto(source.context), revision: gateway.revision.0 })
    }

    fn delete_command(tenant: TenantId, id: CvlanId) -> Command {
        Command::Gateway(GatewayCommand::Unset { tenant, cvlan: id })
    }
}

/// Gets a CVLAN's gateway, with the devices that connect through it.
pub async fn get(Call { cx, path, .. }: Call<op::GatewayGet>) -> Reply<v1::Gateway> {
    let tenant = cx.tenant()?;
    let record = &cvlan_find(tenant, &path.cvlan)?.record;
    let gateway = tenant.gateways.get(&record.id).ok_or_else(|| no_gateway(&record.name))?;
    let body = gateway.to_proto_with_devices(&cx.head.state);
    Ok(cx.read(body).revision(gateway.revision.0))
}

/// Assigns a CVLAN's gateway to a vrouter.
pub async fn set(Call { cx, path, body: request }: Call<op::GatewaySet>) -> Reply<v1::Gateway> {
    let tenant_state = cx.tenant()?;
    cx.app.require_level(GATEWAYS_LEVEL)?;
    let tenant = cx.tenant_id();
    let cvlan = cvlan_find(tenant_state, &path.cvlan)?.record.id;
    let command = GatewayCommand::Set { tenant, cvlan, request };
    let is_new = !tenant_state.gateways.contains_key(&cvlan);
    let response = cx.app.write(cx.caller()?, Command::Gateway(command)).await?;
    if is_new && cx.app.streams.may_have_old(&cx.app.log.head().state, cx.app.member) {
        // Cluster members only now report which agents are too old for gateways, and the response
        // lists them.
        sleep(CHECK_INTERVAL).await;
    }
    cx.written(&response, cvlan)
}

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
        let sites = site::vrouter_sites(app, &head.state, tenant, gateway.cvlan)?;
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
    let (cvlan, wg_key) = (CvlanId::of(cvlan), wg_key(&body.wg_public_key)?);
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
            "the proof that this vrouter holds the gateway's key is missing or invalid; fetch \
             the challenge key from discover again",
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
pub(in crate::service) fn hosted_gateway(
    state: &State,
    id: VRouterId,
    cvlan: CvlanId,
) -> Result<&Arc<Gateway>, Problem> {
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
