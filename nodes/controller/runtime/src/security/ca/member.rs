//! Cluster member certificates, with which controllers authenticate to each other as client and
//! server.

use crate::security::ca::{CaError, DAY_MS, SKEW_MS, Signer, params};
use rcgen::{ExtendedKeyUsagePurpose, KeyUsagePurpose, PublicKeyData, SanType};
use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use x509_parser::extensions::GeneralName;

/// Lifetime of a cluster member's certificate. It is renewed after two thirds of that.
pub const MEMBER_LIFETIME_MS: u64 = 90 * DAY_MS;
/// The server name shared by all cluster members. A joining controller does not know any id yet.
pub const ANY_MEMBER: &str = "member.cvlan.internal";
/// How far a voter's certificate is backdated, so that a voter whose clock is ahead is not locked
/// out. No check depends on the start of a member's certificate.
const VOTER_BACKDATE_MS: u64 = 30 * DAY_MS;
/// An extra name, present only in certificates of cluster members that hold the CA key, as all
/// voters do.
const VOTES: &str = "votes.member.cvlan.internal";
/// Prefix of the id in the certificate's only URI.
const URI: &str = "cvlan:member:";

/// The server name unique to cluster member `id`.
pub fn member_name(id: u64) -> String {
    format!("m{id}.{ANY_MEMBER}")
}

/// The subject of a cluster member's certificate, once TLS has verified it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberPeer {
    pub member: u64,
    /// SHA-256 of its SubjectPublicKeyInfo.
    pub key_sha256: [u8; 32],
    /// The member holds the CA key, so it may vote and become leader.
    pub votes: bool,
    /// Start of validity, in milliseconds since 1970.
    pub not_before_ms: u64,
    /// End of validity, in milliseconds since 1970.
    pub not_after_ms: u64,
}

impl Signer {
    /// Signs a certificate for another cluster member's key.
    pub fn member(
        &self,
        id: u64,
        key: &impl PublicKeyData,
        now_ms: u64,
    ) -> Result<CertificateDer<'static>, CaError> {
        self.member_with(
            &[],
            id,
            key,
            (now_ms.saturating_sub(SKEW_MS), now_ms + MEMBER_LIFETIME_MS),
        )
    }

    /// Signs a certificate for the voter that owns this signer.
    pub fn voter(
        &self,
        id: u64,
        key: &impl PublicKeyData,
        now_ms: u64,
    ) -> Result<CertificateDer<'static>, CaError> {
        self.member_with(
            &[VOTES],
            id,
            key,
            (now_ms.saturating_sub(VOTER_BACKDATE_MS), now_ms + MEMBER_LIFETIME_MS),
        )
    }

    fn member_with(
        &self,
        names: &[&str],
        id: u64,
        key: &impl PublicKeyData,
        (from_ms, to_ms): (u64, u64),
    ) -> Result<CertificateDer<'static>, CaError> {
        let mut params = params(&format!("cvlan member {id}"), from_ms, to_ms)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.subject_alt_names = vec![
            SanType::DnsName(member_name(id).as_str().try_into()?),
            SanType::DnsName(ANY_MEMBER.try_into()?),
            SanType::URI(format!("{URI}{id}").as_str().try_into()?),
        ];
        for name in names {
            params.subject_alt_names.push(SanType::DnsName((*name).try_into()?));
        }
        Ok(params.signed_by(key, &self.issuer)?.der().clone())
    }
}

/// Parses a certificate; `None` unless its only URI is `cvlan:member:ID`.
pub fn member_read(der: &[u8]) -> Option<MemberPeer> {
    let (_, cert) = x509_parser::parse_x509_certificate(der).ok()?;
    let san = cert.subject_alternative_name().ok()??;
    let mut uris = san.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    let (Some(uri), None) = (uris.next(), uris.next()) else { return None };
    let digits = uri.strip_prefix(URI)?;
    let member: u64 = digits.parse().ok()?;
    if member == 0 || member.to_string() != digits {
        return None;
    }
    let ms = |t: x509_parser::time::ASN1Time| {
        u64::try_from(t.timestamp()).unwrap_or_default().saturating_mul(1000)
    };
    let validity = cert.validity();
    let votes =
        san.value.general_names.iter().any(|name| matches!(name, GeneralName::DNSName(VOTES)));
    Some(MemberPeer {
        member,
        votes,
        key_sha256: Sha256::digest(cert.public_key().raw).into(),
        not_before_ms: ms(validity.not_before),
        not_after_ms: ms(validity.not_after),
    })
}

#[cfg(test)]
mod tests {
    use crate::security::ca::member::*;
    use crate::security::ca::{Ca, Csr, generate_ca, peer_read};
    use cvlan_core::id::NodeId;
    use rcgen::{CertificateParams, KeyPair};
    use rustls::pki_types::pem::PemObject;
    use std::sync::Arc;
    use uuid::Uuid;

    const NOW: u64 = 1_700_000_000_000;

    #[test]
    fn member_and_node_certificates_are_not_interchangeable() {
        let (key, der) = generate_ca(NOW).unwrap();
        let ca = Signer::open(&key, Arc::new(Ca::read(&der).unwrap())).unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let member = ca.member(7, &key, NOW).unwrap();
        let peer = member_read(&member).unwrap();
        assert_eq!(
            (peer.member, peer.votes, peer.not_after_ms),
            (7, false, NOW + MEMBER_LIFETIME_MS)
        );
        let voter = member_read(&ca.voter(7, &key, NOW).unwrap()).unwrap();
        let not_before_ms = NOW - 30 * DAY_MS;
        assert_eq!(
            voter,
            MemberPeer { votes: true, not_before_ms, ..peer },
            "good for who is hours behind"
        );
        let spki: [u8; 32] = Sha256::digest(key.subject_public_key_info()).into();
        assert_eq!(peer.key_sha256, spki);
        assert!(peer_read(&member).is_none());
        let (_, cert) = x509_parser::parse_x509_certificate(&member).unwrap();
        let usage = cert.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.client_auth && usage.server_auth && !usage.any);

        // Regardless of the name that a machine requests.
        let mut params = CertificateParams::new(vec![member_name(7), VOTES.to_owned()]).unwrap();
        params.subject_alt_names.push(SanType::URI("cvlan:member:7".try_into().unwrap()));
        let csr = Csr::read(&params.serialize_request(&key).unwrap().pem().unwrap()).unwrap();
        let node = ca.node(NodeId(Uuid::from_u128(7)), &csr, &[0; 32], NOW, 0).unwrap();
        let node = CertificateDer::from_pem_slice(node.as_bytes()).unwrap();
        assert!(peer_read(&node).is_some() && member_read(&node).is_none());
        assert!(member_read(ca.ca().der()).is_none() && member_read(b"nonsense").is_none());
    }

    #[test]
    fn member_id_must_be_canonical() {
        let key = KeyPair::generate().unwrap();
        for (uris, wanted) in [
            (vec!["cvlan:member:3"], Some(3)),
            (vec!["cvlan:member:03"], None),
            (vec!["cvlan:member:+3"], None),
            (vec!["cvlan:member:0"], None),
            (vec!["cvlan:member:"], None),
            (vec!["node:3"], None),
            (vec!["cvlan:member:3", "cvlan:member:4"], None),
        ] {
            let mut params = CertificateParams::default();
            params.subject_alt_names =
                uris.iter().map(|u| SanType::URI((*u).try_into().unwrap())).collect();
            let der = params.self_signed(&key).unwrap().der().clone();
            assert_eq!(member_read(&der).map(|p| p.member), wanted, "{uris:?}");
        }
    }
}
