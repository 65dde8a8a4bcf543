//! Tests that a controller's memory levels off while ephemeral machines come and go.
//!
//! The controller has its default caches: 16 MiB of the newest log entries, and as much of SQLite's pages. About
//! 45,000 machines fill them. The test measures its whole process, so nextest has to run it.

use crate::common::{Controller, Machine};
use crate::scopes::scoped_key;
use cvlan_runtime::service::agents::register::discover;
use cvlan_testkit::request_as;
use futures_util::{StreamExt, stream};
use serde_json::json;

const ROUNDS: u64 = 116;
/// The rounds of the last 10,000 machines.
const LEVEL_ROUNDS: u64 = 20;
/// The bound that docs/reference/sizing.md states.
const GROWTH_BYTES_MAX: u64 = 64 << 20;
const MACHINES_PER_ROUND: u64 = 500;
const CONCURRENT_MACHINES: usize = 8;
/// A machine leaves an address in quarantine for ten minutes, and the hashes of its events until they fill a file of 2 MiB.
const BYTES_PER_MACHINE_MAX: u64 = 256;

/// Enrols a machine, waits for its network map, and lets it leave.
async fn come_and_go(controller: &Controller, token: &str, number: u64) {
    let machine = Machine::new(&format!("job-{number}"));
    let request = machine.request_for(token, &discover(controller.running.app()).challenge_key);
    let node = controller.register(&request).await.expect(200).json();
    let certificate = node["certificate"].as_str().unwrap();
    let mut stream = machine.sync(controller, certificate).await.unwrap();
    stream.hello("").await;
    stream.map().await;
    let left =
        request_as(controller, (certificate, &machine.key), "POST /client/leave HTTP/1.1", "{}");
    assert_eq!(left.await, (200, json!({"removed": true})));
}

/// Omits the pages of the program file, which the kernel reclaims at any time.
fn anonymous_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    kib.unwrap().trim().parse::<u64>().unwrap() * 1024
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_levels_off_while_ephemeral_machines_come_and_go_in_soak() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.post("/tenants", json!({"slug": "acme"})).await.expect(201);
    admin
        .post("/tenants/acme/cvlans", json!({"name": "ci", "ipv4Cidr": "10.0.0.0/16"}))
        .await
        .expect(201);
    let ci = scoped_key(&admin, "ci", "network").await;

    let mut samples = Vec::new();
    for round in 1..=ROUNDS {
        // A token remembers its machines until it is deleted.
        let request = json!({"cvlan": "ci", "expiresInSeconds": 3600, "maxUses": MACHINES_PER_ROUND, "ephemeral": true});
        let created = ci.post("/tenants/acme/tokens", request).await.expect(201).json();
        let token = created["secret"].as_str().unwrap();
        let end = round * MACHINES_PER_ROUND;
        let numbers = stream::iter(end - MACHINES_PER_ROUND..end);
        numbers
            .for_each_concurrent(CONCURRENT_MACHINES, |number| {
                come_and_go(&controller, token, number)
            })
            .await;
        let id = created["token"]["id"].as_str().unwrap();
        ci.delete(&format!("/tenants/acme/tokens/{id}")).await.expect(204);

        let bytes = anonymous_bytes();
        println!("{end} machines: {} KiB", bytes / 1024);
        samples.push(bytes);
    }
    let growth = |rounds: u64| {
        samples[samples.len() - 1].saturating_sub(samples[samples.len() - 1 - rounds as usize])
    };
    assert!(growth(ROUNDS - 1) <= GROWTH_BYTES_MAX);
    assert!(growth(LEVEL_ROUNDS) <= LEVEL_ROUNDS * MACHINES_PER_ROUND * BYTES_PER_MACHINE_MAX);
}
