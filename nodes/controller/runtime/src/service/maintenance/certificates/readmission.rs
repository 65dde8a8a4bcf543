//! Dates the certificates of machines and vrouters as version 0.5 did, for [`check_readmitted`], and reports the refusals.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::ca::{VROUTER_LIFETIME_MS, expiry_ms_of, key_sha256_of};
use crate::security::readmission::check_readmitted;
use crate::service::App;
use crate::service::agents::refused_renewals::RefusedRenewal;
use cvlan_core::crypto::readmission::Applicant;
use cvlan_core::id::NodeId;
use cvlan_core::node::Node;
use cvlan_core::rules::{timestamp, timestamp_ms};
use cvlan_core::vrouter::VRouter;
use cvlan_proto::v1;

/// The sender must have proved the node's key.
pub fn check_node(app: &App, node: &Node, der: &[u8]) -> Result<(), Problem> {
    let expiry_ms = credible_expiry_ms(app, der);
    let applicant = Applicant { id: node.id.0, created_ms: node.created_ms, expiry_ms };
    check(app, applicant, &node.name, der)
}

/// The sender must have proved the vrouter's key.
pub fn check_vrouter(app: &App, vrouter: &VRouter, der: &[u8]) -> Result<(), Problem> {
    // After a restore, a vrouter may start from an old copy of its state. The log dates its last certificate.
    let last_seen = app.log.head().state.vrouter_proto(vrouter).last_seen_at;
    let last_seen_ms = last_seen.as_ref().map_or(u64::MAX, timestamp_ms);
    let restored_ms = app.security.machine_cas.restored_ms();
    let lost_expiry_ms = restored_ms.map_or(0, |ms| ms.min(last_seen_ms) + VROUTER_LIFETIME_MS);
    let expiry_ms = credible_expiry_ms(app, der).max(lost_expiry_ms);
    let applicant =
        Applicant { id: vrouter.id.0, created_ms: vrouter.admission.admitted_ms, expiry_ms };
    check(app, applicant, &vrouter.name, der)
}

fn check(app: &App, applicant: Applicant, name: &str, der: &[u8]) -> Result<(), Problem> {
    let state = &app.log.head().state;
    let Err(problem) = check_readmitted(state, &applicant) else { return Ok(()) };
    // The agent retries every few seconds.
    if app.refusals.renewals.add(RefusedRenewal { applicant, key: key_sha256_of(der) }) {
        tracing::warn!(name, "refused a machine or vrouter: {}", problem.detail);
        if let Some(tenant) = state.node_tenant(NodeId(applicant.id)) {
            let refusal = v1::Refusal {
                time: Some(timestamp(now_ms())),
                code: problem.code.to_owned(),
                detail: problem.detail.to_string(),
                hostname: name.to_owned(),
                member_id: app.member.0,
                ..v1::Refusal::default()
            };
            app.refusals.add(tenant, refusal);
        }
    }
    Err(problem)
}

/// The sender could have signed the certificate itself. Only a restore explains an unknown issuer.
fn credible_expiry_ms(app: &App, der: &[u8]) -> u64 {
    let cas = &app.security.machine_cas;
    expiry_ms_of(der).filter(|_| cas.restored_ms().is_some() || cas.ever_signed(der)).unwrap_or(0)
}
