//! Nodes' certificates after the first: whose one is, and the next.
//!
//! ```text
//!  certificate: of a CA of this cluster? ─► its node may talk, and it is not revoked, nor over for long? ─► CSR: of the node's key? ─► the next
//! ```
//! The certificate is in the request, not in TLS: one that is over cannot be shown there, and a
//! member without the cluster's keys hands the request on as it came. What proves the machine is
//! the CSR, signed by the key that the log knows of its node. Whoever repeats a request gets a
//! certificate for a key that it does not have.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::ca::{Csr, NODE_MS, key_sha256_of, peer_read};
use crate::service::restored_ca::may_have_lost_issuer;
use crate::service::step_ca::{Holder, issue};
use crate::service::{App, ca};
use cvlan_core::ca::CaLearner;
use cvlan_core::network_map::{NodeView, node_view};
use cvlan_proto::v1;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// For so long after its end a certificate can be renewed: the machine was off, or nobody led.
pub const GRACE_MS: u64 = 7 * 24 * 3_600_000;

fn invalid(why: &str) -> Problem {
    let again = "delete the node, remove the machine's state folder (/var/lib/cvlan), and register with a new token";
    Problem::unproven(
        "certificate_invalid",
        format!("the certificate {why}; to come back: {again}"),
    )
}

/// Where the node is whose certificate, DER, this is, if it may talk. That it is of this CA is
/// known already; `grace_ms` is how long it may be over.
pub async fn holder(app: &App, der: &[u8], grace_ms: u64) -> Result<NodeView, Problem> {
    let peer = peer_read(der).ok_or_else(|| invalid("is not a node's"))?;
    let now = now_ms();
    if now < peer.not_before_ms {
        let why = "the certificate's time has not come: the clock of this controller, or of the one that made it, is wrong";
        return Err(Problem::unproven("certificate_invalid", why));
    }
    if now >= peer.not_after_ms.saturating_add(grace_ms) {
        return Err(invalid("has expired"));
    }
    let here = match node_view(&app.log.head().machine, peer.node) {
        Ok(here) => here,
        // A machine that is told so forgets its peers: not on the word of a member that may be
        // behind.
        Err(_) => {
            app.linearize().await?;
            node_view(&app.log.head().machine, peer.node)?
        }
    };
    if peer.not_before_ms < here.node.certs_valid_from_ms {
        return Err(invalid("was revoked"));
    }
    let registered = here.node.enrolment.as_ref().map(|enrolment| enrolment.csr_key_hash);
    if (registered.is_none() || registered != key_sha256_of(der))
        && app.security.machine_cas.needs_registered_key(der)
    {
        return Err(invalid("is of another key than the one that this machine registered with"));
    }
    Ok(here)
}

/// Returns true if a restore may have lost the issuer of this certificate, and the CSR proves the node's registered key.
fn is_from_before_restore(app: &App, der: &[u8], csr: &str) -> bool {
    let head = app.log.head();
    let Some((_, node)) = peer_read(der).and_then(|peer| head.machine.node_find(peer.node)) else {
        return false;
    };
    let presence = head.machine.presence(node.id);
    let offline_since_ms =
        presence.map_or(Some(node.created_ms), |last| (!last.online).then_some(last.since_ms));
    let registered = node.enrolment.as_ref().map(|enrolment| enrolment.csr_key_hash);
    may_have_lost_issuer(app, NODE_MS + GRACE_MS, offline_since_ms)
        && Csr::read(csr).is_ok_and(|csr| Some(csr.key_sha256) == registered)
}

/// The next certificate of a machine that has one. Nothing is written, unless the machine has learned another CA: the
/// log has the key, and says whose it is. Before anything sets `certs_valid_from_ms`, read the newest state here first.
/// Otherwise a voter that is cut off signs a certificate that begins after the revocation.
pub async fn renew(app: &App, body: &v1::RenewRequest) -> Result<v1::RenewResponse, Problem> {
    let secrets = app.security.cluster_keys.need()?;
    let der = CertificateDer::from_pem_slice(body.certificate.as_bytes()).ok().filter(|der| {
        app.security.machine_cas.ever_signed(der) || is_from_before_restore(app, der, &body.csr)
    });
    let der = der.ok_or_else(|| invalid("is not of this network"))?;
    let node = holder(app, &der, GRACE_MS).await?.node;
    let csr = Csr::read(&body.csr)?;
    let enrolment = node.enrolment.as_ref().filter(|e| e.csr_key_hash == csr.key_sha256).ok_or_else(|| {
        let detail = "the certificate request is of another key than the one that this machine registered with";
        Problem::unproven("csr_other_key", detail)
    })?;
    let (binding, from_ms) = (&enrolment.device_binding, node.certs_valid_from_ms);
    let issued = issue(app, &secrets, Holder::Node { id: node.id, binding, from_ms }, &csr).await?;
    tracing::info!(node = %node.id, "a certificate was renewed");
    ca::learned(app, &secrets, CaLearner::Node(node.id), body).await?;
    Ok(ca::renewed(app, &secrets, body, issued))
}
