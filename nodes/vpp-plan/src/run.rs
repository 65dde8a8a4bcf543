//! Executes a plan.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::pin::Pin;
use std::time::Duration;

use tokio::time::sleep;
use vpp_api_client::fib::{FibSource, FibSourceAdd};
use vpp_api_client::interface::{
    IfStatusFlags, SwInterfaceAddDelAddress, SwInterfaceSetFlags, SwInterfaceSetMtu,
    SwInterfaceSetTable,
};
use vpp_api_client::ip::{
    FibPath, IpRoute, IpRouteAddDel, IpRouteAddDelV2, IpRouteV2, IpTable, IpTableAddDel,
};
use vpp_api_client::mss_clamp::{MssClampDir, MssClampEnableDisable};
use vpp_api_client::wireguard::{
    WireguardInterface, WireguardInterfaceCreate, WireguardInterfaceDelete, WireguardPeer,
    WireguardPeerAdd, WireguardPeerRemove,
};
use vpp_api_client::{Api, Call, Client, Code, Error, Prefix};
use vpp_api_client::{fib, ikev2, interface, ip, ipip, ipsec, mss_clamp, wireguard};

use crate::actual::{Indexes, SOURCE, table_name};
use crate::{
    Attachment, FIRST_NUMBER, Loopback, NextHop, Number, Peer, PublicKey, Step, Table, acl,
    allowed_ips, loopback, site,
};

/// The APIs of VPP that every gateway needs.
pub const APIS: &[Api] = &[
    interface::API,
    ip::API,
    fib::API,
    wireguard::API,
    mss_clamp::API,
    ipip::API,
    ikev2::API,
    ipsec::API,
];

/// The IPv6 header is 20 bytes longer than IPv4's, so its MSS is smaller.
const IPV6_EXTRA_HEADER_BYTES: u16 = 20;

/// Time allowed for on-link hosts to answer ARP or neighbour discovery.
const NEIGHBOR_RESOLUTION_DELAY: Duration = Duration::from_millis(30);
/// The priority of our FIB source, lower than those of the API and the CLI.
const SOURCE_PRIORITY: u8 = 0x90;
/// Maximum number of paths in a route.
const PATHS_MAX: usize = 255;

pub(crate) type Reply = Pin<Box<dyn Future<Output = Result<Created, Error>> + Send>>;

/// The index that VPP assigned to a new object. Other objects have none, or it is known before the
/// next step.
pub(crate) enum Created {
    Nothing,
    Peer(PublicKey, u32),
    /// The index of the route's counter.
    Route(Number, Prefix, u32),
}

/// Executes the steps in order, pipelined, and keeps `indexes` up to date. The first error is
/// returned after all replies have arrived. After an error, read VPP's state again before the next
/// plan.
pub async fn run(vpp: &Client, indexes: &mut Indexes, steps: Vec<Step>) -> Result<(), Error> {
    let mut run = Run { vpp, indexes, going_up: Vec::new(), neighbor_routes: Vec::new() };
    let mut replies = Vec::with_capacity(steps.len());
    let mut result = Ok(());
    for step in steps {
        match run.send(step).await {
            Ok(reply) => replies.push(reply),
            Err(error) => {
                result = Err(error);
                break;
            }
        }
    }
    for reply in replies {
        match reply.await {
            Ok(Created::Nothing) => {}
            Ok(Created::Peer(public_key, index)) => {
                run.indexes.peers.insert(public_key, index);
            }
            Ok(Created::Route(number, prefix, index)) => {
                run.indexes.routes.insert((number, prefix), index);
            }
            Err(error) => result = result.and(Err(error)),
        }
    }
    let done = run.finish().await;
    result.and(done)
}

struct Run<'a> {
    vpp: &'a Client,
    indexes: &'a mut Indexes,
    /// The interfaces to bring up at the end.
    going_up: Vec<u32>,
    /// Temporary routes that only make VPP resolve neighbours.
    neighbor_routes: Vec<IpRouteAddDel>,
}

impl Run<'_> {
    async fn send(&mut self, step: Step) -> Result<Reply, Error> {
        match step {
            Step::RemoveRoute { number, table, prefix } => {
                self.indexes.routes.remove(&(number, prefix));
                let route = IpRoute { prefix, ..IpRoute::default() };
                let request =
                    IpRouteAddDel { is_add: false, ..route_request(table.id(number), route) };
                self.send_pipelined(request).await
            }
            Step::AddRoute { number, table, prefix, next_hop } => {
                self.add_route(number, table, prefix, next_hop).await
            }
            Step::CreateLoopback { number, loopback, addresses } => {
                let created = loopback::create(self.vpp, number, loopback, addresses).await?;
                self.indexes.loopbacks.insert((number, loopback), created);
                no_reply()
            }
            Step::DeleteLoopback { number, loopback } => {
                let sw_if_index =
                    require_index(self.indexes.loopbacks.remove(&(number, loopback)).as_ref())?;
                loopback::delete(self.vpp, sw_if_index).await.and(no_reply())
            }
            Step::SetAcls { number, attachment: Attachment::Site(remote), .. }
                if self.is_refused(number, remote) =>
            {
                no_reply()
            }
            Step::SetAcls { number, attachment, acls, keeps_sessions: true } => {
                acl::update(self.vpp, self.indexes, (number, attachment), &acls)
                    .await
                    .and(no_reply())
            }
            Step::SetAcls { number, attachment, acls, keeps_sessions: false } => {
                acl::bind(self.vpp, self.indexes, (number, attachment), &acls).await.and(no_reply())
            }
            Step::RemoveAcls { number, attachment } => {
                acl::remove(self.vpp, self.indexes, (number, attachment)).await.and(no_reply())
            }

            Step::RemovePeer { public_key, .. } => {
                let peer_index = require_index(self.indexes.peers.remove(&public_key).as_ref())?;
                self.send_pipelined(WireguardPeerRemove { peer_index }).await
            }
            Step::AddPeer { number, public_key, peer } => {
                self.add_peer(number, public_key, peer).await
            }
            Step::RemoveRange { prefix, .. } => self.set_range_route(prefix, None).await,
            Step::AddRange { number, prefix, is_filtered } => {
                let path = match is_filtered {
                    true => self.loopback_path(number, Loopback::Lan, prefix)?,
                    false => FibPath::table(FIRST_NUMBER + number, prefix),
                };
                self.set_range_route(prefix, Some(path)).await
            }
            Step::RemoveSite { number, remote } => {
                site::remove(self.vpp, self.indexes, (number, remote)).await
            }
            Step::AddSite { number, remote, site, acls } => {
                let interface = self.interface(number)?;
                match site::add(
                    self.vpp,
                    self.indexes,
                    (number, remote),
                    interface,
                    &site,
                    acls.as_ref(),
                )
                .await
                {
                    Err(Error::Refused { code, .. }) => {
                        self.indexes.refused.insert((number, remote), code);
                        no_reply()
                    }
                    done => done,
                }
            }
            Step::DeleteInterface { number } => {
                let sw_if_index = self.interface(number)?;
                self.indexes.interfaces.remove(&number);
                self.send_pipelined(WireguardInterfaceDelete { sw_if_index }).await
            }
            Step::CreateInterface { number, interface } => {
                let create = WireguardInterfaceCreate {
                    interface: WireguardInterface {
                        user_instance: Some(FIRST_NUMBER + number),
                        private_key: interface.private_key,
                        port: interface.identity.port,
                        src_ip: interface.identity.source,
                        ..WireguardInterface::default()
                    },
                    generate_key: false,
                };
                // The next steps need the index that VPP assigns.
                let created = self.vpp.call(create).await?.sw_if_index;
                self.indexes.interfaces.insert(number, created);
                no_reply()
            }
            Step::DeleteTable { number, table, is_ip6 } => {
                self.table(table.id(number), is_ip6, false).await
            }
            Step::CreateTable { number, table, is_ip6 } => {
                self.table(table.id(number), is_ip6, true).await
            }
            Step::SetTable { number, is_ip6 } => {
                let (sw_if_index, vrf_id) = (self.interface(number)?, FIRST_NUMBER + number);
                self.send_pipelined(SwInterfaceSetTable { sw_if_index, is_ipv6: is_ip6, vrf_id })
                    .await
            }
            Step::SetMtu { number, mtu } => {
                let sw_if_index = self.interface(number)?;
                self.send_pipelined(SwInterfaceSetMtu { sw_if_index, mtu: [mtu, 0, 0, 0] }).await
            }
            Step::SetMss { number, mss } => self.set_mss(number, mss).await,
            Step::RemoveAddress { number, prefix } | Step::AddAddress { number, prefix } => {
                let is_add = matches!(step, Step::AddAddress { .. });
                let sw_if_index = self.interface(number)?;
                self.send_pipelined(SwInterfaceAddDelAddress {
                    sw_if_index,
                    is_add,
                    del_all: false,
                    prefix,
                })
                .await
            }
            Step::SetUp { number, is_up, hosts } => {
                let sw_if_index = self.interface(number)?;
                if hosts.is_empty() {
                    return self.send_pipelined(set_up(sw_if_index, is_up)).await;
                }
                self.going_up.push(sw_if_index);
                self.resolve_neighbors(number, hosts).await
            }
        }
    }

    async fn add_route(
        &self,
        number: Number,
        table: Table,
        prefix: Prefix,
        next_hop: NextHop,
    ) -> Result<Reply, Error> {
        let path = match next_hop {
            NextHop::Policy => self.loopback_path(number, Loopback::Policy, prefix)?,
            NextHop::Main => FibPath::table(0, prefix),
            NextHop::Peer(host) => FibPath::via(self.interface(number)?, host),
            NextHop::Site(remote) if self.is_refused(number, remote) => return no_reply(),
            NextHop::Site(remote) => {
                let tunnel = self.indexes.tunnels.get(&(number, remote));
                let sw_if_index = require_index(tunnel.map(|(_, index)| index))?;
                FibPath::via(sw_if_index, Ipv4Addr::UNSPECIFIED.into())
            }
        };
        let paths = vec![path];
        let route = IpRoute { prefix, paths, ..IpRoute::default() };
        let request = route_request(table.id(number), route);
        if next_hop == NextHop::Policy {
            // Its counter includes denied packets.
            return self.send_pipelined(request).await;
        }

        let sent = self.vpp.send(request).await?;
        Ok(Box::pin(
            async move { Ok(Created::Route(number, prefix, sent.reply().await?.stats_index)) },
        ))
    }

    fn loopback_path(
        &self,
        number: Number,
        loopback: Loopback,
        prefix: Prefix,
    ) -> Result<FibPath, Error> {
        Ok(loopback::path(require_index(self.indexes.loopbacks.get(&(number, loopback)))?, prefix))
    }

    /// Makes VPP resolve the hosts' MAC addresses by adding a route to them. VPP drops packets to
    /// an unresolved on-link host, so a peer there would miss the first handshake and wait 5 s for
    /// the next.
    async fn resolve_neighbors(
        &mut self,
        number: Number,
        hosts: BTreeSet<IpAddr>,
    ) -> Result<Reply, Error> {
        let (ipv4, ipv6): (Vec<_>, Vec<_>) = hosts.into_iter().partition(IpAddr::is_ipv4);
        let mut sent = Vec::new();
        for (chunk_index, hosts) in ipv4.chunks(PATHS_MAX).chain(ipv6.chunks(PATHS_MAX)).enumerate()
        {
            // No CVLAN uses such an address.
            let unused = u32::try_from(chunk_index).unwrap_or_default() + 1;
            let unused = match hosts.first() {
                Some(IpAddr::V6(_)) => Ipv6Addr::from(u128::from(unused)).into(),
                Some(IpAddr::V4(_)) | None => Ipv4Addr::from(unused).into(),
            };
            let paths = hosts.iter().map(|host| FibPath::host(0, *host)).collect();
            let route = IpRoute { prefix: Prefix::host(unused), paths, ..IpRoute::default() };
            let add = route_request(Table::Ingress.id(number), route);
            self.neighbor_routes.push(IpRouteAddDel { is_add: false, ..add.clone() });
            sent.push(self.vpp.send(add).await?);
        }
        Ok(Box::pin(async {
            for sent in sent {
                sent.reply().await?;
            }
            Ok(Created::Nothing)
        }))
    }

    /// Brings up the interfaces whose peers VPP has had time to resolve.
    async fn finish(self) -> Result<(), Error> {
        if self.going_up.is_empty() {
            return Ok(());
        }
        sleep(NEIGHBOR_RESOLUTION_DELAY).await;
        let removed = self.vpp.call_all(self.neighbor_routes).await;
        let up = self.going_up.into_iter().map(|sw_if_index| set_up(sw_if_index, true));
        let up = self.vpp.call_all(up).await;
        removed.into_iter().try_for_each(|reply| reply.map(drop))?;
        up.into_iter().try_for_each(|reply| reply.map(drop))
    }

    /// Adds or removes a route in the main table. The operator's own routes take precedence.
    async fn set_range_route(
        &mut self,
        prefix: Prefix,
        path: Option<FibPath>,
    ) -> Result<Reply, Error> {
        let src = match self.indexes.source {
            Some(source) => source,
            None => {
                let src = FibSource { priority: SOURCE_PRIORITY, id: 0, name: SOURCE.to_owned() };
                self.vpp.call(FibSourceAdd { src }).await?.id
            }
        };
        self.indexes.source = Some(src);
        let is_add = path.is_some();
        let paths = path.into_iter().collect();
        let route = IpRoute { prefix, paths, ..IpRoute::default() };
        let route = IpRouteV2 { route, src };
        self.send_pipelined(IpRouteAddDelV2 { is_add, is_multipath: false, route }).await
    }

    async fn send_pipelined<C: Call<Reply: Send> + 'static>(
        &self,
        request: C,
    ) -> Result<Reply, Error> {
        let sent = self.vpp.send(request).await?;
        Ok(Box::pin(async { sent.reply().await.map(|_| Created::Nothing) }))
    }

    async fn table(&self, table_id: u32, is_ip6: bool, is_add: bool) -> Result<Reply, Error> {
        let table = IpTable { table_id, is_ip6, name: table_name(table_id) };
        self.send_pipelined(IpTableAddDel { is_add, table }).await
    }

    async fn add_peer(
        &self,
        number: Number,
        public_key: PublicKey,
        peer: Peer,
    ) -> Result<Reply, Error> {
        let peer = WireguardPeer {
            public_key,
            port: peer.endpoint.map_or(0, |endpoint| endpoint.port()),
            persistent_keepalive: peer.keepalive,
            endpoint: peer.endpoint.map(|endpoint| endpoint.ip()),
            sw_if_index: self.interface(number)?,
            allowed_ips: peer.allowed_ips.into_iter().map(allowed_ips::to_vpp).collect(),
            ..WireguardPeer::default()
        };
        let sent = self.vpp.send(WireguardPeerAdd { peer }).await?;
        Ok(Box::pin(async move { Ok(Created::Peer(public_key, sent.reply().await?.peer_index)) }))
    }

    async fn set_mss(&self, number: Number, mss: u16) -> Result<Reply, Error> {
        let both = MssClampDir::RX | MssClampDir::TX;
        let direction = if mss == 0 { MssClampDir::default() } else { both };
        let request = MssClampEnableDisable {
            sw_if_index: self.interface(number)?,
            ipv4_mss: mss,
            ipv6_mss: mss.saturating_sub(IPV6_EXTRA_HEADER_BYTES),
            ipv4_direction: direction,
            ipv6_direction: direction,
        };
        self.send_pipelined(request).await
    }

    fn is_refused(&self, number: Number, remote: Ipv4Addr) -> bool {
        self.indexes.refused.contains_key(&(number, remote))
    }

    fn interface(&self, number: Number) -> Result<u32, Error> {
        require_index(self.indexes.interfaces.get(&number))
    }
}

fn no_reply() -> Result<Reply, Error> {
    Ok(Box::pin(async { Ok(Created::Nothing) }))
}

fn set_up(sw_if_index: u32, is_up: bool) -> SwInterfaceSetFlags {
    let flags = if is_up { IfStatusFlags::ADMIN_UP } else { IfStatusFlags::default() };
    SwInterfaceSetFlags { sw_if_index, flags }
}

fn route_request(table_id: u32, route: IpRoute) -> IpRouteAddDel {
    let route = IpRoute { table_id, ..route };
    IpRouteAddDel { is_add: true, is_multipath: false, route }
}

/// Fails if the index is unknown, which means that the plan was computed for a different state.
pub(crate) fn require_index(index: Option<&u32>) -> Result<u32, Error> {
    let missing = || Error::Refused {
        message: "a plan computed for a different state",
        code: Code::NO_SUCH_ENTRY,
    };
    index.copied().ok_or_else(missing)
}
