//! The result of one step of the check, and the lookups whose failure is such a result.

use super::dns_client::{Resolver, Response, describe};
use cvlan_proto::v1::ZoneCheckStep;
use domain::base::iana::Rtype;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum number of addresses that are queried for one name server.
const ADDRESSES_MAX: usize = 8;
pub(super) const OTHER_RESOLVER: &str = "a superadmin can repeat the check with a public resolver: `cvlanctl tenant zone check --resolver ADDRESS`";

pub(super) const PASSED: &str = "passed";
pub(super) const FAILED: &str = "failed";
pub(super) const UNKNOWN: &str = "unknown";

/// The result of a step.
#[derive(Debug)]
pub(super) struct Finding {
    result: &'static str,
    detail: String,
    remedy: String,
}

impl Finding {
    pub fn passed(detail: impl Into<String>) -> Self {
        Self { result: PASSED, detail: detail.into(), remedy: String::new() }
    }

    pub fn failed(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { result: FAILED, detail: detail.into(), remedy: remedy.into() }
    }

    pub fn unknown(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { result: UNKNOWN, ..Self::failed(detail, remedy) }
    }

    pub fn into_step(self, kind: &str, server: String) -> ZoneCheckStep {
        let Self { result, detail, remedy } = self;
        ZoneCheckStep { kind: kind.to_owned(), server, result: result.to_owned(), detail, remedy }
    }
}

/// Queries the resolver, and requires a conclusive response.
pub(super) async fn resolve(
    resolver: &Resolver,
    name: &str,
    qtype: Rtype,
) -> Result<Response, Finding> {
    let cause = match resolver.query(name, qtype).await {
        Ok(response) if response.is_conclusive() => return Ok(response),
        Ok(response) => format!("answers {} for {name}", response.rcode),
        Err(error) => describe(&error),
    };
    Err(Finding::unknown(format!("{} {cause}", resolver.label), OTHER_RESOLVER))
}

pub(super) async fn resolve_addresses(
    resolver: &Resolver,
    name: &str,
) -> Result<Vec<IpAddr>, Finding> {
    let (ipv4, ipv6) =
        tokio::try_join!(resolve(resolver, name, Rtype::A), resolve(resolver, name, Rtype::AAAA))?;
    let remedy = format!(
        "give {name} an A record with the controller's public address at your DNS provider"
    );
    if ipv4.has_cname {
        return Err(Finding::failed(
            "the name is a CNAME, which a name server must not be (RFC 2181)",
            remedy,
        ));
    }
    let addresses = BTreeSet::from_iter(ipv4.addresses.into_iter().chain(ipv6.addresses));
    if addresses.is_empty() {
        return Err(Finding::failed("the name has no address", remedy));
    }
    if addresses.iter().any(IpAddr::is_loopback) {
        let detail =
            format!("{} returns a loopback address, probably from a hosts file", resolver.label);
        return Err(Finding::unknown(detail, OTHER_RESOLVER));
    }
    Ok(addresses.into_iter().take(ADDRESSES_MAX).collect())
}
