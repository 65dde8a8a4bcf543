//! Three controllers, each of which is killed in turn. Two apps have different login servers, and no UDP.

use crate::namespaces::{Netns, wait_for};
use crate::{Controller, filter, net, router, wire};
use cvlan_testkit::{TailscaleRelease, until_blocking};
use std::time::Instant;

const HOSTS: [&str; 3] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
const NO_UDP: &str = "table inet no_udp { chain pass { type filter hook forward priority 0; meta l4proto udp drop; }; }\n";

pub(crate) fn start_member(controller: &mut Controller, flags: &[&str]) {
    let address = format!("{}:8445", controller.host);
    controller.start_with(&[&["--cluster-listen", &address], flags].concat());
}

/// Makes a cluster of three controllers, each with these flags.
pub(crate) fn start_cluster(members: &mut [Controller<'_>; 3], flags: &[&str]) {
    start_cluster_with(members, [flags; 3]);
}

/// Makes a cluster of three controllers, each with its own flags.
pub(crate) fn start_cluster_with(members: &mut [Controller<'_>; 3], flags: [&[&str]; 3]) {
    start_member(&mut members[0], flags[0]);
    members[0].login();
    for n in [1, 2] {
        let printed = members[0].ctl(&format!("cluster add m{}", n + 1));
        let token = printed.split([' ', '\n', '=']).find(|word| word.starts_with("cvm_")).unwrap();
        start_member(&mut members[n], &[flags[n], &["--join-token", token]].concat());
    }
    wait_for_three_voters(&members[0]);
}

fn wait_for_three_voters(controller: &Controller) {
    until_blocking("three members vote", || {
        let status = controller.try_ctl("cluster status -o json")?;
        if status.matches("\"voter\": true").count() == 3 { Ok(()) } else { Err(status) }
    });
}

#[test]
fn apps_keep_their_maps_and_relay_when_any_controller_dies_in_soak() {
    let Some((release, net)) = TailscaleRelease::newest().zip(net()) else { return };
    let others = [1, 2].map(|n| Netns::new(&format!("m{n}")).unwrap());
    let hosts = [&net, &others[0], &others[1]];
    let dirs = HOSTS.map(|_| tempfile::tempdir().unwrap());
    let mut members = [0, 1, 2].map(|n| Controller {
        net: hosts[n],
        dir: dirs[n].path(),
        host: HOSTS[n],
        port: 8444,
        process: None,
    });

    for n in [1, 2] {
        wire(&net, hosts[n], &format!("{}/24", HOSTS[n]));
    }
    start_cluster(&mut members, &[]);
    let token = members[0].create_app_tenant("acme");

    let homes = [1, 2].map(|n| router(&net, n, "").unwrap());
    homes.iter().for_each(|(router, _)| filter(router, NO_UDP));
    let laptop = members[0].join_app(&release, &homes[0].1, "laptop", &token);
    let mut phone = members[1].join_app(&release, &homes[1].1, "phone", &token);
    let address = phone.address();
    let node: serde_json::Value =
        serde_json::from_str(&members[0].ctl("-t acme node get phone -o json")).unwrap();
    let id = node["id"].as_str().unwrap();
    laptop.netns.wait_until_reachable(&address);

    // A disco ping needs the phone's new disco key.
    phone.restart();
    until_blocking("a disco ping", || {
        laptop.try_run(&format!("ping -c 1 --timeout 1s --until-direct=false {address}"))
    });
    laptop.netns.wait_until_reachable(&address);

    for n in 0..3 {
        members[n].process = None;
        let killed = Instant::now();
        laptop.netns.wait_until_reachable(&address);
        eprintln!("without {}: traffic after {:?}", HOSTS[n], killed.elapsed());

        // The founder's session works at the loopback listener of every member.
        let survivor = Controller { net: hosts[(n + 1) % 3], process: None, ..members[0] };
        let name = format!("phone-{n}");
        until_blocking("a write", || {
            survivor.try_ctl(&format!("-t acme node update {id} --name {name}"))
        });
        wait_for("both apps have the change", || {
            laptop.peer(&name).is_some()
                && phone.status()["Self"]["DNSName"] == format!("{name}.office.internal.")
        });
        eprintln!("without {}: maps after {:?}", HOSTS[n], killed.elapsed());

        start_member(&mut members[n], &[]);
        wait_for_three_voters(&Controller { net: hosts[n], process: None, ..members[0] });
    }
}
