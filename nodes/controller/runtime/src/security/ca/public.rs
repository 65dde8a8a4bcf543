//! The admin listener's second certificate, issued by a CA that browsers trust for the web UI's
//! host name.
//!
//! ```text
//!  ClientHello ─┬ names the cluster's CA, as cvlanctl does (RFC 8446, section 4.2.4) ─► the cluster's own
//!               ├ asks for a name that is in the second one                          ─► the second one
//!               └ else                                                               ─► the cluster's own
//! ```
//! Invariant: a client that pins the cluster's CA always gets a certificate from that CA,
//! regardless of this setting.

use crate::security::ca::{Ca, CaError, CertificateFiles, LiveCertificate, Loaded, server_read};
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

impl CertificateFiles {
    /// Reloads the files when they change, for example after a renewal. Each error is logged once.
    pub async fn run_reload(self, served: Arc<LiveCertificate>) {
        self.log_names(&served);
        let mut last_logged = String::new();
        loop {
            let failure = self.reload(&served);
            if !failure.is_empty() && failure != last_logged {
                tracing::warn!("{failure}");
            }
            last_logged = failure;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Logs the names that the certificate covers.
    fn log_names(&self, served: &LiveCertificate) {
        if served.now().cert.is_empty() {
            return;
        }
        let (file, names) = (self.certificate.display(), names(&served.now()));
        match names.is_empty() {
            true => tracing::warn!(
                "{file}: this certificate has no DNS name, so it is never served to browsers; use \
                 one with a DNS name in its subjectAltName"
            ),
            false => tracing::info!("serving {file} to browsers for {}", names.join(", ")),
        }
    }

    /// Reloads the files if they changed. Returns the error message, or an empty string on success.
    fn reload(&self, served: &LiveCertificate) -> String {
        match self.read() {
            Err(error) => {
                return format!(
                    "cannot reload --tls-cert and --tls-key, so the listener keeps its current \
                     certificate: {error}"
                );
            }
            Ok(Loaded { certified, warnings }) if certified.cert != served.now().cert => {
                warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                served.set(certified);
                self.log_names(served);
            }
            Ok(_) => {}
        }
        String::new()
    }
}

/// Returns the DNS names only: browsers send no IP address in SNI (RFC 6066, section 3).
fn names(served: &CertifiedKey) -> Vec<String> {
    let read = served.cert.first().and_then(|leaf| server_read(leaf));
    let mut names = read.map(|read| read.names).unwrap_or_default();
    names.retain(|name| name.parse::<IpAddr>().is_err());
    names
}

/// Selects the certificate to present to a client.
#[derive(Debug)]
pub struct CertificateResolver {
    own: Arc<LiveCertificate>,
    public: Arc<LiveCertificate>,
    /// The name of the cluster's CA, DER.
    ca: Vec<u8>,
}

impl CertificateResolver {
    /// `own` is issued by the cluster's CA, `public` by a CA that browsers trust.
    pub fn new(
        ca: &Ca,
        own: Arc<LiveCertificate>,
        public: Arc<LiveCertificate>,
    ) -> Result<Self, CaError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(ca.der())
            .map_err(|e| CaError::Broken(e.to_string()))?;
        Ok(Self { own, public, ca: parsed.subject().as_raw().to_vec() })
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let pins = hello
            .certificate_authorities()
            .is_some_and(|all| all.iter().any(|name| name.as_ref() == self.ca));
        let public = self.public.now();
        let named = hello.server_name().is_some_and(|name| is_valid_for(&public, name));
        Some(if named && !pins { public } else { self.own.now() })
    }
}

pub fn is_valid_for(certified: &CertifiedKey, host: &str) -> bool {
    let leaf = certified.cert.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.zip(ServerName::try_from(host).ok())
        .is_some_and(|(leaf, name)| verify_server_name(&leaf, &name).is_ok())
}

#[cfg(test)]
mod tests {
    use crate::security::ca::public::*;
    use rcgen::{CertificateParams, KeyPair};

    #[test]
    fn changed_files_are_reloaded_and_invalid_ones_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let files = CertificateFiles {
            certificate: dir.path().join("page.pem"),
            key: dir.path().join("page.key"),
        };
        let make = |certificate: bool, key: bool| {
            let pair = KeyPair::generate().unwrap();
            let made = CertificateParams::new(vec!["c.example".to_owned()])
                .unwrap()
                .self_signed(&pair)
                .unwrap();
            if certificate {
                std::fs::write(&files.certificate, made.pem()).unwrap();
            }
            if key {
                std::fs::write(&files.key, pair.serialize_pem()).unwrap();
            }
        };
        let refused = |what: &str| {
            let error = files.read().unwrap_err().to_string();
            assert!(error.contains(what), "{error}");
        };
        refused("page.pem");
        make(true, true);
        let first = files.read().unwrap().certified;
        assert_eq!(names(&first), ["c.example"]);
        let served = LiveCertificate::new(first.clone());
        assert_eq!(files.reload(&served), "");
        assert_eq!(served.now().cert, first.cert);

        // A renewal replaces one file after the other.
        make(true, false);
        refused("page.key");
        assert!(files.reload(&served).contains("page.key"));
        assert_eq!(served.now().cert, first.cert, "the listener keeps its certificate");
        make(true, true);
        assert_eq!(files.reload(&served), "");
        assert_ne!(served.now().cert, first.cert);

        std::fs::write(&files.certificate, "").unwrap();
        refused("no certificate found");
        std::fs::write(
            &files.certificate,
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        )
        .unwrap();
        refused("page.pem");
    }
}
