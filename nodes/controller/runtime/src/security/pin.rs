//! CA pinning for a client that has only a join token. The sole trust anchor is the certificate in
//! the server's chain whose key has the token's SHA-256. Forging a certificate with that key gains
//! nothing: the leaf must be signed by the key and name a cluster member.

use crate::base::tls::verify_handshake_signatures;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// ALPN protocol of a host that is not yet a cluster member.
pub const JOIN: &[u8] = b"cvlan-join/1";
/// Maximum number of chain certificates that are examined.
const CHAIN_MAX: usize = 4;

/// SHA-256 of a certificate's SubjectPublicKeyInfo; `None` if the input is not a certificate.
pub fn spki_sha256(certificate: &[u8]) -> Option<[u8; 32]> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(Sha256::digest(parsed.public_key().raw).into())
}

/// Presents no client certificate, trusts only the CA with the pinned key, and negotiates
/// `cvlan-join/1`.
pub fn joiner_config(pin: [u8; 32]) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(crate::base::tls::crypto_provider());
    let verifier = Arc::new(PinnedCa { pin, provider: provider.clone() });
    let builder =
        ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
    let mut config =
        builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![JOIN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct PinnedCa {
    pin: [u8; 32],
    provider: Arc<CryptoProvider>,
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
        let pinned =
            intermediates.iter().take(CHAIN_MAX).find(|cert| spki_sha256(cert) == Some(self.pin));
        let anchor = pinned.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let mut roots = RootCertStore::empty();
        roots.add(anchor.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone())
            .build()
            .map_err(|e| Error::General(e.to_string()))?
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    verify_handshake_signatures!();
}
