//! Renews a learner's certificate after it has expired.
//!
//! The other protocols between members need a valid certificate, so this one uses `cvlan-join/1`. The CSR proves the key
//! that the log has for the member. A replayed request yields a certificate for a key that its sender does not have.

use crate::Log;
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::cluster::join::{
    JOIN_TIMEOUT, JoinError, build_response, request_with_retry, verify_response,
};
use crate::security::ca::{Ca, CaError, Csr, member_read};
use crate::security::cluster_keys::ClusterKeyStore;
use crate::security::identity::{CertificateStatus, check_certificate, load_certificate, own_key};
use crate::security::key_files::Keys;
use crate::security::pin::joiner_config;
use crate::security::readmission::check_readmitted;
use crate::security::refused_renewals::{RefusedRenewal, RefusedRenewals};
use cvlan_core::crypto::readmission::{Applicant, RELEASED_GRACE_MS};
use cvlan_core::id::MemberId;
use cvlan_proto::v1::{JoinRequest, JoinResponse};
use rcgen::CertificateParams;
use std::sync::Arc;

/// Asks the other members for a certificate, unless the stored one is valid. `seeds` are further addresses of members.
/// After a renewal, returns the cluster's CA, which may have been replaced meanwhile.
pub async fn renew_if_expired(
    keys: &Keys,
    ca: &Ca,
    member: u64,
    seeds: &[String],
) -> Result<Option<Arc<Ca>>, JoinError> {
    let key = own_key(keys)?;
    let certificate = load_certificate(keys)?.map(|der| der.to_vec()).unwrap_or_default();
    let status = check_certificate(ca, &certificate, member, &key, now_ms());
    let others =
        keys.members()?.into_iter().filter(|(id, address)| *id != member && !address.is_empty());
    let mut addresses: Vec<_> =
        seeds.iter().cloned().chain(others.map(|(_, address)| address)).collect();
    if matches!(status, CertificateStatus::Valid(_)) || addresses.is_empty() {
        return Ok(None);
    }
    let csr = CertificateParams::default().serialize_request(&key).map_err(CaError::from)?;
    let request = JoinRequest {
        member_id: member,
        csr: csr.der().to_vec(),
        certificate: Some(certificate),
        ..JoinRequest::default()
    };
    let pin = ca.spki_sha256();
    let tls = joiner_config(pin).map_err(CaError::from)?;
    let not_renewed = |error| match error {
        JoinError::Rejected { detail, .. } | JoinError::Unreachable(detail) => {
            JoinError::NotRenewed(detail)
        }
        other => other,
    };
    let mut result = request_with_retry(tls.clone(), &addresses, &request, JOIN_TIMEOUT).await;
    // A voter of 0.5 rejects a renewal as a join without a token, so each address is the first once.
    for _ in 1..addresses.len() {
        if matches!(result, Err(JoinError::Rejected { .. })) {
            addresses.rotate_left(1);
            result = request_with_retry(tls.clone(), &addresses, &request, JOIN_TIMEOUT).await;
        }
    }
    let response = result.map_err(not_renewed)?;
    let verified = verify_response(member, &pin, &key, &response, now_ms()).map_err(not_renewed)?;
    verified.persist_certificate(keys)?;
    tracing::info!("renewed this cluster member's expired certificate");
    Ok(Some(Arc::new(verified.ca)))
}

/// Signs a certificate for a member that proves its key. `last` is its last certificate, DER.
pub(super) async fn issue(
    log: &Log,
    cluster_keys: &ClusterKeyStore,
    refused: &RefusedRenewals,
    id: MemberId,
    csr: &Csr,
    last: &[u8],
) -> Result<JoinResponse, Problem> {
    // A voter that is cut off may not know of the member's removal.
    log.linearize().await?;
    let head = log.head();
    let joined = head.state.members.get(&id).and_then(|member| member.joined.as_ref());
    let joined = joined.filter(|it| it.key_sha256 == csr.key_sha256).ok_or_else(|| {
        Problem::not_found(
            "member_not_found",
            format!("member {id} was removed from the cluster, or has another key"),
        )
    })?;
    let is_genuine = cluster_keys.require()?.signer.ca().ever_signed(last);
    let own = member_read(last).filter(|it| is_genuine && it.key_sha256 == csr.key_sha256);
    // Version 0.5 gave a cluster member no week of grace.
    let expiry_ms = own.map_or(0, |it| it.not_after_ms.saturating_sub(RELEASED_GRACE_MS));
    let applicant = Applicant { id: id.uuid(), created_ms: joined.joined_ms, expiry_ms };
    check_readmitted(&head.state, &applicant).inspect_err(|problem| {
        refused.add(RefusedRenewal { applicant, key: Some(csr.key_sha256) });
        tracing::warn!("refused the learner {id}: {}", problem.detail);
    })?;
    build_response(log, cluster_keys, id, csr)
}
