//! Random deltas leave a daemon with the same derived tables as the full map, also after a crash.

use super::*;

/// Node 1 is the only one that can be the gateway.
const NODES: u8 = 8;

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u8) -> u8 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as u8 % bound
    }

    fn prefixes(&mut self) -> Vec<String> {
        let all = ["0.0.0.0/0", "192.168.0.0/16", "192.168.1.0/24", "172.16.0.0/24"];
        all.iter().filter(|_| self.below(4) == 0).map(|prefix| (*prefix).to_owned()).collect()
    }

    /// Names, addresses and subnets often collide. Keys never do.
    fn peer(&mut self, n: u8) -> v1::Peer {
        let mut routes = self.prefixes();
        if n == 1 && self.below(4) != 0 {
            routes.push("10.0.0.0/24".to_owned());
        }
        let address = format!("10.0.0.{}", 10 + self.below(12));
        v1::Peer {
            name: format!("n{}", self.below(12)),
            endpoints: vec![format!("192.0.2.{}:51820", self.below(3))],
            routes: Some(routes.into()),
            behind_gateway: Some(self.below(4) == 0),
            exit_id: (self.below(3) == 0).then(|| id(1 + self.below(NODES))),
            labels: Some(vec![self.below(2); 8]),
            ..peer(n, 10 * n + self.below(2), &address)
        }
    }

    fn own(&mut self) -> v1::Self_ {
        let rules = v1::AccessRules { labels: vec![self.below(2); 8], ..Default::default() };
        v1::Self_ {
            cvlan: "office".to_owned(),
            addresses: vec![format!("10.0.0.{}/24", 2 + self.below(2))],
            networks: Some(self.prefixes().into()),
            prefixes: Some(self.prefixes().into()),
            access: (self.below(4) != 0).then_some(rules),
            ..v1::Self_::default()
        }
    }
}

fn tunnel_config_of(fake: &Fake) -> tunnel::Config {
    let mut config = fake.runs.lock().clone().unwrap();
    config.peers.sort_by_key(|peer| peer.public_key);
    config
}

async fn check_seed(seed: u64) {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let fakes = [Fake::default(), Fake::default()];
    let [mut by_deltas, mut by_full] = [0, 1].map(|n| daemon(directories[n].path(), &fakes[n]));
    let filter = || fakes[0].filter.lock().clone().unwrap();
    let mut random = Random(seed);
    let (mut own, mut peers) = (random.own(), BTreeMap::new());
    for step in 0..30_u8 {
        let mut delta = local::Config {
            base: step.checked_sub(1).map(|base| base.to_string()),
            checkpoint: step.to_string(),
            exit: Some(id(1 + random.below(NODES))),
            ..local::Config::default()
        };
        if step == 0 || random.below(5) == 0 {
            own = random.own();
            delta.own = Some(own.clone());
        }
        for n in 1..=NODES {
            match random.below(12) {
                0 => {
                    peers.remove(&n);
                    delta.removed.push(id(n));
                }
                1 | 2 => {
                    peers.insert(n, random.peer(n));
                    delta.peers.push(peers[&n].clone());
                }
                _ => {}
            }
        }
        let full = local::Config {
            base: None,
            own: Some(own.clone()),
            peers: peers.values().rev().cloned().collect(),
            removed: Vec::new(),
            ..delta.clone()
        };
        let (old_filter, old_input) = (filter(), by_full.access.to_bytes());
        by_deltas.apply_config(delta, Instant::now()).await.unwrap();
        by_full.apply_config(full, Instant::now()).await.unwrap();

        let at = format!("seed {seed}, step {step}");
        assert_eq!(*by_deltas.map.read(), *by_full.map.read(), "{at}");
        assert_eq!(by_deltas.routes, by_full.routes, "{at}");
        assert_eq!(tunnel_config_of(&fakes[0]), tunnel_config_of(&fakes[1]), "{at}");
        let is_rebuilt = !Arc::ptr_eq(&old_filter, &filter());
        assert_eq!(is_rebuilt, old_input != by_full.access.to_bytes(), "the filter at {at}");

        let crashed = daemon(directories[0].path(), &Fake::default());
        let configs = [&crashed, &by_full].map(|it| it.config.as_ref().unwrap());
        assert!(configs[0].eq_ignoring_endpoints(configs[1]), "a crash at {at}");
        assert_eq!(crashed.routes, by_full.routes, "a crash at {at}");
        let maps = [&crashed, &by_full].map(|it| saved_names::encode(&it.map.read()));
        assert_eq!(maps[0], maps[1], "a crash at {at}");
    }

    assert!(by_deltas.config_file.has_deltas(), "seed {seed}");
    by_deltas.stop().await;
    let file = std::fs::read(directories[0].path().join("config.json")).unwrap();
    serde_json::from_slice::<serde_json::Value>(&file).expect("an earlier version can read it");
}

#[test]
fn deltas_and_full_maps_give_the_same_tables() {
    (1..=4).for_each(|seed| run(check_seed(seed)));
}
