//! Identifies the node behind a certificate, and renews node certificates.
//!
//! ```text
//!  CSR: of the certificate's key? ─► the node has or had that key? ─► it exists, is enabled, and has the key? ─► renewed
//! ```
//! The key in the log is the machine's identity, and the CSR proves that key. The certificate's dates and issuer do not
//! decide a renewal. It is in the request body, so a member without the cluster keys can forward the request unchanged.
//! Replaying a request only yields a certificate for a key that the sender does not have.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::ca::{Csr, Peer, key_sha256_of, peer_read};
use crate::service::App;
use crate::service::maintenance::certificates::ca;
use crate::service::maintenance::certificates::readmission;
use crate::service::maintenance::certificates::step_ca::{Holder, issue};
use cvlan_core::State;
use cvlan_core::crypto::ca::CaLearner;
use cvlan_core::id::NodeId;
use cvlan_core::node::Node;
use cvlan_core::sync::network_map::{NodeView, Refusal, node_view};
use cvlan_proto::v1;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

const NOT_OF_NODE: &str = "is not a node certificate";
const OTHER_KEY: &str = "does not match the key that this machine registered with";

fn invalid(why: &str) -> Problem {
    let remedy = "run `sudo cvlancli leave`, and enrol with a token from `cvlanctl token create \
         --node NAME`, which keeps the node's address and rules";
    Problem::unauthorized(
        "certificate_invalid",
        format!("the certificate {why}; to reconnect, {remedy}"),
    )
}

/// Tells a machine or vrouter to renew its certificate.
pub fn expired() -> Problem {
    Problem::unauthorized(
        "certificate_expired",
        "the certificate has expired; the agent renews it automatically",
    )
}

/// Returns the node that holds this DER certificate, if it may connect. TLS has verified the issuer.
pub async fn certificate_holder(app: &App, der: &[u8]) -> Result<NodeView, Problem> {
    let peer = peer_read(der).ok_or_else(|| invalid(NOT_OF_NODE))?;
    // A disabled or deleted machine must drop its peers, whatever the dates.
    let view = named_node(app, &peer, der).await?;
    let now = now_ms();
    if now < peer.not_before_ms {
        let why = "the certificate is not yet valid; check the clocks of this controller and of the one that issued it";
        return Err(Problem::unauthorized("certificate_invalid", why));
    }
    if now >= peer.not_after_ms {
        readmission::check_node(app, &view.node, der)?;
        return Err(expired());
    }
    Ok(view)
}

/// Returns the node that the certificate names, if it is enabled and still has the certificate's key.
async fn named_node(app: &App, peer: &Peer, der: &[u8]) -> Result<NodeView, Problem> {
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

/// Returns true if the sender of a renewal has the `registered` key, or that of a genuine certificate.
///
/// Any sender can sign a certificate that names an id. The caller must answer such a stranger as if the id did not
/// exist. That reveals nothing, and is also the right answer for a removed agent whose issuer is unknown.
pub async fn proves_identity(
    app: &App,
    der: &[u8],
    csr: &Csr,
    registered: impl Fn(&State) -> Option<[u8; 32]>,
) -> Result<bool, Problem> {
    if key_sha256_of(der) != Some(csr.key_sha256) {
        let detail = "the certificate request is not for the certificate's key";
        return Err(Problem::unauthorized("csr_other_key", detail));
    }
    let is_registered = || registered(&app.log.head().state) == Some(csr.key_sha256);
    if is_registered() || app.security.machine_cas.ever_signed(der) {
        return Ok(true);
    }
    app.linearize().await?;
    Ok(is_registered())
}

/// Renews a machine's certificate. Nothing is written unless the machine has learned a new CA,
/// because the log already maps the key to its node. Before anything sets `certs_valid_from_ms`,
/// add a linearizable read here. Otherwise a partitioned voter could sign a certificate that starts
/// after the revocation.
pub async fn renew(app: &App, body: &v1::RenewRequest) -> Result<v1::RenewResponse, Problem> {
    let secrets = app.security.cluster_keys.require()?;
    let der = CertificateDer::from_pem_slice(body.certificate.as_bytes())
        .map_err(|_| invalid(NOT_OF_NODE))?;
    let peer = peer_read(&der).ok_or_else(|| invalid(NOT_OF_NODE))?;
    let csr = Csr::read(&body.csr)?;
    let registered = |state: &State| enrolled_key(state.node_find(peer.node)?.1);
    if !proves_identity(app, &der, &csr, registered).await? {
        return Err(Refusal::Deleted.into());
    }
    let node = named_node(app, &peer, &der).await?.node;
    let enrolment =
        node.enrolment.as_ref().filter(|e| e.csr_key_hash == csr.key_sha256).ok_or_else(|| {
            let detail =
                "the certificate request does not match the key that this machine registered with";
            Problem::unauthorized("csr_other_key", detail)
        })?;
    readmission::check_node(app, &node, &der)?;
    let (binding, from_ms) = (&enrolment.device_binding, node.certs_valid_from_ms);
    let issued = issue(app, &secrets, Holder::Node { id: node.id, binding, from_ms }, &csr).await?;
    tracing::info!(node = %node.id, "renewed a certificate");
    ca::record_trust_on_renewal(app, &secrets, CaLearner::Node(node.id), body).await?;
    Ok(ca::renew_response(app, &secrets, body, issued))
}
