//! A real controller rotates its certificate authority, and the machine follows.

use crate::{Agent, fake_data_daemon, run, status};
use cvlan_client::ctrl::status::Status;
use cvlan_link::store::Store;
use cvlan_testkit::{AgentListener as _, Member, announced, http_client, until};
use serde_json::{Value, json};
use std::path::Path;

struct AdminClient<'a> {
    member: &'a Member,
    token: String,
}

impl AdminClient<'_> {
    /// Every request trusts the current signing authority.
    async fn request(&self, path: &str, body: Option<Value>) -> (u16, Value) {
        let http = http_client(&self.member.ca_pem());
        let url = format!("https://127.0.0.1:{}/api/v1{path}", self.member.ports[0]);
        let request = match &body {
            Some(body) => http.post(url).json(body),
            None => http.get(url),
        };
        let response = request.bearer_auth(&self.token).send().await.unwrap();
        let (status, text) = (response.status().as_u16(), response.text().await.unwrap());
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    async fn post_ok(&self, path: &str, body: Value) -> Value {
        let (status, response) = self.request(path, Some(body)).await;
        assert!(status < 300, "{path}: {status} {response}");
        response
    }

    async fn machine_token(&self) -> String {
        let wanted = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 1});
        let made = self.post_ok("/tenants/acme/tokens", wanted).await;
        made["secret"].as_str().unwrap().to_owned()
    }

    /// Waits until `count` nodes still need the previous CA.
    async fn until_needed_by(&self, count: u64) {
        let check = async || match self.request("/cluster/ca", None).await.1 {
            body if body["waitingCount"] == count => Ok(()),
            body => Err(body.to_string()),
        };
        until(&format!("{count} need the previous CA"), check).await;
    }
}

async fn until_connected(dir: &Path) -> Status {
    let check = async || {
        let shown = status(dir).await;
        if shown.connected { Ok(shown) } else { Err(shown.to_string()) }
    };
    until("the machine is connected", check).await
}

/// Waits until the machine has saved the certificate that the controller signed for it.
async fn until_renewed(dir: &Path) {
    let check = async || {
        let store = Store::open_read_only(&dir.join("state")).unwrap().unwrap();
        match store.unreported_authority().unwrap() {
            None => Ok(()),
            Some(pin) => Err(format!("it has no certificate of {pin:?}")),
        }
    };
    until("the machine has saved its certificate", check).await;
}

#[test]
fn machine_follows_ca_rotation_and_recovers_from_missed_one_at_scale() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut member = Member::on_free_ports(&dir.path().join("controller"), None, &[]).unwrap();
        let password = announced(&member.lines, "superadmin     admin").unwrap();
        let mut admin_url = AdminClient { member: &member, token: String::new() };
        let admin = json!({"name": "admin", "password": password});
        let session = admin_url.post_ok("/auth/login", admin).await;
        admin_url.token = session["accessToken"].as_str().unwrap().to_owned();
        admin_url.post_ok("/tenants", json!({"slug": "acme"})).await;
        admin_url.post_ok("/tenants/acme/cvlans", json!({"name": "prod"})).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        tokio::spawn(async move { while requests.recv().await.is_some() {} });
        let agent = Agent::start(dir.path(), Some(&admin_url.machine_token().await));
        let node = until_connected(dir.path()).await.node_id;

        // The machine is killed before it learns of the new authority.
        drop(agent);
        admin_url.post_ok("/cluster/ca", Value::Null).await;
        admin_url.until_needed_by(1).await;
        let agent = Agent::start(dir.path(), None);
        admin_url.until_needed_by(0).await;
        until_renewed(dir.path()).await;
        admin_url.post_ok("/cluster/ca/retire", json!({})).await;
        // The next rotation happens right after the machine's renewal.
        admin_url.post_ok("/cluster/ca", Value::Null).await;
        let token = admin_url.token;
        // The machine learns of it when it reconnects. Otherwise the next heartbeat announces it.
        if std::env::var_os("CVLAN_SOAK").is_none() {
            member.kill();
            member.start_again();
        } else {
            // Real time: this is the longest heartbeat interval, and the wait below follows it.
            tokio::time::sleep(std::time::Duration::from_secs(50)).await;
        }
        let admin_url = AdminClient { member: &member, token };
        admin_url.until_needed_by(0).await;
        until_renewed(dir.path()).await;
        admin_url.post_ok("/cluster/ca/retire", json!({})).await;
        let token = admin_url.token.clone();
        member.kill();
        member.start_again();
        let admin_url = AdminClient { member: &member, token };
        drop(agent);
        let agent = Agent::start(dir.path(), None);
        assert_eq!(until_connected(dir.path()).await.node_id, node);

        // The machine is offline during the next rotation, and while the authority that it knows is
        // retired.
        drop(agent);
        admin_url.post_ok("/cluster/ca", Value::Null).await;
        admin_url.until_needed_by(1).await;
        let (refused, problem) = admin_url.request("/cluster/ca/retire", Some(json!({}))).await;
        assert_eq!((refused, &problem["code"]), (409, &json!("ca_needed")));
        admin_url.post_ok("/cluster/ca/retire", json!({"force": true})).await;
        let agent = Agent::start(dir.path(), None);
        let check = async || {
            let shown = status(dir.path()).await;
            let error = format!("{} {:?}", shown.error, shown.warnings);
            if error.contains("a certificate from the pinned CA") { Ok(()) } else { Err(error) }
        };
        until("the machine reports the error", check).await;
        drop(agent);
        let _agent = Agent::start(dir.path(), Some(&admin_url.machine_token().await));
        assert_eq!(until_connected(dir.path()).await.node_id, node, "the same node");
    });
}
