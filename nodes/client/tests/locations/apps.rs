//! Stock Tailscale clients choose among the regions of three locations.

use super::{
    ALL_BUT_STUN, ALL_UDP, CONTROLLERS, Conversation, FLAGS, LINKS, Wan, can_run, cluster,
    median_ping_ms, relayed_host, restrict, url, wan_with_jitter,
};
use crate::apps::failover::start_member;
use crate::{Controller, Machine, Running};
use cvlan_testkit::{TailscaleRelease, until_blocking};
use serde_json::Value;
use std::process::Stdio;
use std::time::{Duration, Instant};

fn wait_for_relay(controller: &Controller, node: usize, location: usize) {
    until_blocking(&format!("n{node} uses relay {location}"), || {
        let text = controller.try_ctl(&format!("-t acme node get n{node} -o json"))?;
        let shown: Value = serde_json::from_str(&text).unwrap();
        if shown["relay"] == url(location) { Ok(()) } else { Err(text) }
    });
}

/// An app that joined earlier would remember the round trips of an incomplete map for five minutes.
fn wait_for_locations(members: &[Controller; 3]) {
    for member in members {
        until_blocking("the controller knows all locations", || {
            let log = std::fs::read_to_string(member.dir.join("api.log")).unwrap();
            if log.contains("relays in 3 locations") { Ok(()) } else { Err(log) }
        });
    }
}

#[test]
fn apps_use_the_relay_of_their_location_in_soak() {
    let Some(release) = TailscaleRelease::newest().filter(|_| can_run()) else { return };
    let wan = Wan::new(3, &LINKS, 0);
    let dirs = CONTROLLERS.map(|_| tempfile::tempdir().unwrap());
    let (mut members, token) = cluster(&wan, &dirs);
    wait_for_locations(&members);

    // The odd nodes have only TCP, and the last one is a machine. Login servers ignore the locations.
    let locations: [usize; 7] = [0, 0, 1, 1, 2, 2, 2];
    let nodes: [usize; 7] = std::array::from_fn(|n| n);
    let hosts =
        nodes.map(|n| relayed_host(&wan, locations[n], 10 + n, [ALL_BUT_STUN, ALL_UDP][n % 2]));
    let _machine = Machine::start(&hosts[6], "n6", &token);
    let join = |n: usize| members[n % 3].join_app(&release, &hosts[n], &format!("n{n}"), &token);
    let _apps = [0, 1, 2, 3, 4, 5].map(join);
    members[0].wait_for_nodes(7);
    let addresses = nodes.map(|n| members[0].address(&format!("n{n}")));

    let pairs: [(usize, usize); 8] =
        [(0, 1), (2, 3), (4, 5), (0, 3), (2, 5), (4, 1), (4, 6), (6, 0)];
    let measure = || pairs.map(|(from, to)| median_ping_ms(&hosts[from], &addresses[to]));
    let conversations = pairs.map(|(from, to)| {
        hosts[from].wait_until_reachable(&addresses[to]);
        Conversation::open(&hosts[from], &hosts[to], &addresses[to])
    });
    let exchange = || conversations.iter().for_each(Conversation::exchange);
    let wait_for_relays = |controller: &Controller, expected: [usize; 7]| {
        for (node, location) in expected.into_iter().enumerate() {
            // An idle app stops measuring.
            exchange();
            wait_for_relay(controller, node, location);
        }
    };
    wait_for_relays(&members[0], locations);
    let near = measure();

    members[2].process = None;
    let killed = Instant::now();
    exchange();
    eprintln!("all connections continue {:?} after a relay died", killed.elapsed());
    start_member(&mut members[2], FLAGS[2]);
    wait_for_relays(&members[0], locations);

    // The baseline: all nodes at one relay.
    let single = [0, 1, 2].map(|only| {
        hosts.iter().for_each(|host| restrict(host, Some(only)));
        wait_for_relays(&members[0], [only; 7]);
        measure()
    });
    for (index, (from, to)) in pairs.into_iter().enumerate() {
        let single = single.map(|times| times[index]);
        let pair =
            format!("n{from} in location {} and n{to} in {}", locations[from], locations[to]);
        eprintln!("{pair}: {} ms; at one relay {single:?}", near[index]);
    }
}

#[test]
fn jitter_moves_an_app_at_most_once_in_ten_minutes_in_soak() {
    let Some(release) = TailscaleRelease::newest().filter(|_| can_run()) else { return };
    let wan = wan_with_jitter();
    let dirs = CONTROLLERS.map(|_| tempfile::tempdir().unwrap());
    let (members, token) = cluster(&wan, &dirs);
    wait_for_locations(&members);

    let nodes: [usize; 4] = [0, 1, 2, 3];
    let hosts =
        nodes.map(|n| relayed_host(&wan, n, 10 + n, if n == 2 { ALL_UDP } else { ALL_BUT_STUN }));
    let apps = nodes.map(|n| members[0].join_app(&release, &hosts[n], &format!("n{n}"), &token));
    // An idle app stops measuring.
    let _pings = nodes.map(|n| {
        let peer = apps[(n + 1) % 4].address();
        hosts[n].wait_until_reachable(&peer);
        let mut ping = hosts[n].command("ping");
        Running(ping.args(["-n", "-c", "800", &peer]).stdout(Stdio::null()).spawn().unwrap())
    });
    (0..3).for_each(|n| wait_for_relay(&members[0], n, n));

    let homes = |n: usize| apps[n].log().matches("home is now derp-").count();
    let before = nodes.map(homes);
    // Real time: the client's own timers decide when it measures, and a pause only skips measurements.
    std::thread::sleep(Duration::from_secs(600));
    let changes = nodes.map(|n| homes(n) - before[n]);
    eprintln!("relay changes of each app: {changes:?}");
    assert!(!before.contains(&0), "the client no longer logs its home");
    assert!(changes.iter().all(|count| *count <= 1), "{changes:?}");
}
