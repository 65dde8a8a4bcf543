//! TLS towards a controller: its CA is pinned by the SHA-256 of the CA key (SubjectPublicKeyInfo)
//! that the token carries.
//!
//! The controller's chain includes the CA certificate. The certificate whose key matches the pin
//! becomes the only trust anchor, and the chain and name are verified against it as usual (RFC
//! 5280, RFC 9525). A forged certificate with the pinned key is useless, because the leaf must be
//! signed by that key. During a CA rotation, both CAs are pinned.
//!
//! A machine without an RTC battery boots with its clock in the past. It can still reach its
//! controllers: a certificate that is not yet valid is taken to mean that the clock is behind.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use sha2::{Digest, Sha256};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of certificates examined in a chain.
const CHAIN_MAX: usize = 8;

/// The name of a cluster's CA, `CN=CVLAN CA`: the DER inside of its outermost SEQUENCE (RFC 5280,
/// section 4.1.2.4).
const CA_NAME: &[u8] = b"\x31\x11\x30\x0f\x06\x03\x55\x04\x03\x0c\x08CVLAN CA";

/// Returns the SHA-256 of a certificate's SubjectPublicKeyInfo, or `None` if the certificate is
/// invalid.
pub fn spki_sha256(certificate: &[u8]) -> Option<[u8; 32]> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(Sha256::digest(parsed.public_key().raw).into())
}

/// Returns a PEM certificate's validity period in Unix seconds, or `None` if it cannot be parsed.
pub fn validity_period(certificate: &str) -> Option<Range<i64>> {
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
    let validity = parsed.validity();
    Some(validity.not_before.timestamp()..validity.not_after.timestamp())
}

/// Formats a CA pin as `sha256:HEX`.
pub fn format_pin(pin: &[u8; 32]) -> String {
    format!("sha256:{}", hex::encode(pin))
}

/// Parses a pin of the form `sha256:HEX`.
pub fn parse_pin(text: &str) -> Option<[u8; 32]> {
    let mut pin = [0; 32];
    hex::decode_to_slice(text.strip_prefix("sha256:")?, &mut pin).ok()?;
    Some(pin)
}

/// Builds a client configuration that trusts only the CA with this key. `identity` is the mTLS
/// certificate chain, leaf first, and its key.
pub fn client_config(
    pin: [u8; 32],
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<Arc<ClientConfig>, Error> {
    client_config_of(vec![pin], identity)
}

/// The crypto provider of every TLS connection.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would be a second crypto library"
)]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    // A client sends a key share for its first group. The default is P-384, which costs far more CPU time.
    provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    provider
}

/// [`client_config`] for any of several CAs.
pub fn client_config_of(
    pins: Vec<[u8; 32]>,
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(crypto_provider());
    let verifier = Arc::new(PinnedCa::new(pins, provider.clone()));
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::in_memory_sessions(crate::URLS_MAX);
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct PinnedCa {
    pins: Vec<[u8; 32]>,
    provider: Arc<CryptoProvider>,
    /// Requests a certificate from this CA, in case the server has a different one for browsers.
    names: [DistinguishedName; 1],
}

impl PinnedCa {
    fn new(pins: Vec<[u8; 32]>, provider: Arc<CryptoProvider>) -> Self {
        Self { pins, provider, names: [DistinguishedName::in_sequence(CA_NAME)] }
    }
}

/// Returns the current time, or the start of the certificate's validity if that is later.
fn verification_time(certificate: &CertificateDer<'_>, clock: UnixTime) -> UnixTime {
    let parsed = x509_parser::parse_x509_certificate(certificate).ok();
    let start = parsed.map(|(_, parsed)| parsed.validity().not_before.timestamp());
    let start = start.and_then(|start| u64::try_from(start).ok()).unwrap_or_default();
    clock.max(UnixTime::since_unix_epoch(Duration::from_secs(start)))
}

impl ServerCertVerifier for PinnedCa {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_pinned = |cert: &&CertificateDer<'_>| {
            spki_sha256(cert).is_some_and(|pin| self.pins.contains(&pin))
        };
        let mut roots = RootCertStore::empty();
        for anchor in intermediates.iter().take(CHAIN_MAX).filter(is_pinned) {
            roots.add(anchor.clone().into_owned())?;
        }
        if roots.is_empty() {
            return Err(Error::InvalidCertificate(CertificateError::UnknownIssuer));
        }
        let now = verification_time(end_entity, now);
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone())
            .build()
            .map_err(|error| Error::General(error.to_string()))?
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.names)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    pub(crate) struct Ca {
        pub(crate) der: CertificateDer<'static>,
        issuer: Issuer<'static, KeyPair>,
    }

    pub(crate) fn ca() -> Ca {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let der = params.self_signed(&key).unwrap().der().clone();
        Ca { der, issuer: Issuer::new(params, key) }
    }

    pub(crate) fn issued(ca: &Ca, name: &str) -> (CertificateDer<'static>, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new(vec![name.to_owned()])
            .unwrap()
            .signed_by(&key, &ca.issuer)
            .unwrap();
        (leaf.der().clone(), key)
    }

    fn leaf(ca: &Ca, name: &str) -> CertificateDer<'static> {
        issued(ca, name).0
    }

    #[test]
    fn only_a_chain_to_the_pinned_key_with_the_right_name_is_trusted() {
        let (ours, theirs) = (ca(), ca());
        let provider = Arc::new(crypto_provider());
        let verifier = PinnedCa::new(vec![spki_sha256(&ours.der).unwrap()], provider);
        let check =
            |end_entity: &CertificateDer, chain: &[CertificateDer], name: &str, trusted: bool| {
                let name = ServerName::try_from(name.to_owned()).unwrap();
                let got =
                    verifier.verify_server_cert(end_entity, chain, &name, &[], UnixTime::now());
                assert_eq!(got.is_ok(), trusted, "{name:?}: {got:?}");
            };
        let (good, other) = (leaf(&ours, "10.0.0.1"), leaf(&theirs, "10.0.0.1"));
        check(&good, std::slice::from_ref(&ours.der), "10.0.0.1", true);
        check(&leaf(&ours, "c.example"), std::slice::from_ref(&ours.der), "c.example", true);
        check(&good, std::slice::from_ref(&ours.der), "10.0.0.2", false);
        check(&good, &[], "10.0.0.1", false);
        check(&other, std::slice::from_ref(&theirs.der), "10.0.0.1", false);
        // The chain includes the pinned CA, but the leaf has another issuer.
        check(&other, &[theirs.der.clone(), ours.der.clone()], "10.0.0.1", false);
        check(&good, &[CertificateDer::from(vec![1, 2, 3]), ours.der.clone()], "10.0.0.1", true);
        check(
            &CertificateDer::from(vec![1, 2, 3]),
            std::slice::from_ref(&ours.der),
            "10.0.0.1",
            false,
        );
    }

    #[test]
    fn new_ca_is_trusted_by_its_own_pin_or_its_signers() {
        let (old, new, stranger) = (ca(), ca(), ca());
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let cross = params.signed_by(new.issuer.key(), &old.issuer).unwrap().der().clone();
        let leaf_of_new = leaf(&new, "10.0.0.1");
        let (joined, apart) = ([cross, old.der.clone()], [new.der.clone(), old.der.clone()]);
        let (leaf_of_old, before) = (leaf(&old, "10.0.0.1"), [old.der.clone()]);
        for (what, pins, leaf, chain, trusted) in [
            ("only the old one", vec![&old], &leaf_of_new, &joined[..], true),
            ("only the new one", vec![&new], &leaf_of_new, &joined[..], true),
            ("both", vec![&old, &new], &leaf_of_new, &joined[..], true),
            ("both, before the change", vec![&new, &old], &leaf_of_old, &before[..], true),
            ("the new one, before the change", vec![&new], &leaf_of_old, &before[..], false),
            ("the old one, and nothing connects them", vec![&old], &leaf_of_new, &apart[..], false),
            ("another one", vec![&stranger], &leaf_of_new, &joined[..], false),
        ] {
            let pins = pins.into_iter().map(|ca| spki_sha256(&ca.der).unwrap()).collect();
            let provider = Arc::new(crypto_provider());
            let name = ServerName::try_from("10.0.0.1").unwrap();
            let verifier = PinnedCa::new(pins, provider);
            let got = verifier.verify_server_cert(leaf, chain, &name, &[], UnixTime::now());
            assert_eq!(got.is_ok(), trusted, "{what}: {got:?}");
        }
    }

    #[test]
    fn pin_round_trips() {
        assert_eq!(parse_pin(&format_pin(&[7; 32])), Some([7; 32]));
        assert_eq!([parse_pin("sha256:07"), parse_pin(&"07".repeat(32))], [None, None]);
    }

    #[test]
    fn clock_that_is_behind_does_not_block_tls() {
        let ours = ca();
        let provider = Arc::new(crypto_provider());
        let verifier = PinnedCa::new(vec![spki_sha256(&ours.der).unwrap()], provider);
        let (leaf, chain) = (leaf(&ours, "10.0.0.1"), [ours.der.clone()]);
        let name = ServerName::try_from("10.0.0.1").unwrap();
        // The certificate is valid from 1975 to 4096.
        for (clock, trusted) in [(0, true), (1_800_000_000, true), (100_000_000_000, false)] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(clock));
            let got = verifier.verify_server_cert(&leaf, &chain, &name, &[], now);
            assert_eq!(got.is_ok(), trusted, "{clock}: {got:?}");
        }
    }

    #[test]
    fn invalid_certificate_has_no_key() {
        assert_eq!(spki_sha256(&[]), None);
        assert_eq!(spki_sha256(&[0x30, 0x80]), None);
    }
}
