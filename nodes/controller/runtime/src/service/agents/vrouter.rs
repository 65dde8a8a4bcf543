//! The join, presence and certificate renewal of vrouters.
//!
//! ```text
//!  add ─► join token ─► join: token, CSR ─► VRouterJoined ─► certificate for 8 hours ─► renew ─► …
//! ```
//! A vrouter's certificate is accepted only while the vrouter exists in the log.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::ca::{Csr, key_sha256_of, vrouter_read};
use crate::service::app::creator;
use crate::service::app::read_time::ReadTime;
use crate::service::maintenance::certificates::ca;
use crate::service::maintenance::certificates::node::{expired, proves_identity};
use crate::service::maintenance::certificates::readmission;
use crate::service::maintenance::certificates::step_ca::{Holder, issue};
use crate::service::{App, Output};
use cvlan_core::crypto::ca::CaLearner;
use cvlan_core::id::{TenantId, VRouterId};
use cvlan_core::rules::{GATEWAYS_LEVEL, timestamp};
use cvlan_core::vrouter::{
    VRouter, VRouterCommand, secret_hash, vrouter_token_parse, vrouter_unknown,
};
use cvlan_core::{Actor, Command, Meta, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;
use uuid::Uuid;

const NOT_OF_VROUTER: &str = "is not a vrouter certificate";

/// Gets a vrouter by ID or name.
pub async fn read(
    app: &App,
    head: &Head<State>,
    time: ReadTime,
    name: &str,
) -> Result<Output<v1::VRouter>, Problem> {
    let vrouter = head.state.vrouter_find(name).ok_or_else(vrouter_unknown)?;
    let waiting = vrouter.joined.is_none().then_some(vrouter.id.0);
    let created_by = creator::of_one(app, &head.state, TenantId::default(), waiting).await;
    let body = v1::VRouter { created_by, ..vrouter_info(app, &head.state, time, vrouter) };
    Ok(Output::read(head, body).revision(vrouter.revision.0))
}

/// Converts a vrouter to its API form, with its presence. The leader uses heartbeats; other members
/// use the log.
pub fn vrouter_info(app: &App, state: &State, time: ReadTime, vrouter: &VRouter) -> v1::VRouter {
    let mut vrouter_info = state.vrouter_proto(vrouter);
    let present_ms = time.present_ms(app.log.head().time_ms);
    if vrouter.joined.is_none() && vrouter.admission.expires_ms <= present_ms {
        "expired".clone_into(&mut vrouter_info.state);
    }
    let seen = app.streams.vrouters.last_seen(vrouter.id, Instant::now());
    if let Some((is_online, silence_ms)) =
        seen.filter(|_| vrouter.joined.is_some() && time.is_present())
    {
        let last_seen = silence_ms.map(|ms| timestamp(now_ms().saturating_sub(ms)));
        vrouter_info.online = Some(is_online);
        vrouter_info.last_seen_at = last_seen.or(vrouter_info.last_seen_at).filter(|_| !is_online);
    }
    vrouter_info
}

fn meta(vrouter: VRouterId, state: &State, source: IpAddr, request_id: String) -> Meta {
    let name = state.vrouters.get(&vrouter).map(|vrouter| vrouter.name.to_string());
    Meta {
        actor: Actor::VRouter(vrouter, name.unwrap_or_default()),
        request_id,
        source: source.to_string(),
        ..Meta::default()
    }
}

/// Executes a command on behalf of a vrouter.
pub async fn command(
    app: &App,
    vrouter: VRouterId,
    source: IpAddr,
    request_id: String,
    command: Command,
) -> Result<(), Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let meta = meta(vrouter, &app.log.head().state, source, request_id);
    app.command(meta, command).await.map(drop)
}

/// Enrols a vrouter that presents a join token.
pub async fn join(
    app: &App,
    body: v1::VRouterJoinRequest,
    source: IpAddr,
    request_id: String,
) -> Result<v1::VRouterJoinResponse, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let (claims, csr) = (vrouter_token_parse(&body.token)?, Csr::read(&body.csr)?);
    let id = VRouterId(Uuid::from_slice(&claims.vrouter_id).unwrap_or_default());
    let joins = VRouterCommand::Join {
        id,
        secret_hash: secret_hash(&claims.secret),
        key_sha256: csr.key_sha256,
        endpoint: body.endpoint,
        version: body.version,
    };
    command(app, id, source, request_id, Command::Vrouter(joins)).await?;
    ca::record_trust_on_join(app, &secrets, CaLearner::VRouter(id), &claims.ca_spki_sha256).await?;
    let head = app.log.head();
    let vrouter = head.state.vrouters.get(&id).ok_or_else(vrouter_unknown)?;
    let issued = issue(app, &secrets, Holder::VRouter(id), &csr).await?;
    tracing::info!(vrouter = %vrouter.name, "a vrouter has joined");
    Ok(v1::VRouterJoinResponse {
        vrouter_id: id.text(),
        name: vrouter.name.to_string(),
        certificate: issued.certificate,
        ca_chain: issued.chain,
    })
}

fn invalid(why: &str) -> Problem {
    let detail = format!(
        "the certificate {why}; to reconnect, remove the vrouter's state directory and join with \
         a new token (`cvlanctl vrouter add`)"
    );
    Problem::unauthorized("certificate_invalid", detail)
}

fn removed() -> Problem {
    let detail = "this vrouter was removed; run `cvlanctl vrouter add` to let it join again";
    Problem::unauthorized("vrouter_removed", detail)
}

/// Returns the vrouter that holds this DER certificate. TLS has verified the issuer.
pub async fn authenticate_vrouter(app: &App, der: &[u8]) -> Result<Arc<VRouter>, Problem> {
    let peer = vrouter_read(der).ok_or_else(|| invalid(NOT_OF_VROUTER))?;
    // A removed vrouter must stop forwarding, whatever the dates.
    let vrouter = named_vrouter(app, peer.vrouter, der).await?;
    if now_ms() >= peer.not_after_ms {
        readmission::check_vrouter(app, &vrouter, der)?;
        return Err(expired());
    }
    Ok(vrouter)
}

/// Returns the vrouter that the certificate names, unless it was removed or has another key.
async fn named_vrouter(app: &App, id: VRouterId, der: &[u8]) -> Result<Arc<VRouter>, Problem> {
    let found = |state: &State| state.vrouters.get(&id).cloned();
    let vrouter = match found(&app.log.head().state) {
        Some(vrouter) => vrouter,
        None => {
            // This error stops a vrouter, so never return it based on possibly stale state.
            app.linearize().await?;
            found(&app.log.head().state).ok_or_else(removed)?
        }
    };
    let joined = vrouter.joined.as_ref().map(|joined| joined.key_sha256);
    if (joined.is_none() || joined != key_sha256_of(der))
        && app.security.machine_cas.needs_registered_key(der)
    {
        return Err(invalid("does not match the key that this vrouter joined with"));
    }
    Ok(vrouter)
}

/// Renews a vrouter's certificate. The CSR authenticates the vrouter, because it is signed by the
/// key recorded in the log.
pub async fn renew(app: &App, body: &v1::RenewRequest) -> Result<v1::RenewResponse, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let der = CertificateDer::from_pem_slice(body.certificate.as_bytes());
    let der = der.map_err(|_| invalid(NOT_OF_VROUTER))?;
    let peer = vrouter_read(&der).ok_or_else(|| invalid(NOT_OF_VROUTER))?;
    let csr = Csr::read(&body.csr)?;
    let registered =
        |state: &State| Some(state.vrouters.get(&peer.vrouter)?.joined.as_ref()?.key_sha256);
    if !proves_identity(app, &der, &csr, registered).await? {
        return Err(removed());
    }
    let vrouter = named_vrouter(app, peer.vrouter, &der).await?;
    if vrouter.joined.as_ref().is_none_or(|joined| joined.key_sha256 != csr.key_sha256) {
        let detail = "the certificate request does not match the key that this vrouter joined with";
        return Err(Problem::unauthorized("csr_other_key", detail));
    }
    readmission::check_vrouter(app, &vrouter, &der)?;
    let issued = issue(app, &secrets, Holder::VRouter(vrouter.id), &csr).await?;
    ca::record_trust_on_renewal(app, &secrets, CaLearner::VRouter(vrouter.id), body).await?;
    Ok(ca::renew_response(app, &secrets, body, issued))
}
