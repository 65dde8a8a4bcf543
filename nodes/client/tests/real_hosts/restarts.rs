//! The TUN device under the real unit.

use super::{PING_PEER, ROUTER, Site, enable_static_network};

#[test]
fn an_overlay_survives_restarts_and_crashes_of_the_unit_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    host.run(&format!(
        "printf '[Resolve]\\nDNS={ROUTER}\\nLLMNR=no\\n' >/etc/systemd/resolved.conf
        ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
        systemctl enable --now systemd-resolved"
    ));
    let _cvlan = site.enrol(&host);
    host.run("ip link add overlay type vxlan id 1 dev cvlan0 dstport 8472");
    let main_pid = "$(systemctl show --property MainPID --value cvland)";
    let earlier_queries = site.server.queried_names().len();

    // The watchdog kills a stopped process.
    for event in ["systemctl restart cvland", "kill -KILL $pid", "kill -STOP $pid"] {
        host.run(&format!("pid={main_pid}; {event}; while [ -e /proc/$pid ]; do sleep 0.1; done"));
        host.wait_for(&format!("resolvectl flush-caches; {PING_PEER}"));
        host.run("ip link show overlay; ! pgrep -u cvlan sleep");
    }
    let names = site.server.queried_names().split_off(earlier_queries);
    assert!(!names.iter().any(|name| name.ends_with(".internal")), "{names:?}");

    // The settings of the link outlive the daemon that has made them.
    host.run("echo CVLAN_NAMES=none >/etc/cvlan/machine.env; systemctl restart cvland");
    host.wait_for("ip link show overlay; ! resolvectl dns cvlan0 | grep -F 10.20.0.");
    host.run("rm /etc/cvlan/machine.env; systemctl restart cvland");
    host.wait_for(PING_PEER);

    // After a crash, no query goes to a device without a reader.
    host.run(&format!("echo CVLAN_MTU=big >/etc/cvlan/machine.env; kill -KILL {main_pid}"));
    host.wait_for("systemctl is-failed cvland");
    host.run("! ip rule | grep 'dport 53'");
    host.run("cvlancli down; ! ip link show cvlan0");

    host.run("rm /etc/cvlan/machine.env; systemctl start cvland");
    host.wait_for(PING_PEER);
    host.run("systemctl stop cvland; ! pgrep -u cvlan -x 'sh|sleep' && ! ip link show cvlan0");
}
