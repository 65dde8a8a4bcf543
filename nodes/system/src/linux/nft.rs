//! Programs the kernel's packet filter through `nft`. Debian and Fedora ship it, Alpine packages
//! it, and it reads the familiar syntax of `nft list ruleset`.

use crate::packet_filter::{Attempt, BlockingRules, Families, PacketFilter};
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

/// Timeout for `nft`. The kernel may have to load modules first.
const NFT_TIMEOUT: Duration = Duration::from_secs(10);
/// Directories searched for `nft` in addition to PATH.
const SEARCH_DIRS: &str = "/usr/sbin:/sbin";

/// Why the rules could not be applied or read.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    #[error("nft not found; install the nftables package")]
    Missing,
    #[error(
        "cvland lacks permission to set packet filter rules; run it as root or through its \
         systemd unit"
    )]
    Forbidden,
    /// Any other failure, most likely missing kernel support.
    #[error(
        "nft: {0}; the kernel needs nftables with the modules nft_ct, nft_chain_nat and nft_masq"
    )]
    Failed(String),
}

impl From<io::Error> for FilterError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Missing,
            io::ErrorKind::PermissionDenied => Self::Forbidden,
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// A table of the family `inet`.
pub struct FilterTable(String);

impl FilterTable {
    /// Refers to the table with this name, which need not exist.
    pub fn new(name: String) -> Self {
        Self(name)
    }

    pub fn name(&self) -> &str {
        &self.0
    }
}

impl PacketFilter for FilterTable {
    async fn apply(&self, text: &str) -> Result<(), FilterError> {
        run(&["-f", "-"], text).await.map(drop)
    }

    async fn rules(&self) -> Result<String, FilterError> {
        let text = run(&["-s", "-t", "list", "table", "inet", &self.0], "").await?;
        Ok(without_counts(&text))
    }

    async fn foreign_rules(&self) -> Result<String, FilterError> {
        let text = run(&["-s", "list", "ruleset"], "").await?;
        Ok(without_own_tables(&text))
    }

    async fn names(&self, set: &str) -> Result<Vec<String>, FilterError> {
        let items = listed(&run(&["-j", "list", "set", "inet", &self.0, set], "").await?)?;
        let elements = items.into_iter().filter_map(|item| item.set).flat_map(|set| set.elem);
        // An element with a timeout is an object.
        let name = |element: Value| {
            element.pointer("/elem/val").unwrap_or(&element).as_str().map(str::to_owned)
        };
        Ok(elements.filter_map(name).collect())
    }

    async fn counters(&self) -> Result<BTreeMap<String, u64>, FilterError> {
        let items = listed(&run(&["-j", "list", "counters", "table", "inet", &self.0], "").await?)?;
        let counters = items.into_iter().filter_map(|item| item.counter);
        Ok(counters.map(|counter| (counter.name, counter.packets)).collect())
    }

    async fn attempts(&self, remembered: Duration) -> Result<Vec<Attempt>, FilterError> {
        let items = listed(&run(&["-j", "list", "table", "inet", &self.0], "").await?)?;
        let elements = items.into_iter().filter_map(|item| item.set).flat_map(|set| set.elem);
        Ok(elements.filter_map(|element| attempt(&element, remembered)).collect())
    }

    async fn find_blocking_rules(
        &self,
        ifname: &str,
        ranges: &[IpNet],
        families: Families,
    ) -> Option<BlockingRules> {
        for chain in chains().await.unwrap_or_default() {
            if !chain.drops_forwarded(families) {
                continue;
            }
            let listed = run(&["-s", "list", "table", &chain.family, &chain.table], "").await;
            let text = listed.unwrap_or_default();
            // Rules that mention the CVLAN are the administrator's explicit choice.
            if !mentions_cvlan(&text, ifname, ranges) {
                let advice = chain.advice(&text, ifname);
                return Some(BlockingRules { families: chain.families(), advice });
            }
        }
        None
    }
}

/// Returns true if the rules name the device, also by a wildcard, or addresses inside one of the ranges. An address in
/// a chain for the host's own traffic says nothing about forwarding.
fn mentions_cvlan(rules: &str, ifname: &str, ranges: &[IpNet]) -> bool {
    rules.split("chain ").any(|chain| {
        let name = chain.split(' ').next().unwrap_or_default().to_ascii_lowercase();
        let is_local = name.contains("input") || name.contains("output");
        chain_mentions_cvlan(chain, ifname, if is_local { &[] } else { ranges })
    })
}

fn chain_mentions_cvlan(chain: &str, ifname: &str, ranges: &[IpNet]) -> bool {
    chain.split([' ', '\t', '\n', ',']).any(|word| {
        if let Some(name) = word.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            return name
                .strip_suffix('*')
                .map_or(name == ifname, |start| ifname.starts_with(start));
        }
        let prefix = word.parse::<IpNet>().or_else(|_| word.parse::<IpAddr>().map(IpNet::from));
        prefix.is_ok_and(|prefix| ranges.iter().any(|range| range.contains(&prefix)))
    })
}

/// If ufw or firewalld is active and has no rule for the device, returns the command that opens it permanently.
pub async fn find_closed_firewall(ifname: &str) -> Option<String> {
    let list = async |what: &str| run(&["-s", "-t", "list", what], "").await.unwrap_or_default();
    let device = format!("\"{ifname}\"");

    let firewalld = list("table inet firewalld").await;
    if !firewalld.is_empty() && !firewalld.contains(&device) {
        return Some(format!(
            "firewall-cmd --permanent --zone=trusted --add-interface={ifname} && firewall-cmd --reload"
        ));
    }

    let input = list("chain ip filter INPUT").await;
    let is_closed = input.contains("policy drop")
        && input.contains("ufw-before-input")
        && !list("chain ip filter ufw-user-input").await.contains(&device);
    is_closed.then(|| format!("ufw allow in on {ifname}"))
}

/// A base or regular chain, as listed by `nft -j`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Chain {
    family: String,
    table: String,
    name: String,
    hook: String,
    policy: String,
}

impl Chain {
    /// The IP families that traverse the chain; none for a bridge chain.
    fn families(&self) -> Families {
        let is = |names: [&str; 2]| names.contains(&self.family.as_str());
        Families { ipv4: is(["ip", "inet"]), ipv6: is(["ip6", "inet"]) }
    }

    fn drops_forwarded(&self, wanted: Families) -> bool {
        let Families { ipv4, ipv6 } = self.families();
        let is_wanted = ipv4 && wanted.ipv4 || ipv6 && wanted.ipv6;
        self.hook == "forward" && self.policy == "drop" && is_wanted
    }

    /// Describes how the chain drops the device's packets, and the fix. `table` is the text of the
    /// chain's table.
    fn advice(&self, table: &str, ifname: &str) -> String {
        let Self { family, table: of, name, .. } = self;
        // iptables chains have upper-case names. Docker provides DOCKER-USER for administrators and
        // does not modify it.
        let chain = if table.contains("DOCKER-USER") { "DOCKER-USER" } else { name.as_str() };
        let program = if family == "ip6" { "ip6tables" } else { "iptables" };
        let rule = |option: &str| match name.as_str() {
            "FORWARD" if table.contains("-user-forward") => {
                let direction = if option == "i" { "in" } else { "out" };
                format!("ufw route allow {direction} on {ifname}")
            }
            "FORWARD" => format!("{program} -I {chain} -{option} {ifname} -j ACCEPT"),
            name => format!("nft insert rule {family} {of} {name} {option}ifname {ifname} accept"),
        };
        format!(
            "the router's firewall drops forwarded packets (chain {name} in table {family} \
             {of}); accept packets from and to {ifname} with `{}` and `{}`",
            rule("i"),
            rule("o")
        )
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Counter {
    name: String,
    packets: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Set {
    elem: Vec<Value>,
}

#[derive(Deserialize)]
struct Listed {
    nftables: Vec<Item>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Item {
    chain: Option<Chain>,
    set: Option<Set>,
    counter: Option<Counter>,
}

/// Removes all of `cvland`'s tables from the ruleset text. Some of their sets change with the host's traffic.
fn without_own_tables(rules: &str) -> String {
    let mut is_own = false;
    let others = rules.lines().filter(|line| {
        if line.starts_with("table ") {
            is_own = line.starts_with("table inet cvlan-");
        }
        !is_own
    });
    others.collect::<Vec<_>>().join("\n")
}

/// Newer versions of `nft` print a set's element count after its size.
fn without_counts(text: &str) -> String {
    let lines = text.lines().map(|line| line.split("\t# count ").next().unwrap_or(line));
    lines.collect::<Vec<_>>().join("\n")
}

/// An element starts with the machine's address, followed by the host's.
fn attempt(element: &Value, remembered: Duration) -> Option<Attempt> {
    let element = element.get("elem")?;
    let key = element.pointer("/val/concat")?;
    let host = key.get(1)?.as_str()?.parse().ok()?;
    let left = element.get("expires").and_then(Value::as_u64).unwrap_or_default();
    let age = remembered.saturating_sub(Duration::from_secs(left));
    Some(Attempt { name: key.to_string(), host, age })
}

/// All chains of all tables.
async fn chains() -> Result<Vec<Chain>, FilterError> {
    let items = listed(&run(&["-j", "list", "chains"], "").await?)?;
    Ok(items.into_iter().filter_map(|item| item.chain).collect())
}

fn listed(json: &str) -> Result<Vec<Item>, FilterError> {
    let listed: Result<Listed, _> = serde_json::from_str(json);
    listed.map(|listed| listed.nftables).map_err(|error| FilterError::Failed(error.to_string()))
}

pub(super) async fn run(args: &[&str], input: &str) -> Result<String, FilterError> {
    let path = std::env::var("PATH").unwrap_or_default();
    // Clear the rest of the environment, which may contain a proxy password.
    let mut child = Command::new("nft")
        .args(args)
        .env_clear()
        .env("PATH", format!("{path}:{SEARCH_DIRS}"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let finished = async {
        if let Some(mut stdin) = child.stdin.take() {
            // If `nft` exits early, its stderr gives the reason.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = timeout(NFT_TIMEOUT, finished)
        .await
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(parse_error(&String::from_utf8_lossy(&output.stderr)))
}

/// Parses `nft`'s stderr. The first line has the script position, followed by the error.
fn parse_error(text: &str) -> FilterError {
    if text.contains("Operation not permitted") {
        return FilterError::Forbidden;
    }
    let line = text.lines().next().unwrap_or_default();
    let why = line.rsplit_once("Error: ").map_or(line, |(_, why)| why);
    FilterError::Failed(if why.is_empty() {
        "failed without an error message".to_owned()
    } else {
        why.to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_include_a_remedy() {
        for (text, expected) in [
            ("Operation not permitted (you must be root)", "run it as root"),
            ("netlink: Error: cache initialization failed: Operation not permitted", "as root"),
            (
                "/dev/stdin:3:1-9: Error: Could not process rule: No such file or directory\ntable",
                "nft: Could not process rule: No such file or directory; the kernel needs",
            ),
            ("", "nft: failed without an error message"),
        ] {
            assert!(parse_error(text).to_string().contains(expected), "{}", parse_error(text));
        }
        let missing = FilterError::from(io::Error::from(io::ErrorKind::NotFound));
        assert!(missing.to_string().contains("install the nftables package"));
    }

    #[test]
    fn table_text_is_independent_of_dynamic_elements() {
        let text = |count: &str| format!("\tset pings_ip {{\n\t\tsize 512{count}\n\t}}");
        assert_eq!(without_counts(&text("\t# count 7")), text(""));
    }

    #[test]
    fn rules_of_others_are_compared_without_those_of_cvland() {
        let rules = |mine: &str, other: &str| {
            format!(
                "table ip filter {{\n{other}\n}}\ntable inet cvlan-1 {{\n{mine}\n}}\n\
                 table inet cvlan-host-1 {{\n{mine}\n}}\ntable ip nat {{\n}}"
            )
        };
        let text = |mine, other| without_own_tables(&rules(mine, other));
        assert_eq!(text("a", "drop"), text("b", "drop"));
        assert_ne!(text("a", "drop"), text("a", "accept"));
        assert!(text("a", "drop").contains("table ip nat"));
    }

    #[test]
    fn chain_blocks_only_packets_of_its_family() {
        for (family, hook, policy, expected) in [
            ("ip", "forward", "drop", [true, false]),
            ("ip6", "forward", "drop", [false, true]),
            ("inet", "forward", "drop", [true, true]),
            ("bridge", "forward", "drop", [false, false]),
            ("ip", "forward", "accept", [false, false]),
            ("ip", "input", "drop", [false, false]),
        ] {
            let (family, hook, policy) = (family.into(), hook.into(), policy.into());
            let chain = Chain { family, hook, policy, ..Chain::default() };
            let drops = [(true, false), (false, true)]
                .map(|(ipv4, ipv6)| chain.drops_forwarded(Families { ipv4, ipv6 }));
            assert_eq!(drops, expected, "{chain:?}");
        }
    }

    #[test]
    fn rules_mention_the_cvlan_by_device_or_by_address() {
        let ranges = ["10.20.0.2/24", "fd20::2/64"].map(|text| text.parse::<IpNet>().unwrap());
        for (rules, expected) in [
            ("iifname \"cvlan0\" accept", true),
            ("iifname { \"cvlan0\", \"lo\" } accept", true),
            ("iifname \"cvlan*\" accept", true),
            ("ip saddr 10.20.0.0/24 accept", true),
            ("ip saddr { 10.20.0.7, 192.0.2.1 } accept", true),
            ("ip6 saddr fd20::/64 accept", true),
            ("chain ufw-user-input { ip saddr 10.20.0.0/24 accept }", false),
            ("iifname { \"cvlan1\", \"br-*\" } accept", false),
            ("ip saddr { 10.0.0.0/8, 172.17.0.2 } accept", false),
        ] {
            assert_eq!(mentions_cvlan(rules, "cvlan0", &ranges), expected, "{rules}");
        }
    }

    #[test]
    fn attempts_are_the_elements_that_a_packet_has_added() {
        let text = r#"{"nftables": [{"set": {"name": "switched_on", "elem": ["eth0"]}}, {"set": {"name": "pings_ip"}},
            {"set": {"name": "connections_ip", "timeout": 15, "elem": [
                {"elem": {"val": {"concat": ["10.20.0.2", "192.168.1.9", 443]}, "expires": 4}}]}},
            {"set": {"name": "pings_ip6", "elem": [{"elem": {"val": {"concat": ["fd20::2", "fd01::9"]}}}]}},
            {"rule": {"family": "inet", "expr": []}}]}"#;
        let sets = listed(text).unwrap().into_iter().filter_map(|item| item.set);
        let elements = sets.flat_map(|set| set.elem);
        let remembered = Duration::from_secs(15);
        let found: Vec<Attempt> =
            elements.filter_map(|element| attempt(&element, remembered)).collect();
        let shown = found.iter().map(|a| (a.name.as_str(), a.host.to_string(), a.age.as_secs()));
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [
                (r#"["10.20.0.2","192.168.1.9",443]"#, "192.168.1.9".to_owned(), 11),
                (r#"["fd20::2","fd01::9"]"#, "fd01::9".to_owned(), 15),
            ]
        );
    }

    #[test]
    fn lists_are_read() {
        let text = r#"{"nftables": [{"metainfo": {"version": "1.0.6"}},
            {"set": {"family": "inet", "name": "switched_on", "type": "ifname", "elem": ["eth0"]}},
            {"chain": {"family": "ip", "table": "filter", "name": "FORWARD", "handle": 1,
                       "type": "filter", "hook": "forward", "prio": 0, "policy": "drop"}}]}"#;
        let items = listed(text).unwrap();
        assert_eq!(items[1].set.as_ref().unwrap().elem, ["eth0"]);
        let chain = items[2].chain.as_ref().unwrap();
        assert_eq!((chain.hook.as_str(), chain.policy.as_str()), ("forward", "drop"));
        for (table, rule) in [
            ("jump DOCKER-USER", "`iptables -I DOCKER-USER -o cvlan0 -j ACCEPT`"),
            ("jump ufw-user-forward", "`ufw route allow in on cvlan0`"),
            ("", "`iptables -I FORWARD -i cvlan0 -j ACCEPT`"),
        ] {
            let text = chain.advice(table, "cvlan0");
            assert!(text.contains(rule), "{text}");
        }
        let chain = Chain {
            family: "inet".into(),
            table: "filter".into(),
            name: "forward".into(),
            ..Chain::default()
        };
        let text = chain.advice("", "cvlan0");
        assert!(
            text.contains("`nft insert rule inet filter forward iifname cvlan0 accept`"),
            "{text}"
        );
    }
}
