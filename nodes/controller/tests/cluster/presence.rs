//! Tests the presence reported by every member while agents move and members are lost.

use crate::common::Cluster;
use cvlan_core::sync::SUPPORTED_FEATURES;
use cvlan_testkit::{AgentListener, Machine, Sync, until};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// A machine that is a node of `acme/prod`.
pub struct Agent {
    machine: Machine,
    certificate: String,
    checkpoint: String,
}

/// A controller's agent listener. It does not borrow the cluster.
pub struct Listener(SocketAddr, String);

impl Listener {
    pub fn of(cluster: &Cluster, at: usize) -> Self {
        Self(cluster.members[at].node_address(), cluster.members[at].ca_pem())
    }
}

impl AgentListener for Listener {
    fn node_address(&self) -> SocketAddr {
        self.0
    }

    fn ca_pem(&self) -> String {
        self.1.clone()
    }
}

impl Agent {
    pub async fn connect(&self, cluster: &Cluster, at: usize) -> Sync {
        self.connect_to(&Listener::of(cluster, at)).await
    }

    /// Opens a stream, and leaves the hello to the caller.
    pub async fn open(&self, cluster: &Cluster, at: usize) -> Sync {
        let listener = Listener::of(cluster, at);
        until("the agent connects", async || self.machine.sync(&listener, &self.certificate).await)
            .await
    }

    /// Connects to the first member. An agent that lists no features has a fault once it has a route.
    async fn connect_router(&self, cluster: &Cluster) -> Sync {
        let mut stream = self.open(cluster, 0).await;
        stream.hello_with_features(&self.checkpoint, &SUPPORTED_FEATURES).await;
        stream
    }

    async fn connect_to(&self, listener: &Listener) -> Sync {
        let open = async || self.machine.sync(listener, &self.certificate).await;
        let mut stream = until("the agent connects", open).await;
        stream.hello(&self.checkpoint).await;
        stream
    }

    /// Stays connected during `scenario`. With a short presence expiry a slow election redirects the
    /// agent, which then comes back.
    pub async fn connected_during(&self, listener: Listener, scenario: impl Future<Output = ()>) {
        let reconnect = async {
            loop {
                let mut stream = self.connect_to(&listener).await;
                while stream.next().await.is_some() {}
            }
        };
        tokio::select! {
            () = reconnect => {}
            () = scenario => {}
        }
    }
}

pub async fn agents<const N: usize>(cluster: &mut Cluster, names: [&str; N]) -> [Agent; N] {
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster
        .post(1, "/tenants/acme/cvlans", json!({"name": "prod", "ipv4Cidr": "10.0.0.0/24"}))
        .await
        .expect(201);
    let token = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 10});
    let token = cluster.post(2, "/tenants/acme/tokens", token).await.expect(201).body;
    let token = token["secret"].as_str().unwrap();
    cluster.get(0, "/tenants/acme").await.expect(200);
    let mut made = Vec::new();
    for name in names {
        let machine = Machine::new(name);
        let given = machine.register(&cluster.members[0], token).await;
        cluster.seen.clone_from(&given.checkpoint);
        made.push(Agent { machine, certificate: given.certificate, checkpoint: given.checkpoint });
    }
    for at in 0..cluster.members.len() {
        cluster.get(at, &format!("/tenants/acme/nodes/{}", names[N - 1])).await.expect(200);
    }
    made.try_into().unwrap_or_else(|_| unreachable!())
}

/// All presence transitions in the log, in order.
async fn transitions(cluster: &Cluster, at: usize) -> Vec<Value> {
    let events = cluster.get(at, "/log/events?noun=presence").await.expect(200).body;
    let of = |event: &Value| {
        event["presence"]["changed"]["transitions"].as_array().cloned().unwrap_or_default()
    };
    events["items"].as_array().unwrap().iter().flat_map(of).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_moves_to_another_member_stays_online_in_soak() {
    let mut cluster = Cluster::three().await;
    let [stays, moves] = agents(&mut cluster, ["stays", "moves"]).await;
    let lost = cluster.leader().await;
    let to = (lost + 1) % 3;
    let (at_first, left) =
        (stays.connect(&cluster, lost).await, moves.connect(&cluster, lost).await);
    cluster.until_online(&["stays", "moves"], &[]).await;

    // The agent moves. The member that it leaves notices late, and must not mark it offline.
    let _moved = moves.connect(&cluster, to).await;
    until("the log has the move", async || {
        let all = transitions(&cluster, to).await;
        if all.len() >= 3 { Ok(()) } else { Err(format!("{all:?}")) }
    })
    .await;
    drop(left);
    drop(at_first);
    cluster.until_online(&["moves"], &["stays"]).await;
    let all = transitions(&cluster, to).await;
    assert_eq!((all.len(), all.iter().filter(|t| t["online"] == false).count()), (4, 1), "{all:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_agents_of_a_killed_member_go_offline_in_soak() {
    let mut cluster = Cluster::three_with(&["--presence-expiry", "3"]).await;
    let [stays, moves] = agents(&mut cluster, ["stays", "moves"]).await;
    let lost = cluster.leader().await;
    let _left = moves.connect(&cluster, lost).await;
    cluster.until_online(&["moves"], &[]).await;
    let survivor = Listener::of(&cluster, (lost + 1) % 3);
    let scenario = async {
        let both = cluster.until_online(&["stays", "moves"], &[]);
        stays
            .connected_during(Listener::of(&cluster, lost), async {
                both.await;
                cluster.members[lost].signal(Signal::KILL);
            })
            .await;
        cluster.members[lost].wait_for_exit().await;
        cluster.until_online(&["moves"], &["stays"]).await;

        // It restarts as the same member.
        cluster.members[lost].start_again();
        let both = cluster.until_online(&["stays", "moves"], &[]);
        stays.connected_during(Listener::of(&cluster, lost), both).await;
    };
    moves.connected_during(survivor, scenario).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_and_a_removal_end_sessions_at_once_in_soak() {
    let mut cluster = Cluster::three().await;
    let [one, two] = agents(&mut cluster, ["one", "two"]).await;
    let leader = cluster.leader().await;
    let (killed, removed) = ((leader + 1) % 3, (leader + 2) % 3);
    let _streams = (one.connect(&cluster, killed).await, two.connect(&cluster, removed).await);
    cluster.until_online(&["one", "two"], &[]).await;

    // It ends its previous sessions itself, an hour before the others would expire them.
    cluster.members[killed].kill();
    cluster.members[killed].start_again();
    cluster.until_online(&["two"], &["one"]).await;
    let _back = one.connect(&cluster, killed).await;
    cluster.until_online(&["one", "two"], &[]).await;

    let name = ["founder", "m2", "m3"][removed];
    cluster.remove(leader, name).await;
    assert!(cluster.members[removed].wait_for_exit().await.success());
    cluster.until_online(&["one"], &["two"]).await;
}

/// Routes a subnet through both machines, and restarts their controller while the first is active.
async fn restart_under_routers(cluster: &mut Cluster, routers: [&Agent; 2]) {
    let _streams =
        (routers[0].connect_router(cluster).await, routers[1].connect_router(cluster).await);
    for via in ["nas", "spare"] {
        let route = json!({"prefix": "192.168.1.0/24", "via": via});
        cluster.post(0, "/tenants/acme/routes", route).await.expect(201);
    }
    cluster.until_online(&["nas", "spare"], &[]).await;
    cluster.members[0].kill();
    cluster.members[0].start_again();
}

async fn active_router(cluster: &Cluster) -> Value {
    let routes = cluster.get(0, "/tenants/acme/routes").await.expect(200).body;
    let mut routes = routes["items"].as_array().unwrap().iter();
    routes.find(|route| route["state"] != "standby").map_or(Value::Null, |it| it["via"].clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_waits_for_its_router_after_a_controller_restarts_in_soak() {
    let mut cluster = Cluster::three().await;
    let [nas, spare] = agents(&mut cluster, ["nas", "spare"]).await;
    restart_under_routers(&mut cluster, [&nas, &spare]).await;
    cluster.until_online(&[], &["spare"]).await;
    let _spare = spare.connect_router(&cluster).await;
    cluster.until_online(&["spare"], &[]).await;
    assert_eq!(active_router(&cluster).await, "nas");

    // Once it is back, its failure counts as usual.
    let before = transitions(&cluster, 0).await.len();
    let stream = nas.connect_router(&cluster).await;
    until("the log has the new session", async || {
        let all = transitions(&cluster, 0).await;
        if all.len() > before { Ok(()) } else { Err(format!("{all:?}")) }
    })
    .await;
    drop(stream);
    cluster.until_online(&["spare"], &["nas"]).await;
    assert_eq!(active_router(&cluster).await, "spare");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_does_not_return_after_a_restart_loses_its_route_in_soak() {
    let mut cluster = Cluster::three_with(&["--presence-expiry", "8"]).await;
    let [nas, spare] = agents(&mut cluster, ["nas", "spare"]).await;
    restart_under_routers(&mut cluster, [&nas, &spare]).await;
    let failover = async {
        cluster.until_online(&["spare"], &["nas"]).await;
        assert_eq!(active_router(&cluster).await, "spare");
    };
    spare.connected_during(Listener::of(&cluster, 0), failover).await;
}
