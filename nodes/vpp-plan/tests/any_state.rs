//! Tests that any state converges to any other and leaves an empty plan, on the fake and on a real
//! VPP.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

#[path = "../../vpp/tests/real/mod.rs"]
mod real;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;

use cvlan_vpp_plan::{
    APIS, Acls, Attachment, Cvlan, Dumps, FIRST_NUMBER, Indexes, Member, Number, Site, Step,
    actual, desired, plan, run,
};
use real::RealVpp;
use tempfile::TempDir;
use vpp_api_client::acl::{AclInterfaceSetAclList, AclRule};
use vpp_api_client::fake::Fake;
use vpp_api_client::interface::{
    CreateLoopbackInstance, IfStatusFlags, SwInterfaceAddDelAddress, SwInterfaceSetFlags,
    SwInterfaceSetMtu,
};
use vpp_api_client::ip::{FibPath, IpRoute, IpRouteAddDel, IpTable, IpTableAddDel};
use vpp_api_client::wireguard::{
    WireguardInterface, WireguardInterfaceCreate, WireguardPeer, WireguardPeerAdd,
    WireguardPeerRemove,
};
use vpp_api_client::{Client, Prefix, Secret};
use x25519_dalek::{PublicKey, StaticSecret};

const SEEDS: u64 = 12;
const ROUNDS: usize = 12;

/// The fake, or a real VPP.
struct Vpp {
    client: Client,
    fake: Option<Fake>,
    _running: Option<RealVpp>,
    _dir: TempDir,
}

impl Vpp {
    async fn fake() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fake = Fake::start(dir.path().join("api.sock")).unwrap();
        let client = Client::connect(fake.path(), APIS).await.unwrap();
        Self { client, fake: Some(fake), _running: None, _dir: dir }
    }

    /// The VPP instance uses none of the host's network interfaces.
    async fn real(program: OsString) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let running = RealVpp::start(Command::new(program), dir.path());
        let client = real::connect(dir.path(), APIS).await;
        Self { client, fake: None, _running: Some(running), _dir: dir }
    }

    /// Returns harmful requests that VPP accepts. Only the fake detects them.
    fn mistakes(&self) -> Vec<String> {
        self.fake.as_ref().map(Fake::mistakes).unwrap_or_default()
    }

    async fn dumps(&self) -> Dumps {
        Dumps::read(&self.client).await.unwrap()
    }

    /// Returns the steps that lead to this map.
    async fn steps(&self, map: &BTreeMap<Number, Cvlan>) -> (Vec<Step>, Indexes) {
        let (state, indexes) = actual(&self.dumps().await);
        (plan(&desired(map), &state), indexes)
    }
}

#[tokio::test]
async fn any_state_becomes_any_other() {
    for seed in 1..=SEEDS {
        let vpp = Vpp::fake().await;
        make_foreign_parts(&vpp.client).await;
        go_from_state_to_state(&vpp, seed).await;
    }
}

#[tokio::test]
async fn any_state_of_a_real_vpp_becomes_any_other() {
    let Some(program) = real::program("any state of VPP, and any other") else { return };
    let vpp = Vpp::real(program).await;
    make_foreign_parts(&vpp.client).await;
    for seed in 1..=SEEDS {
        go_from_state_to_state(&vpp, seed).await;
    }
}

async fn go_from_state_to_state(vpp: &Vpp, seed: u64) {
    let mut random = Random(seed);
    let foreign = foreign_parts(&vpp.dumps().await);
    for round in 0..ROUNDS {
        let case = format!("seed {seed}, round {round}");
        damage(&vpp.client, &mut random).await;
        let map = random.map();
        let earlier_mistakes = vpp.mistakes();

        // A first attempt that stops at a random step, like a crash.
        if random.below(2) == 0 {
            let (mut steps, mut indexes) = vpp.steps(&map).await;
            steps.truncate(random.below(steps.len() + 1));
            let context = format!("{case}: {steps:#?}");
            let done = run(&vpp.client, &mut indexes, steps).await;
            done.unwrap_or_else(|error| panic!("{error}, {context}"));
        }
        let (steps, mut indexes) = vpp.steps(&map).await;
        let context = format!("{case}: {steps:#?}");
        let done = run(&vpp.client, &mut indexes, steps).await;
        done.unwrap_or_else(|error| panic!("{error}, {context}"));

        assert_eq!(vpp.steps(&map).await.0, [], "{context}");
        assert_eq!(vpp.mistakes(), earlier_mistakes, "{context}");
        assert_eq!(foreign_parts(&vpp.dumps().await), foreign, "{context}");
    }
}

#[tokio::test]
async fn shared_site_is_rejected_but_both_cvlans_work() {
    share_a_site(&Vpp::fake().await).await;
}

#[tokio::test]
async fn shared_site_on_real_vpp_is_rejected_but_both_cvlans_work() {
    let Some(program) = real::program("two tunnels to one address") else { return };
    share_a_site(&Vpp::real(program).await).await;
}

async fn share_a_site(vpp: &Vpp) {
    let mut random = Random(1);
    let cvlan = |number| {
        let mut cvlan = random.cvlan(number);
        cvlan.is_active = true;
        cvlan.members.push(member(number, 2 + number as u8));
        cvlan.sites.insert([198, 51, 100, 7].into(), random.site());
        (number, cvlan)
    };
    let map = BTreeMap::from([0, 1].map(cvlan));
    let (steps, mut indexes) = vpp.steps(&map).await;
    run(&vpp.client, &mut indexes, steps).await.unwrap();
    assert_eq!(indexes.refused.keys().collect::<Vec<_>>(), [&(1, [198, 51, 100, 7].into())]);
    let (state, _) = actual(&vpp.dumps().await);
    assert_eq!([state[&0].sites.len(), state[&1].sites.len()], [1, 0]);
    assert!(state.values().all(|parts| parts.interface.as_ref().unwrap().is_up));
}

#[tokio::test]
async fn one_peers_change_among_a_thousand_takes_four_calls() {
    change_one_among_a_thousand(&Vpp::fake().await).await;
}

#[tokio::test]
async fn real_vpp_handles_a_thousand_peers() {
    let Some(program) = real::program("1,000 peers in VPP") else { return };
    change_one_among_a_thousand(&Vpp::real(program).await).await;
}

async fn change_one_among_a_thousand(vpp: &Vpp) {
    let mut cvlan = Random(1).cvlan(0);
    cvlan.addresses = vec!["10.0.0.1/16".parse().unwrap()];
    cvlan.members = (0..1000_u16).map(member_of_many).collect();
    let mut map = BTreeMap::from([(0, cvlan)]);
    let (steps, mut indexes) = vpp.steps(&map).await;
    run(&vpp.client, &mut indexes, steps).await.unwrap();
    assert_eq!(vpp.steps(&map).await.0, []);

    map.get_mut(&0).unwrap().members[7].keepalive = 99;
    let (steps, mut indexes) = vpp.steps(&map).await;
    // The route is removed and re-added with the peer. Otherwise VPP would send to the peer's old
    // index.
    assert!(
        matches!(
            steps.as_slice(),
            [
                Step::RemoveRoute { .. },
                Step::RemovePeer { .. },
                Step::AddPeer { .. },
                Step::AddRoute { .. }
            ]
        ),
        "{steps:#?}"
    );
    // VPP follows a roaming peer, so an endpoint change alone needs no call.
    run(&vpp.client, &mut indexes, steps).await.unwrap();
    map.get_mut(&0).unwrap().members[7].endpoint = Some("198.51.100.7:1".parse().unwrap());
    assert_eq!(vpp.steps(&map).await.0, []);
}

/// A crash can stop a plan after any step.
#[tokio::test]
async fn peer_exists_only_under_the_acls_that_were_compiled_for_it() {
    let vpp = Vpp::fake().await;
    let mut cvlan = Random(1).cvlan(0);
    let acls_of = |key: u8| {
        let rule = AclRule { dstport_or_icmpcode_last: key.into(), ..AclRule::default() };
        Acls { input: [AclRule::default()].into(), output: [rule].into() }
    };

    for key in [2, 3] {
        // Both owners have the same address.
        cvlan.members = vec![Member { public_key: [key; 32], ..member(0, 2) }];
        cvlan.acls = [(Attachment::POLICY, acls_of(key))].into();
        let (steps, mut indexes) = vpp.steps(&[(0, cvlan.clone())].into()).await;
        assert!(
            steps.iter().any(|step| matches!(step, Step::SetAcls { keeps_sessions: false, .. }))
        );

        for step in steps {
            run(&vpp.client, &mut indexes, vec![step]).await.unwrap();
            let parts = &actual(&vpp.dumps().await).0[&0];
            for peer in parts.peers.keys() {
                assert_eq!(parts.acls[&Attachment::POLICY], acls_of(peer[0]));
            }
        }
    }
}

fn member_of_many(number: u16) -> Member {
    let [high, low] = number.to_be_bytes();
    let mut public_key = [7; 32];
    public_key[..2].copy_from_slice(&[high, low]);
    Member {
        public_key,
        prefixes: vec![Prefix::host([10, 0, high + 1, low].into())],
        ..member(0, 0)
    }
}

/// A deterministic, seeded random number generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit.max(1)
    }

    fn map(&mut self) -> BTreeMap<Number, Cvlan> {
        let count = self.below(4);
        // Keys are few, so that members move from one CVLAN to another.
        let mut keys: Vec<u8> = (2..12).collect();
        let mut map = BTreeMap::new();
        for _ in 0..count {
            let number = self.below(4) as Number;
            let mut cvlan = self.cvlan(number);
            for _ in 0..self.below(4) {
                let key = keys.remove(self.below(keys.len()));
                let mut member = member(number, key);
                member.keepalive = 25 * self.below(2) as u16;
                if self.below(3) == 0 {
                    member.prefixes.push(Prefix { address: [172, 16, key, 0].into(), len: 24 });
                }
                if self.below(3) == 0 {
                    member.prefixes.push(format!("fd00::{key}/128").parse().unwrap());
                }
                if self.below(3) == 0 {
                    member.endpoint = Some("198.51.100.1:51820".parse().unwrap());
                }
                cvlan.members.push(member);
            }
            if self.below(3) == 0 {
                cvlan.networks.push("172.31.0.0/16".parse().unwrap());
                cvlan
                    .ranges
                    .push(Prefix { address: [10, 200 + number as u8, 0, 0].into(), len: 16 });
            }
            // Two CVLANs cannot share a site.
            if self.below(2) == 0 {
                let remote = [198, 51, 100, 10 + number as u8 * 2 + self.below(2) as u8];
                cvlan.sites.insert(remote.into(), self.site());
            }
            if self.below(3) > 0 {
                let sites = cvlan.sites.keys().copied().map(Attachment::Site);
                let policy = (self.below(3) > 0).then_some(Attachment::POLICY);
                let all = sites.chain([Attachment::LAN]).chain(policy);
                cvlan.acls = all.map(|attachment| (attachment, self.acls())).collect();
            }
            // A duplicate number keeps its first CVLAN, and the keys of the second stay unused.
            map.entry(number).or_insert(cvlan);
        }
        map
    }

    fn cvlan(&mut self, number: Number) -> Cvlan {
        let private_key = [number as u8 * 2 + self.below(2) as u8 + 100; 32];
        let mut addresses = vec!["10.0.0.1/24".parse().unwrap()];
        if self.below(2) == 0 {
            addresses.push("fd00::1/64".parse().unwrap());
        }
        Cvlan {
            private_key: Secret(private_key),
            public_key: PublicKey::from(&StaticSecret::from(private_key)).to_bytes(),
            source: [192, 0, 2, 1].into(),
            port: 52000 + number as u16,
            addresses,
            mtu: 1400 + self.below(2) as u32,
            mss: [0, 1360][self.below(2)],
            is_active: self.below(2) == 0,
            members: Vec::new(),
            networks: Vec::new(),
            ranges: Vec::new(),
            sites: BTreeMap::new(),
            acls: BTreeMap::new(),
        }
    }

    fn acls(&mut self) -> Acls {
        let rule = |port| AclRule { dstport_or_icmpcode_last: port as u16, ..AclRule::default() };
        Acls {
            input: (0..=self.below(2)).map(rule).collect(),
            output: (0..self.below(3)).map(rule).collect(),
        }
    }

    fn site(&mut self) -> Site {
        Site {
            source: [192, 0, 2, 1].into(),
            network: ["192.168.7.0/24", "172.30.0.0/16"][self.below(2)].parse().unwrap(),
            gateway_network: "10.0.0.0/24".parse().unwrap(),
            identity: "berlin".to_owned(),
            gateway_identity: "cvlan".to_owned(),
            secret: Secret(vec![b'a' + self.below(2) as u8; 16]),
        }
    }
}

/// All CVLANs use one range.
fn member(number: Number, key: u8) -> Member {
    Member {
        public_key: [key; 32],
        prefixes: vec![Prefix::host([10, 0, 0, key].into())],
        endpoint: None,
        keepalive: number as u16,
    }
}

/// Makes the changes that operators and other programs might make to our objects.
async fn damage(vpp: &Client, random: &mut Random) {
    let dumps = Dumps::read(vpp).await.unwrap();
    let ours = |found: &&WireguardInterface| found.user_instance.unwrap() >= FIRST_NUMBER;
    for found in dumps.wireguard.iter().filter(ours) {
        let sw_if_index = found.sw_if_index.unwrap();
        let addresses = dumps.addresses.iter().filter(|(index, _)| *index == sw_if_index);
        let peers = dumps.peers.iter().filter(|peer| peer.sw_if_index == sw_if_index);
        match random.below(8) {
            0 => {
                for peer in peers {
                    let peer_index = peer.peer_index.unwrap();
                    vpp.call(WireguardPeerRemove { peer_index }).await.unwrap();
                }
            }
            1 => {
                for (_, prefix) in addresses.copied().collect::<Vec<_>>() {
                    let remove =
                        SwInterfaceAddDelAddress { sw_if_index, prefix, ..Default::default() };
                    vpp.call(remove).await.unwrap();
                }
            }
            2 => {
                let flags = [IfStatusFlags::ADMIN_UP, IfStatusFlags::default()][random.below(2)];
                vpp.call(SwInterfaceSetFlags { sw_if_index, flags }).await.unwrap();
            }
            3 => drop(
                vpp.call(SwInterfaceSetMtu { sw_if_index, mtu: [1300, 0, 0, 0] }).await.unwrap(),
            ),
            4 => {
                let table_id = found.user_instance.unwrap();
                let prefix = "10.55.0.0/16".parse().unwrap();
                let paths = vec![FibPath::via(0, [10, 0, 0, 3].into())];
                let route = IpRoute { table_id, prefix, paths, stats_index: 0 };
                vpp.call(IpRouteAddDel { is_add: true, route, ..Default::default() })
                    .await
                    .unwrap();
            }
            5 => {
                let allowed_ips = vec!["10.66.0.0/16".parse().unwrap()];
                let public_key = [200 + sw_if_index as u8; 32];
                let peer =
                    WireguardPeer { public_key, sw_if_index, allowed_ips, ..Default::default() };
                vpp.call(WireguardPeerAdd { peer }).await.unwrap();
            }
            6 => {
                let sw_if_index =
                    dumps.interfaces[random.below(dumps.interfaces.len())].sw_if_index;
                vpp.call(AclInterfaceSetAclList { sw_if_index, ..Default::default() })
                    .await
                    .unwrap();
            }
            _ => {}
        }
    }
}

/// Creates an operator's own table, interfaces and peer.
async fn make_foreign_parts(vpp: &Client) {
    let table = IpTable { table_id: 5, is_ip6: false, name: "operator".to_owned() };
    vpp.call(IpTableAddDel { is_add: true, table }).await.unwrap();
    let sw_if_index = vpp.call(CreateLoopbackInstance::default()).await.unwrap().sw_if_index;
    let prefix = "192.0.2.1/24".parse().unwrap();
    let address =
        SwInterfaceAddDelAddress { sw_if_index, is_add: true, prefix, ..Default::default() };
    vpp.call(address).await.unwrap();
    let interface =
        WireguardInterface { user_instance: Some(7), port: 51820, ..Default::default() };
    let create = WireguardInterfaceCreate { interface, generate_key: true };
    let sw_if_index = vpp.call(create).await.unwrap().sw_if_index;
    let allowed_ips = vec!["10.0.0.0/8".parse().unwrap()];
    let peer =
        WireguardPeer { public_key: [1; 32], sw_if_index, allowed_ips, ..Default::default() };
    vpp.call(WireguardPeerAdd { peer }).await.unwrap();
}

/// The operator's interfaces have low numbers.
fn is_ours(interface: &str) -> bool {
    ["wg1", "ipip1", "loop1"].iter().any(|prefix| interface.starts_with(prefix))
}

/// Returns all objects that are not ours, as text.
fn foreign_parts(dumps: &Dumps) -> String {
    let tables = dumps.tables.iter().filter(|table| !table.name.starts_with("cvlan:"));
    let interfaces = dumps.interfaces.iter().filter(|each| !is_ours(&each.interface_name));
    let interfaces: Vec<_> = interfaces.collect();
    let is_foreign = |index: u32| interfaces.iter().any(|each| each.sw_if_index == index);
    let addresses = dumps.addresses.iter().filter(|(index, _)| is_foreign(*index));
    let peers = dumps.peers.iter().filter(|peer| is_foreign(peer.sw_if_index));
    format!(
        "{:#?} {interfaces:#?} {:#?} {:#?}",
        tables.collect::<Vec<_>>(),
        addresses.collect::<Vec<_>>(),
        peers.collect::<Vec<_>>(),
    )
}
