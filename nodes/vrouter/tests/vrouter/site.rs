//! A site: strongSwan on its router, with the file that `cvlanctl site add` prints, connects to a
//! real VPP.
//!
//! ```text
//!  phone 192.0.2.20 ── WireGuard ─┐
//!                                 ├─ 192.0.2.10: VPP ── IPsec ── 192.0.2.70: strongSwan ─ 10.77.0.1
//! machine 192.0.2.40 ─ WireGuard ─┘              └─ 172.30.1.10
//! ```
//! Needs what `phones.rs` needs, strongSwan, and `VPP_BIN`. If any is missing, the tests report
//! that and pass.

use crate::namespaces::{Netns, Pings, ip, tool, wait_for};
use crate::phones::{Controller, Phone, Running, gateway_at, host, machine, net};
use crate::probe::transfer;
use crate::vpp::vrouterctl_json;
use crate::{real, real_vpp};
use cvlan_testkit::{TEST_TIMEOUT, skip};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

const CHARON: &str = "/usr/lib/ipsec/charon";
/// Logs each ESP packet.
const LOG_ESP: &str = "charon { filelog { log { esp = 2 } } }";

/// strongSwan on a site's router. It uses userspace IPsec, because the kernel here has none.
pub struct Router<'a> {
    netns: &'a Netns,
    dir: PathBuf,
    _charon: Running,
}

impl<'a> Router<'a> {
    /// Reports the test as skipped if a program is missing.
    pub fn is_installed() -> bool {
        let found = Path::new(CHARON).exists()
            && tool("swanctl", &["--help"])
            && tool("ethtool", &["--version"]);
        if !found {
            skip("it needs ethtool, and strongSwan: charon, swanctl and its extra plugins");
        }
        found
    }

    /// Starts with the file of `site add`. `charon` is added to `strongswan.conf`.
    pub fn start(netns: &'a Netns, dir: PathBuf, file: &str, charon: &str) -> Self {
        std::fs::create_dir_all(&dir).unwrap();
        let at = |name: &str| dir.join(name).display().to_string();
        let plugins = "openssl random nonce aes sha1 sha2 hmac kdf gcm socket-default kernel-libipsec \
                       kernel-netlink vici updown";
        let settings = format!(
            "charon {{
               load_modular = no
               load = {plugins}
               install_virtual_ip = no
               plugins {{ vici {{ socket = unix://{} }} kernel-libipsec {{ allow_peer_ts = yes }} }}
               filelog {{ log {{
                 path = {}
                 flush_line = yes
               }} }}
             }}
             {charon}\n",
            at("vici"),
            at("log"),
        );
        std::fs::write(at("strongswan.conf"), settings).unwrap();
        // The path of its PID file is fixed. `ip netns exec` keeps this mount private.
        let mut charon = netns.command("sh");
        charon.args(["-c", &format!("mount -t tmpfs tmpfs /run && exec {CHARON}")]);
        charon.env("STRONGSWAN_CONF", at("strongswan.conf")).stdin(Stdio::null());
        let output = File::create(at("out")).unwrap();
        charon.stdout(output.try_clone().unwrap()).stderr(output);
        let charon = Running(charon.spawn().unwrap());
        wait_for("strongSwan listens", || dir.join("vici").exists());
        let router = Self { netns, dir, _charon: charon };
        router.load(file);
        router
    }

    pub fn ctl(&self, args: &[&str]) {
        let uri = format!("unix://{}", self.dir.join("vici").display());
        let done = self.netns.command("swanctl").args(args).args(["--uri", &uri]).output().unwrap();
        let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        assert!(done.status.success(), "swanctl {args:?}: {output}\n{}", self.log());
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// The ESP packets that arrived before the router had installed their SA. It needs [`LOG_ESP`].
    ///
    /// VPP sends on a new SA as soon as it has answered the rekeying, so its first packets race with that answer.
    fn early_packets(&self) -> usize {
        let log = self.log();
        let mut installed = BTreeSet::new();
        let packets = log.split("parsed ESP header with SPI ").skip(1).filter(|lines| {
            let spi = lines.split(' ').next();
            if !lines.contains("does not belong to an installed SA") {
                installed.insert(spi);
            }
            !installed.contains(&spi)
        });
        packets.count()
    }

    fn load(&self, settings: &str) {
        let file = self.dir.join("swanctl.conf");
        std::fs::write(&file, settings).unwrap();
        self.ctl(&["--load-all", "--file", file.to_str().unwrap()]);
    }
}

fn state(controller: &Controller<'_>) -> String {
    let site = controller.ctl("-t acme site get berlin -o json");
    let site: serde_json::Value = serde_json::from_str(&site).unwrap();
    site["state"].as_str().unwrap().to_owned()
}

#[test]
fn site_and_cvlan_reach_each_other_during_rekeying() {
    let Some(program) = real::program("tunnels to sites") else { return };
    if !Router::is_installed() {
        return;
    }
    let Some(net) = net() else { return };
    let [edge, phone, far, late] = [11, 20, 70, 40].map(|n| host(&net, n));
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let vpp_dir = dir.join("vpp");
    real_vpp::connect(&edge, &net);
    let vpp = real_vpp::start(&program, &edge, &vpp_dir, "192.0.2.10/24");
    let foreign = real_vpp::foreign(&vpp_dir);
    let socket = real_vpp::socket(&vpp_dir);
    let controller = Controller::start(&net, dir);
    controller.ctl("tenant create acme");
    controller.ctl("-t acme cvlan create office --ipv4 10.20.0.0/24");
    let printed = controller.ctl("vrouter add edge1 -o name");
    let token = printed.split_whitespace().find(|word| word.starts_with("cvr_")).unwrap();
    let args = ["--vpp", socket.to_str().unwrap(), "--join-token", token];
    let _vrouterd = gateway_at("192.0.2.10:51820", &edge, dir, &args);
    wait_for("the gateway has joined", || {
        controller.ctl("vrouter get edge1 -o json").contains("\"connectsSites\": true")
    });
    controller.ctl("-t acme gateway set --cvlan office edge1");
    wait_for("the gateway has a key", || {
        let get = controller.ctl("-t acme gateway get --cvlan office -o json");
        let gateway: serde_json::Value = serde_json::from_str(&get).unwrap();
        gateway["wgPublicKey"].as_str().is_some_and(|key| !key.is_empty())
    });
    let token = "-t acme token create --cvlan office --expires 24h --max-uses 1 -o name";
    let _machine = machine(&late, dir, &controller.ctl(token));

    let settings =
        controller.ctl("-t acme site add berlin --remote 192.0.2.70 --network 10.77.0.0/24");
    ip(&format!("-n {} addr add 10.77.0.1/24 dev lo", far.0));
    let router = Router::start(&far, dir.join("strongswan"), &settings, LOG_ESP);
    wait_for("the site is connected", || state(&controller) == "connected");
    let tunnels = vrouterctl_json(dir, "show tunnels");
    assert_eq!(tunnels[0]["connected"], true, "{tunnels}");

    // A new phone's file names the site's network, and machines learn of it by themselves.
    let settings = controller.ctl("-t acme node create phone --cvlan office");
    let a = Phone::start(&phone, dir, "phone", &settings);
    phone.wait_until_reachable("10.77.0.1");
    late.wait_until_reachable("10.77.0.1");
    let timeout_s = TEST_TIMEOUT.as_secs().to_string();
    let from_site = ["-n", "-c", "3", "-i", "0.2", "-W", &timeout_s, "-I", "10.77.0.1", &a.address];
    assert!(far.command("ping").args(from_site).output().unwrap().status.success());

    let early_packets = router.early_packets();
    let pings = Pings::start(&phone, "10.77.0.1");
    for what in ["--child", "--ike", "--child", "--child"] {
        router.ctl(&["--rekey", what, "cvlan-berlin"]);
        pings.assert_loss(100, || router.early_packets() - early_packets);
    }
    drop(pings);
    assert_eq!(real_vpp::foreign(&vpp_dir), foreign);

    // VPP comes back empty, and announces that. The router's own timers would take minutes.
    drop(vpp);
    let vpp = real_vpp::start(&program, &edge, &vpp_dir, "192.0.2.10/24");
    phone.wait_until_reachable("10.77.0.1");

    // A network attached to VPP, which routes the CVLAN's range to VPP like everything else.
    let lan = real_vpp::attach_lan(&edge, &vpp_dir);
    let foreign = real_vpp::foreign(&vpp_dir);
    controller.ctl("-t acme route add 172.30.1.0/24 --via gateway");
    late.wait_until_reachable("172.30.1.10");
    let node = controller.ctl("-t acme node get late -o json");
    let node: serde_json::Value = serde_json::from_str(&node).unwrap();
    lan.wait_until_reachable(node["ipv4"].as_str().unwrap());
    transfer(&late, &lan, "172.30.1.10");
    controller.ctl("-t acme route delete 172.30.1.0/24 --yes");

    controller.ctl("-t acme site delete berlin --yes");
    wait_for("the tunnel is gone", || !vpp.cli("show interface").unwrap().contains("ipip"));
    assert!(vrouterctl_json(dir, "show tunnels").as_array().unwrap().is_empty());
    assert!(!phone.pings("10.77.0.1"));
    assert_eq!(real_vpp::foreign(&vpp_dir), foreign);
}
