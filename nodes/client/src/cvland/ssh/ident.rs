//! Vouches for this machine's SSH connections, and asks peers about theirs.
//!
//! A server cannot tell a masqueraded container from its host, so it asks the host. Servers of 0.4 and apps never ask. The
//! source therefore holds a forwarded SYN to one of its SSH destinations until that server confirms that it will ask.
//!
//! Such a server may have a rule that the source has not received. The controllers withhold a source's first rule from it until
//! the source reports that rule. For later rules, a source without a controller treats all apps that serve SSH as its destinations.

use crate::ssh::consent;
use crate::userspace::Stack;
use cvlan_base::id::NodeId;
use cvlan_base::net::address::dns_ipv4;
use cvlan_base::policy::ssh_grant::{SSH_PORT, SshTargets};
use cvlan_link::network_map::{MapPeer, NetworkMap, PeerKind, SharedMap};
use cvlan_proto::v1;
use cvlan_system::tcp_sockets::{TcpEnds, is_local_client};
use cvlan_system::tick;
use cvlan_tunnel::{IdentHook, IdentKind, IdentMessage, IdentPort, PublicKey, SshFlow};
use ipnet::IpNet;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

/// A server repeats its query once per round trip. A silent peer delays a login with a key by this many intervals.
const ORIGIN_ATTEMPTS: u32 = 6;
/// This query may have to wait for a WireGuard handshake.
const ENFORCEMENT_ATTEMPTS: u32 = 40;
const RETRANSMIT_INTERVAL_MIN: Duration = Duration::from_millis(150);
/// All attempts must end within the 15 seconds for which an acceptor waits.
const RETRANSMIT_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Without `tcp_diag`, every path is unmeasured. All attempts must then end within the 5 seconds for which `ssh-keyscan` waits.
const ASSUMED_ROUND_TRIP: Duration = Duration::from_millis(700);
/// Further queries get the shortest interval. Slow peers could otherwise fill the acceptors' socket, and delay revocations.
const SLOW_QUERIES_MAX: usize = 256;
/// Maximum numbers of queued lookups and of held SYNs. Further packets are dropped, and their senders repeat them.
const LOOKUPS_MAX: usize = 1_024;
const HELD_SYNS_MAX: usize = 256;

/// A `cvlan-ctrl` before 0.7 renews the lease every second. A later one holds it from tick to tick.
const SYNC_LEASE: Duration = Duration::from_secs(3);

type Nonce = [u8; 16];

/// The time until which the network map counts as current.
#[derive(Clone, Default)]
pub struct SyncLease(Arc<Mutex<Option<Instant>>>);

impl SyncLease {
    pub fn renew(&self) {
        *self.0.lock() = Some(Instant::now() + SYNC_LEASE);
    }

    /// The holder must call [`Self::shorten`] when it loses its controller, or exits.
    pub fn hold(&self) {
        *self.0.lock() = Some(Instant::now() + tick::INTERVAL + SYNC_LEASE);
    }

    pub fn shorten(&self) {
        self.0.lock().iter_mut().for_each(|end| *end = (Instant::now() + SYNC_LEASE).min(*end));
    }

    fn is_valid(&self) -> bool {
        self.0.lock().is_some_and(|end| Instant::now() < end)
    }
}

/// Where this machine's own TCP sockets are.
pub(super) enum Sockets {
    Kernel { ifname: String },
    Userspace(Arc<Stack>),
}

/// Work that needs system calls, and so leaves the threads of the data plane.
enum Lookup {
    Query { peer: PublicKey, query: IdentMessage },
    Syn { flow: SshFlow, packet: Vec<u8> },
}

struct PendingQuery {
    peer: PublicKey,
    query: IdentMessage,
    verdict: oneshot::Sender<bool>,
}

pub struct Ident {
    map: SharedMap,
    sync_lease: SyncLease,
    sockets: Sockets,
    port: Mutex<IdentPort>,
    pending: Mutex<BTreeMap<Nonce, PendingQuery>>,
    lookups: mpsc::Sender<Lookup>,
    held_syns: Semaphore,
}

/// The other end of the WireGuard session that carries this peer's packets. A gateway is no source itself.
pub(super) fn find_voucher<'a>(map: &'a NetworkMap, source: &'a MapPeer) -> Option<&'a MapPeer> {
    match source.kind {
        PeerKind::Direct => Some(source),
        PeerKind::Device => map.gateway(),
        PeerKind::Gateway => None,
    }
}

impl Ident {
    pub(super) fn start(map: SharedMap, sync_lease: SyncLease, sockets: Sockets) -> Arc<Self> {
        let (lookups, mut queue) = mpsc::channel(LOOKUPS_MAX);
        let ident = Arc::new(Self {
            map,
            sync_lease,
            sockets,
            port: Mutex::default(),
            pending: Mutex::default(),
            lookups,
            held_syns: Semaphore::new(HELD_SYNS_MAX),
        });
        // On a busy host, each change of thread costs a time slice. One thread therefore drains the whole queue.
        let worker = Arc::downgrade(&ident);
        let runtime = Handle::current();
        std::thread::spawn(move || {
            let _context = runtime.enter();
            while let Some(lookup) = queue.blocking_recv()
                && let Some(worker) = worker.upgrade()
            {
                worker.look_up(lookup);
            }
        });
        ident
    }

    /// Asks whether `node` has opened a connection to this machine. Returns `None` without a response.
    pub(super) async fn ask_origin(
        &self,
        node: Uuid,
        flow: SshFlow,
        round_trip: Option<Duration>,
    ) -> Option<bool> {
        let voucher = {
            let map = self.map.read();
            find_voucher(&map, map.peer(&node)?)?.public_key
        };
        let is_busy = self.pending.lock().len() >= SLOW_QUERIES_MAX;
        let longest = if is_busy { RETRANSMIT_INTERVAL_MIN } else { RETRANSMIT_INTERVAL_MAX };
        let interval =
            round_trip.unwrap_or(ASSUMED_ROUND_TRIP).clamp(RETRANSMIT_INTERVAL_MIN, longest);
        let query = self.new_query(IdentKind::OriginQuery, node, flow)?;
        self.ask(voucher, query, ORIGIN_ATTEMPTS, interval).await
    }

    async fn ask_enforcement(&self, flow: SshFlow) -> Option<bool> {
        let server = self.map.read().peer_at(flow.server)?.public_key;
        let query = self.new_query(IdentKind::EnforcementQuery, self.own_id()?, flow)?;
        self.ask(server, query, ENFORCEMENT_ATTEMPTS, RETRANSMIT_INTERVAL_MIN).await
    }

    fn new_query(&self, kind: IdentKind, node: Uuid, flow: SshFlow) -> Option<IdentMessage> {
        let own = self.map.read().own_addresses().into_iter().find_map(|own| match own {
            IpNet::V4(own) => Some(own),
            IpNet::V6(_) => None,
        })?;
        let mut nonce = Nonce::default();
        getrandom::fill(&mut nonce).ok()?;
        Some(IdentMessage {
            from: own.addr(),
            to: dns_ipv4(own),
            kind,
            nonce,
            node: node.into_bytes(),
            flow,
        })
    }

    async fn ask(
        &self,
        peer: PublicKey,
        query: IdentMessage,
        attempts: u32,
        interval: Duration,
    ) -> Option<bool> {
        let (verdict, response) = oneshot::channel();
        self.pending.lock().insert(query.nonce, PendingQuery { peer, query, verdict });
        let retransmit = async {
            // Counting intervals keeps a stall of this process from using up the peer's time.
            for _ in 0..attempts {
                self.port().send(&peer, &query);
                sleep(interval).await;
            }
        };
        let verdict = tokio::select! {
            biased;
            verdict = response => verdict.ok(),
            () = retransmit => None,
        };
        self.pending.lock().remove(&query.nonce);
        verdict
    }

    fn receive_response(&self, peer: PublicKey, response: IdentMessage) {
        let is_yes = response.kind == IdentKind::Yes;
        let mut pending = self.pending.lock();
        let asked = pending.get(&response.nonce);
        if asked.is_some_and(|it| it.peer == peer && it.query.response(is_yes) == response)
            && let Some(asked) = pending.remove(&response.nonce)
        {
            let _ = asked.verdict.send(is_yes);
        }
    }

    fn look_up(self: Arc<Self>, lookup: Lookup) {
        match lookup {
            Lookup::Query { peer, query } => {
                self.port().send(&peer, &query.response(self.answer(peer, query)))
            }
            Lookup::Syn { flow, packet } if self.is_own(flow) => self.port().transmit(&packet),
            Lookup::Syn { flow, packet } => drop(tokio::spawn(self.forward_syn(flow, packet))),
        }
    }

    /// A peer learns only about its own connections.
    fn answer(&self, peer: PublicKey, query: IdentMessage) -> bool {
        let sender_at = |address: IpAddr| {
            self.map.read().peer_at(address).filter(|it| it.public_key == peer).cloned()
        };
        let Some(own) = self.own_id() else { return false };
        if query.kind == IdentKind::OriginQuery {
            sender_at(query.flow.server).is_some()
                && query.node == own.into_bytes()
                && self.is_own(query.flow)
        } else {
            let source = sender_at(query.flow.client.ip());
            source.is_some_and(|source| source.must_vouch || consent::read() != Some(own))
        }
    }

    async fn forward_syn(self: Arc<Self>, flow: SshFlow, packet: Vec<u8>) {
        let Ok(_permit) = self.held_syns.try_acquire() else { return };
        if self.ask_enforcement(flow).await == Some(true) || !self.could_log_in(flow) {
            self.port().transmit(&packet);
        } else {
            self.port().reset(&packet);
        }
    }

    /// Returns true if the connection has this machine's address, and an SSH rule may give that an account on the server.
    fn could_log_in(&self, flow: SshFlow) -> bool {
        let map = self.map.read();
        let Some(targets) = map.own().and_then(find_targets) else { return false };
        let server = map.peer_at(flow.server).filter(|peer| peer.kind == PeerKind::Direct);
        map.own_addresses().iter().any(|own| own.addr() == flow.client.ip())
            && server.is_some_and(|it| {
                targets.contains(NodeId(it.id), &it.addresses, &it.labels)
                    || it.trusts_address && !self.sync_lease.is_valid()
            })
    }

    fn is_own(&self, flow: SshFlow) -> bool {
        let ends = TcpEnds { client: flow.client, server: SocketAddr::new(flow.server, SSH_PORT) };
        match &self.sockets {
            Sockets::Kernel { ifname } => is_local_client(ends, ifname),
            Sockets::Userspace(stack) => stack.is_local_client(ends),
        }
    }

    fn own_id(&self) -> Option<Uuid> {
        self.map.read().own()?.node_id.parse().ok()
    }

    fn port(&self) -> IdentPort {
        self.port.lock().clone()
    }
}

/// The servers at which this machine has a login; `None` if no SSH rule has it as a source.
pub(super) fn find_targets(own: &v1::Self_) -> Option<SshTargets> {
    SshTargets::of(own.ssh.as_ref()?)
}

impl IdentHook for Ident {
    fn connect(&self, port: IdentPort) {
        *self.port.lock() = port;
    }

    fn receive(&self, peer: PublicKey, message: IdentMessage) {
        match message.kind {
            IdentKind::Yes | IdentKind::No => self.receive_response(peer, message),
            IdentKind::OriginQuery | IdentKind::EnforcementQuery => {
                let _ = self.lookups.try_send(Lookup::Query { peer, query: message });
            }
        }
    }

    fn hold_syn(&self, flow: SshFlow, packet: Vec<u8>) -> bool {
        let is_held = self.could_log_in(flow);
        if is_held {
            let _ = self.lookups.try_send(Lookup::Syn { flow, packet });
        }
        is_held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: PublicKey = [2; 32];

    /// Returns the verdict if `peer` sends this edit of a confirmation after `delay_ms`.
    async fn verdict(peer: PublicKey, delay_ms: u64, edit: fn(&mut IdentMessage)) -> Option<bool> {
        let started = Instant::now();
        let verdict = verdict_on_path(Some(20), peer, delay_ms, edit).await;
        assert!(started.elapsed() < Duration::from_secs(1));
        verdict
    }

    async fn verdict_on_path(
        round_trip_ms: Option<u64>,
        peer: PublicKey,
        delay_ms: u64,
        edit: fn(&mut IdentMessage),
    ) -> Option<bool> {
        let own = v1::Self_ { addresses: vec!["10.0.0.1/24".into()], ..Default::default() };
        let source = v1::Peer {
            node_id: Uuid::max().to_string(),
            wg_public_key: SOURCE.to_vec(),
            ..Default::default()
        };
        let map = SharedMap::default();
        map.apply_full(Some(&own), &[source]);
        let ident =
            Ident::start(map, SyncLease::default(), Sockets::Kernel { ifname: String::new() });
        let responder = ident.clone();
        tokio::spawn(async move {
            let mut response =
                responder.pending.lock().values().next().unwrap().query.response(true);
            edit(&mut response);
            sleep(Duration::from_millis(delay_ms)).await;
            responder.receive(peer, response);
        });

        let flow = SshFlow { client: ([10, 0, 0, 2], 40_000).into(), server: [10, 0, 0, 1].into() };
        let verdict =
            ident.ask_origin(Uuid::max(), flow, round_trip_ms.map(Duration::from_millis)).await;
        assert!(ident.pending.lock().is_empty());
        verdict
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_without_a_controller_expects_a_rule_at_each_app_that_serves_ssh() {
        let elsewhere = v1::AccessEnd { any_of: vec![vec![7; 8]], except: Vec::new() };
        let rule = v1::AccessRule { to: Some(elsewhere), ..Default::default() };
        let flow = SshFlow { client: ([10, 0, 0, 1], 40_000).into(), server: [10, 0, 0, 2].into() };
        for (rules, trusts_address, is_held) in
            [(1, true, true), (1, false, false), (0, true, false)]
        {
            let ssh =
                Some(v1::SshAccess { targets: vec![rule.clone(); rules], ..Default::default() });
            let own =
                v1::Self_ { addresses: vec!["10.0.0.1/24".into()], ssh, ..Default::default() };
            let server = v1::Peer {
                ipv4: "10.0.0.2".into(),
                trusts_address: Some(trusts_address),
                ..Default::default()
            };
            let map = SharedMap::default();
            map.apply_full(Some(&own), &[server]);
            let ident =
                Ident::start(map, SyncLease::default(), Sockets::Kernel { ifname: String::new() });

            assert_eq!(ident.could_log_in(flow), is_held, "after a start");
            ident.sync_lease.renew();
            assert!(!ident.could_log_in(flow));
            sleep(SYNC_LEASE).await;
            assert_eq!(ident.could_log_in(flow), is_held, "after the lease");
            ident.sync_lease.hold();
            sleep(tick::INTERVAL / 2).await;
            assert!(!ident.could_log_in(flow));
            ident.sync_lease.shorten();
            sleep(SYNC_LEASE).await;
            assert_eq!(ident.could_log_in(flow), is_held, "after the loss of the controller");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_timely_and_exact_response_of_the_source_counts() {
        assert_eq!(verdict(SOURCE, 800, |_| {}).await, Some(true));
        assert_eq!(verdict(SOURCE, 0, |it| it.kind = IdentKind::No).await, Some(false));
        assert_eq!(verdict(SOURCE, 1_000, |_| {}).await, None);
        assert_eq!(verdict([3; 32], 0, |_| {}).await, None);
        assert_eq!(verdict(SOURCE, 0, |it| it.nonce[0] ^= 1).await, None);
        assert_eq!(verdict(SOURCE, 0, |it| it.node[0] ^= 1).await, None);
        assert_eq!(verdict(SOURCE, 0, |it| it.flow.client.set_port(1)).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_path_gets_six_round_trips_up_to_a_limit() {
        for (round_trip_ms, delay_ms, expected) in [
            (Some(1_000), 5_900, Some(true)),
            (Some(1_000), 6_100, None),
            (Some(60_000), 12_100, None),
            (None, 4_100, Some(true)),
            (None, 4_300, None),
        ] {
            let verdict = verdict_on_path(round_trip_ms, SOURCE, delay_ms, |_| {}).await;
            assert_eq!(verdict, expected, "{round_trip_ms:?} {delay_ms}");
        }
    }
}
