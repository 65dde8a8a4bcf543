//! Draws a host's addresses and routes, and a map. The kernel's lookups must agree with longest-prefix matching.

use super::change_settings;
use crate::host_guard::output;
use crate::{machines, routed};
use cvlan_base::rng::Rng;
use cvlan_testkit::until_blocking;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const TUNNEL: &str = "cvlan0";
const UPLINK: &str = "veth";
const LAN: &str = "lan";
const VPN: &str = "vpn";
const PEERS: [&str; 2] = ["10.77.0.2", "fd77::2"];
const SAMPLES: usize = 200;

#[derive(Debug, Default)]
struct Case {
    addresses: Vec<(IpNet, &'static str)>,
    /// The host's routes, with those of its addresses.
    routes: BTreeMap<IpNet, &'static str>,
    subnets: Vec<IpNet>,
    /// Empty if the machine accepts all routes.
    accepted: Vec<IpNet>,
    is_strict: bool,
}

/// Few bits vary, so that prefixes often nest.
fn random_address(rng: &mut Rng) -> IpAddr {
    let [second, third, last] = [4, 4, 8].map(|count| rng.below(count) as u8);
    match rng.one_in(2) {
        true => Ipv4Addr::new(10, second, third, last + 8).into(),
        false => {
            Ipv6Addr::new(0xfd10, 0, second.into(), third.into(), 0, 0, 0, u16::from(last) + 8)
                .into()
        }
    }
}

fn random_network(rng: &mut Rng) -> IpNet {
    let address = random_address(rng);
    let lengths =
        if address.is_ipv4() { [12, 15, 16, 23, 24, 32] } else { [16, 47, 48, 63, 64, 128] };
    IpNet::new(address, *rng.pick(lengths.iter()).unwrap()).unwrap()
}

impl Case {
    fn draw(rng: &mut Rng) -> Self {
        let mut case = Self { is_strict: rng.one_in(4), ..Self::default() };
        for n in 0..12 {
            let (network, device) = (random_network(rng), if rng.one_in(2) { LAN } else { VPN });
            let is_single = network.prefix_len() == network.max_prefix_len();
            let is_taken = case.addresses.iter().any(|(own, _)| own.addr() == network.addr());
            // Another VPN keeps its own network against every subnet.
            let has_address = n < 4 && !is_taken && (device == LAN || is_single);
            if has_address && is_single {
                case.addresses.push((network, VPN));
            } else if !case.routes.contains_key(&network.trunc()) && !is_single {
                case.routes.insert(network.trunc(), device);
                case.addresses.extend(has_address.then_some((network, device)));
            }
        }
        case.subnets.extend((0..6).map(|_| random_network(rng).trunc()));
        if rng.one_in(3) {
            case.accepted.extend((0..4).map(|_| random_network(rng).trunc()));
        }
        case
    }

    /// The oracle: the device by which a new connection leaves.
    fn expect(&self, to: IpAddr) -> &'static str {
        let longest =
            |all: &[IpNet]| all.iter().filter(|it| it.contains(&to)).map(IpNet::prefix_len).max();
        let accepted =
            self.accepted.iter().filter(|it| it.contains(&to)).map(IpNet::prefix_len).min();
        let subnet =
            longest(&self.subnets).filter(|_| self.accepted.is_empty() || accepted.is_some());
        let subnet = subnet.map(|length| length.max(accepted.unwrap_or_default()));
        let routes = || self.routes.iter().filter(|(prefix, _)| prefix.contains(&to));
        let competing = routes().filter(|(_, device)| !self.is_strict || **device == VPN);
        let own = competing.map(|(prefix, _)| prefix.prefix_len()).max();
        match subnet.is_some() && subnet >= own || PEERS.contains(&to.to_string().as_str()) {
            true => TUNNEL,
            false => routes().next_back().map_or(UPLINK, |(_, device)| device),
        }
    }

    fn commands(&self) -> String {
        let mut lines = Vec::new();
        for device in [LAN, VPN] {
            lines.push(format!("ip address flush dev {device} scope global"));
            lines.extend(
                ["-4", "-6"]
                    .map(|family| format!("ip {family} route flush dev {device} proto static")),
            );
        }
        // Without an address, the interface would count as a pod's.
        lines.push(format!("ip address add 192.168.9.7/24 dev {LAN}"));
        for (own, device) in &self.addresses {
            let nodad = if own.addr().is_ipv6() { "nodad" } else { "" };
            lines.push(format!("ip address add {own} dev {device} noprefixroute {nodad}"));
        }
        let routes = self.routes.iter();
        lines.extend(
            routes.map(|(to, device)| format!("ip route add {to} dev {device} proto static")),
        );
        lines.join("\n")
    }
}

#[test]
fn lookups_follow_the_longest_prefix_in_soak() {
    let Some((a, b)) = machines() else { return };
    let daemon_a = a.start();
    // A router on a local link would prove that the machine is on site.
    let peer = b.peer(vec![9; 32], &[]);
    output(
        &a.netns,
        "ip tuntap add vpn mode tun; ip link add lan type veth peer name switch
        for device in vpn lan switch; do ip link set $device up; done
        ip route add default via 192.0.2.2; ip -6 route add default via fe80::2 dev veth",
    );
    let mut outcomes = BTreeMap::<&str, usize>::new();
    for seed in 0..if std::env::var_os("CVLAN_SOAK").is_some() { 200 } else { 12 } {
        let mut rng = Rng(seed);
        let case = Case::draw(&mut rng);
        let subnets = Vec::from_iter(case.subnets.iter().map(IpNet::to_string));
        let subnets = Vec::from_iter(subnets.iter().map(String::as_str));
        let accepted = serde_json::to_string(&case.accepted).unwrap();
        let strict = case.is_strict;
        let mut steps: [&dyn Fn(); 3] = [
            &|| drop(output(&a.netns, &case.commands())),
            &|| daemon_a.apply_config(routed(&a, &peer, (&subnets, &[]), false)),
            &|| {
                let settings = format!(
                    r#"{{"accept_routes": true, "accepted_prefixes": {accepted}, "strict_routes": {strict}}}"#
                );
                change_settings(&daemon_a, &settings);
            },
        ];
        steps.rotate_left(rng.below(3) as usize);
        steps.iter().for_each(|step| step());

        let mut samples = Vec::from_iter((0..SAMPLES).map(|_| random_address(&mut rng)));
        samples.extend(PEERS.map(|peer| peer.parse::<IpAddr>().unwrap()));
        samples.retain(|to| case.addresses.iter().all(|(own, _)| own.addr() != *to));
        let lookups = String::from_iter(samples.iter().map(|to| format!("route get {to}\n")));
        until_blocking(&format!("seed {seed}: {case:?}"), || {
            let found =
                output(&a.netns, &format!("echo '{lookups}' | ip -oneline -batch - || true"));
            // The tables change one after another, and a lookup between them is rejected.
            if found.lines().count() != samples.len() {
                return Err(format!("no route to {}", samples[found.lines().count()]));
            }
            let is_wrong = |(to, line): &(&IpAddr, &str)| {
                !line.contains(&format!(" dev {} ", case.expect(**to)))
            };
            samples
                .iter()
                .zip(found.lines())
                .find(is_wrong)
                .map_or(Ok(()), |(_, line)| Err(line.to_owned()))
        });
        samples.iter().for_each(|to| *outcomes.entry(case.expect(*to)).or_default() += 1);
    }
    assert!([TUNNEL, UPLINK, LAN, VPN].iter().all(|it| outcomes[it] > SAMPLES / 4), "{outcomes:?}");
}
