//! Identifies the node behind a certificate, and renews node certificates.
//!
//! ```text
//!  certificate: of a CA of this cluster? ─► its node is enabled, and it is neither revoked nor long expired? ─► CSR: of the node's key? ─► renewed
//! ```
//! The certificate is in the request body rather than in TLS: an expired one would fail the
//! handshake, and a member without the cluster keys forwards the request unchanged. The CSR
//! authenticates the machine, because it is signed by the node's key as recorded in the log.
//! Replaying a request only yields a certificate for a key that the sender does not have.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::ca::{Csr, NODE_LIFETIME_MS, key_sha256_of, peer_read};
use crate::service::App;
use crate::service::maintenance::certificates::ca;
use crate::service::maintenance::certificates::restored_ca::may_have_lost_issuer;
use crate::service::maintenance::certificates::step_ca::{Holder, issue};
use cvlan_core::State;
use cvlan_core::crypto::ca::CaLearner;
use cvlan_core::id::NodeId;
use cvlan_core::node::Node;
use cvlan_core::sync::network_map::{NodeView, Refusal, node_view};
use cvlan_proto::v1;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// How long after expiry a certificate can still be renewed, in case the machine was off or there
/// was no leader.
pub const GRACE_MS: u64 = 7 * 24 * 3_600_000;

const OTHER_KEY: &str = "does not match the key that this machine registered with";

fn invalid(why: &str) -> Problem {
    let remedy = "delete the node, remove the machine's state directory (/var/lib/cvlan), and register \
         with a new token";
    Problem::unauthorized(
        "certificate_invalid",
        format!("the certificate {why}; to reconnect, {remedy}"),
    )
}

/// Returns the node that holds this DER certificate, if it may connect. The caller has already
/// verified the issuer. `grace_ms` is the tolerated time since expiry.
pub async fn certificate_holder(app: &App, der: &[u8], grace_ms: u64) -> Result<NodeView, Problem> {
    let peer = peer_read(der).ok_or_else(|| invalid("is not a node certificate"))?;
    let now = now_ms();
    if now < peer.not_before_ms {
        let why = "the certificate is not yet valid; check the clocks of this controller and of the one that issued it";
        return Err(Problem::unauthorized("certificate_invalid", why));
    }
    if now >= peer.not_after_ms.saturating_add(grace_ms) {
        return Err(invalid("has expired"));
    }
    let view = match holder_view(&app.log.head().state, peer.node, der) {
        Ok(view) => view,
        // This error makes a machine drop its peers, so never return it based on possibly stale
        // state.
        Err(_) => {
            app.linearize().await?;
            let state = &app.log.head().state;
            if app.security.machine_cas.needs_registered_key(der)
                && has_foreign_key(state, peer.node, der)
            {
                return Err(invalid(OTHER_KEY));
            }
            holder_view(state, peer.node, der)?
        }
    };
    if peer.not_before_ms < view.node.certs_valid_from_ms {
        return Err(invalid("was revoked"));
    }
    if view.node.is_app()
        || !view.node.runs_agent() && app.security.machine_cas.needs_registered_key(der)
    {
        return Err(invalid(OTHER_KEY));
    }
    Ok(view)
}

/// A replaced machine is refused as such, even while the node is disabled.
fn holder_view(state: &State, id: NodeId, der: &[u8]) -> Result<NodeView, Refusal> {
    match state.node_find(id) {
        Some((_, node)) if is_replaced(node, der) => Err(Refusal::Replaced),
        Some(_) | None => node_view(state, id),
    }
}

/// Returns true if no machine of this node ever had the certificate's key. The state does not record
/// the replacements of an ephemeral node.
fn has_foreign_key(state: &State, id: NodeId, der: &[u8]) -> bool {
    state.node_find(id).is_some_and(|(tenant, node)| {
        is_replaced(node, der) && !node.is_ephemeral() && !tenant.replacements.contains_key(&id)
    })
}

/// Returns true if the node is enrolled with another key than that of this DER certificate.
pub fn is_replaced(node: &Node, der: &[u8]) -> bool {
    enrolled_key(node).is_some_and(|key| Some(key) != key_sha256_of(der))
}

/// The SHA-256 of the certificate key of the machine that is this node.
pub fn enrolled_key(node: &Node) -> Option<[u8; 32]> {
    node.enrolment.as_ref().map(|enrolment| enrolment.csr_key_hash)
}

/// Returns true if a restore may have lost the issuer of this certificate, and the CSR proves the node's registered key.
fn is_from_before_restore(app: &App, der: &[u8], csr: &str) -> bool {
    let head = app.log.head();
    let Some((_, node)) = peer_read(der).and_then(|peer| head.state.node_find(peer.node)) else {
        return false;
    };
    let presence = head.state.presence(node.id);
    let offline_since_ms =
        presence.map_or(Some(node.created_ms), |last| (!last.online).then_some(last.since_ms));
    let registered = enrolled_key(node);
    may_have_lost_issuer(app, NODE_LIFETIME_MS + GRACE_MS, offline_since_ms)
        && Csr::read(csr).is_ok_and(|csr| Some(csr.key_sha256) == registered)
}

/// Renews a machine's certificate. Nothing is written unless the machine has learned a new CA,
/// because the log already maps the key to its node. Before anything sets `certs_valid_from_ms`,
/// add a linearizable read here. Otherwise a partitioned voter could sign a certificate that starts
/// after the revocation.
pub async fn renew(app: &App, body: &v1::RenewRequest) -> Result<v1::RenewResponse, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let der = CertificateDer::from_pem_slice(body.certificate.as_bytes()).ok().filter(|der| {
        app.security.machine_cas.ever_signed(der) || is_from_before_restore(app, der, &body.csr)
    });
    let der = der.ok_or_else(|| invalid("was not issued by this cluster"))?;
    let node = certificate_holder(app, &der, GRACE_MS).await?.node;
    let csr = Csr::read(&body.csr)?;
    let enrolment =
        node.enrolment.as_ref().filter(|e| e.csr_key_hash == csr.key_sha256).ok_or_else(|| {
            let detail =
                "the certificate request does not match the key that this machine registered with";
            Problem::unauthorized("csr_other_key", detail)
        })?;
    let (binding, from_ms) = (&enrolment.device_binding, node.certs_valid_from_ms);
    let issued = issue(app, &secrets, Holder::Node { id: node.id, binding, from_ms }, &csr).await?;
    tracing::info!(node = %node.id, "renewed a certificate");
    ca::record_trust_on_renewal(app, &secrets, CaLearner::Node(node.id), body).await?;
    Ok(ca::renew_response(app, &secrets, body, issued))
}
