//! A client that writes continuously while a test stops, rebuilds or upgrades controllers.

use crate::common::{Cluster, Response, metric, send_once, with_idempotency_key};
use crate::life::node;
use cvlan_testkit::{is_transient, until};
use reqwest::Client;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

/// Interval between writes, short enough that one is in flight during a leadership transfer.
pub const FAST: Duration = Duration::from_millis(5);
/// Time between writes in long tests, where the fast pace would occupy a whole core.
pub const SLOW: Duration = Duration::from_millis(60);

/// Creates nodes, and fails the test if a write fails. The only exception is a write that meets an
/// election which the test did not plan: a pause of the machine can start one at any time.
pub struct Writer {
    progress: Arc<Mutex<Progress>>,
    task: JoinHandle<()>,
}

struct Progress {
    /// Ports of the controllers that receive the writes in turn. The writer stops when the list is
    /// empty.
    ports: Vec<[u16; 4]>,
    /// The Raft term that planned handovers and earlier failed writes account for.
    expected_term: u64,
    writes: u64,
}

impl Writer {
    /// Writes through these cluster members. Its nodes are numbered from `first_node`.
    pub async fn start(
        cluster: &Cluster,
        members: &[usize],
        first_node: u64,
        period: Duration,
    ) -> Self {
        let ports: Vec<_> = members.iter().map(|at| cluster.members[*at].ports).collect();
        let expected_term = term(&cluster.http, &ports).await;
        let progress = Arc::new(Mutex::new(Progress { ports, expected_term, writes: 0 }));
        let (http, token) = (cluster.http.clone(), cluster.token.clone());
        let task = tokio::spawn(write(http, token, first_node, period, progress.clone()));
        Self { progress, task }
    }

    /// Continues through these cluster members. Returns when no write is in flight at any other.
    pub async fn switch_to(&self, cluster: &Cluster, members: &[usize]) {
        let ports = members.iter().map(|at| cluster.members[*at].ports).collect();
        self.progress.lock().unwrap().ports = ports;
        self.wait_for_writes(1).await;
    }

    /// Plans one change of the leader, during which no write may fail.
    pub fn expect_handover(&self) {
        self.progress.lock().unwrap().expected_term += 1;
    }

    /// Waits until this number of further writes have succeeded.
    pub async fn wait_for_writes(&self, count: u64) {
        let writes = || self.progress.lock().unwrap().writes;
        let wanted = writes() + count;
        until("writes succeed", async || {
            assert!(!self.task.is_finished(), "a write has failed");
            if writes() >= wanted { Ok(()) } else { Err(format!("{} of {wanted}", writes())) }
        })
        .await;
    }

    pub async fn stop(self) {
        self.progress.lock().unwrap().ports.clear();
        self.task.await.unwrap();
    }
}

async fn write(
    http: Client,
    token: String,
    first_node: u64,
    period: Duration,
    progress: Arc<Mutex<Progress>>,
) {
    let mut pace = interval(period);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for n in first_node.. {
        pace.tick().await;
        let ports = progress.lock().unwrap().ports.clone();
        let Some(turn) = (n as usize).checked_rem(ports.len()) else { return };
        let url = format!("https://127.0.0.1:{}/api/v1/tenants/acme/nodes", ports[turn][0]);
        let request = with_idempotency_key(http.post(url).bearer_auth(&token).json(&node(n)));
        let first = send_once(request.try_clone().unwrap()).await.unwrap();
        if is_transient(first.status, &first.body) {
            let repeat = move || Response::try_send(request.try_clone().unwrap());
            until("the repeated write succeeds", repeat).await.expect(201);
            let term = term(&http, &ports).await;
            let expected = std::mem::replace(&mut progress.lock().unwrap().expected_term, term);
            assert!(term > expected, "write {n} failed without an unplanned election: {first:?}");
        } else {
            first.expect(201);
        }
        progress.lock().unwrap().writes += 1;
    }
}

/// The highest Raft term of these controllers.
async fn term(http: &Client, ports: &[[u16; 4]]) -> u64 {
    let mut highest = 0;
    for ports in ports {
        highest = highest.max(metric(http, ports[2], "cvlan_raft_term").await);
    }
    highest
}
