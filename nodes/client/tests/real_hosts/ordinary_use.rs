//! The opposite of the leak test: ordinary things work before and after the agent is installed.

use super::{HOST, INTERNET_HOST, ROUTER, Site, enable_static_network};
use crate::namespaces::{Netns, ip, tool};
use crate::{Running, wire};
use cvlan_testkit::DebianHost;
use std::process::Stdio;

const NEIGHBOUR: &str = "192.0.2.77";
/// The range of both a routed subnet and a guest network.
const GUEST_RANGE: &str = "192.168.9.0/24";

/// Each thing, with the commands that try it. `cvlancli` has no effect while the agent is not enabled.
const THINGS: [(&str, &str); 6] = [
    (
        "a saved firewall with Docker's rules, on a host without any device",
        r#"{ echo flush ruleset; nft list ruleset; } >/root/saved.nft
        grep -q DOCKER /root/saved.nft
        unshare --net sh -ec 'nft -f /root/saved.nft; nft list table inet wall'
        nft -f /root/saved.nft
        until docker run --rm --network app box /busybox ping -c1 -W1 $INTERNET_HOST; do sleep 0.1; done"#,
    ),
    ("a neighbour that also has a route", "until ip route get $NEIGHBOUR | grep wan; do sleep 0.1; done; ping -c1 $NEIGHBOUR"),
    (
        "a DHCP renewal",
        r#"printf '#!/bin/sh\necho $1 >>/root/leases\n' >/root/hook; chmod +x /root/hook; : >/root/leases
        busybox udhcpc -f -i wan -r $HOST -s /root/hook >/root/dhcp.log 2>&1 &
        until grep bound /root/leases; do sleep 0.1; done
        kill -USR1 $!
        until grep renew /root/leases; do sleep 0.1; done
        kill $!; ! grep -i broadcasting.renew /root/dhcp.log"#,
    ),
    (
        "a pod on a routed veth",
        "ip netns add pod; ip link add veth1a2b type veth peer name eth0 netns pod
        ip link set veth1a2b up; ip address add 10.244.0.1/32 dev veth1a2b; ip route add 10.244.0.5 dev veth1a2b
        ip -n pod link set eth0 up; ip -n pod address add 10.244.0.5/24 dev eth0; ip -n pod route add default via 10.244.0.1
        for address in $(hostname -I | grep -oE '(192.0.2|10.20.0)\\.[0-9]+'); do
          reach() { nsenter --net=/run/netns/pod ping -c1 -W1 $address; }
          reach || { follow_advice trusted-interfaces; until reach; do :; done; }
        done
        ip link delete veth1a2b; ip netns delete pod",
    ),
    (
        "a captive portal in a routed range",
        "ip link set wan down; ip netns add portal; ip link add guest type veth peer name eth0 netns portal
        for host in 1 2; do ip -n portal address add 192.168.9.$host/24 dev eth0; done; ip -n portal link set eth0 up
        ip link set guest up; ip address add 192.168.9.50/24 dev guest; ip route add default via 192.168.9.1
        systemctl try-restart cvlan-ctrl
        ping -c1 -W1 192.168.9.2 || { follow_advice 'down --for'; ping -c1 192.168.9.2; cvlancli up; }
        ip link delete guest; ip netns delete portal; ip link set wan up; ip route add default via $ROUTER
        until ping -c1 -W1 $INTERNET_HOST; do sleep 0.1; done",
    ),
    (
        "a clock that goes back by an hour",
        "for preload in /srv/ahead.so ''; do
          echo LD_PRELOAD=$preload >/etc/cvlan/machine.env; systemctl try-restart cvland
          until ping -c1 -W1 $INTERNET_HOST; do sleep 0.1; done
        done",
    ),
];

/// Runs the command that `cvlancli status` names.
const FOLLOW_ADVICE: &str = r#"follow_advice() {
  until advice=$(cvlancli status | grep -oE "cvlancli [^\`]*$1[^\`]*"); do sleep 0.1; done
  eval "$advice"
}"#;

const CLOCK_AHEAD: &str = "
    #include <sys/syscall.h>
    #include <time.h>
    #include <unistd.h>
    int clock_gettime(clockid_t clock, struct timespec *now) {
        int result = syscall(SYS_clock_gettime, clock, now);
        if (clock == CLOCK_REALTIME) now->tv_sec += 3600;
        return result;
    }
";

fn try_things(host: &DebianHost, when: &str) {
    let variables =
        format!("HOST={HOST} ROUTER={ROUTER} NEIGHBOUR={NEIGHBOUR} INTERNET_HOST={INTERNET_HOST}");
    for (what, script) in THINGS {
        let result = host.try_run(&format!("{variables}\n{FOLLOW_ADVICE}\n{script}"));
        result.unwrap_or_else(|output| panic!("{what}, {when}: {output}"));
    }
}

fn start_dhcp_server(site: &Site) -> Running {
    let file = site.dir.path().join("udhcpd.conf");
    let leases = site.dir.path().join("leases");
    let settings = format!(
        "interface br0\nstart {HOST}\nend {HOST}\nmax_leases 1\nlease_file {}\n",
        leases.display()
    );
    std::fs::write(&file, settings).unwrap();
    let mut server = site.net.command(site.image.join("usr/bin/busybox").to_str().unwrap());
    // The host already has the address, so the server must not probe for it.
    server.args(["udhcpd", "-f", "-a", "0"]).arg(file).stderr(Stdio::null());
    Running(server.spawn().unwrap())
}

/// The library is in the host's `/srv` from its first boot on.
fn build_clock_library(site: &Site) {
    let directory = site.dir.path().join("host/changes/srv");
    std::fs::create_dir_all(&directory).unwrap();
    let [source, library] =
        ["ahead.c", "ahead.so"].map(|name| directory.join(name).display().to_string());
    std::fs::write(&source, CLOCK_AHEAD).unwrap();
    assert!(tool("cc", &["-shared", "-fPIC", "-o", &library, &source]));
}

#[test]
fn what_worked_before_the_agent_keeps_working_in_soak() {
    let Some(site) = Site::new() else { return };
    build_clock_library(&site);
    let (_netns, host) = site.boot();
    let neighbour = Netns::new("nas").unwrap();
    wire(&site.net, &neighbour, &format!("{NEIGHBOUR}/24"));
    ip(&format!("-n {} link set br0 address 02:00:00:00:00:01", site.net.0));
    let _dhcp = start_dhcp_server(&site);
    enable_static_network(&host);
    host.start_docker();
    host.run(
        "mkdir /etc/cvlan; docker network create app
        nft 'table inet wall { chain input { type filter hook input priority 0; tcp dport 5432 drop; }; }'",
    );
    try_things(&host, "before");

    let (controller, _gw) = site.enrol(&host);
    for prefix in [&format!("{NEIGHBOUR}/32"), GUEST_RANGE] {
        controller.ctl(&format!("-t acme route add {prefix} --via gw"));
    }
    host.wait_for("cvlancli exit gw; ip route get 192.168.9.2 | grep 'table 1051820'");
    host.wait_for(&format!("ip route get {INTERNET_HOST} | grep cvlan0"));
    try_things(&host, "after");
}
