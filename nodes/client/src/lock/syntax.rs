//! Reads the text of a lock file. No I/O.
//!
//! ```text
//!  zone office.internal
//!  name db
//!  self 10.64.0.3 192.168.7.0/24
//!  web  KEY 10.64.0.2               # a comment
//!  phone KEY 10.64.0.9 #node=ID     # a device; version 0.5 takes its id for a comment
//! ```

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_base::name::name_check;
use cvlan_base::net::internet::non_internet_ranges;
use cvlan_link::network_map::{MapPeer, NetworkMap, PeerKind};
use cvlan_system::name_table::is_hosts_name;
use cvlan_tunnel::{Lock, PublicKey};
use ipnet::IpNet;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use uuid::Uuid;

/// Precedes the id of the only node that may have a line's addresses.
const NODE_MARK: &str = "#node=";

/// A damaged file has an error and no entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LockFile {
    pub table: Arc<Lock>,
    /// The prefixes of each peer, by its name.
    pub peers: BTreeMap<String, Vec<IpNet>>,
    /// The keys of each prefix in a peer's line.
    remote: BTreeMap<IpNet, Vec<PublicKey>>,
    /// All devices share their gateway's key, so only the node's id tells a listed device from the next one at its address.
    devices: BTreeMap<IpAddr, Uuid>,
    device_ids: BTreeSet<Uuid>,
    own: Vec<IpNet>,
    own_name: Option<String>,
    zone: Option<String>,
    pub sha256: String,
    pub error: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct PeerLine {
    pub name: String,
    pub key: PublicKey,
    pub prefixes: Vec<IpNet>,
    pub device: Option<Uuid>,
}

impl LockFile {
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let mut file = Self { sha256: hex::encode(Sha256::digest(bytes)), ..Self::default() };
        let text = cvlan_link::text::decode(bytes).replace("\r\n", "\n");
        for (line, number) in text.split(['\n', '\r']).zip(1..) {
            file.add_line(line).with_context(|| format!("line {number}"))?;
        }
        ensure!(!file.own.is_empty(), "it lacks a line `self ADDRESS` with this machine's address");
        Ok(file)
    }

    pub fn damaged(error: String) -> Self {
        Self { error: Some(error), ..Self::default() }
    }

    fn add_line(&mut self, line: &str) -> Result<()> {
        let table = Arc::make_mut(&mut self.table);
        match words(line).as_slice() {
            [] => {}
            ["zone", zone] => {
                let longest = format!("{}.{zone}", "a".repeat(63));
                ensure!(
                    is_hosts_name(&longest),
                    "{} is not a domain like office.internal",
                    quote(zone)
                );
                ensure!(
                    self.zone.replace(zone.to_ascii_lowercase()).is_none(),
                    "`zone` is repeated"
                );
            }
            ["name", name] => {
                ensure!(self.own_name.replace(parse_name(name)?).is_none(), "`name` is repeated");
            }
            // A peer can have the name `self`.
            ["self", rest @ ..] if rest.first().is_none_or(|it| parse_key(it).is_none()) => {
                let prefixes = parse_prefixes(rest)?;
                prefixes.iter().for_each(|it| table.add_local(*it));
                self.own.extend(prefixes);
            }
            _ => {
                let PeerLine { name, key, prefixes, device } = PeerLine::parse(line)?;
                for prefix in &prefixes {
                    table.add_peer(key, *prefix);
                    self.remote.entry(*prefix).or_default().push(key);
                }
                self.devices.extend(host_addresses(&prefixes).filter_map(|it| Some((it, device?))));
                self.device_ids.extend(device);
                self.peers.entry(name).or_default().extend(prefixes);
            }
        }
        Ok(())
    }

    /// Returns true if the file lists the peer's first address for the key that carries its packets.
    pub fn admits(&self, map: &NetworkMap, peer: &MapPeer) -> bool {
        peer.addresses.first().is_some_and(|address| self.admits_at(map, peer, *address))
    }

    pub fn admits_at(&self, map: &NetworkMap, peer: &MapPeer, address: IpAddr) -> bool {
        carrier_key(map, peer).is_some_and(|key| self.table.is_address_of(&key, address))
            && self.devices.get(&address).is_none_or(|id| *id == peer.id)
    }

    /// Returns true if a line is about this peer, even if its key or addresses are outdated. The gateway's key may stand
    /// only for its devices.
    pub fn mentions(&self, map: &NetworkMap, peer: &MapPeer) -> bool {
        self.peers.contains_key(&peer.name)
            || self.device_ids.contains(&peer.id)
            || (peer.kind == PeerKind::Direct && self.table.has_key(&peer.public_key))
            || peer.addresses.iter().any(|it| {
                self.remote.contains_key(&IpNet::from(*it)) || self.admits_at(map, peer, *it)
            })
    }

    /// The addresses of listed devices that belong to other nodes.
    pub fn reassigned_addresses(&self, map: &NetworkMap) -> BTreeSet<IpAddr> {
        let devices = self.devices.iter();
        let taken = devices.filter(|(at, id)| map.peer_at(**at).is_some_and(|it| it.id != **id));
        taken.map(|(address, _)| *address).collect()
    }

    /// The parts of a prefix that the file lists for this key, or without one for any peer. A wider part comes first.
    pub fn listed_parts(&self, prefix: IpNet, key: Option<&PublicKey>) -> Vec<IpNet> {
        let is_listed = |keys: &[PublicKey]| key.map_or(!keys.is_empty(), |key| keys.contains(key));
        let mut parts = match self.table.routers_of(prefix) {
            Some((length, keys)) if length > 0 && is_listed(keys) => return vec![prefix],
            // An exit node's line says nothing about the subnets of other routers.
            Some((0, keys)) if key.is_some() && is_listed(keys) => {
                public_parts(prefix, &non_internet_ranges())
            }
            _ => Vec::new(),
        };
        let inside = self.remote.range(prefix..).take_while(|(part, _)| prefix.contains(*part));
        parts.extend(inside.filter(|(_, keys)| is_listed(keys)).map(|(part, _)| *part));
        parts
    }

    /// Returns true if a line has exactly this prefix for the key.
    pub fn lists(&self, key: &PublicKey, prefix: IpNet) -> bool {
        self.remote.get(&prefix).is_some_and(|keys| keys.contains(key))
    }

    /// A route to the machine's own address could give that address to a host behind it.
    pub fn allows_route(&self, prefix: IpNet) -> bool {
        self.table.allows_route(prefix)
            && host_addresses(&self.own).all(|it| prefix != IpNet::from(it))
    }

    /// Resolves a short or a full name.
    pub fn resolve(&self, name: &str, is_in_cvlan: impl Fn(IpAddr) -> bool) -> Option<Vec<IpAddr>> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let label = match name.split_once('.') {
            Some((label, zone)) => (self.zone.as_deref() == Some(zone)).then_some(label)?,
            None => &name,
        };
        let own = (self.own_name.as_deref() == Some(label)).then_some(&self.own);
        Some(named_addresses(own.or(self.peers.get(label))?, &is_in_cvlan))
    }

    /// Without a zone there are no names.
    pub fn hosts_lines(&self, is_in_cvlan: impl Fn(IpAddr) -> bool) -> Vec<String> {
        let Some(zone) = &self.zone else { return Vec::new() };
        let all = self.own_name.iter().map(|name| (name, &self.own)).chain(&self.peers);
        all.filter(|(name, _)| is_hosts_name(&format!("{name}.{zone}")))
            .flat_map(|(name, it)| {
                named_addresses(it, &is_in_cvlan)
                    .into_iter()
                    .map(move |at| format!("{at} {name}.{zone}"))
            })
            .collect()
    }
}

impl PeerLine {
    pub fn parse(line: &str) -> Result<Self> {
        let words = words(line);
        let [name, key, addresses @ ..] = words.as_slice() else {
            bail!("expected NAME KEY ADDRESS, as `cvlancli lock line` prints it");
        };
        let name = parse_name(name)?;
        let key = parse_key(key).with_context(|| {
            format!("{name} needs a WireGuard key of 44 characters after its name")
        })?;
        Ok(Self { name, key, prefixes: parse_prefixes(addresses)?, device: parse_device(line) })
    }

    /// Ties the line to the device of its name, if that device has one of its addresses.
    pub fn with_device_of(self, map: &NetworkMap) -> Self {
        let device = host_addresses(&self.prefixes)
            .filter_map(|it| map.peer_at(it))
            .find(|it| it.kind == PeerKind::Device && it.name == self.name);
        Self { device: self.device.or(device.map(|it| it.id)), ..self }
    }

    /// The peer with its subnets, as the controller describes it.
    pub fn of_peer(map: &NetworkMap, peer: &MapPeer) -> Result<Self> {
        let name = parse_name(&peer.name)?;
        let key = carrier_key(map, peer).with_context(|| format!("{name} has no gateway"))?;
        let addresses = peer.addresses.iter().copied().map(IpNet::from);
        let prefixes = addresses.chain(peer.subnets.iter().copied()).collect();
        Ok(Self { name, key, prefixes, device: (peer.kind == PeerKind::Device).then_some(peer.id) })
    }
}

impl fmt::Display for PeerLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.name, BASE64.encode(self.key), format_prefixes(&self.prefixes))?;
        self.device.map_or(Ok(()), |id| write!(f, " {NODE_MARK}{id}"))
    }
}

pub fn format_prefixes(prefixes: &[IpNet]) -> String {
    let format = |it: &IpNet| if is_host(it) { it.addr().to_string() } else { it.to_string() };
    Vec::from_iter(prefixes.iter().map(format)).join(" ")
}

pub(super) fn carrier_key(map: &NetworkMap, peer: &MapPeer) -> Option<PublicKey> {
    Some(if peer.kind == PeerKind::Device { map.gateway()?.public_key } else { peer.public_key })
}

fn public_parts(prefix: IpNet, private: &[IpNet]) -> Vec<IpNet> {
    if private.iter().any(|it| it.contains(&prefix)) {
        return Vec::new();
    }
    if !private.iter().any(|it| prefix.contains(it)) {
        return vec![prefix];
    }
    let halves = prefix.subnets(prefix.prefix_len() + 1).into_iter().flatten();
    halves.flat_map(|half| public_parts(half, private)).collect()
}

fn is_host(prefix: &IpNet) -> bool {
    prefix.prefix_len() == prefix.max_prefix_len()
}

/// The first address of each family. A later one is a host behind the node.
fn host_addresses(prefixes: &[IpNet]) -> impl Iterator<Item = IpAddr> {
    let hosts = || prefixes.iter().filter(|it| is_host(it)).map(IpNet::addr);
    hosts().find(IpAddr::is_ipv4).into_iter().chain(hosts().find(IpAddr::is_ipv6))
}

/// An address from before a change of range would lead outside the tunnel, so the CVLAN's current addresses displace it.
/// A line without any may name a host behind a router.
fn named_addresses(prefixes: &[IpNet], is_in_cvlan: &dyn Fn(IpAddr) -> bool) -> Vec<IpAddr> {
    let current = prefixes.iter().copied().filter(|it| is_host(it) && is_in_cvlan(it.addr()));
    let current = Vec::from_iter(current);
    host_addresses(if current.is_empty() { prefixes } else { &current }).collect()
}

fn words(line: &str) -> Vec<&str> {
    let content = line.split('#').next().unwrap_or_default();
    content.split(|c: char| c.is_whitespace() || c == ',').filter(|it| !it.is_empty()).collect()
}

/// Any other comment stays a comment, as it was for version 0.5.
fn parse_device(line: &str) -> Option<Uuid> {
    let comment = line.get(line.find('#')?..)?;
    words(comment.strip_prefix(NODE_MARK)?).first()?.parse().ok()
}

fn parse_name(word: &str) -> Result<String> {
    let name = word.to_ascii_lowercase();
    let is_valid = name_check("node", &name).is_ok();
    ensure!(is_valid, "{} is not a name of letters, digits and hyphens", quote(word));
    Ok(name)
}

fn parse_key(word: &str) -> Option<PublicKey> {
    BASE64.decode(word).ok()?.try_into().ok()
}

fn parse_prefixes(words: &[&str]) -> Result<Vec<IpNet>> {
    ensure!(!words.is_empty(), "an address is missing");
    words.iter().map(|it| parse_prefix(it)).collect()
}

/// `ip address` shows 10.64.0.2/24. That must not admit the whole range.
fn parse_prefix(word: &str) -> Result<IpNet> {
    let prefix = word.parse::<IpAddr>().map(IpNet::from).or_else(|_| word.parse::<IpNet>());
    let prefix = prefix.map_err(|_| anyhow!("{} is not an address or a prefix", quote(word)))?;
    let network = prefix.trunc();
    ensure!(prefix == network, "{prefix} is ambiguous; write {} or {network}", prefix.addr());
    Ok(prefix)
}

fn quote(word: &str) -> String {
    format!("{:?}", String::from_iter(word.chars().take(64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<LockFile> {
        LockFile::parse(text.replace("KEY", &BASE64.encode([1; 32])).as_bytes())
    }

    #[test]
    fn names_come_from_the_file() {
        let text = "\u{feff}zone office.internal # x\nname db\nself 10.0.0.3\n\nWeb\tKEY 10.0.0.2, 10.9.0.1 fd00::2\nself KEY 10.0.0.4";
        for line_end in ["\n", "\r\n", "\r"] {
            let file = parse(&text.replace('\n', line_end)).unwrap();
            let expected = ["10.0.0.3 db", "10.0.0.4 self", "10.0.0.2 web", "fd00::2 web"];
            assert_eq!(
                file.hosts_lines(|_| true),
                expected.map(|it| format!("{it}.office.internal"))
            );
            let found = ["web", "DB.office.internal.", "web.example.org"]
                .map(|it| file.resolve(it, |_| true));
            assert_eq!(found.map(|it| it.map(|it| it.len())), [Some(2), Some(1), None]);
        }
    }

    #[test]
    fn a_name_has_no_address_of_a_former_range() {
        let file =
            parse("self 10.1.0.3\nweb KEY 10.0.0.2 10.1.0.2 fd00::2\nprinter KEY 192.168.1.9")
                .unwrap();
        let ranges = ["10.1.0.3/24".to_owned()];
        for (name, expected) in [("web", "10.1.0.2"), ("printer", "192.168.1.9")] {
            let found = file.resolve(name, crate::lock::is_in_ranges(&ranges));
            assert_eq!(found, Some(vec![expected.parse().unwrap()]));
        }
    }

    #[test]
    fn an_error_names_its_line_and_cause() {
        for (text, expected) in [
            ("", "it lacks a line `self"),
            ("self 10.0.0.3/24", "line 1: 10.0.0.3/24 is ambiguous"),
            ("\r\nweb 10.0.0.2", "line 2: web needs a WireGuard key"),
            ("web KEY", "line 1: an address is missing"),
            ("web", "line 1: expected NAME KEY ADDRESS"),
            ("web KEY 10.0.0", "line 1: \"10.0.0\" is not an address"),
            ("zone a\nzone b", "line 2: `zone` is repeated"),
        ] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
