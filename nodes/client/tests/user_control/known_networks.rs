//! A LAN that contains a routed subnet.

use super::{NEIGHBOUR, ROUTER, Site, set, wait_for_text};
use crate::namespaces::ip;

impl Site {
    /// Reconnects the laptop with this address, to a gateway with this MAC address.
    fn reconnect(&self, host: u8, mac: &str) {
        ip(&format!("-n {} link set br0 address {mac}", self.net.0));
        self.output("ip addr flush dev wan; ip neighbour flush all");
        ip(&format!("-n {} addr add 192.0.2.{host}/24 dev wan", self.laptop.0));
        // Without a device, as many scripts do.
        ip(&format!("-n {} route add default via {ROUTER}", self.laptop.0));
        assert!(self.output("ip route show default").contains("dev wan"));
    }
}

#[test]
fn the_lan_wins_on_a_proven_or_trusted_network_and_nowhere_else() {
    let Some(site) = Site::new() else { return };
    let [at_office, at_home] = ["02:00:00:00:00:01", "02:00:00:00:00:02"];
    site.reconnect(50, at_office);
    let mut office = site.start();
    office.controller.ctl(&format!("-t acme route add {NEIGHBOUR}/32 --via gw"));
    wait_for_text(&format!("gateway {ROUTER} at {at_office}, proven"), || {
        office.laptop.cli(&["set"])
    });
    assert_eq!(site.device(NEIGHBOUR), "wan");

    office.gw.daemons.clear();
    office.laptop.restart("laptop", &office.token);
    site.reconnect(50, "02:00:00:00:00:03");
    wait_for_text("stay local", || office.laptop.cli(&["status"]));
    assert_eq!(
        site.device(NEIGHBOUR),
        "wan",
        "the router's host shows that only the gateway is new"
    );

    ip(&format!("-n {} link set wan down", site.gw.0));
    site.reconnect(50, at_home);
    site.wait_for_device(NEIGHBOUR, "cvlan0");
    site.reconnect(51, at_office);
    wait_for_text("stay local", || office.laptop.cli(&["status"]));
    assert_eq!(site.device(NEIGHBOUR), "wan");

    site.reconnect(51, at_home);
    wait_for_text("`cvlancli set --trust-network wan`", || office.laptop.cli(&["status"]));
    assert_eq!(site.device(NEIGHBOUR), "cvlan0");
    set(&office.laptop, "--trust-network=wan");
    assert_eq!(site.device(NEIGHBOUR), "wan");
    set(&office.laptop, "--overlap=cvlan");
    assert_eq!(site.device(NEIGHBOUR), "cvlan0");
    set(&office.laptop, "--overlap=auto");
    set(&office.laptop, &format!("--forget-network={at_home}"));
    assert_eq!(site.device(NEIGHBOUR), "cvlan0");
}
