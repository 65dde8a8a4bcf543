//! Warnings about listen addresses and advertised URLs that are accepted, but cannot work.

use crate::process::config::Options;
use std::net::{IpAddr, SocketAddr};

/// Returns a warning for each unusable URL, and for each pair of listeners on one port.
pub fn check_addresses(options: &Options) -> Vec<String> {
    let mut warnings = Vec::new();
    for (flag, urls) in
        [("--advertise-api", &options.advertise_api), ("--advertise-node", &options.advertise_node)]
    {
        for url in urls {
            warnings.extend(url_mistake(url).map(|mistake| format!("{flag} {url}: {mistake}")));
        }
    }
    let listeners = [
        ("--listen", options.listen),
        ("--node-listen", options.node_listen),
        ("--metrics-listen", options.metrics_listen),
        ("--cluster-listen", options.cluster_listen),
    ];
    for (index, (flag, address)) in listeners.into_iter().enumerate() {
        for (other_flag, other) in listeners.into_iter().skip(index + 1) {
            if occupies(address, other) || occupies(other, address) {
                warnings.push(format!(
                    "{flag} {address} and {other_flag} {other} use the same port, so cvlan-api \
                     cannot start; give each listener its own port"
                ));
            }
        }
    }
    warnings
}

fn url_mistake(url: &str) -> Option<&'static str> {
    let uri: http::Uri = url.parse().ok()?;
    let host = uri.host()?;
    // `Uri` reports an invalid port as an absent one.
    let has_port = !url.ends_with(host);
    if has_port && matches!(uri.port_u16(), None | Some(0)) {
        return Some(
            "the port is invalid, so clients may fail to connect; use a port from 1 to 65535",
        );
    }
    let address: IpAddr = host.trim_start_matches('[').trim_end_matches(']').parse().ok()?;
    address.is_unspecified().then_some(
        "other hosts cannot connect to a wildcard address; use this controller's name or address",
    )
}

/// Port 0 selects any free port, and the IPv6 wildcard includes IPv4.
fn occupies(listener: SocketAddr, other: SocketAddr) -> bool {
    let is_covered = listener.ip().is_unspecified() && (listener.is_ipv6() || other.is_ipv4());
    listener.port() != 0 && listener.port() == other.port() && (is_covered || listener == other)
}

#[cfg(test)]
mod tests {
    use super::check_addresses;
    use crate::process::config::Settings;

    #[test]
    fn unusable_addresses_are_accepted_with_a_warning() {
        for (listen, url, expected) in [
            ("127.0.0.1:8444", "https://c.example", ""),
            ("127.0.0.2:8443", "https://[fd00::1]", ""),
            ("127.0.0.1:0", "https://[fd00::1]:8444", ""),
            ("127.0.0.1:8444", "https://127.0.0.1:84444", "the port is invalid"),
            ("127.0.0.1:8444", "https://0.0.0.0:8444", "wildcard"),
            ("127.0.0.1:8444", "https://[::]:8444", "wildcard"),
            ("127.0.0.1:8443", "https://c.example", "the same port"),
            ("0.0.0.0:9443", "https://c.example", "--metrics-listen"),
        ] {
            let settings = Settings {
                node_listen: Some(listen.parse().unwrap()),
                advertise_node: Some(vec![url.to_owned()]),
                ..Settings::default()
            };
            let text = check_addresses(&settings.options().unwrap()).concat();
            assert_eq!(text.is_empty(), expected.is_empty(), "{listen} {url}: {text}");
            assert!(text.contains(expected), "{listen} {url}: {text}");
        }
    }
}
