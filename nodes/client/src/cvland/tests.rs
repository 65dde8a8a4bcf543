//! Tests the daemon against a fake tunnel that only records its configuration.

mod deltas;
mod monitor;

use super::*;
use cvlan_base::id::{TenantId, TokenId};
use cvlan_link::local::{Challenge, Proof};
use cvlan_link::store::ENDPOINTS_AGE_MAX;
use cvlan_proto::v1;
use cvlan_testkit::until;
use cvlan_tunnel::Conflict;
use cvlan_tunnel_state::connections;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::SystemTime;

/// Records the configuration that a real tunnel would run.
#[derive(Clone, Default)]
struct Fake {
    runs: Arc<Mutex<Option<tunnel::Config>>>,
    fails: Arc<Mutex<bool>>,
    peer_stats: Arc<Mutex<Vec<tunnel::PeerStats>>>,
    host_network: Arc<Mutex<HostNetwork>>,
    filter: Arc<Mutex<Option<Arc<tunnel::Filter>>>>,
}

impl Fake {
    fn peers(&self) -> Vec<(u8, Vec<IpAddr>)> {
        let runs = self.runs.lock();
        let peers = runs.iter().flat_map(|config| &config.peers);
        peers.map(|peer| (peer.public_key[0], peer.addresses.clone())).collect()
    }

    fn result(&self) -> Result<(), TunnelError> {
        if *self.fails.lock() { Err(TunnelError::Down) } else { Ok(()) }
    }
}

impl Tunnel for Fake {
    async fn configure(&mut self, config: &tunnel::Config, _: Instant) -> Result<(), TunnelError> {
        self.result()?;
        *self.runs.lock() = Some(config.clone());
        Ok(())
    }

    async fn patch(&mut self, patch: &tunnel::Patch, _: Instant) -> Result<(), TunnelError> {
        self.result()?;
        let mut runs = self.runs.lock();
        let config = runs.as_mut().ok_or(TunnelError::Down)?;
        config.addresses = patch.addresses.clone().unwrap_or_else(|| config.addresses.clone());
        let gone = |key: &[u8; 32]| {
            patch.removed.contains(key) || patch.upserts.iter().any(|peer| peer.public_key == *key)
        };
        config.peers.retain(|peer| !gone(&peer.public_key));
        config.peers.extend(patch.upserts.iter().cloned());
        config.peers.sort_by_key(|peer| peer.public_key);
        Ok(())
    }

    async fn down(&mut self) {
        *self.runs.lock() = None;
    }

    async fn restart(&mut self) {}

    async fn stats(&self) -> Vec<tunnel::PeerStats> {
        self.peer_stats.lock().clone()
    }

    async fn peer_stats(&self, key: &tunnel::PublicKey) -> Option<tunnel::PeerStats> {
        self.stats().await.into_iter().find(|stats| stats.public_key == *key)
    }

    fn conflicts(&self) -> Vec<Conflict> {
        Vec::new()
    }

    fn filter_set(&mut self, filter: Option<Arc<tunnel::Filter>>) {
        *self.filter.lock() = filter;
    }

    fn host_network_set(&mut self, host_network: HostNetwork) {
        *self.host_network.lock() = host_network;
    }

    async fn tick(&mut self, _: Instant) -> Duration {
        Duration::from_secs(1)
    }
}

fn id(n: u8) -> String {
    Uuid::from_bytes([n; 16]).to_string()
}

fn peer(n: u8, key: u8, ip: &str) -> v1::Peer {
    let (node_id, wg_public_key) = (id(n), vec![key; 32]);
    v1::Peer { node_id, wg_public_key, ipv4: ip.into(), ..v1::Peer::default() }
}

fn full_config(checkpoint: &str, peers: Vec<v1::Peer>) -> local::Config {
    let own = v1::Self_ { addresses: vec!["10.0.0.2/24".into()], ..v1::Self_::default() };
    let checkpoint = checkpoint.into();
    local::Config { checkpoint, own: Some(own), peers, ..local::Config::default() }
}

fn config(checkpoint: &str, peers: Vec<v1::Peer>) -> Request {
    Request::Configure(Box::new(full_config(checkpoint, peers)))
}

fn patch(base: &str, to: &str, peers: Vec<v1::Peer>, removed: &[u8]) -> Request {
    Request::Configure(Box::new(local::Config {
        base: Some(base.into()),
        checkpoint: to.into(),
        peers,
        removed: removed.iter().copied().map(id).collect(),
        ..local::Config::default()
    }))
}

fn code(reply: &Reply) -> &str {
    match reply {
        Reply::Done(()) => "done",
        Reply::Error(refusal) => &refusal.code,
        Reply::Status(_) | Reply::Proof(_) | Reply::Response(_) | Reply::Flows(_) => "other",
    }
}

fn daemon(dir: &Path, fake: &Fake) -> Daemon<Fake> {
    Daemon::new(dir, "cvlan0", 51820, |_| fake.clone()).unwrap()
}

fn run<O>(future: impl Future<Output = O>) -> O {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
}

#[test]
fn configs_and_patches_are_applied_saved_and_restored_on_restart() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    let mut daemon = daemon(dir.path(), &fake);
    let steps: Vec<(Request, &str, Vec<u8>)> = vec![
        (patch("a.1", "a.2", vec![], &[]), "out_of_step", vec![]),
        (
            config("a.1", vec![peer(1, 11, "10.0.0.3"), peer(2, 12, "10.0.0.4")]),
            "done",
            vec![11, 12],
        ),
        (patch("a.0", "a.2", vec![], &[1]), "out_of_step", vec![11, 12]),
        (patch("a.1", "a.2", vec![peer(3, 13, "10.0.0.5")], &[1]), "done", vec![12, 13]),
        // A peer with a new key, and an address that moves from one peer to another.
        (patch("a.2", "a.3", vec![peer(2, 22, "10.0.0.4")], &[]), "done", vec![13, 22]),
        (patch("a.3", "a.4", vec![peer(4, 14, "10.0.0.5")], &[3, 9]), "done", vec![14, 22]),
    ];
    run(async {
        for (at, (request, expected, keys)) in steps.into_iter().enumerate() {
            let reply = daemon.handle(request, Instant::now()).await;
            assert_eq!(code(&reply), expected, "step {at}");
            assert_eq!(
                fake.peers().iter().map(|(key, _)| *key).collect::<Vec<_>>(),
                keys,
                "step {at}"
            );
        }
        let key = daemon.public_key();
        // kill -9: no orderly shutdown, then a new process.
        drop(daemon);
        let fake = Fake::default();
        let mut daemon = self::daemon(dir.path(), &fake);
        assert_eq!(daemon.public_key(), key);
        daemon.tick(Instant::now()).await;
        assert_eq!(fake.peers().iter().map(|(key, _)| *key).collect::<Vec<_>>(), [22, 14]);
        // For example, it does not know yet which peers are exit nodes.
        let reply = daemon.handle(patch("a.4", "a.5", vec![], &[2]), Instant::now()).await;
        assert_eq!(code(&reply), "out_of_step");
        assert_eq!(code(&daemon.handle(Request::Down(()), Instant::now()).await), "done");
        drop(daemon);
        let fake = Fake::default();
        self::daemon(dir.path(), &fake).tick(Instant::now()).await;
        assert!(fake.runs.lock().is_none(), "down is kept too");
    });
}

#[test]
fn failed_tunnel_is_retried_and_rejects_patches_until_then() {
    let dir = tempfile::tempdir().unwrap();
    let (fake, now) = (Fake::default(), Instant::now());
    let mut daemon = daemon(dir.path(), &fake);
    run(async {
        *fake.fails.lock() = true;
        let reply = daemon.handle(config("a.1", vec![peer(1, 11, "10.0.0.3")]), now).await;
        assert_eq!(code(&reply), "tunnel_down");
        assert_eq!(daemon.tick(now).await, RETRY_INTERVAL);
        assert_eq!(
            code(&daemon.handle(patch("a.1", "a.2", vec![], &[]), now).await),
            "out_of_step"
        );
        *fake.fails.lock() = false;
        assert!(
            daemon.tick(now).await <= RETRY_INTERVAL && fake.peers().is_empty(),
            "not before its time"
        );
        daemon.tick(now + RETRY_INTERVAL).await;
        assert_eq!(fake.peers().len(), 1);
        assert_eq!(code(&daemon.handle(patch("a.1", "a.2", vec![], &[1]), now).await), "done");
        assert!(fake.peers().is_empty());
    });
}

#[test]
fn endpoints_are_saved_lazily_and_other_changes_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("config.json");
    let text = || std::fs::read_to_string(&path).unwrap();
    let (fake, now) = (Fake::default(), Instant::now());
    let mut daemon = daemon(dir.path(), &fake);
    let at = |port: u16| v1::Peer {
        endpoints: vec![format!("192.0.2.1:{port}")],
        ..peer(1, 11, "10.0.0.3")
    };
    run(async {
        assert_eq!(code(&daemon.handle(config("a.1", vec![at(1)]), now).await), "done");
        let first = text();
        for request in [patch("a.1", "a.2", vec![at(2)], &[]), config("a.3", vec![at(3)])] {
            assert_eq!(code(&daemon.handle(request, now).await), "done");
            assert_eq!(text(), first);
        }
        assert_eq!(fake.runs.lock().as_ref().unwrap().peers[0].endpoints[0].port(), 3);
        daemon.tick(now + ENDPOINTS_AGE_MAX / 2).await;
        assert_eq!(text(), first);
        daemon.tick(now + ENDPOINTS_AGE_MAX).await;
        assert!(text().contains("a.3"), "{}", text());
        let more = patch("a.3", "a.4", vec![peer(2, 12, "10.0.0.4")], &[]);
        assert_eq!(code(&daemon.handle(more, now).await), "done");
        assert!(text().contains("a.4"), "{}", text());
        assert_eq!(code(&daemon.handle(patch("a.4", "a.5", vec![at(5)], &[]), now).await), "done");
        daemon.stop().await;
        assert!(text().contains("a.5"), "{}", text());
    });
    // An unreadable file must not keep the tunnel down.
    std::fs::write(&path, "{").unwrap();
    assert!(self::daemon(dir.path(), &fake).config.is_none());
    assert!(dir.path().join("config.damaged").exists() && !path.exists());
}

#[test]
fn own_key_is_not_a_peer_and_the_proof_verifies() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    let mut daemon = daemon(dir.path(), &fake);
    run(async {
        let mut own = peer(1, 11, "10.0.0.3");
        own.wg_public_key = daemon.public_key().to_vec();
        daemon
            .handle(config("a.1", vec![own.clone(), peer(2, 12, "10.0.0.4")]), Instant::now())
            .await;
        daemon.handle(patch("a.1", "a.2", vec![own], &[]), Instant::now()).await;
        assert_eq!(fake.peers().len(), 1);

        let server = StaticSecret::from([7; 32]);
        let challenge = Challenge {
            challenge_key: PublicKey::from(&server).to_bytes().to_vec(),
            tenant: vec![1; 16],
            token: vec![2; 16],
            csr_sha256: vec![3; 32],
            nonce: vec![4; 16],
        };
        let Reply::Proof(Proof { public_key, proof }) =
            daemon.handle(Request::Prove(challenge.clone()), Instant::now()).await
        else {
            panic!()
        };
        let public_key = <[u8; 32]>::try_from(public_key).unwrap();
        let shared = server.diffie_hellman(&PublicKey::from(public_key)).to_bytes();
        assert!(cvlan_base::token::registration::verify_proof(
            &<[u8; 32]>::try_from(proof).unwrap(),
            &shared,
            TenantId(Uuid::from_bytes([1; 16])),
            TokenId(Uuid::from_bytes([2; 16])),
            &public_key,
            &[3; 32],
            &[4; 16]
        ));
        for challenge_key in [vec![0; 32], vec![7; 31]] {
            let nonsense = Challenge { challenge_key, ..challenge.clone() };
            let reply = daemon.handle(Request::Prove(nonsense), Instant::now()).await;
            assert_eq!(code(&reply), "challenge_invalid");
        }
    });
}

#[test]
fn deleted_peer_is_removed_even_if_saving_fails() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    let mut daemon = daemon(dir.path(), &fake);
    run(async {
        let both = vec![peer(1, 11, "10.0.0.3"), peer(2, 12, "10.0.0.4")];
        assert_eq!(code(&daemon.handle(config("a.1", both.clone()), Instant::now()).await), "done");
        let blocked = dir.path().join("config.new");
        std::fs::create_dir(&blocked).unwrap();
        std::fs::remove_file(dir.path().join("config.json")).unwrap();
        for (request, left) in [
            (patch("a.1", "a.2", vec![], &[1]), vec![12]),
            (config("a.3", both), vec![11, 12]),
            (config("a.4", vec![peer(1, 11, "10.0.0.3")]), vec![11]),
        ] {
            assert_eq!(code(&daemon.handle(request, Instant::now()).await), "file_io");
            assert_eq!(fake.peers().iter().map(|(key, _)| *key).collect::<Vec<_>>(), left);
        }
        std::fs::remove_dir(&blocked).unwrap();
        let again = config("a.4", vec![peer(1, 11, "10.0.0.3")]);
        assert_eq!(code(&daemon.handle(again, Instant::now()).await), "done");
    });
    let kept = ConfigFile::new(dir.path()).load().unwrap().unwrap();
    assert_eq!(kept.config.unwrap().peers.len(), 1);
}

#[test]
fn last_seen_endpoint_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    let mut daemon = daemon(dir.path(), &fake);
    let seen_at = |key: u8, at: &str, last_handshake| tunnel::PeerStats {
        public_key: [key; 32],
        endpoint: Some(at.parse().unwrap()),
        last_handshake,
        rx_bytes: 0,
        tx_bytes: 0,
        reach: tunnel::Reach::Direct,
        reach_for: Duration::ZERO,
    };
    run(async {
        let peers = vec![peer(1, 11, "10.0.0.3"), peer(2, 12, "10.0.0.4")];
        daemon.handle(config("a.1", peers), Instant::now()).await;
        // The second peer never responded at that endpoint.
        *fake.peer_stats.lock() = vec![
            seen_at(11, "192.0.2.7:4000", Some(Duration::ZERO)),
            seen_at(12, "192.0.2.8:1", None),
        ];
        daemon.stop().await;
    });
    let saved = ConfigFile::new(dir.path()).load().unwrap().unwrap().config.unwrap();
    let endpoints: Vec<_> = saved.peers.iter().map(|peer| peer.endpoints.clone()).collect();
    assert_eq!(endpoints, [vec!["192.0.2.7:4000".parse().unwrap()], vec![]]);
}

#[test]
fn an_older_map_after_a_crash_of_the_control_daemon_keeps_the_newest_endpoint() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = daemon(dir.path(), &Fake::default());
    run(async {
        for (seq, port, expected) in [(2, 2000, 2000), (1, 1000, 2000), (3, 3000, 3000)] {
            let endpoints = vec![format!("192.0.2.1:{port}")];
            let peers = vec![v1::Peer { endpoints, ..peer(1, 11, "10.0.0.3") }];
            let checkpoint = format!("{}.{seq}", "0".repeat(32));
            daemon.handle(config(&checkpoint, peers), Instant::now()).await;

            let peer = daemon.config.as_ref().unwrap().peers.values().next().unwrap();
            assert_eq!(peer.endpoints[0].port(), expected);
        }
    });
}

#[test]
fn subnets_belong_to_their_router_and_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    let mut daemon = daemon(dir.path(), &fake);
    let networks = |fake: &Fake| {
        let runs = fake.runs.lock();
        let peers = runs.iter().flat_map(|config| &config.peers);
        let networks = peers.flat_map(|peer| {
            peer.networks.iter().map(|network| (peer.public_key[0], network.to_string()))
        });
        networks.collect::<Vec<_>>()
    };
    let list = |text: &str| Some(vec![text.to_owned()].into());
    let router = |n: u8, key: u8| v1::Peer {
        routes: list("192.168.1.0/24"),
        ..peer(n, key, &format!("10.0.0.{n}"))
    };
    let mut first = full_config("a.1", vec![router(3, 11), peer(4, 12, "10.0.0.4")]);
    first.own.as_mut().unwrap().networks_plain = list("10.3.0.0/16");
    let endpoints = ["192.0.2.1:1", "10.3.0.9:1"].map(str::to_owned).into();
    let member = v1::Peer { endpoints, ..peer(3, 11, "10.0.0.3") };
    run(async {
        for (request, router) in [
            (Request::Configure(Box::new(first)), 11),
            (patch("a.1", "a.2", vec![member, router(4, 12)], &[]), 12),
            (patch("a.2", "a.3", vec![router(4, 22)], &[]), 22),
        ] {
            assert_eq!(code(&daemon.handle(request, Instant::now()).await), "done");
            assert_eq!(networks(&fake), [(router, "192.168.1.0/24".to_owned())]);
        }
        drop(daemon);
        let fake = Fake::default();
        let mut daemon = self::daemon(dir.path(), &fake);
        daemon.tick(Instant::now()).await;
        assert_eq!(networks(&fake), [(22, "192.168.1.0/24".to_owned())]);
        let forwarding = daemon.forwarding.borrow().clone();
        let network = "10.3.0.0/16".parse().unwrap();
        assert_eq!(
            forwarding.networks,
            [config::Forwarded { network, masquerade: false, inbound: false }]
        );
        assert_eq!(forwarding.addresses, ["10.0.0.2/24".parse().unwrap()]);
        assert_eq!(forwarding.members, ["10.3.0.9".parse().unwrap()].into());
        daemon.handle(Request::Down(()), Instant::now()).await;
        daemon.tick(Instant::now()).await;
        assert_eq!(*daemon.forwarding.borrow(), Forwarding::default());
    });
}

#[test]
fn controller_addresses_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    let mut daemon = daemon(dir.path(), &fake);
    let controllers: Vec<IpAddr> = vec!["10.0.0.250".parse().unwrap()];
    let router: IpAddr = "192.0.2.1".parse().unwrap();
    run(async {
        let first =
            local::Config { controllers: vec!["10.0.0.250".into()], ..full_config("a.1", vec![]) };
        // If no addresses are sent, the saved one applies.
        for request in [Request::Configure(Box::new(first)), patch("a.1", "a.2", vec![], &[])] {
            assert_eq!(code(&daemon.handle(request, Instant::now()).await), "done");
        }
    });
    drop(daemon);
    let host_network = HostNetwork { gateways: vec![router], ..HostNetwork::default() };
    self::daemon(dir.path(), &fake).set_host_network(host_network);
    let HostNetwork { gateways, controllers: saved, .. } = fake.host_network.lock().clone();
    assert_eq!((gateways, saved), (vec![router], controllers));
}

#[test]
fn saved_access_rules_are_enforced_before_the_first_sync() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    let mut daemon = daemon(dir.path(), &fake);
    // The first packet of a connection to this port of the peer.
    let passes = |fake: &Fake, port: u8| {
        let mut packet = vec![0; 40];
        (packet[0], packet[3], packet[9], packet[23], packet[33]) = (0x45, 40, 6, port, 2);
        packet[12..20].copy_from_slice(&[10, 0, 0, 2, 10, 0, 0, 3]);
        let filter = fake.filter.lock();
        filter.as_ref().is_none_or(|filter| filter.allows_outbound(&packet, &[11; 32], 1))
    };
    let own = |until_ms: u64| {
        let end = |label: Vec<u8>| {
            Some(v1::AccessEnd { any_of: vec![label], ..v1::AccessEnd::default() })
        };
        let ssh = v1::AccessRule {
            name: "ssh".into(),
            ports: vec!["tcp/22".into()],
            from: end(Vec::new()),
            to: end(vec![7; 8]),
            until_ms,
            ..v1::AccessRule::default()
        };
        let access = Some(v1::AccessRules { rules: vec![ssh], ..v1::AccessRules::default() });
        Some(v1::Self_ { access, ..full_config("", vec![]).own.unwrap() })
    };
    let change = |base: &str, to: &str, own: Option<v1::Self_>, peers: Vec<v1::Peer>| {
        let (base, checkpoint) = (Some(base.to_owned()), to.to_owned());
        let config = local::Config { base, checkpoint, own, peers, ..local::Config::default() };
        Request::Configure(Box::new(config))
    };
    let db = |labels: Option<Vec<u8>>| vec![v1::Peer { labels, ..peer(1, 11, "10.0.0.3") }];
    run(async {
        for (request, ssh, web) in [
            (config("a.1", db(None)), true, true),
            (change("a.1", "a.2", own(0), vec![]), false, false),
            (change("a.2", "a.3", None, db(Some(vec![7; 8]))), true, false),
        ] {
            assert_eq!(code(&daemon.handle(request, Instant::now()).await), "done");
            assert_eq!((passes(&fake, 22), passes(&fake, 80)), (ssh, web));
        }
        drop(daemon);
        let fake = Fake::default();
        let mut daemon = self::daemon(dir.path(), &fake);
        assert!(passes(&fake, 22) && !passes(&fake, 80), "before the tunnel is up");
        daemon.tick(Instant::now()).await;
        let all = full_config("a.4", db(Some(vec![7; 8])));
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        let all = local::Config { own: own(now.as_millis() as u64 + 300), ..all };
        let request = Request::Configure(Box::new(all));
        assert_eq!(code(&daemon.handle(request, Instant::now()).await), "done");
        let rest = daemon.tick(Instant::now()).await;
        assert!(rest <= Duration::from_millis(300) || !passes(&fake, 22), "{rest:?}");
        until("the rule has expired", async || {
            daemon.tick(Instant::now()).await;
            if passes(&fake, 22) { Err("port 22 is open".to_owned()) } else { Ok(()) }
        })
        .await;
        assert_eq!(code(&daemon.handle(Request::Down(()), Instant::now()).await), "done");
        assert!(!fake.filter.lock().as_ref().unwrap().has_rules());
    });
}

#[test]
fn the_connection_table_survives_one_orderly_stop() {
    use std::os::unix::fs::PermissionsExt;
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::default());
    let path = dir.path().join(connections::CONNECTIONS);
    let filter = || fake.filter.lock().clone().unwrap();
    let tracked = || filter().report(tunnel::uptime_ms()).tracked;
    let mut syn = vec![0; 40];
    (syn[0], syn[3], syn[9], syn[23], syn[33]) = (0x45, 40, 6, 22, 2);
    run(async {
        for (ending, survivors) in
            [("stop", 1), ("restart", 1), ("crash", 0), ("damage", 0), ("leave", 0)]
        {
            let mut first = daemon(dir.path(), &fake);
            assert_eq!(tracked(), 0, "before the {ending}");
            assert_eq!(code(&first.handle(config("a.1", vec![]), Instant::now()).await), "done");
            assert!(filter().allows_outbound(&syn, &[11; 32], tunnel::uptime_ms()));
            match ending {
                "stop" => first.stop().await,
                "restart" => first.hand_over().await,
                "damage" => {
                    first.stop().await;
                    std::fs::write(&path, &std::fs::read(&path).unwrap()[..60]).unwrap();
                }
                "leave" => {
                    assert_eq!(
                        code(&first.handle(Request::Down(()), Instant::now()).await),
                        "done"
                    );
                    first.stop().await;
                }
                _ => {}
            }
            drop(first);
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            drop(daemon(dir.path(), &fake));
            assert_eq!(tracked(), survivors, "after the {ending}");
        }
    });
}

#[test]
fn a_start_without_a_table_takes_open_connections_from_the_kernel() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::default());
    let listener = std::net::TcpListener::bind("127.0.0.77:0").unwrap();
    let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let _server = listener.accept().unwrap();
    let own = v1::Self_ { addresses: vec!["127.0.0.77/32".into()], ..v1::Self_::default() };
    let config = local::Config { own: Some(own), ..full_config("a.1", vec![]) };
    let request = Request::Configure(Box::new(config));
    assert_eq!(code(&run(daemon(dir.path(), &fake).handle(request, Instant::now()))), "done");
    let tracked_at_start = || {
        drop(daemon(dir.path(), &fake));
        fake.filter.lock().as_ref().unwrap().report(tunnel::uptime_ms()).tracked
    };
    assert_eq!(tracked_at_start(), 1, "after a crash");
    std::fs::remove_file(dir.path().join(connections::CONNECTIONS)).unwrap();
    assert_eq!(tracked_at_start(), 1, "after an upgrade");
}

#[tokio::test]
async fn an_upgrade_keeps_short_names_and_proofs_as_the_machine_had_them() {
    let block = r#"{"ifname": "cvlan0", "port": 51820, "routes": {}, "on_site": ["192.168.1.7/24"],
        "gateways": {"192.168.1.1": "02:00:00:00:00:01"}, "names": {"domains": [], "exempt": [], "blocks_all": false}}"#;
    for (version, variable, has_short_names, proofs) in [
        ("new", None, false, 0),
        ("0.2", None, true, 0),
        ("0.2", Some(false), false, 0),
        ("0.3", None, false, 1),
    ] {
        let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::default());
        if version != "new" {
            daemon(dir.path(), &fake).handle(config("a.1", vec![]), Instant::now()).await;
            std::fs::remove_file(dir.path().join("preferences.json")).unwrap();
        }
        if version == "0.3" {
            std::fs::write(dir.path().join("block.json"), block).unwrap();
        }
        for _ in ["upgrade", "restart"] {
            let mut daemon = daemon(dir.path(), &fake);
            let variables = Variables { docker_short_names: variable, ..Variables::default() };
            daemon.load_preferences(dir.path(), variables);
            daemon.handle(config("a.1", vec![]), Instant::now()).await;
            let values = &daemon.preferences.values;
            assert_eq!(values.docker_short_names, has_short_names, "{version}");
            assert_eq!(values.known_networks.len(), proofs, "{version}");
        }
    }
}

#[tokio::test]
async fn down_works_on_a_full_disk_and_is_saved_once_there_is_space() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::default());
    let mut first = daemon(dir.path(), &fake);
    let now = Instant::now();
    first.handle(config("a.1", vec![]), now).await;
    let obstacle = dir.path().join("preferences.new");
    std::fs::create_dir(&obstacle).unwrap();

    let reply = first.handle(Request::Query(r#"{"Down": {}}"#.to_owned()), now).await;
    assert!(matches!(reply, Reply::Error(_)) && fake.runs.lock().is_none(), "{reply:?}");
    assert!(first.save_warning().is_some() && !daemon(dir.path(), &fake).is_down());
    std::fs::remove_dir(obstacle).unwrap();
    first.tick(now).await;
    assert!(first.save_warning().is_none() && daemon(dir.path(), &fake).is_down());
}

#[tokio::test]
async fn a_new_enrolment_replaces_inherited_settings_but_not_those_of_root() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::default();
    daemon(dir.path(), &fake).handle(config("a.1", vec![]), Instant::now()).await;
    std::fs::write(dir.path().join("preferences.json"), "{}").unwrap();
    save_as_before_0_6(dir.path());
    let turn_off = Request::Query(r#"{"Set": {"tailscale_exemption": false}}"#.to_owned());
    for (request, opens_own_networks, is_exempt) in [
        (config("a.2", vec![]), true, false),
        (Request::Down(()), false, true),
        (config("b.1", vec![]), false, true),
        (turn_off, false, false),
        (Request::Down(()), false, false),
    ] {
        let mut daemon = daemon(dir.path(), &fake);
        daemon.load_preferences(dir.path(), Variables::default());
        daemon.handle(request, Instant::now()).await;
        assert_eq!(daemon.exit_opens_own_networks(), opens_own_networks);
        assert_eq!(daemon.preferences.values.tailscale_exemption, is_exempt);
    }
}

fn save_as_before_0_6(dir: &Path) {
    let text = std::fs::read_to_string(dir.join("config.json")).unwrap();
    std::fs::write(dir.join("config.json"), text.replace("closes_own_networks", "unknown"))
        .unwrap();
}

/// Versions before 0.4 had no `preferences.json`.
#[tokio::test]
async fn no_lost_file_passes_for_an_upgrade() {
    for (is_upgraded, lost) in
        [(false, "preferences.json"), (false, "config.json"), (true, "preferences.json")]
    {
        let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::default());
        daemon(dir.path(), &fake).handle(config("a.1", vec![]), Instant::now()).await;
        if is_upgraded {
            save_as_before_0_6(dir.path());
        }
        std::fs::remove_file(dir.path().join(lost)).unwrap();
        for _ in ["start", "restart"] {
            let mut daemon = daemon(dir.path(), &fake);
            daemon.load_preferences(dir.path(), Variables::default());
            daemon.handle(config("a.2", vec![]), Instant::now()).await;
            daemon.save().unwrap();
            assert_eq!(daemon.exit_opens_own_networks(), is_upgraded, "{lost}");
        }
    }
}
