//! Compares a lock file with a network map, for every address of every node. No I/O.

use super::syntax::carrier_key;
use super::{FILE, LockFile, abbreviate};
use cvlan_link::network_map::NetworkMap;
use std::fmt::Display;
use std::net::IpAddr;
use uuid::Uuid;

/// Maximum number of named mismatches. The remedy has to fit into a fault too.
const NAMED_MAX: usize = 2;

/// The lock's verdicts on the peers of a network map.
#[derive(Default)]
pub struct Admission {
    /// The peers with which IPv4 packets pass.
    pub admitted: Vec<Uuid>,
    /// Those of `admitted` that would also use IPv6, although the file lacks an address for that.
    pub ipv4_only: Vec<Uuid>,
    pub refused: Vec<Uuid>,
    /// Those of `admitted` whose lines have 0.0.0.0/0, and ::/0.
    pub ipv4_exits: Vec<Uuid>,
    pub ipv6_exits: Vec<Uuid>,
    /// Each names a node of the file, and what the file lacks for it.
    mismatches: Vec<String>,
}

impl Admission {
    /// `own` are the addresses that this machine uses, IPv4 first.
    pub fn new(lock: &LockFile, map: &NetworkMap, own: &[IpAddr]) -> Self {
        let mut admission = Self::default();
        let unlisted_own = Vec::from_iter(own.iter().filter(|it| !lock.table.is_local(**it)));
        if let Some(address) = unlisted_own.first() {
            admission.add_mismatch("this machine", format!("`self` lacks {address}"));
        }

        let is_used = |address: &&IpAddr| own.iter().any(|it| it.is_ipv4() == address.is_ipv4());
        for peer in map.peers() {
            let used = || peer.addresses.iter().filter(is_used);
            let unlisted = used().find(|it| !lock.admits_at(map, peer, **it));
            if let Some(address) = unlisted.filter(|_| lock.mentions(map, peer)) {
                let cause = match carrier_key(map, peer).filter(|it| lock.table.has_key(it)) {
                    None => "unlisted key".to_owned(),
                    Some(key) if lock.table.is_address_of(&key, *address) => {
                        format!("{address} is listed for another device")
                    }
                    Some(_) => format!("its line lacks {address}"),
                };
                admission.add_mismatch(&peer.name, cause);
            }
            if !lock.admits(map, peer) || unlisted_own.iter().any(|it| it.is_ipv4()) {
                admission.refused.push(peer.id);
                continue;
            }
            admission.admitted.push(peer.id);
            for route in peer.default_routes.iter().filter(|it| lock.lists(&peer.public_key, **it))
            {
                match route.addr() {
                    IpAddr::V4(_) => admission.ipv4_exits.push(peer.id),
                    IpAddr::V6(_) => admission.ipv6_exits.push(peer.id),
                }
            }
            if used().any(IpAddr::is_ipv6) && (unlisted.is_some() || !unlisted_own.is_empty()) {
                admission.ipv4_only.push(peer.id);
            }
        }
        admission
    }

    pub fn add_mismatch(&mut self, node: &str, cause: impl Display) {
        self.mismatches.push(format!("{} ({cause})", node.escape_debug()));
    }

    /// The mismatches with their remedy; `None` if there are none.
    pub fn describe_mismatches(&self) -> Option<String> {
        let named = self.mismatches.chunks(NAMED_MAX).next()?;
        Some(format!(
            "{FILE} and the controller disagree on the key or address of {}; if that change was \
             intended, correct the file (see `cvlancli lock line`)",
            abbreviate(named, self.mismatches.len())
        ))
    }
}
