//! Gateways: configured by administrators and hosted by vrouters.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::list::Params;
use crate::service::node::wg_key;
use crate::service::register::challenge;
use crate::service::{App, Caller, Output, site, vrouter};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::cvlan::cvlan_unknown;
use cvlan_core::device_presence::DEVICES_MAX;
use cvlan_core::gateway::{Gateway, GatewayCommand, no_gateway, played};
use cvlan_core::id::{Checkpoint, CvlanId, NodeId, VRouterId};
use cvlan_core::presence::PresenceCommand;
use cvlan_core::rules::{GATEWAYS_LEVEL, HEALTH_LEVEL};
use cvlan_core::state::{CvlanState, TenantState};
use cvlan_core::vrouter::{key_proof_check, vrouter_unknown};
use cvlan_core::{Command, State};
use cvlan_proto::{Message, v1};
use cvlan_raft::Head;
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use x25519_dalek::PublicKey;

/// Every cluster member rechecks its machines within this interval.
const CHECK: Duration = Duration::from_secs(1);

/// Returns one page of gateways, sorted by CVLAN name.
fn page<'a>(
    head: &Head<State>,
    params: &Params,
    gateways: impl Iterator<Item = &'a Arc<Gateway>>,
) -> Result<Output<v1::GatewayList>, Problem> {
    let q = params.get("q").unwrap_or_default();
    let state = &head.machine;
    let mut found: Vec<_> = gateways.map(|gateway| (gateway, gateway.to_proto(state))).collect();
    found.retain(|(_, shown)| shown.cvlan.contains(q));
    found.sort_by(|(_, a), (_, b)| (&a.cvlan, &a.tenant).cmp(&(&b.cvlan, &b.tenant)));
    let total = found.len() as u64;
    found.truncate(params.limit()?);
    let counted = |(gateway, shown): (&Arc<Gateway>, _)| v1::Gateway {
        device_count: gateway.device_count(state),
        ..shown
    };
    let items = found.into_iter().map(counted).collect();
    Ok(Output { total: Some(total), ..Output::read(head, v1::GatewayList { items }) })
}

/// Lists a tenant's gateways.
pub fn list(
    head: &Head<State>,
    home: &TenantState,
    params: &Params,
) -> Result<Output<v1::GatewayList>, Problem> {
    page(head, params, home.gateways.values())
}

/// Lists the gateways that a vrouter hosts, across all tenants.
pub fn of_vrouter(
    head: &Head<State>,
    name: &str,
    params: &Params,
) -> Result<Output<v1::GatewayList>, Problem> {
    let id = head.machine.vrouter_find(name).ok_or_else(vrouter_unknown)?.id;
    page(head, params, played(&head.machine, id).map(|(_, gateway)| gateway))
}

fn cvlan_find<'a>(home: &'a TenantState, name: &str) -> Result<&'a Arc<CvlanState>, Problem> {
    Ok(home.cvlan_find(name).ok_or_else(cvlan_unknown)?)
}

/// Gets a CVLAN's gateway, with the devices that connect through it.
pub fn get(
    head: &Head<State>,
    home: &TenantState,
    cvlan: &str,
) -> Result<Output<v1::Gateway>, Problem> {
    let record = &cvlan_find(home, cvlan)?.record;
    let gateway = home.gateways.get(&record.id).ok_or_else(|| no_gateway(&record.name))?;
    let body = gateway.to_proto_with_devices(&head.machine);
    Ok(Output::read(head, body).revision(gateway.revision.0))
}

/// Assigns a CVLAN's gateway to a vrouter.
pub async fn set(
    app: &App,
    caller: &Caller,
    home: &TenantState,
    cvlan: &str,
    request: v1::GatewaySetRequest,
) -> Result<Output<v1::Gateway>, Problem> {
    app.level_needed(GATEWAYS_LEVEL)?;
    let (tenant, cvlan) = (home.record.id, cvlan_find(home, cvlan)?.record.id);
    let command = GatewayCommand::Set { tenant, cvlan, request };
    let is_new = !home.gateways.contains_key(&cvlan);
    let answer = app.write(caller, Command::Gateway(command)).await?;
    if is_new && app.streams.may_have_old(&app.log.head().machine, app.member) {
        // Cluster members only now report which agents are too old for gateways, and the response
        // lists them.
        sleep(CHECK).await;
    }
    let head = app.log.head();
    let home = head.machine.tenants.get(&tenant);
    let gateway = home.and_then(|home| home.gateways.get(&cvlan)).ok_or_else(|| no_gateway(""))?;
    let body = gateway.to_proto(&head.machine);
    Ok(app.written(&answer, body).revision(gateway.revision.0))
}

/// Removes a CVLAN's gateway.
pub async fn unset(
    app: &App,
    caller: &Caller,
    home: &TenantState,
    cvlan: &str,
) -> Result<Output<()>, Problem> {
    app.level_needed(GATEWAYS_LEVEL)?;
    let (tenant, cvlan) = (home.record.id, cvlan_find(home, cvlan)?.record.id);
    let command = GatewayCommand::Unset { tenant, cvlan };
    // Its sites and routes are deleted with it.
    let answer = super::policy_test::write(app, caller, tenant, Command::Gateway(command)).await?;
    Ok(app.written(&answer, ()))
}

/// The revision of a gateway list that was sent to a vrouter: `CHECKPOINT-HASH`.
pub struct Told {
    at: Checkpoint,
    hash: String,
}

impl Told {
    /// Parses a revision; `None` if the vrouter has no list yet.
    pub fn read(revision: &str) -> Result<Option<Self>, Problem> {
        if revision.is_empty() {
            return Ok(None);
        }
        let told = revision
            .split_once('-')
            .and_then(|(at, hash)| Some(Self { at: at.parse().ok()?, hash: hash.to_owned() }));
        let invalid = || {
            let detail = format!("after = {revision:?} is not a valid gateway list revision");
            Problem::invalid("query_invalid", detail)
        };
        told.ok_or_else(invalid).map(Some)
    }

    /// Returns true if the vrouter already has this list.
    pub fn names(&self, list: &v1::VRouterGateways) -> bool {
        list.revision == format!("{}-{}", self.at, self.hash)
    }

    /// Returns true if this cluster member's log is behind the one that the list was built from.
    pub fn is_ahead(&self, head: &Head<State>) -> bool {
        self.at.epoch == head.epoch && self.at.seq > head.seq
    }
}

/// Builds the list of all gateways that a vrouter hosts. The revision stays the same if nothing
/// changed.
pub fn told(
    app: &App,
    head: &Head<State>,
    id: VRouterId,
    before: Option<&Told>,
) -> Result<v1::VRouterGateways, Problem> {
    let items = played(&head.machine, id).map(|(home, gateway)| {
        let sites = site::told(app, &head.machine, home, gateway.cvlan)?;
        Ok(v1::VRouterGateway { sites, ..gateway.to_vrouter(&head.machine, home, id) })
    });
    let items = items.collect::<Result<_, Problem>>()?;
    let list = v1::VRouterGateways { revision: String::new(), items };
    let mut hash = hex::encode(Sha256::digest(list.encode_to_vec()));
    hash.truncate(16);
    let at = match before.filter(|told| told.hash == hash && told.at.epoch == head.epoch) {
        Some(told) => told.at,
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
    let secrets = app.security.cluster_keys.need()?;
    let (cvlan, wg_key) = (CvlanId::of(cvlan), wg_key(&body.wg_public_key)?);
    let tenant = played_here(&app.newest_head().await?.machine, id, cvlan)?.tenant;
    let shared =
        challenge(&app.log.head().machine, &secrets)?.diffie_hellman(&PublicKey::from(wg_key));
    let proof = BASE64.decode(&body.proof).unwrap_or_default();
    // A low-order key yields the same shared secret for everyone (RFC 7748 §6.1), so it proves
    // nothing.
    if !shared.was_contributory() || !key_proof_check(&proof, shared.as_bytes(), id, cvlan, &wg_key)
    {
        return Err(Problem::unproven(
            "proof_invalid",
            "the proof that this vrouter holds the gateway's key is missing or invalid; fetch \
             the challenge key from discover again",
        ));
    }
    let node = NodeId(uuid_sorted(now_ms()));
    let keyed = GatewayCommand::Key { tenant, cvlan, vrouter: id, node, wg_key };
    vrouter::command(app, id, source, request_id, Command::Gateway(keyed)).await?;
    keyed_here(app, id, cvlan)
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
    let tenant = played_here(&app.newest_head().await?.machine, id, cvlan)?.tenant;
    let seal = GatewayCommand::Seal { tenant, cvlan, vrouter: id, request };
    vrouter::command(app, id, source, request_id, Command::Gateway(seal)).await?;
    keyed_here(app, id, cvlan)
}

/// Records which plain devices the gateway has recently seen.
pub async fn devices(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    said: v1::DevicesHeardRequest,
) -> Result<v1::GatewayKeyResponse, Problem> {
    app.level_needed(HEALTH_LEVEL)?;
    if said.devices.len() > DEVICES_MAX {
        let detail = format!("{} devices given; a request accepts at most {DEVICES_MAX}", said.devices.len());
        return Err(Problem::invalid("too_many_devices", detail));
    }
    let cvlan = CvlanId::of(cvlan);
    let tenant = played_here(&app.newest_head().await?.machine, id, cvlan)?.tenant;
    let report = PresenceCommand::Devices { tenant, cvlan, vrouter: id, said };
    vrouter::command(app, id, source, request_id, Command::Presence(report)).await?;
    keyed_here(app, id, cvlan)
}

/// Finds a CVLAN's gateway among those that the vrouter hosts.
pub(super) fn played_here(
    state: &State,
    id: VRouterId,
    cvlan: CvlanId,
) -> Result<&Arc<Gateway>, Problem> {
    let found = played(state, id).map(|(_, gateway)| gateway).find(|found| found.cvlan == cvlan);
    found.ok_or_else(|| {
        let detail =
            "this vrouter hosts no gateway of that CVLAN; GET /vrouter/gateways lists its gateways";
        Problem::not_found("gateway_not_found", detail)
    })
}

fn keyed_here(app: &App, id: VRouterId, cvlan: CvlanId) -> Result<v1::GatewayKeyResponse, Problem> {
    let node = played_here(&app.log.head().machine, id, cvlan)?.node;
    Ok(v1::GatewayKeyResponse { node_id: node.map(|node| node.text()).unwrap_or_default() })
}
