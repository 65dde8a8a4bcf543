//! Measures the load that the web UI puts on a controller with many machines. It sends the UI's
//! requests without a browser.

use super::https::{NODES, node_body};
use super::load::{Latencies, Workload, run_open_loop};
use super::process::{Cluster, headers, post};
use super::wire::Target;
use super::{Bench, Sample, on_one_thread, on_tokio};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const MACHINES: u32 = 100_000;
/// Nodes per bulk request; the response contains all of them.
const BATCH_SIZE: u32 = 50;
/// Write rate while the pages are loading.
const WRITES_PER_SECOND: f64 = 1_000.0;
const CONNECTIONS: usize = 50;
/// Interval between page loads.
const PAGE_INTERVAL: Duration = Duration::from_secs(1);
/// The paths that a page requests on load, relative to the tenant.
const PAGE_PATHS: [&str; 9] = [
    "nodes:columns",
    "cvlans?limit=1000",
    "tokens?limit=1000",
    "refusals?limit=100",
    "routes?limit=1000",
    "gateways?limit=1000",
    "sites?limit=1000",
    "users?limit=1000",
    "policy",
];

/// `page_p99`: p99 write latency with one page load per second, compared with no page loads.
pub(super) fn p99(bench: &Bench) -> anyhow::Result<Sample> {
    let cluster = Cluster::start(bench, 1)?;
    let target = cluster.first()?.target()?;
    let bearer = on_tokio(async {
        let bearer = cluster.first()?.bootstrap(&target).await?;
        for first in (0..MACHINES).step_by(BATCH_SIZE as usize) {
            let node = |n: u32| json!({"cvlan": "net", "name": format!("m{n}"), "wgPublicKey": cvlan_testkit::wg_key()});
            let items: Vec<Value> = (first..first + BATCH_SIZE).map(node).collect();
            let body = json!({ "items": items }).to_string();
            post(&target, "/tenants/acme/nodes:bulk", &bearer, &body).await?;
        }
        Ok(bearer)
    })?;
    let next = AtomicU64::new(1);
    let headers = headers(&bearer);
    let writes = || -> anyhow::Result<Latencies> {
        let workload = Workload {
            target: &target,
            path: NODES,
            headers: &headers,
            body: &node_body,
            next: &next,
        };
        on_one_thread(run_open_loop(&workload, CONNECTIONS, WRITES_PER_SECOND, bench.length()))
    };
    let without_pages = writes()?;
    let stop = AtomicBool::new(false);
    let (with_pages, pages) = std::thread::scope(|scope| {
        let pages = scope.spawn(|| on_one_thread(load_pages(&target, &bearer, &stop)));
        let with_pages = writes();
        stop.store(true, Relaxed);
        (with_pages, pages.join())
    });
    let pages = pages.map_err(|_| anyhow::anyhow!("the page loader panicked"))??;
    let keys = vec![("machines", MACHINES.to_string()), ("pages", pages.to_string())];
    let with_pages = Sample::new(with_pages?.quantile(0.99) as f64, keys);
    Ok(with_pages.with_peer("without_pages", without_pages.quantile(0.99) as f64))
}

/// Loads pages until `stop` is set. Returns the number of loads.
async fn load_pages(target: &Target, bearer: &str, stop: &AtomicBool) -> anyhow::Result<usize> {
    let headers = [&headers(bearer)[..], &[("accept-encoding", "gzip")]].concat();
    let mut pages = 0;
    let mut ticker = tokio::time::interval(PAGE_INTERVAL);
    while !stop.load(Relaxed) {
        ticker.tick().await;
        for path in PAGE_PATHS {
            target.read_whole(&format!("/api/v1/tenants/acme/{path}"), &headers).await?;
        }
        pages += 1;
    }
    Ok(pages)
}
