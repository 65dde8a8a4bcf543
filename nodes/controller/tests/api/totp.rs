//! Tests the second factor of local users, and the roles that require it.

use crate::common::{Controller, PASSWORD, Response, Session, send};
use crate::logins::totals;
use cvlan_operations::{Access, routes};
use cvlan_testkit::credentials::totp_codes;
use reqwest::Method;
use serde_json::{Value, json};

/// An enrolment's codes: the one that confirmed it, the next one, and the recovery codes.
struct Codes {
    used: String,
    next: String,
    recovery: Vec<String>,
}

async fn enrolment_request(session: &Session<'_>, password: &str) -> (Value, String) {
    let secret = session.post("/me/totp/secret", json!({})).await.expect(200).json();
    let [code, next] = totp_codes(secret["secret"].as_str().unwrap());
    (json!({"password": password, "secret": secret["secret"], "code": code}), next)
}

async fn enrol(session: &Session<'_>, password: &str) -> Codes {
    let (body, next) = enrolment_request(session, password).await;
    let used = body["code"].as_str().unwrap().to_owned();
    let enabled = session.post("/me/totp", body).await.expect(200).json();
    Codes {
        used,
        next,
        recovery: serde_json::from_value(enabled["recoveryCodes"].clone()).unwrap(),
    }
}

async fn login(controller: &Controller, password: &str, code: &str) -> Response {
    let body = json!({"tenant": "acme", "name": "ann", "password": password, "code": code});
    send(controller.request(Method::POST, "/api/v1/auth/login").json(&body)).await
}

/// Creates the tenantadmin ann, and returns the superadmin's session and hers.
async fn sessions(controller: &Controller) -> (Session<'_>, Session<'_>) {
    let admin = controller.admin().await;
    admin.acme().await;
    let ann = json!({"name": "ann", "role": "tenantadmin", "password": PASSWORD});
    admin.post("/tenants/acme/users", ann).await.expect(201);
    (admin, controller.session("acme", "ann", PASSWORD).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn totp_enrolment_keeps_only_its_own_session_and_logins_then_need_a_fresh_code() {
    let controller = Controller::new().await;
    let (admin, ann) = sessions(&controller).await;
    let thief = controller.session("acme", "ann", PASSWORD).await;
    let (body, next) = enrolment_request(&ann, PASSWORD).await;
    for (field, status, code) in [
        ("password", 403, "password_wrong"),
        ("code", 403, "totp_code_invalid"),
        ("secret", 400, "body_invalid"),
    ] {
        let mut wrong = body.clone();
        wrong[field] = json!("wrong");
        ann.post("/me/totp", wrong).await.problem(status, code);
    }
    let enable =
        || ann.request(Method::POST, "/me/totp").header("idempotency-key", "k").json(&body);
    let enabled = send(enable()).await.expect(200).json();
    assert_eq!(enabled["recoveryCodes"].as_array().unwrap().len(), 8);
    let again = send(enable()).await.expect(200).json();
    assert_eq!(again, json!({"recoveryCodes": [], "shownOnce": true}));

    let refresh = async |session: &Session<'_>| {
        session.post("/auth/refresh", json!({"refreshToken": session.refresh})).await
    };
    assert_eq!(ann.get("/me").await.expect(200).json()["totp"], true);
    refresh(&ann).await.expect(200);
    thief.get("/me").await.problem(401, "session_invalid");
    refresh(&thief).await.problem(401, "session_invalid");

    controller.login("acme", "ann", PASSWORD).await.problem(401, "totp_required");
    for code in ["", &next] {
        login(&controller, "a wrong password", code).await.problem(401, "login_failed");
    }
    login(&controller, PASSWORD, body["code"].as_str().unwrap())
        .await
        .problem(401, "totp_code_invalid");
    let (first, second) =
        tokio::join!(login(&controller, PASSWORD, &next), login(&controller, PASSWORD, &next));
    assert_eq!([first.status.min(second.status), first.status.max(second.status)], [200, 401]);
    let events = admin.get("/log/events?noun=totp").await.expect(200).text;
    let event: Value = serde_json::from_str(events.lines().next().unwrap()).unwrap();
    let logged = &event["totp"]["enabled"];
    assert_eq!(
        (&logged["secret"]["ciphertext"], &logged["recoveryHashes"]),
        (&json!(""), &json!([]))
    );
    assert_eq!(admin.get("/tenants/acme/users").await.json()["items"][0]["totp"], true);

    admin.delete("/tenants/acme/users/ann/totp").await.expect(204);
    for session in [&thief, &ann] {
        refresh(session).await.problem(401, "session_invalid");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn totp_survives_a_key_rotation_and_used_codes_survive_a_restart() {
    let controller = Controller::new().await;
    let (admin, ann) = sessions(&controller).await;
    let codes = enrol(&ann, PASSWORD).await;
    let root = enrol(&admin, &controller.password).await;
    login(&controller, PASSWORD, &codes.recovery[0]).await.expect(200);
    admin.post("/cluster/key", json!({})).await.expect(204);
    let state = controller.running.app().log.head().state.clone();
    let factors = state.users.values().map(|user| &user.totp.as_ref().unwrap().secret.key_id);
    assert_eq!(factors.filter(|id| **id == state.system.challenge_key.key_id).count(), 2);
    drop((admin, ann));

    let controller = controller.restart().await;
    for used in [&codes.used, &codes.recovery[0], &root.recovery[1]] {
        login(&controller, PASSWORD, used).await.problem(401, "totp_code_invalid");
    }
    let token = login(&controller, PASSWORD, &codes.next).await.expect(200).json();
    let token = token["accessToken"].as_str().unwrap().to_owned();
    let ann = Session { controller: &controller, token, refresh: String::new() };
    assert_eq!(ann.get("/me/totp").await.expect(200).json()["recoveryCodesLeft"], 7);
    drop(ann);

    let Controller { running, dir, .. } = controller;
    running.stop().await;
    let mut reset = std::process::Command::new(env!("CARGO_BIN_EXE_cvlan-api"));
    reset.env_clear().args(["admin", "reset-password", "--data-dir"]).arg(dir.path());
    let output = String::from_utf8(reset.output().unwrap().stdout).unwrap();
    let password = output.split_whitespace().nth(1).unwrap();
    let controller = Controller::start_on(dir.path(), password).await;
    assert_eq!(controller.admin().await.get("/me/totp").await.json()["enabled"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn totp_guesses_on_both_routes_share_one_lockout_that_a_new_password_lifts() {
    let controller = Controller::new().await;
    let (admin, ann) = sessions(&controller).await;
    let codes = enrol(&ann, PASSWORD).await;
    let disable = async |password: &str, code: &str| {
        ann.post("/me/totp/disable", json!({"password": password, "code": code})).await
    };
    disable("a wrong password", &codes.next).await.problem(403, "password_wrong");
    disable(PASSWORD, "wrong").await.problem(403, "totp_code_invalid");
    for n in 1..=4 {
        let body = json!({"tenant": "acme", "name": "ann", "password": PASSWORD, "code": "wrong"});
        let (request, source) = (serde_json::from_value(body).unwrap(), [192, 0, 2, n].into());
        let refused =
            cvlan_admin::service::resources::totp::login(controller.running.app(), request, source);
        assert_eq!(refused.await.unwrap_err().code, "totp_code_invalid");
    }
    login(&controller, PASSWORD, &codes.next).await.problem(429, "totp_locked");
    disable(PASSWORD, &codes.next).await.problem(429, "totp_locked");
    ann.delete("/tenants/acme/users/ann/totp").await.problem(409, "totp_own_factor");
    let failures = [
        "acme,ann,127.0.0.1,password,locked,totp_locked,: 2",
        "acme,ann,127.0.0.1,password,refused,password_wrong,: 1",
        "acme,ann,127.0.0.1,password,refused,totp_code_invalid,: 1",
    ];
    assert_eq!(totals(&ann, "result=failed&address=127.0.0.1").await, failures);
    assert_eq!(
        totals(&ann, "address=192.0.2.4").await,
        ["acme,ann,192.0.2.4,password,locked,totp_code_invalid,: 1"]
    );

    admin.post("/tenants/acme/users/ann/password", json!({"password": PASSWORD})).await.expect(204);
    controller.login("acme", "ann", PASSWORD).await.problem(401, "totp_required");
    login(&controller, PASSWORD, &codes.next).await.expect(200);
    admin
        .delete("/tenants/acme/users/ann/totp?confirmWithin=60")
        .await
        .problem(400, "rollback_impossible");
    admin.delete("/tenants/acme/users/ann/totp").await.expect(204);
    let event = admin.get(&format!("/log/events?from={}", controller.seq())).await.json();
    assert!(event["totp"]["disabled"].is_object() && event["actor"]["name"] == "admin", "{event}");
    controller.login("acme", "ann", PASSWORD).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_lacks_required_totp_can_only_enrol() {
    let controller = Controller::new().await;
    let (admin, ann) = sessions(&controller).await;
    let key = admin.api_key("acme", "ci", "tenantadmin").await;
    let before = controller.seq();
    let roles = json!({"roles": ["tenantadmin"]});
    ann.put("/tenants/acme/totp", roles.clone()).await.expect(204);
    assert_eq!(key.get("/tenants/acme/totp").await.expect(200).json(), roles);

    let mut open = Vec::new();
    for route in routes().filter(|route| route.access != Access::Public) {
        let path = route.path.replace("{t}", "acme").replace(['{', '}', '*'], "");
        let response = send(ann.request(route.method.clone(), &path)).await;
        if response.status != 403 || response.code() != "totp_enrolment_required" {
            open.push(format!("{} {}", route.method, route.path));
        }
    }
    assert_eq!(open, ["GET /me", "GET /me/totp", "POST /me/totp/secret", "POST /me/totp"]);
    let past = format!("/tenants/acme/cvlans?at={before}");
    ann.get(&past).await.problem(403, "totp_enrolment_required");
    assert_eq!(ann.get("/me/totp").await.json()["required"], true);

    let codes = enrol(&ann, PASSWORD).await;
    ann.get(&past).await.expect(200);
    let removal = json!({"password": PASSWORD, "code": codes.recovery[7]});
    ann.post("/me/totp/disable", removal).await.expect(204);
    let ann = controller.session("acme", "ann", PASSWORD).await;
    ann.get("/tenants/acme/cvlans").await.problem(403, "totp_enrolment_required");

    // A linked user has no factor, and needs none.
    enrol(&ann, PASSWORD).await;
    admin.post("/tenants/acme/providers", crate::account::provider("corp")).await.expect(201);
    let link = json!({"provider": "corp", "subject": "s"});
    let linked = admin.post("/tenants/acme/users/ann/link", link).await.expect(200).json();
    assert_eq!(linked.get("totp"), None);
    let state = controller.running.app().log.head().state.clone();
    assert!(!state.users.values().any(|user| state.requires_totp(user)));
}
