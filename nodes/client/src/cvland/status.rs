//! Builds the status of the data daemon and its peers.

use super::Daemon;
use super::config::Peer;
use super::relay::udp_relay_state;
use cvlan_base::fault::IPV6_OFF;
use cvlan_link::local::{
    AWAY, DIRECT, OVER_TCP, OVER_UDP, PeerState, RELAYED, Status, StatusQuery, UNREACHED, Warning,
};
use cvlan_system::interfaces::is_ipv6_off;
use cvlan_tunnel::{self as tunnel, Conflict, Tunnel};
use cvlan_tunnel_state::report::{connection_counts, drop_counters, dropped, rule_count};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use uuid::Uuid;

impl<T: Tunnel> Daemon<T> {
    pub(super) async fn status(&self, question: StatusQuery, now: Instant) -> Status {
        let (conflicts, faults) =
            (self.tunnel.conflicts(), self.forwarding_warnings.borrow().clone());
        let (checkpoint, peers) = match question.without_peers {
            true => (String::new(), self.gateway_state().await.into_iter().collect()),
            false => self.running().await.unwrap_or_default(),
        };
        let filter = match question.without_peers {
            true => tunnel::FilterReport::default(),
            false => self.tunnel.filter_report(),
        };

        Status {
            public_key: self.public_key().to_vec(),
            listen_port: self.listen_port.into(),
            ifname: self.ifname.clone(),
            checkpoint,
            relay: self.relay.borrow().clone(),
            relay_round_trips: self.relay_round_trips.borrow().clone(),
            udp_relays: self.tunnel.udp_relays().into_iter().map(udp_relay_state).collect(),
            peers,
            warnings: conflicts
                .iter()
                .filter(|conflict| !matches!(conflict, Conflict::Tailnet(_)))
                .map(warning)
                .chain(self.local_part_warnings())
                .chain((!question.without_peers).then(|| self.strict_filter_warning()).flatten())
                .chain(self.consent_warnings())
                .chain(faults)
                .chain(self.coexistence.warnings.borrow().clone())
                .chain(self.isolation_warning())
                .chain(self.save_warning())
                .chain(self.short_names_warning())
                .chain(self.overlap_warning(&conflicts))
                .chain(self.ipv6_off())
                .chain(self.dns.warnings())
                .chain(self.exit_dns_warning())
                .chain(self.ssh.warning())
                .chain(self.firewall_warnings.borrow().clone())
                .chain(self.host_guard.warnings.borrow().clone())
                .chain(self.stack.as_ref().and_then(|stack| stack.exhaustion_warning()))
                .collect(),
            dropped: filter.dropped.iter().map(dropped).collect(),
            rules: filter.rules.iter().map(rule_count).collect(),
            connections: (!question.without_peers).then(|| connection_counts(&filter)),
            enforces_rules: true,
            translates: self.stack.is_none(),
            dns: self.dns_status(),
            silent_dns_servers: self.dns.server.check_servers(),
            drop_counters: match question.without_peers {
                true => Vec::new(),
                false => drop_counters(&self.tunnel.drops()),
            },
            gateway: self.gateway_id().map(|id| id.to_string()).unwrap_or_default(),
            down: self.down_status(now),
            ignores_routes: !self.preferences.values.accept_routes,
            accepted_prefixes: Vec::from_iter(
                self.preferences.values.accepted_prefixes.iter().map(IpNet::to_string),
            ),
            blocks_lan: self.blocks_lan(),
            exits: self.exit_statuses(),
            protects_ssh_identity: true,
            signals_changes: self.signals_changes(),
            ssh: Some(self.ssh_report()),
            lock_report: Some(self.lock_report()),
            lock: self.lock_status(!question.without_peers),
            forwards: if question.without_peers { Vec::new() } else { self.forwarded_routes() },
            proxy: self.proxy.map(|at| at.to_string()).unwrap_or_default(),
        }
    }

    /// `cvlan-ctrl` reports this to the controller, which removes the IPv6 address from the machine's name.
    fn ipv6_off(&self) -> Option<Warning> {
        let config = self.config.as_ref().filter(|_| self.up)?;
        let address = config.addresses.iter().map(IpNet::addr).find(IpAddr::is_ipv6)?;
        is_ipv6_off(&self.ifname).then(|| Warning {
            code: IPV6_OFF.to_owned(),
            detail: format!(
                "IPv6 is disabled on this machine, so peers cannot reach it at {address}; enable \
                 IPv6 (sysctl net.ipv6.conf.all.disable_ipv6=0), or use its IPv4 address"
            ),
            ..Warning::default()
        })
    }

    pub(super) fn gateway_id(&self) -> Option<Uuid> {
        self.map.read().gateway().map(|gateway| gateway.id)
    }

    async fn gateway_state(&self) -> Option<PeerState> {
        let config = self.config.as_ref().filter(|_| self.up)?;
        let gateway = config.peers.get(&self.gateway_id()?)?;
        Some(peer_state(gateway, &self.tunnel.peer_stats(&gateway.public_key).await?, &self.tunnel))
    }

    /// Returns the checkpoint of the running configuration, and its peers.
    async fn running(&self) -> Option<(String, Vec<PeerState>)> {
        let config = self.config.as_ref().filter(|_| self.up)?;
        let stats = self.tunnel.stats().await;
        if stats.is_empty() && !config.peers.is_empty() {
            // The device was removed and is being recreated.
            return None;
        }
        let by_key: BTreeMap<_, _> = stats.iter().map(|stats| (stats.public_key, stats)).collect();
        let peers = config.peers.values();
        let peers = peers
            .filter_map(|peer| Some(peer_state(peer, by_key.get(&peer.public_key)?, &self.tunnel)));
        Some((config.checkpoint.clone(), peers.collect()))
    }
}

fn peer_state(peer: &Peer, stats: &tunnel::PeerStats, tunnel: &impl Tunnel) -> PeerState {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let path = match stats.reach {
        tunnel::Reach::Direct => DIRECT,
        tunnel::Reach::Relayed => RELAYED,
        tunnel::Reach::Unanswered => UNREACHED,
        tunnel::Reach::Absent => AWAY,
    };
    let udp_relay = (path == RELAYED).then(|| tunnel.udp_relay_of(&peer.public_key));
    let relay_transport = match udp_relay {
        Some(Some(_)) => OVER_UDP,
        Some(None) => OVER_TCP,
        None => "",
    };
    PeerState {
        node_id: peer.node_id.to_string(),
        endpoint: stats.endpoint.map(|at| at.to_string()),
        handshake_age_ms: stats.last_handshake.map(ms),
        rx_bytes: stats.rx_bytes,
        tx_bytes: stats.tx_bytes,
        path: path.to_owned(),
        path_for_ms: ms(stats.reach_for),
        relay_transport: relay_transport.to_owned(),
        relay: udp_relay.flatten().unwrap_or_default(),
    }
}

fn warning(conflict: &Conflict) -> Warning {
    let unreached = match conflict {
        Conflict::Peer(address) | Conflict::Tailnet(address) => Some(address.to_string()),
        Conflict::Range { .. }
        | Conflict::Own(_)
        | Conflict::Shadowed(_)
        | Conflict::Network { .. }
        | Conflict::Needed { .. } => None,
    };
    let (code, detail) = (conflict.code().to_owned(), conflict.to_string());
    let shadowed_prefix = match conflict {
        Conflict::Shadowed(route) => Some(route.prefix.to_string()),
        _ => None,
    };
    Warning { code, detail, unreached, shadowed_prefix, ..Warning::default() }
}
