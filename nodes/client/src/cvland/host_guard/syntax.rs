//! Fragments of nftables scripts.

use std::net::IpAddr;

pub(super) fn chain(name: &str, rules: &[String]) -> String {
    format!("  chain {name} {{\n    {}\n  }}\n", rules.join("\n    "))
}

pub(super) fn family(address: IpAddr) -> &'static str {
    if address.is_ipv6() { "ip6" } else { "ip" }
}

pub(super) fn accept_on(selector: &str, names: impl IntoIterator<Item: AsRef<str>>) -> Vec<String> {
    let names = names.into_iter().filter_map(|name| quoted(name.as_ref()));
    names.map(|name| format!("{selector} {name} accept")).collect()
}

/// Returns `None` for a name with a character that nft cannot escape.
fn quoted(name: &str) -> Option<String> {
    (!name.contains(['"', '\\'])).then(|| format!("\"{name}\""))
}
