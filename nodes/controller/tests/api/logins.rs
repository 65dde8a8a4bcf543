//! Tests the record of logins: every method, its queries, tenants, restarts and the process log.

use crate::common::{Controller, PASSWORD, Response, Session, http_client, options, send};
use crate::{app_protocol, sso, trust};
use cvlan_controller::process::start::Options;
use cvlan_runtime::http::proxied::TrustedProxies;
use cvlan_runtime::service::observations::shared_store::DIR;
use cvlan_testkit::credentials::OfflineIssuer;
use cvlan_testkit::{Member, free_ports, until_true};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A password that was typed into the wrong field.
const MISTYPED: &str = "hunter2-hunter2";

/// Reads all pages, and sums equal attempts, because a new hour may split their record.
pub async fn totals(session: &Session<'_>, query: &str) -> Vec<String> {
    let mut sums = BTreeMap::<String, u64>::new();
    let mut cursor = String::new();
    loop {
        let page =
            session.get(&format!("/log/logins?limit=2{cursor}&{query}")).await.expect(200).json();
        for item in page["items"].as_array().unwrap() {
            let text = |field: &str| item[field].as_str().unwrap();
            let fields =
                ["tenant", "user", "address", "method", "result", "reason", "via"].map(text);
            *sums.entry(fields.join(",")).or_default() += text("count").parse::<u64>().unwrap();
        }
        match page["nextCursor"].as_str().unwrap() {
            "" => return sums.iter().map(|(fields, count)| format!("{fields}: {count}")).collect(),
            next => cursor = format!("&cursor={next}"),
        }
    }
}

async fn create_user(admin: &Session<'_>, tenant: &str, name: &str, role: &str) {
    let user = json!({"name": name, "role": role, "password": PASSWORD});
    admin.post(&format!("/tenants/{tenant}/users"), user).await.expect(201);
}

async fn guess(controller: &Controller, tenant: &str, name: &str) -> Response {
    let body = json!({"tenant": tenant, "name": name, "password": "wrong"});
    let request = controller.request(Method::POST, "/api/v1/auth/login").json(&body);
    send(request.header("x-forwarded-for", "203.0.113.9")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn guesses_behind_a_proxy_are_recorded_beside_the_log_and_survive_a_restart() {
    let proxies = || TrustedProxies::parse(&["127.0.0.0/8".to_owned()]).unwrap();
    let controller =
        Controller::with(|dir| Options { trusted_proxies: proxies(), ..options(dir) }).await;
    let admin = controller.admin().await;
    admin.acme().await;
    create_user(&admin, "acme", "ann", "basic").await;

    let seq = controller.seq();
    for status in [401, 401, 401, 401, 401, 429, 429] {
        guess(&controller, "acme", "ann").await.expect(status);
    }
    guess(&controller, "acme", MISTYPED).await.expect(401);
    guess(&controller, MISTYPED, "admin").await.expect(401);
    assert_eq!(controller.seq(), seq);
    assert!(
        controller
            .metrics()
            .contains("cvlan_logins_total{method=\"password\",result=\"locked\"} 3")
    );

    let all = [
        ",,203.0.113.9,password,refused,login_failed,: 1",
        ",admin,127.0.0.1,password,success,,: 1",
        "acme,,203.0.113.9,password,refused,login_failed,: 1",
        "acme,ann,203.0.113.9,password,locked,login_failed,: 1",
        "acme,ann,203.0.113.9,password,locked,login_locked,: 2",
        "acme,ann,203.0.113.9,password,refused,login_failed,: 4",
    ];
    assert_eq!(totals(&admin, "").await, all);

    let Session { token, refresh, .. } = admin;
    let controller = controller.restart().await;
    let admin = Session { controller: &controller, token, refresh };
    for (query, rows) in [
        ("since=1h", 0..6),
        ("until=1h", 0..0),
        ("user=ann", 3..6),
        ("tenant=acme&result=failed", 2..6),
        ("result=locked", 3..5),
        ("result=success", 1..2),
        ("address=127.0.0.0/8", 1..2),
        ("method=sso", 0..0),
    ] {
        assert_eq!(totals(&admin, query).await, all[rows], "{query}");
    }
    for query in ["address=x", "method=x", "result=x", "since=x", "cursor=x", "limit=0"] {
        admin.get(&format!("/log/logins?{query}")).await.expect(400);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_wait_in_memory_while_the_store_fails() {
    let block_store = |data: &std::path::Path| {
        std::fs::rename(data.join(DIR), data.join("moved")).unwrap();
        std::fs::write(data.join(DIR), "not a directory").unwrap();
        options(data)
    };
    let controller = Controller::new().await.restart_with(block_store).await;
    controller.admin().await;
    controller.admin().await;
    let admin = controller.admin().await;

    let expected = [",admin,127.0.0.1,password,success,,: 3"];
    assert_eq!(totals(&admin, "").await, expected);
    assert!(admin.get("/log/logins").await.text.contains("3 records only in memory"));

    std::fs::remove_file(controller.dir.path().join(DIR)).unwrap();
    until_true("the records are stored", || {
        controller.metrics().contains("cvlan_logins_unstored 0")
    })
    .await;
    assert_eq!(totals(&admin, "").await, expected);
    assert_eq!(admin.get("/log/logins").await.json()["warnings"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_only_its_own_logins() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let other = admin.post("/tenants", json!({"slug": "other"})).await.expect(201).json();
    create_user(&admin, "acme", "ann", "tenantadmin").await;
    create_user(&admin, "other", "ann", "basic").await;
    let ours = controller.session("acme", "ann", PASSWORD).await;
    let theirs = controller.session("other", "ann", PASSWORD).await;
    guess(&controller, "other", "ann").await.expect(401);

    assert_eq!(totals(&ours, "").await, ["acme,ann,127.0.0.1,password,success,,: 1"]);
    for tenant in
        ["other", other["id"].as_str().unwrap(), "nowhere", &uuid::Uuid::nil().to_string()]
    {
        ours.get(&format!("/log/logins?tenant={tenant}")).await.problem(404, "tenant_not_found");
    }
    theirs.get("/log/logins").await.problem(403, "forbidden");

    // Without a trusted proxy, the header does not set the address.
    assert_eq!(
        totals(&admin, "result=failed").await,
        ["other,ann,127.0.0.1,password,refused,login_failed,: 1"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn single_sign_on_is_recorded_once_with_its_provider() {
    let fixture = sso::Fixture::new().await;
    let admin = fixture.admin();
    fixture.login("ada-id").await.unwrap();
    admin.patch("/tenants/acme/users/ada", json!({"disabled": true})).await.expect(200);
    fixture.login("ada-id").await.unwrap_err();
    admin.get("/auth/callback/acme/corp?state=x").await.expect(400);

    let expected = [
        ",,127.0.0.1,sso,refused,login_expired,: 1",
        "acme,ada,127.0.0.1,sso,refused,user_disabled,corp: 1",
        "acme,ada,127.0.0.1,sso,success,,corp: 1",
    ];
    assert_eq!(totals(&admin, "method=sso").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trust_is_recorded_with_the_cause_that_its_response_conceals() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let jwt = OfflineIssuer::new(1).mint(trust::create(&admin, trust::trust("ci")).await);
    for (name, jwt, status) in [("ci", &*jwt, 200), ("ci", "x", 401), (MISTYPED, &jwt, 401)] {
        trust::exchange(&controller, "acme", name, jwt).await.expect(status);
    }

    let expected = [
        "acme,,127.0.0.1,trust,refused,exchange_refused,: 1",
        "acme,ci,127.0.0.1,trust,refused,subject_token_invalid,: 1",
        "acme,ci,127.0.0.1,trust,success,,: 1",
    ];
    assert_eq!(totals(&admin, "method=trust").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_is_recorded_when_it_logs_in_and_not_when_it_reconnects() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let token = app_protocol::create_network(&admin, "acme").await;
    let server = app_protocol::connect(&controller).await.unwrap();
    server.register(MISTYPED, "server").await.unwrap_err();
    for _ in 0..2 {
        server.register(&token, "server").await.unwrap();
    }

    create_user(&admin, "acme", "ann", "basic").await;
    admin.patch("/tenants/acme/cvlans/office", json!({"selfService": true})).await.expect(200);
    let ann = controller.session("acme", "ann", PASSWORD).await;
    let phone = app_protocol::connect(&controller).await.unwrap();
    let started: Value = phone.register("", "phone").await.unwrap();
    let (_, ticket) = started["AuthURL"].as_str().unwrap().split_once("ticket=").unwrap();
    ann.post(&format!("/me/app-logins/{ticket}"), json!({"cvlan": "office"})).await.expect(200);

    let expected = [
        ",,127.0.0.1,app,refused,token_malformed,: 1",
        "acme,,127.0.0.1,app,success,,server: 1",
        "acme,ann,127.0.0.1,app,success,,phone: 1",
    ];
    assert_eq!(totals(&admin, "method=app").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_process_log_has_the_line_of_the_fail2ban_filter_and_no_unknown_name() {
    let dir = tempfile::tempdir().unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let ports = free_ports();
    let mut command = Member::command(dir.path(), ports, None);
    let _process = cvlan_testkit::start(command.stderr(log.reopen().unwrap())).unwrap();

    let http = http_client(&std::fs::read_to_string(dir.path().join("ca.pem")).unwrap());
    for (tenant, name) in [("", "admin"), ("", MISTYPED), (MISTYPED, "admin")] {
        let request = http.post(format!("https://127.0.0.1:{}/api/v1/auth/login", ports[0]));
        send(request.json(&json!({"tenant": tenant, "name": name, "password": MISTYPED})))
            .await
            .expect(401);
    }

    let text = std::fs::read_to_string(log.path()).unwrap();
    let start = "Z  WARN cvlan_api::login: result=refused method=password address=127.0.0.1 reason=login_failed ";
    let ends: Vec<_> = text.lines().filter_map(|line| Some(line.split_once(start)?.1)).collect();
    assert_eq!(
        ends,
        ["admin", "", ""].map(|user| format!(r#"tenant="" user="{user}" via="" detail="""#)),
        "{text}"
    );
    assert!(!text.contains(MISTYPED), "{text}");
}
