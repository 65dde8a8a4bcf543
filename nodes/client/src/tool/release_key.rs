//! The release signing key. A signed package installs its public key, after which a controller can
//! only make the machine install packages signed with that key.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signature, VerifyingKey};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Where the package installs the key.
const FILE: &str = "/usr/share/cvlan/release.pub";
/// The DER prefix before the 32 bytes of an Ed25519 key in a PEM file (RFC 8410).
const HEADER: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

#[derive(Debug)]
pub struct ReleaseKey(VerifyingKey);

impl ReleaseKey {
    /// Returns the key of the installed package, if that was signed.
    pub fn installed() -> Result<Option<Self>> {
        match fs::read_to_string(Path::new(FILE)) {
            Ok(pem) => Self::parse(&pem).context(FILE).map(Some),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).context(FILE),
        }
    }

    fn parse(pem: &str) -> Result<Self> {
        let lines = pem.lines().map(str::trim).filter(|line| !line.starts_with("-----"));
        let key = STANDARD.decode(lines.collect::<String>()).ok();
        let key = key.as_deref().and_then(|key| key.strip_prefix(HEADER)?.try_into().ok());
        let key = key.context("not a valid Ed25519 public key in PEM format")?;
        Ok(Self(VerifyingKey::from_bytes(key)?))
    }

    /// Fails unless this key has signed `package`.
    pub fn check(&self, package: &[u8], signature: &[u8]) -> Result<()> {
        let signature = Signature::from_slice(signature).ok();
        let is_signed = signature.is_some_and(|s| self.0.verify_strict(package, &s).is_ok());
        ensure!(
            is_signed,
            "the package is not signed with the key of the installed release, {FILE}. If you \
             trust it, install it manually"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Generated with: openssl genpkey -algorithm ed25519 -out k; openssl pkey -in k -pubout;
    /// printf package >p; openssl pkeyutl -sign -inkey k -rawin -in p | base64
    const PEM: &str = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAp+Z5BaKhzc1cmycyDH4ivET09Az1ZGHES+tCZ9enH5g=\n-----END PUBLIC KEY-----\n";
    const SIGNATURE: &str =
        "LjmT6Ltw2iYm5C53y5zmCGOV28Tyin7iw2z4r9Z6h/Y6xH3WGoVCJMRzV1Iuas8VJiLw7Qkcm1ObN2mPnrXQDA==";

    #[test]
    fn only_a_valid_openssl_signature_is_accepted() {
        let key = ReleaseKey::parse(PEM).unwrap();
        let signature = STANDARD.decode(SIGNATURE).unwrap();
        key.check(b"package", &signature).unwrap();
        assert!(key.check(b"another", &signature).is_err());
        assert!(key.check(b"package", &signature[1..]).is_err());
        assert!(key.check(b"package", b"").is_err());
        // Windows line endings.
        ReleaseKey::parse(&PEM.replace('\n', "\r\n")).unwrap();
        for pem in ["", "release.pub", &PEM.replace("MC", "MD")] {
            assert!(ReleaseKey::parse(pem).is_err(), "{pem:?}");
        }
    }
}
