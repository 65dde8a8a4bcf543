//! Linux's own WireGuard as a device of the CVLAN. It runs under QEMU, because the test host may lack the module.

use super::Site;
use crate::{Controller, Machine};
use cvlan_testkit::{skip, tools_dir, until_blocking};
use std::fs;

const GUEST_SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/test/wireguard-guest.sh");

#[test]
fn a_device_with_kernel_wireguard_reaches_a_machine_in_soak() {
    let Some(site) = Site::new() else { return };
    if !tools_dir().unwrap().join("debian-kernel").exists() {
        skip("kernel WireGuard needs x86-64, and `deploy/test/install.sh debian-kernel`");
        return;
    }
    let (controller, token) = Controller::new(&site.net, site.dir.path(), 8444);
    let _gw = Machine::start(&site.gw, "gw", &token);
    controller.wait_for_nodes(1);
    until_blocking("the endpoint of gw", || {
        let node = controller.ctl("-t acme node get gw -o json");
        if node.contains("192.0.2.60:51820") { Ok(()) } else { Err(node) }
    });
    let config = site.dir.path().join("wg0.conf");
    fs::write(&config, controller.ctl("-t acme node create guest --cvlan office")).unwrap();

    let mut guest = site.net.command(GUEST_SCRIPT);
    let output =
        guest.arg(config).args(["192.0.2.70/24", &controller.address("gw")]).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}
