//! A server that runs both the agent and the stock client. A second controller is the tailnet's control server.
//!
//! ```text
//!  laptop (agent) ── CVLAN 100.64.0.0/24 ── server ── tailnet 100.64.0.128/25 ── old (client)
//! ```

use crate::dns_kit::{has_clients, set_name_servers, sysctl, wait_for_address};
use crate::namespaces::{Netns, ip, tool, wait_for};
use crate::rules::{connect, serve_echo};
use crate::user_control::set;
use crate::{Controller, Machine, filter, net, program, wire};
use cvlan_testkit::{Tailscale, TailscaleRelease, skip, until_blocking};

const EXEMPTION: &str = "cvlan-tailscale-51820";

struct Lab<'a> {
    cvlan: Controller<'a>,
    tailnet: Controller<'a>,
    token: String,
    laptop: Machine<'a>,
    old: Tailscale<'a>,
    /// The two programs of the server.
    agent: Machine<'a>,
    client: Tailscale<'a>,
}

/// The client has started before the agent, in nftables mode.
fn with_lab(test: impl FnOnce(&mut Lab)) {
    let Some(release) = TailscaleRelease::newest() else { return };
    let Some(net) = net().filter(|_| has_clients()) else { return };
    let [control, laptop, server, old] = [20, 30, 40, 50].map(|host| {
        let netns = Netns::new(&format!("h{host}")).unwrap();
        wire(&net, &netns, &format!("192.0.2.{host}/24"));
        netns
    });
    set_name_servers(&server, &["100.100.100.100"]);
    serve_echo(&server);

    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (cvlan, token) = Controller::with_apps(&net, dirs[0].path());
    let mut tailnet = Controller {
        net: &control,
        dir: dirs[1].path(),
        host: "192.0.2.20",
        port: 8444,
        process: None,
    };
    tailnet.start();
    tailnet.login();
    tailnet.ctl("tenant create acme");
    tailnet.ctl("-t acme cvlan create tailnet --apps --ipv4 100.64.0.128/25");
    let key =
        tailnet.ctl("-t acme token create --cvlan tailnet --expires 24h --max-uses 9 -o name");

    let mut lab = Lab {
        old: tailnet.join_app(&release, &old, "old", &key),
        client: tailnet.join_app(&release, &server, "server", &key),
        laptop: Machine::start(&laptop, "laptop", &token),
        agent: Machine::start(&server, "server", &token),
        cvlan,
        tailnet,
        token,
    };
    lab.cvlan.wait_for_nodes(2);
    lab.wait_for_both_networks();
    test(&mut lab);
}

impl Lab<'_> {
    fn ruleset(&self) -> String {
        let output = self.agent.netns.command("nft").args(["list", "ruleset"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    fn wait_for_both_networks(&self) {
        let server = self.agent.netns;
        self.client.wait_for_state("Running");
        server.wait_until_reachable(&self.old.address());
        wait_for("the table and both rules exist", || {
            self.ruleset().matches(EXEMPTION).count() == 3
        });

        let address = self.cvlan.address("server");
        for (from, to) in [
            (self.laptop.netns, &address),
            (server, &address),
            (self.old.netns, &self.client.address()),
        ] {
            from.wait_until_reachable(to);
            wait_for("TCP connects", || connect(from, to).is_ok());
        }
        wait_for_address(server, "laptop.office.internal", &self.cvlan.address("laptop"));
        wait_for_address(server, "old.tailnet.internal", &self.old.address());
        wait_for("no conflict remains", || !self.agent.cli(&["status"]).contains("Tailscale"));
    }

    /// Waits until the machine and the controller show a conflict with this remedy.
    fn wait_for_conflict(&self, remedy: &str) {
        until_blocking(&format!("status and why name {remedy}"), || {
            let mut why = self.cvlan.net.command(program("cvlanctl").to_str().unwrap());
            why.env("CVLAN_CONTEXT_DIR", self.cvlan.dir);
            let why = why.args(["-t", "acme", "why", "laptop", "server"]).output().unwrap();
            let texts = [self.agent.cli(&["status"]), String::from_utf8(why.stdout).unwrap()];
            let is_named = texts.iter().all(|it| it.contains("Tailscale") && it.contains(remedy));
            if is_named { Ok(()) } else { Err(texts.concat()) }
        });
        assert!(self.cvlan.ctl("-t acme node list trouble").contains("server"));
    }

    /// Waits until the rule that contains this text has dropped a packet of `send`.
    fn wait_for_drop(&self, rule: &str, send: impl Fn() -> bool) {
        let counters = || {
            let ruleset = self.ruleset();
            let rules = ruleset.lines().filter(|it| it.contains(rule) && it.ends_with(" drop"));
            String::from_iter(rules.filter(|it| !it.contains("packets 0 ")))
        };
        let before = counters();
        wait_for(&format!("the rule with {rule} drops"), || {
            assert!(!send());
            counters() != before
        });
    }

    /// Restarts the client with `iptables-nft` or `iptables-legacy`. Returns false if that is missing.
    fn use_iptables(&mut self, backend: &str) -> bool {
        let program = format!("/usr/sbin/xtables-{backend}-multi");
        // The probe needs an empty namespace, because iptables refuses the tables of Tailscale's nftables mode.
        if !tool("unshare", &["--net", &program, "iptables", "-t", "nat", "-S"]) {
            skip(&format!("Tailscale's iptables mode needs iptables-{backend}"));
            return false;
        }
        let directory = self.client.file(backend);
        std::fs::create_dir(&directory).unwrap();
        for name in ["iptables", "ip6tables"] {
            std::os::unix::fs::symlink(&program, directory.join(name)).unwrap();
        }

        self.client.kill();
        filter(self.agent.netns, "flush ruleset\n");
        let path = format!("{}:{}", directory.display(), std::env::var("PATH").unwrap());
        self.client.restart_with(&[("TS_DEBUG_FIREWALL_MODE", "iptables"), ("PATH", &path)]);
        true
    }
}

#[test]
fn both_networks_work_and_keep_their_addresses_apart_in_soak() {
    with_lab(|lab| {
        set(&lab.agent, "--tailscale-exemption=false");
        lab.wait_for_conflict("--tailscale-exemption");
        let server = lab.cvlan.address("server");
        lab.wait_for_drop("iifname != \"tailscale0", || lab.laptop.netns.pings(&server));
        set(&lab.agent, "--tailscale-exemption");

        // Other software marks packets too.
        filter(
            lab.agent.netns,
            "add table ip other
            add chain ip other early { type filter hook input priority -300; }
            add rule ip other early iifname \"cvlan0\" meta mark set 0x3f00\n",
        );
        lab.wait_for_both_networks();

        // A host of the local network still cannot use the range.
        let neighbour = lab.tailnet.net;
        ip(&format!("-n {} addr add 100.64.0.77/32 dev wan", neighbour.0));
        ip(&format!("-n {} route add 192.0.2.41 via 192.0.2.40 src 100.64.0.77", neighbour.0));
        ip(&format!("-n {} addr add 192.0.2.41/24 dev wan", lab.agent.netns.0));
        for interface in ["all", "wan", "cvlan0"] {
            sysctl(lab.agent.netns, &format!("net.ipv4.conf.{interface}.rp_filter=0"));
        }
        lab.wait_for_drop("iifname != \"tailscale0", || neighbour.pings("192.0.2.41"));

        let shared = lab.old.address();
        lab.cvlan.ctl(&format!("-t acme node update laptop --address {shared}"));
        lab.wait_for_conflict("--address");
        lab.wait_for_drop("iifname != \"tailscale0", || lab.laptop.netns.pings(&server));
        assert!(!lab.agent.netns.pings(&shared));

        // The host's own rule decides first, even if it does not name the CVLAN.
        filter(lab.agent.netns, "insert rule ip filter INPUT ip protocol icmp accept\n");
        lab.laptop.netns.wait_until_reachable(&server);

        lab.cvlan.ctl("-t acme node update laptop --address 100.64.0.9");
        lab.use_iptables("nft");
        lab.wait_for_both_networks();

        lab.cvlan.ctl("-t acme node delete server --yes");
        wait_for("the exemption is removed", || !lab.ruleset().contains(EXEMPTION));
        assert!(lab.ruleset().contains("ip saddr 100.64.0.0/10"));
        lab.agent.netns.wait_until_reachable(&shared);
    });
}

#[test]
fn both_networks_survive_restarts_in_soak() {
    with_lab(|lab| {
        lab.client.restart();
        lab.wait_for_both_networks();
        lab.agent.restart("server", &lab.token);
        lab.wait_for_both_networks();

        lab.client.run("down");
        wait_for("the exemption is removed", || !lab.ruleset().contains(EXEMPTION));
        lab.client.run("up");
        lab.wait_for_both_networks();

        // After a reboot the agent starts first, from its saved state.
        lab.client.kill();
        lab.agent.daemons.clear();
        filter(lab.agent.netns, "flush ruleset\n");
        lab.agent.restart("server", &lab.token);
        lab.client.restart();
        lab.wait_for_both_networks();
    });
}

#[test]
fn an_exit_node_and_iptables_legacy_are_reported_in_soak() {
    with_lab(|lab| {
        lab.old.run("set --advertise-exit-node");
        until_blocking("the offer", || {
            lab.tailnet.try_ctl("-t acme route approve 0.0.0.0/0 --via old")
        });
        until_blocking("old is an exit node", || {
            lab.client.try_run("set --exit-node old --exit-node-allow-lan-access")
        });
        lab.wait_for_conflict("--exit-node=");
        lab.client.run("set --exit-node= --exit-node-allow-lan-access=false");
        lab.wait_for_both_networks();

        if lab.use_iptables("legacy") {
            lab.wait_for_conflict("TS_DEBUG_FIREWALL_MODE");
        }
    });
}
