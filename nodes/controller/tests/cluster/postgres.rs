//! Tests the PostgreSQL view: it blocks no request, always has a writer, and matches the members'
//! state.

#[allow(dead_code)] // Other tests use more of this module.
#[path = "../../../../projections/tests/postgres/server.rs"]
mod server;

use crate::common::Cluster;
use crate::life::{node, prod};
use cvlan_testkit::{TEST_TIMEOUT, until};
use reqwest::Method;
use serde_json::Value;
use server::Server;
use sqlx::{Connection, PgConnection, Row};
use std::collections::BTreeSet;

/// The view's status as reported by each running member.
async fn views(cluster: &Cluster) -> Vec<(usize, Value)> {
    let mut all = Vec::new();
    for at in (0..cluster.members.len()).filter(|at| cluster.members[*at].is_running()) {
        // A member that has just started may not be ready yet.
        if let Ok(response) = cluster.send_request(at, Method::GET, "/cluster", None).await
            && response.status == 200
        {
            all.push((at, response.body["postgres"].clone()));
        }
    }
    all
}

/// Waits until one member is the view's writer and has caught up. Returns its index.
async fn wait_for_view_writer(cluster: &Cluster) -> usize {
    let seen: u64 = cluster.seen.split_once('.').unwrap().1.parse().unwrap();
    until("one member has written the view", async || {
        let all = views(cluster).await;
        let seq = |view: &Value| {
            view["checkpoint"].as_str().and_then(|c| c.split_once('.')?.1.parse::<u64>().ok())
        };
        let writers: Vec<_> = all.iter().filter(|(_, view)| view["writer"] == true).collect();
        match writers[..] {
            [(at, view)] if seq(view) >= Some(seen) => Ok(*at),
            _ => Err(format!("up to event {seen}: {all:?}")),
        }
    })
    .await
}

/// Asserts that every node in PostgreSQL matches the API, and that every event has one audit row.
async fn assert_view_matches(cluster: &Cluster, server: &Server) {
    let mut db = PgConnection::connect(&server.url("postgres")).await.unwrap();
    let rows = "SELECT id::text, name, ipv4, revision::text FROM cvlan.nodes";
    let rows = sqlx::query(rows).fetch_all(&mut db).await.unwrap();
    let found: BTreeSet<Vec<String>> =
        rows.iter().map(|row| (0..4).map(|i| row.get(i)).collect()).collect();
    assert_eq!(found.len(), rows.len(), "a row is doubled");
    let at = (0..cluster.members.len()).find(|at| cluster.members[*at].is_running()).unwrap();
    let list = cluster.get(at, "/tenants/acme/nodes?limit=1000").await.expect(200).body;
    let text = |item: &Value, name: &str| item[name].as_str().unwrap().to_owned();
    let items = list["items"].as_array().unwrap().iter();
    let reported = items
        .map(|i| ["id", "name", "ipv4", "revision"].map(|name| text(i, name)).to_vec())
        .collect();
    assert_eq!(found, reported);

    until("the audit is complete", async || {
        let meta =
            sqlx::query("SELECT seq, audit_from FROM cvlan.meta").fetch_one(&mut db).await.unwrap();
        let (seq, from): (i64, i64) = (meta.get(0), meta.get(1));
        let audit = "SELECT count(*), min(seq) FROM cvlan.audit WHERE seq <= $1";
        let audit = sqlx::query(audit).bind(seq).fetch_one(&mut db).await.unwrap();
        // No machine connects in this test, so the audit has every event.
        let found: (i64, i64, Option<i64>) = (from, audit.get(0), audit.get(1));
        if found == (1, seq, Some(1)) { Ok(()) } else { Err(format!("{found:?} of {seq}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_or_writer_crash_loses_and_duplicates_nothing_in_soak() {
    let Some(server) = Server::start() else { return };
    let mut cluster = Cluster::three_with(&["--views", &server.url("postgres")]).await;
    prod(&mut cluster).await;
    for n in 0..10 {
        cluster.post(n as usize % 3, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    wait_for_view_writer(&cluster).await;
    assert_view_matches(&cluster, &server).await;

    // While PostgreSQL is down, writes, lists and readiness still work, and the members report it
    // as unavailable.
    server.kill();
    // If each round waited two seconds for PostgreSQL, all of them would take longer than TEST_TIMEOUT.
    let rounds = async {
        for n in 10..40 {
            let at = n as usize % 3;
            cluster.post(at, "/tenants/acme/nodes", node(n)).await.expect(201);
            let list = cluster.get(at, &format!("/tenants/acme/nodes?q=n{n}")).await.expect(200);
            assert!(list.body["items"].as_array().is_some_and(|items| !items.is_empty()));
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, rounds).await.expect("requests wait for PostgreSQL");
    until("all members report that PostgreSQL is down", async || {
        let all = views(&cluster).await;
        if all.iter().any(|(_, view)| view["up"] == true) {
            Err(format!("{all:?}"))
        } else {
            Ok(())
        }
    })
    .await;
    for at in 0..3 {
        cluster.until_readiness(at, 200, "ready").await;
        let url = format!("http://127.0.0.1:{}/metrics", cluster.members[at].ports[2]);
        let text = cluster.http.get(url).send().await.unwrap().text().await.unwrap();
        assert!(
            text.contains("cvlan_postgres_up 0") && text.contains("cvlan_postgres_writer 0"),
            "{text}"
        );
        assert!(!text.contains(server.password()));
    }
    for (_, view) in views(&cluster).await {
        assert!(
            !view["error"].as_str().unwrap().is_empty()
                && !view.to_string().contains(server.password()),
            "{view}"
        );
    }
    server.up();
    let writer = wait_for_view_writer(&cluster).await;
    assert_view_matches(&cluster, &server).await;

    // If the writer dies, another member takes over, and the first becomes standby when it returns.
    cluster.members[writer].kill();
    let survivor = (writer + 1) % 3;
    for n in 40..60 {
        cluster.post(survivor, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    let next = wait_for_view_writer(&cluster).await;
    assert_ne!(next, writer);
    assert_view_matches(&cluster, &server).await;
    cluster.members[writer].start_again();
    cluster.post(survivor, "/tenants/acme/nodes", node(60)).await.expect(201);
    wait_for_view_writer(&cluster).await;
    assert_view_matches(&cluster, &server).await;
}
