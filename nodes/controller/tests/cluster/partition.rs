//! Tests where a controller whose log has stalled sends its machines.

use crate::common::{Cluster, Member, free_ports, voters};
use crate::presence::agents;
use cvlan_proto::v1::sync_frame::Frame;
use cvlan_testkit::{AgentListener as _, Sync};
use reqwest::Method;
use serde_json::json;
use std::time::Duration;

/// The kit sets another value, with which no test waits long enough for a redirect.
const DEFAULT_EXPIRY: [&str; 2] = ["--presence-expiry", "60"];

/// Returns the indexes of the members that the next redirect names, in its order.
async fn redirect(cluster: &Cluster, stream: &mut Sync) -> Vec<usize> {
    let index = |url: &String| {
        let has_url = |it: &Member| *url == format!("https://{}", it.node_address());
        cluster.members.iter().position(has_url).unwrap()
    };
    loop {
        match stream.next().await {
            Some(Frame::Redirect(redirect)) => return redirect.urls.iter().map(index).collect(),
            Some(Frame::Bye(_)) | None => panic!("the stream ended without a redirect"),
            Some(_) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_member_redirects_each_agent_once_in_soak() {
    let mut cluster = Cluster::three_with(&["--presence-expiry", "20"]).await;
    let [early, late] = agents(&mut cluster, ["early", "late"]).await;
    cluster.members[1].kill();
    cluster.members[2].kill();

    // The second agent connects only after the first was redirected.
    let mut returned = Vec::new();
    for agent in [early, late] {
        let order = redirect(&cluster, &mut agent.connect(&cluster, 0).await).await;
        assert!(order == [1, 2, 0] || order == [2, 1, 0], "{order:?}");
        returned.push(agent.connect(&cluster, 0).await);
    }
    for stream in &mut returned {
        // Real time: nothing may arrive, and a pause cannot cause a frame.
        let again = tokio::time::timeout(Duration::from_secs(3), redirect(&cluster, stream)).await;
        assert!(again.is_err(), "an agent that has returned stays");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_isolated_members_of_five_send_no_agent_to_each_other_in_soak() {
    let mut cluster = Cluster::three_with(&DEFAULT_EXPIRY).await;
    for name in ["m4", "m5"] {
        let token = cluster.admit(0, name).await;
        let member = Member::start(cluster.dir(name), free_ports(), Some(&token));
        cluster.members.push(member);
    }
    cluster.until("there are five voters", |list| voters(list) == 5).await;
    let agents = agents(&mut cluster, ["at-leader", "at-follower"]).await;

    // The founder is the leader, and still sends heartbeats to its follower.
    cluster.members[2..].iter_mut().for_each(Member::kill);
    for (at, agent) in agents.iter().enumerate() {
        let mut order = redirect(&cluster, &mut agent.connect(&cluster, at).await).await;
        assert_eq!(order.pop(), Some(at), "without a majority the agent returns");
        order.sort_unstable();
        assert_eq!(order, [2, 3, 4]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_moves_no_agent() {
    let mut cluster = Cluster::three_with(&DEFAULT_EXPIRY).await;
    let [agent, _] = agents(&mut cluster, ["agent", "peer"]).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let mut stream = agent.connect(&cluster, follower).await;
    cluster.until_online(&["agent"], &[]).await;

    cluster.members[leader].kill();
    let (path, disable) = ("/tenants/acme/nodes/peer", json!({"status": "disabled"}));
    cluster.write(follower, Method::PATCH, path, disable).await.expect(200);
    loop {
        match stream.next().await {
            Some(Frame::Delta(delta)) if !delta.removed.is_empty() => break,
            end @ (Some(Frame::Redirect(_) | Frame::Bye(_)) | None) => panic!("{end:?}"),
            Some(_) => {}
        }
    }
}
