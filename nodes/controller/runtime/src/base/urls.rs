//! URLs that controllers advertise.

use std::net::IpAddr;
use url::{Host, Url};

/// The host of a URL: a name, or an address without brackets.
pub fn host_of(url: &str) -> Option<String> {
    Some(match Url::parse(url).ok()?.host()? {
        Host::Domain(name) => name.to_owned(),
        Host::Ipv4(address) => address.to_string(),
        Host::Ipv6(address) => address.to_string(),
    })
}

/// Returns true if the URL's host refers to the local machine only.
pub fn is_local(url: &str) -> bool {
    host_of(url).is_some_and(|host| {
        host == "localhost"
            || host.ends_with(".localhost")
            || host.parse::<IpAddr>().is_ok_and(|a| a.is_loopback() || a.is_unspecified())
    })
}

#[cfg(test)]
mod tests {
    use crate::base::urls::*;

    #[test]
    fn hosts() {
        for (url, host) in [
            ("https://cvlan.example.org", Some("cvlan.example.org")),
            ("https://10.1.2.3:8444", Some("10.1.2.3")),
            ("https://[fd00::1]:8444/", Some("fd00::1")),
            ("nonsense", None),
        ] {
            assert_eq!(host_of(url).as_deref(), host, "{url}");
        }
    }

    #[test]
    fn local_urls_are_recognised() {
        for (url, local) in [
            ("https://127.0.0.1:8444", true),
            ("https://localhost:8444", true),
            ("https://[::1]:8444", true),
            ("https://0.0.0.0:8444", true),
            ("https://10.1.2.3:8444", false),
            ("https://[fd00::1]:8444", false),
            ("https://cvlan.example.org", false),
        ] {
            assert_eq!(is_local(url), local, "{url}");
        }
    }
}
