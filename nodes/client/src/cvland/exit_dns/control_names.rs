//! The names of controllers, relays and the proxy. A machine needs them to find its exit node, so the network's own DNS server
//! always resolves them.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum number of names, before search domains are appended.
const NAMES_MAX: usize = 64;
/// Maximum length of a name and of a label (RFC 1035, 2.3.4).
const NAME_LENGTH_MAX: usize = 253;
const LABEL_LENGTH_MAX: usize = 63;

/// Returns the DNS names among `hosts`: sorted, in lower case and without a trailing dot.
pub(super) fn normalize(hosts: &[String]) -> Vec<String> {
    let names = hosts.iter().map(|host| host.trim_end_matches('.').to_ascii_lowercase());
    let names = names.filter(|name| is_valid(name) && name.parse::<IpAddr>().is_err());
    BTreeSet::from_iter(names.take(NAMES_MAX)).into_iter().collect()
}

/// Adds the names that a resolver derives with its search list. It may try those first, and would wait for an exit node that
/// is away.
pub(super) fn with_search_domains(names: &[String], search: &[String]) -> Vec<String> {
    let expanded =
        names.iter().flat_map(|name| search.iter().map(move |domain| format!("{name}.{domain}")));
    names.iter().cloned().chain(expanded.filter(|name| is_valid(name))).collect()
}

fn is_valid(name: &str) -> bool {
    let is_label = |label: &str| (1..=LABEL_LENGTH_MAX).contains(&label.len());
    name.len() <= NAME_LENGTH_MAX && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dns_names_are_kept_and_expanded() {
        let hosts =
            ["Ctl.Example.", "192.0.2.1", "2001:db8::1", "", "a..b", "ctl.example", "proxy"];
        let names = normalize(&hosts.map(str::to_owned));
        assert_eq!(
            with_search_domains(&names, &["lan".into(), "x".repeat(64)]),
            ["ctl.example", "proxy", "ctl.example.lan", "proxy.lan"]
        );
        let many: Vec<String> = (0..1_000).map(|n| format!("c{n}.example")).collect();
        assert_eq!(normalize(&many).len(), NAMES_MAX);
    }
}
