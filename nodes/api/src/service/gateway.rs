//! Gateways: as people set them, and as vrouters play them.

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

/// Each member looks at its machines again within this.
const CHECK: Duration = Duration::from_secs(1);

/// Gateways on a page, whose items are all sorted by the name of their CVLAN.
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

/// Those of a tenant.
pub fn list(
    head: &Head<State>,
    home: &TenantState,
    params: &Params,
) -> Result<Output<v1::GatewayList>, Problem> {
    page(head, params, home.gateways.values())
}

/// Those that a vrouter plays, of every tenant.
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

/// That of one CVLAN, with the devices that go through it.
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

/// A vrouter is to play it.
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
        // Only now the members say which agents are too old for gateways, and the answer names these.
        sleep(CHECK).await;
    }
    let head = app.log.head();
    let home = head.machine.tenants.get(&tenant);
    let gateway = home.and_then(|home| home.gateways.get(&cvlan)).ok_or_else(|| no_gateway(""))?;
    let body = gateway.to_proto(&head.machine);
    Ok(app.written(&answer, body).revision(gateway.revision.0))
}

/// The CVLAN has none from now on.
pub async fn unset(
    app: &App,
    caller: &Caller,
    home: &TenantState,
    cvlan: &str,
) -> Result<Output<()>, Problem> {
    app.level_needed(GATEWAYS_LEVEL)?;
    let (tenant, cvlan) = (home.record.id, cvlan_find(home, cvlan)?.record.id);
    let command = GatewayCommand::Unset { tenant, cvlan };
    // Its sites and routes go with it.
    let answer = super::policy_test::write(app, caller, tenant, Command::Gateway(command)).await?;
    Ok(app.written(&answer, ()))
}

/// A list that a vrouter has been told, as its revision names it: `CHECKPOINT-HASH`.
pub struct Told {
    at: Checkpoint,
    hash: String,
}

impl Told {
    /// Reads a revision; `None` where the vrouter has no list yet.
    pub fn read(revision: &str) -> Result<Option<Self>, Problem> {
        if revision.is_empty() {
            return Ok(None);
        }
        let told = revision
            .split_once('-')
            .and_then(|(at, hash)| Some(Self { at: at.parse().ok()?, hash: hash.to_owned() }));
        let invalid = || {
            let detail = format!("after = {revision:?} is no revision of a list of gateways");
            Problem::invalid("query_invalid", detail)
        };
        told.ok_or_else(invalid).map(Some)
    }

    /// True if the vrouter has this list.
    pub fn names(&self, list: &v1::VRouterGateways) -> bool {
        list.revision == format!("{}-{}", self.at, self.hash)
    }

    /// True where this member has less than the list was made of.
    pub fn is_ahead(&self, head: &Head<State>) -> bool {
        self.at.epoch == head.epoch && self.at.seq > head.seq
    }
}

/// All gateways that a vrouter plays. The revision is the old one where nothing changed.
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

/// Makes the gateway of a CVLAN a node, with the key that its vrouter has made.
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
    // A key of low order gives the same secret to everybody (RFC 7748 §6.1): it proves nothing.
    if !shared.was_contributory() || !key_proof_check(&proof, shared.as_bytes(), id, cvlan, &wg_key)
    {
        return Err(Problem::unproven(
            "proof_invalid",
            "the proof that this vrouter holds the gateway's key is missing or wrong; ask discover for the challenge key again",
        ));
    }
    let node = NodeId(uuid_sorted(now_ms()));
    let keyed = GatewayCommand::Key { tenant, cvlan, vrouter: id, node, wg_key };
    vrouter::command(app, id, source, request_id, Command::Gateway(keyed)).await?;
    keyed_here(app, id, cvlan)
}

/// Keeps the gateway's private key, which one vrouter has sealed for the other.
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

/// Keeps which plain devices the gateway hears.
pub async fn devices(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    said: v1::DevicesHeardRequest,
) -> Result<v1::GatewayKeyResponse, Problem> {
    app.level_needed(HEALTH_LEVEL)?;
    if said.devices.len() > DEVICES_MAX {
        let detail = format!("{} devices, of at most {DEVICES_MAX} a request", said.devices.len());
        return Err(Problem::invalid("too_many_devices", detail));
    }
    let cvlan = CvlanId::of(cvlan);
    let tenant = played_here(&app.newest_head().await?.machine, id, cvlan)?.tenant;
    let report = PresenceCommand::Devices { tenant, cvlan, vrouter: id, said };
    vrouter::command(app, id, source, request_id, Command::Presence(report)).await?;
    keyed_here(app, id, cvlan)
}

/// The gateway of a CVLAN, for a vrouter that plays it.
pub(super) fn played_here(
    state: &State,
    id: VRouterId,
    cvlan: CvlanId,
) -> Result<&Arc<Gateway>, Problem> {
    let found = played(state, id).map(|(_, gateway)| gateway).find(|found| found.cvlan == cvlan);
    found.ok_or_else(|| {
        let detail =
            "this vrouter plays no gateway of that CVLAN; GET /vrouter/gateways lists its gateways";
        Problem::not_found("gateway_not_found", detail)
    })
}

fn keyed_here(app: &App, id: VRouterId, cvlan: CvlanId) -> Result<v1::GatewayKeyResponse, Problem> {
    let node = played_here(&app.log.head().machine, id, cvlan)?.node;
    Ok(v1::GatewayKeyResponse { node_id: node.map(|node| node.text()).unwrap_or_default() })
}
