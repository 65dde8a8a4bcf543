//! End-to-end tests of an exit node with a standby.
//!
//! ```text
//!                                              ┌─ gw1 ── far 203.0.113.1
//!   laptop 192.0.2.50 ── cafe: cvlan-api ──────┤
//!                                              └─ gw2 ── far 203.0.113.2
//! ```
//! Each exit node has an internet of its own, whose name server resolves every name to the only host there.

use crate::dns_kit::{NameServer, dig, has_clients, set_name_servers};
use crate::namespaces::{Netns, ip, wait_for};
use crate::user_control::wait_for_text;
use crate::{Controller, Machine, add_default_route, filter, net, wire};
use cvlan_client::ctrl::status::Status;
use cvlan_link::local::ExitState;
use tempfile::TempDir;

const WEBSITES: [&str; 2] = ["203.0.113.1", "203.0.113.2"];
const FAR_ROUTER: &str = "192.168.7.9";

struct Lab {
    cafe: Netns,
    laptop: Netns,
    exits: [Netns; 2],
    far: [Netns; 2],
    dir: TempDir,
}

struct Cvlan<'a> {
    controller: Controller<'a>,
    token: String,
    laptop: Machine<'a>,
    exits: [Machine<'a>; 2],
}

impl Lab {
    fn new() -> Option<Self> {
        let cafe = net().filter(|_| has_clients())?;
        let laptop = Netns::new("laptop").unwrap();
        wire(&cafe, &laptop, "192.0.2.50/24");
        add_default_route(&laptop);
        set_name_servers(&laptop, &["192.0.2.1"]);
        let exits = ["gw1", "gw2"].map(|name| Netns::new(name).unwrap());
        let far = ["far1", "far2"].map(|name| Netns::new(name).unwrap());
        for (n, (gw, far)) in exits.iter().zip(&far).enumerate() {
            wire(&cafe, gw, &format!("192.0.2.6{n}/24"));
            for (netns, command) in [
                (gw, format!("link add lan type veth peer name lan netns {}", far.0)),
                (gw, "addr add 192.168.7.1/24 dev lan".to_owned()),
                (far, format!("addr add {FAR_ROUTER}/24 dev lan")),
                (far, format!("addr add {}/32 dev lan", WEBSITES[n])),
                (gw, "link set lan up".to_owned()),
                (far, "link set lan up".to_owned()),
                (gw, format!("route add default via {FAR_ROUTER}")),
            ] {
                ip(&format!("-n {} {command}", netns.0));
            }
            set_name_servers(gw, &[FAR_ROUTER]);
            NameServer::start(far, FAR_ROUTER, WEBSITES[n]);
        }
        Some(Self { cafe, laptop, exits, far, dir: tempfile::tempdir().unwrap() })
    }

    /// The laptop uses gw1, and gw2 is its standby.
    fn start(&self) -> Cvlan<'_> {
        let (controller, token) = Controller::new(&self.cafe, self.dir.path(), 8444);
        let laptop = Machine::start(&self.laptop, "laptop", &token);
        let exits = [0, 1].map(|n| Machine::start(&self.exits[n], &format!("gw{}", n + 1), &token));
        controller.wait_for_nodes(3);
        for (n, name) in ["gw1", "gw2"].into_iter().enumerate() {
            controller.ctl(&format!("-t acme route add 0.0.0.0/0 --via {name}"));
            wait_for("the exit node is selected", || laptop.cli(&["exit", name]).is_empty());
            self.wait_for_exit(n);
        }
        assert_eq!(laptop.cli(&["exit", "gw1,gw2"]), "");
        self.wait_for_exit(0);
        filter(
            &self.cafe,
            "table ip leaks { chain uplink { type filter hook prerouting priority 0; \
             ip daddr 203.0.113.0/24 counter; udp dport 53 counter; }; }\n",
        );
        Cvlan { controller, token, laptop, exits }
    }

    /// Waits until both traffic and DNS queries go through this exit node.
    #[track_caller]
    fn wait_for_exit(&self, index: usize) {
        self.laptop.wait_until_reachable(WEBSITES[index]);
        wait_for_text(WEBSITES[index], || dig(&self.laptop, "+tries=1 +time=1 www.example"));
    }

    /// Sends traffic until the status has this text.
    #[track_caller]
    fn wait_for_status(&self, laptop: &Machine, text: &str) {
        wait_for_text(text, || {
            self.laptop.pings(WEBSITES[0]);
            laptop.cli(&["status"])
        });
    }

    fn has_leaked(&self) -> bool {
        let listing = self.cafe.command("nft").arg("list table ip leaks").output().unwrap();
        String::from_utf8(listing.stdout).unwrap().matches("packets 0 ").count() != 2
    }
}

fn status(machine: &Machine) -> Status {
    let text = machine.cli(&["status", "-o", "json"]);
    serde_json::Deserializer::from_str(&text).into_iter().next().unwrap().unwrap()
}

#[test]
fn a_standby_takes_over_without_a_controller_and_nothing_leaks() {
    let Some(lab) = Lab::new() else { return };
    let Cvlan { mut controller, token, mut laptop, exits: [mut gw1, mut gw2] } = lab.start();
    // After a restart without cvlan-ctrl, cvland has only its saved state.
    controller.process = None;
    laptop.daemons.clear();
    gw1.daemons.clear();
    laptop.start_cvland(&[]);
    lab.wait_for_exit(1);
    let status = status(&laptop);
    assert_eq!(status.exit.as_deref(), Some("gw2"));
    let states = Vec::from_iter(status.exit_list.iter().map(|it| it.state));
    assert_eq!(states, [ExitState::Silent, ExitState::Working]);

    gw2.daemons.clear();
    lab.wait_for_status(&laptop, "internet traffic is blocked: exit node gw2 is not responding");
    assert_eq!(dig(&lab.laptop, "+tries=1 +time=1 www.example"), "");
    gw1.restart("gw1", &token);
    lab.wait_for_exit(0);
    assert!(!lab.has_leaked());

    laptop.start_ctrl("laptop", &token, &[]);
    wait_for("the kill switch is off", || laptop.cli(&["exit", "off"]).is_empty());
    wait_for("the counter sees a leak", || !lab.laptop.pings(WEBSITES[0]) && lab.has_leaked());
}

#[test]
fn an_exit_node_that_responds_but_cannot_forward_is_skipped_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let Cvlan { controller, laptop, exits: _exits, .. } = lab.start();
    for (list, error) in [
        ("gw1,gw1.office.internal", "gw1 is in the list twice"),
        ("gw1,gw3", "\"gw3\" not found"),
        ("gw1,", "is not a list of exit nodes"),
        ("gw1,off", "is not a list of exit nodes"),
    ] {
        let output = laptop.cli(&["exit", list]);
        assert!(output.contains(error), "{list}: {output}");
    }

    ip(&format!("-n {} route del default", lab.exits[0].0));
    lab.wait_for_exit(1);
    lab.wait_for_status(&laptop, "gw1 is skipped: it reports that it cannot reach the internet");

    ip(&format!("-n {} route add default via {FAR_ROUTER}", lab.exits[0].0));
    ip(&format!("-n {} link set lan down", lab.far[1].0));
    lab.wait_for_exit(0);

    ip(&format!("-n {} link set lan up", lab.far[1].0));
    controller.ctl("-t acme node disable gw1 --yes");
    lab.wait_for_exit(1);
    lab.wait_for_status(&laptop, "gw1 is skipped: it is disabled");
    assert!(!lab.has_leaked());
}

#[test]
fn the_machine_returns_to_a_recovered_exit_node_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let Cvlan { controller: _controller, token, laptop: _laptop, mut exits } = lab.start();
    exits[0].daemons.clear();
    lab.wait_for_exit(1);
    exits[0].restart("gw1", &token);
    lab.wait_for_exit(0);
    assert!(!lab.has_leaked());
}
