//! The daemons as the user `cvlan`, and the root helper.

use super::{PING_PEER, ROUTER, Site, enable_static_network};
use cvlan_testkit::DebianHost;

/// Checks an enrolled host.
pub fn check_sandbox(host: &DebianHost) {
    for unit in ["cvland", "cvlan-ctrl"] {
        assert_eq!(host.run(&format!("ps -o user= -C {unit} | uniq")).trim(), "cvlan");
        host.run(&format!("systemd-analyze security --threshold=30 {unit}"));
    }
    host.wait_for("grep gw.office.internal /etc/hosts; [ ! -e /etc/cvlan/token ]");
    host.run("wg show cvlan0 | grep peer:");
    assert_eq!(host.run("find /etc /var/lib/cvlan-update -user cvlan -o -group cvlan"), "");
}

#[test]
fn resolved_gets_no_private_name_out_with_or_without_polkit_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    host.run(&format!(
        "printf '[Resolve]\\nDNS={ROUTER}\\nLLMNR=no\\n' >/etc/systemd/resolved.conf
        ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
        systemctl mask polkit; systemctl enable --now systemd-resolved"
    ));
    let _cvlan = site.enrol(&host);
    host.wait_for("getent hosts gw");
    let earlier_queries = site.server.queried_names().len();

    host.run("systemctl unmask polkit");
    let (_netns, host) = site.reboot(host);
    host.run(&format!(
        "systemd-run -p RuntimeMaxSec=180 sh -c 'while sleep 0.02; do {PING_PEER}; done'"
    ));
    for event in
        ["systemctl start polkit", "systemctl restart cvland", "systemctl restart systemd-resolved"]
    {
        host.run(event);
        host.wait_for(&format!("{PING_PEER}; nft list table inet cvlan-names-51820 | grep skuid"));
        let names = site.server.queried_names().split_off(earlier_queries);
        assert!(!names.iter().any(|name| name.ends_with(".internal")), "{event}: {names:?}");
    }

    // Containers would inherit the search domain.
    host.run("systemctl start docker");
    host.wait_for("! grep office.internal /etc/resolv.conf");
}

#[test]
fn the_updater_follows_a_ca_rotation_and_a_custom_path_keeps_working_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    let (controller, _gw) = site.enrol(&host);
    let file = "/var/lib/cvlan-update/authorities";
    let first = host.run(&format!("cat {file}"));

    controller.ctl("cluster ca replace --yes");
    host.wait_for(&format!("grep -v {} {file}", first.trim()));

    host.run(
        "echo CVLAN_HOSTS_FILE=/srv/hosts >/etc/cvlan/machine.env; systemctl restart cvlan-ctrl",
    );
    host.wait_for("grep gw.office.internal /srv/hosts");
    host.run("rm /etc/cvlan/machine.env; systemctl restart cvland cvlan-ctrl");
    host.wait_for(PING_PEER);
    check_sandbox(&host);
}

#[test]
fn the_daemons_run_as_root_while_their_user_fails_also_with_a_read_only_etc_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    let _cvlan = site.enrol(&host);
    let restart_as = |user: &str| {
        host.run("systemctl restart cvland cvlan-ctrl");
        host.wait_for(&format!(
            "[ $(ps -o user= -C cvland,cvlan-ctrl | uniq) = {user} ]; {PING_PEER}"
        ));
    };

    host.run("mount --bind /etc /etc; mount -o remount,bind,ro /etc; chmod 600 /dev/net/tun");
    restart_as("root");
    host.run("journalctl -u cvlan-user | grep 'run as root.*cvlan-trial'");
    host.run("chmod 666 /dev/net/tun");
    restart_as("cvlan");
}
