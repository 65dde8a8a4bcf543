//! Polls the site tunnels in VPP, reports which ones can carry traffic, and repairs the others.

use super::desired::Target;
use super::driver::{Connection, Driver, DriverError, with_timeout};
use super::rules::entries::{IKE_PORTS, NAT_T_PORT, between, entry};
use super::site_watch::{Esp, Observation, Repair, SiteKey, SiteWatch, SiteWatches};
use cvlan_vpp_plan::{Number, Site, announce_restart};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use tokio::time::Instant;
use vpp_api_client::acl::{AclAction, AclRule, IpProto};
use vpp_api_client::ikev2::{Ikev2InitiateDelIkeSa, Ikev2ProfileSetLiveness, Ikev2Sa, Ikev2SaDump};
use vpp_api_client::ipsec::{
    IpsecSaV5Dump, IpsecSadEntryUpdate, IpsecSadEntryV4, IpsecSadFlags, IpsecTunnelProtectDump,
    Tunnel,
};
use vpp_api_client::{Code, Counter, Error, Stat};

/// VPP's own dead peer detection.
const DEFAULT_LIVENESS: Ikev2ProfileSetLiveness =
    Ikev2ProfileSetLiveness { period: 30, max_retries: 3 };

/// One poll of all tunnels.
#[derive(Default)]
struct TunnelDumps {
    /// The outbound SA of each protected interface.
    outbound: BTreeMap<u32, IpsecSadEntryV4>,
    sessions: Vec<Ikev2Sa>,
    /// By interface.
    received: Vec<Counter>,
    /// The counting entries that have matched since the last poll.
    matches: Option<Vec<AclRule>>,
}

impl TunnelDumps {
    async fn read(connection: &mut Connection) -> Result<Self, Error> {
        let mut dumps = Self::default();
        let vpp = &connection.vpp;
        let protected = vpp.dump(IpsecTunnelProtectDump::default()).await?;
        let sas = vpp.dump(IpsecSaV5Dump::default()).await?.into_iter();
        let mut sas: BTreeMap<_, _> = sas.map(|it| (it.entry.sad_id, it.entry)).collect();
        for tunnel in protected.into_iter().map(|found| found.tun) {
            dumps.outbound.extend(sas.remove(&tunnel.sa_out).map(|sa| (tunnel.sw_if_index, sa)));
        }
        dumps.sessions = vpp.dump(Ikev2SaDump {}).await?.into_iter().map(|it| it.sa).collect();

        let Some(stats) = &mut connection.stats else { return Ok(dumps) };
        if let Ok(Some(Stat::Combined(received))) = stats.read("/if/rx") {
            dumps.received = received;
        }
        // Read last, because a packet passes the ACL first.
        dumps.matches = connection.entrances.lists.as_mut().map(|lists| lists.read_matches(stats));
        Ok(dumps)
    }

    fn observe(&self, remote: Ipv4Addr, site: &Site, interface: u32) -> Observation {
        let esp = self.outbound.get(&interface).map(|sa| {
            let has_port = sa.flags.contains(IpsecSadFlags::UDP_ENCAP);
            Esp { spi: sa.spi, port: has_port.then_some(sa.udp_dst_port) }
        });
        let sessions = self.sessions.iter();
        let sessions = sessions.filter(|sa| sa.i_id.data == site.identity && sa.iaddr == remote);
        let sum =
            |count: fn(&Ikev2Sa) -> u16| sessions.clone().map(count).map(u64::from).sum::<u64>();
        let requests = sum(|sa| sa.stats.n_keepalives) + sum(|sa| sa.stats.n_rekey_req);
        let retransmissions = sum(|sa| sa.stats.n_retransmit);
        let packets = self.received.get(interface as usize).map_or(0, |counter| counter.packets);

        let ports = |it: &AclRule| (it.srcport_or_icmptype_first, it.srcport_or_icmptype_last);
        let senders = self.matches.as_ref().map(|all| {
            all.iter().filter(|entry| entry.src_prefix.address == remote).map(ports).collect()
        });
        let sessions = sessions.map(|sa| sa.ispi).collect();
        Observation { esp, sessions, packets, requests, retransmissions, senders }
    }
}

impl Driver {
    pub(super) async fn supervise_sites(
        &mut self,
        connection: &mut Connection,
    ) -> Result<(), DriverError> {
        let sites = self.running_sites(connection);
        let dumps = match sites.is_empty() {
            true => TunnelDumps::default(),
            false => with_timeout(TunnelDumps::read(connection)).await?,
        };

        let now = Instant::now();
        let mut repairs = Vec::new();
        let mut counters = Vec::new();
        let SiteWatches { watches, gateways, .. } = &mut connection.sites;
        watches.retain(|key, _| sites.contains_key(key));
        for (&key @ (number, remote), (site, interface)) in &sites {
            let new = || SiteWatch::new(now, !gateways.contains(&number));
            let watch = watches.entry(key).or_insert_with(new);
            let seen = dumps.observe(remote, site, *interface);
            repairs.extend(watch.observe(seen, now).into_iter().map(|repair| (key, repair)));
            counters.extend(counting_entries(remote, site.source, watch));
        }
        let running = connection.indexes.interfaces.keys().copied();
        *gateways = running.filter(|number| self.is_configured(*number)).collect();
        connection.entrances.counters = counters;
        self.publish_sites(connection, now);

        for (key, repair) in repairs {
            let Some((site, interface)) = sites.get(&key) else { continue };
            let outbound = dumps.outbound.get(interface).map(|sa| sa.sad_id);
            match self.repair(connection, key, site, outbound, repair).await {
                // The session may have ended since the poll.
                Err(error) if error.is_rejection() => tracing::debug!(router = %key.1, "{error}"),
                done => done?,
            }
        }
        with_timeout(set_liveness(connection)).await
    }

    fn is_configured(&self, number: Number) -> bool {
        let gateway = self.desired.gateways.get(&number);
        gateway.is_some_and(|gateway| matches!(gateway.target, Target::Configured(_)))
    }

    /// The sites of the running gateways, each with its interface.
    fn running_sites(&self, connection: &Connection) -> BTreeMap<SiteKey, (Site, u32)> {
        let tunnels = connection.indexes.tunnels.iter();
        let tunnels = tunnels.filter(|((number, _), _)| self.is_configured(*number));
        let sites = tunnels.filter_map(|(&key @ (number, remote), (_, interface))| {
            Some((key, (connection.state.get(&number)?.sites.get(&remote)?.clone(), *interface)))
        });
        sites.collect()
    }

    async fn repair(
        &mut self,
        connection: &mut Connection,
        key @ (number, router): SiteKey,
        site: &Site,
        outbound_sa: Option<u32>,
        repair: Repair,
    ) -> Result<(), DriverError> {
        let vpp = &connection.vpp;
        match repair {
            Repair::DeleteSession(ispi) => {
                tracing::info!(%router, "deleting a site's stalled session");
                let ispi = u64::from_be(ispi);
                with_timeout(vpp.call(Ikev2InitiateDelIkeSa { ispi })).await.map(drop)
            }
            Repair::SetPort(port) => {
                tracing::info!(%router, port, "a site's router has a new NAT port");
                let Some(sad_id) = outbound_sa else { return Ok(()) };
                let update = IpsecSadEntryUpdate {
                    sad_id,
                    is_tun: false,
                    tunnel: Tunnel::default(),
                    udp_src_port: u16::MAX,
                    udp_dst_port: port,
                };
                with_timeout(vpp.call(update)).await.map(drop)
            }
            Repair::AnnounceRestart => {
                let uplink = connection.entrances.underlay.interface_of(site.source);
                let Some(uplink) = uplink else { return Ok(()) };
                with_timeout(announce_restart(vpp, key, uplink)).await
            }
            Repair::Recreate => {
                if let Some(parts) = connection.state.get_mut(&number) {
                    parts.sites.insert(router, Site::incomplete());
                }
                self.sync_gateway(connection, number).await
            }
        }
    }

    fn publish_sites(&self, connection: &Connection, now: Instant) {
        let mut connected = BTreeSet::new();
        let mut no_tunnel = BTreeMap::new();
        for (number, gateway) in &self.desired.gateways {
            for site in &gateway.external.sites {
                let Ok(remote) = site.remote.parse::<Ipv4Addr>() else { continue };
                let key = (*number, remote);
                if connection.sites.watches.get(&key).is_some_and(|it| it.is_connected(now)) {
                    connected.insert(site.site_id.clone());
                } else if let Some(code) = connection.indexes.refused.get(&key) {
                    no_tunnel.insert(site.site_id.clone(), rejection_reason(*code));
                }
            }
        }
        self.status(|status| (status.connected, status.no_tunnel) = (connected, no_tunnel));
    }
}

async fn set_liveness(connection: &mut Connection) -> Result<(), Error> {
    let has_moved = connection.sites.watches.values().any(SiteWatch::has_moved);
    if has_moved != connection.sites.is_liveness_suspended {
        let max_retries = if has_moved { u32::MAX } else { DEFAULT_LIVENESS.max_retries };
        connection.vpp.call(Ikev2ProfileSetLiveness { max_retries, ..DEFAULT_LIVENESS }).await?;
        connection.sites.is_liveness_suspended = has_moved;
    }
    Ok(())
}

/// The entries that count the router's IKE and encapsulated ESP packets.
fn counting_entries(remote: Ipv4Addr, own: IpAddr, watch: &SiteWatch) -> Vec<AclRule> {
    let count = |from, port| {
        let permit = entry(AclAction::Permit, IpProto::UDP, from, (port, port));
        between(permit, IpAddr::from(remote).into(), own.into())
    };
    let mut counted = watch.counted_ports().into_iter();
    let current = counted.next().into_iter().flat_map(|from| IKE_PORTS.map(|to| count(from, to)));
    current.chain(counted.map(|from| count(from, NAT_T_PORT))).collect()
}

/// Returns a human-readable reason for VPP's error code.
fn rejection_reason(code: Code) -> String {
    match code {
        Code::IF_ALREADY_EXISTS => {
            "another CVLAN on this vrouter has a site with the same router".to_owned()
        }
        code => format!("VPP rejected its tunnel: {code}"),
    }
}
