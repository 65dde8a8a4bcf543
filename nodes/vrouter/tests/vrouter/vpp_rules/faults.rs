//! No denied packet passes while rules are replaced, processes restart or the gateway fails over.

use super::flow::{End, Flow, Outcome, Service};
use super::office::{Device, Edge, Lab, Office, Plane, SITE_HOST};
use super::stream::{ALLOWED_PORT, DENIED_PORT, Stream};
use crate::namespaces::wait_for;
use crate::phones::{host, wait_for_endpoints};
use crate::process::wait_for_status;
use cvlan_testkit::until_blocking;

/// Streams to devices, which filter nothing themselves.
struct Streams(Vec<Stream>);

impl Streams {
    fn start<'a>(pairs: impl Iterator<Item = (End<'a>, End<'a>)>) -> Self {
        let streams: Vec<_> = pairs.map(|(from, to)| Stream::start(from, to)).collect();
        streams.iter().for_each(Stream::wait_until_open);
        Self(streams)
    }

    fn close_denied_port(&self, office: &Office<'_>) {
        office.apply_rules(&[&format!("allow: udp/{ALLOWED_PORT}, from: any, to: any")]);
        self.0.iter().for_each(Stream::wait_until_filtered);
    }

    #[track_caller]
    fn assert_filtered(&self, step: &str) {
        for stream in &self.0 {
            stream.assert_filtered(step);
        }
    }

    fn allowed(&self) -> u64 {
        self.0.iter().map(Stream::allowed).sum()
    }
}

/// The IPv4 and the IPv6 pair of addresses.
fn pairs<'a>(from: &'a Device, to: &'a Device) -> impl Iterator<Item = (End<'a>, End<'a>)> {
    from.ends().into_iter().zip(to.ends())
}

/// Waits until the vrouter is the standby, or is active with its peers.
fn wait_for_role(edge: &Edge<'_>, is_active: bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(wait_for_status(&edge.dir, |status| {
        status.gateways.iter().any(|gateway| {
            let is_ready = if is_active { gateway.peers > 0 } else { gateway.connected };
            is_ready && gateway.active == is_active && gateway.error.is_empty()
        })
    }));
}

#[test]
fn no_denied_packet_passes_during_rule_changes_and_restarts() {
    let Some(lab) = Lab::new("access rules during restarts of VPP") else { return };
    let office = Office::start(&lab, &[]);
    let [mut edge] = office.start_gateway([Plane::Vpp]);
    let berlin = host(&lab.net, 70);
    let _router = office.add_site(&berlin);
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);

    let site = End::new(&berlin, SITE_HOST);
    let streams =
        Streams::start(pairs(&ann, &bob).chain([(site, ann.ends()[0]), (bob.ends()[0], site)]));
    streams.close_denied_port(&office);

    // The port is closed in turn by a deny and by the lack of an allow. The TCP port shows that the rules have arrived.
    for port in 100..110 {
        let allow = format!("allow: [udp/{ALLOWED_PORT}, tcp/{port}], from: any, to: any");
        let deny = format!("deny: udp/{DENIED_PORT}, from: any, to: any");
        let rules = [&allow, &deny, "allow: udp/6000-8000, from: any, to: any"];
        office.apply_rules(if port % 2 == 0 { &rules[..] } else { &rules[..1] });
        assert_eq!(office.check_flows(&ann.ends(), &bob.ends(), &[Service::Tcp(port)]), 2);
    }
    streams.assert_filtered("rule changes");

    // From here on, the rules come from the vrouter's own state.
    wait_for_endpoints(&edge.dir, 2);
    drop(office);
    edge.kill_vrouterd();
    streams.assert_filtered("vrouterd is down");
    edge.start_vrouterd(&[]);
    wait_for_role(&edge, true);
    streams.assert_filtered("a restart of vrouterd");

    edge.kill_vpp();
    edge.start_vpp();
    streams.assert_filtered("a restart of VPP");
}

#[test]
fn vpp_without_the_acl_plugin_forwards_nothing_and_reports_a_fault() {
    let Some(lab) = Lab::new("VPP without its ACL plugin") else { return };
    let office = Office::start(&lab, &[]);
    let [mut edge] = office.start_gateway([Plane::Vpp]);
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);
    let streams = Streams::start(pairs(&ann, &bob));
    streams.close_denied_port(&office);
    wait_for_endpoints(&edge.dir, 2);

    edge.kill_vpp();
    edge.start_vpp_without(&["acl"]);
    until_blocking("the gateway's fault names the plugin", || {
        let fault = office.gateway()["fault"].to_string();
        if fault.to_lowercase().contains("acl") { Ok(()) } else { Err(fault) }
    });
    let before = streams.allowed();
    for (from, to) in pairs(&ann, &bob) {
        assert_eq!(Flow { from, to, service: Service::Ping }.probe(), Outcome::Dropped);
    }
    assert_eq!(streams.allowed(), before);

    edge.kill_vpp();
    edge.start_vpp();
    streams.assert_filtered("the plugin is back");
    wait_for("the fault has ended", || office.gateway()["fault"].is_null());
}

#[test]
fn no_denied_packet_passes_during_failovers_between_vpp_and_software() {
    check_failovers([Plane::Vpp, Plane::Software]);
}

#[test]
fn no_denied_packet_passes_during_failovers_between_two_vpps() {
    check_failovers([Plane::Vpp, Plane::Vpp]);
}

fn check_failovers(planes: [Plane; 2]) {
    let Some(lab) = Lab::new(&format!("access rules during failovers of {planes:?}")) else {
        return;
    };
    let office = Office::start(&lab, &[]);
    let [mut first, second] = office.start_gateway(planes);
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);
    let streams = Streams::start(pairs(&ann, &bob));
    wait_for_endpoints(&second.dir, 2);

    // The first vrouter misses the rule, so it reboots with a state in which it is active and allows everything.
    first.kill_vrouterd();
    first.kill_vpp();
    wait_for_role(&second, true);
    streams.close_denied_port(&office);
    first.start_vpp();
    first.start_vrouterd(&[]);
    wait_for_role(&first, false);
    streams.assert_filtered("the reboot of an outdated vrouter");

    office.ctl("vrouter drain edge2");
    wait_for_role(&first, true);
    wait_for_role(&second, false);
    streams.assert_filtered("a drain");

    // With its standby drained, the gateway stays where it is.
    first.kill_vrouterd();
    first.start_vrouterd(&[]);
    wait_for_role(&first, true);
    streams.assert_filtered("a restart of the active vrouterd");

    office.ctl("vrouter drain edge2 --off");
    first.kill_vpp();
    wait_for_role(&second, true);
    streams.assert_filtered("a crash of the active VPP");
    // On a busy host, the streams keep the queues so full that every ping would time out.
    drop(streams);
    for to in [&bob.phone.address, "10.20.0.1", "bob"] {
        ann.netns.wait_until_reachable(to);
    }
}
