//! `zone check` against real faults of a sound zone, and the NS record of a removed controller.

use super::authority::Authority;
use super::{controller_host, delegation, run};
use crate::apps::failover::start_cluster;
use crate::namespaces::Netns;
use crate::{Controller, filter, net, program};
use cvlan_testkit::until_blocking;
use std::fs;
use std::process::Command;
use tempfile::TempDir;

const ADDRESSES: [&str; 3] = ["192.0.2.101", "192.0.2.102", "192.0.2.103"];
const NAME_SERVER: [&str; 2] = ["--dns-listen", "0.0.0.0"];
const SET_ZONE: &str = "tenant zone set acme vpn.example.net --name-servers";

struct ControllerHost {
    address: &'static str,
    netns: Netns,
    dir: TempDir,
}

impl ControllerHost {
    fn new(net: &Netns, address: &'static str) -> Self {
        Self { address, netns: controller_host(net, address), dir: tempfile::tempdir().unwrap() }
    }

    fn controller(&self) -> Controller<'_> {
        Controller {
            net: &self.netns,
            dir: self.dir.path(),
            host: self.address,
            port: 8444,
            process: None,
        }
    }

    fn start_with_sound_zone(&self, authority: &mut Authority) -> Controller<'_> {
        let mut controller = self.controller();
        controller.start_with(&NAME_SERVER);
        controller.login();
        controller.ctl("tenant create acme");
        controller.ctl(&format!("{SET_ZONE} ctl0.example.net"));
        authority.publish(&delegation(&[self.address]));
        wait_until_healthy(&controller);
        controller
    }
}

fn cvlanctl(controller: &Controller, arguments: &str) -> Command {
    let mut command = controller.net.command(program("cvlanctl").to_str().unwrap());
    command.env("CVLAN_CONTEXT_DIR", controller.dir).args(arguments.split(' '));
    command
}

fn wait_until_healthy(controller: &Controller) {
    until_blocking("the zone is healthy", || controller.try_ctl("tenant zone check acme"));
}

/// No check may pass. On a busy host, a check may report a timeout instead of the finding.
fn assert_unhealthy(controller: &Controller, finding: &str) {
    until_blocking(finding, || {
        let text = run(&mut cvlanctl(controller, "tenant zone check acme")).expect_err(finding);
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        if text.contains(finding) { Ok(()) } else { Err(text) }
    });
}

fn with_rule(netns: &Netns, rule: &str, check: impl FnOnce()) {
    filter(
        netns,
        &format!(
            "table inet cut {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}\n"
        ),
    );
    check();
    filter(netns, "delete table inet cut\n");
}

#[test]
fn no_fault_of_a_name_server_is_reported_as_health_in_soak() {
    let Some(net) = net() else { return };
    let Some(mut authority) = Authority::without_pebble(&net) else { return };
    let host = ControllerHost::new(&net, ADDRESSES[0]);
    let mut controller = host.start_with_sound_zone(&mut authority);
    let sound = delegation(&[host.address]);

    for (rule, finding) in [
        ("tcp dport 53 reject with tcp reset", "failed has closed port 53 over TCP"),
        ("udp dport 53 reject", "failed has closed port 53 over UDP"),
        // Only the controller itself reaches its name server.
        ("iifname wan meta l4proto { tcp, udp } th dport 53 reject", "resolver the controller's"),
    ] {
        with_rule(&host.netns, rule, || assert_unhealthy(&controller, finding));
        authority.publish(&sound);
        wait_until_healthy(&controller);
    }

    let private = format!("ctl0.example.net. 60 A {}", host.address);
    authority.publish(&[private.clone(), sound[1].clone()]);
    assert_unhealthy(&controller, "unknown answers over UDP and TCP, but a public CA cannot");
    authority.publish(&[sound, vec![private]].concat());
    wait_until_healthy(&controller);

    controller.process = None;
    controller.start();
    assert_unhealthy(&controller, "set CVLAN_DNS_LISTEN");
}

#[test]
fn a_restored_cluster_and_its_original_are_told_apart_in_soak() {
    let Some(net) = net() else { return };
    let Some(mut authority) = Authority::without_pebble(&net) else { return };
    let old_host = ControllerHost::new(&net, ADDRESSES[0]);
    let new_host = ControllerHost::new(&net, ADDRESSES[1]);
    let original = old_host.start_with_sound_zone(&mut authority);
    let mut restored = new_host.controller();

    until_blocking("a backup", || {
        original.try_ctl(&format!("cluster backup --to {}/backup", original.dir.display()))
    });
    fs::write(original.dir.join("voters"), original.ctl("log keys -o name")).unwrap();
    let mut restore = Command::new(program("cvlan-api"));
    restore.args("restore --from backup --keys data/keys --voters voters --data-dir".split(' '));
    run(restore.arg(restored.dir.join("data")).current_dir(original.dir)).unwrap();
    fs::copy(original.dir.join("api.out"), restored.dir.join("api.out")).unwrap();
    restored.start_with(&NAME_SERVER);
    authority.wait_for_dns(restored.host, "vpn.example.net SOA", "NOERROR");
    restored.login();

    let absent = "failed answers NOERROR without this cluster's challenge";
    assert_unhealthy(&restored, &format!("(11.0.0.101) {absent}"));
    assert_unhealthy(&restored, &format!("resolver {absent}"));
    authority.publish(&delegation(&[restored.host]));
    wait_until_healthy(&restored);
    assert_unhealthy(&original, absent);
}

#[test]
fn every_member_serves_the_challenge_and_a_removal_names_its_record_in_soak() {
    let Some(net) = net() else { return };
    let Some(mut authority) = Authority::without_pebble(&net) else { return };
    let hosts = ADDRESSES.map(|address| ControllerHost::new(&net, address));
    let mut members = hosts.each_ref().map(ControllerHost::controller);
    start_cluster(&mut members, &NAME_SERVER);
    let first = &members[0];
    first.ctl("tenant create acme");
    first.ctl(&format!("{SET_ZONE} ctl0.example.net,ctl1.example.net,ctl2.example.net"));
    authority.publish(&delegation(&ADDRESSES));
    wait_until_healthy(first);

    // The members advertise only their private addresses, as they do behind NAT.
    let warnings = run(&mut cvlanctl(first, "cluster remove m3 --yes")).unwrap();
    let deletion = "delete `vpn.example.net. NS ctl2.example.net.`";
    let repair = format!("{SET_ZONE} ctl0.example.net,ctl1.example.net");
    assert!(
        warnings.contains(&format!("{deletion} at your DNS provider, and run `cvlanctl {repair}`")),
        "{warnings}"
    );
    members[2].process = None;
    assert_unhealthy(&members[0], deletion);

    members[0].ctl(&repair);
    authority.publish(&delegation(&ADDRESSES[..2]));
    wait_until_healthy(&members[0]);
}
