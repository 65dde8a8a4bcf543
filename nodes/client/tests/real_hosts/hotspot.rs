//! NetworkManager shares the host's connection, with each of its firewall backends.

use super::{HOST, INTERNET_HOST, ROUTER, Site};

/// Runs a command as the hotspot's client. It keeps its address, and so sends as soon as the hotspot starts.
const CLIENT: &str = "nsenter --net=/run/netns/phone";

#[test]
fn a_hotspots_client_reaches_the_internet_but_no_peer_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    host.run(&format!(
        "printf '[main]\\nno-auto-default=*\\n[device-ap]\\nmatch-device=interface-name:ap0\\nmanaged=1\\n' >/etc/NetworkManager/conf.d/ap.conf
        systemctl enable --now NetworkManager
        nmcli connection add type ethernet ifname wan con-name lan ip4 {HOST}/24 gw4 {ROUTER} ipv4.dns {ROUTER}
        nmcli connection up lan
        ip netns add phone; ip link add ap0 type veth peer name eth0 netns phone; {CLIENT} ip link set eth0 up
        {CLIENT} sh -ec 'ip address add 10.42.0.9/24 dev eth0; ip route add default via 10.42.0.1'
        nmcli connection add type ethernet ifname ap0 con-name hotspot autoconnect no ipv4.method shared"
    ));
    let (controller, _gw) = site.enrol(&host);
    host.run("cvlancli set --forward-trusted-only");
    let peer = controller.address("gw");
    let ping_peer = format!("{CLIENT} ping -c1 -W1 {peer}");

    for (backend, iptables) in [("nftables", "nft"), ("iptables", "nft"), ("iptables", "legacy")] {
        host.run(&format!(
            "update-alternatives --set iptables /usr/sbin/iptables-{iptables}
            printf '[main]\\nfirewall-backend={backend}\\n' >/etc/NetworkManager/conf.d/backend.conf
            systemctl restart NetworkManager; nm-online -q --wait-for-startup
            nft 'table ip leaks {{ chain out {{ type filter hook postrouting priority 300; iifname ap0 oifname cvlan0 counter; }}; }}'
            systemd-run --unit pings {CLIENT} ping -q -i 0.005 -c 60000 {peer}
            nmcli connection up hotspot"
        ));
        host.wait_for(&format!("{CLIENT} ping -c1 -W1 {INTERNET_HOST}"));
        let pings = ping_peer.replace("-W1", "-i0.1 -w5");
        assert!(host.try_run(&pings).is_err(), "{backend}, iptables-{iptables}");
        host.run("systemctl stop pings; nft list table ip leaks | grep 'packets 0 '; nft delete table ip leaks");
        host.run("cvlancli status | grep \"trusted-interfaces 'ap0'\"");

        // The access rules decide for an inbound subnet, so NetworkManager must not hide its hosts.
        controller.ctl("-t acme route add 10.42.0.0/24 --via host --inbound");
        host.wait_for(&ping_peer);
        controller.ctl("-t acme policy deny subnet:10.42.0.0/24 node:gw all --name guests");
        host.wait_for(&format!("! {ping_peer}"));
        controller.ctl("-t acme policy delete guests --yes");
        controller.ctl("-t acme route delete 10.42.0.0/24 --yes");
        host.wait_for(&format!("! {ping_peer}"));

        host.run("cvlancli set --trusted-interfaces ap0");
        host.wait_for(&ping_peer);
        host.run("cvlancli set --trusted-interfaces ''; nmcli connection down hotspot");
        host.wait_for("! nft list ruleset | grep ap0");
    }
}
