//! Setting up a gateway for a phone.

use crate::common::{Controller, Shell};
use cvlan_testkit::{VRouter, random};
use std::io::{BufRead, BufReader};
use x25519_dalek::StaticSecret;

#[test]
fn a_phone_has_one_peer_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    shell.run("gateway set edge1").fails(1, "cvlanctl vrouter add");
    let output = shell.run("vrouter add edge1").ok();
    assert!(output.out.contains("vrouterd --endpoint HOST:51820"), "{}", output.out);
    let token = output.out.split(['=', ' ']).nth(1).unwrap().to_owned();
    shell.run("gateway set edge1").fails(1, "has not joined yet");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let vrouter =
        runtime.block_on(VRouter::join(&controller.member, &token, "gw.example.net:51820"));
    shell.run("gateway set edge1 edge2 edge3").fails(1, "a gateway needs one or two");
    shell.run("gateway create edge1").ok();
    shell.run("gateway add edge2").fails(2, "already has a gateway");
    shell.run("gateway set edge1").ok();

    // The vrouter has not generated the gateway's key yet, so the command waits for it.
    let mut create = shell.command(&["node", "create", "phone"]).spawn().unwrap();
    let (mut output, mut line) = (BufReader::new(create.stderr.take().unwrap()), String::new());
    output.read_line(&mut line).unwrap();
    assert!(line.starts_with("waiting for vrouter edge1 to start"), "{line}");
    let cvlan = shell.run("cvlan get office -o json").json();
    let wg = StaticSecret::from(random::<32>());
    let keyed = vrouter.offer(&controller.member, cvlan["id"].as_str().unwrap(), &wg);
    assert_eq!(runtime.block_on(keyed).0, 200);
    let created = create.wait_with_output().unwrap();
    assert!(created.status.success(), "{created:?}");
    let file = shell.dir.path().join("phone.conf");
    std::fs::write(&file, created.stdout).unwrap();

    let made = shell.run("node create tv").ok();
    let file = file.to_str().unwrap();
    let config = shell.args(&["node", "config", "phone", "--qr", "--private-key", file]).ok();
    for output in [&made, &config] {
        assert_eq!(output.out.matches("[Peer]").count(), 1, "{}", output.out);
        let peer = "\nAllowedIPs = 10.20.0.0/24\nEndpoint = gw.example.net:51820\n";
        assert!(
            output.out.contains(peer) && output.err.contains('█'),
            "{}{}",
            output.out,
            output.err
        );
    }
    shell.run("node config gateway").fails(2, "its vrouter manages its key");
    let refused = shell.run("node delete gateway --yes").fails(1, "cvlanctl gateway unset");
    assert!(!refused.err.contains("hint: "), "{}", refused.err);
    assert!(shell.run("gateway get").ok().out.contains("phone, tv"));
    assert!(shell.run("gateway list --no-headers").ok().out.starts_with("office"));

    let output = shell.run("gateway unset --yes").ok();
    assert!(output.err.contains("phone, tv"), "{}", output.err);
    shell.run("node config phone").fails(1, "cvlanctl node update phone --through-gateway=false");
    shell.run("node update phone --through-gateway=false").ok();
    assert!(shell.run("node config phone").ok().out.contains("Address = 10.20.0.2/24"));

    let output = shell.run("gateway set edge1").ok();
    assert!(output.err.contains("need a new configuration: tv."), "{}", output.err);
    let output = shell.run("vrouter drain edge1").ok();
    assert!(output.err.contains("no standby and will not move: office of acme"), "{}", output.err);
    assert!(shell.run("vrouter list").ok().out.contains("draining"));
    shell.run("vrouter drain edge1 --off").ok();
    assert!(shell.run("vrouter list").ok().out.contains("joined"));
    let output = shell.run("vrouter remove edge1 --yes").ok();
    assert!(output.err.contains("office of acme"), "{}", output.err);
    assert_eq!(shell.run("vrouter list -o name").ok().out, "");
    let history = shell.run("history cvlan office --columns what --no-headers").ok().out;
    for line in [
        "the gateway of CVLAN office is hosted by vrouter edge1",
        "the gateway of CVLAN office is ready",
        "the gateway of CVLAN office was removed",
    ] {
        assert!(history.contains(line), "{line} is not in: {history}");
    }
}
