//! The certificates that a controller presents, and their validity periods.

use crate::security::ca::public::is_valid_for;
use crate::security::ca::{LiveCa, LiveCertificate};
use std::sync::Arc;

const DAY_MS: u64 = 24 * 3_600_000;
/// How long before expiry an unrenewed certificate is reported. Capped at a quarter of its
/// lifetime.
const EXPIRY_WARNING_MS: u64 = 14 * DAY_MS;

/// A certificate that the controller presents.
pub struct InUse {
    /// The audience: `browsers`, `machines` or `members`; `ca` signs the others.
    pub purpose: &'static str,
    source: CertificateSource,
}

enum CertificateSource {
    /// Renewed while in use.
    Live(Arc<LiveCertificate>),
    Ca(Arc<LiveCa>),
}

/// A certificate's validity period, in milliseconds since 1970 (UTC).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub from_ms: u64,
    pub to_ms: u64,
}

impl InUse {
    pub fn live(purpose: &'static str, live: &Arc<LiveCertificate>) -> Self {
        Self { purpose, source: CertificateSource::Live(live.clone()) }
    }

    pub fn ca(ca: &Arc<LiveCa>) -> Self {
        Self { purpose: "ca", source: CertificateSource::Ca(ca.clone()) }
    }

    /// Returns true if browsers get this certificate, instead of the cluster's own, for the host name.
    pub fn serves_browsers(&self, host: &str) -> bool {
        self.purpose == "browsers"
            && matches!(&self.source, CertificateSource::Live(live) if is_valid_for(&live.now(), host))
    }

    /// Validity period of the certificate currently presented.
    pub fn validity(&self) -> Option<Validity> {
        match &self.source {
            CertificateSource::Live(live) => Validity::read(live.now().cert.first()?),
            CertificateSource::Ca(ca) => Validity::read(ca.now().der()),
        }
    }
}

impl Validity {
    fn read(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let validity = certificate.validity();
        let ms = |seconds: i64| u64::try_from(seconds).unwrap_or_default().saturating_mul(1000);
        let (from, to) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Some(Self { from_ms: ms(from), to_ms: ms(to) })
    }

    /// Returns true if the certificate's renewal is overdue.
    pub fn expires_soon(&self, now_ms: u64) -> bool {
        let before_ms = EXPIRY_WARNING_MS.min(self.to_ms.saturating_sub(self.from_ms) / 4);
        now_ms.saturating_add(before_ms) >= self.to_ms
    }
}

#[cfg(test)]
mod tests {
    use crate::security::ca::in_use::*;

    #[test]
    fn certificate_is_reported_once_its_renewal_is_overdue() {
        for (life_days, left_days, soon) in [
            (90, 30, false),
            (90, 15, false),
            (90, 14, true),
            (90, 0, true),
            (365, 14, true),
            (365, 15, false),
            (8, 3, false),
            (8, 2, true),
        ] {
            let validity = Validity { from_ms: DAY_MS, to_ms: (1 + life_days) * DAY_MS };
            let now_ms = validity.to_ms - left_days * DAY_MS;
            assert_eq!(
                validity.expires_soon(now_ms),
                soon,
                "{left_days} of {life_days} days are left"
            );
        }
    }
}
