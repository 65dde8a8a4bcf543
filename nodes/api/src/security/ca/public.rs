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

use crate::security::ca::{Ca, CaError, CertificateFiles, Live, Loaded, server_read};
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How often the files are checked for changes.
const LOOK: Duration = Duration::from_secs(60);

impl CertificateFiles {
    /// Reloads the files when they change, for example after a renewal. Each error is logged once.
    pub async fn keep(self, shown: Arc<Live>) {
        self.tell(&shown);
        let mut said = String::new();
        loop {
            let wrong = self.look(&shown);
            if !wrong.is_empty() && wrong != said {
                tracing::warn!("{wrong}");
            }
            said = wrong;
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Logs the names that the certificate covers.
    fn tell(&self, shown: &Live) {
        if shown.now().cert.is_empty() {
            return;
        }
        let (file, names) = (self.certificate.display(), names(&shown.now()));
        match names.is_empty() {
            true => tracing::warn!(
                "{file}: this certificate has no DNS name, so it is never served to browsers"
            ),
            false => tracing::info!("serving {file} to browsers for {}", names.join(", ")),
        }
    }

    /// Reloads the files if they changed. Returns the error message, or an empty string on success.
    fn look(&self, shown: &Live) -> String {
        match self.read() {
            Err(error) => {
                return format!("the listener keeps its current certificate: {error}");
            }
            Ok(Loaded { certified, warnings }) if certified.cert != shown.now().cert => {
                warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                shown.set(certified);
                self.tell(shown);
            }
            Ok(_) => {}
        }
        String::new()
    }
}

/// Returns the DNS names only: browsers send no IP address in SNI (RFC 6066, section 3).
fn names(shown: &CertifiedKey) -> Vec<String> {
    let read = shown.cert.first().and_then(|leaf| server_read(leaf));
    let mut names = read.map(|read| read.names).unwrap_or_default();
    names.retain(|name| name.parse::<IpAddr>().is_err());
    names
}

/// Selects the certificate to present to a client.
#[derive(Debug)]
pub struct Shown {
    own: Arc<Live>,
    public: Arc<Live>,
    /// The name of the cluster's CA, DER.
    ca: Vec<u8>,
}

impl Shown {
    /// `own` is issued by the cluster's CA, `public` by a CA that browsers trust.
    pub fn new(ca: &Ca, own: Arc<Live>, public: Arc<Live>) -> Result<Self, CaError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(ca.der())
            .map_err(|e| CaError::Broken(e.to_string()))?;
        Ok(Self { own, public, ca: parsed.subject().as_raw().to_vec() })
    }
}

impl ResolvesServerCert for Shown {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let pins = hello
            .certificate_authorities()
            .is_some_and(|all| all.iter().any(|name| name.as_ref() == self.ca));
        let public = self.public.now();
        let fits = |name: &str| {
            let (leaf, name) = (public.cert.first()?, ServerName::try_from(name).ok()?);
            verify_server_name(&ParsedCertificate::try_from(leaf).ok()?, &name).ok()
        };
        let named = hello.server_name().and_then(fits).is_some();
        Some(if named && !pins { public } else { self.own.now() })
    }
}

#[cfg(test)]
mod tests {
    use crate::security::ca::public::*;
    use rcgen::{CertificateParams, KeyPair};

    #[test]
    fn files_are_taken_up_when_they_change_and_left_when_they_are_wrong() {
        let folder = tempfile::tempdir().unwrap();
        let files = CertificateFiles {
            certificate: folder.path().join("page.pem"),
            key: folder.path().join("page.key"),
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
        let shown = Live::new(first.clone());
        assert_eq!(files.look(&shown), "");
        assert_eq!(shown.now().cert, first.cert);

        // A renewal replaces one file after the other.
        make(true, false);
        refused("page.key");
        assert!(files.look(&shown).contains("page.key"));
        assert_eq!(shown.now().cert, first.cert, "the door goes on");
        make(true, true);
        assert_eq!(files.look(&shown), "");
        assert_ne!(shown.now().cert, first.cert);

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
