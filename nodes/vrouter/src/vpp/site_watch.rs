//! Decides whether one site's tunnel can carry traffic, and how to repair it. No I/O.
//!
//! VPP sends ESP to the port from which the router authenticated, and does not report a later one.
//! ACL entries therefore count the router's packets by source port. If authenticated packets arrive
//! while that port is silent, two rounds of 256 entries find the new port.

use cvlan_vpp_plan::Number;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::Instant;

/// VPP checks the router's liveness every 30 s, so a working path is never silent for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(35);
/// Time in which a router that has noticed the gateway's restart connects by itself.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(3);
/// The path may come up later than VPP. After this time, strongSwan has given up its old session.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(170);
/// VPP's own liveness check overwrites the stored response, so a router that has missed it never gets it.
const RETRANSMISSIONS_MAX: u64 = 3;

/// The first and last UDP source port.
pub(super) type Ports = (u16, u16);
const ALL_PORTS: Ports = (0, u16::MAX);

/// The number of a CVLAN, and the public address of a site's router.
pub(super) type SiteKey = (Number, Ipv4Addr);

/// The state of the sites in one VPP.
#[derive(Default)]
pub(super) struct SiteWatches {
    pub watches: BTreeMap<SiteKey, SiteWatch>,
    /// The gateways that were running at the last poll.
    pub gateways: BTreeSet<Number>,
    /// VPP's liveness checks go to the old port of a router that has moved, and must not end its session.
    pub is_liveness_suspended: bool,
}

/// The outbound ESP SA of a tunnel that is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Esp {
    pub spi: u32,
    /// The router's port, with NAT traversal.
    pub port: Option<u16>,
}

/// One poll of VPP.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub esp: Option<Esp>,
    /// The initiator SPIs of the site's IKE SAs.
    pub sessions: BTreeSet<u64>,
    /// Number of the router's ESP packets so far.
    pub packets: u64,
    /// Number of the router's IKE requests so far, without retransmissions.
    pub requests: u64,
    pub retransmissions: u64,
    /// The counted ports that have sent since the last poll; `None` without VPP's counters.
    pub senders: Option<Vec<Ports>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// The router reconnects when VPP deletes its session.
    DeleteSession(u64),
    SetPort(u16),
    AnnounceRestart,
    Recreate,
}

/// The search for the router's new port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    Blocks,
    /// The port is among the 256 with this high byte.
    Within(u8),
}

/// The router may still have a session that an earlier VPP has lost.
#[derive(Clone, Copy)]
enum Restart {
    Since(Instant),
    Announced(Instant),
}

pub(super) struct SiteWatch {
    last: Observation,
    last_seen: Instant,
    /// The last poll had packets from the current port.
    was_seen: bool,
    /// Number of retransmissions of the router's latest request.
    retransmissions: u64,
    search: Option<Search>,
    /// The port that the search has found. VPP forgets it at each rekeying.
    moved_to: Option<u16>,
    restart: Option<Restart>,
}

impl SiteWatch {
    /// `is_restart` is false for a site that is added to a running gateway.
    pub fn new(now: Instant, is_restart: bool) -> Self {
        Self {
            last: Observation::default(),
            last_seen: now,
            was_seen: true,
            retransmissions: 0,
            search: None,
            moved_to: None,
            restart: is_restart.then_some(Restart::Since(now)),
        }
    }

    pub fn is_connected(&self, now: Instant) -> bool {
        self.last.esp.is_some()
            && now - self.last_seen < SILENCE_TIMEOUT
            && !matches!(self.search, Some(Search::Within(_)))
            && !matches!(self.restart, Some(Restart::Announced(_)))
    }

    pub fn has_moved(&self) -> bool {
        self.moved_to.is_some()
    }

    /// The source ports to count, the current one first.
    pub fn counted_ports(&self) -> Vec<Ports> {
        let searched = self.search.into_iter().flat_map(|search| {
            (0..=u8::MAX).map(move |byte| match search {
                Search::Blocks => (u16::from_be_bytes([byte, 0]), u16::from_be_bytes([byte, 255])),
                Search::Within(high) => single(u16::from_be_bytes([high, byte])),
            })
        });
        self.last.esp.map(current_ports).into_iter().chain(searched).collect()
    }

    pub fn observe(&mut self, seen: Observation, now: Instant) -> Vec<Repair> {
        let last = std::mem::replace(&mut self.last, seen.clone());
        if self.restart.is_some() {
            return self.announce_restart(&seen, now).into_iter().collect();
        }

        self.retransmissions = match seen.requests == last.requests {
            true => {
                self.retransmissions + seen.retransmissions.saturating_sub(last.retransmissions)
            }
            false => 0,
        };
        if self.retransmissions >= RETRANSMISSIONS_MAX {
            self.retransmissions = 0;
            return seen.sessions.iter().copied().map(Repair::DeleteSession).collect();
        }

        let Some(esp) = seen.esp else {
            (self.search, self.moved_to) = (None, None);
            // The deletion of an older session has taken the tunnel down.
            let orphans = seen.sessions.intersection(&last.sessions);
            return orphans.copied().map(Repair::DeleteSession).collect();
        };
        let has_received = seen.packets > last.packets || seen.requests > last.requests;
        let port = match last.esp.map(|esp| esp.spi) == Some(esp.spi) {
            true => self.follow_port(esp, &seen, has_received, now),
            false => {
                (self.last_seen, self.was_seen, self.search) = (now, true, None);
                self.moved_to = self.moved_to.filter(|_| seen.sessions == last.sessions);
                self.moved_to
            }
        };
        self.last.esp = Some(Esp { port: port.or(esp.port), ..esp });
        port.map(Repair::SetPort).into_iter().collect()
    }

    fn announce_restart(&mut self, seen: &Observation, now: Instant) -> Option<Repair> {
        let has_session = !seen.sessions.is_empty();
        let (next, repair) = match self.restart? {
            Restart::Since(_) if has_session => (None, None),
            Restart::Since(since) if now - since >= ANNOUNCE_DELAY => {
                (Some(Restart::Announced(now)), Some(Repair::AnnounceRestart))
            }
            Restart::Announced(at) if seen.esp.is_some() || now - at >= ANNOUNCE_TIMEOUT => {
                self.last = Observation::default();
                (None, Some(Repair::Recreate))
            }
            waiting => (Some(waiting), None),
        };
        self.restart = next;
        repair
    }

    /// Returns the router's new port, once it is known.
    fn follow_port(
        &mut self,
        esp: Esp,
        seen: &Observation,
        has_received: bool,
        now: Instant,
    ) -> Option<u16> {
        let is_seen = seen.senders.as_ref().is_none_or(|all| all.contains(&current_ports(esp)))
            || (has_received && esp.port.is_none());
        // A packet can show in the two counters in successive polls.
        let was_seen = std::mem::replace(&mut self.was_seen, is_seen);
        if is_seen {
            (self.last_seen, self.search) = (now, None);
            return None;
        }
        // Other hosts behind the router's NAT send from other ports too.
        if !has_received || was_seen {
            return None;
        }

        let sender = seen.senders.iter().flatten().next().map(|(first, _)| *first);
        match (self.search, sender) {
            (Some(Search::Within(_)), Some(port)) => {
                (self.last_seen, self.was_seen) = (now, true);
                (self.search, self.moved_to) = (None, Some(port));
                return Some(port);
            }
            (Some(Search::Blocks), Some(first)) => {
                let [high, _] = first.to_be_bytes();
                self.search = Some(Search::Within(high));
            }
            // No port matches: a session of the operator's stateful ACL skips the counters.
            (Some(Search::Blocks), None) => self.last_seen = now,
            _ => self.search = Some(Search::Blocks),
        }
        None
    }
}

fn single(port: u16) -> Ports {
    (port, port)
}

fn current_ports(esp: Esp) -> Ports {
    esp.port.map_or(ALL_PORTS, single)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tunnel that is polled once a second.
    struct Tunnel {
        watch: SiteWatch,
        vpp: Observation,
        now: Instant,
    }

    impl Tunnel {
        fn new(is_restart: bool) -> Self {
            let now = Instant::now();
            Self { watch: SiteWatch::new(now, is_restart), vpp: Observation::default(), now }
        }

        fn connected() -> Self {
            let mut tunnel = Self::new(true);
            tunnel.authenticate(1, Some(4500));
            tunnel.idle(2);
            tunnel
        }

        fn authenticate(&mut self, spi: u32, port: Option<u16>) {
            self.vpp.esp = Some(Esp { spi, port });
            self.vpp.sessions = [spi.into()].into();
        }

        /// The router sends from one port, and another host behind its NAT from another one.
        fn poll(&mut self, router: Option<u16>, guest: Option<u16>) -> Vec<Repair> {
            let counted = self.watch.counted_ports();
            let count =
                |port| counted.iter().find(|(first, last)| (*first..=*last).contains(&port));
            let senders = [router, guest].into_iter().flatten().filter_map(count);
            self.vpp.senders = Some(senders.copied().collect());
            self.vpp.requests += u64::from(router.is_some());
            self.now += Duration::from_secs(1);

            let repairs = self.watch.observe(self.vpp.clone(), self.now);
            if let ([Repair::SetPort(port)], Some(esp)) = (&repairs[..], &mut self.vpp.esp) {
                esp.port = Some(*port);
            }
            repairs
        }

        fn idle(&mut self, seconds: usize) -> Vec<Repair> {
            (0..seconds).flat_map(|_| self.poll(None, None)).collect()
        }

        fn is_connected(&self) -> bool {
            self.watch.is_connected(self.now)
        }
    }

    #[test]
    fn the_third_liveness_check_reveals_a_new_port_which_survives_rekeying() {
        let mut tunnel = Tunnel::connected();
        let mut check = || (tunnel.idle(4), tunnel.poll(Some(30_123), None), tunnel.is_connected());
        assert_eq!(check(), (vec![], vec![], true));
        assert_eq!(check(), (vec![], vec![], false));
        assert_eq!(check(), (vec![], vec![Repair::SetPort(30_123)], true));
        assert_eq!(check(), (vec![], vec![], true));

        tunnel.vpp.esp = Some(Esp { spi: 2, port: Some(4500) });
        assert_eq!(tunnel.idle(2), [Repair::SetPort(30_123)]);
        tunnel.authenticate(3, Some(4500));
        assert_eq!(tunnel.idle(2), []);
        assert!(!tunnel.watch.has_moved());
    }

    #[test]
    fn another_host_behind_the_nat_neither_moves_the_tunnel_nor_keeps_it_connected() {
        let mut tunnel = Tunnel::connected();
        for second in 0..100 {
            let router = (second < 50 && second % 5 == 0).then_some(4500);
            assert_eq!(tunnel.poll(router, Some(666)), []);
            assert_eq!(tunnel.is_connected(), second < 45 + SILENCE_TIMEOUT.as_secs());
        }
        tunnel.poll(Some(4500), None);
        assert!(tunnel.is_connected());
    }

    #[test]
    fn a_session_without_a_tunnel_is_deleted() {
        let mut tunnel = Tunnel::connected();
        (tunnel.vpp.esp, tunnel.vpp.sessions) = (None, [2].into());
        assert_eq!(tunnel.idle(1), [], "its tunnel may be about to come up");
        assert!(!tunnel.is_connected());
        assert_eq!(tunnel.idle(1), [Repair::DeleteSession(2)]);
    }

    #[test]
    fn a_session_is_deleted_at_the_third_retransmission_of_one_request() {
        let mut tunnel = Tunnel::connected();
        let retransmit = |tunnel: &mut Tunnel| {
            tunnel.vpp.retransmissions += 1;
            tunnel.idle(2)
        };
        for _ in 0..5 {
            tunnel.poll(Some(4500), None);
            assert_eq!([retransmit(&mut tunnel), retransmit(&mut tunnel)].concat(), []);
        }
        assert_eq!(retransmit(&mut tunnel), [Repair::DeleteSession(1)]);
    }

    #[test]
    fn a_restart_is_announced_once_to_a_router_that_does_not_connect() {
        assert_eq!(Tunnel::new(true).idle(600), [Repair::AnnounceRestart, Repair::Recreate]);
        assert_eq!(Tunnel::new(false).idle(60), []);
        assert_eq!(Tunnel::connected().idle(60), []);

        let mut tunnel = Tunnel::new(true);
        assert_eq!(tunnel.idle(60), [Repair::AnnounceRestart], "the path is down for a minute");
        tunnel.authenticate(1, None);
        assert_eq!(tunnel.idle(1), [Repair::Recreate]);
        assert!(!tunnel.is_connected(), "VPP's own session only announces the restart");
    }
}
