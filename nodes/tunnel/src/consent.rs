//! The limits that the machine's root has set, and their verdict on a packet. No I/O.

use crate::packet::{IdentMessage, addresses};
use crate::{DropReason, Lock, PublicKey};
use cvlan_system::own_networks::OwnNetworks;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The default has no limits.
#[derive(Clone, Debug, Default)]
pub struct Consent {
    pub lock: Option<Arc<Lock>>,
    /// The local addresses of a machine that forwards only what it offers. Its peers are not limited.
    pub offered: Option<Arc<Lock>>,
    pub closed: Option<Arc<ClosedNetworks>>,
    /// Addresses that the lock lists for one device, and that another node has now.
    pub reassigned: Arc<BTreeSet<IpAddr>>,
}

/// The addresses inside the machine's routes to which it does not forward.
#[derive(Debug)]
pub struct ClosedNetworks {
    pub(crate) own: Arc<OwnNetworks>,
    /// Its local addresses are open, and its remote ones are closed. It takes precedence over `own`.
    routes: Lock,
    /// The host's addresses that the filter knows. It would evaluate a newer address as a part of the internet.
    filtered: BTreeSet<IpAddr>,
    /// Only the host's addresses that the filter lacks are closed.
    opens_networks: bool,
}

impl ClosedNetworks {
    /// `served` are the machine's CVLAN addresses and subnets. `excluded` are the longer prefixes of other routers.
    pub fn new(
        own: Arc<OwnNetworks>,
        mut served: Lock,
        excluded: &[IpNet],
        filtered: BTreeSet<IpAddr>,
    ) -> Self {
        excluded.iter().for_each(|it| served.add_peer(PublicKey::default(), *it));
        Self { own, routes: served, filtered, opens_networks: false }
    }

    /// For an exit node that forwards to its own networks.
    pub fn with_open_networks(self) -> Self {
        Self { opens_networks: true, ..self }
    }

    /// The host's own addresses open once the filter applies the node's access rules to them.
    fn contains(&self, address: IpAddr) -> bool {
        if self.routes.is_local(address) {
            return false;
        }
        if self.own.is_host_address(address) {
            return !self.filtered.contains(&address);
        }
        !self.opens_networks && (self.routes.is_remote(address) || self.own.contains(address))
    }
}

impl Consent {
    #[inline]
    pub(crate) fn check(
        &self,
        key: &PublicKey,
        remote: IpAddr,
        local: IpAddr,
    ) -> Result<(), DropReason> {
        match &self.lock {
            Some(lock) if !lock.is_address_of(key, remote) || self.reassigned.contains(&remote) => {
                Err(DropReason::Locked)
            }
            _ => self.check_local(local),
        }
    }

    #[inline]
    fn check_local(&self, local: IpAddr) -> Result<(), DropReason> {
        match (&self.lock, &self.offered, &self.closed) {
            (Some(lock), _, _) if !lock.is_local(local) => Err(DropReason::Locked),
            (_, Some(offered), _) if !offered.is_local(local) => Err(DropReason::NotOffered),
            // With this reason, the ICMP errors of the network's router still pass. Path MTU discovery needs them.
            (_, _, Some(closed)) if closed.contains(local) => Err(DropReason::NotOffered),
            _ => Ok(()),
        }
    }

    /// A controller chooses the translations, so the address on the kernel's side needs its own check.
    pub(crate) fn check_translated(
        &self,
        packet: &[u8],
        is_inbound: bool,
    ) -> Result<(), DropReason> {
        let (source, to, _) = addresses(packet).ok_or(DropReason::InvalidPacket)?;
        self.check_local(if is_inbound { to } else { source })
    }

    /// An ident message has the addresses of no node, so the connection that it describes counts.
    pub(crate) fn check_ident(
        &self,
        key: &PublicKey,
        message: &IdentMessage,
    ) -> Result<(), DropReason> {
        let client = message.flow.client.ip();
        let server = message.flow.server;
        self.check(key, client, server).or_else(|_| self.check(key, server, client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_testkit::namespaces::{Netns, ip};
    use std::os::fd::AsFd;

    #[test]
    fn the_longest_route_decides_whether_an_address_is_closed() {
        let prefix = |text: &str| text.parse::<IpNet>().unwrap();
        let mut served = Lock::default();
        served.add_local(prefix("10.0.0.0/8"));
        served.add_local(prefix("10.1.1.0/24"));
        let own = Arc::new(OwnNetworks::new("cvlan0"));
        let closed = ClosedNetworks::new(own, served, &[prefix("10.1.0.0/16")], BTreeSet::new());
        for (address, is_closed) in [("10.0.0.1", false), ("10.1.0.1", true), ("10.1.1.1", false)] {
            assert_eq!(closed.contains(address.parse().unwrap()), is_closed, "{address}");
        }
    }

    #[test]
    fn every_exit_node_closes_a_new_address_until_its_filter_knows_it() {
        let Some(host) = Netns::new("new") else {
            return cvlan_testkit::skip("no network namespaces can be made here");
        };
        let netns = std::fs::File::open(format!("/run/netns/{}", host.0)).unwrap();
        rustix::thread::move_into_link_name_space(netns.as_fd(), None).unwrap();
        ip(&format!("-n {} link add lan up type veth peer name cvlan0", host.0));
        ip(&format!("-n {} link set cvlan0 up", host.0));
        let [known, new, neighbour] = [1, 2, 3].map(|n| IpAddr::from([198, 51, 100, n]));
        for address in [known, new] {
            ip(&format!("-n {} addr add {address}/24 dev lan", host.0));
        }

        let own = Arc::new(OwnNetworks::new("cvlan0"));
        own.refresh();
        let closing = || ClosedNetworks::new(own.clone(), Lock::default(), &[], [known].into());
        let closed = |table: ClosedNetworks| [known, new, neighbour].map(|it| table.contains(it));
        assert_eq!(closed(closing()), [false, true, true]);
        assert_eq!(closed(closing().with_open_networks()), [false, true, false]);
    }
}
