//! Validates the settings for external certificate authorities.

use crate::process::config::{Settings, URLS_MAX, parse_urls};
use crate::process::config_error::ConfigError;
use cvlan_runtime::security::acme::{AcmeSettings, INITIAL_RETRY_DELAY};
use cvlan_runtime::service::maintenance::certificates::step_ca::StepCaSettings;
use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};

/// Parses the ACME settings. ACME is disabled unless a domain is set.
pub fn parse_acme(set: &Settings) -> Result<Option<AcmeSettings>, ConfigError> {
    let Some(domains) = &set.acme_domain else {
        let others = [
            ("--acme-directory", set.acme_directory.is_some()),
            ("--acme-contact", set.acme_contact.is_some()),
            ("--acme-ca", set.acme_ca.is_some()),
            ("--acme-listen", set.acme_listen.is_some()),
        ];
        let orphan = others.into_iter().find(|(_, is_set)| *is_set);
        return orphan
            .map_or(Ok(None), |(flag, _)| Err(ConfigError::Requires(flag, "--acme-domain")));
    };
    let invalid = |flag, given: &str, detail| ConfigError::ExternalCa {
        flag,
        given: given.to_owned(),
        detail,
    };
    let Some(directory) = &set.acme_directory else {
        return Err(ConfigError::Requires("--acme-domain", "--acme-directory"));
    };
    if set.tls_cert.is_some() || set.tls_key.is_some() {
        return Err(ConfigError::TwoCertificates);
    }
    if domains.len() > URLS_MAX {
        return Err(invalid("--acme-domain", &domains.join(","), "specify at most 16 names"));
    }
    let name = |given: &String| match url::Host::parse(given.trim_end_matches('.')) {
        Ok(url::Host::Domain(name)) if !name.contains('*') => Ok(name),
        _ => Err(invalid(
            "--acme-domain",
            given,
            "expected a DNS name, such as vpn.example; addresses, ports and wildcards are not \
             supported",
        )),
    };
    let is_https = |url: &url::Url| url.scheme() == "https" && url.has_host();
    let url = url::Url::parse(directory).ok().filter(is_https).ok_or_else(|| {
        let detail = "expected the ACME server's directory URL, starting with https://";
        invalid("--acme-directory", directory, detail)
    })?;
    let contact = set.acme_contact.as_ref().map(|given| {
        let address = given.strip_prefix("mailto:").unwrap_or(given);
        let is_address = address.split_once('@').is_some_and(|(name, host)| {
            !name.is_empty() && !host.is_empty() && !address.contains([' ', ',', '?'])
        });
        match is_address {
            true => Ok(format!("mailto:{address}")),
            false => Err(invalid("--acme-contact", given, "expected a single e-mail address")),
        }
    });
    Ok(Some(AcmeSettings {
        names: domains.iter().map(name).collect::<Result<_, _>>()?,
        directory: url.to_string(),
        contact: contact.transpose()?,
        ca: set.acme_ca.clone(),
        listen: set.acme_listen.unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, 80).into()),
        initial_retry_delay: INITIAL_RETRY_DELAY,
    }))
}

/// Parses the settings of the external CA for machines. Its root is pinned by fingerprint, because
/// no system trust store has it.
pub fn parse_step_ca(set: &Settings) -> Result<Option<StepCaSettings>, ConfigError> {
    let Settings { step_ca, step_ca_root, step_ca_provisioner, .. } = set;
    let (url, root, provisioner) = match (step_ca, step_ca_root, step_ca_provisioner) {
        (None, None, None) => return Ok(None),
        (Some(url), Some(root), Some(provisioner)) => (url, root, provisioner),
        (Some(_), _, _) => return Err(ConfigError::Requires("--step-ca", "--step-ca-root")),
        (None, Some(_), _) => return Err(ConfigError::Requires("--step-ca-root", "--step-ca")),
        (None, None, Some(_)) => {
            return Err(ConfigError::Requires("--step-ca-provisioner", "--step-ca"));
        }
    };
    let invalid = |flag, given: &str, detail| {
        Err(ConfigError::ExternalCa { flag, given: given.to_owned(), detail })
    };
    let Ok([url]) = <[String; 1]>::try_from(parse_urls("--step-ca", vec![url.clone()])?) else {
        return invalid("--step-ca", url, "expected https://HOST:PORT");
    };
    let hex = root.strip_prefix("sha256:").unwrap_or(root).replace(':', "");
    let mut root_sha256 = [0; 32];
    if hex::decode_to_slice(hex, &mut root_sha256).is_err() {
        let detail = "expected the 64 hex digits that `step certificate fingerprint` prints";
        return invalid("--step-ca-root", root, detail);
    }
    Ok(Some(StepCaSettings { url, root_sha256, provisioner: provisioner.clone() }))
}

/// Parses `--dns-listen`. An address without a port has port 53.
pub(super) fn parse_dns_listen(given: &[String]) -> Result<Vec<SocketAddr>, ConfigError> {
    let parse = |text: &String| {
        let without_port =
            || text.trim_matches(['[', ']']).parse().map(|address| SocketAddr::new(address, 53));
        text.parse().or_else(|_| without_port()).map_err(|_| ConfigError::ExternalCa {
            flag: "--dns-listen",
            given: text.clone(),
            detail: "expected an IP address of this host, such as 203.0.113.5 or [2001:db8::5]:53",
        })
    };
    let addresses = given.iter().map(parse).collect::<Result<BTreeSet<SocketAddr>, _>>()?;
    let is_needed = |address: &SocketAddr| !addresses.iter().any(|it| covers(*it, *address));
    Ok(addresses.iter().copied().filter(is_needed).collect())
}

/// Returns true if the wildcard's socket also serves another address, which then cannot be bound. `[::]` has both families.
fn covers(wildcard: SocketAddr, address: SocketAddr) -> bool {
    wildcard != address
        && wildcard.ip().is_unspecified()
        && wildcard.port() == address.port()
        && (wildcard.is_ipv6() || address.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_servers_addresses_do_not_conflict_with_each_other() {
        for (given, expected) in [
            ("192.0.2.1,192.0.2.1:53,[2001:db8::5]", "192.0.2.1:53,[2001:db8::5]:53"),
            ("0.0.0.0,::", "[::]:53"),
            ("0.0.0.0,192.0.2.1,192.0.2.1:54,::1", "0.0.0.0:53,192.0.2.1:54,[::1]:53"),
        ] {
            let texts = Vec::from_iter(given.split(',').map(str::to_owned));
            let addresses = parse_dns_listen(&texts).unwrap();
            let found = Vec::from_iter(addresses.iter().map(SocketAddr::to_string));
            assert_eq!(found.join(","), expected);
        }
    }
}
