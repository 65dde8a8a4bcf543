//! The choice of a crypto provider for rustls, and its checks of handshake signatures.

use rustls::crypto::WebPkiSupportedAlgorithms;
use std::sync::LazyLock;

pub(crate) static SIGNATURE_ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crypto_provider().signature_verification_algorithms);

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

/// The signature methods of a certificate verifier. They check as the WebPKI verifiers of rustls do, whichever CA is trusted.
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &rustls::pki_types::CertificateDer<'_>,
            dss: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &$crate::base::tls::SIGNATURE_ALGORITHMS;
            rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &rustls::pki_types::CertificateDer<'_>,
            dss: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &$crate::base::tls::SIGNATURE_ALGORITHMS;
            rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::base::tls::SIGNATURE_ALGORITHMS.supported_schemes()
        }
    };
}
pub(crate) use verify_handshake_signatures;
