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
    pub closed: Option<Arc<ClosedNetworks>>,
    /// Addresses that the lock lists for one device, and that another node has now.
    pub reassigned: Arc<BTreeSet<IpAddr>>,
}

/// The machine's own public networks, which a default route does not cover.
#[derive(Debug)]
pub struct ClosedNetworks {
    pub prefixes: Vec<IpNet>,
    /// Its local addresses are the machine's own, and those of its subnet routes.
    pub exceptions: Lock,
}

impl ClosedNetworks {
    fn contains(&self, address: IpAddr) -> bool {
        self.prefixes.iter().any(|it| it.contains(&address)) && !self.exceptions.is_local(address)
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
