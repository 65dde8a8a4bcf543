//! This cluster member's identity: the permanent keys/member.key, and keys/member.pem, signed by
//! the embedded CA. The certificate is renewed after two thirds of its lifetime, by the member
//! itself if it has the CA key, otherwise by a voter. A certificate that the member signed itself
//! marks it as eligible to vote. Raft entries, votes and snapshots are accepted only from peers
//! that present such a certificate.

use crate::base::pem;
use crate::security::ca::{Ca, CaError, MEMBER_LIFETIME_MS, MemberPeer, Signer, member_read};
use crate::security::key_files::{Keys, KeysError, file_write};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use sha2::{Digest, Sha256};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// keys/ cannot be read or written.
    #[error(transparent)]
    Keys(#[from] KeysError),
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The certificate has expired and this cluster member cannot sign a new one.
    #[error(
        "this cluster member's certificate is missing or expired, and only a voter can sign a new one"
    )]
    Expired,
}

impl IdentityError {
    /// Stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Keys(_) => "keys_unusable",
            Self::Ca(_) => "ca_broken",
            Self::Expired => "certificate_ended",
        }
    }

    pub fn hint(&self) -> &'static str {
        match self {
            Self::Expired => {
                "check that a voter of version 0.6 or later is reachable, or name one with --join \
                 HOST:8445. A controller that was removed, or missed the retirement of its CA, needs \
                 `cvlanctl cluster add NAME` and an empty --data-dir"
            }
            Self::Keys(_) | Self::Ca(_) => {
                "restore the file from a backup of keys/, or check its permissions"
            }
        }
    }
}

/// Loads the trusted CA from keys/; `None` before the first start of a version that supports
/// clustering.
pub fn load_ca(keys: &Keys) -> Result<Option<Arc<Ca>>, IdentityError> {
    let Some(pem) = keys.ca_pem()? else { return Ok(None) };
    Ok(Some(Arc::new(Ca::from_pem(&pem).map_err(|e| keys.damaged_ca(e))?)))
}

/// Writes DATA/ca.pem, which administrators copy to other machines, and the same to the file `export`.
pub fn ca_publish(data: &Path, export: Option<&Path>, ca: &Ca) -> Result<(), KeysError> {
    const FILE: &str = "ca.pem";
    let pem = ca.roots_pem();
    if let Some(file) = export
        && let Err(error) = write_public(file, &pem)
    {
        tracing::warn!(
            "--ca-export {}: {error}. The CA certificate was not exported; name a file in a \
             writable directory",
            file.display()
        );
    }
    write_public(&data.join(FILE), &pem)
        .map_err(|source| KeysError::Io { file: FILE.to_owned(), source })
}

/// Writes a world-readable file. A file with the right content is not rewritten, so the controller starts on a full disk.
fn write_public(file: &Path, text: &str) -> std::io::Result<()> {
    if !std::fs::read(file).is_ok_and(|existing| existing == text.as_bytes()) {
        let file = std::path::absolute(file)?;
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        file_write(file.parent().unwrap_or(&file), &name, text.as_bytes(), 0o644)?;
    }
    // The umask has removed the access of other users. Some file systems have no modes.
    let _ = std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o644));
    Ok(())
}

/// Loads this cluster member's key, generating and durably storing it if missing.
pub fn own_key(keys: &Keys) -> Result<KeyPair, IdentityError> {
    if let Some(pem) = keys.member_key()? {
        return KeyPair::from_pem(&pem).map_err(|e| keys.damaged_member(e).into());
    }
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(CaError::from)?;
    keys.member_key_write(&key.serialize_pem())?;
    Ok(key)
}

/// SHA-256 of the key's SubjectPublicKeyInfo, as recorded in the log.
pub fn key_sha256(key: &KeyPair) -> [u8; 32] {
    Sha256::digest(key.subject_public_key_info()).into()
}

/// Stores this cluster member's certificate.
pub fn certificate_write(keys: &Keys, der: &[u8]) -> Result<(), IdentityError> {
    Ok(keys.member_pem_write(&pem::encode("CERTIFICATE", der))?)
}

/// Loads this cluster member's certificate without checking it.
pub fn load_certificate(keys: &Keys) -> Result<Option<CertificateDer<'static>>, IdentityError> {
    Ok(keys.member_pem()?.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok()))
}

/// The result of checking a certificate against this cluster member's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateStatus {
    /// Matches and is currently valid.
    Valid(MemberPeer),
    /// Matches but is not yet valid by the local clock.
    NotYetValid,
    /// Matches but has expired.
    Expired,
    /// Belongs to another CA, cluster member or key.
    Mismatch,
}

/// Checks that this CA signed the certificate for this cluster member and key, and that it is
/// currently valid.
pub fn check_certificate(
    ca: &Ca,
    der: &[u8],
    member: u64,
    key: &KeyPair,
    now_ms: u64,
) -> CertificateStatus {
    let own = member_read(der)
        .filter(|p| ca.signed(der) && p.member == member && p.key_sha256 == key_sha256(key));
    match own {
        None => CertificateStatus::Mismatch,
        Some(p) if now_ms < p.not_before_ms => CertificateStatus::NotYetValid,
        Some(p) if now_ms >= p.not_after_ms => CertificateStatus::Expired,
        Some(p) => CertificateStatus::Valid(p),
    }
}

/// Loads the cluster member's certificate from keys/, if it matches and is currently valid.
fn stored(
    keys: &Keys,
    ca: &Ca,
    member: u64,
    key: &KeyPair,
    now_ms: u64,
) -> Result<Option<StoredCertificate>, IdentityError> {
    let der = load_certificate(keys)?;
    Ok(der.and_then(|der| match check_certificate(ca, &der, member, key, now_ms) {
        CertificateStatus::Valid(p) => {
            let is_current = now_ms + MEMBER_LIFETIME_MS / 3 < p.not_after_ms && ca.signs(&der);
            Some(StoredCertificate { der, is_current, votes: p.votes })
        }
        CertificateStatus::NotYetValid
        | CertificateStatus::Expired
        | CertificateStatus::Mismatch => None,
    }))
}

struct StoredCertificate {
    der: CertificateDer<'static>,
    /// False in the last third of its lifetime, or after a CA rotation.
    is_current: bool,
    /// The certificate marks a voter.
    votes: bool,
}

/// Returns true if the certificate needs renewal. `signs` means that this cluster member has the CA
/// key, so it needs a voter's certificate.
pub fn is_renewal_due(
    keys: &Keys,
    ca: &Ca,
    signs: bool,
    member: u64,
    now_ms: u64,
) -> Result<bool, IdentityError> {
    let stored = stored(keys, ca, member, &own_key(keys)?, now_ms)?;
    Ok(!stored.is_some_and(|stored| stored.is_current && (stored.votes || !signs)))
}

/// Returns the cluster member's certificate with its key and chain. With the CA key, issues a new
/// one if no matching voter's certificate exists or two thirds of its lifetime have passed. Without
/// the CA key, uses the stored one until it expires.
pub fn certified(
    keys: &Keys,
    ca: &Ca,
    signer: Option<&Signer>,
    member: u64,
    now_ms: u64,
) -> Result<Arc<CertifiedKey>, IdentityError> {
    let key = own_key(keys)?;
    let stored = stored(keys, ca, member, &key, now_ms)?;
    let leaf = match (stored, signer) {
        (Some(stored), None) => stored.der,
        (Some(stored), Some(_)) if stored.is_current && stored.votes => stored.der,
        (_, Some(signer)) => {
            let issued = signer.voter(member, &key, now_ms)?;
            certificate_write(keys, &issued)?;
            issued
        }
        (None, None) => return Err(IdentityError::Expired),
    };
    Ok(ca.chain(leaf, &key)?)
}

#[cfg(test)]
mod tests {
    use crate::security::ca::generate_ca;
    use crate::security::identity::*;

    const NOW: u64 = 1_700_000_000_000;

    #[test]
    fn certificate_is_renewed_at_two_thirds_of_its_life_or_on_mismatch() {
        let dir = tempfile::tempdir().unwrap();
        let keys = Keys::open(dir.path()).unwrap();
        let ca = |()| {
            let (key, der) = generate_ca(NOW).unwrap();
            Signer::open(&key, Arc::new(Ca::read(&der).unwrap())).unwrap()
        };
        let (ours, theirs) = (ca(()), ca(()));
        let leaf = |ca: &Signer, member, now| {
            certified(&keys, ca.ca(), Some(ca), member, now).unwrap().cert[0].clone()
        };
        let follows = |now| certified(&keys, ours.ca(), None, 3, now);
        assert_eq!(follows(NOW).unwrap_err().code(), "certificate_ended");
        let first = leaf(&ours, 3, NOW);
        assert_eq!(leaf(&ours, 3, NOW + MEMBER_LIFETIME_MS / 2), first);
        // Without the CA key, the certificate is used as long as it is valid.
        assert!(!is_renewal_due(&keys, ours.ca(), true, 3, NOW + MEMBER_LIFETIME_MS / 2).unwrap());
        assert!(
            is_renewal_due(&keys, ours.ca(), true, 3, NOW + MEMBER_LIFETIME_MS * 2 / 3).unwrap()
        );
        assert_eq!(follows(NOW + MEMBER_LIFETIME_MS - 1).unwrap().cert[0], first);
        assert_eq!(follows(NOW + MEMBER_LIFETIME_MS).unwrap_err().code(), "certificate_ended");
        let second = leaf(&ours, 3, NOW + MEMBER_LIFETIME_MS * 2 / 3);
        assert_ne!(second, first);
        let id = member_read(&second).unwrap();
        assert_eq!(
            (id.member, id.key_sha256),
            (3, member_read(&first).unwrap().key_sha256),
            "the key stays"
        );
        let now = NOW + MEMBER_LIFETIME_MS * 2 / 3;
        assert_ne!(leaf(&ours, 4, now), second, "another member's");
        assert_ne!(leaf(&theirs, 4, now), leaf(&ours, 4, now), "another CA's");
        let key = own_key(&keys).unwrap();
        let fit = |member, now| check_certificate(ours.ca(), &second, member, &key, now);
        assert_eq!(fit(3, now), CertificateStatus::Valid(id));
        // A certificate that a voter signed for it as a learner is not a voter's certificate.
        assert!(id.votes);
        certificate_write(&keys, &ours.member(3, &key, now).unwrap()).unwrap();
        assert!(!member_read(&follows(now).unwrap().cert[0]).unwrap().votes);
        let is_renewal_due = |signs| is_renewal_due(&keys, ours.ca(), signs, 3, now).unwrap();
        assert!(is_renewal_due(true) && !is_renewal_due(false));
        assert!(member_read(&leaf(&ours, 3, now)).unwrap().votes);
        // A certificate from a host whose clock is ahead.
        assert_eq!(
            (fit(3, NOW), fit(3, now + MEMBER_LIFETIME_MS), fit(4, now)),
            (
                CertificateStatus::NotYetValid,
                CertificateStatus::Expired,
                CertificateStatus::Mismatch
            )
        );
        assert_eq!(
            check_certificate(theirs.ca(), &second, 3, &key, now),
            CertificateStatus::Mismatch
        );
        assert_eq!(
            check_certificate(ours.ca(), &second, 3, &KeyPair::generate().unwrap(), now),
            CertificateStatus::Mismatch
        );
        keys.member_pem_write("nonsense").unwrap();
        assert_eq!(member_read(&leaf(&ours, 4, now)).unwrap().member, 4);
        keys.member_key_write("nonsense").unwrap();
        assert!(
            certified(&keys, ours.ca(), Some(&ours), 4, now)
                .unwrap_err()
                .to_string()
                .contains("member.key is damaged")
        );
    }
}
