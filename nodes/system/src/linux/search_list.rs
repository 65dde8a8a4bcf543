//! Reads the search list that resolvers append to a name; see resolv.conf(5).

use std::fs::{self, File};
use std::io::Read;

/// Maximum size of the resolv.conf that is read.
const FILE_MAX: u64 = 64 << 10;
/// Maximum number of search domains.
const DOMAINS_MAX: usize = 8;

/// The search domains, in lower case and without a trailing dot.
pub fn search_domains() -> Vec<String> {
    let mut bytes = Vec::new();
    // Without the file, resolvers use the host name's domain.
    let _ =
        File::open("/etc/resolv.conf").and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes));
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    parse(&String::from_utf8_lossy(&bytes), hostname.trim())
}

/// The last `search` or `domain` line applies.
fn parse(text: &str, hostname: &str) -> Vec<String> {
    let listed = text.lines().rev().find_map(|line| {
        let (keyword, domains) = line.split_once([' ', '\t'])?;
        matches!(keyword, "search" | "domain").then_some(domains)
    });
    let domains = listed.or(hostname.split_once('.').map(|(_, domain)| domain)).unwrap_or_default();
    let domains = domains.split_whitespace().map(|domain| domain.trim_end_matches('.'));
    domains
        .filter(|domain| !domain.is_empty())
        .take(DOMAINS_MAX)
        .map(str::to_ascii_lowercase)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_applies_and_the_host_name_is_the_default() {
        for (text, hostname, expected) in [
            ("domain a.example\nsearch\tLan. b.example\n# search c\n", "web.corp", "lan b.example"),
            ("nameserver 192.0.2.1\n", "web.corp.example", "corp.example"),
            ("search .\n", "web.corp", ""),
            ("", "web", ""),
        ] {
            assert_eq!(parse(text, hostname).join(" "), expected, "{text}");
        }
    }
}
