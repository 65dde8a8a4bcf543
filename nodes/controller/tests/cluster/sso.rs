//! Tests that any controller can execute any step of a login, as behind a load balancer, while the provider misbehaves.

use crate::common::{Cluster, Member, free_ports, send};
use cvlan_testkit::{
    AgentListener as _, Browser, Machine, OidcProvider, PKCE_VERIFIER, sso_start_url, until,
};
use reqwest::Method;
use serde_json::{Value, json};

const LEARNER: usize = 3;

fn origin(cluster: &Cluster, at: usize) -> String {
    format!("https://127.0.0.1:{}", cluster.members[at].ports[0])
}

/// Sends each step to the given member. The provider's `web_url` is the learner's origin.
async fn login(cluster: &Cluster, steps: [usize; 3], subject: &str) -> Result<Value, String> {
    let [start, callback, redeem] = steps.map(|at| origin(cluster, at));
    let mut browser = Browser::new(&cluster.members[0].ca_pem());
    let redirected = if steps[0] == LEARNER { "" } else { "&redirected" };
    let next = browser.get(&(sso_start_url(&start, "acme") + redirected)).await.location()?;
    assert!(next.starts_with("http://"), "straight to the provider: {next}");
    let url =
        browser.authorize(&next, subject).await?.replace(&origin(cluster, LEARNER), &callback);
    let grant = browser.get(&url).await.grant()?;
    assert!(!browser.cookies.keys().any(|name| name.starts_with("__Host-")));
    browser.redeem(&redeem, &grant, PKCE_VERIFIER).await
}

#[tokio::test(flavor = "multi_thread")]
async fn login_spans_controllers_and_a_returning_user_needs_no_leader_in_soak() {
    let idp = OidcProvider::start().await;
    let mut cluster = Cluster::three().await;
    let token = cluster.admit(0, "m4").await;
    cluster.members.push(Member::start(cluster.dir("m4"), free_ports(), Some(&token)));
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    let body = idp.request_body("corp", &origin(&cluster, LEARNER));
    cluster.post(0, "/tenants/acme/providers", body).await.expect(201);
    for at in 0..=LEARNER {
        cluster.get(at, "/tenants/acme/providers/corp").await.expect(200);
    }
    let cvlan = json!({"name": "prod", "ipv4Cidr": "10.0.0.0/24"});
    cluster.post(0, "/tenants/acme/cvlans", cvlan).await.expect(201);
    let wanted = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 2});
    let token = cluster.post(0, "/tenants/acme/tokens", wanted).await.expect(201).body;
    let (laptop, secret) = (Machine::new("laptop"), token["secret"].as_str().unwrap());
    Machine::new("web").register(&cluster.members[0], secret).await;
    let given = laptop.register(&cluster.members[0], secret).await;
    for name in ["ada", "bob"] {
        idp.set_account(name, json!({"preferred_username": name})).await;
    }

    // The last round's controller has cached a key that the provider has withdrawn.
    for (steps, offset_s) in
        [([LEARNER, 1, 2], 7200), ([0, LEARNER, 1], -7200), ([2, 0, LEARNER], 300), ([0, 1, 0], 0)]
    {
        idp.rotate_keys("ES256").await;
        idp.set_clock_offset(offset_s).await;
        let attempt = async || match login(&cluster, steps, "ada").await {
            // An election is no failure of the login.
            Err(code) if ["no_leader", "outcome_unknown"].contains(&code.as_str()) => Err(code),
            result => Ok(result),
        };
        let session = until("a leader", attempt).await.unwrap();
        for at in 0..=LEARNER {
            let request = cluster.http.get(cluster.url(at, "/me"));
            let me = send(request.bearer_auth(session["accessToken"].as_str().unwrap())).await;
            assert_eq!(me.expect(200).body["name"], "ada");
        }
    }
    assert!(!cluster.members[LEARNER].dir.join("keys/cluster").exists());

    let owner = json!({"owner": "ada"});
    cluster.write(0, Method::PATCH, "/tenants/acme/nodes/laptop", owner).await.expect(200);
    let mut browser = Browser::new(&cluster.members[0].ca_pem());
    let learner = origin(&cluster, LEARNER);
    let callback = browser.authorize(&sso_start_url(&learner, "acme"), "ada").await.unwrap();
    idp.set_down(true).await;
    for at in 0..=LEARNER {
        let response = browser.get(&callback.replace(&learner, &origin(&cluster, at))).await;
        assert_eq!(response.grant().unwrap_err(), "issuer_unreachable");
        cluster.get(at, "/tenants/acme/nodes/laptop").await.expect(200);
        let mut stream = laptop.sync(&cluster.members[at], &given.certificate).await.unwrap();
        stream.hello("").await;
        assert_eq!(stream.map().await.peers[0].name, "web", "the tunnel stays");
    }
    idp.set_down(false).await;

    let survivor = (cluster.leader().await + 1) % 3;
    cluster.get(survivor, "/tenants/acme/users/ada?consistency=linearizable").await.expect(200);
    for at in (0..3).filter(|at| *at != survivor) {
        cluster.members[at].kill();
    }
    let steps = [LEARNER, survivor, survivor];
    assert_eq!(login(&cluster, steps, "ada").await.unwrap()["user"]["name"], "ada");
    assert_eq!(login(&cluster, steps, "bob").await.unwrap_err(), "no_leader");
}
