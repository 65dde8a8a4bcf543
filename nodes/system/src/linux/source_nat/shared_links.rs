//! Finds the interfaces that are no hotspot of NetworkManager.
//!
//! NetworkManager adds an address, starts masquerading, and then starts dnsmasq. A returning client can send before any
//! program has noticed that. So an interface is unshared only once it has had a network for a while without that dnsmasq.

use crate::interfaces::Interfaces;
use crate::platform::{FileWatch, interfaces::is_guest_bridge};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// NetworkManager keeps `nm-dnsmasq-INTERFACE.pid` here while it shares a connection. Its NAT rule may be in
/// `iptables-legacy`, which only root can list.
const RUNTIME_DIRECTORY: &str = "/run";
/// It exists from NetworkManager's first run, so also early in a later boot.
const STATE_DIRECTORY: &str = "/var/lib/NetworkManager";
const SHARING_START_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    UnknownUntil(Instant),
    /// It lasts as long as the network does, because NetworkManager may restart.
    On,
    Off,
}

pub struct SharedLinks {
    directory: PathBuf,
    watch: FileWatch,
    /// Each interface with each of its IPv4 addresses and on-link routes.
    links: BTreeMap<(String, IpNet), Sharing>,
    guest_bridges: BTreeSet<String>,
    has_network_manager: bool,
}

impl SharedLinks {
    /// The present networks count as old, so that a restart interrupts no gateway.
    pub fn new(interfaces: &Interfaces) -> Self {
        Self::in_directory(Path::new(RUNTIME_DIRECTORY), interfaces)
    }

    pub(super) fn in_directory(directory: &Path, interfaces: &Interfaces) -> Self {
        Self {
            directory: directory.to_owned(),
            watch: FileWatch::of_entries(directory),
            links: links_of(interfaces).map(|it| (it, Sharing::Off)).collect(),
            guest_bridges: BTreeSet::new(),
            has_network_manager: false,
        }
    }

    pub fn update(&mut self, interfaces: &Interfaces) {
        self.has_network_manager = Path::new(STATE_DIRECTORY).exists();
        let files = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let files = BTreeSet::from_iter(files.filter_map(|it| it.file_name().into_string().ok()));
        let new = Sharing::UnknownUntil(Instant::now() + SHARING_START_TIMEOUT);
        let links = links_of(interfaces).map(|link| {
            let is_shared = files.contains(&format!("nm-dnsmasq-{}.pid", link.0));
            let sharing = if is_shared { Some(&Sharing::On) } else { self.links.get(&link) };
            (link, sharing.copied().unwrap_or(new))
        });
        self.links = links.collect();
        let next_hops = interfaces.routers.iter().map(|(name, _)| name);
        self.guest_bridges = next_hops.filter(|it| is_guest_bridge(it)).cloned().collect();
    }

    /// Returns when [`Self::update`] is due. Cancel-safe.
    pub async fn changed(&mut self) {
        let unknown = self.links.values().filter_map(|it| match it {
            Sharing::UnknownUntil(end) => Some(*end),
            _ => None,
        });
        let first = unknown.min();
        tokio::select! {
            () = self.watch.changed() => self.watch = FileWatch::of_entries(&self.directory),
            () = sleep_until(first.unwrap_or_else(Instant::now)), if first.is_some() => {
                let ended = self.links.values_mut().filter(|it| Some(**it) == first.map(Sharing::UnknownUntil));
                ended.for_each(|it| *it = Sharing::Off);
            }
        }
    }

    /// Returns true if an interface that is not [`Self::unshared`] may become a hotspot at any moment.
    pub fn has_network_manager(&self) -> bool {
        self.has_network_manager
    }

    pub fn unshared(&self) -> BTreeSet<&str> {
        let names = |sharing| {
            let links = self.links.iter().filter(|(_, it)| **it == sharing);
            BTreeSet::from_iter(links.map(|((name, _), _)| name.as_str()))
        };
        &names(Sharing::Off) - &names(Sharing::On)
    }

    /// The bridges of guests that count as uplinks, because a guest is a next hop. libvirt masquerades them like a hotspot.
    pub fn guest_bridges(&self) -> &BTreeSet<String> {
        &self.guest_bridges
    }
}

fn links_of(interfaces: &Interfaces) -> impl Iterator<Item = (String, IpNet)> {
    let addresses = interfaces.addresses.iter().map(|it| (it.interface.clone(), it.net));
    addresses.filter(|(_, it)| it.addr().is_ipv4()).chain(interfaces.on_link.iter().cloned())
}
