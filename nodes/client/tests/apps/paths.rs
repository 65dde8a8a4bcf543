//! Direct and relayed paths between apps and machines.

use crate::{Controller, Machine, filter, net, router, wire};
use cvlan_testkit::namespaces::wait_for;
use cvlan_testkit::{Netns, Tailscale, TailscaleRelease, until_blocking};

const APP_PORT: u16 = 41641;
const MACHINE_PORT: u16 = 51820;
const DROP_UDP: &str = "table inet no_udp {
  chain forward { type filter hook forward priority 0; meta l4proto udp drop; }
}\n";

/// What is between a host and the internet.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Nat {
    Public,
    Firewall,
    FullCone,
    AddressRestricted,
    PortRestricted,
    Symmetric,
    NoUdp,
}

impl Nat {
    const ALL: [Self; 7] = [
        Self::Public,
        Self::Firewall,
        Self::FullCone,
        Self::AddressRestricted,
        Self::PortRestricted,
        Self::Symmetric,
        Self::NoUdp,
    ];

    fn path_to(self, other: Self) -> &'static str {
        let blocks = |pair| {
            matches!(
                pair,
                (Self::NoUdp, _)
                    | (Self::Symmetric, Self::Firewall | Self::PortRestricted | Self::Symmetric)
            )
        };
        if blocks((self, other)) || blocks((other, self)) { "relayed" } else { "direct" }
    }
}

struct Site {
    host: Netns,
    router: Option<Netns>,
}

impl Site {
    /// Builds site number `n`, whose host listens on the UDP port `port`.
    fn new(net: &Netns, n: u8, nat: Nat, port: u16) -> Self {
        if matches!(nat, Nat::Public | Nat::Firewall) {
            let host = Netns::new(&format!("h{n}")).unwrap();
            wire(net, &host, &format!("192.0.2.{n}0/24"));
            if nat == Nat::Firewall {
                let chain = "type filter hook input priority 0; iifname wan ct state new drop;";
                filter(&host, &format!("table inet guard {{ chain input {{ {chain} }}; }}\n"));
            }
            return Self { host, router: None };
        }

        let ports = if nat == Nat::Symmetric { "fully-random" } else { "" };
        let (router, host) = router(net, n, ports).unwrap();
        let cone = |sources: &str| {
            format!(
                "table ip cone {{
                   set seen {{ type ipv4_addr; flags dynamic; }}
                   chain out {{ type filter hook forward priority 0; iifname lan add @seen {{ ip daddr }}; }}
                   chain pre {{
                     type nat hook prerouting priority dstnat;
                     iifname wan {sources} udp dport {port} dnat to 10.0.{n}.2;
                   }}
                 }}\n"
            )
        };
        match nat {
            Nat::FullCone => filter(&router, &cone("")),
            Nat::AddressRestricted => filter(&router, &cone("ip saddr @seen")),
            Nat::NoUdp => filter(&router, DROP_UDP),
            _ => {}
        }
        Self { host, router: Some(router) }
    }
}

/// The names and addresses of an app and a machine.
struct Pair {
    app_name: String,
    app_address: String,
    machine_name: String,
    machine_address: String,
}

impl Pair {
    fn new(controller: &Controller, app_name: &str, machine_name: &str) -> Self {
        Self {
            app_name: app_name.to_owned(),
            app_address: controller.address(app_name),
            machine_name: machine_name.to_owned(),
            machine_address: controller.address(machine_name),
        }
    }

    /// Pings in both directions until both ends report this path.
    #[track_caller]
    fn wait_for_path(&self, app: &Tailscale, machine: &Machine, path: &str) {
        until_blocking(&format!("{} and {} are {path}", self.app_name, self.machine_name), || {
            let replies =
                [app.netns.pings(&self.machine_address), machine.netns.pings(&self.app_address)];
            let at_app = app.peer(&self.machine_name).ok_or("the app lacks its peer")?;
            let (at_machine, _) =
                machine.status(&self.app_name).ok_or("the machine lacks its peer")?;

            let paths =
                [if at_app["CurAddr"] == "" { "relayed" } else { "direct" }, &at_machine.path];
            match replies == [true; 2] && paths == [path; 2] {
                true => Ok(()),
                false => Err(format!("replies: {replies:?}, paths: {paths:?}")),
            }
        });
    }
}

fn wait_for_relay_clients(net: &Netns, count: usize) {
    wait_for(&format!("the relay has {count} clients"), || {
        let metrics = net
            .command("curl")
            .args(["-s", "--noproxy", "*", "http://127.0.0.1:9443/metrics"])
            .output()
            .unwrap();
        String::from_utf8_lossy(&metrics.stdout)
            .contains(&format!("\ncvlan_relay_clients {count}\n"))
    });
}

/// An app and a machine behind two home routers. `with_outages` adds the steps that wait for the app's timers.
fn check_two_nats(release: Option<TailscaleRelease>, with_outages: bool) {
    let Some((release, net)) = release.zip(net()) else { return };
    let home = Site::new(&net, 1, Nat::PortRestricted, APP_PORT);
    let office = Site::new(&net, 2, Nat::PortRestricted, MACHINE_PORT);
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::with_apps(&net, dir.path());
    let mut db = Machine::start(&office.host, "db", &token);
    let mut laptop = controller.join_app(&release, &home.host, "laptop", &token);
    controller.wait_for_nodes(2);

    let pair = Pair::new(&controller, "laptop", "db");
    pair.wait_for_path(&laptop, &db, "direct");
    let status = db.cli(&["status", "--verbose"]);
    assert!(!status.contains("malformed"), "{status}");

    let full_size = ["-n", "-c1", "-W60", "-s1392", "-Mdo", &pair.app_address];
    let reply = office.host.command("ping").args(full_size).output().unwrap();
    assert!(String::from_utf8_lossy(&reply.stdout).contains("mtu = 1280"), "{reply:?}");

    if with_outages {
        // The app gets a new disco key, and then the machine forgets it.
        laptop.restart();
        pair.wait_for_path(&laptop, &db, "direct");
        db.restart("db", &token);
        pair.wait_for_path(&laptop, &db, "direct");

        filter(home.router.as_ref().unwrap(), DROP_UDP);
        pair.wait_for_path(&laptop, &db, "relayed");
        let pong = laptop
            .run(&format!("ping --until-direct=false -c 1 --timeout 60s {}", pair.machine_address));
        assert!(pong.contains("via DERP"), "{pong}");

        controller.process = None;
        assert!(!home.host.pings(&pair.machine_address), "the path does not use the relay");
        controller.start();
        pair.wait_for_path(&laptop, &db, "relayed");
    }

    wait_for_relay_clients(&net, 2);
    controller.ctl("-t acme node disable laptop");
    wait_for_relay_clients(&net, 1);
    wait_for("the machine has removed the app", || db.status("laptop").is_none());
    wait_for("the app is cut off", || !home.host.pings(&pair.machine_address));
}

#[test]
fn an_app_has_a_direct_path_and_a_relay_until_it_is_disabled_in_soak() {
    check_two_nats(TailscaleRelease::newest(), false);
}

#[test]
fn the_newest_app_survives_restarts_and_the_loss_of_udp_in_soak() {
    check_two_nats(TailscaleRelease::newest(), true);
}

#[test]
fn the_oldest_app_survives_restarts_and_the_loss_of_udp_in_soak() {
    check_two_nats(TailscaleRelease::oldest(), true);
}

#[test]
fn apps_and_machines_connect_across_every_pair_of_nats_in_soak() {
    let Some((release, net)) = TailscaleRelease::newest().zip(net()) else { return };
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::with_apps(&net, dir.path());
    let app_token =
        controller.ctl("-t acme token create --cvlan office --expires 1h --max-uses 9 -o name");
    let name = |kind: &str, nat: Nat| format!("{kind}-{nat:?}").to_lowercase();

    let offices = Nat::ALL.map(|nat| Site::new(&net, 1 + nat as u8, nat, MACHINE_PORT));
    let machines = Nat::ALL
        .map(|nat| Machine::start(&offices[nat as usize].host, &name("machine", nat), &token));
    controller.wait_for_nodes(machines.len());

    for app_nat in Nat::ALL {
        let home = Site::new(&net, 11 + app_nat as u8, app_nat, APP_PORT);
        let app = controller.join_app(&release, &home.host, &name("app", app_nat), &app_token);
        for (nat, machine) in Nat::ALL.into_iter().zip(&machines) {
            let pair = Pair::new(&controller, &name("app", app_nat), &name("machine", nat));
            pair.wait_for_path(&app, machine, app_nat.path_to(nat));
        }
    }
}

#[test]
fn two_tenants_with_the_same_addresses_exchange_no_packet_in_soak() {
    let Some((release, net)) = TailscaleRelease::newest().zip(net()) else { return };
    let sites = [1, 2, 3].map(|n| Site::new(&net, n, Nat::NoUdp, APP_PORT));
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::with_apps(&net, dir.path());
    let other_token = controller.create_app_tenant("globex");

    let laptop = controller.join_app(&release, &sites[0].host, "laptop", &token);
    let phone = controller.join_app(&release, &sites[1].host, "phone", &token);
    let stranger = controller.join_app(&release, &sites[2].host, "stranger", &other_token);
    assert_eq!(stranger.address(), laptop.address());
    wait_for_relay_clients(&net, 3);

    // A client writes one packet to its own device at its start.
    let counter = "/sys/class/net/tailscale0/statistics/rx_packets";
    let received = || -> u64 {
        let output = stranger.netns.command("cat").arg(counter).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse().unwrap()
    };
    let before = received();

    phone.netns.wait_until_reachable(&laptop.address());
    assert!(!stranger.netns.pings(&phone.address()));
    assert!(stranger.peer("phone").is_none() && phone.peer("stranger").is_none());
    assert_eq!(received(), before);
}
