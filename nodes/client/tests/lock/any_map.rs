//! A mock control side sends seeded maps and deltas to a real `cvland`. After each, all keys try all pairs of addresses.
//!
//! The oracle is a table of verdicts, written by hand. It shares no prefix matching with the product.

use super::mock_peers::{
    CLOSED_PORT, KEYS, MockPeers, PUBLISHED_PORT, Packet, endpoint, public_key,
};
use super::{daemon_status, hosts, write_lock};
use crate::namespaces::{Netns, wait_for};
use crate::{Machine, net};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_base::rng::Rng;
use cvlan_link::local::{Config, DnsStatus, Reply, Request};
use cvlan_proto::{StringList, v1};
use cvlan_testkit::until_blocking;
use std::collections::BTreeSet;
use std::net::IpAddr;
use uuid::Uuid;

const WEB: usize = 0;
const NAS: usize = 1;
const SPARE: usize = 2;
const GATEWAY: usize = 3;
const STRANGER: usize = 4;
/// Its entry never changes, and its probes are the last. When they arrive, the daemon has seen the others.
const ANCHOR: usize = 5;
const NAMES: [&str; KEYS] = ["web", "nas", "spare", "gateway", "stranger", "anchor"];

const LOCK: &str = "
self 10.77.0.100 fd77::100 192.168.7.0/24 10.201.7.0/24
web <web> 10.77.0.10 fd77::10
nas <nas> 10.77.0.11 fd77::11 192.168.1.0/24 0.0.0.0/0
spare <spare> 10.77.0.12 192.168.0.0/16 192.168.1.0/24
gateway <gateway> 10.77.0.0/24
anchor <anchor> 10.77.0.15 fd77::15
";
/// The keys that [`LOCK`] allows at each address.
const REMOTE: [(&str, &[usize]); 17] = [
    ("192.168.1.9", &[NAS, SPARE]),
    ("192.168.2.9", &[SPARE]),
    ("192.168.7.8", &[]),
    ("172.16.0.9", &[]),
    ("203.0.113.9", &[NAS]),
    ("10.77.0.10", &[WEB]),
    ("10.77.0.11", &[NAS]),
    ("10.77.0.12", &[SPARE]),
    ("10.77.0.13", &[GATEWAY]),
    ("10.77.0.14", &[GATEWAY]),
    ("fd77::10", &[WEB]),
    ("fd77::11", &[NAS]),
    ("fd77::12", &[]),
    ("fd77::13", &[]),
    ("fd77::14", &[]),
    ("10.77.0.15", &[ANCHOR]),
    ("fd77::15", &[ANCHOR]),
];
const LISTED_LOCAL: [&str; 4] = ["192.168.7.9", "10.201.7.9", "10.77.0.100", "fd77::100"];
const UNLISTED_LOCAL: [&str; 5] =
    ["192.168.8.9", "10.201.8.9", "198.51.100.9", "10.77.0.101", "fd77::101"];

const ROUNDS: u16 = 24;
/// From this round on, two nodes can have one key or address. Only the anchor must then stay reachable.
const FIRST_AMBIGUOUS_ROUND: u16 = 19;

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn is_listed(packet: &Packet) -> bool {
    REMOTE.iter().any(|(at, keys)| keys.contains(&packet.key) && address(at) == packet.remote)
        && LISTED_LOCAL.map(address).contains(&packet.local)
}

fn probes(is_inbound: bool, key: usize) -> Vec<Packet> {
    let locals = Vec::from_iter(UNLISTED_LOCAL.into_iter().chain(LISTED_LOCAL).map(address));
    let all = REMOTE.map(|(at, _)| address(at)).into_iter().flat_map(|remote| {
        locals.iter().map(move |&local| Packet { is_inbound, key, remote, local })
    });
    all.filter(|it| it.remote.is_ipv4() == it.local.is_ipv4()).collect()
}

/// With three equal arguments, the entry agrees with the lock.
pub(super) fn peer(node: usize, key: usize, host: usize) -> v1::Peer {
    v1::Peer {
        node_id: Uuid::from_bytes([node as u8 + 1; 16]).to_string(),
        name: NAMES[node].into(),
        wg_public_key: public_key(key).into(),
        ipv4: format!("10.77.0.1{host}"),
        ipv6: format!("fd77::1{host}"),
        endpoints: vec![endpoint(key).to_string()],
        ..Default::default()
    }
}

pub(super) fn own([ipv4, ipv6]: [u8; 2]) -> v1::Self_ {
    let addresses = vec![format!("10.77.0.{ipv4}/24"), format!("fd77::{ipv6}/64")];
    v1::Self_ {
        addresses,
        name: "db".into(),
        tenant: "acme".into(),
        cvlan: "office".into(),
        ..Default::default()
    }
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
    *rng.pick(values.iter()).unwrap()
}

fn some_of(rng: &mut Rng, prefixes: &str) -> Option<StringList> {
    Some(Vec::from_iter(prefixes.split(' ').filter(|_| rng.one_in(3)).map(str::to_owned)).into())
}

fn random_peers(rng: &mut Rng, is_ambiguous: bool) -> Vec<v1::Peer> {
    let nodes = [WEB, NAS, SPARE, GATEWAY, STRANGER];
    let [keys, hosts] = [nodes; 2].map(|mut all| {
        let [a, b] = [(); 2].map(|()| pick(rng, &nodes));
        if is_ambiguous {
            all[a] = all[b]
        } else {
            all.swap(a, b)
        }
        all
    });
    let mut peers = vec![peer(ANCHOR, ANCHOR, ANCHOR)];
    for node in nodes {
        let mut peer = peer(node, keys[node], hosts[node]);
        peer.routes = match node {
            GATEWAY => Some(vec!["10.77.0.0/24".to_owned(), "fd77::/64".to_owned()].into()),
            _ => {
                some_of(rng, "192.168.1.0/24 192.168.0.0/16 192.168.7.8/32 172.16.0.0/24 0.0.0.0/0")
            }
        };
        peer.behind_gateway = Some(node != GATEWAY && rng.one_in(6));
        peers.extend((!rng.one_in(6)).then_some(peer));
    }
    peers
}

fn random_map(rng: &mut Rng, is_ambiguous: bool) -> Config {
    // One address stays listed, for the anchor.
    let mut own = own(pick(rng, &[[100, 100], [100, 100], [101, 100], [100, 101]]));
    own.networks = some_of(rng, "192.168.7.0/24 192.168.8.0/24 0.0.0.0/0");
    own.networks_inbound = own.networks.clone();
    let route = v1::TranslatedRoute {
        prefix: pick(rng, &["10.201.7.0/24", "10.201.8.0/24"]).into(),
        local_prefix: pick(rng, &["192.168.7.0/24", "192.168.8.0/24"]).into(),
        masquerade: rng.one_in(2),
        inbound: true,
        active: true,
    };
    own.translations =
        rng.one_in(2).then(|| v1::Translations { routes: vec![route], ..Default::default() });
    let record = v1::Name {
        id: Uuid::max().to_string(),
        name: pick(rng, &["web.office.internal", "mirror.example"]).into(),
        addresses: vec![pick(rng, &REMOTE).0.into()],
        ..Default::default()
    };
    let peers = random_peers(rng, is_ambiguous);
    Config {
        own: Some(own),
        exit: rng.pick(peers.iter()).filter(|_| !rng.one_in(3)).map(|it| it.node_id.clone()),
        names: Some(v1::Names { upserts: vec![record], removed: vec![] }),
        peers,
        ..Config::default()
    }
}

#[derive(Clone, Copy)]
struct Mode {
    is_locked: bool,
    is_userspace: bool,
}

struct Trial<'a> {
    machine: Machine<'a>,
    peers: MockPeers,
    mode: Mode,
    map: Config,
    round: u16,
    passed: BTreeSet<Packet>,
    /// Only unlisted probes go to the published port.
    published_connections: usize,
}

impl Mode {
    fn variables(self) -> &'static [(&'static str, &'static str)] {
        if self.is_userspace { &[("CVLAN_USERSPACE", "true"), ("CVLAN_PUBLISH", "7")] } else { &[] }
    }
}

impl<'a> Trial<'a> {
    fn start(net: &Netns, host: &'a Netns, mode: Mode) -> Self {
        if mode.is_locked {
            let text = (0..KEYS).fold(LOCK.to_owned(), |text, key| {
                text.replace(&format!("<{}>", NAMES[key]), &BASE64.encode(public_key(key)))
            });
            write_lock(host, &text, 0o644);
        }
        let machine = Machine::data_plane_with(host, mode.variables());
        let peers = MockPeers::start(net, &machine, mode.is_userspace);
        Self {
            machine,
            peers,
            mode,
            map: Config::default(),
            round: 0,
            passed: BTreeSet::new(),
            published_connections: 0,
        }
    }

    fn send(&mut self, mut map: Config, as_delta: bool) {
        map.checkpoint = format!("x.{}", self.round);
        let before = std::mem::replace(&mut self.map, map.clone());
        if as_delta {
            map.base = Some(before.checkpoint);
            map.removed = before.peers.iter().map(|it| it.node_id.clone()).collect();
            map.removed.retain(|id| map.peers.iter().all(|it| it.node_id != *id));
            map.peers.retain(|it| !before.peers.contains(it));
        }
        assert_eq!(self.machine.request(Request::Configure(Box::new(map))), Reply::Done(()));
    }

    /// The packets between this machine and its peers that the map allows.
    fn in_map(&self) -> BTreeSet<Packet> {
        let own = &self.map.own.as_ref().unwrap().addresses;
        let gateway = self.map.peers.iter().find(|it| it.name == NAMES[GATEWAY]);
        let mut required = BTreeSet::new();
        for peer in &self.map.peers {
            let carrier = if peer.behind_gateway() { gateway } else { Some(peer) };
            let Some(carrier) = carrier else { continue };
            let key =
                (0..KEYS).find(|it| carrier.endpoints == [endpoint(*it).to_string()]).unwrap();
            for (remote, local) in [&peer.ipv4, &peer.ipv6].into_iter().zip(own) {
                let [remote, local] =
                    [remote, local].map(|it| address(it.split('/').next().unwrap()));
                required.extend([true, false].map(|is_inbound| Packet {
                    is_inbound,
                    key,
                    remote,
                    local,
                }));
            }
        }
        required.retain(|it| self.round < FIRST_AMBIGUOUS_ROUND || it.key == ANCHOR);
        required
    }

    /// Repeats all probes until those of the map have passed, or have been refused if their key is listed.
    fn probe(&mut self) {
        let Self { round, mode, .. } = *self;
        wait_for("each key has a session", || {
            let peers = daemon_status(&self.machine).peers;
            round >= FIRST_AMBIGUOUS_ROUND || peers.iter().all(|it| it.handshake_age_ms.is_some())
        });
        let (mut missing, mut hanging): (BTreeSet<_>, BTreeSet<_>) =
            self.in_map().into_iter().partition(|it| !mode.is_locked || is_listed(it));
        hanging.retain(|it| it.is_inbound && it.key != STRANGER);
        let mut clients = Vec::new();
        let mut polls = 0;
        until_blocking(&format!("round {round} with {:?}", self.map), || {
            // A probe is lost only during a change of session, so few polls need to repeat it.
            if polls % 25 == 0 {
                for packet in (0..KEYS).flat_map(|key| probes(true, key)) {
                    let port = if is_listed(&packet) { CLOSED_PORT } else { PUBLISHED_PORT };
                    self.peers.send_inbound(packet, round, port);
                }
                clients = self.peers.send_outbound(self.machine.netns, probes(false, 0), round);
            }
            polls += 1;
            for (packet, sent_in) in self.peers.take_passed() {
                assert!(
                    !mode.is_locked || is_listed(&packet),
                    "round {round}: {packet:?} with {:?}",
                    self.map
                );
                self.passed.insert(packet);
                missing.retain(|it| *it != packet || sent_in != Some(round));
            }
            self.published_connections += self.peers.take_published_connections();
            let resets = std::mem::take(&mut *self.peers.resets.lock());
            assert!(!mode.is_locked || resets.iter().all(|(it, _)| it.key != STRANGER));
            hanging.retain(|it| !resets.contains(&(*it, Some(round))));
            match missing.is_empty() && hanging.is_empty() {
                true => Ok(()),
                false => Err(format!("{missing:?} have not passed, and {hanging:?} got no reset")),
            }
        });
        self.round += 1;
    }

    fn run(&mut self, seed: u64) {
        let mut rng = Rng(seed);
        for round in 0..ROUNDS {
            if round % 8 == 7 {
                self.machine.daemons.clear();
                self.machine.start_cvland(self.mode.variables());
            } else {
                // A daemon takes no delta before its first full map.
                let as_delta = round % 8 != 0 && !rng.one_in(4);
                self.send(random_map(&mut rng, round >= FIRST_AMBIGUOUS_ROUND), as_delta);
            }
            self.probe();
            if self.mode.is_locked && !self.mode.is_userspace {
                assert_eq!(daemon_status(&self.machine).dns.unwrap().method, DnsStatus::HOSTS);
            }
        }
    }
}

/// `addresses` must each occur in a packet of both directions: a listed one with the lock, and an unlisted one without.
fn check(mode: Mode, addresses: &str) {
    // In seed 8, one delta moves a key with its addresses to another node.
    let seeds: &[u64] = if mode.is_locked && std::env::var_os("CVLAN_SOAK").is_some() {
        &[1, 2, 3, 8]
    } else {
        &[1]
    };
    let mut passed = BTreeSet::new();
    for &seed in seeds {
        eprintln!("seed {seed}");
        let Some(net) = net() else { return };
        let [host] = hosts(&net);
        let mut trial = Trial::start(&net, &host, mode);
        trial.run(seed);
        assert_eq!(trial.published_connections > 0, mode.is_userspace && !mode.is_locked);
        passed.extend(trial.passed.into_iter().filter(|it| is_listed(it) == mode.is_locked));
    }
    for address in addresses.split(' ').map(address) {
        let packets = passed.iter().filter(|it| [it.remote, it.local].contains(&address));
        assert_eq!(BTreeSet::from_iter(packets.map(|it| it.is_inbound)).len(), 2, "{address}");
    }
}

#[test]
fn only_listed_packets_pass_at_scale() {
    let addresses = "10.77.0.10 fd77::10 192.168.1.9 192.168.7.9 10.201.7.9";
    check(Mode { is_locked: true, is_userspace: false }, addresses);
}

#[test]
fn only_listed_packets_pass_in_userspace_mode_in_soak() {
    check(Mode { is_locked: true, is_userspace: true }, "10.77.0.10 fd77::10");
}

/// Shows that the maps lead outside the lock, and that the observers notice it.
#[test]
fn the_same_maps_pass_unlisted_packets_without_a_lock_in_soak() {
    let addresses = "10.77.0.10 fd77::14 172.16.0.9 10.77.0.101 192.168.8.9 10.201.8.9";
    check(Mode { is_locked: false, is_userspace: false }, addresses);
}

#[test]
fn the_same_maps_pass_unlisted_packets_in_userspace_mode_without_a_lock_in_soak() {
    check(Mode { is_locked: false, is_userspace: true }, "10.77.0.10 fd77::14 10.77.0.101");
}

#[test]
fn a_listed_gateway_does_not_inherit_the_address_of_a_removed_peer() {
    for is_locked in [true, false] {
        let Some(net) = net() else { return };
        let [host] = hosts(&net);
        let mut trial = Trial::start(&net, &host, Mode { is_locked, is_userspace: false });
        let [web, mut gateway, anchor] = [WEB, GATEWAY, ANCHOR].map(|it| peer(it, it, it));
        gateway.routes = Some(vec!["10.77.0.0/24".to_owned()].into());
        let device = v1::Peer { behind_gateway: Some(true), ..peer(STRANGER, STRANGER, WEB) };
        for holder in [Some(web), None, Some(device)] {
            let peers = holder.into_iter().chain([gateway.clone(), anchor.clone()]).collect();
            trial.send(
                Config { own: Some(own([100, 100])), peers, ..Config::default() },
                trial.round > 0,
            );
            trial.probe();
        }
        let as_web = |it: &Packet| it.key == GATEWAY && it.remote == address("10.77.0.10");
        assert_eq!(trial.passed.iter().any(as_web), !is_locked);
    }
}

#[test]
fn the_next_device_at_a_listed_address_is_refused() {
    let Some(net) = net() else { return };
    let [host] = hosts(&net);
    let [phone, guest] =
        [WEB, STRANGER].map(|it| v1::Peer { behind_gateway: Some(true), ..peer(it, it, WEB) });
    let mut gateway = peer(GATEWAY, GATEWAY, GATEWAY);
    gateway.routes = Some(vec!["10.77.0.0/24".to_owned()].into());
    let key = BASE64.encode(public_key(GATEWAY));
    let text = format!("self 10.77.0.100\nphone {key} 10.77.0.10 #node={}", phone.node_id);
    write_lock(&host, &text, 0o644);
    let mut trial = Trial::start(&net, &host, Mode { is_locked: false, is_userspace: false });

    let [remote, local] = ["10.77.0.10", "10.77.0.100"].map(address);
    let packet = Packet { is_inbound: true, key: GATEWAY, remote, local };
    for (device, is_admitted) in [(phone.clone(), true), (guest, false), (phone, true)] {
        let round = trial.round;
        let peers = vec![gateway.clone(), device];
        trial.send(Config { own: Some(own([100, 100])), peers, ..Config::default() }, round > 0);
        // The reset comes from the lock or from the kernel.
        let mut passed = Vec::new();
        wait_for("the probe gets a reset", || {
            trial.peers.send_inbound(packet, round, PUBLISHED_PORT);
            passed.extend(trial.peers.take_passed());
            trial.peers.resets.lock().contains(&(packet, Some(round)))
        });
        passed.extend(trial.peers.take_passed());
        assert_eq!(passed.contains(&(packet, Some(round))), is_admitted);
        trial.round += 1;
    }
}
