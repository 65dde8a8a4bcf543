//! Tests the SSH policy and the delegated checks of apps, with our own client.

use crate::app_protocol::{JoinedApp, create_network, next_with};
use crate::common::{Controller, Session};
use crate::ssh_check::{add_owner, set_ssh_rules, ssh_logins};
use cvlan_runtime::base::clock::{now_ms, rfc3339};
use cvlan_testkit::until;
use serde_json::{Value, json};

const HOST_KEY: &str = "ssh-ed25519 AAAA";

impl JoinedApp {
    async fn run_ssh(&self, version: &str) {
        let keys = [HOST_KEY, "ssh-rsa AAAA\n* ssh-rsa BBBB", &"A".repeat(2_000)];
        let report =
            json!({"OmitPeers": true, "Hostinfo": {"IPNVersion": version, "sshHostKeys": keys}});
        self.client.post("/machine/map", report).await.unwrap();
    }

    fn address(&self) -> &str {
        self.first["Node"]["Addresses"][0].as_str().unwrap().trim_end_matches("/32")
    }

    async fn next_ssh_rules(&mut self) -> Vec<Value> {
        next_with(&mut self.map, "SSHPolicy").await["SSHPolicy"]["rules"]
            .as_array()
            .unwrap()
            .clone()
    }

    /// The IPv4 sources of all rules in the next policy.
    async fn next_ssh_sources(&mut self) -> Vec<String> {
        let rules = self.next_ssh_rules().await;
        let principals = rules.iter().flat_map(|rule| rule["principals"].as_array().unwrap());
        let addresses = principals.map(|it| it["nodeIP"].as_str().unwrap().to_owned());
        addresses.filter(|it| it.contains('.')).collect()
    }
}

/// Returns `wiki`, which runs Tailscale SSH, and `laptop`.
async fn join_both(admin: &Session<'_>) -> [JoinedApp; 2] {
    let token = create_network(admin, "acme").await;
    let mut wiki = JoinedApp::new(admin.controller, &token, "wiki").await;
    let laptop = JoinedApp::new(admin.controller, &token, "laptop").await;
    wiki.run_ssh("1.102.5-t1").await;
    let warned = next_with(&mut wiki.map, "no SSH rule").await;
    assert!(warned["SSHPolicy"].is_null() && wiki.first["SSHPolicy"].is_null());
    [wiki, laptop]
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apps_ssh_policy_follows_every_grant_and_revocation() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [mut wiki, mut laptop] = join_both(&admin).await;
    let peer = next_with(&mut laptop.map, "sshHostKeys").await;
    assert_eq!(peer["PeersChanged"][0]["Hostinfo"]["sshHostKeys"], json!([HOST_KEY]));
    for (name, server) in [("wiki", "on"), ("laptop", "off")] {
        until("the app's SSH state", async || {
            let ssh = admin.get(&format!("/tenants/acme/nodes/{name}")).await.json()["ssh"].clone();
            let is_shown = ssh["server"] == server && ssh["source"] == "shared";
            if is_shown { Ok(()) } else { Err(ssh.to_string()) }
        })
        .await;
    }

    add_owner(&admin, "ann", &["laptop"]).await;
    admin.post("/tenants/acme/groups", json!({"name": "ops"})).await.expect(201);
    let rules = json!([
        {"name": "ops", "from": ["tag:ops", "group:ops"], "to": ["any"], "as": ["root"]},
        {"name": "own", "from": ["any"], "to": ["same-user"], "as": ["non-root"]},
    ]);
    set_ssh_rules(&admin, rules).await;
    let id = admin.get("/tenants/acme/nodes/laptop").await.json()["id"].clone();
    let node = format!("nodes/{}", id.as_str().unwrap());
    for (path, change, is_allowed) in [
        (&*node, json!({"tags": ["ops"]}), true),
        ("users/ann", json!({"disabled": true}), false),
        ("users/ann", json!({"disabled": false}), true),
        ("nodes/wiki", json!({"status": "disabled"}), false),
        ("nodes/wiki", json!({"status": "active"}), true),
        (&*node, json!({"tags": []}), false),
        ("groups/ops", json!({"addUsers": ["ann"]}), true),
        ("groups/ops", json!({"removeUsers": ["ann"]}), false),
        ("nodes/wiki", json!({"owner": "ann"}), true),
        ("policy", json!({"removeSsh": ["own"]}), false),
    ] {
        admin.patch(&format!("/tenants/acme/{path}"), change.clone()).await.expect(200);
        let expected = Vec::from_iter(is_allowed.then(|| laptop.address()));
        assert_eq!(wiki.next_ssh_sources().await, expected, "{path} {change}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_app_gets_no_wildcard_and_an_expired_rule_is_withdrawn() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [mut wiki, _laptop] = join_both(&admin).await;
    let mut rule = json!({"name": "ops", "from": ["any"], "to": ["any"], "as": ["git", "non-root", "own-name"]});
    rule["until"] = rfc3339(now_ms() + 3_600_000).into();
    set_ssh_rules(&admin, json!([rule])).await;
    let rules = wiki.next_ssh_rules().await;
    assert_eq!(rules[0]["sshUsers"], json!({"*": "=", "root": ""}));
    assert!(rules.iter().all(|it| it["ruleExpires"].is_string()));

    wiki.run_ssh("1.80.3").await;
    let rules = wiki.next_ssh_rules().await;
    assert_eq!((rules.len(), &rules[0]["sshUsers"]), (1, &json!({"git": "git"})));

    until("the rule arrives before its expiry", async || {
        rule["until"] = rfc3339(now_ms() + 2_000).into();
        let response =
            admin.patch("/tenants/acme/policy", json!({"setSsh": {"items": [rule]}})).await;
        if response.status == 200 { Ok(()) } else { Err(response.text) }
    })
    .await;
    next_with(&mut wiki.map, r#""SSHPolicy":{"rules":[]}"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_server_gets_a_delegated_decision_and_each_is_recorded() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [mut wiki, laptop] = join_both(&admin).await;
    let ann = add_owner(&admin, "ann", &["laptop"]).await;
    let rules = json!([
        {"name": "checked", "from": ["any"], "to": ["any"], "as": ["root", "non-root"], "check": "1h"},
        {"name": "plain", "from": ["any"], "to": ["any"], "as": ["git"]},
    ]);
    set_ssh_rules(&admin, rules).await;
    let [plain, non_root, named]: [Value; 3] = wiki.next_ssh_rules().await.try_into().unwrap();
    assert_eq!(plain["action"]["accept"], true);
    let ask = async |caller: &JoinedApp, rule: &Value, account: &str| {
        let url = rule["action"]["holdAndDelegate"].as_str().unwrap();
        let url = url.replace("$SRC_NODE_ID", &laptop.first["Node"]["ID"].to_string());
        let url = url.replace("$SRC_NODE_IP", laptop.address()).replace("$LOCAL_USER", account);
        caller.client.get(&url).await.unwrap()
    };

    let refused = ask(&wiki, &named, "root").await;
    assert!(refused["reject"] == true && refused["message"].to_string().contains("/#/verify?"));
    ann.post("/me/nodes/laptop/verify", json!({})).await.expect(200);
    assert_eq!(ask(&wiki, &non_root, "deploy").await["accept"], true);
    assert_eq!(ask(&wiki, &named, "toor").await["reject"], true);
    assert_eq!(ask(&laptop, &named, "root").await["reject"], true);

    let mut logins = ssh_logins(&admin, "").await;
    logins.sort();
    let expected = ["deploy/checked/", "root/checked/check_required", "toor//account_not_allowed"];
    assert_eq!(logins, expected.map(|it| format!("ann/laptop/wiki/{it}/1")));
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_reports_that_an_app_ignores_own_name() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let _apps = join_both(&admin).await;
    add_owner(&admin, "ann", &["laptop"]).await;
    let rule = json!({"name": "team", "from": ["any"], "to": ["any"], "as": ["own-name"]});
    set_ssh_rules(&admin, json!([rule])).await;

    let found = admin.get("/tenants/acme/policy/explain?from=laptop&to=wiki&ssh=ann").await.json();
    assert_eq!(found["verdict"], "deny");
    assert!(
        found["warnings"].to_string().contains("wiki refuses logins with `as: [own-name]`"),
        "{found}"
    );
}
