//! The limits that the machine's root has set, and their verdict on a packet. No I/O.

use crate::packet::{IdentMessage, addresses};
use crate::{DropReason, Lock, PublicKey};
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
    /// A local default route in either table does not cover these networks.
    pub own_networks: Arc<OwnNetworks>,
    /// Addresses that the lock lists for one device, and that another node has now.
    pub reassigned: Arc<BTreeSet<IpAddr>>,
}

/// The networks to which the machine is attached, as far as their addresses are public.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OwnNetworks {
    pub prefixes: Vec<IpNet>,
    /// The machine's own addresses. They reach its own ports, for which it has access rules.
    pub host_addresses: BTreeSet<IpAddr>,
}

impl OwnNetworks {
    fn has_neighbour(&self, address: IpAddr) -> bool {
        self.prefixes.iter().any(|it| it.contains(&address))
            && !self.host_addresses.contains(&address)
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
        for (table, reason) in
            [(&self.lock, DropReason::Locked), (&self.offered, DropReason::NotOffered)]
        {
            let Some(table) = table else { continue };
            let is_default_route = table.local_prefix_len(local).ok_or(reason)? == 0;
            // With this reason, the ICMP errors of the network's router still pass. Path MTU discovery needs them.
            if is_default_route && self.own_networks.has_neighbour(local) {
                return Err(DropReason::NotOffered);
            }
        }
        Ok(())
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
