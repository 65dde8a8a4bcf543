//! Dates the certificates of machines and vrouters as version 0.5 did, for [`check_readmitted`].

use crate::base::problem::Problem;
use crate::security::ca::{VROUTER_LIFETIME_MS, expiry_ms_of};
use crate::security::readmission::check_readmitted;
use crate::service::App;
use cvlan_core::crypto::readmission::Applicant;
use cvlan_core::node::Node;
use cvlan_core::rules::timestamp_ms;
use cvlan_core::vrouter::VRouter;

/// The sender must have proved the node's key.
pub fn check_node(app: &App, node: &Node, der: &[u8]) -> Result<(), Problem> {
    let expiry_ms = credible_expiry_ms(app, der);
    let applicant = Applicant { id: node.id.0, created_ms: node.created_ms, expiry_ms };
    check_readmitted(&app.log.head().state, &applicant)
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
    check_readmitted(&app.log.head().state, &applicant)
}

/// The sender could have signed the certificate itself. Only a restore explains an unknown issuer.
fn credible_expiry_ms(app: &App, der: &[u8]) -> u64 {
    let cas = &app.security.machine_cas;
    expiry_ms_of(der).filter(|_| cas.restored_ms().is_some() || cas.ever_signed(der)).unwrap_or(0)
}
