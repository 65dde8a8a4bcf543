//! Tests check mode and the records of SSH logins, as a machine that is an SSH server sees them.

use crate::common::{Controller, PASSWORD, Session, send};
use crate::sso::Fixture;
use cvlan_runtime::base::clock::{now_ms, rfc3339};
use cvlan_testkit::{AgentListener as _, Browser, FlowReporter, PKCE_VERIFIER, sso_start_url};
use reqwest::Method;
use serde_json::{Value, json};

const VERIFY: &str = "/me/nodes/laptop/verify";
const LOGINS: &str = "/client/ssh/logins";

pub async fn add_owner<'c>(admin: &Session<'c>, name: &str, nodes: &[&str]) -> Session<'c> {
    let user = json!({"name": name, "role": "basic", "password": PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    for node in nodes {
        admin
            .patch(&format!("/tenants/acme/nodes/{node}"), json!({"owner": name}))
            .await
            .expect(200);
    }
    admin.controller.session("acme", name, PASSWORD).await
}

pub async fn set_ssh_rules(admin: &Session<'_>, rules: Value) {
    admin.patch("/tenants/acme/policy", json!({"setSsh": {"items": rules}})).await.expect(200);
}

/// The SSH logins, oldest first.
pub async fn ssh_logins(admin: &Session<'_>, filter: &str) -> Vec<String> {
    let list = admin.get(&format!("/log/logins?method=ssh{filter}")).await.expect(200).json();
    let fields = ["user", "via", "server", "account", "rule", "reason", "count"];
    let line = |it: &Value| fields.map(|field| it[field].as_str().unwrap()).join("/");
    list["items"].as_array().unwrap().iter().rev().map(line).collect()
}

/// ann owns `laptop`, and `stranger` is in another tenant.
struct Machines {
    db: FlowReporter,
    laptop: FlowReporter,
    stranger: FlowReporter,
}

impl Machines {
    async fn enrol(admin: &Session<'_>) -> Self {
        admin.acme().await;
        let token = admin.token(2).await;
        let other = crate::app_protocol::create_network(admin, "other").await;
        let machines = Self {
            db: FlowReporter::enrol(admin.controller, &token, "db").await,
            laptop: FlowReporter::enrol(admin.controller, &token, "laptop").await,
            stranger: FlowReporter::enrol(admin.controller, &other, "stranger").await,
        };
        add_owner(admin, "ann", &["laptop"]).await;
        machines
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_passes_once_its_owner_confirms_it_and_not_after_a_revert() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let Machines { db, laptop, stranger } = Machines::enrol(&admin).await;
    let rule =
        json!({"name": "prod", "from": ["any"], "to": ["any"], "as": ["root"], "check": "12h"});
    set_ssh_rules(&admin, json!([rule])).await;
    let check = async |server: &FlowReporter, source: &FlowReporter| {
        let request = json!({"sourceId": source.id.text()});
        server.post_json(&controller, "/client/ssh/check", &request).await.1
    };

    let refused = check(&db, &laptop).await;
    let link = format!("/#/verify?node={}&tenant=acme\n", laptop.id);
    assert!(refused["banner"].as_str().unwrap().ends_with(&link), "{refused}");
    assert_eq!(refused["passedRules"], json!([]));
    assert!(check(&laptop, &db).await["banner"].as_str().unwrap().contains("has no owner"));

    admin.post(VERIFY, json!({})).await.expect(403);
    admin.api_key("acme", "ci", "tenantadmin").await.post(VERIFY, json!({})).await.expect(403);
    let ann = controller.session("acme", "ann", PASSWORD).await;
    assert!(ann.post(VERIFY, json!({})).await.expect(200).json()["verifiedAt"].is_string());
    assert_eq!(check(&db, &laptop).await, json!({"passedRules": ["prod"], "banner": ""}));
    for (server, source) in [(&stranger, &laptop), (&db, &stranger), (&laptop, &laptop)] {
        assert_eq!(check(server, source).await, json!({"passedRules": [], "banner": ""}));
    }

    let deleted = admin.delete("/tenants/acme/nodes/laptop").await.expect(204);
    let seq = deleted.header("cvlan-checkpoint").rsplit('.').next().unwrap();
    admin
        .post("/tenants/acme/revert", json!({"event": seq, "undoRevocations": ["all"]}))
        .await
        .expect(200);
    assert_eq!(check(&db, &laptop).await, refused);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_sign_on_counts_from_the_providers_authentication_also_after_a_refresh() {
    let f = Fixture::new().await;
    f.login("ada-id").await.unwrap();
    FlowReporter::enrol(&f.controller, &f.admin().token(1).await, "laptop").await;
    f.admin().patch("/tenants/acme/nodes/laptop", json!({"owner": "ada"})).await.expect(200);
    let origin = f.controller.url("");
    let start = format!("{}&fresh=true", sso_start_url(&origin, "acme"));
    let mut browser = Browser::new(&f.controller.ca_pem());
    assert!(browser.get(&start).await.location().unwrap().contains("prompt=login"));

    for (claims, status) in [
        (json!({}), 200),
        (json!({"auth_time": now_ms() / 1000 - 600}), 403),
        (json!({"auth_time": null}), 403),
    ] {
        f.idp.configure(json!({"idToken": claims})).await;
        let callback = browser.authorize(&start, "ada-id").await.unwrap();
        let grant = browser.get(&callback).await.grant().unwrap();
        let login = browser.redeem(&origin, &grant, PKCE_VERIFIER).await.unwrap();
        let refresh = f.controller.request(Method::POST, "/api/v1/auth/refresh");
        let refreshed = send(refresh.json(&json!({"refreshToken": login["refreshToken"]}))).await;
        for tokens in [login, refreshed.expect(200).json()] {
            let response = f.session(&tokens).post(VERIFY, json!({})).await.expect(status);
            assert_eq!(response.text.contains("login_too_old"), status == 403);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_get_names_from_their_tenant_and_count_once_also_after_a_restart() {
    let controller = Controller::new().await;
    let Machines { db, laptop, stranger } = Machines::enrol(&controller.admin().await).await;
    let start_ms = now_ms() - 60_000;
    let attempt = |n: u64, source: &FlowReporter, account: &str, refusal: &str| {
        json!({
            "id": format!("00000000-0000-4000-8000-{n:012}"), "at": rfc3339(start_ms + n * 1000),
            "sourceId": source.id.text(), "address": "10.0.0.3", "account": account, "rule": "ops", "refusal": refusal,
        })
    };
    let first =
        json!({"attempts": [attempt(1, &laptop, "deploy", ""), attempt(2, &stranger, "git", "")]});
    for server in [&stranger, &db, &db] {
        assert_eq!(server.post_json(&controller, LOGINS, &first).await.0, 204);
    }

    let controller = controller.restart().await;
    let admin = controller.admin().await;
    admin.delete("/tenants/acme/nodes/laptop").await.expect(204);
    admin.delete("/tenants/acme/users/ann").await.expect(204);
    let late = attempt(3, &laptop, "root", "check_required");
    for (report, status) in [
        (first, 204),
        (json!({"attempts": [late]}), 204),
        (json!({"attempts": vec![late; 101]}), 400),
        (json!({"attempts": [{"id": "7"}]}), 400),
    ] {
        assert_eq!(db.post_json(&controller, LOGINS, &report).await.0, status);
    }

    let all = [
        "ann/laptop/db/deploy/ops//1",
        "//db/git/ops//1",
        "ann/laptop/db/root/ops/check_required/1",
    ];
    for (filter, expected) in [
        ("&tenant=acme", &all[..]),
        ("&server=db&rule=ops", &all[..]),
        ("&via=laptop&result=success", &all[..1]),
        ("&account=root", &all[2..]),
        ("&rule=other", &[]),
        ("&tenant=other&account=deploy", &["//stranger/deploy/ops//1"]),
    ] {
        assert_eq!(ssh_logins(&admin, filter).await, expected, "{filter}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_checks_understand_own_name() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let Machines { db, laptop, .. } = Machines::enrol(&admin).await;
    let rule =
        json!({"name": "team", "from": ["any"], "to": ["any"], "as": ["own-name"], "check": "1h"});
    set_ssh_rules(&admin, json!([rule])).await;
    for (query, verdict, text) in [
        ("from=laptop&to=db&ssh=ann", "check", r#""as":["own-name"]"#),
        ("from=laptop&to=db&ssh=own-name", "check", "team"),
        ("from=laptop&to=db&ssh=bob", "deny", r#""rules":[]"#),
        ("from=db&to=laptop&ssh=ann", "deny", "gives db no account, because it has no owner"),
    ] {
        let found =
            admin.get(&format!("/tenants/acme/policy/explain?{query}")).await.expect(200).json();
        assert!(
            found["verdict"] == verdict && found.to_string().contains(text),
            "{query}: {found}"
        );
    }

    let ann = controller.session("acme", "ann", PASSWORD).await;
    ann.post(VERIFY, json!({})).await.expect(200);
    let request = json!({"sourceId": laptop.id.text()});
    let (_, check) = db.post_json(&controller, "/client/ssh/check", &request).await;
    assert_eq!(check["passedRules"], json!(["team"]));
}
