//! A LAN that contains a routed subnet.

use super::{NEIGHBOUR, ROUTER, Site, set, wait_for_text};
use crate::namespaces::{ip, wait_for};

impl Site {
    /// Reconnects the laptop with this address, to a gateway with this MAC address.
    fn reconnect(&self, host: u8, mac: &str) {
        ip(&format!("-n {} link set br0 address {mac}", self.net.0));
        self.output(&format!("ip addr flush dev wan; ip neighbour delete {ROUTER} dev wan"));
        ip(&format!("-n {} addr add 192.0.2.{host}/24 dev wan", self.laptop.0));
        // Without a device, as many scripts do.
        ip(&format!("-n {} route add default via {ROUTER}", self.laptop.0));
        assert!(self.output("ip route show default").contains("dev wan"));
    }
}

#[test]
fn the_lan_wins_on_a_proven_or_trusted_network_and_nowhere_else_in_soak() {
    let Some(site) = Site::new() else { return };
    let [at_office, at_home] = ["02:00:00:00:00:01", "02:00:00:00:00:02"];
    site.reconnect(50, at_office);
    let mut office = site.start();
    office.controller.ctl(&format!("-t acme route add {NEIGHBOUR}/32 --via gw"));
    wait_for_text(&format!("gateway {ROUTER} at {at_office}, recognised"), || {
        office.laptop.cli(&["set"])
    });
    wait_for_text("192.0.2.60", || office.laptop.cli(&["set", "-o", "json"]));
    assert_eq!(site.device(NEIGHBOUR), "wan");

    office.gw.daemons.clear();
    office.laptop.restart("laptop", &office.token);
    ip(&format!("-n {} link set wan down", site.gw.0));
    site.reconnect(50, at_home);
    site.wait_for_device(NEIGHBOUR, "cvlan0");
    site.reconnect(51, at_office);
    site.wait_for_device(NEIGHBOUR, "wan");

    // A move that leaves the kernel with the MAC address of the router's host.
    let witness = site.gw.command("cat").arg("/sys/class/net/wan/address").output().unwrap().stdout;
    let witness = String::from_utf8(witness).unwrap();
    ip(&format!("-n {} link set br0 address {at_home}", site.net.0));
    site.output(&format!(
        "ip neighbour replace 192.0.2.60 dev wan nud stale lladdr {}; ip neighbour delete {ROUTER} dev wan",
        witness.trim()
    ));
    wait_for("the stale entry is checked", || {
        !site.output("ip neighbour").contains(witness.trim())
    });
    wait_for_text("`cvlancli set --trust-network wan`", || office.laptop.cli(&["status"]));
    assert_eq!(site.device(NEIGHBOUR), "cvlan0");
    set(&office.laptop, "--trust-network=wan");
    assert_eq!(site.device(NEIGHBOUR), "wan");
    set(&office.laptop, "--overlap=cvlan");
    assert_eq!(site.device(NEIGHBOUR), "cvlan0");
    set(&office.laptop, "--overlap=auto");
    set(&office.laptop, &format!("--forget-network={at_home}"));
    assert_eq!(site.device(NEIGHBOUR), "cvlan0");

    // The router's host shows that only the gateway is new.
    ip(&format!("-n {} link set wan up", site.gw.0));
    site.reconnect(52, "02:00:00:00:00:03");
    site.wait_for_device(NEIGHBOUR, "wan");
}
