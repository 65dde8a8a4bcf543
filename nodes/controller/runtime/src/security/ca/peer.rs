//! Parses the identity in a certificate that TLS has verified.

use cvlan_core::id::{NodeId, VRouterId};
use std::net::IpAddr;
use uuid::Uuid;
use x509_parser::extensions::GeneralName;

/// The subject of a node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub node: NodeId,
    /// Start of validity, in milliseconds since 1970.
    pub not_before_ms: u64,
    /// End of validity, in milliseconds since 1970.
    pub not_after_ms: u64,
}

/// The contents of a listener's certificate.
pub struct Server {
    /// Host names and addresses, in certificate order.
    pub names: Vec<String>,
    pub key: Vec<u8>,
    /// Start of validity, in milliseconds since 1970.
    pub not_before_ms: u64,
    /// End of validity, in milliseconds since 1970.
    pub not_after_ms: u64,
}

/// A host in canonical form, for comparison.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// An IP address. IPv4-mapped IPv6 addresses are converted to IPv4.
    Address(IpAddr),
    /// A DNS name in lower case, without its final dot.
    Name(String),
}

impl Host {
    /// Parses a host, with or without brackets and a trailing dot.
    pub fn of(text: &str) -> Self {
        let text = text.strip_suffix('.').unwrap_or(text);
        let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
        match bare.parse::<IpAddr>() {
            Ok(address) => Self::Address(address.to_canonical()),
            Err(_) => Self::Name(text.to_ascii_lowercase()),
        }
    }
}

/// Parses a listener's certificate.
pub fn server_read(der: &[u8]) -> Option<Server> {
    let (_, cert) = x509_parser::parse_x509_certificate(der).ok()?;
    let san = cert.subject_alternative_name().ok()??;
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(v4) => Some(IpAddr::from(v4).to_string()),
            Err(_) => <[u8; 16]>::try_from(*bytes).ok().map(|v6| IpAddr::from(v6).to_string()),
        },
        _ => None,
    };
    let ms = |t: x509_parser::time::ASN1Time| {
        u64::try_from(t.timestamp()).unwrap_or_default().saturating_mul(1000)
    };
    let validity = cert.validity();
    Some(Server {
        names: san.value.general_names.iter().filter_map(name).collect(),
        key: cert.public_key().subject_public_key.data.to_vec(),
        not_before_ms: ms(validity.not_before),
        not_after_ms: ms(validity.not_after),
    })
}

/// The subject of a vrouter's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VRouterPeer {
    pub vrouter: VRouterId,
    /// End of validity, in milliseconds since 1970.
    pub not_after_ms: u64,
}

/// Parses a certificate; `None` unless its only subject alternative name is `node:UUID`.
pub fn peer_read(der: &[u8]) -> Option<Peer> {
    let (id, not_before_ms, not_after_ms) = subject(der, "node:")?;
    Some(Peer { node: NodeId(id), not_before_ms, not_after_ms })
}

/// Parses a certificate; `None` unless its only subject alternative name is `vrouter:UUID`.
pub fn vrouter_read(der: &[u8]) -> Option<VRouterPeer> {
    let (id, _, not_after_ms) = subject(der, super::vrouter::URI)?;
    Some(VRouterPeer { vrouter: VRouterId(id), not_after_ms })
}

/// The end of a certificate's validity, in milliseconds since 1970.
pub fn expiry_ms_of(der: &[u8]) -> Option<u64> {
    let (_, cert) = x509_parser::parse_x509_certificate(der).ok()?;
    u64::try_from(cert.validity().not_after.timestamp()).ok()?.checked_mul(1000)
}

/// Returns the id in the only subject alternative name, and the start and end of validity.
fn subject(der: &[u8], scheme: &str) -> Option<(Uuid, u64, u64)> {
    let (_, cert) = x509_parser::parse_x509_certificate(der).ok()?;
    let san = cert.subject_alternative_name().ok()??;
    let [GeneralName::URI(uri)] = san.value.general_names.as_slice() else { return None };
    let id = uri.strip_prefix(scheme)?.parse().ok()?;
    let ms = |t: x509_parser::time::ASN1Time| {
        u64::try_from(t.timestamp()).unwrap_or_default().saturating_mul(1000)
    };
    let validity = cert.validity();
    Some((id, ms(validity.not_before), ms(validity.not_after)))
}
