//! Tests the cluster lifecycle: joining, writing, leader loss, leadership transfer and removal.

use crate::common::{Cluster, Member, free_ports, metric, roles, send, voters};
use crate::rebuild::refused as assert_refused;
use crate::writer::{FAST, Writer};
use cvlan_testkit::{TEST_TIMEOUT, until, until_true, wg_key_of};
use reqwest::Method;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

const ALL: [usize; 3] = [0, 1, 2];

pub async fn prod(cluster: &mut Cluster) {
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster
        .post(1, "/tenants/acme/cvlans", json!({"name": "prod", "ipv4Cidr": "10.0.0.0/12"}))
        .await
        .expect(201);
}

pub fn node(n: u64) -> serde_json::Value {
    json!({"cvlan": "prod", "name": format!("n{n}"), "wgPublicKey": wg_key_of(n)})
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_accepts_writes_and_leader_loss_is_tolerated() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;

    // Write through each member and read on each: lists, resources by id, and the latest state on
    // request.
    for n in 0..30 {
        let at = n as usize % 3;
        cluster.post(at, "/tenants/acme/nodes", node(n)).await.expect(201);
        let elsewhere = (at + 1 + n as usize % 2) % 3;
        cluster.get(elsewhere, &format!("/tenants/acme/nodes/n{n}")).await.expect(200);
        let list = cluster
            .get(elsewhere, &format!("/tenants/acme/nodes?q=n{n}&limit=1000"))
            .await
            .expect(200);
        assert!(
            list.body["items"].as_array().unwrap().iter().any(|i| i["name"] == format!("n{n}")),
            "{}",
            list.body
        );
        let path = format!("/tenants/acme/nodes/n{n}?consistency=linearizable");
        cluster.get_at_least((elsewhere + 1) % 3, &path, "").await.expect(200);
    }
    for at in ALL {
        let (epoch, seq) = cluster.seen.split_once('.').unwrap();
        let beyond = format!("{epoch}.{}", seq.parse::<u64>().unwrap() + 1000);
        let get = async |path: &str, at_least: &str| cluster.get_at_least(at, path, at_least).await;
        get("/tenants", &beyond).await.problem(400, "checkpoint_beyond");
        get("/tenants", &format!("{}.1", "0".repeat(32))).await.problem(412, "epoch_other");
        get("/tenants?consistency=strong", "").await.problem(400, "query_invalid");
    }

    // A request retried through another member is applied once, even after its resource has
    // changed.
    let made = cluster.keyed(0, "/tenants/acme/nodes", "k", &node(90)).await.expect(201);
    assert!(made.is_first());
    let again = async |cluster: &Cluster, at: usize| {
        let again = cluster.keyed(at, "/tenants/acme/nodes", "k", &node(90)).await;
        assert_eq!((again.replayed, again.status), (true, 201), "through member {at}: {again:?}");
        assert_eq!(
            (&again.body, &again.checkpoint),
            (&made.body, &made.checkpoint),
            "through member {at}"
        );
    };
    again(&cluster, 1).await;
    again(&cluster, 2).await;
    let other = cluster.keyed(1, "/tenants/acme/nodes", "k", &node(91)).await;
    other.problem(422, "idempotency_key_reused");
    let rename = json!({"name": "renamed"});
    cluster.write(2, Method::PATCH, "/tenants/acme/nodes/n90", rename).await.expect(200);
    again(&cluster, 1).await;

    // After kill -9 of the leader, the others continue.
    let leader = cluster.leader().await;
    let others: Vec<usize> = ALL.into_iter().filter(|at| *at != leader).collect();
    cluster.members[leader].kill();
    cluster.post(others[0], "/tenants/acme/nodes", node(100)).await.expect(201);
    let path = "/tenants/acme/nodes/n100?consistency=linearizable";
    for at in others {
        cluster.get_at_least(at, path, "").await.expect(200);
        again(&cluster, at).await;
    }

    // It restarts without flags as the same member and catches up.
    cluster.members[leader].start_again();
    cluster.get_at_least(leader, path, "").await.expect(200);
    cluster.until("there are three voters again", |c| voters(c) == 3).await;
    cluster.until_logs_are_equal().await;
}

/// On SIGTERM the leader transfers leadership, and no request through the other members fails.
#[tokio::test(flavor = "multi_thread")]
async fn stopping_leader_transfers_leadership_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    let leader = cluster.leader().await;
    let mut writers = Vec::new();
    for at in ALL.into_iter().filter(|at| *at != leader) {
        writers.push(Writer::start(&cluster, &[at], 1_000_000 * (at as u64 + 1), FAST).await);
    }
    for writer in &writers {
        writer.wait_for_writes(10).await;
    }
    writers.iter().for_each(Writer::expect_handover);
    cluster.members[leader].terminate();
    assert!(cluster.members[leader].wait_for_exit().await.success());
    for writer in writers {
        writer.wait_for_writes(10).await;
        writer.stop().await;
    }
}

/// Milliseconds since m3 last replied.
fn silence_of_m3(list: &Value) -> Option<u64> {
    list["items"][2]["heardMs"].as_str()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn member_removal_is_permanent_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    cluster.delete(0, "/cluster/members/nobody").await.problem(404, "member_not_found");
    cluster.transfer_leader(1, "founder").await;

    // One member is down, so removing another would lose the quorum.
    cluster.members[2].kill();
    cluster.until_at(0..1, "m3 is silent", |c| silence_of_m3(c) >= Some(3_000)).await;
    cluster.delete(0, "/cluster/members/m2").await.problem(409, "quorum_would_be_lost");
    assert_eq!(
        roles(&cluster.get(1, "/cluster/members").await.body).len(),
        3,
        "nothing was changed"
    );
    cluster.members[2].start_again();

    // A removal rejected for another reason changes nothing either.
    let request = cluster.request(0, Method::DELETE, "/cluster/members/m3");
    send(request.header("cvlan-reason", "x".repeat(257))).await.expect(400);
    assert_eq!(voters(&cluster.get(0, "/cluster/members").await.body), 3);

    // The leader can be removed; it reports that and exits.
    cluster.remove(1, "founder").await;
    assert!(cluster.members[0].wait_for_exit().await.success());
    cluster
        .until("two are left", |c| {
            roles(c).len() == 2 && roles(c).iter().any(|(_, r)| r == "leader")
        })
        .await;
    for (at, n) in [(1, 1), (2, 2)] {
        cluster.post(at, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    let founder = &cluster.members[0];
    let again = Member::command(&founder.dir, founder.ports, None)
        .stderr(std::process::Stdio::piped())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(again.status.success() && stderr.contains("removed from the cluster"), "{stderr}");

    // A new member replaces it, added through any member.
    let token = cluster.admit(2, "m4").await;
    let m4 = Member::start(cluster.dir("m4"), free_ports(), Some(&token));
    cluster.members.push(m4);
    cluster.until("there are three voters", |c| voters(c) == 3).await;
    cluster.post(3, "/tenants/acme/nodes", node(3)).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_is_removed_through_its_own_listener() {
    remove_m2_through_itself("founder").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_removed_through_its_own_listener() {
    remove_m2_through_itself("m2").await;
}

async fn remove_m2_through_itself(leader: &str) {
    let mut cluster = Cluster::three().await;
    cluster.transfer_leader(0, leader).await;
    cluster.remove(1, "m2").await;
    assert!(cluster.members[1].wait_for_exit().await.success());
    cluster.until("two are left", |c| roles(c).len() == 2 && voters(c) == 2).await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster.post(2, "/tenants", json!({"slug": "beta"})).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_member_is_not_ready_and_rejects_no_machine() {
    let mut cluster = Cluster::three().await;
    let discovered = |cluster: &Cluster, at: usize| {
        let url = format!(
            "https://127.0.0.1:{}/client/discover?tenant=acme",
            cluster.members[at].ports[1]
        );
        let request = cluster.http.get(url).send();
        async move { request.await.unwrap().status().as_u16() }
    };
    for at in ALL {
        cluster.until_readiness(at, 200, "ready").await;
        assert_eq!(discovered(&cluster, at).await, 200);
    }
    let leader = cluster.leader().await;
    let follower = ALL.into_iter().find(|at| *at != leader).unwrap();
    // The leader goes last. Otherwise the two followers could elect this one between the kills.
    let third = ALL.into_iter().find(|at| ![leader, follower].contains(at)).unwrap();
    for at in [third, leader] {
        cluster.members[at].kill();
    }
    cluster.until_readiness(follower, 503, "no leader").await;
    // Discovery returns all known controllers.
    assert_eq!(discovered(&cluster, follower).await, 200);
    cluster.members[follower].kill();
    cluster.members[follower].start_again();
    cluster.until_readiness(follower, 503, "no leader").await;
    cluster.members[leader].start_again();
    cluster.until_readiness(leader, 200, "ready").await;
    cluster.until_readiness(follower, 200, "ready").await;

    // A leader that is isolated from all other members.
    let now = cluster.leader().await;
    let other = if now == leader { follower } else { leader };
    cluster.members[other].kill();
    cluster.until_readiness(now, 503, "no quorum").await;
    assert_eq!(
        metric(&cluster.http, cluster.members[now].ports[2], "cvlan_voters_silent").await,
        2
    );
    let late = cluster
        .send_request(now, Method::POST, "/tenants", Some(json!({"slug": "acme"})))
        .await
        .unwrap();
    assert_eq!(late.status, 503, "{}", late.body);
    let later = cluster
        .send_request(now, Method::POST, "/tenants", Some(json!({"slug": "beta"})))
        .await
        .unwrap();
    later.problem(503, "no_leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_member_recovers_from_permanent_quorum_loss_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    for n in 0..5 {
        cluster.post(n as usize % 3, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    for at in ALL {
        cluster.get(at, "/tenants/acme/nodes/n4").await.expect(200);
    }
    cluster.members.iter_mut().for_each(Member::kill);
    let (dir, ports) = (cluster.members[1].dir.clone(), cluster.members[1].ports);
    let refused = |flags: &str| {
        let mut command = Member::command(&dir, ports, None);
        let out =
            command.args(flags.split(' ')).stderr(std::process::Stdio::piped()).output().unwrap();
        assert!(!out.status.success());
        String::from_utf8_lossy(&out.stderr).into_owned()
    };
    let meant = refused("--force-new-cluster");
    let (before, epoch) = meant.split_once("--force-new-cluster=").unwrap();
    assert!(
        before.contains("permanently makes this member")
            && before.contains("the only member of a new cluster")
            && before.contains("member 1 at"),
        "{meant}"
    );
    let epoch = &epoch[..32];
    assert!(cluster.seen.starts_with(epoch));
    assert!(
        refused(&format!("--force-new-cluster={}", "0".repeat(32))).contains("is for another log")
    );
    assert!(refused("--force-new-cluster=zz").contains("32 hex digits"));
    assert!(
        refused(&format!("--force-new-cluster={epoch} views rebuild"))
            .contains("cannot be combined with a subcommand")
    );

    // It has all data, reports that it is the only member, and accepts writes in a new epoch.
    let flag = format!("--force-new-cluster={epoch}");
    cluster.members[1] = Member::start_with(dir.clone(), ports, None, &[&flag]);
    cluster.seen.clear();
    let alone =
        cluster.until_at(1..2, "it leads", |c| roles(c) == [("m2".into(), "leader".into())]).await;
    assert_eq!(voters(&alone), 1);
    cluster.post(1, "/tenants/acme/nodes", node(5)).await.expect(201);
    assert!(!cluster.seen.starts_with(epoch));
    for n in 0..6 {
        cluster.get(1, &format!("/tenants/acme/nodes/n{n}")).await.expect(200);
    }
    let audit = cluster.get(1, "/log/events?from=1").await;
    assert!(audit.status == 200, "{}", audit.body);

    // A former member is rejected, and its messages have no effect.
    cluster.members[0].start_again();
    let page = cluster.get(1, "/cluster/members").await;
    assert_eq!(roles(&page.body).len(), 1);
    cluster.members[0].kill();
    assert_refused(
        &cluster.members[0].dir,
        &["rebuild", "--yes"],
        &["epoch_other", "has moved on to epoch", "without this member"],
    );

    for name in ["m4", "m5"] {
        let token = cluster.admit(1, name).await;
        let member = Member::start(cluster.dir(name), free_ports(), Some(&token));
        cluster.members.push(member);
    }
    cluster.until_at(1..2, "there are three voters", |c| voters(c) == 3).await;
    // It starts normally if the flag is left set.
    cluster.members[1].kill();
    cluster.members[1] = Member::start_with(dir, ports, None, &[&flag]);
    cluster.until_at(1..2, "all are there", |c| roles(c).iter().any(|(_, r)| r == "leader")).await;
    cluster.post(3, "/tenants/acme/nodes", node(6)).await.expect(201);
    cluster.get(4, "/tenants/acme/nodes/n0").await.expect(200);
    cluster.get(1, "/tenants/acme/nodes/n6").await.expect(200);
}

/// Returns true if the server is still waiting for this handshake: it then responds to an invalid
/// record with a TLS alert. A rejected or expired connection gets no response.
async fn is_in_handshake(stream: &mut TcpStream) -> bool {
    const ALERT: u8 = 21;
    let response = async {
        stream.write_all(&[0xff; 5]).await?;
        stream.read_u8().await
    };
    matches!(
        tokio::time::timeout(TEST_TIMEOUT, response).await.expect("a response or EOF"),
        Ok(ALERT)
    )
}

/// The handshake timeout also closes silent connections, but the oldest first. An attempt counts
/// only if the oldest one is still open at its end.
#[tokio::test(flavor = "multi_thread")]
async fn peer_listener_flood_from_one_address_blocks_no_member() {
    const HANDSHAKES_PER_ADDRESS: usize = 128;
    const EXCESS: usize = 32;
    let cluster = Cluster::bootstrap(&[]).await;
    let listener = SocketAddr::from(([127, 0, 0, 1], cluster.members[0].ports[3]));
    let connect = async |host: u8| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
        socket.connect(listener).await.unwrap()
    };
    let attempt = async || {
        let mut oldest = connect(9).await;
        let mut silent = Vec::new();
        for _ in 1..HANDSHAKES_PER_ADDRESS + EXCESS {
            silent.push(connect(9).await);
        }
        until_true("the excess connections are closed", || {
            silent
                .retain(|s| s.try_read(&mut [0]).is_err_and(|e| e.kind() == ErrorKind::WouldBlock));
            silent.len() < HANDSHAKES_PER_ADDRESS
        })
        .await;
        let same_enters = is_in_handshake(&mut connect(9).await).await;
        let other_enters = is_in_handshake(&mut connect(1).await).await;
        let mut held = 0;
        for stream in silent.iter_mut().chain([&mut oldest]) {
            held += usize::from(is_in_handshake(stream).await);
        }
        match (held, same_enters, other_enters) {
            (HANDSHAKES_PER_ADDRESS, false, true) => Ok(()),
            _ => Err(format!("{held} held, same address: {same_enters}, other: {other_enters}")),
        }
    };
    until("only the address that is at its limit is refused", attempt).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_does_not_displace_a_running_member_in_soak() {
    let mut cluster = Cluster::three().await;
    let (original, dir) = (cluster.members[2].dir.clone(), cluster.dir("clone"));
    cluster.members[2].terminate();
    cluster.members[2].wait_for_exit().await;
    let copied = std::process::Command::new("cp").arg("-rT").arg(original).arg(&dir).status();
    assert!(copied.unwrap().success());
    cluster.members[2].start_again();

    let clone = Member::on_free_ports(&dir, None, &[]).unwrap();
    // Real time: the others must keep the original, however often the clone connects.
    tokio::time::sleep(Duration::from_secs(3)).await;
    drop(clone);
    let address = format!("127.0.0.1:{}", cluster.members[2].ports[3]);
    cluster.until("it has its address", |c| c["items"][2]["address"] == *address).await;
    cluster.members[1].kill();
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
}

/// One member starts with a wrong address flag; then all members change address at once.
#[tokio::test(flavor = "multi_thread")]
async fn members_are_found_after_their_addresses_change_in_soak() {
    let mut cluster = Cluster::three().await;
    let wrong = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    cluster.members[1].restart(&["--advertise-cluster", &wrong]).await;
    let announced = |c: &Value| c["items"][1]["address"] == *wrong;
    cluster.until("it has announced the wrong address", announced).await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    // Real time: the others must keep the working address, however long they know the wrong one.
    tokio::time::sleep(Duration::from_secs(2)).await;
    // The others still know its address: it forms a quorum with one of them.
    cluster.members[2].kill();
    cluster.post(0, "/tenants", json!({"slug": "beta"})).await.expect(201);
    cluster.members[2].start_again();

    for member in &mut cluster.members {
        member.terminate();
        member.wait_for_exit().await;
        [member.ports[3]] = free_ports();
    }
    // No member is at its recorded address. The first member's new address is passed to the others.
    let founder = format!("127.0.0.1:{}", cluster.members[0].ports[3]);
    // That alone does not admit a controller that is not yet a member.
    let listeners = ["--listen", "--node-listen", "--metrics-listen", "--cluster-listen"];
    let mut args: Vec<&str> =
        listeners.iter().flat_map(|listener| [*listener, "127.0.0.1:0"]).collect();
    args.extend(["--join", &founder]);
    assert_refused(
        &cluster.dir("new"),
        &args,
        &["--join requires --join-token", "cvlanctl cluster add"],
    );
    for (member, flags) in
        cluster.members.iter_mut().zip([&[][..], &["--join", &founder], &["--join", &founder]])
    {
        *member = Member::start_with(member.dir.clone(), member.ports, None, flags);
    }
    cluster.post(0, "/tenants", json!({"slug": "gamma"})).await.expect(201);
    // From then on, the log has the new addresses.
    let ports: Vec<String> =
        cluster.members.iter().map(|m| format!("127.0.0.1:{}", m.ports[3])).collect();
    cluster
        .until("all have moved", |c| (0..3).all(|at| c["items"][at]["address"] == *ports[at]))
        .await;
    cluster.members[0].kill();
    cluster.post(1, "/tenants", json!({"slug": "delta"})).await.expect(201);
}
