//! Registers machines that present a registration token.
//!
//! ```text
//!  token: signed by a key of its tenant? ─► CSR: signed by its own key? ─► proof: holds the WireGuard key?
//!     ─► decide (expiry, uses, nonce, key, address) ─► node in the log ─► certificate, addresses, first map
//! ```
//! Repeating the same (token, WireGuard key, CSR key) reissues the same node's certificate without
//! using up the token. A machine that crashed before saving its certificate can simply retry.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::security::ca::Csr;
use crate::security::cluster_keys::{Secrets, purpose};
use crate::service::App;
use crate::service::maintenance::certificates::ca;
use crate::service::maintenance::certificates::node::enrolled_key;
use crate::service::maintenance::certificates::step_ca::{Holder, issue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::crypto::ca::CaLearner;
use cvlan_core::id::NodeId;
use cvlan_core::node::wg_key_parse;
use cvlan_core::node::{MachineInfo, NodeCommand, Register};
use cvlan_core::rejection::Rejection;
use cvlan_core::rules::timestamp;
use cvlan_core::state::WgKey;
use cvlan_core::state::change_index::FIRST_ROW;
use cvlan_core::sync::network_map::{NodeView, Refusal, node_view};
use cvlan_core::token::{ParsedToken, token_parse, token_verify, verify_proof};
use cvlan_core::{Actor, Command, Meta, State};
use cvlan_proto::{Message, v1};
use cvlan_raft::Head;
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::sync::Arc;
use x25519_dalek::{PublicKey, StaticSecret};

/// Returns the controllers' URLs and the challenge key for the WireGuard key proof. The endpoint is
/// unauthenticated, so the response is the same for every tenant name, existing or not.
pub fn discover(app: &App) -> v1::DiscoverResponse {
    let head = app.log.head();
    v1::DiscoverResponse {
        controllers: head.state.node_urls(),
        ca_fingerprint: app.security.ca.now().fingerprint(),
        ca: head.state.system.ca.pins(),
        challenge_key: BASE64.encode(head.state.system.challenge_public_key),
    }
}

/// Returns the head if `check` passes. A rejected machine does not retry, so a failure is rechecked
/// after a linearizable read.
async fn checked_head(
    app: &App,
    check: impl Fn(&State) -> Result<(), Rejection>,
) -> Result<Arc<Head<State>>, Problem> {
    let head = app.log.head();
    if check(&head.state).is_ok() {
        return Ok(head);
    }
    app.linearize().await?;
    let head = app.log.head();
    check(&head.state)?;
    Ok(head)
}

/// Registers a machine as a node. `gateways` is true if its agent supports gateways. A rejection is
/// counted and reported to the token's tenant.
pub async fn register(
    app: &App,
    body: v1::RegisterRequest,
    source: IpAddr,
    request_id: String,
    gateways: bool,
) -> Result<v1::RegisterResponse, Problem> {
    let machine = v1::Refusal {
        source: source.to_string(),
        hostname: body.hostname.clone(),
        os: body.os.clone(),
        agent_version: body.agent_version.clone(),
        member_id: app.member.0,
        ..v1::Refusal::default()
    };
    let token = token_parse(&body.token);
    let registered = enroll(app, body, (source, request_id), gateways).await;
    if let Err(problem) = &registered
        && problem.status.is_client_error()
    {
        record_rejection(app, machine, token.ok(), problem);
    }
    registered
}

pub(in crate::service) fn record_rejection(
    app: &App,
    machine: v1::Refusal,
    token: Option<ParsedToken>,
    problem: &Problem,
) {
    let (code, detail) = (problem.code, &problem.detail);
    app.metrics.registration_refused(code);
    // The host name is untrusted, so it is logged with control characters escaped.
    let (source, hostname) = (&machine.source, &machine.hostname);
    tracing::warn!(source, ?hostname, code, %detail, "rejected a machine's registration");
    // An expired token has already passed signature verification.
    let signed = |token: &ParsedToken| {
        code == "token_expired" || token_verify(&app.log.head().state, token, now_ms()).is_ok()
    };
    if let Some(token) = token.filter(signed) {
        let refusal = v1::Refusal {
            time: Some(timestamp(now_ms())),
            code: code.to_owned(),
            detail: detail.to_string(),
            token_id: token.token().to_string(),
            ..machine
        };
        app.refusals.add(token.tenant(), refusal);
    }
}

async fn enroll(
    app: &App,
    body: v1::RegisterRequest,
    (source, request_id): (IpAddr, String),
    gateways: bool,
) -> Result<v1::RegisterResponse, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let token = token_parse(&body.token)?;
    checked_head(app, |state| token_verify(state, &token, now_ms())).await?;
    let csr = Csr::read(&body.csr)?;
    let wg_key = wg_key_parse(&body.wg_public_key)?;
    let (nonce, pin) = (nonce(&body.nonce)?, token.claims.ca_spki_sha256.clone());
    let binding: [u8; 32] =
        Sha256::new().chain_update(mac(&body.mac)?).chain_update(nonce).finalize().into();
    let challenge = challenge(&app.log.head().state, &secrets)?;
    verify_key_proof(&challenge, &token, &wg_key, &csr, &nonce, &body.proof)?;

    let command = NodeCommand::Register(Box::new(Register {
        id: NodeId(uuid_sorted(now_ms())),
        tenant: token.tenant(),
        token: token.token(),
        key: token.key(),
        wg_key,
        csr_key_hash: csr.key_sha256,
        nonce,
        device_binding: binding,
        machine: MachineInfo {
            hostname: body.hostname,
            os: body.os,
            agent_version: body.agent_version,
            endpoints: body.endpoints,
        },
    }));
    let meta = Meta {
        actor: Actor::Token(token.token()),
        request_id,
        source: source.to_string(),
        ..Meta::default()
    };
    app.command(meta, Command::Node(command)).await?;

    let head = app.log.head();
    let deleted = || Problem::from(Refusal::Deleted);
    let id = head.state.node_by_key(&wg_key).map(|(_, n)| n.id).ok_or_else(deleted)?;
    let view = node_view(&head.state, id)?;
    // A later machine with the same WireGuard key may have replaced this one.
    if enrolled_key(&view.node) != Some(csr.key_sha256) {
        return Err(Refusal::Replaced.into());
    }
    ca::record_trust_on_join(app, &secrets, CaLearner::Node(id), &pin).await?;
    let from_ms = view.node.certs_valid_from_ms;
    let issued =
        issue(app, &secrets, Holder::Node { id, binding: &binding, from_ms }, &csr).await?;
    // Access rules, DNS records and the key expiry arrive over the sync stream, for agents that support them.
    let is_small = view.cvlan.names.len() <= FIRST_MAP_PEERS && view.tenant.rules().is_none();
    let map = if is_small && view.node.owner.is_none() && !view.uses_names() {
        first_map(&head, &view, gateways)
    } else {
        None
    };
    Ok(v1::RegisterResponse {
        node_id: id.to_string(),
        certificate: issued.certificate,
        ca_chain: issued.chain,
        addresses: view.self_entry(false).addresses,
        // Without a map there is no base for a delta.
        checkpoint: map.as_ref().map(|m| m.checkpoint.clone()).unwrap_or_default(),
        map,
    })
}

fn nonce(text: &str) -> Result<[u8; 16], Problem> {
    let nonce = BASE64.decode(text).ok().and_then(|n| n.try_into().ok());
    nonce.ok_or_else(|| {
        Problem::invalid("nonce_invalid", "the nonce must be 16 random bytes in base64")
    })
}

/// Parses a MAC address of the form aa:bb:cc:dd:ee:ff.
fn mac(text: &str) -> Result<[u8; 6], Problem> {
    let invalid = || {
        Problem::invalid("mac_invalid", "the hardware address must have the form aa:bb:cc:dd:ee:ff")
    };
    let mut mac = [0; 6];
    let mut parts = text.split(':');
    for byte in &mut mac {
        let part = parts.next().ok_or_else(invalid)?;
        hex::decode_to_slice(part, std::slice::from_mut(byte)).map_err(|_| invalid())?;
    }
    match parts.next() {
        None => Ok(mac),
        Some(_) => Err(invalid()),
    }
}

/// Returns the challenge key against which machines prove possession of their WireGuard key.
pub(in crate::service) fn challenge(
    state: &State,
    secrets: &Secrets,
) -> Result<StaticSecret, Problem> {
    let opened = secrets
        .cluster
        .open(purpose::CHALLENGE, &state.system.challenge_key)
        .map_err(Problem::internal)?;
    let key: [u8; 32] =
        opened.try_into().map_err(|_| Problem::internal("the challenge key is not 32 bytes"))?;
    Ok(StaticSecret::from(key))
}

fn verify_key_proof(
    challenge: &StaticSecret,
    token: &ParsedToken,
    wg_key: &WgKey,
    csr: &Csr,
    nonce: &[u8; 16],
    proof: &str,
) -> Result<(), Problem> {
    let shared = challenge.diffie_hellman(&PublicKey::from(*wg_key));
    let proof = BASE64.decode(proof).unwrap_or_default();
    // A low-order key yields the same shared secret for everyone (RFC 7748 §6.1), so it proves
    // nothing.
    let is_valid = shared.was_contributory()
        && verify_proof(
            &proof,
            shared.as_bytes(),
            token.tenant(),
            token.token(),
            wg_key,
            &csr.sha256,
            nonce,
        );
    if is_valid {
        return Ok(());
    }
    Err(Problem::unauthorized(
        "proof_invalid",
        "this machine did not prove that it holds its WireGuard private key, so its registration \
         was refused; try again. If this repeats with an unmodified agent, report it as a bug",
    ))
}

/// Maximum size of a network map in the response. Larger maps arrive over the sync stream.
const FIRST_MAP_BYTES: usize = 256 << 10;
/// In a larger CVLAN the map arrives only over the sync stream. Encoding it as JSON would dominate
/// the registration's cost.
const FIRST_MAP_PEERS: usize = 200;

/// Returns the full network map if it is small enough.
fn first_map(head: &Head<State>, view: &NodeView, gateways: bool) -> Option<v1::Map> {
    let mut map = v1::Map {
        checkpoint: head.checkpoint().to_string(),
        self_: Some(view.self_entry(gateways)),
        ..v1::Map::default()
    };
    let (mut bytes, mut next) = (0, Some(FIRST_ROW));
    while let Some(row) = next {
        let (nodes, rest) = view.peers_from(row);
        for node in nodes {
            // Only gateways use the exit nodes of devices, and no gateway registers.
            let peer = view.peer(&node, gateways, false);
            bytes += peer.encoded_len() + 4;
            if bytes > FIRST_MAP_BYTES {
                return None;
            }
            map.peers.push(peer);
        }
        next = rest;
    }
    Some(map)
}

#[cfg(test)]
mod tests {
    use crate::service::agents::register::*;

    #[test]
    fn hardware_addresses() {
        assert_eq!(mac("02:00:5e:10:00:ff").unwrap(), [2, 0, 0x5e, 0x10, 0, 0xff]);
        for bad in [
            "",
            "02:00:5e:10:00",
            "02:00:5e:10:00:ff:00",
            "2:0:5e:10:0:ff",
            "02:00:5e:10:00:fg",
            "+2:00:5e:10:00:ff",
        ] {
            assert_eq!(mac(bad).err().map(|p| p.code), Some("mac_invalid"), "{bad}");
        }
    }
}
