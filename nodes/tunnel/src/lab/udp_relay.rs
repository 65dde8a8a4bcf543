//! The real UDP relay in the simulated internet.

use super::{Event, Lab};
use crate::UdpRelay;
use cvlan_base::id::NodeId;
use cvlan_base::net::udp_relay::{CookieKey, RelayKey, RelayOffer};
use cvlan_relay::RateLimit;
use cvlan_relay::udp::{Now, Pairs, Route, UdpCounters, handle};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const KEY: RelayKey = RelayKey([7; 32]);

pub struct LabRelay {
    pub at: SocketAddr,
    /// Latency to either machine.
    pub one_way: Duration,
    pub is_standalone: bool,
    /// `None` while it is down.
    pub pairs: Option<Pairs>,
    /// The network in front of it drops the datagrams for which this returns true.
    pub drops: fn(&[u8]) -> bool,
    /// Number of datagrams that it has received.
    pub received: usize,
}

impl LabRelay {
    /// Starts it without any state.
    pub fn start(&mut self, limit: RateLimit, now: Instant) {
        let cookie_key = CookieKey([self.received as u8; 32]);
        self.pairs = Some(Pairs::new(KEY, cookie_key, limit, now));
    }
}

impl Lab {
    /// Adds a relay, whose id is its index, and gives both machines the new list.
    pub fn add_udp_relay(&mut self, one_way: Duration, is_standalone: bool) {
        let at = ([203, 0, 113, self.udp_relays.len() as u8], 8444).into();
        let mut relay =
            LabRelay { at, one_way, is_standalone, pairs: None, drops: |_| false, received: 0 };
        relay.start(RateLimit::NONE, self.now);
        self.udp_relays.push(relay);
        self.offer_udp_relays(&KEY, |_| true);
    }

    /// Gives both machines tickets of this key, for the relays with these ids.
    pub fn offer_udp_relays(&mut self, key: &RelayKey, is_offered: impl Fn(u64) -> bool) {
        for (n, machine) in self.machines.iter_mut().enumerate() {
            let node = format!("00000000-0000-0000-0000-00000000000{n}").parse::<NodeId>().unwrap();
            let offered = (0..).zip(&self.udp_relays).filter(|(id, _)| is_offered(*id));
            let relays = offered.map(|(id, relay)| UdpRelay {
                offer: RelayOffer {
                    id,
                    name: id.to_string(),
                    is_standalone: relay.is_standalone,
                    endpoints: Vec::new(),
                    ticket: Some(key.issue_ticket(node, 1)),
                },
                addresses: vec![relay.at],
            });
            machine.paths.set_udp_relays(relays.collect(), self.now);
        }
    }

    pub(super) fn is_udp_relay(&self, at: SocketAddr) -> bool {
        self.udp_relays.iter().any(|relay| relay.at == at)
    }

    pub(super) fn arrive_at_relay(&mut self, from: SocketAddr, at: SocketAddr, packet: &[u8]) {
        let relay = self.udp_relays.iter_mut().find(|relay| relay.at == at).unwrap();
        relay.received += 1;
        let Some(pairs) = relay.pairs.as_ref().filter(|_| !(relay.drops)(packet)) else { return };
        let mut sent = Vec::new();
        let now = Now { instant: self.now, unix_s: 0 };
        pairs.remove_expired(self.now);
        handle(
            pairs,
            &UdpCounters::default(),
            Route { remote: from, local: None },
            packet,
            now,
            |to, bytes| {
                sent.push(Event::Udp { from: at, to: to.remote, packet: bytes.to_vec() });
            },
        );
        let one_way = relay.one_way;
        sent.into_iter().for_each(|event| self.event(one_way, event));
    }
}
