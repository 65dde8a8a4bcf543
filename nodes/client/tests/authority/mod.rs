//! A real controller rotates its certificate authority, and the machine follows.

use crate::{Agent, plane, run, status};
use cvlan_client::ctrl::status::Status;
use cvlan_link::store::Store;
use cvlan_testkit::{AgentListener as _, Member, announced, http_client, until};
use serde_json::{Value, json};
use std::path::Path;

struct People<'a> {
    member: &'a Member,
    token: String,
}

impl People<'_> {
    /// Every request trusts the current signing authority.
    async fn ask(&self, path: &str, body: Option<Value>) -> (u16, Value) {
        let http = http_client(&self.member.ca_pem());
        let url = format!("https://127.0.0.1:{}/api/v1{path}", self.member.ports[0]);
        let request = match &body {
            Some(body) => http.post(url).json(body),
            None => http.get(url),
        };
        let answer = request.bearer_auth(&self.token).send().await.unwrap();
        let (status, text) = (answer.status().as_u16(), answer.text().await.unwrap());
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    async fn done(&self, path: &str, body: Value) -> Value {
        let (status, answer) = self.ask(path, Some(body)).await;
        assert!(status < 300, "{path}: {status} {answer}");
        answer
    }

    async fn machine_token(&self) -> String {
        let wanted = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 1});
        let made = self.done("/tenants/acme/tokens", wanted).await;
        made["secret"].as_str().unwrap().to_owned()
    }

    /// Waits until `count` nodes still need the former authority.
    async fn until_needed_by(&self, count: u64) {
        let look = async || match self.ask("/cluster/ca", None).await.1 {
            body if body["waitingCount"] == count => Ok(()),
            body => Err(body.to_string()),
        };
        until(&format!("{count} need the former authority"), look).await;
    }
}

async fn until_connected(folder: &Path) -> Status {
    let look = async || {
        let shown = status(folder).await;
        if shown.connected { Ok(shown) } else { Err(shown.to_string()) }
    };
    until("the machine is connected", look).await
}

/// Waits until the machine has saved the certificate that the controller signed for it.
async fn until_renewed(folder: &Path) {
    let check = async || {
        let store = Store::open_to_read(&folder.join("state")).unwrap().unwrap();
        match store.authority_untold().unwrap() {
            None => Ok(()),
            Some(pin) => Err(format!("it has no certificate of {pin:?}")),
        }
    };
    until("the machine has saved its certificate", check).await;
}

#[test]
fn a_machine_follows_another_certificate_authority_and_recovers_from_missing_one_at_scale() {
    run(async {
        let folder = tempfile::tempdir().unwrap();
        let mut member =
            Member::on_free_ports(&folder.path().join("controller"), None, &[]).unwrap();
        let password = announced(&member.lines, "superadmin     admin").unwrap();
        let mut people = People { member: &member, token: String::new() };
        let admin = json!({"name": "admin", "password": password});
        let session = people.done("/auth/login", admin).await;
        people.token = session["accessToken"].as_str().unwrap().to_owned();
        people.done("/tenants", json!({"slug": "acme"})).await;
        people.done("/tenants/acme/cvlans", json!({"name": "prod"})).await;
        let mut requests = plane(folder.path().join("cvland.sock"));
        tokio::spawn(async move { while requests.recv().await.is_some() {} });
        let agent = Agent::start(folder.path(), Some(&people.machine_token().await));
        let node = until_connected(folder.path()).await.node_id;

        // The machine is killed before it learns of the new authority.
        drop(agent);
        people.done("/cluster/ca", Value::Null).await;
        people.until_needed_by(1).await;
        let agent = Agent::start(folder.path(), None);
        people.until_needed_by(0).await;
        until_renewed(folder.path()).await;
        people.done("/cluster/ca/retire", json!({})).await;
        // The next rotation happens right after the machine's renewal.
        people.done("/cluster/ca", Value::Null).await;
        let token = people.token;
        // The machine learns of it when it reconnects. Otherwise the next heartbeat announces it.
        if std::env::var_os("CVLAN_SOAK").is_none() {
            member.kill();
            member.again();
        } else {
            // Real time: this is the longest heartbeat interval, and the wait below follows it.
            tokio::time::sleep(std::time::Duration::from_secs(50)).await;
        }
        let people = People { member: &member, token };
        people.until_needed_by(0).await;
        until_renewed(folder.path()).await;
        people.done("/cluster/ca/retire", json!({})).await;
        let token = people.token.clone();
        member.kill();
        member.again();
        let people = People { member: &member, token };
        drop(agent);
        let agent = Agent::start(folder.path(), None);
        assert_eq!(until_connected(folder.path()).await.node_id, node);

        // The machine is offline during the next rotation, and while the authority that it knows is
        // retired.
        drop(agent);
        people.done("/cluster/ca", Value::Null).await;
        people.until_needed_by(1).await;
        let (refused, problem) = people.ask("/cluster/ca/retire", Some(json!({}))).await;
        assert_eq!((refused, &problem["code"]), (409, &json!("ca_needed")));
        people.done("/cluster/ca/retire", json!({"force": true})).await;
        let agent = Agent::start(folder.path(), None);
        let look = async || {
            let shown = status(folder.path()).await;
            let error = format!("{} {:?}", shown.error, shown.warnings);
            if error.contains("CA that is pinned") { Ok(()) } else { Err(error) }
        };
        until("the machine says what is wrong", look).await;
        drop(agent);
        let _agent = Agent::start(folder.path(), Some(&people.machine_token().await));
        assert_eq!(until_connected(folder.path()).await.node_id, node, "the same node");
    });
}
