//! A phone may use one printer behind a subnet router. The gateway and the router enforce that.
//!
//! ```text
//!   phone 192.0.2.20 ── gateway 192.0.2.10 ─┬─ nas 192.168.7.1 ───┬─ printer 192.168.7.9
//!                                           └─ spare 192.168.7.2 ─┴─ scanner 192.168.7.10
//! ```

use crate::namespaces::{Netns, ip, wait_for};
use crate::phones::{Controller, Phone, gateway_at, host, machine_named, net, wait_for_endpoints};
use crate::probe::inside;
use cvlan_testkit::until_blocking;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

const PRINTER: &str = "192.168.7.9";
const SCANNER: &str = "192.168.7.10";
const IPP: u16 = 631;
const HTTP: u16 = 80;

/// Tries briefly to connect.
fn accepts(from: &Netns, address: &str, port: u16) -> bool {
    let server = SocketAddr::new(address.parse().unwrap(), port);
    inside(from, || TcpStream::connect_timeout(&server, Duration::from_millis(500))).is_ok()
}

/// Everything that the rule must not open. `router` has the addresses of the active router.
fn others(router: [&str; 2]) -> [(&str, u16); 4] {
    [(PRINTER, HTTP), (SCANNER, IPP), (router[0], IPP), (router[1], IPP)]
}

fn check_only_printing(phone: &Netns, router: [&str; 2]) {
    wait_for("the printer accepts", || accepts(phone, PRINTER, IPP));
    for (address, port) in others(router) {
        assert!(!accepts(phone, address, port), "{address}:{port} is open");
    }
}

#[test]
fn a_phone_reaches_one_host_of_a_subnet_after_a_failover_and_a_restart_in_soak() {
    let Some(net) = net() else { return };
    let [edge, phone, nas, spare] = [10, 20, 30, 40].map(|n| host(&net, n));
    let lan = Netns::new("lan").unwrap();
    ip(&format!("-n {} link add br0 up type bridge", lan.0));
    for (n, router, address) in [(1, &nas, PRINTER), (2, &spare, SCANNER)] {
        ip(&format!("-n {} addr add {address}/24 dev br0", lan.0));
        ip(&format!("-n {} link add lan type veth peer name to{n} netns {}", router.0, lan.0));
        ip(&format!("-n {} link set to{n} master br0 up", lan.0));
        ip(&format!("-n {} addr add 192.168.7.{n}/24 dev lan", router.0));
        ip(&format!("-n {} link set lan up", router.0));
    }
    let _listeners = [(&lan, IPP), (&lan, HTTP), (&nas, IPP), (&spare, IPP)]
        .map(|(netns, port)| inside(netns, || TcpListener::bind(("0.0.0.0", port)).unwrap()));

    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let controller = Controller::start(&net, dir);
    controller.ctl("tenant create acme");
    controller.ctl("-t acme cvlan create office --ipv4 10.20.0.0/24");
    let printed = controller.ctl("vrouter add edge1 -o name");
    let join = printed.split_whitespace().find(|word| word.starts_with("cvr_")).unwrap();
    let vrouterd = gateway_at("192.0.2.10:51820", &edge, dir, &["--join-token", join]);
    let token =
        controller.ctl("-t acme token create --cvlan office --expires 24h --max-uses 2 -o name");
    let start = |name: &str, netns: &Netns| {
        std::fs::create_dir_all(dir.join(name)).unwrap();
        machine_named(name, netns, &dir.join(name), &token)
    };
    let (active, standby) = (start("nas", &nas), start("spare", &spare));
    wait_for("the vrouter has joined", || {
        controller.ctl("vrouter get edge1 -o json").contains("\"joined\"")
    });
    controller.ctl("-t acme gateway set --cvlan office edge1");
    let field = |command: &str, name: &str| {
        let found: serde_json::Value = serde_json::from_str(&controller.ctl(command)).unwrap();
        found[name]
            .as_str()
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
            .ok_or(found.to_string())
    };
    until_blocking("the gateway has a key", || {
        field("-t acme gateway get --cvlan office -o json", "wgPublicKey")
    });
    wait_for("all nodes are online", || {
        controller.ctl("-t acme node list state online -o name").lines().count() == 3
    });
    let [nas_address, spare_address] = ["nas", "spare"].map(|name| {
        controller.ctl(&format!("-t acme route add 192.168.7.0/24 --via {name}"));
        field(&format!("-t acme node get {name} -o json"), "ipv4").unwrap()
    });
    let settings = controller.ctl("-t acme node create phone --cvlan office");
    let _phone = Phone::start(&phone, dir, "phone", &settings);
    let (first, second) = ([&*nas_address, "192.168.7.1"], [&*spare_address, "192.168.7.2"]);
    for (address, port) in others(first).into_iter().chain([(second[0], IPP)]) {
        wait_for("everything is open", || accepts(&phone, address, port));
    }

    controller.ctl(&format!("-t acme policy allow node:phone subnet:{PRINTER} tcp/{IPP}"));
    controller.ctl("-t acme policy delete within-cvlan --yes");
    // Without the rule for the whole CVLAN, a ping needs an open port.
    wait_for("the rule has arrived", || {
        !phone.first_ping_succeeds(SCANNER) && phone.pings(PRINTER)
    });
    check_only_printing(&phone, first);
    drop(active);
    check_only_printing(&phone, second);

    wait_for_endpoints(dir, 3);
    drop((controller, vrouterd, standby));
    let _vrouterd = gateway_at("192.0.2.10:51820", &edge, dir, &[]);
    let _standby = start("spare", &spare);
    check_only_printing(&phone, second);
}
