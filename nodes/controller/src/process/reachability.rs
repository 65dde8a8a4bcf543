//! Checks whether other hosts can reach a controller, and names the settings that would allow it.

use cvlan_runtime::base::urls::is_local;
use std::net::SocketAddr;

/// A listener and its advertised URLs.
pub struct AdvertisedListener<'a> {
    /// The flag that sets its listen address.
    pub listen_flag: &'static str,
    /// The flag that sets its URLs.
    pub advertise_flag: &'static str,
    /// The listen address.
    pub address: SocketAddr,
    /// The URLs advertised to users or machines.
    pub urls: &'a [String],
}

/// Returns the settings needed for other hosts to reach these listeners; empty if they already can.
/// A local proxy can reach a loopback listener.
pub fn missing_settings(ports: &[AdvertisedListener<'_>], has_proxy: bool) -> Vec<String> {
    let mut missing = Vec::new();
    for AdvertisedListener { listen_flag, advertise_flag, address, urls } in ports {
        let port = address.port();
        if address.ip().is_loopback() && !has_proxy {
            missing.push(format!("{listen_flag} 0.0.0.0:{port}"));
        }
        if urls.iter().all(|url| is_local(url)) {
            missing.push(format!("{advertise_flag} https://HOST:{port}"));
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use crate::process::reachability::*;

    #[test]
    fn settings_needed_for_remote_access_are_listed() {
        let (listen, advertise) = ("--listen 0.0.0.0:8443", "--advertise-api https://HOST:8443");
        for (address, url, has_proxy, missing) in [
            ("127.0.0.1:8443", "https://127.0.0.1:8443", false, vec![listen, advertise]),
            ("[::1]:8443", "https://c.example:8443", false, vec![listen]),
            ("127.0.0.1:8443", "https://c.example", true, vec![]),
            ("0.0.0.0:8443", "https://127.0.0.1:8443", false, vec![advertise]),
            ("0.0.0.0:8443", "https://c.example:8443", false, vec![]),
            ("192.0.2.1:8443", "https://192.0.2.1:8443", false, vec![]),
        ] {
            let port = AdvertisedListener {
                listen_flag: "--listen",
                advertise_flag: "--advertise-api",
                address: address.parse().unwrap(),
                urls: &[url.to_owned()],
            };
            assert_eq!(missing_settings(&[port], has_proxy), missing, "{address} {url}");
        }
    }
}
