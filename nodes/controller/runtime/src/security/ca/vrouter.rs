//! Vrouter certificates. They are short-lived because a vrouter holds the keys of many networks.

use crate::security::ca::{CaError, Csr, SKEW_MS, Signer, params};
use cvlan_core::id::VRouterId;
use rcgen::{ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType};

/// Lifetime of a vrouter's certificate.
pub const VROUTER_LIFETIME_MS: u64 = 8 * 3_600_000;
/// Prefix of the id in the certificate's only URI.
pub(super) const URI: &str = "vrouter:";

impl Signer {
    /// Signs a vrouter's certificate and returns it as PEM.
    pub fn vrouter(&self, vrouter: VRouterId, csr: &Csr, now_ms: u64) -> Result<String, CaError> {
        let from_ms = now_ms.saturating_sub(SKEW_MS);
        let mut params =
            params(&format!("vrouter {vrouter}"), from_ms, now_ms + VROUTER_LIFETIME_MS)?;
        let uri = format!("{URI}{vrouter}");
        params.subject_alt_names = vec![SanType::URI(uri.as_str().try_into()?)];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        Ok(params.signed_by(csr.key(), &self.issuer)?.pem())
    }
}
