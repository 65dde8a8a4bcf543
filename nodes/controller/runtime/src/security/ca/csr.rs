//! Certificate signing requests (PKCS #10, RFC 2986), which prove that a machine holds the key it
//! wants certified.

use crate::base::problem::Problem;
use cvlan_core::crypto::public_key::is_weak_ed25519;
use rcgen::{PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SubjectPublicKeyInfo};
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

/// Maximum CSR size, in bytes of PEM.
pub const CSR_MAX: usize = 16 << 10;

/// A CSR with a valid signature and a supported key type.
pub struct Csr {
    key: SubjectPublicKeyInfo,
    /// The request as the machine sent it, PEM.
    pub pem: String,
    /// The requested common name. Certificates issued by this cluster never use it.
    pub common_name: String,
    /// SHA-256 of the SubjectPublicKeyInfo. The same hash identifies the same machine.
    pub key_sha256: [u8; 32],
    /// SHA-256 of the whole request in DER. The WireGuard key's proof of possession covers this
    /// hash.
    pub sha256: [u8; 32],
}

fn invalid(what: &'static str) -> Problem {
    Problem::invalid(
        "csr_invalid",
        format!("the certificate request {what}; send PKCS #10 as PEM with a P-256 or Ed25519 key"),
    )
}

impl Csr {
    /// Parses and verifies a CSR.
    pub fn read(pem: &str) -> Result<Self, Problem> {
        if pem.len() > CSR_MAX {
            return Err(invalid("is too long"));
        }
        let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes())
            .map_err(|_| invalid("is not valid PEM"))?;
        let (rest, csr) =
            X509CertificationRequest::from_der(&der).map_err(|_| invalid("cannot be parsed"))?;
        if !rest.is_empty() {
            return Err(invalid("has trailing bytes"));
        }
        let spki = csr.certification_request_info.subject_pki.raw;
        let key = SubjectPublicKeyInfo::from_der(spki)
            .map_err(|_| invalid("has an unsupported key type"))?;
        if key.algorithm() != &PKCS_ECDSA_P256_SHA256 && key.algorithm() != &PKCS_ED25519 {
            return Err(invalid("has an unsupported key type"));
        }
        // The signature check accepts a small-order key, for which any client can sign.
        if key.algorithm() == &PKCS_ED25519 && is_weak_ed25519(key.der_bytes()) {
            return Err(invalid("has a weak Ed25519 key"));
        }
        csr.verify_signature().map_err(|_| invalid("is not signed by its own key"))?;
        let (key_sha256, sha256) = (Sha256::digest(spki).into(), Sha256::digest(&der).into());
        let name = csr.certification_request_info.subject.iter_common_name().next();
        let common_name = name.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned();
        Ok(Self { key, pem: pem.to_owned(), common_name, key_sha256, sha256 })
    }

    pub fn key(&self) -> &SubjectPublicKeyInfo {
        &self.key
    }
}

#[cfg(test)]
mod tests {
    use crate::base::pem::encode;
    use crate::security::ca::csr::*;
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P384_SHA384};

    #[test]
    fn only_a_valid_request_is_accepted() {
        let make = |key: &KeyPair| CertificateParams::default().serialize_request(key).unwrap();
        let good = make(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        assert!(Csr::read(&good.pem().unwrap()).is_ok());
        let mut flipped = good.der().to_vec();
        let last = flipped.len() - 1;
        flipped[last] ^= 1;
        let mut longer = good.der().to_vec();
        longer.push(0);
        let p384 = make(&KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap());
        let label = "CERTIFICATE REQUEST";
        for (bad, what) in [
            (String::new(), "not valid PEM"),
            ("x".repeat(CSR_MAX + 1), "too long"),
            (encode(label, b"nonsense"), "cannot be parsed"),
            (encode("CERTIFICATE", good.der()), "not valid PEM"),
            (encode(label, &flipped), "not signed"),
            (encode(label, &longer), "trailing bytes"),
            (p384.pem().unwrap(), "unsupported key type"),
        ] {
            let problem = Csr::read(&bad).err().unwrap();
            assert_eq!(problem.code, "csr_invalid");
            assert!(problem.detail.contains(what), "{what}: {}", problem.detail);
        }
    }

    #[test]
    fn a_small_order_ed25519_key_is_refused() {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut der = CertificateParams::default().serialize_request(&key).unwrap().der().to_vec();
        assert!(Csr::read(&encode("CERTIFICATE REQUEST", &der)).is_ok());
        // With the neutral element as the key, R = neutral and S = 0 sign every message.
        let mut signature = [0; 64];
        signature[0] = 1;
        let key_at = der.windows(32).position(|bytes| bytes == key.der_bytes()).unwrap();
        der[key_at..key_at + 32].copy_from_slice(&signature[..32]);
        let signature_at = der.len() - 64;
        der[signature_at..].copy_from_slice(&signature);
        let problem = Csr::read(&encode("CERTIFICATE REQUEST", &der)).err().unwrap();
        assert!(problem.detail.contains("weak Ed25519 key"), "{}", problem.detail);
    }
}
