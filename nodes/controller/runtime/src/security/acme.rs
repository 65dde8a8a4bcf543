//! The web UI's certificate from an ACME server (RFC 8555): its settings, account and storage.
//!
//! Each voter derives the same account key from the cluster key. An HTTP-01 response consists of
//! the challenge's token and that key's thumbprint, so any voter can respond for any other.
//! A permanent learner has its own account, so it cannot obtain a certificate for a voter's name.

use crate::security::ca::{CaError, Host, LiveCertificate, server_read};
use crate::security::cluster_keys::purpose;
use crate::security::key_files::{Keys, KeysError};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cvlan_core::crypto::seal::ClusterKey;
use p256::SecretKey;
use p256::elliptic_curve::sec1::ToSec1Point;
use p256::pkcs8::EncodePrivateKey;
use parking_lot::Mutex;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The file in keys/ with the certificate and its key.
const FILE: &str = "page";
/// Maximum token length. RFC 8555 (section 8) requires at least 128 random bits, which are 22
/// characters.
const TOKEN_MAX: usize = 256;

/// The operator's ACME settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeSettings {
    /// The DNS names of the certificate.
    pub names: Vec<String>,
    /// The ACME server's directory URL.
    pub directory: String,
    /// The account's contact: `mailto:…`.
    pub contact: Option<String>,
    /// PEM file with the CAs for verifying the ACME server; `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// The address on which challenges are served.
    pub listen: SocketAddr,
    /// Retry delay after the first failure. Only tests use a value other than [`INITIAL_RETRY_DELAY`].
    pub initial_retry_delay: Duration,
}

/// Retry delay after the first failure.
pub const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The failures that prevent renewal.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// The challenge listener cannot be bound.
    pub listener: Option<String>,
    /// The last order failed.
    pub order: Option<String>,
}

/// The certificate that this controller presents to browsers.
pub struct WebCertificate {
    pub settings: AcmeSettings,
    /// The current certificate. Until the ACME server has issued it, the chain is empty, and
    /// browsers get the cluster's own certificate.
    pub live: Arc<LiveCertificate>,
    faults: Mutex<Faults>,
    order: Mutex<OrderState>,
}

#[derive(Serialize, Deserialize)]
struct CertificateFile {
    directory: String,
    key: String,
    certificate: String,
}

/// The progress of a voter's order.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderState {
    /// An order is in progress.
    pub is_running: bool,
    /// The last order failed.
    pub has_failed: bool,
    /// The end of the server's `Retry-After`, in Unix milliseconds. All voters share the account
    /// and its rate limits.
    pub retry_at_ms: u64,
}

/// A voter's response to another voter with the same ACME settings. It contains the certificate's private key.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedCertificate {
    /// The voter that responds.
    pub member: u64,
    /// The progress of its order.
    pub order: OrderState,
    file: Option<CertificateFile>,
}

impl SharedCertificate {
    /// A response without a certificate.
    pub fn new(member: u64, order: OrderState) -> Self {
        Self { member, order, file: None }
    }
}

fn hosts(names: &[String]) -> BTreeSet<Host> {
    names.iter().map(|name| Host::of(name)).collect()
}

fn certified(
    key: &KeyPair,
    chain: Vec<CertificateDer<'static>>,
) -> Result<Arc<CertifiedKey>, CaError> {
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let key = rustls::crypto::ring::sign::any_supported_type(&key)?;
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Returns a placeholder for a missing browser certificate. Browsers then get the cluster's own.
pub fn no_certificate() -> Result<Arc<CertifiedKey>, CaError> {
    certified(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?, Vec::new())
}

impl WebCertificate {
    /// Loads the certificate from keys/. If its names or ACME directory differ from the settings,
    /// the controller obtains a new one. The order for an added name may fail, so the stored
    /// certificate serves its own names until then.
    pub fn open(settings: AcmeSettings, keys: &Keys) -> Result<Self, CaError> {
        let stored = keys.json_read::<CertificateFile>(FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot load the web UI's certificate; requesting a new one");
            None
        });
        // A certificate from a staging directory is discarded when the operator switches to
        // production.
        let stored = stored.filter(|file| file.directory == settings.directory);
        let stored = stored.and_then(|file| {
            let key = KeyPair::from_pem(&file.key).ok()?;
            validate_certificate(&[], &key, &file.certificate).ok()
        });
        let first = match stored {
            Some(stored) => stored,
            None => no_certificate()?,
        };
        Ok(Self {
            settings,
            live: LiveCertificate::new(first),
            faults: Mutex::default(),
            order: Mutex::default(),
        })
    }

    /// Validates an issued PEM certificate chain, saves it, and starts using it.
    pub fn install(&self, keys: &Keys, key: &KeyPair, certificate: &str) -> Result<(), String> {
        let next = validate_certificate(&self.settings.names, key, certificate)?;
        let file = CertificateFile {
            directory: self.settings.directory.clone(),
            key: key.serialize_pem(),
            certificate: certificate.to_owned(),
        };
        keys.json_write(FILE, &file).map_err(|e: KeysError| e.to_string())?;
        self.live.set(next);
        Ok(())
    }

    /// Returns the certificate's validity period in Unix milliseconds; `None` before the first
    /// certificate that covers all names.
    pub fn validity_ms(&self) -> Option<Range<u64>> {
        let read = server_read(self.live.now().cert.first()?)?;
        let is_complete = hosts(&read.names).is_superset(&hosts(&self.settings.names));
        is_complete.then_some(read.not_before_ms..read.not_after_ms)
    }

    /// Returns the milliseconds until renewal; 0 means now. Renewal is due at the time that the
    /// server suggests, or else when a third of the lifetime is left. A suggestion must leave at
    /// least 30%, because warnings begin at a quarter.
    pub fn due_in_ms(&self, now_ms: u64, suggested_ms: Option<u64>) -> u64 {
        self.validity_ms().map_or(0, |Range { start, end }| {
            let lifetime_ms = end.saturating_sub(start);
            let due_ms =
                suggested_ms.map_or(end - lifetime_ms / 3, |ms| ms.min(end - lifetime_ms / 10 * 3));
            due_ms.saturating_sub(now_ms)
        })
    }

    /// Publishes the progress of this voter's order to the other voters.
    pub fn set_order(&self, order: OrderState) {
        *self.order.lock() = order;
    }

    pub fn is_ordering(&self) -> bool {
        self.order.lock().is_running
    }

    /// Returns the response of `member` to another voter; `None` if that voter has different
    /// settings.
    pub fn share(
        &self,
        keys: &Keys,
        member: u64,
        directory: &str,
        names: &[String],
    ) -> Option<SharedCertificate> {
        if directory != self.settings.directory || hosts(names) != hosts(&self.settings.names) {
            return None;
        }
        // Read first: an order ends only after its certificate is in the file.
        let order = *self.order.lock();
        let file = keys.json_read::<CertificateFile>(FILE).ok().flatten();
        Some(SharedCertificate {
            member,
            order,
            file: file.filter(|file| file.directory == directory),
        })
    }

    /// Uses another voter's certificate if it is valid and newer. Returns true if it does.
    pub fn adopt(&self, keys: &Keys, shared: &SharedCertificate, now_ms: u64) -> bool {
        let Some(CertificateFile { key, certificate, .. }) = &shared.file else { return false };
        let leaf = CertificateDer::from_pem_slice(certificate.as_bytes()).ok();
        let is_newer = leaf.and_then(|leaf| server_read(&leaf)).is_some_and(|read| {
            now_ms < read.not_after_ms
                && self.validity_ms().is_none_or(|own| own.start < read.not_before_ms)
        });
        is_newer
            && KeyPair::from_pem(key).is_ok_and(|key| self.install(keys, &key, certificate).is_ok())
    }

    /// Records or clears a failure.
    pub fn update_faults(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.faults.lock());
    }

    /// Returns a message for each failure.
    pub fn faults(&self) -> Vec<String> {
        let Faults { listener, order } = self.faults.lock().clone();
        // Other controllers may serve the challenges, so a listener failure alone does not fail the
        // certificate.
        listener.into_iter().chain(order).collect()
    }
}

/// Parses an issued PEM certificate, and checks that it matches this key and these names.
fn validate_certificate(
    names: &[String],
    key: &KeyPair,
    pem: &str,
) -> Result<Arc<CertifiedKey>, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|e| format!("cannot parse the issued certificate: {e}"))?;
    let read = chain.first().and_then(|leaf| server_read(leaf));
    let read = read.ok_or("the issued certificate has no names")?;
    if !hosts(&read.names).is_superset(&hosts(names)) {
        return Err(format!("the issued certificate only covers {}", read.names.join(", ")));
    }
    let certified_key = certified(key, chain).map_err(|e| e.to_string())?;
    certified_key.keys_match().map_err(|_| "the issued certificate is for a different key")?;
    Ok(certified_key)
}

/// The account at the ACME server.
pub struct AcmeAccount {
    /// Its private key.
    pub key: PrivatePkcs8KeyDer<'static>,
    /// SHA-256 of its public key (RFC 7638), base64url.
    thumbprint: String,
}

impl AcmeAccount {
    /// Derives the account from the cluster key.
    pub fn derive(cluster: &ClusterKey) -> Option<Self> {
        // About one in 2^32 values is not a valid private key.
        let secret = (0u8..=u8::MAX).find_map(|attempt| {
            SecretKey::from_slice(&cluster.mac(purpose::ACME_ACCOUNT, &[&[attempt]])).ok()
        })?;
        let key = secret.to_pkcs8_der().ok()?.as_bytes().to_vec();
        let point = secret.public_key().to_sec1_point(false);
        let (x, y) = (URL_SAFE_NO_PAD.encode(point.x()?), URL_SAFE_NO_PAD.encode(point.y()?));
        // Members in this order, without whitespace (RFC 7638, section 3).
        let jwk = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
        let thumbprint = URL_SAFE_NO_PAD.encode(Sha256::digest(jwk));
        Some(Self { key: PrivatePkcs8KeyDer::from(key), thumbprint })
    }

    /// Derives a learner's account from a key that only its own host has.
    pub fn derive_own(keys: &Keys) -> Option<Self> {
        Self::derive(&ClusterKey::new("own", keys.note_key().ok()??))
    }

    /// Returns the key authorization (RFC 8555, section 8.1); `None` if the token is invalid.
    pub fn key_authorization(&self, token: &str) -> Option<String> {
        let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        let is_token = (1..=TOKEN_MAX).contains(&token.len()) && token.bytes().all(is_plain);
        is_token.then(|| format!("{token}.{}", self.thumbprint))
    }
}

#[cfg(test)]
mod tests {
    use crate::security::acme::*;
    use rcgen::CertificateParams;

    fn settings(names: &[&str], directory: &str) -> AcmeSettings {
        AcmeSettings {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            directory: directory.to_owned(),
            contact: None,
            ca: None,
            listen: ([127, 0, 0, 1], 0).into(),
            initial_retry_delay: INITIAL_RETRY_DELAY,
        }
    }

    #[test]
    fn voters_share_an_account_that_responds_only_to_valid_tokens() {
        let key = |byte| ClusterKey::new("k", [byte; 32]);
        let (one, same) =
            (AcmeAccount::derive(&key(1)).unwrap(), AcmeAccount::derive(&key(1)).unwrap());
        // Another key would be another account at the CA. OpenSSL has computed this thumbprint.
        assert_eq!(one.thumbprint, "dw3Be2tF_p2gkchCwxn2gTbdhPL_7lXQ1MK2-V0k9Fg");
        assert_eq!(one.key_authorization("a-_9"), same.key_authorization("a-_9"));
        assert_ne!(
            one.key_authorization("a"),
            AcmeAccount::derive(&key(2)).unwrap().key_authorization("a")
        );
        // instant-acme signs with it, and computes the same thumbprint.
        instant_acme::Key::from_pkcs8_der(one.key.clone_key()).unwrap();
        for bad in ["", "a.b", "a/b", "<b>", "a\r\nb", &"a".repeat(TOKEN_MAX + 1)] {
            assert_eq!(one.key_authorization(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_certificate_is_kept_for_its_names_and_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let keys = Keys::open(dir.path()).unwrap();
        let open = |names: &[&str], directory: &str| {
            WebCertificate::open(settings(names, directory), &keys).unwrap()
        };
        let page = open(&["page.example"], "https://ca.example/directory");
        assert_eq!((page.due_in_ms(0, None), page.live.now().cert.len()), (0, 0));

        let pair = KeyPair::generate().unwrap();
        let certified_key = |name: &str, key: &KeyPair| {
            CertificateParams::new(vec![name.to_owned()]).unwrap().self_signed(key).unwrap().pem()
        };
        let refused = |pem: &str, cause: &str| {
            let error = page.install(&keys, &pair, pem).unwrap_err();
            assert!(error.contains(cause), "{error}");
        };
        refused("", "no names");
        refused(&certified_key("other.example", &pair), "only covers other.example");
        refused(&certified_key("page.example", &KeyPair::generate().unwrap()), "a different key");
        page.install(&keys, &pair, &certified_key("page.example", &pair)).unwrap();

        let stored = |page: WebCertificate| page.live.now().cert.len();
        assert_eq!(stored(open(&["PAGE.example."], "https://ca.example/directory")), 1);
        assert_eq!(stored(open(&["page.example"], "https://other.example/directory")), 0);
        let widened = open(&["page.example", "b.example"], "https://ca.example/directory");
        assert_eq!((widened.due_in_ms(0, None), stored(widened)), (0, 1));
        std::fs::write(dir.path().join("keys").join(FILE), "{").unwrap();
        assert_eq!(stored(open(&["page.example"], "https://ca.example/directory")), 0);
    }

    #[test]
    fn a_certificate_is_renewed_when_a_third_of_its_life_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let keys = Keys::open(dir.path()).unwrap();
        let page = WebCertificate::open(settings(&["a.example"], "https://ca"), &keys).unwrap();
        let pair = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(2026, 1, 1);
        params.not_after = rcgen::date_time_ymd(2026, 4, 1);
        page.install(&keys, &pair, &params.self_signed(&pair).unwrap().pem()).unwrap();
        let (day_ms, from_ms) = (86_400_000, 1_767_225_600_000);
        for (day, due_in_days) in [(0, 60), (59, 1), (60, 0), (100, 0)] {
            assert_eq!(page.due_in_ms(from_ms + day * day_ms, None), due_in_days * day_ms, "{day}");
        }
        for (suggested_day, due_day) in [(0, 0), (10, 10), (62, 62), (200, 63)] {
            let suggested_ms = Some(from_ms + suggested_day * day_ms);
            assert_eq!(page.due_in_ms(from_ms, suggested_ms), due_day * day_ms, "{suggested_day}");
        }
    }

    #[test]
    fn a_voter_adopts_only_a_newer_certificate_of_the_same_settings() {
        let voter = |month: u8| {
            let dir = tempfile::tempdir().unwrap();
            let keys = Keys::open(dir.path()).unwrap();
            let page = WebCertificate::open(settings(&["a.example"], "https://ca"), &keys).unwrap();
            let pair = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
            params.not_before = rcgen::date_time_ymd(2026, month, 1);
            params.not_after = rcgen::date_time_ymd(2026, month + 3, 1);
            page.install(&keys, &pair, &params.self_signed(&pair).unwrap().pem()).unwrap();
            (page, keys, dir)
        };
        let (old, new) = (voter(1), voter(2));
        let share = |(page, keys, _): &(WebCertificate, Keys, _), directory: &str, name: &str| {
            page.share(keys, 1, directory, &[name.to_owned()])
        };
        assert!(share(&new, "https://other", "a.example").is_none());
        assert!(share(&new, "https://ca", "b.example").is_none());
        let [of_old, of_new] =
            [&old, &new].map(|one| share(one, "https://ca", "A.example").unwrap());
        assert!(!new.0.adopt(&new.1, &of_old, 0), "older");
        assert!(!old.0.adopt(&old.1, &of_new, u64::MAX), "expired");
        assert!(old.0.adopt(&old.1, &of_new, 0) && !old.0.adopt(&old.1, &of_new, 0));
        assert_eq!(old.0.live.now().cert, new.0.live.now().cert);
    }
}
