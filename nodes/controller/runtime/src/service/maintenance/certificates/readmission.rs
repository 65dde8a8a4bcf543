//! Dates the certificates of machines and vrouters as version 0.5 did, for [`check_readmitted`], and reports the refusals.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::ca::{NODE_LIFETIME_MS, VROUTER_LIFETIME_MS, expiry_ms_of, key_sha256_of};
use crate::security::readmission::check_readmitted;
use crate::security::refused_renewals::RefusedRenewal;
use crate::service::App;
use cvlan_core::crypto::readmission::Applicant;
use cvlan_core::id::NodeId;
use cvlan_core::node::Node;
use cvlan_core::rules::{timestamp, timestamp_ms};
use cvlan_core::vrouter::VRouter;
use cvlan_proto::v1;

/// The sender must have proved the node's key.
pub fn check_node(app: &App, node: &Node, der: &[u8]) -> Result<(), Problem> {
    let expiry_ms = verified_expiry_ms(app, der).unwrap_or_else(|| {
        let head = app.log.head();
        let presence = head.state.presence(node.id);
        let last_seen_ms =
            presence.map_or(node.created_ms, |it| if it.online { u64::MAX } else { it.since_ms });
        let bound_ms =
            lost_expiry_ms(app.security.machine_cas.restored_ms(), last_seen_ms, NODE_LIFETIME_MS);
        expiry_ms_of(der).unwrap_or(0).min(bound_ms)
    });
    let applicant = Applicant { id: node.id.0, created_ms: node.created_ms, expiry_ms };
    check(app, applicant, &node.name, der)
}

/// The sender must have proved the vrouter's key.
pub fn check_vrouter(app: &App, vrouter: &VRouter, der: &[u8]) -> Result<(), Problem> {
    // After a restore, a vrouter may start from an old copy of its state. The log dates its last certificate.
    let seen = app.log.head().state.vrouter_proto(vrouter);
    let last_seen_ms = match seen.online() {
        true => u64::MAX,
        false => seen.last_seen_at.or(seen.joined_at).as_ref().map_or(0, timestamp_ms),
    };
    let lost_ms =
        lost_expiry_ms(app.security.machine_cas.restored_ms(), last_seen_ms, VROUTER_LIFETIME_MS);
    let expiry_ms = verified_expiry_ms(app, der).unwrap_or(0).max(lost_ms);
    let applicant =
        Applicant { id: vrouter.id.0, created_ms: vrouter.admission.admitted_ms, expiry_ms };
    check(app, applicant, &vrouter.name, der)
}

fn check(app: &App, applicant: Applicant, name: &str, der: &[u8]) -> Result<(), Problem> {
    let state = &app.log.head().state;
    let Err(problem) = check_readmitted(state, &applicant) else { return Ok(()) };
    // The agent retries every few seconds.
    if app.streams.refused_renewals.add(RefusedRenewal { applicant, key: key_sha256_of(der) }) {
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

/// `None` if the sender could have signed the certificate itself.
fn verified_expiry_ms(app: &App, der: &[u8]) -> Option<u64> {
    expiry_ms_of(der).filter(|_| app.security.machine_cas.ever_signed(der))
}

/// The latest expiry of a certificate that a restore has lost, or whose issuer it has lost; 0 without a restore.
fn lost_expiry_ms(restored_ms: Option<u64>, last_seen_ms: u64, lifetime_ms: u64) -> u64 {
    restored_ms.map_or(0, |ms| ms.min(last_seen_ms) + lifetime_ms)
}

#[cfg(test)]
mod tests {
    use super::lost_expiry_ms;

    #[test]
    fn a_restore_extends_no_identity_that_had_expired() {
        for (what, restored_ms, last_seen_ms, expected) in [
            ("no restore", None, u64::MAX, 0),
            ("online at the backup", Some(1_000), u64::MAX, 1_100),
            ("lost long before the backup", Some(1_000), 200, 300),
        ] {
            assert_eq!(lost_expiry_ms(restored_ms, last_seen_ms, 100), expected, "{what}");
        }
    }
}
