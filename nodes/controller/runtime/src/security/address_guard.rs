//! HTTP clients for URLs that a tenant chooses. The guard keeps their requests out of the controller's own network.

use crate::base::causes::request_causes;
use crate::base::proxy;
use crate::base::task::spawn_blocking;
use crate::security::public_address::is_public;
use reqwest::{Certificate, Client};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::net::SocketAddr;
use url::{Host, Url};

/// The restrictions on connections to an issuer or to a webhook's receiver.
pub struct AddressGuard<'a> {
    /// PEM; replaces the system's trusted CAs unless it is empty.
    pub ca_certificate: &'a str,
    pub allows_private_addresses: bool,
}

/// It names at most the URL's origin.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    #[error("the controller does not connect to {origin}, because {cause}")]
    Refused { origin: String, cause: &'static str },
    #[error("{0}")]
    Unreachable(String),
}

impl AddressGuard<'_> {
    /// Builds a client that connects only to the checked addresses, so a second DNS response cannot redirect it.
    /// It follows no HTTP redirect.
    pub async fn build_client(&self, url: &Url) -> Result<Client, GuardError> {
        let failed = |error| GuardError::Unreachable(request_causes(error));
        let mut builder = proxy::client_builder().map_err(GuardError::Unreachable)?;

        // An unrestricted HTTPS request may use a proxy for names that this host cannot resolve.
        if !self.allows_private_addresses || url.scheme() != "https" {
            let addresses = resolve(url).await?;
            check_destination(url, &addresses, self.allows_private_addresses)?;
            if let Some(domain) = url.domain() {
                builder = builder.resolve_to_addrs(domain, &addresses);
            }
        }

        let pem = self.ca_certificate.as_bytes();
        if !pem.is_empty() || url.scheme() != "https" {
            builder = builder.tls_certs_only(Certificate::from_pem_bundle(pem).map_err(failed)?);
        }

        let builder = builder.redirect(reqwest::redirect::Policy::none()).user_agent("cvlan-api");
        // This reads the system's trusted CAs from disk.
        let client = spawn_blocking(|| builder.build()).await;
        client.map_err(|error| GuardError::Unreachable(error.to_string()))?.map_err(failed)
    }
}

/// A damaged certificate would otherwise fail only at the first connection.
pub fn check_certificates(pem: &str) -> Result<(), &'static str> {
    let mut roots = rustls::RootCertStore::empty();
    let mut certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
    if certificates.all(|certificate| certificate.is_ok_and(|der| roots.add(der).is_ok())) {
        return Ok(());
    }
    Err("the CA certificate is damaged; give the whole PEM file")
}

/// Reports a refusal early if the URL has an IP address. A name is checked only before a connection.
pub fn check_literal_address(url: &Url, allows_private: bool) -> Result<(), GuardError> {
    literal_address(url).map_or(Ok(()), |it| check_destination(url, &[it], allows_private))
}

fn literal_address(url: &Url) -> Option<SocketAddr> {
    let port = url.port_or_known_default().unwrap_or_default();
    match url.host()? {
        Host::Ipv4(address) => Some((address, port).into()),
        Host::Ipv6(address) => Some((address, port).into()),
        Host::Domain(_) => None,
    }
}

async fn resolve(url: &Url) -> Result<Vec<SocketAddr>, GuardError> {
    let Some(name) = url.domain() else { return Ok(Vec::from_iter(literal_address(url))) };
    let port = url.port_or_known_default().unwrap_or_default();
    let found = tokio::net::lookup_host((name, port)).await;
    Ok(found.map_err(|error| GuardError::Unreachable(error.to_string()))?.collect())
}

/// Plain HTTP is allowed only to private addresses.
fn check_destination(
    url: &Url,
    addresses: &[SocketAddr],
    allows_private: bool,
) -> Result<(), GuardError> {
    let is_private = !addresses.iter().any(|address| is_public(address.ip()));
    let cause = if addresses.is_empty() {
        "it has no address"
    } else if !allows_private && !addresses.iter().all(|address| is_public(address.ip())) {
        "its address is not public; a superadmin can allow private addresses for it"
    } else if url.scheme() != "https" && !(url.scheme() == "http" && is_private) {
        "it does not use HTTPS"
    } else {
        return Ok(());
    };
    Err(GuardError::Refused { origin: url.origin().ascii_serialization(), cause })
}

#[cfg(test)]
mod tests {
    use crate::security::address_guard::*;

    #[test]
    fn every_address_must_be_public_and_http_stays_private() {
        let (public, private) = ("11.0.0.1:443", "10.0.0.1:443");
        for (scheme, addresses, allows_private, is_allowed) in [
            ("https", &[public][..], false, true),
            ("https", &[public, private], false, false),
            ("https", &[], false, false),
            ("http", &[public], false, false),
            ("http", &[private], false, false),
            ("http", &[private, public], true, false),
            ("http", &[private], true, true),
        ] {
            let url = Url::parse(&format!("{scheme}://id.example")).unwrap();
            let addresses: Vec<_> = addresses.iter().map(|it| it.parse().unwrap()).collect();
            let result = check_destination(&url, &addresses, allows_private);
            assert_eq!(result.is_ok(), is_allowed, "{url} {addresses:?} {allows_private}");
        }
    }
}
