//! Name resolution for a machine that has IPv6 disabled.

use crate::namespaces::Netns;
use crate::{Controller, Machine, net, wire};
use cvlan_testkit::until_blocking;

#[test]
fn a_name_has_an_ipv6_address_only_while_its_machine_has_ipv6() {
    let Some(net) = net() else { return };
    let [web, db] = ["web", "db"].map(|name| Netns::new(name).unwrap());
    wire(&net, &web, "192.0.2.50/24");
    wire(&net, &db, "192.0.2.60/24");
    let switch_off = |value: u8| {
        let settings =
            ["all", "default"].map(|of| format!("net.ipv6.conf.{of}.disable_ipv6={value}"));
        assert!(db.command("sysctl").arg("-qw").args(settings).status().unwrap().success());
    };
    switch_off(1);
    let dir = tempfile::tempdir().unwrap();
    let (controller, _) = Controller::new(&net, dir.path(), 8444);
    controller.ctl("-t acme cvlan create lab --ipv4 10.30.0.0/24 --ipv6 fd30::/64");
    let token =
        controller.ctl("-t acme token create --cvlan lab --expires 24h --max-uses 2 -o name");
    let machines = [(&web, "web"), (&db, "db")].map(|(netns, name)| {
        let hosts = dir.path().join(name);
        std::fs::write(&hosts, "").unwrap();
        let variables = [("CVLAN_HOSTS_FILE", hosts.to_str().unwrap())];
        (Machine::start_with(netns, name, &token, &variables), hosts.clone())
    });
    let expect_families = |expected: &[bool]| {
        for (_, hosts) in &machines {
            until_blocking("the hosts file has the addresses of db", || {
                let text = std::fs::read_to_string(hosts).unwrap();
                let lines = text.lines().filter(|line| line.ends_with(" db.lab.internal"));
                let is_ipv6: Vec<bool> = lines.map(|line| line.contains(':')).collect();
                if is_ipv6 == expected { Ok(()) } else { Err(text) }
            });
        }
    };
    expect_families(&[false]);
    switch_off(0);
    expect_families(&[false, true]);
}
